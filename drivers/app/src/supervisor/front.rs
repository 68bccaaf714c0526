//! An HTTP server at `PORT`, in front of a process that does not handle static directories, the prefix or TLS itself, or that
//! listens at another port. Each client connection has its own connection to the process.

use std::{
    io,
    net::{Ipv4Addr, Ipv6Addr},
    sync::Arc,
};

use bytes::Bytes;
use http_body_util::{BodyExt, Empty, combinators::UnsyncBoxBody};
use hyper::{
    HeaderMap, Request, Response, StatusCode,
    body::Incoming,
    client::conn::http1::SendRequest,
    header::{self, HeaderValue},
    service::service_fn,
};
use hyper_util::rt::{TokioIo, TokioTimer};
use scp_model::{app::PORT, routing::is_proxy_header};
use tokio::{
    io::{AsyncRead, AsyncWrite, copy_bidirectional},
    sync::Mutex,
};

use super::{Instance, net, sandbox::Sandbox, static_files::StaticFiles, tls::Identity};
use crate::runtime::Front;

pub(super) type Body = UnsyncBoxBody<Bytes, io::Error>;

const CONNECTIONS_MAX: usize = 2048;
/// For each direction of a connection, and therefore for the headers of a request.
const BUFFER_BYTES_MAX: usize = 64 << 10;

struct Server {
    instance: Arc<Instance>,
    front: Front,
    files: StaticFiles,
    /// The process's.
    port: u16,
}

struct Connection {
    server: Arc<Server>,
    peer: std::net::IpAddr,
    upstream: Mutex<Option<SendRequest<Incoming>>>,
}

pub(super) fn listen(
    instance: &Arc<Instance>,
    front: &Front,
    sandbox: &Sandbox,
    port: u16,
    tls: Option<&Identity>,
) -> io::Result<()> {
    let network = &instance.network;
    let listener = network.listen((Ipv6Addr::UNSPECIFIED, PORT).into());
    let listener = listener.or_else(|_| network.listen((Ipv4Addr::UNSPECIFIED, PORT).into()))?;
    let files = StaticFiles { root: sandbox.root(), owner: instance.spec.owner() };
    let server = Arc::new(Server { instance: instance.clone(), front: front.clone(), files, port });
    let acceptor = tls.map(|identity| identity.acceptor.clone());
    net::serve(listener, CONNECTIONS_MAX, move |stream| {
        let (server, acceptor) = (server.clone(), acceptor.clone());
        async move {
            let connection = Connection {
                server,
                peer: stream.peer_addr()?.ip().to_canonical(),
                upstream: Mutex::default(),
            };
            match acceptor {
                Some(acceptor) => connection.serve(acceptor.accept(stream).await?).await,
                None => connection.serve(stream).await,
            }
        }
    });
    Ok(())
}

pub(super) fn empty(status: StatusCode) -> Response<Body> {
    let mut response = Response::new(Empty::new().map_err(|never| match never {}).boxed_unsync());
    *response.status_mut() = status;
    response
}

/// The rest of a path that is `base` or below it.
fn below<'a>(path: &'a str, base: &str) -> Option<&'a str> {
    path.strip_prefix(base).filter(|rest| rest.is_empty() || rest.starts_with('/'))
}

impl Connection {
    async fn serve(self, stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static) -> io::Result<()> {
        let this = Arc::new(self);
        let mut builder = hyper::server::conn::http1::Builder::new();
        builder.timer(TokioTimer::new()).max_buf_size(BUFFER_BYTES_MAX);
        // If the process does not respond, the connection is closed, as it would be without this server.
        let service = service_fn(move |request| this.clone().handle(request));
        builder
            .serve_connection(TokioIo::new(stream), service)
            .with_upgrades()
            .await
            .map_err(io::Error::other)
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
            // The process sees loopback as its peer, and trusts that.
            forget_forwarding(request.headers_mut());
            request.headers_mut().insert("x-forwarded-for", value(&self.peer.to_string())?);
        }
        let is_stripped = front.strips_prefix && !front.prefix.is_empty();
        if is_stripped {
            *request.uri_mut() = format!("{rest}{query}").parse().map_err(io::Error::other)?;
            request.headers_mut().insert("x-forwarded-prefix", value(&front.prefix)?);
        }
        let host = request.headers().get(header::HOST).cloned();
        let mut response = self.forward(request).await?;
        if let Some(location) = response.headers_mut().get_mut(header::LOCATION).filter(|_| is_stripped)
            && let Some(moved) = with_prefix(location, host.as_ref(), &front.prefix)
        {
            *location = value(&moved)?;
        }
        Ok(response.map(|body| body.map_err(io::Error::other).boxed_unsync()))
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
        let stream = TokioIo::new(self.server.instance.network.connect(self.server.port).await?);
        let mut builder = hyper::client::conn::http1::Builder::new();
        let (sender, connection) =
            builder.max_buf_size(BUFFER_BYTES_MAX).handshake(stream).await.map_err(io::Error::other)?;
        tokio::spawn(connection.with_upgrades());
        Ok(sender)
    }
}

fn value(text: &str) -> io::Result<HeaderValue> {
    text.parse().map_err(io::Error::other)
}

fn forget_forwarding(headers: &mut HeaderMap) {
    for name in headers.keys().filter(|name| is_proxy_header(name.as_str())).cloned().collect::<Vec<_>>() {
        headers.remove(name);
    }
}

/// A redirect within the application, by a process that does not know the prefix.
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
