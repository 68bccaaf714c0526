//! Checks through the router on behalf of `scpd`. They appear neither in the access log nor in the request counters.

use std::{io, time::Duration};

use bytes::Bytes;
use http_body_util::{BodyExt, Empty};
use hyper::{HeaderMap, Request, StatusCode, header};
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use scp_host::gateway::Stream;
use scp_model::verdict::redirects::{Trail, Turn};
use tokio::net::TcpStream;

use crate::{CertificateInfo, certificate, serve::tls};

/// Maximum size of a response that is read. It covers an ordinary page, so that the application logs no
/// broken connection. An endless response is cut off.
const BODY_BYTES_MAX: usize = 1 << 20;
const BODY_TIMEOUT: Duration = Duration::from_millis(200);

/// Starts TLS on a connection to a backend that expects it.
pub async fn start_tls(stream: Box<dyn Stream>) -> io::Result<Box<dyn Stream>> {
    let name = ServerName::try_from("localhost").map_err(io::Error::other)?;
    Ok(Box::new(tls::connector()?.connect(name, stream).await?))
}

/// Returns the certificate that a router serves for a host. Its issuer is not judged, because visitors may trust a private CA.
pub async fn served_certificate(stream: TcpStream, host: &str) -> io::Result<CertificateInfo> {
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    let secured = tls::connector()?.connect(name, stream).await?;
    let (_, session) = secured.get_ref();
    certificate::describe(session.peer_certificates().unwrap_or_default())
}

pub struct Page {
    pub status: StatusCode,
    headers: HeaderMap,
    /// As much of the body as has arrived in time.
    pub body: Vec<u8>,
}

impl Page {
    /// Takes the page's redirect; `None` if it has none.
    pub fn turn(&self, trail: &mut Trail) -> Option<Turn> {
        let location = self.headers.get(header::LOCATION)?.to_str().ok()?;
        let cookies = self.headers.get_all(header::SET_COOKIE).iter().filter_map(|value| value.to_str().ok());
        self.status.is_redirection().then(|| trail.turn(location, cookies))
    }
}

/// Requests a trail's page on a connection from [`crate::open_pool`]. The caller sets the timeout.
pub async fn get(stream: Box<dyn Stream>, trail: &Trail) -> io::Result<Page> {
    let request = trail
        .headers()
        .into_iter()
        .fold(Request::get(&trail.target), |request, (name, value)| request.header(name, value));
    let request = request.body(Empty::<Bytes>::new()).map_err(io::Error::other)?;
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
    let _connection = tokio_util::task::AbortOnDropHandle::new(tokio::spawn(connection));
    let (head, mut frames) = sender.send_request(request).await.map_err(io::Error::other)?.into_parts();

    let mut body = Vec::new();
    let read = async {
        while body.len() < BODY_BYTES_MAX
            && let Some(Ok(frame)) = frames.frame().await
        {
            body.extend_from_slice(&frame.into_data().unwrap_or_default());
        }
    };
    let _ = tokio::time::timeout(BODY_TIMEOUT, read).await;
    Ok(Page { status: head.status, headers: head.headers, body })
}
