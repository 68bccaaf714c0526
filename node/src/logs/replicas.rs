//! Keeps each segment on a second node that the project's policy allows, if the city has one.
//!
//! [`Replicas`] sends each new block of this node's open segments. [`Repair`] sends the complete segments that no other node has:
//! those that were just packed, and those whose other node is lost. Replicas are the encrypted bytes, so neither needs a key.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io,
    os::unix::fs::FileExt,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use anyhow::{Result, anyhow};
use bytes::Bytes;
use scp_host::{
    file::{found, parsed_names, sync_dir},
    lock,
};
use scp_model::{Level, NodeId, ResourceId, node::Liveness};
use scp_state::State;
use tokio::{
    task::spawn_blocking,
    time::{Instant, sleep},
};

use super::{
    Context, HOUR_US, Logs, Owner, Segment,
    collector::open_segment,
    resource_of,
    retention::{INCOMPLETE, dropped_until_us},
};
use crate::{
    consensus::proposer::Proposer,
    peers::wire::{self, ListLogSegments, StoreLog},
    startup::services::Service,
};

const INTERVAL: Duration = Duration::from_secs(1);
const REPAIR_INTERVAL: Duration = Duration::from_secs(10);
/// How often replicas are compared although nothing has changed, and how soon after a pass that left a segment without one.
const COMPARE_INTERVAL: Duration = Duration::from_secs(3600);
const RETRY_INTERVAL: Duration = Duration::from_secs(120);
/// Size of the parts in which a segment is sent. A slow link can carry one within the timeout.
const PART_BYTES: u64 = 512 << 10;
/// It is short, so that another node gets the lines within seconds if one hangs.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// A node that has failed or refused is tried last for this time.
const AVOIDED_FOR: Duration = Duration::from_secs(60);
/// How long a node must be down before its older segments get new replicas. A reboot is shorter.
const LOST_AFTER_MS: u64 = 3_600_000;

impl Logs {
    /// Stores a part of a replica. Returns how many bytes of it this node has, or `None` if it refuses the replica.
    pub async fn store_replica(
        self: &Arc<Self>,
        proposer: &Proposer,
        from: NodeId,
        request: StoreLog,
    ) -> io::Result<Option<u64>> {
        if Owner::find(&proposer.published.state(), request.owner, proposer.me(), proposer.clock.now())
            .is_none()
        {
            return Ok(None);
        }
        let logs = self.clone();
        spawn_blocking(move || logs.write_part(from, &request)).await?
    }

    pub(super) fn write_part(&self, from: NodeId, request: &StoreLog) -> io::Result<Option<u64>> {
        let StoreLog { owner, segment, offset, total, part } = request;
        if !self.has_room() {
            return Ok(None);
        }

        // Each node packs a segment into other bytes, so parts from two senders must not be mixed.
        let dir = self.dir_of(*owner);
        let name =
            if segment.is_open() { segment.to_string() } else { format!("{segment}.{from}.{INCOMPLETE}") };
        let file = open_segment(&dir, &name)?;
        if *offset == 0 && !segment.is_open() {
            file.set_len(0)?;
        }

        let length = file.metadata()?.len();
        if *offset > length {
            return Ok(Some(length));
        }
        file.write_all_at(part, *offset)?;
        self.stored_bytes.fetch_add(part.len() as u64, Relaxed);

        let end = offset + part.len() as u64;
        if end == *total && !segment.is_open() {
            file.sync_data()?;
            fs::rename(dir.join(name), dir.join(segment.to_string()))?;
            sync_dir(&dir)?;
        }
        Ok(Some(end))
    }

    /// The complete segments of an owner, and the time up to which this node has had no space for them.
    pub async fn complete_segments(&self, owner: ResourceId) -> io::Result<(Vec<Segment>, Option<u64>)> {
        let dir = self.dir_of(owner);
        let list = spawn_blocking(move || {
            let mut segments: Vec<Segment> = parsed_names(&dir)?;
            segments.retain(|segment| !segment.is_open());
            Ok((segments, dropped_until_us(&dir)))
        });
        list.await?
    }
}

/// The outcome of sending a segment.
enum Sent {
    /// The node has everything, or the segment is gone.
    All,
    /// The node has no room, or does not know the owner yet.
    Refused,
}

/// A range of a segment's file.
#[derive(Clone, Copy)]
struct Range {
    owner: ResourceId,
    segment: Segment,
    start: u64,
    /// `None` stands for the end of the file.
    end: Option<u64>,
}

