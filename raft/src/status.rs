//! A node's view of its Raft group, for operators, the scheduler and the API.

use std::collections::{BTreeMap, BTreeSet};

use scp_model::NodeId;
use tokio::time::Instant;

/// The node's Raft status, published whenever it changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status {
    pub node: NodeId,
    pub role: Role,
    /// The leader as this node knows it.
    pub leader: Option<NodeId>,
    pub term: u64,
    /// The voters of the current membership; of both sets while a change is in progress. Empty if this node
    /// belongs to no group yet.
    pub voters: BTreeSet<NodeId>,
    pub learners: BTreeSet<NodeId>,
    /// A change of voters is in progress: its second step is still to come.
    pub joint: bool,
    /// Index of the last entry that this node's log holds.
    pub last_log: u64,
    /// Index up to which this node knows the log to be committed.
    pub committed: u64,
    /// Index of the last entry applied here.
    pub applied: u64,
    /// Index of the last entry covered by this node's snapshot.
    pub snapshot: u64,
    /// Why this node accepts no writes: the disk is full or failing. It still serves reads.
    pub read_only: Option<String>,
    /// On a leader: the replication progress of each other node.
    pub peers: BTreeMap<NodeId, Peer>,
}

/// A peer's replication progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Peer {
    /// Highest index known to be in the peer's log.
    pub matched: Option<u64>,
    /// The peer's last response as of this status. A change of this field alone is not reported.
    pub acked_at: Option<Instant>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// Receives the log, does not vote.
    Learner,
    Follower,
    Candidate,
    Leader,
    /// The node's disk failed, and Raft is being restarted.
    Restarting,
    Stopped,
    /// Raft has stopped because of a bug of ours, and does nothing more. The process has to be restarted.
    Panicked,
}
