//! The images, volumes and backups of the test cluster.

use std::time::Duration;

use async_trait::async_trait;
use axum::body::Bytes;
use futures::StreamExt;
use scp_backend::{
    ByteStream, CapturedDisk, ClusterError, Consensus, OpenFolder, OpenedFolder, SavedVolume, Storage,
    VmCapture,
};
use scp_model::{
    Actor, Command, Digest, ImageId, Report, ResourceId, ResourceKey, Text, VmId,
    command::AssignReplica,
    fact::ReportBatch,
    image::{CHUNK_BYTES, Firmware, Image, ImageContent, ImageFormat},
    vm::snapshot::SnapshotConsistency,
    volume::snapshot::{SnapshotOwner, SnapshotReport, TakenSnapshot},
};
use sha2::Digest as _;

use crate::cluster::TestCluster;

impl TestCluster {
    fn report_snapshot(&self, volume: ResourceId, id: ImageId, report: SnapshotReport) {
        let batch = ReportBatch { node: self.node, reports: vec![Report::Snapshot { volume, id, report }] };
        self.apply_as(Actor::Node(self.node), Command::Report(batch)).result.expect("the report is accepted");
    }

    /// Enables snapshots in replicas by giving each volume a replica and an unfinished snapshot. The test
    /// cluster falls back to a full copy for a volume that has no snapshot, unless the volume was restored.
    pub fn allow_snapshots(&self) {
        for (volume, status) in self.snapshot().storage.volumes {
            let assign = AssignReplica { volume, node: self.node, wanted: true, basis: status.revision };
            self.apply_as(Actor::Leader(self.node), Command::AssignReplica(assign))
                .result
                .expect("the node has the capacity");
            self.report_snapshot(
                volume,
                ImageId::from_u128(u128::MAX),
                SnapshotReport::Begin(SnapshotOwner::Unclaimed),
            );
        }
    }
}

#[async_trait]
impl Storage for TestCluster {
    async fn take_snapshot(
        &self,
        _: Option<VmId>,
        volumes: &[ResourceId],
        owner: SnapshotOwner,
    ) -> Result<Option<TakenSnapshot>, ClusterError> {
        let (state, id) = (self.snapshot(), ImageId(uuid::Uuid::new_v4()));
        for &volume in volumes {
            let status = state.storage.volumes.get(&volume).filter(|it| !it.replicas.is_empty());
            let Some(status) = status.filter(|it| !it.snapshots.is_empty() || it.restored_mib.is_some())
            else {
                return Ok(None);
            };

            self.report_snapshot(volume, id, SnapshotReport::Begin(owner));
            self.report_snapshot(
                volume,
                id,
                SnapshotReport::Taken { head: status.epoch, holders: [self.node].into() },
            );
        }

        Ok(Some(TakenSnapshot { id, at: self.now(), consistency: SnapshotConsistency::Crash }))
    }

    async fn take_image(&self, image: ImageId, mut body: ByteStream) -> Result<ImageContent, ClusterError> {
        let mut bytes = Vec::new();
        while let Some(chunk) = body.next().await {
            let broken = |error: std::io::Error| ClusterError::BadContent {
                code: "broken_off",
                why: Text::of(&error),
            };
            bytes.extend_from_slice(&chunk.map_err(broken)?);
        }

        if *self.is_disk_full.lock().expect("no panic") {
            return Err(ClusterError::DiskFull { why: "the disk is full".into() });
        }
        if bytes.starts_with(b"lies") {
            let why = "has a backing file, which could be any file of the server".into();
            return Err(ClusterError::BadContent { code: "backing_file", why });
        }

        let digest = Digest(sha2::Sha256::digest(&bytes).into());
        let size_bytes = bytes.len() as u64;
        self.images.lock().expect("no panic").insert(image, bytes.into());

        let format = ImageFormat::Raw;
        let manifest = Digest(sha2::Sha256::digest(digest.0).into());
        Ok(ImageContent { format, size_bytes, virtual_size_bytes: size_bytes, digest, manifest })
    }

