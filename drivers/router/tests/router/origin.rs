//! Backends for the tests, each in a namespace of its own.

use std::{
    io,
    pin::Pin,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
    task::{Context, Poll},
};

use bytes::Bytes;
use http_body_util::{BodyExt, Full, combinators::BoxBody};
use hyper::{
    Request, Response,
    body::{Frame, Incoming},
    service::service_fn,
};
use hyper_util::rt::TokioIo;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
use scp_host::{gateway::Stream, namespace::Namespace};
use tokio::{
    io::AsyncWriteExt,
    net::TcpListener,
    sync::{Semaphore, mpsc},
    task::JoinSet,
};
use tokio_rustls::TlsAcceptor;
use tokio_util::task::AbortOnDropHandle;

use crate::rig::{add_namespace, certificate, until};

pub const ADDRESS: &str = "127.0.0.1:3000";

const LOGIN: hyper::header::HeaderName = hyper::header::HeaderName::from_static("connection-login");

pub type Body = BoxBody<Bytes, io::Error>;

pub fn full(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into()).map_err(io::Error::other).boxed()
}

/// A body of unknown length, which ends when the sender is dropped.
pub fn piped() -> (mpsc::Sender<io::Result<Bytes>>, Body) {
    struct Piped(mpsc::Receiver<io::Result<Bytes>>);

    impl hyper::body::Body for Piped {
        type Data = Bytes;
        type Error = io::Error;
        fn poll_frame(
            mut self: Pin<&mut Self>,
            cx: &mut Context<'_>,
        ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
            self.0.poll_recv(cx).map_ok(Frame::data)
        }
    }

    let (sender, receiver) = mpsc::channel(4);
    (sender, Piped(receiver).boxed())
}

pub fn listen(namespace: &str) -> TcpListener {
    if Namespace::open(namespace).is_err() {
        add_namespace(namespace);
    }
    let bind = || std::net::TcpListener::bind(ADDRESS).unwrap();
    let listener = Namespace::open(namespace).unwrap().run(bind).unwrap();
    listener.set_nonblocking(true).unwrap();
    TcpListener::from_std(listener).unwrap()
}

/// A TCP server that sends its name, then echoes until the client has finished.
pub fn echo(name: &'static str) -> AbortOnDropHandle<()> {
    let listener = listen(name);
    AbortOnDropHandle::new(tokio::spawn(async move {
        loop {
            let (mut from, mut to) = listener.accept().await.unwrap().0.into_split();
            tokio::spawn(async move {
                to.write_all(name.as_bytes()).await?;
                tokio::io::copy(&mut from, &mut to).await
            });
        }
    }))
}

/// An HTTP server; [`respond`] has its paths. Dropping it closes its connections.
pub struct Origin {
    pub state: Arc<State>,
    task: AbortOnDropHandle<()>,
}

pub struct State {
    name: &'static str,
    /// The method and path of each request received.
    requests: Mutex<Vec<String>>,
    pub connections: AtomicUsize,
    pub is_sick: AtomicBool,
    /// Each permit lets one request for `/hold` finish.
    pub release: Semaphore,
}

impl Origin {
    pub fn start(name: &'static str) -> Self {
        Self::with(name, None)
    }

    pub fn start_with_tls(name: &'static str) -> Self {
        let own = certificate("inner.invalid");
        let chain = vec![CertificateDer::from_pem_slice(own.chain.as_bytes()).unwrap()];
        let key = PrivateKeyDer::from_pem_slice(own.key.as_bytes()).unwrap();
        let config = rustls::ServerConfig::builder_with_provider(scp_host::crypto_provider().into())
            .with_safe_default_protocol_versions()
            .expect("the provider supports the default versions")
            .with_no_client_auth()
            .with_single_cert(chain, key);
        Self::with(name, Some(Arc::new(config.unwrap()).into()))
    }

