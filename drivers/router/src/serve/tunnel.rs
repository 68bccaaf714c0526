//! Connections to backends on other nodes: streams of one HTTP/2 connection through that node's gateway.
//!
//! A stream costs no TLS handshake, and the connection's pings find a dead server before a request does. A request for the
//! path `/ID` opens the backend; after the status 200 both bodies are its bytes.

use std::{
    io,
    net::SocketAddr,
    path::PathBuf,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use h2::{Ping, PingPong, RecvStream, SendStream, client::SendRequest, server::SendResponse};
use hyper::{Request, Response, StatusCode, header::HeaderValue};
use scp_host::gateway;
use scp_model::database::endpoint::NodeAddress;
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf},
    net::UnixStream,
    sync::watch,
    time::{sleep, timeout},
};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

use super::{Server, Settings, pool::CONNECT_TIMEOUT, tcp};
use crate::control::TUNNEL;

const STREAM_WINDOW: u32 = 256 << 10;
/// HTTP/2 flow-control window of a whole tunnel. It is the maximum, so that clients which do not read cannot
/// stall the tunnel's other streams.
const CONNECTION_WINDOW: u32 = (1 << 31) - 1;
const FRAME_BYTES_MAX: u32 = 64 << 10;
const PING_INTERVAL: Duration = Duration::from_millis(500);
/// Time without a reply to a ping after which the tunnel and its streams are closed. It must be shorter than the ten
/// seconds after which a share's locks expire, so that no queued NFS write arrives after its lock is lost.
const PING_TIMEOUT: Duration = Duration::from_secs(7);
const DIAL_TIMEOUT: Duration = Duration::from_secs(3);
const REDIAL_DELAY: Duration = Duration::from_millis(250);
const REASON: &str = "reason";

/// Another node, to which a tunnel is kept open.
pub(super) struct Peer {
    pub place: NodeAddress,
    link: watch::Receiver<Option<Link>>,
    is_unreachable: Arc<AtomicBool>,
    _task: AbortOnDropHandle<()>,
}

#[derive(Clone)]
struct Link {
    sender: SendRequest<Bytes>,
    /// Cancelled when the link accepts no new streams.
    ended: CancellationToken,
}

struct Dialer {
    place: NodeAddress,
    identity: PathBuf,
    gate_port: u16,
    is_unreachable: Arc<AtomicBool>,
}

impl Peer {
    pub fn start(place: NodeAddress, settings: &Settings) -> Self {
        let (publish, link) = watch::channel(None);
        let is_unreachable = Arc::<AtomicBool>::default();
        let identity = settings.identity.clone();
        let gate_port = settings.gate_port;
        let dialer = Dialer { place, identity, gate_port, is_unreachable: is_unreachable.clone() };

        let task = tokio::spawn(dialer.run(publish));
        Self { place, link, is_unreachable, _task: AbortOnDropHandle::new(task) }
    }

    pub fn is_unreachable(&self) -> bool {
        self.is_unreachable.load(Relaxed)
    }

    /// Opens a stream to a backend on this peer. Waits for the tunnel without a timeout of its own.
    pub async fn open(&self, backend: &str) -> io::Result<Channel> {
        let mut links = self.link.clone();
        loop {
            let is_open = |link: &Option<Link>| link.as_ref().is_some_and(|link| !link.ended.is_cancelled());
            let link = links.wait_for(is_open).await.map_err(io::Error::other)?.clone();
            let Some(Link { sender, ended }) = link else { continue };

            let request = Request::post(format!("http://router/{backend}")).body(());
            let request = request.map_err(io::Error::other)?;
            let exchange = async {
                let (response, send) = sender.ready().await?.send_request(request, false)?;
                Ok::<_, h2::Error>((response.await?, send))
            };

            match exchange.await {
                Ok((response, send)) if response.status() == StatusCode::OK => {
                    return Ok(Channel { send, receive: response.into_body(), unread: Bytes::new() });
                }
                Ok((response, _)) => {
                    let reason = response.headers().get(REASON).and_then(|value| value.to_str().ok());
                    return Err(io::Error::other(reason.unwrap_or("its server refused").to_owned()));
                }
                Err(error) if error.is_reset() => return Err(io::Error::other(error)),
                // The other router has been replaced, or the stream ids have run out.
                Err(_) => ended.cancel(),
            }
        }
    }
}

impl Dialer {
    async fn run(self, publish: watch::Sender<Option<Link>>) {
        loop {
            // The delay counts from the start of an attempt, so a link that has lasted is redialled immediately.
            let pause = sleep(REDIAL_DELAY);
            match timeout(DIAL_TIMEOUT, self.dial()).await.unwrap_or_else(|late| Err(late.into())) {
                Ok(link) => {
                    self.is_unreachable.store(false, Relaxed);
                    publish.send_replace(Some(link.clone()));
                    link.ended.cancelled().await;
                    publish.send_replace(None);
                }
                Err(error) => {
                    let was_unreachable = self.is_unreachable.swap(true, Relaxed);
                    if !was_unreachable {
                        tracing::info!(node = %self.place.node, %error, "cannot reach another node's router");
                    }
                }
            }
            pause.await;
        }
    }

