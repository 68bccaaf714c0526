//! The rules by which a member verifies, by a sequence number, that its disk has not reverted to older data. They do no I/O, so
//! that the simulator runs them too. `member::sequence` describes the protocol, and reads and writes the numbers.

use std::{io, time::Duration};

use scp_model::{
    NodeId,
    database::Position,
    op::{EnsureMember, Role},
};
use tokio::time::Instant;

const RAISE_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which a member reports its sequence number to the replicated state. It is long, as each report
/// is a Raft entry and stays in the audit log.
const REPORT_INTERVAL: Duration = Duration::from_secs(300);
/// How long a member waits for all other live members to return its last sequence number. After that, one response suffices.
const ALL_ANSWER_WITHIN: Duration = Duration::from_secs(10);

/// What one `scpd` process knows about a member's sequence number.
#[derive(Default)]
pub struct Proof {
    /// The highest sequence number that is known to have been on the disk.
    durable: u64,
    /// When the sequence number was last raised, and the member's log position then.
    raised: Option<(Instant, Position)>,
    /// The sequence number reported to the replicated state.
    reported: u64,
    /// When the next report is due. `None` means as soon as the number is raised.
    report_due: Option<Instant>,
}

impl Proof {
    pub fn durable(&self) -> u64 {
        self.durable
    }

    pub fn reported(&self) -> u64 {
        self.reported
    }

    /// Processes the sequence numbers that the other members have stored for this member; `None` means that a member
    /// did not respond. Returns whether enough members have responded. If not, the caller queries again.
    pub fn recall(
        &mut self,
        answers: &[(NodeId, Option<u64>)],
        is_up: impl Fn(NodeId) -> bool,
        waited: Duration,
    ) -> io::Result<bool> {
        let highest = answers.iter().filter_map(|(_, number)| *number).max();
        if !scp_mutant::on("witnesses-ignored") {
            self.record(highest.unwrap_or_default());
        }

        let is_late = waited > ALL_ANSWER_WITHIN;
        let is_complete = answers.iter().all(|(node, number)| number.is_some() || !is_up(*node));
        if is_complete || is_late && highest.is_some() || scp_mutant::on("witnesses-not-awaited") {
            return Ok(true);
        }
        if is_late {
            return Err(io::Error::other("it reaches no other member to verify that its data is current"));
        }
        Ok(false)
    }

    /// Whether the disk has a lower sequence number than it once had.
    pub fn is_stale(&mut self, on_disk: u64, in_state: u64) -> bool {
        self.record(in_state);
        let is_stale = on_disk < self.durable && !scp_mutant::on("older-member-trusted");
        if is_stale {
            // Report the highest known number to the replicated state, so that the data is still recognised
            // as stale after a restart, even if the members that know the number do not respond.
            self.reported = self.durable;
        }
        is_stale
    }

    /// Call after the data was replaced. The next sequence number is then raised and reported without delay.
    pub fn reset(&mut self) {
        self.raised = None;
        self.report_due = None;
    }

    /// Whether to raise the sequence number now, because the member's log has grown. If so, the caller must
    /// raise it.
    pub fn begin_raise(&mut self, position: Position) -> bool {
        let has_grown = |before| before != position && !scp_mutant::on("sequence-raised-once");
        let is_due =
            self.raised.is_none_or(|(at, before)| has_grown(before) && at.elapsed() >= RAISE_INTERVAL);
        if is_due {
            self.raised = Some((Instant::now(), position));
        }
        is_due
    }

    /// Records that this sequence number has been on the disk.
    pub fn record(&mut self, number: u64) {
        self.durable = self.durable.max(number);
    }

    /// Updates the sequence number that is reported to the state, if that is due. Called after each raise.
    pub fn update_report(&mut self) {
        if self.report_due.is_none_or(|due| due <= Instant::now()) {
            self.reported = self.durable;
            self.report_due = Some(Instant::now() + REPORT_INTERVAL);
        }
    }
}

/// Returns the next sequence number. It is based on the clock, so that it also exceeds the numbers stored by
/// members that did not respond.
pub fn next_number(on_disk: u64, durable: u64, now_ms: u64) -> u64 {
    now_ms.max(on_disk.max(durable).saturating_add(1))
}

/// Whether a primary without data may create an empty database: only if no member has ever had data.
pub fn may_create(order: &EnsureMember) -> bool {
    matches!(order.role, Role::Primary { is_new: true, .. }) && order.sequence == 0
        || scp_mutant::on("lost-member-starts-empty")
}
