//! The shutdown of a whole city.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::v1::Reference;

/// Default deadline: the runtime that a small UPS has left when it reports a low battery.
pub const SHUTDOWN_DEADLINE_S_DEFAULT: u64 = 300;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ShutdownRequest {
    /// Seconds after which the servers start to power off at the latest: 30 to 86,400; 300 when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deadline_s: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Shutdown {
    pub nodes: Vec<NodeShutdown>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodeShutdown {
    pub node: Reference,
    /// Why the node has not confirmed the shutdown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}
