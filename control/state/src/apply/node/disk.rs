//! Adds and removes nodes' disks for volumes. See [`scp_model::node::disk`] for the life cycle.
//!
//! # Guarantees
//! - An added disk stays in the state until it is empty and its node has released it.
//! - While a disk is missing or failing, its replicas count as unavailable; they are used again when it returns. The scheduler
//!   recreates them if the fault persists.

use std::collections::BTreeMap;

use scp_model::{
    DiskId, EventKind, Kind, NodeId, Rejection, ResourceId, ResourceKey, Subject,
    command::{AddDisk, RemoveDisk},
    node::disk::{Disk, DiskChange, DiskSeen},
    resource::{Resource, trash::PurgeReason},
};

use crate::{
    State,
    apply::{
        Change, Effect, Verdict,
        check::{at_most, clipped},
    },
    feasibility::{self, Room},
    limits::{DISK_NAME_BYTES_MAX, DISKS_OF_NODE_MAX, MESSAGE_BYTES_MAX},
};

/// The fault recorded for a disk that the state lists, but for which its server has no directory.
const UNKNOWN_THERE: &str = "its server does not know it any more";

impl Effect for AddDisk {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        change.state.known_node(self.node)?;
        let key = (self.node, self.disk);
        let known = change.state.storage.disks.get(&key).cloned();
        let san = self.san.clone().or_else(|| known.as_ref()?.san.clone());
        if let Some(known) = known.filter(|disk| !disk.is_leaving) {
            if known.san != san {
                change.state.storage.disks.insert(key, Disk { san, ..known });
                change.event(Subject::Node(self.node), None, EventKind::NodeChanged);
            }
            return Ok(());
        }

        at_most("disks of one node", change.state.disks_on(self.node).count() + 1, DISKS_OF_NODE_MAX)?;
        let seen = clip(&self.seen);
        let faulty_since = seen.fault.as_ref().map(|_| change.now());
        let disk = seen.name.clone();
        change.state.storage.disks.insert(key, Disk { seen, is_leaving: false, faulty_since, san });
        change.event(Subject::Node(self.node), None, EventKind::DiskChanged { disk, to: DiskChange::Added });
        Ok(())
    }
}

impl Effect for RemoveDisk {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        change.state.known_node(self.node)?;
        let key = (self.node, self.disk);
        let Some(disk) = change.state.storage.disks.get(&key).filter(|disk| !disk.is_leaving) else {
            return Ok(());
        };

        let name = disk.seen.name.clone();
        let lost = volumes_lost_with(change.state, self.node, self.disk);
        let is_needed =
            |volume: &Resource| !volume.is_trashed() || change.state.is_needed_by_snapshot(volume.key());
        if let Some(volume) = lost.iter().find(|volume| is_needed(volume)) {
            let is_faulty = disk.faulty_since.is_some();
            return Err(Rejection::DiskNeeded { disk: name, volume: volume.name.clone(), is_faulty });
        }

        let databases = databases_lost_with(change.state, self.node, self.disk);
        if let Some(database) = databases.iter().find(|database| !database.is_trashed()) {
            let by = format!("database {}, whose only current member is on disk {name}", database.name);
            return Err(Rejection::InUse { subject: Subject::Node(self.node), by });
        }

        let lost: Vec<ResourceKey> = lost.into_iter().chain(databases).map(Resource::key).collect();
        for resource in lost {
            change.purge(resource, PurgeReason::StorageRemoved);
        }

        change.state.storage.disks.get_mut(&key).expect("the disk was found above").is_leaving = true;
        change.event(
            Subject::Node(self.node),
            None,
            EventKind::DiskChanged { disk: name, to: DiskChange::Leaving },
        );

        Ok(())
    }
}

