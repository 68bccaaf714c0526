//! Two replicas, damage beside and in recent writes, and a power cut on both after every disk operation.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
};

use scp_replica_file::{Buffer, NO_WITNESSES, Store, WitnessRecord, contradicted, lost_at_crash};

use crate::{
    BLOCK, ENCRYPTED, IMAGE, SMALL, Shape,
    disk::{SECTOR, SimDisk},
    filled, run,
};

const BLOCKS: u64 = 45;
const RECORD: WitnessRecord = [7; 12];

/// The allowed fill bytes of each block's sectors: the last flushed version, and later ones.
type Versions = Vec<Vec<u8>>;

/// Resolves the store's unverified blocks by comparing them with another replica, `witness`, as a volume's head does.
async fn settle(store: &Store, witness: &Store) {
    let mut own = store.entries(0, BLOCKS as usize).await.unwrap();
    for offset in contradicted(0, &mut own, &witness.entries(0, BLOCKS as usize).await.unwrap()) {
        // The read may fail, because the other replica's block may be damaged too, in a part that was clean at the crash.
        if let Ok(block) = witness.read(offset, BLOCK as usize).await {
            store.replace(offset, block).await.unwrap();
        }
    }

    store.accept(0..BLOCKS * BLOCK).await.unwrap();
    assert!(store.unverified_regions(0, 1).await.unwrap().is_empty());
}

/// The blocks that a resync would copy with wrong contents. It does not copy one that is known to be damaged.
async fn wrong_blocks(store: &Store, versions: &Versions) -> Vec<u64> {
    let mut wrong = Vec::new();
    for (block, versions) in (0..).zip(versions) {
        let is_version = |sector: &[u8]| versions.iter().any(|byte| sector == [*byte; SECTOR]);
        match store.read(block * BLOCK, BLOCK as usize).await {
            Ok(found) => wrong.extend((!found.chunks(SECTOR).all(is_version)).then_some(block)),
            Err(_) => assert!([2, 3, 5, 41].contains(&block), "block {block} was never damaged"),
        }
    }
    wrong
}

/// Cuts the power on both replicas, and checks that the source is correct after `settle`. Returns whether it
/// had wrong contents before that.
async fn cut(shape: Shape, disks: &[Rc<SimDisk>; 2], versions: Versions, seed: u64) -> bool {
    let (disk, other) = (disks[0].after_power_cut(seed), disks[1].after_power_cut(!seed));
    let witness = Rc::new(shape.open(other).await.unwrap());
    let source = shape.open(disk.clone()).await.unwrap();
    let was_wrong = !wrong_blocks(&source, &versions).await.is_empty();

    if seed.is_multiple_of(4) {
        // Cut the power again at every operation of the recovery and of `settle`.
        let (witness, versions) = (witness.clone(), versions.clone());
        disk.observer.replace(Some(Box::new(move |disk| {
            let source = run(shape.open(disk.after_power_cut(seed + disk.operations()))).unwrap();
            run(settle(&source, &witness));
            assert_eq!(run(wrong_blocks(&source, &versions)), [0; 0], "second cut, seed {seed}");
        })));
        source.clean().await.unwrap();
    }

    settle(&source, &witness).await;
    assert_eq!(wrong_blocks(&source, &versions).await, [0; 0], "seed {seed}");

    was_wrong
}

/// Returns the number of power cuts, and of those after which the source had damage with a valid checksum.
async fn history(shape: Shape) -> (u64, u64) {
    let ((one, source), (other, witness)) = (shape.create(1).await, shape.create(2).await);
    let first = |block: u64| vec![if (block + 1) * BLOCK <= shape.image { IMAGE } else { 0 }];
    let versions = Rc::new(RefCell::new((0..BLOCKS).map(first).collect::<Versions>()));
    let write = async |block: u64, count: u64, byte: u8| {
        versions.borrow_mut()[block as usize..][..count as usize].iter_mut().for_each(|it| it.push(byte));
        // Either replica may be ahead.
        for store in if block.is_multiple_of(2) { [&source, &witness] } else { [&witness, &source] } {
            match byte {
                0 => store.zero(block * BLOCK..(block + count) * BLOCK).await.unwrap(),
                _ => store.write(block * BLOCK, filled(byte, count * BLOCK)).await.unwrap(),
            }
        }
    };
    let checkpoint = async || {
        source.checkpoint().await.and(witness.checkpoint().await).unwrap();
        versions.borrow_mut().iter_mut().for_each(|it| drop(it.drain(..it.len() - 1)));
    };
    write(0, 8, 1).await;
    write(40, 4, 1).await;
    checkpoint().await;
    source.clean().await.and(witness.clean().await).unwrap();
    let position = |block: u64| source.header().data_offset(block * BLOCK);
    one.flip(position(3) + 9);
    one.flip(position(41) + 600);
    (0..8).for_each(|sector| one.corrupt(position(5) + sector * SECTOR as u64, |bytes| bytes.fill(0)));

    let counts = Rc::new(Cell::new((0, 0)));
    for disk in [&one, &other] {
        let (disks, versions, counts) = ([one.clone(), other.clone()], versions.clone(), counts.clone());
        disk.observer.replace(Some(Box::new(move |_| {
            let (cuts, wrong) = counts.get();
            let was_wrong = run(cut(shape, &disks, versions.borrow().clone(), cuts));
            counts.set((cuts + 1, wrong + u64::from(was_wrong)));
        })));
    }
    for (block, count, byte) in [(2, 1, 2), (4, 1, 2), (9, 2, 2), (7, 1, 0)] {
        write(block, count, byte).await;
    }
    checkpoint().await;
    // Damage a block that was written since its part became dirty.
    one.flip(position(2));
    // The whole region becomes dirty.
    for (block, count, byte) in [(4, 1, 3), (11, 28, 3), (0, 2, 0), (9, 4, 4)] {
        write(block, count, byte).await;
    }
    checkpoint().await;
    write(6, 2, 5).await;
    source.clean().await.and(witness.clean().await).unwrap();
    [one, other].iter().for_each(|disk| drop(disk.observer.take()));
    counts.get()
}

