//! The stamp beside a replica's file: its last mark, and what the file looked like then. The file is checked against the
//! stamp before a storage daemon opens it. All writers hold the replica's [`Turn`](crate::copy::Turn).

mod repair;
mod switch;

use std::{
    fs, io,
    os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt},
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use scp_host::{
    file::{found, ignore_missing},
    process,
    program::{Limit, blocking},
    tripwire,
};
use scp_model::{
    Epoch, ResourceId,
    volume::{Defect, Mark},
};
use scp_replica_file::{Header, NO_WITNESSES, WitnessRecord};
use scp_vm::disk::{link_base, sync_dir};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::json;

pub(crate) use self::repair::drop_cached;
use crate::{
    copy::{BASE, DISK},
    core::{Proof, proof::Trust},
    disks::place,
    native::{self, FILE, file_in},
    paths::Paths,
    sealed::{self, Found, SEAL_BYTES},
};

const STAMP: &str = "stamp";
/// The length of the image on which the replica is based, recorded when it was first linked.
pub(crate) const BASE_LENGTH: &str = "base.length";
const ACCEPTANCE: &str = "acceptance";
/// Size of a stamp: one sector, overwritten in place. A power cut leaves the old or the new stamp, and a full
/// disk does not prevent the write.
const STAMP_BYTES: usize = 512;
/// How much later the stamp file's ctime may be than the write time stored in it. A larger gap suggests that
/// the file was restored.
const STAMP_LAG: Duration = Duration::from_secs(1);
/// How much later the data file's ctime may be than its stamp's write time. The stamp is normally rewritten
/// within about a second of each write.
const FILE_LAG: Duration = Duration::from_secs(5);
/// If the data file changed this long after its stamp was written, a delayed update of the stamp cannot
/// explain that, so another program must have changed it.
const FILE_LAG_MAX: Duration = Duration::from_secs(60);
/// Maximum number of generations by which a file may be ahead of its stamp. Each file starts at a random
/// generation, so one that is further ahead is another file.
const GENERATION_LEAD_MAX: u64 = 1 << 32;

#[derive(Debug, Serialize, Deserialize)]
struct Stamp {
    mark: Mark,
    /// Length of the replica's file, which never shrinks.
    length: u64,
    inode: u64,
    written_at: SystemTime,
    /// The file's modification time, which only a restore sets back.
    #[serde(default)]
    modified_at: Option<SystemTime>,
    /// Whether another program changed the data file while the storage daemon had it open.
    #[serde(default)]
    is_overwritten: bool,
    /// Set for a file in the platform's format, whose header then has this generation or a later one.
    #[serde(default)]
    generation: Option<u64>,
    /// Copies of two header fields, for repairing the header.
    #[serde(default)]
    key: Option<u64>,
    #[serde(default)]
    image_bytes: Option<u64>,
    /// Set if, after a repair, it is uncertain whether the data file has all writes up to the stamp's mark (numbered flush).
    #[serde(default)]
    is_doubtful: bool,
}

impl Stamp {
    /// Builds the stamp for a replica's data file, and syncs that file.
    fn of(disk: &Path, mark: Mark) -> io::Result<Self> {
        // Read the header before the sync, so that what was read is durable afterwards.
        let header = if native::is_native(disk) { Some(native::header_of(disk)?) } else { None };
        let disk = fs::File::open(disk)?;
        let file = disk.metadata()?;

        // Sync, because the file may have grown since its flush, and a length that is not durable would look
        // like a truncation after a power cut.
        disk.sync_data()?;
        Ok(Self {
            mark,
            length: file.len(),
            inode: file.ino(),
            written_at: SystemTime::now(),
            modified_at: file.modified().ok(),
            is_overwritten: false,
            generation: header.map(|header| header.generation),
            key: header.map(|header| header.key),
            image_bytes: header.map(|header| header.image_bytes),
            is_doubtful: false,
        })
    }

    fn encode(&self) -> io::Result<Vec<u8>> {
        Ok(sealed::seal(&format!("{:<1$}", serde_json::to_string(self)?, STAMP_BYTES - SEAL_BYTES)))
    }
}

fn find_stamp(path: &Path) -> io::Result<Found<Stamp>> {
    sealed::read(path, |text| serde_json::from_str(text).ok())
}

