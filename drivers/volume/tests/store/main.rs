//! The contract suite of replica storage. The client is `qemu-io`, which knows nothing of the back end.

mod flatten;
mod image;
mod native;
mod pair;
mod replicated;

use std::{collections::BTreeSet, fs, process::Command, time::Duration};

use scp_model::{
    Digest, Epoch, NodeId, ProjectId, ResourceId,
    encryption::keys::KeyName,
    image::ImageFormat,
    op::{EnsureReplica, Serves, StorageOrder},
    volume::{Mark, ReplicaFormat},
};
use scp_vm::DriverError;
use scp_volume::{
    Allocation, Native, Paths,
    copy::export_of,
    frozen::EXPORT,
    store::{self, ReplicaStore},
};
use tokio::net::UnixStream;

const PROGRAM: &str = env!("CARGO_BIN_EXE_scp-volume-process");
const VOLUME: ResourceId = ResourceId::from_u128(7);
const IMAGE: Digest = Digest([3; 32]);

struct Server {
    format: ReplicaFormat,
    paths: Paths,
    dir: pair::Home,
}

fn head(epoch: u64) -> Serves {
    Serves { epoch: Epoch(epoch), node: NodeId(1) }
}

/// Builds the op for a replica of 8 MiB, whose first MiB comes from a base image filled with the byte 5.
fn order(epoch: u64, head_epoch: u64) -> EnsureReplica {
    EnsureReplica {
        volume: VOLUME,
        epoch: Epoch(epoch),
        disk: None,
        size_mib: 8,
        base: Some((ImageFormat::Raw, IMAGE)),
        file: None,
        serves: Some(head(head_epoch)),
        required: Some(Mark::EMPTY),
        accepted: None,
        is_dormant: false,
        key: None,
        storage: Default::default(),
    }
}

impl Server {
    fn new(format: ReplicaFormat) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let paths = Paths { data: dir.path().join("data"), run: dir.path().join("run") };
        fs::create_dir_all(&paths.run).expect("a directory");
        fs::write(dir.path().join(format!("{IMAGE}.img")), vec![5; 1 << 20]).expect("an image");
        Self { format, paths, dir: pair::Home(dir) }
    }

    /// A new handle for every call, as after a restart of `scpd`.
    fn store(&self) -> Box<dyn ReplicaStore> {
        let native = Native::new(PROGRAM.into(), scp_host::keys::Keyring::for_tests());
        store::open_with(self.paths.clone(), self.dir.0.path().to_owned(), native)
    }

    /// Fills in the op's settings for this server's replica format.
    fn complete(&self, order: EnsureReplica) -> EnsureReplica {
        let key = KeyName { project: ProjectId::from_u128(1), resource: VOLUME };
        let key = (self.format == ReplicaFormat::Encrypted).then_some(key);
        EnsureReplica { key, storage: StorageOrder { format: self.format, ..order.storage }, ..order }
    }

    async fn ensure(&self, order: EnsureReplica) -> Result<(), DriverError> {
        self.store().ensure(&self.complete(order)).await
    }

    fn succeeds(&self, export: &str, command: &str) -> bool {
        let uri = format!("nbd+unix:///{export}?socket={}", self.paths.copy_socket(VOLUME).display());
        let mut qemu_io = Command::new("qemu-io");
        qemu_io.args(command.starts_with("read").then_some("-r")).args(["-f", "raw", "-c", command, &uri]);
        let done = qemu_io.output().expect("qemu-io is installed with QEMU");
        done.status.success() && !String::from_utf8_lossy(&done.stdout).contains("failed")
    }

    fn as_head(&self, epoch: u64, command: &str) -> bool {
        self.succeeds(&export_of(Epoch(epoch)), command)
    }

    fn epochs(&self) -> Vec<(Epoch, Option<Epoch>, u64)> {
        let facts = self.store().facts(VOLUME, &BTreeSet::new()).expect("facts");
        facts.into_iter().map(|fact| (fact.epoch, fact.serves, fact.size_mib)).collect()
    }
}

