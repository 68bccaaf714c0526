//! Files that are encrypted at rest and keep their usual paths: private images, and what is made of them.
//!
//! ```text
//!  TOP/USUAL/PATH ─symlink─▶ RUN/ID/data/files/USUAL%2FPATH      on the [`Disk`] DIR/ID.disk, whose key is in DIR/ID.key
//! ```
//! QEMU, `qemu-img` and the replicas' processes therefore read such a file like any other. A second path is a second hard link on
//! the disk, with its own symlink. To remove a path, remove its symlink; [`EncryptedFiles::collect`] does the rest.
//!
//! A disk cannot grow while it is mounted, so another one is added when none has room. It is as large as all others together.
//!
//! # Guarantees
//! - A symlink appears only after its file is durable.
//! - A disk stays mounted when `scpd` ends. After a reboot, its files are [locked](is_locked) until the server has the city's key.
//! - A file is [overwritten](scp_host::shredder) after its last path and its last reader have gone.
//!
//! # Failure paths
//! - The server's disk is nearly full: nothing is written, because ext4 stops writing for good if it cannot store its metadata.
//! - That has happened all the same: the disk stays readable, and its files are no longer [settled](is_settled).
//! - A disk or its key is damaged: [`EncryptedFiles::open`] says how to set it aside. Its images are then fetched again.
//!
//! All functions block. See [decision 70](../../../../docs/decisions/0070-uploads-are-on-encrypted-disks.md).

mod disk;

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsStr,
    fs::{self, File},
    io,
    os::unix::{ffi::OsStrExt, fs::symlink},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, Weak},
};

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use scp_host::{
    file::{
        create_private, found, ignore_missing, make_dir, make_private_dir, names, parsed_names, sync_dir,
    },
    fscrypt,
    keys::Keyring,
    lock,
    shredder::Shredder,
};
use uuid::Uuid;

use self::disk::Disk;

/// Bounds of a new disk's size. A file can be larger than the upper one.
const DISK_BYTES: std::ops::RangeInclusive<u64> = 1 << 30..=2 << 40;
/// Space that a new disk has for its journal and tables, beside a sixteenth of its first file.
const OVERHEAD_BYTES: u64 = 256 << 20;
/// Space that stays free for metadata, on the server's disk and on each encrypted one.
const RESERVE_BYTES: u64 = 64 << 20;
/// With less free space than this, a writer first waits for the shredders.
const SWEEP_BELOW_BYTES: u64 = 512 << 20;
/// The characters of a path that are escaped in a file's name. The extension stays, because libvirt's AppArmor profile goes by it.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'.').remove(b'-').remove(b'_');

/// The encrypted files of this process, so that a path is enough to find its disk. `scpd` has one entry.
static KNOWN: Mutex<Vec<Weak<EncryptedFiles>>> = Mutex::new(Vec::new());

/// The encrypted files of a server.
pub struct EncryptedFiles {
    /// The directory to which usual paths are relative, so that it can be moved.
    top: PathBuf,
    dir: PathBuf,
    run: PathBuf,
    keys: Keyring,
    /// The files that are being written, each with the space that it may take. Held while disks or links change.
    unfinished: Mutex<BTreeMap<PathBuf, u64>>,
    /// The disks that have refused a write.
    read_only: Mutex<BTreeSet<Uuid>>,
}

/// An encrypted file that has no usual path yet. Its temporary name is removed when this is dropped.
pub struct NewFile {
    files: Arc<EncryptedFiles>,
    disk: Disk,
    path: PathBuf,
}

impl NewFile {
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Fails unless the server's disk has space for that many more bytes.
    pub fn require_space(&self, bytes: u64) -> io::Result<()> {
        self.files.require_space(bytes)
    }

    /// Gives the complete file its usual path, and replaces what is there.
    pub fn place(self, to: &Path) -> io::Result<()> {
        File::open(&self.path)?.sync_all()?;
        self.files.link(&self.disk, &self.path, to)?;
        fs::remove_file(&self.path)
    }
}

impl Drop for NewFile {
    fn drop(&mut self) {
        // `collect` removes the file if this fails.
        let _ = self.disk.shredder().remove(&self.path);
        lock(&self.files.unfinished).remove(&self.path);
    }
}

/// An encrypted file that has a usual path.
pub struct EncryptedFile {
    files: Arc<EncryptedFiles>,
    disk: Disk,
    target: PathBuf,
}

