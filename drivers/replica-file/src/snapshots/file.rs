//! The file that holds all durable snapshots of one replica.
//!
//! ```text
//!  0         header    one sector
//!  64 KiB    records   1 MiB: one for each of the next 24,576 slots
//!  1088 KiB  slots     1.5 GiB: one chunk each, encrypted as in the store
//!  ...       records, slots, ...
//! ```
//! Each sector of the header and of the records ends with a checksum, and a record has the checksum of its slot. Pages of
//! records are formatted before the header counts them, so a zeroed sector is not mistaken for free slots.

use std::{
    cell::{Cell, RefCell},
    io,
    ops::Range,
    rc::Rc,
};

use futures::future::join_all;
use tokio::sync::Mutex;

use super::{
    Change, SnapshotDirectory, UNKNOWN_DIGEST, is_permanent,
    table::{PAGE_RECORDS, RECORD_NUMBERS, Record, SECTOR_RECORDS, Table, Version},
};
use crate::{
    BLOCK_BYTES, Buffer, CHUNK_BYTES, Store, damage,
    disk::{Disk, Operation},
    is_damage, is_unreadable, is_zero,
    layout::{BLOCK, Entry, SECTOR, seal, unseal},
    locks::{Locks, Mode},
    replica::chunks,
    store::{read, split},
};

const MAGIC: u64 = u64::from_le_bytes(*b"scpsnap1");
const CHUNK: usize = CHUNK_BYTES as usize;
const GROUP_PAGES: usize = 256;
const GROUP_SLOTS: usize = GROUP_PAGES * PAGE_RECORDS;
const GROUP_BYTES: usize = GROUP_PAGES * BLOCK + GROUP_SLOTS * CHUNK;
/// Maximum number of record pages by which the file grows at one time; a smaller file doubles instead. Each
/// growth costs one sync, and adds up to 192 MiB of slots.
const GROWTH_PAGES_MAX: usize = 32;
/// Maximum number of chunks saved in one step, which bounds the memory of one write or trim to 4 MiB.
const SAVE_CHUNKS_MAX: u64 = 64;
/// Maximum number of slots that one commit frees. It is limited because the guest's writes share that commit, and so wait for it.
const RECLAIM_SLOTS_MAX: usize = 1024;

fn page_offset(page: usize) -> u64 {
    (CHUNK + page / GROUP_PAGES * GROUP_BYTES + page % GROUP_PAGES * BLOCK) as u64
}

fn slot_offset(slot: usize) -> u64 {
    (CHUNK + slot / GROUP_SLOTS * GROUP_BYTES + GROUP_PAGES * BLOCK + slot % GROUP_SLOTS * CHUNK) as u64
}

pub(super) struct SnapshotFile {
    pub(super) number: u64,
    disk: Rc<dyn Disk>,
    pub(super) table: RefCell<Table>,
    /// Per-chunk locks. A writer holds a chunk's lock until the chunk's old contents are durable in the snapshot file.
    pub(super) locks: Locks,
    /// Held while records or the header are written.
    committing: Mutex<()>,
    /// The number of commits, as in the header.
    commits: Cell<u64>,
    /// Counts the calls of [`Self::commit`]; `served` is its value when the last successful commit started.
    requested: Cell<u64>,
    served: Cell<u64>,
    has_unsynced_data: Cell<bool>,
    /// Whether this snapshot file is no longer in use. Set before any write proceeds without saving its
    /// chunks.
    pub(super) has_ended: Cell<bool>,
}

impl SnapshotFile {
    /// Starts a snapshot file on an empty disk. It becomes valid with the first commit.
    pub(super) fn new(number: u64, disk: Rc<dyn Disk>) -> Self {
        Self {
            number,
            disk,
            table: RefCell::new(Table::new()),
            locks: Locks::default(),
            committing: Mutex::default(),
            commits: Cell::new(0),
            requested: Cell::new(0),
            served: Cell::new(0),
            has_unsynced_data: Cell::new(false),
            has_ended: Cell::new(false),
        }
    }

