//! The simulated network between hosts: unidirectional links with delay, loss and cuts.
//!
//! The network provides only the guarantees of [`Transport`]: a request arrives intact and at most once, or not at all; a
//! one-way message may be lost; order is not guaranteed. Alternatively it carries datagrams for the production mesh: see
//! [`crate::quic`].

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Context, Poll, Waker},
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use scp_mesh::{Duplex, Lane, MeshError, Refusal, Transport};
use scp_model::NodeId;
use tokio::sync::{mpsc, oneshot};

use crate::{
    clock::HostTime,
    entropy::SplitMix,
    federation::Border,
    quic::{Datagram, Path},
    trace::Trace,
};

/// A unidirectional link between two hosts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Link {
    pub delay_us: u64,
    /// Maximum extra delay, uniformly distributed.
    pub jitter_us: u64,
    pub loss_permille: u64,
}

/// A packet in flight.
#[derive(Debug, Clone)]
pub struct Packet {
    pub from: NodeId,
    pub to: NodeId,
    pub kind: PacketKind,
}

#[derive(Debug, Clone)]
pub enum PacketKind {
    Request { number: u64, lane: Lane, bytes: Bytes },
    Reply { number: u64, answer: Result<Bytes, Refusal> },
    OneWay { lane: Lane, bytes: Bytes },
    Datagram(Datagram),
}

/// All links, and the packets in flight on them.
pub struct Net {
    rng: SplitMix,
    default: Link,
    links: BTreeMap<(NodeId, NodeId), Link>,
    cuts: BTreeSet<(NodeId, NodeId)>,
    /// Hosts that are isolated from all others, regardless of other cuts and their healing.
    apart: BTreeSet<NodeId>,
    /// Servers whose kernel is powered off or paused, and until when.
    kernels_off: BTreeMap<NodeId, u64>,
    /// When each server last missed a liveness probe.
    missed_us: BTreeMap<NodeId, u64>,
    /// Packets in flight to each host, by time of arrival, then by number.
    ways: BTreeMap<NodeId, BTreeMap<(u64, u64), Packet>>,
    next: u64,
    /// The currently running host has sent a packet since [`Net::hush`].
    spoke: bool,
    listener: Option<Waker>,
    /// The host that owns each address.
    pub homes: BTreeMap<SocketAddr, NodeId>,
    pub path: Path,
    /// The network between the cities, in runs with two.
    pub border: Option<Border>,
    pub trace: Trace,
}

/// A shared handle to the network. The simulation has one thread, so the lock is never contended.
#[derive(Clone)]
pub struct SharedNet(Arc<Mutex<Net>>);

impl SharedNet {
    pub fn new(rng: SplitMix, default: Link) -> Self {
        Self(Arc::new(Mutex::new(Net {
            rng,
            default,
            links: BTreeMap::new(),
            cuts: BTreeSet::new(),
            apart: BTreeSet::new(),
            kernels_off: BTreeMap::new(),
            missed_us: BTreeMap::new(),
            ways: BTreeMap::new(),
            next: 0,
            spoke: false,
            listener: None,
            homes: BTreeMap::new(),
            path: Path::default(),
            border: None,
            trace: Trace::default(),
        })))
    }

    pub fn lock(&self) -> MutexGuard<'_, Net> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Ready once something was sent since [`Net::hush`].
    pub fn poll_spoke(&self, context: &Context<'_>) -> Poll<()> {
        let mut net = self.lock();
        if net.spoke {
            return Poll::Ready(());
        }

        if net.listener.as_ref().is_none_or(|known| !known.will_wake(context.waker())) {
            net.listener = Some(context.waker().clone());
        }

        Poll::Pending
    }
}

impl Net {
    pub fn set_default(&mut self, link: Link) {
        self.default = link;
    }

    pub fn set_link(&mut self, from: NodeId, to: NodeId, link: Link) {
        self.links.insert((from, to), link);
    }

    /// Cuts the link from `from` to `to`; the opposite direction is not affected.
    pub fn cut(&mut self, from: NodeId, to: NodeId) {
        self.cuts.insert((from, to));
    }

    /// Isolates a node in both directions until it rejoins.
    pub fn set_apart(&mut self, node: NodeId) {
        self.apart.insert(node);
    }

