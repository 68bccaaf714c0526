//! The logs of applications, load balancers and databases: their *owners*.
//!
//! ```text
//!  supervisors, router ─▶ spool (in /run) ─┐                                     ┌─▶ a replica on a second node
//!                                          ├─ each second ─▶ DATA/logs/OWNER/… ──┤
//!  database engines ────▶ engine.log ──────┘                                     └─▶ searches
//! ```
//! | module | job |
//! |---|---|
//! | `spool`, `engine` | read what the writers have added |
//! | `collector` | appends it to this node's open segment; every line that users read passes `Writer::take_in` |
//! | `segment`, `record` | the stored format: files of compressed, encrypted blocks with their time ranges |
//! | `replicas` | copies segments to another node, and again when that one is lost |
//! | `retention` | packs segments, removes clients' addresses, and deletes by age, quota and policy |
//! | `tallies` | adds the counts of slow pages and queries, as lines that users' searches omit |
//! | `search` | finds the newest matching lines in everything that this node stores |
//!
//! Nothing about segments is in the state, and a log without new lines causes no write and no request
//! ([decision 94](../../../docs/decisions/0094-logs-are-segments-on-two-servers.md)).
//!
//! # Failure paths
//! - `scpd` is down: lines wait in the spool, whose writers rotate it. No writer ever waits for `scpd`.
//! - The disk is full: the oldest segments are deleted. If that is not enough, the newest lines stay in memory, where searches find
//!   them, and a line later says how many were dropped.
//! - The node lacks the project's key: lines wait in memory and in the spool. They are never stored in plain text.
//! - A block is damaged: searches skip it and say so. Its replica has the lines.

mod collector;
mod engine;
mod record;
mod replicas;
mod retention;
mod search;
mod segment;
mod spool;
mod tallies;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, atomic::AtomicU64},
    time::UNIX_EPOCH,
};

use scp_host::{keys::Keyring, space::size_and_room_for_logs};
use scp_model::{
    Kind, NodeId, ProjectId, ResourceId, ResourceKey, Timestamp, resource::Resource,
    tenancy::logs::LogRetention,
};
use scp_state::State;
use tokio::{
    sync::{Semaphore, watch},
    time::Instant,
};

pub use self::segment::Segment;
use self::{collector::Writer, segment::Cipher};
use crate::{
    consensus::{freshness, proposer::Proposer},
    startup::core::Core,
    syslog::{LogForwarder, Outbox},
};

/// The directory of the spools, in the run directory. Processes that release 0.4 has started use this name in the data directory.
pub const SPOOL_DIR: &str = "app-logs";
const HOUR_US: u64 = 3_600_000_000;
/// Maximum number of concurrent searches. It bounds their memory, and what a hung disk can block.
const SEARCHES_MAX: usize = 3;

/// The logs that this node stores.
pub struct Logs {
    data_dir: PathBuf,
    dir: PathBuf,
    /// The spools on the disk, then those in memory.
    spools: [PathBuf; 2],
    databases: scp_database::Paths,
    keys: Keyring,
    writers: Mutex<BTreeMap<ResourceId, Writer>>,
    /// Held while segments are rewritten or deleted.
    tidying: Mutex<()>,
    /// Counts the bytes that were stored, so that much growth brings the next cleanup forward.
    stored_bytes: AtomicU64,
    /// Counts the segments that were packed, each of which needs a replica.
    packed_segments: AtomicU64,
    searches: Arc<Semaphore>,
    outbox: Outbox,
}

impl Logs {
    pub fn new(data_dir: &Path, run_dir: &Path, keys: Keyring) -> Self {
        Self {
            data_dir: data_dir.to_owned(),
            dir: data_dir.join("logs"),
            spools: [data_dir.join(SPOOL_DIR), run_dir.join(SPOOL_DIR)],
            databases: scp_database::Paths {
                data: data_dir.join("databases"),
                run: run_dir.join("databases"),
            },
            keys,
            writers: Mutex::default(),
            tidying: Mutex::default(),
            stored_bytes: AtomicU64::default(),
            packed_segments: AtomicU64::default(),
            searches: Arc::new(Semaphore::new(SEARCHES_MAX)),
            outbox: Outbox::default(),
        }
    }

