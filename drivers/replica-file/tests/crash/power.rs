//! Concurrent random workloads. After every disk operation, copies of the disk lose power, are opened, and are compared with
//! a model.

use std::{
    cell::{Cell, RefCell},
    ops::Range,
    rc::Rc,
};

use futures::future::join_all;
use scp_replica_file::{Replica, Store};

use crate::{
    BLOCK, ENCRYPTED, IMAGE, SMALL, Shape,
    disk::{Random, SECTOR, SimDisk},
    filled, run, sectors,
};

/// Number of concurrent clients. They share blocks, but no sectors.
const CLIENTS: u64 = 3;

/// A model of the contents that each sector may have.
struct Model {
    /// Each sector's versions, from the last flushed one on, with the times at which their writes succeeded.
    versions: RefCell<Vec<Vec<(u8, u64)>>>,
    busy: RefCell<Vec<Range<usize>>>,
    clock: Cell<u64>,
    size: Cell<u64>,
    generation: Cell<u64>,
}

impl Model {
    fn new(shape: Shape) -> Self {
        let first = |sector: u64| vec![(if sector * (SECTOR as u64) < shape.image { IMAGE } else { 0 }, 0)];
        Self {
            versions: RefCell::new((0..4 * shape.size / SECTOR as u64).map(first).collect()),
            busy: RefCell::default(),
            clock: Cell::new(0),
            size: Cell::new(shape.size),
            generation: Cell::new(0),
        }
    }

    fn now(&self) -> u64 {
        self.clock.replace(self.clock.get() + 1) + 1
    }

    /// Drops the versions that were replaced by a write that succeeded before `moment`.
    fn flushed(&self, moment: u64) {
        for versions in self.versions.borrow_mut().iter_mut() {
            versions.drain(..versions.iter().rposition(|(_, done)| *done < moment).unwrap_or(0));
        }
    }

    /// Checks a read without a power cut: a sector has its last successful write, or a later failed one.
    fn check_read(&self, first: usize, found: &[u8]) {
        for (byte, versions) in sectors(found).into_iter().zip(&self.versions.borrow()[first..]) {
            let last = versions.iter().rposition(|(_, done)| *done < u64::MAX).unwrap_or(0);
            assert!(versions[last..].iter().any(|(it, _)| *it == byte), "read {byte}, not {versions:?}");
        }
    }

    async fn check_recovered(&self, store: &Store) -> Result<Vec<u8>, String> {
        let header = store.header();
        if header.size_bytes < self.size.get() || header.generation < self.generation.get() {
            return Err(format!("the header is outdated: {header:?}"));
        }

        let found = store.read(0, header.size_bytes as usize).await.map_err(|error| error.to_string())?;
        let found = sectors(&found);
        for (sector, (byte, versions)) in found.iter().zip(self.versions.borrow().iter()).enumerate() {
            if !versions.iter().any(|(it, _)| it == byte) {
                return Err(format!("sector {sector} has {byte}, which is none of {versions:?}"));
            }
        }
        Ok(found)
    }
}

/// Checks the disk after a power cut. Recovered contents must not change, even after a cut during recovery.
async fn check_power_cut(shape: Shape, model: &Model, disk: &SimDisk, seed: u64) -> Result<(), String> {
    let disk = disk.after_power_cut(seed);
    let store = shape.open(disk.clone()).await.map_err(|error| error.to_string())?;
    let found = model.check_recovered(&store).await?;
    if seed.is_multiple_of(8) {
        disk.observer.replace(Some(Box::new(move |disk| {
            let store =
                run(shape.open(disk.after_power_cut(seed + disk.operations()))).expect("it opens again");
            assert_eq!(sectors(&run(store.read(0, found.len() * SECTOR)).expect("it is intact")), found);
        })));
        store.clean().await.expect("the disk works");
    }

    Ok(())
}