/// Reads a stamp file. Returns `None` if it is missing or damaged, because it then proves nothing about the data.
fn read_stamp(path: &Path) -> io::Result<Option<Stamp>> {
    find_stamp(path).map(Found::value)
}

/// A record of the data file that the running storage daemon has opened. It does not survive a reboot.
#[derive(Debug, Serialize, Deserialize)]
struct Opened {
    inode: u64,
    proof: Proof,
}

/// An administrator's decision to use the replica even if it lacks data. It lasts until the replica stores
/// its next mark (numbered flush), so it does not cover later damage.
#[derive(Debug, Serialize, Deserialize)]
struct Acceptance {
    index: u64,
    is_used: bool,
}

/// The files of one replica.
pub(crate) struct ReplicaFiles {
    epoch: Epoch,
    dir: PathBuf,
    running: PathBuf,
}

impl ReplicaFiles {
    pub(crate) fn new(paths: &Paths, volume: ResourceId, epoch: Epoch) -> Self {
        let dir = paths.copy(volume, epoch);
        let running = paths.running(volume);
        Self { epoch, dir, running }
    }

    /// The stamp is on the same disk as the data, so that both are restored or lost together.
    fn stamp_path(&self) -> PathBuf {
        place::dir_of_file(&self.dir).join(STAMP)
    }

    fn mark(&self) -> io::Result<Mark> {
        Ok(read_stamp(&self.stamp_path())?.map_or(Mark::UNMARKED, |stamp| stamp.mark))
    }

    /// Checks a replica that no storage daemon has open. A file that has never been created is no defect.
    pub(crate) fn check(&self, required: Mark) -> io::Result<Option<Defect>> {
        let disk = file_in(&self.dir);
        let stamp = read_stamp(&self.stamp_path())?;
        let Some(file) = found(fs::metadata(&disk))? else {
            let was_marked = stamp.is_some_and(|stamp| stamp.mark > Mark::EMPTY);
            let should_exist = required > Mark::EMPTY || was_marked || disk.is_symlink();
            return Ok(should_exist.then_some(Defect::Missing));
        };

        let header = if native::is_native(&disk) {
            match fs::File::open(&disk).and_then(|file| Header::verify(&file)) {
                Ok(header) => Some(header),
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                    return Ok(Some(Defect::Truncated));
                }
                Err(error) if scp_replica_file::is_damage(&error) => return Ok(Some(Defect::Corrupt)),
                Err(error) => return Err(error),
            }
        } else {
            None
        };

        // An administrator's acceptance covers the defects below, but not one of the base image.
        if !self.has_intact_base()? {
            return Ok(Some(Defect::Truncated));
        }
        if self.is_accepted() {
            return Ok(None);
        }

        if header.is_some_and(|header| file.len() < header.file_bytes()) {
            return Ok(Some(Defect::Truncated));
        }
        let is_truncated = match &stamp {
            Some(stamp) => file.len() < stamp.length,
            None => header.is_none() && ends_early(&disk)?,
        };
        if is_truncated {
            return Ok(Some(Defect::Truncated));
        }

        if let Some(stamp) = stamp {
            let is_stamped = |generation: u64| {
                header.is_some_and(|header| header.generation.wrapping_sub(generation) < GENERATION_LEAD_MAX)
            };
            if stamp.generation.is_some_and(|generation| !is_stamped(generation)) {
                return Ok(Some(Defect::Overwritten));
            }

            // Compare the file's times with the stamp only if every head stores marks (numbered flushes), which update the stamp.
            // Heads of release 0.2 do not, and the replicated state requires a mark only once none of them is left.
            let is_marked = required > Mark::UNMARKED && stamp.mark > Mark::UNMARKED;
            if stamp.is_overwritten || is_marked && self.was_replaced_alone(&stamp, &file)? {
                return Ok(Some(Defect::Overwritten));
            }
        }

