//! Conflicts and boundaries between tenant networks, the servers' networks and external networks.

use std::fmt;

use scp_model::{
    Name, NodeId,
    network::{
        IpRange,
        node::{NodeNetwork, Uplink},
        spec::{ExternalNetwork, Subnet},
    },
    node::Node,
    texts,
};

use crate::State;

/// A range that a tenant's network must not overlap, because its router would mistake clients from that range
/// for its own guests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RangeConflict {
    Servers(IpRange),
    External { name: Name, range: IpRange },
}

impl fmt::Display for RangeConflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Servers(range) => write!(f, "{}", texts::servers_network(&range)),
            Self::External { name, range } => {
                write!(f, "{}", texts::remark(&texts::named_external_network(&name), &range))
            }
        }
    }
}

/// The subnets of a node's mesh and API addresses; the address alone until the node has reported its interfaces.
fn server_ranges(node: &Node) -> impl Iterator<Item = IpRange> {
    [node.profile.mesh_address.ip(), node.profile.api_address.ip()].into_iter().filter_map(|address| {
        match node.interfaces.iter().find(|interface| interface.address == address) {
            Some(interface) => Some(interface.subnet),
            None if address.is_ipv4() => IpRange::new(address, 32).ok(),
            None => None,
        }
    })
}

impl State {
    /// The server or external network that a tenant's range would overlap, if any.
    pub fn range_conflict(&self, range: IpRange) -> Option<RangeConflict> {
        let servers = self.nodes.values().flat_map(server_ranges).find(|other| other.overlaps(range));
        servers.map(RangeConflict::Servers).or_else(|| {
            let (resource, spec) =
                self.each::<ExternalNetwork>().find(|(_, network)| network.range.overlaps(range))?;
            Some(RangeConflict::External { name: resource.name.clone(), range: spec.range })
        })
    }

    /// The server or external network that a subnet's range overlaps, if any. A subnet of a bridged network
    /// is exempt, because it is itself part of an external network.
    pub fn subnet_conflict(&self, subnet: &Subnet) -> Option<RangeConflict> {
        if self.bridged_to(subnet.network).is_some() {
            return None;
        }
        self.range_conflict(subnet.range)
    }

    /// The part of a node's network configuration that derives from the city's servers and external networks.
    /// Routers and tenant networks are left out.
    pub fn surroundings_of(&self, me: NodeId) -> NodeNetwork {
        let listeners =
            || self.nodes.values().flat_map(|node| [node.profile.mesh_address, node.profile.api_address]);
        let interfaces =
            self.nodes.values().flat_map(|node| &node.interfaces).map(|interface| interface.address);

        let others = || self.nodes.values().filter(|node| node.id != me);
        let uplink = |spec: &ExternalNetwork| {
            let ExternalNetwork { range, excluded: _, gateway, interface, vlan, reaches_servers } =
                spec.clone();
            Uplink { range, gateway, interface, vlan, reaches_servers }
        };

        NodeNetwork {
            members: others().map(|node| node.profile.mesh_address.ip()).collect(),
            encryption: self.tunnel_encryption(),
            keys: others()
                .filter_map(|node| Some((node.profile.mesh_address.ip(), node.wireguard_key()?)))
                .collect(),
            uplinks: self.each::<ExternalNetwork>().map(|(_, spec)| uplink(spec)).collect(),
            floating: self.derived.resources.floating.keys().map(|(_, address)| *address).collect(),
            defers_addresses: self.original_may_run(),
            server_addresses: listeners().map(|listener| listener.ip()).chain(interfaces).collect(),
            // These ports also cover the replication gateway, whose TCP port has the same number as the mesh's UDP port.
            platform_ports: listeners().map(|listener| listener.port()).collect(),
            web_ports: self.web_ports(),
            ..NodeNetwork::default()
        }
    }
}
