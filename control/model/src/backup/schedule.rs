//! Scheduled volume backups into a directory on a server.
//!
//! ```text
//!   due ─ a server with the directory starts ─▶ run ─▶ each volume: saved, or the error ─▶ done, until next due
//! ```
//! restic stores the backups, and is enough to read them if the city is lost. Servers that see the
//! same directory, as with NFS, can substitute for each other.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    Digest, Name, NodeId, ProjectId, ResourceId, Since, Timestamp, VmId, app::LastApp,
    encryption::keys::Wrapped, vm::snapshot::SnapshotConsistency,
};

const MINUTE_MS: u64 = 60_000;
/// Delay before a failed backup is retried.
pub const RETRY_MS: u64 = 30 * MINUTE_MS;
/// Maximum number of backups that a schedule may retain. Backups are not meant as a long-term archive.
pub const KEEP_MAX: u16 = 1000;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupSchedule {
    /// The volume to back up; `None` for all volumes of the project.
    pub volume: Option<ResourceId>,
    pub every: Every,
    /// Minutes after the start of each hour, day or week, in UTC. A week starts on Monday.
    pub at_minute: u16,
    /// Number of hours, days or weeks whose last backup is retained.
    pub keep: u16,
    pub folder: String,
    /// The restic repository's id. It lets a server distinguish the real backup folder from an empty folder at the same path.
    pub repository: Digest,
    /// The city's key for the restic repository; empty if `wrapped_key` is set. Users open the repository
    /// with a separate passphrase, which the city does not know.
    pub key: String,
    /// When an unscheduled backup was last requested.
    pub asked_at: Option<Timestamp>,
    /// The backup run in progress, if any. This field and `volumes` are status, which the servers write.
    pub run: Option<BackupRun>,
    pub volumes: BTreeMap<ResourceId, VolumeBackups>,
    /// Whether to also back up the other volumes of the VM that `volume` is attached to.
    #[serde(default, with = "Since::<3>")]
    pub has_all_disks: bool,
    /// `key`, wrapped with the key of the schedule's project.
    #[serde(default, with = "Since::<3>")]
    pub wrapped_key: Option<Wrapped>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Every {
    Hour,
    Day,
    Week,
}

impl Every {
    pub const fn minutes(self) -> u16 {
        match self {
            Self::Hour => 60,
            Self::Day => 24 * 60,
            Self::Week => 7 * 24 * 60,
        }
    }

    pub const fn ms(self) -> u64 {
        self.minutes() as u64 * MINUTE_MS
    }
}

/// Identifies the node that is currently making backups.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupRun {
    pub node: NodeId,
    pub since: Timestamp,
}

/// Backup status of one volume.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeBackups {
    pub last: Option<VolumeBackup>,
    /// When a backup was last read back and verified.
    pub checked_at: Option<Timestamp>,
    /// Error of the last attempt, if it failed.
    pub failure: Option<BackupFailure>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeBackup {
    /// The backup holds the volume's contents at this time.
    pub at: Timestamp,
    /// The node that wrote the backup.
    pub node: NodeId,
    pub size_bytes: u64,
    /// Space that this backup adds to the earlier backups in the folder.
    pub added_bytes: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupFailure {
    pub at: Timestamp,
    pub why: String,
}

impl BackupSchedule {
    /// The most recent time at which a backup was scheduled.
    pub fn last_turn(&self, now: Timestamp) -> Timestamp {
        // Offset of the first Monday after the Unix epoch, which was a Thursday.
        const MONDAY_MS: u64 = 4 * 24 * 60 * MINUTE_MS;
        let first = MONDAY_MS + u64::from(self.at_minute) * MINUTE_MS;
        let whole_periods = now.0.saturating_sub(first) / self.every.ms();
        let turn = first + whole_periods * self.every.ms();
        Timestamp(turn).max(self.asked_at.unwrap_or_default())
    }

    /// Whether a volume is to be saved now.
    pub fn is_due(&self, volume: ResourceId, now: Timestamp) -> bool {
        let turn = self.last_turn(now);
        let Some(known) = self.volumes.get(&volume) else { return true };
        let is_saved = known.last.is_some_and(|last| last.at >= turn);
        let may_retry = |failure: &BackupFailure| failure.at < turn || now.since_ms(failure.at) >= RETRY_MS;
        !is_saved && known.failure.as_ref().is_none_or(may_retry)
    }

    /// Whether the last backup of a volume is older than the retention period.
    pub fn has_expired(&self, volume: ResourceId, now: Timestamp) -> bool {
        let last = self.volumes.get(&volume).and_then(|known| known.last);
        last.is_none_or(|last| now.since_ms(last.at) > u64::from(self.keep) * self.every.ms())
    }

    /// Whether to warn that a backup is missing: it failed, or no node has started it for a while.
    pub fn is_overdue(&self, volume: ResourceId, covered_since: Timestamp, now: Timestamp) -> bool {
        let known = self.volumes.get(&volume);
        let last = known.and_then(|known| known.last).map(|last| last.at);
        let has_failed = known.is_some_and(|known| known.failure.is_some());
        let turn = self.last_turn(now);
        let is_missed = last.is_none_or(|last| last < turn);

        // A large volume takes long to back up, so a running backup gets two schedule periods before it is
        // overdue.
        let is_running = self.run.is_some_and(|run| now.since_ms(run.since) < 2 * self.every.ms());
        let is_late = now.since_ms(turn.max(covered_since)) > RETRY_MS;
        has_failed || (is_missed && !is_running && is_late)
    }
}

/// A backup as stored in its folder.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedVolume {
    pub id: Digest,
    pub volume: ResourceId,
    pub project: ProjectId,
    /// The volume's name at the time of the backup.
    pub name: Name,
    pub at: Timestamp,
    pub size_bytes: u64,
    /// Whether the volume was a VM's boot disk.
    pub boots: bool,
    #[serde(default, with = "Since::<3>")]
    pub set: Option<BackupSet>,
    /// The application that had used the volume last, with its access rule at the time of the backup.
    #[serde(default, with = "Since::<5>")]
    pub last_app: Option<LastApp>,
}

