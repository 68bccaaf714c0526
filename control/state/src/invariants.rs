//! The invariants that must hold after every command.
//!
//! - All derived data equals a recomputation: usage, allocations, indices, names.
//! - No reference dangles, and every record is stored under its own id.
//! - A VM has a placement exactly when its phase requires one; each epoch was granted once, at or before
//!   the state's index; a placement's epoch is above those of the VM's evictions, and none of them is
//!   on the placement's node; a VM that is being deleted waits for a node that is up.
//! - No two VMs of one anti-affinity group share a node.
//! - A volume's newest head has the highest epoch; a volume that was written to has an in-sync replica,
//!   unless it is lost.
//! - Everything that is on a node, or awaits removal from it, is listed as a holding of that node.
//! - A replica that is not on a system disk is on one of its node's disks.
//! - A database's primary is one of its members, and there is no primary while a new one is being chosen.
//! - A trash entry is attached to nothing and has its images; a database is dormant only in the trash.
//! - An initialised city has a node and an enabled admin; a draining node accepts nothing new; a node that is up can
//!   read the formats of the city's level.
//! - The watch ring has no gaps, the request table is consistent, and both are within their bounds.

use std::collections::{BTreeMap, BTreeSet};

use scp_model::{
    Epoch, Kind, Level, NodeId, ResourceKey, Resources, Subject, Unit,
    compliance::holding::Holding,
    vm::{Vm, VmPhase},
    volume::{Contents, Volume, VolumeStatus},
};

use crate::{State, derived, level, limits};

type Verdict = Result<(), String>;

/// Checks all invariants. Linear in the size of the state.
pub fn check(state: &State) -> Verdict {
    tables_are_sound(state)?;
    ring_and_requests_are_sound(state)
}

/// Checks all invariants, but does not recompute the derived data. For a state whose derived data was just rebuilt.
pub(crate) fn check_recounted(state: &State) -> Verdict {
    records_refer_soundly(state)?;
    ring_and_requests_are_sound(state)
}

fn tables_are_sound(state: &State) -> Verdict {
    derived_is_what_a_recount_gives(state)?;
    records_refer_soundly(state)
}

fn records_refer_soundly(state: &State) -> Verdict {
    records_are_under_their_ids(state)?;
    references_lead_somewhere(state)?;
    state.check_directory()?;
    placements_are_sound(state)?;
    volumes_are_sound(state)?;

    disks_are_sound(state)?;
    databases_are_sound(state)?;
    apps_are_sound(state)?;
    trash_is_sound(state)?;
    evictions_are_sound(state)?;
    holdings_are_complete(state)?;
    city_can_be_run(state)
}

/// Up to this many records, debug builds check all tables after every command.
const FULL_CHECK_RECORDS_MAX: usize = 200;
/// Up to this many records, all tables, including the event ring and the request table, are checked at every
/// 1,024th command.
const RARE_CHECK_RECORDS_MAX: usize = 10 * FULL_CHECK_RECORDS_MAX;
const RARE_CHECK_EVERY: u64 = 1024;

