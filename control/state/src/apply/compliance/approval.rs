//! The [two-person rule](scp_model::compliance::approval): its approvers, requests, and their use. [`crate::approvals`] decides what needs one.
//!
//! # Guarantees
//! - A guarded command takes effect only after two different approvers have agreed, each with a login. The exceptions are
//!   emergency access, and a change of the rule by root after [`NOTICE_MS`].
//! - Only its requester can use an approval. Access expires; any other approval is also used up by its command.

use std::collections::BTreeSet;

use scp_model::{
    Actor, Command, EventKind, Level, ProjectId, Proposal, Rejection, Subject, Timestamp, UserId,
    command::{DecideApproval, NoteApprovalMail, OpenEmergencyAccess, RequestApproval, SetTwoPersonRule},
    compliance::approval::{
        ACCESS_MS, AGREEMENTS, APPROVERS_MAX, Approval, ApprovalEvent, Guarded, NOTICE_MS, REASON_BYTES_MAX,
        REQUEST_MS, SINGLE_USE_MS,
    },
    tenancy::{CityRole, ProjectRole},
};

use crate::{
    State,
    apply::{
        Change, Effect, Verdict,
        check::{at_most, invalid, line_within, room_for},
        effect,
    },
    approvals::{requester, unamended},
};

/// Maximum open requests per requester; nobody would review more.
const OF_REQUESTER_MAX: usize = 50;
/// Maximum number of approvals, limited because every guarded command searches all of them.
const APPROVALS_MAX: usize = 5000;
/// An emergency access is reported at least this long, so that an approver with a second account cannot suppress its alert.
const REPORTED_MS_MIN: u64 = 3600 * 1000;
/// Size limit of an action's description, large enough for a policy with all its clauses.
const WHAT_BYTES_MAX: usize = 16 << 10;

fn forbidden(why: &str) -> Rejection {
    Rejection::Forbidden { why: why.into() }
}

impl Change<'_> {
    /// Applies a command if it has the approvals that it needs, and uses them up.
    pub(in crate::apply) fn apply_approved(&mut self, proposal: &Proposal) -> Verdict {
        let command = &proposal.command;
        self.is_logged_in_to_decide(proposal)?;

        let numbers = self.state.approvals_of(proposal.actor, command, self.now());
        let numbers = numbers.map_err(|need| Rejection::ApprovalNeeded { need })?;
        let approvals = numbers
            .into_iter()
            .filter_map(|number| Some((number, self.state.tenancy.approvals.get(&number)?.clone())));
        let used: Vec<(u64, Approval)> =
            approvals.filter(|(_, approval)| approval.need.action != Guarded::Access).collect();
        effect(command).apply(self)?;

        for (number, approval) in used {
            self.state.tenancy.approvals.remove(&number);
            self.approval_event(approval.need.project, ApprovalEvent::Used { number });
            if let Command::EraseProject(erase) = unamended(command) {
                self.state.record_approvers(erase.id, &approval.agreed);
            }
        }

        if let (Command::RequestApproval(request), Actor::User(user, _)) = (command, proposal.actor) {
            self.count_requester(user, request);
        }

        Ok(())
    }

    /// Requires a login: an administrator can create an API token for anybody, so no token can act as an
    /// approver.
    fn is_logged_in_to_decide(&self, proposal: &Proposal) -> Verdict {
        match (unamended(&proposal.command), proposal.actor) {
            (Command::DecideApproval(_), Actor::Program { .. }) => {
                Err(forbidden("a request is decided with a login, not with an API token"))
            }
            _ => Ok(()),
        }
    }

    /// A requester who is an approver, and uses a login and not an API token, counts as the first of the two required approvers.
    fn count_requester(&mut self, user: UserId, request: &RequestApproval) {
        if let Some(own) = self.state.tenancy.approvals.get_mut(&self.index)
            && self
                .state
                .tenancy
                .approvers
                .get(&request.need.rule)
                .is_some_and(|approver| approver.contains(&user))
        {
            own.agreed.insert(user);
        }
    }

    fn approval_event(&mut self, project: Option<ProjectId>, event: ApprovalEvent) {
        self.event(project.map_or(Subject::City, Subject::Project), project, EventKind::Approval(event));
    }

    /// Stores the approval under the command's Raft index. Also drops expired approvals, and emergency
    /// accesses whose reporting period is over.
    fn add_approval(&mut self, approval: Approval) -> Verdict {
        let now = self.now();
        let listed = || self.state.tenancy.approvals.values().filter(|approval| approval.is_listed(now));

        // Requests and emergency accesses are counted separately, so that requests cannot block an emergency
        // access.
        let alike = || listed().filter(|other| other.is_emergency == approval.is_emergency);
        let own = alike().filter(|other| other.requester == approval.requester);
        room_for("open requests of one person", own.count(), OF_REQUESTER_MAX)?;
        room_for("open requests", alike().count(), APPROVALS_MAX)?;
        self.state.drop_approvals(|other| !other.is_listed(now));
        self.state.tenancy.approvals.insert(self.index, approval);
        Ok(())
    }
}

