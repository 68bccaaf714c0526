//! Failure detection: a few observers receive each node's heartbeats, probe it when one is late, and measure its silence.
//!
//! ```text
//!   every node ──heartbeat, every 200 ms, in turn──▶ its 3 to 5 observers
//!   observer:  x is late ──probe──▶ x             no reply ──alarm──▶ the leader
//!   leader:    ──probe, every 100 ms──▶ x         no reply for 2.1 s ──SilenceAsk──▶ x's observers
//!              ◀──SilenceReport── evidence for the scheduler
//!   x, when it learns that it is marked down ──heartbeat──▶ the leader
//! ```
//!
//! Gossip would need 4 to 7 s at 200 members. Heartbeats are pushed round-robin: when a node dies, one of its observers notices
//! about 200 ms later, and no node sends more than five small packets a second, however many observe it. Any message from a
//! node answers a probe, including a heartbeat.
//!
//! # Guarantees
//! - This module reports only facts: the scheduler interprets the leader's and the observers' measurements together.
//! - The leader measures silence from its own probes (see `inquiry`); an observer measures it from the last message.
//! - A node that stalled subtracts the time that it lost (see `hearing`).
//! - A node that stalls repeatedly gets more time before it is declared down (see `stalls`).
//! - Without failures the leader receives nothing: its work depends on the number of silent nodes, not of members.
//!
//! # Caveats
//! - A new leader starts probing when the first alarm arrives, unless it was already probing as an observer.
//! - No alarm is raised for a node whose observers all die with it. The roll call that their silence triggers finds the node,
//!   and it is declared down once new observers have waited for its heartbeats.

mod ask;
mod choose;
mod hearing;
mod inquiry;
mod stalls;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use bytes::Bytes;
use scp_model::NodeId;
use tokio::{
    sync::watch,
    time::{Instant, MissedTickBehavior},
};
use tokio_util::sync::CancellationToken;

pub use self::{
    ask::{SUBJECTS_MAX, SilenceAsk, SilenceReport},
    choose::{LARGE_CITY, OBSERVERS_LARGE, OBSERVERS_SMALL, Seat, observers_of},
};
use self::{
    hearing::{Hearing, Late, OwnTime},
    inquiry::Inquiry,
    stalls::Stalls,
};
use crate::{lane::Lane, transport::Transport};

/// Interval at which a node sends a heartbeat to one of its observers, in rotation. A node that fails has
/// therefore sent its last heartbeat at most this long before.
pub const HEARTBEAT_MS: u64 = 200;

/// The tick interval of our loop, which is also how often late nodes are probed.
const TICK_MS: u64 = 100;
const TICKS_A_HEARTBEAT: usize = (HEARTBEAT_MS / TICK_MS) as usize;

/// Maximum number of unresponsive nodes in one alarm message, so that it fits in QUIC's smallest datagram.
/// Any further nodes are reported at the next tick.
const ALARMS_MAX: usize = 100;

/// A one-way message of the probe channel. The connection authenticates its sender.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Message {
    /// Announces that the sender is alive.
    Heartbeat,
    /// Requests a heartbeat.
    Probe,
    /// Reports nodes that do not respond to the sender.
    Alarm(Vec<NodeId>),
}

impl Message {
    const HEARTBEAT: u8 = 1;
    const PROBE: u8 = 2;
    const ALARM: u8 = 3;

    fn encode(&self) -> Bytes {
        match self {
            Self::Heartbeat => Bytes::from_static(&[Self::HEARTBEAT]),
            Self::Probe => Bytes::from_static(&[Self::PROBE]),
            Self::Alarm(nodes) => {
                let ids = nodes.iter().take(ALARMS_MAX).flat_map(|node| node.0.to_le_bytes());
                std::iter::once(Self::ALARM).chain(ids).collect()
            }
        }
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        match bytes.split_first()? {
            (&Self::HEARTBEAT, []) => Some(Self::Heartbeat),
            (&Self::PROBE, []) => Some(Self::Probe),
            (&Self::ALARM, ids) => {
                let (ids, []) = ids.as_chunks::<8>() else { return None };
                let nodes = ids.iter().take(ALARMS_MAX).map(|id| NodeId(u64::from_le_bytes(*id)));
                Some(Self::Alarm(nodes.collect()))
            }
            (_, _) => None,
        }
    }
}

