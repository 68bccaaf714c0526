//! Invariants of the city's newest state and of its servers' actions. They are implemented independently of the code under
//! test, and use information that only the simulation has.

use std::collections::{BTreeMap, BTreeSet};

use scp_agent::network::node_network;
use scp_model::{
    Epoch, Event, EventKind, NodeId, Resources, Subject, Timestamp, VmId,
    network::spec::{ExternalNetwork, FloatingIp, Port},
    node::{Liveness, Node, SILENCE_MS_MIN},
    unit::sandbox::Placement,
    vm::{Vm, VmPhase},
};
use scp_state::State;

use crate::{
    administration::home_only, apps::laws::AppLaws, checks::Violation, city::ABROAD, host::Host,
    net::SharedNet, options::Options, workload::TIGHT, world::SLOW_OP_MS_MAX,
};

/// How long after a server goes off it may still be declared up.
const OFF_MS_MAX: u64 = 4_000;
/// How long after its placement has ended a VM may still start, by the server's own clock. A node's confirmation that
/// its state is current is valid for 3 s, and an op takes less than 1 s unless the hypervisor is slow.
const LATE_START_US_MAX: u64 = 5_000_000;
const LATE_SLOW_START_US_MAX: u64 = LATE_START_US_MAX + 1_500 * SLOW_OP_MS_MAX;
/// Parameters of the scheduler's brake on mass evacuation. If more than `BRAKE_PERCENT` of the nodes are lost
/// within `VANISHING_MS`, evacuation waits until the last of them has been silent for `BRAKE_HOLD_MS`.
const VANISHING_MS: u64 = 60_000;
const BRAKE_PERCENT: usize = 30;
const BRAKE_HOLD_MS: u64 = 15_000;
/// Time until the leader knows that a node may be lost. It queries the observers after a second of silence.
const KNOWN_MS: u64 = 2_000;

/// How far the time in the city's state may be ahead of the true time. Valid clocks may be 10 s ahead and
/// drift; a clock that is days ahead must be ignored.
const AHEAD_MS_MAX: u64 = 15_000;

/// How long VMs stay on a server that is up while its `scpd` is not.
const GRACE_MS: u64 = 300_000;
/// How long a server may count as absent after it missed a probe.
const MISSED_MS: u64 = 5_000;

/// The observations that the invariant checks accumulate during a run.
#[derive(Debug, Default)]
pub struct Laws {
    clocks_are_good: bool,
    late_start_us_max: u64,
    index: u64,
    time: Timestamp,
    next_event: u64,
    /// Whether each node is up, and the index at which that was first seen.
    up: BTreeMap<NodeId, (bool, u64)>,
    evictions: BTreeMap<(NodeId, VmId), Epoch>,
    grants: BTreeMap<VmId, Epoch>,
    /// VM placements that have ended, each with every host's own clock reading at that moment.
    ended: BTreeMap<(VmId, Epoch), BTreeMap<NodeId, u64>>,
    running: BTreeSet<(NodeId, VmId, Epoch)>,
    /// The log index since which a residency rule has confined one project's data to the city's country.
    home_only_since: Option<u64>,
    /// Every VM instance that ever ran.
    ran: BTreeSet<(NodeId, VmId, Epoch)>,
    apps: AppLaws,
}

impl Laws {
    pub fn new(options: &Options) -> Self {
        let is_slow = options.faults.slow_driver > 0;
        let late_start_us_max = if is_slow { LATE_SLOW_START_US_MAX } else { LATE_START_US_MAX };
        Self { clocks_are_good: options.faults.clock == 0, late_start_us_max, ..Self::default() }
    }

