//! Gives restore operations access to the contents of backups and to this node's drivers.

use std::{collections::BTreeMap, fmt, io, sync::Arc, time::Duration};

use async_trait::async_trait;
use futures::{
    StreamExt, TryStreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use scp_backend::{
    ByteStream,
    restore::{BackupReader, Extents, OpenBackup, Restores, VolumeSink, VolumeSize},
};
use scp_backup::engine::{self, Backup, Error, SEGMENT_BYTES};
use scp_database::Chain;
use scp_model::{
    Digest, Epoch, ResourceId, Subject, Timestamp,
    backup::{target::RepositoryKey, vault::VaultVolume},
    database::fetched::{DatabaseDescription, FetchedFiles},
    encryption::keys::KeyName,
    image::Firmware,
    vm::hardware::FirmwareStores,
};
use scp_vm::{
    firmware::backup::{FirmwareFiles, from_files},
    images::boot,
};
use scp_volume::VolumeWriter;
use tokio_util::io::StreamReader;

use super::{
    Backups,
    about::{About, FIRMWARE, SavedDatabase, database_path},
    connect::{Connection, Readers},
};
use crate::identity::secrets::Unreadable;

/// Timeout for a volume's head to become ready, which requires its replicas to be ready.
const HEAD_READY_WITHIN: Duration = Duration::from_secs(120);

pub struct NodeRestores(pub Backups);

#[derive(Clone)]
struct RepositoryReader {
    backups: Backups,
    connection: Connection,
    readers: Arc<Readers>,
}

struct Snapshot {
    repository: RepositoryReader,
    backup: Backup,
}

struct Sink(VolumeWriter);

impl fmt::Debug for NodeRestores {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NodeRestores")
    }
}

fn target_error(error: Error) -> io::Error {
    let is_temporary = matches!(error, Error::Unreachable(_));
    io::Error::new(if is_temporary { io::ErrorKind::HostUnreachable } else { io::ErrorKind::Other }, error)
}

/// Converts an error to an I/O error. If this node lacks the city's secret, the kind is `HostUnreachable`,
/// which marks it as temporary: the server may have just started.
fn node_error(error: anyhow::Error) -> io::Error {
    let error = match error.downcast::<Error>() {
        Ok(error) => return target_error(error),
        Err(error) => error,
    };

    let is_locked = error.downcast_ref::<Unreadable>() == Some(&Unreadable::Locked);
    let kind = if is_locked { io::ErrorKind::HostUnreachable } else { io::ErrorKind::Other };
    io::Error::new(kind, format!("{error:#}"))
}

#[async_trait]
impl Restores for NodeRestores {
    async fn connect(&self, repository: &RepositoryKey) -> io::Result<Arc<dyn BackupReader>> {
        let readers = Arc::new(self.0.open_to_restore(repository).await.map_err(node_error)?);
        Ok(Arc::new(RepositoryReader {
            backups: self.0.clone(),
            connection: readers.connection.clone(),
            readers,
        }))
    }

    async fn read_vault(&self, volume: &VaultVolume, cursor: u64) -> io::Result<Extents> {
        crate::federation::vault::restore::read_volume(&self.0, volume, cursor).await
    }

    fn detect_firmware(&self, start: &[u8]) -> Option<Firmware> {
        boot::firmware(&start[..start.len().min(boot::BEGINNING_BYTES)]).ok()
    }

    async fn write_volume(&self, volume: ResourceId, head: Epoch) -> io::Result<Box<dyn VolumeSink>> {
        let volumes = self.0.engines.volumes.as_ref();
        let volumes = volumes.ok_or_else(|| io::Error::other("this server has no volumes"))?;
        Ok(Box::new(Sink(VolumeWriter::open(volumes.paths(), volume, head, HEAD_READY_WITHIN).await?)))
    }
}

#[async_trait]
impl VolumeSink for Sink {
    async fn write(&mut self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.0.write(offset, data).await
    }

    async fn flush(&mut self) -> io::Result<()> {
        self.0.flush().await
    }
}

#[async_trait]
impl BackupReader for RepositoryReader {
    async fn open(&self, snapshot: Digest) -> io::Result<Arc<dyn OpenBackup>> {
        let backup = self.readers.open(snapshot).await.map_err(node_error)?;
        Ok(Arc::new(Snapshot { repository: self.clone(), backup }))
    }
}