async fn eventually(holds: impl AsyncFn() -> bool) {
    let poll = async {
        while !holds().await {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(120), poll).await.expect("it happens");
}

fn is_fenced(outcome: Result<(), DriverError>) -> bool {
    matches!(outcome, Err(DriverError::Fenced { .. }))
}

async fn a_replica_starts_as_its_image_and_a_repeated_order_changes_nothing(server: &Server) {
    server.ensure(order(3, 5)).await.expect("a replica");
    assert!(server.as_head(5, "read -P 5 0 1M") && server.as_head(5, "read -P 0 1M 7M"));
    assert!(server.as_head(5, "write -P 1 4k 4k"));
    server.ensure(order(3, 5)).await.expect("the same replica");
    assert!(server.as_head(5, "read -P 1 4k 4k") && !server.as_head(5, "read -P 5 4k 4k"));
    assert_eq!(server.epochs(), [(Epoch(3), Some(Epoch(5)), 8)]);
}

async fn only_the_newest_head_is_served(server: &Server) {
    server.ensure(order(3, 5)).await.expect("a replica");
    assert!(server.as_head(5, "write -P 1 0 4k"));

    server.ensure(order(3, 6)).await.expect("the next head");
    assert!(!server.as_head(5, "write -P 2 0 4k"));
    assert!(is_fenced(server.ensure(order(3, 5)).await));
    assert!(server.store().reset(VOLUME, head(5)).await.is_err());

    server.store().reset(VOLUME, head(6)).await.expect("the head connects again");
    assert!(server.as_head(6, "read -P 1 0 4k"));
}

async fn a_newer_replica_replaces_an_older_one_and_fences_it(server: &Server) {
    server.ensure(order(3, 5)).await.expect("a replica");
    assert!(server.as_head(5, "write -P 1 0 4k"));
    server.ensure(order(4, 5)).await.expect("its successor");
    assert!(server.as_head(5, "read -P 5 0 4k"));
    assert!(is_fenced(server.ensure(order(3, 5)).await));
    assert!(is_fenced(server.store().remove(VOLUME, Epoch(3)).await));
    assert_eq!(server.epochs(), [(Epoch(4), Some(Epoch(5)), 8)]);
}

async fn a_replica_grows_and_keeps_its_contents(server: &Server) {
    server.ensure(order(3, 5)).await.expect("a replica");
    assert!(server.as_head(5, "write -P 1 7M 1M") && !server.as_head(5, "write -P 2 8M 1M"));
    server.ensure(EnsureReplica { size_mib: 16, ..order(3, 5) }).await.expect("a larger one");
    assert!(server.as_head(5, "read -P 1 7M 1M") && server.as_head(5, "read -P 0 8M 8M"));
}

async fn a_frozen_replica_does_not_show_later_writes(server: &Server) {
    server.ensure(order(3, 5)).await.expect("a replica");
    server.store().freeze(VOLUME).await.expect("it is frozen");
    assert!(server.as_head(5, "write -P 2 0 1M") && server.succeeds(EXPORT, "read -P 5 0 1M"));
    server.store().thaw(VOLUME).await.expect("it is thawed");
    assert!(server.as_head(5, "read -P 2 0 1M") && !server.succeeds(EXPORT, "read 0 4k"));
}

async fn a_missing_replica_that_should_hold_writes_is_not_served(server: &Server) {
    let required = Some(Mark { epoch: Epoch(4), ..Mark::EMPTY });
    server.ensure(EnsureReplica { required, ..order(3, 5) }).await.expect("the order is recorded");
    assert!(!server.as_head(5, "read 0 4k"));
    let facts = server.store().facts(VOLUME, &BTreeSet::new()).expect("facts");
    assert!(matches!(&facts[..], [fact] if fact.defect.is_some() && fact.serves.is_none()), "{facts:?}");
}

async fn a_truncated_image_is_never_read(server: &Server) {
    let (image, idle) =
        (server.dir.0.path().join(format!("{IMAGE}.img")), EnsureReplica { serves: None, ..order(3, 5) });
    server.ensure(idle.clone()).await.expect("a replica");
    fs::File::options()
        .write(true)
        .open(&image)
        .and_then(|file| file.set_len(4096))
        .expect("it is truncated");

    // With a truncated image, the replica is not served, whether it is in sync or stale. A stale one is
    // discarded, and cannot be recreated until the image is fetched again.
    for required in [idle.required, None] {
        let _ = server.ensure(EnsureReplica { required, ..order(3, 5) }).await;
        assert!(!server.as_head(5, "read -P 0 8k 4k"));
    }
    fs::remove_file(&image).and_then(|()| fs::write(&image, vec![5; 1 << 20])).expect("it is fetched again");
    server.ensure(EnsureReplica { required: None, ..order(3, 5) }).await.expect("a replica");
    assert!(server.as_head(5, "read -P 5 0 1M"));
}

async fn trimmed_blocks_are_resynced_only_where_the_other_replica_has_data(server: &Server) {
    let allocation = async || {
        let socket = server.paths.copy_socket(VOLUME);
        Allocation::read(|| UnixStream::connect(&socket), &export_of(Epoch(5))).await.expect("an allocation")
    };

    server.ensure(order(3, 5)).await.expect("a replica");
    assert!(server.as_head(5, "write -P 1 6M 1M"));

    let stale = allocation().await;
    assert!(server.as_head(5, "write -z -u 0 8M") && server.as_head(5, "write -P 2 3M 1M"));
    let mut differences = allocation().await.differences(&stale);
    let mib = std::iter::from_fn(|| differences.take_first(8 << 20)).map(|it| [it.from >> 20, it.to >> 20]);
    // The differing ranges, in MiB, are those of the base image, the new data and the old data.
    assert_eq!(mib.collect::<Vec<_>>(), [[0, 1], [3, 4], [6, 7]]);
}

async fn check(format: ReplicaFormat, law: impl AsyncFnOnce(&Server)) {
    let server = Server::new(format);
    law(&server).await;

    let facts = server.store().facts(VOLUME, &BTreeSet::new()).expect("facts");
    assert!(facts.iter().all(|fact| fact.is_running != fact.defect.is_some()), "{facts:?}");

    for _ in 0..2 {
        server.store().remove(VOLUME, Epoch(9)).await.expect("a removal can be repeated");
    }
    assert!(server.epochs().is_empty() && !server.as_head(5, "read 0 4k") && !server.as_head(6, "read 0 4k"));
}

async fn suite(format: ReplicaFormat) {
    check(format, a_replica_starts_as_its_image_and_a_repeated_order_changes_nothing).await;
    check(format, only_the_newest_head_is_served).await;
    check(format, a_newer_replica_replaces_an_older_one_and_fences_it).await;
    check(format, a_replica_grows_and_keeps_its_contents).await;
    check(format, a_frozen_replica_does_not_show_later_writes).await;
    check(format, trimmed_blocks_are_resynced_only_where_the_other_replica_has_data).await;
    check(format, a_truncated_image_is_never_read).await;
    check(format, a_missing_replica_that_should_hold_writes_is_not_served).await;
}

#[tokio::test]
async fn qcow2_passes_the_replica_store_suite() {
    suite(ReplicaFormat::Qcow2).await;
}

#[tokio::test]
async fn the_native_store_passes_the_replica_store_suite() {
    suite(ReplicaFormat::Plain).await;
}

#[tokio::test]
async fn the_encrypted_store_passes_the_replica_store_suite() {
    suite(ReplicaFormat::Encrypted).await;
}
