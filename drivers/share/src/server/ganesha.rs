//! `share-server`: mounts a share's file system in a root of its own, and becomes nfs-ganesha.
//!
//! It starts in the share's network namespace and a new mount namespace. The new root has no other share, so
//! file systems with equal UUIDs do not meet, and none of the node's other mounts, which it would keep busy.

use std::{
    fs, io,
    os::unix::{fs::symlink, process::CommandExt},
    path::Path,
    process::Command,
    time::Duration,
};

use rustix::mount::{MountFlags, UnmountFlags, mount, mount_bind, mount_remount, unmount};
use scp_host::supervisor::Supervised;
use scp_model::volume::NFS_PORT;

use super::{
    Files,
    filesystem::{self, DirectorySync, EXPORTED, OWNER},
};
use crate::{
    LEASE_TIME,
    fuse::{POLL_INTERVAL, TRANSFER_BYTES_MAX},
};

pub const COMMAND: &str = "share-server";
/// Capabilities of ganesha, which handles tenants' requests. It keeps only those needed to act as the files'
/// owner and to open them by handle.
const CAPABILITIES: &str =
    "--bounding-set=-all,+chown,+dac_override,+dac_read_search,+fowner,+fsetid,+setuid,+setgid";
const RECOVERY_ROOT: &str = "var/lib/nfs/ganesha";
const RPCBIND_TIMEOUT: Duration = Duration::from_secs(20);

pub fn run(files: &Files) -> io::Result<()> {
    let root = files.0.join("root");
    let disk = files.export().mount_point;

    check_installed().inspect_err(|error| record_problem(files, error))?;
    make_root(&root, files).inspect_err(|error| record_problem(files, error))?;

    let share = root.join("share");
    let names = if files.record().is_some_and(|record| record.is_only_local) {
        DirectorySync::Marked
    } else {
        DirectorySync::All
    };
    filesystem::mount(&disk, &root.join("tmp"), &share, names)
        .inspect_err(|error| record_problem(files, error))?;
    match filesystem::make_clients_dir(&share) {
        Ok(dir) => mount_bind(dir, root.join(RECOVERY_ROOT))?,
        Err(error) => {
            tracing::warn!(%error, "the share cannot record its clients, so locks expire at a takeover")
        }
    }

    let device = filesystem::device(&share)?;
    // Ganesha needs the device, from which it reads the file system's UUID.
    bind_device(&device, &root)?;
    enter_root(&root)?;

    let name = files.0.file_name().unwrap_or_default().display().to_string();
    let files = Files("/state".into());
    start_rpcbind(&files).inspect_err(|error| record_problem(&files, error))?;
    fs::write("/run/ganesha.conf", configuration(&name))?;
    scp_host::file::write_private(files.device(), device.as_os_str().as_encoded_bytes())?;

    // Clients recognise a new server by this number, and resend the writes that the old one may have lost.
    // The default would be a time in seconds.
    let instance = (crate::random() >> 1).to_string();
    let options =
        ["-F", "-L", "STDERR", "-f", "/run/ganesha.conf", "-p", "/run/ganesha.pid", "-E", &instance];
    Err(Command::new("setpriv").args(["--no-new-privs", CAPABILITIES, "ganesha.nfsd"]).args(options).exec())
}

fn record_problem(files: &Files, error: &io::Error) {
    // The error is also returned, so a failure to record it is harmless.
    let _ = scp_host::file::write_private(files.problem(), error.to_string());
}

/// Makes `root` the root of this process, and detaches the node's mounts.
fn enter_root(root: &Path) -> io::Result<()> {
    std::env::set_current_dir(root)?;
    rustix::process::pivot_root(".", ".")?;
    unmount(".", UnmountFlags::DETACH)?;
    std::env::set_current_dir("/")
}

fn check_installed() -> io::Result<()> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let is_missing = |program: &&str| !std::env::split_paths(&path).any(|dir| dir.join(program).exists());
    match ["ganesha.nfsd", "rpcbind"].into_iter().find(is_missing) {
        None => Ok(()),
        Some(program) => Err(io::Error::other(format!(
            "{program} is not installed on the share's server. Run there: apt-get install nfs-ganesha nfs-ganesha-vfs rpcbind"
        ))),
    }
}

