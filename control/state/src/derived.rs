//! Indexes and totals derived from the tables. `apply` maintains them; a snapshot restore and
//! [`crate::invariants`] recompute them.

use imbl::{OrdMap, OrdSet};
use scp_model::{
    DiskId, ImageId, Name, NodeId, ProjectId, ResourceId, Resources, Subject, Timestamp, Unit, VmId,
    app::InstanceKey,
    database::Database,
    image::ReplicaStatus,
    vm::{Vm, VmPhase, VmSpec, control::GroupPolicy},
    volume::{Volume, VolumeStatus},
};

use crate::{NameScope, State, Usage, overhead::overhead_mib, resources::index::ResourceIndex};

/// Indexes and totals derived from the tables.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Derived {
    /// Quota usage, with one entry per project.
    pub usage: OrdMap<ProjectId, Usage>,
    /// Resources allocated on each node, for placements and for unfulfilled evictions. One entry per node.
    pub allocated: OrdMap<NodeId, Resources>,
    /// Space allocated on each disk that was added for volumes, in MiB; no entry means none.
    pub on_disks: OrdMap<(NodeId, DiskId), u64>,
    /// The [memory overhead](crate::overhead) of the units on each node that has any.
    pub overhead_mib: OrdMap<NodeId, u64>,
    /// The units placed on each node.
    pub seats: OrdSet<(NodeId, Unit)>,
    /// VMs that wait for a placement, ordered by when they began to wait.
    pub pending: OrdSet<(Timestamp, VmId)>,
    /// VMs with a live migration that is not handed over yet.
    pub migrating: OrdSet<VmId>,
    /// Placed members of each anti-affinity group, by node.
    pub groups: OrdSet<(ProjectId, Name, NodeId, VmId)>,
    /// Placed members of each affinity group, by node.
    pub affinity_groups: OrdSet<(ProjectId, Name, NodeId, VmId)>,
    /// The evictions, by unit.
    pub evictions_of: OrdSet<(Unit, NodeId)>,
    /// Names in use, each within its scope.
    pub names: OrdMap<(NameScope, Name), Subject>,
    /// MAC addresses in use.
    pub macs: OrdMap<[u8; 6], VmId>,
    /// How many VMs are based on each image; no entry means none.
    pub image_users: OrdMap<ImageId, u64>,
    /// How many units on a node are based on an image; no entry means none.
    pub image_users_on: OrdMap<(ImageId, NodeId), u64>,
    /// Nodes on which a unit needs an image that has no replica there, not even an assigned one.
    pub copies_missing: OrdSet<(ImageId, NodeId)>,
    /// Complete image replicas on nodes where nothing uses them.
    pub copies_idle: OrdSet<(ImageId, NodeId)>,
    /// Volumes that have fewer or more replicas than desired.
    pub volumes_to_adjust: OrdSet<ResourceId>,
    /// The instance that owns each instance port.
    pub instance_ports: OrdMap<ResourceId, InstanceKey>,
    pub resources: ResourceIndex,
}

/// Entries for the large indexes, collected first so that they can be inserted in sorted order. That is
/// faster, because inserting in table order would jump all over each index.
#[derive(Default)]
struct Gathered {
    names: Vec<((NameScope, Name), Subject)>,
    macs: Vec<([u8; 6], VmId)>,
    seats: Vec<(NodeId, Unit)>,
}

impl Gathered {
    fn name(&mut self, scope: NameScope, name: &Name, subject: Subject) {
        self.names.push(((scope, name.clone()), subject));
    }

    fn put_in(mut self, state: &mut State) -> Result<(), String> {
        self.names.sort_unstable();
        for ((scope, name), subject) in self.names {
            if let Some(other) = state.derived.names.insert((scope, name.clone()), subject) {
                return Err(format!("{other} and {subject} are both named {name}"));
            }
        }

        self.macs.sort_unstable();
        for (mac, vm) in self.macs {
            if let Some(other) = state.derived.macs.insert(mac, vm) {
                return Err(format!("vms {other} and {vm} have the same hardware address"));
            }
        }

        self.seats.sort_unstable();
        self.seats.into_iter().for_each(|(node, unit)| insert_seat(state, unit, node));
        Ok(())
    }
}

