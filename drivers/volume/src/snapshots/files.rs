//! The snapshot files in the directory of a replica's file.

use std::{
    fs, io,
    os::unix::fs::{MetadataExt, OpenOptionsExt},
    path::{Path, PathBuf},
    rc::Rc,
};

use futures::future::LocalBoxFuture;
use scp_host::file::{found, ignore_missing, names};
use scp_replica_file::{
    SnapshotDirectory,
    disk::{Disk, Engine, FileDisk},
};
use scp_vm::disk::sync_dir;
use tokio::task::spawn_blocking;

use super::reserve::Reserving;

const PREFIX: &str = "snapshots-";
/// The unit in which `stat` counts blocks.
const SECTOR_BYTES: u64 = 512;

pub(crate) fn path(place: &Path, number: u64) -> PathBuf {
    place.join(format!("{PREFIX}{number:016x}.raw"))
}

/// The space that the snapshot files take.
pub(super) fn used_bytes(place: &Path) -> io::Result<u64> {
    let mut sectors = 0;
    for name in names(place)?.iter().filter(|name| name.starts_with(PREFIX)) {
        sectors += found(fs::metadata(place.join(name)))?.map_or(0, |file| file.blocks());
    }
    Ok(sectors * SECTOR_BYTES)
}

/// Removes the snapshot files other than `number`. No process may have the replica open.
pub(crate) fn remove_except(place: &Path, number: u64) -> io::Result<()> {
    for entry in found(fs::read_dir(place))?.into_iter().flatten() {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(PREFIX) && entry.path() != path(place, number) {
            ignore_missing(fs::remove_file(entry.path()))?;
        }
    }
    Ok(())
}

/// The directory of a replica's snapshot files. Its calls run on other threads, so that a hung disk does not
/// stop a head.
pub(crate) struct Directory {
    pub(crate) place: PathBuf,
    pub(crate) engine: Engine,
}

impl SnapshotDirectory for Directory {
    fn create(&self, number: u64) -> LocalBoxFuture<'_, io::Result<Rc<dyn Disk>>> {
        let place = self.place.clone();
        let create = move || -> io::Result<()> {
            fs::File::options()
                .write(true)
                .create(true)
                .truncate(true)
                .mode(0o600)
                .open(path(&place, number))?;
            sync_dir(&place)
        };

        Box::pin(async move {
            spawn_blocking(create).await??;
            self.open(number).await
        })
    }

    fn open(&self, number: u64) -> LocalBoxFuture<'_, io::Result<Rc<dyn Disk>>> {
        let path = path(&self.place, number);
        Box::pin(async move {
            let file =
                spawn_blocking(move || fs::File::options().read(true).write(true).open(path)).await??;
            crate::daemon::lock(&file).await?;
            let disk = FileDisk::new(file, &self.engine)?;
            Ok(Rc::new(Reserving::new(disk, self.place.clone())) as Rc<dyn Disk>)
        })
    }

    fn remove(&self, number: u64, failure: Option<String>) -> LocalBoxFuture<'_, ()> {
        let path = path(&self.place, number);
        let is_urgent = failure.is_some();
        if let Some(failure) = failure {
            tracing::warn!(%failure, "the replica has discarded its snapshots");
        }

        // If this fails, the file is removed when the replica's next process starts.
        let removed = spawn_blocking(move || {
            let _ = fs::File::options().write(true).truncate(true).open(&path);
            let _ = fs::remove_file(&path);
        });
        Box::pin(async move {
            // Writes are blocked while we wait, so wait for the removal only if they may need the freed space.
            if is_urgent {
                let _ = removed.await;
            }
        })
    }
}
