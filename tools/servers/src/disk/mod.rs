//! A server's own disk: `/var/lib/scp` on a file system that can be full or slow, and that loses unsynced data in a power cut.
//!
//! ```text
//!   /var/lib/scp ─▶ ext4 ─▶ loop device ─▶ /run/disk (FUSE) ─▶ the drive, a process ─▶ RUN/n1/disk.img (sparse)
//! ```
//! A power cut kills the drive first, so nothing in the page cache of ext4 reaches the image. The next start has a new drive and
//! a new loop device, and replays the journal. Both mounts exist only in the server's mount namespace, and end with it.
//!
//! # Caveats
//! - The drive has no volatile cache and tears no sector: a direct write survives even without a sync.
//! - From outside, the files are only at [`Server::path`], not below [`Server::disks`].

pub mod drive;

use std::{
    fs::{self, File},
    io,
    os::unix::{fs::MetadataExt, process::CommandExt},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use rustix::{
    fs::{FallocateFlags, fallocate},
    io::Errno,
    process::{Pid, Signal, kill_process},
};

use crate::{Server, command::run as run_command, processes, run, wait_until};

const SIZE_BYTES: u64 = 40 << 30;
const BLOCK_BYTES: u64 = 4096;
const MKFS_OPTIONS: &str = "-q -F -t ext4 -b 4096 -m 0 -E nodiscard,lazy_itable_init=1,lazy_journal_init=1";
const DATA: &str = "/var/lib/scp";

// Names of the emulated disk's files in the server's directory.
const IMAGE: &str = "disk.img";
const DELAY_MS: &str = "disk.delay-ms";
const DRIVE_COMMAND: &str = "disk.command";
const DRIVE_PID: &str = "disk.pid";

/// Script that mounts the drive. Its stdin is the FUSE connection.
const MOUNT_DRIVE: &str = "touch /run/disk && mount --internal-only --no-canonicalize -t fuse.scp-disk \
                           -o fd=0,rootmode=100000,user_id=0,group_id=0,allow_other scp-disk /run/disk";
/// Script that mounts the data. It detaches the mounted loop device, which then disappears with its last mount.
const MOUNT_DATA: &str = r#"
device=$(losetup --find --show /run/disk) || exit
trap 'losetup --detach "$device"' EXIT
mount -t ext4 -o noinit_itable,errors=remount-ro "$device" /var/lib/scp
"#;

impl Server {
    /// Gives a server that has never run its own disk. `drive` is a program with arguments that calls [`drive::serve`].
    pub fn add_own_disk(&self, drive: &[&str]) -> Result<()> {
        let image = self.disks().join(IMAGE);
        File::create_new(&image)?.set_len(SIZE_BYTES)?;
        run_command(Command::new("mke2fs").args(MKFS_OPTIONS.split(' ')).arg(&image))?;
        run::write(&self.disks().join(DRIVE_COMMAND), &drive.join("\n"))
    }

    pub(crate) fn has_own_disk(&self) -> bool {
        self.disks().join(DRIVE_COMMAND).exists()
    }

    /// Mounts the disk, and returns the FUSE process that emulates the drive. The process runs in the
    /// bridge's network namespace, so it is cleaned up with the test run but is not one of the server's
    /// processes. It has the highest priority, because a real drive does not compete for the CPU.
    pub(crate) fn mount_own_disk(&self) -> Result<Child> {
        let connection = File::options().read(true).write(true).open("/dev/fuse");
        let connection = connection.context("/dev/fuse cannot be opened")?;
        let mounted =
            self.command("sh")?.args(["-c", MOUNT_DRIVE]).stdin(connection.try_clone()?).status()?;
        ensure!(mounted.success(), "the drive of {} cannot be mounted", self.name);

        let drive = Command::new("nsenter")
            .arg(format!("--net=/run/netns/{}", self.switch()))
            .args(["nice", "-n", "-20"])
            .args(fs::read_to_string(self.disks().join(DRIVE_COMMAND))?.lines())
            .current_dir(self.disks())
            .stdin(connection)
            .stdout(Stdio::null())
            .stderr(File::create(self.disks().join("disk.log"))?)
            .process_group(0)
            .spawn()
            .context("the drive cannot be started")?;
        let began = processes::began(drive.id()).context("the drive has ended")?;
        run::write(&self.disks().join(DRIVE_PID), &format!("{} {began}", drive.id()))?;
        run_command(self.command("sh")?.args(["-c", MOUNT_DATA]))?;
        Ok(drive)
    }

    /// Kills the drive, and waits until no write can reach the image.
    pub(crate) fn kill_drive(&self) -> Result<()> {
        let Some(pid) = run::read_process(&self.disks().join(DRIVE_PID)) else { return Ok(()) };
        // Ignore an error: the drive's process may already have exited.
        let _ = Pid::from_raw(pid.try_into()?).map(|pid| kill_process(pid, Signal::KILL));
        let has_ended = || (!Path::new(&format!("/proc/{pid}/exe")).exists()).then_some(());
        wait_until(Duration::from_secs(20), has_ended).context("the drive does not end")
    }

    fn require_own_disk(&self) -> Result<()> {
        ensure!(
            self.has_own_disk(),
            "{} uses this machine's disk. Start a city with: cargo xtask demo city --own-disks --keep",
            self.name
        );
        Ok(())
    }

    /// Sets how long a sync takes, also across power cuts. Concurrent syncs and writes queue, as on a spinning disk. A very
    /// long delay is a hung disk, which continues when the delay is lowered.
    pub fn set_sync_delay(&self, delay: Duration) -> Result<()> {
        self.require_own_disk()?;
        run::write(&self.disks().join(DELAY_MS), &delay.as_millis().to_string())
    }

    fn filler(&self) -> Result<PathBuf> {
        self.require_own_disk()?;
        let data = self.path(DATA)?;
        let is_mounted = fs::metadata(&data)?.dev() != fs::metadata(self.disks())?.dev();
        ensure!(is_mounted, "the disk of {} is not mounted", self.name);
        Ok(data.join("filler"))
    }

    /// Allocates all free space of the server's own disk. The image stays sparse.
    pub fn fill_disk(&self) -> Result<()> {
        let filler = File::options().create(true).append(true).open(self.filler()?)?;
        let mut step = 1 << 30;
        while step >= BLOCK_BYTES {
            match fallocate(&filler, FallocateFlags::empty(), filler.metadata()?.len(), step) {
                Ok(()) => {}
                Err(Errno::NOSPC) => step /= 64,
                Err(error) => return Err(error).context("the disk cannot be filled"),
            }
        }

        Ok(())
    }

    /// Reverts [`Server::fill_disk`].
    pub fn free_disk(&self) -> Result<()> {
        match fs::remove_file(self.filler()?) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error.into()),
            // Sync, because ext4 reuses freed blocks only after a journal commit.
            Ok(()) | Err(_) => Ok(File::open(self.path(DATA)?)?.sync_all()?),
        }
    }
}
