//! The scrub: periodically verifies stored images and removes corrupt data.
//!
//! A damaged base file is repaired from its chunks in place, because volumes and VMs have hard links to it. A damaged chunk is
//! removed, and its images are *wanted* again instead of *held*: they are no longer reported, the agent issues `EnsureImage`
//! again, and only the missing data is fetched.
//!
//! The index remembers what the scrub in progress has checked, so that a restart does not start over.
//! Losing the index costs reading some chunks twice.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io,
    os::unix::fs::FileExt,
    path::Path,
    time::Duration,
};

use scp_model::Digest;

use super::{
    Images, ScrubReport,
    store::{Kind, Storage, Store, digest_of, is_zero},
};
use crate::{DriverError, encrypted};

/// Cache size of the index, which holds 32 bytes per chunk.
const INDEX_CACHE_BYTES: u64 = 4 << 20;

/// An empty file whose modification time is the end of the last scrub.
const LAST_SCRUB: &str = "scrubbed";
/// Largest file that is verified before use. Hashing more would delay a new VM by minutes, so only the scrub
/// checks larger files.
const VERIFIED_BEFORE_USE_BYTES_MAX: u64 = 8 << 30;
const REPAIR_BLOCK_BYTES: usize = 1 << 20;

/// The chunks that the current scrub has found intact. All of this can be recomputed.
pub(super) struct Index(sled::Db);

impl Index {
    /// Opens the index; one that cannot be read is recreated.
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let config = || sled::Config::new().path(path).cache_capacity(INDEX_CACHE_BYTES);
        config()
            .open()
            .or_else(|error| {
                tracing::warn!(%error, "the chunk index cannot be read and is recreated");
                fs::remove_dir_all(path)?;
                config().open()
            })
            .map(Self)
            .map_err(io::Error::other)
    }

    fn is_intact(&self, digest: Digest) -> bool {
        self.0.contains_key(digest.0).unwrap_or(false)
    }

    /// Records that a chunk is intact. Errors are ignored, because a lost record only means reading the chunk
    /// twice.
    fn note_intact(&self, digest: Digest) {
        if let Err(error) = self.0.insert(digest.0, &[]) {
            tracing::debug!(%error, "the chunk index did not take a note");
        }
    }

    fn clear(&self) {
        if let Err(error) = self.0.clear() {
            tracing::debug!(%error, "the chunk index was not cleared");
        }
    }
}

impl Images {
    /// Reads everything again and removes what no longer matches its digest.
    pub async fn scrub(&self) -> Result<ScrubReport, DriverError> {
        let index = self.index.clone();
        self.on_disk("scrubbing the images", move |store| scrub(store, &index)).await
    }

    /// Returns `None` if no scrub has finished, or the clock was set back.
    pub fn time_since_scrub(&self) -> Option<Duration> {
        fs::metadata(self.dir().join(LAST_SCRUB)).ok()?.modified().ok()?.elapsed().ok()
    }

