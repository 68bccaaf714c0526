//! What the two FUSE processes, `share-client` and `share-export`, have in common: how they mount, answer probes, and are ended.

use std::{
    ffi::CString,
    fs,
    io::{self, Write},
    os::{
        fd::{AsRawFd, OwnedFd},
        unix::net::UnixListener,
    },
    path::{Path, PathBuf},
    sync::OnceLock,
    time::Duration,
};

use fuser::{Config, Filesystem, Notifier, Session, SessionACL};
use rustix::{
    io::Errno,
    mount::{MountFlags, UnmountFlags},
};
use scp_host::{file::ignore_missing, supervisor::Supervised, watchdog::PROBE_INTERVAL};
use serde::{Deserialize, Serialize};
use tokio::{io::AsyncReadExt, net::UnixStream, time::timeout};

/// Maximum size of a FUSE read or write.
pub const TRANSFER_BYTES_MAX: u32 = 1 << 20;
const START_TIMEOUT: Duration = Duration::from_secs(20);
pub const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Opens a new FUSE connection, which is aborted when its last descriptor is closed.
pub fn open_device() -> io::Result<OwnedFd> {
    let device = fs::File::options().read(true).write(true).open("/dev/fuse");
    device.map(OwnedFd::from).map_err(|error| io::Error::other(format!("cannot open /dev/fuse: {error}")))
}

/// A FUSE process and its mount.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Daemon {
    /// Base path of the daemon's pid file, log and probe socket, which differ in their extensions.
    pub files: PathBuf,
    pub mount_point: PathBuf,
}

impl Daemon {
    pub fn pid_file(&self) -> PathBuf {
        self.files.with_extension("pid")
    }

    pub fn process(&self) -> Supervised {
        Supervised::at(self.pid_file())
    }

    fn socket(&self) -> PathBuf {
        self.files.with_extension("sock")
    }

    /// Runs in the daemon's process: mounts, and serves until the connection is aborted. `options` are passed
    /// to the kernel.
    pub fn serve(
        &self,
        device: OwnedFd,
        filesystem: impl Filesystem,
        options: &str,
        kernel: &OnceLock<Notifier>,
    ) -> io::Result<()> {
        let options = CString::new(format!("fd={},user_id=0,group_id=0,{options}", device.as_raw_fd()))?;
        let flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOATIME;
        rustix::mount::mount("scp-share", &self.mount_point, "fuse.scp-share", flags, options.as_c_str())?;
        ignore_missing(fs::remove_file(self.socket()))?;

        let probes = UnixListener::bind(self.socket())?;
        // Answer probes on a socket. A probe through the mount could not be cancelled, and would also wait
        // for the share's server.
        std::thread::spawn(move || {
            for mut probe in probes.incoming().flatten() {
                drop(probe.write(b"\n"));
            }
        });

        let session = Session::from_fd(filesystem, device, SessionACL::All, Config::default())?;
        kernel.get_or_init(|| session.notifier());
        session.run()
    }

    pub async fn ping(&self) -> io::Result<()> {
        UnixStream::connect(self.socket()).await?.read_u8().await.map(drop)
    }

    pub async fn answers(&self) -> bool {
        matches!(timeout(PROBE_INTERVAL, self.ping()).await, Ok(Ok(())))
    }

    /// Waits until a process that was just started has mounted.
    pub async fn wait_until_mounted(&self) -> io::Result<()> {
        let daemon = self.process();
        let mounted = daemon.until_ready(POLL_INTERVAL, || async { self.answers().await.then_some(()) });
        if matches!(scp_host::patience::timeout(START_TIMEOUT, mounted).await, Ok(Ok(()))) {
            return Ok(());
        }

        let path = self.mount_point.display();
        let cause = daemon.last_log_line();
        Err(io::Error::other(format!("cannot mount {path}: {cause}")))
    }

    /// Fails every request, unmounts, and only then kills the process.
    pub async fn end(&self) -> io::Result<()> {
        abort_and_unmount(&self.mount_point)?;
        self.process().kill().await?;
        // Unmount again, because the daemon may have been about to mount.
        abort_and_unmount(&self.mount_point)
    }
}

/// Aborts the FUSE connection by a forced unmount. Unlike a write to `/sys/fs/fuse/connections/N/abort`, that
/// needs no fusectl, and cannot hit another connection that has reused the number.
fn abort_and_unmount(path: &Path) -> io::Result<()> {
    match rustix::mount::unmount(path, UnmountFlags::FORCE | UnmountFlags::DETACH) {
        Ok(()) | Err(Errno::INVAL | Errno::NOENT) => Ok(()),
        Err(error) => Err(io::Error::other(format!("cannot unmount {}: {error}", path.display()))),
    }
}
