//! A sorted index of the nodes that accept VMs, to find the best-ranked feasible node without a full
//! scan. The index is only an optimisation: [`Board::obstacle`] decides feasibility, [`Rank`] decides
//! preference, and a node is skipped only if its rank cannot be the smallest.
//!
//! ```text
//!  class: one zone, one accelerator, one size of memory and vCPUs
//!    chunk  [ most memory free … ]  [ … ]  [ … least ]     at most CHUNK_MAX entries each,
//!             most vCPUs free first                        with the most vCPUs and disk in it
//!              smaller node id first
//! ```
//!
//! # Why this matches the order of ranks
//! All nodes of a class have the same number of the VM's group members in their zone, and utilisation
//! rises as free capacity falls. The remaining factor is the image: nodes that have it, and nodes that are
//! fetching it, form separate indices ([`NodeOrder::part`]), which are searched first. All nodes are then
//! searched as if they lacked the image: any node that has it was already visited, with a better rank.
//!
//! # Cost
//! Building costs O(n log n) once per round, and O(n) per image. A search visits the classes, the chunks that
//! lack capacity, and a few nodes; no node more than three times. An update changes one chunk per index.

use std::cmp::Reverse;

use scp_model::{NodeId, Resources, vm::Vm};

use crate::{
    board::{Board, Slot},
    rank::{ImageDistance, PARTS, Rank},
};

/// Maximum number of entries in a chunk. It is near the square root of the largest city's node count, where
/// skipping over chunks and updating one chunk cost the same.
const CHUNK_MAX: usize = 128;

/// Position of a slot on the board. Slots are in the order of node ids, so positions are too.
type At = usize;

#[derive(Debug, Clone)]
pub(crate) struct NodeOrder {
    classes: Vec<Class>,
    /// For each node's slot, the index of its class (nodes of equal zone, accelerator and size); `None` if
    /// the node accepts no VMs.
    class_of: Vec<Option<usize>>,
}

#[derive(Debug, Clone)]
struct Class {
    /// One node's slot that represents this class of nodes, all of which have the same zone and size.
    like: At,
    /// There is at least one chunk, and no chunk is empty.
    chunks: Vec<Chunk>,
}

#[derive(Debug, Clone)]
struct Chunk {
    entries: Vec<Entry>,
    /// Maximum of each free resource over the chunk's entries.
    free_max: Resources,
}

/// A node's entry in the sorted index. Entries sort like the nodes' `Rank`s, ignoring whether a node has the image.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    memory: Reverse<u64>,
    vcpus: Reverse<u64>,
    at: At,
    disk: u64,
}

impl Entry {
    fn of(at: At, slot: &Slot<'_>) -> Self {
        let free = slot.free;
        Self { memory: Reverse(free.memory_mib), vcpus: Reverse(free.vcpus), at, disk: free.disk_mib }
    }

    fn free(self) -> Resources {
        Resources { vcpus: self.vcpus.0, memory_mib: self.memory.0, disk_mib: self.disk }
    }
}

impl Chunk {
    fn new(entries: Vec<Entry>) -> Self {
        let mut chunk = Self { entries, free_max: Resources::default() };
        chunk.recount();
        chunk
    }

    fn recount(&mut self) {
        let most = |most: Resources, entry: &Entry| {
            let free = entry.free();
            Resources {
                vcpus: most.vcpus.max(free.vcpus),
                memory_mib: most.memory_mib.max(free.memory_mib),
                disk_mib: most.disk_mib.max(free.disk_mib),
            }
        };
        self.free_max = self.entries.iter().fold(Resources::default(), most);
    }

    fn is_of(&self, memory: Reverse<u64>) -> bool {
        self.entries.first().map(|entry| entry.memory) == Some(memory) && self.last().memory == memory
    }

    fn last(&self) -> Entry {
        *self.entries.last().expect("a chunk is not empty")
    }
}

impl Class {
    fn remove(&mut self, entry: Entry) {
        let at = self.chunks.partition_point(|chunk| chunk.last() < entry);
        let chunk = &mut self.chunks[at];
        let within = chunk.entries.binary_search(&entry).expect("what is taken out was put in");
        chunk.entries.remove(within);

        if chunk.entries.is_empty() {
            self.chunks.remove(at);
        } else {
            chunk.recount();
        }
    }

    fn insert(&mut self, entry: Entry) {
        if self.chunks.is_empty() {
            return self.chunks.push(Chunk::new(vec![entry]));
        }

        let at = self.chunks.partition_point(|chunk| chunk.last() < entry).min(self.chunks.len() - 1);
        let chunk = &mut self.chunks[at];
        let within = chunk.entries.partition_point(|other| *other < entry);
        chunk.entries.insert(within, entry);

        if chunk.entries.len() > CHUNK_MAX {
            let tail = chunk.entries.split_off(CHUNK_MAX / 2);
            chunk.recount();
            self.chunks.insert(at + 1, Chunk::new(tail));
        } else {
            chunk.recount();
        }
    }
}

