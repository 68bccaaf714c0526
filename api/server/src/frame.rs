//! Middleware for every route: request ids, size limits, timeouts, metrics, and a uniform error format.

use std::panic::AssertUnwindSafe;

use axum::{
    body::{Body, to_bytes},
    extract::{MatchedPath, Request, State},
    http::{HeaderMap, HeaderValue, Method, StatusCode, header},
    middleware::Next,
    response::{IntoResponse, Response},
};
use futures::FutureExt;
use tokio::{sync::OwnedSemaphorePermit, time::Instant, time::timeout};
use tracing::Instrument;
use uuid::Uuid;

use super::{Door, Server, attempts, errors::internal, problem::Code, revocation::PermitSlot};
use crate::{
    texts,
    v1::{PROBLEM_JSON, Problem, REQUEST_ID},
};

/// Maximum total size of the headers and the request target. It is many times what a token and a cookie need.
const HEADER_BYTES_MAX: usize = 32 << 10;
const URI_BYTES_MAX: usize = 8 << 10;
const REQUEST_ID_BYTES_MAX: usize = 64;
/// Maximum length of an error text that is passed on when the error did not come from our routes.
const FOREIGN_BYTES_MAX: usize = 4 << 10;
/// The log target of the request log, for filters in `SCPD_LOG`.
const LOG_TARGET: &str = "scp_api::server::frame";
/// The route label of requests that match no route.
const NO_ROUTE: &str = "none";

/// The request's id, as it appears in the response and in the log.
#[derive(Clone)]
pub struct RequestId(pub String);

pub async fn frame(State(server): State<Server>, mut request: Request, next: Next) -> Response {
    let started = Instant::now();
    super::session::take_browser_key(&mut request);

    let id = request_id(request.headers());
    request.extensions_mut().insert(RequestId(id.clone()));

    let method = request.method().clone();
    let route = request.extensions().get::<MatchedPath>().map_or(NO_ROUTE, MatchedPath::as_str).to_owned();
    let span = tracing::info_span!(target: LOG_TARGET, "request", request_id = %id, %method, %route);
    let translation = &server.shared.translation;
    let uri = request.uri().clone();

    let work = bounded(&server, request, next, &method, &route);
    let response =
        attempts::observed(server.clone(), method.clone(), uri.clone(), work).instrument(span.clone()).await;
    let mut response = match server.door == Door::Network && translation.serves(uri.path()) {
        true => translation.finish(uri.path(), response, &id).await,
        false => finish(response, &id).await,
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

async fn bounded(
    server: &Server,
    mut request: Request,
    next: Next,
    method: &Method,
    route: &str,
) -> Response {
    if let Err(problem) = header_bounds(&request) {
        return problem.into_response();
    }

    let _place = match place(server, route) {
        Ok(place) => place,
        Err(problem) => return problem.into_response(),
    };
    let _caller = request.extensions_mut().get_or_insert_default::<CallerSlot>().clone();

    let is_upload = super::upload::is_upload(method, route)
        || *method == Method::PATCH && route == "/v1/uploads/{id}"
        || *method == Method::POST
            && matches!(
                route,
                "/v1/vms/{vm}/snapshots"
                    | "/v1/packages/{id}/deploy"
                    | "/v1/vm-imports"
                    | "/v1/projects/{project}/export/downloads"
            )
        || server.shared.translation.is_transfer(method, route);

    let upload = is_upload.then(|| request.extensions_mut().get_or_insert_default::<PermitSlot>().clone());
    let work = AssertUnwindSafe(next.run(request)).catch_unwind();
    let limit = server.shared.options.request_timeout;
    let done = match upload {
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

fn header_bounds(request: &Request) -> Result<(), Problem> {
    let headers: usize =
        request.headers().iter().map(|(name, value)| name.as_str().len() + value.len()).sum();
    let target = request.uri().path_and_query().map_or(0, |target| target.as_str().len());
    if headers > HEADER_BYTES_MAX || target > URI_BYTES_MAX {
        return Err(Problem::new(
            Code::HeadersTooLarge,
            format!("headers have at most {HEADER_BYTES_MAX} bytes, paths {URI_BYTES_MAX}"),
        ));
    }

    Ok(())
}

/// Holds the request's slot in its caller's share, once the caller is known.
#[derive(Clone, Default)]
pub(crate) struct CallerSlot(pub(crate) std::sync::Arc<std::sync::OnceLock<crate::slots::Slot>>);

/// Takes one of the permits that limit concurrent requests. The liveness check needs none.
fn place(server: &Server, route: &str) -> Result<Option<OwnedSemaphorePermit>, Problem> {
    if route == "/healthz" {
        return Ok(None);
    }
    let place = server.shared.requests.clone().try_acquire_owned();
    place.map(Some).map_err(|_| overloaded())
}

pub(crate) fn overloaded() -> Problem {
    Problem::new(Code::Overloaded, "too many requests are in progress on this node")
        .remedy("Try again in a second, or ask another node.")
}

/// Gives every error its body, and every response the request's id.
pub(crate) async fn finish(mut response: Response, id: &str) -> Response {
    let problem = match response.extensions_mut().remove::<Problem>() {
        Some(problem) => Some(problem),
        // Return a resumed upload's response unchanged: it has already passed through this function as the
        // response to the upload's first request.
        None if response.extensions().get::<super::upload::Resumable>().is_some() => return response,
        None if response.status().as_u16() >= 400 => Some(foreign(&mut response).await),
        None => None,
    };

    if let Some(mut problem) = problem {
        problem.request_id = id.to_owned();
        let body = serde_json::to_vec(&problem).expect("a problem is plain data");
        let headers = response.headers_mut();
        headers.remove(header::CONTENT_LENGTH);
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(PROBLEM_JSON));
        *response.body_mut() = Body::from(body);
    }

    let id = HeaderValue::from_str(id).expect("a request id has harmless characters only");
    response.headers_mut().insert(REQUEST_ID, id);
    response
}

/// Converts an error response that did not come from our handlers, such as one of axum's, into a problem.
pub async fn foreign(response: &mut Response) -> Problem {
    let status = response.status();
    let body = std::mem::take(response.body_mut());
    let text = to_bytes(body, FOREIGN_BYTES_MAX).await.unwrap_or_default();
    let text = String::from_utf8_lossy(&text).trim().to_owned();
    let code = match status {
        StatusCode::NOT_FOUND => Code::RouteUnknown,
        StatusCode::METHOD_NOT_ALLOWED => Code::MethodNotAllowed,
        StatusCode::PAYLOAD_TOO_LARGE => Code::TooLarge,
        StatusCode::UNSUPPORTED_MEDIA_TYPE => Code::MediaType,
        _ if status.is_server_error() => return Problem { status: status.as_u16(), ..internal(&text) },
        _ => Code::MalformedRequest,
    };

    Problem {
        status: status.as_u16(),
        ..Problem::new(code, if text.is_empty() { code.title() } else { text.into() })
    }
}
