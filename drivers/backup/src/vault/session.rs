//! Sends and fetches the files of one object, in chunks.

use std::{io, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;
use futures::{Stream, StreamExt, TryStreamExt, stream};
use scp_model::vault::protocol::{CHUNK_BYTES, Piece, Record, VaultReply, VaultRequest};
use scp_model::{Digest, ResourceId, Subject, Timestamp};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt};

use super::{VaultError, blocking, crypto, failed};

/// So many chunks are in flight. All of them must cross the link within its timeout, which needs about 1 Mbit/s.
pub(crate) const IN_FLIGHT: usize = 4;

/// The record of a volume or a database is a list of these, as JSON. **This is a stored format.**
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct File {
    pub name: String,
    pub bytes: u64,
    /// The names of its chunks; none: zeros.
    pub chunks: Vec<Option<String>>,
}

/// The connection to a vault.
#[async_trait]
pub trait Partner: Send + Sync {
    /// Sends a request, unless the treaty or a policy forbids that for one of the subjects that it discloses.
    async fn ask(&self, request: VaultRequest, disclosed: &[Subject]) -> Result<VaultReply, VaultError>;
}

/// An object in one generation.
#[derive(Clone)]
pub struct Session {
    pub partner: Arc<dyn Partner>,
    pub object: ResourceId,
    pub until: Timestamp,
    pub key: Digest,
    /// Part of every chunk's name, so that a restored city reuses no chunk of the lost one.
    pub salt: Digest,
    /// Sending stops as soon as one of these may not go.
    pub subjects: Arc<[Subject]>,
}

pub fn unexpected() -> VaultError {
    failed("the partner answered another request")
}

impl Session {
    async fn get(&self, piece: Piece) -> Result<Bytes, VaultError> {
        match self.partner.ask(VaultRequest::Get(piece), &[]).await? {
            VaultReply::Piece(bytes) => Ok(bytes),
            VaultReply::Listing(_) | VaultReply::Has(_) | VaultReply::Stored | VaultReply::Repository(_) => {
                Err(unexpected())
            }
        }
    }

    async fn store(&self, request: VaultRequest) -> Result<(), VaultError> {
        match self.partner.ask(request, &self.subjects).await? {
            VaultReply::Stored => Ok(()),
            VaultReply::Listing(_)
            | VaultReply::Has(_)
            | VaultReply::Piece(_)
            | VaultReply::Repository(_) => Err(unexpected()),
        }
    }

    fn piece(&self, name: &str) -> Piece {
        Piece { until: self.until, object: self.object, name: name.into() }
    }

    /// Stores a chunk unless the partner has it intact, and returns its length and name.
    async fn put_chunk(self, chunk: Bytes) -> Result<(u64, Option<String>), VaultError> {
        static ZEROS: [u8; CHUNK_BYTES] = [0; CHUNK_BYTES];
        let (length, key, salt, named) = (chunk.len() as u64, self.key, self.salt, chunk.clone());
        if chunk[..] == ZEROS[..chunk.len()] {
            return Ok((length, None));
        }
        let name = blocking(move || io::Result::Ok(crypto::chunk_name(&key, &salt, &named))).await?;
        let piece = self.piece(&name);
        if self.partner.ask(VaultRequest::Has(piece.clone()), &self.subjects).await? != VaultReply::Has(true)
        {
            let sealed_as = name.clone();
            let sealed = blocking(move || crypto::seal(&key, &sealed_as, &chunk)).await?;
            self.store(VaultRequest::Put(piece, sealed.into())).await?;
        }
        Ok((length, Some(name)))
    }

    pub async fn put_file(&self, name: &str, from: impl AsyncRead + Unpin) -> Result<File, VaultError> {
        let (mut from, mut in_flight) = (Some(from), stream::FuturesOrdered::new());
        let mut file = File { name: name.into(), bytes: 0, chunks: Vec::new() };
        loop {
            if let Some(reader) = from.as_mut().filter(|_| in_flight.len() < IN_FLIGHT) {
                let mut chunk = Vec::with_capacity(CHUNK_BYTES);
                let read = reader.take(CHUNK_BYTES as u64).read_to_end(&mut chunk).await;
                match read.map_err(|error| failed(format!("it cannot be read: {error}")))? {
                    0 => from = None,
                    _ => in_flight.push_back(spawn(self.clone().put_chunk(chunk.into()))),
                }
                continue;
            }
            let Some(stored) = in_flight.next().await else { return Ok(file) };
            let (length, name) = stored.map_err(failed)??;
            file.bytes += length;
            file.chunks.push(name);
        }
    }

    /// Stores a backup's record, and so completes the backup.
    pub async fn commit(&self, at: Timestamp, sealed: Bytes) -> Result<(), VaultError> {
        let pieces = u32::try_from(sealed.len().div_ceil(CHUNK_BYTES)).map_err(failed)?;
        let record = Record { until: self.until, object: self.object, at, pieces };
        for (number, piece) in (0..).zip(sealed.chunks(CHUNK_BYTES)) {
            self.store(VaultRequest::Put(record.piece(number), sealed.slice_ref(piece))).await?;
        }
        self.store(VaultRequest::Commit(record)).await
    }

    pub async fn commit_files(&self, at: Timestamp, files: Vec<File>) -> Result<(), VaultError> {
        let key = self.key;
        let sealed =
            blocking(move || crypto::seal(&key, &record_name(at), &serde_json::to_vec(&files)?)).await?;
        self.commit(at, sealed.into()).await
    }

    pub async fn files(&self, record: Record) -> Result<Vec<File>, VaultError> {
        let (mut sealed, key) = (Vec::new(), self.key);
        for number in 0..record.pieces {
            sealed.extend_from_slice(&self.get(record.piece(number)).await?);
        }
        blocking(move || {
            io::Result::Ok(serde_json::from_slice(&crypto::open(&key, &record_name(record.at), &sealed)?)?)
        })
        .await
    }

    async fn get_chunk(self, name: Option<String>, length: usize) -> Result<Bytes, VaultError> {
        let Some(name) = name else { return Ok(vec![0; length].into()) };
        let (sealed, key) = (self.get(self.piece(&name)).await?, self.key);
        let chunk = blocking(move || crypto::open(&key, &name, &sealed)).await?;
        if chunk.len() == length {
            Ok(chunk.into())
        } else {
            Err(failed("a chunk has another length than was saved"))
        }
    }

    /// The bytes of a file. The stream ends with an error unless all of them are authentic.
    pub fn contents(&self, file: File) -> impl Stream<Item = Result<Bytes, VaultError>> + Send + use<> {
        let (session, bytes) = (self.clone(), file.bytes);
        let fetches = file.chunks.into_iter().enumerate().map(move |(number, name)| {
            let left = bytes.saturating_sub(number as u64 * CHUNK_BYTES as u64);
            spawn(
                session.clone().get_chunk(name, usize::try_from(left).unwrap_or(usize::MAX).min(CHUNK_BYTES)),
            )
        });
        stream::iter(fetches).buffered(IN_FLIGHT).map_err(failed).and_then(std::future::ready)
    }
}

/// A request makes progress, and its timeout is fair, while the caller waits for a disk.
pub(crate) fn spawn<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> tokio_util::task::AbortOnDropHandle<T> {
    tokio_util::task::AbortOnDropHandle::new(tokio::spawn(work))
}

/// The time is authenticated with the record, so the partner cannot pass an old backup off as a new one.
fn record_name(at: Timestamp) -> String {
    format!("record {}", at.0)
}
