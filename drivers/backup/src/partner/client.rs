//! The home city's side: a [`Storage`] that sends requests to the partner.

use std::{ops::Range, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;
use futures::{
    StreamExt, TryStreamExt,
    stream::{self, BoxStream, FuturesUnordered},
};
use scp_model::{
    Digest, Subject,
    backup::vault::protocol::{
        CHUNK_BYTES, VaultReply, VaultRequest,
        repository::{FilePart, RepositoryReply, RepositoryRequest},
    },
};
use tokio::sync::Semaphore;

use crate::{
    rest::{
        Chunks, Contents, FileEntry, FileKind, RepositoryFile, RepositoryName, Result, Storage, View,
        read_only,
    },
    vault::{
        failed,
        session::{IN_FLIGHT, Partner, spawn, unexpected},
    },
};

/// Maximum number of concurrent requests for the parts of one file. It is small, because restic transfers
/// several files at a time, which together saturate the link.
const IN_FLIGHT_PER_FILE: usize = 2;
const PART_BYTES: u64 = CHUNK_BYTES as u64;

#[derive(Clone)]
pub struct PartnerStorage {
    partner: Arc<dyn Partner>,
    view: View,
    window: Arc<Semaphore>,
}

impl PartnerStorage {
    /// Creates a client for the repositories that a partner city hosts. With [`View::History`], it is read-only.
    pub fn new(partner: Arc<dyn Partner>, view: View) -> Self {
        Self { partner, view, window: Arc::new(Semaphore::new(IN_FLIGHT)) }
    }

    /// Sets how long the partner retains deleted files. Must be called before the first write. Fails if the
    /// partner cannot host this backup target.
    pub async fn set_lock_period(&self, seconds: u64) -> Result<()> {
        self.clone().change(RepositoryRequest::SetLockPeriod { seconds }).await
    }

    /// Undeletes the files of a repository that the partner still retains.
    pub async fn revive(&self, repository: RepositoryName) -> Result<()> {
        self.clone().change(RepositoryRequest::Revive(repository)).await
    }

    async fn send(&self, request: RepositoryRequest) -> Result<RepositoryReply> {
        let disclosed =
            request.adds_to().map(|repository| repository.project().map_or(Subject::City, Subject::Project));
        let _permit = self.window.acquire().await.map_err(failed)?;
        let reply = self.partner.ask(VaultRequest::Repository(request), disclosed.as_slice()).await?;
        let VaultReply::Repository(reply) = reply else { return Err(unexpected()) };
        Ok(reply)
    }

    async fn change(self, request: RepositoryRequest) -> Result<()> {
        if self.send(request).await? == RepositoryReply::Done { Ok(()) } else { Err(unexpected()) }
    }

    /// Returns the file's size, and the first part of the range.
    async fn read_part(self, file: RepositoryFile, range: Range<u64>) -> Result<Option<(u64, Bytes)>> {
        let offset = range.start;
        let length = range.end.saturating_sub(range.start).min(PART_BYTES);
        match self.send(RepositoryRequest::Read { file, view: self.view, offset, length }).await? {
            RepositoryReply::Part { size, bytes }
                if bytes.len() as u64 == length.min(size.saturating_sub(offset)) =>
            {
                Ok(Some((size, bytes)))
            }
            RepositoryReply::Missing => Ok(None),
            RepositoryReply::Part { .. }
            | RepositoryReply::Done
            | RepositoryReply::Page { .. }
            | RepositoryReply::Directories(_) => Err(unexpected()),
        }
    }
}

#[async_trait]
impl Storage for PartnerStorage {
    fn list(&self, repository: RepositoryName, kind: FileKind) -> BoxStream<'static, Result<FileEntry>> {
        let start = Some((self.clone(), None));
        let pages = stream::try_unfold(start, move |cursor: Option<(Self, Option<Digest>)>| async move {
            let Some((storage, after)) = cursor else { return Result::Ok(None) };
            let request = RepositoryRequest::List { repository, kind, view: storage.view, after };
            let RepositoryReply::Page { files, next } = storage.send(request).await? else {
                return Err(unexpected());
            };
            // A cursor that does not advance would make the listing endless.
            if next.is_some() && next <= after {
                return Err(unexpected());
            }
            Ok(Some((stream::iter(files).map(Result::Ok), next.map(|name| (storage, Some(name))))))
        });
        pages.try_flatten().boxed()
    }

    async fn read(&self, file: RepositoryFile, range: Range<u64>) -> Result<Option<Contents>> {
        let Some((size, first)) = self.clone().read_part(file, range.clone()).await? else { return Ok(None) };
        let storage = self.clone();

        let end = range.end.min(size);
        let offsets = (range.start..end).step_by(CHUNK_BYTES).skip(1);
        let reads =
            stream::iter(offsets).map(move |offset| spawn(storage.clone().read_part(file, offset..end)));
        let rest = reads.buffered(IN_FLIGHT_PER_FILE).map(move |read| -> Result<Bytes> {
            let part = read.map_err(failed)??;
            let (_, bytes) = part.ok_or_else(|| failed(format!("{file} was deleted while it was read")))?;
            Ok(bytes)
        });
        Ok(Some(Contents { size, chunks: stream::iter([Ok(first)]).chain(rest).boxed() }))
    }

    async fn write(&self, file: RepositoryFile, chunks: &mut Chunks) -> Result<()> {
        if self.view != View::Current {
            return read_only(file);
        }

        let mut offset = 0;
        let mut buffer = Vec::<u8>::new();
        let mut staging = FuturesUnordered::new();
        while let Some(mut chunk) = chunks.try_next().await? {
            while buffer.len() + chunk.len() > CHUNK_BYTES {
                let fitting = chunk.split_to(CHUNK_BYTES - buffer.len());
                buffer.extend_from_slice(&fitting);

                let bytes = std::mem::replace(&mut buffer, Vec::with_capacity(CHUNK_BYTES)).into();
                let request = RepositoryRequest::Stage(FilePart { file, offset, bytes });
                staging.push(spawn(self.clone().change(request)));
                offset += PART_BYTES;

                if staging.len() == IN_FLIGHT_PER_FILE
                    && let Some(staged) = staging.next().await
                {
                    staged.map_err(failed)??;
                }
            }
            buffer.extend_from_slice(&chunk);
        }

        while let Some(staged) = staging.next().await {
            staged.map_err(failed)??;
        }

        self.clone().change(RepositoryRequest::Commit(FilePart { file, offset, bytes: buffer.into() })).await
    }

    async fn delete(&self, file: RepositoryFile) -> Result<()> {
        match self.view {
            View::Current => self.clone().change(RepositoryRequest::Delete(file)).await,
            View::History { .. } => read_only(file),
        }
    }
}
