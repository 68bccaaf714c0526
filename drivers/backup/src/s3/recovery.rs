//! Reads and revives the original versions of deleted or overwritten files.

use std::{future::ready, ops::Range, sync::Arc};

use async_trait::async_trait;
use futures::{
    StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use rusty_s3::Method;
use scp_model::Timestamp;

use super::{
    Bucket, REQUESTS_IN_FLIGHT,
    client::{Request, small_body, transport_error},
    listing::{Object, Scope, Version},
};
use crate::{
    rest::{
        Chunks, Contents, FileEntry, FileKind, RepositoryFile, RepositoryName, Result, Storage, read_only,
    },
    vault::{VaultError, failed},
};

impl Bucket {
    /// A read-only storage with the original of every file, deleted or not, that arrived by `to` on the S3 server's clock.
    pub fn history(&self, to: Option<Timestamp>) -> Arc<dyn Storage> {
        Arc::new(History { bucket: self.clone(), to })
    }

    /// Whether the repository's config was deleted or overwritten. restic must then not write there: the files of a new
    /// repository would mix with the retained versions of the old one, and recovery would choose the old config.
    pub async fn needs_revival(&self, repository: RepositoryName) -> Result<bool> {
        let Some(config) = self.object(repository.config()).await? else { return Ok(false) };
        let is_hidden = config.original().is_some() && config.deleted_at().is_some();
        Ok(is_hidden || self.is_overwritten(&config).await?)
    }

    /// Destroys the keys of a repository that has never had another file.
    pub(crate) async fn remove_unused_keys(&self, repository: RepositoryName) -> Result<()> {
        let mut objects = self.objects(&format!("{repository}/"), Scope::AllVersions);
        let mut keys = Vec::new();
        while let Some(object) = objects.try_next().await? {
            if object.file.kind != FileKind::Key {
                return Ok(());
            }
            keys.push(object);
        }

        for key in &keys {
            for version in &key.versions {
                self.delete_version(key.file, version).await?;
            }
        }

        Ok(())
    }

    /// Makes the original versions of a repository's deleted or overwritten files current again. It destroys
    /// no version, and can be repeated. The next [`Self::protect`] must be given the default `Protection`,
    /// because these files keep their dates and would not count as new.
    pub async fn revive(&self, repository: RepositoryName) -> Result<()> {
        let objects = self.objects(&format!("{repository}/"), Scope::AllVersions);
        objects.try_for_each_concurrent(REQUESTS_IN_FLIGHT, |object| self.revive_object(object)).await
    }

    async fn revive_object(&self, object: Object) -> Result<()> {
        let Some(original) = visible_original(&object, None) else { return Ok(()) };
        if self.is_overwritten(&object).await? {
            self.copy_to_current(object.file, original).await?;
        }

        // Remove the newest marker last, so that an interruption does not make the deletion look older.
        for marker in object.markers.iter().rev() {
            self.delete_version(object.file, marker).await?;
        }

        Ok(())
    }

    /// Adds a copy of a version as the file's current one.
    async fn copy_to_current(&self, file: RepositoryFile, version: &Version) -> Result<()> {
        let mut source = self.url(file);
        source.query_pairs_mut().append_pair("versionId", &version.version_id);
        let source = format!("{}?{}", source.path(), source.query().unwrap_or_default());

        let request =
            Request::new(Method::Put, "PutObject").object(file, "").header("x-amz-copy-source", &source);
        let reply = small_body(self.send(request).await?).await?;

        // Check the body, because S3 can fail a copy after it has sent status 200.
        if !String::from_utf8_lossy(&reply).contains("<CopyObjectResult") {
            return Err(VaultError::Unreachable(format!("the S3 server failed to copy {file}")));
        }
        Ok(())
    }

    /// Whether an object's original contents were replaced. With server-side encryption, equal contents can
    /// have different ETags; that may cost a needless copy, but must not block a repository.
    async fn is_overwritten(&self, object: &Object) -> Result<bool> {
        let [newest, .., original] = object.versions.as_slice() else { return Ok(false) };
        if object.file.kind != FileKind::Config || newest.size != original.size {
            return Ok(newest.e_tag != original.e_tag);
        }

        let newest_contents = small_body(self.send(get(object.file, newest)).await?).await?;
        let original_contents = small_body(self.send(get(object.file, original)).await?).await?;
        Ok(newest_contents != original_contents)
    }
}

fn get(file: RepositoryFile, version: &Version) -> Request {
    Request::new(Method::Get, "GetObjectVersion").object(file, &version.version_id)
}

fn visible_original(object: &Object, to: Option<Timestamp>) -> Option<&Version> {
    object.original().filter(|original| {
        object.file.kind != FileKind::Lock && to.is_none_or(|to| original.last_modified <= to)
    })
}

struct History {
    bucket: Bucket,
    to: Option<Timestamp>,
}

#[async_trait]
impl Storage for History {
    fn list(&self, repository: RepositoryName, kind: FileKind) -> BoxStream<'static, Result<FileEntry>> {
        let to = self.to;
        let objects = self.bucket.objects(&format!("{repository}/{}", kind.path()), Scope::AllVersions);
        let entries = objects.try_filter_map(move |object| {
            let name = object.file.name;
            ready(Ok(visible_original(&object, to).map(|version| FileEntry {
                name,
                size: version.size,
                stored_at: version.last_modified,
            })))
        });
        entries.boxed()
    }

    async fn read(&self, file: RepositoryFile, range: Range<u64>) -> Result<Option<Contents>> {
        let Some(object) = self.bucket.object(file).await? else { return Ok(None) };
        let Some(version) = visible_original(&object, self.to) else { return Ok(None) };
        let size = version.size;
        let start = range.start;
        let end = range.end.min(version.size);
        if start >= end {
            return Ok(Some(Contents { size, chunks: stream::empty().boxed() }));
        }

        let request = get(file, version).header("range", &format!("bytes={start}-{}", end - 1));
        let response = self.bucket.send(request).await?;
        if response.content_length().is_some_and(|length| length != end - start) {
            return Err(failed(format!("the S3 server returned the wrong range of {file}")));
        }

        Ok(Some(Contents { size, chunks: response.bytes_stream().map_err(transport_error).boxed() }))
    }

    async fn write(&self, file: RepositoryFile, _: &mut Chunks) -> Result<()> {
        read_only(file)
    }

    async fn delete(&self, file: RepositoryFile) -> Result<()> {
        read_only(file)
    }
}