    /// Runs [`Self::verify_base`] before a new disk uses the base file, unless the file is too large. A
    /// missing file is not an error here; the caller handles that.
    pub async fn verify_before_use(&self, digest: Digest) -> Result<(), DriverError> {
        match fs::metadata(self.store.base_path(digest)) {
            Ok(file) if file.len() <= VERIFIED_BEFORE_USE_BYTES_MAX => self.verify_base(digest).await,
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Checks one base file now, and rebuilds it from its chunks if it is damaged. If that fails, the file is removed, so its
    /// images are fetched again.
    pub async fn verify_base(&self, digest: Digest) -> Result<(), DriverError> {
        self.until_readable(digest).await?;
        self.on_disk("verifying a stored file", move |store| {
            let base = store.base_path(digest);
            if Store::digest_file(&base, |_| ()).is_ok_and(|found| found == digest) {
                return Ok(());
            }
            tracing::warn!(%digest, "a base file is damaged or missing, and is rebuilt");
            rebuild_base(store, digest).or_else(|error| store.shredder.remove(&base).and(Err(error)))
        })
        .await
    }
}

fn rebuild_base(store: &Store, digest: Digest) -> io::Result<()> {
    let content = store.records(Kind::Held)?.into_values().find(|content| content.digest == digest);
    let content =
        content.ok_or_else(|| io::Error::other(format!("{digest} is not stored on this server")))?;
    let mut chunks = store.chunks_of(&content)?;
    // Drop the last digest, which is the manifest's.
    chunks.pop();

    let base = store.base_path(digest);
    let is_encrypted = base.is_symlink() || chunks.iter().all(|chunk| store.chunk_path(*chunk).is_symlink());
    let storage = if is_encrypted { Storage::Encrypted } else { Storage::Plain };
    let intact = store.assemble(&content, &chunks, storage, |_| ())?;
    if fs::metadata(&base).is_ok_and(|file| file.len() == content.size_bytes) {
        return overwrite_differences(&File::open(intact.path())?, &base);
    }

    // Replace the file. A replica notices that its base has the wrong length, and links the new file.
    store.place_base(intact, digest)
}

/// Repairs a file in place, so that its hard links and open descriptors see the repair.
pub fn overwrite_differences(intact: &File, damaged: &Path) -> io::Result<()> {
    let damaged = File::options().read(true).write(true).open(damaged)?;
    let size = intact.metadata()?.len();
    let mut expected = vec![0; REPAIR_BLOCK_BYTES];
    let mut actual = vec![0; REPAIR_BLOCK_BYTES];
    for offset in (0..size).step_by(REPAIR_BLOCK_BYTES) {
        let bytes =
            usize::try_from(size - offset).map_or(REPAIR_BLOCK_BYTES, |left| left.min(REPAIR_BLOCK_BYTES));
        intact.read_exact_at(&mut expected[..bytes], offset)?;
        let is_readable = damaged.read_exact_at(&mut actual[..bytes], offset).is_ok();
        if !is_readable || actual[..bytes] != expected[..bytes] {
            damaged.write_all_at(&expected[..bytes], offset)?;
        }
    }

    damaged.sync_data()
}

/// Charges the bytes read to the background budget. Holes are not read from the disk, so they are free.
pub(super) fn pace(piece: &[u8]) {
    if !is_zero(piece) {
        scp_host::background::spend_blocking(piece.len() as u64);
    }
}

fn scrub(store: &Store, index: &Index) -> io::Result<ScrubReport> {
    let mut report = ScrubReport::default();
    for digest in store.chunks()? {
        if index.is_intact(digest) {
            continue;
        }

        report.chunks_checked += 1;

        // A chunk that was removed meanwhile needs no check. An unreadable one counts as damaged.
        let is_intact = match fs::read(store.chunk_path(digest)).inspect(|bytes| pace(bytes)) {
            Ok(bytes) => digest_of(&bytes) == digest,
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => {
                tracing::warn!(%digest, %error, "a chunk cannot be read");
                false
            }
        };

        if is_intact {
            index.note_intact(digest);
        } else {
            tracing::warn!(%digest, "a chunk was damaged on disk and has been removed");
            store.shredder.remove(&store.chunk_path(digest))?;
            report.chunks_damaged.push(digest);
        }
    }

    demote_damaged(store, &mut report)?;
    index.clear();
    scp_host::file::create_private(&store.dir().join(LAST_SCRUB))?;
    Ok(report)
}

/// Marks as damaged the images that lack a chunk, or whose base file no longer matches its digest.
fn demote_damaged(store: &Store, report: &mut ScrubReport) -> io::Result<()> {
    let damaged: BTreeSet<Digest> = report.chunks_damaged.iter().copied().collect();
    for (image, content) in store.records(Kind::Held)? {
        let base = store.base_path(content.digest);
        if encrypted::is_locked(&base) {
            continue;
        }

        let was_intact = Store::digest_file(&base, pace).is_ok_and(|digest| digest == content.digest);
        let base_is_intact = was_intact || rebuild_base(store, content.digest).is_ok();
        if !was_intact {
            tracing::warn!(%image, repaired = base_is_intact, "a base file was damaged on disk");
        }
        if !base_is_intact {
            store.shredder.remove(&base)?;
        }

        let chunks = store.chunks_of(&content)?;
        // The list has one digest more than the content has chunks: the manifest's.
        let chunks_are_intact = chunks.len() as u64 == content.chunk_count() + 1
            && chunks.iter().all(|digest| !damaged.contains(digest));
        if !base_is_intact || !chunks_are_intact {
            store.demote(image)?;
        }
        if !was_intact || !chunks_are_intact {
            report.images_damaged.push(image);
        }
    }

    Ok(())
}
