//! The two-person rule in a request. The state enforces the rule, and a refused action opens an approval request here.

use scp_backend::Consistency;
use scp_client::v1::{self, Problem};
use scp_model::{
    Command, Proposal, Rejection, RequestId, Subject, Text, Timestamp,
    command::{Access, RecordAccess, RequestApproval},
    compliance::approval::ApprovalNeed,
};
use uuid::Uuid;

use crate::{authorize::Identity, call::Call, texts, view::approvals as view};

impl Call {
    /// The current time, which is never before the state's.
    pub fn time(&self) -> Timestamp {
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
    pub async fn unapproved(&self, need: ApprovalNeed) -> Problem {
        let problem = Problem::from(Rejection::ApprovalNeeded { need: Box::new(need.clone()) });
        if matches!(self.identity, Identity::Visitor(_)) {
            return problem.remedy("Ask the project's members in that city.");
        }

        if let Some(dry_run) = &self.server.shared.dry_run {
            dry_run.note_need(need.clone());
            if self.state.approval_for(self.actor(), &need, self.time()).is_none() {
                return problem.remedy(texts::change_would_ask_for_approval().period());
            }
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
        Ok(view::approval(&state, actor, number, approval, time))
    }
}
