//! An in-memory disk that simulates power loss, torn writes, bit rot, lack of space, stalls and failures.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::sync::watch;

use super::pages::Pages;
use crate::disk::{Disk, DiskError, DiskFile, Executor};

/// The unit in which unsynced writes are lost.
const SECTOR_BYTES: u64 = 512;

/// What a crash does to unsynced writes and directory changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    /// All unsynced writes and directory changes are lost.
    All,
    /// Nothing is lost: the process died, but the machine did not.
    Nothing,
    /// Random sectors of each unsynced write are lost, and so are the directory changes after a random point.
    Torn(u64),
}

/// Cheap to clone; all clones are the same disk.
#[derive(Clone)]
pub struct MemDisk {
    state: Arc<Mutex<State>>,
    stalled: Arc<watch::Sender<bool>>,
}

type Names = BTreeMap<String, Arc<Mutex<Data>>>;

#[derive(Default)]
struct State {
    names: Names,
    /// The directory entries on stable storage. `pending_names` has the directory after each unsynced change.
    durable_names: Names,
    pending_names: Vec<Names>,
    capacity: Option<u64>,
    delay: Duration,
    /// Number of writes, syncs and name changes so far.
    operations: u64,
    /// The number of the operation at which the disk crashes.
    crash_at: Option<u64>,
    /// The disk crashes during a write of at least this many bytes.
    crash_in: Option<usize>,
    dead: bool,
    failing_syncs: u32,
}

#[derive(Default)]
struct Data {
    live: Pages,
    durable: Pages,
    /// Unsynced writes, each with its offset and data.
    pending: Vec<(u64, Written)>,
}

#[derive(Clone)]
enum Written {
    /// This many zeroes of a newly created file.
    Zeroes(usize),
    Bytes(Vec<u8>),
}

impl Written {
    fn put(&self, pages: &mut Pages, offset: u64) {
        match self {
            Self::Zeroes(length) => pages.grow(offset as usize + length),
            Self::Bytes(bytes) => pages.put(offset as usize, bytes),
        }
    }

    /// Applies a power loss to the write: each sector of data survives at random. If the write zero-fills a
    /// new file, a prefix of it survives.
    fn tear(&self, pages: &mut Pages, offset: u64, rng: &mut StdRng) {
        match self {
            Self::Zeroes(length) => {
                let sectors = length.div_ceil(SECTOR_BYTES as usize);
                let survived = rng.random_range(0..=sectors) * SECTOR_BYTES as usize;
                pages.grow(offset as usize + survived.min(*length));
            }
            Self::Bytes(bytes) => {
                let mut at = 0;
                while at < bytes.len() {
                    let from = offset + at as u64;
                    let sector_end = (from / SECTOR_BYTES + 1) * SECTOR_BYTES;
                    let length = ((sector_end - from) as usize).min(bytes.len() - at);
                    if rng.random() {
                        pages.put(from as usize, &bytes[at..at + length]);
                    }
                    at += length;
                }
            }
        }
    }
}

impl Default for MemDisk {
    fn default() -> Self {
        Self { state: Arc::default(), stalled: Arc::new(watch::channel(false).0) }
    }
}

impl MemDisk {
    pub fn new() -> Self {
        Self::default()
    }

    /// The disk as the machine finds it after power returns. The old handle returns only errors.
    pub fn crash(&self, loss: Loss) -> Self {
        self.lock().dead = true;
        self.fork(loss)
    }

    /// Returns the disk that [`Self::crash`] would leave, while this disk continues.
    pub fn fork(&self, loss: Loss) -> Self {
        let state = self.lock();
        let mut rng = StdRng::seed_from_u64(match loss {
            Loss::All | Loss::Nothing => 0,
            Loss::Torn(seed) => seed,
        });

        let names = match loss {
            Loss::All => &state.durable_names,
            Loss::Nothing => &state.names,
            Loss::Torn(_) => {
                let survived = rng.random_range(0..=state.pending_names.len());
                survived.checked_sub(1).map_or(&state.durable_names, |at| &state.pending_names[at])
            }
        };

        let names: Names = names
            .iter()
            .map(|(name, data)| {
                let live = survivors(&data.lock().expect("no panics"), loss, &mut rng);
                // If only the process died, its unsynced writes stay in the page cache, and a later power
                // loss can still lose them.
                let data = data.lock().expect("no panics");
                let (durable, pending) = match loss {
                    Loss::Nothing => (data.durable.clone(), data.pending.clone()),
                    Loss::All | Loss::Torn(_) => (live.clone(), Vec::new()),
                };
                (name.clone(), Arc::new(Mutex::new(Data { live, durable, pending })))
            })
            .collect();

        let reborn = State {
            names: names.clone(),
            durable_names: names,
            capacity: state.capacity,
            delay: state.delay,
            ..State::default()
        };
        Self { state: Arc::new(Mutex::new(reborn)), stalled: Arc::new(watch::channel(false).0) }
    }

