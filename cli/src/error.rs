//! The errors that `scpctl` prints, and its exit codes.

pub use scp_workflow::error::{Error as CliError, Exit, Result};

/// Converts an error in writing to stdout. A reader that has exited (`scpctl vm list | head -1`) is not
/// reported.
pub fn stdout_failed(error: &std::io::Error) -> CliError {
    let mut out = CliError::failed(format!("the output cannot be written: {error}"));
    out.silent = error.kind() == std::io::ErrorKind::BrokenPipe;
    out
}
