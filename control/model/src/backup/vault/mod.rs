//! Vaults: backups in a partner city. See [decision 58](../../../../../docs/decisions/0058-a-vault-has-no-delete.md).
//!
//! ```text
//!   home:     Vault ─▶ the backup target partner:CITY, which is added if it is missing, and has the backups' status
//!   partner:  HostedVault ─▶ that target's repositories, and the generations that release 0.3 sends
//! ```

pub mod protocol;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{
    CityId, ImageId, Name, NodeId, ResourceId, Subject, Timestamp,
    backup::target::{AttemptFailure, BackupRetention, DAY_MS, TargetSettings},
    compliance::residency::DataClass,
    encryption::keys::WrappedSecret,
    image::ImageContent,
};

/// Minimum backup interval, and therefore also the minimum retention.
pub const EVERY_S_MIN: u64 = 10;
/// Maximum retention, ten years, because a mistake in the retention cannot be undone.
pub const KEEP_S_MAX: u64 = 3650 * 24 * 3600;
/// Maximum number of failures that a run lists individually. Further failures are only counted.
pub const FAILURES_MAX: usize = 20;

/// The vault settings that an administrator chooses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VaultSettings {
    pub every_s: u64,
    pub keep_s: u64,
    /// A project is backed up to the partner only if its most sensitive data class is one of these.
    pub classes: BTreeSet<DataClass>,
}

/// This city's backups in a partner city.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vault {
    pub settings: VaultSettings,
    pub added_at: Timestamp,
    /// The Raft index of the last request for a backup. This field, `last_backup` and `complete_at` count only while the vault
    /// has no target.
    pub backup_request: Option<u64>,
    pub restore_request: Option<RestoreRequest>,
    pub last_backup: Option<VaultRun>,
    pub last_restore: Option<VaultRun>,
    /// The start of the last run without a failure.
    pub complete_at: Option<Timestamp>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreRequest {
    /// The Raft index of the restore request.
    pub index: u64,
    /// Use only backups that the partner had stored by this time; `None` for the newest.
    pub to: Option<Timestamp>,
}

/// The result of a restore of release 0.3's backups, or of a failed attempt to add the target. Earlier releases also report their backups so.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VaultRun {
    pub started_at: Timestamp,
    pub ended_at: Timestamp,
    /// Number of objects that were saved or restored: volumes, databases and the city's state.
    pub objects: u64,
    /// Bytes transferred between the two cities.
    pub bytes: u64,
    pub failed: u64,
    pub failures: Vec<VaultFailure>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VaultFailure {
    /// The object that failed; `None` if the entire run failed.
    pub subject: Option<Subject>,
    pub why: String,
}

/// A partner city's backups in this city.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostedVault {
    /// The only city that may use the vault. A city that was restored has another id.
    pub city: CityId,
    pub node: NodeId,
    pub quota_bytes: u64,
    pub keep_s_max: u64,
}

/// An administrator's command about a vault.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeVault {
    /// The other city, by the name of its treaty.
    pub city: Name,
    pub change: VaultChange,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum VaultChange {
    /// Changes the settings, and also requests a backup.
    Set(VaultSettings),
    /// Removes the vault. Its backups stay in the partner city, and stay listed as outside copies.
    Remove,
    BackUp,
    /// Restores every lost volume and database.
    Restore {
        to: Option<Timestamp>,
    },
    /// Hosts a vault on `node`, for the backups of the city with which the named treaty is currently signed.
    Host {
        node: NodeId,
        quota_bytes: u64,
        keep_s_max: u64,
    },
}

/// Parameters of the operation that restores a volume from a vault.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VaultVolume {
    pub partner: Name,
    pub record: protocol::Record,
    pub size_bytes: u64,
    /// Size excluding holes.
    pub data_bytes: u64,
}