async fn access(store: &Store, model: &Model, random: &Random) {
    let all = model.size.get() / SECTOR as u64;
    let (unit, most) = [(1, 12), (8, 3), (8, 12)][random.below(3) as usize];
    let first = random.below(all / unit) * unit;
    let range = first as usize..(first + unit * (1 + random.below(most))).min(all) as usize;
    if model.busy.borrow().iter().any(|other| other.start < range.end && range.start < other.end) {
        return;
    }

    model.busy.borrow_mut().push(range.clone());
    let (offset, bytes) = (first * SECTOR as u64, (range.len() * SECTOR) as u64);
    let kind = random.below(10);
    if kind < 2 {
        match store.read(offset, bytes as usize).await {
            Ok(found) => model.check_read(range.start, &found),
            Err(error) => assert!(store.ensure_usable().is_err(), "{error}"),
        }
    } else {
        let byte = if kind < 5 { 0 } else { 1 + random.below(200) as u8 };
        model.versions.borrow_mut()[range.clone()].iter_mut().for_each(|it| it.push((byte, u64::MAX)));

        let result = match kind {
            2 | 3 => store.zero(offset..offset + bytes).await,
            _ => store.write(offset, filled(byte, bytes)).await,
        };

        if result.is_ok() {
            let now = model.now();
            for versions in &mut model.versions.borrow_mut()[range.clone()] {
                versions.last_mut().expect("it was pushed above").1 = now;
            }
        }
    }

    model.busy.borrow_mut().retain(|other| *other != range);
}

async fn client(shape: Shape, store: &Store, model: &Model, random: Random) {
    for _ in 0..25 {
        let began = model.now();
        match random.below(20) {
            0..=2 if store.flush().await.is_ok() => model.flushed(began),
            3 => {
                if let Ok(generation) = store.checkpoint().await {
                    model.flushed(began);
                    model.generation.set(model.generation.get().max(generation));
                }
            }
            4 | 5 => drop(store.clean().await),
            6 => {
                for _ in 0..12 {
                    drop(store.tick().await);
                }
            }
            7 => drop(store.scrub(random.below(shape.size)).await),
            8 => {
                let size = (model.size.get() + BLOCK * (1 + random.below(9))).min(2 * shape.size);
                if store.grow(size).await.is_ok() {
                    model.size.set(model.size.get().max(size));
                }
            }
            _ => access(store, model, &random).await,
        }
    }
}

/// Runs a random workload. Returns the number of power cuts, and the violations found.
fn workload(shape: Shape, seed: u64, prepare: impl FnOnce(&SimDisk)) -> (u64, Vec<String>) {
    let ((disk, store), model) = (run(shape.create(seed)), Rc::new(Model::new(shape)));
    let outcome = Rc::new(RefCell::new((0, Vec::new())));
    let (observed, seen) = (model.clone(), outcome.clone());
    let cut = move |disk: &SimDisk| {
        for _ in 0..2 {
            let mut seen = seen.borrow_mut();
            seen.0 += 1;
            let checked = run(check_power_cut(shape, &observed, disk, (seed << 32) + seen.0));
            seen.1.extend(
                checked.err().map(|why| format!("seed {seed}, operation {}: {why}", disk.operations())),
            );
        }
    };

    disk.observer.replace(Some(Box::new(cut.clone())));
    prepare(&disk);
    run(join_all((0..CLIENTS).map(|it| client(shape, &store, &model, Random::new(seed * CLIENTS + it)))));

    let began = model.now();
    if run(store.flush()).is_ok() {
        model.flushed(began);
    }
    cut(&disk);
    assert_eq!(store.damaged_blocks(), 0);

    outcome.take()
}

/// The seeds of `count` workloads. `SCP_STORE_SEEDS` multiplies their number.
fn seeds(count: u64) -> Range<u64> {
    0..count * std::env::var("SCP_STORE_SEEDS").map_or(1, |it| it.parse().expect("it is a number"))
}

#[test]
fn a_power_cut_at_any_disk_operation_loses_no_flushed_write() {
    let mut cuts = 0;
    for seed in seeds(9) {
        let shape = [SMALL, ENCRYPTED, Shape { image: 0, ..ENCRYPTED }][seed as usize % 3];
        let (count, broken) = workload(shape, seed, |_| ());
        assert_eq!(broken.first(), None);
        cuts += count;
    }

    println!("{cuts} power cuts");
    assert!(cuts > 1000);
}

#[test]
fn entries_that_span_sectors_survive_torn_writes() {
    for seed in seeds(1) {
        let shape = Shape { size: 160 * BLOCK, image: 150 * BLOCK, region: 128 * BLOCK, key: None };
        assert_eq!(workload(shape, seed, |_| ()).1.first(), None);
    }
}

