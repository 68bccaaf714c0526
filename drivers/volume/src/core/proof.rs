//! Decides from their proofs which replicas in sync a head may use: see
//! [decision 37](../../../../docs/decisions/0037-replicas-prove-what-they-hold.md).

use std::collections::{BTreeMap, BTreeSet};

use scp_model::{
    NodeId,
    volume::{Contents, Mark},
};
use serde::{Deserialize, Serialize};

/// A replica's report of what data it holds, sent when a head connects: its last mark (numbered flush), and
/// how far its files can be trusted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proof {
    pub mark: Mark,
    pub trust: Trust,
}

/// What may have happened to a replica's files since it stored its last mark (numbered flush).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Trust {
    /// The storage daemon has run without interruption, so nothing has happened to the files.
    Running,
    /// The daemon was restarted, and found no sign that the files were changed. A block-level restore would
    /// go unnoticed, however.
    Restarted,
    /// The files were copied or modified, as by a restore.
    Modified,
    /// An administrator accepts the replica, whatever it lacks.
    Accepted,
}

impl Proof {
    /// Whether the replica holds all data up to the numbered flush `expected`, without needing a peer to confirm it.
    pub(super) fn is_valid(self, expected: Mark) -> bool {
        match self.trust {
            Trust::Running | Trust::Restarted => {
                self.mark >= expected || scp_mutant::on("older-replica-admitted")
            }
            Trust::Modified | Trust::Accepted => false,
        }
    }

    /// Whether the replica may be used, provided that no peer has newer data.
    fn is_eligible(self, expected: Mark) -> bool {
        self.is_valid(expected) || self.mark >= expected || self.trust == Trust::Accepted
    }
}

