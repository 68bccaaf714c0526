//! HTTP/1.1 connections to backends, and the bodies that are sent through them.

use std::{
    collections::VecDeque,
    io,
    pin::Pin,
    sync::{Arc, Mutex},
    task::{Context, Poll},
    thread::{self, ThreadId},
    time::Duration,
};

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::{
    body::{Body, Frame, Incoming, SizeHint},
    client::conn::http1::{self, SendRequest},
};
use hyper_util::rt::TokioIo;
use scp_host::{gateway::Stream, lock};
use tokio::{
    io::AsyncReadExt,
    time::{Instant, timeout},
};

use super::{
    Busy, Client,
    buffer::{BODY_BYTES_MAX, Piece, Usage},
    connection::BUFFER_BYTES_MAX,
    pages::Failure,
};
use crate::serve::{Server, backend::Backend};

/// Maximum idle connections per backend and thread.
const IDLE_MAX: usize = 128;
/// Idle timeout of a backend connection. It is short because an idle connection may occupy one of the
/// backend's few processes.
const IDLE_TIME: Duration = Duration::from_secs(4);
/// Timeout of the TLS handshake. It is long because a busy Apache accepts a connection well before one of its
/// processes is free.
const TLS_TIMEOUT: Duration = Duration::from_secs(30);
/// Time allowed for the backend to close the connection first. The side that closes first keeps its port in
/// TIME_WAIT for a minute, and the router could run out of ports.
const CLOSE_WAIT: Duration = Duration::from_millis(500);

pub(in crate::serve) struct Connection {
    pub sender: SendRequest<RequestBody>,
    pub has_tls: bool,
}

/// Idle connections, with the most recently used last. Each is reused only on the thread that drives it.
#[derive(Default)]
pub(in crate::serve) struct IdleConnections(Mutex<Vec<IdleConnection>>);

struct IdleConnection {
    since: Instant,
    thread: ThreadId,
    connection: Connection,
}

impl IdleConnections {
    pub fn put(&self, connection: Connection) {
        let here = thread::current().id();
        let mut idle = lock(&self.0);
        let has_space =
            idle.len() < IDLE_MAX || idle.iter().filter(|entry| entry.thread == here).count() < IDLE_MAX;
        if has_space && !connection.sender.is_closed() {
            idle.push(IdleConnection { since: Instant::now(), thread: here, connection });
        }
    }

    pub async fn take(&self, has_tls: bool) -> Option<Connection> {
        loop {
            let mut connection = self.pop()?;
            if connection.has_tls == has_tls && connection.sender.ready().await.is_ok() {
                return Some(connection);
            }
        }
    }

    fn pop(&self) -> Option<Connection> {
        let here = thread::current().id();
        let mut idle = lock(&self.0);
        let at = idle.iter().rposition(|entry| entry.thread == here)?;
        Some(idle.remove(at).connection)
    }

    pub fn expire(&self, now: Instant) {
        lock(&self.0).retain(|entry| now - entry.since < IDLE_TIME);
    }

    pub fn clear(&self) {
        lock(&self.0).clear();
    }
}

/// Starts HTTP on a new stream. The connection is closed when the backend leaves its pool.
pub(in crate::serve) async fn handshake(
    server: &Server,
    backend: &Arc<Backend>,
    mut stream: Box<dyn Stream>,
    has_tls: bool,
    may_upgrade: bool,
) -> io::Result<SendRequest<RequestBody>> {
    if has_tls {
        // Connect by address, and so without SNI: requests for any of the pool's hosts share the connection.
        let secure = server.connector.connect(backend.address.ip().into(), stream);
        let secured = backend.while_member(async { timeout(TLS_TIMEOUT, secure).await? }).await;
        stream = Box::new(secured.inspect_err(|error| backend.fail(error))?);
    }

    // Send header names in title case, because old applications look for `Authorization`, not `authorization`.
    let handshake = http1::Builder::new()
        .title_case_headers(true)
        .max_buf_size(BUFFER_BYTES_MAX)
        .handshake(TokioIo::new(stream));
    let (sender, connection) = handshake.await.map_err(io::Error::other)?;

    let removed = backend.removed.clone();
    if may_upgrade {
        tokio::spawn(removed.run_until_cancelled_owned(connection.with_upgrades()));
    } else {
        tokio::spawn(removed.run_until_cancelled_owned(async {
            let Ok(parts) = connection.without_shutdown().await else { return };
            let mut stream = parts.io.into_inner();
            let _ = timeout(CLOSE_WAIT, stream.read_u8()).await;
        }));
    }
    Ok(sender)
}

