//! Warnings about disks that are filling up and volumes without a usable replica.

use std::collections::BTreeSet;

use scp_backend::{LiveNode, full_disks::percent_full};
use scp_model::{
    DiskId, Kind, NodeId, message,
    node::disk::Disk,
    resource::Resource,
    volume::{Defect, snapshot::RevertFault},
};
use scp_state::State;

use super::{
    node_reference,
    status::Seen,
    warnings::{Noun, WARNINGS_EACH, Warnings, named, plural},
};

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
        let message =
            format!("{} still served by the binary from before the upgrade", plural(count, Noun::Volume));
        let remedy =
            "Wait: each switches when all its replicas are in sync. See which are not: scpctl volume list";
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
            true => format!(
                "Free space outside /var/lib/scp, add a disk (scpctl storage add {name}), or move VMs: scpctl node drain {name}"
            ),
            false => format!("Free space outside /var/lib/scp, or add a disk: scpctl storage add {name}"),
        };

        if seen.nodes_shown()
            && matches!(seen.names, super::Names::Told)
            && let Some(users) = super::files::largest_users(state, node.id)
        {
            remedy = format!("{users} {remedy}");
        }

        let message = format!("the disk of {name} is {percent} % full; guests whose disks are there pause");
        if percent >= FULL_PERCENT {
            let added = out.add("disk_full", message, remedy).about(name);
            added.failure(format!("the disk of {name} is full"));
        } else {
            out.add("disk_fills_up", format!("{message} when it is full"), remedy).about(name);
        }
    }
}

pub(super) fn warn(state: &State, seen: &Seen, out: &mut Warnings) {
    system_disks(state, seen, out);
    state.storage.disks.iter().for_each(|((node, id), disk)| added_disk(state, *node, *id, disk, seen, out));
    old_heads(state, seen, out);
    sans_and_exports(state, seen, out);

    let mut lost = Vec::new();
    let mut gone = Vec::new();
    let mut needed = BTreeSet::new();
    data_loss(state, seen, out);
    restoring(state, seen, out);
    snapshots(state, seen, out);
    blocked_reverts(state, seen, out);
    damaged_blocks(state, seen, out);

    for volume in state.resources_of(Kind::Volume).filter(|volume| state.data_loss(volume.id).is_none()) {
        match copies(state, volume) {
            Copies::Gone => gone.push(seen.names.of(&volume.name, volume.id)),
            Copies::Some => {}
            Copies::None => {
                lost.push(seen.names.of(&volume.name, volume.id));
                needed.extend(
                    state.storage.volumes.get(&volume.id).into_iter().flat_map(|volume| volume.in_sync()),
                );
            }
        }
    }

    if !lost.is_empty() {
        let count = plural(lost.len() as u64, Noun::Volume);
        let message = format!("{count} whose in-sync replicas are all down: {}", named(&lost));
        let servers: Vec<String> = needed.into_iter().map(|node| node_reference(state, node).name).collect();
        let remedy = format!("Bring back the servers or disks that have them: {}", named(&servers));
        out.add("volume_unavailable", message, remedy).critical();
    }

    if !gone.is_empty() {
        let count = plural(gone.len() as u64, Noun::Volume);
        let message = format!("{count} lost with the servers that had it: {}", named(&gone));
        let remedy = "Restore them from backups (scpctl backup list, scpctl backup vault list). Delete and recreate only those without one: scpctl volume list";
        out.add("volume_lost", message, super::backup_targets::remedy_for_loss(state).unwrap_or(remedy))
            .critical();
    }

    if !state.compute.file_disks.is_empty() {
        let count = plural(state.compute.file_disks.len() as u64, Noun::Vm);
        let vms = state.compute.file_disks.iter().filter_map(|vm| state.compute.vms.get(vm));
        let names: Vec<String> = vms.map(|vm| seen.names.of(&vm.spec.name, vm.id)).collect();
        let message =
            format!("{count} of an earlier release with a disk on one server alone: {}", named(&names));

        let first = names.first().map_or("", String::as_str);
        let remedy = format!(
            "Its disk becomes a volume when it starts again: scpctl vm stop {first} --wait && scpctl vm start {first}"
        );
        out.add("disk_on_one_server", message, remedy);
    }
}