/// The city's members, their locations, and the leader.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Watchlist {
    pub seats: Vec<Seat>,
    pub leader: Option<NodeId>,
}

impl Watchlist {
    /// Marks a node as up or down.
    pub fn mark(&mut self, node: NodeId, is_up: bool) {
        self.seats.iter_mut().filter(|seat| seat.node == node).for_each(|seat| seat.is_up = is_up);
    }
}

/// Sends this node's heartbeats, and receives those of other nodes. Clones share the same instance.
#[derive(Clone)]
pub struct Observer {
    shared: Arc<Shared>,
}

struct Shared {
    transport: Arc<dyn Transport>,
    watchlist: watch::Receiver<Arc<Watchlist>>,
    detector: Mutex<Detector>,
    started_at: Instant,
    cancel: CancellationToken,
}

/// The failure detector's state. It does no I/O, and its times are milliseconds since the observer's start.
struct Detector {
    own: OwnTime,
    hearing: Hearing,
    inquiry: Inquiry,
    stalls: Stalls,
    /// When each node last sent to us. The mesh admits only members, and those that left are forgotten.
    last_seen: BTreeMap<NodeId, u64>,
}

impl Detector {
    fn new() -> Self {
        let hearing = Hearing::default();
        let inquiry = Inquiry::default();
        Self { own: OwnTime::new(0), hearing, inquiry, stalls: Stalls::default(), last_seen: BTreeMap::new() }
    }

    fn assign(&mut self, duties: &Duties, seats: &[Seat], now: u64) {
        self.hearing.watch(&duties.watches, now);
        self.inquiry.of(duties.may_probe.clone());
        // Forget the nodes that have left the city. Add no entries for the remaining members, because only a
        // few of them send to us.
        self.last_seen = seats.iter().filter_map(|seat| self.last_seen.remove_entry(&seat.node)).collect();
    }

    fn heard(&mut self, node: NodeId, now: u64) {
        self.hearing.heard(node, now);
        self.inquiry.heard(node);
        self.stalls.heard(node, now);
        self.last_seen.insert(node, now);
    }

    /// On the leader, starts probing a node, and returns whether the probe is new. If we were already probing
    /// the node as its observer, its silence is measured from that earlier probe.
    fn start_probing(&mut self, node: NodeId, now: u64) -> bool {
        self.inquiry.open(node, self.hearing.asked(node).unwrap_or(now))
    }

    /// On an observer: how long the subject has been silent. Returns `None` while our own loop is stalled.
    fn observed_silence(&self, subject: NodeId, now: u64) -> Option<u64> {
        let silence = self.hearing.silence(subject, now)?;
        if self.own.lateness(now) == 0 { Some(silence) } else { None }
    }

    /// Returns the nodes to probe, and those to report to the leader.
    fn tick(&mut self, now: u64, is_leader: bool) -> Late {
        let lost = self.own.tick(now);
        let mut late = self.hearing.tick(&self.own, now, lost);
        if is_leader {
            for node in late.alarm.drain(..) {
                self.start_probing(node, now);
            }
        }

        let asked: BTreeSet<_> = late.ask.iter().copied().collect();
        let probes = self.inquiry.tick(&self.own, now, lost);
        late.ask.extend(probes.into_iter().filter(|node| !asked.contains(node)));
        self.stalls.tick(&late.ask, now, lost);
        late
    }
}

