//! The headers that the router reads, removes and sets.

use std::borrow::Cow;

use hyper::{
    HeaderMap, Uri, Version,
    header::{self, HeaderName, HeaderValue},
    http::request::Parts,
};
use scp_model::site::routing::{COOKIE_PREFIX, is_proxy_header};

use super::{Scheme, visitor::Visitor};

pub(super) const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
pub(super) const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const FORWARDED_PORT: HeaderName = HeaderName::from_static("x-forwarded-port");

/// The host that a request names.
pub(super) struct Host<'a> {
    /// The host name in lower case, without a port or a trailing dot.
    pub name: Cow<'a, str>,
    pub port: Option<&'a str>,
}

/// The `Host` for the backend, or `None` if it is missing or ambiguous.
pub(super) fn authority(head: &Parts) -> Option<HeaderValue> {
    let mut hosts = head.headers.get_all(header::HOST).iter();
    match (head.uri.authority(), hosts.next(), hosts.next()) {
        (_, _, Some(_)) => None,
        (Some(authority), ..) => authority.as_str().try_into().ok(),
        (None, host, _) => host.cloned(),
    }
}

impl<'a> Host<'a> {
    pub fn parse(authority: &'a HeaderValue) -> Option<Self> {
        let text = authority.to_str().ok()?;
        let (name, port) = match text.rsplit_once(':') {
            Some((name, port)) if !text.ends_with(']') => (name, Some(port)),
            _ => (text, None),
        };

        let is_port =
            |port: &str| port.bytes().all(|byte| byte.is_ascii_digit()) && port.parse::<u16>().is_ok();
        let name = name.strip_suffix('.').unwrap_or(name);
        let has_capitals = name.bytes().any(|byte| byte.is_ascii_uppercase());
        let name = if has_capitals { name.to_ascii_lowercase().into() } else { Cow::Borrowed(name) };
        (!name.is_empty() && port.is_none_or(is_port)).then_some(Self { name, port })
    }
}

pub(super) fn tokens<'a>(
    headers: &'a HeaderMap,
    name: &HeaderName,
) -> impl Iterator<Item = &'a str> + use<'a> {
    headers
        .get_all(name)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .map(str::trim)
}

/// Whether the request is a WebSocket upgrade. Other upgrades are ignored, because after one to `h2c` a
/// client could send the backend any `X-Forwarded-For`.
pub(super) fn wants_websocket(head: &Parts) -> bool {
    let has = |name, token| tokens(&head.headers, &name).any(|listed| listed.eq_ignore_ascii_case(token));
    head.version == Version::HTTP_11
        && has(header::UPGRADE, "websocket")
        && has(header::CONNECTION, "upgrade")
}

pub(super) fn set_websocket(headers: &mut HeaderMap) {
    headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(header::UPGRADE, HeaderValue::from_static("websocket"));
}

pub(super) fn set_close(headers: &mut HeaderMap) {
    headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
}

fn is_hop_by_hop(name: &str) -> bool {
    matches!(
        name,
        "connection"
            | "keep-alive"
            | "proxy-authenticate"
            | "proxy-authorization"
            | "proxy-connection"
            | "te"
            | "trailer"
            | "transfer-encoding"
            | "upgrade"
    )
}

/// Removes the hop-by-hop headers, those that `Connection` names, and those for which `is_unwanted` returns true.
pub(super) fn remove(headers: &mut HeaderMap, is_unwanted: impl Fn(&str) -> bool) {
    let is_chunked = headers.contains_key(header::TRANSFER_ENCODING);
    let listed: Vec<&str> = tokens(headers, &header::CONNECTION).collect();
    let is_removed = |name: &str| {
        is_hop_by_hop(name)
            || is_unwanted(name)
            || (is_chunked && name == "content-length")
            || listed.iter().any(|token| token.eq_ignore_ascii_case(name))
    };

    let removed: Vec<HeaderName> = headers.keys().filter(|name| is_removed(name.as_str())).cloned().collect();
    for name in removed {
        headers.remove(name);
    }
}

