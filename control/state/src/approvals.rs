//! Decides which approvals a command needs under the [two-person rule](scp_model::compliance::approval).
//!
//! A project's own rule applies to it; without one, the city's does. Nodes and the leader need no approval. Nor does the city's
//! recovery: it returns lost objects their own data, and so discloses and overwrites nothing. Nor does the return of a failed
//! update, which sets aside only what that update wrote.
//!
//! # Guarantees
//! - Whoever is not a member of a project needs access for every command about it, except those in [`is_upkeep`]. A new command
//!   is therefore guarded by default.
//! - Without a rule nothing needs approval.
//!
//! # Caveats
//! Descriptions in prose are hashed into the audit chain, so their wording is a format. New needs use `coded_need`.

mod accounts;
mod backup_targets;

use std::collections::BTreeSet;

use scp_model::{
    Actor, Command, Kind, Level, ProjectId, Subject, Timestamp, UserId,
    app::App,
    backup::{
        schedule::BackupSchedule,
        vault::{ChangeVault, VaultChange, VaultSettings},
    },
    command::{
        Access, ChangeResource, DeleteImage, ImageChange, MoveToTrash, RecordAccess, RetireImage,
        SetDataRules, SetLegalBasis, SetTwoPersonRule,
    },
    compliance::{
        approval::{Approval, ApprovalNeed, Guarded},
        residency::{Clause, DataClass, DataRules, LegalBasis, Location},
    },
    image::Visibility,
    message::{self, Message},
    operation::OperationKind,
    resource::Spec,
    tenancy::ProjectRole,
    texts,
    treaty::Treaty,
};

use crate::{
    State,
    audit::{created, subject_of},
};

/// The user behind an actor; `None` for root on a server, or for a node.
pub fn requester(actor: Actor) -> Option<UserId> {
    match actor {
        Actor::User(user, _) | Actor::Program { user, .. } => Some(user),
        Actor::Node(_) | Actor::Leader(_) | Actor::Local(_) => None,
    }
}

impl State {
    /// The two-person rule that applies to a project or to the city: the rule's owner and its approvers.
    pub fn two_person_rule(
        &self,
        project: Option<ProjectId>,
    ) -> Option<(Option<ProjectId>, &BTreeSet<UserId>)> {
        [project, None].into_iter().find_map(|owner| Some((owner, self.tenancy.approvers.get(&owner)?)))
    }

    /// The approval needed to access a project; `None` if no rule applies.
    pub fn access_need(&self, project: ProjectId) -> Option<ApprovalNeed> {
        let subject = Subject::Project(project);
        if self.is_only_in_backups(project) {
            let name = self.deleted_projects_with_backups().get(&project).map(ToString::to_string);
            let messages = vec![message::restore_deleted_project(name.unwrap_or_default(), project)];
            return self.coded_need(Some(project), Guarded::Access, subject, messages);
        }

        self.need(Some(project), Guarded::Access, subject, texts::access_data(&self.title(subject)).into())
    }

    /// The actor's unexpired request, approval or emergency access that matches `need`, with its number. One
    /// that is already valid is preferred.
    pub fn approval_for(
        &self,
        actor: Actor,
        need: &ApprovalNeed,
        now: Timestamp,
    ) -> Option<(u64, &Approval)> {
        let own = self.tenancy.approvals.iter().filter(|(_, approval)| {
            approval.requester == requester(actor) && approval.need == *need && now < approval.expires_at
        });
        own.min_by_key(|(_, approval)| !approval.is_valid(now)).map(|(number, approval)| (*number, approval))
    }

    /// Returns the numbers of the approvals that cover a command, or the first `ApprovalNeed` that has no
    /// approval.
    pub fn approvals_of(
        &self,
        actor: Actor,
        command: &Command,
        now: Timestamp,
    ) -> Result<Vec<u64>, Box<ApprovalNeed>> {
        if self.tenancy.approvers.is_empty()
            || matches!(actor, Actor::Node(_) | Actor::Leader(_))
            || self.is_blind_restore(command)
        {
            return Ok(Vec::new());
        }

        if let Command::Amend(amend) = command
            && let Some(fence) = amend.fence
            && (self.running_recovery().is_some_and(|recovery| recovery.id == fence.operation)
                || self.is_return(fence.operation))
        {
            return Ok(Vec::new());
        }

        let covering = |need: ApprovalNeed| match self.approval_for(actor, &need, now) {
            Some((number, approval)) if approval.is_valid(now) => Ok(number),
            Some(_) | None => Err(Box::new(need)),
        };
        self.approval_needs(actor, unamended(command)).into_iter().map(covering).collect()
    }

