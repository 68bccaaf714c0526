//! Reads a database's archive from any node, for a backup target: its [chains](super::chain), and their files as plain text.

use std::{collections::BTreeMap, io, time::Duration};

use bytes::Bytes;
use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use scp_model::{
    Name, ResourceId, Timestamp,
    backoff::Backoff,
    database::{Database, endpoint::NodeAddress, fetched::DatabaseDescription},
};
use tokio::{
    io::{AsyncReadExt, duplex},
    sync::mpsc,
    time::{Instant, sleep, timeout},
};

use super::{
    BackupStores,
    backup_store::HALF,
    catalog::{self, Catalog, time_of},
    chain::{self, Chain, ChainRange},
    restore::text,
};
use crate::secrets::{BackupKeys, Secrets};

/// Time without progress after which the archive counts as stalled. It covers a failover, and the checkpoint
/// with which a full backup starts.
const ARCHIVE_STALLED_AFTER: Duration = Duration::from_secs(300);
const READ_STALLED_AFTER: Duration = Duration::from_secs(60);
const POLL: Backoff = Backoff::from_millis(500, 4_000);
const CHUNK_BYTES: usize = 256 << 10;
/// Number of chunks read ahead, so that decryption overlaps with the consumer's work.
const CHUNKS_AHEAD: usize = 2;

#[derive(Clone, Default)]
struct Stored {
    bytes: u64,
    /// The servers whose copy has the full size. A shorter copy is truncated.
    holders: Vec<NodeAddress>,
}

/// The backup files of a database on the servers that are up.
pub struct ArchiveListing {
    backup_stores: BackupStores,
    database: ResourceId,
    secrets: Secrets,
    files: BTreeMap<String, Stored>,
    catalog: Catalog,
}

impl ArchiveListing {
    pub(crate) async fn new(backup_stores: BackupStores, database: ResourceId, secrets: Secrets) -> Self {
        let mut listing =
            Self { backup_stores, database, secrets, files: BTreeMap::new(), catalog: Catalog::default() };
        listing.refresh().await;
        listing
    }

    async fn refresh(&mut self) {
        self.files.clear();
        for (place, files) in self.backup_stores.sizes(self.database).await {
            for (name, bytes) in files {
                let stored = self.files.entry(name).or_default();
                if bytes > stored.bytes {
                    *stored = Stored { bytes, holders: vec![place] };
                } else if bytes == stored.bytes {
                    stored.holders.push(place);
                }
            }
        }

        self.catalog.names = self.files.keys().filter(|name| !name.ends_with(HALF)).cloned().collect();
    }

    /// The latest time that can be restored, or `None` if there is no full backup since the creation, upgrade
    /// or restore.
    pub fn until(&self, spec: &Database) -> Option<Timestamp> {
        chain::end(&self.catalog, spec)
    }

    /// Makes the primary archive its log now, and returns when the backups reach the time `at`. Waits for a
    /// first full backup or a backlog of logs for as long as it makes progress.
    pub async fn await_moment(&mut self, spec: &Database, at: Timestamp) -> io::Result<()> {
        let mut most_bytes = 0_u64;
        let mut latest_log_at = Timestamp(0);
        let mut progressed_at = Instant::now();
        let mut polls = 0_u32;
        while self.until(spec) < Some(at) {
            // Compare with high-water marks, so that a full backup that keeps failing and restarting does not
            // count as progress.
            let bytes = most_bytes.max(self.uploaded_bytes());
            let mut log_at = latest_log_at;
            if self.last_checkpoint_at() < at {
                log_at = log_at.max(self.catalog.last_log_at());
                self.backup_stores.request_archive(self.database).await;
            }

            if bytes != most_bytes || log_at != latest_log_at {
                most_bytes = bytes;
                latest_log_at = log_at;
                progressed_at = Instant::now();
            } else if progressed_at.elapsed() > ARCHIVE_STALLED_AFTER {
                return Err(self.behind_error(spec));
            }

            sleep(POLL.pause(polls / 4)).await;
            polls += 1;
            self.refresh().await;
        }

        Ok(())
    }

    fn last_checkpoint_at(&self) -> Timestamp {
        self.catalog.checkpoints().next_back().map(time_of).unwrap_or_default()
    }

    /// Bytes uploaded so far of the newest unfinished full backup.
    fn uploaded_bytes(&self) -> u64 {
        let newest = self.files.iter().rfind(|(name, _)| name.starts_with("full-"));
        newest.filter(|(name, _)| name.ends_with(HALF)).map_or(0, |(_, stored)| stored.bytes)
    }