impl Effect for SetTwoPersonRule {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let state = &mut *change.state;
        let Self { project, approvers } = self;
        state.may_have_rule(*project)?;
        at_most("approvers of one rule", approvers.len(), APPROVERS_MAX)?;
        if (1..AGREEMENTS).contains(&approvers.len()) {
            return Err(invalid("approvers", "are at least two different users"));
        }

        for id in approvers {
            let user =
                state.tenancy.users.get(id).ok_or(Rejection::NotFound { subject: Subject::User(*id) })?;
            if !user.enabled {
                return Err(invalid("approvers", format!("{} is disabled", user.name)));
            }
            if user.external.is_some() && user.totp.is_none() {
                return Err(scp_model::message::approver_needs_totp(&user.name).invalid("approvers"));
            }
        }

        let before = if approvers.is_empty() {
            state.tenancy.approvers.remove(project)
        } else {
            state.tenancy.approvers.insert(*project, approvers.clone())
        };
        if before.as_ref() == Some(approvers).filter(|approvers| !approvers.is_empty()) {
            return Ok(());
        }

        let is_affected = |approval: &Approval| {
            approval.need.rule == *project || project.is_some() && approval.need.project == *project
        };
        state.drop_approvals(|other| !other.is_emergency && is_affected(other));
        change.approval_event(*project, ApprovalEvent::RuleSet { approvers: approvers.len() as u64 });
        Ok(())
    }
}

impl Effect for RequestApproval {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let need = &self.need;
        let now = change.now();
        change.state.may_have_rule(need.project)?;
        if change.state.two_person_rule(need.project).map(|(rule, _)| rule) != Some(need.rule) {
            return Err(invalid("project", "has no two-person rule, so nothing needs approval"));
        }

        let coded =
            need.messages.iter().flat_map(|message| message.parameters.values().chain([&message.code]));
        let description: String = coded.chain([&need.what]).map(String::as_str).collect();
        line_within("what", &description, WHAT_BYTES_MAX)?;

        if !self.reason.is_empty() {
            line_within("reason", &self.reason, REASON_BYTES_MAX)?;
        }

        let requested = |number| ApprovalEvent::Requested {
            number,
            what: need.what.clone(),
            messages: need.messages.clone(),
        };
        if let Some((number, open)) = change.state.approval_for(change.actor, need, now)
            && !open.is_emergency
        {
            let has_new_reason = !self.reason.is_empty() && self.reason != open.reason;
            // An agreement is given for the reason that the approver has read.
            if has_new_reason && open.agreed.is_empty() && change.state.level >= Level::FIFTH {
                let explained = Approval { reason: self.reason.clone(), ..open.clone() };
                change.state.tenancy.approvals.insert(number, explained);
                change.approval_event(need.project, requested(number));
            }
            return Ok(());
        }

        let is_notice = matches!(change.actor, Actor::Local(_)) && need.action == Guarded::ChangeRule;
        let valid_from = is_notice.then(|| now.plus_ms(NOTICE_MS));
        change.add_approval(Approval {
            need: need.clone(),
            requester: requester(change.actor),
            reason: self.reason.clone(),
            requested_at: now,
            agreed: BTreeSet::new(),
            valid_from,
            expires_at: valid_from.map_or(now.plus_ms(REQUEST_MS), |from| from.plus_ms(REQUEST_MS)),
            is_emergency: false,
            mailed: BTreeSet::new(),
        })?;

