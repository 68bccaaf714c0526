//! Queries of the [trash](scp_model::resource::trash): its entries, and the node capacity that they use.

use scp_model::{
    DiskId, Kind, Level, NodeId, ProjectId, ResourceId, ResourceKey, Resources, Subject, Timestamp, Unit,
    VmId,
    compliance::holding::Holding,
    database::Database,
    image::Image,
    node::Node,
    resource::{Resource, trash::RETENTION_S},
    vm::VmSpec,
    volume::Volume,
};

use crate::{
    State,
    apply::root_volume_id,
    derived,
    feasibility::{self, Room},
    limits::TRASH_OF_PROJECT_MAX,
};

/// A volume replica or database member whose resource is in the trash.
#[derive(Debug, Clone, Copy)]
pub struct TrashedCopy<'a> {
    pub entry: &'a Resource,
    /// The disk that holds the replica; `None` for the system disk.
    pub disk: Option<DiskId>,
    pub takes: Resources,
}

impl State {
    /// How long a deletion in this project can be undone; 0 makes deletions final.
    pub fn trash_retention_s(&self, project: ProjectId) -> u64 {
        let project = if self.level >= Level::THIRD { self.tenancy.projects.get(&project) } else { None };
        project.map_or(0, |project| project.trash_retention_s.unwrap_or(RETENTION_S))
    }

    /// The entry for a deleted VM or resource.
    pub fn trashed(&self, subject: Subject) -> Option<&Resource> {
        let key = match subject {
            Subject::Vm(vm) => *self.derived.resources.deleted_vms.get(&vm)?,
            Subject::Resource(key) => key,
            _ => return None,
        };
        let entry = self.resources.get(&key).map(|entry| &**entry);
        entry.filter(|entry| entry.is_trashed() && !entry.is_purged() && entry.trash_subject() == subject)
    }

    /// Whether a deleted object's id is still in use: the object is in the trash, or its purged volume is
    /// retained because it holds snapshots.
    pub(crate) fn is_id_kept(&self, subject: Subject) -> bool {
        if self.trashed(subject).is_some() {
            return true;
        }

        let volume =
            if let Subject::Vm(vm) = subject { Unit::Replica(root_volume_id(vm)).subject() } else { subject };
        let Subject::Resource(key) = volume else { return false };
        self.resources.get(&key).is_some_and(|resource| resource.is_purged())
    }

    /// The additional volumes that entered the trash with the VM of `entry`, and have not left it since.
    pub fn trashed_with(&self, entry: &Resource) -> Vec<&Resource> {
        let deletion = |resource: &Resource| {
            (resource.project, resource.trashed.as_ref().map(|trashed| trashed.deleted_at))
        };
        let disks = entry.deleted_vm().into_iter().flat_map(|vm| &vm.disks);
        disks
            .filter(|disk| disk.is_deleted_with_vm)
            .filter_map(|disk| {
                self.trashed(Subject::Resource(ResourceKey { kind: Kind::Volume, id: disk.id }))
            })
            .filter(|volume| deletion(volume) == deletion(entry))
            .collect()
    }

    /// The spec of a VM that exists or is in the trash.
    pub(crate) fn vm_spec(&self, id: VmId) -> Option<&VmSpec> {
        let deleted = || Some(&self.trashed(Subject::Vm(id))?.deleted_vm()?.spec);
        self.compute.vms.get(&id).map(|vm| &*vm.spec).or_else(deleted)
    }

    /// Whether the subject is a resource in the trash, either as its own entry or as the disk of a VM.
    pub fn is_trashed(&self, subject: Subject) -> bool {
        let Subject::Resource(key) = subject else { return false };
        self.resources.get(&key).is_some_and(|resource| resource.is_trashed())
    }

