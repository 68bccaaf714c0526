//! Durable snapshots with real heads, gateways and replicas.

use std::{fs, io::ErrorKind};

use futures::TryStreamExt;
use scp_model::{ProjectId, op::StorageOrder, volume::ReplicaFormat};
use scp_vm::process;
use scp_volume::{
    Lineage,
    head::orders::Held,
    snapshots::{
        Destination, Peer, Revert, SnapshotState, SnapshotTag, WantedSnapshot,
        shares::{OwnedReplica, SharedDisk},
    },
};

use super::{EPOCH, Mirror, SIZE_MIB, hardship::SmallDisk};
use crate::{
    PROGRAM, VOLUME, eventually,
    pair::{self, Home},
};

/// A snapshot with a very large id, to check that all 128 bits are preserved.
const FIRST: SnapshotTag = SnapshotTag { id: u128::MAX - 1, index: 10 };
const SECOND: SnapshotTag = SnapshotTag { id: u128::MAX, index: 20 };
const LINEAGE: Lineage = Lineage { volume: VOLUME, base: None, reverts: 0 };

impl Mirror {
    fn address(&self, node: usize) -> Peer {
        (self.nodes[node].config.me, self.nodes[node].config.gate.ip())
    }

    async fn take_snapshot(&self, tag: SnapshotTag) {
        let held = Held::begin(&self.nodes[0].config.paths.head_socket(VOLUME)).await.expect("a hold");
        let peers = vec![self.address(0), self.address(1)];
        let holders = self.nodes[0].driver.take_snapshot(tag, &[(VOLUME, peers)]).await.expect("a snapshot");
        assert_eq!(holders[0].len(), 2);
        held.release().await.expect("the hold has lasted");
    }

    /// Creates a volume whose first three MiB are filled with the bytes 1, 1, 0 in the first snapshot, 1, 2,
    /// 2 in the second, and 0, 2, 3 afterwards.
    async fn with_two_snapshots(format: ReplicaFormat) -> Self {
        let mirror = Self::new(format).await;
        mirror.hosted().await;
        assert!(mirror.guest(&["write -P 1 0 2M"]));

        mirror.take_snapshot(FIRST).await;
        assert!(mirror.guest(&["write -P 2 1M 2M"]));

        mirror.take_snapshot(SECOND).await;
        assert!(mirror.guest(&["write -z -u 0 1M", "write -P 3 2M 1M"]));

        mirror
    }

    async fn assert_snapshot(&self, node: usize, tag: SnapshotTag) {
        let frozen = self.nodes[0].driver.read_snapshot(LINEAGE, tag.id, self.address(node)).await;
        let pieces: Vec<bytes::Bytes> =
            frozen.expect("a reader").into_contents().1.try_collect().await.expect("data");
        let expected: [u8; 3] = if tag == FIRST { [1, 1, 0] } else { [1, 2, 2] };
        assert_eq!(pieces.len() as u64, SIZE_MIB);

        for (mib, piece) in pieces.into_iter().enumerate() {
            assert!(
                piece == vec![expected.get(mib).copied().unwrap_or(0); 1 << 20],
                "node {node}, {tag:?}, MiB {mib}"
            );
        }
    }

    /// Sends the wanted snapshots until the replica has the expected ones.
    async fn keep_snapshots(
        &self,
        node: usize,
        as_of: u64,
        wanted: &[SnapshotTag],
        expected: &[SnapshotTag],
    ) {
        let (driver, sources) = (&self.nodes[node].driver, vec![self.address(0), self.address(1)]);
        let wanted: Vec<_> =
            wanted.iter().map(|it| WantedSnapshot { id: it.id, sources: sources.clone() }).collect();
        eventually(async || {
            driver.keep_snapshots(VOLUME, as_of, &wanted).await.expect("the replica answers");
            let held = driver.snapshots(VOLUME).expect("a list");
            held.iter()
                .map(|it| (it.id, it.state))
                .eq(expected.iter().map(|it| (it.id, SnapshotState::Complete)))
        })
        .await;
    }

    /// Creates a volume with a snapshot of `mib` written MiB. The first node's replica is on the small disk.
    async fn with_snapshot_on(disk: &SmallDisk, name: &str, mib: u64) -> Self {
        let home = Home(tempfile::tempdir().expect("a directory"));
        let nodes = pair::nodes(home.0.path(), PROGRAM.as_ref()).expect("two nodes");
        let data = disk.0.path().join("disk").join(name);
        fs::create_dir(&data).expect("a directory");
        std::os::unix::fs::symlink(data, &nodes[0].config.paths.data).expect("a link");

        let mirror = Self::of(home, nodes, ReplicaFormat::Plain).await;
        mirror.hosted().await;
        assert!(mirror.guest(&[format!("write -P 1 0 {mib}M")]));
        mirror.take_snapshot(FIRST).await;
        mirror
    }

