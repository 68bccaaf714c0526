//! Errors, and each service's error body. A handler returns a [`Fault`] or a `Problem`; [`super::finish`] writes the body.

use axum::{
    http::{HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
};
use scp_api_core::response::json_text;
use scp_client::{
    problem::{Code, shown},
    v1::Problem,
};
use serde_json::{Value, json};

use super::Service;

pub(super) type Result<T, E = Fault> = std::result::Result<T, E>;
pub(super) type Reply = Result<Response>;

#[derive(Debug, Clone)]
pub(super) struct Fault {
    pub(super) message: String,
    status: u16,
    /// The `/v1` problem that this fault was converted from; `None` if there was none, or if the status was overridden.
    problem: Option<Box<Problem>>,
    /// Neutron's name for the error, such as `NetworkInUse`.
    error_type: Option<String>,
    retry_after_s: Option<u64>,
}

impl Fault {
    pub(super) fn new(status: u16, message: impl Into<String>) -> Self {
        Self { message: message.into(), status, problem: None, error_type: None, retry_after_s: None }
    }

    pub(super) fn bad_request(message: impl Into<String>) -> Self {
        Self::new(400, message)
    }

    pub(super) fn unauthorized(message: impl Into<String>) -> Self {
        Self::new(401, message)
    }

    pub(super) fn forbidden(message: impl Into<String>) -> Self {
        Self::new(403, message)
    }

    pub(super) fn conflict(message: impl Into<String>) -> Self {
        Self::new(409, message)
    }

    /// Builds a "not found" error. `noun` is capitalised, as in `Security group`.
    pub(super) fn not_found(noun: &str, id: &str) -> Self {
        let capitalised = |word: &str| -> String {
            word.chars().take(1).flat_map(char::to_uppercase).chain(word.chars().skip(1)).collect()
        };
        let name: String = noun.split([' ', '_']).map(capitalised).collect();
        let is_plain = id.len() <= 64 && id.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        let id = if is_plain { id.to_owned() } else { shown(id) };
        Self::new(404, format!("{noun} {id} could not be found.")).of_type(&format!("{name}NotFound"))
    }

    /// The fault for a field or value that the platform does not implement.
    pub(super) fn unsupported(what: &str) -> Self {
        Self::bad_request(format!("{what} is not supported by this cloud."))
    }

    pub(super) fn with_status(self, status: u16) -> Self {
        Self { status, problem: None, ..self }
    }

    pub(super) fn of_type(self, error_type: &str) -> Self {
        Self { error_type: Some(error_type.to_owned()), ..self }
    }

    pub(super) fn has_status(&self, status: u16) -> bool {
        self.status == status
    }

    /// Whether a route of `/v1` failed with this code.
    pub(super) fn is(&self, code: Code) -> bool {
        self.problem.as_ref().is_some_and(|problem| problem.code == code.text())
    }

    fn status(&self, service: Service) -> StatusCode {
        let is_over_quota = self.is(Code::QuotaExceeded);
        let status = match service {
            Service::Compute | Service::LoadBalancer if is_over_quota => 403,
            Service::Image | Service::Volume | Service::Database if is_over_quota => 413,
            _ => self.status,
        };
        StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
    }

    fn body(&self, service: Service, status: StatusCode) -> Value {
        let code = status.as_u16();
        let message = &self.message;
        let title = status.canonical_reason().unwrap_or_default();
        match service {
            Service::Identity => json!({ "error": { "code": code, "message": message, "title": title } }),
            Service::Compute | Service::Volume | Service::Database => {
                json!({ (nova_name(code)): { "code": code, "message": message } })
            }
            Service::Image => {
                json!({ "code": format!("{code} {title}"), "message": message, "title": title })
            }
            Service::Network => {
                let error_type = match &self.error_type {
                    Some(error_type) => error_type.clone(),
                    None if self.is(Code::QuotaExceeded) => "OverQuota".to_owned(),
                    None => format!("HTTP{}", title.replace(' ', "")),
                };
                json!({ "NeutronError": { "type": error_type, "message": message, "detail": "" } })
            }
            Service::LoadBalancer => {
                let side = if status.is_server_error() { "Server" } else { "Client" };
                json!({ "faultcode": side, "faultstring": message, "debuginfo": null })
            }
        }
    }

    pub(super) fn rendered(&self, service: Service) -> Response {
        let status = self.status(service);
        let mut response = (status, json_text(self.body(service, status).to_string())).into_response();
        let headers = response.headers_mut();
        if status == StatusCode::UNAUTHORIZED {
            headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Keystone uri=\"/identity\""));
        }

        // Omit `Retry-After` for Trove, whose client raises a `TypeError` for this header instead of showing
        // the message.
        let is_temporary = matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE);
        if is_temporary && !matches!(service, Service::Database) {
            headers.insert(header::RETRY_AFTER, self.retry_after_s.unwrap_or(1).into());
        }

        response
    }
}

fn nova_name(status: u16) -> &'static str {
    match status {
        400 => "badRequest",
        401 => "unauthorized",
        403 => "forbidden",
        404 => "itemNotFound",
        405 => "badMethod",
        409 => "conflictingRequest",
        413 | 429 => "overLimit",
        415 => "badMediaType",
        501 => "notImplemented",
        503 => "serviceUnavailable",
        _ => "computeFault",
    }
}

impl From<Problem> for Fault {
    fn from(problem: Problem) -> Self {
        let code = Code::ALL.iter().copied().find(|code| code.text() == problem.code);
        let fields: Vec<_> =
            problem.invalid.iter().map(|invalid| format!("{}: {}", invalid.field, invalid.why)).collect();

        // Include the problem's remedy only for these statuses. Remedies for other statuses mention headers and routes of `/v1`.
        let remedy = if matches!(problem.status, 403 | 409 | 507) { problem.remedy.as_ref() } else { None };
        let message = match (code, remedy) {
            (Some(Code::Failed), _) => problem.detail.to_string(),
            (Some(Code::RouteUnknown | Code::MethodNotAllowed), _) => {
                format!("This cloud does not implement the request: {}.", problem.detail)
            }
            _ if !fields.is_empty() => format!("Invalid input for {}.", fields.join("; ")),
            (Some(Code::TokenRefused), _) => format!("Authentication failed: {}.", problem.detail),
            (_, Some(remedy)) => format!("{}: {}. {remedy}", problem.title, problem.detail),
            (_, None) => format!("{}: {}.", problem.title, problem.detail),
        };

        let status = match problem.status {
            422 => 400,
            412 => 409,
            status => status,
        };

        let retry_after_s = problem.retry_after_s;
        Self { message, status, problem: Some(Box::new(problem)), error_type: None, retry_after_s }
    }
}

/// Converts a fault so that it can be stored as an operation's error. Converting it back gives the same status and message.
impl From<Fault> for Problem {
    fn from(fault: Fault) -> Self {
        match fault.problem {
            Some(problem) => *problem,
            None => Self { status: fault.status, ..Self::new(Code::Failed, fault.message) },
        }
    }
}

impl std::fmt::Display for Fault {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.message)
    }
}

impl IntoResponse for Fault {
    fn into_response(self) -> Response {
        let mut response = StatusCode::from_u16(self.status).unwrap_or_default().into_response();
        response.extensions_mut().insert(self);
        response
    }
}
