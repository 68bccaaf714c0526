//! Admits a new server with a join token: the state decides, and a voter issues the certificate.
//!
//! ```text
//!   new server ─▶ any node ─▶ has the city key? ─no─▶ forward to a node that has it
//!                               │yes
//!                               ▼
//!           Raft has dropped the server's previous membership, if any
//!                               ▼
//!                    AdmitNode ─▶ applied ─▶ certificate issued ─▶ JoinReply
//! ```
//! A crash between admission and issuing leaves an admitted node without a certificate; the node repeats its join with the
//! same token and gets one.
//!
//! A server that needs an administrator's approval is refused, and its request is recorded. It repeats its join afterwards.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use scp_backend::ClusterError;
use scp_mesh::{JoinRefusal, JoinReply, JoinRequest, Stranger, join::Peer, token::JoinSecret};
use scp_model::{
    Actor, Command, Country, NodeId, Rejection, Subject,
    command::{AdmitNode, RequestJoin},
    node::NodeProfile,
};
use tokio::time::Instant;

use crate::{
    consensus::proposer::{PROPOSE_TIMEOUT, Proposer},
    identity::{issuer::Issuer, removal},
    peers::wire::{self, Admit},
};

/// The country of a server that states no location. `ZZ` is reserved for private use in ISO 3166-1.
pub const COUNTRY_UNKNOWN: &str = "ZZ";

/// Timeout of a forwarded admission: long enough for the decision and the response.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(PROPOSE_TIMEOUT.as_secs() + 2);

/// Timeout for the Raft group to release a removed node, which normally takes a second. It is well below the
/// join's own timeout.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(8);
const RELEASE_PAUSE: Duration = Duration::from_millis(100);

/// Maximum number of nodes queried for the city key. Each query takes up to two seconds, during which the
/// join waits.
const HOLDERS_ASKED_MAX: usize = 8;

const NO_KEY: &str = "none of its nodes that can be reached holds the city key, without which no certificate is \
                      issued. An operator brings back the nodes that are down (scpctl node list), or puts back \
                      the file identity/city.key in the data directory of one";

/// Admits new servers, or forwards their requests to a voter.
pub struct Admitter {
    pub proposer: Proposer,
    pub issuer: Arc<Issuer>,
}

impl Admitter {
    pub async fn join(&self, stranger: Stranger, request: JoinRequest) -> Result<JoinReply, JoinRefusal> {
        if self.issuer.has_key() {
            self.admit(stranger, request).await
        } else {
            self.forward(stranger, request).await
        }
    }

    /// Decides a join request on this node.
    pub async fn admit(&self, stranger: Stranger, request: JoinRequest) -> Result<JoinReply, JoinRefusal> {
        // Check for the CA's key before changing anything: an admission that issues no certificate would use
        // up the join token.
        if !self.issuer.has_key() {
            return Err(JoinRefusal::Unavailable { why: NO_KEY.into() });
        }

        self.await_release(stranger.node()).await?;

        let state = self.proposer.published.state();
        let city = state.city.as_ref();
        let city =
            city.ok_or_else(|| JoinRefusal::Unavailable { why: "the city is not initialised".into() })?;
        let profile = located(request.profile, city.country);

        let admission = AdmitNode {
            token: request.token,
            secret_digest: JoinSecret(request.secret).digest(),
            node: stranger.node(),
            public_key: stranger.public_key,
            profile: profile.clone(),
        };
        let command = Command::AdmitNode(Box::new(admission.clone()));
        let answer =
            self.proposer.command(Actor::Node(stranger.node()), command).await.map_err(unavailable)?;
        if let Err(Rejection::WrongState { subject: Subject::JoinToken(_), .. }) = answer.result {
            return self.request_approval(admission).await;
        }
        answer.result?;

        let certificate = self
            .issuer
            .issue(stranger.public_key, &profile)
            .map_err(|error| JoinRefusal::Unavailable { why: error.to_string() })?;
        self.reply(certificate, answer.index)
    }

