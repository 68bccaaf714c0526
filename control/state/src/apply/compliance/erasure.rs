//! [Erases](scp_model::compliance::erasure) a project. The erasure is part of the state and advances with the log, so it needs no client and
//! continues after any restart.
//!
//! # Guarantees
//! - From its start, users change nothing in the project and read none of its data, and nobody creates anything in it.
//! - The project's key is removed last: the backup folders need it.
//! - A server that is down delays nothing but a backup folder that only it sees. Its holdings stay listed.

use std::collections::BTreeSet;

use scp_model::{
    Actor, Command, EventKind, Kind, ProjectId, Rejection, ResourceId, ResourceKey, Subject, UserId, VmId,
    backup::schedule::BackupSchedule,
    command::{ConfirmFolderErasure, DeleteKeypair, DeleteProject, EraseProject, RetireImage},
    compliance::erasure::ProjectErasure,
    database::Database,
    resource::{Of, Resource, Spec},
    tenancy::ProjectRole,
};

use crate::{
    State,
    apply::{Change, Effect, Verdict, check::stale},
    approvals::unamended,
    audit::created,
    vaults::fetched_id,
};

/// Maximum number of erasure records. Beyond it, the oldest record is dropped, and its erasure certificate
/// can no longer be fetched.
const ERASURES_MAX: usize = 10_000;
/// Maximum length of each list in a record, which has to fit in a snapshot's frame.
const LISTED_MAX: usize = 10_000;
const FOLDERS_MAX: usize = 100;

impl Effect for EraseProject {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let state = &*change.state;
        let id = self.id;
        if state.residency.erasures.contains_key(&id) {
            return Ok(());
        }

        let project = state.known_project(id)?;
        state.may_erase(id)?;

        let managers =
            state.tenancy.users.values().filter(|user| user.grants.get(&id) == Some(&ProjectRole::Manager));
        let databases =
            state.resources_and_trash_of(Kind::Database).filter(|resource| resource.project == Some(id));
        let department = state.name_of(Subject::Department(project.department));
        let erasure = ProjectErasure {
            name: project.name.clone(),
            department: department.expect("a project has a department").clone(),
            project_created_at: project.created_at,
            started_at: change.now(),
            requested_by: change.actor_name(),
            approved_by: Vec::new(),
            managers: managers.map(|user| user.id).take(LISTED_MAX).collect(),
            databases: databases.flat_map(with_fetched).take(LISTED_MAX).collect(),
            folders: Default::default(),
            removed_at: None,
            had_key: false,
        };

        let erasures = &mut change.state.residency.erasures;
        let ended = erasures.iter().filter_map(|(id, erasure)| Some((erasure.removed_at?, *id)));
        if erasures.len() >= ERASURES_MAX
            && let Some((_, oldest)) = ended.min()
        {
            erasures.remove(&oldest);
        }

        erasures.insert(id, erasure);
        change.event(Subject::Project(id), Some(id), EventKind::ProjectErasureStarted);
        change.cancel_copies_of(id);
        change.advance_erasure(id);
        Ok(())
    }
}

/// The database's id, plus the id of the backup files that it was restored from if they were fetched from a
/// vault.
fn with_fetched(database: &Resource) -> impl Iterator<Item = ResourceId> + use<> {
    let source = Database::of(&database.spec).and_then(|database| database.from.as_ref()).map(|from| from.of);
    std::iter::once(database.id).chain(source.filter(|of| *of == fetched_id(database.id)))
}

impl Effect for ConfirmFolderErasure {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let state = &*change.state;
        let now = change.now();
        let key = ResourceKey { kind: Kind::BackupSchedule, id: self.schedule };
        let project = state.known_resource(key)?.project.filter(|project| state.is_being_erased(*project));
        let project = project.ok_or_else(|| stale("its project is not being erased"))?;

        let schedule =
            state.spec_of::<BackupSchedule>(self.schedule).expect("the schedule was found above").clone();
        if schedule.run.is_none_or(|run| run.node != self.node) {
            return Err(stale("the node has not claimed the schedule"));
        }

        let folder = (schedule.folder.clone(), state.known_node(self.node)?.profile.name.clone());
        let erasure = change.state.residency.erasures.get_mut(&project).expect("it is being erased");
        if erasure.folders.len() < FOLDERS_MAX {
            erasure.folders.insert(folder, now);
        }

        // Clear the schedule's volumes first, so that deleting it lists no backups as left behind.
        change.respec(key, Spec::BackupSchedule(BackupSchedule { volumes: Default::default(), ..schedule }));
        change.drop_resource(key);
        Ok(())
    }
}

impl State {
    /// Whether the project's erasure has started, and the project still exists.
    pub fn is_being_erased(&self, project: ProjectId) -> bool {
        self.residency.erasures.get(&project).is_some_and(|erasure| erasure.removed_at.is_none())
    }

    fn may_erase(&self, project: ProjectId) -> Verdict {
        for vm in self.vms_of(project) {
            self.is_unprotected(Subject::Vm(vm.id))?;
            self.is_unlocked(vm.id)?;
        }

        let mut resources = self.resources.values().filter(|resource| resource.project == Some(project));
        resources.try_for_each(|resource| self.is_unprotected(Subject::Resource(resource.key())))?;

        let mut images = self.compute.images.values().filter(|image| image.project == project);
        if let Some(image) = images.find(|image| image.settings.is_protected && !image.is_deleted) {
            return Err(Rejection::Protected { subject: Subject::Image(image.id) });
        }

        let settings = self.app_settings();
        let mut roots = settings.roots.iter();
        match roots.find(|(_, root)| self.project_of(Subject::Image(root.archive)) == Some(project)) {
            Some((name, _)) => Err(Rejection::InUse {
                subject: Subject::Project(project),
                by: format!("the added runtime {name}"),
            }),
            None => Ok(()),
        }
    }

