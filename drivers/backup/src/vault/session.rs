//! Fetches the files of one object, which release 0.3 has sent in chunks.

use std::{io, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;
use futures::{
    Stream, StreamExt, TryFutureExt, TryStreamExt,
    stream::{self, BoxStream},
};
use scp_model::backup::vault::protocol::{CHUNK_BYTES, Piece, Record, VaultReply, VaultRequest};
use scp_model::{Digest, ResourceId, Subject, Timestamp};
use serde::Deserialize;

use super::{VaultError, blocking, crypto, failed};

/// Number of chunks in flight. All of them must cross the link within its timeout, which needs about 1
/// Mbit/s.
pub(crate) const IN_FLIGHT: usize = 4;

/// A file in a backup. The record of a volume or a database is a JSON list of these. **This is a stored
/// format.**
#[derive(Debug, Clone, Deserialize)]
pub struct File {
    pub name: String,
    pub bytes: u64,
    /// The names of the file's chunks. `None` is a chunk of zeros.
    pub chunks: Vec<Option<String>>,
}

/// The connection to a vault.
#[async_trait]
pub trait Partner: Send + Sync {
    /// Sends a request, unless the treaty or a policy forbids disclosing one of the subjects in `disclosed`.
    async fn ask(&self, request: VaultRequest, disclosed: &[Subject]) -> Result<VaultReply, VaultError>;
}

/// A session for one backed-up object, such as a volume, in one generation of a vault: the files that expire at the same time.
#[derive(Clone)]
pub struct Session {
    pub partner: Arc<dyn Partner>,
    pub object: ResourceId,
    pub until: Timestamp,
    pub key: Digest,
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

    fn piece(&self, name: &str) -> Piece {
        Piece { until: self.until, object: self.object, name: name.into() }
    }

    pub async fn files(&self, record: Record) -> Result<Vec<File>, VaultError> {
        let mut sealed = Vec::new();
        let key = self.key;
        for number in 0..record.pieces {
            sealed.extend_from_slice(&self.get(record.piece(number)).await?);
        }

        blocking(move || {
            let json = crypto::open(&key, &record_name(record.at), &sealed)?;
            io::Result::Ok(serde_json::from_slice(&json)?)
        })
        .await
    }

    async fn get_chunk(self, name: Option<String>, length: usize) -> Result<Bytes, VaultError> {
        let Some(name) = name else { return Ok(vec![0; length].into()) };
        let sealed = self.get(self.piece(&name)).await?;
        let key = self.key;
        let chunk = blocking(move || crypto::open(&key, &name, &sealed)).await?;
        if chunk.len() == length {
            Ok(chunk.into())
        } else {
            Err(failed("a chunk has another length than was saved"))
        }
    }

    /// The chunks of a file that are not zeros and end after `cursor`, with their offsets.
    pub fn extents(&self, file: File, cursor: u64) -> BoxStream<'static, Result<(u64, Bytes), VaultError>> {
        let session = self.clone();
        let bytes = file.bytes;
        let fetches = (0..bytes).step_by(CHUNK_BYTES).zip(file.chunks).filter_map(move |(offset, name)| {
            let length = (bytes - offset).min(CHUNK_BYTES as u64);
            let name = name?;
            if offset + length <= cursor {
                return None;
            }
            let fetch = session.clone().get_chunk(Some(name), length as usize);
            Some(spawn(fetch.map_ok(move |chunk| (offset, chunk))))
        });
        stream::iter(fetches).buffered(IN_FLIGHT).map_err(failed).and_then(std::future::ready).boxed()
    }

    /// The bytes of a file. The stream ends with an error unless all of them are authentic.
    pub fn contents(&self, file: File) -> impl Stream<Item = Result<Bytes, VaultError>> + Send + use<> {
        let session = self.clone();
        let bytes = file.bytes;
        let fetches = file.chunks.into_iter().enumerate().map(move |(number, name)| {
            let left = bytes.saturating_sub(number as u64 * CHUNK_BYTES as u64);
            let length = usize::try_from(left).unwrap_or(usize::MAX).min(CHUNK_BYTES);
            spawn(session.clone().get_chunk(name, length))
        });
        stream::iter(fetches).buffered(IN_FLIGHT).map_err(failed).and_then(std::future::ready)
    }
}

/// Runs a request in its own task, so that it makes progress, and does not time out wrongly, while the caller
/// waits for a disk.
pub(crate) fn spawn<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> tokio_util::task::AbortOnDropHandle<T> {
    tokio_util::task::AbortOnDropHandle::new(tokio::spawn(work))
}

/// Builds a record's name. The time is authenticated with the record, so the partner cannot pass an old
/// backup off as a new one.
fn record_name(at: Timestamp) -> String {
    format!("record {}", at.0)
}
