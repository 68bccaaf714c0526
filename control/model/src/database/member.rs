//! A database's member as the state records it, and the health that it reports.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Position, upgrade::UpgradeReport};
use crate::{Digest, Epoch, Name, Since, Timestamp};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The epoch of the member's placement.
    pub epoch: Epoch,
    /// The member is a synchronous replica: it can receive a transaction before the commit is acknowledged.
    /// Never set for the primary.
    pub is_confirmed: bool,
    /// The member will be removed as soon as the other members have all of the data.
    pub is_leaving: bool,
    /// The member's log position, while a primary is being chosen.
    pub position: Option<Position>,
    pub phase: MemberPhase,
    pub since: Timestamp,
    /// Human-readable description of what blocks the member.
    pub message: Option<String>,
    /// The highest value that the member has reported of a counter stored with its data. A lower value later
    /// shows that the data was replaced with an outdated copy, which is not trusted.
    #[serde(default, with = "Since::<3>")]
    pub sequence: u64,
    #[serde(default, with = "Since::<3>")]
    pub health: MemberHealth,
    /// When the member's count of out-of-memory kills last rose.
    #[serde(default, with = "Since::<3>")]
    pub oom_killed_at: Option<Timestamp>,
    /// The member was placed when its database was already encrypted, or has since reported an encrypted
    /// disk.
    #[serde(default, with = "Since::<3>")]
    pub is_encrypted: bool,
    /// The member's disk on its node; `None` for the system disk.
    #[serde(default, with = "Since::<3>")]
    pub disk: Option<crate::DiskId>,
}

impl Member {
    /// Creates a member that is starting, and is not yet a synchronous replica.
    pub fn new(epoch: Epoch, since: Timestamp) -> Self {
        Self {
            epoch,
            is_confirmed: false,
            is_leaving: false,
            position: None,
            phase: MemberPhase::Starting,
            since,
            message: None,
            sequence: 0,
            health: MemberHealth::default(),
            oom_killed_at: None,
            is_encrypted: false,
            disk: None,
        }
    }
}

/// What a member measures every few seconds. The values of a healthy member are constant, so they cause no reports.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberHealth {
    /// How far a replica is behind its primary.
    pub lag_s: u64,
    /// Number of client commits at the primary that have waited more than a second for a replica.
    pub waiting_commits: u64,
    /// Processes that the kernel has killed for lack of memory since the member was created.
    pub oom_kills: u64,
    /// The error if a health probe's test write does not commit at the primary.
    pub write_error: Option<String>,
    /// The generation of the database's spec whose settings the member has applied, except for those that need an engine restart.
    pub configured: u64,
    /// Some changed settings take effect only when the engine restarts.
    pub needs_restart: bool,
    /// Whether the member's disk is encrypted; also false while that is unknown.
    pub is_encrypted: bool,
    /// Whether the engine needs a restart, usually for an updated package. Only replicas are restarted, so on
    /// a primary this requests a switchover.
    #[serde(default, with = "Since::<4>")]
    pub is_outdated: bool,
    /// The revision of the root file system in which the engine runs; `None` if it runs on the node's installed packages.
    #[serde(default, with = "Since::<4>")]
    pub root: Option<Digest>,
    #[serde(default, with = "Since::<4>")]
    pub upgrade: Option<UpgradeReport>,
    /// A root file system revision that the member refused to update to, because it lacks the engine or one
    /// of the database's extensions.
    #[serde(default, with = "Since::<4>")]
    pub refused_root: Option<Digest>,
    /// Whether the member started from files that were not shut down cleanly. The cause may be a power cut,
    /// but also a restored disk snapshot, so its log may lack commits that it had acknowledged.
    #[serde(default, with = "Since::<4>")]
    pub is_unverified: bool,
    /// Whether the primary has unlogged tables that are not converted yet. No switchover starts meanwhile.
    #[serde(default, with = "Since::<5>")]
    pub has_unlogged_tables: bool,
    /// What the primary found when it last applied the database's spec.
    #[serde(default, with = "Since::<5>")]
    pub row_security: RowSecurity,
    /// The logical databases of a primary that its users have created, and that the spec does not name.
    #[serde(default, with = "Since::<5>")]
    pub created_schemas: BTreeSet<Name>,
}

/// The logical databases that have row security and restricted roles, each with some of those roles.
pub type RowSecurity = BTreeMap<Name, BTreeSet<Name>>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum MemberPhase {
    /// The member is being created or started.
    Starting,
    /// The member accepts writes.
    Serving,
    /// The member replicates from the primary, with negligible lag.
    Following,
    /// The member does not respond, or crashes repeatedly.
    Failing,
}