/// The properties that all nodes of a class share. Classes are sorted by these fields, in this order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ClassKey {
    zone: usize,
    is_emulated: bool,
    memory_mib: u64,
    vcpus: u64,
}

impl ClassKey {
    fn of(slot: &Slot<'_>) -> Self {
        Self {
            zone: slot.zone,
            is_emulated: slot.is_emulated(),
            memory_mib: slot.offered.memory_mib,
            vcpus: slot.offered.vcpus,
        }
    }
}

impl NodeOrder {
    pub(crate) fn of(slots: &[Slot<'_>]) -> Self {
        let mut open: Vec<(ClassKey, Entry)> = slots
            .iter()
            .enumerate()
            .filter(|(_, slot)| slot.takes_vms())
            .map(|(at, slot)| (ClassKey::of(slot), Entry::of(at, slot)))
            .collect();
        open.sort_unstable();

        let mut order = Self { classes: Vec::new(), class_of: vec![None; slots.len()] };
        for group in open.chunk_by(|(left, _), (right, _)| left == right) {
            order.append(group.iter().map(|(_, entry)| *entry).collect());
        }
        order
    }

    /// Whether any node may have `needs` free. In a full city the answer is usually no.
    pub(crate) fn has_room(&self, needs: Resources) -> bool {
        self.classes.iter().flat_map(|class| &class.chunks).any(|chunk| chunk.free_max.holds(needs))
    }

    /// The subset of nodes for which `belongs` is true.
    pub(crate) fn part(&self, belongs: impl Fn(At) -> bool) -> Self {
        let mut part = Self { classes: Vec::new(), class_of: vec![None; self.class_of.len()] };
        for class in &self.classes {
            let entries = class.chunks.iter().flat_map(|chunk| &chunk.entries);
            part.append(entries.copied().filter(|entry| belongs(entry.at)).collect());
        }
        part
    }

    /// Appends a class of similar nodes with these entries, which must be sorted.
    fn append(&mut self, entries: Vec<Entry>) {
        let Some(like) = entries.first().map(|entry| entry.at) else { return };
        entries.iter().for_each(|entry| self.class_of[entry.at] = Some(self.classes.len()));
        let chunks = entries.chunks(CHUNK_MAX / 2).map(|part| Chunk::new(part.to_vec())).collect();
        self.classes.push(Class { like, chunks });
    }

    /// Updates the sorted index after a node's free resources changed from `before` to `after`.
    pub(crate) fn moved(&mut self, at: At, before: &Slot<'_>, after: &Slot<'_>) {
        let Some(class) = self.class_of[at] else { return };
        let class = &mut self.classes[class];
        class.remove(Entry::of(at, before));
        class.insert(Entry::of(at, after));
    }
}

/// The search for one VM's node. It walks through the sorted nodes and keeps the best one seen.
pub(crate) struct Walk<'w, 'a> {
    pub(crate) board: &'w Board<'a>,
    pub(crate) vm: &'a Vm,
    /// Number of VMs of the same anti-affinity group, indexed by zone.
    pub(crate) zone_mates: Vec<usize>,
    pub(crate) skip: &'w dyn Fn(NodeId) -> bool,
    pub(crate) best: Option<Rank>,
}

impl Walk<'_, '_> {
    /// Visits the nodes in `order`, ranking each as if the VM's image were present, being fetched or absent
    /// there, as `image` says. Nodes on which the image is more readily available have already been visited.
    pub(crate) fn through(&mut self, order: &NodeOrder, image: ImageDistance) {
        order.classes.iter().for_each(|class| self.class(class, image));
    }

    fn class(&mut self, class: &Class, image: ImageDistance) {
        let like = &self.board.slots[class.like];
        if self.vm.spec.zone.as_ref().is_some_and(|zone| *zone != like.node.profile.zone) {
            return;
        }

        // Ranks round vCPU usage to one part in `PARTS`. On nodes with at most that many vCPUs the rounding
        // creates no ties, so entries sort exactly as their ranks do.
        let exact = like.offered.vcpus <= PARTS;
        let needs = self.board.needs(self.vm);

        // Nodes with this amount of free memory are skipped, because the best of them has already been seen.
        let mut settled = None;
        for chunk in &class.chunks {
            if settled.is_some_and(|memory| chunk.is_of(memory)) || !chunk.free_max.holds(needs) {
                continue;
            }

            for entry in &chunk.entries {
                if settled == Some(entry.memory) || !entry.free().holds(needs) {
                    continue;
                }

                let slot = &self.board.slots[entry.at];
                let rank = Rank::new(self.zone_mates[slot.zone], image, slot, needs);
                if self.best.is_some_and(|best| rank.bound() > best.bound()) {
                    return;
                }
                if (self.skip)(slot.node.id) || self.board.obstacle(self.vm, slot).is_some() {
                    continue;
                }

                self.best = Some(self.best.map_or(rank, |best| best.min(rank)));
                settled = exact.then_some(entry.memory);
            }
        }
    }
}

#[cfg(test)]
mod tests;
