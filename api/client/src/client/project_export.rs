//! Client methods for the export of a project.

use std::{path::Path, sync::Arc};

use bytes::Bytes;
use futures::Stream;

use super::{Client, FilePart, Result};
use crate::routes;

impl Client {
    /// Reads a volume of an export snapshot from `offset` on, and returns the bytes and their number.
    pub async fn read_export_snapshot(
        &self,
        volume: &str,
        snapshot: &str,
        offset: u64,
    ) -> Result<(u64, impl Stream<Item = Result<Bytes>> + use<>)> {
        let query = vec![("snapshot".into(), snapshot.into()), ("offset".into(), offset.to_string())];
        self.download(routes::content::call(volume).pairs(query)).await
    }

    /// Unpacks a tar archive into a share that is being imported.
    pub async fn import_share_files(
        &self,
        share: &str,
        archive: &Path,
        progress: impl Fn(u64, u64) + Send + Sync + 'static,
    ) -> Result<()> {
        let part = FilePart::whole(archive);
        self.upload_once(routes::import_share_files::call(share), &part, Arc::new(progress)).await
    }
}
