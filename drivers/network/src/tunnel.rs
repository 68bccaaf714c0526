//! The tunnel layer: carries a network's frames between the nodes of a city. The back ends are [`Vxlan`] and [`crate::Ovs`].
//!
//! ```text
//!   router's namespace:  bridge ── tunnel link ═══ VXLAN, UDP port 4789, in the node's namespace ═══ other nodes
//! ```
//! Bridges, rules and addresses are the same for every back end. A back end provides the link, and sends each frame to the
//! node that has its destination. `tests/tunnels/main.rs` is the contract suite.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Debug,
    net::{IpAddr, Ipv4Addr},
};

use scp_model::network::{
    egress::TUNNEL_PORT,
    node::NetNumber,
    tunnel::{TunnelBackEnd, TunnelEncryption},
};

use crate::{
    Missing, NetworkError, names,
    seen::{self, ForwardingRow, LinkRow},
    tools,
};

/// This node's end of one network's tunnel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tunnel {
    /// The router whose namespace contains the tunnel's link.
    pub router: NetNumber,
    /// The VXLAN network identifier, which is unique in the city.
    pub id: u32,
    /// This node's address.
    pub local: IpAddr,
}

/// Tunnels by the names of their links.
pub type Tunnels = BTreeMap<String, Tunnel>;

/// A hardware address (in lower case, with colons) behind a tunnel's link.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Remote {
    pub link: String,
    pub mac: String,
}

/// The nodes to which frames for each remote address go: one, or any number for [`FLOOD`].
pub type Destinations = BTreeSet<(Remote, IpAddr)>;

/// The MAC that stands for every address without its own destination, such as broadcast and multicast.
pub const FLOOD: &str = "00:00:00:00:00:00";

/// The network between the nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Underlay {
    /// Addresses of the other nodes.
    pub members: BTreeSet<IpAddr>,
    pub encryption: TunnelEncryption,
}

/// A tunnel back end. `remove`, `forward` and `observe` run in the router's network namespace, and the other
/// methods in the node's.
///
/// The node's routes and packet filter encrypt VXLAN and reject it from non-members. A back end whose packets
/// bypass them must reject non-members itself, and must carry nothing while encryption is on.
pub trait TunnelLayer: Debug + Send + Sync {
    /// Which back end this is, or what the server lacks for it.
    fn back_end(&self) -> Result<TunnelBackEnd, Missing>;
    /// Sets up what all tunnels share, at every reconciliation. Returns what another program had changed;
    /// tunnels may then be damaged too.
    fn prepare(&self, _underlay: &Underlay) -> Result<Vec<String>, NetworkError> {
        Ok(vec![])
    }
    /// Undoes `prepare`, after the last tunnel has gone.
    fn release(&self) -> Result<(), NetworkError> {
        Ok(())
    }
    /// Creates links that do not exist yet, each in its router's namespace. They are down and have no destinations.
    fn create(&self, tunnels: &Tunnels) -> Result<(), NetworkError>;
    /// Removes links with their destinations. Their identifiers are free when this returns.
    fn remove(&self, links: &[String]) -> Result<(), NetworkError>;
    /// Changes the destinations from `seen` to `wanted`. A frame without a destination is dropped.
    fn forward(&self, wanted: &Destinations, seen: &Destinations) -> Result<(), NetworkError>;
    /// Reads the existing tunnels, whoever created them. A tunnel that is missing from the result has its
    /// link replaced.
    fn observe(&self, router: NetNumber) -> Result<(Tunnels, Destinations), NetworkError>;
}

/// The kernel's VXLAN devices. The socket of each stays in the node's namespace, where it is created.
#[derive(Debug)]
pub struct Vxlan;

impl TunnelLayer for Vxlan {
    fn back_end(&self) -> Result<TunnelBackEnd, Missing> {
        Ok(TunnelBackEnd::Kernel)
    }

    fn create(&self, tunnels: &Tunnels) -> Result<(), NetworkError> {
        let lines = tunnels.iter().map(|(name, Tunnel { router, id, local })| {
            let namespace = names::namespace(*router);
            format!("link add {name} netns {namespace} type vxlan id {id} local {local} dstport {TUNNEL_PORT} nolearning")
        });
        tools::batch("ip", &lines.collect::<Vec<_>>())
    }

    fn remove(&self, links: &[String]) -> Result<(), NetworkError> {
        tools::batch("ip", &links.iter().map(|name| format!("link del dev {name}")).collect::<Vec<_>>())
    }

    fn forward(&self, wanted: &Destinations, seen: &Destinations) -> Result<(), NetworkError> {
        // A unicast address has one destination, which `fdb replace` overwrites. It needs no `fdb del`.
        let replaced: BTreeSet<_> =
            wanted.iter().map(|(remote, _)| remote).filter(|remote| remote.mac != FLOOD).collect();
        let old = seen.difference(wanted).filter(|(remote, _)| !replaced.contains(remote));
        let old = old.map(|(Remote { link, mac }, node)| format!("fdb del {mac} dev {link} self dst {node}"));

        let new = wanted.difference(seen).map(|(Remote { link, mac }, node)| {
            let verb = if mac == FLOOD { "append" } else { "replace" };
            format!("fdb {verb} {mac} dev {link} self dst {node} static")
        });
        tools::batch("bridge", &old.chain(new).collect::<Vec<_>>())
    }

    fn observe(&self, router: NetNumber) -> Result<(Tunnels, Destinations), NetworkError> {
        let rows: Vec<LinkRow> = seen::read("ip", &["-d", "link", "show", "type", "vxlan"])?;
        let tunnels = rows.iter().filter_map(|row| {
            let vxlan = row.vxlan()?;
            // Report no local address for a device with the wrong UDP port, so that it differs from the
            // desired state and is replaced.
            let local = if vxlan.port == Some(TUNNEL_PORT) { vxlan.local.or(vxlan.local6) } else { None };
            let local = local.unwrap_or(Ipv4Addr::UNSPECIFIED.into());
            Some((row.name().to_owned(), Tunnel { router, id: vxlan.id.unwrap_or(0), local }))
        });

        let entries: Vec<ForwardingRow> = seen::read("bridge", &["fdb", "show"])?;
        let destinations = entries.into_iter().filter(ForwardingRow::is_static);
        let destinations =
            destinations.filter_map(|row| Some((Remote { link: row.ifname, mac: row.mac }, row.dst?)));
        Ok((tunnels.collect(), destinations.collect()))
    }
}
