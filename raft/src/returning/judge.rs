//! Decides from the peers' responses whether a returning node's log is outdated. Pure.

use std::collections::{BTreeMap, BTreeSet};

use scp_model::NodeId;
use serde::{Deserialize, Serialize};

use crate::log::record::{Ballot, Position};

/// What a peer remembers about a node that has restarted, so that the node can tell whether its own log is
/// outdated.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Recollection {
    /// The node that the responder last voted for, or follows.
    pub(crate) ballot: Option<Ballot>,
    /// The end of the responder's log, or its last committed entry if the requester is the only voter.
    pub(crate) last: Option<Position>,
    /// The position up to which the requester once acknowledged the log.
    pub(crate) confirmed: Option<Position>,
    /// The voters as of the end of the responder's log.
    pub(crate) voters: BTreeSet<NodeId>,
    /// The responder itself participates in consensus, so its own log is not outdated.
    pub(crate) takes_part: bool,
}

/// The evidence from which a restarted node decides whether its log is outdated.
pub(crate) struct Case<'a> {
    pub(crate) me: NodeId,
    /// The end of the returning node's own log.
    pub(crate) own: Option<Position>,
    /// All peers that were queried. The next field has the voters according to this node's own log.
    pub(crate) others: &'a BTreeSet<NodeId>,
    pub(crate) voters: &'a BTreeSet<NodeId>,
    /// The log is already known or suspected to be an outdated copy.
    pub(crate) is_copy: bool,
    /// All reachable nodes have had time to respond.
    pub(crate) waited: bool,
    pub(crate) answers: &'a BTreeMap<NodeId, Recollection>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// More answers are needed.
    Wait,
    /// Nothing is missing, so the node participates.
    TakesPart,
    /// The node's log is outdated. The node participates again once its log has reached `last`. It must not
    /// vote in `ballot` or an earlier election, in which it may have voted already.
    Behind { last: Option<Position>, ballot: Option<Ballot> },
}

