//! Client methods for backup targets.

use futures::TryStreamExt;
use tokio::io::AsyncBufRead;
use tokio_util::io::StreamReader;

use super::{Client, Result};
use crate::{routes, v1::BackupFilesQuery};

impl Client {
    /// Returns a stream of [records](crate::v1::FileRecord).
    pub async fn backup_files(&self, query: &BackupFilesQuery) -> Result<impl AsyncBufRead + Unpin + use<>> {
        let (_, bytes) = self.download(routes::read_backup_files::call().query(query)).await?;
        Ok(StreamReader::new(Box::pin(bytes.map_err(std::io::Error::other))))
    }
}
