//! A simulated disk. It remembers every version of a sector since the last sync, so it can show what a power cut would leave.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    io,
    rc::Rc,
    task::Poll,
};

use futures::future::LocalBoxFuture;
use scp_replica_file::{
    Buffer,
    disk::{Disk, Operation},
    is_zero,
};

pub const SECTOR: usize = 512;

/// A SplitMix64 random number generator.
pub struct Random(pub Cell<u64>);

impl Random {
    pub fn new(seed: u64) -> Self {
        Self(Cell::new(seed))
    }

    pub fn below(&self, bound: u64) -> u64 {
        self.0.set(self.0.get().wrapping_add(0x9e37_79b9_7f4a_7c15));
        let mixed = (self.0.get() ^ (self.0.get() >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % bound
    }
}

/// A sector's contents; `None` means zeros.
type Sector = Option<Rc<[u8]>>;

#[derive(Clone, Default)]
struct Contents {
    sectors: BTreeMap<u64, Rc<[u8]>>,
    length: u64,
}

impl Contents {
    fn apply(&mut self, change: &Change) {
        match change {
            Change::Sector(number, Some(bytes)) => drop(self.sectors.insert(*number, bytes.clone())),
            Change::Sector(number, None) => drop(self.sectors.remove(number)),
            Change::Length(length) => self.length = self.length.max(*length),
        }
    }
}

enum Change {
    Sector(u64, Sector),
    Length(u64),
}

/// A callback that runs after each operation except a read takes effect, before the store gets the result.
pub type Observer = Box<dyn Fn(&SimDisk)>;

pub struct SimDisk {
    durable: RefCell<Contents>,
    visible: RefCell<Contents>,
    /// The unsynced changes, each with the number of its operation.
    unsynced: RefCell<Vec<(u64, Change)>>,
    operations: Cell<u64>,
    random: Random,
    pub observer: RefCell<Option<Observer>>,
    /// The write or sync with this number fails. A write has then changed some of its sectors.
    pub fails_at: Cell<Option<u64>>,
    /// Sectors that cannot be read until they are written.
    pub unreadable: RefCell<BTreeSet<u64>>,
    pub ignores_syncs: Cell<bool>,
    pub syncs: Cell<u64>,
    pub read_bytes: Cell<u64>,
}

impl SimDisk {
    pub fn new(seed: u64) -> Rc<Self> {
        Self::with(Contents::default(), seed)
    }

    pub fn holding(bytes: &[u8]) -> Rc<Self> {
        let sectors =
            (0..).zip(bytes.as_chunks::<SECTOR>().0.iter().map(|sector| Rc::from(&sector[..]))).collect();
        Self::with(Contents { sectors, length: bytes.len() as u64 }, 0)
    }

    fn with(contents: Contents, seed: u64) -> Rc<Self> {
        Rc::new(Self {
            durable: RefCell::new(contents.clone()),
            visible: RefCell::new(contents),
            unsynced: RefCell::default(),
            operations: Cell::new(0),
            random: Random::new(seed),
            observer: RefCell::default(),
            fails_at: Cell::new(None),
            unreadable: RefCell::default(),
            ignores_syncs: Cell::new(false),
            syncs: Cell::new(0),
            read_bytes: Cell::new(0),
        })
    }

    /// Returns a copy of the disk as a power cut would leave it: some unsynced operations are lost, and
    /// others are applied fully or in part.
    pub fn after_power_cut(&self, seed: u64) -> Rc<Self> {
        let (random, mut contents) = (Random::new(seed), self.durable.borrow().clone());
        for operation in self.unsynced.borrow().chunk_by(|one, other| one.0 == other.0) {
            let kept_of_two = random.below(3);
            operation.iter().filter(|_| random.below(2) < kept_of_two).for_each(|(_, it)| contents.apply(it));
        }
        Self::with(contents, seed)
    }

    pub fn operations(&self) -> u64 {
        self.operations.get()
    }

    /// The numbers of the sectors that are not zero.
    pub fn sectors(&self) -> Vec<u64> {
        self.visible.borrow().sectors.keys().copied().collect()
    }

    pub fn contains(&self, bytes: &[u8]) -> bool {
        self.visible.borrow().sectors.values().any(|sector| sector.windows(bytes.len()).any(|it| it == bytes))
    }

    /// Changes a sector as a failing disk or another program does.
    pub fn corrupt(&self, offset: u64, change: impl FnOnce(&mut [u8])) {
        let number = offset / SECTOR as u64;
        let mut bytes = self.visible.borrow().sectors.get(&number).map_or(vec![0; SECTOR], |it| it.to_vec());
        change(&mut bytes);
        let change = Change::Sector(number, Some(bytes.into()));
        self.visible.borrow_mut().apply(&change);
        self.durable.borrow_mut().apply(&change);
    }

    pub fn flip(&self, offset: u64) {
        self.corrupt(offset, |bytes| bytes[offset as usize % SECTOR] ^= 0x10);
    }

    fn change(&self, operation: u64, change: Change) {
        self.visible.borrow_mut().apply(&change);
        self.unsynced.borrow_mut().push((operation, change));
    }

    fn observe(&self) {
        if let Some(observer) = &*self.observer.borrow() {
            observer(self);
        }
    }

    /// Lets other operations overtake this one.
    async fn delay(&self) {
        let mut turns = self.random.below(4);
        std::future::poll_fn(|context| {
            let Some(left) = turns.checked_sub(1) else { return Poll::Ready(()) };
            turns = left;
            context.waker().wake_by_ref();
            Poll::Pending
        })
        .await;
    }

    fn read(&self, offset: u64, buffer: &mut Buffer) -> io::Result<()> {
        let sectors = offset / SECTOR as u64..(offset + buffer.len() as u64) / SECTOR as u64;
        if self.unreadable.borrow().range(sectors.clone()).next().is_some() {
            return Err(io::Error::from_raw_os_error(5));
        }

        self.read_bytes.set(self.read_bytes.get() + buffer.len() as u64);
        for (number, bytes) in self.visible.borrow().sectors.range(sectors.clone()) {
            buffer[(number - sectors.start) as usize * SECTOR..][..SECTOR].copy_from_slice(bytes);
        }

        Ok(())
    }

    async fn execute(&self, operation: Operation) -> io::Result<Buffer> {
        let id = self.operations.replace(self.operations.get() + 1);
        // A sync covers only what had taken effect when it started.
        let covered: BTreeSet<u64> = match operation {
            Operation::Sync => self.unsynced.borrow().iter().map(|(id, _)| *id).collect(),
            _ => BTreeSet::new(),
        };
        self.delay().await;

        let (fails, is_read) = (self.fails_at.get() == Some(id), matches!(operation, Operation::Read { .. }));
        let is_done = || !fails || self.random.below(2) == 0;
        let mut result = Buffer::default();
        match operation {
            Operation::Read { offset, mut buffer } => {
                result = self.read(offset, &mut buffer).map(|()| buffer)?
            }
            Operation::Write { offset, buffer } => {
                assert!(offset % 4096 == 0 && buffer.len() % 4096 == 0, "direct I/O needs alignment");
                assert!(offset + buffer.len() as u64 <= self.length(), "the write is within the file");
                for (number, bytes) in
                    (offset / SECTOR as u64..).zip(buffer.chunks(SECTOR)).filter(|_| is_done())
                {
                    self.unreadable.borrow_mut().remove(&number);
                    self.change(id, Change::Sector(number, (!is_zero(bytes)).then(|| bytes.into())));
                }
            }
            Operation::Punch { offset, bytes } => {
                let sectors = offset / SECTOR as u64..(offset + bytes) / SECTOR as u64;
                sectors
                    .filter(|_| is_done())
                    .for_each(|number| self.change(id, Change::Sector(number, None)));
            }
            Operation::Sync if fails || self.ignores_syncs.get() => {}
            Operation::Sync => {
                self.syncs.set(self.syncs.get() + 1);
                let mut unsynced = self.unsynced.borrow_mut();
                let count = unsynced.iter().take_while(|(id, _)| covered.contains(id)).count();
                unsynced.drain(..count).for_each(|(_, change)| self.durable.borrow_mut().apply(&change));
            }
            Operation::Grow { length } => self.change(id, Change::Length(length)),
        }

        if !is_read {
            self.observe();
        }
        self.delay().await;
        if fails && !is_read { Err(io::ErrorKind::StorageFull.into()) } else { Ok(result) }
    }
}

impl Disk for SimDisk {
    fn run(&self, operation: Operation) -> LocalBoxFuture<'_, io::Result<Buffer>> {
        Box::pin(self.execute(operation))
    }

    fn length(&self) -> u64 {
        self.visible.borrow().length
    }
}
