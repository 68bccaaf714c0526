//! The store on a simulated disk: power cuts, failing writes and damage. `files` has the same store on real files.

#![allow(clippy::unwrap_used, reason = "the functions that tests share fail their tests")]

mod damage;
mod disk;
mod files;
mod power;
mod snapshots;
mod unverified;

use std::{io, rc::Rc};

use futures::FutureExt;
use scp_replica_file::{Buffer, Cipher, Header, Store, disk::Disk};

use self::disk::{SECTOR, SimDisk};

const BLOCK: u64 = 4096;

/// The parameters of a small test volume.
#[derive(Debug, Clone, Copy)]
struct Shape {
    size: u64,
    /// The image's size in bytes. The image may end within a block.
    image: u64,
    region: u64,
    key: Option<u8>,
}

/// Four regions of eight blocks; the image ends in the third.
const SMALL: Shape = Shape { size: 32 * BLOCK, image: 19 * BLOCK + 1024, region: 8 * BLOCK, key: None };
const ENCRYPTED: Shape = Shape { key: Some(7), ..SMALL };
/// The byte with which the image is filled.
const IMAGE: u8 = 0xee;

impl Shape {
    fn cipher(self) -> Option<Rc<Cipher>> {
        self.key.map(|key| Rc::new(Cipher::new(&std::array::from_fn(|at| key ^ at as u8))))
    }

    fn header(self) -> Header {
        Header { region_bytes: self.region, ..Header::new(self.size, self.image, self.cipher().as_deref()) }
    }

    async fn create(self, seed: u64) -> (Rc<SimDisk>, Store) {
        let disk = SimDisk::new(seed);
        Store::create(&*disk, self.header()).await.expect("the disk works");
        (disk.clone(), self.open(disk).await.expect("a new store opens"))
    }

    async fn open(self, disk: Rc<SimDisk>) -> io::Result<Store> {
        let image: Rc<dyn Disk> = SimDisk::holding(&vec![IMAGE; self.image as usize]);
        Store::open(disk, (self.image > 0).then_some(image), self.cipher()).await
    }
}

fn filled(byte: u8, bytes: u64) -> Buffer {
    let mut buffer = Buffer::zeroed(bytes as usize);
    buffer.fill(byte);
    buffer
}

/// Returns each sector's fill byte.
fn sectors(bytes: &[u8]) -> Vec<u8> {
    let byte = |sector: &[u8]| {
        assert!(sector[1..] == sector[..SECTOR - 1], "a sector has bytes that nobody wrote");
        sector[0]
    };
    bytes.chunks(SECTOR).map(byte).collect()
}

/// Polls until the future is done. Unlike an executor, it can be nested.
fn run<T>(future: impl Future<Output = T>) -> T {
    let mut future = Box::pin(future);
    (0..10_000_000).find_map(|_| future.as_mut().now_or_never()).expect("there is no deadlock")
}
