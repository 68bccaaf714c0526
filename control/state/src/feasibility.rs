//! Feasibility checks: whether a VM, volume replica or database member may be placed on a node. Planning
//! and applying a plan both decide this here.

use scp_model::{
    Epoch, ImageId, Level, NodeId, ProjectId, ResourceId, Resources, Unit, VmId,
    app::{InstanceKey, Program, Runtime, Template, status::Job},
    compliance::{holding::Holding, residency::DataClass},
    database::{Database, DatabaseStatus},
    image::Visibility,
    node::Node,
    unit::{explain::Obstacle, root::RootSpec},
    vm::Vm,
    volume::Volume,
};

use crate::{
    State,
    apps::{local_share_of, takes_of_instance},
    residency::Part,
};

/// A node's capacity as the caller sees it: in the current state, or in the middle of a planning round.
#[derive(Debug, Clone, Copy)]
pub struct Room {
    /// Total allocatable resources.
    pub offered: Resources,
    /// Resources that are not allocated yet.
    pub free: Resources,
}

impl Room {
    /// The node's capacity in the current state.
    pub fn of(state: &State, node: &Node) -> Self {
        Self { offered: state.offered(node), free: state.free(node) }
    }
}

/// The first check that a node fails for a VM; `None` if the VM may be bound there. `rival` finds another VM
/// of its anti-affinity group on the node.
pub fn obstacle<'a>(
    state: &State,
    vm: &Vm,
    needs: Resources,
    node: &Node,
    room: Room,
    rival: impl FnOnce() -> Option<&'a Vm>,
) -> Option<Obstacle> {
    ban(state, Holding::Unit(Unit::Vm(vm.id)), node)
        .or_else(|| refusal(node))
        .or_else(|| misfit(vm, node, rival))
        .or_else(|| separation(state, vm, node))
        .or_else(|| shortage(needs, room))
        // Require no system disk space on the node where the VM is already placed, because it is allocated
        // there.
        .or_else(|| {
            let on_system = if vm.node() == Some(node.id) { 0 } else { state.takes(vm).disk_mib };
            fits_on_no_disk(state, node, on_system, state.unplaced(vm))
        })
}

/// The first check that a node fails for a replica of a volume.
pub fn obstacle_of_replica(
    state: &State,
    id: ResourceId,
    volume: &Volume,
    node: &Node,
    room: Room,
) -> Option<Obstacle> {
    let needs = Resources { disk_mib: volume.size_mib, ..Resources::default() };
    ban(state, Holding::Unit(Unit::Replica(id)), node)
        .or_else(|| refusal(node))
        .or_else(|| shortage(needs, room))
        .or_else(|| fits_on_no_disk(state, node, 0, [volume.size_mib].into_iter()))
        .or_else(|| state.obstacle_of_fill(id, volume.size_mib, node))
}

/// The first check that a node fails for a replica of an image, which needs no allocation.
pub fn obstacle_of_image(state: &State, image: ImageId, node: &Node) -> Option<Obstacle> {
    if let Some(ban) = ban(state, Holding::Image(image), node) {
        return Some(ban);
    }
    if node.is_up() { None } else { Some(Obstacle::Down) }
}

/// The data policy clause that forbids creating a new image on a node, if any.
pub fn ban_of_new_image(
    state: &State,
    project: ProjectId,
    visibility: Visibility,
    node: &Node,
) -> Option<Obstacle> {
    let part = Part { project, class: (visibility == Visibility::Public).then_some(DataClass::Public) };
    let forbidden = state.forbids_parts(&[part], state.location(node), state.time)?;
    Some(Obstacle::Residency { country: node.profile.country, forbidden })
}

/// The policy clause that bars a holding from a node, regardless of other obstacles.
pub fn ban(state: &State, holding: Holding, node: &Node) -> Option<Obstacle> {
    let forbidden = state.forbids(holding, node, state.time)?;
    Some(Obstacle::Residency { country: node.profile.country, forbidden })
}