        if self.mark()?.covers(required) { Ok(None) } else { Ok(Some(Defect::Outdated)) }
    }

    /// Whether the data file was restored or replaced without its stamp, in which case the stamp says nothing
    /// about the file's contents.
    fn was_replaced_alone(&self, stamp: &Stamp, file: &fs::Metadata) -> io::Result<bool> {
        let own = fs::metadata(self.stamp_path())?;
        // Check that the stamp itself was not restored: a copy has a later ctime, even if its mtime was preserved.
        let is_original =
            own.modified()? == changed_at(&own) && changed_at(&own) <= stamp.written_at + STAMP_LAG;
        let is_set_back =
            stamp.modified_at.is_some_and(|at| file.modified().is_ok_and(|now| now + FILE_LAG < at));

        // Skip the time check for the platform's format, whose daemon also writes to the file without a head,
        // and so without updating the stamp. The generation in its header is better evidence.
        let is_late = stamp.generation.is_none() && changed_at(file) > stamp.written_at + FILE_LAG_MAX;
        let is_restored = is_set_back && changed_at(file) > stamp.written_at;
        let is_other_file = stamp.inode != file.ino();
        Ok(is_original && (is_other_file || is_late || is_restored))
    }

    fn base_length(&self) -> io::Result<Option<u64>> {
        sealed::read_number(&self.dir.join(BASE_LENGTH)).map(Found::value)
    }

    fn record_base(&self) -> io::Result<()> {
        sealed::replace(&self.dir.join(BASE_LENGTH), &fs::metadata(self.dir.join(BASE))?.len().to_string())
    }

    fn has_intact_base(&self) -> io::Result<bool> {
        let Some(length) = self.base_length()? else { return Ok(true) };
        if scp_vm::encrypted::is_locked(&self.dir.join(BASE)) {
            return Err(io::Error::other(scp_host::keys::Locked));
        }
        Ok(found(fs::metadata(self.dir.join(BASE)))?.is_some_and(|base| base.len() == length))
    }

    /// Links the node's copy of the image in place of a missing or truncated one, if that copy is intact.
    pub(crate) fn repair_base(&self, image: &Path) -> io::Result<()> {
        if !self.has_intact_base()?
            && found(fs::metadata(image))?.map(|metadata| metadata.len()) == self.base_length()?
        {
            link_base(image, &self.dir.join(BASE))?;
        }
        Ok(())
    }

    /// Records the length of the linked image the first time. Afterwards an image of another length counts as not found.
    pub(crate) fn confirm_base(&self) -> io::Result<()> {
        if self.base_length()?.is_none() {
            return self.record_base();
        }
        if self.has_intact_base()? { Ok(()) } else { Err(io::ErrorKind::NotFound.into()) }
    }

    /// Whether another program has changed the data file or its base image, so that the running storage daemon may have
    /// read or copied wrong data. The finding is persisted, because the damage outlasts the daemon.
    fn is_overwritten(&self) -> io::Result<bool> {
        let pid = self.running.join("copy.pid");
        let is_overwritten =
            tripwire::is_triggered(&pid) || process::find(&pid).is_some() && !self.has_intact_base()?;
        if is_overwritten
            && let Some(stamp) = read_stamp(&self.stamp_path())?.filter(|stamp| !stamp.is_overwritten)
        {
            overwrite(&self.stamp_path(), &Stamp { is_overwritten, ..stamp })?;
        }

        Ok(is_overwritten)
    }

    /// Records the result of a check, for [`Self::defect`].
    pub(crate) fn set_defect(&self, defect: Option<Defect>) -> io::Result<()> {
        write_volatile(&self.running.join("defect"), &(self.epoch, defect))
    }

    pub(crate) fn defect(&self) -> Option<Defect> {
        let (epoch, defect): (Epoch, Option<Defect>) = read(&self.running.join("defect")).ok()??;
        if epoch == self.epoch { defect } else { None }
    }

    /// Records an administrator's acceptance of the replica, from the replicated state. Repeating an
    /// acceptance that was already used does not renew it.
    pub(crate) fn set_acceptance(&self, index: Option<u64>) -> io::Result<()> {
        if index == self.acceptance() {
            return Ok(());
        }

        let path = self.running.join(ACCEPTANCE);
        match index {
            Some(index) => write_volatile(&path, &Acceptance { index, is_used: false }),
            None => fs::remove_file(path),
        }
    }

    pub(crate) fn acceptance(&self) -> Option<u64> {
        Some(read::<Acceptance>(&self.running.join(ACCEPTANCE)).ok()??.index)
    }

    fn is_accepted(&self) -> bool {
        matches!(read(&self.running.join(ACCEPTANCE)), Ok(Some(Acceptance { is_used: false, .. })))
    }

    /// Records what a storage daemon is about to open.
    pub(crate) fn open(&self) -> io::Result<()> {
        let file = fs::metadata(file_in(&self.dir))?;
        let is_modified = match read_stamp(&self.stamp_path())?.filter(|stamp| stamp.mark > Mark::EMPTY) {
            None => false,
            Some(stamp) => {
                stamp.is_doubtful
                    || stamp.inode != file.ino()
                    || stamp.generation.is_none() && changed_at(&file) > stamp.written_at + FILE_LAG
                    || changed_at(&fs::metadata(self.stamp_path())?) > stamp.written_at + STAMP_LAG
            }
        };

        let trust = if is_modified { Trust::Modified } else { Trust::Restarted };
        self.set_opened(Proof { mark: self.mark()?, trust })
    }

    /// Whether the snapshot file can be used. Files that were copied while in use may be from different
    /// instants.
    pub(crate) fn trusts_snapshots(&self, snapshots: &Path) -> io::Result<bool> {
        let trust = self.proof()?.trust;
        if !matches!(trust, Trust::Modified) {
            return Ok(!matches!(trust, Trust::Accepted));
        }

        // The stamp may only look modified: a power cut can leave its new change time with its old contents.
        // A real restore would also have changed the snapshot file.
        let inode = fs::metadata(file_in(&self.dir))?.ino();
        let stamp =
            read_stamp(&self.stamp_path())?.filter(|stamp| !stamp.is_doubtful && stamp.inode == inode);
        let Some(file) = found(fs::metadata(snapshots))? else { return Ok(false) };
        Ok(stamp.is_some_and(|stamp| changed_at(&file) <= stamp.written_at + FILE_LAG_MAX))
    }

    fn set_opened(&self, proof: Proof) -> io::Result<()> {
        let inode = fs::metadata(file_in(&self.dir))?.ino();
        write_volatile(&self.running.join("opened"), &Opened { inode, proof })
    }

    /// Returns the proof (the report of what data it holds) of a replica whose storage daemon is running, or
    /// `None` if its files were deleted, changed or replaced meanwhile.
    pub(crate) fn verify(&self) -> io::Result<Option<Proof>> {
        if self.is_overwritten()? {
            return Ok(None);
        }

        let opened = read::<Opened>(&self.running.join("opened"))?;
        let stamp = match find_stamp(&self.stamp_path())? {
            Found::Damaged => return Ok(None),
            stamp => stamp.value(),
        };

        let Some(file) = found(fs::metadata(file_in(&self.dir)))? else { return Ok(None) };
        let mark = stamp.as_ref().map_or(Mark::UNMARKED, |stamp| stamp.mark);
        let is_accepted = self.is_accepted();
        if stamp.is_some_and(|stamp| file.len() < stamp.length) && !is_accepted {
            return Ok(None);
        }

        if let Some(opened) = &opened
            && (opened.inode != file.ino() || mark < opened.proof.mark)
        {
            return Ok(None);
        }

        // Without a record, release 0.2 started the daemon.
        let recorded_trust = opened.map_or(Trust::Restarted, |opened| opened.proof.trust);
        let trust = if is_accepted { Trust::Accepted } else { recorded_trust };
        Ok(Some(Proof { mark, trust }))
    }

    pub(crate) fn proof(&self) -> io::Result<Proof> {
        self.verify()?.ok_or_else(|| io::Error::other("the replica's file was deleted, changed or replaced"))
    }

    pub(crate) fn witnesses(&self) -> io::Result<WitnessRecord> {
        let file = file_in(&self.dir);
        Ok(if native::is_native(&file) { native::header_of(&file)?.witnesses } else { NO_WITNESSES })
    }

    /// Durably stores a mark (flush number) in the stamp. The replica must have flushed, and hold all writes before that flush.
    pub(crate) fn store(&self, mark: Mark) -> io::Result<()> {
        let before = self.proof()?.mark;
        // Never lower the stored flush number: a flush that is resent after a reconnection may arrive after a later one.
        let mark = if before.epoch == mark.epoch { before.max(mark) } else { mark };
        write_stamp(&self.stamp_path(), &file_in(&self.dir), mark)?;

        if let Some(index) = self.acceptance() {
            write_volatile(&self.running.join(ACCEPTANCE), &Acceptance { index, is_used: true })?;
        }

        self.set_opened(Proof { mark, trust: Trust::Running })
    }

    /// Renews the stamp after the platform itself has changed the file without a head.
    pub(crate) fn renew(&self) -> io::Result<()> {
        match self.proof()? {
            Proof { mark, trust: Trust::Running | Trust::Restarted } => {
                write_stamp(&self.stamp_path(), &file_in(&self.dir), mark)
            }
            Proof { trust: Trust::Modified | Trust::Accepted, .. } => Ok(()),
        }
    }

    /// Deletes the data of a stale replica, so that it is created again.
    pub(crate) fn discard(&self) -> io::Result<()> {
        // Delete the file before its stamp, because a file without a stamp would pass for one of release 0.2.
        let place = place::dir_of_file(&self.dir);
        crate::snapshots::files::remove_except(&place, 0)?;
        let files =
            [place.join(DISK), place.join(FILE), self.stamp_path(), self.dir.join(DISK), self.dir.join(FILE)];
        files.iter().try_for_each(|file| ignore_missing(fs::remove_file(file)))
    }
}

