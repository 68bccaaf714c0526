//! The life cycle of [operations](scp_model::operation).
//!
//! # Guarantees
//! - A runner's command takes effect only while the operation runs at the runner's epoch.
//! - The last command and the success are one commit, so a cancellation never removes a finished result.
//! - A failure or cancellation deletes what the operation has created in the same commit. That needs no runner and no role.

use scp_model::{
    Command, Epoch, NodeId, OperationId, Rejection, Subject,
    command::DeleteImage,
    operation::{
        ATTEMPTS_MAX, ChangeOperation, Operation, OperationChange, OperationError, OperationFence,
        OperationPhase, OperationProgress, Work,
    },
};

use super::{
    Change, Effect, Verdict,
    check::{bytes_within, invalid, room_for},
};
use crate::{
    State, audit,
    limits::{OPERATION_ERROR_BYTES_MAX, OPERATIONS_ENDED_MAX, OPERATIONS_OF_PROJECT_MAX},
};

impl Effect for ChangeOperation {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let (id, state) = (self.id, &*change.state);
        let work = match &self.change {
            OperationChange::Start { work, .. } => Some(work),
            _ => state.operations.get(id).map(|it| &it.work),
        };
        if work.is_none_or(|work| work.subject() != self.subject) {
            return Err(invalid("operation", "is unknown"));
        }
        let (next, progress) = (Epoch(change.index), OperationProgress::default());
        let changed = match self.change.clone() {
            OperationChange::Start { work, runner } => return change.start_operation(id, work, runner),
            OperationChange::Assign { epoch, runner } => {
                state.known_node(runner)?;
                Operation { runner, epoch: next, progress, ..state.operation_at(id, epoch)? }
            }
            OperationChange::Claim { epoch, runner } => {
                let mut operation = state.operation_of(id, epoch, runner)?;
                if operation.work.starts_over() {
                    change.undo(&mut operation);
                }
                match operation.attempts < ATTEMPTS_MAX {
                    true => {
                        Operation { epoch: next, attempts: operation.attempts + 1, progress, ..operation }
                    }
                    false => Operation {
                        phase: OperationPhase::Failed(OperationError::TooManyAttempts),
                        ..operation
                    },
                }
            }
            OperationChange::Progress { epoch, runner, progress } => {
                Operation { progress, ..state.operation_of(id, epoch, runner)? }
            }
            OperationChange::Fail { epoch, runner, error } => {
                if let OperationError::Step(text) = &error {
                    bytes_within("error", text.len(), OPERATION_ERROR_BYTES_MAX)?;
                }
                Operation { phase: OperationPhase::Failed(error), ..state.operation_of(id, epoch, runner)? }
            }
            OperationChange::Cancel => {
                let Some(operation) = state.operations.running.get(&id) else { return Ok(()) };
                Operation { phase: OperationPhase::Cancelled, ..Operation::clone(operation) }
            }
        };
        change.store_operation(changed);
        Ok(())
    }
}

impl State {
    /// A copy of the record, if the operation runs at that epoch.
    pub(super) fn operation_at(&self, id: OperationId, epoch: Epoch) -> Result<Operation, Rejection> {
        match self.operations.running.get(&id) {
            Some(operation) if operation.epoch == epoch => Ok(Operation::clone(operation)),
            other => Err(Rejection::StaleEpoch {
                got: epoch.0,
                granted: other.map_or(self.index, |it| it.epoch.0),
            }),
        }
    }

    fn operation_of(&self, id: OperationId, epoch: Epoch, runner: NodeId) -> Result<Operation, Rejection> {
        Some(self.operation_at(id, epoch)?)
            .filter(|it| it.runner == runner)
            .ok_or_else(|| invalid("runner", "is another node"))
    }
}

impl Change<'_> {
    fn start_operation(&mut self, id: OperationId, work: Work, runner: NodeId) -> Verdict {
        let operations = &self.state.operations;
        if let Some(known) = operations.get(id).filter(|it| !matches!(it.phase, OperationPhase::Failed(_))) {
            return if known.work == work { Ok(()) } else { Err(Rejection::KeyReused) };
        }
        self.state.known_project(work.project())?;
        self.state.known_node(runner)?;
        if operations.rival_of(&work).is_some() {
            return Err(Rejection::NameTaken { kind: "operation".into(), name: work.name().to_string() });
        }
        let running = operations.running.values().filter(|it| it.work.project() == work.project()).count();
        room_for("running operations of one project", running, OPERATIONS_OF_PROJECT_MAX)?;
        self.store_operation(Operation {
            id,
            actor: self.requester,
            work,
            runner,
            epoch: Epoch(self.index),
            attempts: 0,
            progress: OperationProgress::default(),
            created: Vec::new(),
            phase: OperationPhase::Running,
            started_at: self.now(),
            changed_at: self.now(),
            ended_at: None,
        });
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
        let created = command.filter(|it| audit::created(it).is_some()).map(audit::subject_of);
        operation.created.extend(created.filter(|it| self.state.name_of(*it).is_none()));
        step(self)?;
        if fence.is_last {
            operation.phase = OperationPhase::Succeeded;
        }
        self.store_operation(operation);
        Ok(())
    }

    fn store_operation(&mut self, mut operation: Operation) {
        operation.changed_at = self.now();
        if matches!(operation.phase, OperationPhase::Failed(_) | OperationPhase::Cancelled) {
            self.undo(&mut operation);
        }
        if operation.phase != OperationPhase::Running {
            operation.ended_at = Some(self.now());
            let ended = &mut self.state.operations.ended;
            let oldest = ended.values().min_by_key(|it| it.ended_at).map(|it| it.id);
            if let Some(oldest) = oldest.filter(|_| ended.len() >= OPERATIONS_ENDED_MAX) {
                ended.remove(&oldest);
            }
        }
        self.state.operations.store(operation);
    }

    /// Deletes the operation's objects, the newest first. An object that somebody uses or has protected stays in its list.
    fn undo(&mut self, operation: &mut Operation) {
        for subject in std::mem::take(&mut operation.created).into_iter().rev() {
            let is_gone = match subject {
                Subject::Image(id) => {
                    matches!(DeleteImage { id }.apply(self), Ok(()) | Err(Rejection::NotFound { .. }))
                }
                _ => false,
            };
            if !is_gone {
                operation.created.insert(0, subject);
            }
        }
    }
}