fn sans_and_exports(state: &State, seen: &Seen, out: &mut Warnings) {
    for (resource, san) in state.on_one_san().take(WARNINGS_EACH) {
        let kind = resource.key().kind.word();
        let name = seen.names.of(&resource.name, resource.id);
        let message = format!(
            "{kind} {name} has all its current replicas on SAN {san}, and would not survive its loss"
        );
        let remedy = "Make room on a disk outside that SAN, then add a replica and remove one. See the disks: scpctl storage list";
        out.add("replicas_on_one_san", message, remedy).about(resource.id);
    }

    let exports = state.each::<scp_model::volume::iscsi::IscsiExport>().filter(|(resource, export)| {
        super::iscsi_server(state, export).is_none()
            && state.fill_of(export.volume).is_none()
            && state.time.since_ms(resource.created_at) >= SERVED_WITHIN_MS
    });

    for (resource, export) in exports.take(WARNINGS_EACH) {
        let name = seen.names.of(&resource.name, resource.id);
        let message = format!("iSCSI export {name} has no server at the moment, and its initiators wait");
        let remedy = format!(
            "A server needs the package tgt and a current replica to read: scpctl volume explain {}",
            export.volume
        );
        out.add("iscsi_export_unavailable", message, remedy).about(resource.id).critical();
    }
}

/// Warns of volumes that are being restored. A restore into a new volume gets no warning, because no service
/// is missing.
fn restoring(state: &State, seen: &Seen, out: &mut Warnings) {
    let volumes = state
        .resources_of(Kind::Volume)
        .filter(|resource| state.fill_of(resource.id).is_some_and(|fill| !fill.is_new));
    let names: Vec<String> = volumes.map(|volume| seen.names.of(&volume.name, volume.id)).collect();
    if !names.is_empty() {
        let remedy = "Wait. See the progress: scpctl operation list";
        out.add_coded("volume_restoring", &message::volumes_restoring(named(&names)), remedy);
    }
}

fn snapshots(state: &State, seen: &Seen, out: &mut Warnings) {
    let mut lost = Vec::new();
    let mut alone = Vec::new();
    for image in state.compute.images.values().filter(|image| image.is_in_replicas() && !image.is_deleted) {
        let status = image.source.and_then(|source| state.storage.volumes.get(&source.volume));
        match state.snapshot_of(image).map_or(0, |snapshot| snapshot.holders.len()) {
            0 => lost.push(seen.names.of(&image.name, image.id)),
            1 if status.is_some_and(|status| status.replicas.len() > 1) => {
                alone.push(seen.names.of(&image.name, image.id))
            }
            _ => {}
        }
    }

    if !lost.is_empty() {
        let remedy = "Check the free space, take new snapshots, and delete these: scpctl image list";
        out.add_coded("snapshot_lost", &message::snapshots_lost(named(&lost)), remedy);
    }
    if !alone.is_empty() {
        let remedy = "Wait: they are being copied. If it stays, check the free space: scpctl storage list";
        out.add_coded("snapshot_under_replicated", &message::snapshots_on_one_server(named(&alone)), remedy);
    }
}

fn blocked_reverts(state: &State, seen: &Seen, out: &mut Warnings) {
    let blocked = state.resources_of(Kind::Volume).filter_map(|volume| {
        let status = state.storage.volumes.get(&volume.id)?;
        let lacks_source =
            state.revert_sources(status.reverting.filter(|revert| revert.is_checked)?).is_empty();
        Some((volume, lacks_source.then_some(RevertFault::Unreachable).or(status.revert_fault)?))
    });

    for (volume, fault) in blocked.take(WARNINGS_EACH) {
        let name = seen.names.of(&volume.name, volume.id);
        let id = volume.id;
        let (text, cure) = match fault {
            RevertFault::NoSpace => {
                (message::revert_lacks_space(name), "there is space; deleting other snapshots frees some")
            }
            RevertFault::Unreachable => (message::revert_lacks_source(name), "the servers are back"),
        };

        let remedy = format!(
            "It continues when {cure}. Otherwise restore a backup under a new name, or take another snapshot or image: scpctl volume revert {id} IMAGE"
        );
        out.add_coded("revert_blocked", &text, &remedy).critical();
    }
}