impl Context {
    /// The other nodes that can store an owner's log now, the best first. Another zone is better, and owners spread over equal nodes.
    fn peers(&self, state: &State, owner: ResourceId) -> Vec<NodeId> {
        let me = self.proposer.me();
        let Some(resource) = resource_of(state, owner) else { return Vec::new() };
        let zone = state.nodes.get(&me).map(|node| &node.profile.zone);

        let mut peers: Vec<_> =
            state.nodes_up().filter(|node| node.id != me && state.may_log_on(resource, node)).collect();
        peers.sort_by_key(|node| (Some(&node.profile.zone) == zone, node.id.0 ^ (owner.0.as_u128() as u64)));
        peers.into_iter().map(|node| node.id).collect()
    }

    async fn send(&self, range: Range, node: NodeId) -> Result<Sent> {
        let Range { owner, segment, start: mut offset, end } = range;
        let path = self.logs.dir_of(owner).join(segment.to_string());
        let Some(file) = spawn_blocking(move || found(File::open(path))).await?? else {
            return Ok(Sent::All);
        };
        let total = file.metadata()?.len().min(end.unwrap_or(u64::MAX));
        let file = Arc::new(file);

        // A node that has lost the start of the file names its length once. More often, it is not keeping the parts.
        let mut has_gone_back = false;
        while offset < total {
            let file = file.clone();
            let length = PART_BYTES.min(total - offset) as usize;
            let read = spawn_blocking(move || {
                let mut part = vec![0; length];
                file.read_exact_at(&mut part, offset).map(|()| Bytes::from(part))
            });

            let request = StoreLog { owner, segment, offset, total, part: read.await?? };
            match wire::call(&*self.proposer.transport, node, request, CALL_TIMEOUT).await? {
                Some(held) if held > offset || !has_gone_back => {
                    has_gone_back |= held <= offset;
                    offset = held;
                }
                Some(_) | None => return Ok(Sent::Refused),
            }
        }
        Ok(Sent::All)
    }
}

/// The service that copies the open segments. It fails, which `scpctl status` shows, while no node takes them.
pub(super) struct Replicas {
    context: Context,
    /// The node that has each open segment, and how many of its bytes.
    holders: BTreeMap<(ResourceId, Segment), (NodeId, u64)>,
    failed_at: BTreeMap<NodeId, Instant>,
}

impl Replicas {
    pub fn new(context: Context) -> Self {
        Self { context, holders: BTreeMap::new(), failed_at: BTreeMap::new() }
    }

    /// `failed` has the nodes that failed in this round, which are not asked again.
    async fn replicate(&mut self, state: &State, range: Range, failed: &mut BTreeSet<NodeId>) -> Result<()> {
        let key = (range.owner, range.segment);
        let holder = self.holders.get(&key).copied();
        let is_holder = |node: NodeId| holder.is_some_and(|(holder, _)| holder == node);
        if holder.is_some_and(|(node, bytes)| {
            Some(bytes) == range.end && state.nodes.get(&node).is_some_and(|node| node.is_up())
        }) {
            return Ok(());
        }

        let mut peers = self.context.peers(state, range.owner);
        peers.retain(|node| !failed.contains(node));
        peers.sort_by_key(|node| (self.failed_at.contains_key(node), !is_holder(*node)));

        let mut result = Ok(());
        for node in peers {
            let start = holder.filter(|(holder, _)| *holder == node).map_or(0, |(_, bytes)| bytes);
            match self.context.send(Range { start, ..range }, node).await {
                Ok(Sent::All) => {
                    self.holders.insert(key, (node, range.end.unwrap_or(0)));
                    return Ok(());
                }
                Ok(Sent::Refused) => {}
                Err(error) => {
                    failed.insert(node);
                    result = Err(error.context("new log lines have no replica"));
                }
            }
            self.failed_at.insert(node, Instant::now());
        }
        result
    }
}

impl Service for Replicas {
    const NAME: &str = "log-replicas";

    async fn reconcile(&mut self) -> Result<()> {
        let state = self.context.proposer.published.state();
        if state.level < Level::FIFTH || state.nodes.len() < 2 {
            return Ok(());
        }

        let logs = self.context.logs.clone();
        let list = spawn_blocking(move || {
            let mut lengths = BTreeMap::new();
            for (owner, writer) in lock(&logs.writers).iter() {
                lengths
                    .extend(writer.written.iter().map(|written| ((*owner, written.segment), written.length)));
            }
            lengths
        });
        let lengths = list.await?;
        self.holders.retain(|key, _| lengths.contains_key(key));
        self.failed_at.retain(|_, at| at.elapsed() < AVOIDED_FOR);

        let mut failed = BTreeSet::new();
        let mut result = Ok(());
        for ((owner, segment), length) in lengths {
            let range = Range { owner, segment, start: 0, end: Some(length) };
            result = result.and(self.replicate(&state, range, &mut failed).await);
        }

        // A node that is cut off has a better warning than this one.
        if self.context.is_caught_up() { result } else { Ok(()) }
    }

