//! Translates the requests of restic's REST protocol, version 2, into calls of a [`Storage`].

use std::{ops::Range, sync::Arc};

use axum::{
    body::Body,
    http::{Method, Request, StatusCode, header, request::Parts},
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use data_encoding::BASE64;
use futures::{StreamExt, TryStreamExt, stream};
use hyper::body::Incoming;
use sha2::{Digest as _, Sha256};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

use super::{Chunks, Contents, FileKind, RepositoryFile, RepositoryName, Result, Storage};
use crate::vault::{VaultError, failed};

/// Maximum number of concurrent transfers. Each buffers up to 3 MiB, and one restic runs five.
const TRANSFERS_MAX: usize = 8;
const LISTING_TYPE: &str = "application/vnd.x.restic.rest.v2";

enum Resource {
    Repository(RepositoryName),
    Directory(RepositoryName, FileKind),
    File(RepositoryFile),
}

impl Resource {
    fn parse(path: &str) -> Option<Self> {
        let (repository, rest) = RepositoryName::split(path.strip_prefix('/')?)?;
        if rest.is_empty() {
            return Some(Self::Repository(repository));
        }
        if rest == FileKind::Config.path() {
            return Some(Self::File(repository.config()));
        }

        let (directory, name) = rest.split_once('/')?;
        let kind = FileKind::of_directory(directory)?;
        if name.is_empty() {
            return Some(Self::Directory(repository, kind));
        }
        Some(Self::File(repository.file(kind, name.parse().ok()?)))
    }
}

#[derive(Clone)]
pub(super) struct Handler {
    storage: Arc<dyn Storage>,
    /// The SHA-256 of the expected `Authorization` header. Comparing hashes keeps the comparison's timing
    /// from revealing the password.
    authorization: [u8; 32],
    transfers: Arc<Semaphore>,
    error: watch::Sender<Option<VaultError>>,
}

impl Handler {
    pub(super) fn new(
        storage: Arc<dyn Storage>,
        login: &str,
        error: watch::Sender<Option<VaultError>>,
    ) -> Self {
        let authorization = Sha256::digest(format!("Basic {}", BASE64.encode(login.as_bytes()))).into();
        Self { storage, authorization, transfers: Arc::new(Semaphore::new(TRANSFERS_MAX)), error }
    }

    pub(super) async fn respond(&self, request: Request<Incoming>) -> Response {
        let (head, body) = request.into_parts();
        let login = head.headers.get(header::AUTHORIZATION);
        if login.is_none_or(|value| Sha256::digest(value.as_bytes())[..] != self.authorization[..]) {
            return (StatusCode::UNAUTHORIZED, [(header::CONNECTION, "close")]).into_response();
        }

        let cancelled =
            |error: axum::Error| VaultError::Unreachable(format!("restic cancelled an upload: {error}"));
        let mut body: Chunks = Body::new(body).into_data_stream().map_err(cancelled).fuse().boxed();
        let error = match self.route(&head, &mut body).await {
            Ok(response) => return response,
            Err(error) => error,
        };

        // Drain the upload first, or restic would see a broken connection instead of the status code.
        while let Some(Ok(_)) = body.next().await {}
        self.record(&error);

        match error {
            VaultError::Unreachable(_) => StatusCode::SERVICE_UNAVAILABLE.into_response(),
            VaultError::Failed(_) => StatusCode::FORBIDDEN.into_response(),
        }
    }

    /// Publishes the latest error, but never replaces a refusal.
    fn record(&self, error: &VaultError) {
        self.error.send_modify(|last| {
            if !matches!(last, Some(VaultError::Failed(_))) {
                *last = Some(error.clone());
            }
        });
    }

    async fn route(&self, head: &Parts, body: &mut Chunks) -> Result<Response> {
        match (&head.method, Resource::parse(head.uri.path())) {
            (&Method::GET, Some(Resource::Directory(repository, kind))) => {
                return self.list(repository, kind).await;
            }
            (&Method::GET, Some(Resource::File(file))) => return self.read(file, head).await,
            (&Method::HEAD, Some(Resource::File(file))) => {
                return Ok(match self.storage.read(file, 0..0).await? {
                    Some(contents) => [(header::CONTENT_LENGTH, contents.size.to_string())].into_response(),
                    None => StatusCode::NOT_FOUND.into_response(),
                });
            }
            // Check whether the repository exists: restic treats any error as a missing repository, and would
            // then add a key that does not fit the existing one.
            (&Method::POST, Some(Resource::Repository(repository))) => {
                if self.storage.read(repository.config(), 0..0).await?.is_some() {
                    return Err(failed(format!("the repository {repository} exists already")));
                }
                self.remove_unused_keys(repository).await?;
            }
            (&Method::POST, Some(Resource::File(file))) => {
                let _permit = self.admit(file).await;
                self.storage.write(file, body).await?;
            }
            (&Method::DELETE, Some(Resource::File(file))) => self.storage.delete(file).await?,
            _ => {
                return Err(failed(format!(
                    "the backup relay does not serve {} {}",
                    head.method,
                    head.uri.path()
                )));
            }
        }
        Ok(StatusCode::OK.into_response())
    }

    /// Removes the key that an interrupted `init` has left in a repository without a config.
    async fn remove_unused_keys(&self, repository: RepositoryName) -> Result<()> {
        for kind in [FileKind::Snapshot, FileKind::Index] {
            if self.storage.list(repository, kind).try_next().await?.is_some() {
                return Ok(());
            }
        }

        let keys: Vec<_> = self.storage.list(repository, FileKind::Key).try_collect().await?;
        for key in keys {
            self.storage.delete(repository.file(FileKind::Key, key.name)).await?;
        }

        Ok(())
    }

    /// Waits for a transfer slot. Lock files need none, because restic gives up if it cannot refresh its
    /// lock.
    async fn admit(&self, file: RepositoryFile) -> Option<OwnedSemaphorePermit> {
        if file.kind == FileKind::Lock { None } else { self.transfers.clone().acquire_owned().await.ok() }
    }

    async fn list(&self, repository: RepositoryName, kind: FileKind) -> Result<Response> {
        let mut files = self.storage.list(repository, kind).fuse();
        // Fetch the first page before responding, so that its error can still become a status code.
        let first = files.try_next().await?;
        let mut separator = "";
        let items = stream::iter(first.map(Ok)).chain(files).map_ok(move |file| {
            let before = std::mem::replace(&mut separator, ",");
            Bytes::from(format!(r#"{before}{{"name":"{}","size":{}}}"#, file.name, file.size))
        });

        let array =
            stream::iter([Ok(Bytes::from("["))]).chain(items).chain(stream::iter([Ok(Bytes::from("]"))]));
        Ok(([(header::CONTENT_TYPE, LISTING_TYPE)], self.body(array.boxed(), None)).into_response())
    }

    async fn read(&self, file: RepositoryFile, head: &Parts) -> Result<Response> {
        let range = match head.headers.get(header::RANGE) {
            Some(value) => value.to_str().ok().and_then(parse_range),
            None => Some(0..u64::MAX),
        };
        let Some(Range { start, end }) = range else {
            return Ok(StatusCode::RANGE_NOT_SATISFIABLE.into_response());
        };

        let permit = self.admit(file).await;
        let Some(Contents { size, chunks }) = self.storage.read(file, start..end).await? else {
            return Ok(StatusCode::NOT_FOUND.into_response());
        };

        let end = end.min(size);
        let body = self.body(chunks, permit);
        let length = (header::CONTENT_LENGTH, end.saturating_sub(start).to_string());
        Ok(if (start, end) == (0, size) {
            ([length], body).into_response()
        } else if start < end {
            let range = (header::CONTENT_RANGE, format!("bytes {start}-{}/{size}", end - 1));
            (StatusCode::PARTIAL_CONTENT, [length, range], body).into_response()
        } else {
            StatusCode::RANGE_NOT_SATISFIABLE.into_response()
        })
    }

    /// Builds a response body that holds the transfer slot until it is sent. An error in `chunks` closes the connection.
    fn body(&self, chunks: Chunks, permit: Option<OwnedSemaphorePermit>) -> Body {
        let handler = self.clone();
        Body::from_stream(chunks.inspect_err(move |error| {
            let _held = &permit;
            handler.record(error);
        }))
    }
}

fn parse_range(text: &str) -> Option<Range<u64>> {
    let (first, last) = text.strip_prefix("bytes=")?.split_once('-')?;
    let end = if last.is_empty() { u64::MAX } else { last.parse::<u64>().ok()?.saturating_add(1) };
    Some(first.parse().ok()?..end)
}
