//! The API's access to images, volumes, snapshots and backups.

use async_trait::async_trait;
use bytes::Bytes;
use scp_backend::{
    ByteStream, ClusterError, Duplex, OpenFolder, OpenedFolder, SavedVolume, Storage, VmCapture,
    backup_targets::FilesRequest,
};
use scp_mesh::Lane;
use scp_model::{
    Digest, ImageId, NodeId, ResourceId, Text, VmId,
    image::{CHUNK_BYTES, Firmware, Image, ImageContent},
    volume::snapshot::{SnapshotOwner, TakenSnapshot},
};
use sha2::{Digest as _, Sha256};
use tokio_util::io::ReaderStream;

use super::{ASK_TIMEOUT, ClusterAccess};
use crate::{
    backups::{files, schedules::folders},
    listeners::cluster_errors::{internal, not_taken, refused, unreachable},
    peers::wire::{self, Opening, WantChunk},
    workloads::{snapshots::Snapshots, vm_capture, volume_capture},
};

#[async_trait]
impl Storage for ClusterAccess {
    async fn take_image(&self, image: ImageId, body: ByteStream) -> Result<ImageContent, ClusterError> {
        self.engines.images.take(image, body).await.map_err(not_taken)
    }

    async fn take_disk(&self, image: ImageId, body: ByteStream) -> Result<ImageContent, ClusterError> {
        self.engines.images.take_disk(image, body).await.map_err(not_taken)
    }

    async fn discard_image(&self, image: ImageId) -> Result<(), ClusterError> {
        self.engines.images.discard(image).await.map_err(internal)
    }

    fn conversion_percent(&self, image: ImageId) -> Option<u8> {
        self.engines.images.conversion_percent(image)
    }

    async fn image_piece(&self, image: &Image, piece: Digest) -> Result<Bytes, ClusterError> {
        // The piece may be a chunk or an image's chunk list, which for the largest image is twice the size of a chunk.
        let bytes_max = 2 * CHUNK_BYTES;
        let is_intact = |node: NodeId, bytes: &Bytes| {
            let is_intact = Digest(Sha256::digest(bytes).into()) == piece;
            if !is_intact {
                tracing::warn!(image = %image.id, %node, %piece, "a chunk is damaged; other replicas are tried");
            }
            is_intact
        };

        let local = self.engines.images.read_chunk(piece, bytes_max).await.map_err(internal)?;
        if let Some(bytes) = local.filter(|bytes| is_intact(self.me(), bytes)) {
            return Ok(bytes);
        }

        let request_bytes = wire::pack(&WantChunk { digest: piece, bytes_max }).map_err(internal)?;
        let mut failure =
            ClusterError::NotFound { why: format!("no server has all of image {}", image.name).into() };
        for node in image.holders().filter(|node| *node != self.me()) {
            match self.proposer.transport.request(node, Lane::Bulk, request_bytes.clone(), ASK_TIMEOUT).await
            {
                Ok(bytes) if is_intact(node, &bytes) => return Ok(bytes),
                Ok(_) => {}
                Err(error) => failure = unreachable(node, error),
            }
        }

        Err(failure)
    }

    async fn firmware(&self, image: ImageId) -> Option<Result<Firmware, Text>> {
        self.engines.images.firmware(image).await
    }

    async fn read_volume(&self, volume: ResourceId) -> Result<(u64, ByteStream), ClusterError> {
        volume_capture::read(&self.proposer, &self.engines, volume).await
    }

    async fn read_snapshot(
        &self,
        volume: ResourceId,
        id: ImageId,
        offset: u64,
    ) -> Result<(u64, ByteStream), ClusterError> {
        let snapshots = Snapshots::new(&self.proposer, &self.engines);
        Ok(snapshots.open(volume, id).await?.into_contents_from(offset))
    }

    async fn take_snapshot(
        &self,
        vm: Option<VmId>,
        volumes: &[ResourceId],
        owner: SnapshotOwner,
    ) -> Result<Option<TakenSnapshot>, ClusterError> {
        Snapshots::new(&self.proposer, &self.engines).take(vm, volumes, owner).await
    }

    async fn capture_vm(&self, vm: VmId, volumes: &[ResourceId]) -> Result<VmCapture, ClusterError> {
        vm_capture::capture(&self.proposer, &self.engines, vm, volumes).await
    }

    async fn open_backup_folder(&self, order: OpenFolder) -> Result<OpenedFolder, ClusterError> {
        let backups = self.service.backups().map_err(refused)?;
        folders::open(&backups, self.service.custody(), order).await
    }

    async fn backups(&self, schedule: ResourceId) -> Result<Vec<SavedVolume>, ClusterError> {
        let backups = self.service.backups().map_err(refused)?;
        folders::list(&backups, schedule).await
    }

    async fn read_backup_files(
        &self,
        node: NodeId,
        request: FilesRequest,
    ) -> Result<ByteStream, ClusterError> {
        let frames: Box<dyn Duplex> = if node == self.me() {
            Box::new(self.service.file_reader().map_err(refused)?.open(request))
        } else {
            let opening = wire::pack(&Opening::BackupFiles { request: request.into() }).map_err(internal)?;
            let opened = self.proposer.transport.open(node, opening, ASK_TIMEOUT).await;
            Box::new(opened.map_err(|error| unreachable(node, error))?)
        };
        Ok(Box::pin(ReaderStream::with_capacity(frames, files::BUFFER_BYTES)))
    }

    async fn read_backup(
        &self,
        schedule: ResourceId,
        backup: SavedVolume,
    ) -> Result<(u64, ByteStream), ClusterError> {
        let backups = self.service.backups().map_err(refused)?;
        folders::read(&backups, schedule, backup).await
    }
}