/// The volumes that the city would lose with a disk.
fn volumes_lost_with(state: &State, node: NodeId, disk: DiskId) -> Vec<&Resource> {
    let is_faulty = state.storage.disks.get(&(node, disk)).is_some_and(|disk| disk.faulty_since.is_some());
    let only = state.copies_on(node, disk).filter(|(volume, _)| state.is_only_copy(*volume, node));
    let lost = only.filter(|(volume, _)| is_faulty || !can_be_copied(state, *volume));
    lost.filter_map(|(id, _)| {
        state.resources.get(&ResourceKey { kind: Kind::Volume, id }).map(|resource| &**resource)
    })
    .collect()
}

/// The databases that the city would lose with a disk.
fn databases_lost_with(state: &State, node: NodeId, disk: DiskId) -> Vec<&Resource> {
    let is_faulty = state.storage.disks.get(&(node, disk)).is_some_and(|disk| disk.faulty_since.is_some());
    let can_move = |id: ResourceId| {
        let Ok((database, status)) = crate::apply::database::known(state, id) else { return false };
        let mut others = state.nodes.values().filter(|other| !status.members.contains_key(&other.id));
        status.members.len() > 1
            || others.any(|other| {
                feasibility::obstacle_of_member(state, id, database, status, other, Room::of(state, other))
                    .is_none()
            })
    };

    let only = state.members_on(node, Some(disk)).filter(|id| state.is_only_member(*id, node));
    let lost = only.filter(|id| is_faulty || !can_move(*id));
    lost.filter_map(|id| {
        state.resources.get(&ResourceKey { kind: Kind::Database, id }).map(|resource| &**resource)
    })
    .collect()
}

/// Whether the volume has another replica that can be resynced, or some node can take a new replica.
fn can_be_copied(state: &State, id: ResourceId) -> bool {
    let Some((volume, status)) = state.volume_with_status(id) else { return false };

    status.replicas.len() > 1
        || state.nodes.values().filter(|node| !status.replicas.contains_key(&node.id)).any(|node| {
            let room = Room { offered: state.offered(node), free: state.free(node) };
            feasibility::obstacle_of_replica(state, id, volume, node, room).is_none()
        })
}

fn clip(seen: &DiskSeen) -> DiskSeen {
    DiskSeen {
        name: clipped(&seen.name, DISK_NAME_BYTES_MAX),
        size_mib: seen.size_mib,
        fault: seen.fault.as_deref().map(|fault| clipped(fault, MESSAGE_BYTES_MAX)),
    }
}

/// Records a node's report about all its added disks.
pub(in crate::apply) fn disks_seen(
    change: &mut Change<'_>,
    node: NodeId,
    reported: &BTreeMap<DiskId, DiskSeen>,
) {
    let known: Vec<(DiskId, Disk)> =
        change.state.disks_on(node).map(|(id, disk)| (id, disk.clone())).collect();
    let mut is_news = false;
    for (id, disk) in known {
        let is_empty = change.state.promised_on(node, id) == 0;
        let seen = match reported.get(&id) {
            Some(seen) => clip(seen),
            None if disk.is_leaving && is_empty => {
                change.state.storage.disks.remove(&(node, id));
                change.event(
                    Subject::Node(node),
                    None,
                    EventKind::DiskChanged { disk: disk.seen.name, to: DiskChange::Removed },
                );
                continue;
            }
            None => DiskSeen { fault: Some(UNKNOWN_THERE.into()), ..disk.seen.clone() },
        };

        let name = seen.name.clone();
        let faulty_since = seen.fault.as_ref().map(|_| disk.faulty_since.unwrap_or(change.now()));

        let to = match (&seen.fault, disk.faulty_since) {
            (Some(why), None) => Some(DiskChange::Failed { why: why.clone() }),
            (None, Some(_)) => Some(DiskChange::Back),
            (Some(_), Some(_)) | (None, None) => None,
        };
        if let Some(to) = to {
            is_news = true;
            change.event(Subject::Node(node), None, EventKind::DiskChanged { disk: name, to });
        }
        change.state.storage.disks.insert((node, id), Disk { seen, faulty_since, ..disk });
    }

    if is_news {
        change.settle_volumes_on(node);
    }
}