    /// Checks that a command does not touch an erased project.
    pub(in crate::apply) fn respects_erasures(&self, actor: Actor, command: &Command) -> Verdict {
        if self.residency.erasures.is_empty() {
            return Ok(());
        }

        let command = unamended(command);
        let Some(project) =
            self.project_of_command(command).filter(|project| self.residency.erasures.contains_key(project))
        else {
            return Ok(());
        };

        let subject = Subject::Project(project);
        // The id of an erased project is never used again.
        if matches!(command, Command::CreateProject(_)) {
            return Err(Rejection::IdTaken { subject });
        }
        if !self.is_being_erased(project) {
            return Ok(());
        }

        let is_allowed = match command {
            Command::EraseProject(_) | Command::RecordAttempt(_) => true,
            // Allow deleting a backup schedule, and approving that, so that an erasure can finish when its
            // backup folder is lost.
            Command::DeleteResource(delete) => delete.key.kind == Kind::BackupSchedule,
            Command::RequestApproval(_) | Command::DecideApproval(_) => true,
            _ => matches!(actor, Actor::Node(_) | Actor::Leader(_)) && created(command).is_none(),
        };
        if is_allowed { Ok(()) } else { Err(Rejection::WrongState { subject, state: "being erased".into() }) }
    }

    pub(super) fn record_approvers(&mut self, project: ProjectId, approvers: &BTreeSet<UserId>) {
        let names =
            approvers.iter().filter_map(|approver| self.name_of(Subject::User(*approver)).cloned()).collect();
        if let Some(erasure) = self.residency.erasures.get_mut(&project) {
            erasure.approved_by = names;
        }
    }
}

impl Change<'_> {
    /// Runs after every command, and continues the erasures that waited for something that is now gone.
    pub(in crate::apply) fn advance_erasures(&mut self) {
        if self.state.residency.erasures.is_empty() {
            return;
        }

        let deletions = self
            .events
            .iter()
            .filter(|event| matches!(event.kind, EventKind::VmDeleted | EventKind::ResourceDeleted { .. }));
        let projects: BTreeSet<ProjectId> = deletions.filter_map(|deletion| deletion.project).collect();
        for project in projects {
            if self.state.is_being_erased(project) {
                self.advance_erasure(project);
            }
        }
    }

    /// Deletes everything of the project that can be deleted now.
    pub(in crate::apply) fn advance_erasure(&mut self, project: ProjectId) {
        for id in self.state.vms_of(project).map(|vm| vm.id).collect::<Vec<VmId>>() {
            let vm = self.state.compute.vms.get_mut(&id).expect("the VM was listed above");
            vm.goes_to_trash = false;
            if !vm.is_deleting() {
                self.begin_deletion(id);
            }
        }

        self.purge_trash_of(project);
        self.drop_all(project, |kind| {
            matches!(kind, Kind::IscsiExport | Kind::LoadBalancer | Kind::App | Kind::Database)
        });
        if self.state.vms_of(project).next().is_some() {
            return;
        }

        self.drop_all(project, |kind| kind != Kind::BackupSchedule);
        self.drop_images_and_keypairs(project);
        if self.state.count_of(project, Kind::BackupSchedule) > 0 {
            return;
        }

        let now = self.now();
        let had_key = self.state.keys.projects.contains_key(&project);
        if (DeleteProject { id: project }).apply(self).is_ok() {
            let erasure = self.state.residency.erasures.get_mut(&project).expect("it is being erased");
            erasure.removed_at = Some(now);
            erasure.had_key = had_key;
        }
    }

    /// Deletes the project's resources of the kinds that are due, dependent resources first: each kind is
    /// declared after the kinds that it uses.
    pub(in crate::apply) fn drop_all(&mut self, project: ProjectId, is_due: impl Fn(Kind) -> bool) {
        let own = self.state.resources.values().filter(|resource| resource.project == Some(project));
        let keys: Vec<ResourceKey> =
            own.map(|resource| resource.key()).filter(|key| is_due(key.kind)).collect();
        for key in keys.into_iter().rev() {
            // The resource may already have been deleted with the resource that it belongs to.
            if self.state.resources.contains_key(&key) {
                self.drop_resource(key);
            }
        }
    }

    /// Deletes the project's images and keypairs. An image's data stays for as long as another project's disk
    /// reads from it.
    fn drop_images_and_keypairs(&mut self, project: ProjectId) {
        let images =
            self.state.compute.images.values().filter(|image| image.project == project && !image.is_deleted);
        for id in images.map(|image| image.id).collect::<Vec<_>>() {
            RetireImage { id }.apply(self).expect("no image was protected when the project was frozen");
        }
        self.drop_archives_of(project);

        let keypairs = self.state.tenancy.keypairs.values().filter(|keypair| keypair.project == project);
        for id in keypairs.map(|keypair| keypair.id).collect::<Vec<_>>() {
            DeleteKeypair { id }.apply(self).expect("the keypair was listed above");
        }
    }
}
