//! The leader's knowledge that is not in the replicated state.

use std::collections::{BTreeMap, BTreeSet};

use scp_model::{NodeId, Timestamp, app::cron::Offsets, node::Evidence};

/// Input of [`plan`](crate::plan).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct View {
    pub now: Timestamp,
    /// The leader's own id.
    pub me: NodeId,
    /// When it became leader.
    pub leader_since: Timestamp,
    /// Nodes that are marked up and of which the leader has not heard for a second or more, with the
    /// evidence so far. Hand in all of them, early: what is enough is decided here, and the brake
    /// counts also those for which it is not enough yet.
    pub suspicions: Vec<Suspicion>,
    /// Nodes that are heard now; those among them that are marked down are marked up again.
    pub heard: BTreeSet<NodeId>,
    /// Nodes that are silent or marked down while their servers answer, or may still do: `scpd` is not there,
    /// and the VMs run on.
    pub servers_there: BTreeSet<NodeId>,
    /// The time zones of cron jobs, by name.
    pub time_zones: BTreeMap<String, Offsets>,
}

/// A node that is silent, and who says so.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Suspicion {
    pub node: NodeId,
    pub evidence: Evidence,
}

/// What [`choose_voters`](crate::choose_voters) is told of the present agreement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VoterView {
    pub now: Timestamp,
    /// The leader's own id.
    pub me: NodeId,
    pub voters: BTreeSet<NodeId>,
    /// Learners whose log is close enough to the leader's to become voters at once.
    pub caught_up: BTreeSet<NodeId>,
}
