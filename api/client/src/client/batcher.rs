//! Automatic batching of concurrent write requests.
//!
//! Under light load, each change is sent separately. Once [`ALONE_MAX`] changes are in flight, further changes are queued and
//! sent as one request (`POST /v1/batch`), whose response streams each result as soon as it is known. A caller that gets no
//! result, for any reason, retries its change separately with the same idempotency key.

use std::{
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use reqwest::{Method, Response, StatusCode, Url, header};
use scp_model::RequestId;
use serde::Deserialize;
use serde_json::value::RawValue;
use tokio::{
    sync::{Semaphore, SemaphorePermit, oneshot},
    time::timeout,
};

use super::{
    Client,
    send::{Attempt, Attempted, Call},
};
use crate::{
    routes,
    v1::{self, BATCH_CHANGES_MAX, BODY_BYTES_MAX, Batch, Change},
};

/// Maximum number of unbatched changes in flight.
const ALONE_MAX: usize = 16;
/// Maximum number of batches in flight: one is executed while another is in transit.
const BATCHES_MAX: usize = 2;
/// Space for one change in addition to its body: method, path, key, and their field names.
const CHANGE_ROOM_BYTES: usize = 512;
/// A larger change is sent alone, because it would crowd out the others.
const CHANGE_BYTES_MAX: usize = 64 << 10;
/// A batch is given up after this long without data.
const SILENCE_MAX: Duration = Duration::from_secs(10);

pub(super) struct Batcher {
    alone: Semaphore,
    gathering: Mutex<Gathering>,
}

#[derive(Default)]
struct Gathering {
    waiting: Vec<Waiting>,
    batches: usize,
    /// The leader's address, learnt from the last batch. Sending batches there saves a hop.
    leader: Option<String>,
}

struct Waiting {
    change: Change,
    answer: oneshot::Sender<Attempted>,
}

impl Default for Batcher {
    fn default() -> Self {
        Self { alone: Semaphore::new(ALONE_MAX), gathering: Mutex::default() }
    }
}

impl Batcher {
    /// A permit to send a change unbatched, if one is free and no batch is in flight.
    pub(super) fn alone(&self) -> Option<SemaphorePermit<'_>> {
        let place = self.alone.try_acquire().ok()?;
        (self.lock().batches == 0).then_some(place)
    }

    fn lock(&self) -> MutexGuard<'_, Gathering> {
        self.gathering.lock().expect("no one panics while holding it")
    }

    /// Queues a change for batching. Returns true if the caller must start another task that sends batches.
    fn join(&self, waiting: Waiting) -> bool {
        let mut gathering = self.lock();
        gathering.waiting.push(waiting);
        let begins = gathering.batches < BATCHES_MAX;
        gathering.batches += usize::from(begins);
        begins
    }

    /// Takes as many queued changes as fit in one batch. Returns `None` if the queue is empty, in which case
    /// the calling sender task must exit.
    fn next(&self) -> Option<Vec<Waiting>> {
        let mut gathering = self.lock();
        let mut room = BODY_BYTES_MAX;
        let fits = |waiting: &&Waiting| {
            let bytes = waiting.change.body.as_ref().map_or(0, |body| body.get().len()) + CHANGE_ROOM_BYTES;
            room = room.saturating_sub(bytes);
            room > 0
        };

        let count = gathering.waiting.iter().take(BATCH_CHANGES_MAX).take_while(fits).count();
        if count == 0 {
            gathering.batches -= 1;
            return None;
        }

        Some(gathering.waiting.drain(..count).collect())
    }
}

impl Client {
    /// Converts a call into a change for a batch; `None` if it has to be sent alone.
    pub(super) fn change(&self, call: &Call, url: &Url, key: RequestId) -> Option<Change> {
        let body = call.body.as_deref().unwrap_or_default();
        let is_dry_run = call.path == routes::dry_run::call().path;
        if is_dry_run || body.len() + url.as_str().len() > CHANGE_BYTES_MAX {
            return None;
        }

        let body =
            if body.is_empty() { None } else { Some(serde_json::from_slice::<Box<RawValue>>(body).ok()?) };
        let path = match url.query() {
            Some(query) => format!("{}?{query}", url.path()),
            None => url.path().to_owned(),
        };
        Some(Change { method: call.method.to_string(), path, idempotency_key: Some(key.to_string()), body })
    }

