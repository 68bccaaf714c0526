//! Which replicas may decide about the unverified blocks of another one.
//!
//! After a crash a replica cannot distinguish a recent write from damage, and calls the block unverified. A *witness* holds every
//! write to that block that was flushed or read, so a version that it has verified is always a correct one. A replica in sync is
//! a witness. So is one that became stale under this head, as all but one do when a head opens after a crash: it lacks only later
//! writes, and those have made their blocks verified. That ends when
//! - its proof shows that it has lost data;
//! - a replica in sync restarts, because its unverified blocks may then be such later writes;
//! - any resync is complete, because the source has no unverified block left.
//!
//! The replica that continues alone stores a [`WitnessRecord`] before the others become stale. From then on its store adds no
//! unverified block and removes them durably, so the recorded witnesses stay valid under later heads and after restarts.
//! The record is removed before another replica is resynced.

use scp_model::{Epoch, NodeId, volume::Mark};
use scp_replica_file::{NO_WITNESSES, WitnessRecord};

use super::{
    Core, Errno, Proof,
    proof::Trust,
    replica::{Comparison, Replica, Role},
};

/// `EUCLEAN` of `errno.h`: a read, or a write to a part of a block, has met an unverified block.
pub const UNVERIFIED: Errno = 117;
/// Flags that say whether a witness (a replica that can correct another's unverified blocks) stays valid if
/// it restarts. A witness record has four numbers per witness: its node, the epoch and number of the flush
/// that it must have reached, and one of these flags. Unused entries are zero.
const MAY_RESTART: u64 = 1;
const MUST_KEEP_RUNNING: u64 = 2;

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Witnesses {
    /// The connected witnesses (replicas that can correct the unverified blocks), with the in-sync ones first.
    pub connected: Vec<NodeId>,
    /// Whether `connected` lists every witness, so that no other can be consulted later.
    pub are_all: bool,
}

/// The condition under which a stale replica may be a witness, that is, may correct another replica's unverified blocks.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Requirement {
    /// The numbered flush that the stale replica must have reached. If `None`, no stale replica qualifies.
    mark: Option<Mark>,
    /// Whether the guest may have outlived the previous head. Such a guest also relies on its unflushed
    /// writes, which a replica can lose when it restarts.
    has_surviving_guest: bool,
}

impl Requirement {
    fn is_met_by(self, proof: Proof) -> bool {
        proof.mark > Mark::UNMARKED
            && self.mark.is_some_and(|mark| proof.is_valid(mark))
            && (proof.trust == Trust::Running || !self.has_surviving_guest)
    }
}

impl Core {
    /// Records that the guest may have kept running since an earlier head on this node served it. Call it
    /// before the first configuration.
    pub fn expect_surviving_guest(&mut self) {
        self.requirement.has_surviving_guest = true;
    }

    /// Returns the witnesses of `node`: the replicas that can correct the blocks that a crash has left unverified there.
    pub fn witnesses(&self, node: NodeId) -> Witnesses {
        let is_in_sync = self.replicas.get(&node).is_some_and(|replica| replica.role == Role::InSync);
        let is_witness = |other: NodeId, replica: &Replica| {
            replica.role == Role::InSync
                || (is_in_sync && replica.evidence.is_witness)
                || self.is_recorded_witness(node, other)
        };

        let mut witnesses: Vec<_> = self
            .replicas
            .iter()
            .filter(|(other, replica)| **other != node && is_witness(**other, replica))
            .collect();
        witnesses.sort_by_key(|(_, replica)| replica.role != Role::InSync);

        let connected =
            witnesses.iter().filter(|(_, replica)| replica.is_connected && replica.owed.is_empty());
        let connected: Vec<NodeId> = connected.map(|(node, _)| **node).collect();
        Witnesses { are_all: connected.len() == witnesses.len(), connected }
    }

    fn is_only_in_sync(&self, node: NodeId) -> bool {
        self.replicas.iter().all(|(other, replica)| Self::is_needed(replica) == (*other == node))
    }

    /// Whether the witness record of `node` lets the replica `witness` correct its unverified blocks. A
    /// recorded replica that has not connected yet counts, so that the head waits for it.
    fn is_recorded_witness(&self, node: NodeId, witness: NodeId) -> bool {
        let recorded =
            self.replicas.get(&node).and_then(|replica| replica.evidence.recorded_witnesses.get(&witness));
        let proof = self.replicas.get(&witness).and_then(|replica| replica.evidence.admitted);
        recorded.is_some_and(|required| proof.is_none_or(|proof| required.is_met_by(proof)))
            && self.is_only_in_sync(node)
    }

