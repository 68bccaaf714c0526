//! Client methods for the export of a project.

use bytes::Bytes;
use reqwest::Method;

use super::{Client, Result, send::Call};
use crate::v1::{ExportSignQuery, ProjectExport, SignedText};

impl Client {
    pub async fn project_export(&self, project: &str) -> Result<ProjectExport> {
        self.get(&["v1", "projects", project, "export"]).await
    }

    /// A document for [`crate::signed::verify`].
    pub async fn sign_project_export(&self, project: &str, query: &ExportSignQuery) -> Result<SignedText> {
        self.json(Call::new(Method::GET, &["v1", "projects", project, "export", "signed"]).query(query)).await
    }

    /// An image's manifest, which lists the digests of its chunks, or one of those chunks.
    pub async fn image_piece(&self, image: &str, digest: &str) -> Result<Bytes> {
        self.bytes(Call::new(Method::GET, &["v1", "images", image, "pieces", digest])).await
    }
}