/// The first check that a node fails for a member of a database.
pub fn obstacle_of_member(
    state: &State,
    id: ResourceId,
    database: &Database,
    status: &DatabaseStatus,
    node: &Node,
    room: Room,
) -> Option<Obstacle> {
    let missing = || {
        let engine = database.engine;
        let recipe = database.recipe();
        if state.level >= Level::FOURTH && node.app_support.suite.is_some() {
            let is_built = state.root_archive(&recipe.into()).is_some() && has_sandboxes(node);
            let is_available = is_built || state.node_has(node, recipe);
            return if is_available { None } else { Some(no_root(node, &recipe.into())) };
        }
        let Some(has) = state.engine_on(node.id, engine).map(|version| engine.major(version)) else {
            return Some(Obstacle::NoEngine { engine: engine.word().into() });
        };

        let needs = engine.major(state.engine_on(status.primary?, engine)?);
        if has == needs {
            return None;
        }
        Some(Obstacle::OtherVersion { engine: engine.word().into(), has: has.into(), needs: needs.into() })
    };

    let needs = state.member_needs(database.resources, Some(node.id));
    let on_any_disk = (state.level >= Level::THIRD).then_some(database.resources.disk_mib);

    // Below format level 4, the space reserved for test restores must be on the system disk, wherever the member's data is.
    let reserve = needs.disk_mib - on_any_disk.unwrap_or(0);
    let on_system = if state.level >= Level::FOURTH { 0 } else { reserve };
    ban(state, Holding::Unit(Unit::Member(id)), node)
        .or_else(|| refusal(node))
        .or_else(missing)
        .or_else(|| shortage(needs, room))
        .or_else(|| {
            fits_on_no_disk(state, node, on_system, on_any_disk.into_iter().chain([reserve - on_system]))
        })
}

/// The first check that a node fails for an instance of a release, given the resources that it needs.
pub fn obstacle_of_instance(
    state: &State,
    app: ResourceId,
    program: &Program,
    needs: Resources,
    node: &Node,
    room: Room,
) -> Option<Obstacle> {
    ban_of_app(state, app, node).or_else(|| refusal(node)).or_else(|| lack(state, program, needs, node, room))
}

/// The first check that a node fails for one job of a release. The server of a persistent application accepts
/// its jobs even when cordoned, because they can run nowhere else.
pub fn obstacle_of_job(
    state: &State,
    app: ResourceId,
    template: &Template,
    job: Job,
    node: &Node,
    room: Room,
) -> Option<Obstacle> {
    let is_home = local_share_of(template, job).is_some_and(|share| state.server_of(share) == Some(node.id));
    let refused = || refusal(node).filter(|obstacle| !(is_home && *obstacle == Obstacle::Cordoned));
    let needs = takes_of_instance(template, job);

    // Ignore existing allocations for the job that stages a release's files. Otherwise an application on a
    // full server could not be pushed.
    let room = if job == Job::Stage { Room { free: room.offered, ..room } } else { room };

    // A build's result is a new image, which gets the application's data class only once it is stored.
    let ban_of_result = || match job {
        Job::Build => ban_of_new_image(state, state.app(app)?.resource.project?, Visibility::Private, node),
        Job::Web(_) | Job::Release | Job::Stage | Job::Task(_) => None,
    };
    ban_of_app(state, app, node)
        .or_else(ban_of_result)
        .or_else(refused)
        .or_else(|| lack(state, &template.program, needs, node, room))
}

/// The runtime or the capacity that a node lacks for an instance, if any.
fn lack(state: &State, program: &Program, needs: Resources, node: &Node, room: Room) -> Option<Obstacle> {
    let has_root = state.archive_for(program).is_some();
    let runtime = if has_root { Runtime::Oci } else { program.runtime };
    let buildable = if !has_root && state.level >= Level::FOURTH { program.root_spec() } else { None };
    match buildable {
        Some(root) if !node.app_support.serves(program) => return Some(no_root(node, &root)),
        _ if node.app_support.runtimes.contains_key(&runtime) => {}
        _ if runtime == Runtime::Oci => return Some(Obstacle::NoEngine { engine: "runc".into() }),
        _ => return Some(Obstacle::NoEngine { engine: format!("{runtime} runtime") }),
    }

    shortage(needs.plus(state.sandbox_overhead()), room)
}

fn has_sandboxes(node: &Node) -> bool {
    node.app_support.runtimes.contains_key(&Runtime::Oci)
}

fn no_root(node: &Node, root: &RootSpec) -> Obstacle {
    if has_sandboxes(node) {
        Obstacle::NoRoot { root: root.to_string() }
    } else {
        Obstacle::NoEngine { engine: "runc".into() }
    }
}

/// The data policy clause that bars an application's instances, and its requests, from a node.
pub fn ban_of_app(state: &State, app: ResourceId, node: &Node) -> Option<Obstacle> {
    ban(state, Holding::Unit(Unit::Instance(InstanceKey { app, epoch: Epoch(0) })), node)
}

/// Whether a node has the programs that serve this share or exported volume.
pub fn has_server_programs(state: &State, volume: ResourceId, node: &Node) -> bool {
    match state.export_of(volume) {
        Some(_) => node.app_support.serves_iscsi,
        None => node.app_support.serves_shares,
    }
}