    /// The highest index that any host has applied.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// Checks the newest state that any host has.
    pub fn front(&mut self, state: &State, hosts: &[Host], net: &SharedNet) -> Result<(), Violation> {
        if state.index <= self.index {
            return Ok(());
        }

        let broken = |why: String| Violation(format!("index {}: {why}", state.index));
        let judged = self
            .time_goes_on(state)
            .and_then(|()| time_is_right(state, hosts))
            .and_then(|()| room_is_kept(state))
            .and_then(|()| evidence_is_there(state))
            .and_then(|()| self.who_is_off_is_not_up(state, hosts))
            .and_then(|()| self.nothing_is_granted_twice(state))
            .and_then(|()| self.removed_is_removed(state, hosts))
            .and_then(|()| self.what_runs_has_run(state))
            .and_then(|()| self.what_ended_has_ended(state, hosts))
            .and_then(|()| copies_are_there(state, hosts))
            .and_then(|()| hosts.first().and_then(|host| host.world.broken_data(state)).map_or(Ok(()), Err))
            .and_then(|()| {
                hosts.first().map_or(Ok(()), |host| self.apps.judge(state, host.world.instances()))
            })
            .and_then(|()| addresses_are_given_once(state))
            .and_then(|()| addresses_are_answered_once(state))
            .and_then(|()| self.data_stays_home(state))
            .and_then(|()| self.brake_holds(state))
            .and_then(|()| self.grace_is_given(state, hosts, net));

        self.remember(state, hosts);
        judged.map_err(broken)
    }

    fn remember(&mut self, state: &State, hosts: &[Host]) {
        self.index = state.index;
        self.time = state.time;
        self.next_event = state.next_event;

        let is_home_only = state
            .residency
            .projects
            .get(&TIGHT)
            .is_some_and(|it| it.all().any(|rules| *rules == home_only()));
        self.home_only_since = if is_home_only { self.home_only_since.or(Some(state.index)) } else { None };
        self.evictions = evicted_vms(state).collect();

        let granted = state.compute.vms.values().filter_map(|vm| Some((vm.id, vm.placement?.epoch)));
        let granted: BTreeMap<VmId, Epoch> = granted.collect();
        for (vm, epoch) in std::mem::take(&mut self.grants) {
            if granted.get(&vm) != Some(&epoch) {
                let own = hosts.iter().map(|host| (host.id, host.time.own_us())).collect();
                self.ended.entry((vm, epoch)).or_insert(own);
            }
        }
        self.grants = granted;
    }

    /// Checks that VMs placed under a residency rule are where it allows. VMs declared public may be anywhere.
    fn data_stays_home(&self, state: &State) -> Result<(), String> {
        let Some(since) = self.home_only_since else { return Ok(()) };

        let all = state.residency.projects.get(&TIGHT).into_iter().flat_map(|it| it.all());
        if !all.into_iter().any(|rules| *rules == home_only()) {
            return Ok(());
        }

        let own = state.compute.vms.values().filter(|vm| vm.spec.project == TIGHT);
        let own = own.filter(|vm| !state.residency.data_classes.contains_key(&Subject::Vm(vm.id)));
        for (vm, placement) in own.filter_map(|vm| Some((vm, vm.placement?))) {
            let node = state.nodes.get(&placement.node);
            let is_abroad = node.is_some_and(|node| node.profile.country.as_str() == ABROAD);
            if is_abroad && placement.epoch.0 > since {
                return Err(format!("{} got a place abroad, where its data may not be", vm.spec.name));
            }
        }

        Ok(())
    }

    fn time_goes_on(&self, state: &State) -> Result<(), String> {
        if state.time >= self.time {
            return Ok(());
        }
        Err(format!("the city's time went back by {} ms", self.time.since_ms(state.time)))
    }

    fn who_is_off_is_not_up(&mut self, state: &State, hosts: &[Host]) -> Result<(), String> {
        for node in state.nodes.values() {
            let known = self.up.entry(node.id).or_insert((node.is_up(), 0));
            if known.0 == node.is_up() {
                continue;
            }

            *known = (node.is_up(), state.index);
            let host = hosts.iter().find(|host| host.id == node.id);
            let off_at = host.and_then(|host| Some(host.time.right(host.off_since_us?)));

            // Use the event's time, not the commit's: a leader's proposal may wait for a quorum.
            let is_word = |event: &&Event| {
                event.subject == Subject::Node(node.id) && matches!(event.kind, EventKind::NodeUp)
            };
            let said = state.events.iter().rev().find(is_word).map(|event| event.time);
            let off_ms = said.zip(off_at).map_or(0, |(said, off_at)| said.since_ms(off_at));
            if node.is_up() && self.clocks_are_good && off_ms > OFF_MS_MAX {
                return Err(format!("{} is declared up, and has been off for long", node.profile.name));
            }
        }
        Ok(())
    }

