//! The shared steps of placement commands: grants, evictions and the final removal of a VM. Each step
//! keeps the tables and their derived data consistent. See [`scp_model::unit`] for the life cycle of a unit.

use scp_model::{
    Actor, EventKind, NodeId, Resources, Subject, Unit, VmId,
    compliance::holding::Holding,
    unit::{Eviction, sandbox::Placement},
    units::Epoch,
    vm::{VmPhase, VmStatus},
};

use super::Change;
use crate::{NameScope, State, derived};

/// Placement logic common to all units.
impl Change<'_> {
    /// Records that the unit is placed on the node.
    pub(super) fn settle_on(&mut self, unit: Unit, node: NodeId, takes: Resources) {
        derived::seat(self.state, unit, node);
        self.state.begin_holding(Holding::Unit(unit), node);
        let allocated = self.state.derived.allocated.get_mut(&node).expect("a node has its sum");
        *allocated = allocated.plus(takes);
    }

    /// Ends the unit's placement, and requires the node to remove it. Its resources stay allocated until
    /// then.
    pub(super) fn evict(&mut self, unit: Unit, node: NodeId, epoch: Epoch, takes: Resources) {
        derived::unseat(self.state, unit, node);
        if scp_mutant::on("eviction-not-left") {
            let allocated = self.state.derived.allocated.get_mut(&node).expect("a node has its sum");
            *allocated = allocated.minus(takes);
            return;
        }

        let since = self.now();
        self.leave_eviction(Eviction { unit, node, epoch, takes, disk: None, since, is_inert: false });
    }

    /// Requires the node to remove a VM that a live migration has left there, and that cannot run.
    pub(super) fn evict_inert(&mut self, vm: VmId, node: NodeId, epoch: Epoch, takes: Resources) {
        let unit = Unit::Vm(vm);
        let since = self.now();
        self.leave_eviction(Eviction { unit, node, epoch, takes, disk: None, since, is_inert: true });
    }

    fn leave_eviction(&mut self, eviction: Eviction) {
        self.state.derived.evictions_of.insert((eviction.unit, eviction.node));
        self.state.evictions.insert((eviction.node, eviction.unit), eviction);
    }

    /// Drops the eviction once nothing of the unit remains on the node.
    pub(super) fn drop_eviction(&mut self, node: NodeId, unit: Unit) {
        let Some(eviction) = self.state.evictions.remove(&(node, unit)) else { return };
        self.state.derived.evictions_of.remove(&(unit, node));
        self.state.end_holding(Holding::Unit(unit), node);
        let allocated = self.state.derived.allocated.get_mut(&node).expect("a node has its sum");
        *allocated = allocated.minus(eviction.takes);
        derived::promise_on(self.state, (node, eviction.disk), eviction.takes.disk_mib, 0);
    }

    /// Continues whatever waited for a node to remove the unit.
    pub(super) fn settle(&mut self, unit: Unit) {
        match unit {
            Unit::Vm(vm) => self.settle_deletion(vm),
            Unit::Head(volume) => self.settle_head(volume),
            Unit::Replica(_) | Unit::Member(_) | Unit::Instance(_) => {}
        }
    }
}

