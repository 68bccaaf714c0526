//! The erasure of a project.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::v1::{Reference, Time};

/// The data that is confirmed as erased, and the data that remains, at `answered_at`. When signed, this is
/// the erasure certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ProjectErasure {
    pub city: Reference,
    pub country: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub controller: Option<String>,
    pub project: Reference,
    pub department: String,
    pub requested_by: String,
    /// Empty without a two-person rule.
    pub approved_by: Vec<String>,
    pub started_at: Time,
    /// When the project was removed from the city's state; absent until then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub removed_at: Option<Time>,
    /// When the project's encryption key was removed from the city's state; absent until then, or if it had
    /// none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_destroyed_at: Option<Time>,
    pub answered_at: Time,
    /// The city has forgotten confirmations from before this time, so `erased` lacks them. `left` is not affected.
    pub known_from: Time,
    pub erased: Vec<ErasedData>,
    pub left: Vec<RemainingData>,
    /// What the city cannot know.
    pub limits: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ErasedData {
    /// The kind of a holding, or `volume_backups`.
    pub kind: String,
    pub name: String,
    pub place: String,
    pub at: Time,
    /// Who confirmed the erasure: a node, as in `node n1`, or the administrator who vouched for it.
    pub confirmed_by: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RemainingData {
    /// The kind of a holding, or `project`, `volume_backups`, `state_backups`, `raft_log` or `audit_log`.
    pub kind: String,
    pub name: String,
    pub place: String,
    /// The condition that ends the retention, starting with "until".
    pub until: String,
    /// Absent if no date is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expected_end: Option<Time>,
    /// The city is removing the data now.
    pub in_progress: bool,
}
