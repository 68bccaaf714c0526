//! Warnings about disks that are filling up and volumes without a usable replica.

use std::collections::BTreeSet;

use scp_api_core::view::{Names, node_reference};
use scp_backend::{LiveNode, full_disks::percent_full};
use scp_model::{
    DiskId, Kind, NodeId, Text, message,
    node::disk::Disk,
    resource::Resource,
    texts as terms,
    volume::{Defect, snapshot::RevertFault},
};
use scp_state::State;

use super::{
    status::Seen,
    warnings::{Noun, WARNINGS_EACH, Warnings, named, plural},
};
use crate::texts;

/// Usage from which a disk is reported as nearly full. Guests' disks are thinly provisioned and keep growing,
/// so the warning must leave time to react.
const NEARLY_FULL_PERCENT: u64 = 80;
/// Usage at which a disk counts as full: the remainder can be gone at any moment.
const FULL_PERCENT: u64 = 97;
/// Time within which a new iSCSI export is expected to be served.
const SERVED_WITHIN_MS: u64 = 60_000;

fn old_heads(state: &State, seen: &Seen, out: &mut Warnings) {
    let count: u64 =
        state.nodes_up().filter_map(|node| seen.live.get(&node.id)).map(|live| live.old_heads).sum();
    if count > 0 {
        let message = texts::still_served_by_binary_from(&plural(count, Noun::Volume));
        let remedy = texts::wait_each_switches_when_all().colon(&"scpctl volume list");
        out.add("old_volume_heads", message, remedy);
    }
}

fn system_disks(state: &State, seen: &Seen, out: &mut Warnings) {
    let nodes = state.nodes_up().filter_map(|node| {
        let percent = percent_full(seen.live.get(&node.id)?.disk_mib_free?, node.profile.capacity.disk_mib);
        (percent >= NEARLY_FULL_PERCENT).then_some((node, percent))
    });

    let nodes: Vec<_> = nodes.collect();
    let can_move = nodes.len() < state.nodes_up().count();
    for (node, percent) in nodes.into_iter().take(WARNINGS_EACH) {
        let name = &node.profile.name;
        let mut remedy = match can_move {
            true => texts::free_space_outside_var_lib(&name).colon(&format!("scpctl node drain {name}")),
            false => texts::free_space_outside_var_lib_scp().colon(&format!("scpctl storage add {name}")),
        };

        if seen.nodes_shown()
            && matches!(seen.names, Names::Told)
            && let Some(users) = super::files::largest_users(state, node.id)
        {
            remedy = users.then(&remedy);
        }

        let message = texts::disk_full_guests_whose_disks(&name, &percent);
        if percent >= FULL_PERCENT {
            let added = out.add("disk_full", message, remedy).about(name);
            added.failure(format!("the disk of {name} is full"));
        } else {
            out.add("disk_fills_up", texts::when_full(&message), remedy).about(name);
        }
    }
}

pub(super) fn warn(state: &State, seen: &Seen, out: &mut Warnings) {
    system_disks(state, seen, out);
    for ((node, id), disk) in &state.storage.disks {
        added_disk(state, *node, *id, disk, seen, out);
    }
    old_heads(state, seen, out);
    sans_and_exports(state, seen, out);
    data_loss(state, seen, out);
    restoring(state, seen, out);
    snapshots(state, seen, out);
    blocked_reverts(state, seen, out);
    damaged_blocks(state, seen, out);
    unavailable_volumes(state, seen, out);
    file_disks(state, seen, out);
}

/// Warns of volumes whose current replicas are all unreachable, or lost.
fn unavailable_volumes(state: &State, seen: &Seen, out: &mut Warnings) {
    let mut unreachable = Vec::new();
    let mut gone = Vec::new();
    let mut needed = BTreeSet::new();
    for volume in state.resources_of(Kind::Volume).filter(|volume| state.data_loss(volume.id).is_none()) {
        match copies(state, volume) {
            Copies::Gone => gone.push(seen.naming().of(&volume.name, volume.id)),
            Copies::Usable => {}
            Copies::Unreachable => {
                unreachable.push(seen.naming().of(&volume.name, volume.id));
                needed.extend(
                    state.storage.volumes.get(&volume.id).into_iter().flat_map(|volume| volume.in_sync()),
                );
            }
        }
    }

    if !unreachable.is_empty() {
        let count = plural(unreachable.len() as u64, Noun::Volume);
        let message = texts::whose_in_sync_replicas_all(&count, &named(&unreachable));
        let servers: Vec<String> = needed.into_iter().map(|node| node_reference(state, node).name).collect();
        let remedy = texts::bring_back_servers_or_disks(&named(&servers));
        out.add("volume_unavailable", message, remedy).critical();
    }

    if !gone.is_empty() {
        let count = plural(gone.len() as u64, Noun::Volume);
        let message = texts::lost_with_servers_had(&count, &named(&gone));
        let remedy = texts::restore_them_from_backups_scpctl().colon(&"scpctl volume list");
        out.add("volume_lost", message, super::backup_targets::remedy_for_loss(state).unwrap_or(remedy))
            .critical();
    }
}

