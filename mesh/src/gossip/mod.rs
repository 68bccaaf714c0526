//! Gossip: spreads membership and small key-value facts with chitchat, in cells.
//!
//! ```text
//!   set_fact ──┬▶ own facts ─▶ chitchat of our cell ─┬─▶ view: our cell, directly
//!   set_gauge ─┘     │         chitchat, city-wide  ─┤        other cells, through their ambassadors
//!              set_fact only ─▶ news, immediately   ─┘        the newest version wins
//!   roster (from the state) decides the circles: see `cell`
//! ```
//!
//! # Guarantees
//! - The view contains only members of the roster, each with at most [`FACTS_MAX`] facts.
//! - A circle whose chitchat stopped is restarted.
//! - A fact reaches the whole cell and the voters within a few hops (see `news`). A gauge spreads with the next exchanges,
//!   which are rarer in a larger cell.
//! - A member's traffic does not grow with the city: exchanges (see `link`) and news have a budget. Its connections do not grow
//!   either: it sends only to a dozen neighbours (see `ring`).
//!
//! # Caveats
//! - A node that is neither ambassador nor voter sees only its own cell. Up to 200 members there is one cell, and every node
//!   sees all members.
//! - An ambassador that is not a voter also sees only its own cell.
//! - `alive` reacts slowly, and more slowly in a larger cell: decisions rely on [`crate::observe`].
//! - With several cells, voters receive the gauges of other cells late, and later in a larger city.
//! - When a hundred members start together, gossip takes two minutes to converge, because exchanges have a budget.

pub mod cell;
mod circle;
mod link;
mod news;
mod ring;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use scp_model::{CityId, NodeId};
use tokio::{
    sync::{Notify, mpsc, watch},
    time::Instant,
};
use tokio_util::sync::CancellationToken;

use self::{
    cell::{CellId, Roster},
    circle::Membership,
    link::{Circle, Partners, Router},
    news::{Allowance, Latest, News, Version, Way},
};
use crate::transport::Transport;

/// The longest value of a fact, in bytes.
pub const FACT_VALUE_BYTES_MAX: usize = 256;
/// Maximum facts of one node. Every gossip exchange may carry all of a cell: 200 nodes × 16 × 256 B is 800
/// KiB at the very worst, some 50 KiB in practice.
pub const FACTS_MAX: usize = 16;
/// The longest key of a fact, in bytes.
pub const FACT_KEY_BYTES_MAX: usize = 32;

/// How often each gossip group may start exchanges, if its bandwidth budget allows it.
const GOSSIP_INTERVAL: Duration = Duration::from_secs(2);
/// Minimum interval between rebuilds of the view of all members. It is short because it delays the visibility
/// of an update, which should spread within a second.
const VIEW_INTERVAL_MIN: Duration = Duration::from_millis(250);
/// Interval between rebuilds of the view when no pushed update (news) arrives. Updates from regular exchanges
/// are less urgent.
const VIEW_INTERVAL_MAX: Duration = GOSSIP_INTERVAL;

/// What gossip knows of a node.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct MemberView {
    /// chitchat's estimate, which is slow to change. Failure detection uses [`crate::observe`] instead.
    pub alive: bool,
    pub facts: Arc<Facts>,
}

/// The facts that a node publishes about itself, ordered by key.
pub type Facts = BTreeMap<String, String>;

/// What one source knows of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Seen {
    alive: bool,
    version: Version,
    facts: Arc<Facts>,
}

/// Everyone that gossip knows of, this node included.
pub type View = BTreeMap<NodeId, MemberView>;

/// Why a fact was refused: it is too long, or the node has too many facts.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FactError {
    #[error("a fact's key has 1 to {FACT_KEY_BYTES_MAX} characters a-z, 0-9 and _")]
    Key,
    #[error("the value of fact {key} has {length} bytes, at most {FACT_VALUE_BYTES_MAX} are allowed")]
    Value { key: String, length: usize },
    #[error("a node has at most {FACTS_MAX} facts")]
    TooMany,
}

/// Identifies the city, and this run of the node, in gossip. Gossip from other cities is ignored.
#[derive(Debug, Clone)]
pub struct GossipConfig {
    pub city: CityId,
    /// Must increase with every start of this node; the time at startup suffices.
    pub incarnation: u64,
}

