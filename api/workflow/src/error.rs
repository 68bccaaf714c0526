//! What a person sees when something does not work: what happened, why, who can fix it, and the exact
//! next command. Never a debug dump.
//!
//! ```text
//! error: VM "web" cannot be created: the project may have 40 vCPUs, has 38 and asked for 4 more
//!   why:      quota_exceeded
//!   remedy:   ask a city administrator for a larger quota: scpctl project quota culture --vcpus 48
//!   request:  0198c3a2-…
//! ```

use std::fmt::Write as _;

use scp_client::v1::Problem;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::text::clean;

/// The exit codes of `scpctl`. The numbers are part of its interface (docs/cli.md).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Exit {
    /// The operation was tried and failed.
    Failed = 1,
    /// The command line, a file given on it, or the request is wrong.
    Usage = 2,
    /// The named object does not exist.
    NotFound = 3,
    /// Not logged in, or not allowed.
    Denied = 4,
    /// The request conflicts with the current state: a taken name, a quota, or a state that does not allow
    /// it.
    Refused = 5,
    /// No node could be reached, or the city has no quorum.
    Unavailable = 6,
    /// `--wait` did not see the end within `--timeout`; the operation goes on.
    Timeout = 7,
}

/// An error with everything needed to act on it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Error {
    pub exit: Exit,
    /// The exit code of a remote command. If set, `scpctl` exits with this code instead of its own.
    pub status: Option<u8>,
    /// What happened, in one sentence without a full stop.
    pub what: String,
    /// Further lines: causes, fields, nodes tried.
    pub why: Vec<String>,
    /// What to do next, and who can.
    pub remedy: Option<String>,
    /// The API's code for the kind of problem, or one of the client's own.
    pub code: Box<str>,
    pub request: Option<Box<str>>,
    /// The reader of our output has gone away, so nothing is printed.
    pub silent: bool,
    /// The API response from which the error was created.
    pub problem: Option<Box<Problem>>,
}

pub type Result<T> = std::result::Result<T, Error>;

impl Error {
    pub fn new(exit: Exit, code: &str, what: impl Into<String>) -> Self {
        Self {
            exit,
            status: None,
            what: what.into(),
            why: Vec::new(),
            remedy: None,
            code: code.into(),
            request: None,
            silent: false,
            problem: None,
        }
    }

    pub fn usage(what: impl Into<String>) -> Self {
        Self::new(Exit::Usage, "usage", what)
    }

    pub fn failed(what: impl Into<String>) -> Self {
        Self::new(Exit::Failed, "failed", what)
    }

    pub fn not_found(what: impl Into<String>) -> Self {
        Self::new(Exit::NotFound, "not_found", what)
    }

    /// A file could not be read or written.
    pub fn file(path: &std::path::Path, error: &std::io::Error) -> Self {
        let exit = match error.kind() {
            std::io::ErrorKind::PermissionDenied => Exit::Denied,
            std::io::ErrorKind::NotFound => Exit::NotFound,
            _ => Exit::Failed,
        };
        Self::new(exit, "file", format!("{}: {error}", path.display()))
    }

    #[must_use]
    pub fn because(mut self, why: impl Into<String>) -> Self {
        self.why.push(why.into());
        self
    }

    #[must_use]
    pub fn remedy(mut self, remedy: impl Into<String>) -> Self {
        self.remedy = Some(remedy.into());
        self
    }

    pub fn exit_code(&self) -> u8 {
        self.status.unwrap_or(self.exit as u8)
    }

    /// Renders the error for stderr. All text from elsewhere is stripped of control characters.
    pub fn render(&self) -> String {
        let mut text = format!("error: {}\n", clean(&self.what));
        let mut line = |label: &str, value: &str| {
            let _ = writeln!(text, "  {label:<9} {}", clean(value));
        };
        for (at, why) in self.why.iter().enumerate() {
            line(if at == 0 { "why:" } else { "" }, why);
        }

        if let Some(remedy) = &self.remedy {
            line("remedy:", remedy);
        }
        if let Some(request) = &self.request {
            line("request:", &format!("{request} ({})", self.code));
        }

        text
    }

    /// Renders the error as one line of JSON, for stderr with `--output json`.
    pub fn render_json(&self) -> String {
        let value = json!({
            "error": {
                "code": self.code,
                "what": self.what,
                "why": self.why,
                "remedy": self.remedy,
                "request": self.request,
                "exit": self.exit_code(),
            }
        });
        format!("{value}\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn example() -> Error {
        Error {
            exit: Exit::Refused,
            status: None,
            what: "the project may have 40 vCPUs, has 38 and asked for 4 more".into(),
            why: vec!["vm web".into(), "second line".into()],
            remedy: Some("ask a city administrator: scpctl project quota culture --vcpus 48".into()),
            code: "quota_exceeded".into(),
            request: Some("0198c3a2".into()),
            silent: false,
            problem: None,
        }
    }

    #[test]
    fn an_error_tells_what_why_remedy_and_request() {
        assert_eq!(
            example().render(),
            "error: the project may have 40 vCPUs, has 38 and asked for 4 more\n\
             \x20 why:      vm web\n\
             \x20           second line\n\
             \x20 remedy:   ask a city administrator: scpctl project quota culture --vcpus 48\n\
             \x20 request:  0198c3a2 (quota_exceeded)\n"
        );
    }

    #[test]
    fn an_error_cannot_move_the_cursor_or_set_the_title() {
        let error = Error::failed("bad \u{1b}]0;owned\u{7} name");
        assert!(!error.render().contains('\u{1b}'));
        assert!(!error.render().contains('\u{7}'));
    }

    #[test]
    fn a_program_gets_one_line_of_json() {
        let text = example().render_json();
        assert_eq!(text.lines().count(), 1);
        let value: serde_json::Value = serde_json::from_str(&text).unwrap();
        assert_eq!(value["error"]["code"], "quota_exceeded");
        assert_eq!(value["error"]["exit"], 5);
    }
}
