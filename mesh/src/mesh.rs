//! The node's single QUIC endpoint: it listens, dials, and carries every lane.
//!
//! ```text
//!   request/open ─▶ call ─▶ peer.way() ─┬─ link ──▶ stream on it
//!                                       └─ dial ──▶ TLS, check, hello ──▶ adopt, serve
//!   endpoint ─▶ serve::accept ─▶ TLS, check ─┬─ member:   hello, adopt, serve the lanes it may use
//!                                            ├─ joiner:   serve the join lane
//!                                            └─ neither:  closed with an error message
//! ```
//!
//! # Failure paths
//! - Peer dead: an unresponsive link is closed ([`pulse`]), dials fail, and callers get an error within their own timeouts.
//! - Peer restarted: it answers packets of the old connection with a stateless reset, and this node redials.
//! - Node removed from the city: its links are closed as soon as the state shows the removal.
//! - Certificate renewed: [`Mesh::reload`]; existing links keep running, and new links use the new certificate.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use quinn::{AckFrequencyConfig, AsyncUdpSocket, IdleTimeout, MtuDiscoveryConfig, Runtime, TransportConfig};
use scp_model::NodeId;
use tokio::sync::{mpsc, watch};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    call,
    certificate::Certificate,
    clock::Clock,
    identity::{Identity, NodeKey},
    lane::{INBOX_MAX, Lane, STREAMS_MAX},
    members::{Known, Members},
    peer::{CloseCode, Link, Peer, retire},
    pulse, restart, serve,
    tls::{self, Standing},
    transport::{Duplex, MeshError, Service, Transport},
};

/// Number of packets that a peer may receive before it must acknowledge them. Most traffic is requests and
/// responses, so the next packet back carries the acknowledgement; a separate one costs both sides as much as
/// a data packet.
const UNACKNOWLEDGED_MAX: u32 = 8;
/// The round-trip time assumed before the first response. A lost first packet is resent after three times
/// this. The value suits a city that spans more than a room and less than a continent.
const INITIAL_RTT: Duration = Duration::from_millis(100);
/// Flow control window of one stream. It holds a whole chunk, so that a transfer runs at full speed.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
/// Flow control window of one connection.
const CONNECTION_WINDOW_BYTES: u32 = 64 << 20;
/// The largest datagram that is tried on a path that carries more than Ethernet's usual 1,472 bytes, such as
/// jumbo frames or loopback. Larger is cheaper, because the work is per packet. But quinn passes ten at a
/// time to the kernel, and together they must stay below 64 KiB.
pub(crate) const DATAGRAM_BYTES_MAX: u16 = 6_500;
/// Interval between path MTU searches. It is long because paths hardly ever change, and a search sends a
/// dozen packets of the largest sizes.
const PATH_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// How long [`Mesh::shutdown`] waits for peers to learn that their connections are closed.
const GOODBYE: Duration = Duration::from_millis(500);

/// Where to listen.
#[derive(Debug, Clone)]
pub struct MeshConfig {
    /// Port 0 takes a free one; see [`Mesh::local_address`].
    pub listen: SocketAddr,
}

/// What the mesh needs from the node.
#[derive(Clone)]
pub struct Ports {
    pub service: Arc<dyn Service>,
    pub clock: Arc<dyn Clock>,
    /// `None` until the first snapshot of the state. Meanwhile every currently valid certificate of the
    /// city's CA counts as a member's.
    pub members: watch::Receiver<Option<Arc<Members>>>,
}

/// The endpoint could not be started.
#[derive(Debug, thiserror::Error)]
pub enum MeshStartError {
    #[error("cannot listen on {address}: {source}")]
    Listen { address: SocketAddr, source: std::io::Error },
    #[error("TLS cannot be set up: {why}")]
    Tls { why: String },
}

impl From<rustls::Error> for MeshStartError {
    fn from(error: rustls::Error) -> Self {
        Self::Tls { why: error.to_string() }
    }
}

/// A handle to this node's mesh. Clones share the same instance.
#[derive(Clone)]
pub struct Mesh {
    pub(crate) shared: Arc<Shared>,
}

