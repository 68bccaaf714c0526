//! Updates everything that depends on the city's members from the state: keys and addresses in the mesh,
//! observer assignments, and gossip peers.

use std::{net::SocketAddr, sync::Arc};

use scp_mesh::{
    Members,
    gossip::cell::Roster,
    observe::{Seat, Watchlist},
};
use scp_model::{NodeId, node::Node};
use scp_raft::Raft;
use scp_state::State;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::consensus::machine::Published;

/// Updates the mesh's address book.
pub type SetAddress = Arc<dyn Fn(NodeId, Option<SocketAddr>) + Send + Sync>;

fn authority(state: &State) -> Option<&String> {
    state.city.as_ref().map(|city| &city.ca_certificate)
}

/// Keeps the mesh's addresses, member list, watchlist and gossip roster in line with the state.
pub struct Follow {
    pub published: Published,
    pub raft: Raft,
    /// Passes a member's current address to the mesh. `None` means that it is no longer a member.
    pub set_address: SetAddress,
    pub members: watch::Sender<Option<Arc<Members>>>,
    pub watchlist: watch::Sender<Arc<Watchlist>>,
    pub roster: watch::Sender<Arc<Roster>>,
}

impl Follow {
    pub async fn run(self, stop: CancellationToken) {
        let mut applied = self.published.applied();
        let mut status = self.raft.status();
        let mut seen = State::default();
        let mut leader = None;
        loop {
            let state = self.published.state();
            let (now_leading, voters) = {
                let status = status.borrow_and_update();
                (status.leader, status.voters.clone())
            };

            // Compare the node tables by pointer, which is cheap and usually equal: most commands do not change them.
            if !seen.nodes.ptr_eq(&state.nodes)
                || leader != now_leading
                || authority(&seen) != authority(&state)
            {
                self.addresses(&seen, &state);
                self.publish(&state, now_leading, voters);
                seen = (*state).clone();
                leader = now_leading;
            }

            tokio::select! {
                () = stop.cancelled() => return,
                Ok(()) = applied.changed() => {}
                Ok(()) = status.changed() => {}
            }
        }
    }

    fn addresses(&self, old: &State, new: &State) {
        for (id, node) in &new.nodes {
            let address = node.profile.mesh_address;
            if old.nodes.get(id).map(|node| node.profile.mesh_address) != Some(address) {
                (self.set_address)(*id, Some(address));
            }
        }

        for (id, _) in old.nodes.iter().filter(|(id, _)| !new.nodes.contains_key(*id)) {
            (self.set_address)(*id, None);
        }
    }

    fn publish(&self, state: &State, leader: Option<NodeId>, voters: std::collections::BTreeSet<NodeId>) {
        if state.city.is_none() {
            return;
        }

        self.members.send_replace(crate::identity::issuer::members(state));
        let seat = |node: &Node| Seat { node: node.id, zone: node.profile.zone.clone(), is_up: node.is_up() };
        let seats = state.nodes.values().map(seat).collect();
        self.watchlist.send_replace(Arc::new(Watchlist { seats, leader }));

        let members = state.nodes.iter().map(|(id, node)| (*id, Node::is_up(node))).collect();
        self.roster.send_replace(Arc::new(Roster { members, voters }));
    }
}
