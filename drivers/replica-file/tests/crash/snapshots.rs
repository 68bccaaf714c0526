//! Durable snapshots. After every operation on either file, copies of both lose power, are opened, and are compared with a model.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    io,
    rc::Rc,
};

use futures::future::{LocalBoxFuture, join, join_all};
use scp_replica_file::{
    Buffer, CHUNK_BYTES as CHUNK, Replica, SnapshotDirectory, SnapshotSpec,
    disk::{Disk, Operation},
    is_damage,
};

use crate::{
    BLOCK, ENCRYPTED, Shape,
    disk::{Random, SimDisk},
    filled, run, sectors,
};

/// The image ends in the second chunk, and the volume in the fourth.
const SHAPE: Shape = Shape { size: 3 * CHUNK + BLOCK, region: 2 * CHUNK, ..ENCRYPTED };
/// The offsets of the first records and of the first slot in a snapshot file.
const RECORDS: u64 = CHUNK;
const SLOTS: u64 = RECORDS + (1 << 20);

struct Server {
    live: Rc<SimDisk>,
    /// The snapshot file's disk. It stays after its removal, as it may after a power cut.
    file: RefCell<Rc<SimDisk>>,
    /// The sectors of each snapshot, and whether it must exist.
    model: RefCell<BTreeMap<u128, (Vec<u8>, bool)>>,
    random: Random,
    is_observed: Cell<bool>,
    is_starved: Cell<bool>,
}

struct Directory(Rc<Server>);

impl SnapshotDirectory for Directory {
    fn create(&self, number: u64) -> LocalBoxFuture<'_, io::Result<Rc<dyn Disk>>> {
        let disk = SimDisk::new(self.0.random.below(1000));
        self.0.observe(&disk);
        self.0.file.replace(disk);
        self.open(number)
    }

    fn open(&self, _: u64) -> LocalBoxFuture<'_, io::Result<Rc<dyn Disk>>> {
        let disk: Rc<dyn Disk> = Rc::new(Starvable(self.0.clone(), self.0.file()));
        Box::pin(async move { Ok(disk) })
    }

    fn remove(&self, _: u64, _: Option<String>) -> LocalBoxFuture<'_, ()> {
        Box::pin(async {})
    }
}

impl Server {
    async fn new(seed: u64) -> (Rc<Self>, Replica) {
        let (server, replica) = Self::open(SHAPE.create(seed).await.0, SimDisk::new(seed), seed).await;
        replica.write(BLOCK, filled(b'x', 2 * CHUNK)).await.unwrap();
        server.observe(&server.live);
        (server, replica)
    }

    async fn open(live: Rc<SimDisk>, file: Rc<SimDisk>, seed: u64) -> (Rc<Self>, Replica) {
        let (store, file) = (SHAPE.open(live.clone()).await.unwrap(), RefCell::new(file));
        let (model, is_observed, is_starved) = Default::default();
        let server = Rc::new(Self { live, file, model, random: Random::new(seed), is_observed, is_starved });
        (server.clone(), Replica::open(store, Box::new(Directory(server))).await.unwrap())
    }

    fn file(&self) -> Rc<SimDisk> {
        self.file.borrow().clone()
    }

    fn observe(self: &Rc<Self>, disk: &SimDisk) {
        let server = Rc::downgrade(self);
        disk.observer.replace(Some(Box::new(move |_: &SimDisk| {
            if let Some(server) = server.upgrade().filter(|server| server.is_observed.get()) {
                run(server.check_power_cut());
            }
        })));
    }

    async fn after_power_cut(&self) -> Replica {
        let seed = self.random.below(1 << 32);
        Self::open(self.live.after_power_cut(seed), self.file().after_power_cut(seed + 1), seed).await.1
    }

    /// Simulates a power cut, and compares the recovered replica with the model, sometimes after using it.
    async fn check_power_cut(&self) {
        let replica = self.after_power_cut().await;
        if self.random.below(4) == 0 {
            replica.retain_snapshots(&|_| true).await.unwrap();
            replica.write(self.random.below(3) * CHUNK, filled(0xfd, BLOCK)).await.unwrap();
        }
        self.check(&replica).await;
    }

    async fn check(&self, replica: &Replica) {
        let model = self.model.borrow().clone();
        assert!(replica.snapshots().iter().all(|it| model.contains_key(&it.spec.id)), "a removal is durable");

        for (id, (expected, is_required)) in model {
            match replica.find_snapshot(id) {
                Some(_) => assert_eq!(contents(replica, id).await.unwrap(), expected, "snapshot {id}"),
                None => assert!(!is_required, "snapshot {id} is lost"),
            }
        }
    }

    fn record(&self, id: u128, contents: &[u8]) {
        self.model.borrow_mut().insert(id, (sectors(contents), false));
    }

