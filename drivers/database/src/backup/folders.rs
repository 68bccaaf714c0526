//! The directories in which a node stores the backups of one database.
//!
//! ```text
//! STORE/NAME                             on the system disk
//! DISKS/DISK/mount/copies/backups-NAME   on an added disk
//! STORE/NAME.DISK                        empty: that directory exists, even while its disk is missing
//! STORE/DISK.leaving                     empty: that disk takes no new files
//! STORE/.spills                          empty: added disks may be used
//! ```
//! Backups prefer the system disk, which does not fail together with the members' disks. Once they would leave less than a quarter
//! of it free, each new file goes to the disk with the most room for it. All functions block.

use std::{
    fs, io,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
};

use rustix::io::Errno;
use scp_host::{
    file::{found, ignore_missing, make_dir, make_private_dir, names, parsed_names, sync_dir, write_private},
    space::Room,
};
use scp_model::{DiskId, ResourceId};

use super::backup_store::HALF;
use crate::added_disk;

#[derive(Clone)]
pub struct BackupFolders {
    backup_store: PathBuf,
    name: String,
}

impl BackupFolders {
    pub fn new(backup_store: &Path, name: impl std::fmt::Display) -> Self {
        Self { backup_store: backup_store.to_owned(), name: name.to_string() }
    }

    /// Allows backups on added disks. Release 0.3 does not find them there, so this waits until no server can
    /// be rolled back to that release.
    pub fn allow_added_disks(backup_store: &Path) -> io::Result<()> {
        let marker = spill_marker(backup_store);
        if marker.exists() {
            return Ok(());
        }
        make_private_dir(backup_store)?;
        write_private(marker, "")
    }

    pub(super) fn on_system(&self) -> PathBuf {
        self.backup_store.join(&self.name)
    }

    /// The room for these backups on the disk of `path`.
    pub(super) fn room(&self, path: &Path) -> io::Result<Room> {
        Room::of(path, self.backup_store.parent().unwrap_or(&self.backup_store), self.name.parse().ok())
    }

    fn disks(&self) -> PathBuf {
        self.backup_store.with_file_name("disks")
    }

    fn disk_ids(&self) -> Vec<DiskId> {
        parsed_names(&self.disks()).unwrap_or_default()
    }

    fn copies(&self, disk: DiskId) -> PathBuf {
        added_disk::copies(&self.disks().join(disk.to_string()))
    }

    fn name_on_added(&self) -> String {
        format!("backups-{}", self.name)
    }

    fn marker(&self, disk: DiskId) -> PathBuf {
        self.backup_store.join(format!("{}.{disk}", self.name))
    }

    /// Lists the backup directories on added disks. Reads only the system disk, so a hung disk delays only
    /// the databases that have files there.
    pub(super) fn on_added(&self) -> Vec<PathBuf> {
        let used = self.disk_ids().into_iter().filter(|disk| self.marker(*disk).exists());
        used.map(|disk| self.copies(disk).join(self.name_on_added())).collect()
    }

    pub(super) fn all(&self) -> Vec<PathBuf> {
        [self.on_system()].into_iter().chain(self.on_added()).collect()
    }

    /// The files in all directories that can be read.
    pub(super) fn entries(&self) -> impl Iterator<Item = fs::DirEntry> + use<> {
        self.all().into_iter().flat_map(|dir| fs::read_dir(dir).into_iter().flatten().flatten())
    }

    /// The paths of a file. It has several if it was stored again while a disk was missing.
    pub(super) fn find(&self, file: &str) -> Vec<PathBuf> {
        self.all().into_iter().map(|dir| dir.join(file)).filter(|path| path.exists()).collect()
    }

    /// Creates and returns the directory on an added disk for new files of this size, or `None` if they go to
    /// the system disk.
    pub(super) fn choose(&self, bytes: u64) -> io::Result<Option<PathBuf>> {
        self.choose_by(bytes, |path| self.room(path))
    }

