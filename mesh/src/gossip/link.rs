//! The socket that chitchat uses, implemented on the mesh's gossip lane.
//!
//! ```text
//! message: | version 4 u8 | cell: bits u8, prefix u64 (255 and zeros: the city-wide cell) | form u8 | chitchat payload |
//!          | version 4 u8 | 254 and zeros                                                 | news                       |
//! form:    0 uncompressed; 1 compressed with zstd
//! ```
//! chitchat lists every member in every message: kilobytes at 200 members. A bandwidth budget limits this: a member starts an
//! exchange only when the budget covers all it has sent, including responses. A larger circle has rarer exchanges and the same
//! traffic; urgent updates are broadcast as news.
//!
//! Ambassadors and voters may send much more in the city-wide cell (`CITY_WIDE_BUDGET`). A cell of about a hundred members has
//! only two ambassadors, so the mean per member rises by at most 320 B/s, whatever the city's size.
//!
//! This module chooses the partners, because chitchat would choose any member and eventually connect to all. A member exchanges
//! with its neighbours (see `ring`) in turn, and rarely with one that is considered down. The first message of an exchange
//! identifies the sender and what it knows, and is the same for every partner.
//!
//! chitchat identifies peers by socket address. These addresses are derived one to one from node ids and are never dialed: a
//! node keeps its gossip address when its real address changes.

use std::{
    collections::BTreeMap,
    net::{Ipv6Addr, SocketAddr},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use chitchat::{
    ChitchatMessage, Deserializable, Serializable,
    transport::{Socket, Transport as ChitchatTransport},
};
use scp_model::NodeId;
use tokio::{sync::mpsc, time::Instant};
use zstd::bulk::{Compressor, Decompressor};

use super::{
    cell::{CellId, Roster},
    news::News,
    ring,
};
use crate::{lane::Lane, transport::Transport};

const VERSION: u8 = 4;
const CITY_WIDE: u8 = 255;
/// Header that marks a message as news (a pushed update) rather than a chitchat exchange. It cannot be
/// mistaken for a cell's header, because no cell prefix has this many bits.
const NEWS: [u8; 9] = [254, 0, 0, 0, 0, 0, 0, 0, 0];
const HEADER_BYTES: usize = 10;
/// Maximum messages of one cell that are queued for chitchat. A gossip round involves three partners, each
/// with two messages.
const QUEUE_MAX: usize = 256;
/// chitchat's own limit of a message.
const MESSAGE_BYTES_MAX: usize = 65_507;
/// The fastest zstd level that also applies entropy coding to literal bytes. Speed matters because every
/// gossip round produces messages.
const ZSTD_LEVEL: i32 = 1;
/// Messages up to this size, as in a small city, are sent uncompressed. They are mostly ids; compressing them
/// costs more than all the rest and saves little.
const SMALL_BYTES: usize = 512;
const PLAIN: u8 = 0;
const PACKED: u8 = 1;
/// A member's send budget in its cell, in bytes a second. With packet headers and heartbeats it stays below
/// the 1.5 kB/s that a member may send.
const CELL_BUDGET: u64 = 550;
/// A member's send budget in the city-wide gossip group, in bytes a second. It is large because the group
/// carries data about thousands of nodes, and only about 2% of all nodes belong to it.
const CITY_WIDE_BUDGET: u64 = 16_000;
/// Extra send budget for a member that has just started, in seconds of the normal budget. It knows no other
/// node yet, and all of them need its data.
const CREDIT_SECONDS: u64 = 60;
/// Time after which the unused startup credit expires. By then the member knows the others.
const CREDIT_LASTS: Duration = Duration::from_secs(30);
/// Maximum overdraft of the send budget, in seconds of budget. More is forgiven, so that a member that sent
/// all its data to a new node is not silent for minutes.
const DEBT_SECONDS_MAX: u64 = 20;
/// Minimum pause between gossip exchanges, which limits them to one per gossip round. It is only half a
/// round, because rounds are not always on time. chitchat would start several exchanges a round, but one
/// suffices: it goes both ways, so the number of nodes that know a fact doubles each round.
const EXCHANGE_PAUSE: Duration = Duration::from_secs(1);

/// A group of nodes that gossip with each other: one cell, or the city-wide group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Circle {
    Cell(CellId),
    CityWide,
}

