//! Creates and starts replicas in the platform's own format. [`copy`](crate::copy) has what all formats share, and
//! [`daemon`](crate::daemon) is the process.

pub(crate) mod convert;
pub(crate) mod flatten;
mod image;
pub(crate) mod image_checksums;
pub(crate) mod replace;
mod source;
mod status;

use std::{
    fs,
    hash::{BuildHasher, RandomState},
    io,
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    process::Command,
    rc::Rc,
    time::{Duration, UNIX_EPOCH},
};

use scp_host::{file::ignore_missing, keys::Keyring, process, supervisor::Supervised};
use scp_model::{ResourceId, fact::ReplicaFile, op::EnsureReplica, volume::ReplicaFormat};
use scp_replica_file::{
    Cipher, Header, Store,
    disk::{Disk, Engine, FileDisk},
};

pub use self::image::{encrypt_unpacked, scrub_unpacked};
pub(crate) use self::{
    image::{UNPACKED, open_raw, remove_unused},
    status::Status,
};
use crate::{
    copy::{Copies, DISK},
    core::proof::Trust,
    daemon::{
        self, Opening,
        control::{self, Request},
    },
    disks::place,
    driver::STORE,
    paths::Paths,
    snapshots,
    stamp::ReplicaFiles,
};

/// The file of a replica in this format.
pub(crate) const FILE: &str = "disk.raw";
/// Name of the replica's file while it is being created or converted.
pub(crate) const UNFINISHED: &str = "disk.raw.new";
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// Time allowed until the process listens.
const UP_WITHIN: Duration = Duration::from_secs(20);

/// What a node needs to run replicas in the platform's format. The `Default` value can control running
/// replicas, but cannot start any.
#[derive(Clone, Default)]
pub struct Native {
    /// The executable that is started as a replica's process.
    program: PathBuf,
    keys: Keyring,
    pub(crate) conversions: convert::Conversions,
}

impl Native {
    pub fn new(program: PathBuf, keys: Keyring) -> Self {
        Self { program, keys, conversions: convert::Conversions::default() }
    }

    /// The cipher of a volume that has a key.
    pub(crate) fn cipher(&self, order: &EnsureReplica) -> io::Result<Option<Cipher>> {
        let format = if order.key.is_some() { ReplicaFormat::Encrypted } else { ReplicaFormat::Plain };
        Ok(self.key(order, format)?.map(|key| Cipher::new(key.bytes())))
    }

    /// Returns the volume's key. Fails while the city is locked.
    fn key(
        &self,
        order: &EnsureReplica,
        format: ReplicaFormat,
    ) -> io::Result<Option<scp_host::keys::VolumeKey>> {
        if format < ReplicaFormat::Encrypted {
            return Ok(None);
        }
        let name = order
            .key
            .ok_or_else(|| io::Error::other("the replica is encrypted, and its volume has no key"))?;
        self.keys.volume_key(name).map(Some).map_err(|locked| io::Error::other(locked.to_string()))
    }
}

pub(crate) fn now_s() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}

pub(crate) fn format_of(header: &Header) -> ReplicaFormat {
    if header.key == 0 { ReplicaFormat::Plain } else { ReplicaFormat::Encrypted }
}

/// The file of the replica in a directory. A converted one takes precedence over the qcow2 file that it replaces.
pub(crate) fn file_in(dir: &Path) -> PathBuf {
    dir.join(if dir.join(FILE).symlink_metadata().is_ok() { FILE } else { DISK })
}

pub(crate) fn is_native(file: &Path) -> bool {
    file.ends_with(FILE) || file.ends_with(UNFINISHED)
}

pub(crate) fn header_of(file: &Path) -> io::Result<Header> {
    Header::read(&fs::File::open(file)?)
}

/// Whether the replica's process is, or last was, the platform's own daemon. This reads no disk.
pub(crate) fn is_serving(paths: &Paths, volume: ResourceId) -> bool {
    paths.copy_control(volume).exists()
}

pub(crate) async fn request(paths: &Paths, volume: ResourceId, request: Request) -> io::Result<()> {
    control::send(&paths.copy_control(volume), &request).await.map(drop)
}

/// Whether the replica is inside the process of a running head.
pub(crate) fn is_hosted(paths: &Paths, volume: ResourceId) -> bool {
    process::find(&paths.copy_pid(volume))
        .is_some_and(|pid| Some(pid) == process::find(&paths.head_pid(volume)))
}

/// Starts a replica's process, and has it open its file. The caller holds the replica's lock.
async fn start_process(
    paths: &Paths,
    volume: ResourceId,
    program: &Path,
    opening: Opening,
) -> io::Result<()> {
    let Opening { config, key } = opening;
    let replica = Supervised::at(paths.copy_pid(volume));
    replica.start(Command::new(program).arg(STORE).arg(serde_json::to_string(&config)?))?;

    let listens = replica.until_listening(POLL_INTERVAL, &config.control);
    // If the daemon does not start listening, the request below fails.
    let _ = scp_host::patience::timeout(UP_WITHIN, listens).await;
    let opened = request(paths, volume, Request::Open { key }).await;
    if opened.is_err() {
        replica.kill().await?;
    }

    opened.map_err(|error| io::Error::other(format!("the replica cannot be opened: {error}")))
}