    /// Opens the snapshot file. Fails if it does not match the store's file, because one of the two was
    /// replaced with an earlier copy.
    pub(super) async fn open(store: &Store, directory: &dyn SnapshotDirectory) -> io::Result<Self> {
        let live = store.header();
        let file = Self::new(live.snapshot_file, directory.open(live.snapshot_file).await?);
        // Sync first, because the previous process may have ended between a write and its sync.
        file.disk.run(Operation::Sync).await?;

        let header = file.read_header().await?;
        let pages = header[1] as usize;
        let commits = header[2];
        let generation = header[3];
        if commits < live.snapshot_commits || live.generation < generation {
            return Err(damage(
                "the replica's file or the snapshots' file was replaced with an earlier copy",
            ));
        }

        file.commits.set(commits);
        store.snapshot_commits.set(commits);

        file.read_records(pages).await?;
        Ok(file)
    }

    /// Fills the table from the first `pages` pages of records.
    async fn read_records(&self, pages: usize) -> io::Result<()> {
        for first_page in (0..pages).step_by(GROUP_PAGES) {
            let offset = page_offset(first_page);
            let bytes = read(&*self.disk, offset, GROUP_PAGES.min(pages - first_page) * BLOCK).await?;
            let (sectors, _) = bytes.as_chunks::<SECTOR>();

            for (sector, position) in sectors.iter().zip((offset..).step_by(SECTOR)) {
                let numbers = unseal(sector, position ^ self.number);
                let numbers = numbers.ok_or_else(|| damage("the records of the snapshots are damaged"))?;
                for record in numbers.as_chunks::<RECORD_NUMBERS>().0 {
                    self.table.borrow_mut().push(Record::decode(record));
                }
            }
        }

        Ok(())
    }

    /// Returns the header's numbers: [`MAGIC`], the pages of records, the commits, and the store's generation.
    async fn read_header(&self) -> io::Result<Vec<u64>> {
        let page = read(&*self.disk, 0, BLOCK).await?;
        let numbers = unseal(&page[..SECTOR], self.number).filter(|numbers| numbers[0] == MAGIC);
        numbers.ok_or_else(|| damage("the header of the snapshots is damaged"))
    }

    pub(super) fn ensure_valid(&self) -> io::Result<()> {
        if self.has_ended.get() {
            Err(io::Error::other("the replica has discarded its snapshots"))
        } else {
            Ok(())
        }
    }

    /// Encodes the write of one page. `records` starts with that page's records.
    fn encode_page(&self, page: usize, records: &[Record]) -> Operation {
        let offset = page_offset(page);
        let mut buffer = Buffer::zeroed(BLOCK);
        let sectors = buffer.as_chunks_mut::<SECTOR>().0.iter_mut().zip((offset..).step_by(SECTOR));
        for ((sector, position), records) in sectors.zip(records.chunks(SECTOR_RECORDS)) {
            let numbers: Vec<u64> = records.iter().flat_map(|record| record.encode()).collect();
            seal(sector, position ^ self.number, &numbers);
        }

        Operation::Write { offset, buffer }
    }

    async fn run_all(&self, operations: Vec<Operation>) -> io::Result<()> {
        let results = join_all(operations.into_iter().map(|operation| self.disk.run(operation))).await;
        results.into_iter().try_for_each(|result| result.map(drop))
    }

    /// Stops using the snapshot file after an error. If the error may be transient, the store is stopped too,
    /// because further writes would invalidate snapshots that are still intact.
    fn fail(&self, store: &Store, error: &io::Error) {
        use io::ErrorKind::{FileTooLarge, QuotaExceeded, StorageFull};
        let is_full = matches!(error.kind(), StorageFull | QuotaExceeded | FileTooLarge);
        let had_ended = self.has_ended.replace(true);
        if !had_ended && !is_full && !is_permanent(error) {
            store.stop(format!("the snapshots cannot be saved: {error}"));
        }
    }

