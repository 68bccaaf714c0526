//! API errors (problems): the table of all error codes.
//!
//! A handler returns a [`Problem`] in the response's extensions. The middleware around all routes (`frame.rs` of the API) adds
//! the request id and writes the body. The middleware also converts axum's own errors, so every error response is
//! `application/problem+json`.

mod rejection;

pub use rejection::quota_command;

use axum_core::response::{IntoResponse, Response};
use http::{HeaderValue, StatusCode, header};

use crate::v1::{InvalidField, Problem};

macro_rules! codes {
    ($($code:ident = $text:literal, $status:literal, $title:literal;)*) => {
        /// The kinds of problems. Their texts are part of the API: clients match on them.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        pub enum Code { $($code,)* }

        impl Code {
            pub const ALL: &'static [Code] = &[$(Code::$code,)*];

            pub const fn text(self) -> &'static str {
                match self { $(Self::$code => $text,)* }
            }

            pub const fn status(self) -> u16 {
                match self { $(Self::$code => $status,)* }
            }

            pub const fn title(self) -> &'static str {
                match self { $(Self::$code => $title,)* }
            }
        }
    };
}

codes! {
    MalformedRequest = "malformed_request", 400, "The request cannot be read";
    Unauthenticated = "unauthenticated", 401, "An access token is needed";
    TokenRefused = "token_refused", 401, "The access token is not accepted";
    LoginFailed = "login_failed", 401, "The user name or the password is wrong";
    TotpRequired = "totp_required", 401, "A code from the authenticator is needed";
    TotpRefused = "totp_refused", 401, "The code is not accepted";
    FreshLoginRequired = "fresh_login_required", 403, "A recent login with a code is needed";
    SecondFactorRequired = "second_factor_required", 403, "The user must enable a second factor first";
    CrossOrigin = "cross_origin", 403, "The session cannot be used from another origin";
    Forbidden = "forbidden", 403, "Not permitted";
    ApprovalNeeded = "approval_needed", 403, "Two people must agree first";
    NoTreaty = "no_treaty", 403, "No treaty allows it";
    NotFound = "not_found", 404, "Not found";
    RouteUnknown = "route_unknown", 404, "There is no such route";
    MethodNotAllowed = "method_not_allowed", 405, "The route does not know this method";
    Ambiguous = "ambiguous", 409, "The name is not unique";
    NameTaken = "name_taken", 409, "The name is taken";
    IdTaken = "id_taken", 409, "The id is taken";
    InUse = "in_use", 409, "It is in use";
    WrongState = "wrong_state", 409, "Its state does not allow this";
    QuotaExceeded = "quota_exceeded", 409, "The quota is exceeded";
    LimitReached = "limit_reached", 409, "A limit of the platform is reached";
    Stale = "stale", 409, "The request is based on outdated state";
    NotInitialised = "not_initialised", 409, "This server belongs to no city yet";
    AlreadyInitialised = "already_initialised", 409, "The city exists already";
    JoinTokenRefused = "join_token_refused", 409, "The join token is not accepted";
    ProtocolTooFar = "protocol_too_far", 409, "The software versions are too far apart";
    LevelTooLow = "level_too_low", 409, "Not all servers are upgraded yet";
    BrakeEngaged = "brake_engaged", 409, "Too many nodes are unreachable at the same time";
    DataForbidden = "data_forbidden", 409, "The data may not be there";
    NoRoom = "no_room", 409, "No node has enough capacity";
    SecretTold = "secret_told", 409, "The secret was already shown";
    SlowBody = "slow_body", 408, "The body did not arrive in time";
    LengthRequired = "length_required", 411, "The length of the body is needed";
    Changed = "changed", 412, "It was changed since it was read";
    TooLarge = "too_large", 413, "The body is too large";
    MediaType = "media_type", 415, "The body has an unsupported media type";
    Invalid = "invalid", 422, "Some fields are not valid";
    BadContent = "bad_content", 422, "The bytes are not what they should be";
    Failed = "failed", 422, "The work was tried, and has failed";
    CityUnreachable = "city_unreachable", 424, "Another city does not answer";
    DirectoryUnavailable = "directory_unavailable", 424, "The directory cannot be used";
    KeyReused = "key_reused", 422, "The idempotency key belongs to another request";
    TooManyLogins = "too_many_logins", 429, "Too many failed logins";
    TooManyQuestions = "too_many_questions", 429, "Too many queries from another city";
    HeadersTooLarge = "headers_too_large", 431, "The request's headers are too large";
    Internal = "internal", 500, "Internal error";
    NodeUnreachable = "node_unreachable", 502, "A node cannot be reached";
    NoQuorum = "no_quorum", 503, "The city has no quorum";
    ReadOnly = "read_only", 503, "This node is read-only";
    Overloaded = "overloaded", 503, "Too many requests are in progress";
    DiskFull = "disk_full", 507, "The node's disk is full";
    Timeout = "timeout", 504, "There was no answer in time";
}