    fn choose_by(
        &self,
        bytes: u64,
        space: impl Fn(&Path) -> io::Result<Room>,
    ) -> io::Result<Option<PathBuf>> {
        if !spill_marker(&self.backup_store).exists() {
            return Ok(None);
        }

        let system = space(&self.backup_store)?;
        if system.spare_bytes().saturating_sub(bytes) > system.size_bytes / 4 && self.on_added().is_empty() {
            return Ok(None);
        }

        let staying =
            self.disk_ids().into_iter().filter(|disk| !leaving_marker(&self.backup_store, *disk).exists());
        let present = staying.filter(|disk| self.copies(*disk).is_dir());
        let best =
            present.filter_map(|disk| Some((space(&self.copies(disk)).ok()?.spare_bytes(), disk))).max();
        let Some((_, disk)) = best.filter(|(spare, _)| *spare > system.spare_bytes()) else {
            return Ok(None);
        };
        let dir = self.copies(disk).join(self.name_on_added());

        // Do not create the parents, which exist only while the disk is mounted.
        match fs::DirBuilder::new().mode(0o700).create(&dir) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            created => created.and_then(|()| sync_dir(&self.copies(disk)))?,
        }

        if !self.marker(disk).exists() {
            make_private_dir(&self.backup_store)?;
            write_private(self.marker(disk), "")?;
            sync_dir(&self.backup_store)?;
        }
        Ok(Some(dir))
    }

    /// Moves the files from a disk that is being removed to the other disks, and then stops using its
    /// directory.
    fn evacuate(&self, disk: DiskId, space: impl Fn(&Path) -> io::Result<Room> + Copy) -> io::Result<()> {
        let dir = self.copies(disk).join(self.name_on_added());
        let files = complete_files(&dir)?;
        for name in &files {
            let from = dir.join(name);
            let Some(bytes) = unless_lost(fs::metadata(&from))?.map(|metadata| metadata.len()) else {
                continue;
            };

            let to = self.choose_by(bytes, space)?.unwrap_or_else(|| self.on_system());
            if space(&to)?.spare_bytes() < bytes {
                return Err(io::Error::other(
                    "no other disk of the server has room. Add one: scpctl storage add NODE DEVICE",
                ));
            }

            make_dir(&self.on_system())?;
            let half = to.join(format!("{name}.moved{HALF}"));
            let copied = fs::copy(&from, &half).and_then(|_| fs::File::open(&half)?.sync_all());
            if let Err(error) = copied.and_then(|()| fs::rename(&half, to.join(name))) {
                ignore_missing(fs::remove_file(&half))?;
                // Skip the file only if the original cannot be read any more.
                let read = fs::File::open(&from).and_then(|mut file| io::copy(&mut file, &mut io::sink()));
                match unless_lost(read)? {
                    Some(_) => return Err(error),
                    None => continue,
                }
            }

            sync_dir(&to)?;
            unless_lost(fs::remove_file(&from))?;
        }

        // Delete partial uploads, so that an upload in progress fails instead of being acknowledged on this
        // disk.
        let uploads = unless_lost(names(&dir))?.unwrap_or_default();
        for name in uploads.iter().filter(|name| name.ends_with(HALF)) {
            unless_lost(fs::remove_file(dir.join(name)))?;
        }

        if complete_files(&dir)?.iter().any(|name| !files.contains(name)) {
            return Err(io::Error::other("a backup was stored there meanwhile"));
        }

        ignore_missing(fs::remove_file(self.marker(disk)))
    }

    /// Whether no file is left. False while a disk with one of the directories is missing.
    pub fn is_empty(&self) -> io::Result<bool> {
        for dir in self.on_added().into_iter().filter(|dir| !is_removed(dir)) {
            if !dir.try_exists()? || !names(&dir)?.is_empty() {
                return Ok(false);
            }
        }
        Ok(names(&self.on_system())?.is_empty())
    }

    /// Removes all files: now, or when a missing disk returns.
    pub fn remove(&self) -> io::Result<()> {
        added_disk::remove_named(&self.disks(), &self.name_on_added())?;
        for disk in self.disk_ids() {
            if is_removed(&self.copies(disk).join(self.name_on_added())) {
                ignore_missing(fs::remove_file(self.marker(disk)))?;
            }
        }

        ignore_missing(fs::remove_dir_all(self.on_system()).and_then(|()| sync_dir(&self.backup_store)))
    }
}

/// The names in a directory, without those of partial uploads.
fn complete_files(dir: &Path) -> io::Result<Vec<String>> {
    let all = unless_lost(names(dir))?.unwrap_or_default();
    Ok(all.into_iter().filter(|name| !name.ends_with(HALF)).collect())
}

