//! Volumes of a simulated city: who has a copy, whom it serves, and how many writes are in it. What a head does with single
//! requests is simulated by [`heads`](crate::heads); here it is played who may write at all, and what the city makes of
//! heads and copies that come and go.
//!
//! A guest writes whenever its head is looked at: one write more, to every copy that the head reaches. It is acknowledged when
//! all copies in sync have it. Whoever opens a volume has to find every acknowledged write in each copy in sync, and the same
//! in all of them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, PoisonError},
};

use scp_model::{
    DiskId, Epoch, Fact, NodeId, Op, ResourceId, Unit,
    command::AddDisk,
    disk::DiskSeen,
    fact::{HeadFact, HeadRun, HeadSync, ReplicaFact},
    op::{EnsureHead, HeadReplica},
    volume::VolumeStatus,
};

/// All hosts see the same: a copy is reached whenever its server is on. Which packets are lost is no matter here.
#[derive(Clone, Default)]
pub struct Volumes(Arc<Mutex<Things>>);

#[derive(Default)]
struct Things {
    copies: BTreeMap<(NodeId, ResourceId), Copy>,
    heads: BTreeMap<(NodeId, ResourceId), Head>,
    /// Added to servers, beside their system disks.
    disks: BTreeMap<(NodeId, DiskId), DiskSeen>,
    acknowledged: BTreeMap<ResourceId, u64>,
    /// The first promise that was broken.
    broken: Option<String>,
}

struct Copy {
    epoch: Epoch,
    disk: Option<DiskId>,
    size_mib: u64,
    serves: Option<Epoch>,
    is_running: bool,
    writes: u64,
}

struct Head {
    epoch: Epoch,
    order: EnsureHead,
    is_ready: bool,
    /// Copies that it said were level. They count as in sync from then on, whatever the city thinks yet.
    level: BTreeSet<NodeId>,
    /// How it ended; none: it has not.
    ended: Option<HeadRun>,
}

impl Volumes {
    fn things(&self) -> std::sync::MutexGuard<'_, Things> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A promise that was broken, if one was.
    pub fn broken(&self) -> Option<String> {
        self.things().broken.clone()
    }

    /// A copy that the city calls in sync has every acknowledged write: the next head may begin with it alone.
    pub fn misjudged(&self, volume: ResourceId, status: &VolumeStatus) -> Option<String> {
        let things = self.things();
        let acknowledged = *things.acknowledged.get(&volume)?;
        status.in_sync().find_map(|node| {
            let copy =
                things.copies.get(&(node, volume)).filter(|copy| copy.epoch == status.replicas[&node].epoch);
            let writes = copy.map_or(0, |copy| copy.writes);
            (writes < acknowledged).then(|| {
                format!("a copy in sync has {writes} of {acknowledged} writes: volume {volume} on {node}")
            })
        })
    }

    pub fn epoch_of_copy(&self, me: NodeId, volume: ResourceId) -> Option<Epoch> {
        self.things().copies.get(&(me, volume)).map(|copy| copy.epoch)
    }

    pub fn epoch_of_head(&self, me: NodeId, volume: ResourceId) -> Option<Epoch> {
        self.things().heads.get(&(me, volume)).map(|head| head.epoch)
    }

    pub fn plug(&self, add: &AddDisk) {
        self.things().disks.entry((add.node, add.disk)).or_insert_with(|| add.seen.clone());
    }

    /// Processes end; what is on disks stays.
    pub fn power_off(&self, me: NodeId) {
        let mut things = self.things();
        things.tear_writes(me);
        things
            .copies
            .iter_mut()
            .filter(|((node, _), _)| *node == me)
            .for_each(|(_, copy)| (copy.serves, copy.is_running) = (None, false));
        let heads = things.heads.iter_mut().filter(|((node, _), _)| *node == me);
        heads.filter(|(_, head)| head.ended.is_none()).for_each(|(_, head)| head.ended = Some(HeadRun::Lost));
    }

    pub fn carry_out(&self, me: NodeId, op: &Op) -> Vec<Fact> {
        let mut things = self.things();
        match op {
            Op::EnsureReplica(order) => {
                let (epoch, disk, size_mib) = (order.epoch, order.disk, order.size_mib);
                let fresh = || Copy { epoch, disk, size_mib, serves: None, is_running: true, writes: 0 };
                let copy = things.copies.entry((me, order.volume)).or_insert_with(fresh);
                if copy.epoch != order.epoch {
                    *copy = fresh();
                }
                (copy.serves, copy.size_mib) = (order.serves.map(|head| head.epoch), order.size_mib);
                copy.is_running = true;
                vec![copy.fact(order.volume)]
            }
            Op::EnsureHead(order) => {
                let fresh = || Head {
                    epoch: order.epoch,
                    order: (**order).clone(),
                    is_ready: false,
                    level: BTreeSet::new(),
                    ended: None,
                };
                let head = things.heads.entry((me, order.volume)).or_insert_with(fresh);
                if head.epoch < order.epoch {
                    *head = fresh();
                }
                if head.order.revision != order.revision {
                    head.level.clear();
                }
                head.order = (**order).clone();
                things.look(me, order.volume).into_iter().collect()
            }
            Op::RemoveUnit { unit: Unit::Replica(volume), .. } => {
                things.copies.remove(&(me, *volume));
                vec![Fact::UnitGone { unit: Unit::Replica(*volume) }]
            }
            Op::RemoveUnit { unit: Unit::Head(volume), .. } => things.close(me, *volume),
            Op::RemoveDisk { disk } => {
                let mut copies = things.copies.iter();
                let left = copies.find(|((node, _), copy)| *node == me && copy.disk == Some(*disk));
                if let Some(((_, volume), _)) = left {
                    let why = format!("{me} lets go of disk {disk}, with a copy of volume {volume} on it");
                    things.broken.get_or_insert(why);
                }
                things.disks.remove(&(me, *disk));
                vec![Fact::DiskGone { disk: *disk }]
            }
            _ => unreachable!("an op on a volume was expected, and not {op:?}"),
        }
    }

