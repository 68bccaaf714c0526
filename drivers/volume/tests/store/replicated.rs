//! A volume with two replicas and a head: damage, resyncs, conversions and limits. The guest is `qemu-io`.

mod absence;
mod backup;
mod compare;
mod hardship;
mod snapshots;
mod upgrade;
mod witnesses;

use std::{
    fs,
    os::unix::fs::FileExt,
    path::PathBuf,
    process::{Command, Stdio},
    time::Duration,
};

use futures::TryStreamExt;
use scp_model::{
    Epoch, Fact, NodeId, Op, ProjectId, Unit,
    encryption::keys::KeyName,
    fact::{HeadRun, HeadSync, ReplicaFile},
    op::{EnsureHead, EnsureReplica, HeadReplica, Serves, StorageOrder},
    volume::{Contents, IoLimits, Mark, ReplicaFormat},
};
use scp_vm::{Driver, domain_xml::EXPORT, process};
use scp_volume::head::orders;
use tokio::time::Instant;

use crate::{
    PROGRAM, VOLUME, eventually,
    pair::{self, Home, Node},
};

const EPOCH: Epoch = Epoch(1);
const SIZE_MIB: u64 = 48;

struct Mirror {
    nodes: [Node; 2],
    head: EnsureHead,
    _home: Home,
}

impl Mirror {
    /// The head is on the first node.
    async fn new(format: ReplicaFormat) -> Self {
        let home = Home(tempfile::tempdir().expect("a directory"));
        let nodes = pair::nodes(home.0.path(), PROGRAM.as_ref()).expect("two nodes");
        Self::of(home, nodes, format).await
    }

    async fn of(home: Home, nodes: [Node; 2], format: ReplicaFormat) -> Self {
        let replicas = nodes.iter().map(|Node { config, .. }| {
            (
                config.me,
                HeadReplica { epoch: EPOCH, address: config.gate.ip(), is_in_sync: true, is_away: false },
            )
        });

        let head = EnsureHead {
            volume: VOLUME,
            epoch: EPOCH,
            revision: 0,
            size_mib: SIZE_MIB,
            replicas: replicas.collect(),
            required: Default::default(),
            opened_as: None,
            damaged: Default::default(),
            limits: IoLimits::default(),
        };

        let mut mirror = Self { nodes, head, _home: home };
        for node in 0..2 {
            mirror.order_replica(node, StorageOrder { format, ..StorageOrder::default() }).await;
        }
        mirror.order_head(|_| ()).await;
        eventually(async || mirror.nodes[0].config.paths.guest_socket(VOLUME).exists()).await;
        mirror
    }

    async fn order_replica(&self, node: usize, storage: StorageOrder) {
        self.order_replica_for(node, self.head.epoch, storage).await;
    }

    async fn order_replica_for(&self, node: usize, head: Epoch, storage: StorageOrder) {
        let order = EnsureReplica {
            epoch: EPOCH,
            size_mib: SIZE_MIB,
            base: None,
            serves: Some(Serves { epoch: head, node: self.nodes[0].config.me }),
            key: Some(KeyName { project: ProjectId::from_u128(1), resource: VOLUME }),
            storage,
            required: self.head.replicas[&self.nodes[node].config.me].is_in_sync.then_some(Mark::EMPTY),
            ..crate::order(1, 1)
        };
        self.nodes[node].driver.carry_out(&Op::EnsureReplica(Box::new(order))).await.expect("a replica");
    }

    async fn order_head(&mut self, change: impl FnOnce(&mut EnsureHead)) {
        change(&mut self.head);
        self.head.revision += 1;
        self.nodes[0].driver.carry_out(&Op::EnsureHead(Box::new(self.head.clone()))).await.expect("a head");
    }

    async fn set_in_sync(&mut self, node: usize, is_in_sync: bool) {
        let node = self.nodes[node].config.me;
        self.order_head(|head| head.replicas.get_mut(&node).expect("it has one").is_in_sync = is_in_sync)
            .await;
    }

