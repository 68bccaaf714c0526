//! Shares: a file system on a replicated volume, which many nodes and VMs use at once. [`IscsiTargets`] serves
//! a volume as a block device, with the same export.
//!
//! ```text
//!  any node                        the node of the volume's head
//!  sandbox ─▶ FUSE ─▶ client ─▶ router ═▶ ganesha ─▶ ext4 ─▶ loop ─▶ FUSE ─▶ export ─NBD─▶ head
//!                  share-client         share-server                       share-export
//! ```
//!
//! # Guarantees
//! - A write is durable when `close` or `fsync` has returned at a client. A truncation or a change of a name is when it returns.
//!   So is a change of a regular file's mode or times; a directory's follows within about a second.
//! - `open` finds what was written before a `close` on any node, and so does a lock after an unlock: see `client::cache`.
//! - Locks exclude across nodes and VMs, and survive a takeover: see `client::locks`.
//! - A takeover is a pause: clients repeat their requests, and file handles are the same on every node.
//! - Appends of different nodes do not overwrite each other: see `append_lock`. Those of VMs can.
//! - A repeated removal or renaming does not touch a newer file of the same name.
//! - Of two exclusive creations of a file or directory, at most one succeeds. A retry that cannot tell gets `EEXIST`.
//! - Only a blank volume is formatted: see `server::filesystem`.
//! - An export talks to one head only. A file system with cached blocks never meets a later head.
//! - A process that uses the file system directly ends before the server does, and before its disk can fail.
//! - The ext4 is mounted only in ganesha's own mount namespace and for those processes, and the export is outside it. So an export that ends never has
//!   to unmount what depends on itself, which would block every loop device of the machine. Loop devices clear themselves.
//! - All processes outlive `scpd`, and a new one finds them. An upgrade replaces servers, which is a pause. A client stays
//!   until its share is unmounted, because replacing it would break open files.
//!
//! # Failure paths
//! - Ganesha or the export ends or hangs, or ext4 reports an error: the whole server is replaced, and the file system is
//!   checked if it is marked as damaged.
//! - The head blocks: clients wait. [`Shares::stop_serving`] ends the server by force.
//! - The head ends: so does the export. Whenever the export ends, its guard kills ganesha before the disk fails.
//! - There is no server: callers wait, and can be killed. One that the kernel has queued behind another caller ends with that one,
//!   or at [`Shares::unmount`].
//! - A client ends or hangs: [`Shares::mount`] mounts again, with a new [`Shares::generation`]. Earlier bind mounts are dead.

mod append_lock;
mod client;
mod fuse;
#[doc(hidden)]
pub mod fuzz;
mod rpc;
mod server;

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    process::Command,
    sync::{Arc, Mutex},
    time::Duration,
};

use scp_host::{lock, watchdog::Watchdog};
use scp_model::{Epoch, ResourceId};
use serde::Serialize;

pub use self::server::{
    iscsi::{IscsiTarget, IscsiTargets},
    local::Local,
};

/// A client that is silent for this long loses its locks.
const LEASE_TIME: Duration = Duration::from_secs(10);

#[derive(Debug, Clone)]
pub struct Config {
    /// The executable that is started for this crate's processes. It must pass its arguments to [`run`].
    pub program: PathBuf,
    /// A directory that does not outlive a boot.
    pub run: PathBuf,
    /// The router's socket, at which clients request a connection to a share's server.
    pub router_socket: PathBuf,
}

/// A share whose volume frontend (head) is on this node.
#[derive(Debug, Clone)]
pub struct Server {
    pub volume: ResourceId,
    /// The epoch of the volume frontend.
    pub epoch: Epoch,
    pub size_mib: u64,
    /// The socket at which the volume frontend serves NBD.
    pub head_socket: PathBuf,
    pub local_use: LocalUse,
}

/// Whether processes of this node use a share's file system directly: see [`Shares::local`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum LocalUse {
    #[default]
    None,
    /// Both local processes and NFS clients use the application's files.
    Also,
    /// Only local processes use the application's files, so creating, renaming and removing them need not be
    /// synchronous.
    Only,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Usage {
    /// Used space, which equals the total when clients can write no more.
    pub used_bytes: u64,
    /// Total space, which is the volume's size minus the file system's own structures.
    pub total_bytes: u64,
    pub used_inodes: u64,
    pub total_inodes: u64,
}

/// The servers and clients of one node. Calls for different shares do not wait for each other.
pub struct Shares {
    config: Config,
    servers: PerShare<server::State>,
    clients: PerShare<Watchdog>,
    usage: Mutex<BTreeMap<ResourceId, Usage>>,
}

impl Shares {
    pub fn new(config: Config) -> Self {
        Self { config, servers: PerShare::default(), clients: PerShare::default(), usage: Mutex::default() }
    }
}

/// Runs the program as one of this crate's processes, if the arguments name one.
pub fn run(arguments: &[String]) -> Option<io::Result<()>> {
    let [word, config] = arguments else { return None };
    let run = match word.as_str() {
        client::COMMAND => |config| client::run(serde_json::from_str(config)?),
        server::export::COMMAND => |config| server::export::run(serde_json::from_str(config)?),
        server::export::GUARD_COMMAND => |config| server::export::guard(&serde_json::from_str(config)?),
        server::ganesha::COMMAND => |config| server::ganesha::run(&serde_json::from_str(config)?),
        server::portal::COMMAND => |config| server::portal::run(&serde_json::from_str(config)?),
        server::sync::COMMAND => |config| server::sync::run(serde_json::from_str(config)?),
        server::tgtd::COMMAND => |config| server::tgtd::run(&serde_json::from_str(config)?),
        _ => return None,
    };
    Some(run(config))
}

#[derive(Default)]
struct PerShare<T>(Mutex<BTreeMap<ResourceId, Arc<tokio::sync::Mutex<T>>>>);

impl<T: Default> PerShare<T> {
    async fn lock(&self, volume: ResourceId) -> tokio::sync::OwnedMutexGuard<T> {
        let state = lock(&self.0).entry(volume).or_default().clone();
        state.lock_owned().await
    }
}

/// The volumes that have an entry `PREFIXVOLUME` in a directory.
fn volumes_in(dir: &Path, prefix: &str) -> Vec<ResourceId> {
    let names = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.file_name());
    let mut volumes: Vec<_> =
        names.filter_map(|name| name.to_str()?.strip_prefix(prefix)?.parse().ok().map(ResourceId)).collect();
    volumes.sort();
    volumes
}

fn own_command(program: &Path, word: &str, config: &impl Serialize) -> io::Result<Command> {
    let mut command = Command::new(program);
    command.arg(word).arg(serde_json::to_string(config)?);
    Ok(command)
}

/// Runs a program to completion. An error contains its output.
fn tool(command: &mut Command) -> io::Result<()> {
    scp_host::program::blocking::run(command).map(drop)
}

/// Limits the size of the logs. They are in memory, and requests from VMs can make ganesha log.
fn bound_logs(dir: &Path) {
    if let Err(error) = scp_host::process::bound_logs(dir) {
        tracing::debug!(%error, "cannot rotate a share's logs");
    }
}

/// Returns a number that differs between calls and processes. Not suitable for secrets.
fn random() -> u32 {
    use std::hash::{BuildHasher, RandomState};
    RandomState::new().hash_one(()) as u32
}
