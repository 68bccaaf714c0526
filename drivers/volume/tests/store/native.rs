//! Single-node tests of the features that only the platform's own format has.

use std::{fs, process::Command};

use scp_model::{
    Epoch,
    image::ImageFormat,
    op::{EnsureReplica, StorageOrder},
    volume::{Defect, Mark, ReplicaFormat},
};
use scp_vm::process;
use scp_volume::{Checksums, ImageNeed, Native, copy::export_of, store};
use tokio::net::UnixStream;

use crate::{IMAGE, PROGRAM, Server, VOLUME, eventually, order};

impl Server {
    /// Runs a shell script, in which `$D` is the replica's directory.
    pub fn shell(&self, script: &str) {
        let mut shell = Command::new("sh");
        shell
            .args(["-ec", script])
            .env("D", self.paths.copy(VOLUME, Epoch(3)))
            .env("IMAGE", format!("{IMAGE}.img"));
        let done = shell.current_dir(self.dir.0.path()).output().expect("sh is installed");
        assert!(done.status.success(), "{script}: {done:?}");
    }

    async fn kill(&self) {
        process::kill(&self.paths.running(VOLUME).join("copy.pid")).await.expect("the process ends");
    }

    async fn defect(&self, order: EnsureReplica) -> Option<Defect> {
        self.ensure(order).await.expect("the order is recorded");
        self.store().facts(VOLUME, &[].into()).expect("facts")[0].defect
    }
}

#[tokio::test]
async fn a_restored_or_damaged_file_is_not_served_and_starts_empty_once_stale() {
    for (damage, defect) in [
        // Overwrite the file in place, so that its inode and times do not reveal the restore.
        ("cp earlier $D/disk.raw", Defect::Overwritten),
        ("rm $D/disk.raw", Defect::Missing),
        ("truncate -s -64K $D/disk.raw", Defect::Truncated),
        ("truncate -s 0 $D/disk.raw", Defect::Truncated),
        ("dd if=/dev/zero of=$D/disk.raw bs=8k count=1 conv=notrunc", Defect::Corrupt),
    ] {
        let server = Server::new(ReplicaFormat::Plain);
        let required = Some(Mark::UNMARKED);
        server.ensure(order(3, 5)).await.expect("a replica");
        server.shell("cp $D/disk.raw earlier");
        assert!(server.as_head(5, "write -P 1 0 1M"));

        // Grow the replica to get its stamp file rewritten, which a head's numbered flush would normally do.
        server.ensure(EnsureReplica { size_mib: 9, ..order(3, 5) }).await.expect("a larger one");
        server.shell("truncate -r $D/disk.raw earlier");
        server.kill().await;
        server.shell(damage);
        assert_eq!(
            server.defect(EnsureReplica { size_mib: 9, required, ..order(3, 5) }).await,
            Some(defect),
            "{damage}"
        );
        assert!(!server.as_head(5, "read 0 4k"));
        assert_eq!(server.defect(EnsureReplica { required: None, ..order(3, 5) }).await, None);
        assert!(server.as_head(5, "read -P 5 0 1M"));
    }
}

#[tokio::test]
async fn a_bad_sector_in_any_metadata_of_the_only_replica_is_repaired() {
    let as_of_0_3 = r#"sed -i 's/,"key".*}/}/; s/\t/ /g' $D/stamp $D/base.length $D/../served"#;
    let places = [
        ("disk.raw", 0),
        ("disk.raw", 8),
        ("disk.raw", 15),
        ("disk.raw", 128 << 10),
        ("stamp", 0),
        ("base.length", 0),
        ("../served", 0),
    ];

    for format in [ReplicaFormat::Plain, ReplicaFormat::Encrypted] {
        let server = Server::new(format);
        // The volume has a key even if its replica is plain, as before a conversion.
        let key = Some(scp_model::encryption::keys::KeyName {
            project: scp_model::ProjectId::from_u128(1),
            resource: VOLUME,
        });
        let mut order = EnsureReplica { key, required: Some(Mark::UNMARKED), ..server.complete(order(3, 5)) };
        server.ensure(EnsureReplica { required: None, ..order.clone() }).await.expect("a replica");
        assert!(server.as_head(5, "write -P 1 0 64k"));

        // Have the base image verified first, because a check of the replica waits for that result.
        server.maintain_image(IMAGE, ImageNeed::Checksums).expect_err("its digest is made up");
        for (release, is_running) in [("true", true), ("true", false), (as_of_0_3, false)] {
            for (file, sector) in places {
                // Stores all checksums, and stops the daemon.
                server.ensure(EnsureReplica { is_dormant: true, ..order.clone() }).await.expect("it stops");

                if is_running {
                    server.ensure(order.clone()).await.expect("it starts");
                }

                server.shell(&format!(
                    "{release}; dd if=/dev/zero of=$D/{file} seek={sector} count=1 conv=notrunc"
                ));
                order.storage.check += 1;
                server.store().ensure(&order).await.expect("the order is executed");

                let fact = || server.store().facts(VOLUME, &[].into()).expect("facts")[0];
                assert_eq!(fact().defect, None, "{file}, sector {sector}");

                eventually(async || fact().file.storage.checked == order.storage.check).await;
                server.shell(&format!("! cmp -s -n 512 -i {} $D/{file} /dev/zero", sector * 512));
                assert!(server.as_head(5, "read -P 1 0 64k"), "{file}, sector {sector}");
            }
            assert!(server.as_head(5, "read -P 5 64k 64k"));
        }
    }
}

