//! Direct use of a share's file system by processes on its server: the supervisors of a persistent application.
//!
//! Such a user stores its pid file in [`Local::users`], and then clones the mount from the server's namespace.

use std::{
    fs, io,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use rustix::process::{Signal, kill_process};
use scp_host::{file::ignore_missing, process};
use scp_model::{ResourceId, app::persistence::DIRECTORY};

use super::{
    Files,
    filesystem::{EXPORTED, OWNER},
};
use crate::{LocalUse, Shares, own_command, tool};

/// How to reach a share's file system on its server.
#[derive(Debug, Clone)]
pub struct Local {
    /// PID file of a process in whose mount namespace the share is mounted. The file exists only while the
    /// server is ready.
    pub server: PathBuf,
    /// The share's files in that namespace.
    pub path: PathBuf,
    /// The directory for the pid files of local processes that use the share directly.
    pub users: PathBuf,
    /// The user and group id of the files that clients own.
    pub owner: u32,
}

impl Shares {
    /// Returns the paths for direct use of a share. They are valid whether or not it is served yet.
    pub fn local(&self, volume: ResourceId) -> Local {
        let files = self.server_files(volume);
        let path = Path::new("/share").join(EXPORTED);
        Local { server: files.local(), path, users: files.users(), owner: OWNER }
    }

    /// Writes what the file system has cached to the volume, and empties its journal. Does nothing if this node has not mounted it.
    pub async fn sync(&self, volume: ResourceId) -> io::Result<()> {
        let files = self.server_files(volume);
        let Some(server) = process::find(&files.ganesha()) else { return Ok(()) };
        if !files.device().exists() {
            return Ok(());
        }

        // Sync in a child process: a thread that waits for a hung volume would keep `scpd` from exiting.
        let mounted = format!("/proc/{}/root/share", server.as_raw_nonzero());
        // Run the current executable, because a rollback may have installed a program without this command.
        let command = own_command(Path::new("/proc/self/exe"), super::sync::COMMAND, &mounted)?;
        scp_host::program::run(&mut tokio::process::Command::from(command)).await.map(drop)
    }
}

impl Files {
    fn local(&self) -> PathBuf {
        self.0.join("local.pid")
    }

    fn users(&self) -> PathBuf {
        self.0.join("users")
    }

    /// The pid files of local processes that use the share directly.
    pub(super) fn user_files(&self) -> Vec<PathBuf> {
        let paths = fs::read_dir(self.users()).into_iter().flatten().flatten().map(|entry| entry.path());
        paths.filter(|path| path.extension().is_some_and(|extension| extension == "pid")).collect()
    }

    /// Allows local processes to use the file system directly, once the share's server responds. Also forgets
    /// the processes that have exited.
    pub(super) fn admit_users(&self, local_use: LocalUse) -> io::Result<()> {
        if local_use == LocalUse::None {
            return Ok(());
        }

        for file in self.user_files().into_iter().filter(|file| process::find(file).is_none()) {
            ignore_missing(fs::remove_file(file))?;
        }

        if process::find(&self.local()).is_some() {
            return Ok(());
        }

        scp_host::file::make_dir(&self.users())?;
        scp_host::file::replace(&self.local(), &fs::read(self.ganesha())?)
    }

    /// Gives the local processes that use the share some time to finish their requests and to sync. The
    /// caller kills the rest.
    pub(super) async fn dismiss_users(&self, patience: Duration) -> io::Result<()> {
        ignore_missing(fs::remove_file(self.local()))?;
        let users = self.user_files();
        for pid in users.iter().filter_map(|file| process::find(file)) {
            // Ignore the error: the process may already have exited.
            let _ = kill_process(pid, Signal::TERM);
        }

        let ended = async {
            for file in &users {
                let _ = process::wait_for_end(file).await;
            }
        };
        let _ = tokio::time::timeout(patience, ended).await;
        Ok(())
    }
}

/// Marks all directories except the application's as synchronous, so that a VM's directory changes stay
/// durable on a file system that is mounted without `dirsync`. New directories inherit the flag. The top
/// directory is marked last.
pub(super) fn mark_synchronous(mounted: &Path) -> io::Result<()> {
    let top = mounted.join(EXPORTED);
    let app_dir = top.join(DIRECTORY);
    let flags = rustix::fs::ioctl_getflags(fs::File::open(&top)?)?;
    if flags.contains(rustix::fs::IFlags::DIRSYNC) {
        return Ok(());
    }

    if app_dir.symlink_metadata().is_err() {
        fs::create_dir(&app_dir)?;
        std::os::unix::fs::chown(&app_dir, Some(OWNER), Some(OWNER))?;
    }

    let mut find = Command::new("find");
    find.current_dir(&top).args([".", "-mindepth", "1", "-path", &format!("./{DIRECTORY}"), "-prune", "-o"]);
    tool(find.args(["-type", "d", "-exec", "chattr", "+D", "{}", "+"]))?;
    Ok(rustix::fs::ioctl_setflags(fs::File::open(&top)?, flags | rustix::fs::IFlags::DIRSYNC)?)
}