    async fn sync(&self) -> io::Result<()> {
        self.disk.run(Operation::Sync).await.map(drop)
    }

    /// Makes all staged records durable, after their data. Calls that arrive during a commit share the next one.
    pub(super) async fn commit(&self, store: &Store) -> io::Result<()> {
        let request = self.requested.get() + 1;
        self.requested.set(request);

        let _committing = self.committing.lock().await;
        self.ensure_valid()?;
        if self.served.get() >= request {
            return Ok(());
        }

        self.commit_locked(store).await.inspect_err(|error| self.fail(store, error))
    }

    async fn commit_locked(&self, store: &Store) -> io::Result<()> {
        // Check the header first, because writing a new one would make an outdated copy of the file look
        // current. A damaged header is simply rewritten.
        if self.read_header().await.is_ok_and(|header| header[2] != self.commits.get()) {
            return Err(damage("another program has changed the snapshots' file"));
        }

        let requested = self.requested.get();
        let commits = self.commits.get() + 1;
        let writes = self.take_writes(commits, store.header().generation);

        if self.has_unsynced_data.take() {
            self.sync().await?;
        }

        self.run_all(writes).await?;
        self.sync().await?;
        self.ensure_valid()?;
        self.served.set(requested);
        self.commits.set(commits);
        store.snapshot_commits.set(commits);
        Ok(())
    }

    /// Returns the disk writes of a commit: the changed pages of records, and the header.
    fn take_writes(&self, commits: u64, generation: u64) -> Vec<Operation> {
        let mut table = self.table.borrow_mut();
        let mut buffer = Buffer::zeroed(BLOCK);
        let changed = std::mem::take(&mut table.changed_pages);
        let pages = table.records.len() / PAGE_RECORDS;
        seal(&mut buffer[..SECTOR], self.number, &[MAGIC, pages as u64, commits, generation]);

        let mut writes = vec![Operation::Write { offset: 0, buffer }];
        for page in changed {
            writes.push(self.encode_page(page, &table.records[page * PAGE_RECORDS..]));
        }
        writes
    }

    pub(super) async fn allocate(&self, store: &Store) -> io::Result<usize> {
        loop {
            self.ensure_valid()?;
            let free = self.table.borrow_mut().free.pop_first();
            match free {
                Some(slot) => return Ok(slot),
                None => self.grow(store).await?,
            }
        }
    }

    async fn grow(&self, store: &Store) -> io::Result<()> {
        let _committing = self.committing.lock().await;
        if !self.table.borrow().free.is_empty() {
            return Ok(());
        }

        let first = self.table.borrow().records.len() / PAGE_RECORDS;
        let end = first + first.clamp(1, GROWTH_PAGES_MAX);
        self.disk.run(Operation::Grow { length: slot_offset(end * PAGE_RECORDS) }).await?;

        let empty_pages = (first..end).map(|page| self.encode_page(page, &[Record::Free; PAGE_RECORDS]));
        self.run_all(empty_pages.collect()).await?;
        self.sync().await.inspect_err(|error| self.fail(store, error))?;

        for _ in first * PAGE_RECORDS..end * PAGE_RECORDS {
            self.table.borrow_mut().push(Record::Free);
        }
        Ok(())
    }