fn make_root(root: &Path, files: &Files) -> io::Result<()> {
    scp_host::file::make_dir(root)?;
    mount("tmpfs", root, "tmpfs", MountFlags::NOSUID, c"mode=755")?;

    for dir in ["dev", "proc", "run/rpcbind", "share", "state", "tmp", RECOVERY_ROOT] {
        fs::create_dir_all(root.join(dir))?;
    }
    symlink("/run", root.join("var/run"))?;

    for name in ["usr", "etc", "bin", "sbin", "lib", "lib64"] {
        let outside = Path::new("/").join(name);
        let inside = root.join(name);
        if let Ok(target) = fs::read_link(&outside) {
            symlink(target, inside)?;
        } else if outside.exists() {
            fs::create_dir(&inside)?;
            mount_bind(&outside, &inside)?;
            mount_remount(&inside, MountFlags::BIND | MountFlags::RDONLY, "")?;
        }
    }

    for device in ["/dev/null", "/dev/urandom"] {
        bind_device(Path::new(device), root)?;
    }
    mount(
        "proc",
        root.join("proc"),
        "proc",
        MountFlags::RDONLY | MountFlags::NOSUID | MountFlags::NODEV,
        None,
    )?;

    Ok(mount_bind(&files.0, root.join("state"))?)
}

fn bind_device(device: &Path, root: &Path) -> io::Result<()> {
    let inside = root.join("dev").join(device.file_name().unwrap_or_default());
    fs::File::create(&inside)?;
    Ok(mount_bind(device, inside)?)
}

/// Starts rpcbind, because Ganesha does not serve NFS 3 without registering there. No client queries it.
fn start_rpcbind(files: &Files) -> io::Result<()> {
    let rpcbind = Supervised::at(files.rpcbind());
    rpcbind.start(Command::new("rpcbind").arg("-f"))?;

    for _ in 0..RPCBIND_TIMEOUT.as_millis() / POLL_INTERVAL.as_millis() {
        if std::os::unix::net::UnixStream::connect("/run/rpcbind.sock").is_ok() {
            return Ok(());
        }
        if rpcbind.pid().is_none() {
            break;
        }
        std::thread::park_timeout(POLL_INTERVAL);
    }

    Err(io::Error::other(format!("rpcbind does not start: {}", rpcbind.last_log_line())))
}

/// Builds ganesha's configuration. A file handle consists of `Export_Id`, the UUID, and the inode's number
/// and generation, so it is valid on every node. Attributes are not cached, because a client appends at the
/// size that it is given.
///
/// A client reclaims its locks only from a server with the same `name`. The grace period for that ends as
/// soon as all recorded clients have returned.
fn configuration(name: &str) -> String {
    let mount_port = NFS_PORT + 1;
    let lease = LEASE_TIME.as_secs();
    let grace = lease + 2;
    format!(
        r#"
NFS_CORE_PARAM {{
    NFS_Port = {NFS_PORT}; MNT_Port = {mount_port}; Protocols = 3, 4; mount_path_pseudo = true;
    Enable_NLM = false; Enable_RQUOTA = false; Enable_UDP = false;
    # From version 5 on, Ganesha otherwise exits where it may not set PR_SET_IO_FLUSHER.
    allow_set_io_flusher_fail = true;
}}
NFS_KRB5 {{ Active_krb5 = false; }}
NFSv4 {{
    Minor_Versions = 1, 2; UseGetpwnam = true; Only_Numeric_Owners = true;
    Lease_Lifetime = {lease}; Grace_Period = {grace}; RecoveryBackend = fs; RecoveryRoot = /{RECOVERY_ROOT};
    Server_Scope = "{name}"; Server_Owner = "{name}";
}}
MDCACHE {{ Entries_HWMark = 10000; Dir_Chunk = 0; }}
EXPORT {{
    Export_Id = 1; Path = /share/{EXPORTED}; Pseudo = /;
    Protocols = 3, 4; Transports = TCP; SecType = sys; PrivilegedPort = false; Access_Type = RW;
    Attr_Expiration_Time = 0;
    Squash = All; Anonymous_Uid = {OWNER}; Anonymous_Gid = {OWNER};
    MaxRead = {TRANSFER_BYTES_MAX}; MaxWrite = {TRANSFER_BYTES_MAX};
    PrefRead = {TRANSFER_BYTES_MAX}; PrefWrite = {TRANSFER_BYTES_MAX};
    FSAL {{ Name = VFS; fsid_type = uuid; }}
}}
"#
    )
}
