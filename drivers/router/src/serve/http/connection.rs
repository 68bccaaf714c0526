//! A client's connection: TLS, the protocol, and the time limits.
//!
//! Between requests an HTTP/1 connection is *parked*: hyper's state with its buffers is dropped, and only the stream waits.

use std::{
    convert::Infallible,
    io::{self, IoSlice},
    pin::{Pin, pin},
    sync::{Arc, atomic::Ordering::Relaxed},
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use hyper::{
    Request, Response,
    body::Incoming,
    server::conn::{http1, http2},
    service::Service,
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use scp_host::gateway::Stream;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf},
    time::{Instant, sleep, timeout, timeout_at},
};

use super::{Busy, Client, Scheme, exchange, recent, response::ResponseBody};
use crate::limits::HEADER_BYTES_MAX;

const PARK_AFTER: Duration = Duration::from_millis(100);
const WATCH_INTERVAL: Duration = Duration::from_secs(1);
/// How long to keep reading before closing. Closing with unread bytes sends a reset, which can destroy the
/// response before the client has read it.
const LINGER: Duration = Duration::from_secs(2);
pub(super) const BUFFER_BYTES_MAX: usize = 128 << 10;
const STREAMS_MAX: u32 = 128;

/// Serves a connection. The large futures are boxed, so that an idle (parked) connection does not hold their memory.
pub(super) async fn serve(client: Arc<Client>, mut stream: Box<dyn Stream>) {
    if client.scheme == Scheme::Https {
        let Some((secured, is_http2)) = Box::pin(handshake(&client, stream)).await else { return };
        if is_http2 {
            return Box::pin(serve_http2(client, secured)).await;
        }
        stream = secured;
    }
    serve_http1(client, stream).await;
}

/// Returns the TLS stream, and whether the client has chosen HTTP/2.
async fn handshake(client: &Client, stream: Box<dyn Stream>) -> Option<(Box<dyn Stream>, bool)> {
    let server = &client.server;
    let stream =
        timeout(server.settings.limits.header_time, server.acceptor.accept(stream)).await.ok()?.ok()?;
    let (_, session) = stream.get_ref();
    let is_http2 = session.alpn_protocol() == Some(b"h2");
    Some((Box::new(stream), is_http2))
}

struct Requests(Arc<Client>);

impl Service<Request<Incoming>> for Requests {
    type Response = Response<ResponseBody>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Infallible>> + Send>>;

    fn call(&self, request: Request<Incoming>) -> Self::Future {
        let others = self.0.busy.load(Relaxed);
        let busy = Busy::new(&self.0);
        Box::pin(async move { Ok(exchange::answer(busy, request, others).await) })
    }
}

/// Measures for how long nothing has happened on a connection.
struct Silence {
    progress: usize,
    since: Instant,
}

impl Silence {
    fn new(client: &Client) -> Self {
        Self { progress: client.progress.load(Relaxed), since: Instant::now() }
    }

    fn measure(&mut self, client: &Client) -> Duration {
        if client.progress.load(Relaxed) != self.progress {
            *self = Self::new(client);
        }
        self.since.elapsed()
    }
}

impl Client {
    fn is_busy(&self) -> bool {
        self.busy.load(Relaxed) > 0 || self.is_writing.load(Relaxed)
    }

    /// Time after which a connection counts as stalled. It is longer than the wait for a backend, so that the
    /// client gets the error page first.
    fn stall_time(&self) -> Duration {
        let limits = &self.server.settings.limits;
        limits.response_time + limits.idle_time + WATCH_INTERVAL
    }
}

async fn serve_http1(client: Arc<Client>, stream: Box<dyn Stream>) {
    let limits = &client.server.settings.limits;
    let mut wire = Wire { stream, unread: Bytes::new(), client: client.clone(), is_shut_down: false };

    // Set while a request's headers are awaited or incomplete.
    let mut header_deadline = Some(Instant::now() + limits.header_time);
    loop {
        let deadline = header_deadline.unwrap_or_else(|| Instant::now() + limits.idle_time);
        let byte = match timeout_at(deadline, wire.stream.read_u8()).await {
            Ok(Ok(byte)) if header_deadline.is_none_or(|deadline| Instant::now() < deadline) => byte,
            _ => {
                let _ = Box::pin(timeout(LINGER, wire.stream.shutdown())).await;
                return;
            }
        };
        wire.unread = [&wire.unread[..], &[byte]].concat().into();

        let progress = client.progress.load(Relaxed);
        let started = Instant::now();

        let Some(parked) = Box::pin(serve_until_quiet(&client, wire)).await else { return };
        wire = parked;
        header_deadline = if client.progress.load(Relaxed) == progress {
            header_deadline.or(Some(started + limits.header_time))
        } else {
            // Do not count white space as the start of a request, because old clients send an empty line
            // after a body.
            (!wire.unread.trim_ascii().is_empty()).then(|| Instant::now() + limits.header_time)
        };
    }
}

