//! The files that projects store: images, snapshots, packages, results of builds, uploads and dumps.
//!
//! From level 5 on they count against the disk quota, each once, however many servers have it. The quota refuses only new data. A
//! failover, a rollback, a revert, a backup and the restore of an application's package work at any usage.

use scp_model::{
    ImageId, Level, NodeId, ProjectId, Rejection, ResourceId, Resources, image::Image, tenancy::Quota,
};

use crate::{State, resources::quota_suffices};

impl State {
    pub fn files_of(&self, project: ProjectId) -> impl Iterator<Item = &Image> {
        self.compute.images.values().filter(move |image| image.project == project)
    }

    /// What a file counts against the disk quota. A snapshot in the replicas counts with the blocks that only it holds, or with
    /// its volume's size while it is copied into a file.
    pub fn counted_mib(&self, image: &Image) -> u64 {
        match self.snapshot_of(image).filter(|_| image.is_in_replicas()) {
            Some(snapshot) if snapshot.is_leaving => image.content.virtual_size_bytes.div_ceil(1 << 20),
            Some(snapshot) => snapshot.saved_mib,
            None => image.content.size_bytes.div_ceil(1 << 20),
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