impl Observer {
    pub fn start(transport: Arc<dyn Transport>, watchlist: watch::Receiver<Arc<Watchlist>>) -> Self {
        let shared = Arc::new(Shared {
            transport,
            watchlist,
            detector: Mutex::new(Detector::new()),
            started_at: Instant::now(),
            cancel: CancellationToken::new(),
        });

        let task = shared.clone();
        tokio::spawn(async move {
            tokio::select! {
                () = task.cancel.cancelled() => {}
                () = receive_messages(&task) => {}
                () = run_ticks(&task) => {}
            }
        });
        Self { shared }
    }

    /// On the leader: milliseconds for which our probes of `peer` have been unanswered, excluding time for
    /// which we were stalled. Returns `None` if no probe is open, or we are stalled right now.
    pub fn silence(&self, peer: NodeId) -> Option<u64> {
        let detector = self.shared.detector();
        let now = self.shared.now();
        let silence = detector.inquiry.silence(peer, now)?;
        if detector.own.lateness(now) == 0 { Some(silence) } else { None }
    }

    /// How many milliseconds of silence are tolerated from `peer` because of recent stalls under load. Zero in an idle city.
    pub fn allowance_ms(&self, peer: NodeId) -> u64 {
        self.shared.detector().stalls.allowance_ms(peer)
    }

    /// Milliseconds since a message of `peer` actually arrived; `None` if never. Shows whether a node that
    /// was declared dead is back.
    pub fn last_heard(&self, peer: NodeId) -> Option<u64> {
        let detector = self.shared.detector();
        let now = self.shared.now();
        detector.last_seen.get(&peer).map(|at| now.saturating_sub(*at))
    }

    /// On the leader: every node with an unanswered probe, and that probe's age in milliseconds. Empty while
    /// our own loop is stalled.
    pub fn silences(&self) -> Vec<(NodeId, u64)> {
        let detector = self.shared.detector();
        let now = self.shared.now();
        if detector.own.lateness(now) > 0 { vec![] } else { detector.inquiry.silences(now) }
    }

    /// Stops heartbeats, so that the city considers this node dead.
    pub fn shutdown(&self) {
        self.shared.cancel.cancel();
    }
}