/// A handle to this node's gossip. Clones share the same instance.
#[derive(Clone)]
pub struct Gossip {
    shared: Arc<Shared>,
}

struct Shared {
    facts: Mutex<Facts>,
    facts_changed: Notify,
    view: watch::Sender<Arc<View>>,
    cancel: CancellationToken,
}

impl Gossip {
    /// Starts gossiping. `roster` is the member list from the state; the node joins and leaves gossip groups
    /// as it changes.
    pub fn start(
        config: GossipConfig,
        transport: Arc<dyn Transport>,
        roster: watch::Receiver<Arc<Roster>>,
    ) -> Self {
        let shared = Arc::new(Shared {
            facts: Mutex::default(),
            facts_changed: Notify::new(),
            view: watch::Sender::new(Arc::default()),
            cancel: CancellationToken::new(),
        });

        let us = transport.node();
        let (router, arriving) = Router::new(transport);
        let task = Task {
            us,
            config,
            router,
            arriving,
            roster,
            shared: shared.clone(),
            circles: BTreeMap::new(),
            place: RosterPosition::new(us, Arc::default()),
            has_changed: true,
            cell: BTreeMap::new(),
            latest: Latest::default(),
            allowance: Allowance::new(),
            is_news: false,
        };

        tokio::spawn(task.run());
        Self { shared }
    }

    /// Publishes a fact about this node immediately; an unchanged value is published only once. Meant for
    /// facts that seldom change: a few in a row go out immediately, and more as the cell's budget allows.
    pub fn set_fact(&self, key: &str, value: impl Into<String>) -> Result<(), FactError> {
        if self.set(key, value.into())? {
            self.shared.facts_changed.notify_one();
        }
        Ok(())
    }

    /// Like [`Gossip::set_fact`], for values that change all the time. They are sent with the next exchanges.
    pub fn set_gauge(&self, key: &str, value: impl Into<String>) -> Result<(), FactError> {
        self.set(key, value.into()).map(drop)
    }

    /// Sets a fact, and returns whether it changed.
    fn set(&self, key: &str, value: String) -> Result<bool, FactError> {
        check_fact(key, &value)?;
        let mut facts = self.shared.facts();
        if !facts.contains_key(key) && facts.len() >= FACTS_MAX {
            return Err(FactError::TooMany);
        }
        Ok(facts.insert(key.to_owned(), value.clone()) != Some(value))
    }

    /// The latest view, and its changes.
    pub fn view(&self) -> watch::Receiver<Arc<View>> {
        self.shared.view.subscribe()
    }

    /// Leaves all gossip groups. Other nodes will consider this node dead after a while.
    pub async fn shutdown(&self) {
        self.shared.cancel.cancel();
    }
}

impl Shared {
    fn facts(&self) -> MutexGuard<'_, Facts> {
        self.facts.lock().expect("nothing panics while it holds this lock")
    }
}

fn check_fact(key: &str, value: &str) -> Result<(), FactError> {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_';
    if key.is_empty() || key.len() > FACT_KEY_BYTES_MAX || !key.bytes().all(is_allowed) {
        return Err(FactError::Key);
    }
    if value.len() > FACT_VALUE_BYTES_MAX {
        return Err(FactError::Value { key: key.to_owned(), length: value.len() });
    }

    Ok(())
}

/// This node's cell and roles in a roster, cached because they are too costly to derive in every iteration.
struct RosterPosition {
    roster: Arc<Roster>,
    cell: CellId,
    /// Whether this node is an ambassador, which represents its cell in the city-wide gossip.
    speaks: bool,
    corresponds: bool,
    /// The members of the city-wide gossip group, if this node takes part in it.
    correspondents: Vec<NodeId>,
    ambassadors: BTreeSet<NodeId>,
}

