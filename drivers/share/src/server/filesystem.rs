//! The ext4 of a share: formatted, checked, mounted and grown.
//!
//! A volume is formatted in only two cases:
//! - It is blank: it has zeros in its first megabytes, and wherever ext4 stores a backup of its superblock.
//! - Its first sector, which ext4 does not use, has the mark of an interrupted formatting.
//!
//! The mark is written first and removed last. mke2fs would erase it, so mke2fs writes to a sparse file, which is then
//! copied to the volume.

use std::{
    fs::{self, File},
    io,
    ops::Range,
    os::unix::fs::{FileExt, MetadataExt, chown},
    path::{Path, PathBuf},
    process::Command,
};

use rustix::{
    fs::{IFlags, Mode, OFlags, SeekFrom},
    io::Errno,
};
use scp_host::program::{Limit, blocking};

use crate::tool;

/// The directory that clients see. `lost+found` is outside it.
pub const EXPORTED: &str = "files";
/// Directory, also hidden from clients, with ganesha's record of the clients that may reclaim their locks.
const CLIENTS: &str = "clients";
/// The user and group of every file.
pub const OWNER: u32 = 65534;
pub const SUPERBLOCK: Range<u64> = 1024..2048;

/// The mark at the start of a volume whose formatting has not finished.
const FORMATTING: &[u8] =
    b"Storm Cloud Platform: this share is being formatted, and has never held a file.\n";
const MIB: u64 = 1 << 20;
const BLOCK_BYTES: u64 = 4096;
const GROUP_BYTES: u64 = 128 * MIB;
/// Minimum size by which the file system is grown, because ext4 omits a last block group that is too small for its own tables.
const GROWTH_BYTES_MIN: u64 = 4 * MIB;
/// Mount options. Inode tables have checksums, and need not be zeroed. After an error the driver has the file
/// system checked; `remount-ro` is not used, because it would abort the journal, and lose changes that ext4
/// then reports as done.
const MOUNT_OPTIONS: &str = "loop,commit=1,noatime,nosuid,nodev,noexec,noinit_itable,discard,errors=continue";

/// Which directory operations (create, rename, remove) are durable when they return. A failover can lose
/// other operations, although they were acknowledged.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum DirectorySync {
    /// Operations are durable in every directory.
    All,
    /// Operations are durable in the directories that are marked as synchronous: all but that of a persistent
    /// application, which syncs by itself.
    Marked,
}

/// Mounts the volume in the file `disk`, after formatting, repairing or growing it if necessary. `scratch` is an empty directory.
pub fn mount(disk: &Path, scratch: &Path, at: &Path, sync: DirectorySync) -> io::Result<()> {
    let file = File::options().read(true).write(true).open(disk)?;
    if read(&file, 0..FORMATTING.len() as u64)? == FORMATTING || is_blank(&file)? {
        format(&file, scratch)?;
    }

    let damaged = |error: io::Error| match error.kind() {
        // Return a timeout unchanged, because it says nothing about the volume's contents.
        io::ErrorKind::TimedOut => error,
        _ => io::Error::other(format!(
            "the share's file system is damaged, and was not formatted again ({error}). Restore a snapshot or a backup of it"
        )),
    };

    tool(Command::new("dumpe2fs").arg("-h").arg(disk)).map_err(damaged)?;
    if Superblock::read(&file)?.has_errors() {
        check(disk, &["-f", "-p"]).map_err(damaged)?;
    }
    if Superblock::read(&file)?.blocks() * BLOCK_BYTES + GROWTH_BYTES_MIN <= file.metadata()?.len() {
        grow(disk)?;
    }

    let options = format!("{MOUNT_OPTIONS}{}", if sync == DirectorySync::All { ",dirsync" } else { "" });
    tool(Command::new("mount").args(["-t", "ext4", "-o", &options]).arg(disk).arg(at))?;

    if sync == DirectorySync::Marked {
        super::local::mark_synchronous(at)?;
    }

    // Without direct I/O, older kernels write one page at a time.
    if let Err(error) = tool(Command::new("losetup").arg("--direct-io=on").arg(device(at)?)) {
        tracing::warn!(%error, "the share's loop device has no direct I/O");
    }

    Ok(())
}

/// Creates the directory for ganesha's client records. Creating, renaming and removing its entries is synchronous.
pub fn make_clients_dir(mounted: &Path) -> io::Result<PathBuf> {
    let dir = mounted.join(CLIENTS);
    fs::create_dir_all(&dir)?;

    // Do not follow symlinks, because a restored file system may have one there.
    let opened =
        rustix::fs::open(&dir, OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?;
    let flags = rustix::fs::ioctl_getflags(&opened)?;
    if !flags.contains(IFlags::DIRSYNC) {
        rustix::fs::ioctl_setflags(&opened, flags | IFlags::DIRSYNC)?;
    }

    Ok(dir)
}

/// Grows the unmounted file system to fill its volume. A mounted one can grow only with `CAP_SYS_RESOURCE`,
/// which a container may lack.
///
/// With `meta_bg` nothing is moved. resize2fs marks the file system as faulty until it has finished, so after
/// a crash it is repaired, and grown again.
fn grow(disk: &Path) -> io::Result<()> {
    // Run e2fsck first, to replay the journal.
    check(disk, &["-p"])?;
    tool(Command::new("resize2fs").arg("-f").arg(disk))
}

/// The loop device of a mounted file system.
pub fn device(at: &Path) -> io::Result<PathBuf> {
    let number = fs::metadata(at)?.dev();
    let link =
        fs::read_link(format!("/sys/dev/block/{}:{}", rustix::fs::major(number), rustix::fs::minor(number)))?;
    Ok(Path::new("/dev").join(link.file_name().unwrap_or_default()))
}

/// Whether the kernel has met an error in the file system on a loop device.
pub fn has_failed(device: &Path) -> bool {
    let count = Path::new("/sys/fs/ext4").join(device.file_name().unwrap_or_default()).join("errors_count");
    fs::read_to_string(count).is_ok_and(|count| count.trim() != "0")
}

fn read(file: &File, range: Range<u64>) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; (range.end - range.start) as usize];
    file.read_exact_at(&mut bytes, range.start).map(|()| bytes)
}

