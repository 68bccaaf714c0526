//! The scalability curve of the production gossip and failure detection, for cities of 10 to 10,000 members.
//!
//! ```text
//!   members: Gossip + Observer each ──▶ links in memory: 1 ms, some loss, every byte counted
//!   leader:  silences ─▶ node::leader::suspicions ─▶ scheduler::plan ─▶ MarkNodeDown ─▶ State::apply
//!
//!   settle ─▶ idle: bytes ─▶ updates: propagation ─▶ stalls of 2 s: no node marked down ─▶ kills: detection time
//! ```
//! Raft is not simulated: the leader's commands are applied to one state, and all members are notified.
//!
//! # Caveats
//! - Only bytes passed to the transport are counted, without packet headers, acknowledgements and keep-alives.
//!   `cargo xtask bench gossip` counts those at the network interface.
//! - A stalled member is only disconnected for that time; its own loops keep running.
//! - [`Scope::Deaths`] omits gossip, which is most of the work and plays no part in failure detection.

mod city;
mod links;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
    time::Duration,
};

use scp_mesh::{
    Gossip, Observer,
    gossip::{GossipConfig, cell::Roster},
    memory::MemoryNetwork,
    observe::{Seat, Watchlist},
};
use scp_model::{CityId, NodeId};
use serde_json::{Value, json};
use tokio::{
    sync::{mpsc, watch},
    time::{Instant, sleep},
};

use self::links::{Link, ProbeService, Tally};
use crate::entropy::SplitMix;

/// Number of voters, which are neither killed nor stalled.
pub const VOTERS: usize = 5;
/// Time allowed for gossip to converge.
const SETTLE: Duration = Duration::from_secs(30);
const QUIET: Duration = Duration::from_secs(30);
/// How often a member's load changes: the kernel's interval for the load average.
const LOAD_INTERVAL: Duration = Duration::from_secs(5);
const UPDATES: u64 = 10;
const UPDATE_INTERVAL: Duration = Duration::from_secs(1);
const SPREAD_MAX: Duration = Duration::from_secs(60);
const LOOK: Duration = Duration::from_millis(10);
/// The longest stall after which a node must still count as alive.
const STALL: Duration = Duration::from_secs(2);
/// Time allowed until all observers have received heartbeats.
const SETTLE_OBSERVERS: Duration = Duration::from_secs(4);
const AFTER: Duration = Duration::from_secs(6);

/// The parts of a city that are simulated and measured.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Scope {
    #[default]
    All,
    /// Only failure detection, without gossip: members are stalled and killed.
    Deaths,
}

/// The city to measure, and its faults.
#[derive(Debug, Clone, Copy)]
pub struct Plan {
    pub members: usize,
    pub seed: u64,
    pub scope: Scope,
    /// Number of members that are stalled and later killed. Default: 1 %, between 3 and 50.
    pub deaths: Option<usize>,
    /// Time between two kills.
    pub apart: Duration,
}

/// The measurements of one city.
#[derive(Debug, Clone, Default)]
pub struct Point {
    pub members: usize,
    pub scope: Scope,
    /// Milliseconds until a changed fact reached each direct recipient and each voter. One message in 200 is
    /// lost; a member that misses the update in both broadcast trees gets it with a later gossip exchange.
    pub spread_ms: Vec<u64>,
    /// How long after a kill the node was declared down; milliseconds.
    pub noticed_ms: Vec<u64>,
    pub killed: usize,
    /// Number of nodes declared down though neither killed nor stalled.
    pub false_deaths: usize,
    pub stalled: usize,
    /// Number of nodes declared down though only stalled for [`STALL`].
    pub stalled_deaths: usize,
    /// Bytes per second sent by a member: the mean, and in the next field the maximum.
    pub sent_mean: u64,
    pub sent_max: u64,
    /// Received by the leader, bytes a second.
    pub received_leader: u64,
}

