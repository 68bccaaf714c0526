//! The life cycle of [operations](scp_model::operation).
//!
//! # Guarantees
//! - A runner's command takes effect only while the operation runs at the runner's epoch.
//! - The last command and the success are one commit, so a cancellation never removes a finished result.
//! - A failure or cancellation deletes what the operation has created in the same commit. That needs no runner and no role.
//! - That commit also starts the applications and VMs that a restore has stopped.
//! - A published operation only goes forward. A rehearsal is never published, and its end deletes its copy.
//! - A restart that fails ends its drain, unless the server is down after the order to reboot.

mod maintenance;

use scp_model::{
    Actor, Command, Epoch, Kind, Level, NodeId, OperationId, ProjectId, Rejection, ResourceId, ResourceKey,
    Subject,
    command::{
        ChangeResource, DeleteDepartment, DeleteFlavor, DeleteImage, DeleteKeypair, DeleteProject,
        DeleteResource, DeleteVm,
    },
    database::Database,
    encryption::secret::plain_len,
    message,
    operation::{
        ATTEMPTS_MAX, CANCEL_REQUESTED, ChangeOperation, Operation, OperationChange, OperationError,
        OperationFence, OperationKind, OperationPhase, OperationProgress, OperationUpdate, REHEARSED,
        RELEASED, RENEWED, STAGE, Undo, Work,
    },
    resource::Spec,
};

use super::{Change, Effect, Verdict, check::coded_bytes_within};
use crate::{
    State, audit,
    limits::{
        OPERATION_ERROR_BYTES_MAX, OPERATION_PARAMETERS_BYTES_MAX, OPERATION_REPORT_BYTES_MAX,
        OPERATIONS_ENDED_MAX, OPERATIONS_OF_PROJECT_MAX,
    },
};

impl Effect for ChangeOperation {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let id = self.id;
        let state = &*change.state;
        let work = match &self.change {
            OperationChange::Start { work, .. } => Some(work),
            _ => state.operations.get(id).map(|operation| &operation.work),
        };

        if work.is_none_or(|work| work.subject() != self.subject) {
            return Err(message::unknown_operation().invalid("operation"));
        }

        let next = Epoch(change.index);
        let progress = OperationProgress::default();
        let changed = match self.change.clone() {
            OperationChange::Start { work, runner } => return change.start_operation(id, work, runner),
            OperationChange::Assign { epoch, runner } => {
                state.known_node(runner)?;
                let operation = state.operation_at(id, epoch)?;
                // A runner hands a copy over only before it has read anything, so that is no attempt.
                let has_only_waited = state.level >= Level::FIFTH
                    && change.actor == Actor::Leader(operation.runner)
                    && operation.progress == progress
                    && !matches!(operation.work, Work::Workflow(_));
                let attempts = operation.attempts.saturating_sub(has_only_waited.into());
                Operation { runner, epoch: next, attempts, progress, ..operation }
            }
            OperationChange::Claim { epoch, runner } => {
                let mut operation = state.operation_of(id, epoch, runner)?;
                if operation.work.starts_over() {
                    change.undo(&mut operation);
                }
                change.undo_rehearsal(&mut operation);

                if operation.attempts < ATTEMPTS_MAX {
                    Operation { epoch: next, attempts: operation.attempts + 1, progress, ..operation }
                } else {
                    Operation { phase: OperationPhase::Failed(OperationError::TooManyAttempts), ..operation }
                }
            }
            OperationChange::Update { epoch, runner, update } => {
                let operation = state.operation_of(id, epoch, runner)?;
                updated(change, operation, update)?
            }
            OperationChange::Fail { epoch, runner, error } => {
                if let OperationError::Step(text) = &error {
                    coded_bytes_within("error", plain_len(text.as_bytes()), OPERATION_ERROR_BYTES_MAX)?;
                }
                Operation { phase: OperationPhase::Failed(error), ..state.operation_of(id, epoch, runner)? }
            }
            OperationChange::Renew => return change.note_lease(id, RENEWED),
            OperationChange::Release => return change.note_lease(id, RELEASED),
            OperationChange::Cancel => {
                let Some(operation) =
                    state.operations.running.get(&id).filter(|operation| operation.may_cancel())
                else {
                    return Ok(());
                };

                let mut operation = Operation::clone(operation);
                if operation.is_published {
                    operation.checkpoints.insert(CANCEL_REQUESTED.into(), String::new());
                } else {
                    change.cancel_upgrade_of(&operation)?;
                    operation.phase = OperationPhase::Cancelled;
                }
                operation
            }
        };