/// Stops the daemon of a replica in any format. A head that hosts the replica keeps running, unless it hangs.
/// The caller holds the replica's lock.
pub(crate) async fn end_daemon(paths: &Paths, volume: ResourceId) -> io::Result<()> {
    if is_hosted(paths, volume) {
        // The daemon may be ending by itself.
        let _ = request(paths, volume, Request::End).await;
        let _ = process::wait_for_end(&paths.copy_pid(volume)).await;
    }
    process::kill(&paths.copy_pid(volume)).await
}

/// The status that the replica's process has published; `None` if it has not opened its file.
pub(crate) fn status(paths: &Paths, volume: ResourceId) -> Option<ReplicaFile> {
    Status::read(paths, volume).map(|status| status.file)
}

/// Runs a future that uses a store. The thread must be one that may block.
pub(crate) fn block_on<T>(future: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    tokio::task::LocalSet::new().block_on(&runtime, future)
}

impl Copies {
    /// Creates and opens an empty [`UNFINISHED`] file in the directory `place`, in the requested format. The
    /// base image must already be linked.
    pub(crate) async fn create_store(
        &self,
        order: &EnsureReplica,
        place: &Path,
        size_bytes: u64,
    ) -> io::Result<Store> {
        let key = self.native.key(order, order.storage.format)?;
        let cipher = key.map(|key| Rc::new(Cipher::new(key.bytes())));
        let engine = Engine::threads();
        let image = match image::raw(&self.paths, order)? {
            Some(image) => Some(Rc::new(FileDisk::new(fs::File::open(image)?, &engine)?) as Rc<dyn Disk>),
            None => None,
        };

        let path = place.join(UNFINISHED);
        ignore_missing(fs::remove_file(&path))?;

        let file = fs::File::options().read(true).write(true).create_new(true).mode(0o600).open(path)?;
        let disk = Rc::new(FileDisk::new(file, &engine)?);
        let image_bytes = image.as_ref().map_or(0, |image| image.length());
        let mut header = Header::new(size_bytes, image_bytes, cipher.as_deref());
        header.scrub.ended_at = now_s();

        // Start at a random generation, so that this file cannot be mistaken for another file that the replica has had.
        header.generation = RandomState::new().hash_one(size_bytes) >> 1;
        Store::create(&*disk, header).await?;
        Store::open(disk, image, cipher).await
    }

    /// Starts the process of a file that has passed its check. It serves no head yet.
    pub(crate) async fn start_native(&self, order: &EnsureReplica, files: &ReplicaFiles) -> io::Result<()> {
        let paths = &self.paths;
        let volume = order.volume;
        let file = paths.copy(volume, order.epoch).join(FILE);
        let header = header_of(&file)?;
        let key = self.native.key(order, format_of(&header))?;

        // Extend a truncated file, which gets this far only if an administrator has accepted it. Its missing
        // blocks then fail their checksums.
        if fs::metadata(&file)?.len() < header.file_bytes() {
            fs::File::options().write(true).open(&file)?.set_len(header.file_bytes())?;
        }

        let base = if header.image_bytes > 0 { order.base } else { None };
        let own_paths = paths.clone();
        let own_order = EnsureReplica { base, ..order.clone() };
        let image = tokio::task::spawn_blocking(move || image::raw(&own_paths, &own_order));
        let config = daemon::Config {
            image: image.await.map_err(io::Error::other)??,
            file,
            socket: paths.copy_socket(volume),
            control: paths.copy_control(volume),
            status: paths.copy_status(volume),
            journal: paths.running(volume).join("copy.journal"),
            scrub_lock: paths.run.join("scrub.lock"),
            is_modified: matches!(files.proof()?.trust, Trust::Modified | Trust::Accepted),
        };

        if let Some((_, digest)) = base {
            image_checksums::link(paths, &paths.copy(volume, order.epoch), digest);
        }

        let dir = place::dir_of_file(&paths.copy(volume, order.epoch));
        let is_trusted = files.trusts_snapshots(&snapshots::files::path(&dir, header.snapshot_file))?;
        snapshots::files::remove_except(&dir, if is_trusted { header.snapshot_file } else { 0 })?;

        let key = key.map(|key| key.bytes().to_vec());
        start_process(paths, volume, &self.native.program, Opening { config, key }).await
    }

    /// Starts the scrub and the format conversion that `order` requests, and cancels a conversion that it does not request.
    pub(crate) async fn follow_storage_order(&self, order: &EnsureReplica) -> io::Result<()> {
        let status = status(&self.paths, order.volume);
        if status.is_some_and(|status| status.check < order.storage.check) {
            request(&self.paths, order.volume, Request::Check(order.storage.check)).await?;
        }

        let mut file = status.map(|status| status.storage).unwrap_or_default();
        file.format.get_or_insert(ReplicaFormat::Qcow2);

        if order.storage.converts && order.storage.is_unmet_by(file) {
            self.native.conversions.start(self, order);
        } else {
            self.native.conversions.cancel(order.volume);
        }

        Ok(())
    }
}
