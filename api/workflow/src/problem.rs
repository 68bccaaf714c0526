//! Converts API problem details and connection failures to readable error messages.

use std::path::Path;

use scp_client::{
    client::ClientError,
    problem::Code,
    v1::{InvalidField, PROBLEM_JSON, Problem},
};
use scp_formats::{ErrorKind, ovf};
use scp_model::texts as terms;

use crate::error::{Error, Exit};

/// The exit code for an HTTP status.
fn exit(status: u16) -> Exit {
    match status {
        401 | 403 => Exit::Denied,
        404 | 410 => Exit::NotFound,
        409 | 412 | 423 | 429 | 507 => Exit::Refused,
        502..=504 => Exit::Unavailable,
        400..=499 => Exit::Usage,
        _ => Exit::Failed,
    }
}

pub fn from_problem(problem: Problem) -> Error {
    let exit = if problem.code == Code::Failed.text() { Exit::Failed } else { exit(problem.status) };
    let mut error = Error::new(exit, &problem.code, sentence(&problem));
    let reason = problem.reason.as_ref().map(String::from).unwrap_or_default();
    error.why.extend(reason.lines().map(String::from));
    error.why.extend(problem.invalid.iter().map(field_line));

    let of_field = || problem.invalid.iter().find_map(|invalid| invalid.remedy.as_ref().map(String::from));
    let remedy = own_remedy(&problem.code).or_else(|| problem.remedy.as_ref().map(String::from));
    error.remedy = remedy.or_else(of_field).or_else(|| default_remedy(problem.status));
    if !problem.request_id.is_empty() {
        error.request = Some(problem.request_id.as_str().into());
    }
    error.problem = Some(Box::new(problem));
    error
}

pub fn field_line(invalid: &InvalidField) -> String {
    terms::explanation(&invalid.field, &invalid.why).into()
}

/// Replaces the API's remedy for codes where it mentions headers or parameters that `scpctl` sets itself.
fn own_remedy(code: &str) -> Option<String> {
    let text = match Code::ALL.iter().find(|known| known.text() == code)? {
        Code::NoQuorum => {
            "Bring back a majority of the voters (scpctl status --stale names them). \
             A change may have happened: try again, and nothing is done twice. \
             Read-only commands still work with --stale."
        }
        Code::Timeout => "A change may have happened: try again, and nothing is done twice.",
        Code::KeyReused => "Try again.",
        Code::Unauthenticated => "Log in: scpctl login",
        _ => return None,
    };
    Some(text.to_owned())
}

/// Returns the problem's detail, or its title if it has no detail.
fn sentence(problem: &Problem) -> String {
    let text = if problem.detail.is_empty() { &problem.title } else { &problem.detail };
    String::from(text).trim_end_matches('.').to_owned()
}

fn default_remedy(status: u16) -> Option<String> {
    let text = match status {
        401 => "log in: scpctl login",
        403 => "ask an administrator of your city for the role",
        503 => "check the city's health: scpctl status --stale; it is safe to try again",
        _ => return None,
    };
    Some(text.to_owned())
}

/// Converts an error response of the local socket.
pub fn from_body(status: u16, body: &[u8]) -> Error {
    match serde_json::from_slice::<Problem>(body) {
        Ok(problem) => from_problem(problem),
        Err(_) => Error::new(exit(status), "http", format!("scpd answered {status} without {PROBLEM_JSON}"))
            .because(String::from_utf8_lossy(body).chars().take(200).collect::<String>()),
    }
}

impl From<ClientError> for Error {
    fn from(error: ClientError) -> Self {
        let code = error.code().to_owned();
        match error {
            ClientError::Problem(problem) => from_problem(*problem),
            ClientError::Unreachable { tried } => {
                let mut converted =
                    Self::new(Exit::Unavailable, &code, "no node of the city could be reached");
                converted.why = tried;
                converted.remedy(
                    "check the network and the addresses (scpctl context show), or name a node: --node ADDRESS[:PORT]",
                )
            }
            ClientError::Lost { why, request } => {
                let mut converted = Self::new(Exit::Unavailable, &code, "the response was lost").because(why);
                converted.request = request.map(|id| id.to_string().into_boxed_str());
                converted.remedy("check whether the change happened (list or show), then try again")
            }
            ClientError::BadAnswer { why } => {
                Self::new(Exit::Failed, &code, "the node's response cannot be parsed")
                    .because(why)
                    .remedy("is it a node of this platform, and of a release near this one? scpctl --version")
            }
            ClientError::Config { why } => {
                Self::new(Exit::Usage, &code, why).remedy("see what is configured: scpctl context show")
            }
            ClientError::Io { doing, source } => {
                let exit = match source.kind() {
                    std::io::ErrorKind::NotFound => Exit::NotFound,
                    std::io::ErrorKind::PermissionDenied => Exit::Denied,
                    _ => Exit::Failed,
                };
                Self::new(exit, &code, format!("{doing}: {source}"))
            }
        }
    }
}

