//! Simulated volumes: which node has a replica, which head the replica serves, and how many writes it contains.
//! [`heads`](crate::heads) simulates how a head handles single requests; this module simulates which head may write, and how
//! the city handles heads and replicas that come and go.
//!
//! A guest writes once whenever its head is polled, through the production [`Core`](scp_volume::core::Core). A head that opens
//! a volume must find every acknowledged write in each in-sync replica, and the same data in all of them. Replicas lose data
//! while their servers are off: see [`damage`].

mod damage;
mod head;
mod processes;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, PoisonError},
};

use scp_model::{
    DiskId, Epoch, Fact, NodeId, Op, ResourceId, Unit,
    command::AddDisk,
    fact::{HeadFact, HeadRun, HeadSync, ReplicaFact},
    node::disk::DiskSeen,
    op::EnsureReplica,
    volume::{Defect, Mark, VolumeStatus},
};
use scp_volume::core::{Proof, proof::Trust};

use self::head::Head;
use crate::stalls::{Process, Stalls};

/// The replicas and heads of all hosts. A replica is reachable whenever its server is on, regardless of packet loss.
#[derive(Clone, Default)]
pub struct Volumes(Arc<Mutex<Things>>);

#[derive(Default)]
struct Things {
    stalls: Stalls,
    copies: BTreeMap<(NodeId, ResourceId), Copy>,
    heads: BTreeMap<(NodeId, ResourceId), Head>,
    /// The disks added to servers, besides their system disks.
    disks: BTreeMap<(NodeId, DiskId), DiskSeen>,
    /// Number of acknowledged writes, by volume and by the log index of the last revert before them. Each
    /// revert starts a new count.
    acknowledged: BTreeMap<(ResourceId, Epoch), u64>,
    reverts: BTreeSet<(ResourceId, Epoch)>,
    /// The first event that was not yet searched for reverts.
    next_event: u64,
    /// Each volume's status in the newest state.
    statuses: BTreeMap<ResourceId, VolumeStatus>,
    /// The first violated invariant.
    broken: Option<String>,
}

struct Copy {
    epoch: Epoch,
    disk: Option<DiskId>,
    size_mib: u64,
    serves: Option<Epoch>,
    is_running: bool,
    /// How often the replica's process was started: each start breaks the head's connection.
    starts: u64,
    /// The defect that the last check found.
    defect: Option<Defect>,
    /// Set when an administrator has accepted this replica despite data loss. The value is only reported
    /// back: the simulation never uses a replica that lost writes.
    accepted: Option<u64>,
    file: File,
    backup: File,
    /// The replica's file before it was damaged, retained until the replica stores a head's next numbered flush (`Mark`).
    undamaged: Option<File>,
}

#[derive(Clone, Copy)]
struct File {
    writes: u64,
    proof: Proof,
    /// Set if the file is missing or truncated.
    defect: Option<Defect>,
}

impl File {
    const EMPTY: Self =
        Self { writes: 0, proof: Proof { mark: Mark::EMPTY, trust: Trust::Restarted }, defect: None };
}

impl Volumes {
    pub fn new(stalls: Stalls) -> Self {
        Self(Arc::new(Mutex::new(Things { stalls, ..Things::default() })))
    }

    fn things(&self) -> std::sync::MutexGuard<'_, Things> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The first violated invariant, if any.
    pub fn broken(&self) -> Option<String> {
        self.things().broken.clone()
    }

    /// Checks that each in-sync replica has every acknowledged write, because the next head may start with it
    /// alone. Damage counts only once a head uses the replica.
    pub fn misjudged(&self, volume: ResourceId, status: &VolumeStatus) -> Option<String> {
        let things = self.things();
        let acknowledged = *things.acknowledged.get(&things.contents(volume, Epoch(u64::MAX)))?;
        status.in_sync().find_map(|node| {
            let copy =
                things.copies.get(&(node, volume)).filter(|copy| copy.epoch == status.replicas[&node].epoch);
            let writes = copy.map_or(0, |copy| copy.undamaged.unwrap_or(copy.file).writes);
            (writes < acknowledged).then(|| {
                format!("a copy in sync has {writes} of {acknowledged} writes: volume {volume} on {node}")
            })
        })
    }

    /// Number of writes that the volume has acknowledged since its last revert.
    pub fn acknowledged(&self, volume: ResourceId) -> u64 {
        let things = self.things();
        things.acknowledged.get(&things.contents(volume, Epoch(u64::MAX))).copied().unwrap_or(0)
    }

    pub fn epoch_of_copy(&self, me: NodeId, volume: ResourceId) -> Option<Epoch> {
        self.things().copies.get(&(me, volume)).map(|copy| copy.epoch)
    }

    pub fn epoch_of_head(&self, me: NodeId, volume: ResourceId) -> Option<Epoch> {
        self.things().heads.get(&(me, volume)).map(|head| head.order.epoch)
    }

    pub fn plug(&self, add: &AddDisk) {
        self.things().disks.entry((add.node, add.disk)).or_insert_with(|| add.seen.clone());
    }