/// Discards all derived data and recomputes it from the tables.
pub(crate) fn rebuild(state: &mut State) -> Result<(), String> {
    state.derived = Derived {
        usage: state.tenancy.projects.keys().map(|id| (*id, Usage::default())).collect(),
        allocated: state.nodes.keys().map(|id| (*id, Resources::default())).collect(),
        ..Derived::default()
    };

    let mut gathered = Gathered::default();
    tenancy(state, &mut gathered)?;

    // Resources come first, because a VM's allocation depends on its disk.
    for resource in state.resources.clone().values() {
        let scope = NameScope::Resources(resource.spec.kind(), resource.project);
        if !resource.is_trashed() {
            gathered.name(scope, &resource.name, Subject::Resource(resource.key()));
        }
        state.derived.resources.add(resource)?;
    }

    machines(state, &mut gathered)?;
    vms(state, &mut gathered)?;
    volumes(state, &mut gathered)?;
    databases(state, &mut gathered)?;
    apps(state, &mut gathered)?;
    gathered.put_in(state)
}

fn tenancy(state: &mut State, gathered: &mut Gathered) -> Result<(), String> {
    for department in state.tenancy.departments.clone().values() {
        gathered.name(NameScope::Departments, &department.name, Subject::Department(department.id));
    }

    for project in state.tenancy.projects.clone().values() {
        gathered.name(NameScope::Projects(project.department), &project.name, Subject::Project(project.id));
    }

    for user in state.tenancy.users.clone().values() {
        gathered.name(NameScope::Users, &user.name, Subject::User(user.id));
    }

    for token in state.tenancy.api_tokens.clone().values() {
        gathered.name(NameScope::ApiTokens(token.user), &token.name, Subject::ApiToken(token.id));
    }

    for keypair in state.tenancy.keypairs.clone().values() {
        let scope = NameScope::Keypairs(keypair.project);
        gathered.name(scope, &keypair.name, Subject::Keypair(keypair.id));
        let usage = state.derived.usage.get_mut(&keypair.project);
        usage.ok_or_else(|| format!("keypair {} is of no project", keypair.id))?.keypairs += 1;
    }

    Ok(())
}

fn machines(state: &mut State, gathered: &mut Gathered) -> Result<(), String> {
    for node in state.nodes.clone().values() {
        gathered.name(NameScope::Nodes, &node.profile.name, Subject::Node(node.id));
    }

    for flavor in state.compute.flavors.clone().values() {
        gathered.name(NameScope::Flavors, &flavor.name, Subject::Flavor(flavor.id));
    }

    for image in state.compute.images.clone().values() {
        image.replicas.keys().for_each(|node| settle_copy(state, image.id, *node));
        if image.is_deleted {
            continue;
        }
        gathered.name(NameScope::Images(image.project), &image.name, Subject::Image(image.id));
        let usage = state.derived.usage.get_mut(&image.project);
        usage.ok_or_else(|| format!("image {} is of no project", image.id))?.images += 1;
    }

    for ((node, unit), eviction) in &state.evictions.clone() {
        allocate(state, *node, *unit, eviction.takes)?;
        promise_on(state, (*node, eviction.disk), 0, eviction.takes.disk_mib);
        state.derived.evictions_of.insert((*unit, *node));
    }

    Ok(())
}

fn vms(state: &mut State, gathered: &mut Gathered) -> Result<(), String> {
    for vm in state.compute.vms.clone().values() {
        gathered.name(NameScope::Vms(vm.spec.project), &vm.spec.name, Subject::Vm(vm.id));
        let takes = state.takes(vm);
        let counts = state.counts(vm);

        let usage = state.derived.usage.get_mut(&vm.spec.project);
        let usage = usage.ok_or_else(|| format!("vm {} is of no project", vm.id))?;
        usage.vms += 1;
        usage.resources = usage.resources.plus(counts);
        use_images(state, &vm.spec);
        gathered.macs.push((vm.spec.mac, vm.id));

        if let Some(node) = vm.node() {
            allocate(state, node, vm.id.into(), takes)?;
            gathered.seats.push((node, vm.id.into()));
            seat_beside(state, vm.id.into(), node);
        }

        if let Some(migration) = vm.migration() {
            allocate(state, migration.to, vm.id.into(), migration.takes)?;
            state.derived.migrating.insert(vm.id);
        }
        if let Some(waits) = wait_of(vm) {
            state.derived.pending.insert(waits);
        }
    }
    Ok(())
}