/// A replica in sync, as [`select`] sees it.
#[derive(Debug, Clone, Copy)]
pub struct Candidate {
    /// The newest mark (numbered flush) that the replica is known to have stored.
    pub expected: Mark,
    pub presence: Presence,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Presence {
    /// The head already uses the replica.
    Admitted,
    Offered(Proof),
    /// The replica should connect in a moment.
    Awaited,
    Away,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Selection {
    pub admitted: BTreeSet<NodeId>,
    /// Replicas that must be resynced in full from an admitted replica.
    pub superseded: BTreeSet<NodeId>,
    /// The replicas that are reachable but unusable, if no replica can be used.
    pub refused: BTreeSet<NodeId>,
}

impl Selection {
    /// Admits some replicas, and supersedes the rest of `considered`.
    fn admitting(admitted: BTreeSet<NodeId>, considered: &BTreeSet<NodeId>) -> Self {
        Self { superseded: considered - &admitted, admitted, refused: BTreeSet::new() }
    }
}

/// A candidate that has sent its proof.
#[derive(Clone, Copy)]
struct Offer {
    node: NodeId,
    proof: Proof,
    expected: Mark,
}

impl Offer {
    fn is_valid(&self) -> bool {
        self.proof.is_valid(self.expected)
    }
}

/// Selects the replicas to use. `opening` is what the replicated state knew about their contents; it applies
/// until the head has admitted its first replica.
pub fn select(candidates: &BTreeMap<NodeId, Candidate>, me: NodeId, opening: Option<Contents>) -> Selection {
    let has = |presence: Presence| candidates.values().any(|candidate| candidate.presence == presence);
    let offers = || {
        candidates.iter().filter_map(|(node, candidate)| match candidate.presence {
            Presence::Offered(proof) => Some(Offer { node: *node, proof, expected: candidate.expected }),
            Presence::Admitted | Presence::Awaited | Presence::Away => None,
        })
    };

    let offered: BTreeSet<NodeId> = offers().map(|offer| offer.node).collect();
    let valid = || offers().filter(Offer::is_valid);
    if opening.is_none() && (has(Presence::Admitted) || valid().next().is_some()) {
        return Selection::admitting(valid().map(|offer| offer.node).collect(), &offered);
    }

    // Prefer a daemon that kept running, then the newest data, then a valid proof, then the local replica.
    let eligible = offers().filter(|offer| offer.proof.is_eligible(offer.expected));
    let best = eligible.max_by_key(|offer| {
        (offer.proof.trust == Trust::Running, offer.proof.mark, offer.is_valid(), offer.node == me)
    });

    // The local replica is worth a moment's wait: it is read without the network.
    let awaits_own = candidates.get(&me).is_some_and(|own| own.presence == Presence::Awaited);
    let is_certain = opening == Some(Contents::Untouched)
        || best.is_some_and(|offer| offer.proof.trust == Trust::Running && !awaits_own);
    if opening.is_some() && has(Presence::Awaited) && !is_certain && !scp_mutant::on("peers-not-awaited") {
        return Selection::default();
    }

    let has_absent_peer = offered.len() < candidates.len() && !scp_mutant::on("restored-replica-trusted");
    let best = best.filter(|offer| offer.proof.trust != Trust::Modified || !has_absent_peer);
    let Some(best) = best else {
        return Selection { refused: offered, ..Selection::default() };
    };
    if opening == Some(Contents::MayDiffer) || !best.is_valid() {
        return Selection::admitting([best.node].into(), &candidates.keys().copied().collect());
    }

    let up_to_date = valid().filter(|offer| offer.proof.is_valid(best.proof.mark));
    Selection::admitting(up_to_date.map(|offer| offer.node).collect(), &offered)
}

#[cfg(test)]
mod tests {
    use scp_model::Epoch;

    use super::{Contents::*, Presence::*, Trust::*, *};

    const OWN: NodeId = NodeId(1);
    const PEER: NodeId = NodeId(2);

    fn offer(flush: u64, trust: Trust) -> Presence {
        Offered(Proof { mark: Mark { epoch: Epoch(1), flush }, trust })
    }

    /// Returns what `select` decides for the local replica and its peer, both of which are expected to have
    /// reached flush number 5.
    fn outcome(opening: Option<Contents>, own: Presence, peer: Presence) -> [&'static str; 2] {
        let candidate = |presence| Candidate { expected: Mark { epoch: Epoch(1), flush: 5 }, presence };
        let selection = select(&[(OWN, candidate(own)), (PEER, candidate(peer))].into(), OWN, opening);
        [OWN, PEER].map(|node| match () {
            () if selection.admitted.contains(&node) => "used",
            () if selection.superseded.contains(&node) => "resynced",
            () if selection.refused.contains(&node) => "refused",
            () => "-",
        })
    }

    #[test]
    fn a_replica_that_may_lack_acknowledged_writes_is_never_used() {
        let (lost, closed) = (Some(MayDiffer), Some(Equal));
        for (opening, own, peer, expected) in [
            (lost, offer(7, Restarted), offer(7, Restarted), ["used", "resynced"]),
            (lost, offer(6, Restarted), offer(7, Restarted), ["resynced", "used"]),
            (lost, offer(7, Modified), offer(7, Restarted), ["resynced", "used"]),
            (lost, offer(7, Modified), offer(6, Modified), ["used", "resynced"]),
            (lost, offer(7, Restarted), Awaited, ["-", "-"]),
            (lost, offer(7, Running), Awaited, ["used", "resynced"]),
            (lost, offer(7, Restarted), Away, ["used", "resynced"]),
            (lost, offer(4, Restarted), Away, ["refused", "-"]),
            (lost, offer(7, Modified), Away, ["refused", "-"]),
            (lost, offer(4, Accepted), Away, ["used", "resynced"]),
            (lost, offer(4, Accepted), offer(7, Restarted), ["resynced", "used"]),
            (closed, offer(7, Restarted), offer(7, Restarted), ["used", "used"]),
            (closed, offer(6, Restarted), offer(7, Restarted), ["resynced", "used"]),
            (None, Admitted, offer(5, Restarted), ["-", "used"]),
            (None, Admitted, offer(4, Restarted), ["-", "resynced"]),
            (None, Admitted, offer(5, Modified), ["-", "resynced"]),
            (None, offer(5, Modified), Away, ["refused", "-"]),
        ] {
            assert_eq!(outcome(opening, own, peer), expected, "{opening:?}: {own:?} and {peer:?}");
        }
    }
}