/// The first check that a node does not pass for the server of a share or an exported volume. A cordoned node may
/// serve one, because it has a replica already.
pub fn obstacle_of_share_server(state: &State, volume: ResourceId, node: &Node) -> Option<Obstacle> {
    if let Some(ban) = ban(state, Holding::Unit(Unit::Head(volume)), node) {
        return Some(ban);
    }
    if !node.is_up() {
        return Some(Obstacle::Down);
    }
    if has_server_programs(state, volume, node) {
        return None;
    }

    let engine = if state.export_of(volume).is_some() { "iSCSI target" } else { "NFS server" };
    Some(Obstacle::NoEngine { engine: engine.into() })
}

/// Why a node accepts nothing at all. A draining node is cordoned too; the drain is reported as the reason.
pub fn refusal(node: &Node) -> Option<Obstacle> {
    if !node.is_up() {
        return Some(Obstacle::Down);
    }
    if node.draining {
        return Some(Obstacle::Draining);
    }
    if !node.schedulable {
        return Some(Obstacle::Cordoned);
    }

    let why_not = node.profile.compute.why_not();
    why_not.map(|reason| Obstacle::NoCompute { reason: reason.into() })
}

/// Why a node is the wrong place for this VM.
fn misfit<'a>(vm: &Vm, node: &Node, rival: impl FnOnce() -> Option<&'a Vm>) -> Option<Obstacle> {
    let has = &node.profile.zone;
    if let Some(wants) = vm.spec.zone.as_ref().filter(|wants| *wants != has) {
        return Some(Obstacle::Zone { wants: wants.clone(), has: has.clone() });
    }

    let group = vm.spec.anti_affinity.as_ref()?;
    if scp_mutant::on("anti-affinity-ignored") {
        return None;
    }
    rival().map(|rival| Obstacle::AntiAffinity { group: group.clone(), vm: rival.spec.name.clone() })
}

/// An obstacle if the VM's affinity group is on other nodes. Members on nodes that they have to leave are
/// ignored, so that the group can fail over or be drained: the first member to be placed again determines the
/// node.
fn separation(state: &State, vm: &Vm, node: &Node) -> Option<Obstacle> {
    let group = vm.spec.affinity.as_ref()?;
    let key = |node: u64, id: u128| (vm.spec.project, group.clone(), NodeId(node), VmId::from_u128(id));
    let stays =
        |at: &Node| at.is_up() && !at.draining && ban(state, Holding::Unit(Unit::Vm(vm.id)), at).is_none();
    let mates = || {
        let members = state.derived.affinity_groups.range(key(0, 0)..=key(u64::MAX, u128::MAX));
        members.filter(|(_, _, at, id)| *id != vm.id && state.nodes.get(at).is_some_and(stays))
    };

    let (.., mate) = mates().next()?;
    if mates().any(|(_, _, at, _)| *at == node.id) {
        return None;
    }
    Some(Obstacle::Affinity { group: group.clone(), vm: state.compute.vms.get(mate)?.spec.name.clone() })
}

/// The resource that a node has too little of, if any.
pub fn shortage(needs: Resources, Room { offered, free }: Room) -> Option<Obstacle> {
    if scp_mutant::on("capacity-ignored") {
        return None;
    }
    if needs.vcpus > free.vcpus {
        return Some(Obstacle::Vcpus { needs: needs.vcpus, free: free.vcpus, total: offered.vcpus });
    }

    if needs.memory_mib > free.memory_mib {
        let needs = needs.memory_mib;
        let free = free.memory_mib;
        let total = offered.memory_mib;
        return Some(Obstacle::Memory { needs, free, total });
    }

    let needs = needs.disk_mib;
    let free = free.disk_mib;
    let total = offered.disk_mib;
    if needs > free { Some(Obstacle::Disk { needs, free, total }) } else { None }
}

/// Checks that each item fits on a single disk, which enough total space does not guarantee. The items are
/// the files that must be on the system disk, and volume replicas of the given sizes.
fn fits_on_no_disk(
    state: &State,
    node: &Node,
    on_system_mib: u64,
    mut copies: impl Iterator<Item = u64>,
) -> Option<Obstacle> {
    let mut rooms = state.rooms_on(node)?;
    if scp_mutant::on("capacity-ignored") {
        return None;
    }

    let Some(left) = rooms.system_mib.checked_sub(on_system_mib) else {
        return Some(Obstacle::SystemDisk { needs: on_system_mib, free: rooms.system_mib });
    };
    rooms.system_mib = left;
    copies.find_map(|needs| rooms.take(needs).err().map(|free| Obstacle::OneDisk { needs, free }))
}