/// The check that debug builds run after every command: all tables if they are small, otherwise one node and
/// its VMs, a different one at each index. A test with a large state should not spend its time here.
pub fn check_sampled(state: &State) -> Verdict {
    let machines =
        state.nodes.len() + state.compute.vms.len() + state.evictions.len() + state.compute.images.len();
    let tenancy = state.tenancy.projects.len()
        + state.tenancy.users.len()
        + state.tenancy.api_tokens.len()
        + state.tenancy.keypairs.len();

    let others = state.compute.flavors.len() + state.tenancy.departments.len() + state.join_tokens.len();
    let records = machines + tenancy + others;
    if records <= RARE_CHECK_RECORDS_MAX && state.index.is_multiple_of(RARE_CHECK_EVERY) {
        return check(state);
    }
    if records <= FULL_CHECK_RECORDS_MAX {
        return tables_are_sound(state);
    }

    // Pick a pseudo-random node: hash the Raft index, and take the next node id from there. Node ids are
    // hashes, so they are evenly spread.
    let from = NodeId(state.index.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let node =
        state.nodes.range(from..).next().or_else(|| state.nodes.get_min().map(|(id, node)| (id, node)));
    let Some((&node, _)) = node else { return Ok(()) };

    let kept = state.derived.allocated.get(&node).copied().unwrap_or_default();
    equal(&format!("allocated on node {node}"), &kept, &recount_allocated(state, node))?;
    state.vms_on(node).try_for_each(|vm| placement_is_sound(state, vm))
}

/// The sum of what is placed on a node, awaits removal from it, or is migrating to it.
fn recount_allocated(state: &State, node: NodeId) -> Resources {
    let placed = state.units_on(node).map(|unit| match unit {
        Unit::Vm(vm) => state.compute.vms.get(&vm).map(|vm| state.takes(vm)).unwrap_or_default(),
        Unit::Replica(volume) => {
            state.spec_of::<Volume>(volume).map(derived::takes_of_replica).unwrap_or_default()
        }
        Unit::Head(_) => Resources::default(),
        Unit::Member(database) => state.takes_of_member(database),
        Unit::Instance(key) => state.instance(key).map(|instance| instance.takes).unwrap_or_default(),
    });
    let evicted = state.evictions_on(node).map(|eviction| eviction.takes);
    let arriving = state.arrivals_on(node).map(|(_, migration)| migration.takes);
    placed.chain(evicted).chain(arriving).fold(Resources::default(), Resources::plus)
}

fn ensure(holds: bool, otherwise: impl FnOnce() -> String) -> Verdict {
    if holds { Ok(()) } else { Err(otherwise()) }
}

fn equal<T: PartialEq + std::fmt::Debug>(what: &str, kept: &T, counted: &T) -> Verdict {
    ensure(kept == counted, || format!("{what}: kept {kept:?}, counted {counted:?}"))
}

fn records_are_under_their_ids(state: &State) -> Verdict {
    let misfiled = state.nodes.iter().any(|(id, node)| *id != node.id)
        || state.join_tokens.iter().any(|(id, token)| *id != token.id)
        || state.tenancy.departments.iter().any(|(id, department)| *id != department.id)
        || state.tenancy.projects.iter().any(|(id, project)| *id != project.id)
        || state.tenancy.users.iter().any(|(id, user)| *id != user.id)
        || state.tenancy.api_tokens.iter().any(|(id, token)| *id != token.id)
        || state.tenancy.keypairs.iter().any(|(id, keypair)| *id != keypair.id)
        || state.compute.flavors.iter().any(|(id, flavor)| *id != flavor.id)
        || state.compute.images.iter().any(|(id, image)| *id != image.id)
        || state.compute.vms.iter().any(|(id, vm)| *id != vm.id)
        || state.evictions.iter().any(|(key, eviction)| *key != (eviction.node, eviction.unit))
        || state.resources.iter().any(|(key, resource)| *key != resource.key());
    ensure(!misfiled, || "a record is filed under another's id".into())
}

fn references_lead_somewhere(state: &State) -> Verdict {
    for subject in &state.compute.nesting {
        let known = matches!(subject, Subject::Flavor(id) if state.compute.flavors.contains_key(id))
            || matches!(subject, Subject::Vm(id) if state.compute.vms.contains_key(id));
        ensure(known, || format!("{subject:?} has nested virtualisation and is not there"))?;
    }

    for project in state.tenancy.projects.values() {
        let known = state.tenancy.departments.contains_key(&project.department);
        ensure(known, || format!("project {} is of no department", project.id))?;
    }

    for user in state.tenancy.users.values() {
        let known = user.grants.keys().all(|project| state.tenancy.projects.contains_key(project));
        ensure(known, || format!("user {} has a role in a project that is not there", user.id))?;
    }

    for token in state.tenancy.api_tokens.values() {
        let is_there = |project| state.tenancy.projects.contains_key(&project);
        let known =
            state.tenancy.users.contains_key(&token.user) && token.limits.project.is_none_or(is_there);
        ensure(known, || format!("API token {} is of a user or project that is not there", token.id))?;
    }

    for image in state.compute.images.values() {
        let known = image.replicas.keys().all(|node| state.nodes.contains_key(node));
        ensure(known, || format!("image {} has a replica on a node that is not there", image.id))?;
        let is_unused =
            || image.replicas.is_empty() && (image.is_in_replicas() || !state.is_image_used(image.id));
        ensure(image.pending.is_none() || is_unused(), || {
            format!("image {} is used without data", image.id)
        })?;
    }

    for resource in state.resources.values() {
        if let Some(project) = resource.project
            && !state.tenancy.projects.contains_key(&project)
        {
            return Err(format!("{} is of project {project}, which does not exist", resource.key()));
        }
        if resource.is_trashed() {
            continue;
        }

        let missing = resource.spec.uses().into_iter().find(|used| !state.resources.contains_key(used));
        ensure(missing.is_none(), || format!("{} uses {missing:?}, which is not there", resource.key()))?;
    }

    let mut described = state.tenancy.labels.keys().chain(state.tenancy.annotations.keys());
    let stray = described.find(|subject| state.name_of(**subject).is_none());
    ensure(stray.is_none(), || format!("{stray:?} has labels or annotations and is not there"))?;

    for (vm, size) in &state.compute.sizes {
        let vm = state.compute.vms.get(vm).filter(|vm| vm.placement.is_some() && vm.spec.resources != *size);
        ensure(vm.is_some(), || "a VM has a size of its own that is not placed, or was not resized".into())?;
    }

    for vm in &state.compute.file_disks {
        let is_file = state.compute.vms.contains_key(vm) && state.root_of(*vm).is_none();
        ensure(is_file, || format!("the disk of vm {vm} is no file, or the vm is gone"))?;
    }

    for vm in state.compute.vms.values() {
        let has_images = vm.spec.images().all(|image| state.compute.images.contains_key(&image));
        ensure(has_images, || format!("vm {} has no image", vm.id))?;
    }

    Ok(())
}

fn derived_is_what_a_recount_gives(state: &State) -> Verdict {
    let mut counted = state.clone();
    derived::rebuild(&mut counted)?;
    let kept = &state.derived;
    let counted = &counted.derived;
    ensure(kept == counted, || format!("kept {kept:?}, counted {counted:?}"))
}

fn placements_are_sound(state: &State) -> Verdict {
    let mut epochs = BTreeSet::<Epoch>::new();
    let mut groups = BTreeMap::new();
    for vm in state.compute.vms.values() {
        placement_is_sound(state, vm)?;
        let Some(placement) = vm.placement else { continue };
        ensure(epochs.insert(placement.epoch), || format!("{:?} was granted twice", placement.epoch))?;
        let Some(group) = &vm.spec.anti_affinity else { continue };
        if let Some(other) = groups.insert((vm.spec.project, group, placement.node), vm.id) {
            return Err(format!("vms {other} and {} of group {group} share node {}", vm.id, placement.node));
        }
    }

    for eviction in state.evictions.values().filter(|eviction| eviction.vm().is_some()) {
        // No two evictions share an epoch, whether of the same VM or of different VMs.
        let new = epochs.insert(eviction.epoch);
        ensure(new, || format!("{:?} of evicted {} was granted twice", eviction.epoch, eviction.unit))?;
    }

    Ok(())
}

fn placement_is_sound(state: &State, vm: &Vm) -> Verdict {
    let phase = vm.status.phase;
    let has_place = match phase {
        VmPhase::Pending | VmPhase::Deleting => false,
        VmPhase::Bound
        | VmPhase::Starting
        | VmPhase::Running
        | VmPhase::Stopping
        | VmPhase::Stopped
        | VmPhase::Crashed => true,
    };

    ensure(vm.placement.is_some() == has_place, || {
        format!("vm {} is {phase:?} with placement {:?}", vm.id, vm.placement)
    })?;
    ensure(vm.status.observed_generation <= vm.generation, || {
        format!("vm {}: a generation was observed that was never asked for", vm.id)
    })?;

    let is_at_source = vm.migration().is_none_or(|migration| vm.node() == Some(migration.from));
    ensure(is_at_source, || format!("vm {} is migrated from where it is not", vm.id))?;

    let waits = phase != VmPhase::Deleting || state.holdout(vm.id).is_some();
    ensure(waits, || format!("vm {} is being deleted and waits for no node", vm.id))?;

    let Some(placement) = vm.placement else { return Ok(()) };
    ensure(placement.epoch.0 <= state.index, || format!("vm {} has an epoch of the future", vm.id))?;

    state.evictions_of(vm.id).try_for_each(|eviction| {
        let is_earlier = eviction.epoch < placement.epoch || eviction.is_inert;
        ensure(is_earlier, || format!("vm {} has an eviction above its epoch", vm.id))?;
        ensure(eviction.node != placement.node, || format!("vm {} is placed where it is evicted", vm.id))
    })
}

fn volumes_are_sound(state: &State) -> Verdict {
    let known = state.resources_and_trash_of(Kind::Volume).map(|volume| &volume.id);
    ensure(known.eq(state.storage.volumes.keys()), || "volumes and where they are do not match".into())?;

    for (id, status) in &state.storage.volumes {
        let VolumeStatus { replicas, head, epoch, revision, contents, .. } = status;
        let mut nodes = replicas.keys().chain(head.iter().map(|head| &head.node));
        ensure(nodes.all(|node| state.nodes.contains_key(node)), || {
            format!("volume {id} is on a node that is not there")
        })?;

        let newest = replicas.values().map(|replica| replica.epoch.0).chain([epoch.0, *revision]).max();
        ensure(newest <= Some(state.index), || format!("volume {id} has an epoch of the future"))?;
        ensure(head.is_none_or(|head| head.epoch == *epoch), || format!("volume {id} has an old head"))?;

        let stale = replicas.values().filter(|replica| !replica.is_in_sync).count();
        let holds = match contents {
            Contents::Untouched => stale == 0 && head.is_none(),
            Contents::Equal => (status.is_lost() || stale < replicas.len()) && head.is_none(),
            Contents::MayDiffer => stale < replicas.len(),
        };
        ensure(holds, || {
            format!("volume {id} is {contents:?}, with {stale} stale copies of {}", replicas.len())
        })?;

        let mut holders = status.snapshots.iter().flat_map(|snapshot| &snapshot.holders);
        ensure(holders.all(|holder| replicas.contains_key(holder)), || {
            format!("volume {id} has a stray snapshot")
        })?;

        if let Some(fill) = status.fill {
            let vm =
                state.spec_of::<Volume>(*id).and_then(|volume| state.compute.vms.get(&volume.vm?)?.node());
            let is_exclusive =
                vm.or(status.server).is_none() && head.is_none_or(|head| Some(head.node) == fill.node);
            let is_running = state.operations.running.contains_key(&fill.operation);
            ensure(is_exclusive && is_running, || {
                format!("volume {id} is filled while in use, or by no operation")
            })?;
        }

        let stray = replicas.iter().find(|(node, replica)| {
            replica.disk.is_some_and(|disk| !state.storage.disks.contains_key(&(**node, disk)))
        });
        ensure(stray.is_none(), || format!("volume {id} is on a disk that is not there: {stray:?}"))?;

        is_not_placed_where_evicted(state, Unit::Replica(*id))?;
        is_not_placed_where_evicted(state, Unit::Head(*id))?;
    }

    Ok(())
}

fn is_not_placed_where_evicted(state: &State, unit: Unit) -> Verdict {
    let is_both = state.evictions_of(unit).any(|eviction| state.grant(unit, eviction.node).is_some());
    ensure(!is_both, || format!("{unit} is placed where it is evicted"))
}

fn disks_are_sound(state: &State) -> Verdict {
    let stray = state.storage.disks.keys().find(|(node, _)| !state.nodes.contains_key(node));
    ensure(stray.is_none(), || format!("there is a disk of a node that is not there: {stray:?}"))?;
    let disagrees =
        state.storage.disks.values().any(|disk| disk.seen.fault.is_some() != disk.faulty_since.is_some());
    ensure(!disagrees, || "a disk has a fault without a beginning, or the other way round".into())
}

fn databases_are_sound(state: &State) -> Verdict {
    let known = state.resources_and_trash_of(Kind::Database).map(|database| &database.id);
    ensure(known.eq(state.storage.databases.keys()), || "databases and where they are do not match".into())?;

    for (id, status) in &state.storage.databases {
        let mut nodes = status.members.keys().chain(&status.primary);
        ensure(nodes.all(|node| state.nodes.contains_key(node)), || {
            format!("database {id} is on a node that is not there")
        })?;

        let newest =
            status.members.values().map(|member| member.epoch.0).chain([status.term.0, status.revision]);
        ensure(newest.max() <= Some(state.index), || format!("database {id} has an epoch of the future"))?;

        if let Some(primary) = status.primary {
            let member = status.members.get(&primary);
            ensure(member.is_some_and(|member| !member.is_confirmed), || {
                format!("the primary of database {id} is none of its members, or confirms itself")
            })?;
            ensure(status.former.is_none(), || format!("database {id} has a primary and chooses one"))?;
        }

        is_not_placed_where_evicted(state, Unit::Member(*id))?;
    }

    let engines = state.storage.engines.keys().all(|node| state.nodes.contains_key(node));
    ensure(engines, || "there are engines of a node that is not there".into())
}

fn apps_are_sound(state: &State) -> Verdict {
    let known = state.resources_and_trash_of(Kind::App).map(|app| &app.id);
    ensure(known.eq(state.apps.statuses.keys()), || "applications and their statuses do not match".into())?;
    let codes_have_apps = state.apps.codes.keys().all(|app| state.apps.statuses.contains_key(app));
    ensure(codes_have_apps, || "codes have outlived their application".into())?;

    let missing = state.archives_in_use().into_iter().find(|id| !state.compute.images.contains_key(id));
    ensure(missing.is_none(), || format!("archive {missing:?} is in use and does not exist"))?;

    for (id, status) in &state.apps.statuses {
        let of_instances = status.instances.values().map(|instance| instance.release);
        let mut releases = status.live.into_iter().chain(status.next).chain(of_instances);
        ensure(releases.all(|release| status.releases.contains_key(&release)), || {
            format!("app {id} lacks a release")
        })?;
        let mut ports = status.instances.values().filter_map(|instance| instance.port);
        let has_ports = ports.all(|id| state.resources.contains_key(&ResourceKey { kind: Kind::Port, id }));
        ensure(has_ports, || format!("an instance of app {id} has lost its port"))?;
    }

    Ok(())
}

fn trash_is_sound(state: &State) -> Verdict {
    for entry in state.trash() {
        let key = entry.key();
        let is_attached = entry.made_for.is_some()
            || state
                .spec_of::<Volume>(key.id)
                .is_some_and(|volume| key.kind == Kind::Volume && volume.vm.is_some());
        ensure(!is_attached && !entry.is_protected, || format!("{key} is in the trash and in use"))?;
        let has_images = entry.images().all(|image| state.compute.images.contains_key(&image));
        ensure(has_images, || format!("{key} is in the trash without its image"))?;
    }

    for (id, _) in state.storage.databases.iter().filter(|(_, status)| status.is_dormant) {
        let is_trashed = state.is_trashed(Unit::Member(*id).subject());
        ensure(is_trashed, || format!("database {id} is dormant and not in the trash"))?;
    }

    let unused = state
        .compute
        .images
        .values()
        .find(|image| image.is_deleted && !image.is_archive && !state.is_image_used(image.id));
    ensure(unused.is_none(), || format!("a deleted image is kept for nothing: {unused:?}"))
}

fn holdings_are_complete(state: &State) -> Verdict {
    let rules =
        state.residency.projects.keys().find(|project| !state.tenancy.projects.contains_key(*project));
    ensure(rules.is_none(), || format!("there are data rules of project {rules:?}, which is not there"))?;
    ensure(state.residency.past_holdings.len() <= limits::PAST_HOLDINGS_MAX, || {
        "too many past holdings are kept".into()
    })?;

    if state.level < Level::RESOURCES {
        return ensure(state.residency.holdings.is_empty(), || {
            "holdings are listed below their level".into()
        });
    }

    let stray = state.residency.holdings.keys().find(|(node, _)| !state.nodes.contains_key(node));
    ensure(stray.is_none(), || format!("{stray:?} is on a node that is not there"))?;

    let seats = state.derived.seats.iter().copied().chain(state.evictions.keys().copied());
    let units = seats.map(|(node, unit)| (node, Holding::Unit(unit)));

    let images = state
        .compute
        .images
        .values()
        .flat_map(|image| image.replicas.keys().map(|node| (*node, Holding::Image(image.id))));
    let logs = state.nodes.keys().map(|node| (*node, Holding::Log));
    let missing = units.chain(images).chain(logs).find(|key| !state.residency.holdings.contains_key(key));
    ensure(missing.is_none(), || format!("{missing:?} is not listed as held"))
}

fn evictions_are_sound(state: &State) -> Verdict {
    state.evictions.values().try_for_each(|eviction| {
        // An undo can grant a head by deleting a VM, and end it by deleting the volume. No other head may then share its epoch.
        let has_no_head = |id| state.storage.volumes.get(&id).is_none_or(|volume| volume.head.is_none());
        let is_transient = matches!(eviction.unit, Unit::Head(id) if has_no_head(id));
        let is_past = eviction.epoch.0 < state.index || (eviction.epoch.0 == state.index && is_transient);
        ensure(is_past, || format!("eviction of {} has an epoch of the future", eviction.unit))
    })
}

fn city_can_be_run(state: &State) -> Verdict {
    if state.city.is_none() {
        let empty = state.nodes.is_empty() && state.tenancy.users.is_empty() && state.compute.vms.is_empty();
        return ensure(empty, || "there is something without a city".into());
    }

    ensure(!state.nodes.is_empty(), || "the city has no node".into())?;
    ensure(state.admins().next().is_some(), || "the city has no enabled admin".into())?;

    let contradiction = state.nodes.values().find(|node| node.draining && node.schedulable);
    ensure(contradiction.is_none(), || "a node is drained and schedulable at once".into())?;

    let behind = state.nodes_up().find(|node| !level::knows(node, state.level));
    ensure(behind.is_none(), || "a node that is up is below the level".into())
}

fn ring_and_requests_are_sound(state: &State) -> Verdict {
    ensure(state.events.len() <= limits::EVENTS_MAX, || "the watch ring is over its bound".into())?;
    let first = state.next_event.checked_sub(state.events.len() as u64);
    let first = first.ok_or("the watch ring has events of the future")?;
    let counted = state.events.iter().map(|event| event.sequence).eq(first..state.next_event);
    ensure(counted, || "the watch ring has a gap".into())?;
    ensure(state.requests.is_whole(), || "the request table is not whole, or over its bound".into())
}
