//! The tunnels that carry tenant networks between nodes.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::v1::Reference;

/// Whether tenant traffic between nodes is encrypted with WireGuard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum TunnelEncryption {
    Off,
    /// Encryption was switched on, and some nodes have not confirmed that yet. They may still send clear
    /// text.
    Switching,
    On,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Tunnels {
    pub encryption: TunnelEncryption,
    /// MTU of tenant networks that are not bridged.
    pub mtu: u32,
    /// All nodes but those on which VMs are switched off.
    pub nodes: Vec<NodeTunnels>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum NetworkDriver {
    /// The kernel's VXLAN devices.
    Kernel,
    /// Open vSwitch.
    Ovs,
    /// Open vSwitch with its userspace datapath, which cannot be encrypted.
    OvsUserspace,
}

/// The tunnel status that a node last reported.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodeTunnels {
    pub node: Reference,
    /// The node's network driver. Null until the node has reported it.
    pub driver: Option<NetworkDriver>,
    /// The node's public WireGuard key, in Base64; null if it cannot encrypt.
    pub wireguard_key: Option<String>,
    /// Whether the node neither sends nor accepts tenant traffic in clear text.
    pub blocks_clear_text: bool,
    /// The interface that gets a copy of its tunnels' frames.
    pub mirror: Option<String>,
    /// The sFlow collector that receives samples of the tunnels' frames.
    pub sflow: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TunnelsChange {
    pub encrypted: bool,
}
