//! The convergence check: whether a healed city has settled and, if not, what is still changing.

use scp_model::{
    Level, NodeId, ResourceId,
    database::{DatabaseStatus, Member},
    node::Node,
    unit::sandbox::{Power, RestartPolicy},
    vm::{Vm, VmPhase},
    volume::Volume,
};
use scp_state::{State, feasibility};

use super::SimulatedCity;

/// Whether all replicas of a volume are in sync. Those of an unplaceable VM are resynced when it starts.
fn volume_is_level(state: &State, volume: ResourceId) -> bool {
    let vm = state.spec_of::<Volume>(volume).and_then(|volume| volume.vm);
    let waits = vm.and_then(|vm| state.compute.vms.get(&vm)).is_some_and(|vm| vm.placement.is_none());
    waits || state.storage.volumes[&volume].replicas.values().all(|replica| replica.is_in_sync)
}

/// A revert discards a volume's replicas. The new ones wait while no node accepts them, as when all nodes are drained.
fn has_unplaceable_volume(state: &State, vm: &Vm) -> bool {
    state.volumes_of(vm.id).any(|(resource, volume)| {
        let refuses = |node: &Node| {
            let room = feasibility::Room { offered: state.offered(node), free: state.free(node) };
            feasibility::obstacle_of_replica(state, resource.id, volume, node, room).is_some()
        };
        state.storage.volumes[&resource.id].replicas.is_empty() && state.nodes.values().all(refuses)
    })
}

/// Whether a database has all its members, and all are in sync. An unplaceable database waits, and so may one
/// in the trash.
fn database_is_level(status: &DatabaseStatus) -> bool {
    let has_all = |(node, member): (&NodeId, &Member)| member.is_confirmed || status.primary == Some(*node);
    status.is_dormant
        || status.members.is_empty()
        || status.primary.is_some() && status.members.iter().all(has_all)
}

impl SimulatedCity {
    /// Whether all hosts have reached the desired state.
    pub(crate) fn is_settled(&mut self) -> bool {
        let Some(states) = self.states() else { return false };
        let (_, first) = &states[0];
        // Equal indexes are not enough: restarted processes have only their snapshots until they learn the
        // commit index. So also require the highest index ever applied.
        let same = states.iter().all(|(_, state)| state.index == first.index);
        let whole = first.index >= self.laws.index();
        let up = first.nodes.values().all(Node::is_up);
        let vms = first.compute.vms.values().all(|vm| self.vm_is_as_wanted(first, vm));
        let raised = first.level == Level::KNOWN;

        let level = first.storage.volumes.keys().all(|volume| volume_is_level(first, *volume));
        let databases = first.storage.databases.values().all(database_is_level);
        same && whole
            && level
            && databases
            && raised
            && up
            && vms
            && first.evictions.is_empty()
            && self.stray(first).is_none()
    }

    /// Describes a workload that is on a host where the state has not placed it, or is missing where the state has.
    fn stray(&self, state: &State) -> Option<String> {
        for host in &self.hosts {
            for (id, epoch) in host.world.running() {
                let placement = state.compute.vms.get(&id).and_then(|vm| vm.placement);
                if placement.is_none_or(|placement| (placement.node, placement.epoch) != (host.id, epoch)) {
                    return Some(format!(
                        "{} runs VM {id} of epoch {}, which is not its",
                        host.name, epoch.0
                    ));
                }
            }

            for image in state.compute.images.values() {
                let held = image.holders().any(|holder| holder == host.id);
                if held && !host.world.holds_image(image.id) {
                    return Some(format!(
                        "{} does not have image {}, which it is to hold",
                        host.name, image.name
                    ));
                }
            }
        }

        let hosts = self.hosts.iter().map(|host| host.id);
        crate::apps::laws::unsettled(state, &self.shared.instances, hosts)
            .or_else(|| self.papers.as_ref()?.overdue(&self.hosts))
    }

    fn vm_is_as_wanted(&self, state: &State, vm: &Vm) -> bool {
        let runs = |node: NodeId| {
            let host = self.hosts.iter().find(|host| host.id == node);
            host.is_some_and(|host| host.world.running().iter().any(|(id, _)| *id == vm.id))
        };

        match (vm.spec.power, vm.status.phase) {
            (_, VmPhase::Deleting) => false,
            (Power::Running, VmPhase::Running) => vm.node().is_some_and(runs),
            (Power::Running, VmPhase::Crashed) => vm.spec.restart == RestartPolicy::Never,
            // The VM fits nowhere: the workload sometimes requests more than the city's capacity.
            (_, VmPhase::Pending) => true,
            (Power::Running, VmPhase::Bound) => has_unplaceable_volume(state, vm),
            (Power::Stopped, VmPhase::Stopped) => !vm.node().is_some_and(runs),
            (Power::Running | Power::Stopped, _) => false,
        }
    }

    /// Describes the city's status, for the error when it does not settle.
    pub(crate) fn standing(&self) -> String {
        let Some(states) = self.states() else { return "a process is not up".into() };
        let indices: Vec<u64> = states.iter().map(|(_, state)| state.index).collect();
        let (_, first) = &states[0];
        let down = first.nodes.values().filter(|node| !node.is_up()).count();

        let odd: Vec<String> = first
            .compute
            .vms
            .values()
            .filter(|vm| !self.vm_is_as_wanted(first, vm))
            .map(|vm| format!("{} {:?}/{:?} on {:?}", vm.spec.name, vm.spec.power, vm.status, vm.node()))
            .take(5)
            .collect();

        let images: Vec<_> = first.compute.images.values().map(|image| &image.replicas).collect();
        let uneven = first.storage.volumes.iter().filter(|(volume, _)| !volume_is_level(first, **volume));
        let uneven: Vec<_> = uneven.take(5).collect();
        let databases: Vec<_> =
            first.storage.databases.iter().filter(|(_, it)| !database_is_level(it)).take(5).collect();

        let evictions = first.evictions.len();
        let stray = self.stray(first).unwrap_or_else(|| "nothing astray".into());
        format!(
            "{stray}; {}, indices {indices:?}, {down} down, {evictions} evictions, images {images:?}, VMs: {odd:?}, volumes: {uneven:?}, databases: {databases:?}",
            first.level
        )
    }
}