    fn behind_error(&self, spec: &Database) -> io::Error {
        let cause = match self.until(spec) {
            Some(until) => format!("its archive on the servers that are up ends at {}", text(until)),
            None => "no server that is up has a full backup of it".to_owned(),
        };
        io::Error::other(format!("{cause}. See why: scpctl db show {}", self.database))
    }

    /// The chains to send, the oldest first; none if the target has everything. `sent` is the target's newest chain. Without one,
    /// the result starts with the newest full backup that can restore `at`.
    ///
    /// `spec` must be read after the listing, because it tells which version wrote each file.
    pub fn chains(&self, spec: &Database, sent: Option<ChainRange>, at: Timestamp) -> io::Result<Vec<Chain>> {
        let size = |name: &str| self.stored(name).map_or(0, |stored| stored.bytes);
        chain::to_send(&self.catalog, spec, sent, at, size).ok_or_else(|| self.behind_error(spec))
    }

    /// The database's description to store with a chain. `main_schema` comes from the replicated state.
    pub fn describe(&self, spec: &Database, main_schema: Option<Name>, chain: &Chain) -> DatabaseDescription {
        DatabaseDescription::new(spec, main_schema, chain.version.clone(), self.secrets.password)
    }

    fn stored(&self, file: &str) -> Option<&Stored> {
        let stored = self.files.get(file)?;
        if catalog::is_empty(file) { None } else { Some(stored) }
    }

    /// The authenticated plain text of a file from `offset` on. If one copy fails, the stream continues from another. The bytes
    /// before `offset` are read too, and discarded. Must be called within a runtime.
    pub fn read(&self, file: &str, offset: u64) -> BoxStream<'static, io::Result<Bytes>> {
        // Do not download an empty file: it may be a checkpoint, which can expire within a minute.
        if catalog::is_empty(file) {
            return stream::empty().boxed();
        }

        let (to, mut chunks) = mpsc::channel(CHUNKS_AHEAD);
        let backup_stores = self.backup_stores.clone();
        let keys = self.secrets.backups;
        let download = Download { backup_stores, database: self.database, keys, file: file.to_owned(), to };
        tokio::spawn(download.run(self.stored(file).cloned().unwrap_or_default(), offset));
        stream::poll_fn(move |context| chunks.poll_recv(context)).boxed()
    }
}

struct Download {
    backup_stores: BackupStores,
    database: ResourceId,
    keys: BackupKeys,
    file: String,
    to: mpsc::Sender<io::Result<Bytes>>,
}

impl Download {
    async fn run(self, stored: Stored, mut offset: u64) {
        let mut why = "no server that is up has it".to_owned();
        for place in stored.holders {
            why = match self.copy(place, &mut offset).await {
                Ok(bytes) if bytes == stored.bytes => return,
                Ok(bytes) => format!("it has {bytes} bytes instead of {}", stored.bytes),
                Err(_) if self.to.is_closed() => return,
                Err(error) => error.to_string(),
            };
        }

        let error = io::Error::other(format!(
            "its backup file {} cannot be read: {why}. To make a new full backup: scpctl db backup {} --wait",
            self.file, self.database
        ));
        let _ = self.to.send(Err(error)).await;
    }

    /// Streams the file from the backup server `place`, starting at `offset`, and advances `offset`. Returns
    /// the size of that server's copy.
    async fn copy(&self, place: NodeAddress, offset: &mut u64) -> io::Result<u64> {
        let (mut writer, mut reader) = duplex(CHUNK_BYTES);
        let opened = async move {
            let opened =
                self.backup_stores.get(place, self.database, self.keys, &self.file, &mut writer).await;
            drop(writer);
            opened
        };

        let forwarded = async {
            let mut end = 0_u64;
            loop {
                let mut chunk: Vec<u8> = Vec::with_capacity(CHUNK_BYTES);
                let length = timeout(READ_STALLED_AFTER, reader.read_buf(&mut chunk)).await??;
                if length == 0 {
                    return io::Result::Ok(end);
                }

                let skipped = (*offset).saturating_sub(end);
                end += length as u64;
                if end > *offset {
                    let rest = Bytes::from(chunk).slice(skipped as usize..);
                    self.to.send(Ok(rest)).await.map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe))?;
                    *offset = end;
                }
            }
        };

        tokio::try_join!(opened, forwarded).map(|((), bytes)| bytes)
    }
}
