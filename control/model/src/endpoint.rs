//! Database endpoints on a node: the full configuration of its proxy, derived from the state by a pure function.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use serde::{Deserialize, Serialize};

use crate::{Epoch, Name, NodeId, ResourceId, database::Engine, network::node::NetNumber};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoints {
    pub databases: BTreeMap<ResourceId, Endpoint>,
    /// All nodes that are up: they keep backups.
    pub nodes: Vec<NodeAddress>,
    /// Those that may not have backups of a database, because of what its project says of its data.
    #[serde(default)]
    pub barred: BTreeMap<ResourceId, BTreeSet<NodeId>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoint {
    pub engine: Engine,
    /// Clients that came to the primary of another term are cut off.
    pub term: Epoch,
    /// None: whoever comes waits for one.
    pub primary: Option<NodeAddress>,
    /// A primary that hands over in order: it takes no new clients, and those that it has may finish.
    #[serde(default)]
    pub handing_over: Option<NodeAddress>,
    /// Members that have to stop following the primary before another one is chosen.
    #[serde(default)]
    pub witnesses: Vec<NodeAddress>,
    /// Who may log in, with their [verifiers](crate::database::verifiers).
    #[serde(default)]
    pub users: BTreeMap<Name, String>,
    /// Who may be read from.
    pub replicas: Vec<NodeAddress>,
    /// Whom the member on this node follows.
    pub follows: Option<NodeAddress>,
    /// Behind which routers of this node it is reached, and by which addresses.
    pub doors: BTreeSet<(NetNumber, IpAddr)>,
}

impl Endpoint {
    /// Whether the member on that node has clients who write.
    pub fn is_served_by(&self, node: NodeId) -> bool {
        self.primary.or(self.handing_over).is_some_and(|place| place.node == node)
    }
}

/// A node and its address in the mesh.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeAddress {
    pub node: NodeId,
    pub address: IpAddr,
}

/// The former name of [`NodeAddress`].
pub type Place = NodeAddress;
