//! Runs the node's own tools, in the network namespace of the calling thread.

use std::{
    io::{ErrorKind, Write},
    process::{Command, Stdio},
};

use scp_host::program::{Limit, blocking};

use crate::NetworkError;

/// The longest complaint that is passed on: a batch may have one a line.
const COMPLAINT_BYTES_MAX: usize = 400;

/// Runs a tool to its end and gives what it wrote.
pub(crate) fn run(program: &str, args: &[&str], input: &str) -> Result<String, NetworkError> {
    let failed = |why: String| NetworkError::Tool { program: program.into(), why };
    let mut child = Command::new(program)
        .args(args)
        // Its words are read.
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
        // Beside reading: a tool that complains of every line would wait for us, and we for it. One that ends early says
        // why.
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

/// Tells `ip` or `bridge` many things at once. A line that fails does not keep the others back.
pub(crate) fn batch(program: &str, lines: &[String]) -> Result<(), NetworkError> {
    if lines.is_empty() {
        return Ok(());
    }
    run(program, &["-force", "-batch", "-"], &(lines.join("\n") + "\n")).map(drop)
}