    async fn repair(&mut self) {
        self.order_head(|head| head.damaged = head.replicas.keys().copied().collect()).await;
    }

    async fn file(&self, node: usize) -> ReplicaFile {
        let facts = self.nodes[node].driver.observe().await.expect("facts");
        facts
            .into_iter()
            .find_map(|fact| if let Fact::Replica(it) = fact { Some(it.file) } else { None })
            .unwrap_or_default()
    }

    async fn sync(&self) -> HeadSync {
        let facts = self.nodes[0].driver.observe().await.expect("facts");
        let run =
            facts.into_iter().find_map(|fact| if let Fact::Head(it) = fact { Some(it.run) } else { None });
        let Some(HeadRun::Running(sync)) = run else { panic!("the head is {run:?}") };
        sync
    }

    /// Scrubs both replicas. Returns their damaged blocks.
    async fn check(&self, check: u64) -> [u64; 2] {
        for node in 0..2 {
            self.order_replica(node, StorageOrder { check, ..StorageOrder::default() }).await;
            eventually(async || self.file(node).await.storage.checked == check).await;
        }
        [self.file(0).await.storage.damaged_blocks, self.file(1).await.storage.damaged_blocks]
    }

    /// Waits until the first replica is in the head's process.
    async fn hosted(&self) {
        let paths = &self.nodes[0].config.paths;
        eventually(async || {
            let pids = [paths.copy_pid(VOLUME), paths.head_pid(VOLUME)].map(|file| process::find(&file));
            pids[0].is_some() && pids[0] == pids[1] && !paths.switching(VOLUME).exists()
        })
        .await;
    }

    async fn next_head(&mut self) {
        self.head.epoch.0 += 1;
        for node in 0..2 {
            self.order_replica(node, StorageOrder::default()).await;
        }
        self.order_head(|_| ()).await;
        self.hosted().await;
    }

    /// Writes ones to the first MiB, which stays dirty, and ends all processes once its checksums are stored.
    async fn write_and_cut_power(&self) {
        self.hosted().await;
        assert!(self.guest(&["write -P 1 0 1M"]));

        for node in 0..2 {
            let file = fs::File::open(self.path(node)).expect("a replica");
            let at = scp_replica_file::Header::read(&file).expect("a header").entries_offset(0);
            let is_stored =
                |mut entry: [u8; 8]| file.read_exact_at(&mut entry, at).is_ok() && entry != [0; 8];
            eventually(async || is_stored([0; 8])).await;
        }

        for Node { config, .. } in &self.nodes {
            process::kill(&config.paths.copy_pid(VOLUME)).await.expect("it ends");
        }

        // A restart empties /run.
        fs::remove_file(self.nodes[0].config.paths.head_socket(VOLUME)).expect("the head had a socket");
    }

    /// Opens the volume with these nodes up. Returns the node that is stale then.
    async fn open_after_crash(&mut self, up: &[usize]) -> usize {
        (self.head.epoch.0, self.head.opened_as) = (self.head.epoch.0 + 1, Some(Contents::MayDiffer));
        for node in 0..2 {
            let replica = self.head.replicas.get_mut(&self.nodes[node].config.me).expect("it has one");
            replica.is_away = !up.contains(&node);
            if up.contains(&node) {
                self.order_replica(node, StorageOrder::default()).await;
            }
        }

        self.order_head(|_| ()).await;
        eventually(async || self.sync().await.lost.len() == 1).await;

        let stale = usize::from(self.sync().await.lost.contains(&self.nodes[1].config.me));
        assert!(up.contains(&1) || self.has_recorded_witnesses(), "a second crash would lose the witness");

        self.set_in_sync(stale, false).await;
        eventually(async || self.nodes[0].config.paths.guest_socket(VOLUME).exists()).await;
        stale
    }

