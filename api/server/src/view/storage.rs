//! API views of volume disks: their contents, and what they are waiting for.

use scp_api_core::view::{Names, node_reference};
use scp_backend::LiveNode;
use scp_model::{
    DiskId, Kind, NodeId, ResourceId, ResourceKey, Text, Unit,
    node::{
        Node,
        disk::{Device, DeviceUse, Disk},
    },
    volume::{VolumeStatus, iscsi::IscsiExport},
};
use scp_state::State;

use super::server_health::disk_warning;
use crate::{texts, v1};

/// Maximum number of replicas that are listed individually.
const WAITS_MAX: usize = 20;

/// The system disk of a node, then those that were added to it.
pub(crate) fn disks(state: &State, node: &Node, live: Option<&LiveNode>, names: Names) -> Vec<v1::Disk> {
    let added = state.disks_on(node.id).map(|(id, disk)| added(state, node.id, id, disk, live, names));
    std::iter::once(system(state, node, live)).chain(added).collect()
}

fn system(state: &State, node: &Node, live: Option<&LiveNode>) -> v1::Disk {
    let on_added: u64 = state.disks_on(node.id).map(|(disk, _)| state.promised_on(node.id, disk)).sum();
    let allocated = state.allocated_on(node.id).disk_mib;
    let copies = state.units_on(node.id).filter(|unit| match unit {
        Unit::Replica(volume) => {
            let replica = state.storage.volumes.get(volume).and_then(|status| status.replicas.get(&node.id));
            replica.is_some_and(|replica| replica.disk.is_none())
        }
        Unit::Vm(_) | Unit::Head(_) | Unit::Member(_) | Unit::Instance(_) => false,
    });

    v1::Disk {
        id: None,
        node: node_reference(state, node.id),
        name: "system disk".into(),
        phase: v1::DiskPhase::InUse,
        fault: None,
        warning: disk_warning(if node.is_up() { live } else { None }, None).map(String::from),
        size_mib: node.profile.capacity.disk_mib,
        offered_mib: state.offered_by_system(node).disk_mib,
        allocated_mib: allocated.saturating_sub(on_added),
        unused_mib: live.and_then(|live| live.disk_mib_free),
        copies: copies.count() as u64,
        waits_for: Vec::new(),
        database_members: state.members_on(node.id, None).count() as u64,
        san: None,
    }
}

pub(crate) fn added(
    state: &State,
    node: NodeId,
    id: DiskId,
    disk: &Disk,
    live: Option<&LiveNode>,
    names: Names,
) -> v1::Disk {
    let phase = match (disk.faulty_since, disk.is_leaving) {
        (Some(_), _) => v1::DiskPhase::Faulty,
        (None, true) => v1::DiskPhase::Leaving,
        (None, false) => v1::DiskPhase::InUse,
    };

    let volumes =
        state.copies_on(node, id).map(|(volume, status)| waits_for(state, node, volume, status, names));
    let members = state.members_on(node, Some(id)).map(|database| member_waits_for(state, database, names));
    let waits_max = if phase == v1::DiskPhase::InUse { 0 } else { WAITS_MAX };
    let waits = volumes.chain(members).take(waits_max);
    let is_up = state.nodes.get(&node).is_some_and(Node::is_up);

    v1::Disk {
        id: Some(id.to_string()),
        node: node_reference(state, node),
        name: disk.seen.name.clone(),
        phase,
        fault: disk.seen.fault.clone(),
        warning: disk_warning(if is_up { live } else { None }, Some(id)).map(String::from),
        size_mib: disk.seen.size_mib,
        offered_mib: state.offered_on(disk),
        allocated_mib: state.promised_on(node, id),
        unused_mib: live.and_then(|live| live.disks_mib_free.get(&LiveNode::short(id)).copied()),
        copies: state.copies_on(node, id).count() as u64,
        waits_for: waits.map(String::from).collect(),
        database_members: state.members_on(node, Some(id)).count() as u64,
        san: disk.san.as_ref().map(ToString::to_string),
    }
}

fn member_waits_for(state: &State, id: ResourceId, names: Names) -> Text {
    let known = state.resources.get(&ResourceKey { kind: Kind::Database, id });
    let name = known.map_or_else(|| id.to_string(), |database| names.of(&database.name, id));
    let waits = texts::database_member_removed_as_soon(&name);
    match state.nodes.len() {
        2 => waits
            .then(&texts::with_two_servers_reduce_database(&format!("scpctl db resize {id} --members 1"))),
        _ => waits,
    }
}

/// The node that serves an exported volume now.
pub(crate) fn iscsi_server(state: &State, export: &IscsiExport) -> Option<NodeId> {
    let has_head = |node: &NodeId| state.grant(Unit::Head(export.volume), *node).is_some();
    let serves = |node: &Node| node.is_up() && !node.app_support.unserved.contains(&export.volume);
    state.server_of(export.volume).filter(|node| has_head(node) && state.nodes.get(node).is_some_and(serves))
}

/// What has to happen before a replica can be removed.
fn waits_for(state: &State, node: NodeId, id: ResourceId, status: &VolumeStatus, names: Names) -> Text {
    let known = state.resources.get(&ResourceKey { kind: Kind::Volume, id });
    let name = known.map_or_else(|| id.to_string(), |volume| names.of(&volume.name, id));
    let others = || status.replicas.iter().filter(|(other, _)| **other != node);
    if let Some((other, _)) = others().find(|(other, replica)| !state.is_there(**other, replica)) {
        return texts::volume_replica_on_unreachable(&name, &node_reference(state, *other).name);
    }

    let behind = others().find(|(_, replica)| !replica.is_in_sync);
    match behind {
        Some((other, _)) => {
            texts::volume_replica_on_being_resynced(&name, &node_reference(state, *other).name)
        }
        None if others().next().is_some() => texts::volume_replica_about_to_be(&name),
        None => texts::volume_only_replica_until_another(&name),
    }
}

pub fn device(device: Device) -> v1::Device {
    let Device { path, name, model, size_mib, in_use } = device;
    let (disk, in_use, empty_with) = match in_use {
        None => (None, None, None),
        Some(DeviceUse::Volumes(disk)) => (Some(disk.to_string()), Some(texts::holds_volumes().into()), None),
        Some(DeviceUse::Other { what, empty_with }) => (None, Some(what), empty_with),
    };
    v1::Device { path, name, model, size_mib, disk, in_use, empty_with }
}