/// Warns of VMs of an earlier release whose disk is still a file on one server.
fn file_disks(state: &State, seen: &Seen, out: &mut Warnings) {
    if !state.compute.file_disks.is_empty() {
        let count = plural(state.compute.file_disks.len() as u64, Noun::Vm);
        let vms: Vec<_> =
            state.compute.file_disks.iter().filter_map(|vm| state.compute.vms.get(vm)).collect();
        let names: Vec<String> = vms.iter().map(|vm| seen.naming().of(&vm.spec.name, vm.id)).collect();
        let message = texts::earlier_release_with_disk_on(&count, &named(&names));

        let first = vms.first().map(|vm| seen.naming().argument(&vm.spec.name, vm.id)).unwrap_or_default();
        let remedy = texts::disk_becomes_volume_when_starts()
            .colon(&format!("scpctl vm stop {first} --wait && scpctl vm start {first}"));
        out.add("disk_on_one_server", message, remedy);
    }
}

fn sans_and_exports(state: &State, seen: &Seen, out: &mut Warnings) {
    for (resource, san) in state.on_one_san().take(WARNINGS_EACH) {
        let kind = resource.key().kind.word();
        let name = seen.naming().of(&resource.name, resource.id);
        let message = texts::has_all_current_replicas_on(&kind, &name, &san);
        let remedy = texts::make_room_on_disk_outside().colon(&"scpctl storage list");
        out.add("replicas_on_one_san", message, remedy).about(resource.id);
    }

    let exports = state.each::<scp_model::volume::iscsi::IscsiExport>().filter(|(resource, export)| {
        super::iscsi_server(state, export).is_none()
            && state.fill_of(export.volume).is_none()
            && state.time.since_ms(resource.created_at) >= SERVED_WITHIN_MS
    });

    for (resource, export) in exports.take(WARNINGS_EACH) {
        let name = seen.naming().of(&resource.name, resource.id);
        let message = texts::iscsi_export_has_no_server(&name);
        let remedy = texts::server_needs_package_tgt_current()
            .colon(&format!("scpctl volume explain {}", export.volume));
        out.add("iscsi_export_unavailable", message, remedy).about(resource.id).critical();
    }
}

/// Warns of volumes that are being restored. A restore into a new volume gets no warning, because no service
/// is missing.
fn restoring(state: &State, seen: &Seen, out: &mut Warnings) {
    let volumes = state
        .resources_of(Kind::Volume)
        .filter(|resource| state.fill_of(resource.id).is_some_and(|fill| !fill.is_new));
    let names: Vec<String> = volumes.map(|volume| seen.naming().of(&volume.name, volume.id)).collect();
    if !names.is_empty() {
        let remedy = texts::wait_see_progress().colon(&"scpctl operation list");
        out.add_coded("volume_restoring", &message::volumes_restoring(named(&names)), remedy);
    }
}

fn snapshots(state: &State, seen: &Seen, out: &mut Warnings) {
    let mut lost = Vec::new();
    let mut alone = Vec::new();
    for image in state.compute.images.values().filter(|image| image.is_in_replicas() && !image.is_deleted) {
        let status = image.source.and_then(|source| state.storage.volumes.get(&source.volume));
        match state.snapshot_of(image).map_or(0, |snapshot| snapshot.holders.len()) {
            0 => lost.push(seen.naming().of(&image.name, image.id)),
            1 if status.is_some_and(|status| status.replicas.len() > 1) => {
                alone.push(seen.naming().of(&image.name, image.id))
            }
            _ => {}
        }
    }

    if !lost.is_empty() {
        let remedy = texts::check_free_space_take_new().colon(&"scpctl image list");
        out.add_coded("snapshot_lost", &message::snapshots_lost(named(&lost)), remedy);
    }
    if !alone.is_empty() {
        let remedy = texts::wait_they_being_copied_if().colon(&"scpctl storage list");
        out.add_coded("snapshot_under_replicated", &message::snapshots_on_one_server(named(&alone)), remedy);
    }
}

fn blocked_reverts(state: &State, seen: &Seen, out: &mut Warnings) {
    let blocked = state.resources_of(Kind::Volume).filter_map(|volume| {
        let status = state.storage.volumes.get(&volume.id)?;
        let lacks_source =
            state.revert_sources(status.reverting.filter(|revert| revert.is_checked)?).is_empty();
        let fault = if lacks_source { RevertFault::Unreachable } else { status.revert_fault? };
        Some((volume, fault))
    });

    for (volume, fault) in blocked.take(WARNINGS_EACH) {
        let name = seen.naming().of(&volume.name, volume.id);
        let id = volume.id;
        let (text, cure) = match fault {
            RevertFault::NoSpace => {
                (message::revert_lacks_space(name), texts::there_space_deleting_other_snapshots())
            }
            RevertFault::Unreachable => (message::revert_lacks_source(name), texts::servers_back()),
        };

        let remedy = texts::continues_when_otherwise_restore_backup(&cure)
            .colon(&format!("scpctl volume revert {id} IMAGE"));
        out.add_coded("revert_blocked", &text, remedy).critical();
    }
}

