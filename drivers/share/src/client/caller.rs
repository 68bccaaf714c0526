//! The thread that has sent a request.
//!
//! Its signals are read from `/proc`. FUSE's interrupts cannot replace that: the kernel sends one for a request, at the first
//! signal, and does not say whether that signal or a later one is fatal.

use std::{fs, time::Duration};

use fuser::Request;
use tokio::{
    task::spawn_blocking,
    time::{Instant, sleep},
};

const SIGNAL_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum time that an exiting process waits for its last writes, because it can no longer be interrupted by
/// signals. The writes are still sent.
const EXIT_WAIT: Duration = Duration::from_secs(30);
/// The kernel's task flags for a process that is exiting, and for one that was killed by a signal.
const PF_EXITING: u64 = 0x4;
const PF_SIGNALED: u64 = 0x400;
/// The kernel's invalid user and group id. Only the requests of an idmapped mount lack ids, and ours is not one.
const NO_ID: u32 = u32::MAX;

#[derive(Clone, Copy)]
pub struct Caller {
    pub uid: u32,
    pub gid: u32,
    thread: u32,
}

impl Caller {
    pub fn of(request: &Request) -> Self {
        Self {
            uid: request.uid().unwrap_or(NO_ID),
            gid: request.gid().unwrap_or(NO_ID),
            thread: request.pid(),
        }
    }

    /// Returns when the caller has been killed. The kernel lets it exit only once its request is answered.
    pub async fn killed(self) {
        let began = Instant::now();
        loop {
            sleep(SIGNAL_CHECK_INTERVAL).await;
            let ending = if began.elapsed() < EXIT_WAIT { PF_SIGNALED } else { PF_EXITING };
            // Checking for SIGKILL suffices, because the kernel turns every fatal signal into a SIGKILL for each thread.
            if signals(&self.read("status"), "SigPnd:") & 1 << (libc::SIGKILL - 1) != 0
                || self.has_flag(ending).await
            {
                return;
            }
        }
    }

    /// Waits until any signal is pending for the caller. It checks twice, because a signal that another
    /// thread handles is gone by the second check.
    pub async fn interrupted(self) {
        let mut earlier = 0;
        loop {
            sleep(SIGNAL_CHECK_INTERVAL).await;
            let status = self.read("status");
            let pending =
                (signals(&status, "SigPnd:") | signals(&status, "ShdPnd:")) & !signals(&status, "SigBlk:");
            if pending & earlier != 0 {
                return;
            }
            earlier = pending;
        }
    }

    async fn has_flag(self, flag: u64) -> bool {
        // This read waits while the caller is in `exec`, where it may be waiting for us to close one of its files.
        let stat = spawn_blocking(move || self.read("stat")).await.unwrap_or_default();

        // The flags are field 9. The second field, in parentheses, may contain spaces.
        let flags = stat.rsplit_once(") ").and_then(|(_, rest)| rest.split(' ').nth(6)?.parse::<u64>().ok());
        flags.is_some_and(|flags| flags & flag != 0)
    }

    fn read(self, file: &str) -> String {
        fs::read_to_string(format!("/proc/{}/{file}", self.thread)).unwrap_or_default()
    }
}

fn signals(status: &str, field: &str) -> u64 {
    status
        .lines()
        .find_map(|line| u64::from_str_radix(line.strip_prefix(field)?.trim(), 16).ok())
        .unwrap_or(0)
}
