//! The image under a clone is verified and repaired.

use std::{fs, io};

use scp_model::{
    Digest, Epoch,
    image::ImageFormat,
    op::EnsureReplica,
    volume::{ReplicaFormat, ReplicaStorage},
};
use scp_volume::ImageNeed;
use sha2::{Digest as _, Sha256};

use crate::{Server, VOLUME, eventually, order};

impl Server {
    pub fn maintain_image(&self, digest: Digest, need: ImageNeed) -> io::Result<()> {
        scp_volume::maintain_image(&self.paths, self.dir.0.path(), VOLUME, Epoch(3), digest, need)
    }

    fn storage(&self) -> ReplicaStorage {
        self.store().facts(VOLUME, &[].into()).expect("facts")[0].file.storage
    }

    /// Starts a clone of an image that is filled with the byte 5, and ends in the middle of a block. The file
    /// `intact` is a copy of that image.
    async fn start_clone(&self, format: ImageFormat) -> (EnsureReplica, Digest) {
        let word = if format == ImageFormat::Qcow2 { "qcow2" } else { "raw" };
        self.shell(&format!("truncate -s 1023K $IMAGE; qemu-img convert -f raw -O {word} $IMAGE intact"));

        let digest =
            Digest(Sha256::digest(fs::read(self.dir.0.path().join("intact")).expect("an image")).into());
        self.shell(&format!("cp intact {digest}.img"));

        let order = EnsureReplica { base: Some((format, digest)), ..order(3, 5) };
        self.ensure(order.clone()).await.expect("a replica");
        (order, digest)
    }

    async fn damage_found_by_check(&self, order: &mut EnsureReplica) -> u64 {
        order.storage.check += 1;
        self.ensure(order.clone()).await.expect("the check starts");
        let number = order.storage.check;
        eventually(async || self.storage().checked == number).await;
        self.storage().damaged_blocks
    }
}

#[tokio::test]
async fn a_damaged_block_of_an_image_is_found_by_a_check_never_read_and_repaired() {
    for (format, file) in
        [(ImageFormat::Raw, "base.img"), (ImageFormat::Qcow2, "base.raw"), (ImageFormat::Raw, "image.sums")]
    {
        let server = Server::new(ReplicaFormat::Plain);
        let (mut order, digest) = server.start_clone(format).await;
        server.maintain_image(digest, ImageNeed::Checksums).expect("checksums");
        server.shell(&format!("printf damage | dd of=$D/{file} conv=notrunc,fsync status=none"));
        assert_eq!(server.damage_found_by_check(&mut order).await, 1, "{file}");
        assert!(!server.as_head(5, "read 0 4k") && !server.as_head(5, "write -P 1 512 512"), "{file}");
        assert!(server.as_head(5, "read -P 5 4k 1019k"), "{file}");

        server.shell(&format!("mv intact {digest}.img"));
        server.maintain_image(digest, ImageNeed::Repair).expect("it is repaired");
        eventually(async || server.storage().damaged_blocks == 0).await;
        assert!(server.as_head(5, "read -P 5 0 1023k"), "{file}");

        server.store().remove(VOLUME, order.epoch).await.expect("it is removed");
        server.shell("test -z \"$(ls data/unpacked)\"");
    }
}

#[tokio::test]
async fn an_image_that_is_already_damaged_gets_no_checksums_and_fails_the_check() {
    let server = Server::new(ReplicaFormat::Plain);
    let (mut order, digest) = server.start_clone(ImageFormat::Raw).await;
    server.shell("printf damage | dd of=$D/base.img conv=notrunc,fsync status=none");
    server.maintain_image(digest, ImageNeed::Checksums).expect_err("no copy is intact");
    assert_eq!(server.damage_found_by_check(&mut order).await, 1);

    server.shell(&format!("mv intact {digest}.img"));
    server.maintain_image(digest, ImageNeed::Repair).expect("it is repaired");
    eventually(async || server.storage().damaged_blocks == 0).await;
    assert!(server.as_head(5, "read -P 5 0 1023k"));
}

#[tokio::test]
async fn a_check_ends_although_no_checksums_can_be_written() {
    let server = Server::new(ReplicaFormat::Plain);
    let (mut order, digest) = server.start_clone(ImageFormat::Raw).await;
    server.shell("mkdir $D/image.new");
    order.storage.check = 1;
    server.ensure(order).await.expect("the check starts");

    eventually(async || {
        server.maintain_image(digest, ImageNeed::Checksums).expect_err("a directory is in the way");
        server.storage().checked == 1
    })
    .await;
    assert_eq!(server.storage().damaged_blocks, 0);
}

#[tokio::test]
async fn the_image_of_a_later_replica_never_overwrites_that_of_an_earlier_one() {
    let server = Server::new(ReplicaFormat::Plain);
    server.start_clone(ImageFormat::Raw).await;

    let other = Digest(Sha256::digest(b"other").into());
    server.shell(&format!("printf other > {other}.img"));
    scp_volume::maintain_image(
        &server.paths,
        server.dir.0.path(),
        VOLUME,
        Epoch(4),
        other,
        ImageNeed::Repair,
    )
    .expect("that replica does not exist yet");
    server.shell("cmp intact $D/base.img");
}
