//! The approvals that are needed to grant a role, or to take over an account that has one.

use std::collections::BTreeSet;

use scp_model::{
    Actor, Command, ProjectId, Subject, UserId,
    command::{ChangeLogins, UpdateUser},
    compliance::approval::{ApprovalNeed, Guarded},
    message,
    tenancy::{CityRole, ProjectRole, User},
};

use crate::State;

impl State {
    pub(super) fn account_needs(&self, actor: Actor, command: &Command) -> Vec<ApprovalNeed> {
        let takeover = |id: UserId, what: &str| {
            let Some(user) = self.tenancy.users.get(&id) else { return Vec::new() };
            // Users need no approval to change their own account, unless they use an API token: somebody else
            // may have created the token.
            let is_own_account = actor.without_address() == Actor::User(id, None);
            let uses_api_token = matches!(actor, Actor::Program { .. });
            if is_own_account && !uses_api_token { Vec::new() } else { self.takeover_needs(user, what) }
        };

        match command {
            Command::CreateUser(create) => {
                // Describe the user by name, because the id differs in each attempt and would never match an
                // approval.
                let name = &create.name;
                let mut needs = Vec::new();
                if create.city_roles.contains(&CityRole::Admin) {
                    let what = format!("create the administrator {name}");
                    needs.extend(self.need(None, Guarded::Grant, Subject::City, what));
                }

                let roles = create.grants.iter().filter_map(|(project, role)| {
                    self.role_need(actor, *project, *role, Subject::City, &format!("the new user {name}"))
                });
                needs.extend(roles);
                needs
            }
            Command::UpdateUser(update) => {
                let mut needs = self.promotion_needs(actor, update);
                if update.password_hash.is_some() {
                    needs.extend(takeover(update.id, "set the password of"));
                }
                needs
            }
            Command::SetTotp(set) => takeover(set.user, "change the second factor of"),
            Command::CreateApiToken(create) => takeover(create.user, "create an API token of"),
            // Resuming a token gives the same access as creating one.
            Command::ResumeApiToken(resume) => {
                let token = self.tenancy.api_tokens.get(&resume.id);
                token.map(|token| takeover(token.user, "create an API token of")).unwrap_or_default()
            }
            Command::ChangeLogins(change) => self.provider_needs(change),
            _ => Vec::new(),
        }
    }

    /// The approvals needed to change an identity provider. A provider can grant any role and authenticate
    /// any of its users, so every two-person rule applies.
    fn provider_needs(&self, change: &ChangeLogins) -> Vec<ApprovalNeed> {
        let what = match change {
            ChangeLogins::SetProvider { name, provider } => {
                message::set_provider(name, self.provider_settings(provider).join(", "))
            }
            ChangeLogins::RemoveProvider { name } => message::remove_provider(name),
            ChangeLogins::Sync { .. }
            | ChangeLogins::Leave { .. }
            | ChangeLogins::NameStaff(_)
            | ChangeLogins::CountFailure { .. }
            | ChangeLogins::ForgetFailures { .. } => return Vec::new(),
        };

        let rules = self.tenancy.approvers.keys();
        rules
            .filter_map(|rule| self.coded_need(*rule, Guarded::Grant, Subject::City, vec![what.clone()]))
            .collect()
    }

    fn promotion_needs(&self, actor: Actor, update: &UpdateUser) -> Vec<ApprovalNeed> {
        let Some(user) = self.tenancy.users.get(&update.id) else { return Vec::new() };
        let subject = Subject::User(user.id);
        let title = self.title(subject);

        let was_admin = user.city_roles.contains(&CityRole::Admin);
        let is_admin = update.city_roles.as_ref().map_or(was_admin, |roles| roles.contains(&CityRole::Admin));
        let is_enabled_again = !user.enabled && update.enabled == Some(true);
        let becomes_admin = is_admin && (!was_admin || is_enabled_again);
        let admin = if becomes_admin {
            self.need(None, Guarded::Grant, subject, format!("make {title} an administrator"))
        } else {
            None
        };

        let raised =
            update.grants.iter().filter(|(project, role)| **role > user.grants.get(project).copied());
        let roles =
            raised.filter_map(|(project, role)| self.role_need(actor, *project, (*role)?, subject, &title));
        admin.into_iter().chain(roles).collect()
    }

    /// The approval needed to grant a role in a project. The project's own managers need none.
    fn role_need(
        &self,
        actor: Actor,
        project: ProjectId,
        role: ProjectRole,
        subject: Subject,
        who: &str,
    ) -> Option<ApprovalNeed> {
        if self.role_in_project(actor, project) == Some(ProjectRole::Manager) {
            return None;
        }

        let word = match role {
            ProjectRole::Reader => "reader",
            ProjectRole::Member => "member",
            ProjectRole::Manager => "manager",
        };

        let what = format!("make {who} a {word} of {}", self.title(Subject::Project(project)));
        self.need(Some(project), Guarded::Grant, subject, what)
    }

    /// The approvals needed to take over an account: one for each two-person rule under which the account has privileges.
    fn takeover_needs(&self, user: &User, what: &str) -> Vec<ApprovalNeed> {
        let mut rules = BTreeSet::new();
        for (rule, approvers) in &self.tenancy.approvers {
            if approvers.contains(&user.id) {
                rules.insert(*rule);
            }
        }
        for project in user.grants.keys() {
            if let Some((rule, _)) = self.two_person_rule(Some(*project)) {
                rules.insert(rule);
            }
        }
        for approval in self.tenancy.approvals.values() {
            if approval.requester == Some(user.id) && self.time < approval.expires_at {
                rules.insert(approval.need.rule);
            }
        }
        if user.city_roles.contains(&CityRole::Admin) {
            // The city's rule is the one without a project.
            rules.insert(None);
        }

        let subject = Subject::User(user.id);
        let what = format!("{what} {}", self.title(subject));
        rules.into_iter().filter_map(|rule| self.need(rule, Guarded::Grant, subject, what.clone())).collect()
    }
}