    /// Records that the server waits for an administrator, and refuses it.
    async fn request_approval(&self, admission: AdmitNode) -> Result<JoinReply, JoinRefusal> {
        let node = admission.node;
        let name = admission.profile.name.to_string();
        let command = Command::RequestJoin(Box::new(RequestJoin { admission }));
        self.proposer.command(Actor::Node(node), command).await.map_err(unavailable)?.result?;
        Err(JoinRefusal::ApprovalNeeded { name, node })
    }

    /// Waits until Raft has removed a server that has just left. The server may rejoin with an empty log, and
    /// if it were still in the group, it would vote without the entries that it once acknowledged.
    async fn await_release(&self, node: NodeId) -> Result<(), JoinRefusal> {
        let deadline = Instant::now() + RELEASE_TIMEOUT;
        loop {
            // Catch up with everything that the leader has committed, including membership changes.
            self.proposer
                .raft
                .linearizable()
                .await
                .map_err(|error| JoinRefusal::Unavailable { why: error.to_string() })?;

            let lingers = {
                let status = self.proposer.raft.status();
                let status = status.borrow();
                status.voters.contains(&node) || status.learners.contains(&node)
            };
            // Do not wait for a current member: it was admitted, and only repeats its request because the
            // response was lost.
            if !lingers || self.proposer.published.state().nodes.contains_key(&node) {
                return Ok(());
            }
            if Instant::now() > deadline {
                let why = "the Raft group has not yet removed this server, which left a moment ago".into();
                return Err(JoinRefusal::Unavailable { why });
            }

            tokio::time::sleep(RELEASE_PAUSE).await;
        }
    }

    /// Picks another node that can issue a certificate. Prefers the leader, then a voter, then a recent
    /// former voter.
    async fn find_key_holder(&self) -> Result<NodeId, JoinRefusal> {
        let status = self.proposer.raft.status().borrow().clone();
        let state = self.proposer.published.state();
        let others = state.nodes_up().map(|node| node.id).filter(|id| !status.voters.contains(id));
        let known = status.leader.into_iter().chain(status.voters.iter().copied()).chain(others);

        let mut asked = BTreeSet::from([self.proposer.me()]);
        for node in known.take(HOLDERS_ASKED_MAX) {
            if asked.insert(node) && removal::holds_key(&self.proposer, &self.issuer, node).await {
                return Ok(node);
            }
        }

        let why = match status.leader {
            None => {
                "it has no leader: an election is in progress, or a majority of its voters is out of reach"
            }
            Some(_) => NO_KEY,
        };
        Err(JoinRefusal::Unavailable { why: why.into() })
    }

    async fn forward(&self, stranger: Stranger, request: JoinRequest) -> Result<JoinReply, JoinRefusal> {
        let holder = self.find_key_holder().await?;
        let Stranger { public_key, address } = stranger;
        let request = Admit { public_key, address, request: Box::new(request) };
        let reply = wire::call(&*self.proposer.transport, holder, request, FORWARD_TIMEOUT).await;
        reply.map_err(|error| JoinRefusal::Unavailable { why: error.to_string() })?
    }

    fn reply(&self, certificate: String, admitted_at: u64) -> Result<JoinReply, JoinRefusal> {
        let state = self.proposer.published.state();
        let Some(city) = &state.city else {
            return Err(JoinRefusal::Unavailable { why: "the city is not initialised".into() });
        };

        let status = self.proposer.raft.status().borrow().clone();
        let peer = |(id, node): (&NodeId, &scp_model::node::Node)| Peer {
            node: *id,
            address: node.profile.mesh_address,
            public_key: node.public_key,
            is_voter: status.voters.contains(id),
        };

        Ok(JoinReply {
            city: city.id,
            city_name: city.name.clone(),
            authority: city.ca_certificate.clone(),
            certificate,
            peers: state.nodes.iter().map(peer).collect(),
            leader: status.leader,
            admitted_at,
        })
    }
}

/// A server that states no location is assumed to be in the city's country.
pub(crate) fn located(profile: NodeProfile, city: Country) -> NodeProfile {
    let unknown: Country = COUNTRY_UNKNOWN.parse().expect("two upper-case letters");
    let country = if profile.country == unknown { city } else { profile.country };
    NodeProfile { country, ..profile }
}

fn unavailable(error: ClusterError) -> JoinRefusal {
    JoinRefusal::Unavailable { why: error.to_string() }
}