    fn require(&self, id: u128) {
        self.model.borrow_mut().get_mut(&id).unwrap().1 = true;
    }

    async fn take(&self, replica: &Replica, id: u128) {
        self.record(
            id,
            &replica.store().read(0, replica.store().header().size_bytes as usize).await.unwrap(),
        );
        replica.take_snapshot(id, 0).await.unwrap();
        self.require(id);
    }

    async fn receive(&self, replica: &Replica, id: u128) {
        let mut data = replica.store().read(0, SHAPE.size as usize).await.unwrap();
        data[..CHUNK as usize].fill(0);
        data[2 * CHUNK as usize..].fill(id as u8);
        self.record(id, &data);
        put_all(replica, id, &data).await;
        self.require(id);
    }

    async fn remove(&self, replica: &Replica, id: u128) {
        self.model.borrow_mut().get_mut(&id).unwrap().1 = false;
        replica.retain_snapshots(&|spec| spec.id != id).await.unwrap();
        self.model.borrow_mut().remove(&id);
    }

    /// Issues concurrent writes and trims, without a flush.
    async fn write(&self, replica: &Replica) {
        let step = async |_: u32| {
            let bytes = (1 + self.random.below(24)) * 512;
            let offset = self.random.below((replica.store().header().size_bytes - bytes) / 512 + 1) * 512;
            match self.random.below(3) {
                0 => replica.zero(offset..offset + bytes).await.unwrap(),
                _ => replica.write(offset, filled(1 + self.random.below(99) as u8, bytes)).await.unwrap(),
            }
        };
        join_all((0..3).map(step)).await;
    }
}

async fn contents(replica: &Replica, id: u128) -> io::Result<Vec<u8>> {
    let snapshot = replica.find_snapshot(id).unwrap();
    Ok(sectors(&snapshot.read(replica.store(), 0, snapshot.spec.size_bytes as usize).await?))
}

async fn put_all(replica: &Replica, id: u128, data: &[u8]) {
    let snapshot =
        replica.begin_receive(SnapshotSpec { id, index: 0, size_bytes: SHAPE.size }).await.unwrap();
    for (chunk, data) in (0..).zip(data.chunks(CHUNK as usize)) {
        snapshot.put(replica.store(), chunk, data).await.unwrap();
    }
    replica.finish_receive(&snapshot).await.unwrap();
}

#[test]
fn snapshots_survive_a_power_cut_at_every_step_of_take_write_receive_and_remove() {
    for (seed, removals) in [(0, [2, 1, 4, 3]), (1, [4, 3, 2, 1]), (2, [3, 1, 2, 4])] {
        run(async {
            let (server, replica) = Server::new(seed).await;
            server.is_observed.set(true);

            for id in [1, 2] {
                server.take(&replica, id).await;
                server.write(&replica).await;
            }

            join(server.receive(&replica, 3), server.write(&replica)).await;
            replica.store().grow(5 * CHUNK).await.unwrap();
            server.take(&replica, 4).await;
            assert!(!server.file().contains(&[b'x'; 16]), "saved chunks are encrypted");

            for id in removals {
                join(server.remove(&replica, id), server.write(&replica)).await;
                server.check(&replica).await;
            }
            assert_eq!(replica.store().header().snapshot_file, 0);

            join(server.receive(&replica, 5), server.write(&replica)).await;
            server.write(&replica).await;
            server.check(&replica).await;
        });
    }
}

#[test]
fn a_full_disk_discards_snapshots_durably_and_the_write_succeeds() {
    // Saving a chunk takes six disk operations: data write, header read, sync, two writes, sync. `Some(n)`
    // makes operation `n` fail; `None` makes the write to the store itself fail.
    for failing in [Some(0), Some(2), Some(3), Some(4), Some(5), None] {
        run(async {
            let (server, replica) = Server::new(1).await;
            server.take(&replica, 1).await;
            server.model.borrow_mut().get_mut(&1).unwrap().1 = false;

            if failing.is_none() {
                replica.write(0, filled(1, 2 * BLOCK)).await.unwrap();
            }

            let disk = if failing.is_some() { server.file() } else { server.live.clone() };
            disk.fails_at.set(Some(disk.operations() + failing.unwrap_or(0)));
            server.is_observed.set(true);

            let written = join_all([0, BLOCK].map(|offset| replica.write(offset, filled(2, BLOCK)))).await;
            assert!(written.iter().all(Result::is_ok), "{failing:?}");
            assert!(replica.snapshots().is_empty() && server.after_power_cut().await.snapshots().is_empty());
            server.take(&replica, 2).await;
        });
    }
}

/// A disk whose operations fail with `ENOMEM` while its server is starved.
struct Starvable(Rc<Server>, Rc<SimDisk>);

