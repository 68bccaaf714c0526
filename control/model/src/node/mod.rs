//! Nodes: servers that run our binary.
//!
//! ```text
//!            AdmitNode                MarkNodeDown(evidence)
//!  (token) ───────────▶ Up ─────────────────────────────────▶ Down
//!                       ▲                                       │
//!                       └───────────────────────────────────────┘
//!                              MarkNodeUp (reachable again)
//!  SetNodeSchedulable toggles `schedulable`; DrainNode sets it to false and moves VMs away;
//!  RemoveNode removes the node; it is refused unless the node is empty, or is down and removal is forced.
//! ```

pub mod disk;
pub mod processor;

use std::{collections::BTreeSet, net::SocketAddr};

use serde::{Deserialize, Serialize};

use crate::{
    Country, Name, NodeId, PublicKey, Resources, Since, Timestamp,
    message::Codes,
    network::{
        egress::InterfaceAddress,
        tunnel::{NodeTunnels, WireGuardKey},
        uplink::Uplinks,
    },
};

/// Whether and how a node runs VMs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Compute {
    /// Hardware virtualisation, verified by starting a test guest.
    Kvm,
    /// Emulation; works everywhere, slowly.
    Tcg,
    /// The node cannot run VMs, for a reason that needs attention.
    None { reason: String },
    /// The server's configuration disables VMs.
    Off,
}

impl Compute {
    pub fn runs_vms(&self) -> bool {
        self.why_not().is_none()
    }

    /// Why this node cannot run VMs; `None` if it can.
    pub fn why_not(&self) -> Option<&str> {
        match self {
            Self::Kvm | Self::Tcg => None,
            Self::None { reason } => Some(reason),
            Self::Off => Some("switched off by this server's configuration"),
        }
    }
}

/// Default memory reserved for the operating system and the platform. It grows with the server's memory, as
/// page tables, checksum caches and backups do.
pub fn default_reserved_memory_mib(memory_mib: u64) -> u64 {
    (memory_mib / 16).clamp(1 << 10, 32 << 10)
}

/// A node's description of itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeProfile {
    pub name: Name,
    /// Failure domain: what dies together (a rack, a room, a site).
    pub zone: Name,
    pub country: Country,
    /// QUIC endpoint of the mesh.
    pub mesh_address: SocketAddr,
    /// HTTPS endpoint.
    pub api_address: SocketAddr,
    /// Release of the software, `MAJOR.MINOR.PATCH`.
    pub software: String,
    pub protocol: u32,
    /// The server's physical resources.
    pub capacity: Resources,
    /// Resources reserved for the server itself and the platform.
    pub reserved: Resources,
    pub compute: Compute,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Liveness {
    Up,
    Down { since: Timestamp, evidence: Evidence },
}

/// Minimum time without heartbeats before a node can be marked down, because a node that stalls for 2 s is
/// not dead. The state refuses any `MarkNodeDown` with a shorter silence.
pub const SILENCE_MS_MIN: u64 = 2_000;

/// How long VMs stay with a node that is down while its server still responds, in milliseconds. In that case
/// `scpd` is being updated or has crashed, and the VMs keep running without it. Long enough for an
/// administrator to intervene.
pub const GRACE_MS: u64 = 300_000;

/// How long VMs wait for a node that is still missing when the city regains its quorum. A switch port can take 90 s
/// longer than the others (slow LACP), and a large server tests its memory for minutes.
pub const OUTAGE_HOLD_MS: u64 = 300_000;

/// The period in which a node's VMs are not evacuated after a loss of quorum or a cold start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutageHold {
    pub since: Timestamp,
    pub duration_ms: u64,
}

/// Why a node was declared dead.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Evidence {
    /// How long the leader has not heard from the node, in milliseconds.
    pub leader_silence_ms: u64,
    /// The other nodes that were queried as observers, each with the milliseconds since it last heard from
    /// the missing node. `None` means that the observer itself did not respond, and does not count.
    pub observers: Vec<(NodeId, Option<u64>)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    pub id: NodeId,
    pub public_key: PublicKey,
    pub profile: NodeProfile,
    pub liveness: Liveness,
    /// The node accepts new placements.
    pub schedulable: bool,
    /// The node's workloads are to be moved away.
    pub draining: bool,
    pub joined_at: Timestamp,
    /// VMs on the server that are marked as the platform's but that the state does not know. They are listed
    /// for an administrator, and never deleted automatically.
    pub orphans: Vec<Orphan>,
    /// The addresses of the node's network interfaces, as last reported. Empty if VMs are switched off.
    #[serde(default, with = "Since::<3>")]
    pub interfaces: BTreeSet<InterfaceAddress>,
    #[serde(default, with = "Since::<3>")]
    pub app_support: crate::app::settings::AppSupport,
    /// `None` until the node has reported its tunnels, and if VMs are switched off.
    #[serde(default, with = "Since::<3>")]
    pub tunnels: Option<NodeTunnels>,
    /// `None` until the node has reported its processor, and if it runs no VMs.
    #[serde(default, with = "Since::<3>")]
    pub processor: Option<Box<processor::Processor>>,
    /// The node is drained only for a restart, so its volume replicas and database members stay on it.
    #[serde(default, with = "Since::<4>")]
    pub keeps_data: bool,
    /// Delays the evacuation of the node's VMs. Cleared when the node is marked up.
    #[serde(default, with = "Since::<4>")]
    pub outage_hold: Option<OutageHold>,
    /// The node's uplinks by external network, as last reported.
    #[serde(default, with = "Since::<4>")]
    pub uplinks: Uplinks,
    /// The codes of the sentences that the node last reported about its workloads.
    #[serde(default, with = "Since::<5>")]
    pub codes: Codes,
}

impl Node {
    /// A node that has just joined, and has reported nothing yet.
    pub fn new(id: NodeId, public_key: PublicKey, profile: NodeProfile, joined_at: Timestamp) -> Self {
        Self {
            id,
            public_key,
            profile,
            liveness: Liveness::Up,
            schedulable: true,
            draining: false,
            joined_at,
            orphans: Vec::new(),
            interfaces: BTreeSet::new(),
            app_support: Default::default(),
            tunnels: None,
            processor: None,
            keeps_data: false,
            outage_hold: None,
            uplinks: Uplinks::default(),
            codes: Codes::default(),
        }
    }

    pub fn wireguard_key(&self) -> Option<WireGuardKey> {
        self.tunnels.as_ref()?.key
    }

    pub fn is_up(&self) -> bool {
        match self.liveness {
            Liveness::Up => true,
            Liveness::Down { .. } => false,
        }
    }
}

/// An instance that runs on a node although nobody requested it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Orphan {
    /// The driver's name for the instance.
    pub name: String,
    pub detail: String,
}
