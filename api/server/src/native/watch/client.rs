//! Watch client of the binary API: one task reads the stream and dispatches events to subscriptions.
//!
//! The task never blocks on a subscriber: it ends a subscription that does not consume its events, so that the others
//! continue. The events of one frame are shared by all subscriptions that receive them.

use std::{
    collections::BTreeMap,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    task::{Context, Poll, ready},
};

use futures::Stream;
use scp_model::Event;
use tokio::{
    io::{AsyncRead, AsyncWrite, WriteHalf},
    sync::{mpsc, oneshot},
};

use super::{
    super::{NativeError, Purpose, client::greet, read_frame, write_frame},
    Filter, FromNode, Note, ORDERS_MAX, Order, Orders, Told, WatchEnd,
};

/// Maximum number of events queued for one subscription. A queue as long as the node's event history would
/// not help, because the node reports a gap to a subscriber that is so far behind.
pub const WAITING_MAX: usize = 4096;
/// Maximum requests queued for the background task; further callers wait.
const ORDERS_WAITING: usize = 64;
/// Maximum frames that were read and not delivered yet.
const FRAMES_WAITING: usize = 2;

/// One stream to one node, for any number of subscriptions. Clones share the stream, which closes once all
/// clones and subscriptions are dropped.
#[derive(Debug, Clone)]
pub struct WatchClient {
    wishes: mpsc::Sender<Wish>,
}

/// A caller's request to the background task.
#[derive(Debug)]
enum Wish {
    Subscribe { filter: Filter, after: Option<u64>, answer: oneshot::Sender<Result<Subscribed, WatchEnd>> },
    End { id: u32 },
}

#[derive(Debug)]
struct Subscribed {
    id: u32,
    sequence: u64,
    runs: mpsc::Receiver<Run>,
    progress: Arc<Progress>,
    end: oneshot::Receiver<End>,
}

/// Events that arrived together.
type Run = Arc<[Arc<Event>]>;

/// State shared between a subscription and the task.
#[derive(Debug, Default)]
struct Progress {
    /// Number of events that the client has not consumed yet.
    waiting: AtomicUsize,
    /// The last sequence number that the node reported while this subscription's queue was empty. All
    /// matching events up to that number have been delivered.
    upto: AtomicU64,
}

/// Why the task delivers no more events.
#[derive(Debug)]
enum End {
    FellBehind,
    Said(WatchEnd),
}

fn gone(why: impl std::fmt::Display) -> WatchEnd {
    WatchEnd::Gone { why: why.to_string() }
}

impl WatchClient {
    /// Authenticates on a stream to a node that has proven its identity.
    pub async fn open(
        stream: impl AsyncRead + AsyncWrite + Send + 'static,
        token: &str,
    ) -> Result<Self, NativeError> {
        let (mut reader, writer) = greet(stream, token, Purpose::Watch).await?;
        let (frames, told) = mpsc::channel(FRAMES_WAITING);
        // Read frames in a separate task, because reading one must not be cancelled halfway.
        let reading = tokio::spawn(async move {
            while let Ok(Some(said)) = read_frame::<FromNode<Event>>(&mut reader).await {
                if frames.send(said).await.is_err() {
                    return;
                }
            }
        });
        let (wishes, wished) = mpsc::channel(ORDERS_WAITING);
        tokio::spawn(async move {
            carry(writer, told, wished).await;
            reading.abort();
        });
        Ok(Self { wishes })
    }

    /// Subscribes to the events after `after`, or from now on. Returns once the node has started the
    /// subscription, so no later event is missed.
    pub async fn subscribe(&self, filter: Filter, after: Option<u64>) -> Result<Subscription, WatchEnd> {
        let (answer, answered) = oneshot::channel();
        let wish = Wish::Subscribe { filter, after, answer };
        self.wishes.send(wish).await.map_err(|_| gone("it was closed"))?;
        let it = answered.await.unwrap_or_else(|_| Err(gone("it was closed")))?;
        let (position, wishes) = (it.sequence, self.wishes.clone());
        Ok(Subscription { it, position, run: Arc::new([]), at: 0, wishes })
    }
}