/// The value that `percent` percent of the values do not exceed.
fn percentile(values: &[u64], percent: usize) -> Option<u64> {
    let mut values = values.to_vec();
    values.sort_unstable();
    let rank = (values.len() * percent).div_ceil(100).checked_sub(1)?;
    values.get(rank).copied()
}

impl Point {
    pub fn spread_p99_ms(&self) -> Option<u64> {
        percentile(&self.spread_ms, 99)
    }

    pub fn noticed_p99_ms(&self) -> Option<u64> {
        percentile(&self.noticed_ms, 99).filter(|_| self.noticed_ms.len() == self.killed)
    }

    /// The targets that these measurements miss.
    pub fn misses(&self) -> Vec<&'static str> {
        let above = |value: Option<u64>, most: u64| value.is_none_or(|value| value > most);
        let goals = [
            (
                self.scope == Scope::All && above(self.spread_p99_ms(), 1_000),
                "of a hundred members one or more knew an update after more than 1 s",
            ),
            (above(self.noticed_p99_ms(), 3_000), "a death was noticed after more than 3 s, or not"),
            (self.false_deaths > 0, "a node that was neither dead nor stalled was declared down"),
            (self.sent_mean > 1_500, "a member sends more than 1.5 kB/s"),
        ];
        goals.into_iter().filter(|(missed, _)| *missed).map(|(_, what)| what).collect()
    }

    pub fn to_json(&self) -> Value {
        json!({
            "members": self.members,
            "spread_ms_p50": percentile(&self.spread_ms, 50), "spread_ms_p99": self.spread_p99_ms(),
            "spread_ms_max": self.spread_ms.iter().max(),
            "noticed_ms_p50": percentile(&self.noticed_ms, 50), "noticed_ms_p99": self.noticed_p99_ms(),
            "noticed_ms_max": self.noticed_ms.iter().max(),
            "killed": self.killed, "false_deaths": self.false_deaths,
            "stalled": self.stalled, "stalled_deaths": self.stalled_deaths,
            "sent_bytes_per_s": self.sent_mean, "sent_bytes_per_s_max": self.sent_max,
            "leader_received_bytes_per_s": self.received_leader,
            "missed": self.misses(),
        })
    }
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = |ms: Option<u64>| ms.map_or("never".to_owned(), |ms| format!("{ms} ms"));
        let most = |values: &[u64]| shown(values.iter().max().copied());
        write!(f, "{:>6} members: ", self.members)?;
        if self.scope == Scope::All {
            let (p99, most) = (shown(self.spread_p99_ms()), most(&self.spread_ms));
            write!(f, "spread p99 {p99:>8} (most {most}), ")?;
            let (mean, max, leader) = (self.sent_mean, self.sent_max, self.received_leader);
            write!(f, "sent {mean} B/s (most {max}, leader hears {leader}), ")?;
        }

        write!(
            f,
            "death noticed p50 {}, p99 {} (most {}; {} of {}), false deaths {} (and {} of {} stalled)",
            shown(percentile(&self.noticed_ms, 50)),
            shown(percentile(&self.noticed_ms, 99)),
            most(&self.noticed_ms),
            self.noticed_ms.len(),
            self.killed,
            self.false_deaths,
            self.stalled_deaths,
            self.stalled,
        )?;

        self.misses().into_iter().try_for_each(|what| write!(f, "\n        MISSED: {what}"))
    }
}

/// Measures a city deterministically. `tell` receives progress messages, because a large city takes long.
pub fn measure(plan: Plan, tell: impl Fn(&str)) -> Point {
    let Plan { members, scope, .. } = plan;
    assert!(members > VOTERS, "somebody has to die, and no voter does");

    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .expect("a runtime with a clock only needs nothing of the system");
    runtime.block_on(async {
        let mut curve = Curve::new(plan);
        let mut point = Point { members, scope, ..Point::default() };
        match scope {
            Scope::All => {
                tell("settles");
                sleep(SETTLE).await;
                tell("rests: bytes are counted");
                curve.quiet(&mut point).await;
                tell("updates spread");
                curve.updates(&mut point).await;
            }
            Scope::Deaths => sleep(SETTLE_OBSERVERS).await,
        }

        tell("some are cut off for a moment");
        curve.stalls(&mut point).await;
        tell("some are killed");
        curve.kills(&mut point).await;
        point
    })
}

