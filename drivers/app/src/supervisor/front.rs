//! An HTTP server at `PORT`, in front of a process that does not handle static directories, the prefix or TLS itself, or that
//! listens at another port. Each client connection has its own connection to the process.
//!
//! For a persistent instance, the server also listens at [`FRONT_PORT`], for the router. It syncs the
//! application's files before it passes a response on.

use std::{
    io,
    net::{Ipv4Addr, Ipv6Addr},
    pin::pin,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use bytes::Bytes;
use http_body_util::{BodyExt, Empty, StreamBody, combinators::UnsyncBoxBody};
use hyper::{
    HeaderMap, Method, Request, Response, StatusCode,
    body::{Body as _, Incoming},
    client::conn::http1::SendRequest,
    header::{self, HeaderValue},
    service::service_fn,
};
use hyper_util::rt::{TokioIo, TokioTimer};
use scp_model::{
    app::{PORT, order::Work, persistence::FRONT_PORT},
    routing::is_proxy_header,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, copy_bidirectional},
    net::{TcpListener, TcpStream},
    sync::{Mutex, watch},
    task::JoinHandle,
    time::{Instant, sleep},
};

use super::{
    Instance, net,
    persistent::Syncer,
    sandbox::Sandbox,
    static_files::{Reader, StaticFiles},
    tls::Identity,
};
use crate::runtime::{Front, HEADER_BYTES_MAX, HEADERS_MAX, Launch};

pub(super) type Body = UnsyncBoxBody<Bytes, io::Error>;

const CONNECTIONS_MAX: usize = 2048;
/// Buffer limit for each direction of a connection, and therefore for the headers of a request.
const BUFFER_BYTES_MAX: usize = HEADER_BYTES_MAX;
/// How long to wait for the process to accept a connection. It equals the time for which the router holds a
/// request, because a persistent instance has no peer that could answer during a restart.
const CONNECT_PATIENCE: Duration = Duration::from_secs(30);
/// How long requests wait for a starting process to pass its health check, because many servers open their port before
/// they can respond. It is short, because the checked page may itself send a request to the application.
const HEALTH_PATIENCE: Duration = Duration::from_secs(5);
const CONNECT_INTERVAL: Duration = Duration::from_millis(50);
/// Time allowed for the request on a connection that was accepted just before the listener closed.
const LAST_REQUEST_WITHIN: Duration = Duration::from_millis(100);

struct Server {
    instance: Arc<Instance>,
    front: Front,
    files: StaticFiles,
    /// The port of the process.
    port: u16,
    /// The instance's TLS certificate and key. The next field says whether the process itself uses TLS too.
    tls: Option<Identity>,
    has_secure_process: bool,
    syncer: Option<Arc<Syncer>>,
}

struct Connection {
    server: Arc<Server>,
    peer: std::net::IpAddr,
    /// Whether requests wait for a starting process to become healthy. Set for the router's connections to a
    /// persistent instance, but not for health checks.
    awaits_health: bool,
    upstream: Mutex<Option<SendRequest<Incoming>>>,
}

/// A listener with its connections.
pub(super) struct Listening {
    accepting: JoinHandle<()>,
    /// Each connection holds a receiver of this channel.
    is_closing: watch::Sender<bool>,
}

impl Listening {
    /// Refuses new connections, and returns when the requests in progress have ended.
    pub(super) async fn close(&self) {
        self.accepting.abort();
        sleep(LAST_REQUEST_WITHIN).await;
        self.is_closing.send_replace(true);
        self.is_closing.closed().await;
    }
}

/// Opens the front server's listeners. Returns the listener for the router, if the instance is persistent.
pub(super) fn listen(
    instance: &Arc<Instance>,
    launch: &Launch,
    sandbox: &Sandbox,
    tls: Option<&Identity>,
    syncer: Option<Arc<Syncer>>,
) -> io::Result<Option<Listening>> {
    let (network, order) = (&instance.network, &instance.spec.order);
    if order.own_service().is_some_and(|it| it.http_port.is_none()) {
        return Ok(None);
    }
    let server = Arc::new(Server {
        instance: instance.clone(),
        front: launch.front.clone().unwrap_or_default(),
        files: StaticFiles {
            root: sandbox.root(),
            owner: Reader { first_id: instance.spec.first_id, user: launch.process.user.clone() },
            serving: order.program.serving.clone(),
        },
        port: launch.port,
        tls: tls.cloned(),
        has_secure_process: launch.front.is_none(),
        syncer,
    });
    if launch.front.is_some() {
        let listener = network.listen_in_front((Ipv6Addr::UNSPECIFIED, PORT).into());
        server.accept(listener.or_else(|_| network.listen_in_front((Ipv4Addr::UNSPECIFIED, PORT).into()))?);
    }
    if order.persistence.is_none() || order.work != Work::Web {
        return Ok(None);
    }
    Ok(Some(server.accept(network.listen_in_front((Ipv4Addr::LOCALHOST, FRONT_PORT).into())?)))
}

