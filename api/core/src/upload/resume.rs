//! Lets an upload outlast its connection. The route runs once, in a task, and reads one body that several requests supply.
//!
//! ```text
//! PUT …, X-Scp-Upload: ID ──── bytes 0 to n ───▶ ╳
//! GET /v1/uploads/ID ─▶ n                         ├─▶ the route ─▶ its response goes to the last request
//! PATCH /v1/uploads/ID?offset=n ── the rest ──────┘
//! ```
//! # Guarantees
//! - The route gets each byte once, also if the requests overlap. No second copy is stored.
//! - Only the credential of the first request continues an upload.
//! - An upload whose client has disconnected is evicted when the node needs its slot for a new one.
//!
//! # Caveats
//! An upload is lost with its node. It also ends if its client leaves after the last byte, so that Ctrl-C creates nothing.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    convert::Infallible,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use axum::{
    body::{Body, BodyDataStream, Bytes},
    extract::{MatchedPath, Request, State},
    http::{HeaderMap, header},
    middleware::Next,
    response::{IntoResponse, Response},
};
use futures::{StreamExt, stream};
use scp_client::{
    problem::Code,
    v1::{self, Problem},
};
use sha2::{Digest, Sha256};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{Instant, timeout},
};
use uuid::Uuid;

use crate::{
    coded::carrying_codes,
    response::finish,
    session,
    shared::{Door, Server},
};

/// Marks the request and the response of a resumable upload.
#[derive(Clone)]
pub struct Resumable;

/// The upload's id, and the digest of its client's credential.
type Key = (Uuid, [u8; 32]);

#[derive(Default)]
pub struct Sessions(Mutex<BTreeMap<Key, Session>>);

/// The state of a resumable upload, which ends when this is dropped.
struct Session {
    parts: mpsc::Sender<Part>,
    status: watch::Receiver<Status>,
}

#[derive(Clone, Copy)]
struct Status {
    upload: v1::UploadStatus,
    interrupted_at: Option<Instant>,
}

/// The part of an upload's body that one request carries.
struct Part {
    /// Offset of this part's next byte in the upload.
    offset: u64,
    body: BodyDataStream,
    reply: oneshot::Sender<Response>,
}

impl Part {
    fn new(offset: u64, body: Body) -> (Self, oneshot::Receiver<Response>) {
        let (reply, response) = oneshot::channel();
        (Self { offset, body: body.into_data_stream(), reply }, response)
    }
}

fn key(id: &str, headers: &HeaderMap) -> Option<Key> {
    let bearer = || Some(headers.get(header::AUTHORIZATION)?.as_bytes());
    let credential = session::cookie(headers).map(str::as_bytes).or_else(bearer)?;
    Some((Uuid::try_parse(id).ok()?, Sha256::digest(credential).into()))
}

fn interrupted() -> Problem {
    Problem::new(Code::SlowBody, "the upload is incomplete")
        .remedy("Read its offset, and send the rest: GET /v1/uploads/ID")
}

impl Sessions {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Key, Session>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn with<T>(&self, id: &str, headers: &HeaderMap, read: impl FnOnce(&Session) -> T) -> Result<T, Problem> {
        key(id, headers).and_then(|key| self.lock().get(&key).map(read)).ok_or_else(|| {
            Problem::new(Code::NotFound, "this node has no such upload in progress")
                .remedy("Repeat its first request.")
        })
    }

    pub fn status(&self, id: &str, headers: &HeaderMap) -> Result<v1::UploadStatus, Problem> {
        self.with(id, headers, |session| session.status.borrow().upload)
    }

    /// Continues an upload at `offset` with the body of `request`, replacing any earlier request. Returns the
    /// upload route's response.
    pub async fn resume(&self, id: &str, offset: u64, request: Request) -> Result<Response, Problem> {
        let (head, body) = request.into_parts();
        let received = self.status(id, &head.headers)?.received_bytes;
        if offset > received {
            return Err(Problem::invalid_field(
                "offset",
                format!("is beyond the {received} bytes that have arrived"),
            ));
        }

        let (part, response) = Part::new(offset, body);
        self.with(id, &head.headers, |session| drop(session.parts.try_send(part)))?;
        response.await.map_err(|_| interrupted())
    }

    /// Ends the upload that has been without a client for the longest time.
    pub(super) fn evict(&self) {
        let mut sessions = self.lock();
        let interruptions = sessions
            .iter()
            .filter_map(|(key, session)| Some((session.status.borrow().interrupted_at?, *key)));
        if let Some((_, key)) = interruptions.min() {
            sessions.remove(&key);
        }
    }
}