    /// Waits for the resync of a replica. Then the guest reads from both replicas, and from that one alone.
    async fn reads_after_resync(&mut self, stale: usize, reads: &[&str]) {
        let node = self.nodes[stale].config.me;
        eventually(async || self.sync().await.level.contains(&node)).await;
        self.set_in_sync(stale, true).await;
        assert!(self.guest(reads));
        assert_eq!(self.check(1).await, [0, 0]);
        self.order_head(|head| head.replicas.retain(|other, _| *other == node)).await;
        assert!(self.guest(reads));
    }

    fn path(&self, node: usize) -> PathBuf {
        self.nodes[node].config.paths.copy(VOLUME, EPOCH).join("disk.raw")
    }

    /// The last mark (flush number) that a replica has stored.
    fn mark(&self, node: usize) -> Option<Mark> {
        let stamp = fs::read(self.path(node).with_file_name("stamp")).expect("a stamp");
        let stamp: serde_json::Value = serde_json::from_slice(&stamp).ok()?;
        Some(serde_json::from_value(stamp["mark"].clone()).expect("a mark"))
    }

    fn flip(&self, node: usize, offset: u64) {
        let file = fs::File::options().read(true).write(true).open(self.path(node)).expect("a replica");
        let (at, mut byte) =
            (scp_replica_file::Header::read(&file).expect("a header").data_offset(offset), [0]);
        file.read_exact_at(&mut byte, at).expect("a byte");
        file.write_all_at(&[byte[0] ^ 1], at).and_then(|()| file.sync_data()).expect("it is written");
    }

    fn guest(&self, commands: &[impl AsRef<str>]) -> bool {
        let socket = self.nodes[0].config.paths.guest_socket(VOLUME);
        let mut qemu_io = Command::new("qemu-io");
        qemu_io.args(["-f", "raw"]).args(commands.iter().flat_map(|command| ["-c", command.as_ref()]));
        let done = qemu_io.arg(format!("nbd+unix:///{EXPORT}?socket={}", socket.display())).output();
        let done = done.expect("qemu-io is installed with QEMU");
        done.status.success() && !String::from_utf8_lossy(&done.stdout).contains("failed")
    }
}

