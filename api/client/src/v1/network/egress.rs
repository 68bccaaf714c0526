//! Egress rules: the destinations in the servers' networks that a project's VMs may reach.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::v1::Reference;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Egress {
    pub project: Reference,
    pub allowed: Vec<EgressRule>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EgressRule {
    /// An IPv4 address or range.
    pub to: String,
    /// `tcp:389`, `udp:5000-5010`, `icmp` or `any`.
    pub protocol: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct EgressChange {
    #[serde(default)]
    pub allow: Vec<EgressRule>,
    #[serde(default)]
    pub revoke: Vec<EgressRule>,
}