    /// Sends the change in a batch with others.
    pub(super) async fn in_company(&self, change: Change) -> Attempted {
        let (answer, answered) = oneshot::channel();
        if self.batcher.join(Waiting { change, answer }) {
            tokio::spawn(self.clone().carry());
        }
        answered.await.unwrap_or_else(|_| Err(Attempt::Lost("the batch was not answered".into())))
    }

    /// Sends batch after batch, until nothing is queued.
    async fn carry(self) {
        loop {
            // Yield, so that the callers who were answered by the previous batch can queue their next changes
            // before this batch is sent.
            tokio::task::yield_now().await;
            let Some(batch) = self.batcher.next() else { return };
            let (changes, callers) =
                batch.into_iter().map(|queued| (queued.change, Some(queued.answer))).unzip();
            self.send_batch(&Batch { changes }, callers).await;
        }
    }

    async fn send_batch(&self, batch: &Batch, mut callers: Vec<Option<oneshot::Sender<Attempted>>>) {
        let leader = self.batcher.lock().leader.clone();
        let address = leader.unwrap_or_else(|| self.address(0));
        let answered = self.ask_batch(batch, &address).await;
        self.batcher.lock().leader = match &answered {
            Ok(answer) => Some(self.leader(answer).unwrap_or(address)),
            Err(_) => None,
        };

        let refused = match answered {
            Ok(answer) => return deliver_responses(answer, callers).await,
            Err(refused) => refused,
        };

        for caller in callers.iter_mut().filter_map(Option::take) {
            // The caller may have gone away.
            let _ = caller.send(Err(refused.clone()));
        }
    }

    /// The leader's address, if the response names one of our nodes.
    fn leader(&self, answer: &Response) -> Option<String> {
        let leader = answer.headers().get(v1::LEADER)?.to_str().ok()?;
        (0..self.address_count()).map(|round| self.address(round)).find(|address| address == leader)
    }

    async fn ask_batch(&self, batch: &Batch, address: &str) -> Result<Response, Attempt> {
        let url = self
            .url(address, &routes::carry_out::call().path)
            .map_err(|error| Attempt::Refused(error.to_string()))?;
        let body = serde_json::to_vec(batch).expect("requests are plain data");
        let request =
            self.request(Method::POST, url).header(header::CONTENT_TYPE, "application/json").body(body);
        let response = timeout(SILENCE_MAX, self.transmit(request, address)).await;
        let response =
            response.unwrap_or_else(|_| Err(Attempt::Lost(format!("{address}: no answer in time"))))?;

        // If a batch is refused as a whole, as by a busy node, none of it is executed.
        let status = response.status();
        if !status.is_success() {
            return Err(Attempt::Refused(format!("{address}: it takes no batches now: {status}")));
        }
        Ok(response)
    }
}

#[derive(Deserialize)]
struct Line<'a> {
    at: usize,
    status: u16,
    #[serde(borrow, default)]
    body: Option<&'a RawValue>,
}

/// Delivers each change's result to its caller. Callers without a result when the response ends get a
/// lost-request error.
async fn deliver_responses(mut answer: Response, mut callers: Vec<Option<oneshot::Sender<Attempted>>>) {
    let mut text = BytesMut::new();
    while let Ok(Ok(Some(more))) = timeout(SILENCE_MAX, answer.chunk()).await {
        text.extend_from_slice(&more);
        while let Some(end) = text.iter().position(|byte| *byte == b'\n') {
            let line = text.split_to(end + 1).freeze();
            let Some((at, told)) = read(&line) else { return };
            if let Some(caller) = callers.get_mut(at).and_then(Option::take) {
                let _ = caller.send(Ok(told));
            }
        }
    }
}

fn read(line: &Bytes) -> Option<(usize, (StatusCode, Bytes))> {
    let Line { at, status, body } = serde_json::from_slice(line).ok()?;
    let body = match body {
        Some(body) => line.slice_ref(body.get().as_bytes()),
        None => Bytes::new(),
    };
    Some((at, (StatusCode::from_u16(status).ok()?, body)))
}
