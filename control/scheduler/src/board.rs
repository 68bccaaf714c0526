//! The board: each node's free capacity, minus this round's allocations. It decides feasibility and rank
//! for [`place`](crate::place), [`evacuate`](crate::evacuate), `explain` and
//! `impact` alike, so that they never disagree.
//!
//! The board is built once per round, in O(nodes), without copying the state. A round's first placements scan every
//! node; a round with more placements sorts the nodes into a [`NodeOrder`], and then examines few nodes for each.

use std::collections::{BTreeMap, BTreeSet};

use scp_model::{
    ImageId, Name, NodeId, ProjectId, Resources, VmId,
    image::Image,
    node::{Compute, Node},
    unit::explain::Obstacle,
    vm::Vm,
};
use scp_state::{
    State,
    feasibility::{self, Room},
};

use crate::{
    order::{NodeOrder, Walk},
    rank::{ImageDistance, Rank},
};

/// Average number of checks per node after which a scheduler round stops scanning all nodes and builds a
/// sorted index, which costs about as much. Most rounds place one VM or none, and never sort.
const LOOKS_PER_NODE: usize = 4;
/// Skipping this many nodes for lack of capacity (a *glance* each) costs as much as one full check of a node (a *look*).
const GLANCES_PER_LOOK: usize = 8;

/// An affinity or anti-affinity group. Its name is unique only within its project.
pub(crate) type Group<'a> = (ProjectId, &'a Name);

pub(crate) fn group_of(vm: &Vm) -> Option<Group<'_>> {
    vm.spec.anti_affinity.as_ref().map(|group| (vm.spec.project, group))
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Slot<'a> {
    pub(crate) node: &'a Node,
    /// Total resources that may be allocated.
    pub(crate) offered: Resources,
    /// Resources that are not allocated yet.
    pub(crate) free: Resources,
    /// Index of the node's zone. Nodes in the same zone have the same index.
    pub(crate) zone: usize,
}

impl Slot<'_> {
    pub(crate) fn room(&self) -> Room {
        Room { offered: self.offered, free: self.free }
    }

    pub(crate) fn is_emulated(&self) -> bool {
        self.node.profile.compute == Compute::Tcg
    }

    /// Whether the node takes any VM at all.
    pub(crate) fn takes_vms(&self) -> bool {
        feasibility::refusal(self.node).is_none()
    }
}

/// Numbers the zones in the order in which they are first seen.
#[derive(Default)]
struct ZoneIndexes<'a> {
    /// Each zone with its index, sorted by name. There are few zones, and every node needs a lookup.
    by_name: Vec<(&'a Name, usize)>,
}

impl<'a> ZoneIndexes<'a> {
    fn find_or_add(&mut self, name: &'a Name) -> usize {
        match self.by_name.binary_search_by(|(zone, _)| (*zone).cmp(name)) {
            Ok(at) => {
                let (_, index) = self.by_name[at];
                index
            }
            Err(at) => {
                let index = self.by_name.len();
                self.by_name.insert(at, (name, index));
                index
            }
        }
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Board<'a> {
    state: &'a State,
    /// One slot per node, ordered by node id.
    pub(crate) slots: Vec<Slot<'a>>,
    zones: usize,
    /// Number of node evaluations that remain before the nodes are sorted into `order`.
    pub(crate) looks_left: usize,
    /// The sorted nodes, built when `looks_left` reaches zero.
    order: Option<NodeOrder>,
    /// For each image, the nodes with a complete replica, and those that are fetching one.
    copies: BTreeMap<ImageId, [NodeOrder; 2]>,
    /// VMs whose resources this scheduler round counts as free (see `lift`), although the state still has them on their nodes.
    lifted: BTreeSet<VmId>,
    /// The VMs that this scheduler round has placed, with their nodes, by anti-affinity group.
    bound: BTreeMap<Group<'a>, Vec<(NodeId, &'a Vm)>>,
    /// The first VM of each affinity group that this scheduler round has placed, with its node.
    homes: BTreeMap<Group<'a>, (NodeId, &'a Vm)>,
}

impl<'a> Board<'a> {
    pub(crate) fn new(state: &'a State) -> Self {
        let mut zones = ZoneIndexes::default();
        // Both maps have one entry per node, ordered by node id.
        let slots = state.nodes.values().zip(&state.derived.allocated).map(|(node, (id, allocated))| {
            assert_eq!(node.id, *id, "each node has its sum");
            let zone = zones.find_or_add(&node.profile.zone);
            Slot { node, offered: state.offered(node), free: state.free_beside(node, *allocated), zone }
        });
        let slots: Vec<Slot<'_>> = slots.collect();

        let looks_left = slots.len() * LOOKS_PER_NODE;
        Self {
            state,
            slots,
            zones: zones.by_name.len(),
            looks_left,
            order: None,
            copies: BTreeMap::new(),
            lifted: BTreeSet::new(),
            bound: BTreeMap::new(),
            homes: BTreeMap::new(),
        }
    }

