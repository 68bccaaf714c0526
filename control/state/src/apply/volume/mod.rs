//! Volume fencing and replica status: which head (volume frontend) may write, and which replicas are in sync.
//!
//! ```text
//!            open (index e): replicas that may lack writes become stale
//! no head ──────────────────────────────────────────────────────────────▶ head on N, epoch e
//!    ▲                                                                        │
//!    └── the VM leaves N, or the head is lost; N confirms that it ended ◀─────┘
//!
//! replica:  stale ──(the head reports it resynced)──▶ in sync ──(the head cannot write to it)──▶ stale
//! ```
//!
//! # Guarantees
//! - **Every acknowledged write is on every in-sync replica.** A head acknowledges a write when all of them have it, and
//!   continues without a replica only after the state has marked that replica stale.
//! - **Only one of two heads can write.** A new head starts when every in-sync replica has fenced the previous head, which
//!   can then complete no write: a replica that it needs refuses.
//! - **A head's report is valid only for the revision that it acts on**: a report superseded by another change of the in-sync
//!   set is refused, and sent again.
//! - At least one replica stays in sync, whatever a head reports. If that replica is lost, the volume waits for it.
//!
//! When a head was lost, replicas may differ in writes that were never acknowledged. The next head selects one by the
//! replicas' proofs and reports the others as lost, so they are resynced. A replica with a defect stays in sync until then:
//! nothing is overwritten before a good source is verified. Below [`Level::THIRD`] the state selects, without proofs.

mod accept_replica;
mod assign_replica;
mod fill;
mod grow_share;
mod revert;
mod snapshot;

use std::collections::BTreeSet;

use scp_model::{
    DiskId, Epoch, EventKind, Kind, Level, NodeId, ResourceId, ResourceKey, Resources, Subject, Unit, VmId,
    compliance::holding::Holding,
    resource::Resource,
    unit::sandbox::Placement,
    volume::{Contents, Defect, FileDisk, Mark, Replica, ReplicaStorage, Volume, VolumeStatus},
};

use super::Change;
use crate::{State, derived};