impl Problem {
    pub fn new(code: Code, detail: impl Into<String>) -> Self {
        Self {
            type_uri: format!("/errors/{}", code.text()),
            title: code.title().to_owned(),
            status: code.status(),
            detail: detail.into(),
            code: code.text().to_owned(),
            reason: None,
            remedy: None,
            request_id: String::new(),
            invalid: Vec::new(),
            messages: Vec::new(),
            retry_after_s: None,
        }
    }

    pub fn reason(mut self, reason: impl Into<String>) -> Self {
        self.reason = Some(reason.into());
        self
    }

    pub fn remedy(mut self, remedy: impl Into<String>) -> Self {
        self.remedy = Some(remedy.into());
        self
    }

    pub fn invalid(invalid: Vec<InvalidField>) -> Self {
        let fields: Vec<_> = invalid.iter().map(|field| field.field.as_str()).collect();
        let detail = format!("not valid: {}", fields.join(", "));
        Self { invalid, ..Self::new(Code::Invalid, detail) }
    }

    pub fn invalid_field(field: &str, why: impl Into<String>) -> Self {
        Self::invalid(vec![InvalidField {
            field: field.to_owned(),
            why: why.into(),
            ..InvalidField::default()
        }])
    }

    /// An object of that kind does not exist, or the caller may not know that it does.
    pub fn not_found(kind: &str, asked: &str) -> Self {
        let word = kind.replace('_', " ");
        let command = match kind {
            "city" => "status".to_owned(),
            "app_settings" | "app settings" => "app settings".to_owned(),
            "join_token" | "api_token" => "token list".to_owned(),
            kind => format!("{} list", noun(kind)),
        };
        Self::new(Code::NotFound, format!("there is no {word} {}", shown(asked)))
            .remedy(format!("See what there is: scpctl {command}"))
    }
}

/// The command line's name for a kind.
fn noun(kind: &str) -> String {
    match kind.replace(['_', ' '], "-").as_str() {
        "backup-schedule" => "backup".to_owned(),
        "load-balancer" => "lb".to_owned(),
        "treaty" => "federate".to_owned(),
        noun => noun.to_owned(),
    }
}

/// Makes untrusted text safe for a message: short, quoted, with control characters escaped.
pub fn shown(text: &str) -> String {
    const CHARACTERS_MAX: usize = 80;
    let short: String = text.chars().take(CHARACTERS_MAX).collect();
    let more = if short.len() < text.len() { "…" } else { "" };
    format!("{short:?}{more}")
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let mut response = status.into_response();
        let headers = response.headers_mut();
        match status {
            StatusCode::UNAUTHORIZED => {
                headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
            }
            StatusCode::SERVICE_UNAVAILABLE => {
                headers.insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
            }
            StatusCode::TOO_MANY_REQUESTS => {
                headers.insert(header::RETRY_AFTER, self.retry_after_s.unwrap_or(1).into());
            }
            _ => {}
        }

        response.extensions_mut().insert(self);
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_are_distinct_and_their_status_is_an_error() {
        let mut texts: Vec<_> = Code::ALL.iter().map(|code| code.text()).collect();
        texts.sort_unstable();
        texts.dedup();
        assert_eq!(texts.len(), Code::ALL.len());
        assert!(Code::ALL.iter().all(|code| (400..600).contains(&code.status())));
    }

    #[test]
    fn text_from_outside_is_short_and_printable() {
        assert_eq!(shown("a\u{7}b"), r#""a\u{7}b""#);
        assert_eq!(shown(&"x".repeat(500)).chars().count(), 83);
    }
}
