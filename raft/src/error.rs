//! The errors returned to callers.

use scp_model::{NodeId, Text};

use crate::{disk::DiskError, log::LogError, texts};

/// Why a write was not confirmed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    /// Nothing was written; retry at the leader.
    #[error("this node is not the leader")]
    NotLeader { leader: Option<NodeId> },
    /// Nothing was written; this node's disk accepts no more data.
    #[error("{}", scp_model::texts::node_read_only_why(why))]
    ReadOnly { why: String },
    /// Nothing was written; too many writes are in progress. Retry after a pause.
    #[error("too many writes are in progress")]
    Overloaded,
    /// Nothing was written; the command exceeds the size limit.
    #[error("a command of {bytes} bytes exceeds the limit of {limit}")]
    TooLarge { bytes: usize, limit: usize },
    /// The write may or may not be committed later: retry it with the same request id.
    #[error("the outcome is unknown: {why}")]
    Unknown { why: Text },
    #[error("this node's Raft is stopped")]
    Stopped,
}

/// Why no linearizable read is possible here and now.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    #[error("{}", scp_model::texts::no_leader_known())]
    NoLeader,
    #[error("{}", texts::leader_did_not_confirm(leader, why))]
    Leader { leader: NodeId, why: String },
    #[error("{}", texts::no_quorum_confirmed_leader())]
    NoQuorum,
    /// This node did not apply the log up to the needed index in time.
    #[error("{}", texts::node_behind(applied, needed))]
    Behind { applied: u64, needed: u64 },
    #[error("this node's Raft is stopped")]
    Stopped,
}

/// Why the membership was not changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    #[error("this node is not the leader")]
    NotLeader { leader: Option<NodeId> },
    #[error("another change is in progress")]
    InProgress,
    /// The change is invalid: only learners that have caught up can become voters, and at least one voter must remain.
    #[error("the change is not possible: {0}")]
    Impossible(String),
    #[error("the outcome is unknown: {0}")]
    Unknown(String),
    #[error("this node's Raft is stopped")]
    Stopped,
}

/// Why leadership was not handed over.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    #[error("this node is not the leader")]
    NotLeader { leader: Option<NodeId> },
    #[error("no other voter can take over")]
    NoCandidate,
    #[error("node {0} did not take over in time")]
    TimedOut(NodeId),
    #[error("this node's Raft is stopped")]
    Stopped,
}

/// The Raft group uses a format that only a newer release can read, so this node can no longer participate.
/// The message says what to do.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct TooNew(pub String);

/// Why Raft did not start.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StartError {
    #[error("configuration: {0}")]
    Config(std::sync::Arc<openraft::ConfigError>),
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error(transparent)]
    Log(#[from] LogError),
    #[error("snapshot {file} is damaged: {why}")]
    Snapshot { file: String, why: String },
    #[error("this directory belongs to node {found}, not to {expected}")]
    Identity { found: NodeId, expected: NodeId },
    /// The node has lost its log. If it started, it could vote twice in one term, and be counted for entries
    /// that it no longer has.
    #[error("node {0} was a member of the Raft group before, and its log is gone")]
    Forgotten(NodeId),
    #[error(transparent)]
    TooNew(#[from] TooNew),
    #[error("raft: {0}")]
    Core(String),
}
