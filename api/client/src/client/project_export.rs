//! Client methods for the export of a project.

use std::{path::Path, sync::Arc};

use bytes::Bytes;
use futures::Stream;
use reqwest::Method;

use super::{Client, FilePart, Result, send::Call};
use crate::v1::{ExportDownload, ExportDownloadStart, ExportSignQuery, Operation, ProjectExport, SignedText};

impl Client {
    pub async fn project_export(&self, project: &str) -> Result<ProjectExport> {
        self.get(&["v1", "projects", project, "export"]).await
    }

    /// Returns a document for [`crate::signed::verify`].
    pub async fn sign_project_export(&self, project: &str, query: &ExportSignQuery) -> Result<SignedText> {
        self.json(Call::new(Method::GET, &["v1", "projects", project, "export", "signed"]).query(query)).await
    }

    pub async fn start_export_download(
        &self,
        project: &str,
        body: &ExportDownloadStart,
    ) -> Result<Operation> {
        self.json(Call::new(Method::POST, &["v1", "projects", project, "export", "downloads"]).body(body))
            .await
    }

    pub async fn renew_export_download(&self, project: &str, id: &str) -> Result<ExportDownload> {
        self.json(Call::new(Method::POST, &["v1", "projects", project, "export", "downloads", id, "renew"]))
            .await
    }

    pub async fn finish_export_download(&self, project: &str, id: &str) -> Result<()> {
        self.bytes(Call::new(Method::DELETE, &["v1", "projects", project, "export", "downloads", id]))
            .await
            .map(drop)
    }

    /// Reads a volume of an export snapshot from `offset` on, and returns the bytes and their number.
    pub async fn read_export_snapshot(
        &self,
        volume: &str,
        snapshot: &str,
        offset: u64,
    ) -> Result<(u64, impl Stream<Item = Result<Bytes>> + use<>)> {
        let query = vec![("snapshot".into(), snapshot.into()), ("offset".into(), offset.to_string())];
        self.download(&["v1", "volumes", volume, "content"], query).await
    }

    /// Unpacks a tar archive into a share that is being imported.
    pub async fn import_share_files(
        &self,
        share: &str,
        archive: &Path,
        progress: impl Fn(u64, u64) + Send + Sync + 'static,
    ) -> Result<()> {
        let path = ["v1", "volumes", share, "files"];
        let part = FilePart::whole(archive);
        self.upload_once(Call::new(Method::PUT, &path), &part, Arc::new(progress)).await
    }

    /// Downloads the piece of an image that has this digest: either one chunk, or the manifest that lists the chunks' digests.
    pub async fn image_piece(&self, image: &str, digest: &str) -> Result<Bytes> {
        self.bytes(Call::new(Method::GET, &["v1", "images", image, "pieces", digest])).await
    }
}
