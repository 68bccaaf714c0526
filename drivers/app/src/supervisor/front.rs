//! An HTTP server in front of the process. Each client connection has its own connection to the process.
//!
//! The router connects at [`FRONT_PORT`]. The server denies [private files and closed paths](super::guard), passes on the
//! [visitor's address](crate::visitors), and syncs a persistent application's files before it passes a response on.
//!
//! It also listens at `PORT` if the process does not handle static directories, the prefix or TLS itself, or listens at
//! another port. Where an image can have `PORT` for itself, it listens at [a spare one](crate::runtime::SPARE_PORT).
//! Connections from the project's network [always pass it](crate::neighbours).

mod published;

use std::{
    collections::BTreeMap,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV4},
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
    app::{PORT, order::Work, persistence::FRONT_PORT, serving::ClosedPath},
    site::routing::is_proxy_header,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, copy_bidirectional},
    net::{TcpListener, TcpStream},
    sync::{Mutex, watch},
    task::JoinHandle,
    time::{Instant, sleep},
};

use super::{
    Instance,
    guard::Guard,
    net,
    persistent::Syncer,
    sandbox::Sandbox,
    side_ports,
    static_files::{Reader, StaticFiles},
    tls::Identity,
};
use crate::{
    neighbours::{self, NEIGHBOUR_PORT, SIDE_LISTENERS},
    runtime::{Front, HEADER_BYTES_MAX, HEADERS_MAX, Launch, WebServer},
    visitors,
};

pub(super) type Body = UnsyncBoxBody<Bytes, io::Error>;

const CONNECTIONS_MAX: usize = 2048;
/// Buffer limit for each direction of a connection, and therefore for the headers of a request.
const BUFFER_BYTES_MAX: usize = HEADER_BYTES_MAX;
/// How long to wait for the process to accept a connection. It equals the time for which the router holds a
/// request, because a persistent instance has no peer that could answer during a restart.
const CONNECT_PATIENCE: Duration = Duration::from_secs(30);
/// The same for a disposable instance. It covers a quick restart; after that the router tries another instance.
const DISPOSABLE_PATIENCE: Duration = Duration::from_secs(2);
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
    web_server: WebServer,
    /// Whether the process takes the visitor's address from `X-Forwarded-For`, instead of its peer's address.
    expects_proxy: bool,
    /// The port of the process.
    port: u16,
    /// The instance's TLS certificate and key. The next field says whether the process itself uses TLS too.
    tls: Option<Identity>,
    has_secure_process: bool,
    syncer: Option<Arc<Syncer>>,
}

struct Connection {
    server: Arc<Server>,
    peer: IpAddr,
    /// The destination of a neighbour's connection to one of an image's further ports.
    side: Option<SocketAddrV4>,
    /// The port to which a service's route leads, in place of the server's.
    other_port: Option<u16>,
    /// Whether the client is the router, and not a health check. Its requests wait for a starting process.
    is_from_router: bool,
    upstream: Mutex<Option<Upstream>>,
}

/// A connection to the process.
struct Upstream {
    sender: SendRequest<Incoming>,
    /// The visitor's address that it comes from. The router sends many visitors' requests over one connection.
    source: Option<Ipv4Addr>,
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

/// Opens the front server's listeners. Returns the listener for the router, if the instance gets requests.
pub(super) async fn listen(
    instance: &Arc<Instance>,
    launch: &Launch,
    sandbox: &Sandbox,
    tls: Option<&Identity>,
    syncer: Option<Arc<Syncer>>,
    closed: &[ClosedPath],
) -> io::Result<Option<Listening>> {
    let network = &instance.network;
    let order = &instance.spec.order;
    let is_routed = order.own_service().is_none_or(|service| service.http_port.is_some());
    if order.work != Work::Web || !(is_routed || order.program.is_composed()) {
        return Ok(None);
    }

    let expects_proxy = !matches!(launch.server, WebServer::Own)
        || (order.program.is_composed() && visitors::names_trusted_proxies(order));
    let sides = side_ports::targets(order, launch);
    if is_routed && !expects_proxy {
        let main = SocketAddrV4::new(network.address, launch.port);
        visitors::route_replies(order.key, &[&[main], &sides[..]].concat()).await?;
    }

    let server = Arc::new(Server {
        instance: instance.clone(),
        front: launch.front.clone().unwrap_or_default(),
        files: StaticFiles {
            root: sandbox.root(),
            owner: Reader { first_id: instance.spec.first_id, user: launch.process.user.clone() },
            serving: order.program.serving.clone().unwrap_or_default(),
            guard: Guard::new(instance, sandbox.root(), if is_routed { closed } else { &[] })?,
        },
        web_server: launch.server.clone(),
        expects_proxy,
        port: launch.port,
        tls: tls.cloned(),
        has_secure_process: launch.front.is_none(),
        syncer,
    });

    server.accept_published()?;
    if !is_routed {
        return Ok(None);
    }

    if launch.front.is_some() {
        server.accept(server.listen_anywhere(launch.entry_port)?);
    }

    // A service has a namespace of its own, which no neighbour reaches.
    if order.card.is_some()
        && network.address.is_loopback()
        && neighbours::serves_http(&order.program, launch.port)
    {
        server.accept(server.listen_anywhere(NEIGHBOUR_PORT)?);
        let mut listeners = BTreeMap::from([(launch.port, NEIGHBOUR_PORT)]);
        if launch.entry_port != PORT {
            listeners.insert(PORT, launch.entry_port);
        }
        for (side, port) in sides.into_iter().zip(SIDE_LISTENERS) {
            server.accept_for_side(server.listen_anywhere(port)?, side);
            listeners.insert(side.port(), port);
        }
        neighbours::divert(order.key, &listeners).await?;
    }

    Ok(Some(server.accept(network.listen_in_front((Ipv4Addr::LOCALHOST, FRONT_PORT).into())?)))
}

impl Server {
    fn listen_anywhere(&self, port: u16) -> io::Result<TcpListener> {
        let network = &self.instance.network;
        let listener = network.listen_in_front((Ipv6Addr::UNSPECIFIED, port).into());
        listener.or_else(|_| network.listen_in_front((Ipv4Addr::UNSPECIFIED, port).into()))
    }