        change.store_operation(changed);
        Ok(())
    }
}

fn updated(
    change: &mut Change<'_>,
    mut operation: Operation,
    update: OperationUpdate,
) -> Result<Operation, Rejection> {
    match update {
        OperationUpdate::Progress(progress) => operation.progress = progress,
        OperationUpdate::Report(report) => operation.report = report,
        OperationUpdate::Checkpoint { name, value } => {
            if name == REHEARSED {
                change.undo_rehearsal(&mut operation);
            }
            operation.checkpoints.insert(name, value);
        }
        OperationUpdate::Fill { volume, step } => change.step_fill(&operation, volume, step)?,
        OperationUpdate::Fetch { files, project, name } => {
            change.list_fetched(files, project, &name, operation.runner)?;
            if !operation.fetched.contains(&files) {
                operation.fetched.push(files);
            }
        }
        OperationUpdate::KeepSnapshot(id) => change.keep_snapshot(&operation, id),
        OperationUpdate::RestartEmpty(key) => change.restart_empty(key)?,
        OperationUpdate::FilesReverted(app) => change.accept_reverted_files(app),
        OperationUpdate::ReturnToRelease { app, release } => change.return_to_release(app, release),
        OperationUpdate::StartStage(stage) => {
            if operation.checkpoints.contains_key(CANCEL_REQUESTED) {
                operation.phase = OperationPhase::Cancelled;
            }
            operation.checkpoints = [(STAGE.into(), stage)].into();
            operation.is_published = false;
            operation.drained = None;
        }
        OperationUpdate::Publish => {
            change.release_held(&operation);
            operation.is_published = true;
        }
        OperationUpdate::Succeed(report) => {
            operation.report = report;
            operation.phase = OperationPhase::Succeeded;
        }
    }

    if !operation.report.is_empty() {
        coded_bytes_within("report", plain_len(operation.report.as_bytes()), OPERATION_REPORT_BYTES_MAX)?;
    }

    Ok(operation)
}

impl State {
    /// Returns a copy of the operation's record; refused unless the operation runs at `epoch`.
    pub(super) fn operation_at(&self, id: OperationId, epoch: Epoch) -> Result<Operation, Rejection> {
        match self.operations.running.get(&id) {
            Some(operation) if operation.epoch == epoch => Ok(Operation::clone(operation)),
            other => Err(Rejection::StaleEpoch {
                got: epoch.0,
                granted: other.map_or(self.index, |operation| operation.epoch.0),
            }),
        }
    }

    fn goes_with_its_vm(&self, key: ResourceKey) -> bool {
        let vm = self.resources.get(&key).and_then(|resource| self.compute.vms.get(&resource.made_for?));
        vm.is_some_and(|vm| vm.is_deleting())
    }

    fn operation_of(&self, id: OperationId, epoch: Epoch, runner: NodeId) -> Result<Operation, Rejection> {
        Some(self.operation_at(id, epoch)?)
            .filter(|operation| operation.runner == runner)
            .ok_or_else(|| message::other_runner().invalid("runner"))
    }
}

