//! The responses that the router makes itself.

use bytes::Bytes;
use hyper::{
    Method, Response, StatusCode,
    header::{self, HeaderValue},
    http::request::Parts,
};

use super::response::Content;

const RETRY_AFTER_S: &str = "60";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Failure {
    BadHost,
    Connect,
    NoRoute,
    TooManyRequests,
    /// The site's project has used up its share of the router's connections.
    Overloaded,
    BadBody,
    SlowBody,
    NoBackend,
    /// The request has been held for as long as possible, and no instance has started.
    Maintenance,
    Unreachable,
    BadResponse,
    Timeout,
    UnknownScheme,
    ForeignNetwork,
    LoginRequired,
    LoginUnavailable,
    NoDirectory,
    NoDestination,
    CrossOrigin,
}

pub(super) fn error(failure: Failure, host: &str) -> Response<Content> {
    let host = escape(host);
    let (status, text) = match failure {
        Failure::BadHost => (StatusCode::BAD_REQUEST, "The request has no valid Host header.".to_owned()),
        Failure::Connect => (StatusCode::NOT_IMPLEMENTED, "This server is not a forward proxy.".to_owned()),
        Failure::NoRoute => {
            (StatusCode::NOT_FOUND, format!("No application is published at this address of {host}."))
        }
        Failure::TooManyRequests => (
            StatusCode::TOO_MANY_REQUESTS,
            "Too many requests are in progress. Please try again later.".to_owned(),
        ),
        Failure::Overloaded => (
            StatusCode::SERVICE_UNAVAILABLE,
            format!("{host} has too many visitors. Please try again later."),
        ),
        Failure::BadBody => (StatusCode::BAD_REQUEST, "The request's body is incomplete.".to_owned()),
        Failure::SlowBody => (StatusCode::REQUEST_TIMEOUT, "The request's body stopped arriving.".to_owned()),
        Failure::NoBackend => {
            (StatusCode::SERVICE_UNAVAILABLE, format!("{host} is not running. Please try again later."))
        }
        Failure::Maintenance => (
            StatusCode::SERVICE_UNAVAILABLE,
            format!("{host} is down for maintenance. Please try again in a few minutes."),
        ),
        Failure::Unreachable => {
            (StatusCode::BAD_GATEWAY, format!("{host} cannot be reached. Please try again later."))
        }
        Failure::BadResponse => (StatusCode::BAD_GATEWAY, format!("{host} sent no valid response.")),
        Failure::Timeout => (StatusCode::GATEWAY_TIMEOUT, format!("{host} did not respond in time.")),
        Failure::UnknownScheme => (
            StatusCode::BAD_GATEWAY,
            format!("{host} needs HTTPS, and the proxy in front of it sends no X-Forwarded-Proto header."),
        ),
        Failure::ForeignNetwork => {
            (StatusCode::FORBIDDEN, "This application is not available from your network.".to_owned())
        }
        Failure::LoginRequired => {
            (StatusCode::UNAUTHORIZED, format!("{host} is for staff only. Open it again to log in."))
        }
        Failure::LoginUnavailable => {
            (StatusCode::SERVICE_UNAVAILABLE, "Logins cannot be checked. Please try again later.".to_owned())
        }
        Failure::NoDirectory => (
            StatusCode::SERVICE_UNAVAILABLE,
            "Nobody can log in until an administrator has connected a directory.".to_owned(),
        ),
        Failure::NoDestination => {
            (StatusCode::BAD_REQUEST, "To log in, open the application that you want to use.".to_owned())
        }
        Failure::CrossOrigin => {
            (StatusCode::FORBIDDEN, format!("{host} does not accept this request from another site."))
        }
    };

    let page = format!(
        "<!doctype html>\n<html lang=\"en\"><title>{status}</title>\n<h1>{status}</h1>\n<p>{text}</p></html>\n"
    );
    let mut response = respond(status, "text/html; charset=utf-8", page);
    if failure == Failure::Maintenance {
        response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static(RETRY_AFTER_S));
    }
    response
}

pub(super) fn challenge(key_authorization: &str) -> Response<Content> {
    respond(StatusCode::OK, "text/plain", key_authorization.to_owned())
}

pub(super) fn redirect(head: &Parts, host: &str, https_port: Option<u16>) -> Response<Content> {
    let port = https_port.filter(|port| *port != 443).map(|port| format!(":{port}")).unwrap_or_default();
    let target = head.uri.path_and_query().map(|path| path.as_str()).filter(|path| path.starts_with('/'));
    let url = format!("https://{host}{port}{}", target.unwrap_or("/"));
    // A path can hold UTF-8, which only the conversion from bytes accepts.
    let Ok(location) = HeaderValue::from_bytes(url.as_bytes()) else {
        return error(Failure::BadHost, host);
    };

    // Redirect GET and HEAD with 301, which every old client understands. Other methods need 308, which keeps
    // the method and the body.
    let is_read = matches!(head.method, Method::GET | Method::HEAD);
    let status = if is_read { StatusCode::MOVED_PERMANENTLY } else { StatusCode::PERMANENT_REDIRECT };
    let mut response = respond(status, "text/plain", String::new());
    response.headers_mut().insert(header::LOCATION, location);
    response
}

/// Redirects a former host name. Browsers keep a permanent redirect, and would loop if the city returned to that name.
pub(super) fn moved(head: &Parts, successor: &str, https_port: Option<u16>) -> Response<Content> {
    let mut response = redirect(head, successor, https_port);
    if response.status().is_redirection() {
        *response.status_mut() = StatusCode::TEMPORARY_REDIRECT;
    }
    response
}

pub(super) fn see_other(url: String) -> Response<Content> {
    let Ok(location) = HeaderValue::from_bytes(url.as_bytes()) else {
        return error(Failure::NoDestination, "");
    };
    let mut response = respond(StatusCode::SEE_OTHER, "text/plain", String::new());
    response.headers_mut().insert(header::LOCATION, location);
    response
}

pub(super) fn respond(status: StatusCode, content_type: &'static str, text: String) -> Response<Content> {
    let mut response = Response::new(Content::Own(Bytes::from(text).into()));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

pub(super) fn escape(text: &str) -> String {
    let escape = |letter: char| match letter {
        '<' | '>' | '&' | '"' | '\'' => format!("&#{};", u32::from(letter)),
        _ => letter.to_string(),
    };
    text.chars().take(255).map(escape).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_maintenance_page_says_when_to_return_and_is_not_cached() {
        let response = error(Failure::Maintenance, "town.example");
        assert_eq!(response.status(), StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(response.headers()[header::RETRY_AFTER], "60");
        assert_eq!(response.headers()[header::CACHE_CONTROL], "no-store");
        assert!(!error(Failure::NoBackend, "town.example").headers().contains_key(header::RETRY_AFTER));
    }
}
