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
    machine::Published,
    wire::{self, WhoElse},
};

/// The node that is asked dials the other address meanwhile.
const ASK_TIMEOUT: Duration = Duration::from_secs(3);
const WATCH_INTERVAL: Duration = Duration::from_secs(5);
/// So long a second server is named after it was last heard of: it is started again and again, or was switched off.
const TOLD_FOR: Duration = Duration::from_secs(3600);

/// Whether a node with this identity listens at this address.
pub type Listens = Arc<dyn Fn(NodeId, SocketAddr) -> BoxFuture<'static, bool> + Send + Sync>;

/// Another server has this server's identity, and was here first.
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

/// Asks the others, if this server is not where the city knows it. When nobody answers, it is taken for the only one.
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

/// Asks again for as long as the city knows this server elsewhere: when everything was switched on at once, nobody may have
/// answered at the start.
pub async fn watch(transport: Arc<dyn Transport>, published: Published, address: SocketAddr) {
    loop {
        tokio::time::sleep(WATCH_INTERVAL).await;
        if let Err(second) = check(&*transport, &published.state(), address).await {
            // The process ends. Its next start is told the same before it takes part in anything.
            panic!("{second}");
        }
    }
}

/// Those that this node was asked by.
#[derive(Default)]
pub struct SecondServers(Mutex<BTreeMap<NodeId, (SecondServer, Instant)>>);

impl SecondServers {
    fn known(&self) -> MutexGuard<'_, BTreeMap<NodeId, (SecondServer, Instant)>> {
        self.0.lock().expect("nothing panics while it holds this lock")
    }

    /// Answers a node that says that it is at `second`: where else somebody with its identity runs.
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
        let known = self.known().insert(node, (SecondServer { first, second }, Instant::now()));
        if known.is_none() {
            tracing::warn!(%node, %first, %second, "two servers have one identity; the second takes no part");
        }
        Some(first)
    }

    /// With the node that they claim to be.
    pub fn list(&self) -> Vec<(NodeId, SecondServer)> {
        let mut known = self.known();
        known.retain(|_, (_, at)| at.elapsed() < TOLD_FOR);
        known.iter().map(|(node, (second, _))| (*node, *second)).collect()
    }
}