impl Circle {
    fn to_bytes(self) -> [u8; 9] {
        match self {
            Self::Cell(cell) => cell.to_bytes(),
            Self::CityWide => [CITY_WIDE, 0, 0, 0, 0, 0, 0, 0, 0],
        }
    }
}

impl std::fmt::Display for Circle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Cell(cell) => cell.fmt(f),
            Self::CityWide => f.write_str("city-wide"),
        }
    }
}

/// IPv6 unique local prefix (RFC 4193) of the addresses that chitchat sees. The node id follows it.
const PREFIX: [u16; 4] = [0xfd53, 0x4350, 0, 0];
const PORT: u16 = 1;

pub(super) fn address_of(node: NodeId) -> SocketAddr {
    let [a, b, c, d] = PREFIX;
    let part = |shift: u32| u16::try_from((node.0 >> shift) & 0xffff).expect("16 bits were masked");
    (Ipv6Addr::new(a, b, c, d, part(48), part(32), part(16), part(0)), PORT).into()
}

pub(super) fn node_at(address: SocketAddr) -> Option<NodeId> {
    let SocketAddr::V6(address) = address else { return None };
    let [a, b, c, d, rest @ ..] = address.ip().segments();
    let id = rest.iter().fold(0u64, |id, part| (id << 16) | u64::from(*part));
    ([a, b, c, d] == PREFIX && address.port() == PORT).then_some(NodeId(id))
}

type Queue = mpsc::Sender<(SocketAddr, ChitchatMessage)>;

/// Dispatches incoming gossip messages to the gossip group (circle) that they belong to.
pub(super) struct Router {
    transport: Arc<dyn Transport>,
    news: mpsc::Sender<News>,
    queues: Mutex<BTreeMap<[u8; 9], Queue>>,
    partners: Mutex<BTreeMap<Circle, Partners>>,
}

impl Router {
    /// Returns the router, and the receiver for updates that other nodes push (news).
    pub(super) fn new(transport: Arc<dyn Transport>) -> (Arc<Self>, mpsc::Receiver<News>) {
        let (news, arriving) = mpsc::channel(QUEUE_MAX);
        (Arc::new(Self { transport, news, queues: Mutex::default(), partners: Mutex::default() }), arriving)
    }

    pub(super) fn tell(&self, to: NodeId, news: &News) {
        let bytes = [&[VERSION][..], &NEWS, &news.encode()].concat();
        // A node that is unreachable gets the update in a later exchange.
        let _ = self.transport.send(to, Lane::Gossip, bytes.into());
    }

    fn partners(&self) -> MutexGuard<'_, BTreeMap<Circle, Partners>> {
        self.partners.lock().expect("nothing panics while it holds this lock")
    }

    /// Sets the nodes with which this node starts exchanges in a gossip group (circle).
    pub(super) fn meet(&self, circle: Circle, partners: Partners) {
        let mut all = self.partners();
        let turn = all.get(&circle).map_or(0, |before| before.turn);
        all.insert(circle, Partners { turn, ..partners });
    }

    fn next_partner(&self, circle: Circle) -> Option<NodeId> {
        self.partners().get_mut(&circle)?.next()
    }

    fn queues(&self) -> MutexGuard<'_, BTreeMap<[u8; 9], Queue>> {
        self.queues.lock().expect("nothing panics while it holds this lock")
    }

    /// Runs until the mesh ends.
    pub(super) async fn run(&self) {
        let mut inbox = self.transport.inbox(Lane::Gossip);
        let mut unpacker = unpacker();
        while let Some((from, message)) = inbox.recv().await {
            match decode(&message, &mut unpacker) {
                // If the queue is full, drop the update; a later gossip round resends it.
                Some(Arrived::News(news)) => drop(self.news.try_send(news)),
                Some(Arrived::Exchange(circle, message)) => {
                    let queue = self.queues().get(&circle).cloned();
                    // If the queue is full, or we are not in that gossip group (yet), drop the message; the
                    // next gossip round resends it.
                    let _ = queue.map(|queue| queue.try_send((address_of(from), message)));
                }
                None => {}
            }
        }
    }
}

