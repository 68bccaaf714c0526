//! Commands for the [two-person rule](crate::compliance::approval) and for [erasure](crate::compliance::erasure).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{NodeId, ProjectId, ResourceId, UserId, compliance::approval::ApprovalNeed};

/// Sets the approvers of a project or of the city: at least two, or none to switch the two-person rule off.
/// Open requests under the rule are closed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetTwoPersonRule {
    pub project: Option<ProjectId>,
    pub approvers: BTreeSet<UserId>,
}

/// Opens an approval request, unless the actor already has an equal request, which from level 5 on takes a new
/// reason until somebody agrees. The command's index becomes the request's number.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestApproval {
    pub need: ApprovalNeed,
    pub reason: String,
}

/// Approves or closes an approval request. Approving requires a logged-in approver. An approver or the
/// requester may close a request, a granted approval or an emergency access.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DecideApproval {
    pub number: u64,
    /// The request's project, for the audit log.
    pub project: Option<ProjectId>,
    pub agrees: bool,
}

/// Records that an approver was mailed about a request, so that a new leader does not repeat the mail.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct NoteApprovalMail {
    pub number: u64,
    pub approver: UserId,
}

/// Gives an administrator access to a project without approval, for a limited time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenEmergencyAccess {
    pub project: ProjectId,
    pub reason: String,
    pub duration_s: u64,
}

/// Erases a project irreversibly. Refused while something in it is protected or locked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct EraseProject {
    pub id: ProjectId,
}

/// Confirms that a node has removed an erased project's backups from a backup schedule's folder. The node
/// must be the one that currently runs the schedule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfirmFolderErasure {
    pub schedule: ResourceId,
    pub node: NodeId,
}
