//! The growth of applications' temporary disks. They are sparse, so together they could hold more than the server has.
//!
//! A disk is stopped by *ballast*: a file without a name, which takes the disk's free blocks and none of the server's. Programs then
//! get "No space left on device", and keep running.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use rustix::{
    fs::{FallocateFlags, Mode, OFlags, fallocate, fstatvfs, openat},
    io::Errno,
};
use scp_host::file::names;
use scp_model::ResourceId;

use super::{
    build_cache,
    unpacked::{archives_dir, first_id_in},
};
use crate::{Instances, layout::read_json};

/// The unit in which `stat` counts blocks.
const SECTOR_BYTES: u64 = 512;

/// A mounted temporary disk of an application: an instance's files, a build's result or cache, or an unpacked archive.
pub struct AppDisk {
    pub app: ResourceId,
    /// Identifies the disk for as long as it, or its ballast, exists.
    pub device: u64,
    root: File,
}

/// Keeps a disk from growing until it is dropped. It also keeps the disk from ending.
pub struct Ballast(File);

impl AppDisk {
    /// Returns `None` unless a file system is mounted at `at`.
    fn open(app: ResourceId, at: &Path) -> Option<Self> {
        let root = File::open(at).ok()?;
        let device = root.metadata().ok()?.dev();
        let is_mounted = device != fs::metadata(at.parent()?).ok()?.dev();
        is_mounted.then_some(Self { app, device, root })
    }

    /// The space that the disk's files take, apart from its `ballast`.
    pub fn used_bytes(&self, ballast: Option<&Ballast>) -> io::Result<u64> {
        let disk = fstatvfs(&self.root)?;
        let ballast_bytes = match ballast {
            Some(Ballast(file)) => file.metadata()?.blocks() * SECTOR_BYTES,
            None => 0,
        };
        Ok((disk.f_blocks.saturating_sub(disk.f_bfree) * disk.f_frsize).saturating_sub(ballast_bytes))
    }

    pub fn stop_growth(&self) -> io::Result<Ballast> {
        let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
        let file = File::from(openat(&self.root, ".", flags, Mode::RUSR)?);
        let disk = fstatvfs(&self.root)?;
        match fallocate(&file, FallocateFlags::empty(), 0, disk.f_bavail.max(1) * disk.f_frsize) {
            // The file keeps the blocks that it got before the disk was full.
            Ok(()) | Err(Errno::NOSPC) => Ok(Ballast(file)),
            Err(error) => Err(error.into()),
        }
    }
}

impl Instances {
    /// The temporary disks of all applications on this node. This blocks.
    pub fn disks(&self) -> io::Result<Vec<AppDisk>> {
        let mut places: Vec<(ResourceId, PathBuf)> = Vec::new();
        for key in self.keys()? {
            let instance = self.config.instance(key);
            for paths in instance.services()?.iter().chain([&instance]) {
                places.extend([paths.disk(), paths.result_disk()].map(|at| (key.app, at)));
            }
        }

        let ids = self.config.data.join("ids");
        let archives = archives_dir(&self.config);
        let unpacked = names(&archives)?;
        for name in names(&ids)? {
            let Ok(app) = name.parse() else { continue };
            let Some(first_id) = read_json::<u32>(&ids.join(name))? else { continue };
            let own = unpacked.iter().filter(|archive| first_id_in(archive) == Some(first_id));
            places.extend(own.map(|archive| (app, archives.join(archive))));
            places.push((app, build_cache::dir_of(&self.config, app)));
        }
        Ok(places.into_iter().filter_map(|(app, at)| AppDisk::open(app, &at)).collect())
    }
}