/// The kinds of message on the gossip channel.
#[derive(Debug, PartialEq)]
pub(super) enum Arrived {
    News(News),
    Exchange([u8; 9], ChitchatMessage),
}

/// Creates the compressor. It is reused for all messages, because creating one costs more than compressing a
/// message.
fn packer() -> Compressor<'static> {
    Compressor::new(ZSTD_LEVEL).expect("the level exists")
}

pub(super) fn unpacker() -> Decompressor<'static> {
    Decompressor::new().expect("without a dictionary nothing can be wrong")
}

fn encode(circle: Circle, message: &ChitchatMessage, packer: &mut Compressor) -> Bytes {
    let mut plain = Vec::with_capacity(message.serialized_len());
    message.serialize(&mut plain);
    let (form, content) = if plain.len() <= SMALL_BYTES {
        (PLAIN, plain)
    } else {
        (PACKED, packer.compress(&plain).expect("compressing in memory does not fail"))
    };
    [&[VERSION][..], &circle.to_bytes(), &[form], &content].concat().into()
}

pub(super) fn decode(bytes: &[u8], unpacker: &mut Decompressor) -> Option<Arrived> {
    let (header, rest) = bytes.split_first_chunk::<HEADER_BYTES>()?;
    let [version, circle @ ..] = *header;
    if version != VERSION {
        return None;
    }
    if circle == NEWS {
        return News::decode(rest).map(Arrived::News);
    }

    let (form, content) = rest.split_first()?;
    let unpacked;
    let mut rest = match *form {
        PLAIN => content,
        PACKED => {
            unpacked = unpacker.decompress(content, MESSAGE_BYTES_MAX).ok()?;
            &unpacked[..]
        }
        _ => return None,
    };

    let message = ChitchatMessage::deserialize(&mut rest).ok()?;
    rest.is_empty().then_some(Arrived::Exchange(circle, message))
}

/// Rate limit for sending, in bytes. The balance is negative after sending more than the rate allows.
struct Budget {
    bytes_per_s: u64,
    /// The balance in thousandths of a byte. Unused budget does not accumulate.
    balance: i64,
    counted: Instant,
    credit_ends: Instant,
}

impl Budget {
    fn new(bytes_per_s: u64) -> Self {
        let balance = i64::try_from(bytes_per_s * CREDIT_SECONDS * 1_000).unwrap_or(i64::MAX);
        let now = Instant::now();
        Self { bytes_per_s, balance, counted: now, credit_ends: now + CREDIT_LASTS }
    }

    /// Whether the budget covers everything that was sent so far.
    fn is_balanced(&mut self) -> bool {
        let now = Instant::now();
        let ms = u64::try_from((now - self.counted).as_millis()).unwrap_or(u64::MAX);
        self.counted += Duration::from_millis(ms);
        let earned = i64::try_from(ms.saturating_mul(self.bytes_per_s)).unwrap_or(i64::MAX);

        if now >= self.credit_ends {
            self.balance = self.balance.min(0);
        }
        if self.balance < 0 {
            self.balance = self.balance.saturating_add(earned).min(0);
        }

        self.balance >= 0
    }

    fn spend(&mut self, bytes: usize) {
        let debt_max = i64::try_from(self.bytes_per_s * DEBT_SECONDS_MAX * 1_000).unwrap_or(i64::MAX);
        let spent = i64::try_from(bytes).unwrap_or(i64::MAX).saturating_mul(1_000);
        self.balance = self.balance.saturating_sub(spent).max(-debt_max);
    }
}

