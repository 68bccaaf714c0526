//! The warnings of the two-person rule.

use scp_api_core::view::{Names, approvals::requester};
use scp_model::{
    ProjectId, Subject, Timestamp, UserId,
    compliance::approval::{AGREEMENTS, Approval},
    texts as terms,
};
use scp_state::State;

use super::warnings::{WARNINGS_EACH, Warnings};
use crate::{texts, v1};

/// Warns of actions that take effect without the approvals that the two-person rule requires, in the projects
/// that `shows` accepts.
fn warn_of_exceptions(
    state: &State,
    now: Timestamp,
    names: Names,
    shows: impl Fn(Option<ProjectId>) -> bool,
    out: &mut Warnings,
) {
    let listed = state
        .tenancy
        .approvals
        .iter()
        .rev()
        .filter(|(_, approval)| approval.is_listed(now) && shows(approval.need.project));
    let exceptions = listed
        .filter(|(_, approval)| approval.agreed.len() < AGREEMENTS)
        .filter_map(|(number, approval)| Some((number, approval, approval.valid_from?)));
    for (number, approval, from) in exceptions.take(WARNINGS_EACH) {
        let who = requester(state, approval);
        let what = &approval.need.english();
        let from = v1::Time(from);
        let (code, message, remedy) = match approval.is_emergency {
            true => {
                let until = v1::Time(approval.expires_at);
                let reason = names.words(&approval.reason);
                let message = texts::emergency_access_may_from_until(&who, &what, &from, &until, &reason);
                ("emergency_access", message, texts::approver_reviews_audit_log_then())
            }
            false => {
                let message = texts::can_without_approval_from_on(&who, &names.words(what), &from);
                ("rule_change_announced", message, texts::approver_can_prevent())
            }
        };

        out.add(code, message, remedy.colon(&format!("scpctl approval close {number}")))
            .about(number)
            .since(Some(approval.requested_at));
    }
}

/// Returns the two-person rule's warnings for the projects that `shows` accepts, for a caller who may not see city-wide warnings.
pub(crate) fn project_warnings(
    state: &State,
    now: Timestamp,
    shows: impl Fn(Option<ProjectId>) -> bool,
) -> Vec<v1::Warning> {
    let mut out = Warnings::default();
    warn_of_exceptions(state, now, Names::Told, shows, &mut out);
    out.list
}

/// Warns of the waiting requests that `shows` accepts. They are no fault of the city, so its summary does not count them.
pub(crate) fn waiting_requests(state: &State, shows: impl Fn(&Approval) -> bool) -> Vec<v1::Warning> {
    let mut out = Warnings::default();
    let waiting = state.tenancy.approvals.iter().filter(|(_, approval)| shows(approval));
    for (number, approval) in waiting {
        let who = requester(state, approval);
        let request = texts::request_waits_for_approval(number, &who, &approval.need.english());
        let message = if approval.reason.is_empty() { request } else { request.colon(&approval.reason) };
        let remedy = texts::approver_agrees_with().colon(&format!("scpctl approval approve {number}"));

        out.add("approval_waiting", message, remedy)
            .about(number)
            .of_project(approval.need.project)
            .since(Some(approval.requested_at));
    }
    out.list
}

pub(super) fn warn(state: &State, now: Timestamp, names: Names, out: &mut Warnings) {
    warn_of_exceptions(state, now, names, |_| true, out);
    let is_enabled = |id: &&UserId| state.tenancy.users.get(*id).is_some_and(|user| user.enabled);
    let short =
        state.tenancy.approvers.iter().filter(|(_, ids)| ids.iter().filter(is_enabled).count() < AGREEMENTS);
    for (project, _) in short.take(WARNINGS_EACH) {
        let id = project.map(|id| id.to_string()).unwrap_or_default();
        let owner = project.map_or_else(terms::city, |id| state.title(Subject::Project(id)).into());
        let message = texts::two_person_rule_has_fewer(&owner);
        let command = format!("scpctl approval rule {id}");
        let remedy = texts::enable_them_or_let_root().colon(&command.trim_end());
        out.add("approvers_missing", message, remedy).about(id);
    }
}
