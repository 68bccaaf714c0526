//! What happens to a city's services if one of its servers goes. The scheduler computes it, and nothing here is stored.

use std::collections::BTreeMap;

use crate::{
    Name, NodeId, ResourceId, Subject, Text, Unit, texts,
    unit::explain::{Obstacle, Staying},
};

/// Maximum number of nodes that an explanation lists with their obstacles.
const NODES_NAMED_MAX: usize = 3;

/// How a server goes. A server that is down cannot be drained, so its drain has the impact of its loss.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Departure {
    /// The server fails without warning.
    Loss,
    /// The server is drained of its workloads, keeps its replicas, and is then off for a while.
    Restart,
    /// The server is drained, and then switched off.
    Drain,
    /// The server is drained, and then leaves the city for good.
    Removal,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Impact {
    /// Without the server, nothing can be changed and nothing fails over.
    pub loses_quorum: bool,
    /// The applications, databases, volumes and VMs that notice. All others are unaffected.
    pub effects: BTreeMap<Subject, Effect>,
    /// The workloads that a drain cannot move.
    pub staying: Vec<Staying>,
    /// The replicas and database members that a drain does not replace.
    pub copies: Vec<StayingCopy>,
    /// Number of units that the server has yet to hand over or remove in a drain.
    pub moving: usize,
}

impl Impact {
    /// Whether the server has copies, and nothing but surplus copies keeps it in the city.
    pub fn has_only_surplus(&self) -> bool {
        let is_rest_gone = self.moving == 0 && self.staying.is_empty();
        is_rest_gone && !self.copies.is_empty() && self.copies.iter().all(StayingCopy::is_surplus)
    }

    pub fn stops(&self) -> impl Iterator<Item = (Subject, &Stop)> {
        self.effects.iter().filter_map(|(service, effect)| Some((*service, effect.stop()?)))
    }

    pub fn is_stopped(&self, service: Subject) -> bool {
        self.effects.get(&service).and_then(Effect::stop).is_some()
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// The service is interrupted, and continues by itself.
    Pauses(Pause),
    /// The service waits for the server, for an administrator, or for the rebuild delay to end.
    Stops(Stop),
}

impl Effect {
    pub fn stop(&self) -> Option<&Stop> {
        match self {
            Self::Pauses(_) => None,
            Self::Stops(stop) => Some(stop),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pause {
    /// Another member becomes the database's primary.
    NewPrimary,
    /// Commits wait until another member has caught up.
    Resync,
    /// Writes wait until the replica on the server is given up.
    ReplicaLost,
    /// The VM, application or share starts on another server.
    Restart,
    /// The router's floating IP moves to another server.
    RouterAddress,
    /// A database or share of the application pauses.
    Needs(Subject),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stop {
    pub cause: Cause,
    /// The steps that together prevent the stop. Empty if waiting does.
    pub remedies: Vec<Remedy>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Cause {
    /// The service needs a failover, which needs a quorum.
    NoQuorum,
    /// The database's commits need a second member, and none is left.
    NoReplica,
    /// No other server that is up is sure to have all of the data.
    OnlyCopy,
    /// No other server takes the workload.
    NoPlace(Obstacles),
    /// During maintenance, VMs wait for their server.
    Maintenance,
    /// A database, share or volume of the service stops.
    Needs(Subject),
}

/// Why each of the other nodes does not take a workload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Obstacles(pub Vec<(Name, Obstacle)>);

impl Obstacles {
    /// Whether more capacity on some node would help.
    pub fn has_shortage(&self) -> bool {
        self.0.iter().any(|(_, obstacle)| obstacle.is_shortage())
    }
}

impl std::fmt::Display for Obstacles {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.0.is_empty() {
            return write!(f, "{}", texts::there_no_other_node());
        }

        let first = self.0.iter().take(NODES_NAMED_MAX);
        let named: Vec<Text> =
            first.map(|(node, obstacle)| texts::node_with_obstacle(node, obstacle)).collect();
        write!(f, "{}", texts::no_other_node_takes(&Text::clauses(&named)))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Remedy {
    Uncordon(NodeId),
    BringBack(NodeId),
    SetMembers(ResourceId, u8),
    SetReplicas(ResourceId, u8),
    /// Purge this database from the trash.
    Purge(ResourceId),
    EndMaintenance,
    AddServer,
}

/// A replica or database member that stays on a drained server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StayingCopy {
    pub unit: Unit,
    /// The steps that take the copy off the server. Empty for a surplus copy.
    pub remedies: Vec<Remedy>,
}

impl StayingCopy {
    /// Whether the server's removal gives the copy up: every other server has one, and the service does not need it.
    pub fn is_surplus(&self) -> bool {
        self.remedies.is_empty()
    }
}