/// Warns of volumes that wait because their reachable replicas have lost data.
fn data_loss(state: &State, seen: &Seen, out: &mut Warnings) {
    let volumes = state.resources_of(Kind::Volume);
    let damaged = volumes.filter_map(|volume| Some((volume, state.data_loss(volume.id)?)));
    for (volume, why) in damaged.take(WARNINGS_EACH) {
        let name = seen.naming().of(&volume.name, volume.id);
        let id = volume.id;
        let message = texts::volume_has_no_usable_replica(&name, &why);

        let mut replicas = state.storage.volumes.get(&id).into_iter().flat_map(|status| &status.replicas);
        let acceptable = replicas.find(|(node, replica)| {
            replica.is_in_sync
                && !matches!(replica.defect, Some(Defect::Missing | Defect::Corrupt))
                && state.is_there(**node, replica)
        });

        let bring_back = texts::bring_back_server_or_file();
        let remedy = match acceptable {
            Some((node, _)) => {
                let accept = format!("scpctl volume accept {id} {}", node_reference(state, *node).name);
                bring_back.then(&texts::to_continue_with_damaged_replica().colon(&accept))
            }
            None => bring_back.period(),
        };

        out.add("volume_replica_damaged", message, remedy).about(id).critical();
    }
}

/// Warns of replicas with blocks that do not match their checksums.
fn damaged_blocks(state: &State, seen: &Seen, out: &mut Warnings) {
    let damaged = state.resources_of(Kind::Volume).filter_map(|volume| {
        let status = state.storage.volumes.get(&volume.id)?;
        let replicas = status.replicas.iter().filter(|(_, replica)| replica.storage.damaged_blocks > 0);
        let places = replicas.map(|(node, replica)| {
            let node = node_reference(state, *node).name;
            match replica.storage.damaged_blocks {
                1 => terms::one_damaged_block_on(&node),
                count => terms::damaged_blocks_on(&count, &node),
            }
        });
        let places: Vec<Text> = places.collect();
        if places.is_empty() { None } else { Some((volume, Text::joined(&places, texts::both))) }
    });

    for (volume, places) in damaged.take(WARNINGS_EACH) {
        let name = seen.naming().of(&volume.name, volume.id);
        let id = volume.id;
        let remedy = texts::blocks_intact_on_another_replica().colon(&format!("scpctl volume check {id}"));
        out.add("volume_blocks_damaged", texts::volume_has(&name, &places), remedy).about(id).critical();
    }
}

/// Adds the warnings about a disk that was added for volumes.
fn added_disk(state: &State, node: NodeId, id: DiskId, disk: &Disk, seen: &Seen, out: &mut Warnings) {
    let on = node_reference(state, node).name;
    let name = &disk.seen.name;
    if let Some(why) = &disk.seen.fault
        && let Some(since) = disk.faulty_since
    {
        let copies = plural_copies(state.copies_on(node, id).count());
        let message = texts::disk_cannot_be_used_volumes(&name, &on, &why, &copies);
        let remedy =
            texts::bring_back_or_replace_after().colon(&format!("scpctl storage remove {on} {name}"));
        out.add("disk_faulty", message, remedy).about(id).since(Some(since)).critical();
        return;
    }

    let free = seen.live.get(&node).and_then(|live| live.disks_mib_free.get(&LiveNode::short(id)));
    let Some(percent) = free.map(|free| percent_full(*free, disk.seen.size_mib)) else { return };
    if percent >= NEARLY_FULL_PERCENT {
        let message = texts::disk_full_guests_whose_disks_there(&name, &on, &percent);
        let remedy = texts::add_disk().colon(&format!("scpctl storage add {on}"));
        let is_full = percent >= FULL_PERCENT;
        let code = if is_full { "disk_full" } else { "disk_fills_up" };
        let message = if is_full { message } else { texts::when_full(&message) };
        let added = out.add(code, message, remedy).about(id);
        if is_full {
            added.failure(format!("disk {name} of {on} is full"));
        }
    }
}

fn plural_copies(count: usize) -> Text {
    if count == 1 { terms::one_copy() } else { terms::count_copies(&count) }
}

/// Classifies a volume by its up-to-date replicas on servers that are up.
enum Copies {
    Usable,
    Unreachable,
    /// No server, up or down, has a replica.
    Gone,
}

fn copies(state: &State, resource: &Resource) -> Copies {
    match state.storage.volumes.get(&resource.id).filter(|status| status.fill.is_none()) {
        Some(status) if status.is_lost() => Copies::Gone,
        Some(status) if !status.replicas.is_empty() && state.openable(status).next().is_none() => {
            Copies::Unreachable
        }
        Some(_) | None => Copies::Usable,
    }
}
