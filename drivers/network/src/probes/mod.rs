//! Probes of the paths that the driver's own configuration cannot guarantee: uplinks, and other programs' firewalls.
//!
//! Probes run in periodic rounds. Their thresholds count rounds, not seconds, so a stalled process draws no conclusion
//! from the time that it lost. While nothing changes and nothing is blocked, a round starts no program.

pub(crate) mod firewall;
mod uplinks;

use std::{collections::BTreeSet, net::IpAddr, time::Duration};

use scp_model::network::{node::NodeNetwork, uplink::UplinkState};

use crate::{NetworkError, driver::Shared};

/// The pause between two rounds of probes. The failure thresholds count rounds, and so assume this interval.
pub const PROBE_INTERVAL: Duration = Duration::from_secs(3);

/// The input of one round of probes.
#[derive(Debug, Clone)]
pub struct ProbeRound {
    /// The desired state that was applied last.
    pub order: NodeNetwork,
    /// Whether the node is in contact with its city. Otherwise its addresses may have moved, and its peers may be down.
    pub is_current: bool,
    /// The members with which tunnel probes are exchanged.
    pub peers: BTreeSet<IpAddr>,
}

/// The state of uplinks and firewalls, as determined after a round of probes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Probed {
    /// Uplink states in the order of [`NodeNetwork::uplinks`]; `None` until an uplink has been probed often enough.
    pub uplinks: Vec<Option<UplinkState>>,
    pub blocked: Vec<Blocked>,
}

/// A path that loses all probes, with the foreign firewall chain that most likely drops them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Blocked {
    Forwarding {
        chain: String,
    },
    Resolver {
        chain: String,
    },
    /// Tunnel probes from a peer do not arrive. With `is_size_limited`, only the full-size packets are lost.
    Tunnel {
        from: IpAddr,
        is_size_limited: bool,
        chain: Option<String>,
    },
}

#[derive(Debug)]
pub(crate) struct Probes {
    own_address: IpAddr,
    uplinks: uplinks::Uplinks,
    firewall: firewall::Firewall,
}

impl Probes {
    pub(crate) fn new(own_address: IpAddr) -> Self {
        Self { own_address, uplinks: Default::default(), firewall: Default::default() }
    }

    pub(crate) fn run(&mut self, round: &ProbeRound, shared: &Shared) -> Result<Probed, NetworkError> {
        let blocked = self.firewall.probe(round, self.own_address, shared);
        Ok(Probed { uplinks: self.uplinks.probe(round, self.own_address, &shared.held)?, blocked })
    }
}