#[tokio::test]
async fn a_flipped_bit_never_reaches_the_guest_and_is_repaired_from_the_other_replica() {
    let mut mirror = Mirror::new(ReplicaFormat::Encrypted).await;
    // Wait until the replica has moved into the head's process. That move resends recent writes, which would
    // overwrite a flipped bit.
    mirror.hosted().await;
    assert!(mirror.guest(&["write -P 1 0 2M"]));
    mirror.flip(0, 5000);
    mirror.flip(1, 1 << 20);
    assert!(mirror.guest(&["read -P 1 0 1M"]));
    assert_eq!(mirror.check(1).await, [1, 1]);
    let status = fs::read_to_string(mirror.nodes[0].config.paths.copy_status(VOLUME)).expect("a status");
    assert!(status.contains(r#""damaged_offsets":[4096]"#), "{status}");
    mirror.repair().await;
    for node in 0..2 {
        eventually(async || mirror.file(node).await.storage.repaired_blocks == 1).await;
    }
    assert_eq!(mirror.check(2).await, [0, 0]);

    // With no intact copy left, only that block fails, until the guest overwrites it.
    (0..2).for_each(|node| mirror.flip(node, 8192));
    assert!(!mirror.guest(&["read 8k 4k"]) && mirror.guest(&["read -P 1 0 8k", "read -P 1 12k 1M"]));
    assert!(mirror.guest(&["write -P 2 8k 4k", "read -P 2 8k 4k"]));
    assert_eq!(mirror.check(3).await, [0, 0]);
}

#[tokio::test]
async fn only_blocks_that_no_replica_can_have_intact_are_zeroed() {
    let mut mirror = Mirror::new(ReplicaFormat::Encrypted).await;
    mirror.hosted().await;

    let driver = mirror.nodes[0].driver.clone();
    assert!(mirror.guest(&["write -P 1 0 1M"]));

    for (node, offset) in [(0, 0), (1, 4096), (0, 8192), (1, 8192)] {
        mirror.flip(node, offset);
    }
    assert_eq!(mirror.check(1).await, [2, 2]);

    // A third replica, which is unreachable.
    let absent =
        HeadReplica { is_in_sync: false, is_away: true, ..mirror.head.replicas[&mirror.nodes[1].config.me] };
    mirror.order_head(|head| head.replicas.extend([(NodeId(u64::MAX), absent)])).await;

    let error = driver.zero_damaged_blocks(VOLUME).await.expect_err("it may have the block");
    assert!(error.to_string().contains("not in sync") && !mirror.guest(&["read 8k 4k"]), "{error}");

    mirror.order_head(|head| head.replicas.retain(|_, replica| replica.is_in_sync)).await;
    assert_eq!(driver.zero_damaged_blocks(VOLUME).await.expect("it is zeroed"), [8192]);
    assert!(mirror.guest(&["read -P 1 0 4k", "read -P 1 4k 4k", "read -P 0 8k 4k", "read -P 1 12k 4k"]));
    assert_eq!(mirror.check(2).await, [1, 1]);
}

#[tokio::test]
async fn a_resync_from_a_damaged_replica_keeps_intact_blocks_and_never_revives_outdated_ones() {
    let mut mirror = Mirror::new(ReplicaFormat::Plain).await;
    mirror.hosted().await;
    assert!(mirror.guest(&["write -P 1 0 1M"]));

    let other = mirror.nodes[1].config.me;
    let mut replica = None;
    mirror.order_head(|head| replica = head.replicas.remove(&other)).await;
    // The second replica misses these writes. All four blocks are in one unit of a resync.
    assert!(mirror.guest(&["write -P 2 4k 8k"]));

    mirror.flip(0, 0);
    mirror.flip(0, 4096);
    // A write to a part of a damaged block leaves it without a checksum.
    mirror.flip(0, 14_000);
    assert!(mirror.guest(&["write -P 3 12k 512"]));

    let replica = HeadReplica { is_in_sync: false, ..replica.expect("it had one") };
    mirror.order_head(|head| head.replicas.extend([(other, replica)])).await;
    eventually(async || mirror.sync().await.level.contains(&other)).await;
    mirror.set_in_sync(1, true).await;
    assert!(mirror.guest(&["read -P 1 0 4k", "read -P 2 8k 4k"]) && !mirror.guest(&["read 4k 4k"]));
    assert!(!mirror.guest(&["read 12k 4k"]));
    assert_eq!(mirror.check(1).await, [3, 2]);

    mirror.repair().await;
    eventually(async || mirror.file(0).await.storage.damaged_blocks == 2).await;

    let zeroed = mirror.nodes[0].driver.zero_damaged_blocks(VOLUME).await;
    assert_eq!(zeroed.expect("both replicas are in sync"), [4096, 12_288]);
}

#[tokio::test]
async fn damage_in_what_was_dirty_at_a_power_cut_is_replaced_and_not_resynced() {
    let mut mirror = Mirror::new(ReplicaFormat::Encrypted).await;
    mirror.write_and_cut_power().await;

    for (node, offset) in [(0, 100), (1, 5000), (0, 700_000), (1, 800_000)] {
        mirror.flip(node, offset);
    }

    let stale = mirror.open_after_crash(&[0, 1]).await;
    assert!(mirror.guest(&["write -P 1 1k 512", "read -P 1 0 8k"]));
    mirror.reads_after_resync(stale, &["read -P 1 0 1M"]).await;
}

#[tokio::test]
async fn a_replica_that_returns_late_from_a_power_cut_corrects_damage_and_undoes_no_write() {
    let mut mirror = Mirror::new(ReplicaFormat::Plain).await;
    mirror.write_and_cut_power().await;
    [100, 5000, 9000].into_iter().for_each(|offset| mirror.flip(0, offset));
    assert_eq!(mirror.open_after_crash(&[0]).await, 1);

    // The guest reads the flipped bit in the third block while the intact replica is down. Once read, that value must not change.
    let seen = "read -P 0 -s 808 -l 1 8k 4k";
    assert!(mirror.guest(&["write -P 2 4k 4k", "write -P 3 12k 4k", seen]));

    mirror.order_replica(1, StorageOrder::default()).await;
    let reads = ["read -P 1 0 4k", "read -P 2 4k 4k", seen, "read -P 3 12k 4k", "read -P 1 16k 1008k"];
    mirror.reads_after_resync(1, &reads).await;
}

#[tokio::test]
async fn a_snapshot_waits_for_the_repair_of_a_damaged_block() {
    let mut mirror = Mirror::new(ReplicaFormat::Encrypted).await;
    mirror.hosted().await;
    assert!(mirror.guest(&["write -P 1 0 1M"]));

    mirror.flip(0, 5000);
    let (driver, config) = (mirror.nodes[0].driver.clone(), mirror.nodes[0].config.clone());
    let (_, contents) = driver.read(VOLUME, (config.me, config.gate.ip())).await.expect("a snapshot");

    let repair = async {
        eventually(async || mirror.file(0).await.storage.damaged_blocks == 1).await;
        assert!(mirror.guest(&["write -P 2 512k 4k"]));
        mirror.repair().await;
    };
    let (read, ()) = tokio::join!(contents.try_collect::<Vec<_>>(), repair);
    assert!(read.expect("it is repaired")[0][..1 << 20].iter().all(|byte| *byte == 1));
}

#[tokio::test]
async fn replicas_are_converted_and_encrypted_while_the_guest_writes() {
    let mut mirror = Mirror::new(ReplicaFormat::Qcow2).await;
    assert!(mirror.guest(&["write -P 77 0 3M", "write -z -u 1M 1M"]));

    let (own, socket) = (mirror.nodes[0].config.me, mirror.nodes[0].config.paths.head_socket(VOLUME));
    // Collect reports on another thread, so that none is missed while the guest blocks this one.
    let reports = tokio::task::spawn_blocking(move || {
        let mut was_lost = false;
        let follow = orders::follow(&socket, |said| was_lost |= said.sync.lost.contains(&own));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        drop(runtime.block_on(follow));
        was_lost
    });

    let mut reads = vec!["read -P 77 0 1M".to_owned(), "read -P 0 1M 1M".into(), "read -P 77 2M 1M".into()];
    let has_plaintext = |path: PathBuf| {
        let (file, mut bytes) = (fs::File::open(path).expect("a replica"), [0; 64]);
        file.read_exact_at(
            &mut bytes,
            scp_replica_file::Header::read(&file).expect("a header").data_offset(0),
        )
        .expect("data");
        bytes == [77; 64]
    };

    for (node, format) in
        [(0, ReplicaFormat::Plain), (1, ReplicaFormat::Encrypted), (0, ReplicaFormat::Encrypted)]
    {
        mirror.order_replica(node, StorageOrder { format, converts: true, ..StorageOrder::default() }).await;
        loop {
            // Yield so that the conversion's task can start, because the guest's commands block this thread.
            tokio::task::yield_now().await;

            let file = mirror.file(node).await;
            if file.storage.format == Some(format) && !file.is_converting {
                break;
            }

            assert!(reads.len() < 5000, "the conversion does not end");
            let place = format!("-P {} {} 512", 1 + reads.len() % 250, (4 << 20) + reads.len() * 7680);
            assert!(mirror.guest(&[format!("write {place}")]));
            reads.push(format!("read {place}"));
        }

        assert_eq!(has_plaintext(mirror.path(node)), format == ReplicaFormat::Plain);
        assert!(!mirror.path(node).with_extension("qcow2").exists());
    }

    assert!(mirror.guest(&reads));
    mirror.order_head(|head| head.replicas.retain(|node, _| *node != own)).await;
    assert!(mirror.guest(&reads), "the second replica has everything too");

    drop(mirror);
    assert!(!reports.await.expect("the head has ended"), "a replica in conversion stays in sync");
}

#[tokio::test]
async fn a_replica_inside_its_head_outlives_that_head_and_fences_it() {
    let mut mirror = Mirror::new(ReplicaFormat::Encrypted).await;
    let (paths, driver) = (mirror.nodes[0].config.paths.clone(), mirror.nodes[0].driver.clone());
    mirror.hosted().await;
    assert!(mirror.guest(&["write -P 1 0 1M"]));

    let first = process::find(&paths.copy_pid(VOLUME));
    driver.carry_out(&Op::RemoveUnit { unit: Unit::Head(VOLUME), epoch: EPOCH }).await.expect("it closes");
    assert_eq!(process::find(&paths.copy_pid(VOLUME)), first, "a closed head leaves the replica running");
    mirror.next_head().await;
    assert!(mirror.guest(&["read -P 1 0 1M", "write -P 2 0 4k"]));

    // Fence replica 1, so that it stores no more marks (flush numbers), and wait for replica 0 to catch up.
    // If replica 0 were behind at the crash, it would need a resync.
    mirror.order_replica_for(1, Epoch(mirror.head.epoch.0 + 1), StorageOrder::default()).await;
    eventually(async || mirror.mark(0) >= mirror.mark(1)).await;
    process::kill(&paths.head_pid(VOLUME)).await.expect("the head crashes");
    mirror.next_head().await;
    assert!(mirror.guest(&["read -P 2 0 4k", "read -P 1 4k 4k"]));

    // Assign only the replica inside the head's own process to a later head, which fences the current head there.
    mirror.order_replica_for(0, Epoch(9), StorageOrder::default()).await;
    let qemu_io = |command: &str, export: &str, socket: PathBuf| {
        let mut qemu_io = Command::new("qemu-io");
        qemu_io.args(["-f", "raw", "-c", command]).stdout(Stdio::null());
        qemu_io.arg(format!("nbd+unix:///{export}?socket={}", socket.display()));
        qemu_io
    };
    let reads = |node: usize, head: Epoch, command: &str| {
        let socket = mirror.nodes[node].config.paths.copy_socket(VOLUME);
        qemu_io(command, &head.0.to_string(), socket).status().expect("qemu-io runs").success()
    };
    let mut guest = qemu_io("write -P 3 0 4k", EXPORT, paths.guest_socket(VOLUME)).spawn().expect("a guest");
    eventually(async || reads(1, mirror.head.epoch, "read -P 3 0 4k")).await;
    assert!(reads(0, Epoch(9), "read -P 2 0 4k") && guest.try_wait().expect("a guest").is_none());
    guest.kill().and_then(|()| guest.wait()).expect("the guest ends");
}

#[tokio::test]
async fn a_head_continues_when_the_replica_in_its_process_fails_or_is_removed() {
    for fails in [true, false] {
        let mut mirror = Mirror::new(ReplicaFormat::Plain).await;
        let paths = mirror.nodes[0].config.paths.clone();
        mirror.hosted().await;
        assert!(mirror.guest(&["write -P 1 0 1M"]));

        if fails {
            fs::remove_file(mirror.path(0)).expect("the file is deleted");
        } else {
            let remove = Op::RemoveUnit { unit: Unit::Replica(VOLUME), epoch: EPOCH };
            mirror.nodes[0].driver.carry_out(&remove).await.expect("the replica is removed");
        }

        eventually(async || process::find(&paths.copy_pid(VOLUME)).is_none()).await;
        mirror.set_in_sync(0, false).await;
        assert!(mirror.guest(&["read -P 1 0 1M", "write -P 2 0 4k"]));

        mirror
            .order_replica(0, StorageOrder { format: ReplicaFormat::Plain, ..StorageOrder::default() })
            .await;
        eventually(async || mirror.sync().await.level.contains(&mirror.nodes[0].config.me)).await;
    }
}

#[tokio::test]
async fn a_guest_is_no_faster_than_its_limit() {
    let mut mirror = Mirror::new(ReplicaFormat::Plain).await;
    mirror.order_head(|head| head.limits.iops = 20).await;
    let began = Instant::now();
    assert!(mirror.guest(&["read 0 4k"; 13]));
    assert!(began.elapsed() >= Duration::from_millis(500));
}
