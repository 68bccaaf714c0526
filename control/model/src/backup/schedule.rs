//! Scheduled volume backups into a directory on a server.
//!
//! ```text
//!   due ─ a server with the directory starts ─▶ run ─▶ each volume: saved, or the error ─▶ done, until next due
//! ```
//! restic stores the backups, and is enough to read them if the city is lost. Servers that see the
//! same directory, as with NFS, can substitute for each other.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::target::{AttemptFailure, MINUTE_MS, SavedStatus, Timetable};
use crate::{
    Digest, Name, NodeId, ProjectId, ResourceId, Since, Timestamp, VmId, app::LastApp,
    encryption::keys::Wrapped, vm::snapshot::SnapshotConsistency,
};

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

/// The results for one volume, in the layout that release 0.4 shares. See [`BackupSchedule::status`].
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
    pub fn timetable(&self) -> Timetable {
        let requested_at = self.asked_at.unwrap_or_default();
        Timetable { every_ms: self.every.ms(), at_minute: self.at_minute, requested_at }
    }

    /// Reads a volume's results. A failure after the turn's backup is one of pruning, and is left out.
    pub fn status(&self, volume: ResourceId) -> SavedStatus {
        let Some(known) = self.volumes.get(&volume) else { return SavedStatus::default() };
        let saved_at = known.last.map(|last| last.at);
        let failure = known.failure.as_ref().and_then(|BackupFailure { at, why }| {
            let turn = self.timetable().turn(*at);
            (saved_at < Some(turn)).then(|| AttemptFailure::uncounted(*at, why, turn))
        });

        let attempted_at = saved_at.max(failure.as_ref().map(|failure| failure.at));
        SavedStatus { turn: attempted_at.unwrap_or_default(), saved_at, failure, ..SavedStatus::default() }
    }

    /// Whether the last backup of a volume is older than the retention period.
    pub fn has_expired(&self, volume: ResourceId, now: Timestamp) -> bool {
        let last = self.volumes.get(&volume).and_then(|known| known.last);
        last.is_none_or(|last| now.since_ms(last.at) > u64::from(self.keep) * self.every.ms())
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

    fn is_due(plan: &BackupSchedule, at: u64) -> bool {
        plan.timetable().is_due(&plan.status(VOLUME), Timestamp(0), Timestamp(at))
    }

    #[test]
    fn turns_are_at_the_same_time_of_each_hour_day_or_week() {
        let turn = |every, minute, now| schedule(every, minute).timetable().turn(Timestamp(now)).0;
        assert_eq!(turn(Every::Day, 120, MONDAY + 3 * HOUR), MONDAY + 2 * HOUR);
        assert_eq!(turn(Every::Day, 120, MONDAY + HOUR), MONDAY - DAY + 2 * HOUR);
        assert_eq!(turn(Every::Hour, 15, MONDAY + 3 * HOUR), MONDAY + 2 * HOUR + 15 * MINUTE_MS);
        assert_eq!(turn(Every::Week, 6 * 1440, MONDAY + DAY), MONDAY - DAY, "on Sundays");
    }

    #[test]
    fn a_volume_is_saved_once_a_turn_and_again_when_somebody_asks() {
        let mut plan = schedule(Every::Day, 120);
        let (turn, now) = (MONDAY + 2 * HOUR, Timestamp(MONDAY + 3 * HOUR));
        assert!(is_due(&plan, now.0), "a new one at once");

        let node = NodeId(1);
        let last = VolumeBackup { at: Timestamp(turn + 1), node, size_bytes: 1, added_bytes: 1 };
        plan.volumes.insert(VOLUME, VolumeBackups { last: Some(last), ..VolumeBackups::default() });
        assert!(!is_due(&plan, now.0));
        assert!(is_due(&plan, turn + DAY));
        assert!(!plan.has_expired(VOLUME, Timestamp(turn + 1 + 7 * DAY)));
        assert!(plan.has_expired(VOLUME, Timestamp(turn + 2 + 7 * DAY)));

        let is_overdue = |at| plan.timetable().is_overdue(&plan.status(VOLUME), Timestamp(0), Timestamp(at));
        assert_eq!([turn + 36 * HOUR, turn + 37 * HOUR].map(is_overdue), [false, true]);

        let failure = BackupFailure { at: now, why: "cannot prune".into() };
        plan.volumes.entry(VOLUME).or_default().failure = Some(failure);
        assert!(!is_due(&plan, now.0 + 2 * HOUR), "a failed pruning repeats no backup");

        let asked_at = now.plus_ms(MINUTE_MS);
        plan.asked_at = Some(asked_at);
        assert!(is_due(&plan, asked_at.0));
    }

    #[test]
    fn a_schedule_retries_after_the_pauses_of_a_target() {
        let mut plan = schedule(Every::Day, 0);
        let mut at = MONDAY;
        for pause_minutes in [2, 4, 8, 16, 32, 60, 60] {
            let failure = BackupFailure { at: Timestamp(at), why: "no room".into() };
            plan.volumes.entry(VOLUME).or_default().failure = Some(failure);
            at += pause_minutes * MINUTE_MS;
            assert_eq!([is_due(&plan, at - 1), is_due(&plan, at)], [false, true], "{pause_minutes}");
        }
    }
}
