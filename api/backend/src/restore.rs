//! What the steps of a restore need from their node: the contents of backups, and the drivers that store them.
//!
//! An error has the kind `HostUnreachable` if the target may answer later, and `StorageFull` if the data does not fit. No call
//! waits for ever.

use std::{collections::BTreeMap, io, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;
use scp_model::{
    Digest, Epoch, ResourceId, Timestamp,
    backup::{target::RepositoryKey, vault::VaultVolume},
    database::fetched::{DatabaseDescription, FetchedFiles},
    encryption::keys::KeyName,
    image::Firmware,
    vm::hardware::FirmwareStores,
};

use crate::ByteStream;

/// A stream of `(offset, data)` pairs, in ascending order. Gaps between them read as zeros.
pub type Extents = BoxStream<'static, io::Result<(u64, Bytes)>>;

#[async_trait]
pub trait Restores: std::fmt::Debug + Send + Sync + 'static {
    /// Returns a reader of a repository. It starts restic, which runs until the reader, and all backups and
    /// streams opened from it, are dropped.
    async fn connect(&self, repository: &RepositoryKey) -> io::Result<Arc<dyn BackupReader>>;
    /// Streams a volume's data from a backup generation in a partner city's vault, starting at `cursor`.
    async fn read_vault(&self, volume: &VaultVolume, cursor: u64) -> io::Result<Extents>;
    /// Opens a volume for a [fill](scp_model::volume::fill), which writes a backup into it, through the volume's head
    /// on this node.
    async fn write_volume(&self, volume: ResourceId, head: Epoch) -> io::Result<Box<dyn VolumeSink>>;
    /// Detects the firmware that boots a disk from its first MiB.
    fn detect_firmware(&self, start: &[u8]) -> Option<Firmware>;
}

#[async_trait]
pub trait BackupReader: Send + Sync {
    async fn open(&self, snapshot: Digest) -> io::Result<Arc<dyn OpenBackup>>;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VolumeSize {
    pub size_bytes: u64,
    /// Size excluding holes.
    pub data_bytes: u64,
}

/// One opened backup snapshot. Volumes are addressed by the ids that they had when the backup was made.
#[async_trait]
pub trait OpenBackup: Send + Sync {
    /// Returns the size of a file, or `None` if the backup has no such file.
    fn file_bytes(&self, path: &str) -> Option<u64>;
    fn file(&self, path: &str) -> io::Result<ByteStream>;
    fn volumes(&self) -> BTreeMap<ResourceId, VolumeSize>;
    /// Returns the amount of the volume's data before `cursor`, and a stream of the data from there on.
    fn volume(&self, volume: ResourceId, cursor: u64) -> io::Result<(u64, Extents)>;
    /// Reads a VM's UEFI variables and TPM state from the backup. `vm` names the encryption key of the VM that receives them.
    async fn firmware(&self, vm: KeyName) -> io::Result<FirmwareStores>;
    fn database(&self) -> io::Result<DatabaseDescription>;
    /// Downloads to this node the files needed to restore a database to a point in time, unless they are
    /// already here. Each download passes through `counted`, so that the caller can count progress.
    async fn fetch_database(
        &self,
        files: KeyName,
        to: Option<Timestamp>,
        counted: &(dyn Fn(ByteStream) -> ByteStream + Sync),
    ) -> io::Result<FetchedFiles>;
}

/// Writes into a volume. Fails with `ConnectionAborted` or `TimedOut` if the volume's head was replaced, or
/// reaches no replica.
#[async_trait]
pub trait VolumeSink: Send {
    async fn write(&mut self, offset: u64, data: &[u8]) -> io::Result<()>;
    /// Makes all earlier writes durable.
    async fn flush(&mut self) -> io::Result<()>;
}
