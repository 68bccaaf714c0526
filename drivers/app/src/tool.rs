//! Runs the node's programs, and adds context to errors.

use std::{fmt::Display, io, process::Stdio};

use tokio::process::Command;

/// Returns the standard output. An error has the program's own message.
pub(crate) async fn run(command: &mut Command) -> io::Result<String> {
    let program = command.as_std().get_program().to_string_lossy().into_owned();
    let output = command.stdin(Stdio::null()).kill_on_drop(true).output().await;
    let output = output.context(format_args!("cannot run {program}"))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let message = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(format!("{program} failed ({}): {}", output.status, message.trim())))
}

pub(crate) trait Context<T> {
    /// Puts a text before the error's, and keeps its kind.
    fn context(self, text: impl Display) -> io::Result<T>;
}

impl<T, E: Into<io::Error>> Context<T> for Result<T, E> {
    fn context(self, text: impl Display) -> io::Result<T> {
        self.map_err(Into::into).map_err(|error| io::Error::new(error.kind(), format!("{text}: {error}")))
    }
}

/// For removals: a file that does not exist is no error.
pub(crate) fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}
