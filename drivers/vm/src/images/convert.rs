//! Converts another hypervisor's disk to qcow2, with `qemu-img` in a sandbox.
//!
//! ```text
//! stream ─▶ converting/NAME/source ─▶ info ─▶ map ─▶ convert ─▶ converting/NAME/target ─▶ taken in like an upload
//! ```
//!
//! # Guarantees
//! - `qemu-img` is given the format and never probes. Its sandbox has no network and none of the node's data; it can read
//!   the source and write the target, and can create no file beside them.
//! - The target is untrusted: it is read after the sandbox has ended, and is checked like any uploaded qcow2 file.
//! - Both files are on an encrypted [temporary disk](scp_host::fscrypt).
//! - Files and sandbox are removed when the upload ends in any way, or when `scpd` next starts.

use std::{
    collections::BTreeMap,
    fs::{self, File, Permissions},
    io::{self, BufRead, BufReader},
    os::unix::fs::{PermissionsExt, chown},
    path::{Path, PathBuf},
    process::Stdio,
    sync::{
        Arc, Mutex, Weak,
        atomic::{AtomicU8, AtomicU32, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::{Stream, StreamExt, stream};
use scp_host::{
    file::{ignore_missing, make_dir},
    fscrypt, lock,
    space::Arrival,
};
use scp_model::{ImageId, image::IMAGE_BYTES_MAX};
use scp_sandbox::{Group, IDS, Root, Sandbox, Sandboxes, USER};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::Instant,
};

use super::{
    TakeError, foreign::Source, qcow2::VIRTUAL_BYTES_MAX, refusal::Refusal, second_opinion::installed,
    store::disk_error,
};
use crate::DriverError;

const DOING: &str = "converting a disk";
/// First user id for conversions, whose range follows that of applications.
const FIRST_ID: u32 = 0x7000_0000;
/// Number of user ID ranges, which is far more than the uploads that a node has at one time.
const ID_RANGES: u32 = 1024;
/// Memory limit, enough for the tables of the largest disk. The page cache counts too, and is reclaimed.
const MEMORY_MIB: u64 = 1024;
/// A conversion may take this long, and a second more for each MiB of its source.
const TIME_BASE: Duration = Duration::from_secs(600);
/// A converter that has used no CPU time for this long counts as hung.
const IDLE_MAX: Duration = Duration::from_secs(60);
const BUFFER_BYTES: usize = 1 << 20;
/// Maximum size of an output record. It exceeds a line of `qemu-img map`, and the whole output of
/// `qemu-img info`.
const RECORD_BYTES_MAX: u64 = 64 << 10;
const SOURCE: &str = "source";
const TARGET: &str = "target";

/// The conversions of a node.
pub(super) struct Converter {
    sandboxes: Sandboxes,
    dir: PathBuf,
    started: AtomicU32,
    percents: Mutex<BTreeMap<ImageId, Weak<AtomicU8>>>,
}

impl Converter {
    /// Removes what an earlier process left in both directories.
    pub(super) async fn open(dir: PathBuf, run: PathBuf) -> io::Result<Self> {
        let sandboxes = Sandboxes { run };
        make_dir(&dir)?;
        for entry in fs::read_dir(&dir)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if let Err(error) = remove(&sandboxes, &name, &entry.path()).await {
                tracing::warn!(%error, "an interrupted conversion was not removed");
            }
        }

        Ok(Self { sandboxes, dir, started: AtomicU32::new(0), percents: Mutex::default() })
    }

    /// Progress in percent, or `None` before the source is complete. The first half is `qemu-img`'s work, and
    /// the second is storing its result.
    pub(super) fn percent(&self, image: ImageId) -> Option<u8> {
        let percents = lock(&self.percents);
        Some(percents.get(&image)?.upgrade()?.load(Ordering::Relaxed))
    }

    /// Converts a disk. Returns the qcow2 file's bytes and a progress handle; progress is reported until the
    /// caller drops that handle.
    pub(super) async fn convert(
        &self,
        image: ImageId,
        source: Source,
        body: impl Stream<Item = io::Result<Bytes>> + Send,
        arrival: &Arc<Arrival>,
    ) -> Result<(impl Stream<Item = io::Result<Bytes>> + Send + 'static, Arc<AtomicU8>), TakeError> {
        if let Some(missing) = ["qemu-img", "runc"].into_iter().find(|program| !installed(program)) {
            let why = format!("this server cannot convert a {}: {missing} is not installed", source.name());
            return Err(Refusal::new("image_format_unsupported", why).into());
        }

        let job = self.job(source);
        let create = move || match job.create_files() {
            Ok(()) => Ok(job),
            Err(error) => Err(job.failed(&error)),
        };

        let job = tokio::task::spawn_blocking(create).await.expect("creating files does not panic")?;
        let mut outgrown = Box::pin(outgrows(job.sandbox.data.clone(), arrival.clone()));
        let source_bytes = tokio::select! {
            received = job.receive(body) => received?,
            error = &mut outgrown => return Err(job.failed(&error)),
        };

        let percent = self.track_progress(image);
        let limit = TIME_BASE + Duration::from_secs(source_bytes >> 20);
        tokio::select! {
            done = job.run(source_bytes, percent.clone()) => done?,
            error = outgrown => return Err(job.failed(&error)),
            () = job.wait_for_hang() => return Err(interrupted(&format!("did nothing for {} s", IDLE_MAX.as_secs()))),
            () = tokio::time::sleep(limit) => return Err(interrupted(&format!("did not end in {} s", limit.as_secs()))),
        }

        let target = job.finish().await.map_err(|error| job.failed(&error))?;
        let total = target.metadata().await.map_err(|error| job.failed(&error))?.len();
        Ok((read(target, total, percent.clone()), percent))
    }

    /// Returns a new percentage, which [`Self::percent`] reports until it is dropped.
    fn track_progress(&self, image: ImageId) -> Arc<AtomicU8> {
        let percent = Arc::new(AtomicU8::new(0));
        let mut percents = lock(&self.percents);
        percents.retain(|_, percent| percent.strong_count() > 0);
        percents.insert(image, Arc::downgrade(&percent));
        percent
    }

    fn job(&self, source: Source) -> Job {
        let name = format!("convert-{}", uuid::Uuid::new_v4());
        let first_id = FIRST_ID + self.started.fetch_add(1, Ordering::Relaxed) % ID_RANGES * IDS;
        let data = self.dir.join(&name);
        let root = Root::of_node();
        let sandbox = Sandbox { name, first_id, memory_mib: MEMORY_MIB, vcpus: 1, root, data };
        Job { sandboxes: self.sandboxes.clone(), sandbox, source }
    }
}

/// Counts the files of a conversion's disk, and returns when they no longer fit into their project's room.
async fn outgrows(disk: PathBuf, arrival: Arc<Arrival>) -> io::Error {
    const INTERVAL: Duration = Duration::from_millis(200);

    let mut counted_bytes = 0;
    loop {
        tokio::time::sleep(INTERVAL).await;
        let disk = disk.clone();
        let arrival = arrival.clone();
        let count = move || {
            let used_bytes = fscrypt::used_bytes(&disk)?.max(counted_bytes);
            arrival.grow(used_bytes - counted_bytes).map(|()| used_bytes)
        };

        match tokio::task::spawn_blocking(count).await.expect("measuring a disk does not panic") {
            Ok(used_bytes) => counted_bytes = used_bytes,
            Err(error) => return error,
        }
    }
}

/// Builds the error for an interrupted conversion, which does not mean that the file is bad.
fn interrupted(what: &str) -> TakeError {
    let why = format!(
        "the converter (qemu-img) {what}; the file may be intact. Repeat the upload. If that fails too, an \
         administrator should check the server's disk and memory: journalctl -k"
    );
    Refusal::new("image_conversion_interrupted", why).into()
}

async fn remove(sandboxes: &Sandboxes, name: &str, dir: &Path) -> io::Result<()> {
    sandboxes.remove(name).await?;
    let dir = dir.to_owned();

    // Release 0.4 left its files in a plain directory, and a crash can leave the disk's image.
    let unmount = move || match fscrypt::unmount(&dir) {
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => fs::remove_file(&dir),
        Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => {
            ignore_missing(fs::remove_dir_all(&dir))
        }
        unmounted => unmounted,
    };
    tokio::task::spawn_blocking(unmount).await?
}

/// Streams the converted file, and closes it at the end. That frees its disk space for the image's base file.
fn read(file: tokio::fs::File, total: u64, percent: Arc<AtomicU8>) -> impl Stream<Item = io::Result<Bytes>> {
    stream::try_unfold((file, 0, percent), move |state| async move {
        let (mut file, done, percent) = state;
        let mut buffer = Vec::with_capacity(BUFFER_BYTES);
        let count = file.read_buf(&mut buffer).await? as u64;
        percent.store(50 + ((done + count) * 49 / total.max(1)).min(49) as u8, Ordering::Relaxed);
        Ok((count > 0).then(|| (Bytes::from(buffer), (file, done + count, percent))))
    })
}

/// One conversion.
struct Job {
    sandboxes: Sandboxes,
    sandbox: Sandbox,
    source: Source,
}

impl Drop for Job {
    fn drop(&mut self) {
        let sandboxes = self.sandboxes.clone();
        let sandbox = self.sandbox.clone();
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        runtime.spawn(async move {
            if let Err(error) = remove(&sandboxes, &sandbox.name, &sandbox.data).await {
                tracing::warn!(%error, "the files of a conversion were not removed");
            }
        });
    }
}

#[derive(serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Info {
    virtual_size: u64,
    backing_filename: Option<String>,
}

