//! Vaults: backups in a partner city. See [decision 58](../../../docs/decisions/0058-a-vault-has-no-delete.md).
//!
//! ```text
//!   home:     Vault ── due ─▶ each object: listed as an outside copy, encrypted, sent ─▶ the state ─▶ VaultRun
//!   partner:  HostedVault ─▶ one directory for each end of retention ─▶ removed whole when that has passed
//! ```

pub mod protocol;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{
    CityId, ImageId, Name, NodeId, ResourceId, Subject, Timestamp, image::ImageContent, keys::WrappedSecret,
    residency::DataClass,
};

/// The shortest interval, and so the shortest retention.
pub const EVERY_S_MIN: u64 = 10;
/// Ten years: a mistake in the retention cannot be taken back.
pub const KEEP_S_MAX: u64 = 3650 * 24 * 3600;
/// A run names this many failures, and counts the others.
pub const FAILURES_MAX: usize = 20;
/// A failed run is repeated after this, unless the interval is shorter.
const RETRY_MS: u64 = 30 * 60 * 1000;

/// What an administrator chooses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VaultSettings {
    pub every_s: u64,
    pub keep_s: u64,
    /// Only projects whose most sensitive class is one of these are sent.
    pub classes: BTreeSet<DataClass>,
}

/// This city's backups in a partner city.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vault {
    pub settings: VaultSettings,
    pub added_at: Timestamp,
    /// A backup was requested, and no run that started after the request has ended.
    pub backup_request: Option<u64>,
    pub restore_request: Option<RestoreRequest>,
    pub last_backup: Option<VaultRun>,
    pub last_restore: Option<VaultRun>,
    /// The start of the last run without a failure.
    pub complete_at: Option<Timestamp>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreRequest {
    /// The index of the request in the log.
    pub index: u64,
    /// Only backups that the partner had stored by then; none: the newest.
    pub to: Option<Timestamp>,
}

/// The result of a backup or a restore.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VaultRun {
    pub started_at: Timestamp,
    pub ended_at: Timestamp,
    /// Volumes, databases and states that were saved or restored.
    pub objects: u64,
    /// What went over the link.
    pub bytes: u64,
    pub failed: u64,
    pub failures: Vec<VaultFailure>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VaultFailure {
    /// None: the whole run.
    pub subject: Option<Subject>,
    pub why: String,
}

/// A partner city's backups in this city.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostedVault {
    /// The only city that may use it. A city that was restored has another id.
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
    /// Also requests a backup.
    Set(VaultSettings),
    /// The stored backups stay, and stay listed.
    Remove,
    BackUp,
    /// Restores every lost volume and database.
    Restore {
        to: Option<Timestamp>,
    },
    /// Accepts backups of the city that has the treaty now.
    Host {
        node: NodeId,
        quota_bytes: u64,
        keep_s_max: u64,
    },
}

/// A step of the node that runs a backup or a restore.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportVault {
    pub node: NodeId,
    pub partner: Name,
    pub report: VaultReport,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum VaultReport {
    /// Lists volumes, databases or the settings of projects before they are sent. Refused unless all of them may go.
    Sending {
        subjects: Vec<Subject>,
        until: Timestamp,
    },
    /// `request`: the one that was open when the run started.
    BackedUp {
        request: Option<u64>,
        run: VaultRun,
    },
    /// The partner has nothing whose retention ended before this.
    Removed {
        before: Timestamp,
    },
    /// A lost volume continues with an image that the node has; without one it is empty.
    VolumeRestored {
        volume: ResourceId,
        image: Option<(ImageId, ImageContent)>,
    },
    /// A lost database starts again from backup files that the node has. `secret` gives their key and their password.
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
    /// Until when a backup that starts now stays. Backups with the same end form a generation, and share their data. A
    /// generation takes new backups for half of the retention, so the partner stores at most three.
    pub fn until(&self, now: Timestamp) -> Timestamp {
        let keep_ms = self.keep_s * 1000;
        Timestamp(now.0.next_multiple_of((self.keep_s / 2).max(1) * 1000) + keep_ms)
    }
}

impl Vault {
    pub fn is_backup_due(&self, now: Timestamp) -> bool {
        let every_ms = self.settings.every_s * 1000;
        let is_due = |last: &VaultRun| {
            now.since_ms(last.started_at) >= every_ms
                || last.failed > 0 && now.since_ms(last.ended_at) >= RETRY_MS
        };
        self.backup_request.is_some() || self.last_backup.as_ref().is_none_or(is_due)
    }

    /// Whether a whole backup is missing. The one that is due may take a full interval, or an hour.
    pub fn is_overdue(&self, now: Timestamp) -> bool {
        let every_ms = self.settings.every_s * 1000;
        now.since_ms(self.complete_at.unwrap_or(self.added_at)) > every_ms + every_ms.max(2 * RETRY_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = 24 * 3600 * 1000;

    #[test]
    fn a_backup_stays_for_its_retention_and_at_most_half_as_long_again() {
        let settings = VaultSettings { every_s: 3600, keep_s: 30 * 24 * 3600, classes: BTreeSet::new() };
        let mut stored = BTreeSet::new();
        for now in (1..400).map(|day| Timestamp(day * DAY_MS + 7)) {
            let until = settings.until(now);
            assert!((30 * DAY_MS..=45 * DAY_MS).contains(&until.since_ms(now)));
            stored.insert(until);
            stored.retain(|until| *until > now);
            assert!(stored.len() <= 3);
        }
    }
}
