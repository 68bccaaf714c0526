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

use std::{collections::BTreeSet, net::SocketAddr};

use serde::{Deserialize, Serialize};

use crate::{
    Country, Name, NodeId, PublicKey, Resources, Since, Timestamp,
    network::{
        egress::InterfaceAddress,
        tunnel::{NodeTunnels, WireGuardKey},
        uplink::Uplinks,
    },
};

/// Whether and how a node runs VMs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Compute {
    /// Hardware virtualisation, proven by a probe guest.
    Kvm,
    /// Emulation; works everywhere, slowly.
    Tcg,
    /// VMs are not possible here, and why: somebody should look.
    None { reason: String },
    /// Nobody wants VMs here: the server's configuration says so.
    Off,
}

impl Compute {
    pub fn runs_vms(&self) -> bool {
        self.why_not().is_none()
    }

    /// Why there are no VMs here; `None`: there are.
    pub fn why_not(&self) -> Option<&str> {
        match self {
            Self::Kvm | Self::Tcg => None,
            Self::None { reason } => Some(reason),
            Self::Off => Some("switched off by this server's configuration"),
        }
    }
}

/// The memory for the operating system and the platform. Page tables, checksum caches and backups grow with the server.
pub fn default_reserved_memory_mib(memory_mib: u64) -> u64 {
    (memory_mib / 16).clamp(1 << 10, 32 << 10)
}

/// What a node says of itself.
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
    /// What the server physically has.
    pub capacity: Resources,
    /// Kept for the server itself and the platform.
    pub reserved: Resources,
    pub compute: Compute,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Liveness {
    Up,
    Down { since: Timestamp, evidence: Evidence },
}

/// Silence shorter than this is no evidence: a node that is stalled for 2 s is not dead. The state
/// refuses a `MarkNodeDown` that rests on less, whoever proposes it.
pub const SILENCE_MS_MIN: u64 = 2_000;

/// How long VMs stay with a node that is down while its server still answers, in milliseconds: `scpd` is being
/// updated, or has crashed, and the VMs run on without it. Long enough for an administrator to look after it.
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
    /// How long the leader has not heard of it, in milliseconds.
    pub leader_silence_ms: u64,
    /// The observers that were asked, and how long each has not heard of it; `None`: the observer
    /// itself did not answer and does not count.
    pub observers: Vec<(NodeId, Option<u64>)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    pub id: NodeId,
    pub public_key: PublicKey,
    pub profile: NodeProfile,
    pub liveness: Liveness,
    /// New placements may go here.
    pub schedulable: bool,
    /// What is here is to be moved away.
    pub draining: bool,
    pub joined_at: Timestamp,
    /// Instances on the server that carry our mark but that the state does not know. Listed for a
    /// person to decide; never deleted by the platform.
    pub orphans: Vec<Orphan>,
    /// The addresses of its network interfaces, as it last reported them. Empty where VMs are switched off.
    #[serde(default, with = "Since::<3>")]
    pub interfaces: BTreeSet<InterfaceAddress>,
    #[serde(default, with = "Since::<3>")]
    pub app_support: crate::app::settings::AppSupport,
    /// `None` until it has reported them, and where VMs are switched off.
    #[serde(default, with = "Since::<3>")]
    pub tunnels: Option<NodeTunnels>,
    /// `None` until it has reported it, and where no VMs run.
    #[serde(default, with = "Since::<3>")]
    pub processor: Option<Box<crate::processor::Processor>>,
    /// The drain is for a restart: replicas and database members stay.
    #[serde(default, with = "Since::<4>")]
    pub keeps_data: bool,
    /// Cleared when the node is marked up.
    #[serde(default, with = "Since::<4>")]
    pub outage_hold: Option<OutageHold>,
    /// By external network, as it last reported them.
    #[serde(default, with = "Since::<4>")]
    pub uplinks: Uplinks,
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

/// Something that runs on a node and that nobody asked for.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Orphan {
    /// The driver's name for it.
    pub name: String,
    pub detail: String,
}