/// An extent in the output of `qemu-img map`. A compressed extent has no `offset` to check for truncation,
/// but its own checksum covers that.
#[derive(serde::Deserialize)]
struct Extent {
    length: u64,
    data: bool,
    offset: Option<u64>,
}

/// Parses a line of `qemu-img map`, and returns where the extent's data ends in the source file.
fn extent_end(line: &str) -> Option<u64> {
    let extent: Extent = serde_json::from_str(line.trim().trim_matches(['[', ']', ','])).ok()?;
    let offset = extent.offset?;
    extent.data.then_some(offset.saturating_add(extent.length))
}

impl Job {
    fn failed(&self, error: &io::Error) -> TakeError {
        TakeError::Failed(disk_error(DOING, &self.sandbox.data, error))
    }

    /// Creates the job's files. All belong to root, and the sandbox has the rights of their group.
    fn create_files(&self) -> io::Result<()> {
        let dir = &self.sandbox.data;
        let grant = |path: &Path, mode| {
            chown(path, None, Some(self.sandbox.first_id + USER))?;
            fs::set_permissions(path, Permissions::from_mode(mode))
        };

        let free_bytes = fscrypt::free_bytes(dir.parent().expect("a conversion is in a directory"))?;
        fscrypt::mount_temporary(&dir.with_extension("img"), dir, free_bytes.min(2 * IMAGE_BYTES_MAX) >> 20)?;
        grant(dir, 0o751)?;

        for (name, mode) in [(SOURCE, 0o640), (TARGET, 0o660)] {
            File::create_new(dir.join(name))?;
            grant(&dir.join(name), mode)?;
        }

        Ok(())
    }