    pub fn rejoin(&mut self, node: NodeId) {
        self.apart.remove(&node);
    }

    /// Resets all links to their initial state.
    pub fn heal(&mut self) {
        self.cuts.clear();
        self.links.clear();
    }

    pub fn is_cut(&self, from: NodeId, to: NodeId) -> bool {
        self.cuts.contains(&(from, to)) || self.apart.contains(&from) || self.apart.contains(&to)
    }

    /// Makes a server's kernel unresponsive until `until_us`.
    pub fn set_kernel_off(&mut self, node: NodeId, until_us: u64) {
        self.kernels_off.insert(node, until_us);
    }

    pub fn set_kernel_on(&mut self, node: NodeId) {
        self.kernels_off.remove(&node);
    }

    /// Whether a server's kernel answers another server's probe, regardless of its process.
    pub fn kernel_answers(&mut self, now_us: u64, from: NodeId, to: NodeId) -> bool {
        let is_off = self.kernels_off.get(&to).is_some_and(|until_us| now_us < *until_us);
        let answers = !is_off && !self.is_cut(from, to) && !self.is_cut(to, from);
        if !answers {
            self.missed_us.insert(to, now_us);
        }
        answers
    }

    /// When a server's kernel last missed a probe.
    pub fn missed_us(&self, node: NodeId) -> Option<u64> {
        self.missed_us.get(&node).copied()
    }

    /// Clears the `spoke` flag before the next host runs.
    pub fn hush(&mut self) {
        self.spoke = false;
    }

    /// Sends a packet, which may be lost.
    fn send(&mut self, now_us: u64, packet: Packet) {
        let way = (packet.from, packet.to);
        let (link, is_stopped) =
            match self.border.as_mut().filter(|border| border.lies_on(packet.from, packet.to)) {
                Some(border) => (border.link, !border.lets_pass(now_us, packet.from, packet.to)),
                None => (self.links.get(&way).copied().unwrap_or(self.default), false),
            };
        let lost = is_stopped || self.is_cut(way.0, way.1) || self.rng.chance(link.loss_permille);

        let size = match &packet.kind {
            PacketKind::Request { bytes, .. } | PacketKind::OneWay { bytes, .. } => bytes.len(),
            PacketKind::Reply { answer, .. } => answer.as_ref().map_or(0, Bytes::len),
            PacketKind::Datagram(datagram) => datagram.bytes.len(),
        };
        self.trace.event(now_us, u64::from(lost), [packet.from.0 ^ packet.to.0.rotate_left(1), size as u64]);

        if lost {
            return;
        }

        let due_us = now_us + link.delay_us + self.rng.below(link.jitter_us + 1);
        let number = self.next;
        self.next += 1;
        self.ways.entry(packet.to).or_default().insert((due_us, number), packet);
        self.spoke = true;

        if let Some(listener) = &self.listener {
            listener.wake_by_ref();
        }
    }

    /// Sends a datagram, which may be duplicated.
    pub fn send_datagram(&mut self, now_us: u64, from: NodeId, to: SocketAddr, datagram: Datagram) {
        let Some(&to) = self.homes.get(&to) else { return };
        if datagram.bytes.len() > self.path.payload_bytes_max {
            return;
        }

        let packet = Packet { from, to, kind: PacketKind::Datagram(datagram) };
        if self.rng.chance(self.path.duplicate_permille) {
            self.send(now_us, packet.clone());
        }
        self.send(now_us, packet);
    }

    /// When the next packet arrives at a host.
    pub fn next_due(&self, to: NodeId) -> Option<u64> {
        self.ways.get(&to)?.first_key_value().map(|((due_us, _), _)| *due_us)
    }

    /// Overflows a paused host's buffer: of the packets due by `by_us`, all but the first `most` are dropped.
    pub fn overflow(&mut self, to: NodeId, by_us: u64, most: usize) {
        let Some(way) = self.ways.get_mut(&to) else { return };
        let lost: Vec<_> = way.keys().take_while(|key| key.0 <= by_us).skip(most).copied().collect();
        lost.iter().for_each(|key| drop(way.remove(key)));
    }