/// State shared by all tasks of one mesh.
pub(crate) struct Shared {
    pub(crate) key: NodeKey,
    pub(crate) endpoint: quinn::Endpoint,
    pub(crate) ports: Ports,
    papers: Mutex<Papers>,
    peers: Mutex<BTreeMap<NodeId, Arc<Peer>>>,
    inboxes: Mutex<Inboxes>,
    /// The nodes whose removal this process has seen. [`Members::known_until`] alone would mistake a node
    /// that was removed seconds after its certificate was issued for one that has just joined.
    removed: Mutex<BTreeSet<NodeId>>,
    /// Whether the mesh opened the socket itself, and must therefore release it at shutdown.
    owns_socket: AtomicBool,
    pub(crate) cancel: CancellationToken,
    pub(crate) tasks: TaskTracker,
}

/// Readers of one-way messages, by lane.
type Inboxes = [Option<mpsc::Sender<(NodeId, Bytes)>>; Lane::ALL.len()];

/// The credentials and configurations that a reload replaces.
struct Papers {
    authority: Vec<u8>,
    ours: Certificate,
    clients: ClientConfigs,
}

/// The configurations for dialing.
struct ClientConfigs {
    members: quinn::ClientConfig,
    other_cities: quinn::ClientConfig,
}

impl Papers {
    fn new(identity: &Identity, clients: ClientConfigs) -> Self {
        let authority = identity.authority_der().to_vec();
        Self { authority, ours: identity.certificate().clone(), clients }
    }
}

impl Mesh {
    /// Listens, and serves members and unauthenticated peers from now on.
    pub async fn start(config: MeshConfig, identity: Identity, ports: Ports) -> Result<Self, MeshStartError> {
        let listen = |source| MeshStartError::Listen { address: config.listen, source };
        let runtime: Arc<dyn Runtime> = Arc::new(quinn::TokioRuntime);
        let socket = std::net::UdpSocket::bind(config.listen).map_err(listen)?;
        let socket = runtime.wrap_udp_socket(socket).map_err(listen)?;
        let mesh = Self::start_on(socket, runtime, identity, ports)?;
        mesh.shared.owns_socket.store(true, Ordering::Relaxed);
        Ok(mesh)
    }

    /// Like [`Mesh::start`], on the caller's socket and runtime, such as a simulated network.
    pub fn start_on(
        socket: Arc<dyn AsyncUdpSocket>,
        runtime: Arc<dyn Runtime>,
        identity: Identity,
        ports: Ports,
    ) -> Result<Self, MeshStartError> {
        let (server, clients) = tls_configs(&identity)?;
        let endpoint = quinn::Endpoint::new_with_abstract_socket(
            restart::endpoint_config(&identity.key),
            Some(server),
            socket,
            runtime,
        );

        let unspecified = SocketAddr::from(([0, 0, 0, 0], 0));
        let endpoint = endpoint.map_err(|source| MeshStartError::Listen { address: unspecified, source })?;
        let shared = Arc::new(Shared {
            key: identity.key.clone(),
            endpoint,
            ports,
            papers: Mutex::new(Papers::new(&identity, clients)),
            peers: Mutex::default(),
            inboxes: Mutex::default(),
            removed: Mutex::default(),
            owns_socket: AtomicBool::new(false),
            cancel: CancellationToken::new(),
            tasks: TaskTracker::new(),
        });

        shared.spawn(serve::accept(shared.clone()));
        shared.spawn(follow_members(shared.clone()));
        shared.spawn(pulse::watch(shared.clone()));
        Ok(Self { shared })
    }

    pub fn local_address(&self) -> SocketAddr {
        self.shared.endpoint.local_addr().expect("a bound socket has an address")
    }

    /// Sets a peer's address; `None` forgets it. A new address is tried immediately.
    pub fn set_address(&self, peer: NodeId, address: Option<SocketAddr>) {
        if peer == self.shared.us() {
            return;
        }
        for link in self.shared.peer(peer).set_address(address) {
            self.shared.spawn(retire(link));
        }
    }

