//! Upload and download of disk images. The data is streamed, never held in memory.

use std::{
    ops::Range,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use futures::{Stream, TryStreamExt};
use reqwest::Method;
use scp_model::{ImageId, RequestId};
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use super::{
    Client, ClientError, Result,
    send::{Call, Pauses},
};
use crate::v1::{self, Image, ImageUpload};

/// An image on its way up.
#[derive(Debug, Clone)]
pub struct Upload {
    /// Made by whoever asks: the same id again is the same image, and is taken in once.
    pub id: ImageId,
    pub about: ImageUpload,
    pub file: PathBuf,
}

/// A file, or a range of its bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FilePart {
    pub file: PathBuf,
    /// None: all of it.
    pub range: Option<Range<u64>>,
}

impl FilePart {
    pub fn whole(file: &Path) -> Self {
        Self { file: file.to_owned(), range: None }
    }
}

impl Client {
    /// Streams the file to a node, which checks it and replicates it from there. `progress` hears how
    /// many bytes of how many are sent. A cut connection resumes; another node starts at 0 again.
    ///
    /// With the same id the upload can be repeated after any failure: it is done once.
    pub async fn upload_image(
        &self,
        upload: &Upload,
        progress: impl Fn(u64, u64) + Send + Sync + 'static,
    ) -> Result<Image> {
        self.upload_image_parts(upload.id, &upload.about, &[FilePart::whole(&upload.file)], progress).await
    }

    /// The same for an image whose file is these parts, one after another.
    pub async fn upload_image_parts(
        &self,
        id: ImageId,
        about: &ImageUpload,
        parts: &[FilePart],
        progress: impl Fn(u64, u64) + Send + Sync + 'static,
    ) -> Result<Image> {
        self.upload(
            Call::new(Method::PUT, &["v1", "images", &id.to_string()]).query(about),
            parts,
            Arc::new(progress),
        )
        .await
    }

    /// How far the conversion of an upload is, as the node that is tried first knows it.
    pub async fn image_conversion(&self, id: ImageId, project: Option<&str>) -> Result<v1::ImageConversion> {
        self.get_within(&["v1", "images", &id.to_string(), "conversion"], project).await
    }

    /// The same for the tar.zst of a package.
    pub async fn upload_package(
        &self,
        id: ImageId,
        about: &v1::PackageUpload,
        file: &Path,
        progress: impl Fn(u64, u64) + Send + Sync + 'static,
    ) -> Result<v1::Package> {
        let (path, parts) = (["v1", "packages", &id.to_string()], [FilePart::whole(file)]);
        self.upload(Call::new(Method::PUT, &path).query(about), &parts, Arc::new(progress)).await
    }

    /// Makes an image of what is in the volume that `about` names. It takes as long as copying it.
    pub async fn snapshot_volume(&self, id: ImageId, about: &ImageUpload) -> Result<Image> {
        self.operate(Call::new(Method::PUT, &["v1", "images", &id.to_string()]).query(about)).await
    }

    /// Has the city copy a public image of another one, which `about` names.
    pub async fn pull_image(&self, id: ImageId, about: &ImageUpload) -> Result<Image> {
        self.snapshot_volume(id, about).await
    }

    /// A volume's bytes as they are now, and how many.
    pub async fn read_volume(
        &self,
        volume: &str,
        project: Option<&str>,
    ) -> Result<(u64, impl Stream<Item = Result<Bytes>> + use<>)> {
        let query = project.map(|project| ("project".into(), project.into()));
        self.download(&["v1", "volumes", volume, "content"], query.into_iter().collect()).await
    }

    /// The disk of an image that is [`in_replicas`](Image::in_replicas), from an offset on, with the remaining length.
    pub async fn image_content(
        &self,
        image: &str,
        offset: u64,
    ) -> Result<(u64, impl Stream<Item = Result<Bytes>> + use<>)> {
        self.download(&["v1", "images", image, "content"], vec![("offset".into(), offset.to_string())]).await
    }

    /// The length and the bytes of an answer that is not held in memory.
    pub(super) async fn download(
        &self,
        path: &[&str],
        query: Vec<(String, String)>,
    ) -> Result<(u64, impl Stream<Item = Result<Bytes>> + use<>)> {
        let mut failed = None;
        for round in 0..self.address_count() {
            let address = self.address(round);
            let mut url = self.url(&address, path)?;
            url.query_pairs_mut().extend_pairs(&query);
            match self.stream(self.request(Method::GET, url), &address).await {
                Ok(answer) => {
                    self.prefer(round);
                    let length = answer.content_length().unwrap_or_default();
                    let lost =
                        |error: reqwest::Error| ClientError::Lost { why: error.to_string(), request: None };
                    return Ok((length, answer.bytes_stream().map_err(lost)));
                }
                Err(error @ ClientError::Unreachable { .. }) => failed = Some(error),
                Err(error) => return Err(error),
            }
        }
        Err(failed.expect("a client has an address"))
    }

    /// Tries node after node until one has taken an image in.
    pub(super) async fn until_taken<T, F: Future<Output = Result<T>>>(
        &self,
        take: impl Fn(RequestId, usize) -> F,
    ) -> Result<T> {
        let key = self.request.unwrap_or_else(|| RequestId(Uuid::now_v7()));
        let deadline = Instant::now() + self.deadline;
        let mut backoff = Pauses::default();
        let mut round = 0;
        loop {
            let error = match take(key, round).await {
                Ok(taken) => return Ok(taken),
                Err(error) => error,
            };
            round += 1;
            let wait = backoff.next();
            // Every address gets its turn, however long the bytes took.
            if !error.is_transient() || (round >= self.address_count() && Instant::now() + wait >= deadline) {
                return Err(error);
            }
            sleep(wait).await;
        }
    }
}