    /// Whether a holding is data that its owner has deleted, and that is kept so that it can be restored.
    pub fn is_kept_for_trash(&self, holding: Holding) -> bool {
        match holding {
            Holding::Unit(unit) => self.is_trashed(unit.subject()),
            Holding::Backup(id) => self.is_trashed(Unit::Member(id).subject()),
            Holding::Image(id) => self.compute.images.get(&id).is_some_and(|image| {
                image.is_deleted && !image.is_archive && self.volumes_from(id).all(Resource::is_trashed)
            }),
            // The retention of a volume's backups is set by their schedule, not by the trash.
            Holding::VolumeBackup(_) | Holding::Log => false,
        }
    }

    /// All entries, in the order in which they expire.
    pub fn trash(&self) -> impl Iterator<Item = &Resource> {
        self.derived
            .resources
            .trash
            .iter()
            .filter_map(|(_, key)| self.resources.get(key).map(|resource| &**resource))
    }

    /// The entries of a project, the oldest first.
    pub fn trash_of(&self, project: ProjectId) -> impl Iterator<Item = &Resource> {
        let least = ResourceKey { kind: Kind::ALL[0], id: ResourceId::from_u128(0) };
        let entries = self.derived.resources.trash_of.range((project, Timestamp(0), least)..);
        let own = entries.take_while(move |(of, ..)| *of == project);
        own.filter_map(|(.., key)| self.resources.get(key).map(|resource| &**resource))
    }

    /// The images that hold what reverts and rebuilds have replaced on a volume, the oldest first.
    pub fn former_contents(&self, volume: ResourceId) -> impl Iterator<Item = &Image> {
        let snapshots = self.storage.volumes.get(&volume).into_iter().flat_map(|status| &status.snapshots);
        let images = snapshots.filter_map(|snapshot| self.compute.images.get(&snapshot.image()?));
        images.filter(|image| image.expires_at().is_some())
    }

    pub(crate) fn is_needed_by_snapshot(&self, key: ResourceKey) -> bool {
        key.kind == Kind::Volume && self.dependent_image(key.id).is_some()
    }

