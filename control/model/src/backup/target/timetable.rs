//! The rule that says when a backup is due or overdue, for targets and schedules. A vault is a view of its target.

use super::{DAY_MS, EPOCH_AFTER_MONDAY_MS, HOUR_MS, MINUTE_MS, SavedStatus};
use crate::Timestamp;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timetable {
    pub every_ms: u64,
    /// One of the scheduled times, in minutes after Monday 00:00 UTC.
    pub at_minute: u16,
    /// When a run was last requested.
    pub requested_at: Timestamp,
}

impl Timetable {
    /// The most recent scheduled time.
    pub fn scheduled_turn(self, now: Timestamp) -> Timestamp {
        let offset_ms = u64::from(self.at_minute) * MINUTE_MS % self.every_ms;

        // The timetable counts from a Monday. Adding one interval keeps the subtraction from underflowing.
        let since_monday_ms = now.0 + EPOCH_AFTER_MONDAY_MS;
        let since_turn_ms = (since_monday_ms + self.every_ms - offset_ms) % self.every_ms;
        Timestamp(now.0.saturating_sub(since_turn_ms))
    }

    pub fn turn(self, now: Timestamp) -> Timestamp {
        self.scheduled_turn(now).max(self.requested_at)
    }

    /// Whether an object needs an attempt: it has had none in this turn, or a failed one may be retried. It waits for the
    /// first turn from `due_since` on.
    pub fn is_due(self, status: &SavedStatus, due_since: Timestamp, now: Timestamp) -> bool {
        status.has_missed(self.turn(now), due_since)
            || status.failure.as_ref().is_some_and(|failure| failure.may_retry(now))
    }

    /// Whether an object has had no backup for an interval and a half. The half is at least an hour, and at most a day.
    pub fn is_overdue(self, status: &SavedStatus, covered_since: Timestamp, now: Timestamp) -> bool {
        let grace_ms = (self.every_ms / 2).clamp(HOUR_MS, DAY_MS);
        now.since_ms(status.saved_at.unwrap_or(covered_since)) > self.every_ms + grace_ms
    }
}