    /// Does what the first node's `scpd` does in each interval.
    async fn enforce_shares(&self) {
        let replica = OwnedReplica { volume: VOLUME, epoch: EPOCH, project: ProjectId::from_u128(1) };
        let disk = SharedDisk { capacity_bytes: u64::MAX, replicas: vec![replica] };
        self.nodes[0].driver.enforce_snapshot_shares(disk, FIRST.index).await.expect("the disk is checked");
    }

    async fn first_block_of_snapshot(&self) -> Vec<u8> {
        let frozen = self.nodes[0].driver.read_snapshot(LINEAGE, FIRST.id, self.address(0)).await;
        frozen.expect("the replica has its snapshot").read(0, 4096).await.expect("a block").to_vec()
    }

    fn snapshot_files(&self, node: usize) -> Vec<fs::DirEntry> {
        let entries = fs::read_dir(self.path(node).parent().expect("a directory")).expect("its files");
        entries.flatten().filter(|it| it.file_name().to_string_lossy().starts_with("snapshots-")).collect()
    }
}

#[tokio::test]
async fn a_revert_writes_only_what_differs_and_keeps_all_snapshots() {
    let mirror = Mirror::with_two_snapshots(ReplicaFormat::Encrypted).await;
    let (driver, from) = (&mirror.nodes[0].driver, mirror.address(1));
    mirror.take_snapshot(FIRST).await;
    let backup = driver.freeze(LINEAGE, from).await.unwrap();
    let revert = Revert {
        volume: VOLUME,
        id: FIRST.id,
        head: mirror.head.epoch,
        revision: mirror.head.revision,
        from,
    };
    for (wrong, kind) in [
        (Revert { id: 7, ..revert }, ErrorKind::NotFound),
        (Revert { revision: 0, ..revert }, ErrorKind::Interrupted),
    ] {
        assert_eq!(driver.revert(wrong, &|_| ()).await.unwrap_err().kind(), kind);
    }
    for bytes in [3_u64 << 20, 0] {
        assert_eq!(driver.revert(revert, &|_| ()).await.unwrap(), bytes);
    }
    assert!(mirror.guest(&["read -P 1 0 2M", "read -P 0 2M 1M"]));
    assert!(backup.read(2 << 20, 4096).await.unwrap() == vec![3_u8; 4096]);

    // A list of wanted snapshots that predates the second snapshot does not remove it.
    mirror.keep_snapshots(0, SECOND.index - 1, &[], &[SECOND]).await;
    mirror.assert_snapshot(0, SECOND).await;
    mirror.keep_snapshots(1, SECOND.index, &[FIRST], &[FIRST]).await;
    mirror.assert_snapshot(1, FIRST).await;
    mirror.keep_snapshots(1, SECOND.index, &[], &[]).await;
    eventually(async || mirror.snapshot_files(1).is_empty()).await;
}

#[tokio::test]
async fn on_a_full_disk_only_the_project_beyond_its_share_loses_snapshots() {
    let disk = SmallDisk(tempfile::tempdir().unwrap());
    assert!(disk.shell("mkdir disk && mke2fs -q -t ext4 -b 4096 image 128M && mount -o loop image disk"));
    let modest = Mirror::with_snapshot_on(&disk, "modest", 1).await;
    let greedy = Mirror::with_snapshot_on(&disk, "greedy", 16).await;

    // While there is room, a snapshot may take more than a sixteenth of the disk.
    assert!(greedy.guest(&["write -P 2 0 16M"]));
    greedy.enforce_shares().await;
    assert!(greedy.first_block_of_snapshot().await == [1_u8; 4096]);

    assert!(disk.shell("fallocate -l $(($(stat -f -c '%a * %S' disk))) disk/filler"));
    modest.enforce_shares().await;
    greedy.enforce_shares().await;
    eventually(async || greedy.snapshot_files(0).is_empty()).await;

    assert!(modest.guest(&["write -P 2 0 1M"]));
    assert!(modest.first_block_of_snapshot().await == [1_u8; 4096]);
    assert!(greedy.guest(&["read -P 2 0 16M"]));
}

#[tokio::test]
async fn a_stale_replica_keeps_its_snapshots_and_an_empty_one_receives_them() {
    let mut mirror = Mirror::with_two_snapshots(ReplicaFormat::Encrypted).await;
    for kept in [2, 0] {
        process::kill(&mirror.nodes[1].config.paths.copy_pid(VOLUME)).await.unwrap();
        mirror.set_in_sync(1, false).await;
        assert!(mirror.guest(&[format!("write -P {} 1M 3M", 5 + kept)]));

        if kept == 0 {
            fs::remove_file(mirror.path(1)).unwrap();
        }

        mirror
            .order_replica(1, StorageOrder { format: ReplicaFormat::Encrypted, ..StorageOrder::default() })
            .await;
        eventually(async || mirror.sync().await.level.contains(&mirror.address(1).0)).await;
        mirror.set_in_sync(1, true).await;
        assert_eq!(mirror.nodes[1].driver.snapshots(VOLUME).unwrap().len(), kept);

        mirror.keep_snapshots(1, SECOND.index, &[FIRST, SECOND], &[FIRST, SECOND]).await;
        assert!(mirror.guest(&["write -P 9 4M 1M"]));

        mirror.assert_snapshot(1, FIRST).await;
        mirror.assert_snapshot(1, SECOND).await;
    }
}

