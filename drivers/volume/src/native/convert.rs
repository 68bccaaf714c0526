//! Converts a replica to a later format on its own disk, while its head keeps writing: from qcow2, or from plain to encrypted.
//! It can also [flatten] the replica. The new file receives the snapshots of the old one.
//!
//! ```text
//!  copy all ─▶ read it back ─▶ copy what has changed, until that is little ─▶ cut the head off, copy the rest ─▶ switch
//! ```
//! The old file is the replica until the switch, which is one rename. A crash before it leaves a file that is deleted; after
//! it, [`ReplicaFiles::finish_switch`] completes the work. The head waits for the switch without reporting the replica as
//! lost, reconnects, and resends what it has not flushed.

use std::{
    collections::BTreeMap,
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, AtomicU8, Ordering},
    },
    time::Duration,
};

use scp_host::{background, lock};
use scp_model::{Epoch, ResourceId, backoff::Backoff, op::EnsureReplica, volume::ReplicaFormat};
use scp_replica_file::{Buffer, Replica, Store, disk::Engine, is_zero};
use tokio::time::sleep;

use super::{
    Status, block_on, end_daemon, file_in, flatten, image,
    source::{Source, stop_tracking},
};
use crate::{
    FrozenVolume, Lineage,
    copy::{self, Copies, Turn},
    core::{BLOCK_BYTES, proof::Trust},
    disks::place,
    frozen,
    nbd::map,
    snapshots::{SnapshotTag, files::Directory, protocol, transfer},
    stamp::ReplicaFiles,
};

/// The name of the export that a conversion reads.
pub(crate) const EXPORT: &str = "convert";
const PIECE_BYTES: u64 = 1 << 20;
/// Each conversion round copies what changed during the previous one. Once a round copies at most this much,
/// the head is disconnected for the final round.
const LAST_ROUND_BYTES: u64 = 16 << 20;
/// Maximum number of copy rounds in a conversion. If the guest writes faster than they copy, it is not
/// throttled; the conversion is retried later.
const ROUNDS_MAX: usize = 100;
const FROZEN_PAUSE: Duration = Duration::from_secs(10);
/// A conversion leaves 5% of the disk free, but at most this much. The reserve is needed because guests pause
/// when the disk is full.
const RESERVE_BYTES_MAX: u64 = 10 << 30;
const RETRY_BACKOFF: Backoff = Backoff::from_millis(1_000, 3_600_000);
/// Progress is rounded down to this, because each change costs an entry in the Raft log.
const STEP_PERCENT: u64 = 5;

/// The replica that a conversion produces.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Target {
    epoch: Epoch,
    format: ReplicaFormat,
    flattens: bool,
}

struct Entry {
    target: Target,
    is_over: Arc<AtomicBool>,
    percent: Arc<AtomicU8>,
}

/// The conversions of one node. They end with `scpd`, and then start over.
#[derive(Clone, Default)]
pub(crate) struct Conversions {
    entries: Arc<Mutex<BTreeMap<ResourceId, Entry>>>,
    /// Lets only one conversion run at a time.
    turn: Arc<tokio::sync::Mutex<()>>,
}

impl Conversions {
    fn entries(&self) -> MutexGuard<'_, BTreeMap<ResourceId, Entry>> {
        let mut entries = lock(&self.entries);
        entries.retain(|_, entry| !entry.is_over.load(Ordering::SeqCst));
        entries
    }

    /// The progress of a conversion's initial full copy, or `None` if the replica is not being converted.
    pub(crate) fn percent(&self, volume: ResourceId) -> Option<u8> {
        self.entries().get(&volume).map(|entry| entry.percent.load(Ordering::SeqCst))
    }

    /// Cancels a conversion. The caller holds the replica's lock, so the conversion cannot still switch to its new file.
    pub(crate) fn cancel(&self, volume: ResourceId) {
        if let Some(entry) = self.entries().remove(&volume) {
            entry.is_over.store(true, Ordering::SeqCst);
        }
    }

    pub(super) fn start(&self, copies: &Copies, order: &EnsureReplica) {
        let volume = order.volume;
        let target =
            Target { epoch: order.epoch, format: order.storage.format, flattens: order.storage.flattens };
        if self.entries().get(&volume).is_some_and(|entry| entry.target == target) {
            return;
        }

        self.cancel(volume);
        let is_over = Arc::new(AtomicBool::new(false));
        let percent = Arc::new(AtomicU8::new(0));

        let conversion = Conversion {
            copies: copies.clone(),
            order: order.clone(),
            is_over: is_over.clone(),
            percent: percent.clone(),
        };

        let turn = self.turn.clone();
        // Each attempt runs on its own thread, because a store cannot move between threads. A waiting
        // conversion needs no thread.
        tokio::spawn(async move {
            let mut failures = 0;
            while conversion.ensure_wanted().is_ok() {
                let turn = turn.clone().lock_owned().await;
                let attempt = conversion.clone();
                let (done, result) = tokio::sync::oneshot::channel();
                std::thread::spawn(move || {
                    drop(done.send(block_on(attempt.run())));
                    drop(turn);
                });

                match result.await.unwrap_or_else(|error| Err(io::Error::other(error))) {
                    Ok(()) => tracing::info!(%volume, format = ?target.format, "a replica was converted"),
                    Err(_) if conversion.ensure_wanted().is_err() => {}
                    Err(error) => {
                        tracing::warn!(%volume, %error, "a replica cannot be converted; this is tried again");
                        sleep(RETRY_BACKOFF.pause(failures)).await;
                        failures += 1;
                    }
                }
            }
        });
        self.entries().insert(volume, Entry { target, is_over, percent });
    }
}

