//! The city's status summary.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{CodedMessage, NodeLive, NodePhase, NodeRole, Overcommit, Resources, Time};

/// How well a city is, in the order of gravity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Health {
    /// `Healthy.` Everything is as it should be.
    Healthy,
    /// `Works, with 1 warning.` Something needs a look that does not hinder anybody yet.
    Warned,
    /// `Running, NOT highly available.` Works, and stops when a server does: fewer than three voters.
    NotHighlyAvailable,
    /// `Degraded:` A service is down or could not be checked, a node is down, or VMs wait or have crashed.
    Degraded,
    /// `Unavailable:` There is no quorum, so nothing can be changed. `services` shows what still works.
    Unavailable,
}

impl From<crate::health::Health> for Health {
    fn from(health: crate::health::Health) -> Self {
        use crate::health::Health as Rule;
        match health {
            Rule::Healthy => Self::Healthy,
            Rule::Warned => Self::Warned,
            Rule::NotHighlyAvailable => Self::NotHighlyAvailable,
            Rule::Degraded => Self::Degraded,
            Rule::Unavailable => Self::Unavailable,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Status {
    /// `Healthy. Survives any 1 node. 3 nodes, 3 voters.` For people; programs match on `health`.
    pub sentence: String,
    pub health: Health,
    /// The results of real requests to the services. Absent from earlier releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub services: Option<super::Services>,
    /// The volumes, shares and databases for which no backup outside the servers is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub without_outside_backup: Option<u64>,
    /// Whether warnings are sent anywhere. Absent for a caller who may not see nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub has_alert_address: Option<bool>,
    pub city: String,
    pub country: String,
    /// Node that gave this answer.
    pub answered_by: String,
    pub software: String,
    pub leader: Option<String>,
    pub term: u64,
    pub applied_index: u64,
    pub voters: u64,
    /// Nodes that may be lost, whichever they are, before the city has no quorum any more.
    pub survives: u64,
    pub nodes_total: u64,
    pub nodes_up: u64,
    /// Empty for who may not see nodes.
    pub nodes: Vec<NodeBrief>,
    /// Most important first.
    pub warnings: Vec<Warning>,
    /// What is as it is meant to be, and good to know.
    #[serde(default)]
    pub notes: Vec<String>,
    /// Totals; zero for who may not see nodes.
    pub vms: VmCounts,
    pub offered: Resources,
    pub allocated: Resources,
    /// How much more than there is `offered` promises; absent for who may not see nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overcommit: Option<Overcommit>,
    /// Of tenant traffic between nodes; absent from earlier releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tunnel_encryption: Option<super::TunnelEncryption>,
    /// What all servers can read; rises by itself when the last one is upgraded. 0: told by a release that has none.
    #[serde(default)]
    pub level: u32,
    /// Time of the last change.
    pub time: Time,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodeBrief {
    pub id: String,
    pub name: String,
    pub zone: String,
    pub phase: NodePhase,
    pub role: NodeRole,
    pub vms: u64,
    pub offered: Resources,
    pub allocated: Resources,
    pub api_address: String,
    /// What it says of itself at the moment.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub live: Option<NodeLive>,
    /// Whether it answers the node that gave this answer; absent: it was not asked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub answers: Option<bool>,
    /// Since when it does not answer; absent: it does, or it never did since the answering `scpd` was started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub silent_since: Option<Time>,
}

/// How soon somebody has to look.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// Nobody is hindered yet.
    #[default]
    Warning,
    /// Something does not work, or one more loss stops it.
    Critical,
}

/// Something that needs a look.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Warning {
    /// `node_down`, `image_under_replicated`, …
    pub code: String,
    pub message: String,
    /// `message` in translatable form, where it has one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub messages: Vec<CodedMessage>,
    /// What to do about it.
    pub remedy: Option<String>,
    /// The same for as long as the warning lasts, whatever its message says: `node_down:n2`.
    #[serde(default)]
    pub id: String,
    #[serde(default)]
    pub severity: Severity,
    /// Since when it is so, where that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<Time>,
}

/// VMs by phase, over the whole city.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct VmCounts {
    pub pending: u64,
    pub bound: u64,
    pub starting: u64,
    pub running: u64,
    pub stopping: u64,
    pub stopped: u64,
    pub crashed: u64,
    pub deleting: u64,
    /// Last reported as starting, running or stopping by a server that is now down.
    #[serde(default)]
    pub unknown: u64,
}
