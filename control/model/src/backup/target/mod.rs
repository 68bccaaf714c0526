//! Backup targets: storage outside the city's servers that receives backups of all data.
//!
//! A target holds one repository for each project and one for the city. An *item* is what one snapshot saves: a VM, a volume or
//! share, a database, a project's settings and images, or the city's state. A *turn* is a time from which every item needs a new
//! backup: a scheduled time, or that of a request.
//!
//! restic cannot change a repository's master key. Each replacement of the recovery code therefore adds a [`KeyDirectory`] with new
//! restic repositories. The state treats all of a project's restic repositories in a target as one, with one catalog.

mod catalog;
mod commands;
mod location;
mod retention;
mod status;
mod timetable;
mod url;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub use self::{catalog::*, commands::*, location::*, retention::*, status::*, timetable::*};
use crate::{
    CityId, Country, Name, NodeId, ResourceKey, Since, Timestamp, compliance::residency::DataClass,
    message::Codes,
};

pub const MINUTE_MS: u64 = 60_000;
pub const HOUR_MS: u64 = 60 * MINUTE_MS;
pub const DAY_MS: u64 = 24 * HOUR_MS;
pub const WEEK_MS: u64 = 7 * DAY_MS;
/// Time from the preceding Monday to the Unix epoch, which was a Thursday.
const EPOCH_AFTER_MONDAY_MS: u64 = 3 * DAY_MS;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupTarget {
    pub access: TargetAccess,
    pub settings: TargetSettings,
    pub added_at: Timestamp,
    /// When a backup run was last requested manually. Like a scheduled time, it makes a backup of everything due.
    pub requested_at: Timestamp,
    /// Audit log entries up to this Raft index are not backed up to this target, because they may name a
    /// deleted project that the target excludes. It is the index of the last such deletion.
    pub audit_withheld_through: u64,
    /// The Raft index at which the recovery code was replaced. The city's state must be backed up once after
    /// it, even if the target still uses an old key, so that the new code opens this target.
    pub state_due_from: u64,
    pub locks: TargetLocks,
    /// Each node's ability to reach the target. A node without an entry has not tried yet.
    pub reach: BTreeMap<NodeId, TargetReach>,
}

