//! Accept loops: HTTPS for the network, a unix socket for root. Each connection is a task. The number of connections, the time
//! for a handshake and for headers, and the header size are limited.
//!
//! When `stop` resolves, the loops accept no more connections, and open connections finish their current request.

use std::{convert::Infallible, io, net::SocketAddr, sync::Arc, time::Duration};

use axum::{Router, extract::ConnectInfo};
use hyper::{Request, body::Incoming};
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::conn::auto::Builder,
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpListener, UnixListener},
    sync::{OwnedSemaphorePermit, Semaphore, watch},
    time::{sleep, timeout},
};
use tokio_rustls::TlsAcceptor;
use tower::ServiceExt;

use super::unread;

/// Maximum number of concurrent connections, of some 50 KiB each.
const CONNECTIONS_MAX: usize = 4096;
/// Time limit for a client to finish the TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit for sending a request's headers. It is also how long a connection may be idle between requests:
/// clients keep theirs for up to 90 s, and would lose a request on one that is closed earlier.
const HEADER_TIMEOUT: Duration = Duration::from_secs(120);
const HEADER_BYTES_MAX: usize = 64 << 10;
/// Maximum number of concurrent requests on one HTTP/2 connection.
const STREAMS_MAX: u32 = 256;
/// Pause after a failed accept (no file descriptors left), so that other connections can close.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Open connections have this long to finish when the server stops.
const DRAIN_MAX: Duration = Duration::from_secs(10);

/// State shared by both accept loops.
struct Connections {
    places: Arc<Semaphore>,
    stopping: watch::Sender<bool>,
}

impl Connections {
    fn new() -> Self {
        Self { places: Arc::new(Semaphore::new(CONNECTIONS_MAX)), stopping: watch::Sender::new(false) }
    }

    async fn wait_for_place(&self) -> OwnedSemaphorePermit {
        self.places.clone().acquire_owned().await.expect("the semaphore is never closed")
    }

    async fn drain(&self) {
        self.stopping.send_replace(true);
        // Each open connection holds a place, so all places are free once the last one has closed.
        let all_closed = self.places.acquire_many(CONNECTIONS_MAX as u32);
        let _ = timeout(DRAIN_MAX, all_closed).await;
    }
}

/// Serves HTTPS until `stop`. `tls` supplies its certificate at each handshake, so a renewed one (through its
/// resolver) takes effect immediately. ALPN should offer `h2` and `http/1.1`.
pub async fn serve_tls(
    listener: TcpListener,
    tls: Arc<rustls::ServerConfig>,
    router: Router,
    stop: impl Future<Output = ()>,
) {
    let connections = Connections::new();
    let acceptor = TlsAcceptor::from(tls);
    tokio::pin!(stop);
    loop {
        let place = tokio::select! {
            place = connections.wait_for_place() => place,
            () = &mut stop => break,
        };

        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = &mut stop => break,
        };
        let Some((stream, peer)) = pause_on_error(accepted).await else { continue };

        let acceptor = acceptor.clone();
        let router = router.clone();
        let stopping = connections.stopping.subscribe();
        tokio::spawn(async move {
            let _place = place;
            let _ = stream.set_nodelay(true);
            match timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await {
                Ok(Ok(stream)) => serve(stream, router, Some(peer), stopping).await,
                Ok(Err(error)) => tracing::debug!(%peer, %error, "TLS handshake failed"),
                Err(_) => tracing::debug!(%peer, "TLS handshake took too long"),
            }
        });
    }

    connections.drain().await;
}

/// Serves the local socket until `stop`. The socket file's mode determines who may open it.
pub async fn serve_unix(listener: UnixListener, router: Router, stop: impl Future<Output = ()>) {
    let connections = Connections::new();
    tokio::pin!(stop);

    loop {
        let place = tokio::select! {
            place = connections.wait_for_place() => place,
            () = &mut stop => break,
        };

        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = &mut stop => break,
        };
        let Some((stream, _)) = pause_on_error(accepted).await else { continue };

        let router = router.clone();
        let stopping = connections.stopping.subscribe();
        tokio::spawn(async move {
            let _place = place;
            serve(stream, router, None, stopping).await;
        });
    }
    connections.drain().await;
}

async fn pause_on_error<T>(accepted: io::Result<T>) -> Option<T> {
    match accepted {
        Ok(accepted) => Some(accepted),
        Err(error) => {
            tracing::warn!(%error, "a connection could not be accepted");
            sleep(ACCEPT_PAUSE).await;
            None
        }
    }
}

async fn serve<S>(stream: S, router: Router, peer: Option<SocketAddr>, mut stopping: watch::Receiver<bool>)
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let service = hyper::service::service_fn(move |mut request: Request<Incoming>| {
        if let Some(peer) = peer {
            request.extensions_mut().insert(ConnectInfo(peer));
        }
        let router = router.clone();
        async move { Ok::<_, Infallible>(answer(router, request).await) }
    });

    let mut builder = Builder::new(TokioExecutor::new());
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .max_buf_size(HEADER_BYTES_MAX);
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(STREAMS_MAX)
        .max_header_list_size(HEADER_BYTES_MAX as u32)
        .keep_alive_interval(Duration::from_secs(20))
        .keep_alive_timeout(Duration::from_secs(20));

    let connection = builder.serve_connection_with_upgrades(TokioIo::new(stream), service);
    tokio::pin!(connection);

    let stop = async move { drop(stopping.wait_for(|stopping| *stopping).await) };
    let done = tokio::select! {
        done = connection.as_mut() => done,
        () = stop => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };

    if let Err(error) = done {
        tracing::debug!(?peer, %error, "a connection ended badly");
    }
}

async fn answer(router: Router, request: Request<Incoming>) -> axum::response::Response {
    let (parts, body) = request.into_parts();
    let (body, unread) = unread::lend(body, parts.version);
    let response = match router.oneshot(Request::from_parts(parts, body)).await {
        Ok(response) => response,
        Err(never) => match never {},
    };
    unread.skip().await;
    response
}