impl Change<'_> {
    fn volume_event(&mut self, id: ResourceId, kind: EventKind) {
        let key = ResourceKey { kind: Kind::Volume, id };
        let project = self.state.resources.get(&key).and_then(|volume| volume.project);
        self.event(Subject::Resource(key), project, kind);
    }

    /// Changes a volume's status, which starts a new revision.
    pub(super) fn status<T>(&mut self, id: ResourceId, change: impl FnOnce(&mut VolumeStatus) -> T) -> T {
        let status = self.state.storage.volumes.get_mut(&id).expect("a volume that changes is known");
        status.revision = self.index;
        change(status)
    }

    pub(super) fn add_replica(&mut self, id: ResourceId, node: NodeId) {
        let volume = self.state.spec_of::<Volume>(id).expect("a volume that changes is known");
        let disk = self.state.disk_for(Unit::Replica(id), node, derived::takes_of_replica(volume).disk_mib);
        self.add_replica_on(id, node, disk);
        self.settle_head(id);
    }

    fn add_replica_on(&mut self, id: ResourceId, node: NodeId, disk: Option<DiskId>) {
        let epoch = Epoch(self.index);
        let since = self.now();

        let volume = self.state.spec_of::<Volume>(id).expect("a volume that changes is known");
        let takes = derived::takes_of_replica(volume);
        self.status(id, |status| {
            // The volume was never written to, so a new replica lacks nothing.
            let is_in_sync = status.contents == Contents::Untouched;
            let storage = ReplicaStorage::default();
            let replica = Replica { epoch, disk, is_in_sync, since, defect: None, accepted: None, storage };
            status.replicas.insert(node, replica);
        });
        self.settle_on(Unit::Replica(id), node, takes);
        derived::promise_on(self.state, (node, disk), 0, takes.disk_mib);
        derived::settle_replicas(self.state, id);
        self.volume_event(id, EventKind::ReplicaAssigned { node });
    }

    /// Uses the file that the VM has been writing to, in place, as the volume's first replica.
    pub(super) fn begin_as(&mut self, id: ResourceId, vm: VmId, at: Placement) {
        self.add_replica_on(id, at.node, None);
        let file = FileDisk { vm, epoch: at.epoch, replica: Epoch(self.index) };
        self.status(id, |status| (status.contents, status.began_as) = (Contents::Equal, Some(file)));
        self.settle_head(id);
    }

    /// Requires the node to remove its replica.
    pub(super) fn drop_replica(&mut self, id: ResourceId, node: NodeId) {
        self.take_replica_off(id, node);
        self.settle_head(id);
    }

    fn take_replica_off(&mut self, id: ResourceId, node: NodeId) {
        let volume = self.state.spec_of::<Volume>(id).expect("a volume that changes is known");
        let takes = derived::takes_of_replica(volume);
        let Some(replica) = self.status(id, |status| status.replicas.remove(&node)) else { return };

        self.status(id, |status| status.refused.remove(&node));
        self.status(id, |status| {
            status.snapshots.iter_mut().for_each(|snapshot| snapshot.holders.retain(|holder| *holder != node))
        });
        self.evict(Unit::Replica(id), node, replica.epoch, takes);

        if let Some(eviction) = self.state.evictions.get_mut(&(node, Unit::Replica(id))) {
            eviction.disk = replica.disk;
        }
        derived::settle_replicas(self.state, id);
        self.volume_event(id, EventKind::ReplicaUnassigned { node });
    }

    /// Registers a new volume, which has no replicas yet.
    pub(super) fn begin_volume(&mut self, id: ResourceId) {
        self.state.storage.volumes.insert(id, VolumeStatus::default());
        self.fill_if_snapshot(id, self.state.spec_of::<Volume>(id).and_then(|volume| volume.image));
        derived::settle_replicas(self.state, id);
    }

    /// Discards the volume's contents, so that new replicas are created. Called before the volume is based on
    /// another image.
    pub(super) fn begin_anew(&mut self, id: ResourceId) {
        self.drop_contents(id);
        self.status(id, |status| (status.contents, status.began_as) = (Contents::Untouched, None));
        self.status(id, |status| (status.mark, status.opened_as) = (Mark::EMPTY, None));
        self.status(id, |status| (status.fill, status.restored_mib) = (None, None));
        self.forget_snapshots(id);
        self.record_replacement(id);
    }

    fn drop_contents(&mut self, id: ResourceId) {
        self.end_head(id);
        let replicas =
            self.state.storage.volumes.get(&id).map(|status| status.replicas.clone()).unwrap_or_default();
        replicas.into_keys().for_each(|node| self.take_replica_off(id, node));
    }

    /// Called just before the volume's record is removed.
    pub(super) fn end_volume(&mut self, id: ResourceId) {
        self.drop_contents(id);
        self.state.derived.volumes_to_adjust.remove(&id);
        if let Some(status) = self.state.storage.volumes.remove(&id) {
            self.release_sources(status.reverting, status.former_image);
        }
    }

    /// Handles a change of the volume's spec from `before` to `volume`.
    pub(super) fn change_volume(&mut self, id: ResourceId, before: &Volume) {
        let volume = *self.state.spec_of::<Volume>(id).expect("a volume that changes is known");
        if volume.size_mib != before.size_mib {
            let replicas = self.status(id, |status| status.replicas.clone());
            let less = derived::takes_of_replica(before);
            let more = derived::takes_of_replica(&volume);
            for (node, replica) in replicas {
                let allocated = self.state.derived.allocated.get_mut(&node).expect("a node has its sum");
                *allocated = allocated.minus(less).plus(more);
                derived::promise_on(self.state, (node, replica.disk), less.disk_mib, more.disk_mib);
            }
        }

        if let Some(image) = before.base_image()
            && self.state.restored_mib(id).is_none()
            && volume.base_image().is_none()
        {
            let nodes: Vec<NodeId> = self.state.storage.volumes[&id].replicas.keys().copied().collect();
            nodes.into_iter().for_each(|node| derived::stop_using_image(self.state, image, node));
        }

        self.settle_former_image(id, &volume);
        if volume.limits != before.limits {
            // Start a new revision, so that the head receives the new settings.
            self.status(id, |_| ());
        }
        derived::settle_replicas(self.state, id);
        self.settle_head(id);
    }

    /// Places the heads of the VM's volumes on its node, and a first replica of each volume that has none
    /// yet.
    pub(super) fn open_volumes(&mut self, vm: VmId, node: NodeId) {
        for id in self.volume_ids(vm) {
            if self.state.storage.volumes.get(&id).is_some_and(|status| status.replicas.is_empty()) {
                self.add_replica(id, node);
            }
            self.settle_head(id);
        }
    }

    pub(super) fn settle_volumes(&mut self, vm: VmId) {
        self.volume_ids(vm).into_iter().for_each(|id| self.settle_head(id));
    }

    pub(super) fn volume_ids(&self, vm: VmId) -> Vec<ResourceId> {
        self.state.volumes_of(vm).map(|(volume, _)| volume.id).collect()
    }

    /// Places the head where it belongs. A head that must move is stopped first.
    pub(super) fn settle_head(&mut self, id: ResourceId) {
        let Some(status) = self.state.storage.volumes.get(&id) else { return };
        let head = status.head;
        let wanted = place_of_head(self.state, id, status);
        if head.is_some() && head.map(|head| head.node) == wanted {
            return;
        }

        self.end_head(id);

        // An eviction on a node that is down blocks no head elsewhere, but that node must stop its old head
        // before it gets a new one.
        let wanted = wanted.filter(|node| !self.state.evictions.contains_key(&(*node, Unit::Head(id))));
        if let Some(node) = wanted
            && self.state.holdout(Unit::Head(id)).is_none()
        {
            self.open(id, node, Epoch(self.index));
        }
    }

    /// Requires the node to stop the head, if there is one.
    pub(super) fn end_head(&mut self, id: ResourceId) {
        let Some(head) = self.state.storage.volumes.get_mut(&id).and_then(|status| status.head.take()) else {
            return;
        };
        self.evict(Unit::Head(id), head.node, head.epoch, Resources::default());
    }

    /// Moves a volume's head to the waiting head on a live migration's destination. The source's head has
    /// ended, gracefully if `closed_on` names its node.
    pub(super) fn hand_head_over(&mut self, id: ResourceId, to: Placement, closed_on: Option<NodeId>) {
        let status = self.state.storage.volumes.get_mut(&id).expect("a VM's volume is known");
        let head = status.head.take().expect("a migration is cancelled when a head ends");
        if closed_on == Some(head.node) {
            note_closed(status);
        }
        derived::unseat(self.state, Unit::Head(id), head.node);
        self.state.end_holding(Holding::Unit(Unit::Head(id)), head.node);
        self.open(id, to.node, to.epoch);
    }

    fn open(&mut self, id: ResourceId, node: NodeId, epoch: Epoch) {
        let status = self.state.storage.volumes.get(&id).expect("a volume that is opened is known");
        let up: BTreeSet<NodeId> = self.state.openable(status).collect();
        // Prefer the replica on the head's own node, which is read without the network.
        let Some(first) = up.get(&node).or_else(|| up.first()).copied() else { return };

        let head_selects = self.state.level >= Level::THIRD;
        let keeps = match status.contents {
            _ if head_selects => status.in_sync().collect(),
            Contents::MayDiffer if !scp_mutant::on("replicas-taken-for-equal") => BTreeSet::from([first]),
            Contents::Untouched | Contents::Equal | Contents::MayDiffer => up,
        };

        let left: BTreeSet<NodeId> = status.in_sync().filter(|node| !keeps.contains(node)).collect();
        let since = self.now();
        self.status(id, |status| {
            if head_selects {
                let is_equal =
                    status.contents == Contents::MayDiffer && scp_mutant::on("replicas-taken-for-equal");
                status.opened_as = Some(if is_equal { Contents::Equal } else { status.contents });
                status.mark = status.required_mark();
            }

            status.refused.clear();
            status.head = Some(Placement { node, epoch, since });
            status.epoch = epoch;
            status.contents = Contents::MayDiffer;
        });
        self.set_in_sync(id, &left, false);

        derived::seat(self.state, Unit::Head(id), node);
        self.state.begin_holding(Holding::Unit(Unit::Head(id)), node);
        self.volume_event(id, EventKind::VolumeOpened { node, epoch });
    }

    fn set_in_sync(&mut self, id: ResourceId, nodes: &BTreeSet<NodeId>, is_in_sync: bool) {
        let since = self.now();
        for node in nodes.iter().copied() {
            let is_news = self.status(id, |status| {
                let replica =
                    status.replicas.get_mut(&node).filter(|replica| replica.is_in_sync != is_in_sync);
                let Some(replica) = replica else { return false };
                replica.is_in_sync = is_in_sync;
                replica.since = since;
                replica.defect = None;
                replica.accepted = None;
                status.refused.remove(&node);
                true
            });

            if is_news {
                let kind = if is_in_sync {
                    EventKind::ReplicaInSync { node }
                } else {
                    EventKind::ReplicaStale { node }
                };
                self.volume_event(id, kind);
            }
        }
    }

    /// Records the head's report about its replicas.
    pub(super) fn volume_synced(
        &mut self,
        id: ResourceId,
        head: (NodeId, Epoch),
        revision: u64,
        lost: &BTreeSet<NodeId>,
        level: &BTreeSet<NodeId>,
    ) {
        let Some(status) = self.state.storage.volumes.get(&id) else { return };
        let is_head = status.head.is_some_and(|known| (known.node, known.epoch) == head);
        if !is_head || status.revision != revision && !scp_mutant::on("revision-ignored") {
            return;
        }

        let stale =
            status.replicas.iter().filter(|(node, replica)| !replica.is_in_sync && level.contains(node));
        let stale: BTreeSet<NodeId> = stale.map(|(node, _)| *node).collect();
        let in_sync: BTreeSet<NodeId> = status.in_sync().chain(stale.iter().copied()).collect();
        let goes_on = in_sync.difference(lost).any(|node| status.replicas[node].defect.is_none());
        self.set_in_sync(id, &stale, true);

        // If all in-sync replicas are lost, the head must wait, because the first replica to return may lack
        // writes that another has.
        if goes_on {
            let lost = in_sync.intersection(lost).copied().collect();
            self.set_in_sync(id, &lost, false);
        }
        self.settle_head(id);
    }

    /// Records a head's report: the flush mark that the replicas have stored, and the replicas that the head
    /// refuses because they may lack writes.
    pub(super) fn volume_proved(
        &mut self,
        id: ResourceId,
        head: (NodeId, Epoch),
        mark: Mark,
        refused: &BTreeSet<NodeId>,
    ) {
        let Some(status) = self.state.storage.volumes.get_mut(&id) else { return };
        if status.head.is_some_and(|known| (known.node, known.epoch) == head) {
            status.refused = status.in_sync().filter(|node| refused.contains(node)).collect();
            if mark.epoch == status.epoch && mark > status.mark {
                status.mark = mark;
                status.replicas.values_mut().for_each(|replica| replica.accepted = None);
            }
        }
    }

    /// Records the result of a node's check of its replica file.
    pub(super) fn replica_checked(
        &mut self,
        id: ResourceId,
        node: NodeId,
        revision: u64,
        defect: Option<Defect>,
    ) {
        let Some(status) = self.state.storage.volumes.get_mut(&id) else { return };
        let is_news = |replica: &&mut Replica| replica.is_in_sync && replica.defect != defect;
        let Some(replica) = status.replicas.get_mut(&node).filter(is_news) else { return };
        if status.revision == revision {
            replica.defect = defect;
            status.revision = self.index;
            self.settle_head(id);
        }
    }

    /// Records a node's report about its replica's file. When damage appears or disappears, a new revision
    /// sends the head its updated configuration.
    pub(super) fn replica_storage_seen(
        &mut self,
        id: ResourceId,
        node: NodeId,
        epoch: Epoch,
        storage: ReplicaStorage,
    ) {
        let Some(status) = self.state.storage.volumes.get_mut(&id) else { return };
        let Some(replica) = status.replicas.get_mut(&node).filter(|replica| replica.epoch == epoch) else {
            return;
        };

        let before = std::mem::replace(&mut replica.storage, storage);
        if (before.damaged_blocks > 0) != (storage.damaged_blocks > 0) {
            status.revision = self.index;
            self.settle_head(id);
        } else if before.is_standalone != storage.is_standalone || before.is_unsettled != storage.is_unsettled
        {
            self.settle_head(id);
        }
    }

    /// Handles a head that exited on its own, as its node has verified.
    pub(super) fn head_lost(&mut self, id: ResourceId, node: NodeId, epoch: Epoch) {
        let Some(status) = self.state.storage.volumes.get_mut(&id) else { return };
        if status.head.is_some_and(|head| head.node == node && head.epoch == epoch) {
            status.head = None;
            derived::unseat(self.state, Unit::Head(id), node);
            self.state.end_holding(Holding::Unit(Unit::Head(id)), node);
            self.settle_head(id);
        }
    }

    /// Handles a head that shut down cleanly, leaving the in-sync replicas identical. If a head is still
    /// needed, as after an upgrade, a new one is granted.
    pub(super) fn head_closed(&mut self, id: ResourceId, node: NodeId, epoch: Epoch) {
        let Some(status) = self.state.storage.volumes.get_mut(&id) else { return };
        let is_last = status.epoch == epoch && status.head.is_none_or(|head| head.node == node);
        if is_last && status.contents == Contents::MayDiffer {
            note_closed(status);
        }
        self.head_lost(id, node, epoch);
    }

    /// Called when a node comes up or goes down: its volumes may be opened now, or have to move.
    pub(super) fn settle_volumes_on(&mut self, node: NodeId) {
        let volumes: BTreeSet<ResourceId> = self
            .state
            .units_on(node)
            .filter_map(|unit| match unit {
                Unit::Replica(volume) | Unit::Head(volume) => Some(volume),
                Unit::Vm(_) | Unit::Member(_) | Unit::Instance(_) => None,
            })
            .collect();
        volumes.into_iter().for_each(|volume| self.settle_head(volume));
    }
}