/// Turns a client's request into one for a backend.
pub(super) fn prepare_request(head: &mut Parts, visitor: &Visitor, authority: &HeaderValue, host: &Host<'_>) {
    let headers = &mut head.headers;
    // hyper answers `Expect` itself when the body is first read.
    remove(headers, |name| is_proxy_header(name) || name == "expect");

    join_cookies(headers);
    remove_cookies(headers, COOKIE_PREFIX);

    let (scheme, default_port) = match visitor.scheme {
        Scheme::Http => ("http", "80"),
        Scheme::Https => ("https", "443"),
    };

    let port = host.port.and_then(|port| port.try_into().ok());
    headers.insert(header::HOST, authority.clone());
    headers.insert(FORWARDED_FOR, visitor.text.clone());
    headers.insert(FORWARDED_PROTO, HeaderValue::from_static(scheme));
    headers.insert(FORWARDED_HOST, authority.clone());
    headers.insert(FORWARDED_PORT, port.unwrap_or_else(|| HeaderValue::from_static(default_port)));

    if head.uri.authority().is_some() {
        head.uri = head.uri.path_and_query().cloned().map(Uri::from).unwrap_or_default();
    }
    head.version = Version::HTTP_11;
}

/// Joins several `Cookie` headers into one. HTTP/2 clients may send one for each cookie.
fn join_cookies(headers: &mut HeaderMap) {
    let has_several = headers.get_all(header::COOKIE).iter().nth(1).is_some();
    if !has_several {
        return;
    }

    let cookies: Vec<&[u8]> = headers.get_all(header::COOKIE).iter().map(HeaderValue::as_bytes).collect();
    if let Ok(joined) = HeaderValue::from_bytes(&cookies.join(&b"; "[..])) {
        headers.insert(header::COOKIE, joined);
    }
}

pub(super) fn prepare_response(headers: &mut HeaderMap) {
    remove(headers, |_| false);
    // Do not let an application set the platform's cookies, or it could replace the user's console or staff session.
    if headers.get_all(header::SET_COOKIE).iter().any(|value| has_prefix(value.as_bytes(), COOKIE_PREFIX)) {
        let all = headers.get_all(header::SET_COOKIE).into_iter();
        let others: Vec<HeaderValue> =
            all.filter(|value| !has_prefix(value.as_bytes(), COOKIE_PREFIX)).cloned().collect();
        headers.remove(header::SET_COOKIE);
        headers.extend(others.into_iter().map(|cookie| (header::SET_COOKIE, cookie)));
    }
}

fn has_prefix(cookie: &[u8], prefix: &str) -> bool {
    // Strip a leading `=`. Browsers send a nameless cookie back as its value alone, so the value could pose
    // as another cookie's name.
    let cookie = cookie.trim_ascii();
    cookie.strip_prefix(b"=").unwrap_or(cookie).trim_ascii().starts_with(prefix.as_bytes())
}

/// Removes the cookies whose names start with `prefix`. Several `Cookie` headers must already have been joined into one.
pub(super) fn remove_cookies(headers: &mut HeaderMap, prefix: &str) {
    let Some(line) = headers.get(header::COOKIE) else { return };
    let cookies = || line.as_bytes().split(|byte| *byte == b';');
    if !cookies().any(|cookie| has_prefix(cookie, prefix)) {
        return;
    }

    let others: Vec<&[u8]> = cookies().filter(|cookie| !has_prefix(cookie, prefix)).collect();
    match HeaderValue::from_bytes(others.join(&b';').trim_ascii()) {
        Ok(rest) if !rest.is_empty() => headers.insert(header::COOKIE, rest),
        Ok(_) | Err(_) => headers.remove(header::COOKIE),
    };
}

/// Returns the value of the named cookie, even if other cookies in the header are not valid text.
pub(super) fn cookie<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    let mut cookies = headers
        .get_all(header::COOKIE)
        .into_iter()
        .flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    let value =
        cookies.find_map(|cookie| cookie.trim_ascii().strip_prefix(name.as_bytes())?.strip_prefix(b"="))?;
    str::from_utf8(value).ok()
}

/// Sets a cookie, which is `Secure` only over HTTPS, because browsers drop a `Secure` cookie received over
/// plain HTTP.
pub(super) fn set_cookie(headers: &mut HeaderMap, name: &str, value: &str, scheme: Scheme) {
    let secure = if scheme == Scheme::Https { "; Secure" } else { "" };
    if let Ok(cookie) = format!("{name}={value}; Path=/{secure}; HttpOnly; SameSite=Lax").try_into() {
        headers.append(header::SET_COOKIE, cookie);
    }
}