impl RosterPosition {
    fn new(us: NodeId, roster: Arc<Roster>) -> Self {
        let cell = roster.cell_of(us);
        let speaks = !cell.is_whole_city() && roster.ambassadors(cell).contains(&us);
        let corresponds = speaks || (!cell.is_whole_city() && roster.voters.contains(&us));
        let mut correspondents = Vec::new();
        let mut ambassadors = BTreeSet::new();
        if corresponds {
            correspondents = roster.correspondents().into_iter().collect();
            ambassadors = roster.cells().into_iter().flat_map(|cell| roster.ambassadors(cell)).collect();
        }

        Self { roster, cell, speaks, corresponds, correspondents, ambassadors }
    }

    /// Lists all nodes of a gossip group (circle).
    fn ring(&self, circle: Circle) -> Vec<NodeId> {
        match circle {
            Circle::Cell(cell) => self.roster.members_of(cell).collect(),
            Circle::CityWide => self.correspondents.clone(),
        }
    }
}

/// The task that runs this node's gossip groups (circles), and updates them when the roster changes.
struct Task {
    us: NodeId,
    config: GossipConfig,
    router: Arc<Router>,
    arriving: mpsc::Receiver<News>,
    roster: watch::Receiver<Arc<Roster>>,
    shared: Arc<Shared>,
    circles: BTreeMap<Circle, Membership>,
    place: RosterPosition,
    /// Something in the view has changed since it was built.
    has_changed: bool,
    /// The members of our cell, as last read from chitchat.
    cell: BTreeMap<NodeId, Seen>,
    latest: Latest,
    allowance: Allowance,
    /// One of our facts has changed and has not been pushed to the other nodes yet.
    is_news: bool,
}

impl Task {
    async fn run(mut self) {
        let router = self.router.clone();
        let shared = self.shared.clone();
        tokio::select! {
            () = router.run() => {}
            () = self.follow() => {}
            () = shared.cancel.cancelled() => {}
        }
        self.circles.clear();
    }

    async fn follow(&mut self) {
        let shared = self.shared.clone();
        // When the view is next rebuilt, unless a pushed update arrives first.
        let mut due = Instant::now();
        loop {
            let roster = self.roster.borrow_and_update().clone();
            if !Arc::ptr_eq(&roster, &self.place.roster) {
                self.place = RosterPosition::new(self.us, roster);
                self.update_partners();
                self.has_changed = true;
            }

            let sooner = if self.has_changed || self.is_news {
                VIEW_INTERVAL_MAX - VIEW_INTERVAL_MIN
            } else {
                Duration::ZERO
            };

            tokio::select! {
                () = tokio::time::sleep_until(due - sooner) => {
                    due = Instant::now() + VIEW_INTERVAL_MAX;
                    self.has_changed = false;
                    self.update_circles().await;
                    self.publish_facts().await;
                    self.rebuild_view().await;
                }
                Some(news) = self.arriving.recv() => self.pass_on(&news),
                () = shared.facts_changed.notified() => {
                    self.has_changed = true;
                    self.is_news = true;
                    self.publish_facts().await;
                }
                changed = self.roster.changed() => if changed.is_err() { return },
            }
        }
    }

    /// Forwards a pushed update to our children in the broadcast tree, if it is about a member and has not
    /// arrived by this route before.
    fn pass_on(&mut self, news: &News) {
        if news.node == self.us || !self.place.roster.members.contains_key(&news.node) {
            return;
        }
        if self.latest.take(news) {
            self.has_changed = true;
            self.send_on(news);
        }
    }

    fn send_on(&self, news: &News) {
        let roster = &self.place.roster;
        for node in news.next(self.us, roster) {
            self.router.tell(node, news);
        }

        if news.way == Way::Up {
            let abroad = News { way: Way::Abroad, ..news.clone() };
            for voter in news.abroad(self.us, roster) {
                self.router.tell(voter, &abroad);
            }
        }
    }

    /// Updates the exchange partners after the roster has changed.
    fn update_partners(&self) {
        for circle in self.circles.keys() {
            let partners = Partners::new(self.us, &self.place.ring(*circle), &self.place.roster);
            self.router.meet(*circle, partners);
        }
    }