/// Records that the newest head has shut down cleanly.
fn note_closed(status: &mut VolumeStatus) {
    status.contents = Contents::Equal;
    // A head that has reported a flush mark also writes a final mark to its replicas when it shuts down, so
    // the replicas must have that final mark from now on.
    if status.mark.epoch == status.epoch {
        status.mark = Mark::closing(status.epoch);
    }
}

/// The node on which a volume's head should run: that of the restore's runner, of the VM, or of the server of
/// the share or iSCSI export. A volume with none of these has a head only for maintenance: to resync, repair
/// or verify a replica, to write the flush mark that completes a flattening, or to revert the volume.
fn place_of_head(state: &State, id: ResourceId, status: &VolumeStatus) -> Option<NodeId> {
    let is_up = |node: &NodeId| state.nodes.get(node).is_some_and(|node| node.is_up());
    let is_there = |(node, replica): (&NodeId, &Replica)| state.is_there(*node, replica);
    let may_be_on = |node: &NodeId| {
        let known = state.nodes.get(node);
        known.is_some_and(|node| state.forbids(Holding::Unit(Unit::Head(id)), node, state.time).is_none())
    };

    if let Some(fill) = status.fill {
        return fill.node.filter(|node| is_up(node) && may_be_on(node));
    }

    if let Some(vm) = state.spec_of::<Volume>(id)?.vm {
        let node = state.compute.vms.get(&vm)?.node();
        // A revert gets no head while the guest is still being removed, because the guest would connect to
        // that head.
        if node.is_some() || status.reverting.is_none() || state.holdout(vm).is_some() {
            return node;
        }
    }

    if status.server.is_some() && state.needs_server(id) {
        return status.server;
    }

    let head = status.head.map(|head| head.node).filter(|node| is_up(node) && may_be_on(node));
    let mut replicas = status.replicas.iter();
    let needs_resync = |replica: &Replica| !replica.is_in_sync || replica.defect.is_some();
    let is_damaged = |node: NodeId| status.replicas[&node].storage.damaged_blocks > 0;
    let can_repair = state.openable(status).count() > 1 && state.openable(status).any(is_damaged);
    let has_work = can_repair
        || state.openable(status).any(|node| status.replicas[&node].storage.is_unsettled)
        || status.reverting.is_some()
        || state.has_copied_image(id)
        || replicas.any(|(node, replica)| needs_resync(replica) && is_there((node, replica)));
    if !has_work {
        return None;
    }

    // If a residency policy bars the head from every node with a current replica, the head runs on the node
    // of a new replica, and reads the current ones over the network.
    let others = status.replicas.iter().filter(|replica| state.level >= Level::THIRD && is_there(*replica));
    let mut candidates = state.openable(status).chain(others.map(|(node, _)| *node));
    head.or_else(|| candidates.find(may_be_on))
}

/// A volume that would be lost with a node.
pub(super) fn only_copy_on(state: &State, node: NodeId) -> Option<&Resource> {
    let mut volumes = state.units_on(node).filter_map(|unit| match unit {
        Unit::Replica(volume) => Some(volume),
        Unit::Vm(_) | Unit::Head(_) | Unit::Member(_) | Unit::Instance(_) => None,
    });
    let is_in_use = |volume: ResourceId| !state.is_trashed(Unit::Replica(volume).subject());
    let lost = volumes.find(|volume| state.is_only_copy(*volume, node) && is_in_use(*volume))?;
    state.resources.get(&ResourceKey { kind: Kind::Volume, id: lost }).map(|volume| &**volume)
}
