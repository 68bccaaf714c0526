//! Runs a long command with its output in a log, so that the steps of a scenario stay readable.

use std::{
    fs::{self, File},
    io::{Read, Seek, SeekFrom},
    path::Path,
    process::{Command, Stdio},
    time::Duration,
};

use anyhow::{Context, Result, bail};
use scp_servers::wait_until;

use crate::{guest, progress};

/// How often the newest line of the output is shown.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(30);
/// How many of its last lines a command that fails shows. That is enough for a few of the compiler's errors.
const FAILURE_LINES: usize = 100;

/// Runs a command to completion, and appends its output to `NAME.log` in the cache.
pub fn run(name: &str, command: &mut Command) -> Result<()> {
    run_with_log(name, command, &guest::cache_dir()?.join(format!("{name}.log")))
}

fn run_with_log(name: &str, command: &mut Command, path: &Path) -> Result<()> {
    let unwritable = || format!("{} cannot be written", path.display());
    fs::create_dir_all(path.parent().expect("a log is in a directory")).with_context(unwritable)?;
    let log = File::options().create(true).append(true).open(path).with_context(unwritable)?;
    let start = log.metadata()?.len();

    let child = command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn();
    let mut child = child.with_context(|| format!("{name} could not be started"))?;
    let status = loop {
        if let Some(status) = wait_until(PROGRESS_INTERVAL, || child.try_wait().transpose()) {
            break status?;
        }
        progress!("    {name}: {}", last_lines(path, start, 1)?.trim());
    };

    if !status.success() {
        let end = last_lines(path, start, FAILURE_LINES)?;
        bail!("{name} failed ({status}). Its output is in {}, and ends with:\n{end}", path.display());
    }
    Ok(())
}

/// The last `count` lines of the log after the offset `start`.
fn last_lines(path: &Path, start: u64, count: usize) -> Result<String> {
    let mut log = File::open(path).with_context(|| format!("{} cannot be read", path.display()))?;
    let mut bytes = Vec::new();
    log.seek(SeekFrom::Start(start))?;
    log.read_to_end(&mut bytes)?;

    let text = String::from_utf8_lossy(&bytes);
    let lines: Vec<&str> = text.trim_end().lines().collect();
    Ok(lines[lines.len().saturating_sub(count)..].join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_shows_only_its_own_output() {
        let log = std::env::temp_dir().join(format!("scp-logged-{}.log", std::process::id()));
        let shell = |script: &str| run_with_log("sh", Command::new("sh").args(["-c", script]), &log);

        shell("echo earlier").expect("it succeeds");
        let error = shell("echo out; echo err >&2; false").expect_err("it fails").to_string();
        let all = fs::read_to_string(&log).expect("it was written");
        fs::remove_file(&log).expect("it is ours");

        assert!(error.ends_with("ends with:\nout\nerr"), "{error}");
        assert_eq!(all, "earlier\nout\nerr\n");
    }
}