struct Member {
    observer: Observer,
    tally: Arc<Tally>,
}

struct Curve {
    plan: Plan,
    network: MemoryNetwork,
    /// The nodes, in join order. The first is the leader, and the first few are voters.
    nodes: Vec<NodeId>,
    members: BTreeMap<NodeId, Member>,
    /// Each member's gossip; empty if only failure detection is measured.
    gossips: BTreeMap<NodeId, Gossip>,
    roster: watch::Receiver<Arc<Roster>>,
    declared: mpsc::UnboundedReceiver<(NodeId, Instant)>,
    rng: SplitMix,
    deaths: BTreeMap<NodeId, Instant>,
}

impl Curve {
    fn new(plan: Plan) -> Self {
        let mut rng = SplitMix::new(plan.seed);
        let city = city::SyntheticCity::new(plan.members as u64);
        let nodes = city.nodes.clone();
        let seats = city.state.nodes.values();
        let seats =
            seats.map(|node| Seat { node: node.id, zone: node.profile.zone.clone(), is_up: true }).collect();
        let (watching, watchlist) = watch::channel(Arc::new(Watchlist { seats, leader: Some(nodes[0]) }));

        let roster = Roster {
            members: nodes.iter().map(|node| (*node, true)).collect(),
            voters: nodes.iter().take(VOTERS).copied().collect(),
        };
        let (rostering, roster) = watch::channel(Arc::new(roster));
        let network = MemoryNetwork::new();
        network.set_delay_everywhere(Duration::from_millis(1));

        let tallies: links::Tallies =
            Arc::new(nodes.iter().map(|node| (*node, Arc::<Tally>::default())).collect());
        let mut gossips = BTreeMap::new();
        let start = |node: &NodeId| {
            let probe_service = Arc::new(ProbeService::default());
            let link = Link::new(network.join(*node, probe_service.clone()), tallies.clone(), rng.fork());
            let link = Arc::new(link);
            let observer = Observer::start(link.clone(), watchlist.clone());
            probe_service.open(observer.clone());

            if plan.scope == Scope::All {
                let config = GossipConfig { city: CityId::from_u128(1), incarnation: 1 };
                let gossip = Gossip::start(config, link, roster.clone());
                tell(&gossip, 0);
                gossips.insert(*node, gossip);
            }

            (*node, Member { observer, tally: tallies[node].clone() })
        };

        let members: BTreeMap<_, _> = nodes.iter().map(start).collect();
        let (declare, declared) = mpsc::unbounded_channel();
        let leader = members[&nodes[0]].observer.clone();
        tokio::spawn(city.lead(leader, rostering, watching, declare));
        Self { plan, network, nodes, members, gossips, roster, declared, rng, deaths: BTreeMap::new() }
    }

    fn noted(&mut self) {
        while let Ok((node, at)) = self.declared.try_recv() {
            self.deaths.insert(node, at);
        }
    }

    /// Measures the members' traffic while only their load changes.
    async fn quiet(&mut self, point: &mut Point) {
        self.members.values().for_each(|member| member.tally.reset());
        let turns = QUIET.as_secs() / LOAD_INTERVAL.as_secs();
        for turn in 1..=turns {
            self.gossips.values().for_each(|gossip| tell(gossip, turn));
            sleep(LOAD_INTERVAL).await;
        }

        let sent = self.members.values().map(|member| member.tally.sent() / QUIET.as_secs());
        point.sent_max = sent.clone().max().unwrap_or_default();
        point.sent_mean = sent.sum::<u64>() / self.members.len() as u64;
        point.received_leader = self.members[&self.nodes[0]].tally.received() / QUIET.as_secs();
    }