impl From<scp_formats::Error> for Error {
    fn from(error: scp_formats::Error) -> Self {
        match error.kind {
            ErrorKind::Io | ErrorKind::DiskFull => Self::failed(error.message),
            ErrorKind::Package | ErrorKind::TooLarge | ErrorKind::Settings | ErrorKind::Detection => {
                Self::usage(error.message)
            }
        }
    }
}

impl From<ovf::Error> for Error {
    fn from(error: ovf::Error) -> Self {
        let ovf::Error { kind, what, why, remedy } = error;
        let converted = match kind {
            ovf::ErrorKind::Invalid => Self::usage(what),
            ovf::ErrorKind::Unpacking => Self::failed(what),
            ovf::ErrorKind::File(kind) => Self { what, ..Self::file(Path::new(""), &kind.into()) },
        };
        Self { why: why.into_iter().collect(), remedy, ..converted }
    }
}

/// Converts an error to the form in which an operation stores it. [`from_problem`] converts it back, with the
/// same texts and exit code.
impl From<Error> for Problem {
    fn from(error: Error) -> Self {
        // Return the original response, unless the error has been changed since its conversion.
        if let Some(original) =
            error.problem.clone().filter(|problem| from_problem(Problem::clone(problem)) == error)
        {
            return *original;
        }

        let similar = match error.exit {
            Exit::Failed => Code::Failed,
            Exit::Usage => Code::BadContent,
            Exit::NotFound => Code::NotFound,
            Exit::Denied => Code::Forbidden,
            Exit::Refused => Code::WrongState,
            Exit::Unavailable => Code::NodeUnreachable,
            Exit::Timeout => Code::Timeout,
        };

        let code = if error.exit == Exit::Failed { similar.text().into() } else { error.code.into() };
        let reason = Some(error.why.join("\n")).filter(|why| !why.is_empty()).map(Into::into);
        Self { code, reason, remedy: error.remedy.map(Into::into), ..Self::new(similar, error.what) }
    }
}

impl From<Problem> for Error {
    fn from(problem: Problem) -> Self {
        from_problem(problem)
    }
}

/// Converts a "not found" error to `None`.
pub fn found<T>(response: Result<T, ClientError>) -> Result<Option<T>, Error> {
    match response.map_err(Error::from) {
        Err(error) if error.exit == Exit::NotFound => Ok(None),
        other => other.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problem(status: u16) -> Problem {
        Problem {
            type_uri: "/errors/invalid".into(),
            title: "not valid".into(),
            status,
            detail: "The request is not valid.".into(),
            code: "invalid".into(),
            reason: None,
            remedy: None,
            request_id: "0198".into(),
            invalid: vec![InvalidField {
                field: "name".into(),
                why: "a name is needed".into(),
                ..InvalidField::default()
            }],
            messages: Vec::new(),
            retry_after_s: None,
        }
    }

    #[test]
    fn every_invalid_field_is_told() {
        let error = from_problem(problem(422));
        assert_eq!(error.exit, Exit::Usage);
        assert_eq!(error.what, "The request is not valid");
        assert_eq!(error.why, ["name: a name is needed"]);
        assert_eq!(error.request.as_deref(), Some("0198"));
    }

    #[test]
    fn the_exit_code_follows_the_status() {
        for (status, expected) in [
            (400, Exit::Usage),
            (401, Exit::Denied),
            (403, Exit::Denied),
            (404, Exit::NotFound),
            (409, Exit::Refused),
            (413, Exit::Usage),
            (422, Exit::Usage),
            (429, Exit::Refused),
            (500, Exit::Failed),
            (503, Exit::Unavailable),
        ] {
            assert_eq!(from_problem(problem(status)).exit, expected, "{status}");
        }
    }

    #[test]
    fn a_refused_token_says_how_to_log_in() {
        assert!(from_problem(problem(401)).remedy.unwrap().contains("scpctl login"));
    }

    #[test]
    fn unreachable_nodes_are_named_with_their_reasons() {
        let tried = vec!["10.0.0.1:8443: refused".to_owned(), "10.0.0.2:8443: timed out".to_owned()];
        let error = Error::from(ClientError::Unreachable { tried: tried.clone() });
        assert_eq!((error.exit, error.why), (Exit::Unavailable, tried));
    }

    #[test]
    fn an_answer_that_is_no_problem_is_still_an_error() {
        for body in [b"".as_slice(), b"<html>", b"\xff\xfe", b"{}"] {
            assert_eq!(from_body(502, body).exit, Exit::Unavailable);
        }
    }
}