impl Snapshot {
    /// Wraps a stream from restic so that it ends at the first error, including a refusal by the storage behind the relay.
    fn supervised<T: Send + 'static>(
        &self,
        items: BoxStream<'static, engine::Result<T>>,
    ) -> BoxStream<'static, io::Result<T>> {
        let start = (self.repository.connection.clone(), items);
        Box::pin(stream::try_unfold(start, |(connection, mut items)| async move {
            let next = connection.run(items.try_next());
            let item = next.await.map_err(target_error)?;
            io::Result::Ok(item.map(|item| (item, (connection, items))))
        }))
    }

    fn saved_database(&self) -> io::Result<(ResourceId, SavedDatabase)> {
        let about = About::of(self.backup.manifest()).map_err(node_error)?;
        match (about.backup.item.subject, about.database) {
            (Subject::Resource(key), Some(database)) => Ok((key.id, database)),
            _ => Err(io::Error::other("it is not the backup of a database")),
        }
    }

    /// Waits until a project's key is available. A new project does not have one yet.
    async fn await_key(&self, key: KeyName) -> io::Result<()> {
        self.repository.backups.await_key(Some(key.project)).await.map_err(node_error)
    }
}

#[async_trait]
impl OpenBackup for Snapshot {
    fn file_bytes(&self, path: &str) -> Option<u64> {
        self.backup.manifest().files.get(path).copied()
    }

    fn file(&self, path: &str) -> io::Result<ByteStream> {
        let inner = |error: io::Error| error.downcast::<Error>().unwrap_or_else(Error::from);
        Ok(self.supervised(self.backup.file(path).map_err(target_error)?.map_err(inner).boxed()))
    }

    fn volumes(&self) -> BTreeMap<ResourceId, VolumeSize> {
        let maps = self.backup.manifest().volumes.iter();
        maps.map(|(id, map)| (*id, VolumeSize { size_bytes: map.size_bytes, data_bytes: map.data_bytes() }))
            .collect()
    }

    fn volume(&self, volume: ResourceId, cursor: u64) -> io::Result<(u64, Extents)> {
        let extents = self.backup.volume(volume, cursor).map_err(target_error)?;
        let before = self.backup.manifest().volumes[&volume].segments_in(0..cursor / SEGMENT_BYTES);
        Ok((before.len() as u64 * SEGMENT_BYTES, self.supervised(extents)))
    }

    async fn firmware(&self, vm: KeyName) -> io::Result<FirmwareStores> {
        let mut files = FirmwareFiles::new();
        for path in self.backup.manifest().files.keys() {
            let Some((FIRMWARE, name)) = path.split_once('/') else { continue };
            let read = self.repository.connection.run(self.backup.read_file(path));
            files.insert(name.to_owned(), read.await.map_err(target_error)?.to_vec());
        }
        self.await_key(vm).await?;

        let keys = self.repository.backups.keyring();
        let mut stores = from_files(&files, vm, &keys)?;
        if self.repository.backups.state().encrypts_variables() {
            stores.variables = scp_vm::firmware::encrypt_variables(stores.variables, vm.project, &keys)?;
        }
        Ok(stores)
    }

    fn database(&self) -> io::Result<DatabaseDescription> {
        let (_, saved) = self.saved_database()?;
        Ok(saved.description)
    }

    async fn fetch_database(
        &self,
        files: KeyName,
        to: Option<Timestamp>,
        counted: &(dyn Fn(ByteStream) -> ByteStream + Sync),
    ) -> io::Result<FetchedFiles> {
        let (id, saved) = self.saved_database()?;
        let needed = Chain::select(&saved.chain.files, to).map_err(io::Error::other)?;
        self.await_key(files).await?;

        let databases = self.repository.backups.engines.databases.as_ref();
        let databases = databases.ok_or_else(|| io::Error::other("this server has no databases"))?;
        let fetched = databases.fetch_chain(files, &saved.description)?;
        for file in fetched.prepare(needed).await? {
            let bytes: ByteStream = match file.bytes {
                0 => Box::pin(stream::empty()),
                _ => counted(self.file(&database_path(id, &file.name))?),
            };
            let stored: BoxFuture<'_, _> = Box::pin(fetched.store_exact(&file, StreamReader::new(bytes)));
            stored.await?;
        }

        Ok(fetched.files(to))
    }
}
