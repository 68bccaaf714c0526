//! The observed state of this node, as reported by the drivers.

use std::collections::{BTreeMap, BTreeSet};

use scp_model::{
    DiskId, Epoch, Fact, ImageId, Op, ResourceId, Unit, VmId,
    app::{InstanceKey, order::InstanceRun, settings::AppSupport},
    database::Engine,
    fact::{HeadFact, HeadRun, MemberFact, ReplicaFact, VmFact},
    image::ImageContent,
    node::{Orphan, disk::DiskSeen, processor::Processor},
    vm::migration::{MigrationFact, MigrationRun},
};

/// The observed state of the node: the last full observation plus the updates since.
#[derive(Debug, Clone, Default)]
pub(crate) struct World {
    /// Whether a full observation has been made. Until then, an absent entry means nothing.
    pub(crate) complete: bool,
    /// Number of complete observations so far.
    pub(crate) observations: u64,
    /// Observed VMs, by id and epoch. A VM has two entries only if the driver still has it from an earlier placement too.
    pub(crate) vms: BTreeMap<(VmId, Epoch), VmFact>,
    pub(crate) replicas: BTreeMap<(ResourceId, Epoch), ReplicaFact>,
    pub(crate) heads: BTreeMap<(ResourceId, Epoch), HeadFact>,
    pub(crate) members: BTreeMap<(ResourceId, Epoch), MemberFact>,
    pub(crate) instances: BTreeMap<InstanceKey, InstanceRun>,
    /// Build results that were stored as images. Drivers do not report them in observations, so after `scpd`
    /// restarts the agent has them stored again.
    pub(crate) builds: BTreeMap<InstanceKey, ImageContent>,
    pub(crate) app_support: AppSupport,
    pub(crate) engines: BTreeMap<Engine, String>,
    /// Disks that were added for volumes.
    pub(crate) disks: BTreeMap<DiskId, DiskSeen>,
    /// Epoch of each volume's last head that closed gracefully on this node.
    pub(crate) closed: BTreeMap<ResourceId, Epoch>,
    pub(crate) images: BTreeSet<ImageId>,
    /// Digests from the last observation. An image that was fetched since then has no entry.
    pub(crate) image_digests: BTreeMap<ImageId, scp_model::Digest>,
    pub(crate) orphans: BTreeSet<Orphan>,
    /// Progress of live migrations. A full observation does not clear this map, because it may predate the latest progress event.
    pub(crate) migrations: BTreeMap<(VmId, Epoch), MigrationRun>,
    pub(crate) processor: Option<Processor>,
    removed: BTreeMap<Unit, Removed>,
    /// Units that an event or an op has updated since the running observation began; `None` if none is running.
    updated: Option<BTreeSet<(Unit, Epoch)>>,
}

/// A removal that a driver confirmed. Only this completes an eviction, because a unit that is not observed
/// may still be partly there.
#[derive(Debug, Clone, Copy)]
struct Removed {
    /// Nothing of the unit remains at or below this epoch.
    up_to: Epoch,
    /// Whether a later full observation confirmed that the unit is gone. After that, no delayed events about it can arrive.
    confirmed: bool,
}

/// The unit whose state a fact describes, with the epoch of its placement.
fn unit_of(fact: &Fact) -> Option<(Unit, Epoch)> {
    match fact {
        Fact::Vm(fact) => Some((Unit::Vm(fact.vm), fact.epoch)),
        Fact::Replica(fact) => Some((Unit::Replica(fact.volume), fact.epoch)),
        Fact::Head(fact) => Some((Unit::Head(fact.volume), fact.epoch)),
        Fact::Member(fact) => Some((Unit::Member(fact.database), fact.epoch)),
        Fact::Instance(fact) => Some((Unit::Instance(fact.key), fact.key.epoch)),
        Fact::AppSupport(_)
        | Fact::BuildStored { .. }
        | Fact::Disk { .. }
        | Fact::DiskGone { .. }
        | Fact::Engine { .. }
        | Fact::ImageDigest { .. }
        | Fact::ImageGone { .. }
        | Fact::ImageHeld { .. }
        | Fact::Migration(_)
        | Fact::Orphan(_)
        | Fact::Processor(_)
        | Fact::UnitGone { .. }
        | Fact::VmGone { .. } => None,
    }
}

impl World {
    pub(crate) fn begin_observation(&mut self) {
        self.updated = Some(BTreeSet::new());
    }