    pub fn start_services(self: &Arc<Self>, core: &Core) {
        let context =
            Context { logs: self.clone(), proposer: core.proposer.clone(), fresh: core.fresh.clone() };
        core.start_service(collector::Collector::new(context.clone()));
        core.start_service(replicas::Replicas::new(context.clone()));
        core.start_service(replicas::Repair::new(context.clone()));
        core.start_service(retention::Retention::new(context));
        core.start_service(LogForwarder::new(self.outbox.clone(), core.proposer.clone()));
    }

    fn dir_of(&self, owner: ResourceId) -> PathBuf {
        self.dir.join(owner.to_string())
    }

    /// Whether the disk has room for logs, which leave what backups and the Raft log need. This blocks.
    fn has_room(&self) -> bool {
        size_and_room_for_logs(&self.data_dir).is_ok_and(|(_, room_bytes)| room_bytes > 0)
    }

    fn cipher(&self, owner: &Owner) -> Cipher<'_> {
        Cipher { keys: &self.keys, resource: owner.id, project: owner.is_encrypted.then_some(owner.project) }
    }
}

/// What the services share.
#[derive(Clone)]
struct Context {
    logs: Arc<Logs>,
    proposer: Proposer,
    fresh: watch::Receiver<Option<Instant>>,
}

impl Context {
    fn is_caught_up(&self) -> bool {
        freshness::is_caught_up(&self.fresh)
    }

    /// The owners whose logs this node may store.
    fn owners(&self, state: &State) -> Vec<Owner> {
        let me = self.proposer.me();
        let now = self.proposer.clock.now();
        state.log_owners().filter_map(|resource| Owner::of(state, resource, me, now)).collect()
    }
}

/// What the state says about one log, at one moment.
#[derive(Debug, Clone, Copy)]
struct Owner {
    id: ResourceId,
    project: ProjectId,
    is_database: bool,
    is_encrypted: bool,
    /// Whether new lines also go to the syslog receiver.
    is_forwarded: bool,
    /// Lines before this time have expired.
    kept_from_us: u64,
    /// Lines before this time have no addresses.
    addresses_from_us: u64,
}

impl Owner {
    /// `None` if the owner does not exist, or its project's policy forbids the node to store its log.
    fn find(state: &State, id: ResourceId, node: NodeId, now: Timestamp) -> Option<Self> {
        Self::of(state, resource_of(state, id)?, node, now)
    }

    fn of(state: &State, resource: &Resource, node: NodeId, now: Timestamp) -> Option<Self> {
        if state.nodes.get(&node).is_some_and(|node| !state.may_log_on(resource, node)) {
            return None;
        }

        let project = resource.project?;
        let LogRetention { days, address_days } = state.log_retention(project);
        let days_ago_us = |days: u32| (now.0 * 1000).saturating_sub(u64::from(days) * 24 * HOUR_US);
        Some(Self {
            id: resource.id,
            project,
            is_database: resource.key().kind == Kind::Database,
            is_encrypted: state.keys.is_enabled(),
            is_forwarded: state.forwards_log(resource, now),
            kept_from_us: days_ago_us(days),
            addresses_from_us: if address_days == 0 { u64::MAX } else { days_ago_us(address_days) },
        })
    }
}

fn resource_of(state: &State, id: ResourceId) -> Option<&Resource> {
    let kinds = [Kind::App, Kind::LoadBalancer, Kind::Database];
    kinds.into_iter().find_map(|kind| state.resources.get(&ResourceKey { kind, id })).map(Arc::as_ref)
}

/// The time by the server's own clock, which the writers of lines use too.
fn now_us() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as u64
}
