//! Flipped bits, unreadable sectors, other keys, and earlier copies of a file.

use std::rc::Rc;

use scp_replica_file::{Source, Store, is_damage};

use crate::{
    BLOCK, ENCRYPTED, SMALL, Shape,
    disk::{SECTOR, SimDisk},
    filled, run, sectors,
};

/// A clean store with data in blocks 2 to 4 and 24, and a trimmed block 6.
async fn written(shape: Shape) -> (Rc<SimDisk>, Store) {
    let (disk, store) = shape.create(1).await;
    store.write(2 * BLOCK, filled(1, 3 * BLOCK)).await.unwrap();
    store.zero(6 * BLOCK..7 * BLOCK).await.unwrap();
    store.write(24 * BLOCK, filled(2, BLOCK)).await.unwrap();
    store.clean().await.unwrap();
    (disk, store)
}

async fn scrub(store: &Store) -> Vec<u64> {
    let mut offset = 0;
    while offset < store.header().size_bytes {
        offset = store.scrub(offset).await.unwrap().0;
    }
    store.damage(0, 100).await.unwrap().into_iter().map(|offset| offset / BLOCK).collect()
}

#[test]
fn no_flipped_bit_and_no_zeroed_sector_is_ever_read_as_data() {
    run(async {
        let (disk, store) = written(ENCRYPTED).await;
        let expected = sectors(&store.read(0, SMALL.size as usize).await.unwrap());
        let places = disk.sectors().into_iter().flat_map(|it| [0, 16, 23, 48, 511, 512].map(|at| (it, at)));
        for (sector, at) in places {
            let (disk, offset) = (disk.after_power_cut(0), sector * SECTOR as u64);
            if at == 512 {
                disk.corrupt(offset, |bytes| bytes.fill(0))
            } else {
                disk.flip(offset + at)
            }

            let store = match ENCRYPTED.open(disk).await {
                Ok(store) => store,
                Err(error) => {
                    assert!(is_damage(&error) && offset == 0, "sector {sector}: {error}");
                    continue;
                }
            };

            let damaged = scrub(&store).await;
            for (block, expected) in (0..).zip(expected.chunks(8)) {
                match store.read(block * BLOCK, BLOCK as usize).await {
                    Ok(found) => assert_eq!(sectors(&found), expected, "sector {sector}, byte {at}"),
                    Err(error) => assert!(is_damage(&error) && damaged.contains(&block), "{error}"),
                }
            }
        }
    });
}

#[test]
fn one_bad_sector_of_metadata_loses_nothing_and_is_repaired() {
    let damages: [fn(&SimDisk, u64); 3] = [
        |disk, offset| disk.flip(offset + 4),
        |disk, offset| disk.corrupt(offset, |bytes| bytes.fill(0)),
        |disk, offset| disk.unreadable.borrow_mut().extend([offset / SECTOR as u64]),
    ];

    let pages = [0, BLOCK, SMALL.header().entries_offset(0), SMALL.header().entries_offset(3)];
    let offsets = pages.into_iter().flat_map(|page| (page..page + BLOCK).step_by(SECTOR));
    for (offset, damage) in offsets.flat_map(|offset| damages.map(|damage| (offset, damage))) {
        // Do not reopen the store if the header is damaged. Rebuilding the header is then up to the store's
        // caller, which has its own tests.
        for (image, restarts) in
            [(SMALL.image, false), (0, offset >= BLOCK), (SMALL.image, offset / BLOCK == 1)]
        {
            run(async {
                let shape = Shape { image, ..ENCRYPTED };
                let (disk, mut store) = written(shape).await;
                // Make a region dirty, so that its stored entries are outdated.
                store.write(9 * BLOCK, filled(3, BLOCK)).await.unwrap();
                store.flush().await.unwrap();

                let expected = sectors(&store.read(0, SMALL.size as usize).await.unwrap());
                damage(&disk, offset);

                if restarts {
                    store = shape.open(disk.clone()).await.unwrap();
                }
                assert!(scrub(&store).await.is_empty() && disk.unreadable.borrow().is_empty(), "{offset}");

                let store = shape.open(disk.after_power_cut(0)).await.unwrap();
                assert_eq!((scrub(&store).await, store.repaired_blocks()), (vec![], 0), "{offset}");
                assert_eq!(sectors(&store.read(0, SMALL.size as usize).await.unwrap()), expected, "{offset}");
            });
        }
    }
}