    /// Takes the packets that have reached a host by `by_us`, in order.
    pub fn arrived(&mut self, to: NodeId, by_us: u64) -> Vec<Packet> {
        let Some(way) = self.ways.get_mut(&to) else { return Vec::new() };
        let mut arrived = Vec::new();
        while let Some(first) = way.first_entry().filter(|first| first.key().0 <= by_us) {
            let packet = first.remove();
            // A cut also drops packets in flight, as a pulled cable does.
            let apart = self.apart.contains(&packet.from) || self.apart.contains(&packet.to);
            if !apart && !self.cuts.contains(&(packet.from, packet.to)) {
                arrived.push(packet);
            }
        }

        arrived
    }
}

/// A host's transport. It is recreated at each start, so responses to the previous process are dropped.
pub struct SimTransport {
    me: NodeId,
    net: SharedNet,
    time: Arc<HostTime>,
    waiting: Mutex<Waiting>,
}

#[derive(Default)]
struct Waiting {
    replies: BTreeMap<u64, oneshot::Sender<Result<Bytes, Refusal>>>,
    inboxes: BTreeMap<Lane, mpsc::Sender<(NodeId, Bytes)>>,
}

/// Capacity of an inbox. As in the real mesh, excess messages are dropped.
const INBOX_MAX: usize = scp_mesh::lane::INBOX_MAX;

impl SimTransport {
    pub fn new(me: NodeId, net: SharedNet, time: Arc<HostTime>) -> Arc<Self> {
        Arc::new(Self { me, net, time, waiting: Mutex::new(Waiting::default()) })
    }

    fn put(&self, to: NodeId, kind: PacketKind) {
        self.net.lock().send(self.time.city_us(), Packet { from: self.me, to, kind });
    }

    fn waiting(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends the answer to a request.
    pub fn reply(&self, to: NodeId, number: u64, answer: Result<Bytes, Refusal>) {
        self.put(to, PacketKind::Reply { number, answer });
    }

    /// Delivers a response to the waiting caller.
    pub fn answered(&self, number: u64, answer: Result<Bytes, Refusal>) {
        if let Some(waiter) = self.waiting().replies.remove(&number) {
            let _ = waiter.send(answer);
        }
    }

    /// Delivers a one-way message to its inbox.
    pub fn arrived(&self, from: NodeId, lane: Lane, bytes: Bytes) {
        if let Some(inbox) = self.waiting().inboxes.get(&lane) {
            let _ = inbox.try_send((from, bytes));
        }
    }
}

#[async_trait]
impl Transport for SimTransport {
    fn node(&self) -> NodeId {
        self.me
    }

    async fn request(
        &self,
        peer: NodeId,
        lane: Lane,
        request: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, MeshError> {
        let limit = lane.limits().bytes_max;
        if request.len() > limit {
            return Err(MeshError::TooLarge { lane, length: request.len(), limit });
        }

        let (sender, receiver) = oneshot::channel();
        let number = {
            let mut net = self.net.lock();
            net.next += 1;
            net.next
        };
        self.waiting().replies.insert(number, sender);
        self.put(peer, PacketKind::Request { number, lane, bytes: request });

        let answer = tokio::time::timeout(timeout, receiver).await;
        self.waiting().replies.remove(&number);
        match answer {
            Ok(Ok(Ok(bytes))) => Ok(bytes),
            Ok(Ok(Err(refusal))) => Err(MeshError::Refused { peer, refusal }),
            Ok(Err(_)) | Err(_) => {
                let timeout_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
                Err(MeshError::Timeout { peer, timeout_ms })
            }
        }
    }

    async fn open(&self, peer: NodeId, _opening: Bytes, _timeout: Duration) -> Result<Duplex, MeshError> {
        Err(MeshError::Unreachable { peer, why: "consoles are not simulated".into() })
    }

    fn send(&self, peer: NodeId, lane: Lane, message: Bytes) -> Result<(), MeshError> {
        self.put(peer, PacketKind::OneWay { lane, bytes: message });
        Ok(())
    }

    fn inbox(&self, lane: Lane) -> mpsc::Receiver<(NodeId, Bytes)> {
        let (sender, receiver) = mpsc::channel(INBOX_MAX);
        self.waiting().inboxes.insert(lane, sender);
        receiver
    }
}