    /// Whether a node with this identity listens at this address, regardless of its recorded address.
    pub async fn listens(&self, node: NodeId, address: SocketAddr) -> bool {
        call::listens(&self.shared, node, address).await
    }

    /// Uses a renewed certificate for new connections. Open connections stay, except those that were only for
    /// renewal.
    pub fn reload(&self, identity: Identity) -> Result<(), MeshStartError> {
        if identity.id() != self.shared.us() {
            return Err(MeshStartError::Tls { why: "the certificate is another node's".into() });
        }

        let (server, clients) = tls_configs(&identity)?;
        self.shared.endpoint.set_server_config(Some(server));
        *self.shared.papers() = Papers::new(&identity, clients);

        for link in self.shared.links().into_iter().filter(|link| link.standing == Standing::RenewOnly) {
            link.close(CloseCode::Reauthenticate, "the certificate was renewed");
        }

        Ok(())
    }

    /// Peers with an open connection.
    pub fn connected(&self) -> Vec<NodeId> {
        let mut peers: Vec<_> = self.shared.links().iter().map(|link| link.peer).collect();
        peers.dedup();
        peers
    }

    /// Peers with an open connection, each with its address.
    pub fn whereabouts(&self) -> Vec<(NodeId, SocketAddr)> {
        self.shared.links().iter().map(|link| (link.peer, link.connection.remote_address())).collect()
    }

    /// Closes all connections, stops the mesh and frees the port. Requests in progress fail.
    pub async fn shutdown(&self) {
        let shared = &self.shared;
        shared.cancel.cancel();
        shared.endpoint.close(CloseCode::Goodbye.number().into(), b"the node stops");
        shared.tasks.close();

        let gone = async {
            shared.tasks.wait().await;
            shared.endpoint.wait_idle().await;
        };

        // Limit the wait, because a dead peer never confirms.
        let _ = tokio::time::timeout(GOODBYE, gone).await;
        if shared.owns_socket.load(Ordering::Relaxed) {
            shared.let_go_of_the_port();
        }
    }
}

#[async_trait]
impl Transport for Mesh {
    fn node(&self) -> NodeId {
        self.shared.us()
    }

    async fn request(
        &self,
        peer: NodeId,
        lane: Lane,
        request: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, MeshError> {
        call::request(&self.shared, call::Call { peer, lane, timeout }, request).await
    }

    async fn open(&self, peer: NodeId, opening: Bytes, timeout: Duration) -> Result<Duplex, MeshError> {
        call::open(&self.shared, call::Call { peer, lane: Lane::Bulk, timeout }, opening).await
    }

    fn send(&self, peer: NodeId, lane: Lane, message: Bytes) -> Result<(), MeshError> {
        call::send(&self.shared, peer, lane, message)
    }

    fn inbox(&self, lane: Lane) -> mpsc::Receiver<(NodeId, Bytes)> {
        let (sender, receiver) = mpsc::channel(INBOX_MAX);
        self.shared.inboxes()[lane.index()] = Some(sender);
        receiver
    }
}

impl Shared {
    pub(crate) fn us(&self) -> NodeId {
        self.key.id()
    }

    fn papers(&self) -> MutexGuard<'_, Papers> {
        self.papers.lock().expect("nothing panics while it holds this lock")
    }

