//! Builds JSON responses, and gives every error the format of a problem.

use axum::{
    body::{Body, to_bytes},
    http::{HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
};
use scp_backend::internal;
use scp_client::{
    problem::Code,
    v1::{PROBLEM_JSON, Problem, REQUEST_ID},
};

use crate::upload::Resumable;

/// Maximum length of an error text that is passed on when the error did not come from our routes.
pub const FOREIGN_BYTES_MAX: usize = 4 << 10;

/// A response from JSON text that is already serialised.
pub fn json_text(text: String) -> Response {
    ([(header::CONTENT_TYPE, HeaderValue::from_static("application/json"))], text).into_response()
}

/// Gives every error its body, and every response the request's id.
pub async fn finish(mut response: Response, id: &str) -> Response {
    let problem = match response.extensions_mut().remove::<Problem>() {
        Some(problem) => Some(problem),
        // Return a resumed upload's response unchanged: it has already passed through this function as the
        // response to the upload's first request.
        None if response.extensions().get::<Resumable>().is_some() => return response,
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
