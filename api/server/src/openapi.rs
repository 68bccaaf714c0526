//! The OpenAPI 3.1 document, generated from the route table.

use std::sync::Arc;

use axum::response::Response;
use scp_model::name::NAME_BYTES_MAX;
use serde_json::{Value, json};
use utoipa::openapi::{
    ContactBuilder, InfoBuilder, LicenseBuilder, OpenApi,
    security::{Http, HttpAuthScheme, SecurityRequirement, SecurityScheme},
};

use crate::v1::{IDEMPOTENCY_KEY, PASSWORD_CHARS_MIN, PROBLEM_JSON};

const DESCRIPTION: &str = "The native API of the Storm Cloud Platform. Any node of the city answers any \
request. Errors are application/problem+json (RFC 9457). Writes take an Idempotency-Key header (a UUID): a \
repeat with the same key is done once. Reads take ?consistency=stale. See docs/api.md.";

/// Finishes the document of all routes by adding the API's description and the token requirement.
pub(crate) fn finish(mut document: OpenApi) -> String {
    document.info = InfoBuilder::new()
        .title("Storm Cloud Platform")
        .version(env!("CARGO_PKG_VERSION"))
        .description(Some(DESCRIPTION))
        .license(Some(LicenseBuilder::new().name("Apache-2.0").identifier(Some("Apache-2.0")).build()))
        .contact(Some(ContactBuilder::new().url(Some(env!("CARGO_PKG_REPOSITORY"))).build()))
        .build();

    let scheme = SecurityScheme::Http(Http::new(HttpAuthScheme::Bearer));
    document.components.get_or_insert_default().security_schemes.insert("token".into(), scheme.into());
    document.security = Some(vec![SecurityRequirement::new("token", Vec::<String>::new())]);

    let mut document = serde_json::to_value(document).expect("the document is plain data");
    let paths = document["paths"].as_object_mut().expect("a document has paths");
    for (path, item) in paths {
        let operations = item.as_object_mut().into_iter().flatten();
        for (method, operation) in operations.filter(|(method, _)| METHODS.contains(&method.as_str())) {
            complete(operation, method, path);
        }
    }

    limits(&mut document["components"]["schemas"]);
    document.to_string()
}

const METHODS: [&str; 5] = ["get", "post", "put", "patch", "delete"];

/// Adds to an operation what client generators need and the route table omits.
fn complete(operation: &mut Value, method: &str, path: &str) {
    if operation["responses"].get("default").is_none() {
        let schema = json!({ "$ref": "#/components/schemas/Problem" });
        operation["responses"]["default"] = json!({ "content": { PROBLEM_JSON: { "schema": schema } } });
    }

    for (status, response) in operation["responses"].as_object_mut().into_iter().flatten() {
        if response["description"].as_str().unwrap_or_default().is_empty() {
            let text = match status.as_str() {
                "201" => "the created object",
                "204" => "done; the response has no body",
                "default" => "a problem: what happened, why, and what to do",
                _ => "as it is now",
            };
            response["description"] = text.into();
        }
    }

    for parameter in operation.get_mut("parameters").and_then(Value::as_array_mut).into_iter().flatten() {
        if parameter["in"] == "path" {
            parameter["required"] = true.into();
        }
        if parameter.get("schema").is_none_or(Value::is_null) {
            parameter["schema"] = json!({ "type": "string" });
        }
    }

    if let Some(body) = operation.pointer_mut("/requestBody/content/application~1octet-stream") {
        body["schema"] = json!({ "type": "string", "format": "binary" });
    }
    if is_tagged(path) {
        conditions(operation, method);
    }

    if method != "get" && !["/v1/tokens", "/v1/session", "/v1/batch"].contains(&path) {
        // Do not declare the header's format as UUID: generated clients would then take a UUID object, which
        // they cannot send as a header.
        let key = json!({
            "name": IDEMPOTENCY_KEY, "in": "header", "required": false, "schema": { "type": "string" },
            "description": "A UUID that names the request: one that comes again with the same key and body is done once.",
        });
        add_parameter(operation, key);
    }
}

fn add_parameter(operation: &mut Value, parameter: Value) {
    match operation.get_mut("parameters").and_then(Value::as_array_mut) {
        Some(parameters) => parameters.push(parameter),
        None => operation["parameters"] = json!([parameter]),
    }
}

/// Whether a route addresses a single modifiable object, which has an `ETag`.
fn is_tagged(path: &str) -> bool {
    let parts: Vec<&str> = path.trim_start_matches('/').split('/').collect();
    let has_none = ["join-tokens", "legal-bases", "operations", "uploads"];
    matches!(parts[..], ["v1", kind, one] if one.starts_with('{') && !has_none.contains(&kind))
}

/// Documents that the response carries the object's `ETag`, and that a change can be conditional on it.
fn conditions(operation: &mut Value, method: &str) {
    if ["get", "patch"].contains(&method) {
        operation["responses"]["200"]["headers"]["ETag"] = json!({
            "schema": { "type": "string" },
            "description": "What it is like now. Send it as If-Match with a change.",
        });
    }

    if ["patch", "delete"].contains(&method) {
        add_parameter(
            operation,
            json!({
                "name": "If-Match", "in": "header", "required": false, "schema": { "type": "string" },
                "description": "The ETag of what was read: if it was changed since, nothing is done, and the answer is 412.",
            }),
        );
    }
}

/// Adds the server's limits to the schemas, so that clients know them before sending.
fn limits(schemas: &mut Value) {
    for (name, schema) in schemas.as_object_mut().into_iter().flatten() {
        let Some(fields) = schema.get_mut("properties").and_then(Value::as_object_mut) else { continue };
        if name.ends_with("Create")
            && let Some(field) = fields.get_mut("name")
        {
            field["pattern"] = NAME_PATTERN.into();
            field["maxLength"] = NAME_BYTES_MAX.into();
        }

        if ["UserCreate", "PasswordSet"].contains(&name.as_str())
            && let Some(field) = fields.get_mut("password")
        {
            field["minLength"] = PASSWORD_CHARS_MIN.into();
        }
    }
}

/// The same rule as in `scp_model::Name`.
const NAME_PATTERN: &str = "^[A-Za-z0-9]([A-Za-z0-9._-]*[A-Za-z0-9])?$";

pub(crate) async fn serve(document: Arc<str>) -> Response {
    scp_api_core::response::json_text(document.to_string())
}
