//! Sends files to a node, and resumes after a cut connection.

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
use futures::{Stream, StreamExt, TryStreamExt, future::join_all, stream};
use reqwest::{Body, Method, RequestBuilder, StatusCode, header};
use scp_model::RequestId;
use serde::de::DeserializeOwned;
use tokio::{
    io::{AsyncReadExt, AsyncSeekExt},
    time::{Instant, sleep, timeout},
};
use tokio_util::io::ReaderStream;
use uuid::Uuid;

use super::{
    Client, ClientError, Door, FilePart, Result,
    send::{Call, Pauses, parse_json},
};
use crate::{problem::Code, routes, v1};

/// Size of each read from the file.
const READ_BYTES: usize = 256 << 10;
/// A node counts as hung after this many consecutive unanswered probes during which the upload made no
/// progress. This detection is needed because uploads have no deadline.
const SILENT_PROBES_MAX: u32 = 6;
/// The time between probes, and the time to answer one.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum wait while no node is reachable, in multiples of the client's deadline for one call: five minutes by default.
const OFFLINE_DEADLINES: u32 = 10;
/// An upload is given up after this many resumptions in a row that delivered nothing.
const FRUITLESS_MAX: u32 = 5;

type Progress = Arc<dyn Fn(u64, u64) + Send + Sync>;

/// A range of a file, with the file's metadata from before the upload.
#[derive(Clone)]
struct Piece {
    file: PathBuf,
    range: Range<u64>,
    before: Metadata,
}

fn unreadable(file: &Path, source: io::Error) -> ClientError {
    ClientError::Io { doing: format!("reading {}", file.display()), source }
}

impl Piece {
    fn open(part: &FilePart) -> Result<Self> {
        let before = std::fs::File::open(&part.file).and_then(|file| file.metadata());
        let before = before.map_err(|error| unreadable(&part.file, error))?;
        Ok(Self { file: part.file.clone(), range: part.range.clone().unwrap_or(0..before.len()), before })
    }

    fn length(&self) -> u64 {
        self.range.end - self.range.start
    }

    async fn read(self) -> io::Result<impl Stream<Item = io::Result<Bytes>>> {
        let mut file = tokio::fs::File::open(&self.file).await?;
        file.seek(SeekFrom::Start(self.range.start)).await?;
        Ok(ReaderStream::with_capacity(file.take(self.length()), READ_BYTES))
    }

    /// Fails if the file has changed since the upload started, which invalidates the data already read.
    fn check_unchanged(&self) -> io::Result<()> {
        let now = std::fs::metadata(&self.file)?;
        let version = |meta: &Metadata| (meta.len(), meta.modified().ok());
        if version(&now) == version(&self.before) {
            return Ok(());
        }

        let why = "it changes while it is sent, as a file does that is still being downloaded or written; repeat this \
                   when it is whole";
        Err(io::Error::other(why))
    }
}

/// Builds a request body that starts at offset `sent`, and advances `sent` as it is read.
fn build_body(pieces: &[Piece], sent: Arc<AtomicU64>, progress: Progress) -> Body {
    let total = pieces.iter().map(Piece::length).sum();
    let offset = sent.load(Ordering::Relaxed);
    progress(offset, total);

    let chunks = stream::iter(skip_bytes(pieces, offset)).then(Piece::read).try_flatten();
    let pieces = pieces.to_vec();
    Body::wrap_stream(chunks.and_then(move |chunk| {
        let length = chunk.len() as u64;
        let sent = sent.fetch_add(length, Ordering::Relaxed) + length;
        progress(sent, total);

        // Before sending the last chunk, check that no file has changed. An error here leaves the upload
        // incomplete, so the node rejects it.
        let checked = if sent < total { Ok(()) } else { pieces.iter().try_for_each(Piece::check_unchanged) };
        std::future::ready(checked.map(|()| chunk))
    }))
}

/// Returns the pieces without the first `count` bytes of their concatenation.
fn skip_bytes(pieces: &[Piece], mut count: u64) -> Vec<Piece> {
    let mut rest = pieces.to_vec();
    for piece in &mut rest {
        let skipped = count.min(piece.length());
        piece.range.start += skipped;
        count -= skipped;
    }
    rest
}

impl Client {
    /// Uploads the file parts as the call's body, trying one node after another until one accepts the upload.
    pub(super) async fn upload<T: DeserializeOwned>(
        &self,
        call: Call,
        parts: &[FilePart],
        progress: Progress,
    ) -> Result<T> {
        let pieces = parts.iter().map(Piece::open).collect::<Result<Vec<_>>>()?;
        let call = &call;
        let pieces = &pieces[..];
        let progress = &progress;
        self.until_taken(|key, round| async move {
            let answer = self.upload_to(&self.address(round), call, key, pieces, progress).await?;
            self.prefer(round);
            parse_json(&answer)
        })
        .await
    }

    /// Like `upload`, but does not retry on another node, because the first node could still be processing the upload.
    pub(super) async fn upload_once(&self, call: Call, part: &FilePart, progress: Progress) -> Result<()> {
        let pieces = [Piece::open(part)?];
        let key = RequestId(Uuid::now_v7());
        self.upload_to(&self.address(0), &call, key, &pieces, &progress).await.map(drop)
    }