impl SavedVolume {
    /// Whether both backups were taken from one VM at one instant.
    pub fn fits(&self, other: &Self) -> bool {
        self.set.is_some() && (self.set, self.at) == (other.set, other.at)
    }
}

/// The VM whose volumes were backed up together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupSet {
    pub vm: VmId,
    pub consistency: SnapshotConsistency,
    /// Number of volumes that the VM had. If fewer were saved, the VM's backup is incomplete.
    pub disks: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 60 * MINUTE_MS;
    const DAY: u64 = 24 * HOUR;
    /// 2026-01-05, a Monday.
    const MONDAY: u64 = 1_767_571_200_000;
    const VOLUME: ResourceId = ResourceId::from_u128(1);

    fn schedule(every: Every, at_minute: u16) -> BackupSchedule {
        BackupSchedule {
            has_all_disks: false,
            volume: None,
            every,
            at_minute,
            keep: 7,
            folder: "/mnt/backup".into(),
            repository: Digest([0; 32]),
            key: String::new(),
            wrapped_key: None,
            asked_at: None,
            run: None,
            volumes: BTreeMap::new(),
        }
    }

    #[test]
    fn turns_are_at_the_same_time_of_each_hour_day_or_week() {
        let turn = |every, minute, now| schedule(every, minute).last_turn(Timestamp(now)).0;
        assert_eq!(turn(Every::Day, 120, MONDAY + 3 * HOUR), MONDAY + 2 * HOUR);
        assert_eq!(turn(Every::Day, 120, MONDAY + HOUR), MONDAY - DAY + 2 * HOUR);
        assert_eq!(turn(Every::Hour, 15, MONDAY + 3 * HOUR), MONDAY + 2 * HOUR + 15 * MINUTE_MS);
        assert_eq!(turn(Every::Week, 6 * 1440, MONDAY + DAY), MONDAY - DAY, "on Sundays");
    }

    #[test]
    fn a_volume_is_saved_once_a_turn_and_again_when_somebody_asks() {
        let mut plan = schedule(Every::Day, 120);
        let (turn, now) = (MONDAY + 2 * HOUR, Timestamp(MONDAY + 3 * HOUR));
        assert!(plan.is_due(VOLUME, now), "a new one at once");

        let node = NodeId(1);
        let last = VolumeBackup { at: Timestamp(turn + 1), node, size_bytes: 1, added_bytes: 1 };
        plan.volumes.insert(VOLUME, VolumeBackups { last: Some(last), ..VolumeBackups::default() });
        assert!(!plan.is_due(VOLUME, now));
        assert!(plan.is_due(VOLUME, Timestamp(turn + DAY)));
        assert!(!plan.has_expired(VOLUME, Timestamp(turn + 1 + 7 * DAY)));
        assert!(plan.has_expired(VOLUME, Timestamp(turn + 2 + 7 * DAY)));

        plan.asked_at = Some(now);
        assert!(plan.is_due(VOLUME, now));
    }

    #[test]
    fn a_backup_that_nobody_begins_is_missed_and_one_that_takes_hours_is_not() {
        let mut plan = schedule(Every::Day, 120);
        let is_overdue =
            |plan: &BackupSchedule, at| plan.is_overdue(VOLUME, Timestamp(MONDAY), Timestamp(at));
        assert!(!is_overdue(&plan, MONDAY + 2 * HOUR + RETRY_MS));
        assert!(is_overdue(&plan, MONDAY + 2 * HOUR + RETRY_MS + 1));
        plan.run = Some(BackupRun { node: NodeId(1), since: Timestamp(MONDAY + 2 * HOUR) });
        assert!(!is_overdue(&plan, MONDAY + 20 * HOUR));
    }

    #[test]
    fn after_a_failure_some_time_passes() {
        let mut plan = schedule(Every::Day, 0);
        let failure = BackupFailure { at: Timestamp(MONDAY + HOUR), why: "no room".into() };
        let known = VolumeBackups { failure: Some(failure), ..VolumeBackups::default() };
        plan.volumes.insert(VOLUME, known);
        assert!(!plan.is_due(VOLUME, Timestamp(MONDAY + HOUR + RETRY_MS - 1)));
        assert!(plan.is_due(VOLUME, Timestamp(MONDAY + HOUR + RETRY_MS)));
        assert!(plan.is_overdue(VOLUME, Timestamp(MONDAY), Timestamp(MONDAY + HOUR)));
    }
}
