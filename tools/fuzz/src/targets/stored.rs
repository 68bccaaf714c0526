//! What a server reads back from its own disk, with arbitrary damage.

use std::io;

use scp_replica_file::{BLOCK_BYTES, Buffer, Header, Store};
use scp_state::State;
use scp_vm::record::Record;

use super::as_text;
use crate::{
    Parser, Seeds, Target,
    disk::{SECTOR, SimDisk},
    seeds,
};

pub const TARGET: Target = Target {
    name: "stored",
    sources: &["drivers/vm/src/record.rs"],
    parsers: &[
        Parser::new("log segment", scp_raft::fuzz::segment, scp_raft::fuzz::segment_seeds),
        Parser::new("log record", scp_raft::fuzz::record, scp_raft::fuzz::record_seeds).accepting(5),
        Parser::new("snapshot", snapshot, snapshot_seeds).accepting(2),
        Parser::new("VM record", |bytes| as_text(bytes, |xml| Record::parse(xml).is_ok()), record_seeds),
        Parser::new(
            "replica",
            |bytes| futures::executor::block_on(damage_and_read(bytes)).is_ok(),
            || vec![vec![200, 0, 0, 1], vec![0, 9, 0, 1, 30, 0, 0, 255]],
        ),
    ],
};

/// Separates the frames of a snapshot in an input.
const NEXT_FRAME: &[u8] = b"\xa5frame";
const BLOCKS: u64 = 8;

/// The contents of the state's golden files whose names start with `prefix`.
pub fn golden_files(prefix: &str) -> Seeds {
    const FOLDER: &str = "control/state/tests/formats";
    let all = seeds::paths(FOLDER).into_iter().zip(seeds::files(FOLDER));
    let named = all
        .filter(|(path, _)| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(prefix)));
    named.map(|(_, content)| content).collect()
}

/// The versions and payloads of consecutive frames.
pub fn frames(mut bytes: &[u8]) -> Vec<(u16, Vec<u8>)> {
    let mut found = Vec::new();
    while let Ok((version, payload, rest)) = scp_codec::unframe(bytes, usize::MAX) {
        found.push((version, payload.to_vec()));
        bytes = rest;
    }
    found
}

/// Reads a version and the payloads of a snapshot's frames. It adds the checksums, which a fuzzer cannot guess.
fn snapshot(bytes: &[u8]) -> bool {
    let Some((version, mut rest)) = bytes.split_first() else { return false };
    let mut framed = Vec::new();
    while let Some(end) = rest.windows(NEXT_FRAME.len()).position(|window| window == NEXT_FRAME) {
        framed.extend(scp_codec::frame((*version).into(), &rest[..end]).expect("a fuzzer's input is short"));
        rest = &rest[end + NEXT_FRAME.len()..];
    }
    framed.extend(rest);

    let Ok(state) = State::from_bytes(&framed) else { return false };
    assert!(
        State::from_bytes(&state.to_bytes()).is_ok_and(|again| again == state),
        "the state changes when saved"
    );
    true
}

fn snapshot_seeds() -> Seeds {
    let input = |snapshot: Vec<u8>| {
        let frames = frames(&snapshot);
        let version = u8::try_from(frames[0].0).expect("there are few versions");
        let payloads = frames.into_iter().flat_map(|(_, payload)| [payload, NEXT_FRAME.to_vec()].concat());
        [version].into_iter().chain(payloads).collect()
    };
    golden_files("snapshot-v").into_iter().chain([State::default().to_bytes()]).map(input).collect()
}

fn record_seeds() -> Seeds {
    let domain = seeds::text("drivers/vm/tests/golden/domain_kvm.xml");
    domain
        .lines()
        .filter(|line| line.contains("epoch="))
        .map(|line| line.trim().as_bytes().to_vec())
        .collect()
}

/// Corrupts a replica's file. A read must then fail, or return what was written.
/// Every four input bytes select a used sector, an offset in it,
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
    for change in bytes.as_chunks::<4>().0 {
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
        assert!(
            is_excused || data.iter().all(|byte| *byte == block as u8 + 1),
            "block {block} has other bytes"
        );
    }

    store.scrub(0).await?;
    store.extents(0..BLOCKS * BLOCK_BYTES).await.map(drop)
}