    async fn upload_to(
        &self,
        address: &str,
        call: &Call,
        key: RequestId,
        pieces: &[Piece],
        progress: &Progress,
    ) -> Result<Bytes> {
        let id = Uuid::new_v4().to_string();
        let total = pieces.iter().map(Piece::length).sum::<u64>();
        let mut url = self.url(address, &call.path)?;
        url.query_pairs_mut().extend_pairs(&call.query);

        let mut request = self.request_for(call, url, Some(key)).header(v1::UPLOAD_ID, &id);
        let mut offset = 0;
        let mut fruitless = 0;
        loop {
            let sent = Arc::new(AtomicU64::new(offset));
            let with_body = request
                .header(header::CONTENT_TYPE, "application/octet-stream")
                .header(header::CONTENT_LENGTH, total - offset)
                .body(build_body(pieces, sent.clone(), progress.clone()));
            let error = match self.transfer(with_body, address, key, &sent).await {
                Ok((_, answer)) => return Ok(answer),
                Err(error) => error,
            };

            let is_cut = matches!(error, ClientError::Lost { .. })
                || error.code() == Code::SlowBody.text()
                || (offset > 0 && error.is_transient());
            if !is_cut {
                return Err(error);
            }

            for piece in pieces {
                piece.check_unchanged().map_err(|error| unreadable(&piece.file, error))?;
            }

            let Some(received) = self.received_bytes(address, &id).await else { return Err(error) };
            if received > total || fruitless >= FRUITLESS_MAX {
                return Err(error);
            }
            fruitless = if received > offset { 0 } else { fruitless + 1 };
            offset = received;

            let mut url = self.url(address, &routes::resume_upload::call(&id).path)?;
            url.query_pairs_mut().append_pair("offset", &offset.to_string());
            request = self.request(Method::PATCH, url).header(v1::CONSISTENCY, "stale");
        }
    }

    /// Waits until the node responds again, and returns how many bytes of the upload it has received. Returns
    /// `None` if the node has lost the upload, or another node has to take over.
    async fn received_bytes(&self, address: &str, id: &str) -> Option<u64> {
        let Door::Https { addresses, .. } = &self.shared.door else { return None };
        let url = self.url(address, &routes::show_upload::call(id).path).ok()?;
        let mut pauses = Pauses::default();

        let cut_at = Instant::now();
        let mut offline_at = Instant::now();
        while cut_at.elapsed() / OFFLINE_DEADLINES < self.deadline && offline_at.elapsed() < self.deadline {
            sleep(pauses.next()).await;
            let request = self.request(Method::GET, url.clone()).header(v1::CONSISTENCY, "stale");
            match self.stream(request.timeout(PROBE_INTERVAL), address).await {
                Ok(answer) => return Some(answer.json::<v1::UploadStatus>().await.ok()?.received_bytes),
                Err(error) if error.is_transient() => {}
                Err(_) => return None,
            }

            // While no other node answers either, this client is offline, and the node keeps its chance.
            let others = addresses.iter().filter(|other| *other != address);
            let probes: Vec<_> = others.map(|other| self.is_alive(other)).collect();
            let is_another_alive = join_all(probes).await.contains(&true);
            if !is_another_alive {
                offline_at = Instant::now();
            }
        }

        None
    }

    /// Sends a request without a deadline, and reads its successful response. `sent` counts the body's bytes,
    /// which tells a slow upload from a hung node.
    pub(super) async fn transfer(
        &self,
        request: RequestBuilder,
        address: &str,
        key: RequestId,
        sent: &AtomicU64,
    ) -> Result<(StatusCode, Bytes)> {
        let lost = |why| ClientError::Lost { why, request: Some(key) };
        let answer = async {
            let response = self.stream(request, address).await?;
            Ok((response.status(), response.bytes().await.map_err(|error| lost(error.to_string()))?))
        };

        tokio::select! {
            answer = answer => answer,
            () = self.until_hung(address, sent) => {
                let during = if sent.load(Ordering::Relaxed) > 0 { " during the upload" } else { "" };
                Err(lost(format!("{address} stopped answering{during}")))
            }
        }
    }

    /// Completes when the node is found to be hung. A node that is only busy checking or converting the
    /// upload still answers probes, and does not count as hung.
    async fn until_hung(&self, address: &str, sent: &AtomicU64) {
        let mut silent = 0;
        while silent < SILENT_PROBES_MAX {
            let before = sent.load(Ordering::Relaxed);
            sleep(PROBE_INTERVAL).await;
            let is_alive = sent.load(Ordering::Relaxed) != before || self.is_alive(address).await;
            silent = if is_alive { 0 } else { silent + 1 };
        }
    }

    async fn is_alive(&self, address: &str) -> bool {
        let Ok(url) = self.url(address, &["healthz".to_owned()]) else { return false };
        matches!(timeout(PROBE_INTERVAL, self.shared.http.get(url).send()).await, Ok(Ok(_)))
    }
}