        let number = change.index;
        change.approval_event(need.project, requested(number));
        Ok(())
    }
}

impl Effect for NoteApprovalMail {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let Self { number, approver } = *self;
        let Some(approval) = change.state.tenancy.approvals.get_mut(&number) else {
            return Err(invalid("number", format!("no open request has the number {number}")));
        };
        approval.mailed.insert(approver);
        Ok(())
    }
}

impl Effect for DecideApproval {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let Self { number, project, agrees } = *self;
        let now = change.now();
        let known = change.state.tenancy.approvals.get(&number);
        let known = known.filter(|approval| approval.is_listed(now) && approval.need.project == project);
        let mut approval = known
            .cloned()
            .ok_or_else(|| invalid("number", format!("no open request has the number {number}")))?;

        let user = requester(change.actor);
        if !agrees {
            if !change.state.may_close(user, &approval) {
                return Err(forbidden("only an approver or the requester closes a request"));
            }

            if change.state.stays_reported(user, &approval, now) {
                // End the emergency access, but keep its record so that it is still reported.
                approval.expires_at = approval.expires_at.min(now);
                change.state.tenancy.approvals.insert(number, approval);
            } else {
                change.state.tenancy.approvals.remove(&number);
            }

            change.approval_event(project, ApprovalEvent::Closed { number });
            return Ok(());
        }

        let approver = user
            .filter(|user| change.state.is_approver(*user, project))
            .ok_or_else(|| forbidden("only the approvers that the rule names approve, each with a login"))?;

        if approval.is_emergency {
            return Err(forbidden("an emergency access is not approved, only closed"));
        }
        if approval.agreed.len() >= AGREEMENTS {
            return Ok(());
        }
        if !approval.agreed.insert(approver) {
            return Err(forbidden("you have agreed already; the second person must be another approver"));
        }

        let is_approved = approval.agreed.len() >= AGREEMENTS;
        if is_approved {
            let valid_ms = if approval.need.action == Guarded::Access { ACCESS_MS } else { SINGLE_USE_MS };
            approval.valid_from = Some(now);
            approval.expires_at = now.plus_ms(valid_ms);
        }
        change.state.tenancy.approvals.insert(number, approval);
        change.approval_event(project, ApprovalEvent::Agreed { number, is_approved });
        Ok(())
    }
}

impl Effect for OpenEmergencyAccess {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let state = &*change.state;
        let now = change.now();
        let user = requester(change.actor);
        state.known_project(self.project)?;

        let is_admin = |user| {
            state.tenancy.users.get(&user).is_some_and(|user| user.city_roles.contains(&CityRole::Admin))
        };
        if !user.is_none_or(is_admin) {
            return Err(forbidden("only an administrator has emergency access"));
        }

        let need = state.access_need(self.project);
        let need =
            need.ok_or_else(|| invalid("project", "has no two-person rule, so nothing needs approval"))?;
        line_within("reason", self.reason.trim(), REASON_BYTES_MAX)?;
        if !(1..=ACCESS_MS / 1000).contains(&self.duration_s) {
            return Err(invalid("duration_s", format!("is 1 to {} seconds (4 hours)", ACCESS_MS / 1000)));
        }

        let reason = self.reason.trim().to_owned();
        let until = now.plus_ms(self.duration_s * 1000);
        change.add_approval(Approval {
            need,
            requester: user,
            reason: reason.clone(),
            requested_at: now,
            agreed: BTreeSet::new(),
            valid_from: Some(now),
            expires_at: until,
            is_emergency: true,
            mailed: BTreeSet::new(),
        })?;

        let number = change.index;
        let who = change.actor_name();
        change.approval_event(
            Some(self.project),
            ApprovalEvent::EmergencyAccess { number, who, reason, until },
        );
        Ok(())
    }
}

impl State {
    /// The approvers whose agreement a request still waits for. Its requester is never among them.
    pub fn awaited_approvers(&self, approval: &Approval, now: Timestamp) -> Vec<UserId> {
        let is_waiting = approval.is_listed(now) && !approval.is_valid(now) && !approval.is_emergency;
        if !is_waiting || approval.agreed.len() >= AGREEMENTS {
            return Vec::new();
        }

        let project = approval.need.project;
        let named = self.two_person_rule(project).into_iter().flat_map(|(_, approvers)| approvers);
        let is_awaited = |user: &UserId| {
            self.is_approver(*user, project)
                && approval.requester != Some(*user)
                && !approval.agreed.contains(user)
        };
        named.copied().filter(is_awaited).collect()
    }