/// The progress of a request's body.
#[derive(Default)]
pub(super) struct Upload(Mutex<UploadState>);

#[derive(Default, Clone, Copy, PartialEq, Eq)]
pub(super) struct UploadState {
    frames: usize,
    pub is_in_progress: bool,
    /// Whether the upload is waiting for the client. Otherwise the backend is not reading.
    pub awaits_client: bool,
    pub has_failed: bool,
}

impl Upload {
    pub fn state(&self) -> UploadState {
        *lock(&self.0)
    }
}

/// A request body; empty by default.
#[derive(Default)]
pub(in crate::serve) struct RequestBody(Option<Box<Streamed>>);

struct Streamed {
    /// Buffered pieces, which precede the rest of `body`.
    buffered: VecDeque<Piece>,
    body: Incoming,
    upload: Arc<Upload>,
    busy: Busy,
}

impl RequestBody {
    pub(super) fn new(body: Incoming, client: &Arc<Client>) -> Self {
        if body.is_end_stream() {
            return Self(None);
        }

        let state = UploadState { is_in_progress: true, ..UploadState::default() };
        let upload = Arc::new(Upload(Mutex::new(state)));
        let streamed = Streamed { buffered: VecDeque::new(), body, upload, busy: Busy::new(client) };
        Self(Some(Box::new(streamed)))
    }

    /// Whether the client has sent all of the body.
    pub(super) fn is_buffered(&self) -> bool {
        self.0.as_ref().is_none_or(|streamed| streamed.body.size_hint().exact() == Some(0))
    }

    /// Receives the whole body before occupying a backend. Two kinds are streamed instead: a body of unknown length,
    /// whose sender may wait for the backend's replies, and a large body, which the backend may want to refuse early.
    pub(super) async fn buffer(&mut self, idle_time: Duration) -> Result<(), Failure> {
        let Some(Streamed { buffered, body, busy, .. }) = self.0.as_deref_mut() else { return Ok(()) };
        let mut missing =
            body.size_hint().exact().filter(|bytes| *bytes <= BODY_BYTES_MAX as u64).unwrap_or(0);
        let usage = Arc::<Usage>::default();
        while missing > 0 && usage.has_space() {
            let frame = timeout(idle_time, body.frame()).await.map_err(|_| Failure::SlowBody)?;
            let frame = frame.and_then(Result::ok).ok_or(Failure::BadBody)?;
            missing = missing.saturating_sub(frame.data_ref().map_or(0, Bytes::len) as u64);
            buffered.push_back(usage.store(frame));
            busy.note_progress();
        }

        Ok(())
    }

    pub(super) fn upload(&self) -> Option<Arc<Upload>> {
        self.0.as_ref().map(|streamed| streamed.upload.clone())
    }
}

impl Drop for Streamed {
    fn drop(&mut self) {
        let mut state = lock(&self.upload.0);
        state.is_in_progress = false;
        state.awaits_client = false;
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let Some(Streamed { buffered, body, upload, busy }) = self.0.as_deref_mut() else {
            return Poll::Ready(None);
        };

        let polled = match buffered.pop_front() {
            Some(piece) => Poll::Ready(Some(Ok(piece.frame))),
            None => Pin::new(body).poll_frame(cx),
        };

        let mut state = lock(&upload.0);
        state.awaits_client = polled.is_pending();

        if let Poll::Ready(frame) = &polled {
            state.frames += 1;
            state.has_failed |= matches!(frame, Some(Err(_)));
            busy.note_progress();
        }

        polled
    }

    fn is_end_stream(&self) -> bool {
        self.0.as_ref().is_none_or(|streamed| streamed.buffered.is_empty() && streamed.body.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        let Some(streamed) = &self.0 else { return SizeHint::with_exact(0) };
        let buffered: usize =
            streamed.buffered.iter().filter_map(|buffered| buffered.frame.data_ref()).map(Bytes::len).sum();
        let rest = streamed.body.size_hint().exact();
        rest.map(|rest| SizeHint::with_exact(rest + buffered as u64)).unwrap_or_default()
    }
}
