//! Database endpoints on a node: the full configuration of its proxy, derived from the state by a pure function.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
};

use serde::{Deserialize, Serialize};

use crate::{
    Epoch, Name, NodeId, ResourceId,
    app::logins::LoginPolicy,
    database::Engine,
    encryption::secret::{HasSecrets, is_sealed},
    network::node::NetNumber,
};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoints {
    pub databases: BTreeMap<ResourceId, Endpoint>,
    /// All nodes that are up, as candidates for storing database backups.
    pub nodes: Vec<NodeAddress>,
    /// For each database, the nodes that its project's data rules bar from storing its backups.
    #[serde(default)]
    pub barred: BTreeMap<ResourceId, BTreeSet<NodeId>>,
    /// The policies of the applications on this node, by database and by the user of the binding.
    #[serde(default)]
    pub logins: BTreeMap<ResourceId, BTreeMap<Name, LoginPolicy>>,
}

impl Endpoints {
    /// Uses the former logins where the new ones are sealed. An `scpd` that restarts without a quorum has no key to open them.
    pub fn keep_opened_logins(&mut self, former: &Self) {
        for (database, policies) in &mut self.logins {
            for (user, policy) in policies {
                if policy.secrets().into_iter().any(is_sealed)
                    && let Some(opened) = former.logins.get(database).and_then(|all| all.get(user))
                {
                    policy.accepted.logins.clone_from(&opened.accepted.logins);
                    policy.unknown.clone_from(&opened.unknown);
                }
            }
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoint {
    pub engine: Engine,
    /// Identifies the current primary's tenure. When it changes, the proxy disconnects the clients that connected earlier.
    pub term: Epoch,
    /// The current primary. If `None`, new connections wait for one.
    pub primary: Option<NodeAddress>,
    /// The old primary during a switchover. It accepts no new clients, but existing ones may finish.
    #[serde(default)]
    pub handing_over: Option<NodeAddress>,
    /// The replicas that must stop following the primary before a new primary can be chosen.
    #[serde(default)]
    pub witnesses: Vec<NodeAddress>,
    /// Users who may log in, with their [verifiers](crate::database::verifiers).
    #[serde(default)]
    pub users: BTreeMap<Name, String>,
    /// Replicas that may serve reads.
    pub replicas: Vec<NodeAddress>,
    /// The upstream member that the member on this node replicates from.
    pub follows: Option<NodeAddress>,
    /// Where the proxy listens for clients: the tenant routers on this node, each with the database's address
    /// in that router.
    pub doors: BTreeSet<(NetNumber, IpAddr)>,
    /// The database's public address, if its clients must use TLS.
    #[serde(default)]
    pub tls_only: Option<Ipv4Addr>,
}

impl Endpoint {
    /// Whether the member on `node` serves clients that write.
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
