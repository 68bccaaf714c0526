//! Runs the node's own tools, in the network namespace of the calling thread.

use std::{
    io::{ErrorKind, Write},
    process::{Command, Stdio},
};

use scp_host::program::{Limit, blocking};

use crate::NetworkError;

/// Maximum length of a tool's error output that is reported. A batch may produce an error for each line.
const COMPLAINT_BYTES_MAX: usize = 400;

/// Runs a tool to completion and returns its output.
pub(crate) fn run(program: &str, args: &[&str], input: &str) -> Result<String, NetworkError> {
    let failed = |why: String| NetworkError::Tool { program: program.into(), why };
    let mut child = Command::new(program)
        .args(args)
        // The tool's messages are parsed, so they must not be translated.
        .env("LC_ALL", "C")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(|error| match error.kind() {
            ErrorKind::NotFound => failed("is not installed".into()),
            _ => failed(error.to_string()),
        })?;

    let mut stdin = child.stdin.take().expect("stdin was asked to be a pipe");
    let done = std::thread::scope(|scope| {
        // Write the input on another thread, or a tool that complains about every line would deadlock with
        // us. Write errors are ignored, because a tool that exits early prints its reason.
        scope.spawn(move || stdin.write_all(input.as_bytes()));
        blocking::wait(child, Limit::PROGRESS)
    });

    let done = done.map_err(|error| failed(error.to_string()))?;
    if done.status.success() {
        return Ok(String::from_utf8_lossy(&done.stdout).into_owned());
    }

    let complaint = String::from_utf8_lossy(&done.stderr);
    let complaint = complaint.trim();
    let shown: String = complaint.chars().take(COMPLAINT_BYTES_MAX).collect();
    Err(failed(if shown.is_empty() { done.status.to_string() } else { shown }))
}

/// Runs a batch of `ip` or `bridge` commands. A line that fails does not stop the others.
pub(crate) fn batch(program: &str, lines: &[String]) -> Result<(), NetworkError> {
    if lines.is_empty() {
        return Ok(());
    }
    run(program, &["-force", "-batch", "-"], &(lines.join("\n") + "\n")).map(drop)
}