impl Server {
    fn accept(self: &Arc<Self>, listener: TcpListener) -> Listening {
        let (server, is_closing) = (self.clone(), watch::Sender::new(false));
        let closing = is_closing.clone();
        let accepting = net::serve(listener, CONNECTIONS_MAX, move |stream| {
            let (server, is_closing) = (server.clone(), closing.subscribe());
            async move {
                let acceptor = server.tls.as_ref().map(|identity| identity.acceptor.clone());
                let peer = stream.peer_addr()?.ip().to_canonical();
                let awaits_health = stream.local_addr()?.port() == FRONT_PORT;
                let connection = Connection { server, peer, awaits_health, upstream: Mutex::default() };
                match acceptor {
                    Some(acceptor) => connection.serve(acceptor.accept(stream).await?, is_closing).await,
                    None => connection.serve(stream, is_closing).await,
                }
            }
        });
        Listening { accepting, is_closing }
    }

    /// Forwards a response only after the application's writes are durable, because a cookie may refer to a
    /// new session file.
    async fn synced(&self, method: &Method, response: Response<Incoming>) -> io::Result<Response<Body>> {
        let has_written = !matches!(*method, Method::GET | Method::HEAD)
            || response.headers().contains_key(header::SET_COOKIE);
        self.syncer.iter().for_each(|syncer| syncer.sync_soon());
        if let Some(syncer) = self.syncer.clone().filter(|_| has_written) {
            syncer.sync().await?;
            if !response.body().is_end_stream() {
                return Ok(response.map(|body| synced_at_end(body, syncer)));
            }
        }
        Ok(response.map(|body| body.map_err(io::Error::other).boxed_unsync()))
    }
}

/// Syncs the application's files again before the response body ends, because an application may write while it sends its page.
fn synced_at_end(body: Incoming, syncer: Arc<Syncer>) -> Body {
    let frames = futures::stream::unfold(Some((body, syncer)), async |rest| {
        let (mut body, syncer) = rest?;
        let frame = body.frame().await;
        let is_last = frame.is_none() || body.is_end_stream();
        if is_last && let Err(error) = syncer.sync().await {
            return Some((Err(error), None));
        }
        Some((frame?.map_err(io::Error::other), (!is_last).then_some((body, syncer))))
    });
    StreamBody::new(frames).boxed_unsync()
}

pub(super) fn empty(status: StatusCode) -> Response<Body> {
    let mut response = Response::new(Empty::new().map_err(|never| match never {}).boxed_unsync());
    *response.status_mut() = status;
    response
}

/// Strips `base` from a URL path. Returns `None` unless the path is `base` or below it.
fn below<'a>(path: &'a str, base: &str) -> Option<&'a str> {
    path.strip_prefix(base).filter(|rest| rest.is_empty() || rest.starts_with('/'))
}