    /// Serves the neighbours of one of an image's further ports: HTTP with new forwarding headers, and the rest unchanged.
    fn accept_for_side(self: &Arc<Self>, listener: TcpListener, side: SocketAddrV4) {
        let server = self.clone();
        net::serve(listener, CONNECTIONS_MAX, move |stream| {
            let server = server.clone();
            async move {
                let peer = stream.peer_addr()?.ip().to_canonical();
                let source = visitors::source_of_neighbour(peer);
                let process = server.instance.network.connect_from(source, side.into()).await?;
                let Some(requests) = side_ports::relay_unless_http(stream, process).await? else {
                    return Ok(());
                };

                let connection = Connection {
                    server,
                    peer,
                    side: Some(side),
                    other_port: None,
                    is_from_router: false,
                    upstream: Mutex::default(),
                };
                let is_closing = watch::Sender::new(false);
                connection.serve(requests, is_closing.subscribe()).await
            }
        });
    }

    fn accept(self: &Arc<Self>, listener: TcpListener) -> Listening {
        let server = self.clone();
        let is_closing = watch::Sender::new(false);
        let closing = is_closing.clone();
        let accepting = net::serve(listener, CONNECTIONS_MAX, move |stream| {
            let server = server.clone();
            let is_closing = closing.subscribe();
            async move {
                let acceptor = server.tls.as_ref().map(|identity| identity.acceptor.clone());
                let peer = stream.peer_addr()?.ip().to_canonical();
                let is_from_router = stream.local_addr()?.port() == FRONT_PORT;
                let connection = Connection {
                    server,
                    peer,
                    side: None,
                    other_port: None,
                    is_from_router,
                    upstream: Mutex::default(),
                };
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
    async fn sync_before_response(
        &self,
        method: &Method,
        response: Response<Incoming>,
    ) -> io::Result<Response<Body>> {
        let has_written = !matches!(*method, Method::GET | Method::HEAD)
            || response.headers().contains_key(header::SET_COOKIE);
        if let Some(syncer) = &self.syncer {
            syncer.sync_soon();
        }

        if has_written && let Some(syncer) = self.syncer.clone() {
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
        if !self.peer.is_loopback() {
            // Reset the forwarding headers, because only the router can say who the visitor is.
            forget_forwarding(request.headers_mut());
            request.headers_mut().insert("x-forwarded-for", header_value(&self.peer.to_string())?);
        }
        if self.side.is_some() {
            let response = self.forward(request).await?;
            return Ok(response.map(|body| body.map_err(io::Error::other).boxed_unsync()));
        }

        let front = &self.server.front;
        let uri = request.uri().clone();
        let guard = &self.server.files.guard;
        if (self.is_from_router || !self.peer.is_loopback()) && guard.closes(uri.path()) {
            return Ok(empty(StatusCode::FORBIDDEN));
        }

        for static_dir in &front.static_dirs {
            if let Some(rest) = below(uri.path(), &static_dir.url)
                && let Some(response) =
                    self.server.files.serve(request.method(), request.headers(), &static_dir.dir, rest).await
            {
                return Ok(response);
            }
        }

        let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
        let rest = below(uri.path(), &front.prefix);
        if !front.prefix.is_empty() && (rest == Some("") || uri.path() == "/") {
            let mut response = empty(StatusCode::TEMPORARY_REDIRECT);
            response
                .headers_mut()
                .insert(header::LOCATION, header_value(&format!("{}/{query}", front.prefix))?);
            return Ok(response);
        }
        let Some(rest) = rest else { return Ok(empty(StatusCode::NOT_FOUND)) };

        let is_stripped = front.strips_prefix && !front.prefix.is_empty();
        if is_stripped {
            *request.uri_mut() = format!("{rest}{query}").parse().map_err(io::Error::other)?;
            request.headers_mut().insert("x-forwarded-prefix", header_value(&front.prefix)?);
        }

        let host = request.headers().get(header::HOST).cloned();
        let method = request.method().clone();
        let mut response = self.forward(request).await?;
        if guard.denies_response(&self.server.web_server, uri.path(), response.headers_mut()).await {
            // The rest of the file is not read, so the connection cannot be used again.
            self.upstream.lock().await.take();
            return Ok(empty(StatusCode::FORBIDDEN));
        }

        if is_stripped
            && let Some(location) = response.headers_mut().get_mut(header::LOCATION)
            && let Some(moved) = with_prefix(location, host.as_ref(), &front.prefix)
        {
            *location = header_value(&moved)?;
        }
        self.server.sync_before_response(&method, response).await
    }

    async fn forward(&self, mut request: Request<Incoming>) -> io::Result<Response<Incoming>> {
        let client =
            request.headers().contains_key(header::UPGRADE).then(|| hyper::upgrade::on(&mut request));
        let source = visitors::source(request.headers(), self.server.instance.network.address);
        let source = if self.server.expects_proxy { None } else { source };

        let mut upstream = self.upstream.lock().await;
        if let Some(open) = upstream.as_mut()
            && (open.source != source || open.sender.ready().await.is_err())
        {
            *upstream = None;
        }

        let Upstream { sender, .. } = match upstream.as_mut() {
            Some(open) => open,
            None => upstream.insert(Upstream { sender: self.connect(source).await?, source }),
        };

        let mut response = sender.send_request(request).await.map_err(io::Error::other)?;
        if response.status() == StatusCode::SWITCHING_PROTOCOLS
            && let Some(client) = client
        {
            let process = hyper::upgrade::on(&mut response);
            tokio::spawn(async move {
                let (client, process) = tokio::try_join!(client, process).map_err(io::Error::other)?;
                copy_bidirectional(&mut TokioIo::new(client), &mut TokioIo::new(process)).await
            });
        }
        Ok(response)
    }

    async fn connect(&self, source: Option<Ipv4Addr>) -> io::Result<SendRequest<Incoming>> {
        if let Some(side) = self.side {
            let source = visitors::source_of_neighbour(self.peer);
            return handshake(self.server.instance.network.connect_from(source, side.into()).await?).await;
        }

        let stream = self.open(source).await?;
        match &self.server.tls {
            Some(identity) if self.server.has_secure_process && self.other_port.is_none() => {
                handshake(identity.connect(stream).await?).await
            }
            _ => handshake(stream).await,
        }
    }

    /// Connects to the process, and waits for one that is starting or restarting.
    async fn open(&self, source: Option<Ipv4Addr>) -> io::Result<TcpStream> {
        let instance = &self.server.instance;
        let start = Instant::now();
        let mut first_connected_at: Option<Instant> = None;
        let patience = match instance.spec.order.persistence {
            Some(_) => CONNECT_PATIENCE,
            None if self.is_from_router => DISPOSABLE_PATIENCE,
            None => Duration::ZERO,
        };

        let port = self.other_port.unwrap_or(self.server.port);
        let awaits_health = self.is_from_router && self.other_port.is_none();

        loop {
            let connected = match source {
                Some(source) => {
                    instance.network.connect_from(source, (instance.network.address, port).into()).await
                }
                None => instance.network.connect(port).await,
            };

            match connected {
                Ok(stream) => {
                    if !awaits_health || !instance.is_starting.load(Relaxed) {
                        return Ok(stream);
                    }
                    let waiting_since = *first_connected_at.get_or_insert_with(Instant::now);
                    if waiting_since.elapsed() >= HEALTH_PATIENCE {
                        return Ok(stream);
                    }

                    // Close the unused connection: a single-threaded server would wait for a request on it,
                    // and not answer the health check.
                    drop(stream);
                }
                Err(error) if start.elapsed() >= patience => return Err(error),
                Err(_) => {}
            }
            sleep(CONNECT_INTERVAL).await;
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

fn header_value(text: &str) -> io::Result<HeaderValue> {
    HeaderValue::from_bytes(text.as_bytes()).map_err(io::Error::other)
}

fn forget_forwarding(headers: &mut HeaderMap) {
    for name in headers.keys().filter(|name| is_proxy_header(name.as_str())).cloned().collect::<Vec<_>>() {
        headers.remove(name);
    }
}

/// Adds the prefix to a redirect within the application, for a process that does not know the prefix.
fn with_prefix(location: &HeaderValue, host: Option<&HeaderValue>, prefix: &str) -> Option<String> {
    let location = location.to_str().ok()?;
    let path = match location.split_once("://") {
        Some((_, rest)) if !location.starts_with('/') => rest.strip_prefix(host?.to_str().ok()?)?,
        _ => location,
    };
    let is_moved =
        path.starts_with('/') && !path.starts_with("//") && below(path.split('?').next()?, prefix).is_none();
    is_moved.then(|| format!("{}{prefix}{path}", &location[..location.len() - path.len()]))
}