    /// Writes a saved version of a chunk to a free slot, and stages its record for the next commit. Fills in
    /// `version.checksum`, and also `version.digest` if the caller left it 0.
    pub(super) async fn add(&self, store: &Store, mut version: Version, data: &[u8]) -> io::Result<()> {
        let slot = self.allocate(store).await?;
        if !is_zero(data) {
            let mut buffer = Buffer::zeroed(CHUNK);
            let cipher = store.cipher();
            buffer[..data.len()].copy_from_slice(data);

            for (block, bytes) in (first_block(version.chunk)..).zip(buffer.as_chunks_mut::<BLOCK>().0) {
                if let Some(cipher) = cipher.as_ref()
                    && !is_zero(bytes)
                {
                    cipher.encrypt(block, bytes);
                }
            }

            version.checksum = Entry::of(&buffer).0;
            if version.digest == 0 {
                version.digest = digest_of(&buffer);
            }

            let written = self.disk.run(Operation::Write { offset: slot_offset(slot), buffer }).await;
            written.inspect_err(|_| self.table.borrow_mut().activate(slot, Record::Free))?;
            self.has_unsynced_data.set(true);
        }

        self.table.borrow_mut().set_version(slot, version);
        Ok(())
    }

    /// Reads a saved version of a chunk. If it is damaged, its record is marked as lost (durably with the
    /// next commit) until a later read succeeds.
    pub(super) async fn load(&self, store: &Store, slot: usize, version: Version) -> io::Result<Buffer> {
        let lost =
            || damage(format!("the snapshot's chunk at offset {} is damaged", version.chunk * CHUNK_BYTES));
        if version.checksum == 0 {
            return if version.digest == UNKNOWN_DIGEST { Err(lost()) } else { Ok(Buffer::zeroed(CHUNK)) };
        }

        // Read twice, because the fault may have occurred in transit from the disk.
        for _ in 0..2 {
            let mut buffer = match read(&*self.disk, slot_offset(slot), CHUNK).await {
                Err(error) if is_unreadable(&error) || is_permanent(&error) => continue,
                result => result?,
            };

            if Entry::of(&buffer).0 == version.checksum {
                if version.digest == UNKNOWN_DIGEST {
                    self.set_digest(slot, version, digest_of(&buffer));
                }
                if let Some(cipher) = store.cipher().as_ref() {
                    cipher.decrypt(first_block(version.chunk), &mut buffer);
                }
                return Ok(buffer);
            }
        }

        // Check that the disk works before marking the chunk as lost, because an absent disk fails every read
        // without losing anything.
        store.verify_header().await?;
        self.set_digest(slot, version, UNKNOWN_DIGEST);
        Err(lost())
    }

    fn set_digest(&self, slot: usize, version: Version, digest: u64) {
        // The slot may have been reclaimed meanwhile.
        if self.find(version.chunk, version.serial) == Some((slot, version)) {
            self.table.borrow_mut().set_version(slot, Version { digest, ..version });
        }
    }

    pub(super) fn find(&self, chunk: u64, serial: u64) -> Option<(usize, Version)> {
        self.table.borrow().find(chunk, serial)
    }

    /// Reads bytes from the store that have not changed since the last snapshot. The caller holds the locks on their chunks.
    pub(super) async fn read_unchanged(&self, store: &Store, bytes: Range<u64>) -> io::Result<Buffer> {
        let was_verified = self.table.borrow().last().is_some_and(|last| last.is_verified);
        if was_verified && store.has_unverified(bytes.clone()).await? {
            return Err(damage("a block has changed without a write"));
        }
        store.read(bytes.start, (bytes.end - bytes.start) as usize).await
    }

    /// Durably saves the old contents of the chunks that a snapshot still reads from the store.
    pub(super) async fn save(&self, store: &Store, bytes: &Range<u64>, change: Change) -> io::Result<()> {
        let end = bytes.end.min(self.table.borrow().size_bytes());
        for part in split(chunks(&(bytes.start..end)), SAVE_CHUNKS_MAX) {
            let _lock = self.locks.lock(part.clone(), Mode::Exclusive).await;
            self.ensure_valid()?;
            // On an error, disable the snapshot file before releasing the lock. Otherwise the next writer
            // could rely on a saved version that was never committed.
            self.save_locked(store, part, change).await.inspect_err(|error| self.fail(store, error))?;
        }

        Ok(())
    }

