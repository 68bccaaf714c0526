//! Fuzzes a replica's file with arbitrary damage: a read must fail, or return what was written.
#![no_main]

#[allow(dead_code, reason = "the store's tests use the rest")]
#[path = "../../../drivers/store/tests/crash/disk.rs"]
mod disk;

use std::io;

use libfuzzer_sys::fuzz_target;
use scp_store::{BLOCK_BYTES, Buffer, Header, Store};

use self::disk::{SECTOR, SimDisk};

const BLOCKS: u64 = 8;

/// Corrupts a replica's file and reads it back. Every four input bytes select a used sector, an offset in it,
/// and the bits to flip.
async fn damage_and_read(bytes: &[u8]) -> io::Result<()> {
    let disk = SimDisk::new(1);
    let header = Header { region_bytes: 4 * BLOCK_BYTES, ..Header::new(BLOCKS * BLOCK_BYTES, 0, None) };
    Store::create(&*disk, header).await.expect("the disk works");
    let store = Store::open(disk.clone(), None, None).await.expect("a new store opens");
    for block in 0..BLOCKS {
        let mut data = Buffer::zeroed(BLOCK_BYTES as usize);
        data.fill(block as u8 + 1);
        store.write(block * BLOCK_BYTES, data).await.expect("the disk works");
    }
    store.flush().await.and(store.clean_all().await).expect("the disk works");
    drop(store);
    let sectors = disk.sectors();
    let mut is_metadata_intact = true;
    for change in bytes.chunks_exact(4) {
        let offset = sectors[usize::from(change[0]) % sectors.len()] * SECTOR as u64;
        let at = usize::from(u16::from_le_bytes([change[1], change[2]])) % SECTOR;
        is_metadata_intact &= offset >= header.data_offset(0);
        disk.corrupt(offset, |sector| sector[at] ^= change[3]);
    }
    let store = Store::open(disk, None, None).await?;
    for block in 0..BLOCKS {
        let range = block * BLOCK_BYTES..(block + 1) * BLOCK_BYTES;
        let Ok(data) = store.read(range.start, BLOCK_BYTES as usize).await else { continue };
        // Allow wrong data only in blocks that the store reports as unverified, because their checksums were
        // rebuilt after metadata damage.
        let is_excused = !is_metadata_intact && store.has_unverified(range).await?;
        assert!(is_excused || data.iter().all(|byte| *byte == block as u8 + 1), "block {block} has other bytes");
    }
    store.scrub(0).await?;
    store.extents(0..BLOCKS * BLOCK_BYTES).await.map(drop)
}

fuzz_target!(|bytes: &[u8]| drop(futures::executor::block_on(damage_and_read(bytes))));
