//! `ETag` and `If-Match`: rejects a change if the object changed since it was read. The check runs when the command is applied.

use axum::{
    http::{HeaderMap, HeaderValue, header},
    response::Response,
};
use scp_client::v1::Problem;
use scp_model::{Command, Subject};
use scp_state::{
    State,
    audit::{created, subject_of},
};

/// Adds the subject's entity tag to the response.
pub(crate) fn put(state: &State, subject: Subject, mut answer: Response) -> Response {
    if let Some(tag) = state.tag(subject) {
        let text = format!("\"{tag:016x}\"");
        let value = HeaderValue::from_str(&text).expect("hexadecimal digits and quotes are a header's value");
        answer.headers_mut().insert(header::ETAG, value);
    }
    answer
}

/// Parses the entity tag in the `If-Match` header. `*` matches any tag.
pub(crate) fn read(headers: &HeaderMap) -> Result<Option<u64>, Problem> {
    let mut values = headers.get_all(header::IF_MATCH).iter();
    let Some(value) = values.next() else { return Ok(None) };
    let text = value.to_str().unwrap_or_default().trim();
    if text == "*" {
        return Ok(None);
    }

    let digits = text.strip_prefix('"').and_then(|text| text.strip_suffix('"'));
    let tag = digits.filter(|digits| digits.len() == 16).and_then(|text| u64::from_str_radix(text, 16).ok());
    match (tag, values.next()) {
        (Some(tag), None) => Ok(Some(tag)),
        _ => Err(Problem::invalid_field("If-Match", "is not one ETag as an answer had it, with its quotes")),
    }
}

/// Whether the command supports `If-Match`, which requires that it changes an object with an entity tag.
pub(crate) fn applies_to(command: &Command) -> bool {
    let is_change =
        created(command).is_none() && !matches!(command, Command::RecordAccess(_) | Command::Amend(_));
    is_change && !matches!(subject_of(command), Subject::JoinToken(_))
}

pub(crate) fn is_of_no_use() -> Problem {
    Problem::invalid_field("If-Match", "does not apply here: nothing that was read is changed")
}
