//! Images: a content-addressed store on disk, filled by users and by other nodes.
//!
//! ```text
//! take (user's bytes) ──▶ chunks, manifest ─▶ base file ─▶ held
//! EnsureImage (op) ─────▶ wanted ─▶ fetch what is missing ─▶ base file ─▶ held
//! scrub ──▶ damaged: removed, wanted again            read_chunk ──▶ peers
//! ```
//!
//! # Guarantees
//! - An image that is reported as held was checked byte by byte on this node, and is on disk.
//! - The files are authoritative; the sled index beside them may be deleted at any time.
//! - A private image is [encrypted](crate::encrypted) from its first byte. Its manifest, which has only digests, is not.
//! - Removed data is [overwritten](scp_host::shredder) before its blocks become free.
//! - No image takes more than its project's [share of the disk](scp_host::space).
//! - A full disk is a clear, retryable error and leaves nothing half-written.
//!
//! # Assumptions
//! - No other process writes into the directory. The scrub detects bit rot.

pub mod boot;
mod convert;
mod detect;
mod encryption;
mod fetch;
mod foreign;
#[doc(hidden)]
pub mod fuzz;
mod qcow2;
mod refusal;
mod scrub;
mod second_opinion;
mod store;
mod take;

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use scp_host::{lock, shredder::Shredder, space::SystemDisk};
use scp_model::{Digest, Fact, ImageId, Op};
use tokio::sync::mpsc;

pub use second_opinion::{SEARCH_PATH, installed};

pub use self::scrub::overwrite_differences;
use crate::{ChunkSource, Driver, DriverError};
use store::{Kind, Store, disk_error};

/// How long a removal waits for its files to be overwritten. Larger ones are finished in the background.
const OVERWRITE_WAIT: Duration = Duration::from_secs(5);

/// The images of one node.
pub struct Images {
    store: Arc<Store>,
    disk: Arc<SystemDisk>,
    index: Arc<scrub::Index>,
    source: Arc<dyn ChunkSource>,
    /// Fetches in progress.
    fetches: Mutex<BTreeMap<ImageId, Arc<fetch::Counters>>>,
    /// Limits concurrent chunk transfers to [`fetch::TRANSFERS_MAX`].
    transfers: tokio::sync::Semaphore,
    converter: Option<convert::Converter>,
    encryption: encryption::Encryption,
    /// Held while a removal has the shredder overwrite files, so that concurrent removals occupy only one thread.
    sweep: Arc<tokio::sync::Mutex<()>>,
}

/// Why data was not accepted as an image.
#[derive(Debug, thiserror::Error)]
pub enum TakeError {
    /// The content is invalid. `code` is for programs, and `why` explains it to the user.
    #[error("{why}")]
    BadContent { code: &'static str, why: String },
    /// The upload was interrupted.
    #[error("the image did not arrive whole: {0}")]
    Broken(#[source] io::Error),
    /// This node could not store the image.
    #[error(transparent)]
    Failed(DriverError),
}

/// How far the fetching of an image has come.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Progress {
    pub chunks_held: u64,
    pub chunks: u64,
    pub bytes_held: u64,
    pub bytes: u64,
}

/// What a scrub found.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ScrubReport {
    pub chunks_checked: u64,
    /// Damaged chunks. They were removed, and the next `EnsureImage` fetches them again.
    pub chunks_damaged: Vec<Digest>,
    /// Damaged images. They were repaired, or are no longer reported as held until `EnsureImage` has fixed
    /// them.
    pub images_damaged: Vec<ImageId>,
}

impl Images {
    /// Opens (or makes) the store in `dir`; what is missing is fetched from `source`.
    pub async fn open(dir: impl Into<PathBuf>, source: Arc<dyn ChunkSource>) -> Result<Self, DriverError> {
        let dir = dir.into();
        let at = dir.clone();
        let opened = tokio::task::spawn_blocking(move || {
            std::fs::create_dir_all(&dir)?;
            let store = Store::open(dir.canonicalize()?)?;
            let index = scrub::Index::open(&store.dir().join("index"))?;
            // Remove what a crash left behind and no record references.
            store.collect(&store.chunks()?)?;
            Ok((store, index))
        });

        let (store, index) = opened
            .await
            .expect("opening the image store does not panic")
            .map_err(|error| disk_error("opening the image store", &at, &error))?;

        Ok(Self {
            disk: SystemDisk::new(store.dir().to_owned()),
            store: Arc::new(store),
            index: Arc::new(index),
            source,
            fetches: Mutex::default(),
            transfers: tokio::sync::Semaphore::new(fetch::TRANSFERS_MAX),
            converter: None,
            encryption: encryption::Encryption::default(),
            sweep: Arc::default(),
        })
    }

