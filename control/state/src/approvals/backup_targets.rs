//! The approvals for changes of backup targets. A target holds every project, so every two-person rule applies.

use scp_model::{
    Command, Name, ProjectId, Subject,
    backup::target::{ChangeTarget, TargetChange, TargetSetup},
    compliance::approval::{ApprovalNeed, Guarded},
    message::{self, Message},
};

use crate::{State, audit::subject_of};

impl State {
    /// Whether a project is deleted but a target still has its repository. The project's two-person rule
    /// stays in force for that long.
    pub fn is_only_in_backups(&self, project: ProjectId) -> bool {
        !self.tenancy.projects.contains_key(&project)
            && !self.residency.erasures.contains_key(&project)
            && self.backups.of_project(project).next().is_some()
    }

    /// The deleted project whose backups a command reads, or whose rule it changes.
    pub(super) fn deleted_project_of(&self, command: &Command) -> Option<ProjectId> {
        let Subject::Project(id) = subject_of(command) else { return None };
        let is_guarded = matches!(command, Command::RecordAccess(_) | Command::SetTwoPersonRule(_));
        (is_guarded && self.is_only_in_backups(id)).then_some(id)
    }

    pub(super) fn target_needs(&self, command: &ChangeTarget) -> Vec<ApprovalNeed> {
        let name = &command.target;
        let guarded = match &command.change {
            TargetChange::Add(setup) | TargetChange::Change(setup) => self.changed_target(name, setup),
            TargetChange::Remove => Some((Guarded::DeleteBackups, vec![message::stop_backups(name)])),
            TargetChange::TakeOver => Some((Guarded::DeleteBackups, vec![message::take_over_targets()])),
            TargetChange::RevealPassword => {
                Some((Guarded::Grant, vec![message::reveal_backup_password(name)]))
            }
            TargetChange::Forget { project, objects } => {
                return self.forget_need(name, *project, objects).into_iter().collect();
            }
            TargetChange::Run
            | TargetChange::Undelete
            | TargetChange::EndRecovery
            | TargetChange::ServerReady(_) => None,
        };

        let Some((action, messages)) = guarded else { return Vec::new() };
        let rules = self.tenancy.approvers.keys();
        rules.filter_map(|rule| self.coded_need(*rule, action, Subject::City, messages.clone())).collect()
    }

    /// The approval for deleting the backups of these objects. Unlike other changes, it concerns only one project.
    fn forget_need(&self, target: &Name, project: ProjectId, objects: &[Subject]) -> Option<ApprovalNeed> {
        let saved: Vec<_> =
            self.backup_histories(project).iter().flat_map(|history| history.objects()).collect();
        let named =
            objects.iter().filter_map(|subject| saved.iter().find(|object| object.subject == *subject));
        let messages = named.map(|object| {
            message::forget_backups(object.kind.word(), &object.name, object.subject.id(), target)
        });

        let is_known = self.tenancy.projects.contains_key(&project) || self.is_only_in_backups(project);
        self.coded_need(
            is_known.then_some(project),
            Guarded::DeleteBackups,
            Subject::City,
            messages.collect(),
        )
    }

    /// Describes a target change that sends data to a new place or weakens protection. The description
    /// ignores the result of testing the location, because that test runs after the approval.
    fn changed_target(&self, name: &Name, setup: &TargetSetup) -> Option<(Guarded, Vec<Message>)> {
        let location = &setup.access.location;
        let after = &setup.settings;
        let known = self.backups.targets.get(name).filter(|target| target.access.location == *location);
        let action = match known.map(|target| &target.settings) {
            Some(before) if after.accepts_old_key && !before.accepts_old_key => Guarded::LoosenPolicy,
            Some(before) if before.country == after.country && after.classes.is_subset(&before.classes) => {
                let is_weaker = after.classes != before.classes
                    || after.every_s > before.every_s
                    || !after.retention.includes(before.retention)
                    || (after.is_paused && !before.is_paused);
                if !is_weaker {
                    return None;
                }
                Guarded::DeleteBackups
            }
            Some(_) | None => Guarded::LoosenPolicy,
        };

        let classes: Vec<&str> = after.classes.iter().map(|class| class.word()).collect();
        let mut messages = vec![message::send_backups(
            classes.join(","),
            name,
            location.url(),
            after.every_s,
            after.retention,
        )];

        if let Some(country) = after.country {
            messages.push(message::declare_target_country(country));
        }
        if after.is_paused {
            messages.push(message::stop_backups(name));
        }
        if after.accepts_old_key {
            messages.push(message::accept_old_key(name));
        }
        Some((action, messages))
    }
}
