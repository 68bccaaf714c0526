//! Volume backups, stored in a folder on a server.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::v1::{Reference, SnapshotConsistency, Time};

/// The interval between backups.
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
    /// The volume to back up; absent for all volumes of the project.
    pub volume: Option<Reference>,
    /// Whether the schedule also saves the other volumes of that volume's VM.
    #[serde(default)]
    pub all_disks: bool,
    pub every: BackupEvery,
    /// Minutes after the start of each hour, day or week, in UTC; a week starts on Monday.
    pub at_minute: u16,
    /// Number of hours, days or weeks whose last backup is retained.
    pub keep: u16,
    pub folder: String,
    /// The server that is currently making backups.
    pub running_on: Option<Reference>,
    /// When an unscheduled backup was last requested.
    pub asked_at: Option<Time>,
    pub volumes: Vec<VolumeBackups>,
}

/// Backup status of one volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct VolumeBackups {
    pub volume: Reference,
    /// The time of the volume's contents in the last backup; absent if there is none yet.
    pub last: Option<Time>,
    pub written_by: Option<Reference>,
    pub size_bytes: Option<u64>,
    /// Space that the last backup adds to the earlier ones in the folder.
    pub added_bytes: Option<u64>,
    /// When a backup was last read back and verified.
    pub checked_at: Option<Time>,
    /// Why the last attempt failed; absent if it succeeded.
    pub failure: Option<String>,
    pub failed_at: Option<Time>,
    /// Whether the backup failed, or has been missing for too long.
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
    /// Minutes after the start of each hour, day or week, in UTC. When absent: 2 a.m., on Sundays for weekly
    /// backups.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at_minute: Option<u16>,
    /// Number of backups to retain; 7 when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep: Option<u16>,
    /// A path on one server, or on several that see the same folder there.
    pub folder: String,
    /// Opens the backups if the city no longer exists. Required for a folder that the city does not know yet.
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
    /// The volume, under its name at the time of the backup. It may no longer exist.
    pub volume: Reference,
    pub at: Time,
    pub size_bytes: u64,
    /// A VM booted from the volume.
    pub boots: bool,
    /// If absent, the backup was taken on its own, and is as after a power cut.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub set: Option<BackupSet>,
}

/// Backups with the same VM and the same time were taken at one instant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BackupSet {
    /// The VM's id. The VM may no longer exist.
    pub vm: String,
    pub consistency: SnapshotConsistency,
    /// The folder has a backup of every volume that the VM had.
    pub complete: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BackupList {
    /// Backups, newest first.
    pub items: Vec<Backup>,
}