#[tokio::test]
async fn a_process_exits_when_an_earlier_copy_is_written_over_its_file() {
    let server = Server::new(ReplicaFormat::Plain);
    server.ensure(order(3, 5)).await.expect("a replica");
    server.shell("cp $D/disk.raw earlier");
    server.ensure(EnsureReplica { size_mib: 9, ..order(3, 5) }).await.expect("a larger one");
    server.shell("dd if=earlier of=$D/disk.raw bs=64k count=1 conv=notrunc");
    eventually(async || process::find(&server.paths.running(VOLUME).join("copy.pid")).is_none()).await;
    assert_eq!(server.defect(EnsureReplica { size_mib: 9, ..order(3, 5) }).await, Some(Defect::Overwritten));
}

#[tokio::test]
async fn a_killed_replica_keeps_its_writes_and_waits_for_its_key() {
    let server = Server::new(ReplicaFormat::Encrypted);
    server.ensure(order(3, 5)).await.expect("a replica");
    assert!(server.as_head(5, "write -P 1 512 1M"));

    let locked = Native::new(PROGRAM.into(), Default::default());
    let locked = store::open_with(server.paths.clone(), server.dir.0.path().into(), locked);
    locked.ensure(&server.complete(order(3, 6))).await.expect("a running replica needs no key");
    server.kill().await;

    let stale = server.complete(EnsureReplica { required: None, ..order(3, 6) });
    locked.ensure(&stale).await.expect_err("it has no key");
    assert_eq!(server.defect(order(3, 6)).await, None);
    assert!(server.as_head(6, "read -P 5 0 512") && server.as_head(6, "read -P 1 512 1M"));
}

#[tokio::test]
async fn a_qcow2_image_is_unpacked_and_goes_with_its_last_clone() {
    let server = Server::new(ReplicaFormat::Plain);
    server.shell("qemu-img convert -c -f raw -O qcow2 $IMAGE packed; mv packed $IMAGE");

    let order = || EnsureReplica { base: Some((ImageFormat::Qcow2, IMAGE)), ..order(3, 5) };
    server.ensure(order()).await.expect("a replica");
    assert!(server.as_head(5, "read -P 5 0 1M") && server.as_head(5, "read -P 0 1M 7M"));

    server.shell("chmod u+w $D/base.raw; truncate -s 4k $D/base.raw");
    assert!(!server.as_head(5, "read 8k 4k"));

    server.kill().await;
    server.ensure(order()).await.expect("the image is unpacked again");
    assert!(server.as_head(5, "read -P 5 0 1M"));

    server.store().remove(VOLUME, Epoch(3)).await.expect("it goes");
    server.shell("test -z \"$(ls data/unpacked)\"");
}

#[tokio::test]
async fn a_comparison_after_a_crash_finds_only_the_blocks_that_differ() {
    let servers = [(); 2].map(|()| Server::new(ReplicaFormat::Encrypted));
    let mut replicas = Vec::new();
    for (server, last) in servers.iter().zip(["write -P 2 3M 512", "write -z -u 6M 128k"]) {
        server.ensure(order(3, 5)).await.expect("a replica");
        assert!(server.as_head(5, "write -P 1 512k 7M") && server.as_head(5, last));
        server.kill().await;
        server.ensure(order(3, 5)).await.expect("it is recovered");
        let stream = UnixStream::connect(server.paths.copy_socket(VOLUME)).await.expect("it listens");
        let opened = Checksums::open_to_compare(stream, &export_of(Epoch(5))).await.expect("it answers");
        replicas.push(opened.expect("it has checksums"));
    }

    let [one, other] = &mut replicas[..] else { panic!("there are two") };
    let mut blocks = one.differences(other).await.expect("they answer");
    let kib = std::iter::from_fn(|| blocks.take_first(8 << 20)).map(|it| [it.from >> 10, it.bytes() >> 10]);
    assert_eq!(kib.collect::<Vec<_>>(), [[3072, 64], [6144, 128]]);
}

#[tokio::test]
async fn a_crash_during_a_conversion_leaves_a_complete_replica() {
    // Simulate a crash before the rename, and one after it.
    for (crash, survivor) in [("mv $D/disk.raw $D/disk.raw.new", "disk.qcow2"), ("true", "disk.raw")] {
        let (server, format) = (Server::new(ReplicaFormat::Qcow2), ReplicaFormat::Plain);
        server.ensure(order(3, 5)).await.expect("a replica");
        assert!(server.as_head(5, "write -P 1 4k 4k") && server.as_head(5, "write -z -u 512k 64k"));

        server.shell("ln $D/disk.qcow2 old; cp $D/stamp old-stamp");
        let (store, storage) =
            (server.store(), StorageOrder { format, converts: true, ..StorageOrder::default() });
        store.ensure(&EnsureReplica { storage, ..order(3, 5) }).await.expect("the conversion starts");

        let fact = || store.facts(VOLUME, &[].into()).expect("facts").pop();
        eventually(async || {
            fact().is_some_and(|it| it.file.storage.format == Some(format) && it.serves.is_some())
        })
        .await;

        server.kill().await;
        server.shell(&format!(
            "mv $D/stamp $D/stamp.next; mv old-stamp $D/stamp; mv old $D/disk.qcow2; {crash}"
        ));
        assert_eq!(server.defect(order(3, 5)).await, None);

        for read in ["read -P 5 0 4k", "read -P 1 4k 4k", "read -P 0 512k 64k", "read -P 5 576k 64k"] {
            assert!(server.as_head(5, read), "{read}");
        }

        let files = fs::read_dir(server.paths.copy(VOLUME, Epoch(3))).expect("a directory").flatten();
        let mut names: Vec<_> = files.map(|file| file.file_name()).collect();
        names.sort();
        assert_eq!(names, ["base.img", "base.length", survivor, "stamp"]);
    }
}