    async fn receive(&self, body: impl Stream<Item = io::Result<Bytes>>) -> Result<u64, TakeError> {
        let file = tokio::fs::File::create(self.sandbox.data.join(SOURCE)).await;
        let mut file =
            tokio::io::BufWriter::with_capacity(BUFFER_BYTES, file.map_err(|error| self.failed(&error))?);

        let mut body = std::pin::pin!(body);
        let mut received = 0;
        while let Some(bytes) = body.next().await {
            let bytes = bytes.map_err(TakeError::Broken)?;
            received += bytes.len() as u64;
            if received > IMAGE_BYTES_MAX {
                return Err(Refusal::too_large().into());
            }
            file.write_all(&bytes).await.map_err(|error| self.failed(&error))?;
        }

        file.flush().await.map_err(|error| self.failed(&error))?;
        file.get_ref().sync_data().await.map_err(|error| self.failed(&error))?;
        Ok(received)
    }

    async fn run(&self, source_bytes: u64, percent: Arc<AtomicU8>) -> Result<(), TakeError> {
        let started = self.sandboxes.ensure(&self.sandbox).await;
        started.map_err(|error| TakeError::Failed(DriverError::retryable("starting a sandbox", error)))?;

        let options = match self.source {
            Source::Vmdk => "driver=vmdk",
            // Use the stated size: for most creator programs QEMU would compute it from the geometry, and
            // drop the end of the disk.
            Source::Vhd => "driver=vpc,force_size_calc=current_size",
            Source::Vhdx => "driver=vhdx",
            Source::Vdi => "driver=vdi",
        };

        let source = format!("{options},file.driver=file,file.filename={SOURCE}");
        self.check_info(&source).await?;

        self.check_truncation(&source, source_bytes).await?;
        self.write_target(&source, percent).await
    }