impl Change<'_> {
    /// Places the VM on the node, and opens its volumes there. This command's index is the epoch.
    pub(super) fn grant(&mut self, id: VmId, node: NodeId) {
        if self.state.evictions.get(&(node, Unit::Vm(id))).is_some_and(|eviction| eviction.is_inert) {
            // Drop an earlier eviction of the VM from this node. It is redundant, because the node removes
            // the VM's remains from earlier epochs before it starts the VM.
            self.drop_eviction(node, Unit::Vm(id));
        }

        self.connect_if_alone(id);
        self.close_disk_slots(id);
        self.begin_disk(id);

        let epoch = Epoch(self.index);
        let since = self.now();
        let vm = self.state.compute.vms.get_mut(&id).expect("a VM that is bound is known");
        let waited = derived::wait_of(vm);
        vm.placement = Some(Placement { node, epoch, since });
        vm.status = VmStatus { phase: VmPhase::Bound, since, ..vm.status.clone() };
        let vm = vm.clone();

        if let Some(waited) = waited {
            self.state.derived.pending.remove(&waited);
        }

        let takes = self.state.takes(&vm);
        self.settle_on(Unit::Vm(id), node, takes);
        self.event(Subject::Vm(id), Some(vm.spec.project), EventKind::VmBound { node, epoch });
        self.open_volumes(id, node);
    }

    /// Ends the placement, if there is one, and leaves an eviction behind; the VM enters `phase`.
    pub(super) fn revoke(&mut self, id: VmId, phase: VmPhase) -> Option<Placement> {
        self.fail_migration(id, "the VM is to be stopped where it is");
        let since = self.now();
        let vm = self.state.compute.vms.get_mut(&id).expect("a VM whose placement ends is known");
        vm.control.cpu = None;

        let waited = derived::wait_of(vm);
        let placement = vm.placement.take();

        // The next node starts over: the previous node's observations do not apply there.
        vm.status = VmStatus { phase, since, observed_generation: 0, message: None, failures: 0 };

        let waits = derived::wait_of(vm);
        let vm = vm.clone();
        if let Some(waited) = waited {
            self.state.derived.pending.remove(&waited);
        }
        if let Some(waits) = waits {
            self.state.derived.pending.insert(waits);
        }

        let Placement { node, epoch, since: _ } = placement?;
        let takes = self.state.takes(&vm);
        // At its next placement, the VM gets the most recently requested size.
        self.state.compute.sizes.remove(&id);
        self.evict(Unit::Vm(id), node, epoch, takes);
        self.settle_volumes(id);
        placement
    }

    /// Makes the VM pending again.
    pub(super) fn evacuate(&mut self, id: VmId) {
        let Some(Placement { node, epoch, since: _ }) = self.revoke(id, VmPhase::Pending) else { return };
        let project = self.state.compute.vms.get(&id).map(|vm| vm.spec.project);
        self.event(Subject::Vm(id), project, EventKind::VmEvacuated { node, epoch });
    }

    /// Completes a VM's deletion once no node that is up still has to remove it. Evictions on nodes that are
    /// down remain for their return.
    pub(super) fn settle_deletion(&mut self, id: VmId) {
        let Some(vm) = self.state.compute.vms.get(&id) else { return };
        if vm.is_deleting() && self.state.holdout(id).is_none() {
            self.finish_deletion(id);
        }
    }

    fn finish_deletion(&mut self, id: VmId) {
        let Some(vm) = self.state.compute.vms.get(&id) else { return };
        let project = vm.spec.project;
        let images = vm.spec.images();
        let counts = self.state.counts(vm);

        if vm.goes_to_trash {
            self.trash_vm(id);
        }
        self.disconnect(id);
        forget(self.state, id, counts);
        self.event(Subject::Vm(id), Some(project), EventKind::VmDeleted);
        images.for_each(|image| self.release_image(image));
    }

    /// Records a node's observation of its VM.
    pub(super) fn observe(&mut self, id: VmId, seen: VmStatus) {
        let vm = self.state.compute.vms.get_mut(&id).expect("a VM that is observed is known");
        let from = vm.status.phase;
        let since = if from == seen.phase { vm.status.since } else { seen.since };
        vm.status = VmStatus { since, ..seen };

        let to = vm.status.phase;
        let message = vm.status.message.clone();
        let project = vm.spec.project;
        if from != to {
            let kind = EventKind::VmPhaseChanged { from, to, message };
            self.event(Subject::Vm(id), Some(project), kind);
        }
        self.settle_task(id);
    }
}

impl State {
    /// A copy of the state as it will be once the nodes have removed the VMs that are being deleted.
    pub fn with_deletions_finished(&self) -> Self {
        let mut state = self.clone();
        for &(node, unit) in self.evictions.keys() {
            if let Unit::Vm(id) = unit
                && self.compute.vms.get(&id).is_some_and(|vm| vm.is_deleting())
            {
                Change::new(&mut state, self.index, Actor::Leader(node)).finish_deletion(id);
            }
        }
        state
    }
}

/// Removes the VM's record, and releases its name, its address and its quota.
fn forget(state: &mut State, id: VmId, counts: Resources) {
    let vm = state.compute.vms.remove(&id).expect("a VM whose deletion is settled is known");
    state.compute.nesting.remove(&Subject::Vm(id));
    state.compute.file_disks.remove(&id);

    if state.trashed(Subject::Vm(id)).is_none() {
        state.residency.data_classes.remove(&Subject::Vm(id));
    }

    let spec = &vm.spec;
    state.derived.names.remove(&(NameScope::Vms(spec.project), spec.name.clone()));
    state.derived.macs.remove(&spec.mac);
    derived::release_images(state, spec);

    let usage = state.derived.usage.get_mut(&spec.project).expect("a project has its usage");
    usage.vms -= 1;

    if !scp_mutant::on("usage-not-released") {
        usage.resources = usage.resources.minus(counts);
    }
}
