//! Upload and download of disk images. The data is streamed, never held in memory.

use std::{
    fs::Metadata,
    io::{self, SeekFrom},
    ops::Range,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::{Stream, StreamExt, TryStreamExt, stream};
use reqwest::{Body, Method, header};
use scp_model::{ImageId, RequestId};
use serde::de::DeserializeOwned;
use tokio::{
    io::{AsyncReadExt, AsyncSeekExt},
    time::{Instant, sleep, timeout},
};
use tokio_util::io::ReaderStream;
use uuid::Uuid;

use super::{
    Client, ClientError, Result,
    send::{Pauses, pairs, understood},
};
use crate::v1::{self, Image, ImageUpload};

/// Bytes read from the file at once.
const READ_BYTES: usize = 256 << 10;
/// An upload has no deadline. Its node hangs if it takes no bytes and answers no probe this many times in a row.
const SILENT_PROBES_MAX: u32 = 6;
/// The time between probes, and the time to answer one.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);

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

    async fn read(self, range: Range<u64>) -> io::Result<impl Stream<Item = io::Result<Bytes>>> {
        let mut file = tokio::fs::File::open(&self.file).await?;
        file.seek(SeekFrom::Start(range.start)).await?;
        Ok(ReaderStream::with_capacity(file.take(range.end - range.start), READ_BYTES))
    }
}

/// A file that is read, as it was before.
#[derive(Clone)]
struct Unchanged {
    file: PathBuf,
    before: Metadata,
}

impl Unchanged {
    /// An error when somebody has written to it since: what was read is then of no use.
    fn check(&self) -> io::Result<()> {
        let now = std::fs::metadata(&self.file)?;
        let of = |meta: &Metadata| (meta.len(), meta.modified().ok());
        if of(&now) == of(&self.before) {
            return Ok(());
        }
        let why = "it changes while it is sent, as a file does that is still being downloaded or written; repeat this \
                   when it is whole";
        Err(io::Error::other(why))
    }
}

/// Where bytes are sent.
struct Destination {
    collection: &'static str,
    id: ImageId,
    query: Vec<(String, String)>,
}

impl Destination {
    fn image(id: ImageId, about: &ImageUpload) -> Self {
        Self { collection: "images", id, query: pairs(about) }
    }
}

type Progress = Arc<dyn Fn(u64, u64) + Send + Sync>;