    /// Checks that a VM is not placed again while an eviction of it is pending on a node that was up at the
    /// time of that placement.
    fn nothing_is_granted_twice(&self, state: &State) -> Result<(), String> {
        for ((node, id), evicted) in evicted_vms(state) {
            let placement = state.compute.vms.get(&id).and_then(|vm| vm.placement);
            let Some(placement) = placement.filter(|placement| placement.epoch > evicted) else {
                continue;
            };

            let was_up = self.up.get(&node).is_some_and(|(up, since)| *up && *since < placement.epoch.0);
            if was_up {
                return Err(format!(
                    "VM {id} is granted to {}, and {node} has not removed it",
                    placement.node
                ));
            }
        }
        Ok(())
    }

    fn removed_is_removed(&self, state: &State, hosts: &[Host]) -> Result<(), String> {
        let fulfilled = self
            .evictions
            .iter()
            .filter(|((node, vm), _)| !state.evictions.contains_key(&(*node, (*vm).into())));
        for ((node, id), epoch) in fulfilled {
            let Some(host) = hosts.iter().find(|host| host.id == *node) else { continue };
            if host.world.running().iter().any(|(vm, runs)| vm == id && runs <= epoch) {
                return Err(format!("{} told that VM {id} is gone, and it runs there", host.name));
            }
        }

        Ok(())
    }

    /// Checks that each VM that counts as running has really run under its current placement.
    fn what_runs_has_run(&self, state: &State) -> Result<(), String> {
        let running = state.compute.vms.values().filter(|vm| vm.status.phase == VmPhase::Running);
        let grants = running.filter_map(|vm| vm.placement.map(|placement| (placement, vm)));
        let mut unheard = grants.filter(|(at, vm)| !self.ran.contains(&(at.node, vm.id, at.epoch)));
        unheard.next().map_or(Ok(()), |(at, vm)| {
            Err(format!("VM {} counts as running with epoch {}, and never ran so", vm.id, at.epoch.0))
        })
    }

    /// Checks that no instance that is still running counts as ended.
    fn what_ended_has_ended(&self, state: &State, hosts: &[Host]) -> Result<(), String> {
        let told = |vm: &Vm, at: Placement| match vm.status.phase {
            VmPhase::Crashed => true,
            // `Stopped` means that the guest has ended only if it ran under this placement, and no start was
            // requested since the report.
            VmPhase::Stopped => {
                vm.status.observed_generation == vm.generation
                    && self.ran.contains(&(at.node, vm.id, at.epoch))
            }
            VmPhase::Pending
            | VmPhase::Bound
            | VmPhase::Starting
            | VmPhase::Running
            | VmPhase::Stopping
            | VmPhase::Deleting => false,
        };

        let has_ended = |vm: &Vm, at: Placement| {
            let host = hosts.iter().find(|host| host.id == at.node);
            host.is_none_or(|host| host.world.engine.has_ended(vm.id, at.epoch))
        };

        let grants = state.compute.vms.values().filter_map(|vm| Some((vm, vm.placement?)));
        let mut wrong = grants.filter(|(vm, at)| told(vm, *at) && !has_ended(vm, *at));
        wrong.next().map_or(Ok(()), |(vm, at)| {
            Err(format!("VM {} counts as ended with epoch {}, and never ended so", vm.id, at.epoch.0))
        })
    }

    /// Checks that evacuation waits after many nodes vanish together, until it is known which are lost.
    fn brake_holds(&self, state: &State) -> Result<(), String> {
        if !self.clocks_are_good {
            return Ok(());
        }

        let new = state.events.iter().rev().take_while(|event| event.sequence >= self.next_event);
        new.into_iter().try_for_each(|event| match event.kind {
            EventKind::VmEvacuated { node, .. } => brake_held(state, event, node),
            _ => Ok(()),
        })
    }