    fn inboxes(&self) -> MutexGuard<'_, Inboxes> {
        self.inboxes.lock().expect("nothing panics while it holds this lock")
    }

    pub(crate) fn client_config(&self) -> quinn::ClientConfig {
        self.papers().clients.members.clone()
    }

    pub(crate) fn config_for_cities(&self) -> quinn::ClientConfig {
        self.papers().clients.other_cities.clone()
    }

    /// The peer's entry, which is created if it is new.
    pub(crate) fn peer(&self, id: NodeId) -> Arc<Peer> {
        self.peers().entry(id).or_insert_with(|| Peer::new(self.us(), id)).clone()
    }

    pub(crate) fn known_peer(&self, id: NodeId) -> Option<Arc<Peer>> {
        self.peers().get(&id).cloned()
    }

    fn peers(&self) -> MutexGuard<'_, BTreeMap<NodeId, Arc<Peer>>> {
        self.peers.lock().expect("nothing panics while it holds this lock")
    }

    fn removed(&self) -> MutexGuard<'_, BTreeSet<NodeId>> {
        self.removed.lock().expect("nothing panics while it holds this lock")
    }

    /// The member that is known to listen at the address.
    pub(crate) fn peer_at(&self, address: SocketAddr) -> Option<NodeId> {
        let members = self.ports.members.borrow().clone();
        let is_member = |id: &NodeId| members.as_ref().is_none_or(|members| members.contains_key(id));
        let peers = self.peers();
        peers.values().filter(|peer| peer.address() == Some(address)).map(|peer| peer.id).find(is_member)
    }

    pub(crate) fn links(&self) -> Vec<Arc<Link>> {
        let peers: Vec<_> = self.peers().values().cloned().collect();
        peers.iter().flat_map(|peer| peer.links()).collect()
    }

    /// Checks the peer's certificate after a handshake. Our own certificate is checked too, because its
    /// expiry restricts the connection just as the peer's would.
    pub(crate) fn judge(
        &self,
        connection: &quinn::Connection,
    ) -> Result<(Certificate, Standing), tls::Outsider> {
        let chain = peer_chain(connection).unwrap_or_default();
        let members = self.ports.members.borrow().clone();

        let now = self.ports.clock.now();
        let (authority, we_are_valid) = {
            let papers = self.papers();
            (papers.authority.clone(), papers.ours.is_valid_at(now))
        };
        let (facts, standing) = tls::judge(&chain, &authority, members.as_deref(), now)?;
        if self.removed().contains(&facts.node()) {
            return Err(tls::Outsider::NotAMember(facts.node()));
        }

        Ok((facts, if we_are_valid { standing } else { Standing::RenewOnly }))
    }

    /// Delivers a one-way message, or drops it if the inbox is full. Gossip and probes are both repeated.
    pub(crate) fn deliver(&self, from: NodeId, lane: Lane, message: Bytes) {
        if let Some(inbox) = &self.inboxes()[lane.index()] {
            let _ = inbox.try_send((from, message));
        }
    }

    /// Frees the UDP port immediately, for the next mesh. quinn closes its socket only when the last handle
    /// is dropped, which may be much later, so this rebinds the closed endpoint to another socket.
    pub(crate) fn let_go_of_the_port(&self) {
        // Drop the peers' connections, because they also keep the socket open.
        self.peers().clear();
        // Rebind twice: quinn keeps the previous socket for packets in flight, so only the second rebind
        // drops ours.
        for _ in 0..2 {
            let elsewhere = std::net::UdpSocket::bind((std::net::Ipv4Addr::LOCALHOST, 0));
            if let Err(error) = elsewhere.and_then(|socket| self.endpoint.rebind(socket)) {
                tracing::warn!(%error, "the mesh's port stays taken until the process ends");
            }
        }
    }

    /// Runs a task until it is done or the mesh is shut down.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_boxed(Box::pin(task));
    }

    /// Not generic, so that tokio's task is compiled once and not for each caller.
    fn spawn_boxed(&self, task: futures::future::BoxFuture<'static, ()>) {
        let cancel = self.cancel.clone();
        self.tasks.spawn(async move {
            tokio::select! {
                () = cancel.cancelled() => {}
                () = task => {}
            }
        });
    }
}

/// The certificates that the peer sent, its own first.
pub(crate) fn peer_chain(
    connection: &quinn::Connection,
) -> Option<Vec<rustls::pki_types::CertificateDer<'static>>> {
    let identity = connection.peer_identity()?;
    identity.downcast::<Vec<rustls::pki_types::CertificateDer<'static>>>().ok().map(|chain| *chain)
}