    async fn dial(&self) -> io::Result<Link> {
        let address = SocketAddr::new(self.place.address, self.gate_port);
        let mut stream = gateway::reach(&self.identity, self.place.node, address).await?;
        stream.write_all(format!("{TUNNEL}\n").as_bytes()).await?;
        stream.flush().await?;
        gateway::answer(&mut stream).await?;

        let handshake = h2::client::Builder::new()
            .initial_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_frame_size(FRAME_BYTES_MAX)
            .max_local_error_reset_streams(None)
            .handshake(stream);
        let (sender, mut connection) = handshake.await.map_err(io::Error::other)?;
        let pings = connection.ping_pong().ok_or_else(|| io::Error::other("the tunnel cannot be pinged"))?;
        let ended = CancellationToken::new();

        let is_unreachable = self.is_unreachable.clone();
        let guard = ended.clone().drop_guard();
        tokio::spawn(async move {
            let _guard = guard;
            tokio::select! {
                _ = connection => {}
                () = ping(pings, &is_unreachable) => {}
            }
        });

        Ok(Link { sender, ended })
    }
}

/// Pings the peer, and returns when it is dead.
async fn ping(mut pings: PingPong, is_unreachable: &AtomicBool) {
    loop {
        sleep(PING_INTERVAL).await;
        let mut pong = std::pin::pin!(pings.ping(Ping::opaque()));
        let mut answer = timeout(CONNECT_TIMEOUT, &mut pong).await;
        if answer.is_err() {
            is_unreachable.store(true, Relaxed);
            answer = timeout(PING_TIMEOUT, pong).await;
        }

        let Ok(Ok(_)) = answer else { return };

        // Clear the flag after each pong: an earlier tunnel that is still draining may have set it.
        is_unreachable.store(false, Relaxed);
    }
}

/// Serves another router's tunnel.
pub(super) async fn serve(server: &Arc<Server>, stream: UnixStream) -> Result<(), h2::Error> {
    // Turn off h2's flood protection, because the peer is an authenticated node whose traffic combines that of all its clients.
    let handshake = h2::server::Builder::new()
        .initial_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(FRAME_BYTES_MAX)
        .max_local_error_reset_streams(None)
        .max_pending_accept_reset_streams(usize::MAX)
        .handshake(stream);
    let mut connection = handshake.await?;
    let mut is_closing = false;
    loop {
        tokio::select! {
            accepted = connection.accept() => {
                let Some((request, respond)) = accepted.transpose()? else { return Ok(()) };
                server.connections.spawn(serve_stream(server.clone(), request, respond));
            }
            () = server.retired.cancelled(), if !is_closing => {
                is_closing = true;
                connection.graceful_shutdown();
            }
        }
    }
}

async fn serve_stream(
    server: Arc<Server>,
    request: Request<RecvStream>,
    mut respond: SendResponse<Bytes>,
) -> io::Result<()> {
    let (head, receive) = request.into_parts();
    let mut response = Response::new(());
    match tcp::open_local(&server, head.uri.path().trim_start_matches('/')).await {
        Ok(opened) => {
            let send = respond.send_response(response, false).map_err(io::Error::other)?;
            opened.relay(Channel { send, receive, unread: Bytes::new() }, None).await
        }
        Err(error) => {
            *response.status_mut() = StatusCode::BAD_GATEWAY;
            if let Ok(reason) = HeaderValue::try_from(error.to_string()) {
                response.headers_mut().insert(REASON, reason);
            }
            respond.send_response(response, true).map(drop).map_err(io::Error::other)
        }
    }
}

/// One stream of a tunnel, as bytes.
pub(super) struct Channel {
    send: SendStream<Bytes>,
    receive: RecvStream,
    unread: Bytes,
}

fn broken(error: h2::Error) -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionReset, error)
}

impl AsyncRead for Channel {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        to: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while self.unread.is_empty() {
            match ready!(self.receive.poll_data(cx)) {
                Some(Ok(data)) => self.unread = data,
                // The other side has sent everything and reads no more.
                Some(Err(error)) if error.is_reset() && error.reason() == Some(h2::Reason::NO_ERROR) => break,
                Some(Err(error)) => return Poll::Ready(Err(broken(error))),
                None => break,
            }
        }

        let length = self.unread.len().min(to.remaining());
        to.put_slice(&self.unread.split_to(length));

        // This fails only on a stream that has ended.
        let _ = self.receive.flow_control().release_capacity(length);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Channel {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if bytes.is_empty() {
            return Poll::Ready(Ok(0));
        }

        self.send.reserve_capacity(bytes.len());
        while self.send.capacity() == 0 {
            ready!(self.send.poll_capacity(cx)).ok_or(io::ErrorKind::BrokenPipe)?.map_err(broken)?;
        }

        let length = self.send.capacity().min(bytes.len());
        self.send.send_data(Bytes::copy_from_slice(&bytes[..length]), false).map_err(broken)?;
        Poll::Ready(Ok(length))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.send.send_data(Bytes::new(), true).map_err(broken))
    }
}
