//! Commands for the [two-person rule](crate::approval) and for [erasure](crate::erasure).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{NodeId, ProjectId, ResourceId, UserId, approval::ApprovalNeed};

/// Names the approvers of a project or of the city, at least two; none switches the rule off. Open requests under the rule end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetTwoPersonRule {
    pub project: Option<ProjectId>,
    pub approvers: BTreeSet<UserId>,
}

/// Opens a request, unless the actor has an equal one. Its number is the command's index.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestApproval {
    pub need: ApprovalNeed,
    pub reason: String,
}

/// An approver agrees, with a login. Or an approver or the requester closes a request, an approval or an emergency access.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DecideApproval {
    pub number: u64,
    /// That of the request, for the audit log.
    pub project: Option<ProjectId>,
    pub agrees: bool,
}

/// Gives an administrator access to a project without approval, for a limited time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenEmergencyAccess {
    pub project: ProjectId,
    pub reason: String,
    pub duration_s: u64,
}

/// Cannot be undone. Refused while something in the project is protected or locked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct EraseProject {
    pub id: ProjectId,
}

/// A node has removed all backups of a project that is being erased from a schedule's folder. It must hold the schedule's claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfirmFolderErasure {
    pub schedule: ResourceId,
    pub node: NodeId,
}