    /// Whether the actor may close an approval, and would change something by that.
    pub fn can_close(&self, actor: Actor, approval: &Approval, now: Timestamp) -> bool {
        let user = requester(actor);
        let has_effect = approval.is_valid(now) || !self.stays_reported(user, approval, now);
        !matches!(actor, Actor::Program { .. }) && self.may_close(user, approval) && has_effect
    }

    fn is_approver(&self, user: UserId, project: Option<ProjectId>) -> bool {
        self.tenancy.users.get(&user).is_some_and(|user| user.enabled)
            && self.two_person_rule(project).is_some_and(|(_, approvers)| approvers.contains(&user))
    }

    /// Whether a user, or root for `None`, may close an approval.
    fn may_close(&self, user: Option<UserId>, approval: &Approval) -> bool {
        approval.requester == user
            || user.is_some_and(|user| self.is_approver(user, approval.need.project))
            || self.replaces_approvers(user, approval)
    }

    /// An emergency access outlasts its rule. Whoever may set a new rule then reviews the access.
    fn replaces_approvers(&self, user: Option<UserId>, approval: &Approval) -> bool {
        let Some(project) = approval.need.project else { return false };
        let is_orphaned = approval.is_emergency && self.two_person_rule(Some(project)).is_none();
        let manages = |id: UserId| {
            self.tenancy.users.get(&id).is_some_and(|user| {
                user.city_roles.contains(&CityRole::Admin)
                    || user.grants.get(&project) == Some(&ProjectRole::Manager)
            })
        };
        self.level >= Level::FIFTH && is_orphaned && user.is_none_or(manages)
    }

    /// Whether an approval is an emergency access that this user can end, but not yet remove from the warnings.
    fn stays_reported(&self, user: Option<UserId>, approval: &Approval, now: Timestamp) -> bool {
        let is_recent = now.since_ms(approval.requested_at) < REPORTED_MS_MIN;
        let needs_other_person = approval.requester == user && !self.replaces_approvers(user, approval);
        approval.is_emergency && (is_recent || needs_other_person)
    }

    fn may_have_rule(&self, project: Option<ProjectId>) -> Verdict {
        project
            .filter(|project| !self.is_only_in_backups(*project))
            .map_or(Ok(()), |project| self.known_project(project).map(drop))
    }

    fn drop_approvals(&mut self, is_dropped: impl Fn(&Approval) -> bool) {
        let dropped = self.tenancy.approvals.iter().filter(|(_, approval)| is_dropped(approval));
        for number in dropped.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.tenancy.approvals.remove(&number);
        }
    }

    /// Removes a deleted user from rules and approvals, because clients choose ids and a later user with this
    /// id must inherit nothing. A rule stays on even without approvers.
    pub(in crate::apply) fn forget_approver(&mut self, user: UserId) {
        let named = self.tenancy.approvers.iter().filter(|(_, approvers)| approvers.contains(&user));
        for rule in named.map(|(rule, _)| *rule).collect::<Vec<_>>() {
            self.tenancy.approvers.get_mut(&rule).expect("the rule was listed above").remove(&user);
        }
        self.drop_approvals(|other| {
            !other.is_emergency && (other.requester == Some(user) || other.agreed.contains(&user))
        });

        let emergencies =
            self.tenancy.approvals.iter().filter(|(_, approval)| approval.requester == Some(user));
        for number in emergencies.map(|(number, _)| *number).collect::<Vec<_>>() {
            let access = self.tenancy.approvals.get_mut(&number).expect("the access was listed above");
            access.expires_at = access.expires_at.min(self.time);
        }
    }

    /// Removes a project's two-person rule. Called after the project is deleted, and again after its last
    /// backup repository is.
    pub(in crate::apply) fn forget_rule(&mut self, project: ProjectId) {
        if !self.is_only_in_backups(project) {
            self.tenancy.approvers.remove(&Some(project));
        }
        self.drop_approvals(|other| other.need.project == Some(project));
    }
}
