//! The city's status summary.

use scp_model::Text;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::v1::{CodedMessage, NodeLive, NodePhase, NodeRole, Overcommit, Resources, Time};

/// A city's health, ordered from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Health {
    /// `Healthy.` Everything is as it should be.
    Healthy,
    /// `Works, with 1 warning.` Something needs attention, but affects no user yet.
    Warned,
    /// `Running, NOT highly available.` The city works, but stops when a server does, because it has fewer
    /// than three voters.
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
    /// Human-readable summary: `Healthy. Survives any 1 node. 3 nodes, 3 voters.` Programs should match on
    /// `health`.
    pub sentence: String,
    pub health: Health,
    /// The results of real requests to the services.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub services: Option<crate::v1::Services>,
    /// The volumes, shares and databases for which no backup outside the servers is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub without_outside_backup: Option<u64>,
    /// Whether warnings are sent anywhere. Absent for a caller who may not see nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub has_alert_address: Option<bool>,
    pub city: String,
    pub country: String,
    /// The node that served this response.
    pub answered_by: String,
    pub software: String,
    pub leader: Option<String>,
    pub term: u64,
    pub applied_index: u64,
    pub voters: u64,
    /// Number of arbitrary nodes that may be lost before the city loses its quorum.
    pub survives: u64,
    /// The most services that the loss of one node would stop; `notes` names them. 0 if `survives` is 0.
    #[serde(default)]
    pub stopped_by_one_loss: u64,
    pub nodes_total: u64,
    pub nodes_up: u64,
    /// Empty for a caller who may not see nodes.
    pub nodes: Vec<NodeBrief>,
    /// Warnings, the most important first.
    pub warnings: Vec<Warning>,
    /// Informational notes about conditions that are intended.
    #[serde(default)]
    pub notes: Vec<String>,
    /// VM totals; zero for a caller who may not see nodes.
    pub vms: VmCounts,
    pub offered: Resources,
    pub allocated: Resources,
    /// The overcommit ratios included in `offered`; absent for a caller who may not see nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overcommit: Option<Overcommit>,
    /// Encryption of tenant traffic between nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tunnel_encryption: Option<crate::v1::TunnelEncryption>,
    /// The format level that all servers can read. It rises automatically when the last one is upgraded.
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
    /// Live data that the node reports about itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub live: Option<NodeLive>,
    /// Whether the node responds to the node that served this response; absent if it was not probed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub answers: Option<bool>,
    /// When the node stopped responding. Absent if it responds, or has never responded since the serving
    /// `scpd` started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub silent_since: Option<Time>,
}

/// How urgently a warning needs attention.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// No user is affected yet.
    #[default]
    Warning,
    /// Something does not work, or one more loss stops it.
    Critical,
}

/// A condition that needs attention.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Warning {
    /// The warning's code, such as `node_down` or `image_under_replicated`.
    pub code: String,
    #[schema(value_type = String)]
    pub message: Text,
    /// `message` in translatable form, where it has one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub messages: Vec<CodedMessage>,
    /// The suggested remedy.
    #[schema(value_type = Option<String>)]
    pub remedy: Option<Text>,
    /// An id that stays the same while the warning lasts, even if its message changes: `node_down:n2`.
    #[serde(default)]
    pub id: String,
    #[serde(default)]
    pub severity: Severity,
    /// The id of the project whose service the warning concerns. That project's members see the warning too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// When the condition began, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<Time>,
    /// The warning as the project's own alerts get it, if this one may reveal a namesake in another project. It stays on the node.
    #[serde(skip)]
    pub for_project: Option<Box<Warning>>,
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