    /// Measures the propagation of facts, which change at one member at a time.
    async fn updates(&mut self, point: &mut Point) {
        for number in 0..UPDATES {
            let node = *self.rng.pick(&self.nodes);
            let (roster, value) = (self.roster.borrow().clone(), number.to_string());
            let mut hearers: BTreeSet<NodeId> = roster.members_of(roster.cell_of(node)).collect();
            hearers.extend(&roster.voters);

            let mut views: Vec<_> = hearers.iter().map(|node| self.gossips[node].view()).collect();
            let began = Instant::now();
            self.gossips[&node].set_fact("probe", value.clone()).expect("a good fact");

            while !views.is_empty() && began.elapsed() < SPREAD_MAX {
                sleep(LOOK).await;
                views.retain(|view| {
                    let knows =
                        view.borrow().get(&node).and_then(|seen| seen.facts.get("probe")) == Some(&value);
                    point.spread_ms.extend(knows.then(|| millis(began.elapsed())));
                    !knows
                });
            }

            point.spread_ms.extend(views.iter().map(|_| millis(SPREAD_MAX)));
            sleep(UPDATE_INTERVAL.saturating_sub(began.elapsed())).await;
        }
    }

    /// The nodes to stall and kill. None of them is a voter.
    fn victims(&mut self) -> Vec<NodeId> {
        let count = self.plan.deaths.unwrap_or((self.nodes.len() / 100).clamp(3, 50));
        let mut victims = BTreeSet::new();
        while victims.len() < count.min(self.nodes.len() - VOTERS) {
            victims.insert(*self.rng.pick(&self.nodes[VOTERS..]));
        }
        victims.into_iter().filter(|node| self.members.contains_key(node)).collect()
    }

    async fn stalls(&mut self, point: &mut Point) {
        let victims = self.victims();
        victims.iter().for_each(|node| self.members[node].tally.stall(true));
        sleep(STALL).await;

        victims.iter().for_each(|node| self.members[node].tally.stall(false));
        sleep(AFTER).await;
        self.noted();
        point.stalled = victims.len();
        point.stalled_deaths = victims.iter().filter(|node| self.deaths.contains_key(node)).count();
        point.false_deaths = self.deaths.len() - point.stalled_deaths;
        self.deaths.clear();
    }

    async fn kills(&mut self, point: &mut Point) {
        let mut killed = BTreeMap::new();
        for node in self.victims() {
            sleep(self.plan.apart).await;
            let member = self.members.remove(&node).expect("a victim is a member");
            member.observer.shutdown();

            if let Some(gossip) = self.gossips.remove(&node) {
                gossip.shutdown().await;
            }

            // A server without power refuses no request, so its callers wait for their timeout.
            member.tally.stall(true);
            self.network.leave(node);
            killed.insert(node, Instant::now());
        }

        sleep(AFTER).await;
        self.noted();
        point.killed = killed.len();

        for (node, at) in &self.deaths {
            match killed.get(node) {
                Some(killed) => point.noticed_ms.push(millis(at.duration_since(*killed))),
                None => point.false_deaths += 1,
            }
        }
    }
}

/// Publishes facts of the same size as in production.
fn tell(gossip: &Gossip, turn: u64) {
    let facts = [("software", "0.1.0".to_owned())];
    let gauges = [
        ("uptime_s", (1_000_000 + 2 * turn).to_string()),
        ("memory_mib_free", "131072".to_owned()),
        ("disk_mib_free", "4194304".to_owned()),
        ("load_percent", turn.to_string()),
    ];

    for (key, value) in facts {
        gossip.set_fact(key, value).expect("a good fact");
    }

    for (key, value) in gauges {
        gossip.set_gauge(key, value).expect("a good fact");
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