impl Case<'_> {
    /// A log position that this node once acknowledged to a peer, but no longer has.
    pub(crate) fn missing(&self) -> Option<Position> {
        self.answers.values().filter_map(|answer| answer.confirmed).max().filter(|at| Some(*at) > self.own)
    }

    pub(crate) fn judge(&self) -> Verdict {
        let newest = self.answers.values().max_by_key(|answer| answer.last);
        // Take the voters from the peer with the newest log, unless its list is empty: a peer that has just
        // started may not know the voters yet.
        let newest = newest.filter(|answer| answer.last > self.own && !answer.voters.is_empty());
        let voters = newest.map_or(self.voters, |answer| &answer.voters);

        let has_answered = |node: &NodeId| *node == self.me || self.answers.contains_key(node);
        let all_voters = voters.iter().all(has_answered);
        let all = all_voters && self.others.iter().all(has_answered);
        if !self.is_copy && self.missing().is_none() {
            return if all || self.waited { Verdict::TakesPart } else { Verdict::Wait };
        }
        if !(all || (all_voters && self.waited) || self.is_led_without_us(voters)) {
            return Verdict::Wait;
        }

        Verdict::Behind {
            last: self.answers.values().filter_map(|answer| answer.last).max(),
            ballot: self.answers.values().filter_map(|answer| answer.ballot).max(),
        }
    }

    /// Whether a majority of the voters, not counting this node, responded, including the leader that they
    /// follow. One of them then knows every vote or acknowledgement that this node has forgotten, and no
    /// other leader can have committed anything.
    fn is_led_without_us(&self, voters: &BTreeSet<NodeId>) -> bool {
        let sound = |node: &NodeId| self.answers.get(node).filter(|answer| answer.takes_part);
        let answered: Vec<&Recollection> = voters.iter().filter_map(sound).collect();
        let ballot = answered.iter().filter_map(|answer| answer.ballot).max();
        let led = ballot.is_some_and(|ballot| ballot.won && sound(&ballot.candidate).is_some());
        led && answered.len() > voters.len() / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(term: u64, index: u64) -> Option<Position> {
        Some(Position { term, leader: NodeId(1), index })
    }

    fn ballot(term: u64, candidate: u64) -> Option<Ballot> {
        Some(Ballot { term, candidate: NodeId(candidate), won: true })
    }

    fn nodes(ids: std::ops::RangeInclusive<u64>) -> BTreeSet<NodeId> {
        ids.map(NodeId).collect()
    }

    /// A peer's response when node 1 leads in term 3, with a log up to index 100.
    fn knows(confirmed: Option<Position>, voters: u64) -> Recollection {
        let voters = nodes(1..=voters);
        Recollection { ballot: ballot(3, 1), last: at(3, 100), confirmed, voters, takes_part: true }
    }

    /// The verdict for the last of `voters` nodes, which returns with a log up to index 50 and gets `answers`.
    fn judged(voters: u64, is_copy: bool, waited: bool, answers: &[(u64, Recollection)]) -> Verdict {
        let (others, all) = (nodes(1..=voters - 1), nodes(1..=voters));
        let answers = answers.iter().map(|(node, answer)| (NodeId(*node), answer.clone())).collect();
        let case = Case {
            me: NodeId(voters),
            own: at(3, 50),
            others: &others,
            voters: &all,
            is_copy,
            waited,
            answers: &answers,
        };
        case.judge()
    }

    const BEHIND: Verdict = Verdict::Behind {
        last: Some(Position { term: 3, leader: NodeId(1), index: 100 }),
        ballot: Some(Ballot { term: 3, candidate: NodeId(1), won: true }),
    };

    #[test]
    fn who_only_missed_something_takes_part_as_soon_as_all_have_answered_or_had_the_time_to() {
        let (less, nothing) = (knows(at(3, 50), 3), knows(None, 3));
        assert_eq!(judged(3, false, false, &[(1, less.clone())]), Verdict::Wait);
        assert_eq!(judged(3, false, false, &[(1, less.clone()), (2, nothing)]), Verdict::TakesPart);
        assert_eq!(judged(3, false, true, &[(1, less)]), Verdict::TakesPart);
        assert_eq!(judged(3, false, true, &[]), Verdict::TakesPart);
    }

    #[test]
    fn an_answer_without_voters_does_not_end_the_wait_of_a_copy() {
        let starting = Recollection { voters: BTreeSet::new(), takes_part: false, ..knows(None, 3) };
        assert_eq!(judged(3, true, true, &[(1, starting)]), Verdict::Wait);
    }

    #[test]
    fn who_confirmed_more_than_it_has_is_an_old_copy() {
        let answers = [(1, knows(at(3, 100), 3)), (2, knows(None, 3))];
        assert_eq!(judged(3, false, false, &answers), BEHIND);
    }

    #[test]
    fn a_confirmed_end_that_a_later_leader_replaced_is_not_missing() {
        let old = Recollection { confirmed: at(2, 90), ..knows(None, 3) };
        assert_eq!(judged(3, false, true, &[(1, old)]), Verdict::TakesPart);
    }

    #[test]
    fn an_old_copy_waits_while_somebody_is_away_who_may_know_more() {
        let one = [(1, knows(at(3, 100), 3))];
        assert_eq!(judged(3, false, true, &one), Verdict::Wait, "the other may know of a later leader");
        assert_eq!(judged(3, true, true, &[]), Verdict::Wait);
    }

    #[test]
    fn of_five_a_majority_without_the_copy_suffices_if_its_leader_is_among_them() {
        let answers = |ids: &[u64]| ids.iter().map(|id| (*id, knows(at(3, 100), 5))).collect::<Vec<_>>();
        assert_eq!(judged(5, true, true, &answers(&[1, 2, 3])), BEHIND);
        assert_eq!(judged(5, true, true, &answers(&[1, 2])), Verdict::Wait, "two of five");
        assert_eq!(judged(5, true, true, &answers(&[2, 3, 4])), Verdict::Wait, "the leader may count on us");
        let mut others = answers(&[1, 2, 3]);
        others[1].1.takes_part = false;
        assert_eq!(judged(5, true, true, &others), Verdict::Wait, "another old copy does not count");
    }

    #[test]
    fn a_copy_that_is_alone_goes_on_when_nobody_has_answered_in_time() {
        assert_eq!(judged(1, true, true, &[]), Verdict::Behind { last: None, ballot: None });
    }
}
