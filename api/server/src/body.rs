//! Parses request bodies and query strings. Every error becomes a problem that names the field.

use std::time::Duration;

use axum::{
    body::Bytes,
    extract::{DefaultBodyLimit, FromRequest, FromRequestParts, Query, Request},
    http::{StatusCode, header, request::Parts},
};
use scp_api_core::idempotency::BodySum;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use super::{
    faults::{self, ParseError, Parser},
    problem::Code,
};
use crate::v1::{BODY_BYTES_MAX, Problem};

/// Timeout for reading a JSON body. The body is small, and the whole request times out after 30 s.
const BODY_TIMEOUT: Duration = Duration::from_secs(20);

/// Maximum body size of an unauthenticated request. A login has a name, a password of at most
/// [`crate::v1::PASSWORD_BYTES_MAX`] bytes, and a code or a token.
const STRANGER_BYTES_MAX: usize = 16 << 10;

/// Request extension that lowers the body size limit below [`BODY_BYTES_MAX`].
#[derive(Clone, Copy)]
struct Limit(usize);

/// Applies the smaller body size limit for unauthenticated requests.
pub fn of_stranger(mut request: Request) -> Request {
    DefaultBodyLimit::max(STRANGER_BYTES_MAX).apply(&mut request);
    request.extensions_mut().insert(Limit(STRANGER_BYTES_MAX));
    request
}

/// A JSON body.
pub struct Body<T>(pub T);

impl<T: DeserializeOwned, S: Send + Sync> FromRequest<S> for Body<T> {
    type Rejection = Problem;

    async fn from_request(request: Request, _: &S) -> Result<Self, Problem> {
        let bytes = read(request).await?;

        let mut body = None;
        parse(&bytes, &mut faults::parser_into(&mut body))?;
        Ok(Self(body.expect("a parser that succeeds stores its value")))
    }
}

async fn read(request: Request) -> Result<Bytes, Problem> {
    let sum = request.extensions().get::<BodySum>().cloned();
    let bytes_max = request.extensions().get().map_or(BODY_BYTES_MAX, |Limit(bytes)| *bytes);
    require_json(&request)?;

    let slow = || {
        Problem::new(Code::SlowBody, format!("the body did not arrive within {} s", BODY_TIMEOUT.as_secs()))
            .remedy("Nothing was changed. Send the complete request again.")
    };
    let read = timeout(BODY_TIMEOUT, Bytes::from_request(request, &())).await.map_err(|_| slow())?;
    let bytes = read.map_err(|rejection| match rejection.status() {
        StatusCode::PAYLOAD_TOO_LARGE => {
            Problem::new(Code::TooLarge, format!("a body has at most {bytes_max} bytes"))
        }
        _ => Problem::new(Code::MalformedRequest, rejection.body_text()),
    })?;

    if let Some(sum) = sum {
        sum.set(&bytes);
    }
    Ok(bytes)
}

fn require_json(request: &Request) -> Result<(), Problem> {
    let content_type = request.headers().get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let media = content_type.unwrap_or_default().split(';').next().unwrap_or_default().trim();
    if !media.eq_ignore_ascii_case("application/json") {
        return Err(Problem::new(Code::MediaType, format!("the body is {media:?}, not JSON"))
            .remedy("Send Content-Type: application/json"));
    }
    Ok(())
}

fn parse(bytes: &[u8], parser: &mut Parser<'_>) -> Result<(), Problem> {
    // Skip the byte order mark that Notepad and PowerShell write.
    let bytes = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes);
    // Require an object, because serde would also accept an array as the fields in order.
    if bytes.trim_ascii_start().first() != Some(&b'{') {
        return Err(Problem::new(Code::MalformedRequest, "the body is not a JSON object"));
    }

    let mut source = serde_json::Deserializer::from_slice(bytes);
    match parser(&mut source) {
        Ok(()) => source.end().map_err(|error| malformed(&error)),
        Err(error) => retry_or_explain(bytes, &error, parser),
    }
}

/// Handles a body that failed to deserialise: retries with numbers like `1.0` read as integers, and otherwise
/// reports all invalid fields. This path is rare, so it may be slow.
fn retry_or_explain(bytes: &[u8], error: &ParseError, parser: &mut Parser<'_>) -> Result<(), Problem> {
    let path = error.path().to_string();
    if !matches!(error.inner().classify(), serde_json::error::Category::Data) {
        return Err(malformed(error.inner()));
    }

    let body: serde_json::Value = serde_json::from_slice(bytes).map_err(|error| malformed(&error))?;
    if faults::parses_with_whole_numbers(&body, parser) {
        return Ok(());
    }

    let invalid_fields = faults::all(body, parser);
    if !invalid_fields.is_empty() {
        return Err(Problem::invalid(invalid_fields));
    }

    let field = if path == "." { "body" } else { &path };
    Err(Problem::invalid_field(field, error.inner().to_string()))
}

fn malformed(error: &serde_json::Error) -> Problem {
    Problem::new(Code::MalformedRequest, format!("the body is not JSON: {error}"))
}

/// The parsed query string.
pub struct Params<T>(pub T);

impl<T: DeserializeOwned, S: Send + Sync> FromRequestParts<S> for Params<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        match Query::try_from_uri(&parts.uri) {
            Ok(Query(value)) => Ok(Self(value)),
            Err(rejection) => {
                let why = std::error::Error::source(&rejection)
                    .map_or_else(|| rejection.body_text(), |e| e.to_string());
                Err(Problem::invalid_field("query", why))
            }
        }
    }
}
