//! A backend: how it is reached, its health, and its load.

use std::{
    io,
    net::SocketAddr,
    ops::Deref,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use scp_host::{gateway::Stream, lock};
use scp_model::{database::endpoint::NodeAddress, site::routing};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::{http::upstream::IdleConnections, sockets::Sockets, tunnel::Peer};
use crate::{Health, digest};

pub(super) struct Backend {
    pub id: String,
    /// The value of the sticky session cookie that selects this backend.
    pub cookie: String,
    pub address: SocketAddr,
    place: NodeAddress,
    namespace: String,
    /// The tunnel to the backend's node; `None` if the backend is on this node.
    peer: Option<Arc<Peer>>,
    active: AtomicUsize,
    pub condition: Mutex<Condition>,
    pub idle: IdleConnections,
    /// Cancelled when the backend leaves its pool.
    pub removed: CancellationToken,
}

#[derive(Default)]
pub(super) struct Condition {
    pub health: Health,
    /// The backend has responded to a client since the last check.
    pub has_responded: bool,
    /// When the first HTTP request was forwarded since the backend's last response.
    pub awaited_since: Option<Instant>,
    pub is_being_checked: bool,
    /// The last check connected and got no response in time.
    pub was_slow: bool,
    /// Number of consecutive monitor checks whose result contradicts `health`.
    pub contradictions: u8,
}

/// A guard that counts as one active request or connection of a backend.
pub(super) struct Lease(Arc<Backend>);

impl Deref for Lease {
    type Target = Arc<Backend>;

    fn deref(&self) -> &Arc<Backend> {
        &self.0
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.0.active.fetch_sub(1, Relaxed);
    }
}

impl Backend {
    pub fn new(spec: &routing::Backend, peer: Option<Arc<Peer>>) -> Arc<Self> {
        Arc::new(Self {
            id: spec.id.clone(),
            cookie: digest(spec.id.as_bytes()),
            address: spec.address,
            place: spec.place,
            namespace: spec.namespace.clone(),
            peer,
            active: AtomicUsize::new(0),
            condition: Mutex::default(),
            idle: IdleConnections::default(),
            removed: CancellationToken::new(),
        })
    }

    /// Whether this backend matches `spec`. A draining backend's address is not compared: it gets no new
    /// connections, and the address is unknown once its instance is evicted.
    pub fn is(&self, spec: &routing::Backend) -> bool {
        let routing::Backend { id, place, namespace, address, is_draining } = spec;
        (id, place, namespace) == (&self.id, &self.place, &self.namespace)
            && (*is_draining || *address == self.address)
    }

    pub fn lease(self: &Arc<Self>) -> Lease {
        self.active.fetch_add(1, Relaxed);
        Lease(self.clone())
    }

    pub fn active(&self) -> usize {
        self.active.load(Relaxed)
    }

    pub fn is_remote(&self) -> bool {
        self.peer.is_some()
    }

    pub fn is_server_unreachable(&self) -> bool {
        self.peer.as_ref().is_some_and(|peer| peer.is_unreachable())
    }

    pub fn health(&self) -> Health {
        if self.is_server_unreachable() { Health::Unhealthy } else { lock(&self.condition).health }
    }

    pub fn record_response(&self) {
        let mut condition = lock(&self.condition);
        condition.has_responded = true;
        condition.awaited_since = None;
    }

    pub fn close(&self) {
        self.removed.cancel();
        self.idle.clear();
    }

    /// Does `work`, unless the backend leaves its pool first.
    pub async fn while_member<T>(&self, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        tokio::select! {
            biased;
            () = self.removed.cancelled() => Err(io::Error::other("the backend has left its pool")),
            result = work => result,
        }
    }

    /// Connects to the backend. A failure marks it unhealthy.
    pub async fn connect(&self, sockets: &Sockets, patience: Duration) -> io::Result<Box<dyn Stream>> {
        self.open(sockets, patience).await.inspect_err(|error| self.fail(error))
    }

    /// Connects to the backend without affecting its health.
    pub async fn open(&self, sockets: &Sockets, patience: Duration) -> io::Result<Box<dyn Stream>> {
        let connect = async {
            if let Some(peer) = &self.peer {
                return Ok(Box::new(peer.open(&self.id).await?) as Box<dyn Stream>);
            }
            let socket = sockets.create(Some(&self.namespace), self.address).await?;
            socket.set_nodelay(true)?;
            Ok(Box::new(socket.connect(self.address).await?))
        };

        let result = timeout(patience, self.while_member(connect)).await;
        result.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    }

    pub fn fail(&self, error: &io::Error) {
        let mut condition = lock(&self.condition);
        // Reset the counter, so that earlier failed checks do not count towards the recovery.
        condition.contradictions = 0;

        let before = std::mem::replace(&mut condition.health, Health::Unhealthy);
        drop(condition);
        if before != Health::Unhealthy && !self.removed.is_cancelled() {
            tracing::info!(backend = self.id, %error, "a backend is unhealthy");
        }
        self.idle.clear();
    }
}