#[test]
fn damage_stays_known_through_power_cuts_until_the_block_is_overwritten() {
    run(async {
        let (disk, store) = written(SMALL).await;
        // Make the region dirty, so that recovery recomputes its checksums.
        store.write(0, filled(3, BLOCK)).await.unwrap();
        disk.flip(store.header().data_offset(3 * BLOCK + 7));
        disk.unreadable.borrow_mut().insert(store.header().data_offset(24 * BLOCK) / SECTOR as u64);
        assert_eq!(scrub(&store).await, [3, 24]);

        for seed in 0..8 {
            let store = SMALL.open(disk.after_power_cut(seed)).await.unwrap();
            assert!(is_damage(&store.read(2 * BLOCK, 2 * BLOCK as usize).await.unwrap_err()));
        }
        store.write(3 * BLOCK, filled(4, 512)).await.unwrap();
        assert!(is_damage(&store.read(3 * BLOCK, SECTOR).await.unwrap_err()), "the rest is unknown");

        store.clean().await.unwrap();
        assert_eq!(SMALL.open(disk.after_power_cut(0)).await.unwrap().damaged_blocks(), 2);

        store.write(3 * BLOCK, filled(1, BLOCK)).await.unwrap();
        store.write(24 * BLOCK, filled(2, BLOCK)).await.unwrap();
        store.checkpoint().await.unwrap();

        let store = SMALL.open(disk.after_power_cut(0)).await.unwrap();
        assert_eq!((scrub(&store).await, store.repaired_blocks()), (vec![], 2));
    });
}

#[test]
fn a_crash_does_not_hide_damage_in_a_region_that_is_always_written_to() {
    let shape = Shape { size: 1024 * BLOCK, image: 0, region: 1024 * BLOCK, key: None };
    run(async {
        let (disk, store) = shape.create(1).await;
        // Make the whole region dirty. Further writes keep it from ever becoming idle.
        store.write(0, filled(1, 64 * BLOCK)).await.unwrap();

        for tick in 0..90 {
            store.tick().await.unwrap();
            store.write((100 + tick / 3 * 4) * BLOCK, filled(2, BLOCK)).await.unwrap();
        }
        store.write(5 * BLOCK, filled(3, BLOCK)).await.unwrap();
        store.flush().await.unwrap();

        for block in [3, 8, 180] {
            disk.flip(store.header().data_offset(block * BLOCK));
        }

        let store = shape.open(disk.after_power_cut(0)).await.unwrap();
        assert_eq!(scrub(&store).await, [3, 8, 180]);
        assert_eq!(store.read(5 * BLOCK, 1).await.unwrap()[0], 3);
    });
}

#[test]
fn damage_in_what_is_dirty_is_found_before_a_crash_without_a_scrub() {
    let shape = Shape { size: 1024 * BLOCK, image: 0, region: 1024 * BLOCK, key: None };
    // The cases are one dirty part, and a region that stays wholly dirty.
    for (blocks, ticks) in [(1, 1), (64, 12)] {
        run(async {
            let (disk, store) = shape.create(1).await;
            store.write(0, filled(1, 4 * BLOCK)).await.unwrap();
            store.clean().await.unwrap();
            disk.flip(store.header().data_offset(0));
            for _ in 0..ticks {
                store.write(BLOCK, filled(2, blocks * BLOCK)).await.unwrap();
                store.tick().await.unwrap();
            }
            assert_eq!(scrub(&shape.open(disk.after_power_cut(0)).await.unwrap()).await, [0]);
        });
    }
}

#[test]
fn a_write_over_a_damaged_block_survives_the_process_without_a_flush() {
    run(async {
        let (disk, store) = written(SMALL).await;
        disk.flip(store.header().data_offset(3 * BLOCK));
        assert_eq!(scrub(&store).await, [3]);
        store.write(3 * BLOCK, filled(4, BLOCK)).await.unwrap();
        assert_eq!(SMALL.open(disk).await.unwrap().read(3 * BLOCK, 1).await.unwrap()[0], 4);
    });
}

