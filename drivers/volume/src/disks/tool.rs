//! Runs the system's disk tools, with a timeout.

use std::{process::Stdio, time::Duration};

use tokio::{process::Command, time::timeout};

/// Whoever asked has given up long before.
const WITHIN: Duration = Duration::from_secs(300);
/// Where Debian has them; `scpd` may have been started with less.
const SEARCH_PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin";
/// Lines that come before the cause of a failure.
const PREAMBLES: [&str; 2] = ["WARNING", "iscsiadm: Could not login to"];

/// What a program printed; if it failed, what it said first.
pub(super) async fn run(program: &str, arguments: &[&str]) -> Result<String, String> {
    let mut command = Command::new(program);
    command.args(arguments).env("PATH", SEARCH_PATH).env("LC_ALL", "C").stdin(Stdio::null());
    // What was where some seconds ago may be another disk by now.
    command.env("BLKID_FILE", "/dev/null");
    // The warning would hide the cause of a failure.
    command.env("LVM_SUPPRESS_FD_WARNINGS", "1");
    let output = match timeout(WITHIN, command.kill_on_drop(true).output()).await {
        Ok(output) => output.map_err(|error| format!("{program}: {error}"))?,
        Err(_) => return Err(format!("{program} does not end: the disk may not answer")),
    };
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let said = [output.stderr, output.stdout].concat();
    let said = String::from_utf8_lossy(&said);
    let is_cause = |line: &&str| !line.is_empty() && !PREAMBLES.iter().any(|it| line.starts_with(it));
    let first = said.lines().map(str::trim).find(is_cause).unwrap_or("it failed");
    // Most begin with their own name.
    let first = first.strip_prefix(program).map_or(first, |rest| rest.trim_start_matches([':', ' ']));
    Err(format!("{program}: {first}"))
}

/// Fails with the command that installs a program, unless it is installed.
pub(super) fn require(program: &str, package: &str) -> Result<(), String> {
    match std::env::split_paths(SEARCH_PATH).any(|dir| dir.join(program).exists()) {
        true => Ok(()),
        false => Err(format!("{program} is not installed. Run on the server: apt-get install {package}")),
    }
}
