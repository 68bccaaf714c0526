//! Detects two running servers with the same identity, as after a disk was cloned.
//!
//! ```text
//!   this server ──duplicate check; I am at B─────▶ another node
//!                                                    │ the city knows this node at A; does it answer there?
//!               ◀──────────── yes, at A ─────────────┘
//! ```
//! The server at the address that the city has on record is the original; the duplicate exits before it takes part in anything.
//! The queried nodes name both servers in `status`.
//!
//! # Caveats
//! Two servers that claim the same address are not detected here: no network lets both of them work.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use futures::future::{BoxFuture, join_all};
use scp_mesh::Transport;
use scp_model::NodeId;
use scp_state::State;
use tokio::time::Instant;

use crate::{
    consensus::machine::Published,
    peers::wire::{self, WhoElse},
};

/// Timeout of the query, during which the queried node dials the other address.
const ASK_TIMEOUT: Duration = Duration::from_secs(3);
const WATCH_INTERVAL: Duration = Duration::from_secs(5);
/// How long a duplicate server (one with another node's identity) is still reported after its last contact.
/// It may be restarting repeatedly, or have been switched off.
const REPORTED_FOR: Duration = Duration::from_secs(3600);

/// Whether a node with this identity listens at this address.
pub type Listens = Arc<dyn Fn(NodeId, SocketAddr) -> BoxFuture<'static, bool> + Send + Sync>;

/// Another server has this server's identity and was running first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "another server with this server's identity runs at {first}: this one is a copy of it, at {second}, and takes no \
     part. Switch one of the two off. To make this one a server of its own, empty its data directory, start scpd \
     again and join the city with a new token: scpctl join ADDRESS TOKEN"
)]
pub struct SecondServer {
    pub first: SocketAddr,
    pub second: SocketAddr,
}

/// Checks that no other server has this identity, by asking the other nodes if our address is not the one
/// that the city knows. If no node responds, the check passes.
pub async fn check(transport: &dyn Transport, state: &State, second: SocketAddr) -> Result<(), SecondServer> {
    let me = transport.node();
    let is_known_here = |node: &scp_model::node::Node| node.profile.mesh_address == second;
    if state.nodes.get(&me).is_none_or(is_known_here) || scp_mutant::on("second-server-takes-part") {
        return Ok(());
    }

    let others = state.nodes.keys().filter(|node| **node != me);
    let answers = join_all(others.map(async |other| {
        wire::call(transport, *other, WhoElse { address: second }, ASK_TIMEOUT).await.ok()?
    }));
    match answers.await.into_iter().flatten().next() {
        Some(first) => Err(SecondServer { first, second }),
        None => Ok(()),
    }
}

/// Repeats the check for as long as the city knows this server at another address. If all servers were
/// switched on together, none may have responded at the start.
pub async fn watch(transport: Arc<dyn Transport>, published: Published, address: SocketAddr) {
    loop {
        tokio::time::sleep(WATCH_INTERVAL).await;
        if let Err(second) = check(&*transport, &published.state(), address).await {
            // End the process. On restart it repeats this check before it participates in anything.
            panic!("{second}");
        }
    }
}

/// The duplicate servers (those with another node's identity) that have contacted this node.
#[derive(Default)]
pub struct SecondServers(Mutex<BTreeMap<NodeId, (SecondServer, Instant)>>);

impl SecondServers {
    fn known(&self) -> MutexGuard<'_, BTreeMap<NodeId, (SecondServer, Instant)>> {
        self.0.lock().expect("nothing panics while it holds this lock")
    }

    /// Answers a node that claims to be at `second`, with the address of any other server that has its
    /// identity.
    pub async fn who_else(
        &self,
        state: &State,
        listens: &Listens,
        node: NodeId,
        second: SocketAddr,
    ) -> Option<SocketAddr> {
        let first = state.nodes.get(&node)?.profile.mesh_address;
        if first == second || !listens(node, first).await {
            return None;
        }

        let previous = self.known().insert(node, (SecondServer { first, second }, Instant::now()));
        if previous.is_none() {
            tracing::warn!(%node, %first, %second, "two servers have one identity; the second takes no part");
        }

        Some(first)
    }

    /// Lists the duplicate servers, each with the node that it claims to be.
    pub fn list(&self) -> Vec<(NodeId, SecondServer)> {
        let mut known = self.known();
        known.retain(|_, (_, at)| at.elapsed() < REPORTED_FOR);
        known.iter().map(|(node, (second, _))| (*node, *second)).collect()
    }
}