/// Returns the key and the length of the upload that a request starts, or `None` if it cannot be resumed.
fn key_and_length(server: &Server, request: &Request) -> Option<(Key, u64)> {
    let route = request.extensions().get::<MatchedPath>().map_or("", MatchedPath::as_str);
    if server.door != Door::Network || !super::is_upload(request.method(), route) {
        return None;
    }

    let id = request.headers().get(v1::UPLOAD_ID)?.to_str().ok()?;
    let key = key(id, request.headers())?;
    let total_bytes = super::content_length(request).ok()?;
    Some((key, total_bytes))
}

/// Middleware for resumable uploads. It wraps the server's `frame`, so that the route keeps its limits, its audit
/// trail and its permission check across requests.
pub async fn resumable(State(server): State<Server>, mut request: Request, next: Next) -> Response {
    let Some((key, total_bytes)) = key_and_length(&server, &request) else { return next.run(request).await };

    let upload = v1::UploadStatus { received_bytes: 0, total_bytes };
    let status = watch::Sender::new(Status { upload, interrupted_at: None });
    let (parts, later) = mpsc::channel(1);
    let own_status = status.subscribe();
    server.shared.resumable.lock().insert(key, Session { parts, status: own_status.clone() });

    // The route reads a body that the relay joins from the parts. The original body is the first part.
    let (output, mut input) = mpsc::channel(1);
    let joined = Body::from_stream(
        stream::poll_fn(move |context| input.poll_recv(context)).map(Ok::<Bytes, Infallible>),
    );
    let first_body = std::mem::replace(request.body_mut(), joined);
    let (first, response) = Part::new(0, first_body);
    request.extensions_mut().insert(Resumable);

    let relay =
        Relay { status, output: Some(output), part: Some(first), idle: server.shared.options.idle_timeout };
    tokio::spawn(async move {
        relay.run(carrying_codes(next.run(request)), later).await;
        // Remove only our own session: a retry of the first request may have replaced it.
        if let Entry::Occupied(entry) = server.shared.resumable.lock().entry(key)
            && entry.get().status.same_channel(&own_status)
        {
            entry.remove();
        }
    });

    match response.await {
        Ok(response) => response,
        Err(_) => finish(interrupted().into_response(), &key.0.to_string()).await,
    }
}

/// Passes the bytes of the current request to the route.
struct Relay {
    status: watch::Sender<Status>,
    /// The channel to the route; `None` once the route needs no more bytes.
    output: Option<mpsc::Sender<Bytes>>,
    part: Option<Part>,
    idle: Duration,
}

impl Relay {
    async fn run(
        mut self,
        route: impl Future<Output = Response>,
        mut later: mpsc::Receiver<Part>,
    ) -> Option<()> {
        let mut route = std::pin::pin!(route);
        let mut response = loop {
            self.part = tokio::select! {
                biased;
                response = &mut route => break response,
                part = later.recv() => Some(part?),
                _ = self.forward(), if self.part.is_some() => {
                    // The request has broken off. Wait for another only if the route still needs bytes.
                    self.output.as_ref()?;
                    None
                }
            };
            self.status.send_modify(|status| status.interrupted_at = self.part.is_none().then(Instant::now));
        };

        let Part { body, reply, .. } = self.part?;
        // Drop the body before replying, because the listener drains an unread body only if it was dropped before the response.
        drop(body);
        response.extensions_mut().insert(Resumable);
        reply.send(response).ok()
    }

    /// Forwards the current request's bytes until that request breaks off. Cancel-safe: no byte is lost.
    async fn forward(&mut self) -> Option<()> {
        let part = self.part.as_mut()?;
        while let Some(output) = self.output.clone()
            && let Ok(slot) = output.reserve_owned().await
        {
            let bytes = timeout(self.idle, part.body.next()).await.ok()??.ok()?;
            let v1::UploadStatus { received_bytes, total_bytes } = self.status.borrow().upload;

            // Requests may overlap, so skip the bytes that the route already has.
            let repeated = usize::try_from(received_bytes.checked_sub(part.offset)?).unwrap_or(usize::MAX);
            part.offset += bytes.len() as u64;
            if repeated < bytes.len() {
                slot.send(bytes.slice(repeated..));
                self.status.send_modify(|status| status.upload.received_bytes = part.offset);
            }
            if part.offset >= total_bytes {
                self.output = None;
            }
        }

        self.output = None;
        part.reply.closed().await;
        None
    }
}
