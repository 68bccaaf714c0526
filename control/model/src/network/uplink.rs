//! The health of a node's connection to an external network.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::ResourceId;

/// A node's uplinks, by external network.
pub type Uplinks = BTreeMap<ResourceId, UplinkState>;

/// The outcome of a node's last few probes of an uplink.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum UplinkState {
    Working,
    /// The recent probes disagree. When a gateway fails or returns, all nodes enter this state before any
    /// leaves it, so no node looks better than another and no floating IP moves needlessly.
    Uncertain,
    /// The interface is missing, is down, or has no carrier.
    NoCarrier,
    GatewaySilent,
}
