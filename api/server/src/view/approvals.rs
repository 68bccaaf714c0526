//! Warnings about the two-person rule, under which an action needs the agreement of two approvers: actions that
//! bypass it, requests that wait, and rules with too few approvers.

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
    let approvals = state.tenancy.approvals.iter().rev();
    let exceptions = approvals.filter_map(|(number, approval)| {
        let valid_from = approval.valid_from?;
        let is_shown = approval.is_listed(now) && shows(approval.need.project);
        let lacks_agreements = approval.agreed.len() < AGREEMENTS;
        (is_shown && lacks_agreements).then_some((number, approval, valid_from))
    });

    for (number, approval, valid_from) in exceptions.take(WARNINGS_EACH) {
        let who = requester(state, approval);
        let what = &approval.need.english();
        let from = v1::Time(valid_from);
        let (code, message, remedy) = if approval.is_emergency {
            let until = v1::Time(approval.expires_at);
            let reason = names.words(&approval.reason);
            let message = texts::emergency_access_may_from_until(&who, &what, &from, &until, &reason);
            ("emergency_access", message, texts::approver_reviews_audit_log_then())
        } else {
            let message = texts::can_without_approval_from_on(&who, &names.words(what), &from);
            ("rule_change_announced", message, texts::approver_can_prevent())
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

/// Adds the warnings for the whole city, including all its projects.
pub(super) fn warn(state: &State, now: Timestamp, names: Names, out: &mut Warnings) {
    warn_of_exceptions(state, now, names, |_| true, out);
    warn_of_missing_approvers(state, out);
}

/// Warns of rules that have too few enabled approvers to approve anything.
fn warn_of_missing_approvers(state: &State, out: &mut Warnings) {
    let is_enabled = |id: &UserId| state.tenancy.users.get(id).is_some_and(|user| user.enabled);
    let understaffed = state.tenancy.approvers.iter().filter(|(_, approvers)| {
        let enabled = approvers.iter().filter(|id| is_enabled(id)).count();
        enabled < AGREEMENTS
    });

    for (project, _) in understaffed.take(WARNINGS_EACH) {
        // The city's own rule has no project, so its id is empty and the command takes no argument.
        let id = project.map(|id| id.to_string()).unwrap_or_default();
        let owner = project.map_or_else(terms::city, |id| state.title(Subject::Project(id)).into());
        let message = texts::two_person_rule_has_fewer(&owner);
        let command = format!("scpctl approval rule {id}");
        let remedy = texts::enable_them_or_let_root().colon(&command.trim_end());
        out.add("approvers_missing", message, remedy).about(id);
    }
}