    async fn take_disk(&self, image: ImageId, body: ByteStream) -> Result<ImageContent, ClusterError> {
        self.take_image(image, body).await
    }

    /// Each image is one chunk, except for a large archive.
    async fn image_piece(&self, image: &Image, piece: Digest) -> Result<Bytes, ClusterError> {
        if image.is_archive && image.content.size_bytes > CHUNK_BYTES {
            let bytes = self.images.lock().expect("no panic")[&image.id].clone();
            let chunks = || bytes.chunks(CHUNK_BYTES as usize);
            let found = chunks().find(|it| Digest(sha2::Sha256::digest(it).into()) == piece);
            let manifest = || chunks().flat_map(sha2::Sha256::digest).collect();
            return Ok(found.map_or_else(manifest, Bytes::copy_from_slice));
        }

        Ok(match piece == image.content.manifest {
            true => Bytes::copy_from_slice(&image.content.digest.0),
            false => self.images.lock().expect("no panic")[&image.id].clone(),
        })
    }

    async fn firmware(&self, _: ImageId) -> Option<Result<Firmware, Text>> {
        None
    }

    /// The data stream of a volume named `endless` never ends.
    async fn read_volume(&self, id: ResourceId) -> Result<(u64, ByteStream), ClusterError> {
        let key = ResourceKey { kind: scp_model::Kind::Volume, id };
        if self.snapshot().resources.get(&key).is_some_and(|it| it.name.as_str() == "endless") {
            let chunk = async |()| {
                tokio::time::sleep(Duration::from_millis(50)).await;
                Some((Ok(Bytes::from_static(b"disk")), ()))
            };
            return Ok((1 << 40, Box::pin(futures::stream::unfold((), chunk))));
        }

        Ok((4, Box::pin(futures::stream::iter([Ok(Bytes::from_static(b"disk"))]))))
    }

    /// Returns data only for the snapshot of a project export. Reading it takes 70 minutes of simulated time.
    async fn read_snapshot(
        &self,
        volume: ResourceId,
        id: ImageId,
        _: u64,
    ) -> Result<(u64, ByteStream), ClusterError> {
        if !self.snapshot().has_export_snapshot(volume, id) {
            return Err(ClusterError::NotFound { why: "this server reads no snapshots".into() });
        }
        let pauses = futures::stream::repeat(Duration::from_secs(10)).take(420).then(tokio::time::sleep);
        Ok((420, Box::pin(pauses.map(|()| Ok(Bytes::from_static(b"x"))))))
    }

    async fn capture_vm(&self, _: VmId, volumes: &[ResourceId]) -> Result<VmCapture, ClusterError> {
        let mut disks = Vec::new();
        for volume in volumes {
            let (size_bytes, contents) = self.read_volume(*volume).await?;
            disks.push(CapturedDisk { size_bytes, contents });
        }
        Ok(VmCapture { at: self.now(), consistency: SnapshotConsistency::Crash, disks })
    }

    async fn open_backup_folder(&self, order: OpenFolder) -> Result<OpenedFolder, ClusterError> {
        match order.folder.as_str() {
            "/mnt/backup" => {
                Ok(OpenedFolder { repository: Digest([8; 32]), key: "the key".into(), wrapped_key: None })
            }
            other => Err(ClusterError::Refused { why: format!("no server has the folder {other}").into() }),
        }
    }

    async fn backups(&self, _: ResourceId) -> Result<Vec<SavedVolume>, ClusterError> {
        Ok(self.backups.lock().expect("no panic").clone())
    }

    async fn read_backup(
        &self,
        _: ResourceId,
        backup: SavedVolume,
    ) -> Result<(u64, ByteStream), ClusterError> {
        Ok((backup.size_bytes, Box::pin(futures::stream::iter([Ok(Bytes::from_static(b"disk"))]))))
    }
}
