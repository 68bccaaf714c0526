//! Drain preview: what would happen to a node's workloads.

use scp_model::{Kind, NodeId, ResourceKey, Unit, explain::Staying, image::Image, sandbox::Power, vm::Vm};
use scp_state::State;

use super::Names;
use crate::v1;

pub(crate) fn drain_preview(
    state: &State,
    node: NodeId,
    staying: Vec<Staying>,
    names: Names,
) -> v1::DrainPreview {
    let vms: Vec<&Vm> = state.vms_on(node).filter(|vm| !vm.is_deleting()).collect();
    let stays = |vm: &Vm| staying.iter().any(|it| it.unit == Unit::Vm(vm.id));
    let loses_its_disk = |vm: &&&Vm| state.root_of(vm.id).is_none() && !stays(vm);
    let (mut staying_vms, mut staying_databases, mut staying_apps) = (Vec::new(), Vec::new(), Vec::new());
    for it in &staying {
        let Some((kind, unit)) = reference(state, it.unit, names) else { continue };
        let why = names.words(&it.why).to_owned();
        match it.unit {
            Unit::Vm(_) => staying_vms.push(v1::StayingVm { vm: unit, why }),
            Unit::Member(_) => staying_databases.push(v1::StayingDatabase { database: unit, why }),
            Unit::Instance(_) | Unit::Head(_) => staying_apps.push(format!("{kind} {}: {why}", unit.name)),
            Unit::Replica(_) => {}
        }
    }
    let leaving = vms.iter().filter(|vm| vm.spec.power == Power::Running && !stays(vm));
    let restart = |vm: &&Vm| {
        let why = state.migration_target(vm).err()?;
        // Filter the placement error through `names`, because it may name VMs that the caller may not see.
        let why = state.why_not_live(vm).unwrap_or_else(|| names.words(&why)).to_owned();
        Some(v1::StayingVm { vm: vm_reference(vm, names), why })
    };
    let restarted: Vec<_> = leaving.clone().filter_map(restart).collect();
    v1::DrainPreview {
        live: (leaving.count() - restarted.len()) as u64,
        restarted,
        vms: vms.len() as u64,
        staying: staying_vms,
        staying_databases,
        staying_apps,
        disks_lost: vms.iter().filter(loses_its_disk).map(|vm| vm_reference(vm, names)).collect(),
        only_copies: only_copies(state, node, names),
    }
}

/// The volumes, databases and images whose current data no other node has.
pub(super) fn only_copies(state: &State, node: NodeId, names: Names) -> Vec<String> {
    let volumes =
        state.resources_and_trash_of(Kind::Volume).filter(|volume| state.is_only_copy(volume.id, node));
    let is_alone_here = |image: &&Image| match state.snapshot_of(image).filter(|_| image.is_in_replicas()) {
        Some(snapshot) => snapshot.holders.iter().eq([&node]),
        None => image.holders().eq([node]),
    };
    let images = state.compute.images.values().filter(is_alone_here);
    let images = images.map(|image| format!("image {}", names.of(&image.name, image.id)));
    let databases = state.resources_and_trash_of(Kind::Database).filter(|database| {
        state.storage.databases.get(&database.id).is_some_and(|status| {
            let current = status.primary.or(status.former).into_iter().chain(status.confirmed());
            status.members.keys().eq([&node]) || current.eq([node])
        })
    });
    let data = volumes.chain(databases).map(|it| {
        let trash = if it.is_trashed() { " (in the trash)" } else { "" };
        format!("{} {}{trash}", it.key().kind.word(), names.of(&it.name, it.id))
    });
    data.chain(images).collect()
}

fn vm_reference(vm: &Vm, names: Names) -> v1::Reference {
    v1::Reference { id: vm.id.to_string(), name: names.of(&vm.spec.name, vm.id) }
}

/// The name of a unit's kind, and the object that the unit belongs to.
pub(super) fn reference(state: &State, unit: Unit, names: Names) -> Option<(&'static str, v1::Reference)> {
    let (kind, id) = match unit {
        Unit::Vm(vm) => return Some(("VM", vm_reference(state.compute.vms.get(&vm)?, names))),
        Unit::Instance(key) => (Kind::App, key.app),
        Unit::Member(id) => (Kind::Database, id),
        Unit::Replica(id) | Unit::Head(id) => (Kind::Volume, id),
    };
    let name = names.of(&state.resources.get(&ResourceKey { kind, id })?.name, id);
    Some((kind.word(), v1::Reference { id: id.to_string(), name }))
}
