//! Runs the system's disk tools, and finds the cause of a failure in what they print.

use std::{io, time::Duration};

use scp_host::{
    context::Context,
    program::{self, Limit},
};
use tokio::process::Command;

/// Time limit of a disk tool, far longer than its caller waits.
const LIMIT: Limit = Limit::Deadline(Duration::from_secs(300));
/// Debian's directories for these tools; `scpd` may have been started with a shorter path.
const SEARCH_PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin";
/// Prefixes of the output lines to skip when looking for the cause of a failure.
const PREAMBLES: [&str; 2] = ["WARNING", "iscsiadm: Could not login to"];

/// Returns a program's output or, if it failed, its first message.
pub(super) async fn run(program: &str, arguments: &[&str]) -> io::Result<String> {
    let mut command = Command::new(program);
    command.args(arguments).env("PATH", SEARCH_PATH).env("LC_ALL", "C");
    // Disable blkid's cache: a device path of some seconds ago may be another disk by now.
    command.env("BLKID_FILE", "/dev/null");
    // Suppress LVM's warning about open descriptors, which would hide the cause of a failure.
    command.env("LVM_SUPPRESS_FD_WARNINGS", "1");

    let output = match program::output(command.kill_on_drop(true), LIMIT).await {
        Err(error) if error.kind() == io::ErrorKind::TimedOut => {
            return Err(io::Error::new(
                error.kind(),
                format!("{program} does not end: the disk may not answer"),
            ));
        }
        output => output.context(program)?,
    };

    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }

    let printed = [output.stderr, output.stdout].concat();
    let printed = String::from_utf8_lossy(&printed);
    let is_cause =
        |line: &&str| !line.is_empty() && !PREAMBLES.iter().any(|preamble| line.starts_with(preamble));
    let first = printed.lines().map(str::trim).find(is_cause).unwrap_or("it failed");
    // Most tools prefix their messages with their own name.
    let first = first.strip_prefix(program).map_or(first, |rest| rest.trim_start_matches([':', ' ']));
    Err(io::Error::other(format!("{program}: {first}")))
}

/// Fails if a program is not installed. The error includes the command that installs it.
pub(super) fn require(program: &str, package: &str) -> io::Result<()> {
    match std::env::split_paths(SEARCH_PATH).any(|dir| dir.join(program).exists()) {
        true => Ok(()),
        false => Err(io::Error::other(format!(
            "{program} is not installed. Run on the server: apt-get install {package}"
        ))),
    }
}