    fn with(name: &'static str, tls: Option<TlsAcceptor>) -> Self {
        let (requests, connections, is_sick) = Default::default();
        let state = Arc::new(State { name, requests, connections, is_sick, release: Semaphore::new(0) });
        let (listener, shared) = (listen(name), state.clone());
        let task = tokio::spawn(async move {
            let mut tasks = JoinSet::new();
            loop {
                let (stream, state, tls) = (listener.accept().await.unwrap().0, shared.clone(), tls.clone());
                stream.set_nodelay(true).unwrap();
                state.connections.fetch_add(1, SeqCst);
                tasks.spawn(async move {
                    let stream: Box<dyn Stream> = match tls {
                        Some(tls) => Box::new(tls.accept(stream).await.ok()?),
                        None => Box::new(stream),
                    };

                    let (served, login) = (AtomicUsize::new(0), std::sync::OnceLock::new());
                    let service = service_fn(|mut it: Request<Incoming>| {
                        // Remember who has logged in on the connection, as a Windows server does.
                        it.headers().get("authorization").map(|value| login.get_or_init(|| value.clone()));
                        it.headers_mut().extend(login.get().map(|value| (LOGIN, value.clone())));
                        respond(state.clone(), it, served.fetch_add(1, SeqCst))
                    });

                    let builder = hyper::server::conn::http1::Builder::new();
                    builder.serve_connection(TokioIo::new(stream), service).with_upgrades().await.ok()
                });
            }
        });

        Self { state, task: AbortOnDropHandle::new(task) }
    }

    pub async fn stop(self) {
        self.task.abort();
        let _ = self.task.await;
    }

    pub fn seen(&self, request: &str) -> usize {
        self.state.requests.lock().unwrap().iter().filter(|it| *it == request).count()
    }

    pub async fn wait_for(&self, request: &str) {
        until(&format!("the backend got {request}"), async || self.seen(request) > 0).await;
    }
}

/// An error closes the connection without a response. `earlier` counts the connection's requests before this one.
async fn respond(
    state: Arc<State>,
    request: Request<Incoming>,
    earlier: usize,
) -> io::Result<Response<Body>> {
    let (method, path) = (request.method().clone(), request.uri().path().to_owned());
    state.requests.lock().unwrap().push(format!("{method} {path}"));

    let response = Response::builder().header("backend", state.name);
    let response = match path.as_str() {
        "/echo" => response.body(request.into_body().map_err(io::Error::other).boxed()),
        "/collect" => {
            let body = request.into_body().collect().await.map(|it| it.to_bytes());
            state.requests.lock().unwrap().push(if body.is_ok() { "complete" } else { "truncated" }.into());
            response.body(full(body.map_err(io::Error::other)?))
        }
        "/form" => response
            .header("content-type", "text/html")
            .body(request.into_body().map_err(io::Error::other).boxed()),
        "/hold" => {
            state.release.acquire().await.unwrap().forget();
            response.body(full("released"))
        }
        "/endless" => {
            let (sender, body) = piped();
            sender.send(Ok("first".into())).await.unwrap();
            tokio::spawn(async move { sender.closed().await });
            response.body(body)
        }
        "/large" => response.body(full(vec![b'x'; 16 << 20])),
        "/refuse" => response.status(413).body(full("too large")),
        "/cookies" => response
            .header("set-cookie", "__Host-scp-session =planted; Secure; Path=/")
            .header("set-cookie", "a=1")
            .body(full("")),
        "/crash" => return Err(io::Error::other("crashed")),
        "/stale" if earlier > 0 => return Err(io::Error::other("closed while idle")),
        "/health" if state.is_sick.load(SeqCst) => response.status(500).body(full("sick")),
        "/close" => response.header("connection", "close, x-hop").header("x-hop", "1").body(full("closed")),
        "/socket" if request.headers().contains_key("upgrade") => {
            tokio::spawn(async move {
                let (mut from, mut to) =
                    tokio::io::split(TokioIo::new(hyper::upgrade::on(request).await.unwrap()));
                tokio::io::copy(&mut from, &mut to).await
            });
            response.status(101).header("connection", "upgrade").header("upgrade", "websocket").body(full(""))
        }
        _ => {
            let headers =
                request.headers().iter().map(|(name, it)| format!("{name}: {}\n", it.to_str().unwrap()));
            response.body(full(format!("{method} {}\n{}", request.uri(), headers.collect::<String>())))
        }
    };

    Ok(response.unwrap())
}