    /// Whether the command is a step of a test restore, or of a restore that has itself created the command's
    /// project. Such steps need no approval: they show the user no data, and could not be approved in time.
    fn is_blind_restore(&self, command: &Command) -> bool {
        let Command::Amend(amend) = command else { return false };
        let Some(fence) = amend.fence else { return false };
        let Some(operation) = self.operations.running.get(&fence.operation) else { return false };
        let Some(project) = self.project_of_command(unamended(command)) else { return false };

        operation.work.is(OperationKind::BackupProof)
            || operation.work.recreates() && operation.created.contains(&Subject::Project(project))
    }

    fn need(
        &self,
        project: Option<ProjectId>,
        action: Guarded,
        subject: Subject,
        what: String,
    ) -> Option<ApprovalNeed> {
        let (rule, _) = self.two_person_rule(project)?;
        Some(ApprovalNeed { rule, project, action, subject, what, messages: Vec::new() })
    }

    fn coded_need(
        &self,
        project: Option<ProjectId>,
        action: Guarded,
        subject: Subject,
        messages: Vec<Message>,
    ) -> Option<ApprovalNeed> {
        Some(ApprovalNeed { messages, ..self.need(project, action, subject, String::new())? })
    }

    fn role_in_project(&self, actor: Actor, project: ProjectId) -> Option<ProjectRole> {
        self.tenancy.users.get(&requester(actor)?)?.grants.get(&project).copied()
    }

    fn approval_needs(&self, actor: Actor, command: &Command) -> Vec<ApprovalNeed> {
        let mut needs = self.account_needs(actor, command);
        needs.extend(self.city_need(command));

        if let Some(changes) = self.rerouting(command) {
            let rules = self.tenancy.approvers.keys();
            needs.extend(
                rules.filter_map(|rule| {
                    self.coded_need(*rule, Guarded::Grant, Subject::City, changes.clone())
                }),
            );
        }

        if let Command::ChangeTarget(change) = command {
            needs.extend(self.target_needs(change));
        }

        if let Command::ChangeVault(change) = command
            && let Some(change) = self.target_change_of(change)
        {
            // Add only the projects' rules, because the city's rule is already covered.
            needs.extend(self.target_needs(&change).into_iter().filter(|need| need.rule.is_some()));
        }

        // A switch moves each database that it replaces to the trash.
        if let Command::SwitchData(switch) = command {
            let replaced = switch.replacements.iter().map(|replacement| replacement.present);
            for key in replaced.filter(|key| key.kind == Kind::Database) {
                let deletion = Command::MoveToTrash(MoveToTrash::new(Subject::Resource(key)));
                needs.extend(self.approval_needs(actor, &deletion));
            }
        }

        // So does a move, with the application's databases.
        if let Command::HandOverApp(hand_over) = command
            && let Some(app) = self.spec_of::<App>(hand_over.app)
        {
            for key in app.template.data().into_iter().filter(|key| key.kind == Kind::Database) {
                let deletion = Command::MoveToTrash(MoveToTrash::new(Subject::Resource(key)));
                needs.extend(self.approval_needs(actor, &deletion));
            }
        }

        if let Command::SetLegalBasis(set) = command {
            needs.extend(self.legal_basis_needs(*set));
        }

        let project =
            self.project_of_command(command).filter(|project| self.tenancy.projects.contains_key(project));
        let Some(project) = project.or_else(|| self.deleted_project_of(command)) else { return needs };
        let own = self.project_need(project, command);

        // A deletion or policy change that has its own approval discloses no data, so it needs no approval for access as well.
        let is_covered = own.is_some()
            || is_upkeep(command)
            || self.describes_project(command)
            || self.is_open(actor, command);
        if !is_covered && self.role_in_project(actor, project) < Some(ProjectRole::Member) {
            needs.extend(self.access_need(project));
        }

        needs.extend(
            own.and_then(|(action, what)| self.need(Some(project), action, subject_of(command), what)),
        );
        needs
    }

    /// The project whose resources a command creates or works on.
    pub(crate) fn project_of_command(&self, command: &Command) -> Option<ProjectId> {
        match created(command) {
            Some((_, project)) => project,
            None => self.project_concerned(command),
        }
    }