/// Disconnects the nodes that the state no longer knows.
async fn follow_members(shared: Arc<Shared>) {
    let mut members = shared.ports.members.clone();
    let mut before: Option<Arc<Members>> = None;
    loop {
        let now = members.borrow_and_update().clone();
        if let Some(now) = &now {
            let gone = before.iter().flat_map(|before| before.keys()).filter(|id| !now.contains_key(id));
            let mut removed = shared.removed();
            removed.extend(gone);
            removed.retain(|id| !now.contains_key(id));

            let removed = removed.clone();
            let is_out = |link: &Arc<Link>| {
                removed.contains(&link.peer)
                    || before.as_ref().is_some_and(|before| now.excludes(link.peer, before))
                    || now.look_up(&link.certificate) == Known::Removed
            };

            for link in shared.links().into_iter().filter(is_out) {
                link.close(CloseCode::NotAMember, "the node was removed from the city");
            }

            // Forget non-members, unless they have an address: those may be in the next member list, and the
            // mesh's owner clears their address when it is obsolete.
            shared.peers().retain(|id, peer| now.contains_key(id) || peer.address().is_some());
        }

        before = now.or(before);
        if members.changed().await.is_err() {
            return;
        }
    }
}

/// The TLS configurations for accepting connections, and for dialing members and other cities.
fn tls_configs(identity: &Identity) -> Result<(quinn::ServerConfig, ClientConfigs), rustls::Error> {
    let server = tls::server(identity.chain(), identity.key.to_tls())?;
    let mut server = quinn::ServerConfig::with_crypto(Arc::new(server));
    let transport = Arc::new(between_members());
    server.transport_config(transport.clone());

    let client = tls::client(identity.chain(), identity.key.to_tls(), tls::ALPN_MESH)?;
    let mut client = quinn::ClientConfig::new(Arc::new(client));
    client.transport_config(transport);

    let of_cities = tls::client(identity.chain(), identity.key.to_tls(), tls::ALPN_CITY)?;
    let mut of_cities = quinn::ClientConfig::new(Arc::new(of_cities));
    of_cities.transport_config(Arc::new(transport_config(DATAGRAM_BYTES_MAX)));
    Ok((server, ClientConfigs { members: client, other_cities: of_cities }))
}

/// Transport settings between members. An idle connection stays open for long and sends nothing; [`pulse`]
/// monitors whether the peer is alive.
fn between_members() -> TransportConfig {
    let mut transport = transport_config(DATAGRAM_BYTES_MAX);
    let rest = IdleTimeout::try_from(pulse::REST).expect("minutes fit into a QUIC varint");
    transport.max_idle_timeout(Some(rest)).keep_alive_interval(None);
    transport
}

/// QUIC transport settings with keep-alives, as used by dialers that are not members. Datagrams grow up to
/// `datagram_bytes_max` if the path allows.
pub(crate) fn transport_config(datagram_bytes_max: u16) -> TransportConfig {
    let requests: usize = Lane::ALL.iter().map(|lane| lane.limits().requests_max).sum();
    let streams = u32::try_from(requests + STREAMS_MAX).expect("the limits are small");
    let messages = u32::try_from(Lane::Gossip.limits().requests_max + 1).expect("the limits are small");
    let mut datagrams = MtuDiscoveryConfig::default();
    datagrams.upper_bound(datagram_bytes_max).interval(PATH_INTERVAL);

    let mut acknowledging = AckFrequencyConfig::default();
    // A gap in the packet numbers is still acknowledged immediately, so the rarer ACKs do not delay the
    // retransmission of lost packets.
    acknowledging.ack_eliciting_threshold(UNACKNOWLEDGED_MAX.into()).reordering_threshold(1u32.into());

    let mut transport = TransportConfig::default();
    transport
        .ack_frequency_config(Some(acknowledging))
        .mtu_discovery_config(Some(datagrams))
        .max_idle_timeout(Some(IdleTimeout::try_from(pulse::IDLE).expect("5 s fit into a QUIC varint")))
        .keep_alive_interval(Some(pulse::KEEP_ALIVE))
        .initial_rtt(INITIAL_RTT)
        .max_concurrent_bidi_streams(streams.into())
        .max_concurrent_uni_streams(messages.into())
        .stream_receive_window(STREAM_WINDOW_BYTES.into())
        // With a smaller send window, a few image chunks on a slow link would fill it and block heartbeats.
        .send_window(CONNECTION_WINDOW_BYTES.into())
        .receive_window(CONNECTION_WINDOW_BYTES.into());
    transport
}