#[test]
fn a_damaged_checksum_is_recomputed_and_lost_entries_are_not_trusted_after_a_crash() {
    run(async {
        let (disk, store) = written(SMALL).await;
        let entries = store.header().entries_offset(0);
        disk.flip(entries + 2 * 8 + 3);

        let store = SMALL.open(disk.clone()).await.unwrap();
        assert!(scrub(&store).await.is_empty());

        store.clean().await.unwrap();
        disk.corrupt(entries, |bytes| bytes.fill(0));

        let store = SMALL.open(disk.clone()).await.unwrap();
        assert_eq!(scrub(&store).await.len(), 8);
        assert_eq!(SMALL.open(disk.after_power_cut(0)).await.unwrap().damaged_blocks(), 8);

        disk.observer.replace(Some(Box::new(|disk| {
            let store = run(SMALL.open(disk.after_power_cut(disk.operations()))).unwrap();
            assert!(
                is_damage(&run(store.read(2 * BLOCK, SECTOR)).unwrap_err()),
                "it must not show the image"
            );
        })));
        store.write(0, filled(5, BLOCK)).await.unwrap();
        store.clean().await.unwrap();
    });
}

#[test]
fn an_encrypted_file_has_no_plaintext_and_opens_only_with_its_key() {
    run(async {
        assert!(written(SMALL).await.0.contains(&[1; 16]));
        let (disk, _) = written(ENCRYPTED).await;
        assert!(!disk.contains(&[1; 16]));
        for key in [None, Some(8)] {
            let error = Shape { key, ..SMALL }.open(disk.clone()).await.err().unwrap();
            assert!(!is_damage(&error), "the file is intact");
        }
    });
}

#[test]
fn a_store_stops_when_an_earlier_header_is_put_back() {
    run(async {
        let (disk, store) = written(SMALL).await;
        let mut earlier = Vec::new();
        disk.corrupt(0, |bytes| earlier = bytes.to_vec());
        store.checkpoint().await.unwrap();
        disk.corrupt(0, |bytes| bytes.copy_from_slice(&earlier));
        assert!(store.checkpoint().await.is_err() && store.read(0, SECTOR).await.is_err());
    });
}

#[test]
fn digests_differ_only_where_contents_differ() {
    run(async {
        let ((disk, one), (_, other)) = (written(ENCRYPTED).await, written(ENCRYPTED).await);
        // Make the replicas differ in three ways: equal contents written differently, other contents, and damage.
        other.write(6 * BLOCK, filled(0, BLOCK)).await.unwrap();
        other.write(30 * BLOCK, filled(0, BLOCK)).await.unwrap();
        other.write(13 * BLOCK, filled(9, 512)).await.unwrap();
        disk.flip(one.header().data_offset(24 * BLOCK));
        assert_eq!(scrub(&one).await, [24]);
        for region in 0..5 {
            let is_equal =
                one.region_digest(region).await.unwrap() == other.region_digest(region).await.unwrap();
            assert_eq!(is_equal, region != 1);
        }
        let parts = one
            .digests(1, 2 * BLOCK)
            .await
            .unwrap()
            .into_iter()
            .zip(other.digests(1, 2 * BLOCK).await.unwrap());
        assert_eq!(parts.map(|(one, other)| one == other).collect::<Vec<_>>(), [true, true, false, true]);

        // Given the damaged block's checksum, `other` keeps its own block if that matches, and otherwise marks it as damaged.
        let checksum = one.checksum(24 * BLOCK).await.unwrap();
        other.expect(24 * BLOCK, checksum).await.unwrap();
        assert_eq!(other.read(24 * BLOCK, 1).await.unwrap()[0], 2);
        other.write(24 * BLOCK, filled(3, BLOCK)).await.unwrap();
        other.expect(24 * BLOCK, checksum).await.unwrap();
        assert!(is_damage(&other.read(24 * BLOCK, 1).await.unwrap_err()));

        let extents = one.extents(0..SMALL.size).await.unwrap();
        let extents: Vec<_> = extents.into_iter().map(|it| (it.bytes / BLOCK, it.source)).collect();
        let (image, data, hole) = (Source::Image, Source::Data, Source::Hole);
        let expected = [
            (2, image),
            (3, data),
            (1, image),
            (1, Source::Zeroed),
            (13, image),
            (4, hole),
            (1, data),
            (7, hole),
        ];
        assert_eq!(extents, expected);
    });
}
