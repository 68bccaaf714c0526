//! Joining a city: `scpctl join ADDRESS TOKEN`.
//!
//! ```text
//! joining server                                        any node of the city
//!   TLS, the token's fingerprint must be the city's  ▶  (unauthenticated: only the join lane)
//!   Examine{protocol, addresses, name}               ▶  protocol, clock, address checked
//!                                                    ◀  Examined{clock, the observed source address}
//!   padded datagrams                                ◀▶  echoed: loss, MTU
//!   a packet from the address it will listen on     ◀▶  answered, if the city reaches that address
//!   JoinRequest{token id, secret, profile, clock}    ▶  Service::join: AdmitNode is proposed, applied
//!                                                    ◀  JoinReply{certificate, members} or JoinRefusal
//! ```
//!
//! # Guarantees
//! - The joining server sends the secret only to a city that has proved the token's fingerprint.
//! - Nothing changes on either side until the city's state has admitted the node. Possible problems are checked before the
//!   token is consumed.
//! - If the response is lost, the node retries with the same token and gets its response: the state admits the same node again,
//!   and no other.

mod client;
mod error;
mod network;
mod reach;
pub(crate) mod server;

use std::net::SocketAddr;

use scp_model::{CityId, JoinTokenId, Name, NodeId, PublicKey, Timestamp, node::NodeProfile};
use serde::{Deserialize, Serialize};

pub use self::{
    client::{JoinConfig, Joined, join},
    error::{JoinError, JoinRefusal},
};

/// The most that the clocks of a joining server and the city may differ, in milliseconds.
pub const CLOCK_SKEW_MS_MAX: u64 = 5_000;

/// A peer that is not a member yet, with what the TLS handshake proved about it. Can be forwarded to the
/// leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stranger {
    /// The joining server has proved that it has the private key.
    pub public_key: PublicKey,
    pub address: SocketAddr,
}

impl Stranger {
    /// The id that the peer will have as a member.
    pub fn node(&self) -> NodeId {
        crate::certificate::node_id(&self.public_key)
    }
}

/// A request to become a member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinRequest {
    pub token: JoinTokenId,
    pub secret: [u8; 16],
    pub profile: NodeProfile,
    /// The joining server's clock when it sent this.
    pub clock: Timestamp,
}

/// A member that the new node can talk to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    pub node: NodeId,
    pub address: SocketAddr,
    pub public_key: PublicKey,
    pub is_voter: bool,
}

/// The new member's credentials.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinReply {
    pub city: CityId,
    pub city_name: Name,
    /// PEM of the authority's certificate.
    pub authority: String,
    /// PEM of the node's certificate.
    pub certificate: String,
    pub peers: Vec<Peer>,
    pub leader: Option<NodeId>,
    /// Raft index at which the node was admitted.
    pub admitted_at: u64,
}

#[cfg(test)]
mod tests;