impl Shared {
    fn detector(&self) -> MutexGuard<'_, Detector> {
        self.detector.lock().expect("nothing panics while it holds this lock")
    }

    fn now(&self) -> u64 {
        u64::try_from(self.started_at.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Sends a message and ignores errors, because probes, alarms and heartbeats are all repeated.
    fn send(&self, peer: NodeId, message: &Message) {
        let _ = self.transport.send(peer, Lane::Probe, message.encode());
    }
}

/// The nodes that a node observes, probes, and sends heartbeats to.
#[derive(Debug, Default, PartialEq, Eq)]
struct Duties {
    /// Observed nodes, each with its heartbeat interval in milliseconds.
    watches: BTreeMap<NodeId, u64>,
    /// The recipients of our heartbeats, in round-robin order.
    recipients: Vec<NodeId>,
    /// The leader, which also gets our heartbeats while the city considers us down.
    reports_to: Option<NodeId>,
    /// The nodes that we may probe as the leader: all other nodes that are up.
    may_probe: BTreeSet<NodeId>,
    leader: Option<NodeId>,
    /// The members of our gossip cell, from which `watches` and `recipients` are derived.
    cell: Vec<Seat>,
}

/// Computes which nodes we observe, probe and send heartbeats to. Reuses the previous result `before` where
/// possible, because in a large city most changes do not affect us.
fn duties_of(us: NodeId, watchlist: &Watchlist, before: Duties) -> Duties {
    let Watchlist { seats, leader } = watchlist;
    let cell = choose::neighbours(us, seats);
    let (watches, recipients, cell) = if cell.iter().copied().eq(&before.cell) {
        (before.watches, before.recipients, before.cell)
    } else {
        let recipients = choose::in_turn(&before.recipients, choose::observers_among(us, &cell));
        (watches_of(us, &cell), recipients, cell.into_iter().cloned().collect())
    };

    let is_down = cell.iter().any(|seat| seat.node == us && !seat.is_up);
    let reports_to = leader.filter(|leader| is_down && *leader != us);
    let others_up = seats.iter().filter(|seat| seat.is_up && seat.node != us).map(|seat| seat.node);
    let may_probe = if *leader == Some(us) { others_up.collect() } else { BTreeSet::new() };
    Duties { watches, recipients, reports_to, may_probe, leader: *leader, cell }
}

fn watches_of(us: NodeId, cell: &[&Seat]) -> BTreeMap<NodeId, u64> {
    let mut watches = BTreeMap::new();
    for seat in cell.iter().filter(|seat| seat.is_up && seat.node != us) {
        let observers = choose::observers_among(seat.node, cell);
        if observers.contains(&us) {
            watches.insert(seat.node, HEARTBEAT_MS * observers.len() as u64);
        }
    }
    watches
}

async fn receive_messages(shared: &Shared) {
    let mut inbox = shared.transport.inbox(Lane::Probe);
    while let Some((from, bytes)) = inbox.recv().await {
        let Some(message) = Message::decode(&bytes) else { continue };
        shared.detector().heard(from, shared.now());

        match message {
            Message::Heartbeat => {}
            Message::Probe => shared.send(from, &Message::Heartbeat),
            Message::Alarm(nodes) => {
                let now = shared.now();
                let is_new = |node: &NodeId| shared.detector().start_probing(*node, now);
                let asked: Vec<_> = nodes.into_iter().filter(is_new).collect();
                asked.into_iter().for_each(|node| shared.send(node, &Message::Probe));
            }
        }
    }

    // The mesh has stopped. Until the node stops too, it receives nothing and suspects no node.
    std::future::pending().await
}

/// Sends heartbeats, probes the nodes that are late, and reports the silent ones to the leader.
async fn run_ticks(shared: &Shared) {
    let mut watchlist = shared.watchlist.clone();
    let mut ticks = tokio::time::interval(Duration::from_millis(TICK_MS));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

    let us = shared.transport.node();
    let mut duties = Duties::default();
    watchlist.mark_changed();
    for tick in (0..TICKS_A_HEARTBEAT).cycle() {
        ticks.tick().await;
        if let Ok(true) = watchlist.has_changed() {
            let current = watchlist.borrow_and_update().clone();
            duties = duties_of(us, &current, duties);
            shared.detector().assign(&duties, &current.seats, shared.now());
        }

        if tick == 0 {
            send_heartbeat(shared, &mut duties);
        }

        let late = shared.detector().tick(shared.now(), duties.leader == Some(us));
        late.ask.iter().for_each(|node| shared.send(*node, &Message::Probe));

        if let Some(leader) = duties.leader
            && !late.alarm.is_empty()
        {
            shared.send(leader, &Message::Alarm(late.alarm));
        }
    }
}

/// Sends a heartbeat to the next recipient in round-robin order.
fn send_heartbeat(shared: &Shared, duties: &mut Duties) {
    if let Some(observer) = duties.recipients.first() {
        shared.send(*observer, &Message::Heartbeat);
        duties.recipients.rotate_left(1);
    }
    if let Some(leader) = duties.reports_to {
        shared.send(leader, &Message::Heartbeat);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use scp_model::Name;

    use super::{
        ask::{decode_ask, decode_report},
        *,
    };
    use crate::wire::VERSION;

    fn watchlist(nodes: u64, leader: Option<u64>) -> Watchlist {
        let zone = Name::new("z").expect("a good name");
        let seats = (0..nodes).map(|id| Seat { node: NodeId(id), zone: zone.clone(), is_up: true }).collect();
        Watchlist { seats, leader: leader.map(NodeId) }
    }

    fn fresh(node: u64, watchlist: &Watchlist) -> Duties {
        duties_of(NodeId(node), watchlist, Duties::default())
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn who_watches_is_told(nodes in 1u64..20, down in prop::option::of(0u64..20)) {
            let mut list = watchlist(nodes, None);
            list.seats.iter_mut().for_each(|seat| seat.is_up = Some(seat.node.0) != down);
            let duties: Vec<_> = (0..nodes).map(|node| fresh(node, &list)).collect();
            for (a_id, a) in list.seats.iter().zip(&duties).filter(|(seat, _)| seat.is_up) {
                for (b_id, b) in list.seats.iter().zip(&duties).filter(|(seat, _)| seat.is_up) {
                    prop_assert_eq!(a.watches.contains_key(&b_id.node), b.recipients.contains(&a_id.node));
                }
            }
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes: Vec<u8>) {
            let _ = decode_ask(&bytes);
            let _ = decode_report(&bytes);
            if let Some(message) = Message::decode(&bytes) {
                prop_assert_eq!(Message::decode(&message.encode()), Some(message));
            }
        }
    }

    #[test]
    fn the_leader_may_ask_everyone_that_is_up_and_nobody_else_asks() {
        let mut list = watchlist(30, Some(3));
        list.seats[7].is_up = false;
        let duties: Vec<_> = (0..30).map(|id| fresh(id, &list)).collect();
        assert_eq!(duties[3].may_probe.len(), 28);
        assert!((0..30).filter(|id| *id != 3).all(|id| duties[id].may_probe.is_empty()));
    }

    #[test]
    fn who_counts_as_down_tells_the_leader_that_it_lives() {
        let mut list = watchlist(30, Some(3));
        assert_eq!(fresh(7, &list).reports_to, None);
        list.seats[7].is_up = false;
        assert_eq!(fresh(7, &list).reports_to, Some(NodeId(3)));
        assert!((0..30).all(|id| !fresh(id, &list).watches.contains_key(&NodeId(7))));
    }

    #[test]
    fn an_observer_that_is_late_gives_no_judgement_and_takes_its_own_time_off() {
        let mut detector = Detector::new();
        let subject = NodeId(2);
        let watches = BTreeMap::from([(subject, 1_000)]);
        detector.assign(&Duties { watches, ..Duties::default() }, &[], 0);
        detector.heard(subject, 0);

        for now in (TICK_MS..=600).step_by(TICK_MS as usize) {
            detector.tick(now, false);
        }
        assert_eq!(detector.observed_silence(subject, 600), Some(600));
        assert_eq!(detector.observed_silence(subject, 5_600), None, "our loop has not turned for 5 s");
        assert_eq!(detector.tick(5_600, false), Late::default());
        assert_eq!(
            detector.observed_silence(subject, 5_600),
            Some(600 + TICK_MS),
            "the rest of the stall was ours"
        );
    }

    #[test]
    fn an_alarm_is_bounded_and_read_as_it_was_said() {
        let nodes: Vec<_> = (0..200).map(NodeId).collect();
        let encoded = Message::Alarm(nodes.clone()).encode();
        assert!(encoded.len() <= 1_000);
        assert_eq!(Message::decode(&encoded), Some(Message::Alarm(nodes[..ALARMS_MAX].to_vec())));
        assert_eq!(Message::decode(&encoded[..9]), Some(Message::Alarm(vec![NodeId(0)])));
        assert_eq!(Message::decode(&encoded[..8]), None);
    }

    #[test]
    fn the_longest_question_and_report_fit_their_lane() {
        let ask = SilenceAsk { subjects: vec![NodeId(u64::MAX); SUBJECTS_MAX] };
        let report = SilenceReport { silences_ms: vec![Some(u64::MAX); SUBJECTS_MAX] };
        let limit = Lane::Probe.limits().bytes_max;
        assert!(scp_codec::encode(VERSION, &ask).expect("encodes").len() <= limit);
        assert!(scp_codec::encode(VERSION, &report).expect("encodes").len() <= limit);
    }
}
