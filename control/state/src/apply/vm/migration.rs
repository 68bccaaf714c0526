//! Starts, hands over and cancels live migrations: see [`scp_model::vm::migration`].
//!
//! # Guarantees
//! - One command moves the VM, its heads and therefore its ports. Before it, the destination has no right to any of them.
//! - After every command, a migration whose premises have changed is cancelled: see [`broken_premise`].
//! - A cancelled migration never gets its epoch back, so its arrival can never run.

use std::collections::BTreeSet;

use scp_model::{
    Epoch, NodeId, ResourceId, Resources, Text, Unit, VmId,
    compliance::holding::Holding,
    node::processor::{GuestCpu, NAMES_MAX, Processor},
    texts,
    unit::sandbox::Placement,
    vm::{
        Vm, VmPhase,
        control::VmEvent,
        migration::{MigrateVm, Migration, MigrationPhase, MigrationReport, MigrationStep},
    },
};

use super::power::wrong_state;
use crate::{
    State,
    apply::{
        Change, Effect, Verdict,
        check::{clipped, invalid},
    },
    derived,
    feasibility::{self, Room},
    limits::MESSAGE_BYTES_MAX,
};

impl Effect for MigrateVm {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let vm = change.state.known_vm(self.vm)?.clone();
        match &self.step {
            MigrationStep::Begin { to } => change.begin_migration(&vm, *to),
            MigrationStep::Cancel { epoch, why } => {
                if vm.migration().is_none_or(|migration| migration.epoch != *epoch) {
                    return Err(wrong_state(&vm, "not being copied to another server"));
                }
                change.codes = self.codes.clone();
                change.fail_migration(vm.id, why);
                Ok(())
            }
        }
    }
}