    /// Everything of a host; whoever writes goes on writing.
    pub fn observe(&self, me: NodeId) -> Vec<Fact> {
        let mut things = self.things();
        let heads: Vec<ResourceId> =
            things.heads.keys().filter(|(node, _)| *node == me).map(|(_, volume)| *volume).collect();
        let mut facts: Vec<Fact> = heads.into_iter().filter_map(|volume| things.look(me, volume)).collect();
        let copies = things.copies.iter().filter(|((node, _), _)| *node == me);
        facts.extend(copies.map(|((_, volume), copy)| copy.fact(*volume)));
        let disks = things.disks.iter().filter(|((node, _), _)| *node == me);
        facts.extend(disks.map(|((_, disk), seen)| Fact::Disk { disk: *disk, seen: seen.clone() }));
        facts
    }
}

impl Copy {
    fn fact(&self, volume: ResourceId) -> Fact {
        let Self { epoch, disk: _, size_mib, serves, is_running, writes: _ } = *self;
        Fact::Replica(ReplicaFact { volume, epoch, serves, size_mib, is_running })
    }
}

impl Things {
    /// The heads of a server end in the middle of a write: one copy has it, and the others do not.
    fn tear_writes(&mut self, me: NodeId) {
        let writing = self
            .heads
            .iter()
            .filter(|((node, _), head)| *node == me && head.is_ready && head.ended.is_none());
        for ((_, volume), head) in writing {
            let first = head.order.replicas.iter().find(|(_, replica)| replica.is_in_sync);
            let copy = first.and_then(|(node, _)| self.copies.get_mut(&(*node, *volume)));
            if let Some(copy) = copy.filter(|copy| copy.serves == Some(head.epoch)) {
                copy.writes += 1;
            }
        }
    }

    /// What a head sees, and one write of its guest. None: it was closed, and only a note is left.
    fn look(&mut self, me: NodeId, volume: ResourceId) -> Option<Fact> {
        let head = self.heads.get_mut(&(me, volume))?;
        let (epoch, order) = (head.epoch, head.order.clone());
        let fact = |run| Some(Fact::Head(HeadFact { volume, epoch, run }));
        match &head.ended {
            Some(HeadRun::Closed) => return None,
            Some(run) => return fact(run.clone()),
            None => {}
        }
        let reached = |node: &NodeId| {
            let copy = self.copies.get(&(*node, volume));
            copy.filter(|copy| copy.serves == Some(epoch) && copy.epoch == order.replicas[node].epoch)
                .map(|copy| copy.writes)
        };
        let is_in_sync =
            |(node, replica): &(&NodeId, &HeadReplica)| replica.is_in_sync || head.level.contains(node);
        let in_sync: Vec<NodeId> = order.replicas.iter().filter(is_in_sync).map(|(node, _)| *node).collect();
        let found: Vec<Option<u64>> = in_sync.iter().map(reached).collect();
        let all_there = !found.is_empty() && found.iter().all(Option::is_some);
        let acknowledged = self.acknowledged.get(&volume).copied().unwrap_or(0);
        if all_there && !head.is_ready {
            head.is_ready = true;
            let is_whole = found.iter().all(|writes| *writes >= Some(acknowledged) && *writes == found[0]);
            if !is_whole && self.broken.is_none() {
                let why = format!(
                    "volume {volume} has {found:?} writes at epoch {}, {acknowledged} were acknowledged",
                    epoch.0
                );
                self.broken = Some(why);
            }
        }
        let (is_ready, mut sync) = (
            head.is_ready,
            HeadSync { revision: order.revision, size_mib: order.size_mib, ..HeadSync::default() },
        );
        sync.is_ready = is_ready;
        sync.lost =
            in_sync.iter().zip(&found).filter(|(_, found)| found.is_none()).map(|(node, _)| *node).collect();
        if is_ready {
            let stale =
                order.replicas.keys().filter(|node| !in_sync.contains(node) && reached(node).is_some());
            let new: Vec<NodeId> = stale.copied().collect();
            head.level.extend(&new);
            sync.level.clone_from(&head.level);
            let next = found.iter().flatten().max().copied().unwrap_or(0).max(acknowledged) + 1;
            for node in in_sync.iter().filter(|node| !sync.lost.contains(node)).chain(&new) {
                self.copies.get_mut(&(*node, volume)).expect("it was reached").writes = next;
            }
            if sync.lost.is_empty() {
                self.acknowledged.insert(volume, next);
            }
        }
        fact(HeadRun::Running(sync))
    }

    /// In order if every copy in sync is there.
    fn close(&mut self, me: NodeId, volume: ResourceId) -> Vec<Fact> {
        let gone = vec![Fact::UnitGone { unit: Unit::Head(volume) }];
        let last = self.look(me, volume);
        let Some(head) = self.heads.get_mut(&(me, volume)) else { return gone };
        let is_whole = matches!(&last, Some(Fact::Head(HeadFact { run: HeadRun::Running(sync), .. }))
            if sync.is_ready && sync.lost.is_empty());
        let was_closed = head.ended == Some(HeadRun::Closed);
        // One that was ended by force leaves no more than a note either.
        head.ended = Some(HeadRun::Closed);
        match is_whole || was_closed {
            true => vec![Fact::Head(HeadFact { volume, epoch: head.epoch, run: HeadRun::Closed })],
            false => {
                self.heads.remove(&(me, volume));
                gone
            }
        }
    }
}