/// One in this many exchanges is started with a neighbour that counts as down.
const DOWN_EVERY: usize = 8;

/// The nodes with which exchanges are started.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Partners {
    up: Vec<NodeId>,
    down: Vec<NodeId>,
    turn: usize,
}

impl Partners {
    /// Selects our neighbours on a gossip group's ring. Nodes that are up form their own ring, so that they
    /// stay connected however many are down.
    pub(super) fn new(us: NodeId, ring: &[NodeId], roster: &Roster) -> Self {
        let is_up = |node: &NodeId| roster.members.get(node).copied().unwrap_or(false);
        let mut up = ring::neighbours(us, ring);
        let mut down = up.extract_if(.., |node| !is_up(node)).collect::<Vec<_>>();
        down.sort_unstable();

        if !down.is_empty() {
            let living: Vec<_> = ring.iter().copied().filter(|node| *node == us || is_up(node)).collect();
            let ours = living.iter().position(|node| *node == us).unwrap_or(0);
            for at in [ours + 1, ours + living.len() - 1] {
                let next = living[at % living.len()];
                if next != us && !up.contains(&next) {
                    up.push(next);
                }
            }
        }

        Self { up, down, turn: 0 }
    }

    fn next(&mut self) -> Option<NodeId> {
        self.turn = self.turn.wrapping_add(1);
        let is_down = self.turn.is_multiple_of(DOWN_EVERY) || self.up.is_empty();
        let (of, turn) = match (is_down, self.down.is_empty()) {
            (true, false) => (&self.down, self.turn / DOWN_EVERY),
            (_, _) => (&self.up, self.turn),
        };
        of.get(turn.checked_rem(of.len())?).copied()
    }
}

/// The chitchat transport of one gossip group (circle), implemented on the mesh.
pub(super) struct CircleTransport {
    pub(super) router: Arc<Router>,
    pub(super) circle: Circle,
}

#[async_trait]
impl ChitchatTransport for CircleTransport {
    async fn open(&self, _listen: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        let (sender, queue) = mpsc::channel(QUEUE_MAX);
        self.router.queues().insert(self.circle.to_bytes(), sender);

        let budget = Budget::new(match self.circle {
            Circle::Cell(_) => CELL_BUDGET,
            Circle::CityWide => CITY_WIDE_BUDGET,
        });

        let router = self.router.clone();
        let circle = self.circle;
        Ok(Box::new(CircleSocket { router, circle, queue, budget, next: Instant::now(), packer: packer() }))
    }
}

struct CircleSocket {
    router: Arc<Router>,
    circle: Circle,
    queue: mpsc::Receiver<(SocketAddr, ChitchatMessage)>,
    budget: Budget,
    /// When the next exchange may begin.
    next: Instant,
    packer: Compressor<'static>,
}

#[async_trait]
impl Socket for CircleSocket {
    async fn send(&mut self, to: SocketAddr, message: ChitchatMessage) -> anyhow::Result<()> {
        let is_balanced = self.budget.is_balanced();
        let now = Instant::now();
        let node = match message {
            ChitchatMessage::Syn { .. } if is_balanced && now >= self.next => {
                self.next = now + EXCHANGE_PAUSE;
                self.router.next_partner(self.circle)
            }
            ChitchatMessage::Syn { .. } => None,
            ChitchatMessage::SynAck { .. } | ChitchatMessage::Ack { .. } | ChitchatMessage::BadCluster => {
                node_at(to)
            }
        };

        let Some(node) = node else { return Ok(()) };
        let bytes = encode(self.circle, &message, &mut self.packer);
        self.budget.spend(bytes.len());

        // Ignore an unreachable node: gossip is designed to tolerate that.
        let _ = self.router.transport.send(node, Lane::Gossip, bytes);
        Ok(())
    }