    /// Makes each group of writes with its sync take this long, also after a crash.
    pub fn set_delay(&self, delay: Duration) {
        self.lock().delay = delay;
    }

    /// Number of operations so far.
    pub fn operations(&self) -> u64 {
        self.lock().operations
    }

    /// Lets `operation` operations succeed, and fails all later ones. The data of the first failed operation
    /// may or may not be there after [`Self::crash`].
    pub fn crash_at(&self, operation: u64) {
        self.lock().crash_at = Some(operation);
    }

    /// Crashes during the next write of at least this many bytes: the longer a write takes, the likelier
    /// power fails in the middle of it.
    pub fn crash_in_write_of(&self, bytes: usize) {
        self.lock().crash_in = Some(bytes);
    }

    /// Whether the crash operation has been reached, or the disk has crashed.
    pub fn is_dead(&self) -> bool {
        self.lock().dead
    }

    /// Sets the total size that all files may have; `None` for no limit.
    pub fn set_capacity(&self, capacity: Option<u64>) {
        self.lock().capacity = capacity;
    }

    /// Total size of all files.
    pub fn used(&self) -> u64 {
        used(&self.lock().names)
    }

    /// While stalled, nothing is written or synced.
    pub fn set_stalled(&self, stalled: bool) {
        self.stalled.send_replace(stalled);
    }

    /// Makes the next syncs fail. As on Linux, their writes never become durable, though they can be read
    /// until power is lost.
    pub fn fail_syncs(&self, count: u32) {
        self.lock().failing_syncs = count;
    }

    /// Simulates bit rot by flipping one bit, on stable storage too.
    pub fn flip(&self, name: &str, byte: u64, bit: u8) {
        let data = self.lock().names.get(name).cloned().expect("the file is there");
        let mut data = data.lock().expect("no panics");

        let at = byte as usize;
        let flip = |pages: &mut Pages| {
            let mut byte = [0];
            if pages.get(at, &mut byte) {
                pages.put(at, &[byte[0] ^ (1 << bit)]);
            }
        };
        flip(&mut data.live);
        flip(&mut data.durable);
    }

    /// A file's bytes.
    pub fn bytes(&self, name: &str) -> Vec<u8> {
        let data = self.lock().names.get(name).cloned().expect("the file is there");
        let data = data.lock().expect("no panics");
        let mut bytes = vec![0; data.live.len()];
        data.live.get(0, &mut bytes);
        bytes
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no one panics while holding the disk")
    }
}

fn used(names: &Names) -> u64 {
    names.values().map(|data| data.lock().expect("no panics").live.len() as u64).sum()
}

fn survivors(data: &Data, loss: Loss, rng: &mut StdRng) -> Pages {
    match loss {
        Loss::Nothing => data.live.clone(),
        Loss::All => data.durable.clone(),
        Loss::Torn(_) => {
            let mut pages = data.durable.clone();
            for (offset, written) in &data.pending {
                written.tear(&mut pages, *offset, rng);
            }
            pages
        }
    }
}

impl State {
    fn alive(&self) -> Result<(), DiskError> {
        if self.dead { Err(DiskError::Failed("the power is off".into())) } else { Ok(()) }
    }

    /// Counts an operation. Returns an error if it is the one at which the disk crashes.
    fn count(&mut self) -> Result<(), DiskError> {
        self.operations += 1;
        if self.crash_at.is_some_and(|at| self.operations > at) {
            self.dead = true;
        }
        self.alive()
    }

    fn record_name_change(&mut self) -> Result<(), DiskError> {
        self.pending_names.push(self.names.clone());
        self.count()
    }