/// Writes the stamp for a new data file in the directory `place`, before that file gets its final name.
pub(crate) fn stamp_new(place: &Path, file: &Path) -> io::Result<()> {
    write_stamp(&place.join(STAMP), file, Mark::EMPTY)
}

fn write_stamp(path: &Path, disk: &Path, mark: Mark) -> io::Result<()> {
    let stamp = Stamp::of(disk, mark)?;
    overwrite(path, &stamp)?;

    // If the write was slow, the stamp's ctime is well after the time stored in it. Write it again, or it
    // would look restored at the next start.
    if changed_at(&fs::metadata(path)?) > stamp.written_at + STAMP_LAG {
        overwrite(path, &Stamp { written_at: SystemTime::now(), ..stamp })?;
    }

    Ok(())
}

fn overwrite(path: &Path, stamp: &Stamp) -> io::Result<()> {
    let is_new = !path.exists();
    let target = fs::File::options().write(true).create(true).truncate(false).mode(0o600).open(path)?;
    target.write_all_at(&stamp.encode()?, 0)?;
    target.sync_data()?;

    if is_new && let Some(dir) = path.parent() {
        sync_dir(dir)?;
    }
    Ok(())
}

/// Whether a qcow2 file without a stamp refers to clusters beyond its end.
fn ends_early(disk: &Path) -> io::Result<bool> {
    /// Smallest size of a qcow2 file: the header, the refcount table and one refcount block.
    const SMALLEST_BYTES: u64 = 3 * (64 << 10);

    if fs::metadata(disk)?.len() < SMALLEST_BYTES {
        return Ok(true);
    }

    let image = json!({ "driver": "qcow2", "backing": null, "file": { "driver": "file", "filename": disk } });
    let checked = blocking::output(
        Command::new("qemu-img").arg("check").arg(format!("json:{image}")),
        Limit::PROGRESS,
    )?;
    Ok(String::from_utf8_lossy(&checked.stderr).contains("exceeding the end of the file"))
}

fn changed_at(file: &fs::Metadata) -> SystemTime {
    let nanoseconds = u32::try_from(file.ctime_nsec()).unwrap_or(0);
    UNIX_EPOCH + Duration::new(u64::try_from(file.ctime()).unwrap_or(0), nanoseconds)
}

/// Reads a file as `T`. Returns `None` if it is missing or cannot be parsed, because it then proves nothing.
pub(crate) fn read<T: DeserializeOwned>(path: &Path) -> io::Result<Option<T>> {
    Ok(found(fs::read(path))?.and_then(|bytes| serde_json::from_slice(&bytes).ok()))
}

/// Replaces a file in `/run` atomically.
pub(crate) fn write_volatile(path: &Path, value: &impl Serialize) -> io::Result<()> {
    let new = path.with_extension("new");
    scp_host::file::write_private(&new, serde_json::to_vec(value)?)?;
    fs::rename(new, path)
}

#[cfg(test)]
mod tests;
