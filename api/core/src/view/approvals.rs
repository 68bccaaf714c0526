//! API views of the two-person rule and of its requests.

use scp_client::v1::{self, ApprovalStatus};
use scp_model::{
    Actor, ProjectId, Subject, Timestamp, UserId,
    compliance::approval::{Approval, Guarded},
};
use scp_state::State;

use super::project_reference;
use crate::texts;

pub fn user(state: &State, id: UserId) -> v1::Reference {
    let name = state.name_of(Subject::User(id)).map_or_else(|| id.to_string(), ToString::to_string);
    v1::Reference { id: id.to_string(), name }
}

pub fn requester(state: &State, approval: &Approval) -> String {
    approval.requester.map_or_else(|| texts::root_on_server().into(), |id| user(state, id).name)
}

pub fn rule(state: &State, project: Option<ProjectId>) -> v1::TwoPersonRule {
    let rule = state.two_person_rule(project);
    let mut approvers: Vec<_> =
        rule.into_iter().flat_map(|(_, ids)| ids).map(|id| user(state, *id)).collect();
    approvers.sort_by(|a, b| a.name.cmp(&b.name));
    let project = rule.and_then(|(owner, _)| owner).map(|id| project_reference(state, id));
    v1::TwoPersonRule { enabled: rule.is_some(), project, approvers }
}

/// Whether a request waits for this caller. Only a login can approve.
pub fn awaits(state: &State, caller: Actor, approval: &Approval, now: Timestamp) -> bool {
    matches!(caller, Actor::User(user, _) if state.awaited_approvers(approval, now).contains(&user))
}

pub fn approval(
    state: &State,
    caller: Actor,
    number: u64,
    approval: &Approval,
    now: Timestamp,
) -> v1::Approval {
    let is_own = approval.requester == scp_state::approvals::requester(caller);
    let can_close = state.can_close(caller, approval, now);

    v1::Approval {
        number,
        status: match (approval.is_emergency, approval.is_valid(now)) {
            (false, false) => ApprovalStatus::Waiting,
            (false, true) => ApprovalStatus::Approved,
            (true, true) => ApprovalStatus::Emergency,
            (true, false) => ApprovalStatus::EmergencyEnded,
        },
        action: approval.need.action.word().into(),
        what: approval.need.english(),
        project: approval.need.project.map(|id| project_reference(state, id)),
        requester: requester(state, approval),
        reason: approval.reason.clone(),
        requested_at: approval.requested_at.into(),
        agreed: approval.agreed.iter().map(|id| user(state, *id).name).collect(),
        valid_from: approval.valid_from.map(Into::into),
        expires_at: approval.expires_at.into(),
        may_approve: awaits(state, caller, approval, now),
        may_reject: can_close && !is_own,
        may_withdraw: can_close && is_own,
        must_repeat: approval.need.action != Guarded::Access,
    }
}