/// Whether a directory is absent although its disk is mounted.
fn is_removed(dir: &Path) -> bool {
    matches!(dir.try_exists(), Ok(false)) && dir.parent().is_some_and(Path::is_dir)
}

fn spill_marker(backup_store: &Path) -> PathBuf {
    backup_store.join(".spills")
}

fn leaving_marker(backup_store: &Path, disk: DiskId) -> PathBuf {
    backup_store.join(format!("{disk}.leaving"))
}

/// Returns `None` if the file is gone or its disk has failed, so that such errors do not prevent removing the
/// disk.
fn unless_lost<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error)
            if matches!(Errno::from_io_error(&error), Some(Errno::IO | Errno::UCLEAN | Errno::ROFS)) =>
        {
            tracing::warn!(%error, "a failed disk may take database backups with it");
            Ok(None)
        }
        result => found(result),
    }
}

/// Moves all backups off a disk that is about to be released.
pub(crate) fn evacuate(backup_store: &Path, disk: DiskId) -> io::Result<()> {
    make_private_dir(backup_store)?;
    write_private(leaving_marker(backup_store, disk), "")?;

    let markers = names(backup_store)?;
    let suffix = format!(".{disk}");
    let mut databases =
        markers.iter().filter_map(|marker| marker.strip_suffix(&suffix)?.parse::<ResourceId>().ok());
    let moved = databases.try_for_each(|id| {
        let folders = BackupFolders::new(backup_store, id);
        folders.evacuate(disk, |path| folders.room(path))
    });

    // On failure, unmark the disk as leaving, because the administrator may decide to keep it.
    moved.inspect_err(|_| drop(fs::remove_file(leaving_marker(backup_store, disk))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backups_leave_a_disk_before_it_is_released_or_the_release_fails() {
        let (data, disk) = (tempfile::tempdir().unwrap(), DiskId::from_u128(1));
        let folders = BackupFolders::new(&data.path().join("backups"), "shop");
        fs::create_dir_all(folders.copies(disk)).unwrap();

        let system_gib = |gib: u64| {
            move |path: &Path| -> io::Result<Room> {
                let free_gib = if path.ends_with("copies") { 900 } else { gib };
                Ok(Room::new(900 << 30, free_gib << 30))
            }
        };
        BackupFolders::allow_added_disks(&folders.backup_store).unwrap();

        let dir = folders.choose_by(0, system_gib(1)).unwrap().unwrap();
        fs::write(dir.join("log-1"), "rows").unwrap();
        fs::write(leaving_marker(&folders.backup_store, disk), "").unwrap();
        assert!(folders.evacuate(disk, system_gib(1)).is_err());
        assert_eq!(folders.find("log-1"), [dir.join("log-1")]);

        folders.evacuate(disk, system_gib(20)).unwrap();
        assert_eq!(fs::read(folders.on_system().join("log-1")).unwrap(), b"rows");
        assert!(folders.on_added().is_empty());
    }

    #[test]
    fn backups_that_would_crowd_the_system_disk_go_to_an_added_disk_and_are_erased_there() {
        let (data, disk) = (tempfile::tempdir().unwrap(), DiskId::from_u128(1));
        let folders = BackupFolders::new(&data.path().join("backups"), "shop");
        fs::create_dir_all(folders.copies(disk)).unwrap();
        let space = |path: &Path| -> io::Result<Room> {
            let gib: u64 = if path.ends_with("copies") { 900 } else { 20 };
            Ok(Room::new(gib << 30, gib << 30))
        };
        let choose = |gib: u64| folders.choose_by(gib << 30, space).unwrap();
        assert_eq!(choose(15), None, "the server may return to release 0.3");
        BackupFolders::allow_added_disks(&folders.backup_store).unwrap();
        assert_eq!(choose(1), None);
        let dir = choose(15).unwrap();
        assert_eq!(choose(0), Some(dir.clone()), "files of unknown size follow");
        fs::write(dir.join("full-1"), "").unwrap();
        assert_eq!(folders.find("full-1"), [dir.join("full-1")]);

        fs::rename(folders.copies(disk), data.path().join("unplugged")).unwrap();
        folders.remove().unwrap();
        assert!(choose(15).is_none() && !folders.is_empty().unwrap());
        fs::rename(data.path().join("unplugged"), folders.copies(disk)).unwrap();
        folders.remove().unwrap();
        assert!(folders.is_empty().unwrap() && !dir.exists());
    }
}