    /// Whether the replica is in use, and all others are stale or about to be.
    fn continues_alone(&self, node: NodeId) -> bool {
        let is_leaving = |replica: &Replica| {
            !replica.is_connected && (replica.evidence.is_superseded || replica.evidence.is_away)
        };

        self.replicas.get(&node).is_some_and(Replica::is_readable)
            && self
                .replicas
                .iter()
                .all(|(other, replica)| *other == node || !Self::is_needed(replica) || is_leaving(replica))
    }

    /// Returns the record that a replica must store if it becomes the only one in sync. It tells later heads
    /// which stale replicas (witnesses) can correct its unverified blocks.
    pub fn witness_record(&self, node: NodeId) -> Option<WitnessRecord> {
        let mark = self.requirement.mark?;
        if !self.continues_alone(node) {
            return None;
        }

        let condition = if self.requirement.has_surviving_guest { MUST_KEEP_RUNNING } else { MAY_RESTART };
        let stale =
            self.replicas.iter().filter(|(other, replica)| **other != node && replica.evidence.is_witness);
        let mut record = NO_WITNESSES;
        for (place, (witness, replica)) in record.as_chunks_mut::<4>().0.iter_mut().zip(stale) {
            let Mark { epoch, flush } = mark.max(replica.evidence.mark);
            *place = [witness.0, epoch.0, flush, condition];
        }

        (record != NO_WITNESSES).then_some(record)
    }

    /// Forces the other replicas' resyncs to start with a comparison. Call it before a replica stores a witness record:
    /// that record must be removed before another replica is in sync, and the comparison step removes it.
    pub fn require_comparisons(&mut self) {
        for replica in self.replicas.values_mut() {
            if let Role::Copying { comparison, .. } = &mut replica.role {
                *comparison = Comparison::Due;
            } else if !replica.is_connected {
                replica.evidence.needs_comparison = true;
            }
        }
    }

    /// Loads the record in which a connecting replica names its witnesses, the peers that can correct its
    /// unverified blocks. Call it before [`Core::offered`].
    pub fn recall_witnesses(&mut self, node: NodeId, record: WitnessRecord) {
        let Some(replica) = self.replicas.get_mut(&node) else { return };
        let decode = |[witness, epoch, flush, condition]: [u64; 4]| {
            if condition == 0 {
                return None;
            }

            let mark = Some(Mark { epoch: Epoch(epoch), flush });
            let required = Requirement { mark, has_surviving_guest: condition != MAY_RESTART };
            Some((NodeId(witness), required))
        };
        replica.evidence.recorded_witnesses =
            record.as_chunks::<4>().0.iter().copied().filter_map(decode).collect();
    }

    /// Whether the volume is open, and the replica has all its writes.
    pub fn is_current(&self, node: NodeId) -> bool {
        self.is_ready && self.replicas.get(&node).is_some_and(Replica::is_readable)
    }

    /// Updates the condition under which stale replicas may correct unverified blocks. Called just before the
    /// replica `node` is admitted.
    pub(super) fn review_witnesses(&mut self, node: NodeId, proof: Proof) {
        let replica = self.replicas.get_mut(&node).expect("an admitted replica is known");
        let is_running = proof.trust == Trust::Running;
        let is_trusted = is_running || proof.trust == Trust::Restarted;
        replica.evidence.admitted = Some(proof);

        if replica.role != Role::InSync {
            replica.evidence.is_witness &=
                proof.is_valid(replica.evidence.mark) && self.requirement.is_met_by(proof);
            return;
        }

        if !is_trusted {
            replica.evidence.recorded_witnesses.clear();
        }
        if !is_running {
            self.dismiss_stale_witnesses();
        }

        if !is_trusted {
            self.requirement.mark = None;
        } else if !self.is_ready {
            // Let the other replicas lag by one numbered flush, because the crash may have come when only
            // this replica had stored the last one.
            self.requirement.mark = Some(Mark { flush: proof.mark.flush.saturating_sub(1), ..proof.mark });
        }
    }

    pub(super) fn dismiss_stale_witnesses(&mut self) {
        for replica in self.replicas.values_mut().filter(|replica| replica.role != Role::InSync) {
            replica.evidence.is_witness = false;
        }
    }
}