    fn has_space(&self, more: u64) -> Result<(), DiskError> {
        match self.capacity {
            Some(capacity) if used(&self.names) + more > capacity => Err(DiskError::Full),
            _ => Ok(()),
        }
    }
}

impl Disk for MemDisk {
    fn create(&self, name: &str, size: u64) -> Result<Arc<dyn DiskFile>, DiskError> {
        let mut state = self.lock();
        state.alive()?;
        if state.names.contains_key(name) {
            return Err(DiskError::Exists(name.into()));
        }

        state.has_space(size)?;
        let size = size as usize;
        let pending = vec![(0, Written::Zeroes(size))];
        let data = Data { live: Pages::zeroed(size), durable: Pages::default(), pending };
        let data = Arc::new(Mutex::new(data));
        state.names.insert(name.into(), data.clone());
        state.record_name_change()?;
        drop(state);
        Ok(Arc::new(MemFile { disk: self.clone(), data }))
    }

    fn open(&self, name: &str) -> Result<Arc<dyn DiskFile>, DiskError> {
        let state = self.lock();
        state.alive()?;
        let data = state.names.get(name).cloned().ok_or_else(|| DiskError::NotFound(name.into()))?;
        drop(state);
        Ok(Arc::new(MemFile { disk: self.clone(), data }))
    }

    fn rename(&self, from: &str, to: &str) -> Result<(), DiskError> {
        let mut state = self.lock();
        state.alive()?;
        let data = state.names.remove(from).ok_or_else(|| DiskError::NotFound(from.into()))?;
        state.names.insert(to.into(), data);
        state.record_name_change()
    }

    fn remove(&self, name: &str) -> Result<(), DiskError> {
        let mut state = self.lock();
        state.alive()?;
        if state.names.remove(name).is_none() {
            return Ok(());
        }
        state.record_name_change()
    }

    fn list(&self) -> Result<Vec<String>, DiskError> {
        let state = self.lock();
        state.alive()?;
        Ok(state.names.keys().cloned().collect())
    }

    fn sync_dir(&self) -> Result<(), DiskError> {
        let mut state = self.lock();
        state.count()?;
        state.durable_names = state.names.clone();
        state.pending_names.clear();
        Ok(())
    }

    fn place(&self) -> Executor {
        let disk = self.clone();
        Executor::Task(Arc::new(move || {
            let mut stalled = disk.stalled.subscribe();
            let delay = disk.lock().delay;
            Box::pin(async move {
                if !delay.is_zero() {
                    tokio::time::sleep(delay).await;
                }
                // An error means that the disk was dropped. Ignore it here, because the disk operation reports its own failure.
                let _ = stalled.wait_for(|stalled| !*stalled).await;
            })
        }))
    }
}

struct MemFile {
    disk: MemDisk,
    data: Arc<Mutex<Data>>,
}

impl MemFile {
    fn data(&self) -> MutexGuard<'_, Data> {
        self.data.lock().expect("no one panics while holding a file")
    }
}

impl DiskFile for MemFile {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        let mut state = self.disk.lock();
        state.alive()?;

        let end = offset + bytes.len() as u64;
        let more = end.saturating_sub(self.data().live.len() as u64);
        if more > 0 {
            state.has_space(more)?;
        }

        let mut data = self.data();
        data.live.put(offset as usize, bytes);
        data.pending.push((offset, Written::Bytes(bytes.to_vec())));
        drop(data);
        state.dead |= state.crash_in.is_some_and(|least| bytes.len() >= least);
        state.count()
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> Result<(), DiskError> {
        self.disk.lock().alive()?;
        let data = self.data();
        let found = data.live.get(offset as usize, into);
        if found { Ok(()) } else { Err(DiskError::Failed("read beyond the end".into())) }
    }

    fn sync(&self) -> Result<(), DiskError> {
        let mut state = self.disk.lock();
        state.count()?;

        let mut data = self.data();
        let pending = std::mem::take(&mut data.pending);
        if state.failing_syncs > 0 {
            state.failing_syncs -= 1;
            return Err(DiskError::Failed("the device did not sync".into()));
        }

        for (offset, written) in pending {
            written.put(&mut data.durable, offset);
        }

        Ok(())
    }

    fn size(&self) -> Result<u64, DiskError> {
        self.disk.lock().alive()?;
        Ok(self.data().live.len() as u64)
    }
}