    async fn save_locked(&self, store: &Store, part: Range<u64>, change: Change) -> io::Result<()> {
        let Some(last) = self.table.borrow().last() else { return Ok(()) };
        let unsaved: Vec<u64> =
            part.clone().filter(|chunk| self.find(*chunk, last.serial).is_none()).collect();
        if unsaved.is_empty() {
            return Ok(());
        }

        let digests = store.chunk_digests(part.clone()).await?;
        let mut saves = Vec::new();
        for chunk in unsaved {
            let digest = digests[(chunk - part.start) as usize];
            if digest != 0 || change == Change::Write {
                let version = Version { chunk, serial: last.serial + 1, checksum: 0, digest };
                saves.push(self.save_chunk(store, version));
            }
        }

        if saves.is_empty() {
            return Ok(());
        }

        join_all(saves).await.into_iter().collect::<io::Result<()>>()?;
        self.commit(store).await
    }

    async fn save_chunk(&self, store: &Store, version: Version) -> io::Result<()> {
        let offset = version.chunk * CHUNK_BYTES;
        let end = (offset + CHUNK_BYTES).min(store.header().size_bytes);
        match self.read_unchanged(store, offset..end).await {
            Ok(old) if version.digest == UNKNOWN_DIGEST => {
                self.add(store, Version { digest: 0, ..version }, &old).await
            }
            Ok(old) => self.add(store, version, &old).await,
            Err(error) if is_damage(&error) => {
                self.add(store, Version { digest: UNKNOWN_DIGEST, ..version }, &[]).await
            }
            Err(error) => Err(error),
        }
    }

    /// Frees the saved chunk versions that no snapshot reads. The changes that made them unused must be
    /// durable.
    pub(super) async fn reclaim(&self, store: &Store) -> io::Result<()> {
        let garbage = self.table.borrow_mut().take_garbage();
        for batch in garbage.chunks(RECLAIM_SLOTS_MAX) {
            for run in batch.chunk_by(|one, next| slot_offset(*one) + CHUNK_BYTES == slot_offset(*next)) {
                let punch =
                    Operation::Punch { offset: slot_offset(run[0]), bytes: (run.len() * CHUNK) as u64 };
                // Ignore errors: if the space is not freed, later versions reuse it.
                let _ = self.disk.run(punch).await;
            }

            for slot in batch {
                self.table.borrow_mut().stage(*slot, Record::Free);
            }
            self.commit(store).await?;
            self.table.borrow_mut().free.extend(batch);
        }

        Ok(())
    }

    /// Verifies the versions of one page of records, and rewrites the page. Returns the bytes read, or `None`
    /// after the last page.
    pub(super) async fn scrub(&self, store: &Store, page: usize) -> io::Result<Option<u64>> {
        if page * PAGE_RECORDS >= self.table.borrow().records.len() {
            return Ok(None);
        }

        let mut bytes = 0;
        for slot in page * PAGE_RECORDS..(page + 1) * PAGE_RECORDS {
            let version = self.table.borrow().version_in(slot);
            if let Some(version) = version.filter(|version| version.checksum != 0) {
                let _ = self.load(store, slot, version).await;
                bytes += CHUNK_BYTES;
            }
        }

        self.table.borrow_mut().changed_pages.insert(page);
        self.commit(store).await.map(|()| Some(bytes))
    }
}

/// The digest of a chunk as it is stored.
fn digest_of(chunk: &[u8]) -> u64 {
    let entry = |bytes: &[u8; BLOCK]| if is_zero(bytes) { Entry::UNWRITTEN } else { Entry::of(bytes) };
    Entry::digest(&chunk.as_chunks::<BLOCK>().0.iter().map(entry).collect::<Vec<_>>())
}

fn first_block(chunk: u64) -> u64 {
    chunk * (CHUNK_BYTES / BLOCK_BYTES)
}
