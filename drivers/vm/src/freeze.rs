//! Freezes a guest's file systems through qemu-guest-agent.
//!
//! A process of its own does both the freeze and the thaw, so a guest is thawed whatever becomes of `scpd`:
//!
//! ```text
//! scpd ── starts ─▶ scpd guest-freeze: marker ─▶ freeze ─▶ "frozen" ─▶ stdin ends, or 20 s pass ─▶ thaw ─▶ "thawed"
//! ```
//! The marker is a file that the process locks. If the process is killed, `scpd` finds the marker unlocked at its next
//! observation and starts `scpd guest-thaw`.

use std::time::Duration;

use tokio::{
    io::{AsyncBufReadExt, BufReader, Lines},
    process::{Child, ChildStdout},
    time::timeout,
};

/// Time that the guest has to write out its caches.
pub const FREEZE_MAX: Duration = Duration::from_secs(30);
/// Maximum time for which a guest stays frozen.
pub const FROZEN_MAX: Duration = Duration::from_secs(20);
/// Timeout for all other requests to the guest agent.
pub const AGENT_TIMEOUT: Duration = Duration::from_secs(5);
/// Lines that the process prints.
pub const FROZEN: &str = "frozen";
pub const THAWED: &str = "thawed";

/// A guest whose file systems are frozen. Dropping this thaws them.
pub struct FrozenGuest {
    process: Child,
    output: Lines<BufReader<ChildStdout>>,
}

impl FrozenGuest {
    /// Waits for the freeze by a process whose stdin and stdout are pipes. Returns `None` if the guest is not
    /// frozen.
    pub async fn of(mut process: Child) -> Option<Self> {
        let mut guest = Self { output: BufReader::new(process.stdout.take()?).lines(), process };
        let is_frozen = guest.prints(FROZEN, FREEZE_MAX + 2 * AGENT_TIMEOUT).await;
        is_frozen.then_some(guest)
    }

    /// Returns whether the file systems were frozen without interruption until now.
    pub async fn thaw(mut self) -> bool {
        self.process.stdin = None;
        self.prints(THAWED, 2 * AGENT_TIMEOUT).await
    }

    async fn prints(&mut self, expected: &str, within: Duration) -> bool {
        matches!(timeout(within, self.output.next_line()).await, Ok(Ok(Some(line))) if line == expected)
    }
}

/// Runs this program as the process that freezes or thaws a guest. Returns `None` if the arguments name
/// neither.
#[cfg(feature = "libvirt")]
pub use crate::libvirt::guest_agent::run;

#[cfg(not(feature = "libvirt"))]
pub fn run(_arguments: &[String]) -> Option<std::io::Result<()>> {
    None
}
