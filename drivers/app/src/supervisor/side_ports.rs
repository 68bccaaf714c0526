//! The ports that an image exposes besides the one that gets requests. Only neighbours reach them, and nothing says which
//! protocol they serve.
//!
//! A connection is HTTP if its first line is a request's. Until that line ends, the process gets its bytes too, so a protocol
//! in which the server answers earlier is not delayed. TLS and HTTP/2 are passed on like any other protocol.

use std::{
    io::{self, Cursor},
    net::{IpAddr, SocketAddrV4},
};

use scp_model::app::order::EnsureInstance;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, copy_bidirectional},
    net::TcpStream,
};

use crate::runtime::{HEADER_BYTES_MAX, Launch};

const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Protocol {
    Http,
    Other,
}

/// The side ports at the instance's own address. A process that listens only at localhost thus stays unreachable.
pub(super) fn targets(order: &EnsureInstance, launch: &Launch) -> Vec<SocketAddrV4> {
    let mut addresses = order.card.iter().flat_map(|card| &card.addresses);
    let own = addresses.find_map(|own| match own.address {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    });
    launch.side_ports.iter().filter_map(|port| Some(SocketAddrV4::new(own?, *port))).collect()
}

/// Relays a connection to its end, unless it is HTTP. It is then returned unread, and the process has got no whole line.
pub(super) async fn relay_unless_http(
    mut client: TcpStream,
    mut process: TcpStream,
) -> io::Result<Option<impl AsyncRead + AsyncWrite + Unpin + Send + 'static>> {
    let mut start = Vec::with_capacity(4 << 10);
    let mut answer = [0];
    loop {
        let passed = start.len();
        let read = tokio::select! {
            read = client.read_buf(&mut start) => read?,
            _ = process.peek(&mut answer) => break,
        };

        let protocol = recognise(&start);
        if protocol == Some(Protocol::Http) {
            let (from_client, to_client) = client.into_split();
            return Ok(Some(tokio::io::join(Cursor::new(start).chain(from_client), to_client)));
        }
        process.write_all(&start[passed..]).await?;
        if read == 0 || protocol.is_some() {
            break;
        }
    }

    copy_bidirectional(&mut client, &mut process).await.map(|_| None)
}

/// The protocol of a connection that starts with these bytes, or `None` if there are too few to tell. Whatever a lenient
/// server could take for a request counts as HTTP.
fn recognise(start: &[u8]) -> Option<Protocol> {
    let is_blank = |byte: &u8| char::from(*byte).is_whitespace() || (0x1c..=0x1f).contains(byte);
    let text = &start[start.iter().take_while(|byte| is_blank(byte)).count()..];
    if text.iter().take_while(|byte| !is_blank(byte)).any(|byte| !byte.is_ascii_graphic()) {
        return Some(Protocol::Other);
    }
    let Some(end) = text.iter().position(|byte| *byte == b'\n') else {
        return (start.len() > HEADER_BYTES_MAX).then_some(Protocol::Http);
    };

    let line = text[..end].trim_ascii_end().to_ascii_uppercase();
    let mut arguments = line.split(is_blank).filter(|word| !word.is_empty()).skip(1).peekable();
    let has_path = arguments.peek().is_some_and(|target| target.starts_with(b"/"));
    let is_request = has_path || arguments.any(|word| word.starts_with(b"HTTP"));
    Some(if is_request && line != HTTP2_PREFACE { Protocol::Http } else { Protocol::Other })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_request_line_is_http() {
        let cases: [(&[u8], Option<Protocol>); 9] = [
            (b"GET / HTTP/1.1\r\n", Some(Protocol::Http)),
            (b"\r\n\r\noptions\t* http/1.0\n", Some(Protocol::Http)),
            (b"GET /\x80\r\n", Some(Protocol::Http)),
            (b"GET / HTTP/1.1\r", None),
            (b"\r\n", None),
            (b"PRI * HTTP/2.0\r\n", Some(Protocol::Other)),
            (b"\x16\x03\x01", Some(Protocol::Other)),
            (b"AMQP\0\0\x09\x01", Some(Protocol::Other)),
            (b"get key\r\n", Some(Protocol::Other)),
        ];

        for (start, expected) in cases {
            assert_eq!(recognise(start), expected, "{}", start.escape_ascii());
        }
    }
}
