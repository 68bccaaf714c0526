//! The interface between the city's components and the network: two traits and their errors.
//!
//! [`Transport`] sends to other nodes, and [`Service`] handles their requests. Production: [`crate::Mesh`]
//! (QUIC, mutual TLS). Tests and simulation: [`crate::memory`]. Both pass [`crate::suite`].
//!
//! # Guarantees
//! - A request is answered, refused or fails within its timeout; it is delivered at most once.
//! - A message on a one-way lane is delivered at most once, or lost. Sending never blocks.
//! - One peer's behaviour never delays calls to other peers.
//! - `from` is authenticated: it is derived from the key in the peer's certificate.

use std::{pin::Pin, task, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::BoxFuture;
use scp_model::{NodeId, texts};
use serde::{Deserialize, Serialize};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::mpsc,
};

use crate::{
    city::CityLink,
    join::{JoinRefusal, JoinReply, JoinRequest, Stranger},
    lane::Lane,
};

/// A node's means of sending to other nodes.
#[allow(clippy::too_many_arguments, reason = "async_trait's expansion carries the lint to the trait")]
#[async_trait]
pub trait Transport: Send + Sync + 'static {
    /// This node's id.
    fn node(&self) -> NodeId;

    /// Sends a request to `peer` and waits for its response. `timeout` includes the time to connect.
    #[allow(
        clippy::too_many_arguments,
        reason = "each of a type of its own: a struct would be taken apart again"
    )]
    async fn request(
        &self,
        peer: NodeId,
        lane: Lane,
        request: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, MeshError>;

    /// Opens a bidirectional byte stream on the bulk channel. `opening` states its purpose; the peer's
    /// [`Service::stream`] accepts or refuses it before this returns.
    async fn open(&self, peer: NodeId, opening: Bytes, timeout: Duration) -> Result<Duplex, MeshError>;

    /// Sends a one-way message (gossip and probe channels), best effort and without waiting. If there is no
    /// connection, one is started, and the message is sent if that connects soon.
    fn send(&self, peer: NodeId, lane: Lane, message: Bytes) -> Result<(), MeshError>;

    /// The receiver of a channel's one-way messages. Each channel has one reader: calling this again ends the
    /// earlier receiver.
    fn inbox(&self, lane: Lane) -> mpsc::Receiver<(NodeId, Bytes)>;
}

/// A node's handlers for incoming requests.
///
/// # Assumptions
/// - Every future may be dropped at any await: a second after the caller's deadline, when the connection
///   or the mesh ends. What must go on regardless belongs into a task of its own.
#[async_trait]
pub trait Service: Send + Sync + 'static {
    /// Handles a member's request.
    async fn answer(&self, from: NodeId, lane: Lane, request: Bytes) -> Result<Bytes, Refusal>;

    /// Handles a byte stream that a member opens: rejects it, or returns its handler.
    async fn stream(&self, from: NodeId, opening: Bytes) -> Result<StreamHandler, Refusal>;

    /// Handles a connection from a node that claims to be of another city. It must be checked against the
    /// treaties before anything is read. The link ends when this returns.
    async fn city(&self, link: CityLink) {
        link.close("this node has no treaties");
    }

    /// Handles a join request from a server with a token. Its clock, protocol and address have been checked.
    async fn join(&self, from: Stranger, request: JoinRequest) -> Result<JoinReply, JoinRefusal>;
}

/// Serves an accepted byte stream until it is done.
pub type StreamHandler = Box<dyn FnOnce(Duplex) -> BoxFuture<'static, ()> + Send>;

/// A bidirectional byte stream. `shutdown` ends the sending direction, and dropping it ends both.
pub struct Duplex {
    pub reader: Box<dyn AsyncRead + Send + Unpin>,
    pub writer: Box<dyn AsyncWrite + Send + Unpin>,
}

impl AsyncRead for Duplex {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut task::Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> task::Poll<std::io::Result<()>> {
        Pin::new(&mut self.reader).poll_read(cx, buf)
    }
}

impl AsyncWrite for Duplex {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut task::Context<'_>,
        buf: &[u8],
    ) -> task::Poll<std::io::Result<usize>> {
        Pin::new(&mut self.writer).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut task::Context<'_>) -> task::Poll<std::io::Result<()>> {
        Pin::new(&mut self.writer).poll_flush(cx)
    }

    fn poll_shutdown(
        mut self: Pin<&mut Self>,
        cx: &mut task::Context<'_>,
    ) -> task::Poll<std::io::Result<()>> {
        Pin::new(&mut self.writer).poll_shutdown(cx)
    }
}

impl std::fmt::Debug for Duplex {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Duplex")
    }
}

/// The peer received the request and refuses it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{why}")]
pub struct Refusal {
    pub kind: RefusalKind,
    pub why: String,
}

impl Refusal {
    pub fn new(kind: RefusalKind, why: impl Into<String>) -> Self {
        Self { kind, why: why.into() }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum RefusalKind {
    /// The node is overloaded. The same request may succeed in a moment.
    Busy,
    /// This node cannot serve the request, or not now (for example, it is not the leader); another may.
    NotHere,
    /// The request's subject does not exist.
    NotFound,
    /// The node cannot interpret the request. Retrying does not help.
    Invalid,
    /// The caller may not use this channel.
    Forbidden,
    /// The node tried and failed.
    Failed,
}

/// Why a peer gave no response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MeshError {
    /// No connection could be made, for the given reason. Nothing was sent.
    #[error("{}", texts::node_cannot_be_reached_why(peer, why))]
    Unreachable { peer: NodeId, why: String },
    /// No response arrived in time. The request may have been executed.
    #[error("{}", texts::node_did_not_answer_within_ms(peer, timeout_ms))]
    Timeout { peer: NodeId, timeout_ms: u64 },
    /// The connection broke while the request was in progress, so it may have been executed.
    #[error("the connection to {peer} broke: {why}")]
    Broken { peer: NodeId, why: String },
    #[error("{peer} refuses: {refusal}")]
    Refused { peer: NodeId, refusal: Refusal },
    /// The message exceeds the channel's limit; nothing was sent.
    #[error("{length} bytes exceed the {limit} that one {lane:?} message may have")]
    TooLarge { lane: Lane, length: usize, limit: usize },
    /// One of the two certificates has expired. Only the renewal channel is open until it is renewed.
    #[error("the certificate between this node and {peer} has expired: it must be renewed first")]
    CertificateExpired { peer: NodeId },
    /// This node or the peer is not, or is no longer, a member of the city.
    #[error("{peer} and this node are not members of one city: {why}")]
    NotAMember { peer: NodeId, why: String },
    /// The limit of concurrent requests to this peer is reached. Nothing was sent.
    #[error("too many requests to {peer} are in progress")]
    Busy { peer: NodeId },
    /// This node's mesh was shut down.
    #[error("the mesh is shut down")]
    ShutDown,
}

impl MeshError {
    /// Whether the request certainly was not executed, so that even one without an id may be sent elsewhere.
    pub fn is_before_delivery(&self) -> bool {
        match self {
            Self::Unreachable { .. }
            | Self::TooLarge { .. }
            | Self::CertificateExpired { .. }
            | Self::NotAMember { .. }
            | Self::Busy { .. }
            | Self::ShutDown => true,
            Self::Refused { refusal, .. } => match refusal.kind {
                RefusalKind::Busy
                | RefusalKind::NotHere
                | RefusalKind::NotFound
                | RefusalKind::Invalid
                | RefusalKind::Forbidden => true,
                RefusalKind::Failed => false,
            },
            Self::Timeout { .. } | Self::Broken { .. } => false,
        }
    }
}
