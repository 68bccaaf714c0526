//! Repairs a replica's stamp, its header and the record of its image after a bad sector. The stamp and the header are rebuilt
//! from each other. All functions block, and need the replica's lock.

use std::{fs, io, os::unix::fs::MetadataExt, path::Path};

use rustix::fs::{Advice, fadvise};
use scp_host::{file::found, process};
use scp_model::{op::EnsureReplica, volume::Mark};
use scp_replica_file::{Cipher, Header, Remains, is_damage, is_unreadable};

use super::{BASE_LENGTH, Opened, ReplicaFiles, STAMP, Stamp, find_stamp, overwrite, read, read_stamp};
use crate::{
    copy::BASE,
    core::proof::Trust,
    disks::place,
    native::{self, FILE, file_in},
    sealed::{self, Found},
};

/// A rebuilt header gets the stamp's generation plus this, so that it exceeds the lost header's. Even decades
/// of scrubs could not have advanced that one so far.
const GENERATION_LEAD: u64 = 1 << 28;

/// Makes the next check read the small files in a replica's directory from the disk.
pub(crate) fn drop_cached(dir: &Path) {
    for path in [place::dir_of_file(dir).join(STAMP), dir.join(BASE_LENGTH), dir.with_file_name("served")] {
        let _ = fs::File::open(path).map(|file| fadvise(file, 0, None, Advice::DontNeed));
    }
}

impl ReplicaFiles {
    /// Rebuilds a damaged stamp. If a daemon is running with a trusted file, its mark (last numbered flush) is used. Otherwise
    /// the mark defaults to `required`, and the stamp is flagged as doubtful, so that any intact replica is preferred.
    pub(crate) fn repair_stamp(&self, required: Option<Mark>) -> io::Result<()> {
        let path = self.stamp_path();
        let disk = file_in(&self.dir);
        if !matches!(find_stamp(&path)?, Found::Damaged) {
            return Ok(());
        }
        if native::is_native(&disk) && native::header_of(&disk).is_err() {
            return Ok(());
        }

        let Some(file) = found(fs::metadata(&disk))? else { return Ok(()) };
        let opened =
            read::<Opened>(&self.running.join("opened"))?.filter(|opened| opened.inode == file.ino());
        let proof = opened.map(|opened| opened.proof);
        let is_running = process::find(&self.running.join("copy.pid")).is_some();
        let is_trusted =
            proof.as_ref().is_some_and(|proof| matches!(proof.trust, Trust::Running | Trust::Restarted));

        let default_mark = required.unwrap_or_default().max(Mark::UNMARKED);
        let mark = proof.map_or(default_mark, |proof| proof.mark);
        tracing::warn!(path = %path.display(), "a replica's stamp is damaged, and is rebuilt");

        // Write a new file, because overwriting part of an unreadable block fails.
        let doubtful = Stamp { is_doubtful: true, ..Stamp::of(&disk, mark)? };
        scp_host::file::replace(&path, &doubtful.encode()?)?;
        if is_running && is_trusted { super::write_stamp(&path, &disk, mark) } else { Ok(()) }
    }

    /// Adds checksums to the metadata files that an earlier release wrote, and replaces a damaged record of
    /// the base image's length. Called while the daemon is running.
    pub(crate) fn seal_files(&self) -> io::Result<()> {
        if matches!(find_stamp(&self.stamp_path())?, Found::Unsealed(_)) {
            self.renew()?;
        }
        match sealed::read_number(&self.dir.join(BASE_LENGTH))? {
            Found::Unsealed(_) | Found::Damaged if self.has_intact_base()? => self.record_base(),
            Found::Unsealed(_) | Found::Damaged | Found::Sealed(_) | Found::Missing => Ok(()),
        }
    }

    /// Repairs the image's recorded length if the image matches its digest, in which case the record must be
    /// wrong.
    pub(crate) fn repair_base_length(&self, order: &EnsureReplica) -> io::Result<()> {
        if !self.has_intact_base()? && native::flatten::verify_image(&self.dir, order).is_ok() {
            self.record_base()?;
        }
        Ok(())
    }

    pub(crate) fn has_damaged_header(&self) -> bool {
        native::header_of(&self.dir.join(FILE)).is_err_and(|error| is_damage(&error) || is_unreadable(&error))
    }

    /// Repairs a file that no daemon has open. What cannot be repaired is left to [`Self::check`].
    pub(crate) fn repair_file(&self, cipher: impl FnOnce() -> io::Result<Option<Cipher>>) -> io::Result<()> {
        let path = self.dir.join(FILE);
        let Some(file) = found(fs::File::options().read(true).write(true).open(&path))? else {
            return Ok(());
        };
        let Some(stamp) = read_stamp(&self.stamp_path())? else { return Ok(()) };

        if !self.has_damaged_header() {
            if Header::verify(&file).is_ok_and(|header| header.has_overwritten_table(&file)) {
                overwrite(&self.stamp_path(), &Stamp { is_doubtful: true, ..stamp })?;
            }
            return Ok(());
        }

        let is_complete = file.metadata()?.len() >= stamp.length;
        if !is_complete {
            return Ok(());
        }
        let Some(remains) = Remains::of(&file) else { return Ok(()) };
        let Some(generation) = stamp.generation else { return Ok(()) };

        let key = match stamp.key {
            Some(key) => Some(key),
            None => match cipher()? {
                Some(cipher) => remains
                    .is_encrypted_with(&cipher)
                    .map(|is_encrypted| if is_encrypted { cipher.fingerprint() } else { 0 }),
                None => Some(0),
            },
        };
        let Some(key) = key else { return Ok(()) };

        let image =
            [native::UNPACKED, BASE].into_iter().find_map(|name| fs::metadata(self.dir.join(name)).ok());
        let image_bytes = stamp.image_bytes.or(image.map(|image| image.len())).or(self.base_length()?);
        tracing::warn!(path = %path.display(), "a replica's header is damaged, and is rebuilt");

        // Without its old header, the file could be outdated. Flag it as doubtful, so that any intact replica is preferred.
        overwrite(&self.stamp_path(), &Stamp { is_doubtful: true, ..stamp })?;
        remains.write_header(image_bytes.unwrap_or(0), key, generation + GENERATION_LEAD)
    }
}