#[test]
fn dirty_parts_of_several_blocks_survive_power_cuts() {
    for seed in seeds(1) {
        let shape = Shape { size: 45 * BLOCK, region: 1024 * BLOCK, ..SMALL };
        assert_eq!(workload(shape, seed, |_| ()).1.first(), None);
    }
}

#[test]
fn many_writes_do_not_each_cost_a_sync() {
    let shape = Shape { size: 16 * 1024 * BLOCK, image: 0, region: 1024 * BLOCK, key: None };
    run(async {
        let (disk, store) = shape.create(1).await;
        let (before, random) = (disk.syncs.get(), Random::new(1));
        for _ in 0..500 {
            store.write(random.below(16 * 1024) * BLOCK, filled(1, BLOCK)).await.unwrap();
        }
        assert!(disk.syncs.get() - before <= 16 + 16, "sixteen for parts, and one for each region");
    });
}

#[test]
fn a_failed_write_or_sync_loses_no_flushed_write_and_damages_no_block() {
    for seed in seeds(12) {
        let fail = |disk: &SimDisk| disk.fails_at.set(Some(disk.operations() + Random::new(seed).below(80)));
        assert_eq!(workload([SMALL, ENCRYPTED][seed as usize % 2], seed, fail).1.first(), None);
    }
}

#[test]
fn the_power_cuts_notice_missing_syncs() {
    assert!(!workload(SMALL, 0, |disk| disk.ignores_syncs.set(true)).1.is_empty());
}

#[test]
fn growth_by_a_page_of_the_table_is_atomic() {
    let shape = Shape { size: 500 * BLOCK, image: 0, region: BLOCK, key: None };
    let (disk, store) = run(shape.create(1));
    disk.observer.replace(Some(Box::new(move |disk| {
        for seed in 0..16 {
            let store = run(shape.open(disk.after_power_cut(seed))).expect("it opens");
            let last = store.header().size_bytes - BLOCK;
            assert_eq!(sectors(&run(store.read(last, SECTOR)).expect("it is intact")), [0]);
        }
    })));
    run(store.grow(1100 * BLOCK)).expect("it grows");
    assert_eq!(run(shape.open(disk.after_power_cut(0))).unwrap().header().size_bytes, 1100 * BLOCK);
}

#[test]
fn a_crash_rereads_only_dirty_regions_and_their_number_is_bounded() {
    let shape = Shape { size: 3000 * BLOCK, image: 0, region: BLOCK, key: None };
    run(async {
        let (disk, store) = shape.create(1).await;
        let byte = |block: u64| 1 + (block % 200) as u8;
        for first in (0..3000).step_by(30) {
            let writes =
                (first..first + 30).map(|block| store.write(block * BLOCK, filled(byte(block), BLOCK)));
            assert!(join_all(writes).await.iter().all(Result::is_ok));
        }

        store.flush().await.unwrap();
        let recovered = shape.open(disk.after_power_cut(1)).await.unwrap();
        assert!((1..=1536 + 30).contains(&recovered.recover(0).await.unwrap()));

        for block in 0..3000 {
            assert_eq!(recovered.read(block * BLOCK, 1).await.unwrap()[0], byte(block));
        }

        for _ in 0..10 {
            store.tick().await.unwrap();
        }
        store.write(0, filled(1, BLOCK)).await.unwrap();

        let disk = disk.after_power_cut(1);
        let recovered = shape.open(disk.clone()).await.unwrap();
        let before = disk.read_bytes.get();
        assert_eq!(recovered.recover(1).await.unwrap(), 0);
        assert_eq!(disk.read_bytes.get() - before, 2 * BLOCK, "one region and its entries");
    });
}

#[test]
fn flushes_that_arrive_together_share_a_sync() {
    run(async {
        let (disk, store) = Shape { image: 0, ..SMALL }.create(1).await;
        store.write(0, filled(1, BLOCK)).await.unwrap();
        let before = disk.syncs.get();
        assert!(join_all((0..16).map(|_| store.flush())).await.iter().all(Result::is_ok));
        assert_eq!(disk.syncs.get() - before, 1);
    });
}