impl Connection {
    async fn serve(
        self,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        mut is_closing: watch::Receiver<bool>,
    ) -> io::Result<()> {
        let this = Arc::new(self);
        let mut builder = hyper::server::conn::http1::Builder::new();
        builder.timer(TokioTimer::new()).max_buf_size(BUFFER_BYTES_MAX).max_headers(HEADERS_MAX);
        // If the process does not respond, the connection is closed, as it would be without this server.
        let service = service_fn(move |request| this.clone().handle(request));
        let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), service).with_upgrades());
        tokio::select! {
            ended = &mut connection => return ended.map_err(io::Error::other),
            Ok(()) = is_closing.changed() => connection.as_mut().graceful_shutdown(),
        }
        connection.await.map_err(io::Error::other)
    }

    async fn handle(self: Arc<Self>, mut request: Request<Incoming>) -> io::Result<Response<Body>> {
        let (front, uri) = (&self.server.front, request.uri().clone());
        for it in &front.static_dirs {
            if let Some(rest) = below(uri.path(), &it.url)
                && let Some(response) =
                    self.server.files.serve(request.method(), request.headers(), &it.dir, rest).await
            {
                return Ok(response);
            }
        }
        let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
        let rest = below(uri.path(), &front.prefix);
        if !front.prefix.is_empty() && (rest == Some("") || uri.path() == "/") {
            let mut response = empty(StatusCode::TEMPORARY_REDIRECT);
            response.headers_mut().insert(header::LOCATION, value(&format!("{}/{query}", front.prefix))?);
            return Ok(response);
        }
        let Some(rest) = rest else { return Ok(empty(StatusCode::NOT_FOUND)) };
        if !self.peer.is_loopback() {
            // Reset the forwarding headers, because the process sees loopback as its peer and therefore
            // trusts them.
            forget_forwarding(request.headers_mut());
            request.headers_mut().insert("x-forwarded-for", value(&self.peer.to_string())?);
        }
        let is_stripped = front.strips_prefix && !front.prefix.is_empty();
        if is_stripped {
            *request.uri_mut() = format!("{rest}{query}").parse().map_err(io::Error::other)?;
            request.headers_mut().insert("x-forwarded-prefix", value(&front.prefix)?);
        }
        let (host, method) = (request.headers().get(header::HOST).cloned(), request.method().clone());
        let mut response = self.forward(request).await?;
        if let Some(location) = response.headers_mut().get_mut(header::LOCATION).filter(|_| is_stripped)
            && let Some(moved) = with_prefix(location, host.as_ref(), &front.prefix)
        {
            *location = value(&moved)?;
        }
        self.server.synced(&method, response).await
    }

    async fn forward(&self, mut request: Request<Incoming>) -> io::Result<Response<Incoming>> {
        let client =
            request.headers().contains_key(header::UPGRADE).then(|| hyper::upgrade::on(&mut request));
        let mut upstream = self.upstream.lock().await;
        if let Some(sender) = upstream.as_mut()
            && sender.ready().await.is_err()
        {
            *upstream = None;
        }
        let sender = match upstream.as_mut() {
            Some(sender) => sender,
            None => upstream.insert(self.connect().await?),
        };
        let mut response = sender.send_request(request).await.map_err(io::Error::other)?;
        if let Some(client) = client.filter(|_| response.status() == StatusCode::SWITCHING_PROTOCOLS) {
            let process = hyper::upgrade::on(&mut response);
            tokio::spawn(async move {
                let (client, process) = tokio::try_join!(client, process).map_err(io::Error::other)?;
                copy_bidirectional(&mut TokioIo::new(client), &mut TokioIo::new(process)).await
            });
        }
        Ok(response)
    }

    async fn connect(&self) -> io::Result<SendRequest<Incoming>> {
        let stream = self.open().await?;
        match self.server.tls.as_ref().filter(|_| self.server.has_secure_process) {
            Some(identity) => handshake(identity.connect(stream).await?).await,
            None => handshake(stream).await,
        }
    }

    async fn open(&self) -> io::Result<TcpStream> {
        let (instance, start, mut opened) = (&self.server.instance, Instant::now(), None);
        loop {
            match instance.network.connect(self.server.port).await {
                Ok(early)
                    if self.awaits_health
                        && instance.is_starting.load(Relaxed)
                        && opened.get_or_insert_with(Instant::now).elapsed() < HEALTH_PATIENCE =>
                {
                    // Close the unused connection: a single-threaded server would wait for a request on it,
                    // and not answer the health check.
                    drop(early);
                    sleep(CONNECT_INTERVAL).await;
                }
                Err(_) if instance.spec.order.persistence.is_some() && start.elapsed() < CONNECT_PATIENCE => {
                    sleep(CONNECT_INTERVAL).await;
                }
                connected => return connected,
            }
        }
    }
}

async fn handshake(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) -> io::Result<SendRequest<Incoming>> {
    let mut builder = hyper::client::conn::http1::Builder::new();
    // Send header names in title case, because old applications look for `Authorization` and not `authorization`.
    builder.title_case_headers(true).max_buf_size(BUFFER_BYTES_MAX);
    let (sender, connection) = builder.handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
    tokio::spawn(connection.with_upgrades());
    Ok(sender)
}

fn value(text: &str) -> io::Result<HeaderValue> {
    text.parse().map_err(io::Error::other)
}

fn forget_forwarding(headers: &mut HeaderMap) {
    for name in headers.keys().filter(|name| is_proxy_header(name.as_str())).cloned().collect::<Vec<_>>() {
        headers.remove(name);
    }
}

/// Adds the prefix to a redirect within the application, for a process that does not know the prefix.
fn with_prefix(location: &HeaderValue, host: Option<&HeaderValue>, prefix: &str) -> Option<String> {
    let location = location.to_str().ok()?;
    let path = match location.split_once("://").filter(|_| !location.starts_with('/')) {
        Some((_, rest)) => rest.strip_prefix(host?.to_str().ok()?)?,
        None => location,
    };
    let is_moved =
        path.starts_with('/') && !path.starts_with("//") && below(path.split('?').next()?, prefix).is_none();
    is_moved.then(|| format!("{}{prefix}{path}", &location[..location.len() - path.len()]))
}
