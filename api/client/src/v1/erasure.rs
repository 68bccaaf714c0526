//! The erasure of a project.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Reference, Time};

/// What is confirmed as erased, and what is left, at `answered_at`. Signed, it is the certificate.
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
    /// When the project left the city's state; none: not yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub removed_at: Option<Time>,
    /// When its encryption key left the city's state; none: not yet, or it had none.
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
    /// `node n1`, or the administrator who vouched for it.
    pub confirmed_by: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RemainingData {
    /// The kind of a holding, or `project`, `volume_backups`, `state_backups`, `raft_log` or `audit_log`.
    pub kind: String,
    pub name: String,
    pub place: String,
    /// What ends it, starting with "until".
    pub until: String,
    /// None: no date is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expected_end: Option<Time>,
    /// The city is removing it now.
    pub in_progress: bool,
}
