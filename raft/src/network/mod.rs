//! The network interface to the other nodes: one request, one response.
//!
//! # Contract
//! - A call never waits for a call to another peer, however slow or partitioned that peer is, or
//!   for another call to the same peer: a heartbeat overtakes a large append.
//! - A call returns within `timeout`; the request may still arrive afterwards, late or twice.
//! - Requests are at most [`REQUEST_BYTES_MAX`] and are delivered completely or not at all, to
//!   [`Raft::answer`](crate::Raft::answer) of the peer, with the caller's authenticated id.
//! - Calls have no guaranteed order.

pub mod suite;

use std::{future::Future, pin::Pin, sync::Arc, time::Duration};

use bytes::Bytes;
use scp_model::NodeId;

/// Maximum size of a request or response: an append batch, or a chunk of a snapshot. It is a quarter of the
/// codec's limit, so that a mesh channel can bound its buffers.
pub const REQUEST_BYTES_MAX: usize = 16 << 20;

/// The peer did not answer. Whether it received the request is unknown.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("node {peer} is unreachable: {reason}")]
pub struct Unreachable {
    pub peer: NodeId,
    pub reason: String,
}

/// Carries requests to peers.
#[async_trait::async_trait]
pub trait Network: Send + Sync + 'static {
    async fn call(&self, peer: NodeId, request: Bytes, timeout: Duration) -> Result<Bytes, Unreachable>;
}

/// A node's request handler: [`Raft::answer`](crate::Raft::answer), or a test.
pub type Answerer = Arc<dyn Fn(NodeId, Bytes) -> Pin<Box<dyn Future<Output = Bytes> + Send>> + Send + Sync>;