/// Lock status of an S3 bucket with object lock: all objects that existed at `listed_at` are locked until
/// `until`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TargetLocks {
    pub listed_at: Timestamp,
    pub until: Timestamp,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TargetAccess {
    pub location: TargetLocation,
    /// [`TargetCredentials`] as JSON, encrypted with the city's key.
    pub credentials: String,
    /// An id that is also stored at the target's location. It distinguishes the target from an empty mount
    /// point, and from another target at the same URL.
    pub identity: String,
    pub protection: TargetProtection,
    /// The [key rotation](crate::encryption::keys) from which the passwords of the repositories at the target's top are
    /// derived. Each later rotation has a [`KeyDirectory`].
    pub rotation: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TargetProtection {
    /// The folder is on a server's own disk, so the backups are lost with that server.
    OwnDisk { device: String },
    /// An intruder who controls a server can delete the backups.
    Deletable,
    /// No user of the city can destroy a backup during the lock period.
    Locked { lock_s: u64 },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TargetSettings {
    /// The target's country. If `None` (unknown), projects with a residency policy are left out.
    pub country: Option<Country>,
    /// A project is backed up to this target only if its most sensitive data class is in this set.
    pub classes: BTreeSet<DataClass>,
    pub every_s: u64,
    /// One of the scheduled backup times, in minutes after Monday 00:00 UTC.
    pub at_minute: u16,
    pub retention: BackupRetention,
    /// While paused, the city reads the target but writes nothing to it.
    pub is_paused: bool,
    /// Whether backups to this target continue although a previous recovery code can decrypt them. Only
    /// release 0.4 sets it, and it has no effect from level 5 on.
    pub accepts_old_key: bool,
    /// The share of the stored data that the checks read back each month; `None` for all of it.
    #[serde(default, with = "Since::<5>")]
    pub read_percent: Option<u8>,
}

impl Default for TargetSettings {
    fn default() -> Self {
        Self {
            country: None,
            classes: DataClass::ALL.into(),
            every_s: DAY_MS / 1000,
            at_minute: 120,
            retention: BackupRetention { days: 30, weeks: 0, months: 0 },
            is_paused: false,
            accepts_old_key: false,
            read_percent: None,
        }
    }
}

impl TargetSettings {
    pub fn every_ms(&self) -> u64 {
        self.every_s.max(1).saturating_mul(1000)
    }
}

/// Minutes since the last Monday, 00:00 UTC.
pub fn minute_of_week(at: Timestamp) -> u16 {
    u16::try_from((at.0 + EPOCH_AFTER_MONDAY_MS) % WEEK_MS / MINUTE_MS).expect("a week has 10,080 minutes")
}

impl BackupTarget {
    /// The key rotation from which the passwords of a directory's repositories are derived.
    pub fn rotation_in(&self, directory: Option<KeyDirectory>) -> u64 {
        directory.map_or(self.access.rotation, |directory| directory.rotation)
    }

    pub fn timetable(&self) -> Timetable {
        let TargetSettings { at_minute, .. } = self.settings;
        Timetable { every_ms: self.settings.every_ms(), at_minute, requested_at: self.requested_at }
    }

    /// Whether the node reaches the target. A full or read-only target counts, because it can be restored from.
    pub fn is_reached_by(&self, node: NodeId) -> bool {
        let is_usable = |reach: &TargetReach| {
            reach
                .fault
                .as_ref()
                .is_none_or(|fault| matches!(fault.kind, TargetFaultKind::Full | TargetFaultKind::ReadOnly))
        };
        self.reach.get(&node).is_some_and(is_usable)
    }

    pub fn is_read_only_for(&self, node: NodeId) -> bool {
        let fault = self.reach.get(&node).and_then(|reach| reach.fault.as_ref());
        fault.is_some_and(|fault| fault.kind == TargetFaultKind::ReadOnly)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TargetReach {
    pub since: Timestamp,
    pub fault: Option<TargetFault>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TargetFault {
    pub kind: TargetFaultKind,
    pub why: String,
    /// The codes of `why`.
    #[serde(default, with = "Since::<5>")]
    pub codes: Codes,
}

/// Why a node cannot use a backup target. Ordered from problems of the node to problems of the target itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum TargetFaultKind {
    /// The node has not unlocked the city's encryption secret.
    NodeLocked,
    /// The node cannot reach the target. Includes a refused login, and a location that lacks the target's
    /// identity marker.
    Unreachable,
    Hung,
    Full,
    /// The node can read the target, but its writes are refused.
    ReadOnly,
}

/// The history of a city that was rebuilt from backups: its predecessor cities, and the progress of its recovery.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CityLineage {
    /// Ancestor cities, oldest first.
    pub ancestors: Vec<AncestorCity>,
    /// The target from which the lost objects have yet to be restored.
    pub recovery: Option<Name>,
    /// Number of servers that must have joined and added their disks before the lost data is restored.
    pub servers_needed: u8,
    /// The servers that have joined and added their disks.
    pub servers_ready: BTreeSet<NodeId>,
    /// Lost volumes and databases that were still empty according to the restored city state.
    pub unwritten: BTreeSet<ResourceKey>,
    /// Whether this city was rebuilt as a disaster recovery drill. The original may still be running, so this
    /// city writes no backups, sends no alerts and orders no certificates.
    pub is_rehearsal: bool,
    /// The identities of the targets that the original city had at the rebuild. This city only reads them until an
    /// administrator declares the original dead.
    #[serde(default, with = "Since::<5>")]
    pub borrowed_targets: BTreeSet<String>,
    /// The other cities that have written to each target. An ancestor counts only after the rebuild.
    #[serde(default, with = "Since::<5>")]
    pub other_lines: BTreeMap<Name, BTreeMap<CityId, OtherLine>>,
    /// When an administrator last declared all other cities dead.
    #[serde(default, with = "Since::<5>")]
    pub taken_over_at: Timestamp,
    /// The rebuild's choice for [`RecoveryChoice::latest_databases`].
    #[serde(default, with = "Since::<5>")]
    pub prefers_latest_databases: bool,
}

/// The backups that another city has made in a target of this city.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct OtherLine {
    pub last_at: Timestamp,
    /// Whether that city was declared dead, and has written nothing since.
    pub is_dead: bool,
}

/// The parameters of the recovery operation.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryChoice {
    /// Time to recover to. Defaults to the time chosen at the rebuild, or else the newest backups.
    pub to: Option<Timestamp>,
    /// Target to recover from; `None` for any target.
    pub from: Option<Name>,
    /// Whether an application's databases get their changes from after its files. Defaults to the choice at the rebuild.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub latest_databases: Option<bool>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AncestorCity {
    pub city: CityId,
    /// When the restored backup of the city's state was made.
    pub state_at: Timestamp,
    /// The backup target from which the city's state was restored; `None` if it came from a file.
    pub target: Option<Name>,
    /// The point in time that the administrator chose for the rebuild. The ancestor city's later backups are
    /// restored only on explicit request.
    pub restored_to: Option<Timestamp>,
    /// Backups that reached a target after this time, by the target's clock, may have been forged by an intruder.
    pub trusted_until: Option<Timestamp>,
    pub rebuilt_at: Timestamp,
}

impl CityLineage {
    /// Returns the time after which backups that claim to come from `city` are not trusted, judged by their
    /// arrival at the target. An ancestor's limit also applies to earlier and unknown cities, because an
    /// intruder can put any city's id into a backup.
    pub fn trusted_until(&self, city: CityId) -> Option<Timestamp> {
        let first = self.ancestors.iter().position(|ancestor| ancestor.city == city).unwrap_or(0);
        self.ancestors.iter().skip(first).filter_map(|ancestor| ancestor.trusted_until).min()
    }

    pub fn ancestor(&self, city: CityId) -> Option<&AncestorCity> {
        self.ancestors.iter().find(|ancestor| ancestor.city == city)
    }
}