impl Client {
    /// Streams the file to a node, which checks it and replicates it from there. `progress` hears how
    /// many bytes of how many are sent; it begins at 0 again when another node has to take over.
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
        let progress: Progress = Arc::new(progress);
        let to = Destination::image(id, about);
        self.until_taken(async |key, round| self.upload_once(parts, &to, key, round, progress.clone()).await)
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
        let progress: Progress = Arc::new(progress);
        let to = Destination { collection: "packages", id, query: pairs(about) };
        let parts = [FilePart::whole(file)];
        self.until_taken(async |key, round| self.upload_once(&parts, &to, key, round, progress.clone()).await)
            .await
    }

    /// Makes an image of what is in the volume that `about` names. It takes as long as copying it.
    pub async fn snapshot_volume(&self, id: ImageId, about: &ImageUpload) -> Result<Image> {
        self.until_taken(async |key, round| {
            let address = self.address(round);
            self.put(&Destination::image(id, about), key, &address, Body::default(), 0).await
        })
        .await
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
    pub(super) async fn until_taken<T>(
        &self,
        take: impl AsyncFn(RequestId, usize) -> Result<T>,
    ) -> Result<T> {
        let key = self.request.unwrap_or_else(|| RequestId(Uuid::now_v7()));
        let deadline = Instant::now() + self.deadline;
        let mut backoff = Pauses::default();
        let mut round = 0;
        loop {
            let error = match take(key, round).await {
                Ok(image) => {
                    self.prefer(round);
                    return Ok(image);
                }
                Err(error) => error,
            };
            let repeat = match &error {
                ClientError::Unreachable { .. } | ClientError::Lost { .. } => true,
                ClientError::Problem(problem) => matches!(problem.status, 502..=504),
                ClientError::BadAnswer { .. } | ClientError::Config { .. } | ClientError::Io { .. } => false,
            };
            round += 1;
            let wait = backoff.next();
            // Every address gets its turn, however long the bytes took.
            if !repeat || (round >= self.address_count() && Instant::now() + wait >= deadline) {
                return Err(error);
            }
            sleep(wait).await;
        }
    }

    async fn upload_once<T: DeserializeOwned>(
        &self,
        parts: &[FilePart],
        to: &Destination,
        key: RequestId,
        round: usize,
        progress: Progress,
    ) -> Result<T> {
        let io =
            |file: &Path, source| ClientError::Io { doing: format!("reading {}", file.display()), source };
        let (mut same, mut ranges) = (Vec::new(), Vec::new());
        for part in parts {
            let open = tokio::fs::File::open(&part.file).await.map_err(|error| io(&part.file, error))?;
            let before = open.metadata().await.map_err(|error| io(&part.file, error))?;
            ranges.push((part.clone(), part.range.clone().unwrap_or(0..before.len())));
            same.push(Unchanged { file: part.file.clone(), before });
        }
        let total = ranges.iter().map(|it| it.1.end - it.1.start).sum();
        let last = same.clone();
        let counter = Arc::new(AtomicU64::new(0));
        let counted = counter.clone();
        progress(0, total);
        let bytes = stream::iter(ranges).then(|it| it.0.read(it.1)).try_flatten().and_then(move |chunk| {
            let sent = counted.fetch_add(chunk.len() as u64, Ordering::Relaxed) + chunk.len() as u64;
            progress(sent, total);
            // Without its last bytes the node takes in nothing.
            let checked = if sent < total { Ok(()) } else { last.iter().try_for_each(Unchanged::check) };
            std::future::ready(checked.map(|()| chunk))
        });
        let address = self.address(round);
        let taken = tokio::select! {
            taken = self.put(to, key, &address, Body::wrap_stream(bytes), total) => taken,
            hung = self.until_hung(&address, &counter, key) => hung.and_then(Err),
        };
        match taken {
            Err(ClientError::Lost { .. } | ClientError::Unreachable { .. }) => {
                same.iter().try_for_each(|it| it.check().map_err(|error| io(&it.file, error))).and(taken)
            }
            taken => taken,
        }
    }

    /// Returns when the node hangs. A node that checks or converts an upload still answers other requests.
    async fn until_hung(&self, address: &str, sent: &AtomicU64, key: RequestId) -> Result<ClientError> {
        let (url, mut silent) = (self.url(address, &["healthz"])?, 0);
        while silent < SILENT_PROBES_MAX {
            let before = sent.load(Ordering::Relaxed);
            sleep(PROBE_INTERVAL).await;
            let probe = async || timeout(PROBE_INTERVAL, self.shared.http.get(url.clone()).send()).await;
            let is_alive = sent.load(Ordering::Relaxed) != before || matches!(probe().await, Ok(Ok(_)));
            silent = if is_alive { 0 } else { silent + 1 };
        }
        Ok(ClientError::Lost {
            why: format!("{address} stopped answering during the upload"),
            request: Some(key),
        })
    }

    async fn put<T: DeserializeOwned>(
        &self,
        to: &Destination,
        key: RequestId,
        address: &str,
        body: Body,
        length: u64,
    ) -> Result<T> {
        let mut url = self.url(address, &["v1", to.collection, &to.id.to_string()])?;
        url.query_pairs_mut().extend_pairs(&to.query);
        let request = self
            .request(Method::PUT, url)
            .header(v1::IDEMPOTENCY_KEY, key.to_string())
            .header(header::CONTENT_TYPE, "application/octet-stream")
            .header(header::CONTENT_LENGTH, length)
            .body(body);
        let answer = self.stream(request, address).await?;
        let lost = |error: reqwest::Error| ClientError::Lost { why: error.to_string(), request: Some(key) };
        let body = answer.bytes().await.map_err(lost)?;
        understood(&body)
    }
}
