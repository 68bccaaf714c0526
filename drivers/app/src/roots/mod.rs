//! The city's [roots](scp_model::unit::root) on a node: builds them, unpacks them, and finds instances that run replaced packages.

mod build;

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
};

use scp_model::{Digest, Epoch};
use scp_sandbox::Group;

pub use self::build::{RootBuild, can_build_roots};
use crate::{Instances, filesystem};

impl Instances {
    /// The path of a root file system, if it is unpacked on this node.
    pub fn unpacked_root(&self, digest: Digest) -> Option<PathBuf> {
        filesystem::find_root(&self.config, digest)
    }

    /// Unpacks a root file system, unless it is already unpacked. The caller has verified the archive.
    pub async fn unpack_root(&self, digest: Digest, archive: &Path) -> io::Result<PathBuf> {
        self.make_dirs()?;
        Ok(filesystem::unpack_root(&self.config, digest, archive).await?.join("tree"))
    }

    /// Returns the instances that use a program, library or JAR that has since been replaced on the node.
    pub fn outdated(&self) -> io::Result<BTreeSet<Epoch>> {
        let outdated = self.keys()?.into_iter().filter(|key| {
            let paths = self.config.instance(*key);
            let all = paths.services().unwrap_or_default().into_iter().chain([paths]);
            let mut groups =
                all.filter_map(|service| Group::of(service.sandboxes.find(&service.sandbox)?).ok());
            groups.any(|group| group.processes().into_iter().any(scp_host::replaced::is_used_by))
        });
        Ok(outdated.map(|key| key.epoch).collect())
    }
}
