//! The leader's knowledge that is not in the replicated state.

use std::collections::{BTreeMap, BTreeSet};

use scp_model::{NodeId, Timestamp, app::cron::Offsets, node::Evidence};

/// Input of [`plan`](crate::plan).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct View {
    pub now: Timestamp,
    /// The leader's own id.
    pub me: NodeId,
    /// When this node became leader.
    pub leader_since: Timestamp,
    /// Nodes that are marked up but have sent the leader no heartbeat for a second or more, with the evidence
    /// so far. Include every such node, however weak the evidence: the scheduler decides what suffices, and
    /// counts all of them to detect a mass failure.
    pub suspicions: Vec<Suspicion>,
    /// Nodes that are responding now. Those that are marked down are marked up again.
    pub heard: BTreeSet<NodeId>,
    /// Nodes that are silent or marked down although their servers respond, or may still respond. `scpd` is
    /// not running there, but the VMs are.
    pub servers_there: BTreeSet<NodeId>,
    /// The time zones of cron jobs, by name.
    pub time_zones: BTreeMap<String, Offsets>,
}

/// A silent node, and the observers that report it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Suspicion {
    pub node: NodeId,
    pub evidence: Evidence,
}

/// The current Raft membership, as input for [`choose_voters`](crate::choose_voters).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VoterView {
    pub now: Timestamp,
    /// The leader's own id.
    pub me: NodeId,
    pub voters: BTreeSet<NodeId>,
    /// Learners whose log is close enough to the leader's to become voters at once.
    pub caught_up: BTreeSet<NodeId>,
}