    /// Records a complete observation, except for the units that were updated while it ran.
    pub(crate) fn observe(&mut self, facts: Vec<Fact>) {
        self.complete = true;
        self.observations += 1;

        let updated = self.updated.take().unwrap_or_default();
        self.vms.retain(|&(id, epoch), _| updated.contains(&(Unit::Vm(id), epoch)));
        self.replicas.retain(|&(id, epoch), _| updated.contains(&(Unit::Replica(id), epoch)));
        self.heads.retain(|&(id, epoch), _| updated.contains(&(Unit::Head(id), epoch)));
        self.members.retain(|&(id, epoch), _| updated.contains(&(Unit::Member(id), epoch)));

        self.instances.retain(|&key, _| updated.contains(&(Unit::Instance(key), key.epoch)));
        self.app_support = AppSupport::default();
        self.engines.clear();
        self.disks.clear();
        self.images.clear();
        self.image_digests.clear();
        self.orphans.clear();

        for fact in facts {
            if unit_of(&fact).is_some_and(|unit| updated.contains(&unit)) {
                continue;
            }

            match fact {
                Fact::Vm(fact) => {
                    self.vms.insert((fact.vm, fact.epoch), fact);
                }
                Fact::ImageHeld { image } => {
                    self.images.insert(image);
                }
                Fact::ImageDigest { image, digest } => {
                    self.image_digests.insert(image, digest);
                }
                Fact::Orphan(orphan) => {
                    self.orphans.insert(orphan);
                }
                Fact::Replica(fact) => {
                    self.replicas.insert((fact.volume, fact.epoch), fact);
                }
                Fact::Head(fact) => {
                    self.heads.insert((fact.volume, fact.epoch), fact);
                }
                Fact::Member(fact) => {
                    self.members.insert((fact.database, fact.epoch), fact);
                }
                Fact::Engine { engine, version } => {
                    self.engines.insert(engine, version);
                }
                Fact::Disk { disk, seen } => {
                    self.disks.insert(disk, seen);
                }
                Fact::Instance(fact) => {
                    self.instances.insert(fact.key, fact.run);
                }
                Fact::AppSupport(support) => self.app_support = support,
                Fact::Migration(_) | Fact::Processor(_) => self.learn(fact),
                Fact::VmGone { .. }
                | Fact::BuildStored { .. }
                | Fact::ImageGone { .. }
                | Fact::UnitGone { .. }
                | Fact::DiskGone { .. } => {}
            }
        }

        // The observation confirms each removal, or refutes it by showing the unit.
        let mut removed = std::mem::take(&mut self.removed);
        removed.retain(|unit, removed| {
            removed.confirmed = true;
            !self.shows(*unit, removed.up_to)
        });
        self.removed = removed;
    }

