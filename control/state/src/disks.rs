//! Disk capacity of nodes: the free space on each disk, and the choice of a disk for a volume replica.
//!
//! Replicas and database members go to the added disks, or to the system disk if they fit on none of those. Everything else
//! (images, database backups, file-backed VM disks) is on the system disk. A node's capacity is the sum of its disks; a separate
//! check ensures that each item fits on a single disk.
//! From level 4 on, database backups and test restores use the added disks if they would crowd the system disk.
//!
//! The disks of one SAN are one failure domain. A second replica goes to the same SAN only if no other disk of its node has
//! room, because it still survives the loss of a node there.

use std::{cmp::Reverse, collections::BTreeSet};

use scp_model::{
    DiskId, Kind, Level, Name, NodeId, ResourceId, Resources, Unit,
    node::{Node, disk::Disk},
    resource::Resource,
    volume::{Replica, VolumeStatus},
};

use crate::State;

/// Unallocated space on each disk of a node that accepts data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rooms {
    pub system_mib: u64,
    pub added: Vec<(DiskId, u64)>,
}

impl Rooms {
    /// Chooses the disk for a replica: the added disk with the most free space, or the system disk.
    fn choose(&self, size_mib: u64) -> Option<DiskId> {
        let fits = self.added.iter().filter(|(_, free)| *free >= size_mib);
        fits.max_by_key(|(disk, free)| (*free, Reverse(*disk))).map(|(disk, _)| *disk)
    }

    /// Allocates space for a replica. If no disk has enough, returns the most that one disk has.
    pub fn take(&mut self, size_mib: u64) -> Result<(), u64> {
        let chosen = self.choose(size_mib);
        let added = self.added.iter_mut().find(|(disk, _)| Some(*disk) == chosen);
        let free = added.map_or(&mut self.system_mib, |(_, free)| free);
        match free.checked_sub(size_mib) {
            Some(left) => *free = left,
            None => return Err(self.added.iter().map(|(_, free)| *free).fold(self.system_mib, u64::max)),
        }

        Ok(())
    }
}

impl State {
    /// Disks that were added to a node.
    pub fn disks_on(&self, node: NodeId) -> impl Iterator<Item = (DiskId, &Disk)> {
        let disks = self.storage.disks.range(disk_keys(node));
        disks.map(|((_, id), disk)| (*id, disk))
    }

    /// Total space of an added disk that replicas may use.
    pub fn offered_on(&self, disk: &Disk) -> u64 {
        self.overcommit.of(Resources { disk_mib: disk.seen.size_mib, ..Resources::default() }).disk_mib
    }

    /// Space allocated to replicas on an added disk.
    pub fn promised_on(&self, node: NodeId, disk: DiskId) -> u64 {
        self.derived.on_disks.get(&(node, disk)).copied().unwrap_or_default()
    }

    /// The allocatable system disk space, memory and processors of a node.
    pub fn offered_by_system(&self, node: &Node) -> Resources {
        self.overcommit.of(node.profile.capacity.minus(node.profile.reserved))
    }

    /// A node's total allocatable resources.
    pub fn offered(&self, node: &Node) -> Resources {
        let added = self.disks_on(node.id).filter(|(_, disk)| disk.takes_copies());
        let disk_mib = added.map(|(_, disk)| self.offered_on(disk)).sum();
        self.offered_by_system(node).plus(Resources { disk_mib, ..Resources::default() })
    }

    /// A node's unallocated resources: overcommitted capacity less reserve and allocations.
    pub fn free(&self, node: &Node) -> Resources {
        self.free_beside(node, self.derived.allocated.get(&node.id).copied().unwrap_or_default())
    }

    /// Like `free`, for a caller that already knows the node's allocations.
    pub fn free_beside(&self, node: &Node, allocated: Resources) -> Resources {
        let allocated = allocated.plus(self.database_reserve(node.id)).plus(self.overhead_on(node.id));
        let Some(rooms) = self.rooms(node, allocated) else { return self.offered(node).minus(allocated) };
        let added: u64 = rooms.added.iter().map(|(_, free)| free).sum();
        let disk_mib = rooms.system_mib.saturating_add(added);
        Resources { disk_mib, ..self.offered(node).minus(allocated) }
    }