/// The events of one subscription, in order; the last item says why it ended. Dropping it ends the
/// subscription.
#[derive(Debug)]
pub struct Subscription {
    it: Subscribed,
    /// Sequence number of the last event that the client consumed.
    position: u64,
    run: Run,
    /// Index of the next event in the current batch of events.
    at: usize,
    wishes: mpsc::Sender<Wish>,
}

impl Subscription {
    /// Sequence number up to which the client has received all matching events. A later subscription, at this
    /// node or another, continues from there.
    pub fn position(&self) -> u64 {
        self.position.max(self.it.progress.upto.load(Ordering::Relaxed))
    }

    /// The next event; `None` after the end was reported.
    pub async fn next(&mut self) -> Option<Result<Arc<Event>, WatchEnd>> {
        futures::StreamExt::next(self).await
    }
}

impl Stream for Subscription {
    type Item = Result<Arc<Event>, WatchEnd>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            if let Some(event) = self.run.get(self.at).cloned() {
                self.at += 1;
                self.position = event.sequence;
                if self.at == self.run.len() {
                    self.it.progress.waiting.fetch_sub(self.at, Ordering::Relaxed);
                }
                return Poll::Ready(Some(Ok(event)));
            }
            if let Some(run) = ready!(self.it.runs.poll_recv(cx)) {
                (self.run, self.at) = (run, 0);
                continue;
            }
            return Poll::Ready(match self.it.end.try_recv() {
                Ok(End::FellBehind) => Some(Err(WatchEnd::FellBehind { position: self.position() })),
                Ok(End::Said(why)) => Some(Err(why)),
                Err(_) => None,
            });
        }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        // Ignore a full queue: the background task then notices that the subscription was dropped when it next delivers an event.
        let _ = self.wishes.try_send(Wish::End { id: self.it.id });
    }
}

/// Reads frames, delivers their events, and sends subscribe and unsubscribe requests, until the client or the
/// node closes the stream.
async fn carry(
    writer: WriteHalf<impl AsyncWrite + Send + 'static>,
    mut told: mpsc::Receiver<FromNode<Event>>,
    mut wishes: mpsc::Receiver<Wish>,
) {
    // Write in a separate task to avoid a deadlock: while the node waits for us to read, it may not be
    // reading.
    let (orders, ordered) = mpsc::channel(1);
    let writing = tokio::spawn(write(writer, ordered));
    let mut desk = Desk::default();
    let why = loop {
        tokio::select! {
            biased;
            said = told.recv() => match said.map(|said| desk.hear(said)) {
                Some(Ok(())) => {}
                Some(Err(why)) => break why,
                None => break gone("the node closed it"),
            },
            room = orders.reserve(), if !desk.orders.is_empty() => match room {
                Ok(room) => room.send(desk.next_orders()),
                Err(_) => break gone("it cannot be written to"),
            },
            wish = wishes.recv(), if desk.orders.len() < ORDERS_MAX => match wish {
                Some(wish) => desk.wish(wish),
                None => break gone("it was closed"),
            },
        }
    };
    desk.close(&why);
    writing.abort();
}

async fn write(mut writer: WriteHalf<impl AsyncWrite>, mut ordered: mpsc::Receiver<Orders>) {
    while let Some(orders) = ordered.recv().await {
        if write_frame(&mut writer, &orders).await.is_err() {
            return;
        }
    }
}

/// Dispatches events to subscriptions.
#[derive(Default)]
struct Desk {
    next_id: u32,
    asked: BTreeMap<u32, oneshot::Sender<Result<Subscribed, WatchEnd>>>,
    subscribers: BTreeMap<u32, Subscriber>,
    orders: Orders,
}

struct Subscriber {
    runs: mpsc::Sender<Run>,
    progress: Arc<Progress>,
    end: oneshot::Sender<End>,
}

impl Desk {
    fn wish(&mut self, wish: Wish) {
        match wish {
            Wish::Subscribe { filter, after, answer } => {
                self.next_id += 1;
                self.asked.insert(self.next_id, answer);
                self.orders.push(Order::Subscribe { id: self.next_id, filter, after });
            }
            Wish::End { id } => {
                if self.subscribers.remove(&id).is_some() {
                    self.orders.push(Order::End { id });
                }
            }
        }
    }