#[test]
fn damage_in_what_is_dirty_at_a_power_cut_loses_against_the_other_replica() {
    for (shape, image) in [(SMALL, 19 * BLOCK), (ENCRYPTED, 19 * BLOCK), (ENCRYPTED, 0)] {
        let (cuts, wrong) =
            run(history(Shape { size: BLOCKS * BLOCK, region: 1024 * BLOCK, image, ..shape }));
        println!("{cuts} power cuts, {wrong} with damage that only the other replica reveals");
        assert!(wrong > cuts / 2);
    }
}

#[test]
fn a_replacement_undoes_neither_a_write_nor_an_acceptance() {
    run(async {
        let (disk, store) = Shape { image: 0, ..SMALL }.create(1).await;
        store.write(0, filled(1, 3 * BLOCK)).await.unwrap();
        let store = Shape { image: 0, ..SMALL }.open(disk).await.unwrap();
        let digests = (store.region_digest(0).await.unwrap(), store.digests(0, BLOCK).await.unwrap());
        store.accept(0..1).await.unwrap();
        assert_eq!((store.region_digest(0).await.unwrap(), store.digests(0, BLOCK).await.unwrap()), digests);

        store.write(BLOCK, filled(2, BLOCK)).await.unwrap();
        for (block, expected) in [(0, 1), (1, 2), (2, 9)] {
            store.replace(block * BLOCK, filled(9, BLOCK)).await.unwrap();
            assert_eq!(store.read(block * BLOCK, 1).await.unwrap()[0], expected);
        }
    });
}

/// Returns the disk of a replica whose first eight blocks were damaged and dirty at a power cut, and a second
/// replica that has them intact.
async fn after_first_cut(shape: Shape) -> (Rc<SimDisk>, Store) {
    let ((disk, source), (_, witness)) = (shape.create(1).await, shape.create(2).await);
    for store in [&source, &witness] {
        store.write(0, filled(1, 12 * BLOCK)).await.unwrap();
        store.checkpoint().await.unwrap();
    }
    (0..8).for_each(|block| disk.flip(source.header().data_offset(block * BLOCK) + 9));
    (disk.after_power_cut(1), witness)
}

async fn contents(store: &Store, block: u64) -> Vec<u8> {
    store.read(block * BLOCK, BLOCK as usize).await.unwrap().to_vec()
}

/// Runs I/O on one replica while its peer is absent after a power cut, and simulates a second cut after every
/// disk operation. Returns the number of cuts checked.
async fn absence(shape: Shape) -> u64 {
    let (disk, witness) = after_first_cut(shape).await;
    let source = shape.open(disk.clone()).await.unwrap();
    // Each block's expected contents once the absent replica has returned; `None` while the block is being changed.
    let expected = Rc::new(RefCell::new(vec![Some(vec![1; BLOCK as usize]); 12]));
    let read = async |block: u64| {
        expected.borrow_mut()[block as usize] = None;
        source.accept(block * BLOCK..(block + 1) * BLOCK).await.unwrap();
        let seen = contents(&source, block).await;
        expected.borrow_mut()[block as usize] = Some(seen);
    };
    let write = async |block: u64, data: Vec<u8>| {
        expected.borrow_mut()[block as usize] = None;
        match data.iter().all(|byte| *byte == 0) {
            true => source.zero(block * BLOCK..(block + 1) * BLOCK).await.unwrap(),
            false => source.write(block * BLOCK, Buffer::from(&data[..])).await.unwrap(),
        }
        source.flush().await.unwrap();
        expected.borrow_mut()[block as usize] = Some(data);
    };
    // Persist the entries that mark the blocks as unverified. Rewriting a block with the same contents then
    // changes only its entry.
    source.recover(usize::MAX).await.unwrap();
    source.clean().await.unwrap();
    read(0).await;
    write(1, contents(&source, 1).await).await;

    let cuts = Rc::new(Cell::new(0));
    let (checked, promised) = (cuts.clone(), expected.clone());
    disk.observer.replace(Some(Box::new(move |disk| {
        for seed in (0..4).map(|seed| disk.operations() * 4 + seed) {
            let source = run(shape.open(disk.after_power_cut(seed))).unwrap();
            if source.header().witnesses != RECORD {
                continue;
            }

            run(settle(&source, &witness));
            for (block, promised) in (0..).zip(promised.borrow().iter()) {
                let found = run(contents(&source, block));
                assert!(promised.as_ref().is_none_or(|it| *it == found), "block {block}, seed {seed}");
            }
            checked.set(checked.get() + 1);
        }
    })));
    source.record_witnesses(RECORD).await.unwrap();
    // Write these blocks first, so that no flush for another block stores their entries.
    write(9, vec![2; BLOCK as usize]).await;
    write(10, vec![0; BLOCK as usize]).await;
    read(2).await;
    write(3, contents(&source, 3).await).await;
    write(11, vec![3; BLOCK as usize]).await;
    write(4, vec![4; BLOCK as usize]).await;
    write(5, vec![0; BLOCK as usize]).await;
    source.checkpoint().await.unwrap();
    source.clean().await.unwrap();
    drop(disk.observer.take());
    cuts.get()
}

