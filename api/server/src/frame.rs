//! Middleware for every route: request ids, size limits, timeouts, metrics, and a uniform error format.

use std::panic::AssertUnwindSafe;

use axum::{
    extract::{MatchedPath, Request, State},
    http::{HeaderMap, Method},
    middleware::Next,
    response::{IntoResponse, Response},
};
use futures::FutureExt;
use scp_api_core::{
    attempts,
    response::finish,
    revocation::PermitSlot,
    session,
    shared::{Door, Server},
    slots::{CallerSlot, overloaded},
    upload,
};
use scp_backend::internal;
use tokio::{sync::OwnedSemaphorePermit, time::Instant, time::timeout};
use tracing::Instrument;
use uuid::Uuid;

use super::problem::Code;
use crate::{
    texts,
    v1::{Problem, REQUEST_ID},
};

/// Maximum total size of the headers and the request target. It is many times what a token and a cookie need.
const HEADER_BYTES_MAX: usize = 32 << 10;
const URI_BYTES_MAX: usize = 8 << 10;
const REQUEST_ID_BYTES_MAX: usize = 64;
/// The log target of the request log, for filters in `SCPD_LOG`.
const LOG_TARGET: &str = "scp_api::server::frame";
/// The route label of requests that match no route.
const NO_ROUTE: &str = "none";

/// The request's id, as it appears in the response and in the log.
#[derive(Clone)]
pub struct RequestId(pub String);

pub async fn frame(State(server): State<Server>, mut request: Request, next: Next) -> Response {
    let started = Instant::now();
    session::take_browser_key(&mut request);

    let id = request_id(request.headers());
    request.extensions_mut().insert(RequestId(id.clone()));

    let method = request.method().clone();
    let route = request.extensions().get::<MatchedPath>().map_or(NO_ROUTE, MatchedPath::as_str).to_owned();
    let span = tracing::info_span!(target: LOG_TARGET, "request", request_id = %id, %method, %route);
    let translation = &server.shared.translation;
    let uri = request.uri().clone();

    let work = run_within_limits(&server, request, next, &method, &route);
    let response =
        attempts::observed(server.clone(), method.clone(), uri.clone(), work).instrument(span.clone()).await;
    let is_translated = server.door == Door::Network && translation.serves(uri.path());
    let mut response = if is_translated {
        translation.finish(uri.path(), response, &id).await
    } else {
        finish(response, &id).await
    };
    super::assets::restrict(response.headers_mut());

    let status = response.status();
    let elapsed = started.elapsed();
    server.shared.meter.answered(&method, &route, status, elapsed);
    span.in_scope(|| {
        tracing::info!(target: LOG_TARGET, status = status.as_u16(), elapsed_ms = elapsed.as_millis() as u64, "answered")
    });
    response
}

/// The client's request id if it is harmless in a log; otherwise a new one.
fn request_id(headers: &HeaderMap) -> String {
    let given = headers.get(REQUEST_ID).and_then(|value| value.to_str().ok());
    let harmless = |text: &&str| {
        (1..=REQUEST_ID_BYTES_MAX).contains(&text.len())
            && text.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.'))
    };
    given.filter(harmless).map_or_else(|| Uuid::new_v4().to_string(), str::to_owned)
}

async fn run_within_limits(
    server: &Server,
    mut request: Request,
    next: Next,
    method: &Method,
    route: &str,
) -> Response {
    if let Err(problem) = check_header_sizes(&request) {
        return problem.into_response();
    }

    let _request_permit = match take_permit(server, route) {
        Ok(permit) => permit,
        Err(problem) => return problem.into_response(),
    };
    let _caller = request.extensions_mut().get_or_insert_default::<CallerSlot>().clone();

    let transfer_permit = if is_long_transfer(server, method, route) {
        Some(request.extensions_mut().get_or_insert_default::<PermitSlot>().clone())
    } else {
        None
    };
    let work = AssertUnwindSafe(next.run(request)).catch_unwind();
    let limit = server.shared.options.request_timeout;
    let done = match transfer_permit {
        // An upload or other long transfer has no time limit, but is aborted if the caller's permission is revoked.
        Some(permit) => tokio::select! {
            biased;
            done = work => Ok(done),
            problem = permit.withdrawn() => return problem.into_response(),
        },
        None => timeout(limit, work).await,
    };

    match done {
        Ok(Ok(response)) => response,
        Ok(Err(_)) => internal("a request panicked").into_response(),
        Err(_) => Problem::new(Code::Timeout, texts::there_no_answer_within_s(&limit.as_secs()))
            .remedy(texts::change_may_have_happened_repeat().period())
            .into_response(),
    }
}

/// Whether a request moves so much data that it may outlast the request timeout.
fn is_long_transfer(server: &Server, method: &Method, route: &str) -> bool {
    let continues_upload = *method == Method::PATCH && route == "/v1/uploads/{id}";
    let copies_data = *method == Method::POST
        && matches!(
            route,
            "/v1/vms/{vm}/snapshots"
                | "/v1/packages/{id}/deploy"
                | "/v1/vm-imports"
                | "/v1/projects/{project}/export/downloads"
        );
    upload::is_upload(method, route)
        || continues_upload
        || copies_data
        || server.shared.translation.is_transfer(method, route)
}

fn check_header_sizes(request: &Request) -> Result<(), Problem> {
    let header_bytes: usize =
        request.headers().iter().map(|(name, value)| name.as_str().len() + value.len()).sum();
    let target_bytes = request.uri().path_and_query().map_or(0, |target| target.as_str().len());
    if header_bytes > HEADER_BYTES_MAX || target_bytes > URI_BYTES_MAX {
        return Err(Problem::new(
            Code::HeadersTooLarge,
            format!("headers have at most {HEADER_BYTES_MAX} bytes, paths {URI_BYTES_MAX}"),
        ));
    }

    Ok(())
}

/// Takes one of the permits that limit concurrent requests. The liveness check needs none.
fn take_permit(server: &Server, route: &str) -> Result<Option<OwnedSemaphorePermit>, Problem> {
    if route == "/healthz" {
        return Ok(None);
    }
    let permit = server.shared.requests.clone().try_acquire_owned();
    permit.map(Some).map_err(|_| overloaded())
}