    /// Stops a server's processes, and retains its disks.
    pub fn power_off(&self, me: NodeId) {
        let mut things = self.things();
        things.tear_writes(|key| key.0 == me);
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
                let copy = things.copies.entry((me, order.volume)).or_insert_with(|| Copy::new(order));
                if copy.epoch != order.epoch {
                    *copy = Copy::new(order);
                }
                copy.ensure(order);
                vec![copy.fact(order.volume)]
            }
            Op::EnsureHead(order) => {
                let stalls = things.stalls.clone();
                let new = || Head::new(me, order, stalls.clone());
                let head = things.heads.entry((me, order.volume)).or_insert_with(new);
                if head.order.epoch < order.epoch {
                    *head = new();
                }
                head.take_order(order);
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

    /// Returns the facts of a host's volumes, and lets their guests write.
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
    fn new(order: &EnsureReplica) -> Self {
        Self {
            epoch: order.epoch,
            disk: order.disk,
            size_mib: order.size_mib,
            serves: None,
            is_running: false,
            starts: 0,
            defect: None,
            accepted: None,
            file: File::EMPTY,
            backup: File::EMPTY,
            undamaged: None,
        }
    }

    /// Ensures a replica. As in the real driver, its file is checked when its process starts.
    fn ensure(&mut self, order: &EnsureReplica) {
        if !self.is_running {
            if order.required.is_none() && self.file.defect.is_some() {
                self.file = File::EMPTY;
            }
            let is_outdated = order.required.is_some_and(|mark| !self.file.proof.mark.covers(mark));
            self.defect = self.file.defect.or(is_outdated.then_some(Defect::Outdated));
            if self.file.proof.trust == Trust::Running {
                self.file.proof.trust = Trust::Restarted;
            }
            (self.is_running, self.starts) = (self.defect.is_none(), self.starts + 1);
        }

        self.is_running &= !order.is_dormant;
        self.serves = order.serves.map(|head| head.epoch).filter(|_| self.is_running);
        self.size_mib = order.size_mib;
        self.accepted = order.accepted;
    }

    fn fact(&self, volume: ResourceId) -> Fact {
        let Self { epoch, size_mib, serves, is_running, defect, accepted, .. } = *self;
        let file = Default::default();
        Fact::Replica(ReplicaFact { volume, epoch, serves, size_mib, is_running, defect, accepted, file })
    }
}

impl Things {
    /// Returns the key under which the writes of a head with this epoch are counted: the volume, and the
    /// index of its last revert up to that epoch.
    fn contents(&self, volume: ResourceId, head: Epoch) -> (ResourceId, Epoch) {
        self.reverts
            .range((volume, Epoch(0))..=(volume, head))
            .next_back()
            .copied()
            .unwrap_or((volume, Epoch(0)))
    }

    /// Ends the selected heads in the middle of a write, which only one replica gets.
    fn tear_writes(&mut self, ends: impl Fn((NodeId, ResourceId)) -> bool) {
        let writing = self.heads.iter().filter(|(key, head)| ends(**key) && head.is_writing());
        for ((_, volume), head) in writing {
            let first = head.order.replicas.iter().find(|(_, replica)| replica.is_in_sync);
            let copy = first.and_then(|(node, _)| self.copies.get_mut(&(*node, *volume)));
            if let Some(copy) =
                copy.filter(|copy| copy.serves == Some(head.order.epoch) && copy.undamaged.is_none())
            {
                copy.file.writes += 1;
            }
        }
    }

    /// Polls a head, and lets its guest write once. Returns `None` if the head was closed.
    fn look(&mut self, me: NodeId, volume: ResourceId) -> Option<Fact> {
        let contents = self.contents(volume, self.heads.get(&(me, volume))?.order.epoch);
        let head = self.heads.get_mut(&(me, volume))?;
        let run = match head.ended.clone() {
            Some(HeadRun::Closed) => return None,
            Some(run) => run,
            // Like the real driver, report a head that does not respond as running, without details.
            None if !self.stalls.answers(me, Process::Head(volume)) => HeadRun::Running(HeadSync::default()),
            None => {
                let acknowledged = self.acknowledged.entry(contents).or_default();
                if let Err(why) = head.run(&mut self.copies, acknowledged) {
                    self.broken.get_or_insert(why);
                }
                HeadRun::Running(head.sync())
            }
        };

        Some(Fact::Head(HeadFact { volume, epoch: head.order.epoch, run }))
    }

    /// Closes a head, gracefully if all in-sync replicas are reachable.
    fn close(&mut self, me: NodeId, volume: ResourceId) -> Vec<Fact> {
        let gone = vec![Fact::UnitGone { unit: Unit::Head(volume) }];
        self.look(me, volume);

        let Some(head) = self.heads.get_mut(&(me, volume)) else { return gone };
        if head.ended == Some(HeadRun::Closed) || head.is_writing() && head.close(&mut self.copies) {
            head.ended = Some(HeadRun::Closed);
            return vec![Fact::Head(HeadFact { volume, epoch: head.order.epoch, run: HeadRun::Closed })];
        }

        self.heads.remove(&(me, volume));
        gone
    }
}