    /// The replicas that purging the trash would remove from a node.
    pub fn trash_on(&self, node: NodeId) -> impl Iterator<Item = TrashedCopy<'_>> {
        self.deleted_on(node).filter(move |deleted| !self.is_needed_by_snapshot(deleted.entry.key()))
    }

    /// A node's replicas and members of deleted volumes and databases, including replicas that are retained
    /// because they hold snapshots.
    pub(crate) fn deleted_on(&self, node: NodeId) -> impl Iterator<Item = TrashedCopy<'_>> {
        self.units_on(node).filter_map(move |unit| {
            let Subject::Resource(key) = unit.subject() else { return None };
            let entry = self.resources.get(&key).filter(|resource| resource.is_trashed())?;

            let (disk, takes) = match unit {
                Unit::Replica(id) => (
                    self.storage.volumes.get(&id)?.replicas.get(&node)?.disk,
                    derived::takes_of_replica(self.spec_of::<Volume>(id)?),
                ),
                Unit::Member(id) => {
                    (self.storage.databases.get(&id)?.members.get(&node)?.disk, self.takes_of_member(id))
                }
                Unit::Vm(_) | Unit::Head(_) | Unit::Instance(_) => return None,
            };
            Some(TrashedCopy { entry, disk, takes })
        })
    }

    /// The resources that each member of a database uses on its node.
    pub fn takes_of_member(&self, id: ResourceId) -> Resources {
        let all = self.spec_of::<Database>(id).map(|database| database.resources).unwrap_or_default();
        if self.storage.databases.get(&id).is_some_and(|status| status.is_dormant) {
            Resources { disk_mib: all.disk_mib, ..Resources::default() }
        } else {
            self.without_shared_vcpus(all, 1)
        }
    }

    /// How far a disk's allocations exceed what it offers, in MiB. `None` selects the node's system disk.
    fn overcommitted_mib(&self, node: &Node, disk: Option<DiskId>) -> u64 {
        if let Some(id) = disk {
            let offered = self.storage.disks.get(&(node.id, id)).map_or(0, |disk| self.offered_on(disk));
            return self.promised_on(node.id, id).saturating_sub(offered);
        }
        let all = self.derived.allocated.get(&node.id).map_or(0, |allocated| allocated.disk_mib);
        let added: u64 = self.disks_on(node.id).map(|(id, _)| self.promised_on(node.id, id)).sum();
        all.saturating_sub(added).saturating_sub(self.offered_by_system(node).disk_mib)
    }

    /// Space that purging the trash could free on a disk, in MiB. Below level 5, a volume may grow into it.
    pub(crate) fn reclaimable_mib(&self, node: &Node, disk: Option<DiskId>) -> u64 {
        let copies = self.trash_on(node.id).filter(|copy| copy.disk == disk);
        copies.map(|copy| copy.takes.disk_mib).sum::<u64>().saturating_sub(self.overcommitted_mib(node, disk))
    }

    /// Whether a project has to purge entries before it creates more data. Nothing is purged to bound the trash, so this limit
    /// keeps one project from holding the city's disks and state with what it has deleted.
    pub(crate) fn is_trash_full(&self, project: ProjectId) -> bool {
        let quota_mib = self.tenancy.projects.get(&project).map_or(0, |project| project.quota.disk_mib);
        let size_mib = self.trash_of(project).map(Resource::disk_mib).fold(0, u64::saturating_add);
        size_mib > quota_mib || self.trash_of(project).count() >= TRASH_OF_PROJECT_MAX
    }

    /// Whether a VM, volume or database lacks a node or a replica that it would get if the trash were empty.
    pub fn is_blocked_by_trash(&self, subject: Subject) -> bool {
        self.trash().next().is_some()
            && self.possible_placements(subject) < self.with_trash_space().possible_placements(subject)
    }

    /// How many of the placements that an object requests exist, or have a feasible node.
    fn possible_placements(&self, subject: Subject) -> usize {
        let nodes = self.nodes.values();
        match subject {
            Subject::Vm(id) => {
                let Some(vm) = self.compute.vms.get(&id) else { return 0 };
                let replicas = self.root_of(id).map(|root| Unit::Replica(root).subject());
                let hosts = nodes.filter(|node| self.obstacle(vm, node).is_none()).take(1).count();
                hosts + replicas.map_or(0, |root| self.possible_placements(root))
            }
            Subject::Resource(ResourceKey { kind: Kind::Volume, id }) => {
                let Some((volume, status)) = self.volume_with_status(id) else { return 0 };
                let fits = |node: &&Node| {
                    (status.replicas.contains_key(&node.id) && !node.draining)
                        || feasibility::obstacle_of_replica(self, id, volume, node, Room::of(self, node))
                            .is_none()
                };
                nodes.filter(fits).take(volume.replicas.into()).count()
            }
            Subject::Resource(ResourceKey { kind: Kind::Database, id }) => {
                let Some((database, status)) = self.database_with_status(id) else { return 0 };
                let fits = |node: &&Node| {
                    let room = Room::of(self, node);
                    let needs = self.member_needs(database.resources, Some(node.id));
                    // A new database may still wait for its engine, so only the capacity counts.
                    (status.members.contains_key(&node.id) && !node.draining)
                        || feasibility::refusal(node).or_else(|| feasibility::shortage(needs, room)).is_none()
                };
                nodes.filter(fits).take(database.members.into()).count()
            }
            _ => 0,
        }
    }

    /// A hypothetical state in which the disk space of the trash is free.
    pub fn with_trash_space(&self) -> Self {
        self.without_trash(|takes| Resources { disk_mib: takes.disk_mib, ..Resources::default() })
    }

    /// A hypothetical state for planning, in which the trash is purged and each of its replicas has released
    /// the `freed` part of its allocation.
    pub fn without_trash(&self, freed: impl Fn(Resources) -> Resources) -> Self {
        let mut state = self.clone();
        for node in self.nodes.keys() {
            for copy in self.trash_on(*node) {
                let freed = freed(copy.takes);
                let allocated = state.derived.allocated.get_mut(node).expect("a node has its sum");
                *allocated = allocated.minus(freed);
                derived::promise_on(&mut state, (*node, copy.disk), freed.disk_mib, 0);
                state.resources.remove(&copy.entry.key());
            }
        }
        state
    }
}
