//! Routes for the two-person rule. The state enforces it; a refused action opens an approval request, which is decided here.

use std::collections::BTreeSet;

use axum::extract::Path;
use scp_backend::Consistency;
use scp_model::{
    Command, ProjectId, Proposal, Rejection, RequestId, Subject, Text, Timestamp,
    command::{Access, DecideApproval, OpenEmergencyAccess, RecordAccess, RequestApproval, SetTwoPersonRule},
    compliance::approval::{APPROVERS_MAX, Approval, ApprovalNeed},
};
use uuid::Uuid;

use crate::{
    authorize::{Action, Identity, Scope},
    body::{Body, Params},
    call::{Answer, Call},
    texts,
    v1::{self, Problem},
    view::approvals as view,
};

impl Call {
    fn time(&self) -> Timestamp {
        self.cluster().now().max(self.state.time)
    }

    /// Checks the two-person rule for a read that is not recorded in the audit log.
    pub async fn may_read(&self, access: Access, subject: Subject) -> Result<(), Problem> {
        let read = Command::RecordAccess(Box::new(RecordAccess { access, subject, abroad: None }));
        match self.state.approvals_of(self.actor(), &read, self.time()) {
            Ok(_) => self.permit.confirm(self.age_ms).await,
            Err(need) => Err(self.unapproved(*need).await),
        }
    }

    /// Creates an approval request for the refused action, and returns a problem that names the request.
    pub(crate) async fn unapproved(&self, need: ApprovalNeed) -> Problem {
        let problem = Problem::from(Rejection::ApprovalNeeded { need: Box::new(need.clone()) });
        if matches!(self.identity, Identity::Visitor(_)) {
            return problem.remedy("Ask the project's members in that city.");
        }

        let approvers = view::rule(&self.state, need.project).approvers;
        let approvers: Vec<String> = approvers.into_iter().map(|approver| approver.name).collect();
        match self.open_request(need).await {
            Ok(request) => {
                let number = request.number;
                let others: Vec<&str> = approvers
                    .iter()
                    .filter(|approver| !request.agreed.contains(approver))
                    .map(String::as_str)
                    .collect();

                let count = if request.agreed.is_empty() { "two" } else { "one" };
                let notice = request
                    .valid_from
                    .map(|at| format!(" (or from {at} on, unless one of them closes it)"))
                    .unwrap_or_default();
                Problem { detail: problem.detail.semicolon(&format!("request {number} is open")), ..problem }
                    .remedy(format!(
                        "Repeat it after {count} of {}{notice} ran: scpctl approval approve {number}",
                        others.join(", ")
                    ))
            }
            Err(failure) => problem.reason(Text::from("no request was opened").colon(&failure.detail)),
        }
    }

    async fn open_request(&self, need: ApprovalNeed) -> Result<v1::Approval, Problem> {
        let actor = self.actor();
        let time = self.time();
        let mut state = self.state.clone();
        if state.approval_for(actor, &need, time).is_none() {
            let request = RequestApproval { need: need.clone(), reason: String::new() };
            let command = Command::RequestApproval(Box::new(request));
            let proposal =
                Proposal { request: RequestId(Uuid::new_v4()), actor, time: self.cluster().now(), command };
            self.cluster().propose(proposal).await?.result?;
            state = self.cluster().read(Consistency::Linearizable).await?.state;
        }

        let (number, approval) = self.made(state.approval_for(actor, &need, time))?;
        Ok(view::approval(&state, number, approval, time))
    }

    /// An approval is visible to its requester, its approvers, and readers of its project's events.
    fn sees_approval(&self, approval: &Approval) -> bool {
        let project = approval.need.project;
        let approvers = self.state.two_person_rule(project).map(|(_, approvers)| approvers);
        let is_party = |user| {
            approval.requester == Some(user) || approvers.is_some_and(|approvers| approvers.contains(&user))
        };
        let has_login = self.identity.api_token().is_none();
        approval.is_listed(self.time())
            && (has_login && self.identity.user().is_some_and(is_party)
                || self.allowed(Action::EventRead, project.map_or(Scope::City, Scope::Project)))
    }

    fn find_approval(&self, text: &str) -> Result<(u64, &Approval), Problem> {
        let found = text
            .parse()
            .ok()
            .and_then(|number: u64| Some((number, self.state.tenancy.approvals.get(&number)?)));
        found.filter(|(_, approval)| self.sees_approval(approval)).ok_or_else(|| {
            Problem::not_found("request", text).remedy("See the open ones: scpctl approval list")
        })
    }

    fn show_approval(&self, found: Option<(u64, &Approval)>) -> Answer {
        let (number, approval) = self.made(found)?;
        self.ok(&view::approval(&self.state, number, approval, self.time()))
    }
}

fn project_of(call: &Call, query: &v1::OneQuery) -> Result<Option<ProjectId>, Problem> {
    let id = query.project.as_deref().and_then(|text| text.parse::<Uuid>().ok()).map(ProjectId);
    if id.is_some_and(|project| call.state.is_only_in_backups(project)) {
        return Ok(id);
    }
    query.project.as_deref().map(|text| Ok(call.find_project(text)?.id)).transpose()
}

pub(crate) async fn show_two_person_rule(call: Call, Params(query): Params<v1::OneQuery>) -> Answer {
    let project = project_of(&call, &query)?;
    call.may(Action::EventRead, project.map_or(Scope::City, Scope::Project))?;
    call.ok(&view::rule(&call.state, project))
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

    let user = |text: &String| {
        call.state
            .find_user(text)
            .map(|user| user.id)
            .ok_or_else(|| invalid(Problem::not_found("user", text).detail))
    };
    let approvers: BTreeSet<_> = body.approvers.iter().map(user).collect::<Result<_, _>>()?;
    if approvers.len() == 1 {
        return Err(invalid("are at least two different users".into()));
    }

    call.commit(Command::SetTwoPersonRule(SetTwoPersonRule { project, approvers })).await?;
    call.ok(&view::rule(&call.state, project))
}

pub(crate) async fn list_approvals(call: Call) -> Answer {
    let visible = call.state.tenancy.approvals.iter().filter(|(_, approval)| call.sees_approval(approval));
    let items = visible
        .map(|(number, approval)| view::approval(&call.state, *number, approval, call.time()))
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
        (approval.requester, &approval.need, approval.is_emergency)
            == (call.identity.user(), &need, is_emergency)
    };
    let newest = call.state.tenancy.approvals.iter().rev().find(|(_, approval)| is_meant(approval));
    call.show_approval(newest.map(|(number, approval)| (*number, approval)))
}

pub(crate) async fn approve_request(mut call: Call, Path(number): Path<String>) -> Answer {
    let (number, approval) = call.find_approval(&number)?;
    let decide = DecideApproval { number, project: approval.need.project, agrees: true };
    call.commit(Command::DecideApproval(decide)).await?;
    call.show_approval(call.state.tenancy.approvals.get(&number).map(|approval| (number, approval)))
}

pub(crate) async fn close_request(mut call: Call, Path(number): Path<String>) -> Answer {
    if let Some(answer) = call.repeated() {
        return answer.and_then(|()| call.no_content());
    }
    let (number, approval) = call.find_approval(&number)?;
    let decide = DecideApproval { number, project: approval.need.project, agrees: false };
    call.commit(Command::DecideApproval(decide)).await?;
    call.no_content()
}
