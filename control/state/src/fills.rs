//! Queries about volumes that are being [filled](scp_model::volume::fill), and the space for their data.
//!
//! A replica reserves its volume's size, as any other. With overcommit that does not prove that its data fits, so the data is
//! also compared with the disk's real size, less the data of the other restored volumes on that disk.

use scp_model::{
    DiskId, ImageId, Name, NodeId, Rejection, ResourceId, Unit, VmId,
    compliance::holding::Holding,
    message,
    node::Node,
    unit::explain::Obstacle,
    volume::{Volume, fill::Fill},
};

use crate::{State, feasibility};

impl State {
    pub fn fill_of(&self, volume: ResourceId) -> Option<Fill> {
        self.storage.volumes.get(&volume)?.fill
    }

    /// The restore in progress on one of the VM's volumes, if any. The VM is not placed until it ends.
    pub fn fill_of_vm(&self, vm: VmId) -> Option<Fill> {
        self.volumes_of(vm).find_map(|(volume, _)| self.fill_of(volume.id))
    }

    /// The image from which a volume's replicas read unwritten blocks.
    pub fn base_image_of(&self, volume: ResourceId) -> Option<ImageId> {
        if let Some(image) = self.spec_of::<Volume>(volume)?.base_image()
            && self.restored_mib(volume).is_none()
        {
            return Some(image);
        }
        self.storage.volumes.get(&volume)?.former_image
    }

    pub(crate) fn restored_mib(&self, volume: ResourceId) -> Option<u64> {
        self.storage.volumes.get(&volume)?.restored_mib
    }

    /// Whether a volume that is being restored must not get replicas yet: either the amount of data is
    /// unknown, or the volume's previous head, whose data was discarded, may still write.
    pub fn fill_defers_replicas(&self, volume: ResourceId) -> bool {
        self.fill_of(volume)
            .is_some_and(|fill| fill.source.is_none() || self.holdout(Unit::Head(volume)).is_some())
    }

    pub(crate) fn is_not_filling(&self, volume: ResourceId) -> Result<(), Rejection> {
        match self.fill_of(volume) {
            Some(fill) => Err(message::volume_is_restoring(fill.operation).invalid("volume")),
            None => Ok(()),
        }
    }

    /// Checks that some server can take a replica with this much data. The volume need not exist yet.
    /// `measured_mib` is the free space of a disk (`None` for the system disk), if the caller knows it.
    pub fn check_space_for_fill(
        &self,
        volume: ResourceId,
        name: &Name,
        size_mib: u64,
        data_bytes: u64,
        measured_mib: impl Fn(NodeId, Option<DiskId>) -> Option<u64>,
    ) -> Result<(), Rejection> {
        let unit = Unit::Replica(volume);
        let data_mib = data_bytes.div_ceil(1 << 20);
        let mut most_free = None::<u64>;
        for node in self.nodes.values().filter(|node| feasibility::refusal(node).is_none()) {
            if feasibility::ban(self, Holding::Unit(unit), node).is_some() {
                continue;
            }

            // A disk with a replica from an earlier restore attempt is a candidate even if it looks full,
            // because that replica's space is reused.
            let placed =
                self.disks_of(unit).into_iter().find(|(holder, _)| *holder == node.id).map(|(_, disk)| disk);
            let own = placed.or(self.evictions.get(&(node.id, unit)).map(|eviction| eviction.disk));
            for disk in self.disks_that_reserve(node, size_mib).into_iter().chain(own) {
                let measured = match measured_mib(node.id, disk) {
                    Some(measured) if own != Some(disk) => measured,
                    Some(_) | None => u64::MAX,
                };
                let free = self.space_for_data(volume, node, disk).min(measured);
                most_free = most_free.max(Some(free));
            }
        }

        match most_free {
            None => Err(message::no_disk_for_size(name, size_mib).limit_reached()),
            Some(free) if free < data_mib => {
                Err(message::no_disk_for_data(name, data_mib, free).limit_reached())
            }
            Some(_) => Ok(()),
        }
    }

    /// The amount of data that a new replica must have space for; `None` if the volume is not being restored.
    pub(crate) fn fill_data_mib(&self, volume: ResourceId) -> Option<u64> {
        self.fill_of(volume).and(self.restored_mib(volume))
    }

    pub(crate) fn obstacle_of_fill(
        &self,
        volume: ResourceId,
        size_mib: u64,
        node: &Node,
    ) -> Option<Obstacle> {
        let needs = self.fill_data_mib(volume)?;
        let disks = self.disks_that_reserve(node, size_mib).into_iter();
        let free = disks.map(|disk| self.space_for_data(volume, node, disk)).max()?;
        (needs > free).then_some(Obstacle::OneDisk { needs, free })
    }

    fn disks_that_reserve(&self, node: &Node, size_mib: u64) -> Vec<Option<DiskId>> {
        let added = self.disks_on(node.id).filter(|(_, disk)| disk.takes_copies()).map(|(id, _)| Some(id));
        added.chain([None]).filter(|disk| self.free_on(node, *disk) >= size_mib).collect()
    }

    /// The space available for the volume's data, in MiB. It is an upper bound: the state does not know how
    /// much guests have written.
    pub(crate) fn space_for_data(&self, volume: ResourceId, node: &Node, disk: Option<DiskId>) -> u64 {
        let size_mib = match disk {
            Some(id) => self.storage.disks.get(&(node.id, id)).map_or(0, |disk| disk.seen.size_mib),
            None => node.profile.capacity.minus(node.profile.reserved).disk_mib,
        };

        let others = self.units_on(node.id).filter_map(|unit| {
            let Unit::Replica(other) = unit else { return None };
            if other == volume {
                return None;
            }
            let status = self.storage.volumes.get(&other)?;
            let replica = status.replicas.get(&node.id)?;
            if replica.disk == disk { status.restored_mib } else { None }
        });
        size_mib.saturating_sub(others.sum())
    }
}
