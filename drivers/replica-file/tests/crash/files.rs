//! Tests of both I/O engines on real files.

use std::{fs, os::unix::fs::MetadataExt, path::Path, rc::Rc};

use futures::future::join_all;
use scp_replica_file::{
    Header, Store,
    disk::{Engine, FileDisk},
};

use crate::{BLOCK, ENCRYPTED, IMAGE, filled, sectors};

const MIB: u64 = 1 << 20;

fn disk(path: &Path, engine: &Engine) -> Rc<FileDisk> {
    let file = fs::File::options().read(true).write(true).create(true).truncate(false).open(path).unwrap();
    Rc::new(FileDisk::new(file, engine).unwrap())
}

async fn exercise(engine: Engine) {
    let dir = tempfile::tempdir().unwrap();
    let (file, image) = (dir.path().join("disk"), dir.path().join("image"));
    fs::write(&image, [5; 5120]).unwrap();
    let header = Header::new(600 * MIB, 5120, ENCRYPTED.cipher().as_deref());
    Store::create(&*disk(&file, &engine), header).await.unwrap();
    let open = async || {
        Store::open(disk(&file, &engine), Some(disk(&image, &engine)), ENCRYPTED.cipher()).await.unwrap()
    };
    let store = open().await;
    // Issue more writes than the io_uring queue holds, across the boundary between two region groups of the file layout.
    let writes = (0..512).map(|at| store.write(511 * MIB + at * BLOCK, filled(1, BLOCK)));
    assert!(join_all(writes).await.iter().all(Result::is_ok));
    store.write(512, filled(2, 512)).await.unwrap();
    store.grow(700 * MIB).await.unwrap();
    store.flush().await.unwrap();

    let store = open().await;
    assert_eq!(sectors(&store.read(0, 6144).await.unwrap()), [5, 2, 5, 5, 5, 5, 5, 5, 5, 5, 0, 0]);
    assert_eq!(sectors(&store.read(511 * MIB, 2 * MIB as usize).await.unwrap()), [1; 4096]);
    assert_eq!(Header::read(&fs::File::open(&file).unwrap()).unwrap().size_bytes, 700 * MIB);
    store.zero(MIB..700 * MIB).await.unwrap();
    store.flush().await.unwrap();
    assert!(fs::metadata(&file).unwrap().blocks() * 512 < MIB, "trimmed blocks take no space");
    fs::File::create(&image).unwrap();
    assert!(store.read(BLOCK, 512).await.is_err(), "a truncated image is not read as zeros");
}

#[tokio::test]
async fn the_thread_pool_serves_a_file() {
    exercise(Engine::threads()).await;
}

#[tokio::test]
async fn io_uring_serves_a_file() {
    let test = async { exercise(Engine::io_uring().expect("the kernel allows io_uring")).await };
    tokio::task::LocalSet::new().run_until(test).await;
}

#[test]
fn the_journal_keeps_unflushed_writes_over_the_image_when_only_the_process_crashes() {
    crate::run(async {
        let journal = tempfile::tempfile().unwrap();
        let (disk, mut store) = ENCRYPTED.create(1).await;
        store.use_journal(journal.try_clone().unwrap()).await.unwrap();
        store.write(0, filled(1, BLOCK)).await.unwrap();
        store.flush().await.unwrap();
        store.write(BLOCK, filled(2, BLOCK)).await.unwrap();
        store.zero(9 * BLOCK..10 * BLOCK).await.unwrap();

        let found = async |store: Store| {
            let sectors = sectors(&store.read(0, 10 * BLOCK as usize).await.unwrap());
            [0, 1, 2, 9].map(|block| sectors[block * 8])
        };

        let mut store = ENCRYPTED.open(disk.clone()).await.unwrap();
        assert_eq!(found(ENCRYPTED.open(disk.clone()).await.unwrap()).await, [1, IMAGE, IMAGE, IMAGE]);
        store.use_journal(journal).await.unwrap();
        assert_eq!(found(store).await, [1, 2, IMAGE, 0]);

        let after_power_cut = ENCRYPTED.open(disk.after_power_cut(1)).await.unwrap();
        assert_eq!(found(after_power_cut).await, [1, 2, IMAGE, 0]);
    });
}

/// Pins the on-disk format. The expected values may change only with a new format version.
#[test]
fn the_format_is_that_of_version_1() {
    let header = Header::new(1 << 30, 0, None);
    let offsets = [header.entries_offset(1), header.data_offset(0), header.data_offset(512 * MIB)];
    assert_eq!(offsets, [64 * MIB + 32 * 1024, 65 * MIB, 578 * MIB]);

    crate::run(async {
        let (disk, store) = ENCRYPTED.create(1).await;
        store.write(BLOCK, filled(1, BLOCK)).await.unwrap();
        store.clean().await.unwrap();

        // The checksums that end the header and the table's first sector cover everything else.
        let checksums = [0, BLOCK].map(|offset| {
            let mut last = 0;
            disk.corrupt(offset, |bytes| last = u64::from_le_bytes(*bytes.last_chunk().unwrap()));
            last
        });
        assert_eq!(checksums, [16_880_250_555_360_642_883, 6_207_408_187_285_465_413]);
    });
}