impl EncryptedFile {
    /// Returns `None` if the path is missing or not encrypted, or if its disk was set aside.
    pub fn at(path: &Path) -> Option<Self> {
        let target = fs::read_link(path).ok()?;
        let files =
            lock(&KNOWN).iter().filter_map(Weak::upgrade).find(|files| target.starts_with(&files.run))?;

        // The target is `RUN/ID/data/files/NAME`.
        let disk_dir = target.strip_prefix(&files.run).ok()?.iter().next()?;
        let id = disk_dir.to_str()?.parse().ok()?;
        let disk = files.disk(id);
        disk.exists().then_some(Self { files, disk, target })
    }

    /// Gives the file a second path, and replaces what is there.
    pub fn link(&self, to: &Path) -> io::Result<()> {
        self.files.link(&self.disk, &self.target, to)
    }

    /// Creates an empty file for at most `bytes` of data that is made from this one.
    pub fn create_derived(&self, bytes: u64) -> io::Result<NewFile> {
        self.files.create(bytes)
    }

    /// Registers the file with its disk's shredder, which counts as one more hard link.
    pub fn track(&self) -> io::Result<()> {
        self.disk.shredder().track(&self.target)
    }
}

/// Whether the path is that of an encrypted file which cannot be read yet. It then only looks missing.
pub fn is_locked(path: &Path) -> bool {
    EncryptedFile::at(path).is_some_and(|file| !file.disk.is_open())
}

/// Whether the path is that of an encrypted file which can stay on its disk.
pub fn is_settled(path: &Path) -> bool {
    EncryptedFile::at(path).is_some_and(|file| !lock(&file.files.read_only).contains(&file.disk.id))
}

impl EncryptedFiles {
    /// `dir` is on the file system of the usual paths. `run` is empty after a reboot. Neither is created before the first file.
    pub fn new(top: &Path, dir: &Path, run: &Path, keys: Keyring) -> io::Result<Arc<Self>> {
        let files = Arc::new(Self {
            top: top.canonicalize()?,
            dir: std::path::absolute(dir)?,
            run: std::path::absolute(run)?,
            keys,
            unfinished: Mutex::default(),
            read_only: Mutex::default(),
        });

        let mut known = lock(&KNOWN);
        known.retain(|files| files.strong_count() > 0);
        known.push(Arc::downgrade(&files));
        Ok(files)
    }

    pub fn keys(&self) -> &Keyring {
        &self.keys
    }

    fn disk(&self, id: Uuid) -> Disk {
        Disk::new(id, &self.dir, &self.run)
    }

    fn disks(&self) -> io::Result<Vec<Disk>> {
        let names = names(&self.dir)?;
        let ids = names.iter().filter_map(|name| name.strip_suffix(".disk")?.parse().ok());
        Ok(ids.map(|id| self.disk(id)).collect())
    }

    fn open_disks(&self) -> io::Result<Vec<Disk>> {
        Ok(self.disks()?.into_iter().filter(Disk::is_open).collect())
    }

    pub fn shredders(&self) -> Vec<Shredder> {
        self.open_disks().unwrap_or_default().iter().map(Disk::shredder).collect()
    }

    /// Mounts and unlocks every disk, and unmounts those whose files were removed. One that fails does not hold up the others.
    pub fn open(&self) -> io::Result<()> {
        let _turn = lock(&self.unfinished);
        let mut outcome = Ok(());
        for disk in parsed_names(&self.run)?.into_iter().map(|id| self.disk(id)) {
            if !disk.exists() {
                outcome = outcome.and(disk.unmount());
            }
        }

        for disk in self.disks()?.iter().filter(|disk| !disk.is_open()) {
            make_dir(&self.run)?;
            outcome = outcome.and(disk.open(&self.keys));
        }
        outcome
    }

    /// Wraps the disks' keys with the city's newest key, so that an earlier recovery code does not open them. `shredder`
    /// gets the former files.
    pub fn wrap_keys_again(&self, shredder: &Shredder) -> io::Result<()> {
        let _turn = lock(&self.unfinished);
        self.disks()?.iter().try_for_each(|disk| disk.wrap_key_again(&self.keys, shredder))
    }

    fn require_space(&self, bytes: u64) -> io::Result<()> {
        if fscrypt::free_bytes(&self.dir)? < bytes.saturating_add(RESERVE_BYTES) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }

    /// Overwrites and frees the removed files at once if the server's disk is nearly full.
    pub fn make_room(&self) {
        if self.require_space(SWEEP_BELOW_BYTES).is_err() {
            // The periodic sweep reports a failure.
            for shredder in self.shredders() {
                let _ = shredder.sweep();
            }
        }
    }

