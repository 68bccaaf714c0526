//! News: the immediate broadcast of a changed fact to the whole cell.
//!
//! ```text
//!   the member ─┬─▶ +1, +2, +4, … +2ⁿ ─▶ from +4 on to +5, +6 ─▶ …   the cell as a ring in the order of ids
//!               └─▶ −1, −2, −4, … −2ⁿ ─▶ …                           the same backwards
//!                    ambassadors ──▶ voters of other cells
//! ```
//! Every member receives each message twice, through two trees. Its parent in one tree precedes it on the ring and its parent
//! in the other follows it, so an undetected dead member cuts no member off from both. Whatever the origin, a member forwards
//! to the same few neighbours ([`super::ring`]): connections do not grow with the cell. An update that is still lost arrives
//! with chitchat's exchanges, up to a minute later. No choice is random, so an update costs at most two messages per member.
//!
//! A news message carries all facts of its member and chitchat's version number: the newer version wins.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use scp_model::NodeId;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{Facts, cell::Roster, ring};

/// Number of updates that a member may push in a burst: enough for a start, and a few changes by an operator.
const BURST: u32 = 4;
/// The minimum interval between a member's pushed updates is this times the cell's size. The whole cell thus
/// pushes at most one a second; each costs every member two messages.
const INTERVAL_PER_MEMBER: Duration = Duration::from_secs(1);

/// The route along which a pushed update (news) travels.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Way {
    Up,
    Down,
    /// From a cell's representative (ambassador) to a voter in another cell, which does not forward the update.
    Abroad,
}

/// An update that is pushed without waiting for a gossip exchange: all facts of one member, at one version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct News {
    pub(super) way: Way,
    pub(super) node: NodeId,
    pub(super) version: Version,
    pub(super) facts: BTreeMap<String, String>,
}

/// The version of a member's facts, used to decide which copy is newer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Version {
    pub(super) incarnation: u64,
    /// chitchat's version number, which grows with every change of a fact.
    pub(super) number: u64,
}

impl News {
    pub(super) fn encode(&self) -> Vec<u8> {
        scp_codec::to_payload(self).expect("facts are bounded and encode")
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        scp_codec::from_payload(bytes).ok()
    }

    /// The nodes to which `us` forwards the news.
    pub(super) fn next(&self, us: NodeId, roster: &Roster) -> Vec<NodeId> {
        let cell = roster.cell_of(self.node);
        let mut order: Vec<NodeId> = roster.members_of(cell).collect();
        match self.way {
            Way::Up => {}
            Way::Down => order.reverse(),
            Way::Abroad => return Vec::new(),
        }

        let position = |node: NodeId| order.iter().position(|other| *other == node);
        let (Some(origin), Some(ours)) = (position(self.node), position(us)) else { return Vec::new() };

        // A member's rank is its distance from the origin along the ring.
        let own_rank = (ours + order.len() - origin) % order.len();
        let mut ranks = ring::children(own_rank, order.len());
        let mut next = Vec::new();
        while let Some(rank) = ranks.pop() {
            let node = order[(origin + rank) % order.len()];
            if roster.members.get(&node).copied().unwrap_or(false) {
                next.push(node);
            } else {
                // This child in the broadcast tree is down, so send directly to its children.
                ranks.extend(ring::children(rank, order.len()));
            }
        }

        next
    }

    /// The voters in other cells to which `us` forwards the update. Empty unless `us` is a representative
    /// (ambassador) of the originating cell.
    pub(super) fn abroad(&self, us: NodeId, roster: &Roster) -> Vec<NodeId> {
        let cell = roster.cell_of(self.node);
        if !roster.ambassadors(cell).contains(&us) {
            return Vec::new();
        }
        roster.voters.iter().copied().filter(|voter| !cell.contains(*voter)).collect()
    }
}

/// The latest pushed update of each member, kept until chitchat has caught up with it.
#[derive(Debug, Default)]
pub(super) struct Latest {
    news: BTreeMap<NodeId, (Version, Arc<Facts>)>,
    /// The last version that arrived by each route, so that an update is forwarded only once.
    passed: BTreeMap<(NodeId, Way), Version>,
}

impl Latest {
    /// Records an update, and returns whether it arrived by this route for the first time.
    pub(super) fn take(&mut self, news: &News) -> bool {
        let passed = self.passed.entry((news.node, news.way)).or_default();
        if *passed >= news.version {
            return false;
        }

        *passed = news.version;
        if self.news.get(&news.node).is_none_or(|(version, _)| *version < news.version) {
            let facts = super::circle::bounded(news.facts.iter().map(|(key, value)| (&**key, &**value)));
            self.news.insert(news.node, (news.version, Arc::new(facts)));
        }

        true
    }

    /// Returns the node's facts if they are newer than the version `than`.
    pub(super) fn newer(&self, node: NodeId, than: Version) -> Option<&Arc<Facts>> {
        self.news.get(&node).filter(|(version, _)| *version > than).map(|(_, facts)| facts)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = (NodeId, &Arc<Facts>)> {
        self.news.iter().map(|(node, (_, facts))| (*node, facts))
    }

    /// Forgets the nodes that are no longer members.
    pub(super) fn keep(&mut self, roster: &Roster) {
        self.news.retain(|node, _| roster.members.contains_key(node));
        self.passed.retain(|(node, _), _| roster.members.contains_key(node));
    }
}

/// Rate limit for the updates (news) that this member pushes.
#[derive(Debug)]
pub(super) struct Allowance {
    left: u32,
    counted: Instant,
}

impl Allowance {
    pub(super) fn new() -> Self {
        Self { left: BURST, counted: Instant::now() }
    }

