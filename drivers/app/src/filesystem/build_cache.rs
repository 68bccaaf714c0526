//! The layers of an application's last Dockerfile builds on this node.
//!
//! ```text
//!  RUN/build-caches/APP.lock         held by the build that uses the cache; its time is that of the last use
//!  RUN/build-caches/APP/             an encrypted temporary disk, which a reboot ends
//!      layers/KEY/                   what one step has changed, as the upper directory of an overlay; or a whole base image
//!      layers/DIGEST.json            the configuration of the base image that a name led to; its time is that of the pull
//!      scratch/N/{upper,work}        a step in progress
//! ```
//! A cache has one application's user ids, and no other build reads it. It ends with the application, like its logs.

use std::{
    collections::BTreeSet,
    ffi::CString,
    fs::{self, File, TryLockError},
    io,
    os::unix::fs::chown,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use rustix::mount::{MountFlags, mount};
use scp_host::{
    context::Context,
    file::{found, ignore_missing, make_private_dir, names},
    fscrypt,
};
use scp_model::ResourceId;
use sha2::{Digest, Sha256};
use tokio::task::spawn_blocking;

use super::disk;
use crate::{
    job::copy::hexadecimal,
    layout::{Config, Spec},
    texts,
    tree::{remove_any, through},
};

/// A base image is pulled again after this time, so that builds get its security updates.
const BASE_AGE_MAX: Duration = Duration::from_hours(24);
const UNUSED_MAX: Duration = Duration::from_hours(7 * 24);
/// All caches together take at most this part of the space that the server would have free without them.
const FREE_SPACE_DIVISOR: u64 = 4;
/// The options of a mount, which name every layer, must fit into one page.
const LAYERS_MAX: usize = 200;
const LOCK_POLL: Duration = Duration::from_millis(100);
const LAYERS: &str = "layers";
const SCRATCH: &str = "scratch";

pub(crate) struct BuildCache {
    dir: PathBuf,
    lock: File,
    first_id: u32,
    size_mib: u64,
    /// The names in `layers` that this build has used.
    used: BTreeSet<String>,
    scratch_count: usize,
}

/// A directory in the cache whose `upper` can become a layer.
pub(crate) struct Scratch(PathBuf);

impl Scratch {
    pub(crate) fn upper(&self) -> PathBuf {
        self.0.join("upper")
    }
}

/// A key that depends on all of `parts`.
pub(crate) fn key_of(parts: &[&str]) -> String {
    hexadecimal(&Sha256::digest(parts.join("\0")))
}

fn caches_dir(config: &Config) -> PathBuf {
    config.run.join("build-caches")
}

/// Where an application's cache is mounted, if it has one.
pub(super) fn dir_of(config: &Config, app: ResourceId) -> PathBuf {
    caches_dir(config).join(app.to_string())
}

fn base_record(reference: &str) -> String {
    format!("{}.json", key_of(&[reference]))
}

fn is_usable(dir: &Path) -> bool {
    dir.join(LAYERS).exists() && disk::has_ext4_problems(dir) != Some(true)
}

fn age(file: &Path) -> Option<Duration> {
    fs::metadata(file).ok()?.modified().ok()?.elapsed().ok()
}

/// Whether a build can do without pulling a base image.
pub(crate) fn has_recent_base(spec: &Spec, reference: &str) -> bool {
    let dir = dir_of(&spec.config, spec.order.key.app);
    let record = dir.join(LAYERS).join(base_record(reference));
    is_usable(&dir) && age(&record).is_some_and(|age| age < BASE_AGE_MAX)
}

/// Returns `None` while a build holds the lock.
fn try_lock(dir: &Path) -> io::Result<Option<File>> {
    let file = File::options().append(true).create(true).open(dir.with_extension("lock"))?;
    match file.try_lock() {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => Ok(None),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

async fn remove(path: PathBuf) -> io::Result<()> {
    spawn_blocking(move || remove_any(&path)).await?
}

impl BuildCache {
    /// Opens or creates the cache. It waits for an earlier build of the application, which is being removed.
    pub(crate) async fn open(spec: &Spec) -> io::Result<Self> {
        make_private_dir(&caches_dir(&spec.config))?;
        let dir = dir_of(&spec.config, spec.order.key.app);
        let lock = loop {
            match try_lock(&dir)? {
                Some(lock) => break lock,
                None => tokio::time::sleep(LOCK_POLL).await,
            }
        };
        lock.set_modified(SystemTime::now())?;

        let size_mib = spec.build_mib(spec.config.limits.build_disk_mib);
        if !is_usable(&dir) {
            disk::unmount(dir.clone()).await?;
            disk::mount_temporary(spec.paths().new_image(), dir.clone(), size_mib).await?;
            fs::create_dir(dir.join(LAYERS))?;
        }
        remove(dir.join(SCRATCH)).await?;
        Ok(Self { dir, lock, first_id: spec.first_id, size_mib, used: BTreeSet::new(), scratch_count: 0 })
    }

    fn entry(&self, name: &str) -> PathBuf {
        self.dir.join(LAYERS).join(name)
    }

    /// Whether the cache has a layer. From now on this build uses that key.
    pub(crate) fn claim(&mut self, key: &str) -> bool {
        self.used.insert(key.to_owned());
        self.entry(key).exists()
    }

    /// Notes that a name has just led to the image with this configuration, whose files are the layer of that text's key.
    pub(crate) fn record_base(&self, reference: &str, configuration: &str) -> io::Result<()> {
        let new = self.dir.join("base.new");
        fs::write(&new, configuration)?;
        fs::rename(new, self.entry(&base_record(reference)))
    }

    /// The configuration of a base image, and the key of its layer.
    pub(crate) fn base(&mut self, reference: &str) -> io::Result<(String, String)> {
        let record = base_record(reference);
        let configuration = found(fs::read_to_string(self.entry(&record)))?.unwrap_or_default();
        let key = key_of(&[&configuration]);
        if !self.claim(&key) {
            ignore_missing(fs::remove_file(self.entry(&record)))?;
            return Err(io::Error::other(texts::base_left_cache(&reference)));
        }

        self.used.insert(record);
        Ok((configuration, key))
    }

    pub(crate) fn scratch(&mut self) -> io::Result<Scratch> {
        self.scratch_count += 1;
        let dir = self.dir.join(SCRATCH).join(self.scratch_count.to_string());
        fs::create_dir_all(&dir)?;
        Ok(Scratch(dir))
    }

    /// The directories of layers, the top one first. `keys` start with the lowest.
    pub(crate) fn layers(&self, keys: &[String]) -> Vec<PathBuf> {
        keys.iter().rev().map(|key| self.entry(key)).collect()
    }

    /// Mounts `layers` at the new directory `at`. Writes go to the result's upper directory.
    pub(crate) fn mount(&mut self, layers: &[PathBuf], at: &Path) -> io::Result<Scratch> {
        if layers.len() > LAYERS_MAX {
            return Err(io::Error::other(texts::stage_has_too_many_steps(&LAYERS_MAX)));
        }

        // An overlay needs a lower directory, also for `FROM scratch`.
        let scratch = self.scratch()?;
        let [upper, work, empty] = [scratch.upper(), scratch.0.join("work"), scratch.0.join("empty")];
        for dir in [upper.as_path(), work.as_path(), empty.as_path(), at] {
            fs::create_dir(dir)?;
        }
        chown(&upper, Some(self.first_id), Some(self.first_id))?;

        let lower = layers.iter().chain([&empty]).map(File::open).collect::<io::Result<Vec<File>>>()?;
        let (upper, work) = (File::open(upper)?, File::open(work)?);
        let name = |dir: &File| through(dir).display().to_string();
        let lower_names: Vec<String> = lower.iter().map(name).collect();

        // Without these features, an upper directory is complete in itself, and can become a lower one.
        let features = "redirect_dir=off,index=off,metacopy=off";
        let options = format!(
            "lowerdir={},upperdir={},workdir={},{features}",
            lower_names.join(":"),
            name(&upper),
            name(&work)
        );
        let options = CString::new(options)?;
        mount("overlay", at, "overlay", MountFlags::NOSUID | MountFlags::NODEV, options.as_c_str())
            .context("cannot mount an overlay file system")?;
        Ok(scratch)
    }

    /// Makes an upper directory, which is no longer mounted, the layer `key`.
    pub(crate) async fn commit(&self, scratch: Scratch, key: &str) -> io::Result<()> {
        // The disk is sparse, so a full server loses writes that the step has seen succeed.
        disk::flush(self.dir.clone()).await?;
        if !is_usable(&self.dir) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        fs::rename(scratch.upper(), self.entry(key))
    }

    /// Removes all that this build has not used so far.
    pub(crate) async fn prune(&self) -> io::Result<()> {
        // A layer first leaves its place, so that an interruption cannot leave half of it there.
        let discarded = self.dir.join(SCRATCH).join("discarded");
        fs::create_dir_all(&discarded)?;
        for name in names(&self.dir.join(LAYERS))?.into_iter().filter(|name| !self.used.contains(name)) {
            fs::rename(self.entry(&name), discarded.join(name))?;
        }

        self.lock.set_modified(SystemTime::now())?;
        remove(self.dir.join(SCRATCH)).await
    }

    /// Cleans up after a failure. The steps that the build has not reached stay, unless space is short.
    pub(crate) async fn prune_if_crowded(&self) -> io::Result<()> {
        let used_mib = fscrypt::used_bytes(&self.dir)? >> 20;
        if used_mib > self.size_mib / 2 { self.prune().await } else { remove(self.dir.join(SCRATCH)).await }
    }
}

/// Removes the caches of applications that are not among `apps`, those that nothing has used for a week, and the oldest of
/// those that take too much space. This blocks.
pub(crate) fn retain(config: &Config, apps: &BTreeSet<ResourceId>) -> io::Result<()> {
    let mut caches = Vec::new();
    for name in names(&caches_dir(config))? {
        let Some(app) = name.strip_suffix(".lock").and_then(|id| id.parse::<ResourceId>().ok()) else {
            continue;
        };
        let dir = dir_of(config, app);
        let lock = dir.with_extension("lock");
        if !apps.contains(&app) {
            fscrypt::unmount(&dir)?;
            ignore_missing(fs::remove_file(lock))?;
        } else if dir.join(LAYERS).exists() {
            let bytes = fscrypt::used_bytes(&dir).unwrap_or_default();
            caches.push((age(&lock).unwrap_or_default(), bytes, dir));
        }
    }
    if caches.is_empty() {
        return Ok(());
    }

    let total_bytes: u64 = caches.iter().map(|(_, bytes, _)| bytes).sum();
    let mut bytes_left = (fscrypt::free_bytes(&config.data)? + total_bytes) / FREE_SPACE_DIVISOR;
    caches.sort();
    for (unused, bytes, dir) in caches {
        if unused < UNUSED_MAX && bytes <= bytes_left {
            bytes_left -= bytes;
        } else if let Some(_lock) = try_lock(&dir)? {
            fscrypt::unmount(&dir)?;
        }
    }
    Ok(())
}