    /// Whether the command changes only a project's description and metadata, such as its purpose and legal
    /// basis.
    fn describes_project(&self, command: &Command) -> bool {
        let Command::Amend(amend) = command else { return false };
        self.level >= Level::FOURTH && matches!(amend.subject, Subject::Project(_)) && amend.labels.is_empty()
    }

    /// Whether the command touches only what is public or shared with the actor.
    fn is_open(&self, actor: Actor, command: &Command) -> bool {
        let is_shared = |id| {
            let members =
                self.compute.images.get(&id).into_iter().flat_map(|image| image.settings.members.keys());
            members
                .copied()
                .filter(|project| self.role_in_project(actor, *project) >= Some(ProjectRole::Member))
                .collect::<Vec<_>>()
        };

        let is_public =
            |id| self.compute.images.get(&id).is_some_and(|image| image.visibility == Visibility::Public);
        match command {
            Command::RecordAccess(record) => match **record {
                RecordAccess { subject: Subject::Image(id), .. } => {
                    is_public(id) || !is_shared(id).is_empty()
                }
                RecordAccess { access: Access::Export, subject: Subject::Resource(key), ref abroad } => {
                    let app = if key.kind == Kind::App { self.spec_of::<App>(key.id) } else { None };
                    let published = app.and_then(|app| Some((app, app.publication.as_ref()?)));
                    published.is_some_and(|(app, publication)| {
                        abroad.is_some() || publication.package == app.template.package
                    })
                }
                _ => false,
            },
            // Operators maintain the public images.
            Command::CreateImage(create) => create.visibility == Visibility::Public,
            Command::RegisterImage(register) => register.visibility == Visibility::Public,
            Command::FillImage(fill) => is_public(fill.id),
            Command::DeleteImage(DeleteImage { id }) | Command::RetireImage(RetireImage { id }) => {
                is_public(*id)
            }
            Command::ChangeImage(change) if is_public(change.id) => true,
            Command::ChangeImage(change) => matches!(
                change.changes[..],
                [ImageChange::Member(member, _)] if is_shared(change.id).contains(&member)
            ),
            _ => false,
        }
    }

    /// Actions that need approval for everybody, including the project's members.
    fn project_need(&self, project: ProjectId, command: &Command) -> Option<(Guarded, String)> {
        let subject = subject_of(command);
        let title = self.title(subject);
        let kind = if let Subject::Resource(key) = subject { Some(key.kind) } else { None };
        Some(match command {
            Command::EraseProject(_) if self.residency.erasures.contains_key(&project) => return None,
            Command::EraseProject(_) => {
                (Guarded::Erase, format!("erase {title}, with its trash and backups"))
            }
            Command::DeleteProject(_) => (Guarded::Erase, format!("delete {title}, with its trash")),
            Command::DeleteResource(_) | Command::MoveToTrash(_) | Command::PurgeFromTrash(_) => {
                match kind? {
                    Kind::BackupSchedule => (Guarded::DeleteBackups, format!("delete {title}")),
                    Kind::Database if matches!(command, Command::MoveToTrash(_)) => (
                        Guarded::DeleteBackups,
                        format!("move {title} to the trash, where its backups expire"),
                    ),
                    Kind::Database => {
                        (Guarded::DeleteBackups, format!("delete {title} and its backups for good"))
                    }
                    _ => return None,
                }
            }
            Command::ChangeResource(change) => (Guarded::DeleteBackups, self.shortened(change, &title)?),
            Command::SetDataRules(set) => (Guarded::LoosenPolicy, self.loosened(set, &title)?),
            Command::SetDataClass(set) => {
                let or_project = |class: Option<DataClass>| class.unwrap_or(self.class_of_project(project));
                let before = or_project(self.residency.data_classes.get(&subject).copied());
                let after = or_project(set.class);
                if after >= before {
                    return None;
                }
                (Guarded::LoosenPolicy, format!("declare {title} to be {after} data"))
            }
            Command::SetTrashRetention(set) if set.retention_s < self.trash_retention_s(project) => (
                Guarded::LoosenPolicy,
                format!("shorten the trash retention of {title} to {} s", set.retention_s),
            ),
            Command::SetTwoPersonRule(set) => (Guarded::ChangeRule, self.changed_rule(set)?),
            _ => return None,
        })
    }

