//! Reads backups through `restic mount`: one start serves all snapshots of a repository, at any offset and in parallel.
//!
//! The mount is in restic's own mount namespace, and ends with the process. Blocking threads read it through `/proc/PID/root`;
//! killing restic releases them. A reader takes no lock, so a prune can move its data. A failed read is therefore repeated once
//! with a new process, which also replaces a broken connection.

use std::{
    fs::{self, File},
    io,
    ops::Range,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use bytes::Bytes;
use futures::{
    StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use scp_host::lock;
use scp_model::{Digest, ResourceId};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::ChildStdout,
    task::spawn_blocking,
};
use tokio_util::task::AbortOnDropHandle;

use super::{
    ByteStream, Error, Manifest, Part, Repository, Result, SEGMENT_BYTES, VolumeMap,
    error::{failed_download, lost_pack},
    manifest::{MANIFEST, segment_path},
    process::Process,
};
use crate::restic::{self, Priority};

/// Command that creates a mount namespace. The server's unmounts propagate into it, so that it keeps no disk
/// busy.
const UNSHARE: &[&str] =
    &["unshare", "--mount", "--propagation=slave", "sh", "-c", "mkdir mount && exec \"$@\"", "sh"];
/// Maximum number of reads of [`SEGMENT_BYTES`] that a stream has in flight.
const READS_MAX: usize = 4;

/// A reader of a repository. restic runs until the reader, its backups and their streams are dropped.
#[derive(Clone)]
pub struct Reader {
    repository: Repository,
    mount: Arc<tokio::sync::Mutex<Arc<Mount>>>,
}

struct Mount {
    /// The `restic mount` process. It is not reaped before it is dropped, so its pid cannot be reused.
    process: Mutex<Process>,
    pid: u32,
    /// Directory with one subdirectory per snapshot.
    snapshots: PathBuf,
}

/// One snapshot, opened for reading.
#[derive(Clone)]
pub struct Backup {
    reader: Reader,
    snapshot: Digest,
    manifest: Arc<Manifest>,
}

/// A range of a file in a snapshot.
struct Piece {
    path: String,
    /// The file's size according to the manifest.
    file_bytes: u64,
    range: Range<u64>,
    /// The offset of the file in its volume, or 0.
    base: u64,
}

impl Repository {
    pub async fn reader(&self) -> Result<Reader> {
        let mount = Arc::new(tokio::sync::Mutex::new(Arc::new(Mount::start(self).await?)));
        Ok(Reader { repository: self.clone(), mount })
    }

    /// Opens one snapshot with a reader of its own.
    pub async fn open(&self, snapshot: Digest) -> Result<Backup> {
        self.reader().await?.open(snapshot).await
    }
}

impl Mount {
    async fn start(repository: &Repository) -> Result<Self> {
        let arguments = ["mount", "--no-lock", "--path-template=ids/%I", "mount"];
        let command = repository.command(Priority::Normal, UNSHARE, &arguments);
        let mut process = Process::start(command, &repository.target.access)?;
        let pid = process.child.id().expect("the process was not awaited");
        let output = process.child.stdout.as_mut().expect("standard output is a pipe");
        let is_mounted = restic::watch(Some(pid), announces_mount(output)).await;
        if !is_mounted.map_err(|_| process.give_up())?? {
            return Err(Error::from_messages(&process.finish().await?.messages));
        }

        let snapshots = format!("/proc/{pid}/root{}/mount/ids", process.directory().display()).into();
        Ok(Self { process: Mutex::new(process), pid, snapshots })
    }

    /// Runs `work` on a mounted snapshot. The outer error means that restic stalled.
    async fn run<T, F>(&self, snapshot: Digest, work: F) -> Result<io::Result<T>>
    where
        T: Send + 'static,
        F: FnOnce(PathBuf) -> io::Result<T> + Send + 'static,
    {
        let root = self.snapshots.join(snapshot.to_string());
        let task = spawn_blocking(move || work(root));
        let misses_pack = lock(&self.process).misses_pack();
        let joined = tokio::select! {
            joined = restic::watch(Some(self.pid), task) => joined,
            why = misses_pack => {
                let _ = lock(&self.process).child.start_kill();
                return Ok(Err(io::Error::other(why)));
            }
        };
        Ok(joined.map_err(|_| lock(&self.process).give_up())?.map_err(io::Error::from)?)
    }

    /// Finds the cause of a failed read of `path`. restic's messages say more than the read's own error.
    fn explain_failure(&self, snapshot: Digest, path: &str, error: io::Error) -> Error {
        let messages = lock(&self.process).messages();
        if let Some(recognized) = Error::recognize(&messages).or_else(|| failed_download(&messages)) {
            return recognized;
        }

        let error = lost_pack(&messages).map_or(error, io::Error::other);
        let is_data_lost = error.kind() != io::ErrorKind::NotFound;
        let why = if is_data_lost {
            format!("its data on the target is damaged or lost: {error}")
        } else {
            format!("the snapshot {snapshot} lacks it, or was forgotten")
        };
        Error::Unreadable { path: path.to_owned(), why, is_data_lost }
    }
}

async fn announces_mount(output: &mut ChildStdout) -> io::Result<bool> {
    let mut lines = BufReader::new(output).lines();
    while let Some(line) = lines.next_line().await? {
        if line.starts_with("Now serving") {
            return Ok(true);
        }
    }
    Ok(false)
}

impl Reader {
    pub async fn open(&self, snapshot: Digest) -> Result<Backup> {
        let read = |root: PathBuf| fs::read(root.join(MANIFEST)).map(|json| Manifest::parse(&json));
        let manifest = self
            .run(snapshot, MANIFEST, read)
            .await?
            .map_err(|error| unreadable(MANIFEST, &error.to_string()))?;
        Ok(Backup { reader: self.clone(), snapshot, manifest: Arc::new(manifest) })
    }

    /// Whether a snapshot has a manifest, and every file that the manifest lists. Reads no other data.
    /// `false` is definite, because a read failure is returned as an error.
    pub async fn is_complete(&self, snapshot: Digest) -> Result<bool> {
        if !self.run(snapshot, "the list of files", |root: PathBuf| has_manifest(&root)).await? {
            return Ok(false);
        }
        let manifest = self.open(snapshot).await?.manifest;
        let compare =
            move |root: PathBuf| count_listed(&root, "", &manifest).map(|count| count == manifest.entries());
        self.run(snapshot, "the list of files", compare).await
    }

    /// Calls `work` with the directory of a snapshot. `path` is for the error.
    async fn run<T, F>(&self, snapshot: Digest, path: &str, work: F) -> Result<T>
    where
        T: Send + 'static,
        F: FnOnce(PathBuf) -> io::Result<T> + Clone + Send + 'static,
    {
        let mount = Arc::clone(&*self.mount.lock().await);
        let first = work.clone();
        if let Ok(value) = mount.run(snapshot, first).await? {
            return Ok(value);
        }

        // Retry with a new restic process. If the repository itself is gone, its start fails with that error.
        let mount = self.replace(mount).await?;
        mount.run(snapshot, work).await?.map_err(|error| mount.explain_failure(snapshot, path, error))
    }

    async fn replace(&self, failed: Arc<Mount>) -> Result<Arc<Mount>> {
        let mut current = self.mount.lock().await;
        if Arc::ptr_eq(&current, &failed) {
            *current = Arc::new(Mount::start(&self.repository).await?);
        }
        Ok(Arc::clone(&current))
    }
}

/// Whether a snapshot has a manifest. It lists the directory instead of looking the file up, because a lookup
/// also fails with ENOENT when restic has died.
fn has_manifest(root: &Path) -> io::Result<bool> {
    for entry in fs::read_dir(root)? {
        if entry?.file_name() == MANIFEST {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Counts the files below `prefix` that the manifest lists. restic stores a file completely or not at all.
fn count_listed(root: &Path, prefix: &str, manifest: &Manifest) -> io::Result<usize> {
    let mut count = 0;
    for entry in fs::read_dir(root.join(prefix))? {
        let entry = entry?;
        let path = format!("{prefix}{}", entry.file_name().to_string_lossy());
        if entry.file_type()?.is_dir() {
            count += count_listed(root, &format!("{path}/"), manifest)?;
        } else if manifest.lists(&path) {
            count += 1;
        }
    }
    Ok(count)
}

impl Backup {
    pub fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// Reads a small file into memory.
    pub async fn read_file(&self, path: &str) -> Result<Bytes> {
        let file_bytes = self.file_bytes(path)?;
        let piece = Piece { path: path.to_owned(), file_bytes, range: 0..file_bytes, base: 0 };
        let (_, bytes) = self.clone().read(piece).await?;
        Ok(bytes)
    }

    /// Streams a file. Nothing is read before the stream is polled. Its errors wrap an [`Error`].
    pub fn file(&self, path: &str) -> Result<ByteStream> {
        Ok(self.stream_file(path.to_owned(), self.file_bytes(path)?))
    }

    /// The files below a directory, sorted by their paths relative to it.
    pub fn directory(&self, path: &str) -> Vec<(String, ByteStream)> {
        let prefix = format!("{path}/");
        let files = self.manifest.files.iter().filter_map(|(path, size)| {
            Some((path.strip_prefix(&prefix)?.to_owned(), self.stream_file(path.clone(), *size)))
        });
        files.collect()
    }

    /// A volume's data from the byte `cursor` on, as offsets and bytes in ascending order. The gaps are zeros.
    pub fn volume(
        &self,
        volume: ResourceId,
        cursor: u64,
    ) -> Result<BoxStream<'static, Result<(u64, Bytes)>>> {
        let map = self.map(volume)?;
        let pieces = (0..map.segments.len())
            .filter_map(move |at| Piece::of_segment(volume, &map, map.segments[at], cursor..u64::MAX));
        Ok(self.read_ahead(pieces))
    }

    /// Reads any range of a volume, with zeros for its holes. The result is short only at the end of the volume.
    pub async fn read_volume_at(&self, volume: ResourceId, offset: u64, length: u64) -> Result<Bytes> {
        let map = self.map(volume)?;
        let end = offset.saturating_add(length).min(map.size_bytes);
        let mut buffer = vec![0_u8; end.saturating_sub(offset) as usize];
        for segment in map.segments_in(offset / SEGMENT_BYTES..end.div_ceil(SEGMENT_BYTES)) {
            if let Some(piece) = Piece::of_segment(volume, &map, *segment, offset..end) {
                let (at, bytes) = self.clone().read(piece).await?;
                buffer[(at - offset) as usize..][..bytes.len()].copy_from_slice(&bytes);
            }
        }

        Ok(buffer.into())
    }

    fn file_bytes(&self, path: &str) -> Result<u64> {
        self.manifest.files.get(path).copied().ok_or_else(|| unreadable(path, "the backup has no such file"))
    }

    fn map(&self, volume: ResourceId) -> Result<Arc<VolumeMap>> {
        let map = self.manifest.volumes.get(&volume).cloned();
        map.ok_or_else(|| unreadable(&format!("volumes/{volume}"), "the backup has no such volume"))
    }

    fn stream_file(&self, path: String, file_bytes: u64) -> ByteStream {
        let pieces = (0..file_bytes).step_by(SEGMENT_BYTES as usize).map(move |start| Piece {
            path: path.clone(),
            file_bytes,
            range: start..file_bytes.min(start + SEGMENT_BYTES),
            base: 0,
        });
        self.read_ahead(pieces).map_ok(|(_, bytes)| bytes).map_err(io::Error::other).boxed()
    }

    /// Reads pieces ahead. Each read is a task, so that it continues while the consumer is busy.
    fn read_ahead(
        &self,
        pieces: impl Iterator<Item = Piece> + Send + 'static,
    ) -> BoxStream<'static, Result<(u64, Bytes)>> {
        let backup = self.clone();
        let tasks = pieces.map(move |piece| AbortOnDropHandle::new(tokio::spawn(backup.clone().read(piece))));
        let joined = stream::iter(tasks).buffered(READS_MAX);
        joined.map(|result| result.unwrap_or_else(|error| Err(io::Error::from(error).into()))).boxed()
    }

    async fn read(self, piece: Piece) -> Result<(u64, Bytes)> {
        let piece = Arc::new(piece);
        let shared = piece.clone();
        let read = move |root: PathBuf| shared.read(&root);
        let bytes = self.reader.run(self.snapshot, &piece.path, read).await?;
        Ok((piece.base + piece.range.start, bytes))
    }
}

impl Piece {
    /// The part of a segment that lies in a range of its volume.
    fn of_segment(volume: ResourceId, map: &VolumeMap, segment: Part, wanted: Range<u64>) -> Option<Self> {
        let base = segment.index * SEGMENT_BYTES;
        let file_bytes = map.segment_bytes(segment.index);
        let range = wanted.start.saturating_sub(base)..wanted.end.saturating_sub(base).min(file_bytes);
        if range.is_empty() {
            return None;
        }

        Some(Self { path: segment_path(volume, segment), file_bytes, range, base })
    }

    fn read(&self, root: &Path) -> io::Result<Bytes> {
        let file = File::open(root.join(&self.path))?;
        let found = file.metadata()?.len();
        if found != self.file_bytes {
            return Err(io::Error::other(format!("it has {found} bytes instead of {}", self.file_bytes)));
        }

        let mut buffer = vec![0; (self.range.end - self.range.start) as usize];
        file.read_exact_at(&mut buffer, self.range.start)?;
        Ok(buffer.into())
    }
}

fn unreadable(path: &str, why: &str) -> Error {
    Error::Unreadable { path: path.to_owned(), why: why.to_owned(), is_data_lost: false }
}
