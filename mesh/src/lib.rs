//! Membership and networking between nodes: identity, CA, join, QUIC transport, gossip, failure detection.
//!
//! ```text
//!   identity ── key, certificate, CA certificate on disk              authority ── the CA: issues, seals its key
//!        │                                                                │
//!        ▼                 one QUIC endpoint per node, mutual TLS 1.3     │ join, renew
//!   Mesh (transport) ◀────────────────────────────────────────────────────┘
//!     lanes: raft · forward · bulk · renew   request and response, or a duplex byte stream
//!            gossip · probe                  one-way messages, best effort
//!            join                            the only lane for unauthenticated peers
//!     city: streams of a node of another city, under a treaty
//!        │
//!        ├── gossip   chitchat in cells of at most 200: facts and a slow view of liveness
//!        └── observe  heartbeats between each node and its few observers: fast failure detection
//! ```
//!
//! # Guarantees
//! - A peer *is* its ed25519 key: [`NodeId`](scp_model::NodeId) is derived from it and checked in every
//!   handshake. Names and addresses prove nothing.
//! - An unauthenticated peer reaches only the join lane. Another city's node
//!   reaches the streams of its link once a treaty with its city is found. A removed node reaches nothing. A member with an
//!   expired certificate reaches only the renew lane, where the certificate is renewed.
//! - Every queue, frame and number of requests in progress is bounded by a constant that documents its reason.
//! - A dead peer does not delay calls to other peers.
//!
//! # Caveats
//! - A request whose response is lost may have been executed: requests are idempotent, or carry an id.
//! - Gossip and heartbeats may be lost, and are repeated.

pub mod authority;
#[cfg(test)]
mod bad_frames;
mod call;
pub mod certificate;
pub mod city;
pub mod clock;
#[doc(hidden)]
pub mod fuzz;
pub mod gossip;
pub mod https;
pub mod identity;
pub mod join;
pub mod lane;
pub mod members;
pub mod memory;
pub mod mesh;
pub mod observe;
mod peer;
mod pulse;
pub mod renew;
mod restart;
mod serve;
pub mod stream;
mod succession;
pub mod suite;
#[cfg(test)]
mod testing;
mod tls;
pub mod token;
pub mod transport;
mod wire;

pub use authority::{Authority, AuthorityError, CityKey};
pub use city::CityLink;
pub use clock::{Clock, SystemClock};
pub use gossip::{Gossip, MemberView};
pub use https::{HttpsIdentity, HttpsKey, HttpsPapers};
pub use identity::{Identity, IdentityDirectory, IdentityError, NodeKey};
pub use join::{JoinError, JoinRefusal, JoinReply, JoinRequest, Stranger};
pub use lane::Lane;
pub use members::Members;
pub use mesh::{Mesh, MeshConfig, Ports};
pub use observe::Observer;
pub use tls::crypto_provider;
pub use token::{JoinToken, TokenError};
pub use transport::{Duplex, MeshError, Refusal, RefusalKind, Service, StreamHandler, Transport};