#[test]
fn a_snapshot_shows_one_moment_and_tracking_finds_every_change() {
    const CHUNK: u64 = scp_replica_file::CHUNK_BYTES;

    let shape = Shape { size: 8 * CHUNK, region: 2 * CHUNK, ..ENCRYPTED };
    for seed in 0..20 {
        run(async {
            let (replica, random) = (Replica::new(shape.create(seed).await.1), Random::new(seed));
            replica.write(3 * BLOCK, filled(b'x', 3 * CHUNK)).await.unwrap();

            let before = sectors(&replica.store().read(0, shape.size as usize).await.unwrap());
            let scratch = SimDisk::new(seed);
            replica.freeze(scratch.clone()).await.unwrap();
            replica.next_round();

            let snapshot = replica.snapshot().unwrap();
            let step = async |_| {
                let (offset, bytes) = (random.below(790) * 512, (1 + random.below(100)) * 512);
                match random.below(4) {
                    0 => replica.zero(offset..offset + bytes).await.unwrap(),
                    1 => replica.write(offset, filled(9, bytes)).await.unwrap(),
                    _ => {
                        let found = snapshot.read(replica.store(), offset, bytes as usize).await.unwrap();
                        assert!(before[offset as usize / SECTOR..].starts_with(&sectors(&found)));
                    }
                }
            };

            join_all((0..12).map(step)).await;
            assert_eq!(
                sectors(&snapshot.read(replica.store(), 0, shape.size as usize).await.unwrap()),
                before
            );
            assert!(!scratch.contains(&[b'x'; 16]), "saved chunks are encrypted");

            replica.next_round();
            let after = sectors(&replica.store().read(0, shape.size as usize).await.unwrap());
            let mut changed = (0..after.len()).filter(|at| after[*at] != before[*at]);
            assert!(
                changed.all(|at| replica.has_changed((at * SECTOR) as u64))
                    && !replica.has_changed(7 * CHUNK + BLOCK * 15)
            );
        });
    }
}

#[test]
fn a_full_disk_fails_the_snapshot_and_not_the_write() {
    run(async {
        let (replica, scratch) = (Replica::new(SMALL.create(1).await.1), SimDisk::new(1));
        replica.freeze(scratch.clone()).await.unwrap();
        scratch.fails_at.set(Some(scratch.operations()));
        replica.write(0, filled(1, BLOCK)).await.unwrap();
        assert!(replica.snapshot().unwrap().read(replica.store(), 0, SECTOR).await.is_err());
    });
}

#[test]
fn the_digests_of_a_snapshot_stay_while_the_store_changes() {
    async fn digests(replica: &Replica, region: u64) -> (u64, [u64; 4]) {
        let (snapshot, store) = (replica.snapshot().unwrap(), replica.store());
        (
            snapshot.region_digest(store, region).await.unwrap(),
            snapshot.segment_digests(store, region).await.unwrap(),
        )
    }

    // A segment has two blocks. The image ends in the tenth segment.
    let shape = Shape { size: 30 * BLOCK, ..ENCRYPTED };
    for seed in 0..20 {
        run(async {
            let (replica, twin) =
                (Replica::new(shape.create(seed).await.1), Replica::new(shape.create(seed).await.1));
            for it in [&replica, &twin] {
                it.write(22 * BLOCK, filled(1, 4 * BLOCK)).await.unwrap();
                it.zero(16 * BLOCK..19 * BLOCK).await.unwrap();
                it.zero(24 * BLOCK..26 * BLOCK).await.unwrap();
                it.freeze(SimDisk::new(seed)).await.unwrap();
            }
            twin.store().clean().await.unwrap();
            let before = join_all((0..4).map(|region| digests(&twin, region))).await;
            assert_eq!(before[2].1.map(|it| it == 0), [true, false, true, false], "trim, image, hole, data");
            assert_eq!(before[3], (0, [0; 4]));

            replica.store().grow(32 * BLOCK).await.unwrap();
            let step = async |block: u64| {
                replica.write(block * BLOCK, filled(2, BLOCK)).await.unwrap();
                for region in 0..4 {
                    assert_eq!(digests(&replica, region).await, before[region as usize]);
                }
            };
            join_all([0, 1, 16, 22, 23, 31].map(step)).await;

            replica.freeze(SimDisk::new(seed)).await.unwrap();
            let after = digests(&replica, 2).await;
            assert_ne!(after.0, before[2].0);
            assert_eq!(
                [0, 1, 2, 3].map(|at: usize| after.1[at] == before[2].1[at]),
                [false, true, true, false]
            );
            assert_eq!(digests(&replica, 1).await, before[1]);
        });
    }
}