#[derive(Clone)]
struct Conversion {
    copies: Copies,
    order: EnsureReplica,
    is_over: Arc<AtomicBool>,
    percent: Arc<AtomicU8>,
}

impl Conversion {
    fn ensure_wanted(&self) -> io::Result<()> {
        if self.is_over.load(Ordering::SeqCst) { Err(io::Error::other("it was cancelled")) } else { Ok(()) }
    }

    async fn lock(&self) -> io::Result<Turn> {
        let turn = Turn::take(&self.copies.paths, self.order.volume).await?;
        self.ensure_wanted().map(|()| turn)
    }

    /// Takes the replica's lock. Returns `None` while a backup is reading a snapshot, because switching to
    /// the converted file would end that snapshot.
    async fn lock_unless_frozen(&self) -> io::Result<Option<Turn>> {
        let turn = self.lock().await?;
        if frozen::is_frozen(&self.copies.paths, self.order.volume) { Ok(None) } else { Ok(Some(turn)) }
    }

    fn dir(&self) -> PathBuf {
        self.copies.paths.copy(self.order.volume, self.order.epoch)
    }

    fn files(&self) -> ReplicaFiles {
        ReplicaFiles::new(&self.copies.paths, self.order.volume, self.order.epoch)
    }

    async fn run(&self) -> io::Result<()> {
        self.ensure_wanted()?;
        let result = self.convert().await;
        if result.is_err() {
            self.percent.store(0, Ordering::SeqCst);
            let _turn = Turn::take(&self.copies.paths, self.order.volume).await?;
            self.files().finish_switch()?;
            // Ignore errors, because the replica's process may have exited.
            let _ = stop_tracking(&self.copies.paths, self.order.volume).await;
        }

        result
    }

    async fn convert(&self) -> io::Result<()> {
        let paths = &self.copies.paths;
        let volume = self.order.volume;
        let place = place::dir_of_file(&self.dir());

        // Unpack the base image before taking the replica's lock, because unpacking can take minutes.
        image::raw(paths, &self.order)?;

        let image_times = flatten::image_times(&self.dir());
        let turn = self.lock().await?;
        self.files().finish_switch()?;
        ensure_space(&place, fs::metadata(file_in(&place))?.blocks() * 512)?;
        stop_tracking(paths, volume).await?;

        let mut source = Source::new(paths, volume)?;
        source.next_round().await?;

        let mut target = self.order.clone();
        if target.storage.flattens {
            target.base = None;
            source.first_round = map::Selection::Data;
        }

        let (stream, size) = source.connect().await?;
        let store = self.copies.create_store(&target, &place, size).await?;
        drop(stream);
        drop(turn);
        let replica = Replica::open(store, Box::new(Directory { place, engine: Engine::threads() })).await?;
        self.copy(&source, &replica).await?;
        self.read_back(replica.store()).await?;

        if target.storage.flattens {
            flatten::verify_copied(paths, &self.order, image_times)?;
        }

        for _ in 0..ROUNDS_MAX {
            self.copy_snapshots(&replica).await?;
            let turn = self.lock().await?;
            source.next_round().await?;
            drop(turn);

            if self.copy(&source, &replica).await? <= LAST_ROUND_BYTES {
                match self.lock_unless_frozen().await? {
                    Some(_) if !self.missing_snapshots(&replica).is_empty() => {}
                    Some(_turn) => return self.finish(source, replica).await,
                    None => sleep(FROZEN_PAUSE).await,
                }
            }
        }

        Err(io::Error::other(
            "the guest writes faster than the replica is copied, or a snapshot is being read",
        ))
    }

    /// Returns the snapshots that the old file has and the converted file lacks. No new snapshot can be taken
    /// while the caller holds the replica's lock.
    fn missing_snapshots(&self, replica: &Replica) -> Vec<SnapshotTag> {
        let Some(status) = Status::read(&self.copies.paths, self.order.volume) else { return Vec::new() };
        status.tags.into_iter().filter(|tag| replica.find_snapshot(tag.id).is_none()).collect()
    }

