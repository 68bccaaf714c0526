//! A health check through the router on behalf of `scpd`. It appears neither in the access log nor in the request counters.

use std::io;

use bytes::Bytes;
use http_body_util::{BodyExt, Empty, Limited};
use hyper::{Request, StatusCode, header};
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use scp_host::gateway::Stream;

/// Maximum size of a response that is read. It covers an ordinary page, so that the application logs no
/// broken connection. An endless response is cut off.
const BODY_BYTES_MAX: usize = 1 << 20;
const BODY_TIMEOUT: std::time::Duration = std::time::Duration::from_millis(200);

/// Starts TLS on a connection to a backend that expects it.
pub async fn start_tls(stream: Box<dyn Stream>) -> io::Result<Box<dyn Stream>> {
    let name = ServerName::try_from("localhost").map_err(io::Error::other)?;
    Ok(Box::new(crate::serve::tls::connector()?.connect(name, stream).await?))
}

/// Sends a GET request on a connection from [`crate::open_pool`]. The caller sets the timeout.
pub async fn get(stream: Box<dyn Stream>, host: &str, path: &str) -> io::Result<StatusCode> {
    let request = Request::get(path.replace(' ', "%20"))
        .header(header::HOST, host)
        .header(header::USER_AGENT, "scp-health-check")
        .header(header::ACCEPT, "*/*")
        .header(header::CONNECTION, "close")
        .header("x-forwarded-proto", "https")
        .header("x-forwarded-for", "127.0.0.1")
        .body(Empty::<Bytes>::new())
        .map_err(io::Error::other)?;
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
    let _connection = tokio_util::task::AbortOnDropHandle::new(tokio::spawn(connection));
    let (head, body) = sender.send_request(request).await.map_err(io::Error::other)?.into_parts();
    let _ = tokio::time::timeout(BODY_TIMEOUT, Limited::new(body, BODY_BYTES_MAX).collect()).await;
    Ok(head.status)
}