    fn next_orders(&mut self) -> Orders {
        let rest = self.orders.split_off(self.orders.len().min(ORDERS_MAX));
        std::mem::replace(&mut self.orders, rest)
    }

    /// Handles a message from the node. An error gives the reason why the stream must end.
    fn hear(&mut self, said: FromNode<Event>) -> Result<(), WatchEnd> {
        let Told { notes, audiences, events, upto } = match said {
            FromNode::Told(told) => told,
            FromNode::Over(failure) => return Err(WatchEnd::Refused(failure)),
        };
        if notes.is_empty() && events.is_empty() {
            self.subscribers.values().for_each(|subscriber| subscriber.is_upto(upto));
        }
        notes.into_iter().for_each(|note| self.note(note));
        let mut events = events.into_iter().peekable();
        while let Some((audience, first)) = events.next() {
            let mut run = vec![Arc::new(first)];
            while let Some((_, event)) = events.next_if(|(other, _)| *other == audience) {
                run.push(Arc::new(event));
            }
            let ids = usize::try_from(audience).ok().and_then(|at| audiences.get(at));
            let ids = ids.ok_or_else(|| gone("the node told events to nobody"))?;
            self.tell(ids, &run.into());
        }
        Ok(())
    }

    fn note(&mut self, note: Note) {
        match note {
            Note::Ready { id, sequence } => {
                let Some(answer) = self.asked.remove(&id) else { return };
                // Each channel item holds at least one event, so the limit on queued events is also a
                // sufficient channel capacity.
                let (runs, told) = mpsc::channel(WAITING_MAX);
                let (end, ended) = oneshot::channel();
                let progress = Arc::new(Progress::default());
                let it = Subscribed { id, sequence, runs: told, progress: progress.clone(), end: ended };
                match answer.send(Ok(it)) {
                    Ok(()) => {
                        self.subscribers.insert(id, Subscriber { runs, progress, end });
                    }
                    // The caller has gone away.
                    Err(_) => self.orders.push(Order::End { id }),
                }
            }
            Note::Ended { id, why } => {
                if let Some(answer) = self.asked.remove(&id) {
                    let _ = answer.send(Err(why));
                } else if let Some(subscriber) = self.subscribers.remove(&id) {
                    let _ = subscriber.end.send(End::Said(why));
                }
            }
        }
    }

    fn tell(&mut self, ids: &[u32], run: &Run) {
        for id in ids {
            if let Some(subscriber) = self.subscribers.get(id)
                && !subscriber.take(run)
                && let Some(Subscriber { end, .. }) = self.subscribers.remove(id)
            {
                let _ = end.send(End::FellBehind);
                self.orders.push(Order::End { id: *id });
            }
        }
    }

    fn close(self, why: &WatchEnd) {
        for (_, answer) in self.asked {
            let _ = answer.send(Err(why.clone()));
        }
        for (_, subscriber) in self.subscribers {
            let _ = subscriber.end.send(End::Said(why.clone()));
        }
    }
}

impl Subscriber {
    /// Queues a batch of events for the subscriber. Returns false if the subscriber is gone or too far behind.
    fn take(&self, run: &Run) -> bool {
        let before = self.progress.waiting.fetch_add(run.len(), Ordering::Relaxed);
        before + run.len() <= WAITING_MAX && self.runs.try_send(run.clone()).is_ok()
    }

    fn is_upto(&self, sequence: u64) {
        // Advance the position only if the queue is empty. Otherwise the subscriber's position advances as it
        // consumes the queued events.
        if self.progress.waiting.load(Ordering::Relaxed) == 0 {
            self.progress.upto.fetch_max(sequence, Ordering::Relaxed);
        }
    }
}

/// Passes an arbitrary node message to a dispatcher with sample subscriptions, for fuzzing and tests.
pub(super) fn take_any(said: FromNode<Event>) {
    let mut desk = Desk::default();
    let mut answers = Vec::new();
    for _ in 0..2 {
        let (answer, answered) = oneshot::channel();
        desk.wish(Wish::Subscribe { filter: Filter::default(), after: None, answer });
        answers.push(answered);
    }
    desk.note(Note::Ready { id: 1, sequence: 0 });
    let _ = desk.hear(said);
    desk.close(&gone("all was told"));
}