    async fn copy_snapshots(&self, replica: &Replica) -> io::Result<()> {
        let place = place::dir_of_file(&self.dir());
        let may_continue = || self.ensure_wanted().and_then(|()| ensure_space(&place, PIECE_BYTES));
        for tag in self.missing_snapshots(replica).into_iter().rev() {
            let stream = protocol::connect(&self.copies.paths, self.order.volume).await?;
            let source = FrozenVolume::open_snapshot(stream, Lineage::default(), tag.id).await?;
            replica.store().grow(source.size_bytes()).await?;
            let received = transfer::receive(replica, tag, &source, &may_continue).await;
            received.map_err(|error| io::Error::other(format!("a snapshot cannot be copied: {error}")))?;
        }

        Ok(())
    }

    /// Copies the blocks of the current conversion round, and flushes. Returns the number of bytes copied.
    async fn copy(&self, source: &Source<'_>, replica: &Replica) -> io::Result<u64> {
        let mut blocks = source.blocks().await?;
        let (mut stream, size) = source.connect().await?;
        let bytes = blocks.bytes();
        let place = place::dir_of_file(&self.dir());
        replica.store().grow(size).await?;

        let mut copied = 0_u64;
        while let Some(range) = blocks.take_first(PIECE_BYTES) {
            self.ensure_wanted()?;
            ensure_space(&place, PIECE_BYTES)?;

            let data = map::read(&mut stream, range.from, range.bytes()).await?;
            let are_zero: Vec<bool> = data.chunks(BLOCK_BYTES as usize).map(is_zero).collect();
            let mut offset = range.from;
            for run in are_zero.chunk_by(|one, other| one == other) {
                let end = offset + run.len() as u64 * BLOCK_BYTES;
                let part = &data[(offset - range.from) as usize..(end - range.from) as usize];
                let is_zero_run = run[0];
                if is_zero_run {
                    replica.zero(offset..end).await?
                } else {
                    replica.write(offset, Buffer::from(part)).await?
                }
                offset = end;
            }

            if source.is_in_first_round() {
                copied += range.bytes();
                let percent = copied * 100 / bytes / STEP_PERCENT * STEP_PERCENT;
                self.percent.store(u8::try_from(percent).unwrap_or(100), Ordering::SeqCst);
            }

            // Throttle only the initial full copy. Later rounds copy the guest's new writes, and must outpace them.
            if source.is_in_first_round() && are_zero.contains(&false) {
                background::spend(range.bytes()).await;
            }
        }

        replica.store().clean().await?;
        Ok(bytes)
    }

    async fn read_back(&self, store: &Store) -> io::Result<()> {
        let mut offset = 0;
        while offset < store.header().size_bytes {
            self.ensure_wanted()?;
            let (next, bytes) = store.scrub(offset).await?;
            offset = next;
            background::spend(bytes).await;
        }

        if store.damaged_blocks() + store.repaired_blocks() > 0 {
            return Err(io::Error::other("the disk does not return what was written to it"));
        }
        Ok(())
    }

    /// Copies the last changes, and switches to the converted file. The caller holds the replica's lock.
    async fn finish(&self, mut source: Source<'_>, replica: Replica) -> io::Result<()> {
        let paths = &self.copies.paths;
        let volume = self.order.volume;
        let files = self.files();
        source.verify()?;

        // Refuse a file that may have been restored from a backup. The converted file gets a fresh stamp
        // (metadata file), which would erase the signs of the restore.
        if !matches!(files.proof()?.trust, Trust::Running | Trust::Restarted) {
            return Err(io::Error::other("no head has confirmed the replica since its files were modified"));
        }

        let head = copy::served(paths, volume);
        let last_round = async {
            scp_host::file::write_private(paths.switching(volume), "")?;
            copy::serve(paths, volume, None).await?;
            source.next_round().await?;
            self.copy(&source, &replica).await?;
            if !self.missing_snapshots(&replica).is_empty() {
                return Err(io::Error::other("the new file lacks a snapshot"));
            }
            files.prepare_switch()
        };

        if let Err(error) = last_round.await {
            return copy::serve(paths, volume, head).await.and(Err(error));
        }

        drop(replica);
        end_daemon(paths, volume).await?;
        files.switch()?;

        // The conversion is complete. If a step below fails, the agent's next `EnsureReplica` repeats it.
        self.is_over.store(true, Ordering::SeqCst);
        self.copies.start(&self.order, &self.dir()).await?;
        copy::serve(paths, volume, head).await
    }
}

pub(crate) fn ensure_space(dir: &Path, bytes: u64) -> io::Result<()> {
    let disk = rustix::fs::statvfs(dir)?;
    let reserve = (disk.f_blocks * disk.f_frsize / 20).min(RESERVE_BYTES_MAX);
    if disk.f_bavail * disk.f_frsize >= bytes + reserve {
        return Ok(());
    }
    Err(io::Error::new(io::ErrorKind::StorageFull, "its disk has no room for a second file"))
}
