//! A replica that connects takes requests only after its proof was checked; numbered flushes keep the proofs recent.

use std::collections::BTreeMap;

use scp_model::{
    Epoch, NodeId,
    volume::{Contents, Mark},
};

use super::{
    Action, Command, Core, Ticket,
    proof::{Candidate, Presence, Proof, Trust, select},
    replica::{Comparison, Replica, Role},
    requests::Origin,
    witness::Requirement,
};

/// How many ticks a new head waits for a replica to connect and report what data it holds, if the replica's server is up.
const AWAITED_TICKS: u32 = 10;

/// What the head knows of one replica's contents.
#[derive(Debug)]
pub(super) struct Evidence {
    /// The newest mark (numbered flush) that the replica is known to have stored.
    pub(super) mark: Mark,
    /// The replica's report of what data it holds, while it is connected but not yet admitted to serve requests.
    pub(super) offer: Option<Proof>,
    pub(super) is_away: bool,
    pub(super) is_superseded: bool,
    pub(super) is_refused: bool,
    /// Whether a resync must first compare the replica with its source, because it may lack more than the
    /// writes that it missed under this head.
    pub(super) needs_comparison: bool,
    /// Whether this replica, even while stale, may be used to correct the blocks that a crash has left
    /// unverified on another replica.
    pub(super) is_witness: bool,
    /// What the replica reported about its data when it was last admitted to serve requests.
    pub(super) admitted: Option<Proof>,
    /// The peers that may correct this replica's unverified blocks, as recorded in its file, each with the
    /// condition that it must meet.
    pub(super) recorded_witnesses: BTreeMap<NodeId, Requirement>,
}

impl Evidence {
    pub(super) fn new(required: Mark) -> Self {
        Self {
            // Heads of release 0.2 write to new files without storing marks (numbered flushes), so such a
            // file can still have the empty mark.
            mark: if Mark::EMPTY.covers(required) { Mark::EMPTY } else { required },
            offer: None,
            is_away: false,
            is_superseded: false,
            is_refused: false,
            needs_comparison: true,
            is_witness: false,
            admitted: None,
            recorded_witnesses: BTreeMap::new(),
        }
    }
}

/// The head's state for issuing marks, the numbered flushes by which replicas prove what they hold.
#[derive(Debug, Default)]
pub(super) struct Marking {
    /// The newest mark (numbered flush) that this head has issued.
    pub(super) last: Mark,
    /// Whether a new mark (numbered flush) is due, because a write was acknowledged or a replica admitted since the last one.
    pub(super) is_due: bool,
    /// What the replicated state knew about the replicas' contents when it granted this head.
    pub(super) opened_as: Option<Contents>,
    has_selected: bool,
    ticks: u32,
}

impl Marking {
    pub(super) fn next(&mut self) -> Mark {
        self.last.flush = self.last.flush.saturating_add(1);
        self.last
    }

    /// Continues the flush numbering from `found`, if an earlier process with this head's epoch issued that
    /// mark. This can happen because a server restored from a backup may start the same head twice.
    pub(super) fn continue_from(&mut self, found: Mark) {
        if found.epoch == self.last.epoch && found > self.last && found.epoch > Epoch(0) {
            self.last = found;
            self.opened_as = Some(Contents::MayDiffer);
        }
    }
}

impl Core {
    /// Handles a replica that has connected. `proof` is its report of what data it holds.
    pub fn offered(&mut self, node: NodeId, proof: Proof) {
        let Some(replica) = self.replicas.get_mut(&node) else { return };
        replica.evidence.offer = Some(proof);
        self.marking.continue_from(proof.mark);
        self.admit();
    }

