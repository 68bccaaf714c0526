//! HTTP/1.1 connections to backends, and the bodies that are sent through them.

use std::{
    io,
    pin::Pin,
    sync::{Arc, Mutex},
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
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

use super::{Busy, Client, connection::BUFFER_BYTES_MAX};
use crate::serve::{Server, backend::Backend};

const IDLE_MAX: usize = 128;
/// Short: an idle connection may hold one of the backend's few processes.
const IDLE_TIME: Duration = Duration::from_secs(4);
/// Long: a busy Apache accepts a connection well before one of its processes is free for the handshake.
const TLS_TIMEOUT: Duration = Duration::from_secs(30);
/// For the backend to close first. The side that does keeps the port reserved for a minute, and the router has only so many.
const CLOSE_WAIT: Duration = Duration::from_millis(500);

pub(in crate::serve) struct Connection {
    pub sender: SendRequest<RequestBody>,
    pub has_tls: bool,
}

/// The most recently used is last.
#[derive(Default)]
pub(in crate::serve) struct IdleConnections(Mutex<Vec<(Instant, Connection)>>);

impl IdleConnections {
    pub fn put(&self, connection: Connection) {
        let mut idle = lock(&self.0);
        if idle.len() < IDLE_MAX && !connection.sender.is_closed() {
            idle.push((Instant::now(), connection));
        }
    }

    pub async fn take(&self, has_tls: bool) -> Option<Connection> {
        loop {
            let (_, mut connection) = lock(&self.0).pop()?;
            if connection.has_tls == has_tls && connection.sender.ready().await.is_ok() {
                return Some(connection);
            }
        }
    }

    pub fn expire(&self, now: Instant) {
        lock(&self.0).retain(|(since, _)| now - *since < IDLE_TIME);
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
        // By address, so without SNI: requests for any of the pool's hosts share the connection.
        let secure = server.connector.connect(backend.address.ip().into(), stream);
        let secured = backend.while_member(async { timeout(TLS_TIMEOUT, secure).await? }).await;
        stream = Box::new(secured.inspect_err(|error| backend.fail(error))?);
    }
    // Old applications look for `Authorization`, not `authorization`.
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

/// How far a request's body has come.
#[derive(Default)]
pub(super) struct Upload(Mutex<UploadState>);

#[derive(Default, Clone, Copy, PartialEq, Eq)]
pub(super) struct UploadState {
    frames: usize,
    pub is_in_progress: bool,
    /// Otherwise it is the backend that does not read.
    pub awaits_client: bool,
    pub has_failed: bool,
}

impl Upload {
    pub fn state(&self) -> UploadState {
        *lock(&self.0)
    }
}

/// The default is empty.
#[derive(Default)]
pub(in crate::serve) struct RequestBody(Option<Streamed>);

struct Streamed {
    body: Incoming,
    upload: Arc<Upload>,
    busy: Busy,
}

impl RequestBody {
    pub(super) fn new(body: Incoming, client: &Arc<Client>) -> Self {
        Self((!body.is_end_stream()).then(|| {
            let state = UploadState { is_in_progress: true, ..UploadState::default() };
            Streamed { body, upload: Arc::new(Upload(Mutex::new(state))), busy: Busy::new(client) }
        }))
    }

    pub(super) fn upload(&self) -> Option<Arc<Upload>> {
        self.0.as_ref().map(|streamed| streamed.upload.clone())
    }
}

impl Drop for Streamed {
    fn drop(&mut self) {
        let mut state = lock(&self.upload.0);
        (state.is_in_progress, state.awaits_client) = (false, false);
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let Some(Streamed { body, upload, busy }) = &mut self.0 else { return Poll::Ready(None) };
        let polled = Pin::new(body).poll_frame(cx);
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
        self.0.as_ref().is_none_or(|streamed| streamed.body.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        self.0.as_ref().map_or_else(|| SizeHint::with_exact(0), |streamed| streamed.body.size_hint())
    }
}
