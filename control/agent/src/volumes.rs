//! Reconciles this node's volume replicas, and the heads (volume frontends) that write to replicas.

use scp_model::{
    Epoch, NodeId, Op, Report, ResourceId, Text, Unit, VmId,
    fact::{HeadRun, HeadSync, ReplicaFile},
    op::{EnsureHead, EnsureReplica, HeadReplica, OpSubject, StorageOrder},
    texts,
    volume::{Flattening, Replica, ReplicaFormat, Volume, VolumeStatus},
};

use crate::{report, round::Round};

impl Round<'_> {
    pub(crate) fn volumes(&mut self) {
        let state = self.state;
        for unit in state.units_on(self.me).collect::<Vec<_>>() {
            let (Unit::Replica(id) | Unit::Head(id)) = unit else { continue };
            let Some((volume, status)) = state.volume_with_status(id) else { continue };
            let Some(epoch) = state.grant(unit, self.me) else { continue };

            // Remove the remains of an earlier placement first.
            if self.is_removing(unit) {
                continue;
            }

            match unit {
                Unit::Replica(_) => self.replica(id, epoch, volume),
                Unit::Head(_) if self.has_sent_guest_of(id) => {}
                Unit::Head(_) | Unit::Vm(_) | Unit::Member(_) | Unit::Instance(_) => {
                    self.head(id, epoch, volume, status)
                }
            }
        }
    }

    /// Ensures that the replica is on this node, and serves only the head that the state names.
    fn replica(&mut self, id: ResourceId, epoch: Epoch, volume: &Volume) {
        let serves = self.state.served(id);
        let fact = self.world.replicas.get(&(id, epoch));
        let is_dormant = serves.is_none() && self.state.is_dormant_volume(id);
        let is_as_wanted = fact.is_some_and(|fact| {
            let is_same = fact.serves == serves.map(|head| head.epoch) && fact.size_mib == volume.size_mib;
            if is_dormant { !fact.is_running } else { is_same && fact.is_running }
        });

        let Some(status) = self.state.storage.volumes.get(&id) else { return };
        let replica = status.replicas.get(&self.me);
        let Some(replica) = replica.filter(|replica| self.state.is_there(self.me, replica)) else { return };

        // A replica is checked for defects when its process starts. If it is neither running nor known to be
        // defective, as after a reboot, there is no result to report yet.
        if let Some(fact) = fact
            && (fact.is_running || fact.defect.is_some())
            && fact.defect != replica.defect
            && replica.is_in_sync
        {
            let defect = fact.defect;
            self.queue_report(Report::ReplicaChecked { volume: id, revision: status.revision, defect });
        }

        let accepted = replica.accepted;
        let storage = self.storage_order(id, volume, status);

        let file = fact.filter(|fact| fact.is_running).map(|fact| fact.file);
        if let Some(file) = file
            && file.storage != replica.storage
            && file.storage.format.is_some()
        {
            self.queue_report(Report::ReplicaStorage { volume: id, epoch, storage: file.storage });
        }

        // The damaged blocks may belong to the volume's base image. Repairing those needs an intact copy of
        // the image on this node.
        if replica.storage.damaged_blocks > 0 {
            self.images_needed.extend(self.state.base_image_of(id));
        }

        let is_up_to_date = is_as_wanted
            && file.is_none_or(|file| has_received(file, storage))
            && fact.is_some_and(|fact| fact.accepted == accepted);
        if is_up_to_date || !self.may_serve {
            return;
        }

        let base = match self.state.base_image_of(id) {
            None => None,
            Some(image) => {
                let known = self.state.compute.images.get(&image);
                let Some(known) = known.filter(|image| image.pending.is_none()) else { return };
                // An existing replica does not need its base image to be fetched again.
                if fact.is_none_or(|fact| fact.defect.is_some()) && !self.world.images.contains(&image) {
                    self.images_needed.insert(image);
                    return;
                }
                Some((known.content.format, known.content.digest))
            }
        };

        let file = status.began_as.filter(|file| file.replica == epoch);
        let disk = replica.disk;
        let size_mib = volume.size_mib;
        let required = replica.is_in_sync.then(|| status.required_mark());
        let order = EnsureReplica {
            volume: id,
            epoch,
            disk,
            size_mib,
            base,
            file,
            serves,
            required,
            accepted,
            is_dormant,
            key: self.state.key_of_volume(id),
            storage,
        };
        self.ask(Op::EnsureReplica(Box::new(order)));
    }

    /// Returns the desired file format and maintenance work for this node's replica. A volume's replicas are
    /// converted one at a time, in node id order, and only while all are in sync and undamaged.
    fn storage_order(&self, id: ResourceId, volume: &Volume, status: &VolumeStatus) -> StorageOrder {
        let format = match self.state.key_of_volume(id) {
            Some(_) => ReplicaFormat::Encrypted,
            None => ReplicaFormat::Plain,
        };

        let is_sound = |(node, replica): (&NodeId, &Replica)| {
            status.is_current(*node)
                && self.state.is_there(*node, replica)
                && replica.storage.damaged_blocks == 0
        };

        let flattens = volume.flattening == Flattening::InProgress;
        let order = StorageOrder { format, converts: false, check: volume.checks, flattens };
        let next = status.replicas.iter().find(|(_, replica)| order.is_unmet_by(replica.storage));
        let is_next =
            next.is_some_and(|(node, replica)| *node == self.me && replica.storage.format.is_some());
        StorageOrder { converts: is_next && status.replicas.iter().all(is_sound), ..order }
    }

    fn head(&mut self, id: ResourceId, epoch: Epoch, volume: &Volume, status: &VolumeStatus) {
        match self.world.heads.get(&(id, epoch)).map(|fact| &fact.run) {
            // The lost head's writes may still be in flight to a replica, and only a new epoch fences them.
            // Report the loss instead of restarting the head.
            Some(HeadRun::Lost) => self.queue_report(Report::HeadLost { volume: id, epoch }),
            Some(HeadRun::Closed) => self.queue_report(Report::HeadClosed { volume: id, epoch }),
            Some(HeadRun::Running(sync)) if sync.revision == status.revision => {
                let is_proved = sync.mark.epoch == epoch && sync.mark > status.mark;
                if is_proved || sync.refused != status.refused {
                    let mark = sync.mark;
                    let refused = sync.refused.clone();
                    self.queue_report(Report::VolumeProof { volume: id, epoch, mark, refused });
                }

                if !is_known(sync, status) && (sync.lost.is_empty() || !scp_mutant::on("lost-copy-awaited")) {
                    let HeadSync { revision, lost, level, .. } = sync.clone();
                    self.queue_report(Report::VolumeSync { volume: id, epoch, revision, lost, level });
                }
            }
            Some(HeadRun::Running(_) | HeadRun::Waiting) | None => self.order_head(id, epoch, volume, status),
        }
    }

    fn order_head(&mut self, volume: ResourceId, epoch: Epoch, spec: &Volume, status: &VolumeStatus) {
        if !self.may_serve {
            return;
        }

        let replica = |(node, replica): (&NodeId, &Replica)| {
            let address = self.state.nodes.get(node)?.profile.mesh_address.ip();
            let is_away = !self.state.is_there(*node, replica) || replica.defect.is_some();
            Some((
                *node,
                HeadReplica { epoch: replica.epoch, address, is_in_sync: replica.is_in_sync, is_away },
            ))
        };

        let replicas = status.replicas.iter().filter_map(replica).collect();
        let revision = status.revision;
        let size_mib = spec.size_mib;
        let required = status.mark;
        let opened_as = status.opened_as;
        let damaged = status.with_damaged_blocks().collect();

        // The I/O limits are meant for the guest, so lift them while they would slow a restore.
        let limits = if status.fill.is_some() || status.reverting.is_some() {
            Default::default()
        } else {
            spec.limits
        };
        let order =
            EnsureHead { volume, epoch, revision, size_mib, replicas, required, opened_as, damaged, limits };
        self.ask(Op::EnsureHead(Box::new(order)));
    }

    /// What a VM has to wait for before it can use its volumes.
    pub(crate) fn unready_volume(&self, vm: VmId) -> Option<Text> {
        if let Some((volume, _)) =
            self.state.volumes_of(vm).find(|(resource, _)| self.state.is_reverting(resource.id))
        {
            return Some(texts::vm_waits_for_volume_data(&volume.name));
        }

        let is_ready = |id: ResourceId, size_mib: u64| {
            let epoch = self.state.grant(Unit::Head(id), self.me);
            let head = epoch.and_then(|epoch| self.world.heads.get(&(id, epoch)));
            let is_ready = |sync: &HeadSync| sync.is_ready && sync.size_mib >= size_mib;
            head.is_some_and(|head| matches!(&head.run, HeadRun::Running(sync) if is_ready(sync)))
        };

        let mut volumes = self.state.volumes_of(vm);
        let (volume, _) = volumes.find(|(volume, spec)| !is_ready(volume.id, spec.size_mib))?;
        let subjects = [Unit::Head(volume.id), Unit::Replica(volume.id)].map(OpSubject::Unit);
        let failure = subjects.into_iter().find_map(|subject| self.memory.failure(subject));
        let why = self.state.data_loss(volume.id).map(|loss| Text::of(&loss)).or(failure.cloned());
        Some(report::with_cause(texts::vm_waits_for_volume(&volume.name), why.as_ref()))
    }
}

/// Whether the driver has started the replica's requested integrity check and format conversion.
fn has_received(file: ReplicaFile, order: StorageOrder) -> bool {
    file.storage.format.is_none_or(|format| {
        let has_check = format == ReplicaFormat::Qcow2 || file.check >= order.check;
        has_check && file.is_converting == (order.converts && order.is_unmet_by(file.storage))
    })
}

/// Whether the state already reflects the head's report.
fn is_known(sync: &HeadSync, status: &VolumeStatus) -> bool {
    let is_in_sync = |node: &NodeId| status.replicas.get(node).is_none_or(|replica| replica.is_in_sync);

    // Reporting unreachable replicas changes the state only if another in-sync replica remains. Otherwise the
    // head has to wait for them.
    let some_are_lost = status.in_sync().any(|node| sync.lost.contains(&node));
    let some_remain = status.in_sync().any(|node| !sync.lost.contains(&node));
    let has_loss_to_report = some_are_lost && some_remain;
    sync.level.iter().all(is_in_sync) && !has_loss_to_report
}