/// Warns of volumes that wait because their reachable replicas have lost data.
fn data_loss(state: &State, seen: &Seen, out: &mut Warnings) {
    let volumes = state.resources_of(Kind::Volume);
    let damaged = volumes.filter_map(|volume| Some((volume, state.data_loss(volume.id)?)));
    for (volume, why) in damaged.take(WARNINGS_EACH) {
        let name = seen.names.of(&volume.name, volume.id);
        let id = volume.id;
        let message = format!("volume {name} has no usable replica: {why}");
        let mut remedy = "Bring back the server or the file with the newest data.".to_owned();

        let mut replicas = state.storage.volumes.get(&id).into_iter().flat_map(|status| &status.replicas);
        let acceptable = replicas.find(|(node, replica)| {
            replica.is_in_sync
                && !matches!(replica.defect, Some(Defect::Missing | Defect::Corrupt))
                && state.is_there(**node, replica)
        });

        if let Some((node, _)) = acceptable {
            let node = node_reference(state, *node).name;
            remedy += &format!(
                " To continue with the damaged replica and lose the writes that it lacks, stop its VM, then: \
                 scpctl volume accept {id} {node}"
            );
        }

        out.add("volume_replica_damaged", message, remedy).about(id).critical();
    }
}

/// Warns of replicas with blocks that do not match their checksums.
fn damaged_blocks(state: &State, seen: &Seen, out: &mut Warnings) {
    let damaged = state.resources_of(Kind::Volume).filter_map(|volume| {
        let status = state.storage.volumes.get(&volume.id)?;
        let replicas = status.replicas.iter().filter(|(_, replica)| replica.storage.damaged_blocks > 0);
        let places = replicas.map(|(node, replica)| {
            let blocks = match replica.storage.damaged_blocks {
                1 => "1 damaged block".to_owned(),
                count => format!("{count} damaged blocks"),
            };
            format!("{blocks} on {}", node_reference(state, *node).name)
        });
        let places: Vec<String> = places.collect();
        (!places.is_empty()).then(|| (volume, places.join(" and ")))
    });

    for (volume, places) in damaged.take(WARNINGS_EACH) {
        let name = seen.names.of(&volume.name, volume.id);
        let id = volume.id;
        let remedy = format!(
            "Blocks that are intact on another replica are repaired automatically; a VM that reads any other block is \
             paused. Examine the disk, and see what is left and how to continue: scpctl volume check {id}"
        );
        out.add("volume_blocks_damaged", format!("volume {name} has {places}"), remedy).about(id).critical();
    }
}

/// Adds the warnings about a disk that was added for volumes.
fn added_disk(state: &State, node: NodeId, id: DiskId, disk: &Disk, seen: &Seen, out: &mut Warnings) {
    let on = node_reference(state, node).name;
    let name = &disk.seen.name;
    if let Some((why, since)) = disk.seen.fault.as_ref().zip(disk.faulty_since) {
        let copies = plural_copies(state.copies_on(node, id).count());
        let message = format!("disk {name} of {on} cannot be used: {why}; {copies} of volumes on it");
        let remedy = format!(
            "Bring it back, or replace it. After ten minutes its replicas are recreated elsewhere. If it is gone for good, give up the replicas on it: \
             scpctl storage remove {on} {name}"
        );
        out.add("disk_faulty", message, remedy).about(id).since(Some(since)).critical();
        return;
    }

    let free = seen.live.get(&node).and_then(|said| said.disks_mib_free.get(&LiveNode::short(id)));
    let Some(percent) = free.map(|free| percent_full(*free, disk.seen.size_mib)) else { return };
    if percent >= NEARLY_FULL_PERCENT {
        let message = format!("disk {name} of {on} is {percent} % full; guests whose disks are there pause");
        let remedy = format!("Add a disk: scpctl storage add {on}");
        let is_full = percent >= FULL_PERCENT;
        let code = if is_full { "disk_full" } else { "disk_fills_up" };
        let when = if is_full { "" } else { " when it is full" };
        let added = out.add(code, format!("{message}{when}"), remedy).about(id);
        if is_full {
            added.failure(format!("disk {name} of {on} is full"));
        }
    }
}

fn plural_copies(count: usize) -> String {
    if count == 1 { "1 copy".into() } else { format!("{count} copies") }
}

/// Classifies a volume by its up-to-date replicas on servers that are up.
enum Copies {
    Some,
    None,
    /// No server, up or down, has a replica.
    Gone,
}

fn copies(state: &State, resource: &Resource) -> Copies {
    match state.storage.volumes.get(&resource.id).filter(|status| status.fill.is_none()) {
        Some(status) if status.is_lost() => Copies::Gone,
        Some(status) if !status.replicas.is_empty() && state.openable(status).next().is_none() => {
            Copies::None
        }
        Some(_) | None => Copies::Some,
    }
}