    async fn wait(&mut self) {
        sleep(INTERVAL).await;
    }
}

/// What the last pass of the repair was based on.
#[derive(PartialEq, Eq)]
struct Compared {
    packed_segments: u64,
    /// The nodes that can store each log. They change with the nodes' liveness and the projects' policies.
    peers: BTreeMap<ResourceId, Vec<NodeId>>,
    /// Segments that ended before this time may be on a node that is only rebooting.
    awaited_before_us: u64,
}

/// The service that gives each complete segment a replica.
pub(super) struct Repair {
    context: Context,
    /// The last pass, and when the next one is due anyway.
    last: Option<(Compared, Instant)>,
}

impl Repair {
    pub fn new(context: Context) -> Self {
        Self { context, last: None }
    }

    async fn repair(&self, state: &State, owner: ResourceId, awaited_before_us: u64) -> Result<()> {
        let (mut lacking, _) = self.context.logs.complete_segments(owner).await?;
        lacking.retain(|segment| segment.span.last_us >= awaited_before_us);

        let mut takers = Vec::new();
        for node in self.context.peers(state, owner) {
            if lacking.is_empty() {
                return Ok(());
            }
            let request = ListLogSegments { owner };
            let Ok((segments, dropped_until_us)) =
                wire::call(&*self.context.proposer.transport, node, request, CALL_TIMEOUT).await
            else {
                continue;
            };

            let mut held: BTreeMap<(NodeId, u64), u64> = BTreeMap::new();
            for segment in segments {
                let lines = held.entry((segment.origin, segment.id)).or_default();
                *lines = segment.span.lines.max(*lines);
            }
            lacking.retain(|segment| {
                held.get(&(segment.origin, segment.id)).is_none_or(|lines| *lines < segment.span.lines)
            });
            takers.push((node, dropped_until_us.unwrap_or(0)));
        }

        let mut result = Ok(());
        lacking.sort_by_key(|segment| std::cmp::Reverse(segment.span.last_us));
        for segment in lacking {
            // A node that has dropped newer lines would drop these again.
            while let Some(at) =
                takers.iter().position(|(_, dropped_until_us)| segment.span.last_us > *dropped_until_us)
            {
                match self.context.send(Range { owner, segment, start: 0, end: None }, takers[at].0).await {
                    Ok(Sent::All) => break,
                    Ok(Sent::Refused) => result = Err(anyhow!("a server refuses the replica")),
                    Err(error) => result = Err(error),
                }
                takers.remove(at);
            }
        }
        result
    }
}

impl Service for Repair {
    const NAME: &str = "log-repair";
    /// A lost server's segments may be gigabytes.
    const DEADLINE: Duration = Duration::from_secs(6 * 3600);

    async fn reconcile(&mut self) -> Result<()> {
        let state = self.context.proposer.published.state();
        if state.level < Level::FIFTH || state.nodes.len() < 2 || !self.context.is_caught_up() {
            return Ok(());
        }

        let now = self.context.proposer.clock.now();
        let rebooting_since = state.nodes.values().filter_map(|node| match node.liveness {
            Liveness::Down { since, .. } if now.since_ms(since) < LOST_AFTER_MS => Some(since),
            Liveness::Down { .. } | Liveness::Up => None,
        });
        let owners = self.context.owners(&state);
        let compared = Compared {
            packed_segments: self.context.logs.packed_segments.load(Relaxed),
            peers: owners.iter().map(|owner| (owner.id, self.context.peers(&state, owner.id))).collect(),
            awaited_before_us: rebooting_since
                .min()
                .map_or(0, |since| (since.0 * 1000).saturating_sub(2 * HOUR_US)),
        };
        if self.last.as_ref().is_some_and(|(last, due_at)| *last == compared && Instant::now() < *due_at) {
            return Ok(());
        }

        let mut pause = COMPARE_INTERVAL;
        for owner in owners {
            // Read the state again, because a policy may change during a long pass.
            let state = self.context.proposer.published.state();
            if let Err(error) = self.repair(&state, owner.id, compared.awaited_before_us).await {
                tracing::warn!(owner = %owner.id, %error, "some of a log's segments have no replica yet");
                pause = RETRY_INTERVAL;
            }
        }

        self.last = Some((compared, Instant::now() + pause));
        Ok(())
    }

    async fn wait(&mut self) {
        sleep(REPAIR_INTERVAL).await;
    }
}