    async fn recv(&mut self) -> anyhow::Result<(SocketAddr, ChitchatMessage)> {
        self.queue.recv().await.ok_or_else(|| anyhow::anyhow!("the circle was left"))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn every_node_has_its_own_address(id: u64) {
            prop_assert_eq!(node_at(address_of(NodeId(id))), Some(NodeId(id)));
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes: Vec<u8>) {
            let mut unpacker = unpacker();
            let _ = decode(&bytes, &mut unpacker);
            for form in [PLAIN, PACKED] {
                let _ = decode(&[&[VERSION][..], &[0; 9], &[form], &bytes].concat(), &mut unpacker);
            }
            let _ = decode(&[&[VERSION; 1][..], &NEWS, &bytes].concat(), &mut unpacker);
        }
    }

    #[test]
    fn other_addresses_are_nobody() {
        assert_eq!(node_at(([127, 0, 0, 1], 1).into()), None);
        assert_eq!(node_at((Ipv6Addr::LOCALHOST, PORT).into()), None);
    }

    #[test]
    fn a_message_is_read_as_it_was_written_and_cut_it_is_not() {
        let mut unpacker = unpacker();
        let bytes = encode(Circle::CityWide, &ChitchatMessage::BadCluster, &mut packer());
        let read = Arrived::Exchange(Circle::CityWide.to_bytes(), ChitchatMessage::BadCluster);
        assert_eq!(decode(&bytes, &mut unpacker), Some(read));
        assert!((0..bytes.len()).all(|at| decode(&bytes[..at], &mut unpacker).is_none()));
    }

    #[test]
    fn each_neighbour_has_its_turn_and_one_that_is_down_now_and_then() {
        let ring: Vec<_> = (0..64).map(NodeId).collect();
        let members = ring.iter().map(|node| (*node, node.0 != 2)).collect();
        let roster = Roster { members, ..Roster::default() };
        let mut partners = Partners::new(NodeId(0), &ring, &roster);
        let met: Vec<_> = (0..64).filter_map(|_| partners.next()).collect();
        assert_eq!(met.iter().filter(|node| **node == NodeId(2)).count(), 64 / DOWN_EVERY);
        assert!(partners.up.iter().all(|node| met.contains(node)));
        assert_eq!(partners.up.len() + 1, ring::neighbours(NodeId(0), &ring).len());
    }

    #[test]
    fn the_living_are_one_circle_however_many_are_down() {
        let ring: Vec<_> = (0..200).map(NodeId).collect();
        let members = ring.iter().map(|node| (*node, node.0 % 7 == 3)).collect();
        let roster = Roster { members, ..Roster::default() };
        let living: Vec<_> = ring.iter().copied().filter(|node| roster.members[node]).collect();
        let (mut met, mut ahead) = (BTreeMap::new(), vec![living[0]]);
        while let Some(node) = ahead.pop() {
            let partners = Partners::new(node, &ring, &roster);
            ahead.extend(partners.up.iter().copied().filter(|next| !met.contains_key(next)));
            met.insert(node, partners);
        }
        assert!(met.keys().copied().eq(living));
    }

    #[test]
    fn whoever_is_alone_meets_nobody() {
        assert_eq!(Partners::new(NodeId(1), &[NodeId(1)], &Roster::default()).next(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn who_begins_has_credit_once() {
        let mut budget = Budget::new(1_000);
        budget.spend(50_000);
        assert!(budget.is_balanced());
        tokio::time::advance(Duration::from_secs(3_600)).await;
        assert!(budget.is_balanced());
        budget.spend(1_000);
        assert!(!budget.is_balanced(), "nothing was saved up, nor is left of what was lent");
    }

    #[tokio::test(start_paused = true)]
    async fn over_time_no_more_is_sent_than_the_budget_allows() {
        let mut budget = Budget::new(1_000);
        while budget.is_balanced() {
            budget.spend(3_000);
        }

        let mut sent = 0;
        for _ in 0..600 {
            tokio::time::advance(Duration::from_millis(100)).await;
            if budget.is_balanced() {
                budget.spend(3_000);
                sent += 3_000;
            }
        }
        assert!((57_000..=63_000).contains(&sent), "{sent} bytes in a minute");
    }
}
