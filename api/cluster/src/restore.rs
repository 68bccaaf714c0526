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
    backup_target::RepositoryKey,
    database::fetched::{DatabaseDescription, FetchedFiles},
    hardware::FirmwareStores,
    keys::KeyName,
    vault::VaultVolume,
};

use crate::ByteStream;

/// Offsets and the bytes there, in ascending order. The gaps are zeros.
pub type Extents = BoxStream<'static, io::Result<(u64, Bytes)>>;

#[async_trait]
pub trait Restores: std::fmt::Debug + Send + Sync + 'static {
    /// Starts restic, which runs until the reader, its backups and their streams are dropped.
    async fn connect(&self, repository: &RepositoryKey) -> io::Result<Arc<dyn BackupReader>>;
    /// The data of a volume in a vault's generation, from `cursor` on.
    async fn read_vault(&self, volume: &VaultVolume, cursor: u64) -> io::Result<Extents>;
    /// Connects to the head of a [fill](scp_model::fill) on this node.
    async fn write_volume(&self, volume: ResourceId, head: Epoch) -> io::Result<Box<dyn VolumeSink>>;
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

/// One snapshot. Volumes have the ids that they had in the backup.
#[async_trait]
pub trait OpenBackup: Send + Sync {
    /// Returns `None` if the backup has no such file.
    fn file_bytes(&self, path: &str) -> Option<u64>;
    fn file(&self, path: &str) -> io::Result<ByteStream>;
    fn volumes(&self) -> BTreeMap<ResourceId, VolumeSize>;
    /// The data from `cursor` on, and the amount of data before it.
    fn volume(&self, volume: ResourceId, cursor: u64) -> io::Result<(u64, Extents)>;
    /// The UEFI variables and the TPM state, for the VM with this key.
    async fn firmware(&self, vm: KeyName) -> io::Result<FirmwareStores>;
    fn database(&self) -> io::Result<DatabaseDescription>;
    /// Stores the files that restore a database to a moment on this node, unless it has them. `counted` wraps each download.
    async fn fetch_database(
        &self,
        files: KeyName,
        to: Option<Timestamp>,
        counted: &(dyn Fn(ByteStream) -> ByteStream + Sync),
    ) -> io::Result<FetchedFiles>;
}

/// A writer into a volume. Fails with `ConnectionAborted` or `TimedOut` if its head was replaced, or reaches
/// no replica.
#[async_trait]
pub trait VolumeSink: Send {
    async fn write(&mut self, offset: u64, data: &[u8]) -> io::Result<()>;
    /// Makes all earlier writes durable.
    async fn flush(&mut self) -> io::Result<()>;
}
