//! Volume backups, stored in a folder on a server.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Reference, SnapshotConsistency, Time};

/// How often.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum BackupEvery {
    Hour,
    #[default]
    Day,
    Week,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BackupSchedule {
    /// Absent: all volumes of the project.
    pub volume: Option<Reference>,
    /// It also saves the other volumes of that volume's VM.
    #[serde(default)]
    pub all_disks: bool,
    pub every: BackupEvery,
    /// So many minutes after the beginning of each hour, day or week, in UTC; a week begins on Monday.
    pub at_minute: u16,
    /// The last backups of so many hours, days or weeks stay.
    pub keep: u16,
    pub folder: String,
    /// The server that makes backups at the moment.
    pub running_on: Option<Reference>,
    /// When somebody last asked for backups out of turn.
    pub asked_at: Option<Time>,
    pub volumes: Vec<VolumeBackups>,
}

/// What became of the backups of one volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct VolumeBackups {
    pub volume: Reference,
    /// The last backup has what was in the volume then; absent: there is none yet.
    pub last: Option<Time>,
    pub written_by: Option<Reference>,
    pub size_bytes: Option<u64>,
    /// What the last one takes in the folder beside those before it.
    pub added_bytes: Option<u64>,
    /// When a backup was last read back and found to be what had been saved.
    pub checked_at: Option<Time>,
    /// Why the last try failed; absent: it did not.
    pub failure: Option<String>,
    pub failed_at: Option<Time>,
    /// It failed, or is missing for longer than it should.
    pub overdue: bool,
    /// The schedule no longer saves the volume, which was deleted or detached. Its backups stay until they expire.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub retired: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct BackupScheduleCreate {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    pub name: String,
    /// Id, name or department/name; the user's only project when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// Id or name; all volumes of the project when absent, also those that it gets later.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume: Option<String>,
    /// Also save the other volumes of that volume's VM, including those that it gets later.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub all_disks: bool,
    #[serde(default)]
    pub every: BackupEvery,
    /// So many minutes after the beginning of each hour, day or week, in UTC; 2 at night when absent, on Sundays.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at_minute: Option<u16>,
    /// 7 when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep: Option<u16>,
    /// A path on one server, or on several that see the same there.
    pub folder: String,
    /// Opens the backups where there is no city any more. Needed for a folder that the city does not know yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub passphrase: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct BackupScheduleChange {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub every: Option<BackupEvery>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at_minute: Option<u16>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep: Option<u16>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct BackupScheduleRestore {
    /// The id of a backup in the schedule's folder.
    pub backup: String,
    /// The name of the new volume.
    pub name: String,
}

/// A backup that can be restored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Backup {
    pub id: String,
    /// As it was called then; it may be gone.
    pub volume: Reference,
    pub at: Time,
    pub size_bytes: u64,
    /// A VM booted from it.
    pub boots: bool,
    /// Absent: it was taken on its own, as after a power cut.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub set: Option<BackupSet>,
}

/// Backups with the same VM and the same time were taken at one instant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BackupSet {
    /// The VM's id; it may be gone.
    pub vm: String,
    pub consistency: SnapshotConsistency,
    /// The folder has a backup of every volume that the VM had.
    pub complete: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BackupList {
    /// The newest first.
    pub items: Vec<Backup>,
}
