//! Serves the web console's files, and sets the headers that restrict what a browser does with any response.
//!
//! The page is never cached, because it has a new nonce each time. Scripts and styles have a hash in their names, and are
//! cached for good. None of this needs a login or a quorum.

use axum::{
    Router,
    extract::{Path, Request, State},
    http::{HeaderMap, HeaderValue, header},
    middleware::map_response,
    response::{IntoResponse, Response},
    routing::get,
};
use data_encoding::HEXLOWER;
use scp_api_core::{session, shared::Server};
use scp_backend::Consistency;

use super::problem::Code;
use crate::v1::Problem;

/// The built console.
#[derive(Debug, Clone, Copy)]
pub struct Bundle {
    /// `index.html`. Each `{{nonce}}` in it is replaced.
    pub page: &'static str,
    /// The third-party licence notices.
    pub licenses: &'static str,
    /// The files below `/assets/`: name, contents, and gzipped contents.
    pub files: &'static [(&'static str, &'static [u8], &'static [u8])],
}

const PAGE_POLICY: &str = "default-src 'none'; script-src 'self'; img-src 'self'; font-src 'self'; connect-src 'self'; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'none'; style-src 'self'";
/// Content security policy of responses other than the console's, which may contain tenants' data.
const DATA_POLICY: &str = "default-src 'none'; frame-ancestors 'none'";

impl Bundle {
    /// Routes that serve the console in setup mode, for a server that has not joined a city yet.
    pub fn setup_routes(self) -> Router {
        let setup = move || async move { with_nonce(&self.page.replace("<body>", "<body data-setup>")) };
        file_routes::<()>(self).route("/", get(setup)).layer(map_response(restrict_response))
    }
}

async fn restrict_response(mut response: Response) -> Response {
    restrict(response.headers_mut());
    response
}

pub(crate) fn routes(bundle: Bundle) -> Router<Server> {
    file_routes::<Server>(bundle).route(
        "/",
        get(move |State(server): State<Server>, request: Request| serve_page(bundle, server, request)),
    )
}

fn file_routes<S: Clone + Send + Sync + 'static>(bundle: Bundle) -> Router<S> {
    let licenses = move || async move { bundle.licenses };
    let asset = move |Path(name): Path<String>, headers: HeaderMap| async move {
        serve_file(bundle, &name, &headers)
    };
    Router::new().route("/assets/licenses.txt", get(licenses)).route("/assets/{name}", get(asset))
}

/// Adds the security headers that every response gets.
pub(crate) fn restrict(headers: &mut HeaderMap) {
    headers.entry(header::CONTENT_SECURITY_POLICY).or_insert(HeaderValue::from_static(DATA_POLICY));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert("cross-origin-resource-policy", HeaderValue::from_static("same-origin"));
}

fn with_nonce(html: &str) -> Response {
    let nonce = HEXLOWER.encode(&rand::random::<[u8; 16]>());
    let policy = format!("{PAGE_POLICY} 'nonce-{nonce}'");
    let headers = [
        ("content-type", "text/html; charset=utf-8"),
        ("content-security-policy", policy.as_str()),
        ("cache-control", "no-store"),
        ("cross-origin-opener-policy", "same-origin"),
        ("referrer-policy", "same-origin"),
        ("x-frame-options", "DENY"),
    ];
    (headers, html.replace("{{nonce}}", &nonce)).into_response()
}

async fn serve_page(bundle: Bundle, server: Server, request: Request) -> Response {
    let (parts, _) = request.into_parts();
    let mut response = with_nonce(bundle.page);
    // Send HSTS only for the console's host names, because other host names may serve applications over plain
    // HTTP. HSTS covers all ports of a host, so it stops a user from accepting a tenant's certificate on a
    // load balancer's port, which would send the session cookie to that tenant.
    if is_console_host(&server, session::authority(&parts).unwrap_or_default()).await {
        response
            .headers_mut()
            .insert(header::STRICT_TRANSPORT_SECURITY, HeaderValue::from_static("max-age=2592000"));
    }

    response
}

async fn is_console_host(server: &Server, authority: &str) -> bool {
    let host = authority.split(':').next().unwrap_or_default().to_ascii_lowercase();
    let Ok(snapshot) = server.shared.cluster.read(Consistency::Stale).await else { return false };
    let Some((_, certificate)) = snapshot.state.console_certificate() else { return false };
    certificate.host == host && certificate.issued.is_some()
}

fn serve_file(bundle: Bundle, name: &str, request: &HeaderMap) -> Response {
    let Some((_, plain, gzip)) = bundle.files.iter().find(|(known, ..)| *known == name) else {
        return Problem::new(Code::NotFound, "this version of the console has no such file")
            .remedy("Reload the page.")
            .into_response();
    };

    let media = mime_guess::from_path(name).first_raw().unwrap_or("application/octet-stream");
    let headers = [
        (header::CONTENT_TYPE, media),
        (header::CACHE_CONTROL, "public, max-age=31536000, immutable"),
        (header::VARY, "Accept-Encoding"),
    ];

    if accepts_gzip(request) {
        (headers, [(header::CONTENT_ENCODING, "gzip")], *gzip).into_response()
    } else {
        (headers, *plain).into_response()
    }
}

/// Parses `Accept-Encoding`, such as `br, gzip;q=0.5`. A weight of 0 refuses a coding.
fn accepts_gzip(headers: &HeaderMap) -> bool {
    let lines = headers.get_all(header::ACCEPT_ENCODING).into_iter().filter_map(|line| line.to_str().ok());
    lines.flat_map(|line| line.split(',')).any(|coding| {
        let (name, weight) = coding.split_once(';').unwrap_or((coding, "q=1"));
        let weight = weight.trim().trim_start_matches("q=").parse::<f32>();
        name.trim().eq_ignore_ascii_case("gzip") && weight.is_ok_and(|weight| weight > 0.0)
    })
}