    /// Creates an empty file that only root can open, on a disk that has room for `bytes`.
    pub fn create(self: &Arc<Self>, bytes: u64) -> io::Result<NewFile> {
        make_private_dir(&self.dir)?;
        self.require_space(0)?;

        let mut unfinished = lock(&self.unfinished);
        let has_room = |disk: &Disk| {
            let own = unfinished.iter().filter(|(path, _)| path.starts_with(disk.temporary_dir()));
            let promised: u64 = own.map(|(_, bytes)| bytes).sum();
            !lock(&self.read_only).contains(&disk.id) && disk.has_room(promised + bytes + RESERVE_BYTES)
        };
        let disk = match self.open_disks()?.into_iter().find(has_room) {
            Some(disk) => disk,
            None => self.add_disk(bytes)?,
        };

        let path = disk.temporary_dir().join(Uuid::new_v4().to_string());
        self.note_refusal(&disk, create_private(&path).map(drop))?;
        unfinished.insert(path.clone(), bytes);
        Ok(NewFile { files: self.clone(), disk, path })
    }

    fn add_disk(&self, file_bytes: u64) -> io::Result<Disk> {
        let present_bytes: u64 = self.disks()?.iter().map(Disk::size_bytes).sum();
        let usual_bytes = present_bytes.clamp(*DISK_BYTES.start(), *DISK_BYTES.end());
        let size_bytes = usual_bytes.max(file_bytes + file_bytes / 16 + OVERHEAD_BYTES);

        let disk = self.disk(Uuid::new_v4());
        disk.create(size_bytes.next_multiple_of(1 << 20), &self.keys)?;
        make_dir(&self.run)?;
        disk.open(&self.keys).inspect_err(|_| disk.discard())?;
        Ok(disk)
    }

    fn note_refusal(&self, disk: &Disk, written: io::Result<()>) -> io::Result<()> {
        if written.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::ReadOnlyFilesystem) {
            lock(&self.read_only).insert(disk.id);
        }
        written
    }

    fn link(&self, disk: &Disk, file: &Path, to: &Path) -> io::Result<()> {
        let parent = to.parent().expect("a file has a name in a directory");
        let name = to.file_name().expect("a file has a name in a directory");
        let to = parent.canonicalize()?.join(name);
        let usual_path = to.strip_prefix(&self.top).unwrap_or(&to);
        let name = percent_encode(usual_path.as_os_str().as_bytes(), ESCAPED).to_string();
        let target = disk.files_dir().join(name);

        let _turn = lock(&self.unfinished);
        self.note_refusal(disk, disk.link(file, &target))?;

        let new_link = self.dir.join("link.new");
        ignore_missing(fs::remove_file(&new_link))?;
        symlink(target, &new_link)?;
        fs::rename(new_link, &to)?;
        sync_dir(parent)
    }

    /// Hands the files that have lost their usual path to the shredders, and those that a crash has left unfinished.
    pub fn collect(&self) -> io::Result<()> {
        let mut outcome = Ok(());
        for disk in self.open_disks()? {
            if !lock(&self.read_only).contains(&disk.id) {
                outcome = outcome.and(self.note_refusal(&disk, self.collect_on(&disk)));
            }
        }
        outcome
    }

    fn collect_on(&self, disk: &Disk) -> io::Result<()> {
        for name in names(&disk.temporary_dir())? {
            let path = disk.temporary_dir().join(name);
            let unfinished = lock(&self.unfinished);
            if !unfinished.contains_key(&path) {
                disk.shredder().remove(&path)?;
            }
        }

        for name in names(&disk.files_dir())? {
            let decoded: Vec<u8> = percent_decode_str(&name).collect();
            let usual_path = self.top.join(OsStr::from_bytes(&decoded));
            let own = Path::new(&disk.id.to_string()).join(disk::FILES).join(&name);

            let _turn = lock(&self.unfinished);
            let is_linked = link_target(&usual_path)?.is_some_and(|target| target.ends_with(own));
            if !is_linked {
                disk.shredder().remove(&disk.files_dir().join(name))?;
            }
        }

        Ok(())
    }
}

/// Returns `None` if the path is missing or no symlink.
fn link_target(path: &Path) -> io::Result<Option<PathBuf>> {
    match found(fs::read_link(path)) {
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(None),
        target => target,
    }
}