/// A progress report from the node that runs a vault backup or restore. Only release 0.3 reports `Sending` and `VolumeRestored`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportVault {
    pub node: NodeId,
    pub partner: Name,
    pub report: VaultReport,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum VaultReport {
    /// Records volumes, databases or projects' settings as outside copies before they are sent to the
    /// partner. Refused unless all of them may be sent there.
    Sending {
        subjects: Vec<Subject>,
        until: Timestamp,
    },
    /// The target could not be added, or release 0.4 has ended a backup. `request` is the request that was open when the run started.
    BackedUp {
        request: Option<u64>,
        run: VaultRun,
    },
    /// The partner has removed all backups whose retention ended before this time.
    Removed {
        before: Timestamp,
    },
    /// A lost volume is restored from `image`, which the reporting node has. Without an image, the volume restarts empty.
    VolumeRestored {
        volume: ResourceId,
        image: Option<(ImageId, ImageContent)>,
    },
    /// A lost database is restored from backup files that the reporting node has. `secret` provides the
    /// encryption key and the password for those backups.
    DatabaseRestored {
        database: ResourceId,
        secret: WrappedSecret,
    },
    Restored {
        request: u64,
        run: VaultRun,
    },
}

impl VaultSettings {
    pub fn of_target(target: &TargetSettings) -> Self {
        let keep_s = (target.retention.span_ms() / 1000).min(KEEP_S_MAX);
        Self { every_s: target.every_s, keep_s, classes: target.classes.clone() }
    }

    /// Returns the backup target settings `base` with these vault settings applied, clamped to a target's limits.
    pub fn applied_to(&self, base: &TargetSettings) -> TargetSettings {
        let days = u16::try_from(self.keep_s.div_ceil(DAY_MS / 1000)).unwrap_or(u16::MAX);
        let is_unchanged = self.keep_s == Self::of_target(base).keep_s;
        TargetSettings {
            classes: self.classes.clone(),
            every_s: self.every_s.clamp(60, 31 * DAY_MS / 1000),
            retention: if is_unchanged {
                base.retention
            } else {
                BackupRetention { days, weeks: 0, months: 0 }
            },
            ..base.clone()
        }
    }
}

impl Vault {
    /// Whether to try adding the missing target now. Only a failure delays that, unless a request has followed it.
    pub fn may_add_target(&self, now: Timestamp) -> bool {
        let began_at = self.complete_at.unwrap_or(self.added_at);
        let may_retry = |run: &VaultRun| AttemptFailure::uncounted(run.ended_at, "", began_at).may_retry(now);
        self.backup_request.is_some()
            || self.last_backup.as_ref().is_none_or(|run| run.failed == 0 || may_retry(run))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_vault_without_a_target_is_due_unless_a_failure_awaits_its_retry() {
        let now = Timestamp(1000 * DAY_MS);
        let is_due = |failed, backup_request, after_ms| {
            let vault = Vault {
                settings: VaultSettings::of_target(&TargetSettings::default()),
                added_at: now,
                backup_request,
                restore_request: None,
                last_backup: Some(VaultRun { ended_at: now, failed, ..VaultRun::default() }),
                last_restore: None,
                complete_at: None,
            };
            vault.may_add_target(now.plus_ms(after_ms))
        };

        assert!(is_due(0, None, 0), "after a backup of release 0.3");
        assert!(!is_due(1, None, 119_999));
        assert!(is_due(1, None, 120_000));
        assert!(is_due(1, Some(7), 0), "on request");
    }

    #[test]
    fn a_target_keeps_backups_at_least_as_long_as_its_vault() {
        let retention = BackupRetention { days: 14, weeks: 8, months: 12 };
        let base = TargetSettings { retention, ..TargetSettings::default() };
        assert_eq!(VaultSettings::of_target(&base).applied_to(&base), base);
        for (keep_s, days) in [(10, 1), (86_401, 2), (KEEP_S_MAX, 3650)] {
            let target = VaultSettings { every_s: 10, keep_s, classes: BTreeSet::new() }.applied_to(&base);
            assert_eq!((target.every_s, target.retention.span_ms()), (60, days * DAY_MS));
        }
    }
}