    /// All units on this node.
    pub(crate) fn units(&self) -> impl Iterator<Item = (Unit, Epoch)> + '_ {
        let vms = self.vms.keys().map(|(vm, epoch)| (Unit::Vm(*vm), *epoch));
        let replicas = self.replicas.keys().map(|(volume, epoch)| (Unit::Replica(*volume), *epoch));
        let heads = self.heads.keys().map(|(volume, epoch)| (Unit::Head(*volume), *epoch));
        let members = self.members.keys().map(|(database, epoch)| (Unit::Member(*database), *epoch));
        let instances = self.instances.keys().map(|key| (Unit::Instance(*key), key.epoch));
        vms.chain(replicas).chain(heads).chain(members).chain(instances)
    }

    /// Whether the node was observed to have any part of the unit at or below the epoch.
    pub(crate) fn shows(&self, unit: Unit, up_to: Epoch) -> bool {
        match unit {
            Unit::Vm(id) => self.vms.range((id, Epoch(0))..=(id, up_to)).next().is_some(),
            Unit::Replica(id) => self.replicas.range((id, Epoch(0))..=(id, up_to)).next().is_some(),
            Unit::Head(id) => self.heads.range((id, Epoch(0))..=(id, up_to)).next().is_some(),
            Unit::Member(id) => self.members.range((id, Epoch(0))..=(id, up_to)).next().is_some(),
            Unit::Instance(key) => self.instances.contains_key(&key),
        }
    }

    /// Records one additional fact.
    pub(crate) fn learn(&mut self, fact: Fact) {
        if let Some((unit, epoch)) = unit_of(&fact) {
            // Ignore late events from a unit that is already removed, except that its head closed gracefully.
            if self.is_removed(unit, epoch) {
                if let Fact::Head(HeadFact { volume, run: HeadRun::Closed, .. }) = fact {
                    self.closed.insert(volume, epoch);
                }
                return;
            }

            // Ignore an event that is older than the known state.
            if matches!(&fact, Fact::Head(head) if self.is_overtaken(head)) {
                return;
            }

            if let Some(updated) = &mut self.updated {
                updated.insert((unit, epoch));
            }
        }

        match fact {
            Fact::Member(fact) => {
                self.members.insert((fact.database, fact.epoch), fact);
            }
            Fact::Engine { engine, version } => {
                self.engines.insert(engine, version);
            }
            Fact::Disk { disk, seen } => {
                self.disks.insert(disk, seen);
            }
            Fact::Instance(fact) => {
                self.instances.insert(fact.key, fact.run);
            }
            Fact::BuildStored { key, content } => {
                self.builds.insert(key, content);
            }
            Fact::AppSupport(support) => self.app_support = support,
            Fact::Processor(processor) => self.processor = Some(processor),
            Fact::Migration(MigrationFact { vm, epoch, run }) => {
                let known = self.migrations.entry((vm, epoch)).or_insert(MigrationRun::Receiving);
                *known = run.max(known.clone());
            }
            Fact::DiskGone { disk } => {
                self.disks.remove(&disk);
            }
            Fact::Replica(fact) => {
                self.replicas.insert((fact.volume, fact.epoch), fact);
            }
            Fact::Head(fact) => {
                self.heads.insert((fact.volume, fact.epoch), fact);
            }
            Fact::UnitGone { unit } => self.forget(unit, Epoch(u64::MAX)),
            Fact::Vm(fact) => {
                self.vms.insert((fact.vm, fact.epoch), fact);
            }
            Fact::VmGone { vm } => self.forget(Unit::Vm(vm), Epoch(u64::MAX)),
            Fact::ImageHeld { image } => {
                self.images.insert(image);
                self.image_digests.remove(&image);
            }
            Fact::ImageDigest { image, digest } => {
                self.image_digests.insert(image, digest);
            }
            Fact::ImageGone { image } => {
                self.images.remove(&image);
            }
            Fact::Orphan(orphan) => {
                self.orphans.insert(orphan);
            }
        }
    }

    fn is_overtaken(&self, fact: &HeadFact) -> bool {
        let known = self.heads.get(&(fact.volume, fact.epoch)).map(|known| &known.run);
        match (&fact.run, known) {
            (HeadRun::Running(fact), Some(HeadRun::Running(known))) => fact.revision < known.revision,
            (HeadRun::Running(_), Some(HeadRun::Lost | HeadRun::Closed)) => true,
            (HeadRun::Waiting, Some(known)) => *known != HeadRun::Waiting,
            _ => false,
        }
    }

    /// Records that an op was executed.
    pub(crate) fn carried_out(&mut self, op: &Op, facts: Vec<Fact>) {
        match op {
            Op::RemoveVm { vm, epoch } => self.removed(Unit::Vm(*vm), *epoch),
            Op::RemoveUnit { unit, epoch } => self.removed(*unit, *epoch),
            Op::EnsureVm(order) => {
                self.removed.remove(&Unit::Vm(order.vm));
            }
            Op::EnsureReplica(order) => {
                self.removed.remove(&Unit::Replica(order.volume));
            }
            Op::EnsureHead(order) => {
                self.removed.remove(&Unit::Head(order.volume));
            }
            Op::EnsureMember(order) => {
                self.removed.remove(&Unit::Member(order.database));
            }
            Op::RemoveImage { image } => {
                self.images.remove(image);
            }
            Op::EnsureInstance(_)
            | Op::Migrate(_)
            | Op::StoreBuild(_)
            | Op::EnsureImage(_)
            | Op::StopVm { .. }
            | Op::RebootVm { .. }
            | Op::RemoveDisk { .. } => {}
        }

        for fact in facts {
            self.learn(fact);
        }
    }

    fn forget(&mut self, unit: Unit, up_to: Epoch) {
        match unit {
            Unit::Vm(vm) => self.vms.retain(|(id, epoch), _| *id != vm || *epoch > up_to),
            Unit::Replica(of) => self.replicas.retain(|(id, epoch), _| *id != of || *epoch > up_to),
            Unit::Head(of) => self.heads.retain(|(id, epoch), _| *id != of || *epoch > up_to),
            Unit::Member(of) => self.members.retain(|(id, epoch), _| *id != of || *epoch > up_to),
            Unit::Instance(key) => {
                self.instances.remove(&key);
                self.builds.remove(&key);
            }
        }
    }

    /// Records that nothing of the unit remains at or below the epoch.
    pub(crate) fn removed(&mut self, unit: Unit, up_to: Epoch) {
        self.forget(unit, up_to);
        let before = self.removed.get(&unit).map_or(Epoch(0), |removed| removed.up_to);
        self.removed.insert(unit, Removed { up_to: up_to.max(before), confirmed: false });
    }

    /// Whether a driver confirmed that nothing of the unit at or below the epoch is left.
    pub(crate) fn is_removed(&self, unit: Unit, epoch: Epoch) -> bool {
        self.removed.get(&unit).is_some_and(|removed| removed.up_to >= epoch)
    }

    pub(crate) fn is_waiting(&self, unit: Unit, epoch: Epoch) -> bool {
        let Unit::Head(volume) = unit else { return false };
        self.heads.get(&(volume, epoch)).is_some_and(|head| head.run == HeadRun::Waiting)
    }

    /// Forgets migrations that are over. `current` gives the epoch of a VM's migration.
    pub(crate) fn forget_migrations(&mut self, current: impl Fn(VmId) -> Option<Epoch>) {
        self.migrations
            .retain(|(vm, epoch), run| *run == MigrationRun::Sending || current(*vm) == Some(*epoch));
    }

    /// Forgets removals that are no longer requested.
    pub(crate) fn forget_removals(&mut self, asked_for: impl Fn(Unit) -> bool) {
        self.removed.retain(|unit, removed| !removed.confirmed || asked_for(*unit));
        let removed = &self.removed;
        self.closed.retain(|volume, _| removed.contains_key(&Unit::Head(*volume)));
    }
}