    /// Checks that no VM is evacuated during the grace period from a server that is up without its `scpd`.
    fn grace_is_given(&self, state: &State, hosts: &[Host], net: &SharedNet) -> Result<(), String> {
        if !self.clocks_are_good {
            return Ok(());
        }

        let new = state.events.iter().rev().take_while(|event| event.sequence >= self.next_event);
        for event in new {
            let EventKind::VmEvacuated { node: from, .. } = event.kind else { continue };
            let Some(node) = state.nodes.get(&from) else { continue };
            let Liveness::Down { since, .. } = node.liveness else { continue };

            let is_down = |other: &&Event| {
                other.subject == Subject::Node(from) && matches!(other.kind, EventKind::NodeDown { .. })
            };

            // An evacuation from before the node went down may belong to a drain.
            let went_down = state.events.iter().rev().find(is_down);
            let is_later = went_down.is_none_or(|down| down.sequence < event.sequence);
            let is_recent = is_later && event.time.since_ms(since) < GRACE_MS;

            // A host that is not in the list was replaced.
            let Some(host) = hosts.iter().find(|host| host.id == from) else { continue };
            let missed_at = net.lock().missed_us(from).map(|missed_us| host.time.right(missed_us));
            let was_missed = missed_at.is_some_and(|at| at.plus_ms(MISSED_MS) >= event.time);
            if is_recent && !was_missed {
                return Err(format!("VMs are taken from {}, whose server answers", node.profile.name));
            }
        }

        Ok(())
    }

    /// Checks the running VMs whenever their set changes.
    pub fn starts(&mut self, running: &[(NodeId, VmId, Epoch)], hosts: &[Host]) -> Result<(), Violation> {
        let before = std::mem::replace(&mut self.running, running.iter().copied().collect());
        self.ran.extend(self.running.iter().copied());
        for (node, vm, epoch) in self.running.difference(&before) {
            let Some(host) = hosts.iter().find(|host| host.id == *node) else { continue };
            let ended_us = self.ended.get(&(*vm, *epoch)).and_then(|own| own.get(node));
            let late_us = ended_us.map_or(0, |ended_us| host.time.own_us().saturating_sub(*ended_us));
            if late_us > self.late_start_us_max {
                let late_ms = late_us / 1000;
                return Err(Violation(format!(
                    "{} starts VM {vm} of epoch {}, which ended {late_ms} ms ago",
                    host.name, epoch.0
                )));
            }
        }

        Ok(())
    }
}

/// Checks that the city's time is not far ahead, even if one host's clock is.
fn time_is_right(state: &State, hosts: &[Host]) -> Result<(), String> {
    let right = hosts.iter().map(|host| host.time.right(host.time.city_us())).max().unwrap_or_default();
    match state.time.since_ms(right) {
        0..=AHEAD_MS_MAX => Ok(()),
        ahead_ms => Err(format!("the city's time is {ahead_ms} ms ahead")),
    }
}

fn room_is_kept(state: &State) -> Result<(), String> {
    for node in state.nodes.values() {
        let allocated = state.derived.allocated.get(&node.id).copied().unwrap_or_default();
        if !state.offered(node).holds(allocated) {
            return Err(format!("more is promised on {} than it has", node.profile.name));
        }
    }

    // Check only this project: other projects' quotas may be lowered below their usage.
    let Some(project) = state.tenancy.projects.get(&TIGHT) else { return Ok(()) };
    let (quota, used) = (project.quota, state.usage_of(TIGHT));
    let most = Resources { vcpus: quota.vcpus, memory_mib: quota.memory_mib, disk_mib: quota.disk_mib };
    if used.vms > quota.vms || !most.holds(used.resources) {
        return Err(format!("project {} has {used:?}, above its quota {quota:?}", project.name));
    }

    Ok(())
}

/// Each address of a network has one port, and each floating address one owner, out of its pool.
fn addresses_are_given_once(state: &State) -> Result<(), String> {
    let (mut inside, mut floating) = (BTreeSet::new(), BTreeSet::new());
    for (port, spec) in state.each::<Port>() {
        for address in &spec.addresses {
            if !inside.insert((spec.network, *address)) {
                return Err(format!("port {} has {address}, and so has another", port.name));
            }
        }
    }

    for (owner, spec) in state.each::<FloatingIp>() {
        let Some(address) = spec.address else { continue };
        let pool = state.spec_of::<ExternalNetwork>(spec.external).map(|external| external.range);
        if !floating.insert(address) || !pool.is_some_and(|pool| pool.contains(address.into())) {
            return Err(format!("{} has {address}, which is another's or not in {pool:?}", owner.name));
        }
    }

    Ok(())
}