    /// Unallocated space on each of a node's disks; `None` if the node has only its system disk.
    fn rooms(&self, node: &Node, allocated: Resources) -> Option<Rooms> {
        self.disks_on(node.id).next()?;
        let promised = self.derived.on_disks.range(disk_keys(node.id));
        let mut on_system = allocated.disk_mib.saturating_sub(promised.map(|(_, mib)| mib).sum());
        let offered = self.offered_by_system(node).disk_mib;

        let mut added: Vec<(DiskId, u64)> = self
            .disks_on(node.id)
            .filter(|(_, disk)| disk.takes_copies())
            .map(|(id, disk)| (id, self.offered_on(disk).saturating_sub(self.promised_on(node.id, id))))
            .collect();

        // If less than a quarter of the system disk is free, the databases' reserve moves to the added disks.
        let mut reserve =
            if self.level >= Level::FOURTH { self.database_reserve(node.id).disk_mib } else { 0 };
        if reserve > 0 && offered.saturating_sub(on_system) < offered / 4 {
            added.sort_by_key(|(_, mib)| Reverse(*mib));
            for (_, mib) in &mut added {
                let moved = reserve.min(*mib);
                *mib -= moved;
                reserve -= moved;
                on_system = on_system.saturating_sub(moved);
            }
        }

        Some(Rooms { system_mib: offered.saturating_sub(on_system), added })
    }

    /// Free space on each disk of a node that has more than one.
    pub fn rooms_on(&self, node: &Node) -> Option<Rooms> {
        self.rooms(node, self.allocated_on(node.id))
    }

    /// Free space on the system disk, which stores the images.
    pub fn free_on_system(&self, node: &Node) -> u64 {
        match self.rooms_on(node) {
            Some(rooms) => rooms.system_mib,
            None => self.free(node).disk_mib,
        }
    }

    /// Free space on one disk of a node; `None` selects the system disk.
    pub(crate) fn free_on(&self, node: &Node, disk: Option<DiskId>) -> u64 {
        let Some(id) = disk else { return self.free_on_system(node) };
        let offered = self.storage.disks.get(&(node.id, id)).map_or(0, |disk| self.offered_on(disk));
        offered.saturating_sub(self.promised_on(node.id, id))
    }

    /// The disk of a node on which a new replica or member is created; `None` for the system disk.
    pub(crate) fn disk_for(&self, unit: Unit, node: NodeId, size_mib: u64) -> Option<DiskId> {
        let known = self.nodes.get(&node)?;
        let mut rooms = self.rooms_on(known)?;
        if let Unit::Replica(volume) = unit
            && let Some(data_mib) = self.fill_data_mib(volume)
        {
            rooms.added.retain(|(disk, _)| self.space_for_data(volume, known, Some(*disk)) >= data_mib);
            if self.space_for_data(volume, known, None) < data_mib {
                rooms.system_mib = 0;
            }
        }

        let used_sans = self.sans_beside(unit, node);
        let mut on_other_sans = rooms.clone();
        on_other_sans
            .added
            .retain(|(disk, _)| self.san_of(node, Some(*disk)).is_none_or(|san| !used_sans.contains(san)));

        let size = Resources { disk_mib: size_mib, ..Resources::default() };
        let on_system =
            if matches!(unit, Unit::Member(_)) { self.member_needs(size, Some(node)) } else { size };
        let is_system_full = rooms.system_mib < on_system.disk_mib;
        match on_other_sans.choose(size_mib) {
            Some(disk) => Some(disk),
            None if is_system_full => rooms.choose(size_mib),
            None => None,
        }
    }