impl Disk for Starvable {
    fn run(&self, operation: Operation) -> LocalBoxFuture<'_, io::Result<Buffer>> {
        if self.0.is_starved.get() {
            return Box::pin(async { Err(io::ErrorKind::OutOfMemory.into()) });
        }
        self.1.run(operation)
    }

    fn length(&self) -> u64 {
        self.1.length()
    }
}

#[test]
fn a_transient_error_fails_a_read_a_write_or_the_start_and_keeps_the_snapshots() {
    run(async {
        let (server, replica) = Server::new(1).await;
        server.take(&replica, 1).await;
        replica.write(0, filled(1, BLOCK)).await.unwrap();

        for is_damaged in [true, false] {
            server
                .file()
                .unreadable
                .replace(is_damaged.then_some((SLOTS + CHUNK) / 512).into_iter().collect());
            replica.scrub_snapshots(0).await.unwrap();
            assert_eq!(replica.snapshots()[0].is_damaged, is_damaged);
        }

        server.is_starved.set(true);
        assert!(contents(&replica, 1).await.is_err());

        for _ in 0..2 {
            assert!(replica.write(CHUNK, filled(2, BLOCK)).await.is_err());
        }
        assert!(!replica.snapshots()[0].is_damaged);

        let store = SHAPE.open(server.live.clone()).await.unwrap();
        assert!(Replica::open(store, Box::new(Directory(server.clone()))).await.is_err());
        server.check_power_cut().await;
    });
}

#[test]
fn an_earlier_copy_of_either_file_or_a_zeroed_record_discards_the_snapshots() {
    run(async {
        let (server, replica) = Server::new(1).await;
        server.take(&replica, 1).await;

        let copies = || (server.live.after_power_cut(0), server.file().after_power_cut(0));
        let earlier = copies();
        replica.write(0, filled(1, BLOCK)).await.unwrap();
        server.take(&replica, 2).await;

        let zeroed = copies();
        zeroed.1.corrupt(RECORDS + 512, |sector| sector.fill(0));

        for (live, file) in [(earlier.0, copies().1), (copies().0, earlier.1), zeroed] {
            assert!(Server::open(live, file, 0).await.1.snapshots().is_empty());
        }
        server.check_power_cut().await;
    });
}

#[test]
fn damage_fails_one_chunk_of_a_snapshot_until_that_is_received_again() {
    run(async {
        let (server, replica) = Server::new(1).await;
        let (store, data) = (replica.store(), replica.store().read(0, SHAPE.size as usize).await.unwrap());
        server.take(&replica, 1).await;
        replica.write(0, filled(1, BLOCK)).await.unwrap();
        // A repair of the store also repairs the snapshot.
        server.live.flip(store.header().data_offset(CHUNK));
        assert!(contents(&replica, 1).await.is_err_and(|error| is_damage(&error)));
        replica.write(CHUNK, filled(b'x', BLOCK)).await.unwrap();
        server.check(&replica).await;

        server.file().flip(SLOTS + CHUNK);
        assert_eq!(replica.scrub_snapshots(0).await.unwrap(), Some(CHUNK));
        assert!(server.after_power_cut().await.snapshots()[0].is_damaged);
        server.live.flip(store.header().data_offset(CHUNK));
        replica.write(CHUNK, filled(2, BLOCK)).await.unwrap();
        let snapshot = replica.find_snapshot(1).unwrap();
        for chunk in 0..3 {
            assert_eq!(snapshot.read(store, chunk * CHUNK, 512).await.is_ok(), chunk == 2);
        }
        put_all(&replica, 1, &data).await;
        let held: Vec<_> = replica.snapshots().iter().map(|it| (it.is_damaged, it.saved_bytes)).collect();
        assert_eq!(held, [(false, 2 * CHUNK)]);
        server.check_power_cut().await;
    });
}

#[test]
fn only_the_first_write_to_a_chunk_syncs_and_the_file_grows() {
    run(async {
        let (server, replica) = Server::new(1).await;
        replica.store().grow(128 * CHUNK).await.unwrap();
        server.take(&replica, 1).await;

        let before = server.file().syncs.get();
        replica.zero(3 * CHUNK..128 * CHUNK).await.unwrap();

        for byte in [1, 2] {
            replica.write(0, filled(byte, 3 * CHUNK)).await.unwrap();
        }
        assert_eq!(server.file().syncs.get() - before, 2);

        let written = join_all((3..128).map(|chunk| replica.write(chunk * CHUNK, filled(3, BLOCK)))).await;
        assert!(written.iter().all(Result::is_ok));
        assert!(server.file().syncs.get() - before < 30, "concurrent writes share syncs");
        assert_eq!(replica.snapshots()[0].saved_bytes, 3 * CHUNK);
        server.check_power_cut().await;
    });
}