fn volumes(state: &mut State, gathered: &mut Gathered) -> Result<(), String> {
    for (id, status) in &state.storage.volumes.clone() {
        let volume = state.spec_of::<Volume>(*id).ok_or_else(|| format!("volume {id} is no resource"))?;
        let takes = takes_of_replica(volume);
        for (node, replica) in &status.replicas {
            let unit = Unit::Replica(*id);
            allocate(state, *node, unit, takes)?;
            promise_on(state, (*node, replica.disk), 0, takes.disk_mib);
            gathered.seats.push((*node, unit));
            seat_beside(state, unit, *node);
        }

        if let Some(head) = status.head {
            gathered.seats.push((head.node, Unit::Head(*id)));
            seat_beside(state, Unit::Head(*id), head.node);
        }
        settle_replicas(state, *id);
    }
    Ok(())
}

fn databases(state: &mut State, gathered: &mut Gathered) -> Result<(), String> {
    for (id, status) in &state.storage.databases.clone() {
        state.spec_of::<Database>(*id).ok_or_else(|| format!("database {id} is no resource"))?;
        let takes = state.takes_of_member(*id);
        for (node, member) in &status.members {
            allocate(state, *node, Unit::Member(*id), takes)?;
            promise_on(state, (*node, member.disk), 0, takes.disk_mib);
            gathered.seats.push((*node, Unit::Member(*id)));
        }
    }
    Ok(())
}

fn apps(state: &mut State, gathered: &mut Gathered) -> Result<(), String> {
    for (app, status) in &state.apps.statuses.clone() {
        for (epoch, instance) in &status.instances {
            let key = InstanceKey { app: *app, epoch: *epoch };
            allocate(state, instance.node, Unit::Instance(key), instance.takes)?;
            gathered.seats.push((instance.node, Unit::Instance(key)));
            seat_beside(state, Unit::Instance(key), instance.node);
            state.derived.instance_ports.extend(instance.port.map(|port| (port, key)));
        }
    }
    Ok(())
}

/// The resources that a replica of a volume uses on its node.
pub(crate) fn takes_of_replica(volume: &Volume) -> Resources {
    Resources { disk_mib: volume.size_mib, ..Resources::default() }
}

/// Call this whenever a volume's replicas, or their desired number, have changed.
pub(crate) fn settle_replicas(state: &mut State, id: ResourceId) {
    let wanted = state.spec_of::<Volume>(id).map_or(0, |volume| usize::from(volume.replicas));
    let status = state.storage.volumes.get(&id);
    let has = status.map_or(0, |status| status.replicas.len());

    // Leave out a lost volume, because it has no replica to copy from.
    if has != wanted && !status.is_some_and(VolumeStatus::is_lost) {
        state.derived.volumes_to_adjust.insert(id);
    } else {
        state.derived.volumes_to_adjust.remove(&id);
    }
}

fn allocate(state: &mut State, node: NodeId, unit: Unit, takes: Resources) -> Result<(), String> {
    let allocated = state.derived.allocated.get_mut(&node);
    let allocated = allocated.ok_or_else(|| format!("{unit} is on node {node}, which is not known"))?;
    *allocated = allocated.plus(takes);
    Ok(())
}

/// Subtracts `less` from an added disk's allocation, and adds `more`. A system disk has no entry of its own:
/// its allocations count only towards the node's total.
pub(crate) fn promise_on(state: &mut State, place: (NodeId, Option<DiskId>), less: u64, more: u64) {
    let (node, Some(disk)) = place else { return };
    let promised = state.derived.on_disks.get(&(node, disk)).copied().unwrap_or_default();
    match promised.saturating_add(more).saturating_sub(less) {
        0 => state.derived.on_disks.remove(&(node, disk)),
        promised => state.derived.on_disks.insert((node, disk), promised),
    };
}

/// A VM's key in the set of pending VMs, if it is pending.
pub(crate) fn wait_of(vm: &Vm) -> Option<(Timestamp, VmId)> {
    let waits = vm.placement.is_none() && vm.status.phase == VmPhase::Pending;
    waits.then_some((vm.status.since, vm.id))
}

/// Adds a placed unit to the indexes by node, by group and by image.
pub(crate) fn seat(state: &mut State, unit: Unit, node: NodeId) {
    insert_seat(state, unit, node);
    seat_beside(state, unit, node);
}

fn insert_seat(state: &mut State, unit: Unit, node: NodeId) {
    if state.derived.seats.insert((node, unit)).is_none() {
        *state.derived.overhead_mib.entry(node).or_default() += overhead_mib(unit);
    }
}

