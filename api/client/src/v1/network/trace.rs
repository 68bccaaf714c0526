//! Network trace: whether traffic would be allowed, and why.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::v1::{Reference, SecurityRule};

/// The packet to trace, with its source and destination.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct NetworkTraceQuery {
    /// Source: the ID or name of a VM, or an address.
    pub from: String,
    /// Destination: the ID or name of a VM, or an address.
    pub to: String,
    /// The packet, such as `tcp:5432`, `udp:53` or `icmp`.
    pub packet: String,
    /// The project whose VMs are named; the user's only one when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NetworkTrace {
    pub is_allowed: bool,
    /// The reason in one sentence, with a remedy.
    pub why: String,
    /// The rule that admits the traffic.
    pub rule: Option<SecurityRule>,
    /// The security group that has the deciding rule.
    pub security_group: Option<Reference>,
    /// The node on which the decision is made.
    pub node: Option<Reference>,
}
