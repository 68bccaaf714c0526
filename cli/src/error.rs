//! The errors that `scpctl` prints, and its exit codes.

pub use scp_workflow::error::{Error as CliError, Exit, Result};

/// Why the value of an option is refused, for a parser with several kinds of cause. Clap shows it.
pub type ValueError = Box<dyn std::error::Error + Send + Sync>;

/// Converts an error in writing to stdout. A reader that has exited (`scpctl vm list | head -1`) is not
/// reported.
pub fn stdout_failed(error: &std::io::Error) -> CliError {
    let mut out = CliError::failed(format!("the output cannot be written: {error}"));
    out.silent = error.kind() == std::io::ErrorKind::BrokenPipe;
    out
}
