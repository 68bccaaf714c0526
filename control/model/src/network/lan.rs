//! A project's network that is bridged to an external network: its guests are hosts of that LAN.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use serde::{Deserialize, Serialize};

use super::{
    egress::{Allowance, Step},
    rule::IpFamily,
    verdict::Payload,
};
use crate::{Epoch, VmId};

/// Ethernet's standard MTU. Guests on bridged networks can use it in full, because there is no tunnel overhead.
pub const ETHERNET_MTU: u32 = 1500;

/// The physical LAN to which a tenant network is bridged, and the destinations there that its guests must not
/// reach. Such a network is the only one on its router.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lan {
    /// The LAN's external network, as an index into [`super::node::NodeNetwork::uplinks`].
    pub uplink: usize,
    /// IPv4 addresses of all servers.
    pub servers: BTreeSet<IpAddr>,
    /// Ports that guests can never reach on any server, whatever else is allowed.
    pub platform_ports: BTreeSet<u16>,
    /// Guests may reach the servers on all ports except `platform_ports`.
    pub reaches_servers: bool,
    /// Destinations that an administrator has opened for the project.
    pub allowed: BTreeSet<Allowance>,
    /// The placement epoch of each VM in the network. If a VM runs on two nodes after a failover, only the
    /// copy with the higher epoch keeps its network ports.
    pub epochs: BTreeMap<VmId, Epoch>,
}

impl Lan {
    /// The rule that keeps a guest from starting this connection, if one does.
    pub fn blocker(&self, to: IpAddr, payload: Payload) -> Option<Step> {
        if !self.servers.contains(&to) {
            return None;
        }
        if payload.forwardable().is_some_and(|(_, port)| self.platform_ports.contains(&port)) {
            return Some(Step::PlatformPorts);
        }

        let allows = |allowance: &Allowance| {
            allowance.to.contains(to) && allowance.protocol.has(payload, IpFamily::V4)
        };
        if self.reaches_servers || self.allowed.iter().any(allows) { None } else { Some(Step::Servers) }
    }
}
