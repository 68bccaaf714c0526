//! Routes for the two-person rule. The state enforces it; a refused action opens an approval request, which is decided here.

use std::collections::BTreeSet;

use axum::extract::Path;
use scp_api_core::{
    authorize::{Action, Scope},
    call::{Answer, Call},
    view::approvals as view,
};
use scp_model::{
    Command, ProjectId, Subject, Text,
    command::{DecideApproval, OpenEmergencyAccess, RequestApproval, SetTwoPersonRule},
    compliance::approval::{APPROVERS_MAX, Approval},
};
use uuid::Uuid;

use crate::{
    Code,
    body::{Body, Params},
    texts,
    v1::{self, Problem},
};

/// An approval is visible to its requester, its approvers, and readers of its project's events.
fn sees_approval(call: &Call, approval: &Approval) -> bool {
    let project = approval.need.project;
    let approvers = call.state.two_person_rule(project).map(|(_, approvers)| approvers);
    let is_party = |user| {
        approval.requester == Some(user) || approvers.is_some_and(|approvers| approvers.contains(&user))
    };
    let has_login = call.identity.api_token().is_none();
    approval.is_listed(call.time())
        && (has_login && call.identity.user().is_some_and(is_party)
            || call.allowed(Action::EventRead, project.map_or(Scope::City, Scope::Project)))
}

fn find_approval<'a>(call: &'a Call, text: &str) -> Result<(u64, &'a Approval), Problem> {
    if let Ok(number) = text.parse::<u64>()
        && let Some(approval) = call.state.tenancy.approvals.get(&number)
        && sees_approval(call, approval)
    {
        return Ok((number, approval));
    }
    Err(Problem::not_found("request", text).remedy("See the open ones: scpctl approval list"))
}

fn show_approval(call: &Call, found: Option<(u64, &Approval)>) -> Answer {
    let (number, approval) = call.made(found)?;
    call.ok(&view::approval(&call.state, call.actor(), number, approval, call.time()))
}

fn project_of(call: &Call, query: &v1::OneQuery) -> Result<Option<ProjectId>, Problem> {
    let Some(text) = query.project.as_deref() else { return Ok(None) };
    if let Ok(id) = text.parse::<Uuid>().map(ProjectId)
        && call.state.is_only_in_backups(id)
    {
        return Ok(Some(id));
    }
    Ok(Some(call.find_project(text)?.id))
}

fn show_rule(call: &Call, project: Option<ProjectId>) -> Answer {
    call.settings_of(project.map_or(Subject::City, Subject::Project), &view::rule(&call.state, project))
}

/// Whether the city's rule applies to a project that has none of its own.
fn is_under_city_rule(call: &Call, project: Option<ProjectId>) -> bool {
    call.state.two_person_rule(project).is_some_and(|(owner, _)| owner != project)
}

pub(crate) async fn show_two_person_rule(call: Call, Params(query): Params<v1::OneQuery>) -> Answer {
    let project = project_of(&call, &query)?;
    call.may(Action::EventRead, project.map_or(Scope::City, Scope::Project))?;
    show_rule(&call, project)
}

pub(crate) async fn set_two_person_rule(
    mut call: Call,
    Params(query): Params<v1::OneQuery>,
    Body(body): Body<v1::TwoPersonRuleSet>,
) -> Answer {
    let project = project_of(&call, &query)?;
    call.may(Action::GrantManage, project.map_or(Scope::City, Scope::Project))?;

    let invalid = |why: Text| Problem::invalid_field("approvers", why);
    if body.approvers.len() > APPROVERS_MAX {
        return Err(invalid(texts::at_most_forms(&APPROVERS_MAX)));
    }

    let mut approvers = BTreeSet::new();
    for text in &body.approvers {
        let user =
            call.state.find_user(text).ok_or_else(|| invalid(Problem::not_found("user", text).detail))?;
        approvers.insert(user.id);
    }
    if approvers.len() == 1 {
        return Err(invalid("are at least two different users".into()));
    }

    if approvers.is_empty() && is_under_city_rule(&call, project) && call.repeated().is_none() {
        return Err(Problem::new(Code::WrongState, texts::project_under_city_rule())
            .remedy(texts::administrator_switches_city_rule_off().colon(&"scpctl approval rule --off")));
    }

    call.commit(Command::SetTwoPersonRule(SetTwoPersonRule { project, approvers })).await?;
    show_rule(&call, project)
}

pub(crate) async fn list_approvals(call: Call) -> Answer {
    let visible = call.state.tenancy.approvals.iter().filter(|(_, approval)| sees_approval(&call, approval));
    let items = visible
        .map(|(number, approval)| view::approval(&call.state, call.actor(), *number, approval, call.time()))
        .collect();
    call.ok(&v1::List { items, next_page_token: None })
}

pub(crate) async fn request_access(mut call: Call, Body(body): Body<v1::AccessRequest>) -> Answer {
    call.may(Action::ProjectManage, Scope::City)?;
    let project = call.find_project(&body.project)?.id;
    let need = call.state.access_need(project);
    let need = need.ok_or_else(|| {
        Problem::invalid_field("project", "has no two-person rule, so nothing needs approval")
    })?;
    let reason = body.reason;
    let is_emergency = body.emergency_s.is_some();

    let command = match body.emergency_s {
        Some(duration_s) => Command::OpenEmergencyAccess(OpenEmergencyAccess { project, reason, duration_s }),
        None => Command::RequestApproval(Box::new(RequestApproval { need: need.clone(), reason })),
    };
    call.commit(command).await?;

    let is_meant = |approval: &Approval| {
        approval.requester == call.identity.user()
            && approval.need == need
            && approval.is_emergency == is_emergency
    };
    let newest = call.state.tenancy.approvals.iter().rev().find(|(_, approval)| is_meant(approval));
    show_approval(&call, newest.map(|(number, approval)| (*number, approval)))
}

pub(crate) async fn approve_request(mut call: Call, Path(number): Path<String>) -> Answer {
    let (number, approval) = find_approval(&call, &number)?;
    let decide = DecideApproval { number, project: approval.need.project, agrees: true };
    call.commit(Command::DecideApproval(decide)).await?;
    show_approval(&call, call.state.tenancy.approvals.get(&number).map(|approval| (number, approval)))
}

pub(crate) async fn close_request(mut call: Call, Path(number): Path<String>) -> Answer {
    if let Some(answer) = call.repeated() {
        return answer.and_then(|()| call.no_content());
    }
    let (number, approval) = find_approval(&call, &number)?;
    let decide = DecideApproval { number, project: approval.need.project, agrees: false };
    call.commit(Command::DecideApproval(decide)).await?;
    call.no_content()
}