    /// Returns the best feasible node for the VM, excluding nodes for which `skip` is true.
    pub(crate) fn best(&mut self, vm: &'a Vm, skip: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        if let Some(node) = self.best_at_disk(vm, &skip) {
            return Some(node);
        }
        if self.looks_left > 0 {
            return self.best_of_all(vm, skip);
        }

        let order = self.order.get_or_insert_with(|| NodeOrder::of(&self.slots));
        if !order.has_room(self.state.needs(vm)) {
            return None;
        }

        self.index_image_copies(vm.spec.image);
        let board = &*self;
        let zone_mates = self.zone_mates(vm);
        let mut walk = Walk { board, vm, zone_mates, skip: &skip, best: None };
        if let Some([held, assigned]) = board.copies.get(&vm.spec.image) {
            walk.through(held, ImageDistance::Held);
            walk.through(assigned, ImageDistance::Assigned);
        }

        if let Some(order) = &board.order {
            walk.through(order, ImageDistance::Elsewhere);
        }
        walk.best.map(|rank| rank.node)
    }

    /// Returns the best node among those with a current replica of the VM's volumes, so that the VM reads
    /// locally.
    fn best_at_disk(&self, vm: &'a Vm, skip: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        let root = self.state.root_of(vm.id)?;
        let copies = self.state.storage.volumes.get(&root)?.in_sync().filter(|node| !skip(*node));
        let slots = copies.filter_map(|node| self.slot(node));
        let fit = slots.filter(|slot| self.obstacle(vm, slot).is_none());
        fit.map(|slot| self.rank(vm, slot)).min().map(|rank| rank.node)
    }

    /// Finds the best node by checking every node.
    fn best_of_all(&mut self, vm: &'a Vm, skip: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        let needs = self.needs(vm);
        let zone_mates = self.zone_mates(vm);
        let image = self.image_of(vm);

        let mut best: Option<Rank> = None;
        let mut looks = self.slots.len().div_ceil(GLANCES_PER_LOOK);
        for slot in self.slots.iter().filter(|slot| slot.free.holds(needs)) {
            looks += 1;

            // First rank the node as if it had the image. If it loses even then, the image lookup can be skipped.
            let at_best = Rank::new(zone_mates[slot.zone], ImageDistance::Held, slot, needs);
            if best.is_some_and(|best| best < at_best) {
                continue;
            }

            let rank = Rank { image: ImageDistance::of(image, slot.node.id), ..at_best };
            let is_better = best.is_none_or(|best| rank < best);
            if is_better && !skip(slot.node.id) && self.obstacle(vm, slot).is_none() {
                best = Some(rank);
            }
        }

        self.looks_left = self.looks_left.saturating_sub(looks);
        best.map(|rank| rank.node)
    }

    /// Adds the image to `copies`, unless it is there already.
    fn index_image_copies(&mut self, image: ImageId) {
        if self.copies.contains_key(&image) {
            return;
        }
        let Some(replicas) = self.state.compute.images.get(&image).map(|image| &image.replicas) else {
            return;
        };
        let mut distances = vec![ImageDistance::Elsewhere; self.slots.len()];

        // Slots and replicas are both ordered by node id.
        let mut slots = self.slots.iter().enumerate().peekable();
        for (node, status) in replicas {
            while slots.next_if(|(_, slot)| slot.node.id < *node).is_some() {}
            if let Some((at, _)) = slots.next_if(|(_, slot)| slot.node.id == *node) {
                distances[at] = status.into();
            }
        }

        let order = self.order.get_or_insert_with(|| NodeOrder::of(&self.slots));
        let part = |distance| order.part(|at| distances[at] == distance);
        self.copies.insert(image, [part(ImageDistance::Held), part(ImageDistance::Assigned)]);
    }

    #[cfg(test)]
    pub(crate) fn order(&self) -> Option<&NodeOrder> {
        self.order.as_ref()
    }

    pub(crate) fn slot(&self, node: NodeId) -> Option<&Slot<'a>> {
        self.position(node).map(|at| &self.slots[at])
    }

    pub(crate) fn state(&self) -> &'a State {
        self.state
    }

    pub(crate) fn image_of(&self, vm: &Vm) -> Option<&'a Image> {
        self.state.compute.images.get(&vm.spec.image)
    }

    /// The first check that the node does not pass.
    pub(crate) fn obstacle(&self, vm: &'a Vm, slot: &Slot<'_>) -> Option<Obstacle> {
        feasibility::obstacle(self.state, vm, self.needs(vm), slot.node, slot.room(), || {
            self.rival(vm, slot.node.id)
        })
        .or_else(|| self.separation(vm, slot.node.id))
    }

    /// An obstacle if this round has placed the VM's affinity group on another node.
    fn separation(&self, vm: &'a Vm, node: NodeId) -> Option<Obstacle> {
        let group = vm.spec.affinity.as_ref()?;
        let (home, mate) = self.homes.get(&(vm.spec.project, group))?;
        if *home == node {
            return None;
        }
        Some(Obstacle::Affinity { group: group.clone(), vm: mate.spec.name.clone() })
    }

    pub(crate) fn rank(&self, vm: &'a Vm, slot: &Slot<'_>) -> Rank {
        let zone_mates = self.zone_mates(vm)[slot.zone];
        let image = ImageDistance::of(self.image_of(vm), slot.node.id);
        Rank::new(zone_mates, image, slot, self.needs(vm))
    }

    /// For each zone, the number of other VMs in this VM's anti-affinity group.
    pub(crate) fn zone_mates(&self, vm: &'a Vm) -> Vec<usize> {
        let mut mates = vec![0; self.zones];
        for (node, _) in self.mates(vm) {
            if let Some(slot) = self.slot(node) {
                mates[slot.zone] += 1;
            }
        }
        mates
    }

    /// Reserves the VM's resources on the node for the rest of the round.
    pub(crate) fn bind(&mut self, vm: &'a Vm, node: NodeId) {
        if !scp_mutant::on("capacity-ignored") {
            let needs = self.needs(vm);
            self.change_free(node, |free| free.minus(needs));
        }

        if let Some(group) = group_of(vm) {
            self.bound.entry(group).or_default().push((node, vm));
        }
        if let Some(group) = &vm.spec.affinity {
            self.homes.entry((vm.spec.project, group)).or_insert((node, vm));
        }
    }

    /// Counts a placed VM's resources as free for the rest of the scheduler round. A node's free resources are capped
    /// at its total, even if it is overallocated, because the ranking cannot represent more than 100% free.
    pub(crate) fn lift(&mut self, vm: &'a Vm) {
        let Some(node) = vm.node() else { return };
        let Some(offered) = self.slot(node).map(|slot| slot.offered) else { return };
        let takes = self.state.takes(vm).plus(self.state.vm_overhead(vm));
        self.change_free(node, |free| free.plus(takes).at_most(offered));
        self.lifted.insert(vm.id);
    }

    /// The resources that a node needs to run the VM.
    pub(crate) fn needs(&self, vm: &Vm) -> Resources {
        self.state.needs(vm)
    }

    /// Reserves resources on the node for the rest of the round.
    pub(crate) fn take(&mut self, node: NodeId, takes: Resources) {
        self.change_free(node, |free| free.minus(takes));
    }

    fn change_free(&mut self, node: NodeId, free: impl Fn(Resources) -> Resources) {
        let Some(at) = self.position(node) else { return };
        let before = self.slots[at];
        let after = Slot { free: free(before.free), ..before };
        self.slots[at] = after;
        let orders = self.order.iter_mut().chain(self.copies.values_mut().flatten());
        for order in orders {
            order.moved(at, &before, &after);
        }
    }

    fn position(&self, node: NodeId) -> Option<usize> {
        self.slots.binary_search_by_key(&node, |slot| slot.node.id).ok()
    }

    /// Returns the other placed VMs of the VM's anti-affinity group, with their nodes.
    fn mates(&self, vm: &'a Vm) -> impl Iterator<Item = (NodeId, &'a Vm)> {
        let state = self.state;
        let placed = group_of(vm).into_iter().flat_map(move |(project, name)| state.group(project, name));
        self.mates_among(vm, placed)
    }

    /// Corrects the mates that the state has `placed` for this round: drops the lifted ones, and adds the bound ones.
    fn mates_among<'b>(
        &'b self,
        vm: &'b Vm,
        placed: impl Iterator<Item = (NodeId, &'a Vm)> + 'b,
    ) -> impl Iterator<Item = (NodeId, &'a Vm)> + 'b {
        let bound = group_of(vm).and_then(|group| self.bound.get(&group));
        let placed = placed.filter(|(_, mate)| !self.lifted.contains(&mate.id));
        placed.chain(bound.into_iter().flatten().copied()).filter(|(_, mate)| mate.id != vm.id)
    }

    /// Returns another VM of the same anti-affinity group that is on the node.
    fn rival(&self, vm: &'a Vm, node: NodeId) -> Option<&'a Vm> {
        let (project, name) = group_of(vm)?;
        let placed = self.state.group_on(project, name, node).map(|mate| (node, mate));
        self.mates_among(vm, placed).find(|(at, _)| *at == node).map(|(_, mate)| mate)
    }
}