    /// Returns whether an update may be pushed now, and counts it if so.
    pub(super) fn take(&mut self, members: usize) -> bool {
        let interval = INTERVAL_PER_MEMBER * u32::try_from(members.max(1)).unwrap_or(u32::MAX);
        while self.left < BURST && self.counted.elapsed() >= interval {
            self.left += 1;
            self.counted += interval;
        }

        if self.left == BURST {
            self.counted = Instant::now();
        }

        if self.left == 0 {
            return false;
        }
        self.left -= 1;
        true
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;
    use crate::gossip::cell::mix;

    fn roster(members: u64) -> Roster {
        let members = (0..members).map(|number| (NodeId(mix(number + 1)), true)).collect();
        Roster { members, ..Roster::default() }
    }

    fn news(node: NodeId, way: Way) -> News {
        let version = Version { incarnation: 1, number: 1 };
        News { way, node, version, facts: BTreeMap::new() }
    }

    /// The nodes that receive the news, and the maximum hop count, if `dead` forwards nothing.
    fn heard(news: &News, roster: &Roster, dead: Option<NodeId>) -> (BTreeSet<NodeId>, usize) {
        let (mut heard, mut front, mut hops) = (BTreeSet::from([news.node]), vec![news.node], 0);
        while !front.is_empty() {
            let next = front.iter().filter(|node| Some(**node) != dead);
            front = next.flat_map(|node| news.next(*node, roster)).collect();
            hops += usize::from(!front.is_empty());
            assert!(front.iter().all(|node| heard.insert(*node)), "nobody hears it twice one way");
        }
        (heard, hops)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn everyone_hears_it_each_way_in_eight_hops(members in 1u64..=200, at: prop::sample::Index) {
            let roster = roster(members);
            let node = *at.get(&roster.members.keys().copied().collect::<Vec<_>>());
            for way in [Way::Up, Way::Down] {
                let (heard, hops) = heard(&news(node, way), &roster, None);
                prop_assert_eq!(heard.len() as u64, members);
                prop_assert!(hops <= 8);
            }
        }

        #[test]
        fn one_dead_member_cuts_nobody_off(members in 3u64..=200, dead in 0u64..200) {
            let roster = roster(members);
            let ids: Vec<_> = roster.members.keys().copied().collect();
            let (node, dead) = (ids[0], ids[1 + (dead % (members - 1)) as usize]);
            let (up, _) = heard(&news(node, Way::Up), &roster, Some(dead));
            let (down, _) = heard(&news(node, Way::Down), &roster, Some(dead));
            let both: BTreeSet<_> = up.union(&down).collect();
            prop_assert_eq!(both.len() as u64, members);
        }

        #[test]
        fn those_that_count_as_down_are_passed_over(members in 3u64..=200, down: u64) {
            let mut roster = roster(members);
            let ids: Vec<_> = roster.members.keys().copied().collect();
            for (node, is_up) in roster.members.iter_mut().skip(1) {
                *is_up = !mix(node.0 ^ down).is_multiple_of(3);
            }
            let up: BTreeSet<_> = ids.iter().copied().filter(|node| roster.members[node]).collect();
            for way in [Way::Up, Way::Down] {
                prop_assert_eq!(&heard(&news(ids[0], way), &roster, None).0, &up);
            }
        }

        #[test]
        fn whoever_begins_a_member_passes_on_to_its_neighbours(members in 2u64..=200, at: prop::sample::Index) {
            let roster = roster(members);
            let ids: Vec<_> = roster.members.keys().copied().collect();
            let us = *at.get(&ids);
            let neighbours: BTreeSet<_> = ring::neighbours(us, &ids).into_iter().collect();
            for origin in ids {
                let next = [Way::Up, Way::Down].map(|way| news(origin, way).next(us, &roster));
                prop_assert!(next.iter().flatten().all(|node| neighbours.contains(node)));
            }
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes: Vec<u8>) {
            let _ = News::decode(&bytes);
        }
    }

    #[test]
    fn it_is_passed_on_once_each_way_and_the_newest_is_kept() {
        let (mut latest, node) = (Latest::default(), NodeId(1));
        let old = news(node, Way::Up);
        let mut new = News { version: Version { incarnation: 1, number: 2 }, ..news(node, Way::Up) };
        new.facts.insert("load".into(), "2".into());
        assert!(latest.take(&new) && !latest.take(&new) && !latest.take(&old));
        assert!(latest.take(&News { way: Way::Down, ..new.clone() }));
        assert_eq!(latest.newer(node, old.version).map(|facts| facts["load"].as_str()), Some("2"));
        assert_eq!(latest.newer(node, new.version), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_member_tells_a_few_at_once_and_then_one_per_interval() {
        let mut allowance = Allowance::new();
        assert_eq!((0..9).filter(|_| allowance.take(10)).count(), BURST as usize);
        tokio::time::advance(10 * INTERVAL_PER_MEMBER).await;
        assert!(allowance.take(10) && !allowance.take(10));
    }
}