    fn shortened(&self, change: &ChangeResource, title: &str) -> Option<String> {
        let Spec::BackupSchedule(after) = &change.spec else { return None };
        let before = self.spec_of::<BackupSchedule>(change.id)?;
        let reach =
            |schedule: &BackupSchedule| u32::from(schedule.keep) * u32::from(schedule.every.minutes());
        let is_less = after.every.minutes() > before.every.minutes() || reach(after) < reach(before);
        if !is_less {
            return None;
        }
        Some(format!("let {title} keep {} backups, one every {} minutes", after.keep, after.every.minutes()))
    }

    fn loosened(&self, set: &SetDataRules, title: &str) -> Option<String> {
        let before = self.residency.projects.get(&set.project).cloned().unwrap_or_default();
        if before.all().all(|before| is_as_strict(&set.rules, before)) {
            return None;
        }
        let classes: Vec<&str> = set.rules.classes.iter().map(|class| class.word()).collect();
        let clauses: Vec<String> = set.rules.policy.clauses.iter().map(Clause::to_string).collect();
        Some(format!("give {title} the classes {} and the policy [{}]", classes.join(","), clauses.join(" ")))
    }

    fn changed_rule(&self, set: &SetTwoPersonRule) -> Option<String> {
        // An empty set switches the rule off. That is a change even if all of the rule's approvers were
        // deleted, because such a rule is still in force.
        let wanted = if set.approvers.is_empty() { None } else { Some(&set.approvers) };
        if self.tenancy.approvers.get(&set.project) == wanted {
            return None;
        }

        let owner = set.project.map_or("the city".into(), |project| self.title(Subject::Project(project)));
        let name = |user: &UserId| match self.name_of(Subject::User(*user)) {
            Some(name) => name.to_string(),
            None => user.to_string(),
        };
        let names: Vec<String> = set.approvers.iter().map(name).collect();
        Some(if names.is_empty() {
            format!("switch off the two-person rule of {owner}")
        } else {
            format!("make {} the approvers of {owner}", names.join(", "))
        })
    }

    /// The approval needed for an action that only the city's two-person rule guards.
    fn city_need(&self, command: &Command) -> Option<ApprovalNeed> {
        let subject = subject_of(command);
        let (action, subject, what) = match command {
            Command::SetTwoPersonRule(set) if set.project.is_none() => {
                (Guarded::ChangeRule, subject, self.changed_rule(set)?)
            }
            // The description omits the token's id, which differs in each attempt and would never match an
            // approval.
            Command::CreateJoinToken(_) => {
                (Guarded::Grant, Subject::City, "invite a server, whose root is an administrator".into())
            }
            Command::SetRecoveryKey(_) if self.keys.recovery_key.is_some() => {
                (Guarded::Grant, subject, "replace the recovery code".into())
            }
            Command::ChangeSettings(change)
                if change.requires_second_factor == Some(false) && self.settings.requires_second_factor =>
            {
                let messages = vec![message::allow_single_factor()];
                return self.coded_need(None, Guarded::LoosenPolicy, subject, messages);
            }
            Command::DeleteResource(delete)
                if delete.key.kind == Kind::Alert && self.project_of(subject).is_none() =>
            {
                (Guarded::LoosenPolicy, subject, format!("delete {}", self.title(subject)))
            }
            Command::ChangeVault(change) => {
                let (action, what) = self.changed_vault(change)?;
                (action, subject, what)
            }
            Command::CreateResource(create) => {
                (Guarded::LoosenPolicy, Subject::City, new_treaty(&create.spec, None)?)
            }
            Command::ChangeResource(change) => (
                Guarded::LoosenPolicy,
                Subject::City,
                new_treaty(&change.spec, self.spec_of::<Treaty>(change.id))?,
            ),
            _ => return None,
        };

        self.need(None, action, subject, what)
    }

    /// Describes a vault change that sends more data to a partner city, or retains fewer backups there.
    fn changed_vault(&self, change: &ChangeVault) -> Option<(Guarded, String)> {
        let city = &change.city;
        let before = self.residency.vaults.get(&change.city).map(|vault| &vault.settings);
        let after = match &change.change {
            VaultChange::Set(after) => after,
            VaultChange::Remove => {
                return before.map(|_| (Guarded::DeleteBackups, format!("stop the backups in {city}")));
            }
            VaultChange::BackUp | VaultChange::Restore { .. } | VaultChange::Host { .. } => return None,
        };

        let action = match before {
            Some(former)
                if former.classes == after.classes
                    && former.every_s >= after.every_s
                    && former.keep_s == after.keep_s =>
            {
                return None;
            }
            Some(former) if after.classes.is_subset(&former.classes) && after.keep_s <= former.keep_s => {
                Guarded::DeleteBackups
            }
            Some(_) | None => Guarded::LoosenPolicy,
        };

        let classes: Vec<&str> = after.classes.iter().map(|class| class.word()).collect();
        let VaultSettings { every_s, keep_s, .. } = after;
        Some((
            action,
            format!("back up {} data in {city} every {every_s} s, for {keep_s} s", classes.join(",")),
        ))
    }

