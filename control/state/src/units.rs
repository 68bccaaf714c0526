//! Queries on placed units of any kind: their grants, their capacity, and the nodes that must still remove them.

use scp_model::{
    Epoch, NodeId, Resources, Subject, Unit, VmId,
    node::Node,
    unit::Eviction,
    vm::{Vm, VmPhase},
};

use crate::State;

/// The lowest key of a node in a table that is ordered by node and unit. VMs sort before all other units.
fn first_key_of(node: NodeId) -> (NodeId, Unit) {
    (node, Unit::Vm(VmId::from_u128(0)))
}

impl State {
    /// The epoch of a unit's placement on a node; `None` if it is not placed there.
    pub fn grant(&self, unit: Unit, node: NodeId) -> Option<Epoch> {
        let placement = match unit {
            Unit::Vm(vm) => self.compute.vms.get(&vm)?.placement,
            Unit::Head(volume) => self.storage.volumes.get(&volume)?.head,
            Unit::Replica(volume) => {
                return self.storage.volumes.get(&volume)?.replicas.get(&node).map(|replica| replica.epoch);
            }
            Unit::Member(database) => {
                return self.storage.databases.get(&database)?.members.get(&node).map(|member| member.epoch);
            }
            Unit::Instance(key) => {
                return self.instance(key).filter(|instance| instance.node == node).map(|_| key.epoch);
            }
        };
        placement.filter(|placement| placement.node == node).map(|placement| placement.epoch)
    }

    /// Whether the unit exists, on any node.
    pub fn has_unit(&self, unit: Unit) -> bool {
        match unit {
            Unit::Vm(vm) => self.compute.vms.contains_key(&vm),
            Unit::Replica(volume) | Unit::Head(volume) => self.storage.volumes.contains_key(&volume),
            Unit::Member(database) => self.storage.databases.contains_key(&database),
            Unit::Instance(key) => self.apps.statuses.contains_key(&key.app),
        }
    }

    /// The units placed on a node, VMs first.
    pub fn units_on(&self, node: NodeId) -> impl Iterator<Item = Unit> + '_ {
        let units = self.derived.seats.range(first_key_of(node)..).take_while(move |(at, _)| *at == node);
        units.map(|(_, unit)| *unit)
    }

    /// VMs placed on a node.
    pub fn vms_on(&self, node: NodeId) -> impl Iterator<Item = &Vm> {
        let key = |id: u128| (node, Unit::Vm(VmId::from_u128(id)));
        let seats = self.derived.seats.range(key(0)..=key(u128::MAX));
        seats.filter_map(|(_, unit)| match unit {
            Unit::Vm(vm) => self.compute.vms.get(vm),
            Unit::Replica(_) | Unit::Head(_) | Unit::Member(_) | Unit::Instance(_) => None,
        })
    }

    /// The guest's current size, or the size that it gets when it starts on its node.
    pub fn size(&self, vm: &Vm) -> Resources {
        self.compute.sizes.get(&vm.id).copied().unwrap_or(vm.spec.resources)
    }

    /// The resources that a VM uses on its node. A disk that is a volume is counted separately.
    pub fn takes(&self, vm: &Vm) -> Resources {
        self.beside_volumes(vm, self.size(vm))
    }

    /// The quota that a VM uses: its most recently requested size.
    pub fn counts(&self, vm: &Vm) -> Resources {
        self.beside_volumes(vm, vm.spec.resources)
    }

    fn beside_volumes(&self, vm: &Vm, resources: Resources) -> Resources {
        match self.root_of(vm.id) {
            Some(_) => Resources { disk_mib: 0, ..resources },
            None => resources,
        }
    }

    /// The resources that a node needs for a VM that is placed on it, including its volumes that have no
    /// replica yet.
    pub fn needs(&self, vm: &Vm) -> Resources {
        let takes = self.counts(vm).plus(self.vm_overhead(vm));
        let disk_mib: u64 = self.unplaced(vm).sum();
        Resources { disk_mib: takes.disk_mib.saturating_add(disk_mib), ..takes }
    }

    /// Sizes of a VM's volumes that have no replica yet.
    pub(crate) fn unplaced(&self, vm: &Vm) -> impl Iterator<Item = u64> {
        let unplaced = self.volumes_of(vm.id).filter(|(volume, _)| {
            self.storage.volumes.get(&volume.id).is_some_and(|status| status.replicas.is_empty())
        });
        unplaced.map(|(_, volume)| volume.size_mib)
    }

    /// The evictions that a node must execute before anything else.
    pub fn evictions_on(&self, node: NodeId) -> impl Iterator<Item = &Eviction> {
        let evictions =
            self.evictions.range(first_key_of(node)..).take_while(move |((at, _), _)| *at == node);
        evictions.map(|(_, eviction)| eviction)
    }

    /// A unit's evictions, one for each node that may still hold it.
    pub fn evictions_of(&self, unit: impl Into<Unit>) -> impl Iterator<Item = &Eviction> {
        let unit = unit.into();
        let on_any_node = (unit, NodeId(0))..=(unit, NodeId(u64::MAX));
        let nodes = self.derived.evictions_of.range(on_any_node);
        nodes.filter_map(|(unit, node)| self.evictions.get(&(*node, *unit)))
    }

    /// A node that is up and still has to remove the unit. Nodes that are down are ignored: their old
    /// placement is fenced by its epoch, and they remove it first when they return.
    pub fn holdout(&self, unit: impl Into<Unit>) -> Option<&Node> {
        if scp_mutant::on("holdout-ignored") {
            return None;
        }

        let may_run =
            |eviction: &&Eviction| !eviction.is_inert || scp_mutant::on("arrival-holds-failover-up");
        let mut nodes =
            self.evictions_of(unit).filter(may_run).filter_map(|eviction| self.nodes.get(&eviction.node));
        nodes.find(|node| node.is_up())
    }

    /// Whether a VM may be placed on a node now: it is pending, no node that is *up* still has to remove it,
    /// and its volumes can be opened.
    pub fn may_bind(&self, vm: &Vm) -> bool {
        vm.status.phase == VmPhase::Pending
            && vm.placement.is_none()
            && self.holdout(vm.id).is_none()
            && self.lost_volume(vm.id).is_none()
            && self.old_copy_on(vm.id).is_none()
            && !self.is_held_by_restore(Subject::Vm(vm.id))
    }
}
