//! Decides how often a member is polled, and how thoroughly. A new desired state and the engine's exit end a
//! pause immediately, so failovers do not depend on the poll interval.

use std::{path::Path, time::Duration};

use rustix::process::{PidfdFlags, pidfd_open};
use scp_host::process;
use scp_model::{database::Position, fact::MemberRun, op::Role};
use tokio::{net::unix::pipe::Receiver, time::Instant};

/// Poll interval while a start or a failover is in progress.
pub(super) const HURRIED: Duration = Duration::from_millis(20);
/// Poll interval once a start or failover has taken longer than [`HURRIED_FOR`]: faster polls would only slow
/// the server down further.
const WAITING: Duration = Duration::from_millis(100);
const HURRIED_FOR: Duration = Duration::from_secs(10);
const BUSY: Duration = Duration::from_millis(250);
/// Poll interval while the log does not grow.
const IDLE: Duration = Duration::from_secs(2);
/// A member is steady when its configuration has not changed, and nothing has been wrong, for this long.
const STEADY_AFTER: Duration = Duration::from_secs(5);
/// How often a steady member's disk, sandbox, settings and program are checked.
const INSPECTION_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct Pace {
    disturbed_at: Instant,
    starting_since: Option<Instant>,
    inspected_at: Instant,
    position: Position,
    has_log_grown: bool,
}

impl Pace {
    pub(super) fn new() -> Self {
        let now = Instant::now();
        let position = Position::default();
        Self { disturbed_at: now, starting_since: None, inspected_at: now, position, has_log_grown: true }
    }

    pub(super) fn disturb(&mut self) {
        self.disturbed_at = Instant::now();
    }

    pub(super) fn observe(&mut self, position: Position) {
        self.has_log_grown = std::mem::replace(&mut self.position, position) != position;
    }

    pub(super) fn is_steady(&self) -> bool {
        self.disturbed_at.elapsed() >= STEADY_AFTER
    }

    /// Whether the slower checks are due in this iteration, in addition to the engine poll. If so, the caller
    /// must run them.
    pub(super) fn begin_inspection(&mut self) -> bool {
        let is_due = !self.is_steady() || self.inspected_at.elapsed() >= INSPECTION_INTERVAL;
        if is_due {
            self.inspected_at = Instant::now();
        }
        is_due
    }

    pub(super) fn pause_after(&mut self, run: &MemberRun, role: &Role) -> Duration {
        let starting_since = self.starting_since.take();
        let pause = match (run, role) {
            (MemberRun::Serving { .. }, _)
            | (MemberRun::Following(_), Role::Replica { is_needed: true, .. }) => {
                return if self.is_steady() && !self.has_log_grown { IDLE } else { BUSY };
            }
            (MemberRun::Following(_) | MemberRun::Halted(_), _) => BUSY,
            (MemberRun::Failing(_), _) => super::PAUSE,
            (MemberRun::Starting, _) => {
                let since = self.starting_since.insert(starting_since.unwrap_or_else(Instant::now));
                if since.elapsed() < HURRIED_FOR { HURRIED } else { WAITING }
            }
        };

        self.disturb();
        pause
    }
}

/// Notices the exit of an engine without polling: its pidfd becomes readable, as a pipe does.
#[derive(Default)]
pub(super) struct ExitWatch(Option<Receiver>);

impl ExitWatch {
    /// Waits for the engine's exit. Returns once for each process that the pid file names.
    pub(super) async fn exited(&mut self, pid: &Path) {
        if self.0.is_none() {
            let process = process::find(pid).and_then(|pid| pidfd_open(pid, PidfdFlags::empty()).ok());
            self.0 = process.and_then(|process| Receiver::from_owned_fd_unchecked(process).ok());
        }

        match &self.0 {
            Some(process) => drop(process.readable().await),
            None => std::future::pending().await,
        }
        self.0 = None;
    }
}

#[cfg(test)]
mod tests {
    use scp_model::NodeId;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_steady_member_whose_log_stands_still_is_polled_seldom() {
        let (mut pace, position) = (Pace::new(), Position::default());
        let (run, role) = (MemberRun::Following(position), Role::Replica { of: NodeId(1), is_needed: true });
        pace.observe(position);
        assert_eq!(pace.pause_after(&run, &role), BUSY);

        tokio::time::advance(STEADY_AFTER).await;
        assert_eq!(pace.pause_after(&run, &role), IDLE);
        assert!(pace.begin_inspection() && !pace.begin_inspection());

        pace.observe(Position { offset: 1, ..position });
        assert_eq!(pace.pause_after(&run, &role), BUSY);
        assert_eq!(pace.pause_after(&MemberRun::Starting, &role), HURRIED);
        assert!(pace.begin_inspection());
    }
}
