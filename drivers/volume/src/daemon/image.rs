//! The image under a running replica. The daemon finds damage and publishes it; `scpd` [repairs the image and writes its
//! checksums](crate::native::image_checksums). A head reads a damaged block from another replica meanwhile.

use std::{
    cell::{Cell, RefCell},
    fs, io,
    ops::Range,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    rc::Rc,
    time::Duration,
};

use futures::future::LocalBoxFuture;
use scp_host::file::ignore_missing;
use scp_replica_file::{
    BLOCK_BYTES, Buffer, Extent, Source, Store, VerifiedImage,
    disk::{Disk, Engine, FileDisk, Operation},
    is_damage,
};

use crate::native::image_checksums::{CHECKSUMS, ImageNeed, VERDICT};

/// Size of one read when the image is verified.
const PIECE_BYTES: u64 = 1 << 20;
/// How often a check looks for checksums that are still being written.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The image's file, which is exchanged for its encrypted copy while the replica runs.
#[derive(Clone)]
struct ImageFile(Rc<RefCell<Rc<FileDisk>>>);

impl Disk for ImageFile {
    fn run(&self, operation: Operation) -> LocalBoxFuture<'_, io::Result<Buffer>> {
        let file = self.0.borrow().clone();
        Box::pin(async move { file.run(operation).await })
    }

    fn length(&self) -> u64 {
        self.0.borrow().length()
    }

    fn is_hole(&self, bytes: Range<u64>) -> LocalBoxFuture<'_, bool> {
        let file = self.0.borrow().clone();
        Box::pin(async move { file.is_hole(bytes).await })
    }
}

pub(super) struct Image {
    pub(super) disk: Rc<VerifiedImage>,
    path: PathBuf,
    file: ImageFile,
    /// The device of the open file.
    device: Cell<u64>,
    checksums: PathBuf,
    engine: Engine,
    /// The image does not match its digest, and has no checksums that could locate the damage.
    is_rejected: Cell<bool>,
    pub(super) repaired_blocks: Cell<u64>,
}

impl Image {
    pub(super) fn open(path: &Path, engine: &Engine) -> io::Result<Self> {
        let opened = fs::File::open(path)?;
        let device = Cell::new(opened.metadata()?.dev());
        let file = ImageFile(Rc::new(RefCell::new(Rc::new(FileDisk::new(opened, engine)?))));
        let image = Self {
            disk: Rc::new(VerifiedImage::new(Box::new(file.clone()))),
            path: path.to_owned(),
            file,
            device,
            checksums: path.with_file_name(CHECKSUMS),
            engine: engine.clone(),
            is_rejected: Cell::new(false),
            repaired_blocks: Cell::new(0),
        };

        image.open_checksums();
        Ok(image)
    }

    /// Closes a plain image that has been encrypted, so that it can be overwritten.
    fn follow_encryption(&self) -> io::Result<()> {
        if !self.path.is_symlink() || fs::metadata(&self.path)?.dev() == self.device.get() {
            return Ok(());
        }

        let opened = fs::File::open(&self.path)?;
        let found = opened.metadata()?;
        if found.len() == self.file.length() {
            self.file.0.replace(Rc::new(FileDisk::new(opened, &self.engine)?));
            self.device.set(found.dev());
        }

        Ok(())
    }

    fn open_checksums(&self) {
        let opened = fs::File::open(&self.checksums).and_then(|file| FileDisk::new(file, &self.engine));
        let checksums = match opened {
            Ok(checksums) => checksums,
            Err(error) => {
                // If the checksum file exists but cannot be opened, reject the image. That triggers a repair,
                // which replaces the file.
                self.is_rejected.set(self.is_rejected.get() || error.kind() != io::ErrorKind::NotFound);
                return;
            }
        };

        self.is_rejected.set(checksums.length() == 0);
        if checksums.length() > 0 {
            self.disk.use_checksums(Rc::new(checksums));
        }
    }

    pub(super) fn damaged_blocks(&self) -> u64 {
        (self.disk.damage().len() as u64).max(u64::from(self.is_rejected.get()))
    }

    pub(super) fn need(&self) -> Option<ImageNeed> {
        match self.damaged_blocks() {
            0 if self.disk.has_checksums() => None,
            0 => Some(ImageNeed::Checksums),
            _ => Some(ImageNeed::Repair),
        }
    }

    /// Opens new checksums, and forgets the damaged blocks that have been repaired or overwritten.
    pub(super) async fn refresh(&self, store: &Store) {
        // The open file has the same contents, and serves until the next attempt.
        let _ = self.follow_encryption();
        if self.need().is_some() {
            self.open_checksums();
        }

        for offset in self.disk.damage() {
            if store.read(offset, BLOCK_BYTES as usize).await.is_err() {
                return;
            }
            self.disk.forget_damage(offset);
            self.repaired_blocks.set(self.repaired_blocks.get() + 1);
        }
    }

    /// Verifies the base image by reading the blocks that the replica uses from it; the reads record any damage. If `scpd` cannot
    /// write block checksums, this uses its verdict on the whole image instead, from a file next to `status`.
    pub(super) async fn check(&self, store: &Store, status: &Path) -> io::Result<()> {
        let verdict = status.with_file_name(VERDICT);
        ignore_missing(fs::remove_file(&verdict))?;

        while self.need() == Some(ImageNeed::Checksums) {
            if let Some(is_intact) = crate::stamp::read::<bool>(&verdict)? {
                self.is_rejected.set(!is_intact);
                return Ok(());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            self.open_checksums();
        }

        let size = self.disk.length().min(store.header().size_bytes);
        for mut offset in (0..size).step_by(PIECE_BYTES as usize) {
            let piece = offset..size.min(offset + PIECE_BYTES);
            if self.disk.is_hole(piece.clone()).await {
                continue;
            }

            for Extent { bytes, source } in store.extents(piece).await? {
                if source == Source::Image {
                    match store.read(offset, bytes as usize).await {
                        Err(error) if !is_damage(&error) => return Err(error),
                        Ok(_) | Err(_) => scp_host::background::spend(bytes).await,
                    }
                }
                offset += bytes;
            }
        }

        Ok(())
    }
}
