//! The tunnels that carry tenant networks between nodes: each node's back end, and their encryption with WireGuard.
//!
//! ```text
//!   new city: Undecided ── first report has a key ──▶ On ◀── SetTunnelEncryption ──▶ Off ◀── upgraded city
//!                 └─────── first report has none ─────────────────────────────────────▲
//! ```
//! Only an administrator's command leaves `On`. A node without WireGuard then exchanges no tenant traffic with other nodes.

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

use super::lan::ETHERNET_MTU;

/// WireGuard's UDP port on every node. It is not the customary 51820, which an administrator's own VPN may use.
pub const WIREGUARD_PORT: u16 = 7689;

/// The city-wide setting for encrypting tunnels.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum TunnelEncryption {
    #[default]
    Off,
    /// No node of a new city has reported yet whether it has WireGuard.
    Undecided,
    On,
}

impl TunnelEncryption {
    /// The MTU of tenant networks, between servers with addresses of this family.
    pub fn guest_mtu(self, server: IpAddr) -> u32 {
        // Subtract the IP, UDP, VXLAN and inner Ethernet headers.
        self.underlay_mtu(server) - ip_header(server) - 30
    }

    /// The size of the largest VXLAN packet that is sent in one piece.
    pub fn underlay_mtu(self, server: IpAddr) -> u32 {
        match self {
            Self::Off | Self::Undecided => ETHERNET_MTU,
            // Subtract the IP and UDP headers, and WireGuard's header and tag.
            Self::On => ETHERNET_MTU - ip_header(server) - 40,
        }
    }
}

fn ip_header(address: IpAddr) -> u32 {
    if address.is_ipv4() { 20 } else { 40 }
}

/// The public half of a node's WireGuard key. The private half never leaves the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct WireGuardKey(pub [u8; 32]);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum TunnelBackEnd {
    /// The kernel's VXLAN devices.
    #[default]
    Kernel,
    Ovs,
    /// Open vSwitch with its userspace datapath, which bypasses WireGuard.
    OvsUserspace,
}

/// What a node reports about its tunnels.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeTunnels {
    pub back_end: TunnelBackEnd,
    /// The node's public key; `None` if it cannot encrypt.
    pub key: Option<WireGuardKey>,
    /// The node has applied [`TunnelEncryption::On`]: it sends and accepts no tenant traffic in clear text.
    pub blocks_clear_text: bool,
    /// The interface that receives a copy of the tunnels' frames.
    pub mirror: Option<String>,
    /// The collector that receives samples of the tunnels' frames.
    pub sflow: Option<SocketAddr>,
}
