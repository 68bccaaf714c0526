//! Starts restic. The process is killed when its [`Child`] is dropped and when `scpd` dies; [`watch`] detects a stall.

mod progress;

use std::{io, process::Stdio, sync::mpsc};

use rustix::{
    io::retry_on_intr,
    process::{Pid, WaitId, WaitIdOptions, waitid},
};
use scp_model::Timestamp;
use serde::{Deserialize, Deserializer};
use tokio::process::{Child, Command};

pub use self::progress::{Stalled, watch};

/// Prefixes of environment variables that restic must not inherit, because they would override the repository
/// or its credentials.
const IGNORED_VARIABLES: [&str; 3] = ["RESTIC_", "AWS_", "SSH_"];

/// How restic competes for the server's processors and disks.
#[derive(Clone, Copy)]
pub enum Priority {
    /// A user is waiting for the result.
    Normal,
    /// Lower than that of tenants, but never idle: a busy server must still finish its backups.
    Background,
}

/// A command for [`spawn`], to which the caller adds restic's arguments. `wrapper` is empty, or a program that executes its
/// remaining arguments without forking.
pub fn command(priority: Priority, wrapper: &[&str], password: &str) -> Command {
    // restic must have no controlling terminal, because it would hand that terminal to ssh.
    let mut command = Command::from(match priority {
        Priority::Normal => scp_host::priority::tenant("setsid"),
        Priority::Background => scp_host::priority::background("setsid"),
    });
    command.args(wrapper).args(["setpriv", "--pdeathsig", "KILL", "restic"]);

    for (name, _) in std::env::vars_os() {
        if IGNORED_VARIABLES.iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            command.env_remove(name);
        }
    }

    command.env("RESTIC_PASSWORD", password).env("LC_ALL", "C").kill_on_drop(true);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// Spawns a process from a thread that outlives it, because the kernel sends the parent-death signal when the
/// parent *thread* ends.
pub fn spawn(mut command: Command) -> io::Result<Child> {
    let runtime = tokio::runtime::Handle::current();
    let (sender, started) = mpsc::sync_channel(1);
    std::thread::Builder::new().name("restic".into()).spawn(move || {
        let _runtime = runtime.enter();
        let child = command.spawn();
        // Closes this process's copy of the child's input.
        drop(command);
        let pid = child.as_ref().ok().and_then(|child| Pid::from_raw(child.id()?.try_into().ok()?));
        let _ = sender.send(child);
        if let Some(pid) = pid {
            let _ = retry_on_intr(|| waitid(WaitId::Pid(pid), WaitIdOptions::EXITED | WaitIdOptions::NOWAIT));
        }
    })?;
    started.recv().map_err(io::Error::other)?
}

/// Sets the time of the snapshot that `restic backup` creates.
pub fn set_time(command: &mut Command, at: Timestamp) -> io::Result<()> {
    let ms = i64::try_from(at.0).map_err(io::Error::other)?;
    let time = jiff::Timestamp::from_millisecond(ms).map_err(io::Error::other)?.to_string();
    command.arg("--time").arg(time.replace('T', " ").replace('Z', "")).env("TZ", "UTC");
    Ok(())
}

/// Deserializes the time of a snapshot.
pub fn timestamp<'de, D: Deserializer<'de>>(text: D) -> Result<Timestamp, D::Error> {
    let ms = time::serde::rfc3339::deserialize(text)?.unix_timestamp_nanos() / 1_000_000;
    u64::try_from(ms).map(Timestamp).map_err(serde::de::Error::custom)
}

/// The last message of `restic backup --json`.
#[derive(Deserialize)]
pub struct Summary {
    /// The new snapshot's id. restic 0.14 prints only its first eight digits.
    pub snapshot_id: String,
    pub data_added: u64,
}

impl Summary {
    pub fn find(output: &str) -> Option<Self> {
        output.lines().rev().find_map(|line| serde_json::from_str(line).ok())
    }
}
