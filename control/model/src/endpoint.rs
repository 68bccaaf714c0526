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
    pub nodes: Vec<Place>,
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
    pub primary: Option<Place>,
    /// A primary that hands over in order: it takes no new clients, and those that it has may finish.
    #[serde(default)]
    pub handing_over: Option<Place>,
    /// Members that have to stop following the primary before another one is chosen.
    #[serde(default)]
    pub witnesses: Vec<Place>,
    /// Who may log in, with their [verifiers](crate::database::verifiers).
    #[serde(default)]
    pub users: BTreeMap<Name, String>,
    /// Who may be read from.
    pub replicas: Vec<Place>,
    /// Whom the member on this node follows.
    pub follows: Option<Place>,
    /// Behind which routers of this node it is reached, and by which addresses.
    pub doors: BTreeSet<(NetNumber, IpAddr)>,
}

impl Endpoint {
    /// Whether the member on that node has clients who write.
    pub fn is_served_by(&self, node: NodeId) -> bool {
        self.primary.or(self.handing_over).is_some_and(|place| place.node == node)
    }
}

/// A node with a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    pub node: NodeId,
    pub address: IpAddr,
}