impl Change<'_> {
    fn start_operation(&mut self, id: OperationId, work: Work, runner: NodeId) -> Verdict {
        let operations = &self.state.operations;
        // If the operation id exists, treat the command as a retry without comparing the parameters. They are
        // encrypted and cannot be compared, and a workflow's id is derived from its request.
        if matches!(work, Work::Workflow(_)) && operations.get(id).is_some() {
            return Ok(());
        }

        if let Some(known) =
            operations.get(id).filter(|operation| !matches!(operation.phase, OperationPhase::Failed(_)))
        {
            return if known.work == work { Ok(()) } else { Err(Rejection::KeyReused) };
        }

        work.project().map(|project| self.state.known_project(project)).transpose()?;
        self.state.known_node(runner)?;

        if let Work::Workflow(workflow) = &work {
            coded_bytes_within(
                "body",
                plain_len(workflow.parameters.as_bytes()),
                OPERATION_PARAMETERS_BYTES_MAX,
            )?;
        }

        if operations.rival_of(&work).is_some() {
            return Err(Rejection::NameTaken { kind: "operation".into(), name: work.name().to_string() });
        }

        let running = operations
            .running
            .values()
            .filter(|operation| operation.work.project() == work.project())
            .count();
        if running >= OPERATIONS_OF_PROJECT_MAX && !self.state.is_return(id) {
            return Err(message::too_many_operations(OPERATIONS_OF_PROJECT_MAX).limit_reached());
        }

        if work.is(OperationKind::CityRecovery) {
            self.state.retry_listings();
        }

        self.store_operation(Operation {
            id,
            actor: self.requester,
            work,
            runner,
            epoch: Epoch(self.index),
            attempts: 0,
            progress: OperationProgress::default(),
            created: Vec::new(),
            undone: Vec::new(),
            database_users: Vec::new(),
            drained: None,
            upgraded: None,
            fetched: Vec::new(),
            is_published: false,
            checkpoints: Default::default(),
            report: String::new(),
            phase: OperationPhase::Running,
            started_at: self.now(),
            changed_at: self.now(),
            ended_at: None,
            stopped: Vec::new(),
        });
        Ok(())
    }

    /// Records in a checkpoint that a download's client has renewed or released its lease. `changed_at` is
    /// not updated, because the scheduler uses it to detect a silent runner.
    fn note_lease(&mut self, id: OperationId, checkpoint: &str) -> Verdict {
        if let Some(mut operation) =
            self.state.operations.running.get(&id).map(|operation| Operation::clone(operation))
        {
            operation.checkpoints.insert(checkpoint.into(), self.index.to_string());
            self.state.operations.store(operation);
        }
        Ok(())
    }

    /// Applies `step`, which executes `command`, as a part of an operation.
    pub(super) fn fenced(
        &mut self,
        fence: OperationFence,
        command: Option<&Command>,
        step: impl FnOnce(&mut Self) -> Verdict,
    ) -> Verdict {
        let mut operation = self.state.operation_at(fence.operation, fence.epoch)?;
        let created = command.filter(|command| audit::created(command).is_some()).map(audit::subject_of);
        let created = created.filter(|subject| self.state.name_of(*subject).is_none());
        operation.created.extend(created);

        if let Some(Command::ChangeResource(change)) = command
            && let (Spec::Database(new), Some(old)) =
                (&change.spec, self.state.spec_of::<Database>(change.id))
        {
            let added = new.users.keys().filter(|name| !old.users.contains_key(*name));
            operation.database_users.extend(added.map(|name| (change.id, name.to_string())));
        }

        if let Some(command) = command {
            self.note_maintenance(&mut operation, command);
        }

        match created {
            Some(created) if fence.fills => self.whole(|change| {
                step(change)?;
                change.reserve_for_fill(fence.operation, created)
            })?,
            Some(_) | None => step(self)?,
        }

        operation.is_published |= fence.publishes;
        if fence.is_last {
            operation.phase = OperationPhase::Succeeded;
        }
        self.store_operation(operation);
        Ok(())
    }

    /// Ends all operations in a city that is rebuilt. A half-imported database would otherwise pass for a complete one.
    pub(super) fn cancel_operations(&mut self) {
        for (_, operation) in self.state.operations.running.clone() {
            self.store_operation(Operation {
                phase: OperationPhase::Cancelled,
                ..Operation::clone(&operation)
            });
        }
    }

    /// Cancels the restores that copy this project into a new one, or an application into another, and can still be undone, because erasing
    /// the project would not erase the copy.
    pub(super) fn cancel_copies_of(&mut self, project: ProjectId) {
        let source = Subject::Project(project);
        for (_, operation) in self.state.operations.running.clone() {
            let is_copy = operation.work.recreates()
                && operation.work.project().is_none()
                && !operation.created.contains(&source);
            let is_elsewhere =
                |created: &Subject| self.state.project_of(*created).is_some_and(|other| other != project);
            let is_move = self.state.level >= Level::FIFTH
                && operation.work.recreates()
                && operation.created.iter().any(is_elsewhere);
            if (is_copy || is_move) && operation.work.subject() == source && !operation.is_published {
                self.store_operation(Operation {
                    phase: OperationPhase::Cancelled,
                    ..Operation::clone(&operation)
                });
            }
        }
    }

    fn store_operation(&mut self, mut operation: Operation) {
        operation.changed_at = self.now();
        // The point of no return of a push to a copy is none for the operation.
        if operation.is_rehearsing() {
            operation.is_published = false;
        }

        if matches!(operation.phase, OperationPhase::Failed(_) | OperationPhase::Cancelled)
            && !operation.is_published
            || operation.phase == OperationPhase::Succeeded && operation.work.undo() == Undo::Always
        {
            self.undo(&mut operation);
        }

        if operation.epoch == Epoch(self.index) {
            self.pause_fills(|fill| fill.operation == operation.id);
        }

        if operation.phase != OperationPhase::Running {
            self.abandon_fills_of(operation.id);
            self.end_maintenance(&mut operation);
            self.end_return(&operation);
            operation.ended_at = Some(self.now());

            // Keep the checkpoints of a failed operation: they show what it left behind.
            operation.checkpoints.retain(|_, _| operation.phase != OperationPhase::Succeeded);

            if let Work::Workflow(work) = &mut operation.work {
                work.parameters.clear();
                for id in std::mem::take(&mut work.files) {
                    self.delete_upload_of(operation.actor, id);
                }
            }

            let ended = &mut self.state.operations.ended;
            let oldest =
                ended.values().min_by_key(|operation| operation.ended_at).map(|operation| operation.id);
            if ended.len() >= OPERATIONS_ENDED_MAX
                && let Some(oldest) = oldest
            {
                ended.remove(&oldest);
            }
        }

        let id = operation.id;
        let ends_download = operation.work.is(OperationKind::ExportDownload) && operation.ended_at.is_some();
        self.state.operations.store(operation);
        if ends_download {
            self.settle_download(id);
        }
    }

    /// Deletes a rehearsal's copy, and the checkpoints that would make a later push skip its steps.
    fn undo_rehearsal(&mut self, operation: &mut Operation) {
        if operation.is_rehearsing() {
            self.undo(operation);
            operation.checkpoints.clear();
        }
    }

    /// Deletes the operation's objects, newest first. An object that is in use or protected stays in the
    /// operation's list.
    pub(super) fn undo(&mut self, operation: &mut Operation) {
        let undo = operation.undo();
        if undo == Undo::AllAndFreeIds {
            operation.undone.extend(&operation.created);
        }

        for subject in &operation.created {
            if undo != Undo::Unprotected {
                self.unprotect_restored(*subject);
            }
            if let Subject::Resource(ResourceKey { kind: Kind::Database, id }) = subject
                && undo == Undo::Always
            {
                operation.fetched.push(*id);
            }
        }

        for subject in std::mem::take(&mut operation.created).into_iter().rev() {
            if !self.delete_created(subject) {
                operation.created.insert(0, subject);
            }
        }
        // Try once more, because an older object may have blocked the deletion of a newer one.
        operation.created.retain(|subject| !self.delete_created(*subject));
        for (database, user) in std::mem::take(&mut operation.database_users) {
            self.remove_database_user(database, &user);
        }
    }

    /// Deletes an object that an operation created. Returns whether it is gone or being deleted.
    fn delete_created(&mut self, subject: Subject) -> bool {
        let deleted = match subject {
            Subject::Image(id) => self.delete_unused_archive(id).or_else(|_| DeleteImage { id }.apply(self)),
            Subject::Resource(key) if key.kind == Kind::Volume && self.state.goes_with_its_vm(key) => Ok(()),
            Subject::Resource(key) => DeleteResource { key }.apply(self),
            Subject::Vm(vm) => DeleteVm { vm }.apply(self),
            Subject::Flavor(id) => DeleteFlavor { id }.apply(self),
            Subject::Keypair(id) => DeleteKeypair { id }.apply(self),
            Subject::Project(id) => DeleteProject { id }.apply(self),
            Subject::Department(id) => DeleteDepartment { id }.apply(self),
            _ => return false,
        };
        matches!(deleted, Ok(()) | Err(Rejection::NotFound { .. }))
    }

    /// Removes a database user, unless an application has been bound with it meanwhile.
    fn remove_database_user(&mut self, id: ResourceId, user: &str) -> Option<()> {
        let is_bound = self
            .state
            .apps()
            .flat_map(|app| app.spec.template.databases.values())
            .any(|binding| binding.database == id && binding.user.as_str() == user);
        if is_bound {
            return None;
        }

        let basis = self.state.resources.get(&ResourceKey { kind: Kind::Database, id })?.generation;
        let mut database = self.state.spec_of::<Database>(id)?.clone();
        database.remove_user(user);
        ChangeResource { id, basis, spec: Spec::Database(database) }.apply(self).ok()
    }
}
