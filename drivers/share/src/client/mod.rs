//! Mounts shares on a node: one process `share-client` for each, which turns FUSE requests into NFS 3, and locks into NFS 4.1.

mod cache;
mod caller;
mod filesystem;
mod inodes;
pub(crate) mod locks;
mod nfs;
mod operations;
mod sizes;
mod writes;

use std::{fs, io, os::unix::fs::PermissionsExt, path::PathBuf, time::SystemTime};

use scp_host::{
    file::ignore_missing,
    watchdog::{HEALTHY_PROBE_INTERVAL, PROBE_INTERVAL},
};
use scp_model::ResourceId;
use serde::{Deserialize, Serialize};

use crate::{Shares, fuse::Daemon, own_command};

pub const COMMAND: &str = "share-client";
const MOUNTS: &str = "mounts";
const PREFIX: &str = "client-";

#[derive(Serialize, Deserialize)]
pub struct Config {
    volume: ResourceId,
    router_socket: PathBuf,
    daemon: Daemon,
}

pub fn run(config: Config) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let cache = cache::Cache::new(sizes::Sizes::start(config.daemon.mount_point.clone())?);
    let share = operations::Share::new(nfs::Nfs::new(config.volume, config.router_socket), cache);
    let kernel = share.cache.kernel.clone();
    let keeper = share.clone();
    runtime.spawn(async move { keeper.locks.keep().await });

    // Mount without `default_permissions`: every caller counts as the owner.
    config.daemon.serve(
        crate::fuse::open_device()?,
        filesystem::Mount::new(share, runtime.handle().clone()),
        "rootmode=40000,allow_other",
        &kernel,
    )
}

/// Runs work to its end, also if the caller is killed and stops waiting.
async fn detached<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> T {
    tokio::spawn(work).await.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
}

impl Shares {
    fn client_dir(&self, volume: ResourceId) -> PathBuf {
        self.config.run.join(format!("{PREFIX}{volume}"))
    }

    fn client(&self, volume: ResourceId) -> Daemon {
        let mount_point = self.config.run.join(MOUNTS).join(volume.to_string());
        Daemon { files: self.client_dir(volume).join("client"), mount_point }
    }

    /// Ensures that the share is mounted, and returns the path, which only root can reach.
    ///
    /// This does not wait for the share's server, but every access to that path does.
    pub async fn mount(&self, volume: ResourceId) -> io::Result<PathBuf> {
        let mut watchdog = self.clients.lock(volume).await;
        let daemon = self.client(volume);
        if self.generation(volume).is_some() {
            let is_suspected = watchdog.suspects(&daemon.pid_file());
            let interval = if is_suspected { PROBE_INTERVAL } else { HEALTHY_PROBE_INTERVAL };
            if !watchdog.start_round(interval) {
                return Ok(daemon.mount_point);
            }
            if !watchdog.is_hung(&daemon.pid_file(), daemon.answers().await) {
                return Ok(daemon.mount_point);
            }
            tracing::warn!(%volume, "replacing a share's client, which hangs");
        }

        self.end_client(volume).await?;
        scp_host::file::make_dir(&self.client_dir(volume))?;
        fs::create_dir_all(&daemon.mount_point)?;

        // Only root may enter, because anyone who can reach a mount owns its files. Sandboxes get bind mounts
        // instead.
        fs::set_permissions(self.config.run.join(MOUNTS), fs::Permissions::from_mode(0o700))?;

        let config =
            Config { volume, router_socket: self.config.router_socket.clone(), daemon: daemon.clone() };
        daemon.process().start(&own_command(&self.config.program, COMMAND, &config)?)?;
        daemon.wait_until_mounted().await?;

        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_micros();
        scp_host::file::replace(&self.client_dir(volume).join("generation"), now.to_string().as_bytes())?;
        Ok(daemon.mount_point)
    }

    /// Removes the mount. Processes that still use it, or wait for it, get an error immediately.
    pub async fn unmount(&self, volume: ResourceId) -> io::Result<()> {
        let _state = self.clients.lock(volume).await;
        self.end_client(volume).await?;
        ignore_missing(fs::remove_dir(self.client(volume).mount_point))?;
        ignore_missing(fs::remove_dir_all(self.client_dir(volume)))
    }

    /// The shares that have a mount on this node, or remains of one for [`Self::unmount`] to remove.
    pub fn mounted(&self) -> Vec<ResourceId> {
        crate::volumes_in(&self.config.run, PREFIX)
    }

    /// Returns a number that differs for each new mount, or `None` if there is no working mount. Bind mounts
    /// of an earlier mount no longer work.
    pub fn generation(&self, volume: ResourceId) -> Option<u64> {
        self.client(volume).process().pid()?;
        fs::read_to_string(self.client_dir(volume).join("generation")).ok()?.parse().ok()
    }

    async fn end_client(&self, volume: ResourceId) -> io::Result<()> {
        ignore_missing(fs::remove_file(self.client_dir(volume).join("generation")))?;
        self.client(volume).end().await
    }
}
