//! A replica copies the data of its image.

use std::fs;

use scp_model::{
    Digest, Epoch,
    image::ImageFormat,
    op::{EnsureReplica, StorageOrder},
    volume::ReplicaFormat,
};
use scp_vm::process;
use scp_volume::{Allocation, Checksums, copy::export_of};
use sha2::{Digest as _, Sha256};
use tokio::net::UnixStream;

use crate::{Server, VOLUME, eventually, order};

/// Starts a replica on a base image that is filled with the byte 5, and whose digest is correct.
async fn clone_on(server: &Server) -> EnsureReplica {
    let image = vec![5; 1 << 20];
    let digest = Digest(Sha256::digest(&image).into());
    fs::write(server.dir.0.path().join(format!("{digest}.img")), image).expect("an image");
    let order = server.complete(EnsureReplica { base: Some((ImageFormat::Raw, digest)), ..order(3, 5) });
    server.store().ensure(&order).await.expect("a replica");
    assert!(server.as_head(5, "write -P 1 4k 4k"));
    order
}

async fn flatten(server: &Server, order: &EnsureReplica) {
    let (store, storage) = (server.store(), StorageOrder { converts: true, flattens: true, ..order.storage });
    store.ensure(&EnsureReplica { storage, ..order.clone() }).await.expect("the conversion starts");
    let fact = || store.facts(VOLUME, &[].into()).expect("facts").pop();
    eventually(async || fact().is_some_and(|it| it.file.storage.is_standalone && it.serves.is_some())).await;
}

#[tokio::test]
async fn a_flattened_replica_keeps_its_data_without_its_image() {
    let server = Server::new(ReplicaFormat::Encrypted);
    let order = clone_on(&server).await;
    assert!(server.as_head(5, "write -z -u 512k 64k"));

    flatten(&server, &order).await;
    assert!(!server.paths.copy(VOLUME, Epoch(3)).join("base.img").exists());

    // Check both before and after the volume releases its image.
    for base in [order.base, None] {
        process::kill(&server.paths.copy_pid(VOLUME)).await.expect("the process ends");
        server.ensure(EnsureReplica { base, ..order.clone() }).await.expect("it restarts");
        for read in ["-P 5 0 4k", "-P 1 4k 4k", "-P 0 512k 64k", "-P 5 576k 448k", "-P 0 1M 7M"] {
            assert!(server.as_head(5, &format!("read {read}")), "{read}");
        }
    }
}

#[tokio::test]
async fn a_resync_does_not_take_a_hole_of_a_flattened_replica_for_the_image() {
    let [flat, clone] = [(); 2].map(|()| Server::new(ReplicaFormat::Encrypted));
    clone_on(&clone).await;
    flatten(&flat, &clone_on(&flat).await).await;
    // After this trim, neither replica has its own data in these blocks.
    assert!(flat.as_head(5, "write -z -u 64k 960k"));

    let (export, mut checksums, mut allocations) = (export_of(Epoch(5)), Vec::new(), Vec::new());
    for server in [&flat, &clone] {
        let socket = server.paths.copy_socket(VOLUME);
        let stream = UnixStream::connect(&socket).await.expect("it listens");
        checksums.push(Checksums::open(stream, &export).await.expect("it answers"));
        allocations
            .push(Allocation::read(|| UnixStream::connect(&socket), &export).await.expect("it answers"));
    }

    let [one, other] = &mut checksums[..] else { panic!("there are two") };
    assert_eq!(one.differences(other).await.expect("they answer").bytes(), 1 << 20);
    assert_eq!(allocations.remove(0).differences(&allocations[0]).bytes(), 1 << 20);
}

#[tokio::test]
async fn a_damaged_unpacked_image_is_repaired_by_the_scrub_and_by_flattening() {
    const DAMAGE: &str = "printf x | dd of=$D/base.raw conv=notrunc status=none";

    let server = Server::new(ReplicaFormat::Plain);
    server.shell("qemu-img convert -f raw -O qcow2 $IMAGE packed");

    let bases = server.dir.0.path();
    let digest = Digest(Sha256::digest(fs::read(bases.join("packed")).expect("an image")).into());
    server.shell(&format!("mv packed {digest}.img"));

    let order = server.complete(EnsureReplica { base: Some((ImageFormat::Qcow2, digest)), ..order(3, 5) });
    server.store().ensure(&order).await.expect("a replica");
    server.shell(DAMAGE);
    scp_volume::scrub_unpacked(&server.paths, bases).expect("it is repaired");
    assert!(server.as_head(5, "read -P 5 0 1M"));

    server.shell(DAMAGE);
    flatten(&server, &order).await;
    assert!(server.as_head(5, "read -P 5 0 1M"));
}

#[tokio::test]
async fn flattening_reports_its_progress_until_it_is_cancelled() {
    let server = Server::new(ReplicaFormat::Plain);
    let order = clone_on(&server).await;
    let (store, storage) = (server.store(), StorageOrder { converts: true, flattens: true, ..order.storage });
    // Freeze the replica, so that the conversion copies all data but cannot switch to the new file.
    store.freeze(VOLUME).await.expect("it is frozen");
    store.ensure(&EnsureReplica { storage, ..order.clone() }).await.expect("the conversion starts");

    let percent = || store.facts(VOLUME, &[].into()).expect("facts")[0].file.storage.converted_percent;
    eventually(async || percent() == 100).await;
    store.ensure(&order).await.expect("it is cancelled");
    assert_eq!(percent(), 0);
}