impl Change<'_> {
    fn begin_migration(&mut self, vm: &Vm, to: NodeId) -> Verdict {
        let state = &*self.state;
        let node = state.known_node(to)?;

        if vm.control.migration.as_ref().is_some_and(|migration| migration.is_in_progress()) {
            return Err(wrong_state(vm, "being migrated"));
        }
        if let Some(why) = state.why_not_live(vm) {
            return Err(invalid("vm", texts::cannot_move_live(&vm.spec.name, &why)));
        }
        if let Some(why) = state.migration_obstacle(vm, node) {
            return Err(invalid("to", format!("{} {why}", node.profile.name)));
        }

        let migration = Migration {
            from: vm.node().expect("a running VM is placed"),
            to,
            epoch: Epoch(self.index),
            generation: vm.generation,
            takes: state.takes(vm),
            phase: MigrationPhase::Preparing,
            since: self.now(),
            earlier_failures: state.failed_migrations(vm, self.now()),
        };

        // Drop an earlier eviction of the VM from the destination. It is redundant, because that node removes
        // the VM's remains from earlier epochs before it prepares the migration.
        self.drop_eviction(to, Unit::Vm(vm.id));
        self.state.begin_holding(Holding::Unit(Unit::Vm(vm.id)), to);

        let allocated = self.state.derived.allocated.get_mut(&to).expect("a node has its sum");
        *allocated = allocated.plus(migration.takes);
        self.state.derived.migrating.insert(vm.id);
        self.vm_mut(vm.id).control.migration = Some(Box::new(migration));
        self.vm_event(vm, VmEvent::MigrationStarted { to: self.node_name(to) });
        Ok(())
    }

    fn node_name(&self, node: NodeId) -> scp_model::Name {
        self.state.nodes.get(&node).expect("a migration's nodes are known").profile.name.clone()
    }

    fn set_migration_phase(&mut self, id: VmId, phase: MigrationPhase) {
        let now = self.now();
        let migration = self.vm_mut(id).control.migration.as_mut().expect("the VM is being migrated");
        migration.phase = phase;
        migration.since = now;
        if !migration.is_before_handover() {
            self.state.derived.migrating.remove(&id);
        }
    }

    /// Fails the VM's migration, if one is in progress. Before the hand-over, the destination must then
    /// remove the VM that it has prepared.
    pub(in crate::apply) fn fail_migration(&mut self, id: VmId, why: &str) {
        let Some(vm) = self.state.compute.vms.get(&id).cloned() else { return };
        let Some(migration) = vm.control.migration.as_deref().filter(|migration| migration.is_in_progress())
        else {
            return;
        };

        if migration.is_before_handover() {
            self.evict_inert(id, migration.to, migration.epoch, migration.takes);
        }

        let why = clipped(why, MESSAGE_BYTES_MAX);
        self.set_migration_phase(id, MigrationPhase::Failed(why.clone()));
        self.vm_event(&vm, VmEvent::MigrationFailed { why });
    }

    /// Cancels the migrations to a node that is removed.
    pub(in crate::apply) fn fail_migrations_to(&mut self, node: NodeId) {
        let arriving: Vec<VmId> = self.state.arrivals_on(node).map(|(vm, _)| vm.id).collect();
        for vm in arriving {
            self.fail_migration(vm, "the destination was removed");
        }
    }

    /// Fails the migrations that can no longer be handed over. Runs after every command.
    pub(in crate::apply) fn settle_migrations(&mut self) {
        let state = &*self.state;
        let broken = state
            .migrations()
            .filter_map(|(vm, migration)| Some((vm.id, broken_premise(state, vm, migration)?)));
        for (vm, why) in broken.collect::<Vec<_>>() {
            let why = self.note_cause(why);
            self.fail_migration(vm, &why);
        }
    }

    pub(in crate::apply) fn migration_seen(
        &mut self,
        node: NodeId,
        id: VmId,
        epoch: Epoch,
        report: &MigrationReport,
    ) {
        let Some(vm) = self.state.compute.vms.get(&id).cloned() else { return };
        let is_meant =
            |migration: &&Migration| migration.epoch == epoch || scp_mutant::on("migration-epoch-ignored");
        let Some(migration) = vm.migration().filter(is_meant) else { return };

        let is_copying = migration.phase == MigrationPhase::Copying;
        match report {
            MigrationReport::Ready if node == migration.to && !is_copying => {
                self.set_migration_phase(id, MigrationPhase::Copying);
            }
            // Check the hand-over again, because an earlier report of the same batch may have made it
            // impossible.
            MigrationReport::HandOver { closed }
                if node == migration.from
                    && is_copying
                    && broken_premise(self.state, &vm, migration).is_none() =>
            {
                self.hand_over(&vm, migration, closed);
            }
            MigrationReport::Failed(why) if node == migration.from || node == migration.to => {
                let on_node = texts::explanation(&self.node_name(node), why);
                let why = self.note_cause(on_node);
                self.fail_migration(id, &why);
            }
            MigrationReport::Ready | MigrationReport::HandOver { .. } | MigrationReport::Failed(_) => {}
        }
    }

    fn hand_over(&mut self, vm: &Vm, migration: &Migration, closed: &BTreeSet<ResourceId>) {
        let Migration { from, to, epoch, takes, .. } = *migration;
        let arrived = Placement { node: to, epoch, since: self.now() };
        let left = self.vm_mut(vm.id).placement.replace(arrived).expect("a VM that is migrated is placed");
        self.set_migration_phase(vm.id, MigrationPhase::Resuming);
        self.evict_inert(vm.id, from, left.epoch, takes);

        // The VM's capacity was allocated when the migration began.
        derived::unseat(self.state, Unit::Vm(vm.id), from);
        derived::seat(self.state, Unit::Vm(vm.id), to);

        for volume in self.volume_ids(vm.id) {
            let is_closed = closed.contains(&volume) || scp_mutant::on("killed-head-taken-for-closed");
            self.hand_head_over(volume, arrived, is_closed.then_some(from));
        }
    }

    fn migration_ended(&mut self, vm: &Vm, is_same_guest: bool) {
        let resuming =
            vm.control.migration.as_deref().filter(|migration| migration.phase == MigrationPhase::Resuming);
        let Some(&Migration { from, to, .. }) = resuming else { return };
        if !is_same_guest {
            let why = "the guest did not continue on the destination, and restarts there";
            self.fail_migration(vm.id, why);
            return;
        }

        self.set_migration_phase(vm.id, MigrationPhase::Done);
        let from = self.state.nodes.get(&from).map(|node| node.profile.name.clone());
        self.vm_event(vm, VmEvent::Migrated { from, to: self.node_name(to) });
    }

    /// Records the owning node's report about a VM's guest.
    pub(in crate::apply) fn guest_seen(
        &mut self,
        node: NodeId,
        id: VmId,
        epoch: Epoch,
        cpu: Option<&GuestCpu>,
    ) {
        if self.state.grant(Unit::Vm(id), node) == Some(epoch) {
            self.vm_mut(id).control.cpu = cpu.cloned().map(Box::new);
        }
    }

    /// The destination's report ends a migration that was handed over.
    pub(in crate::apply) fn arrival_seen(
        &mut self,
        node: NodeId,
        id: VmId,
        epoch: Epoch,
        is_same_guest: bool,
    ) {
        let Some(vm) = self.state.compute.vms.get(&id) else { return };
        if self.state.grant(Unit::Vm(id), node) == Some(epoch) {
            let vm = vm.clone();
            self.migration_ended(&vm, is_same_guest);
        }
    }

    pub(in crate::apply) fn processor_seen(&mut self, node: NodeId, processor: &Processor) {
        if processor.usable_models.len().max(processor.features.len()) <= NAMES_MAX {
            let node = self.state.nodes.get_mut(&node).expect("the batch's node is known");
            node.processor = Some(Box::new(processor.clone()));
        }
    }
}

/// Why a migration cannot be handed over any more.
fn broken_premise(state: &State, vm: &Vm, migration: &Migration) -> Option<Text> {
    let from = state.nodes.get(&migration.from)?;
    let to = state.nodes.get(&migration.to)?;

    // The volume heads that wait on the destination have the migration's epoch. If a volume has got a newer
    // head since, its replicas would refuse the waiting one.
    let has_same_head = |volume: ResourceId| {
        let is_older = |head: Epoch| head < migration.epoch || scp_mutant::on("later-head-overlooked");
        state.grant(Unit::Head(volume), from.id).is_some_and(is_older)
    };

    if !from.is_up() {
        return Some(texts::down(&from.profile.name));
    }
    if vm.generation != migration.generation || state.takes(vm) != migration.takes {
        return Some("the VM was changed".into());
    }

    if vm.status.phase != VmPhase::Running {
        return Some("the guest is not running".into());
    }
    if !state.volumes_of(vm.id).all(|(volume, _)| has_same_head(volume.id)) {
        return Some("a volume was reopened".into());
    }

    // Check the destination with zero resources, because the VM's capacity is already reserved there.
    let rival = || state.group_on(vm.spec.project, vm.spec.anti_affinity.as_ref()?, to.id).next();
    let obstacle = feasibility::obstacle(state, vm, Resources::default(), to, Room::of(state, to), rival)?;
    Some(format!("{} {obstacle}", to.profile.name).into())
}
