//! Clients of the router.

use std::{io, sync::Arc};

use http_body_util::BodyExt;
use hyper::{
    HeaderMap, Request, Response,
    body::Incoming,
    client::conn::{http1, http2},
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::pki_types::{CertificateDer, pem::PemObject};
use scp_host::gateway::Stream;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};
use tokio_rustls::{TlsConnector, client::TlsStream};

use crate::{
    origin::{Body, full},
    rig::{HOST, HTTP, HTTPS, soon},
};

pub enum Client {
    Http1(http1::SendRequest<Body>),
    Http2(http2::SendRequest<Body>),
}

#[derive(Debug)]
pub struct Reply {
    pub status: u16,
    pub headers: HeaderMap,
    pub text: String,
}

impl Reply {
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", |it| it.to_str().unwrap())
    }

    /// Asserts that the request succeeded, and returns the name of the backend that answered.
    pub fn backend(&self) -> String {
        assert_eq!(self.status, 200, "{}", self.text);
        self.header("backend").to_owned()
    }
}

pub async fn tcp(address: &str) -> TcpStream {
    let stream = TcpStream::connect(address).await.unwrap();
    stream.set_nodelay(true).unwrap();
    stream
}

/// Starts TLS on the stream, trusting only the CA `root`.
pub async fn secure<S: Stream>(stream: S, host: &str, root: &str, alpn: &str) -> io::Result<TlsStream<S>> {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(root.as_bytes()).unwrap()).unwrap();
    let mut config = rustls::ClientConfig::builder_with_provider(scp_host::crypto_provider().into())
        .with_safe_default_protocol_versions()
        .expect("the provider supports the default versions")
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = vec![alpn.into()];
    soon(TlsConnector::from(Arc::new(config)).connect(host.to_owned().try_into().unwrap(), stream)).await
}

pub fn request(method: &str, path: &str) -> hyper::http::request::Builder {
    Request::builder().method(method).uri(path)
}

impl Client {
    pub async fn plain() -> Self {
        Self::over(tcp(HTTP).await).await
    }

    pub async fn over(stream: impl Stream + 'static) -> Self {
        let (sender, connection) = http1::handshake(TokioIo::new(stream)).await.unwrap();
        tokio::spawn(connection);
        Self::Http1(sender)
    }

    pub async fn https(root: &str) -> Self {
        Self::over(secure(tcp(HTTPS).await, HOST, root, "http/1.1").await.unwrap()).await
    }

    pub async fn http2(root: &str) -> Self {
        let stream = secure(tcp(HTTPS).await, HOST, root, "h2").await.unwrap();
        assert_eq!(stream.get_ref().1.alpn_protocol(), Some(&b"h2"[..]));
        let (sender, connection) =
            http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await.unwrap();
        tokio::spawn(connection);
        Self::Http2(sender)
    }

    /// Sends a request, to [`HOST`] unless it names another host.
    pub async fn start(&mut self, mut request: Request<Body>) -> hyper::Result<Response<Incoming>> {
        match self {
            Self::Http1(sender) => {
                request.headers_mut().entry("host").or_insert(HOST.try_into().unwrap());
                sender.ready().await?;
                soon(sender.send_request(request)).await
            }
            Self::Http2(sender) => {
                *request.uri_mut() = format!("https://{HOST}:8443{}", request.uri()).parse().unwrap();
                soon(sender.send_request(request)).await
            }
        }
    }

    pub async fn send(&mut self, request: hyper::http::request::Builder, body: Body) -> Reply {
        let (head, body) = self.start(request.body(body).unwrap()).await.unwrap().into_parts();
        let text = String::from_utf8(soon(body.collect()).await.unwrap().to_bytes().into()).unwrap();
        Reply { status: head.status.as_u16(), headers: head.headers, text }
    }

    pub async fn get(&mut self, path: &str) -> Reply {
        self.send(request("GET", path), full("")).await
    }
}

pub async fn get(path: &str) -> Reply {
    Client::plain().await.get(path).await
}

pub async fn get_with(path: &str, header: &str, value: &str) -> Reply {
    Client::plain().await.send(request("GET", path).header(header, value), full("")).await
}

pub async fn post(path: &str, body: &str) -> Reply {
    Client::plain().await.send(request("POST", path), full(body.to_owned())).await
}

/// Reads until the connection is closed or reset.
pub async fn rest(mut stream: impl Stream) -> String {
    let mut bytes = Vec::new();
    let _ = soon(stream.read_to_end(&mut bytes)).await;
    String::from_utf8(bytes).unwrap()
}

pub async fn raw(text: &str) -> String {
    let mut stream = tcp(HTTP).await;
    stream.write_all(text.as_bytes()).await.unwrap();
    rest(stream).await
}

pub async fn read_through(stream: &mut impl Stream, end: &str) -> String {
    let mut text = String::new();
    while !text.ends_with(end) {
        text.push(
            soon(stream.read_u8()).await.unwrap_or_else(|error| panic!("{error} after {text:?}")).into(),
        );
    }
    text
}

pub async fn assert_echoes(stream: &mut impl Stream) {
    stream.write_all(b"ping").await.unwrap();
    stream.flush().await.unwrap();
    assert_eq!(read_through(stream, "ping").await, "ping");
}

pub async fn websocket<S: Stream>(mut stream: S) -> S {
    let head = format!(
        "GET /socket HTTP/1.1\r\nHost: {HOST}\r\nConnection: keep-alive, Upgrade\r\nUpgrade: WebSocket\r\n\r\n"
    );
    stream.write_all(head.as_bytes()).await.unwrap();

    let response = read_through(&mut stream, "\r\n\r\n").await;
    assert!(response.starts_with("HTTP/1.1 101") && response.contains("upgrade: websocket"), "{response}");

    assert_echoes(&mut stream).await;
    stream
}