#[test]
fn a_recorded_witness_corrects_damage_after_a_second_power_cut_and_undoes_no_write_or_read() {
    for (shape, image) in [(SMALL, 19 * BLOCK), (ENCRYPTED, 0)] {
        assert!(run(absence(Shape { size: BLOCKS * BLOCK, region: 1024 * BLOCK, image, ..shape })) > 50);
    }
}

#[test]
fn a_block_that_has_changed_under_a_record_never_becomes_unverified_again() {
    run(async {
        let shape = Shape { size: BLOCKS * BLOCK, region: 1024 * BLOCK, image: 0, ..SMALL };
        let (disk, _) = after_first_cut(shape).await;
        let store = shape.open(disk.clone()).await.unwrap();
        store.record_witnesses(RECORD).await.unwrap();
        let old = store.read(0, BLOCK as usize).await.unwrap();
        // Flip a bit, which looks like a write that a crash has interrupted.
        disk.flip(store.header().data_offset(0));
        let store = shape.open(disk.clone()).await.unwrap();
        store.write(0, old).await.unwrap();
        let store = shape.open(disk).await.unwrap();
        assert!(!store.has_unverified(0..BLOCK).await.unwrap());
        assert!(store.has_unverified(BLOCK..2 * BLOCK).await.unwrap());

        // Once no block is unverified, `record_witnesses` stores nothing in the header.
        store.accept(0..BLOCKS * BLOCK).await.unwrap();
        store.record_witnesses(NO_WITNESSES).await.unwrap();
        store.record_witnesses(RECORD).await.unwrap();
        assert_eq!(store.header().witnesses, NO_WITNESSES);
    });
}

#[test]
fn a_block_is_not_read_if_its_acceptance_cannot_be_stored() {
    run(async {
        let shape = Shape { size: BLOCKS * BLOCK, region: 1024 * BLOCK, image: 0, ..SMALL };
        let (disk, _) = after_first_cut(shape).await;
        for seed in 0..4 {
            let disk = disk.after_power_cut(seed);
            let store = shape.open(disk.clone()).await.unwrap();
            store.record_witnesses(RECORD).await.unwrap();
            disk.fails_at.set(Some(disk.operations()));
            let (accepted, read) =
                futures::future::join(store.accept(0..BLOCK), store.read(0, BLOCK as usize)).await;
            assert!(accepted.is_err() && read.is_err(), "seed {seed}");
        }
    });
}

#[test]
fn a_block_that_recovery_cannot_read_is_replaceable_until_a_part_of_it_is_written() {
    run(async {
        let shape = Shape { size: BLOCKS * BLOCK, region: 1024 * BLOCK, image: 0, ..SMALL };
        let (disk, witness) = after_first_cut(shape).await;
        let sectors = [9, 10].map(|block| witness.header().data_offset(block * BLOCK) / SECTOR as u64);
        disk.unreadable.borrow_mut().extend(sectors);

        let store = shape.open(disk.clone()).await.unwrap();
        store.record_witnesses(RECORD).await.unwrap();
        store.accept(0..BLOCKS * BLOCK).await.unwrap();
        store.write(10 * BLOCK, filled(2, 512)).await.unwrap();

        let store = shape.open(disk.after_power_cut(0)).await.unwrap();
        assert_eq!(lost_at_crash(0, &store.entries(0, BLOCKS as usize).await.unwrap()), [9 * BLOCK]);
        assert!(store.checksum(9 * BLOCK).await.is_err(), "a head of 0.3 would damage the witness's block");

        store.checksum(9 * BLOCK + Store::OR_LOST).await.unwrap();
        for block in [9, 10] {
            store.replace(block * BLOCK, filled(1, BLOCK)).await.unwrap();
        }
        assert_eq!(store.damage(0, 2).await.unwrap(), [10 * BLOCK]);
    });
}