fn group_of(
    state: &State,
    unit: Unit,
    node: NodeId,
    policy: GroupPolicy,
) -> Option<(ProjectId, Name, NodeId, VmId)> {
    let Unit::Vm(id) = unit else { return None };
    let spec = &state.compute.vms.get(&id)?.spec;
    Some((spec.project, spec.group(policy)?.clone(), node, id))
}

pub(crate) fn use_images(state: &mut State, spec: &VmSpec) {
    spec.images().for_each(|image| *state.derived.image_users.entry(image).or_default() += 1);
}

pub(crate) fn release_images(state: &mut State, spec: &VmSpec) {
    for image in spec.images() {
        let users = state.derived.image_users.get_mut(&image).expect("an image in use has its count");
        *users -= 1;
        if *users == 0 {
            state.derived.image_users.remove(&image);
        }
    }
}

/// The images that a unit needs on its node.
fn images_of(state: &State, unit: Unit) -> Vec<ImageId> {
    let mut images = Vec::new();
    match unit {
        Unit::Vm(id) => {
            if let Some(vm) = state.compute.vms.get(&id) {
                if state.root_of(id).is_none() {
                    images.extend(vm.spec.base_image());
                }
                images.extend(vm.spec.hardware.cd_drive.image());
            }
        }
        Unit::Replica(volume) => images.extend(state.base_image_of(volume)),
        Unit::Instance(key) => {
            if let Some(instance) = state.instance(key) {
                images.extend(instance.archives.iter().copied());
            }
        }
        Unit::Head(volume) => images.extend(state.revert_of(volume).and_then(|revert| revert.image())),
        Unit::Member(_) => {}
    }
    images
}

fn seat_beside(state: &mut State, unit: Unit, node: NodeId) {
    if let Some(member) = group_of(state, unit, node, GroupPolicy::AntiAffinity) {
        state.derived.groups.insert(member);
    }
    if let Some(member) = group_of(state, unit, node, GroupPolicy::Affinity) {
        state.derived.affinity_groups.insert(member);
    }

    for image in images_of(state, unit) {
        let users = state.derived.image_users_on.entry((image, node)).or_default();
        *users += 1;
        if *users == 1 {
            settle_copy(state, image, node);
        }
    }
}

/// Removes a unit from the indexes of its node.
pub(crate) fn unseat(state: &mut State, unit: Unit, node: NodeId) {
    if state.derived.seats.remove(&(node, unit)).is_some() {
        match state.derived.overhead_mib[&node] - overhead_mib(unit) {
            0 => state.derived.overhead_mib.remove(&node),
            rest => state.derived.overhead_mib.insert(node, rest),
        };
    }

    if let Some(member) = group_of(state, unit, node, GroupPolicy::AntiAffinity) {
        state.derived.groups.remove(&member);
    }
    if let Some(member) = group_of(state, unit, node, GroupPolicy::Affinity) {
        state.derived.affinity_groups.remove(&member);
    }

    for image in images_of(state, unit) {
        stop_using_image(state, image, node);
    }
}

/// Records that one unit on the node no longer needs the image.
pub(crate) fn stop_using_image(state: &mut State, image: ImageId, node: NodeId) {
    let users = state.derived.image_users_on.get_mut(&(image, node)).expect("an image in use has its count");
    *users -= 1;
    if *users == 0 {
        state.derived.image_users_on.remove(&(image, node));
        settle_copy(state, image, node);
    }
}

/// Updates the indexes of missing and idle image replicas. Call this whenever the node's replica of the
/// image, or its use by units, changes.
pub(crate) fn settle_copy(state: &mut State, image: ImageId, node: NodeId) {
    let status = state.compute.images.get(&image).and_then(|image| image.replicas.get(&node));
    let used = state.derived.image_users_on.contains_key(&(image, node));
    let (missing, idle) = match status {
        Some(ReplicaStatus::Held) => (false, !used),
        Some(ReplicaStatus::Assigned) => (false, false),
        Some(ReplicaStatus::Failed { .. }) | None => (used, false),
    };

    keep(&mut state.derived.copies_missing, (image, node), missing);
    keep(&mut state.derived.copies_idle, (image, node), idle);
}

fn keep(set: &mut OrdSet<(ImageId, NodeId)>, member: (ImageId, NodeId), belongs: bool) {
    if belongs {
        set.insert(member);
    } else {
        set.remove(&member);
    }
}