#[tokio::test]
async fn the_conversion_of_a_replica_encrypts_its_snapshots() {
    let (mirror, format) = (Mirror::with_two_snapshots(ReplicaFormat::Plain).await, ReplicaFormat::Encrypted);
    let has_plain_text = || {
        let mut files = mirror.snapshot_files(1).into_iter().map(|it| fs::read(it.path()).unwrap());
        files.any(|bytes| bytes.chunks(512).any(|sector| sector == [1_u8; 512]))
    };
    assert!(has_plain_text());

    mirror.order_replica(1, StorageOrder { format, converts: true, ..StorageOrder::default() }).await;
    eventually(async || mirror.file(1).await.storage.format == Some(format)).await;
    assert!(mirror.guest(&["write -P 9 0 4M"]) && !has_plain_text());

    mirror.assert_snapshot(1, FIRST).await;
    mirror.assert_snapshot(1, SECOND).await;
}

#[tokio::test]
async fn qcow2_replicas_refuse_snapshots_as_unsupported() {
    let mirror = Mirror::new(ReplicaFormat::Qcow2).await;
    let (driver, volumes) = (&mirror.nodes[0].driver, [(VOLUME, vec![mirror.address(0), mirror.address(1)])]);
    assert_eq!(driver.take_snapshot(FIRST, &volumes).await.unwrap_err().kind(), ErrorKind::Unsupported);
    assert_eq!(driver.snapshots(VOLUME), None);
}

#[tokio::test]
async fn a_large_trim_and_a_complete_overwrite_keep_the_snapshots() {
    let mirror = Mirror::with_two_snapshots(ReplicaFormat::Encrypted).await;
    assert!(mirror.guest(&[
        "write -P 4 15M 2M",
        "write -P 4 39M 2M",
        "write -z -u 1M 39M",
        "read -P 0 0 40M",
        "read -P 4 40M 1M"
    ]));

    let driver = &mirror.nodes[0].driver;
    let source = driver.read_snapshot(LINEAGE, SECOND.id, mirror.address(1)).await.unwrap();
    let to = Destination { volume: VOLUME, head: mirror.head.epoch, is_blank: false, free_bytes: 3 << 20 };
    let refused = driver.write_snapshot(Destination { free_bytes: 2 << 20, ..to }, &source).await;
    assert_eq!(refused.unwrap_err().kind(), ErrorKind::StorageFull);

    driver.write_snapshot(to, &source).await.unwrap();
    assert!(mirror.guest(&["read -P 1 0 1M", "read -P 2 1M 2M", "read -P 0 3M 45M"]));

    mirror.assert_snapshot(0, FIRST).await;
    let rest: Vec<bytes::Bytes> = source.into_contents_from((1 << 20) - 1).1.try_collect().await.unwrap();
    assert_eq!(rest.concat()[..2], [1, 2]);
}

#[tokio::test]
async fn a_backup_after_a_power_cut_waits_until_damage_is_replaced() {
    let mut mirror = Mirror::new(ReplicaFormat::Plain).await;
    mirror.write_and_cut_power().await;
    mirror.flip(0, 100);
    mirror.order_replica(0, StorageOrder::default()).await;
    eventually(async || mirror.file(0).await.storage.is_unsettled).await;

    let (driver, from) = (mirror.nodes[0].driver.clone(), mirror.address(0));
    let backup = eventually(async || {
        let Ok(frozen) = driver.freeze(LINEAGE, from).await else { return false };
        assert!(frozen.read(0, 4096).await.unwrap() == vec![1_u8; 4096]);
        true
    });
    tokio::join!(backup, mirror.open_after_crash(&[0, 1]));
    eventually(async || !mirror.file(0).await.storage.is_unsettled).await;
}

#[tokio::test]
async fn an_unverified_replica_without_a_head_can_be_read_but_takes_no_snapshot() {
    let mirror = Mirror::new(ReplicaFormat::Plain).await;
    mirror.write_and_cut_power().await;
    mirror.flip(0, 100);
    mirror.order_replica(0, StorageOrder::default()).await;
    eventually(async || mirror.file(0).await.storage.is_unsettled).await;
    tokio::time::sleep(std::time::Duration::from_secs(61)).await;

    let (driver, from) = (&mirror.nodes[0].driver, mirror.address(0));
    let refused = driver.take_snapshot(FIRST, &[(VOLUME, vec![from])]).await.unwrap_err();
    assert!(refused.to_string().contains("has not been verified"), "{refused}");
    driver.freeze(LINEAGE, from).await.unwrap();
}