    /// Joins and leaves gossip groups according to the member list, and restarts any that have stopped.
    async fn update_circles(&mut self) {
        let mut wanted = BTreeSet::from([Circle::Cell(self.place.cell)]);
        if self.place.corresponds {
            wanted.insert(Circle::CityWide);
        }
        self.circles.retain(|circle, membership| wanted.contains(circle) && membership.is_running());

        for circle in wanted {
            if self.circles.contains_key(&circle) {
                continue;
            }
            let ring = self.place.ring(circle);
            self.router.meet(circle, Partners::new(self.us, &ring, &self.place.roster));
            if let Some(membership) = Membership::begin(self, circle, &ring).await {
                self.circles.insert(circle, membership);
            }
        }
    }

    async fn publish_facts(&mut self) {
        let cell = self.place.cell;
        let Some(membership) = self.circles.get(&Circle::Cell(cell)) else { return };

        let facts = self.shared.facts().clone();
        let version = membership.tell(facts.iter().map(|(key, value)| (key.as_str(), value.as_str()))).await;
        if self.is_news && self.allowance.take(self.place.roster.members_of(cell).count()) {
            self.is_news = false;
            for way in [Way::Up, Way::Down] {
                self.send_on(&News { way, node: self.us, version, facts: facts.clone() });
            }
        }
    }

    async fn rebuild_view(&mut self) {
        let roster = &self.place.roster;
        let own_cell = self.place.cell;

        let mut members = BTreeMap::new();
        let city_wide = self.circles.get(&Circle::CityWide);
        if roster.voters.contains(&self.us)
            && let Some(city_wide) = city_wide
        {
            members = city_wide.told(&self.place.ambassadors).await;
        }

        if let Some(cell) = self.circles.get(&Circle::Cell(own_cell)) {
            members.retain(|node, _| !own_cell.contains(*node));
            self.cell = cell.members(&self.cell).await;
            if self.place.speaks
                && let Some(city_wide) = city_wide
            {
                city_wide.speak_for(&self.cell).await;
            }
            members.extend(self.cell.clone());
        }

        self.latest.keep(roster);
        let newest = |(node, seen): (NodeId, Seen)| {
            let facts = self.latest.newer(node, seen.version).unwrap_or(&seen.facts).clone();
            (node, MemberView { alive: seen.alive, facts })
        };

        let mut view: View = members.into_iter().map(newest).collect();
        for (node, facts) in self.latest.all() {
            // chitchat does not know this node yet, but it has just pushed an update, so count it as alive.
            view.entry(node).or_insert_with(|| MemberView { alive: true, facts: facts.clone() });
        }

        view.retain(|node, _| *node == self.us || roster.members.contains_key(node));
        self.shared.view.send_if_modified(|old| {
            let changed = **old != view;
            if changed {
                *old = Arc::new(view);
            }
            changed
        });
    }
}

/// Decodes a message as the gossip lane does, for fuzzing.
pub(crate) fn is_message(bytes: &[u8]) -> bool {
    link::decode(bytes, &mut link::unpacker()).is_some()
        || circle::heard(&String::from_utf8_lossy(bytes)).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn where_each_stands_is_what_the_roster_says() {
        for members in [1, 200, 700] {
            let members = (0..members).map(|id| (NodeId(cell::mix(id + 1)), id % 5 > 0)).collect();
            let mut roster = Roster { members, ..Roster::default() };
            roster.voters = roster.members.keys().step_by(100).copied().collect();

            let (roster, correspondents) = (Arc::new(roster.clone()), roster.correspondents());
            for node in roster.members.keys() {
                let place = RosterPosition::new(*node, roster.clone());
                assert_eq!(place.corresponds, correspondents.contains(node));
                assert!(!place.corresponds || place.ring(Circle::CityWide).iter().eq(&correspondents));
                assert!(!place.speaks || place.ambassadors.contains(node));
            }
        }
    }

    #[test]
    fn facts_are_bounded() {
        assert_eq!(check_fact("load_1m", "0.3"), Ok(()));
        assert_eq!(check_fact("", "x"), Err(FactError::Key));
        assert_eq!(check_fact("a b", "x"), Err(FactError::Key));
        assert_eq!(check_fact(&"a".repeat(33), "x"), Err(FactError::Key));
        let long = "x".repeat(FACT_VALUE_BYTES_MAX + 1);
        assert_eq!(check_fact("k", &long), Err(FactError::Value { key: "k".into(), length: 257 }));
    }
}
