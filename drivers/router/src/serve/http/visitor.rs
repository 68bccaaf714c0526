//! The address and scheme of a request's sender, which a trusted proxy states in `X-Forwarded-For` and `X-Forwarded-Proto`.

use std::net::{IpAddr, SocketAddr};

use hyper::{HeaderMap, header::HeaderValue};
use scp_model::network::IpRange;

use super::{
    Client, Scheme,
    headers::{self, FORWARDED_FOR, FORWARDED_PROTO},
};

pub(super) struct Visitor {
    /// The sender's address; `None` if an application calls its own host, or a trusted proxy stated no valid one.
    pub address: Option<IpAddr>,
    /// `address` as a header value, or else the connection's source address.
    pub text: HeaderValue,
    pub scheme: Scheme,
    pub hop: Hop,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Hop {
    Direct,
    Proxy,
    /// A proxy that did not state the scheme. It may have terminated TLS, so a redirect to HTTPS could loop.
    ProxyWithoutScheme,
}

impl Visitor {
    pub fn of(client: &Client, headers: &HeaderMap, proxies: &[IpRange]) -> Self {
        if client.app.is_some() || !proxies.iter().any(|proxy| proxy.contains(client.ip)) {
            let address = client.app.is_none().then_some(client.ip);
            return Self { address, text: client.address.clone(), scheme: client.scheme, hop: Hop::Direct };
        }

        let address = forwarded_address(headers, proxies);
        let text = address.and_then(|address| HeaderValue::try_from(address.to_string()).ok());
        let (scheme, hop) = match headers::tokens(headers, &FORWARDED_PROTO).next() {
            Some(scheme) if scheme.eq_ignore_ascii_case("https") || scheme == "wss" => {
                (Scheme::Https, Hop::Proxy)
            }
            Some(_) => (Scheme::Http, Hop::Proxy),
            None => (client.scheme, Hop::ProxyWithoutScheme),
        };
        Self { address, text: text.unwrap_or_else(|| client.address.clone()), scheme, hop }
    }
}

/// Returns the last forwarded address that is not a trusted proxy's. Earlier entries are not trusted, because
/// the client may have written them.
fn forwarded_address(headers: &HeaderMap, proxies: &[IpRange]) -> Option<IpAddr> {
    let lines = headers.get_all(FORWARDED_FOR).into_iter().rev();
    let mut found = None;
    for entry in lines.flat_map(|line| line.as_bytes().rsplit(|byte| *byte == b',')) {
        let text = str::from_utf8(entry).ok()?.trim();
        // IIS and Azure append the port.
        let address =
            text.parse::<IpAddr>().or_else(|_| text.parse::<SocketAddr>().map(|address| address.ip()));
        let address = address.ok()?.to_canonical();
        found = Some(address);
        if !proxies.iter().any(|proxy| proxy.contains(address)) {
            break;
        }
    }

    found
}
