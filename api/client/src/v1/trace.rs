//! Network trace: whether traffic would be allowed, and why.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::{Reference, SecurityRule};

/// What is sent, and between whom.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct NetworkTraceQuery {
    /// Id or name of a VM, or an address.
    pub from: String,
    /// Id or name of a VM, or an address.
    pub to: String,
    /// `tcp:5432`, `udp:53` or `icmp`.
    pub packet: String,
    /// The project whose VMs are named; the user's only one when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NetworkTrace {
    pub is_allowed: bool,
    /// In a sentence, with what to do about it.
    pub why: String,
    /// The rule that lets it in.
    pub rule: Option<SecurityRule>,
    /// Whose rule it is.
    pub security_group: Option<Reference>,
    /// Where it is decided.
    pub node: Option<Reference>,
}