fn megabytes(range: Range<u64>) -> impl Iterator<Item = Range<u64>> {
    range.clone().step_by(MIB as usize).map(move |start| start..range.end.min(start + MIB))
}

fn is_blank(file: &File) -> io::Result<bool> {
    let size = file.metadata()?.len();
    // Read all of a small volume, because a small file system has no backup superblock by which to recognise it.
    let leading_bytes = if size < GROUP_BYTES + 8 * MIB { size } else { 8 * MIB };

    // ext4 stores its backup superblocks in the groups whose number is a power of 3, 5 or 7.
    let groups = [3_u64, 5, 7].into_iter().flat_map(|base| (0..12).map(move |power| base.pow(power)));
    let backups = groups.map(|group| group * GROUP_BYTES).filter(|offset| *offset < size);

    // Read the first block separately, because on a formatted volume it already shows that the volume is not blank.
    let ranges = std::iter::once(0..BLOCK_BYTES).chain(megabytes(0..leading_bytes));
    let zeros = vec![0; MIB as usize];
    for range in ranges.chain(backups.map(|offset| offset..offset + BLOCK_BYTES)) {
        if !zeros.starts_with(&read(file, range)?) {
            return Ok(false);
        }
    }

    Ok(true)
}

fn format(volume: &File, scratch: &Path) -> io::Result<()> {
    let path = scratch.join("image");
    let content = scratch.join("content");
    fs::create_dir_all(content.join(EXPORTED))?;
    chown(content.join(EXPORTED), Some(OWNER), Some(OWNER))?;

    let image = File::create_new(&path)?;
    image.set_len(volume.metadata()?.len())?;
    let options = "-q -t ext4 -T default -b 4096 -m 0 -O metadata_csum,meta_bg,^resize_inode";
    let sparse = ["-E", "nodiscard,lazy_itable_init=1,lazy_journal_init=1", "-d"];
    tool(Command::new("mke2fs").args(options.split(' ')).args(sparse).arg(&content).arg(&path))?;

    // Sync after each step, so that a crash leaves either the mark or a complete file system.
    volume.write_all_at(FORMATTING, 0)?;
    volume.sync_all()?;
    copy_data(&image, volume)?;
    volume.sync_all()?;
    volume.write_all_at(&[0; FORMATTING.len()], 0)?;
    volume.sync_all()?;

    fs::remove_file(path)
}

/// Copies a sparse image without its holes. It starts at the superblock, so that the mark before it stays.
fn copy_data(image: &File, volume: &File) -> io::Result<()> {
    let mut end = SUPERBLOCK.start;
    loop {
        let start = match rustix::fs::seek(image, SeekFrom::Data(end)) {
            // No data follows.
            Err(Errno::NXIO) => return Ok(()),
            start => start?,
        };
        end = rustix::fs::seek(image, SeekFrom::Hole(start))?;

        for range in megabytes(start..end) {
            volume.write_all_at(&read(image, range.clone())?, range.start)?;
        }
    }
}

/// Checks the file system, and makes only the repairs that are safe without an administrator.
fn check(disk: &Path, options: &[&str]) -> io::Result<()> {
    let status =
        blocking::wait(Command::new("e2fsck").args(options).arg(disk).spawn()?, Limit::PROGRESS)?.status;
    match status.code() {
        // Nothing was wrong, or it was corrected.
        Some(0..=3) => Ok(()),
        _ => Err(io::Error::other(format!("e2fsck cannot repair it safely: {status}"))),
    }
}

struct Superblock(Vec<u8>);

impl Superblock {
    const BLOCKS_LOW: Range<usize> = 0x4..0x8;
    const STATE: Range<usize> = 0x3a..0x3c;
    const BLOCKS_HIGH: Range<usize> = 0x150..0x154;
    const ERROR_COUNT: Range<usize> = 0x194..0x198;
    const STATE_ERRORS: u64 = 2;

    fn read(file: &File) -> io::Result<Self> {
        read(file, SUPERBLOCK).map(Self)
    }

    /// Reads a little-endian number.
    fn field(&self, bytes: Range<usize>) -> u64 {
        self.0[bytes].iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte))
    }

    fn blocks(&self) -> u64 {
        self.field(Self::BLOCKS_HIGH) << 32 | self.field(Self::BLOCKS_LOW)
    }

    fn has_errors(&self) -> bool {
        self.field(Self::STATE) & Self::STATE_ERRORS != 0 || self.field(Self::ERROR_COUNT) != 0
    }
}