/// Checks that at most one node answers for a floating IP, and exactly one if it forwards ports and any node is up.
fn addresses_are_answered_once(state: &State) -> Result<(), String> {
    if state.derived.resources.floating.is_empty() {
        return Ok(());
    }

    let mut answered = BTreeMap::new();
    for node in state.nodes.keys() {
        let order = node_network(state, *node);
        for floating in order.routers.values().flat_map(|router| router.answered()) {
            if let Some(other) = answered.insert(floating.address, *node) {
                return Err(format!("{other} and {node} are both to answer for {}", floating.address));
            }
        }
    }

    let is_anybody_up = state.nodes.values().any(Node::is_up);
    let mut lost = state.forwarding().filter_map(|(_, _, floating)| floating.address);
    match lost.find(|address| is_anybody_up && !answered.contains_key(address)) {
        Some(address) => Err(format!("nobody forwards the ports of {address}")),
        None => Ok(()),
    }
}

fn copies_are_there(state: &State, hosts: &[Host]) -> Result<(), String> {
    for image in state.compute.images.values() {
        let lacks = |host: &&Host| {
            image.holders().any(|holder| holder == host.id) && !host.world.ever_held_image(image.id)
        };
        if let Some(host) = hosts.iter().find(lacks) {
            return Err(format!("{} counts as holding image {}, and never did", host.name, image.name));
        }

        // Every image starts on one node, and simulated image stores lose nothing. So an image may lack a
        // replica only if every node that had it was removed by force.
        let had_it = |host: &Host| state.nodes.contains_key(&host.id) && host.world.ever_held_image(image.id);
        if image.holders().next().is_none() && hosts.iter().any(had_it) {
            return Err(format!("image {} is given up by its last holder", image.name));
        }
    }
    Ok(())
}

fn evidence_is_there(state: &State) -> Result<(), String> {
    let guessed = state.nodes.values().find(|node| match &node.liveness {
        Liveness::Up => false,
        Liveness::Down { evidence, .. } => evidence.leader_silence_ms < SILENCE_MS_MIN,
    });
    guessed.map_or(Ok(()), |node| Err(format!("{} was declared down without evidence", node.profile.name)))
}

fn brake_held(state: &State, event: &Event, from: NodeId) -> Result<(), String> {
    let mut lost: Vec<(Timestamp, NodeId)> = Vec::new();
    for node in state.nodes.values() {
        match &node.liveness {
            Liveness::Down { since, evidence } => {
                let at = Timestamp(since.0.saturating_sub(evidence.leader_silence_ms));
                // Count only the losses that the leader knew of when it planned.
                lost.extend((at.plus_ms(KNOWN_MS) < event.time).then_some((at, node.id)));
            }
            Liveness::Up => {}
        }
    }

    lost.sort_unstable();
    let mut nodes_before = state.nodes.len();
    for group in lost.chunk_by(|(a, _), (b, _)| b.since_ms(*a) <= VANISHING_MS) {
        let last = group.last().map_or(event.time, |(at, _)| *at);
        let large = group.len() > 1 && group.len() * 100 > nodes_before * BRAKE_PERCENT;
        let held = event.time.since_ms(last) < BRAKE_HOLD_MS;
        if large && held && group.iter().any(|(_, node)| *node == from) {
            return Err(format!("VMs are evacuated from {from}, and {} nodes vanished at once", group.len()));
        }
        nodes_before -= group.len();
    }

    Ok(())
}

/// VMs that nodes still have to remove, with the epochs.
fn evicted_vms(state: &State) -> impl Iterator<Item = ((NodeId, VmId), Epoch)> + '_ {
    state.evictions.values().filter_map(|eviction| Some(((eviction.node, eviction.vm()?), eviction.epoch)))
}