    /// The approvals needed to change a country's legal basis. Each two-person rule must approve if the
    /// change lets the data of one of its projects be in that country, or stay there longer.
    fn legal_basis_needs(&self, set: SetLegalBasis) -> Vec<ApprovalNeed> {
        let SetLegalBasis { country, basis } = set;
        let before = self.law_in(country);
        let after = Location { country, basis: basis.unwrap_or_else(|| LegalBasis::of(country)) };
        let opens = |rules: &DataRules| {
            let allows = |class, at, time| self.breaks(rules, Some(class), at, time).is_none();
            let ends = if let LegalBasis::Adequacy { ends: Some(day) } = before.basis {
                day.begins()
            } else {
                self.time
            };
            let mut cases =
                rules.classes.iter().flat_map(|class| [(*class, self.time), (*class, ends.max(self.time))]);
            cases.any(|(class, time)| allows(class, after, time) && !allows(class, before, time))
        };

        let affected = self.residency.projects.iter().filter(|(_, residency)| residency.all().any(opens));
        let rules: BTreeSet<_> =
            affected.filter_map(|(project, _)| Some(self.two_person_rule(Some(*project))?.0)).collect();
        let what = format!("set the legal basis of {country} to {}", after.basis);
        rules
            .into_iter()
            .filter_map(|rule| self.need(rule, Guarded::LoosenPolicy, Subject::City, what.clone()))
            .collect()
    }
}

/// Unwraps the command inside an `Amend`.
pub(crate) fn unamended(command: &Command) -> &Command {
    match command {
        Command::Amend(amend) => amend.command.as_ref().unwrap_or(command),
        _ => command,
    }
}

/// Whether an administrator may apply the command to any project, because it neither discloses nor destroys
/// data.
fn is_upkeep(command: &Command) -> bool {
    // Changing an operation needs no approval, because each of its steps is checked separately. Cancelling is
    // the exception: it deletes what the operation has created.
    if let Command::ChangeOperation(operation) = command {
        return operation.change != scp_model::operation::OperationChange::Cancel;
    }

    matches!(
        command,
        Command::SetQuota(_) | Command::SetResourceQuota(_) | Command::ChangeEgress(_) | Command::SetVmPower(_)
        | Command::RebootVm(_) | Command::EvacuateVm(_) | Command::ReplacePrimary(_) | Command::RecordAttempt(_)
        | Command::MigrateVm(_) | Command::RequestApproval(_) | Command::DecideApproval(_) | Command::OpenEmergencyAccess(_)
        // These commands need a separate approval if they loosen a restriction.
        | Command::SetDataRules(_) | Command::SetDataClass(_) | Command::SetTrashRetention(_)
        | Command::SetTwoPersonRule(_) | Command::EraseProject(_)
    )
}

/// Whether the data rules `after` forbid everything that `before` forbids. Places are compared literally: the
/// country `PT` does not count as a part of `eea`.
pub(crate) fn is_as_strict(after: &DataRules, before: &DataRules) -> bool {
    let is_kept = |old: &Clause| {
        after.policy.clauses.iter().any(|new| new.class <= old.class && new.places.is_subset(&old.places))
    };
    after.class() >= before.class() && before.policy.clauses.iter().all(is_kept)
}

/// Describes a treaty that is new, has other terms, or is no longer suspended.
fn new_treaty(spec: &Spec, before: Option<&Treaty>) -> Option<String> {
    let Spec::Treaty(after) = spec else { return None };
    if before.is_some_and(|before| {
        before.document == after.document && (after.is_suspended || !before.is_suspended)
    }) {
        return None;
    }

    let questions: Vec<&str> = after.questions.iter().map(|question| question.word()).collect();
    let Treaty { key, country, data, .. } = after;
    Some(format!(
        "put a treaty in force with the city in {country} whose key is {key}: {data} data, questions about {}",
        questions.join(",")
    ))
}
