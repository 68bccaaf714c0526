//! Adds the translatable form of its sentences to a response.
//!
//! A request with `X-Scp-Messages: coded` gets one more member, `coded`, in a JSON object. It maps English sentences of that
//! response to their codes and parameters. A parameter that is a phrase itself has an entry of its own.
//!
//! The codes are those of the texts that the handler wrote out ([`Codes::record`]). A sentence without a code stays English.
//! The operating system's errors have no codes, so the common ones are recognised by their English text.

use axum::{
    body::{Body, HttpBody, to_bytes},
    extract::{Request, State},
    http::{StatusCode, header},
    middleware::Next,
    response::{IntoResponse, Response},
};
use scp_backend::Consistency;
use scp_client::v1::PROBLEM_JSON;
use scp_model::{Text, message::Codes};
use serde_json::Value;

use crate::{shared::Server, texts};

pub(crate) const MESSAGES_HEADER: &str = "x-scp-messages";
/// Maximum size of a response that gets message codes. Larger responses and streams pass unchanged.
const BODY_BYTES_MAX: usize = 1 << 20;

pub async fn add_codes(State(server): State<Server>, request: Request, next: Next) -> Response {
    let is_requested = request.headers().get(MESSAGES_HEADER).is_some_and(|value| value == "coded");
    if !is_requested {
        return next.run(request).await;
    }

    let mut written = Codes::default();
    let response = written.record_future(next.run(request)).await;
    if !is_small_json(&response) {
        return response;
    }
    if let Some(of_another_task) = response.extensions().get::<Codes>() {
        written.record(|| of_another_task.report());
    }

    if let Ok(local) = server.shared.cluster.read(Consistency::Stale).await {
        written.record(|| local.state.report_codes());
    }

    for error in system_errors() {
        written.merge(error.codes());
    }

    let (mut parts, body) = response.into_parts();
    let Ok(plain) = to_bytes(body, BODY_BYTES_MAX).await else {
        return StatusCode::INTERNAL_SERVER_ERROR.into_response();
    };

    let json = plain.clone();
    let Ok(Some(coded)) = tokio::task::spawn_blocking(move || with_codes(&json, &written)).await else {
        return Response::from_parts(parts, Body::from(plain));
    };

    parts.headers.remove(header::CONTENT_LENGTH);
    Response::from_parts(parts, Body::from(coded))
}

/// Runs a route that is spawned as a task of its own, and attaches its codes to the response.
pub(crate) async fn carrying_codes(route: impl Future<Output = Response>) -> Response {
    let mut codes = Codes::default();
    let mut response = codes.record_future(route).await;
    response.extensions_mut().insert(codes);
    response
}

/// Reports the codes that another city has added to its response.
pub(crate) fn report_codes_in(json: &[u8]) {
    #[derive(serde::Deserialize)]
    struct Coded {
        coded: Codes,
    }

    if let Ok(Coded { coded }) = serde_json::from_slice(json) {
        coded.report();
    }
}

fn system_errors() -> Vec<Text> {
    vec![
        texts::os_not_permitted(),
        texts::os_no_such_file(),
        texts::os_input_output(),
        texts::os_permission_denied(),
        texts::os_no_space(),
        texts::os_read_only(),
        texts::os_broken_pipe(),
        texts::os_address_in_use(),
        texts::os_network_unreachable(),
        texts::os_connection_reset(),
        texts::os_not_connected(),
        texts::os_timed_out(),
        texts::os_connection_refused(),
        texts::os_no_route(),
    ]
}

fn is_small_json(response: &Response) -> bool {
    let media = response.headers().get(header::CONTENT_TYPE);
    media.is_some_and(|value| value == "application/json" || value == PROBLEM_JSON)
        && response.body().size_hint().exact().is_some_and(|bytes| bytes <= BODY_BYTES_MAX as u64)
}

/// Appends the message codes as a new field, so that the rest of the JSON stays byte for byte the same.
/// Returns `None` if there is nothing to add.
fn with_codes(json: &[u8], written: &Codes) -> Option<Vec<u8>> {
    let mut body = json.strip_suffix(b"}")?.to_vec();
    let value: Value = serde_json::from_slice(json).ok()?;
    // The response of another city has its codes already.
    if value.get("coded").is_some() {
        return None;
    }

    // The handler may have written texts that this caller must not see, so take only those of the response.
    let coded = written.of(strings(&value));
    if coded.is_empty() {
        return None;
    }

    body.extend_from_slice(b",\"coded\":");
    serde_json::to_writer(&mut body, &coded).ok()?;
    body.push(b'}');
    Some(body)
}

pub fn strings(value: &Value) -> Vec<&str> {
    match value {
        Value::String(text) => vec![text.as_str()],
        Value::Array(items) => items.iter().flat_map(strings).collect(),
        Value::Object(members) => members.values().flat_map(strings).collect(),
        Value::Null | Value::Bool(_) | Value::Number(_) => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use std::fmt::Display;

    use scp_model::texts;
    use serde_json::json;

    use super::*;

    /// The member `coded` of a response whose handler has written `message`.
    fn coded(message: &dyn Display) -> Value {
        let mut written = Codes::default();
        let plain = written.record(|| json!({ "warnings": [{ "message": message.to_string() }] }));
        let Some(body) = with_codes(plain.to_string().as_bytes(), &written) else {
            return Value::Null;
        };

        let body: Value = serde_json::from_slice(&body).unwrap();
        assert_eq!(body["warnings"], plain["warnings"]);
        body["coded"].clone()
    }

    #[test]
    fn only_the_texts_of_the_response_have_codes() {
        let shown = scp_model::message::node_is_up("n1");
        let hidden = scp_model::message::node_is_up("n2");
        let mut written = Codes::default();
        let plain = written.record(|| {
            drop(hidden.english());
            json!({ "anything": [shown.text()] }).to_string()
        });

        let body: Value = serde_json::from_slice(&with_codes(plain.as_bytes(), &written).unwrap()).unwrap();
        assert_eq!(body["coded"], json!({ "node n1 is up": shown }));
    }

    #[test]
    fn nested_phrases_have_codes_and_names_have_none() {
        let found = coded(&texts::count_volumes(&5).colon(&"volume"));
        assert_eq!(found["5 volumes"], json!({ "code": "count_volumes", "parameters": { "count": "5" } }));
        assert_eq!(found["volume"], Value::Null);
    }

    #[test]
    fn a_missing_quorum_and_its_cause_have_codes() {
        let why = texts::took_too_long();
        let error = scp_backend::ClusterError::NoQuorum { why: why.clone() };

        let found = coded(&error);
        assert_eq!(found[error.to_string()]["code"], "city_has_no_quorum_why");
        assert_eq!(found[why.as_str()]["code"], "took_too_long");
    }

    #[test]
    fn system_errors_are_worded_as_the_system_words_them() {
        let worded: Vec<String> =
            (1..134).map(|number| std::io::Error::from_raw_os_error(number).to_string()).collect();
        for error in system_errors() {
            assert!(worded.contains(&error.to_string()), "{error}");
        }
    }

    #[test]
    fn a_stored_message_keeps_its_code() {
        let message = scp_model::message::target_full("nas", "δίσκος: no space, 0 bytes");
        assert_eq!(coded(&message.text())[message.english()], json!(message));
    }

    #[test]
    fn a_string_has_no_code_even_if_it_reads_like_a_text() {
        assert_eq!(coded(&"5 volumes"), Value::Null);
    }
}