    /// Starts using the connected replicas whose data is acceptable. Replicas that are not admitted count as
    /// lost, so that the replicated state marks them stale.
    pub(super) fn admit(&mut self) {
        self.reconsider();
        let opening = if self.marking.has_selected { None } else { self.marking.opened_as };
        let selection = select(&self.candidates(), self.me, opening);
        let proofs = selection.admitted.iter().filter_map(|node| self.replicas.get(node)?.evidence.offer);
        let admitted = proofs.max_by_key(|proof| proof.mark);
        self.marking.has_selected |= admitted.is_some();

        let mut ready = Vec::new();
        for (node, Replica { role, evidence, .. }) in &mut self.replicas {
            if let Role::Copying { comparison, .. } = role {
                let has_lost_data =
                    |proof: Proof| !proof.is_valid(evidence.mark) || proof.mark == Mark::EMPTY;
                let is_source_older = admitted.is_some_and(|proof| proof.trust == Trust::Accepted);
                if evidence.offer.is_some_and(has_lost_data) && !scp_mutant::on("lost-blocks-not-resynced")
                    || is_source_older
                {
                    *comparison = Comparison::Due;
                }
                if evidence.offer.is_some() {
                    ready.push(*node);
                }
            } else if selection.admitted.contains(node) {
                evidence.needs_comparison = false;
                ready.push(*node);
            } else if selection.superseded.contains(node) {
                evidence.is_superseded = true;
                evidence.needs_comparison = true;
            } else if let Some(proof) = admitted
                && opening.is_some()
            {
                // The previous head closed gracefully, leaving its replicas equal. So when this absent
                // replica returns, it must have the same mark (numbered flush) as the admitted one.
                evidence.mark = proof.mark;
                evidence.needs_comparison = false;
            }
            evidence.is_refused =
                admitted.is_none() && (evidence.is_refused || selection.refused.contains(node));
        }

        for node in ready {
            let evidence = &mut self.replicas.get_mut(&node).expect("it was just listed").evidence;
            let proof = evidence.offer.take().expect("only an offer is admitted");
            self.review_witnesses(node, proof);
            let evidence = &mut self.replicas.get_mut(&node).expect("it was just listed").evidence;
            evidence.mark = proof.mark;
            self.marking.is_due = true;
            self.connected(node);
        }
    }

    /// Selects the replicas to use again if all selected ones have failed. The replicas that were passed over
    /// remain candidates until the replicated state marks them stale.
    fn reconsider(&mut self) {
        let has_failed = |replica: &Replica| {
            let evidence = &replica.evidence;
            evidence.is_superseded || evidence.offer.is_some_and(|proof| !proof.is_valid(evidence.mark))
        };

        if self.replicas.values().filter(|replica| replica.role == Role::InSync).all(has_failed) {
            for replica in self.replicas.values_mut() {
                replica.evidence.is_superseded = false;
            }
            self.marking.has_selected &= self.is_ready;
        }
    }

    fn candidates(&self) -> BTreeMap<NodeId, Candidate> {
        let candidate = |replica: &Replica| {
            let presence = if replica.is_connected {
                Presence::Admitted
            } else if let Some(proof) = replica.evidence.offer {
                Presence::Offered(proof)
            } else if replica.evidence.is_away || self.marking.ticks >= AWAITED_TICKS {
                Presence::Away
            } else {
                Presence::Awaited
            };
            Candidate { expected: replica.evidence.mark, presence }
        };

        let in_sync = self
            .replicas
            .iter()
            .filter(|(_, replica)| replica.role == Role::InSync && !replica.evidence.is_superseded);
        in_sync.map(|(node, replica)| (*node, candidate(replica))).collect()
    }

    /// Whether [`Core::tick`] has anything to do.
    pub fn needs_tick(&self) -> bool {
        !self.is_ready
            || self.marking.is_due
            || self.replicas.values().any(|replica| replica.evidence.is_refused)
    }

    /// Runs the periodic work. Called about once a second.
    pub fn tick(&mut self) {
        self.marking.ticks = self.marking.ticks.saturating_add(1);
        self.admit();

        // Disconnect refused replicas, so that they reconnect and are checked again: an administrator may
        // have run `volume accept` since.
        for (node, Replica { evidence, .. }) in &mut self.replicas {
            if evidence.is_refused && evidence.offer.take().is_some() {
                self.actions.push(Action::Disconnect { node: *node });
            }
        }

        if self.is_ready && self.marking.is_due && !self.has_own_flush() {
            self.ask(Command::Flush, Origin::Own);
        }
    }

    /// Issues the head's final flush, and returns its request id. It is answered like a guest's flush. No
    /// write may be in flight or follow.
    pub fn close(&mut self) -> Ticket {
        self.marking.last = Mark::closing(self.marking.last.epoch);
        self.ask(Command::Flush, Origin::Closing)
    }

    /// Returns the mark (flush number) of this flush request, if it has one. A replica must store it after
    /// flushing and before replying.
    pub fn mark_of(&self, ticket: Ticket) -> Option<Mark> {
        self.requests.get(&ticket)?.mark
    }

    /// The lowest mark (numbered flush) stored by the replicas that are in sync or about to be.
    pub(super) fn lowest_mark(&self) -> Mark {
        let needed = self.replicas.values().filter(|replica| self.is_ready && Self::is_needed(replica));
        needed.map(|replica| replica.evidence.mark).min().unwrap_or(Mark::EMPTY)
    }
}