    /// Refuses a source that refers to data beyond its end, which `convert` would read as zeros in a VMDK or VDI.
    async fn check_truncation(&self, source: &str, source_bytes: u64) -> Result<(), TakeError> {
        let map = ["qemu-img", "map", "--output=json", "--image-opts", source];
        let data_end =
            self.qemu_img(&map, b'\n', 0, |end, line| *end = extent_end(line).unwrap_or(0).max(*end));
        let data_end = data_end.await.map_err(|error| self.refused(&error))?;
        if data_end > source_bytes {
            return Err(self.source.truncated().into());
        }

        Ok(())
    }

    /// Returns when the sandbox has stopped using the CPU. The progress percentage of a large disk changes
    /// too rarely to show a hang.
    async fn wait_for_hang(&self) {
        let cpu_time = || Group::of(self.sandboxes.find(&self.sandbox.name)?).ok()?.cpu_time();
        let mut used = None;
        let mut since = Instant::now();
        while since.elapsed() < IDLE_MAX {
            tokio::time::sleep(IDLE_MAX / 12).await;
            let now = cpu_time();
            if now.is_none() || now != used {
                used = now;
                since = Instant::now();
            }
        }
    }

    async fn check_info(&self, source: &str) -> Result<(), TakeError> {
        let info = ["qemu-img", "info", "--output=json", "--image-opts", source];
        let info =
            self.qemu_img(&info, 0, None, |info, text| *info = serde_json::from_str::<Info>(text).ok());
        let info = info.await.map_err(|error| self.refused(&error))?;
        let info = info.ok_or_else(|| self.refused(&io::Error::other("its description is unreadable")))?;
        if info.backing_filename.is_some() {
            return Err(self.source.has_parent().into());
        }

        if !(1..=VIRTUAL_BYTES_MAX).contains(&info.virtual_size) {
            let size = info.virtual_size;
            let most = VIRTUAL_BYTES_MAX >> 40;
            let why =
                format!("the image claims a disk of {size} bytes; it must be above 0 and at most {most} TiB");
            return Err(Refusal::new("image_virtual_size", why).into());
        }

        Ok(())
    }

