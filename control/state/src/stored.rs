//! The files that projects store: images, snapshots, packages, results of builds, uploads and dumps.
//!
//! From level 5 on they count against the disk quota, each once, however many servers have it. The quota refuses only new data. A
//! failover, a rollback, a revert, a backup and the restore of an application's package work at any usage.

use scp_model::{
    DiskId, ImageId, Level, NodeId, ProjectId, Rejection, ResourceId, Resources, Unit, fair, image::Image,
    message, tenancy::Quota, volume::Volume,
};

use crate::{State, resources::quota_suffices};

impl State {
    pub fn files_of(&self, project: ProjectId) -> impl Iterator<Item = &Image> {
        self.compute.images.values().filter(move |image| image.project == project)
    }

    /// What a file counts against the disk quota. A snapshot in the replicas counts with the blocks that only it holds, or with
    /// its volume's size while it is copied into a file.
    pub fn counted_mib(&self, image: &Image) -> u64 {
        match self.snapshot_of(image) {
            Some(snapshot) if image.is_in_replicas() => {
                if snapshot.is_leaving {
                    image.content.virtual_size_bytes.div_ceil(1 << 20)
                } else {
                    snapshot.saved_mib
                }
            }
            Some(_) | None => image.content.size_bytes.div_ceil(1 << 20),
        }
    }

    /// What all files of a project count against its disk quota.
    pub fn stored_mib(&self, project: ProjectId) -> u64 {
        if self.level < Level::FIFTH {
            return 0;
        }
        self.files_of(project).map(|image| self.counted_mib(image)).fold(0, u64::saturating_add)
    }

    /// The size of a project's files that a node has complete.
    pub fn stored_bytes_on(&self, project: ProjectId, node: NodeId) -> u64 {
        let held = self.files_of(project).filter(|image| image.holders().any(|holder| holder == node));
        held.map(|image| image.content.size_bytes).sum()
    }

    /// Checks that the project's disk quota allows new files of this size.
    pub fn may_store(&self, project: ProjectId, size_bytes: u64) -> Result<(), Rejection> {
        if self.level < Level::FIFTH {
            return Ok(());
        }
        let disk_mib = size_bytes.div_ceil(1 << 20);
        quota_suffices(self, Some(project), Resources { disk_mib, ..Resources::default() })
    }

    /// Checks that a further snapshot of a volume cannot take the space of other projects. Each snapshot can grow by its volume's
    /// size, and nothing reserves that. Where the project's snapshots are much already, it must fit into the unallocated space.
    /// The API calls this before it takes the snapshot.
    pub fn may_add_snapshot(&self, project: ProjectId, volume: ResourceId) -> Result<(), Rejection> {
        if self.level < Level::FIFTH {
            return Ok(());
        }
        let size_mib = self.spec_of::<Volume>(volume).map_or(0, |spec| spec.size_mib);

        for (id, disk) in self.disks_of(Unit::Replica(volume)) {
            let Some(node) = self.nodes.get(&id) else { continue };
            let added = disk.and_then(|disk| self.storage.disks.get(&(id, disk)));
            let disk_mib = added.map_or(node.profile.capacity.disk_mib, |added| added.seen.size_mib);

            let saved = self.snapshots_on(id, disk);
            let all_mib = saved.iter().map(|(_, mib)| *mib).fold(size_mib, u64::saturating_add);
            let own = saved.iter().filter(|(owner, _)| *owner == Some(project));
            let own_mib = own.map(|(_, mib)| *mib).fold(0, u64::saturating_add);
            if own_mib > fair::little(disk_mib) && all_mib > self.free_on(node, disk) {
                let name = self.tenancy.projects.get(&project).map_or("", |project| project.name.as_str());
                return Err(
                    message::snapshots_exceed_share(name, &node.profile.name, own_mib).limit_reached()
                );
            }
        }
        Ok(())
    }

    /// The project and the size in MiB of each snapshot on a disk of a node; `None` selects the system disk.
    fn snapshots_on(&self, node: NodeId, disk: Option<DiskId>) -> Vec<(Option<ProjectId>, u64)> {
        let mut saved = Vec::new();
        for unit in self.units_on(node) {
            let Unit::Replica(volume) = unit else { continue };
            let Some(status) = self.storage.volumes.get(&volume) else { continue };
            if status.replicas.get(&node).is_some_and(|replica| replica.disk == disk) {
                let project = self.project_of(unit.subject());
                saved.extend(status.snapshots.iter().map(|snapshot| (project, snapshot.saved_mib)));
            }
        }
        saved
    }

    /// The releases that use an archive, each as its application and its number.
    pub fn releases_using(&self, archive: ImageId) -> impl Iterator<Item = (ResourceId, u64)> {
        self.apps.statuses.iter().flat_map(move |(app, status)| {
            let releases = status.releases.iter();
            let using = releases.filter(move |(_, release)| {
                release.template.package == archive || release.code == Some(archive)
            });
            using.map(|(number, _)| (*app, *number))
        })
    }

    /// Raises each disk quota by the files that start to count, so that every project keeps what it had left.
    pub(crate) fn raise_quotas_by_files(&mut self) {
        for (id, mut project) in self.tenancy.projects.clone() {
            let before = project.quota.disk_mib;
            project.quota.disk_mib =
                before.saturating_add(self.stored_mib(id)).min(Quota::UNLIMITED).max(before);
            self.tenancy.projects.insert(id, project);
        }
    }
}
