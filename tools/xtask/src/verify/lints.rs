//! Runs clippy on all targets. The tests mostly wait for their servers, so clippy can use the idle CPU time.

use std::{
    io::Write,
    process::{Command, Output, Stdio},
    sync::{Mutex, PoisonError},
    thread::JoinHandle,
};

use anyhow::{Context, Result, ensure};
use scp_acceptance::cargo::{self, cargo};

/// Script that runs a command at the lowest priority. It also lowers the priority of the command's session,
/// because the kernel may schedule by session (autogroup).
const WHEN_IDLE: &str =
    r#"{ echo 19 >/proc/self/autogroup; } 2>/dev/null; exec setpriv --pdeathsig TERM chrt --idle 0 "$@""#;

static STARTED: Mutex<Option<JoinHandle<std::io::Result<Output>>>> = Mutex::new(None);

fn clippy() -> Command {
    cargo(&["clippy", "--quiet", "--locked", "--workspace", "--all-targets", "--", "--deny", "warnings"])
}

/// Starts clippy in the background, at the lowest priority. Other cargo commands wait until it has ended.
pub fn start_when_idle() {
    let (clippy, mut command) = (clippy(), Command::new("setsid"));
    command.args(["--wait", "sh", "-c", WHEN_IDLE, "sh"]).arg(clippy.get_program()).args(clippy.get_args());
    command.current_dir(cargo::root()).stdin(Stdio::null());

    for (name, _) in clippy.get_envs() {
        command.env_remove(name);
    }
    *STARTED.lock().unwrap_or_else(PoisonError::into_inner) =
        Some(std::thread::spawn(move || command.output()));
}

/// Waits for the background run of clippy, or runs it now.
pub fn check() -> Result<()> {
    let Some(started) = STARTED.lock().unwrap_or_else(PoisonError::into_inner).take() else {
        return cargo::run(&mut clippy()).context("some lints are fixed by `cargo xtask fix`");
    };

    let output = started.join().expect("it only waits").context("clippy cannot be started")?;
    std::io::stderr().write_all(&output.stderr)?;
    ensure!(
        output.status.success(),
        "clippy failed ({}); some lints are fixed by `cargo xtask fix`",
        output.status
    );

    Ok(())
}
