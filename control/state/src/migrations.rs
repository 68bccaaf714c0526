//! Queries on live migrations: which are in progress, and whether a VM can move live.

use scp_model::{
    Epoch, Level, NodeId, Resources, Subject, Text, Timestamp, Unit, VmId,
    node::{Node, processor::GuestCpu},
    texts,
    unit::sandbox::Power,
    vm::{
        Vm, VmPhase,
        migration::{FAILURES_REMEMBERED_MS, Migration, MigrationPhase},
    },
    volume::Volume,
};

use crate::State;

/// Maximum number of nodes that an error message lists with their obstacles.
const NODES_NAMED_MAX: usize = 3;

impl State {
    /// The live migrations that have not yet handed their VM over to the destination.
    pub fn migrations(&self) -> impl Iterator<Item = (&Vm, &Migration)> {
        let vms = self.derived.migrating.iter().filter_map(|id| self.compute.vms.get(id));
        vms.filter_map(|vm| Some((vm, vm.migration()?)))
    }

    /// The migrations whose destination is `node`.
    pub fn arrivals_on(&self, node: NodeId) -> impl Iterator<Item = (&Vm, &Migration)> {
        self.migrations().filter(move |(_, migration)| migration.to == node)
    }

    /// The epoch under which a migration's destination prepares a VM or a head that it does not own yet.
    pub fn arrival(&self, unit: Unit, node: NodeId) -> Option<Epoch> {
        let vm = match unit {
            Unit::Vm(vm) => vm,
            Unit::Head(volume) => self.spec_of::<Volume>(volume)?.vm?,
            Unit::Replica(_) | Unit::Member(_) | Unit::Instance(_) => return None,
        };
        self.migration_of(vm).filter(|migration| migration.to == node).map(|migration| migration.epoch)
    }

    /// The VM's live migration, if it has not yet handed the VM over to the destination.
    pub fn migration_of(&self, vm: VmId) -> Option<&Migration> {
        self.compute.vms.get(&vm)?.migration()
    }

    /// The CPU model of guests that start on a node now; `None` if the node has not reported its processor.
    pub fn cpu_on(&self, node: NodeId) -> Option<GuestCpu> {
        let own = self.nodes.get(&node)?.processor.as_deref()?;
        let others = self.nodes.values().filter(|node| node.profile.compute.runs_vms());
        Some(own.common(others.filter_map(|node| node.processor.as_deref())))
    }

    /// Why a VM cannot move live to any node.
    pub fn why_not_live(&self, vm: &Vm) -> Option<Text> {
        let node = vm.node().and_then(|node| self.nodes.get(&node));
        let has_head = |volume| node.is_some_and(|node| self.grant(Unit::Head(volume), node.id).is_some());

        let why = if self.level < Level::THIRD {
            texts::not_all_servers_upgraded_yet()
        } else if vm.spec.power != Power::Running || vm.status.phase != VmPhase::Running {
            texts::not_running()
        } else if !node.is_some_and(Node::is_up) {
            texts::server_down()
        } else if self.root_of(vm.id).is_none() {
            texts::disk_file_server()
        } else if self.compute.nesting.contains(&Subject::Vm(vm.id)) {
            texts::has_nested_virtualisation()
        } else if self.compute.sizes.contains_key(&vm.id) {
            texts::resized_has_not_restarted_since()
        } else if vm.status.observed_generation != vm.generation {
            texts::change_in_progress()
        } else if vm.control.cpu.is_none() {
            "it has not been stopped and started since its server was upgraded".into()
        } else if !self.volumes_of(vm.id).all(|(volume, _)| has_head(volume.id)) {
            "a volume of it is not open".into()
        } else {
            return None;
        };
        Some(why)
    }

    /// Why this running guest cannot migrate live to the node, apart from the obstacles that apply to placing
    /// any VM there.
    pub fn why_not_live_on(&self, vm: &Vm, node: &Node) -> Option<&'static str> {
        let can_run = match (node.processor.as_deref(), vm.control.cpu.as_deref()) {
            (Some(processor), Some(cpu)) => processor.can_run(cpu),
            _ => false,
        };
        let is_closing = |volume| self.evictions.contains_key(&(node.id, Unit::Head(volume)));

        if vm.node() == Some(node.id) {
            Some("runs it already")
        } else if !can_run {
            Some("has another processor than the guest was started with")
        } else if self.volumes_of(vm.id).any(|(volume, _)| is_closing(volume.id)) {
            Some("has not closed a volume of it yet")
        } else {
            None
        }
    }

    /// Why a VM cannot move live to this node, as a clause that follows the node's name.
    pub fn migration_obstacle(&self, vm: &Vm, node: &Node) -> Option<String> {
        let general = || self.obstacle(vm, node).map(|obstacle| obstacle.to_string());
        let special = self.why_not_live_on(vm, node).map(str::to_owned);
        if vm.node() == Some(node.id) { special } else { general().or(special) }
    }

    /// The best destination: one with a replica of the VM's disk, then the one with the most free memory.
    pub fn migration_target(&self, vm: &Vm) -> Result<NodeId, Text> {
        if let Some(why) = self.why_not_live(vm) {
            return Err(why);
        }

        let root = self.root_of(vm.id).and_then(|root| self.storage.volumes.get(&root));
        let rank = |node: &&Node| {
            let Resources { memory_mib, .. } = self.free(node);
            (root.is_some_and(|status| status.is_current(node.id)), memory_mib)
        };

        let others = || self.nodes.values().filter(|node| vm.node() != Some(node.id));
        let best = others().filter(|node| self.migration_obstacle(vm, node).is_none()).max_by_key(rank);
        if let Some(node) = best {
            return Ok(node.id);
        }

        let describe = |node: &Node| {
            Some(texts::node_with_obstacle(&node.profile.name, &self.migration_obstacle(vm, node)?))
        };
        let obstacles: Vec<Text> = others().filter_map(describe).take(NODES_NAMED_MAX).collect();
        if obstacles.is_empty() {
            return Err(texts::there_no_other_node());
        }
        Err(Text::clauses(&obstacles))
    }

    /// Number of recent failed attempts to migrate the VM from its current placement.
    pub fn failed_migrations(&self, vm: &Vm, now: Timestamp) -> u32 {
        let is_recent = |last: &&Migration| {
            matches!(last.phase, MigrationPhase::Failed(_))
                && vm.placement.is_some_and(|placement| placement.epoch < last.epoch)
                && now.since_ms(last.since) < FAILURES_REMEMBERED_MS
        };
        let last = vm.control.migration.as_deref().filter(is_recent);
        last.map_or(0, |last| last.earlier_failures.saturating_add(1))
    }
}
