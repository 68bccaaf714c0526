//! A replica stays away after a power cut for longer than the head that knows it as a witness.

use std::{fs, os::unix::fs::FileExt};

use scp_model::{
    Op, Unit,
    op::StorageOrder,
    volume::{Contents, ReplicaFormat},
};
use scp_replica_file::{Header, NO_WITNESSES};
use scp_vm::{Driver, process};

use super::Mirror;
use crate::{VOLUME, eventually};

/// A read that expects the flipped bit in the third block. The guest first sees it while the intact replica is down.
const SEEN: &str = "read -P 0 -s 808 -l 1 8k 4k";

impl Mirror {
    pub(super) fn has_recorded_witnesses(&self) -> bool {
        let file = fs::File::open(self.path(0)).expect("a replica");
        Header::read(&file).expect("a header").witnesses != NO_WITNESSES
    }

    /// The guest runs on the first replica alone, whose first three blocks were damaged at a power cut.
    async fn without_witness() -> Self {
        let mut mirror = Self::new(ReplicaFormat::Plain).await;
        mirror.write_and_cut_power().await;
        [100, 5000, 9000].into_iter().for_each(|offset| mirror.flip(0, offset));
        assert_eq!(mirror.open_after_crash(&[0]).await, 1);
        mirror.hosted().await;
        assert!(mirror.guest(&["write -P 2 4k 4k", "write -P 3 12k 4k", SEEN]));
        mirror
    }

    /// Opens the volume on the first replica. Then the second one returns.
    async fn reopen_and_resync(&mut self, contents: Contents) {
        (self.head.epoch.0, self.head.opened_as) = (self.head.epoch.0 + 1, Some(contents));
        self.order_replica(0, StorageOrder::default()).await;
        self.order_head(|_| ()).await;
        self.hosted().await;
        eventually(async || self.nodes[0].config.paths.guest_socket(VOLUME).exists()).await;
        assert!(self.guest(&["write -P 4 16k 4k"]) && self.has_recorded_witnesses());

        self.order_replica(1, StorageOrder::default()).await;
        let written = ["read -P 2 4k 4k", "read -P 3 12k 4k", "read -P 4 16k 4k"];
        let reads = [&written[..], &["read -P 1 0 4k", SEEN, "read -P 1 20k 1004k"][..]].concat();
        self.reads_after_resync(1, &reads).await;
        assert!(!self.has_recorded_witnesses());
    }
}

#[tokio::test]
async fn a_replica_that_returns_after_the_volume_was_closed_corrects_damage_and_undoes_no_write() {
    let mut mirror = Mirror::without_witness().await;
    let close = Op::RemoveUnit { unit: Unit::Head(VOLUME), epoch: mirror.head.epoch };
    mirror.nodes[0].driver.carry_out(&close).await.expect("it closes");
    mirror.reopen_and_resync(Contents::Equal).await;
}

#[tokio::test]
async fn a_replica_that_returns_after_a_second_crash_corrects_damage_and_undoes_no_write() {
    let mut mirror = Mirror::without_witness().await;
    process::kill(&mirror.nodes[0].config.paths.copy_pid(VOLUME))
        .await
        .expect("the head and its replica end");
    mirror.reopen_and_resync(Contents::MayDiffer).await;
}

#[tokio::test]
async fn a_block_that_is_lost_at_a_power_cut_is_restored_from_the_stale_replica() {
    /// The entry that recovery computes for an unreadable sector.
    const LOST: u64 = 9;
    const OUTDATED_CHECKSUM: u64 = 0xf2;

    let mut mirror = Mirror::new(ReplicaFormat::Plain).await;
    mirror.write_and_cut_power().await;

    // Both blocks are lost on replica 0. Replica 1 has the first one verified, and the second one unverified.
    for (node, block, entry) in [(0, 0, LOST), (0, 1, LOST), (1, 1, OUTDATED_CHECKSUM)] {
        let file = fs::File::options().read(true).write(true).open(mirror.path(node)).expect("a replica");
        let at = Header::read(&file).expect("a header").entries_offset(0) + block * 8;
        file.write_all_at(&entry.to_le_bytes(), at).and_then(|()| file.sync_data()).expect("it is written");
    }

    assert_eq!(mirror.open_after_crash(&[0]).await, 1);
    assert!(!mirror.guest(&["read 0 4k"]));

    mirror.order_replica(1, StorageOrder::default()).await;
    mirror.reads_after_resync(1, &["read -P 1 0 1M"]).await;
}
