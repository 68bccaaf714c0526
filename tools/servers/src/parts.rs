//! Finds the platform's processes on a server by role, for faults that target only one kind of process.

use std::fs;

use anyhow::{Context, Result};
use rustix::process::{Pid, Signal, kill_process};

use crate::Server;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Part {
    Scpd,
    Head,
    Gate,
    Copy,
    Proxy,
    Engine,
    Dnsmasq,
    /// A sandbox's init process. Killing it ends all processes in the sandbox.
    Sandbox,
}

impl Part {
    /// Parses the name that scenarios use for a kind of process.
    pub fn from_word(word: &str) -> Result<Self> {
        let all =
            [Self::Head, Self::Gate, Self::Copy, Self::Proxy, Self::Engine, Self::Dnsmasq, Self::Sandbox];
        let found = all.into_iter().find(|part| format!("{part:?}").eq_ignore_ascii_case(word));
        found.with_context(|| {
            format!("{word:?} is no process: head, gate, copy, proxy, engine, dnsmasq or sandbox")
        })
    }

    fn of(pid: u32) -> Option<Self> {
        let read = |file: &str| fs::read_to_string(format!("/proc/{pid}/{file}")).ok();
        let line = read("cmdline")?;
        match (read("comm")?.trim(), line.split('\0').nth(1).unwrap_or_default()) {
            ("scpd", "volume-head") => Some(Self::Head),
            ("scpd", "volume-gate") => Some(Self::Gate),
            ("scpd", "database-proxy") => Some(Self::Proxy),
            ("scpd", "volume-store") | ("qemu-storage-da", _) => Some(Self::Copy),
            ("scpd", _) => Some(Self::Scpd),
            ("postgres" | "mariadbd", _) => Some(Self::Engine),
            ("dnsmasq", _) => Some(Self::Dnsmasq),
            _ => {
                let is_first = |line: &str| line.starts_with("NSpid:") && line.ends_with("\t1");
                read("status")?.lines().any(is_first).then_some(Self::Sandbox)
            }
        }
    }
}

/// Whether a volume's head serves its local replica in-process, which shows in its having the replica's file open.
fn has_replica(pid: u32) -> bool {
    let mut files = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    files.any(|file| fs::read_link(file.path()).is_ok_and(|path| path.ends_with("disk.raw")))
}

impl Server {
    /// Lists the server's processes of this kind.
    pub fn pids_of(&self, part: Part) -> Result<Vec<u32>> {
        let is_part = |pid: &u32| match Part::of(*pid) {
            Some(Part::Head) if part == Part::Copy => has_replica(*pid),
            found => found == Some(part),
        };
        Ok(self.pids()?.into_iter().filter(is_part).collect())
    }

    /// Signals the server's processes of this kind, and returns their number.
    pub fn signal(&self, part: Part, signal: Signal) -> Result<usize> {
        let pids = self.pids_of(part)?.into_iter().filter_map(|pid| Pid::from_raw(pid.try_into().ok()?));
        Ok(pids.filter(|pid| kill_process(*pid, signal).is_ok()).count())
    }

    /// Sends SIGCONT to the processes of this kind, and returns their number.
    pub fn wake(&self, part: Part) -> Result<usize> {
        self.signal(part, Signal::CONT)
    }

    /// Sends SIGKILL to the processes of this kind, and returns their number.
    pub fn kill(&self, part: Part) -> Result<usize> {
        self.signal(part, Signal::KILL)
    }
}