    /// Lets [`Images::take`] convert the disks of other hypervisors, in sandboxes whose state is in `run`.
    pub async fn with_conversion(self, run: PathBuf) -> io::Result<Self> {
        let converter = convert::Converter::open(self.dir().join("converting"), run).await?;
        Ok(Self { converter: Some(converter), ..self })
    }

    /// Progress of an upload's conversion in percent, or `None` unless it is being converted.
    pub fn conversion_percent(&self, image: ImageId) -> Option<u8> {
        self.converter.as_ref()?.percent(image)
    }

    /// The directory of the base files below overlays, each named `<digest>.img`.
    pub fn bases(&self) -> PathBuf {
        self.store.bases()
    }

    /// Returns the shredder, which overwrites removed files. The caller must run its sweep periodically.
    pub fn shredder(&self) -> Shredder {
        self.store.shredder.clone()
    }

    /// Like [`Self::shredder`], with those of the encrypted disks that are open now.
    pub fn shredders(&self) -> Vec<Shredder> {
        let encrypted = self.encrypted_files().map(|files| files.shredders()).unwrap_or_default();
        [vec![self.shredder()], encrypted].concat()
    }

    /// The disk that holds the store, and limits each project's share of it.
    pub fn disk(&self) -> &Arc<SystemDisk> {
        &self.disk
    }

    pub fn dir(&self) -> &Path {
        self.store.dir()
    }

    /// Reads a chunk or manifest for a peer, which verifies it itself. Returns `None` if it is not on this
    /// node, and fails if it is longer than `bytes_max`.
    pub async fn read_chunk(&self, digest: Digest, bytes_max: u64) -> Result<Option<Bytes>, DriverError> {
        let read = self.on_disk("reading a chunk", move |store| store.read(digest, bytes_max)).await?;
        Ok(read.map(Bytes::from))
    }

    /// The progress of an `EnsureImage`; `None` if it is done or was never started.
    pub fn progress(&self, image: ImageId) -> Option<Progress> {
        self.fetches().get(&image).map(|counters| counters.progress())
    }

    fn fetches(&self) -> MutexGuard<'_, BTreeMap<ImageId, Arc<fetch::Counters>>> {
        lock(&self.fetches)
    }

    /// Removes the data that is stored under an id, if there is any.
    pub async fn remove(&self, image: ImageId) -> Result<Vec<Fact>, DriverError> {
        self.fetches().remove(&image);
        self.on_disk(&format!("removing image {image}"), move |store| {
            let mut candidates = Vec::new();
            for kind in [Kind::Wanted, Kind::Held] {
                if let Some(content) = store.record(kind, image)? {
                    candidates.extend(store.chunks_of(&content)?);
                }
                store.remove_record(kind, image)?;
            }
            store.collect(&candidates)?;
            store.encrypted.get().map_or(Ok(()), |files| files.collect())
        })
        .await?;

        let sweep = async {
            for shredder in self.shredders() {
                let _ = shredder.sweep_detached(self.sweep.clone().lock_owned().await).await;
            }
        };

        // Ignore a failure or timeout here: the shredder's periodic sweep tries again, and reports errors.
        let _ = tokio::time::timeout(OVERWRITE_WAIT, sweep).await;
        Ok(vec![Fact::ImageGone { image }])
    }
}

#[async_trait]
impl Driver for Images {
    async fn carry_out(&self, op: &Op) -> Result<Vec<Fact>, DriverError> {
        match op {
            Op::EnsureImage(order) => self.ensure(order).await,
            Op::RemoveImage { image } => self.remove(*image).await,
            Op::EnsureVm(_)
            | Op::StopVm { .. }
            | Op::RebootVm { .. }
            | Op::RemoveVm { .. }
            | Op::EnsureReplica(_)
            | Op::EnsureHead(_)
            | Op::EnsureMember(_)
            | Op::EnsureInstance(_)
            | Op::Migrate(_)
            | Op::StoreBuild(_)
            | Op::RemoveDisk { .. }
            | Op::RemoveUnit { .. } => {
                Err(DriverError::terminal("carrying out an image op", "this op is about a VM"))
            }
        }
    }

    async fn observe(&self) -> Result<Vec<Fact>, DriverError> {
        self.on_disk("looking at the images", |store| {
            let mut facts = Vec::new();
            for (image, content) in store.records(Kind::Held)? {
                if store.has_base(&content) {
                    facts.push(Fact::ImageHeld { image });
                    facts.push(Fact::ImageDigest { image, digest: content.digest });
                }
            }
            Ok(facts)
        })
        .await
    }

    fn events(&self) -> Option<mpsc::Receiver<Fact>> {
        None
    }
}
