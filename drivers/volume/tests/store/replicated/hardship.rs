//! The background budget, the probe, bad sectors, and full or hung disks under a head.

use scp_host::background::Budget;

use super::*;

#[tokio::test]
async fn a_resync_and_a_check_share_the_budget_of_their_server() {
    let mut mirror = Mirror::new(ReplicaFormat::Plain).await;
    let (other, mut replica) = (mirror.nodes[1].config.me, None);
    mirror.order_head(|head| replica = head.replicas.remove(&other)).await;
    assert!(mirror.guest(&["write -P 1 0 8M"]));
    Budget::open(&mirror.nodes[0].config.paths.run).and_then(|it| it.set_rate(5 << 20)).expect("a budget");

    let (began, stale) = (Instant::now(), HeadReplica { is_in_sync: false, ..replica.expect("it had one") });
    mirror.order_head(|head| head.replicas.extend([(other, stale)])).await;
    mirror.check(1).await;
    eventually(async || mirror.sync().await.level.contains(&other)).await;
    assert!(began.elapsed() >= Duration::from_secs(2), "16 MiB, of which 5 are in reserve");
}

#[tokio::test]
async fn a_probe_fails_while_writes_would_wait() {
    let mut mirror = Mirror::new(ReplicaFormat::Plain).await;
    let driver = mirror.nodes[0].driver.clone();
    driver.probe(VOLUME).await.expect("the volume works");
    process::kill(&mirror.nodes[1].config.paths.copy_pid(VOLUME)).await.expect("it ends");

    let error = driver.probe(VOLUME).await.expect_err("a replica in sync is gone");
    assert!(error.to_string().contains("requests wait"), "{error}");

    mirror.set_in_sync(1, false).await;
    driver.probe(VOLUME).await.expect("the volume works again");
}

#[tokio::test]
async fn the_same_bad_sector_on_all_replicas_and_a_power_cut_lose_nothing() {
    for (name, offset) in [("disk.raw", 20), ("disk.raw", 4100), ("stamp", 17)] {
        let mut mirror = Mirror::new(ReplicaFormat::Encrypted).await;
        mirror.write_and_cut_power().await;

        for node in 0..2 {
            let file = fs::File::options().write(true).open(mirror.path(node).with_file_name(name));
            file.and_then(|file| file.write_all_at(b"99", offset)).expect("it is written");
            fs::remove_file(mirror.nodes[node].config.paths.running(VOLUME).join("opened"))
                .expect("/run is emptied");
        }

        let stale = mirror.open_after_crash(&[0, 1]).await;
        mirror.reads_after_resync(stale, &["read -P 1 0 1M"]).await;
    }
}

/// A small ext4 at `disk` in its directory.
pub(super) struct SmallDisk(pub(super) tempfile::TempDir);

impl SmallDisk {
    pub(super) fn shell(&self, script: &str) -> bool {
        Command::new("sh")
            .args(["-c", script])
            .current_dir(self.0.path())
            .output()
            .is_ok_and(|it| it.status.success())
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        self.shell("mountpoint disk && fsfreeze -u disk; umount --lazy disk");
    }
}

#[tokio::test]
async fn a_write_waits_while_all_disks_are_full_or_hang_and_then_succeeds() {
    let [home, disk] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
    let (home, disk) = (Home(home), SmallDisk(disk));
    assert!(disk.shell("mkdir disk && mke2fs -q -t ext4 -b 4096 image 64M && mount -o loop image disk"));

    let nodes = pair::nodes(home.0.path(), PROGRAM.as_ref()).expect("two nodes");
    for Node { config, .. } in &nodes {
        let data = disk.0.path().join("disk").join(config.me.to_string());
        fs::create_dir(&data)
            .and_then(|()| std::os::unix::fs::symlink(data, &config.paths.data))
            .expect("a link");
    }

    let mirror = Mirror::of(home, nodes, ReplicaFormat::Encrypted).await;
    mirror.hosted().await;

    let Node { config, driver } = &mirror.nodes[0];
    let uri = format!("nbd+unix:///{EXPORT}?socket={}", config.paths.guest_socket(VOLUME).display());
    for (fault, remedy, place, is_full) in [
        ("! cat /dev/zero > disk/filler", "rm disk/filler", "-P 1 1M 4M", true),
        ("fsfreeze -f disk", "fsfreeze -u disk", "-P 2 20M 4M", false),
    ] {
        assert!(disk.shell(fault));
        let mut guest = tokio::process::Command::new("qemu-io");
        guest.args(["-f", "raw", "-c", &format!("write {place}"), &uri]).kill_on_drop(true);

        let (mut guest, mut watchdog) = (guest.spawn().expect("a guest"), Default::default());
        let mut seconds = tokio::time::interval(Duration::from_secs(1));
        for _ in 0..if is_full { 8 } else { 40 } {
            seconds.tick().await;
            driver.kill_hung(&mut watchdog).await;
        }

        let error = driver.probe(VOLUME).await.expect_err("the write waits");
        assert_eq!(error.kind() == std::io::ErrorKind::StorageFull, is_full, "{error}");
        assert!(disk.shell(remedy));

        // Send `EnsureReplica` again, as the agent would.
        for node in 0..2 {
            mirror.order_replica(node, StorageOrder::default()).await;
        }

        let written = tokio::time::timeout(Duration::from_secs(20), guest.wait()).await;
        assert!(written.expect("the write ends").expect("qemu-io runs").success());
        assert!(mirror.guest(&[format!("read {place}")]));
        driver.probe(VOLUME).await.expect("the volume works again");
    }
}