    async fn write_target(&self, source: &str, percent: Arc<AtomicU8>) -> Result<(), TakeError> {
        // Limit the output's size: a compressed source can expand a thousandfold, and the store needs twice
        // the result's size.
        let disk = rustix::fs::statvfs(&self.sandbox.data).map_err(|error| self.failed(&error.into()))?;
        let bytes_max = (disk.f_bavail.saturating_mul(disk.f_frsize) / 2).min(IMAGE_BYTES_MAX);
        let limit = format!("--fsize={bytes_max}");
        let limited = ["env", "--ignore-signal=XFSZ", "prlimit", &limit, "--"];
        let convert = ["qemu-img", "convert", "-p", "-O", "qcow2", "--image-opts", source, TARGET];
        let command = [&limited[..], &convert].concat();
        let converted = self.qemu_img(&command, b'\r', percent, |percent, line| {
            // Progress lines look like `    (39.97/100%)`.
            let whole = line.trim().trim_start_matches('(').split('.').next();
            if let Some(done) = whole.and_then(|text| text.parse::<u8>().ok()) {
                percent.store(done.min(100) / 2, Ordering::Relaxed);
            }
        });

        let Err(error) = converted.await else { return Ok(()) };
        let reports = |text: &str| error.to_string().contains(text);
        let is_over_limit = reports("File too large");
        if is_over_limit && bytes_max == IMAGE_BYTES_MAX {
            return Err(Refusal::too_large().into());
        }
        if is_over_limit || reports("No space left") {
            return Err(self.failed(&io::ErrorKind::StorageFull.into()));
        }
        Err(self.refused(&error))
    }

    /// Runs a command in the sandbox, and folds the records of its output, each of which ends with `delimiter`.
    async fn qemu_img<T: Send + 'static>(
        &self,
        command: &[&str],
        delimiter: u8,
        mut state: T,
        fold: fn(&mut T, &str),
    ) -> io::Result<T> {
        let (output, pipe) = io::pipe()?;
        let reading = tokio::task::spawn_blocking(move || {
            let mut output = BufReader::new(output);
            let mut record = Vec::new();
            while io::Read::take(&mut output, RECORD_BYTES_MAX).read_until(delimiter, &mut record)? > 0 {
                fold(&mut state, &String::from_utf8_lossy(&record));
                record.clear();
            }
            Ok(state)
        });

        self.sandboxes.pass(&self.sandbox.name, command, &[], Stdio::null(), pipe.into()).await?;
        reading.await.map_err(io::Error::other)?
    }

    /// Builds the error for a rejected source. `error` has the last message of `qemu-img`.
    fn refused(&self, error: &io::Error) -> TakeError {
        if error.get_ref().is_some_and(|cause| cause.is::<scp_sandbox::SilentFailure>()) {
            return interrupted("was killed");
        }

        let message: String = error.to_string().chars().filter(|c| !c.is_control()).take(300).collect();
        let message = message.rsplit_once("': ").map_or(&*message, |(_, cause)| cause);
        let name = self.source.name();
        let message = message.trim_start_matches("qemu-img: ");
        if message.contains("truncated") {
            return self.source.truncated().into();
        }

        let refusal = match self.source {
            Source::Vhdx if message.contains("check -r all") => Refusal::new(
                "image_corrupt",
                "this VHDX was in use when it was copied, and its log has not been replayed: shut its VM down and \
                 copy it again, or run `qemu-img check -r all FILE`",
            ),
            Source::Vhdx if message.contains("not supported") => Refusal::new(
                "image_backing_file",
                "this VHDX holds only the changes to a parent disk in another file, or has sectors of 4096 bytes: \
                 delete the VM's checkpoints in Hyper-V, or merge the disk with Merge-VHD",
            ),
            Source::Vmdk | Source::Vhd | Source::Vhdx | Source::Vdi => Refusal::new(
                "image_corrupt",
                format!(
                    "the {name} file is truncated or damaged (qemu-img: {message}). Shut its VM down, then copy or \
                     export it again"
                ),
            ),
        };

        refusal.into()
    }

    /// Ends the sandbox, and returns the converted file, which is already unlinked.
    async fn finish(&self) -> io::Result<tokio::fs::File> {
        let target = tokio::fs::File::open(self.sandbox.data.join(TARGET)).await?;
        tokio::fs::remove_file(self.sandbox.data.join(SOURCE)).await?;
        remove(&self.sandboxes, &self.sandbox.name, &self.sandbox.data).await?;
        // A full server fails the writes to a temporary disk only now.
        target.sync_data().await?;
        Ok(target)
    }
}
