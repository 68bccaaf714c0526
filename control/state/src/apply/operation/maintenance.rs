//! Ties a node's drain, a database's upgrade and a restore's stops to the operation that has ordered them, so that they end in the same commit.

use scp_model::{
    Command, Kind, Level, ResourceId, ResourceKey, Subject,
    app::App,
    command::{ChangeResource, DatabaseStep, SetNodeSchedulable, SetVmPower, StepDatabase},
    operation::{Operation, OperationKind, OperationPhase},
    resource::Spec,
    unit::sandbox::Power,
};

use crate::{
    State,
    apply::{Change, Effect, Verdict},
};

impl State {
    /// The command that gives an application or VM this power; `None` if it has it.
    pub fn power_change(&self, workload: Subject, power: Power) -> Option<Command> {
        match workload {
            Subject::Vm(vm) => {
                let differs = self.compute.vms.get(&vm)?.spec.power != power;
                differs.then_some(Command::SetVmPower(SetVmPower { vm, power }))
            }
            Subject::Resource(ResourceKey { kind: Kind::App, id }) => {
                let app = self.app(id).filter(|app| app.spec.power != power)?;
                let spec = Spec::App(App { power, ..app.spec.clone() });
                Some(Command::ChangeResource(Box::new(ChangeResource {
                    id,
                    basis: app.resource.generation,
                    spec,
                })))
            }
            _ => None,
        }
    }
}

impl Change<'_> {
    /// Records the maintenance that an operation's command is about to start, so that it can be ended if the
    /// operation fails.
    pub(super) fn note_maintenance(&self, operation: &mut Operation, command: &Command) {
        match command {
            Command::DrainNode(drain) => {
                if let Some(node) = self.state.nodes.get(&drain.node).filter(|node| !node.draining) {
                    operation.drained =
                        Some(SetNodeSchedulable { node: node.id, schedulable: node.schedulable });
                }
            }
            Command::StepDatabase(step)
                if matches!(step.step, DatabaseStep::Upgrade { .. } | DatabaseStep::Revert) =>
            {
                operation.upgraded = Some(step.database);
                operation.is_published |= step.step == DatabaseStep::Revert;
            }
            Command::SetVmPower(set) => self.note_power(operation, Subject::Vm(set.vm), set.power),
            Command::ChangeResource(change) => {
                if let Spec::App(app) = &change.spec {
                    let key = ResourceKey { kind: Kind::App, id: change.id };
                    self.note_power(operation, Subject::Resource(key), app.power);
                }
            }
            _ => {}
        }
    }

    fn note_power(&self, operation: &mut Operation, workload: Subject, power: Power) {
        if self.state.level < Level::FIFTH || !operation.work.is(OperationKind::BackupRestore) {
            return;
        }

        if power == Power::Running {
            operation.stopped.retain(|stopped| *stopped != workload);
        } else if self.state.power_change(workload, power).is_some() {
            operation.stopped.push(workload);
        }
    }

    fn start_stopped(&mut self, operation: &mut Operation) {
        for workload in std::mem::take(&mut operation.stopped) {
            // Ignore a refusal: a user may have locked or deleted the VM meanwhile.
            let _ = match self.state.power_change(workload, Power::Running) {
                Some(Command::SetVmPower(start)) => start.apply(self),
                Some(Command::ChangeResource(start)) => start.apply(self),
                Some(_) | None => Ok(()),
            };
        }
    }

    /// Ends the drain, the upgrade, the stops or the database restores of an operation that has not succeeded.
    pub(super) fn end_maintenance(&mut self, operation: &mut Operation) {
        let drained = operation.drained.take();
        if operation.phase == OperationPhase::Succeeded {
            return;
        }

        self.abandon_restores_of(operation);
        self.start_stopped(operation);
        if !operation.is_published {
            // Ignore a refusal: a database upgrade whose data conversion cannot be cancelled finishes without its operation.
            let _ = self.cancel_upgrade_of(operation);
        }

        let Some(before) = drained else { return };
        // If `keeps_data` is clear, the drain has ended or was turned into a full drain, so leave the node
        // alone.
        let Some(node) = self.state.nodes.get(&before.node).filter(|node| node.keeps_data) else { return };
        if operation.is_published && !node.is_up() {
            operation.drained = Some(before);
            return;
        }

        // Only an uncordon ends a drain, so uncordon the node first, and then restore its previous setting.
        let uncordon = SetNodeSchedulable { node: before.node, schedulable: true };
        uncordon.apply(self).and_then(|()| before.apply(self)).expect("the node was found above");
    }

    /// Cancels the database upgrade that the operation has started. Refused if the primary is converting its
    /// data and no replica can take over.
    pub(super) fn cancel_upgrade_of(&mut self, operation: &Operation) -> Verdict {
        let is_running = |id: &ResourceId| {
            self.state
                .storage
                .databases
                .get(id)
                .is_some_and(|database| database.upgrade_in_progress().is_some())
        };

        let Some(database) = operation.upgraded.filter(is_running) else { return Ok(()) };
        StepDatabase { database, step: DatabaseStep::Cancel }.apply(self)
    }

    /// Makes the upgrade's operation irreversible, because the database now has its new version.
    pub(in crate::apply) fn publish_upgrade(&mut self, database: ResourceId) {
        let found = self
            .state
            .operations
            .running
            .values()
            .find(|operation| operation.upgraded == Some(database))
            .cloned();
        if let Some(operation) = found {
            self.state.operations.store(Operation { is_published: true, ..Operation::clone(&operation) });
        }
    }
}
