//! The two-person rule, its approvals, and emergency access.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::v1::{Reference, Time};

/// The rule that applies to a project, or to the city.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TwoPersonRule {
    pub enabled: bool,
    /// The project that owns the rule; absent for the city's rule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<Reference>,
    /// Two of these users must agree.
    pub approvers: Vec<Reference>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TwoPersonRuleSet {
    /// Ids or names of 2 to 20 users. An empty list switches the rule off.
    pub approvers: Vec<String>,
}

/// A request for approval, or an emergency access.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Approval {
    pub number: u64,
    pub status: ApprovalStatus,
    /// `access`, `delete_backups`, `erase`, `grant`, `loosen_policy` or `change_rule`.
    pub action: String,
    /// The exact action that the approval allows.
    pub what: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<Reference>,
    /// The only person who can use the approval.
    pub requester: String,
    /// The reason for the request; empty if a refused request opened it.
    pub reason: String,
    pub requested_at: Time,
    /// The approvers who have agreed.
    pub agreed: Vec<String>,
    /// Start of validity. If absent, the approval becomes valid when two approvers have agreed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub valid_from: Option<Time>,
    pub expires_at: Time,
    /// The request waits for the caller's agreement. Never true for its requester.
    #[serde(default)]
    pub may_approve: bool,
    /// The caller may close somebody else's request, approval or emergency access.
    #[serde(default)]
    pub may_reject: bool,
    /// The caller is the requester, and may close it.
    #[serde(default)]
    pub may_withdraw: bool,
    /// The approval executes nothing: the requester has to repeat the action. False for access, which lasts for a time.
    #[serde(default)]
    pub must_repeat: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ApprovalStatus {
    Waiting,
    Approved,
    Emergency,
    /// The emergency access has ended, and no approver has closed it yet.
    EmergencyEnded,
}

/// Requests access to a project's data. Requests for other actions are opened when those are refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AccessRequest {
    /// The project's id, name or department/name.
    pub project: String,
    /// The reason, as one line of at most 500 bytes. Required in an emergency.
    #[serde(default)]
    pub reason: String,
    /// Emergency access, without approval, for this many seconds: at most four hours.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub emergency_s: Option<u64>,
}
