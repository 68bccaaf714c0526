//! The erasure of a project, and the record that its certificate is made from.
//!
//! ```text
//!   EraseProject ─▶ frozen; its workloads are deleted ─▶ VMs are gone, backup folders are purged ─▶ project and key are removed
//! ```
//! Servers confirm the removal of their files as for any deletion: see [holdings](crate::compliance::holding).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{Name, ResourceId, Timestamp, UserId};

/// Number of daily backups of the city's state that a node retains, so that a mistake noticed after a weekend
/// can still be looked up.
pub const STATE_BACKUPS_KEPT: usize = 7;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProjectErasure {
    pub name: Name,
    pub department: Name,
    pub project_created_at: Timestamp,
    pub started_at: Timestamp,
    pub requested_by: String,
    /// The approvers of the erasure; empty without a two-person rule.
    pub approved_by: Vec<Name>,
    /// The erased project's managers, who may still fetch the erasure certificate.
    pub managers: BTreeSet<UserId>,
    /// The erased project's databases. Every server deletes any backups of them, even backups that it never reported.
    pub databases: BTreeSet<ResourceId>,
    /// When each backup folder was purged, keyed by its path and the name of the server that purged it.
    pub folders: BTreeMap<(String, Name), Timestamp>,
    /// When the project was removed from the state, with its key.
    pub removed_at: Option<Timestamp>,
    pub had_key: bool,
}