/// Serves requests until the connection is idle, and returns its stream; `None` if it has ended.
async fn serve_until_quiet(client: &Arc<Client>, wire: Wire) -> Option<Wire> {
    let mut connection = http1::Builder::new()
        .header_read_timeout(None)
        .max_header_size(HEADER_BYTES_MAX)
        .max_buf_size(BUFFER_BYTES_MAX)
        .serve_connection(TokioIo::new(wire), Requests(client.clone()))
        .with_upgrades();

    let mut silence = Silence::new(client);
    let has_ended = loop {
        let pause = if client.is_busy() && silence.measure(client) > PARK_AFTER {
            WATCH_INTERVAL
        } else {
            PARK_AFTER
        };

        if timeout(pause, &mut connection).await.is_ok() {
            break true;
        }

        let is_busy = client.is_busy();
        let silent = silence.measure(client);
        if !is_busy && silent >= PARK_AFTER {
            break false;
        }
        if is_busy && silent >= client.stall_time() {
            return None;
        }
    };

    let http1::Parts { io, read_buf, .. } = connection.into_parts()?;
    let mut wire = io.into_inner();
    if has_ended {
        // Linger only after a clean shutdown. After an error the stream is dropped immediately, so that the
        // client notices a truncated response.
        if wire.is_shut_down {
            let _ = timeout(LINGER, tokio::io::copy(&mut wire.stream, &mut tokio::io::sink())).await;
        }
        return None;
    }

    // Copy the bytes, so that hyper's buffer is freed.
    wire.unread = [&read_buf[..], &wire.unread[..]].concat().into();
    Some(wire)
}

async fn serve_http2(client: Arc<Client>, stream: Box<dyn Stream>) {
    let server = &client.server;
    let mut connection = pin!(
        http2::Builder::new(TokioExecutor::new())
            .max_concurrent_streams(STREAMS_MAX)
            .max_header_list_size(HEADER_BYTES_MAX as u32)
            .max_send_buf_size(BUFFER_BYTES_MAX)
            .serve_connection(TokioIo::new(stream), Requests(client.clone()))
    );

    let mut silence = Silence::new(&client);
    let mut is_closing = false;
    let idle_time = server.settings.limits.idle_time;
    let entry = client.recent.get_or_init(|| recent::Entry::new(&server.recent_http2));
    loop {
        let is_evicted = tokio::select! {
            biased;
            _ = &mut connection => return,
            () = server.retired.cancelled(), if !is_closing => false,
            () = entry.evicted(), if !is_closing => true,
            () = sleep(idle_time / 16) => false,
        };

        let silent = silence.measure(&client);
        let is_busy = client.is_busy();
        let silent_max = if is_busy { client.stall_time() } else { idle_time + LINGER };
        if silent >= silent_max {
            return;
        }

        let is_unneeded = !is_busy && (is_evicted || silent >= idle_time);
        if !is_closing && (server.retired.is_cancelled() || is_unneeded) {
            is_closing = true;
            connection.as_mut().graceful_shutdown();
        }
    }
}

/// A client's stream, preceded by the bytes that were read before hyper got it.
struct Wire {
    stream: Box<dyn Stream>,
    unread: Bytes,
    client: Arc<Client>,
    is_shut_down: bool,
}

impl AsyncRead for Wire {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        to: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.unread.is_empty() {
            return Pin::new(&mut self.stream).poll_read(cx, to);
        }
        let length = self.unread.len().min(to.remaining());
        to.put_slice(&self.unread.split_to(length));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Wire {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.client.is_writing.store(true, Relaxed);
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
        self.client.is_writing.store(false, Relaxed);
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // Count the shutdown as a write in progress, so that a closing connection is never parked as idle.
        self.client.is_writing.store(true, Relaxed);
        self.is_shut_down = true;
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