    /// The nodes that have a replica of a volume or a member of a database, each with its disk.
    pub fn disks_of(&self, unit: Unit) -> Vec<(NodeId, Option<DiskId>)> {
        let disks = match unit {
            Unit::Replica(id) => (self.storage.volumes.get(&id))
                .map(|status| status.replicas.iter().map(|(node, replica)| (*node, replica.disk)).collect()),
            Unit::Member(id) => (self.storage.databases.get(&id))
                .map(|status| status.members.iter().map(|(node, member)| (*node, member.disk)).collect()),
            Unit::Vm(_) | Unit::Head(_) | Unit::Instance(_) => None,
        };
        disks.unwrap_or_default()
    }

    fn san_of(&self, node: NodeId, disk: Option<DiskId>) -> Option<&Name> {
        self.storage.disks.get(&(node, disk?))?.san.as_ref()
    }

    /// The SANs on which nodes other than `node` store the unit.
    fn sans_beside(&self, unit: Unit, node: NodeId) -> BTreeSet<&Name> {
        let others = self.disks_of(unit).into_iter().filter(|(other, _)| *other != node);
        others.filter_map(|(other, disk)| self.san_of(other, disk)).collect()
    }

    /// Whether the unit's replica or database member on `node` is on the same SAN as one on another node. If
    /// `node` has none yet: whether a new one would be.
    pub fn shares_san(&self, unit: Unit, node: NodeId, size_mib: u64) -> bool {
        if self.disks_on(node).all(|(_, disk)| disk.san.is_none()) {
            return false;
        }
        let present = self.disks_of(unit).into_iter().find(|(holder, _)| *holder == node);
        let disk = match present {
            Some((_, disk)) => disk,
            None => self.disk_for(unit, node, size_mib),
        };
        self.san_of(node, disk).is_some_and(|san| self.sans_beside(unit, node).contains(san))
    }

    /// Volumes and databases with several current replicas that are all on one SAN, each with that SAN.
    pub fn on_one_san(&self) -> impl Iterator<Item = (&Resource, &Name)> {
        let has_sans = self.storage.disks.values().any(|disk| disk.san.is_some());
        let all = has_sans.then(|| self.current_copies()).into_iter().flatten();
        all.filter(|(_, nodes)| nodes.len() > 1).filter_map(|(resource, nodes)| {
            let is_volume = resource.key().kind == Kind::Volume;
            let unit = if is_volume { Unit::Replica(resource.id) } else { Unit::Member(resource.id) };
            let current = self.disks_of(unit).into_iter().filter(|(node, _)| nodes.contains(node));
            let mut sans = current.map(|(node, disk)| self.san_of(node, disk));
            let first = sans.next()??;
            sans.all(|san| san == Some(first)).then_some((resource, first))
        })
    }

    /// Databases that have a member on a disk of a node; `None` selects the system disk.
    pub fn members_on(&self, node: NodeId, disk: Option<DiskId>) -> impl Iterator<Item = ResourceId> + '_ {
        self.units_on(node).filter_map(move |unit| {
            let Unit::Member(id) = unit else { return None };
            let member = self.storage.databases.get(&id)?.members.get(&node)?;
            (member.disk == disk).then_some(id)
        })
    }

    /// Whether a replica can be read and written: its node is up, and its disk is present.
    pub fn is_there(&self, node: NodeId, replica: &Replica) -> bool {
        let disk = replica.disk.and_then(|disk| self.storage.disks.get(&(node, disk)));
        self.nodes.get(&node).is_some_and(Node::is_up) && disk.is_none_or(|disk| disk.faulty_since.is_none())
    }

    /// Volumes that have a replica on an added disk.
    pub fn copies_on(&self, node: NodeId, disk: DiskId) -> impl Iterator<Item = (ResourceId, &VolumeStatus)> {
        self.units_on(node).filter_map(move |unit| {
            let Unit::Replica(volume) = unit else { return None };
            let status = self.storage.volumes.get(&volume)?;
            let replica = status.replicas.get(&node)?;
            (replica.disk == Some(disk)).then_some((volume, status))
        })
    }
}

/// The key range of all disks of a node.
fn disk_keys(node: NodeId) -> std::ops::RangeInclusive<(NodeId, DiskId)> {
    (node, DiskId::from_u128(0))..=(node, DiskId::from_u128(u128::MAX))
}
