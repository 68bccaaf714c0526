//! The adoption of a VM's file as a replica.

use std::process::Command;

use scp_model::{Digest, VmId, image::ImageFormat, volume::FileDisk};
use scp_vm::disk::overlay_of;

use super::*;

fn run(program: &str, words: &[&str], file: &Path) {
    let status = Command::new(program).args(words).arg(file).status();
    assert!(status.expect("it is installed").success(), "{program} {words:?}");
}

#[tokio::test]
async fn a_copy_begins_as_the_file_that_its_vm_wrote_to() {
    let dir = tempfile::tempdir().expect("a directory");
    let paths = Paths { data: dir.path().join("volumes"), run: dir.path().join("run") };
    let bases = dir.path().join("bases");
    for dir in [&paths.run, &bases] {
        fs::create_dir_all(dir).expect("a directory");
    }
    let (vm, epoch, digest) = (VmId::from_u128(1), Epoch(2), Digest([3; 32]));
    let (image, overlay) =
        (bases.join(format!("{digest}.img")), overlay_of(&paths.files_of_vms(), vm, epoch));
    fs::write(&image, [5; 1 << 20]).expect("an image");
    fs::create_dir_all(overlay.parent().expect("a directory")).expect("a directory");
    fs::hard_link(&image, overlay.with_file_name("base.img")).expect("its base");
    run("qemu-img", &["create", "-q", "-f", "qcow2", "-F", "raw", "-b", "base.img"], &overlay);
    run("qemu-io", &["-c", "write -P 7 4k 4k"], &overlay);

    let copies = Copies { paths: paths.clone(), bases, native: Native::default() };
    let order = EnsureReplica {
        accepted: None,
        volume: ResourceId::from_u128(7),
        epoch: Epoch(9),
        disk: None,
        size_mib: 8,
        base: Some((ImageFormat::Raw, digest)),
        file: Some(FileDisk { vm, epoch, replica: Epoch(9) }),
        serves: None,
        required: Some(Mark::EMPTY),
        is_dormant: false,
        key: None,
        storage: scp_model::op::StorageOrder { format: ReplicaFormat::Plain, ..Default::default() },
    };
    copies.ensure(&order).await.expect("a copy");
    copies.ensure(&order).await.expect("the same copy");
    copies.remove(order.volume, Epoch(0)).await.expect_err("it is newer");
    let disk = paths.copy(order.volume, order.epoch).join(DISK);
    run(
        "qemu-io",
        &["-r", "-U", "-c", "read -P 5 0 4k", "-c", "read -P 7 4k 4k", "-c", "read -P 0 1M 7M"],
        &disk,
    );
    assert!(!overlay.exists(), "it is in one place");
    copies.remove(order.volume, order.epoch).await.expect("it goes, with its process");
}
