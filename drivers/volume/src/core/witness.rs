//! Which replicas may decide about the unverified blocks of another one.
//!
//! After a crash a replica cannot distinguish a recent write from damage, and calls the block unverified. A *witness* holds every
//! write to that block that was flushed or read, so a version that it has verified is always a correct one. A replica in sync is
//! a witness. So is one that became stale under this head, as all but one do when a head opens after a crash: it lacks only later
//! writes, and those have made their blocks verified. That ends when
//! - its proof shows that it has lost data;
//! - a replica in sync restarts, because its unverified blocks may then be such later writes;
//! - any resync is complete, because the source has no unverified block left.

use scp_model::{NodeId, volume::Mark};

use super::{
    Core, Errno, Proof,
    proof::Trust,
    replica::{Replica, Role},
};

/// `EUCLEAN` of `errno.h`: a read, or a write to a part of a block, has met an unverified block.
pub const UNVERIFIED: Errno = 117;

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Witnesses {
    /// Those in sync come first.
    pub connected: Vec<NodeId>,
    /// No other one can be consulted later.
    pub are_all: bool,
}

/// What a stale replica must prove to be a witness.
#[derive(Debug, Default)]
pub(super) struct Requirement {
    /// None: no stale replica is a witness.
    mark: Option<Mark>,
    /// The guest may have survived the previous head. It then relies on unflushed writes too, which a restart can lose.
    has_surviving_guest: bool,
}

impl Core {
    /// To be called before the first order, if an earlier head has run on this node since it was started.
    pub fn expect_surviving_guest(&mut self) {
        self.requirement.has_surviving_guest = true;
    }

    /// The witnesses for a replica's unverified blocks.
    pub fn witnesses(&self, node: NodeId) -> Witnesses {
        let is_in_sync = self.replicas.get(&node).is_some_and(|replica| replica.role == Role::InSync);
        let is_witness = |it: &Replica| it.role == Role::InSync || is_in_sync && it.evidence.is_witness;
        let mut all: Vec<_> =
            self.replicas.iter().filter(|(other, it)| **other != node && is_witness(it)).collect();
        all.sort_by_key(|(_, replica)| replica.role != Role::InSync);
        let connected = all.iter().filter(|(_, replica)| replica.is_connected && replica.owed.is_empty());
        let connected: Vec<NodeId> = connected.map(|(node, _)| **node).collect();
        Witnesses { are_all: connected.len() == all.len(), connected }
    }

    /// Whether the volume is open, and the replica has all its writes.
    pub fn is_current(&self, node: NodeId) -> bool {
        self.is_ready && self.replicas.get(&node).is_some_and(Replica::is_readable)
    }

    /// A replica is about to be admitted with this proof.
    pub(super) fn review_witnesses(&mut self, node: NodeId, proof: Proof) {
        let replica = self.replicas.get_mut(&node).expect("an admitted replica is known");
        let is_running = proof.trust == Trust::Running;
        if replica.role != Role::InSync {
            let Requirement { mark, has_surviving_guest } = self.requirement;
            replica.evidence.is_witness &= proof.is_valid(replica.evidence.mark)
                && proof.mark > Mark::UNMARKED
                && mark.is_some_and(|mark| proof.mark >= mark)
                && (is_running || !has_surviving_guest);
            return;
        }
        if !is_running {
            self.dismiss_stale_witnesses();
        }
        if !is_running && proof.trust != Trust::Restarted {
            self.requirement.mark = None;
        } else if !self.is_ready {
            // The crash may have come when only one replica had stored the last mark.
            self.requirement.mark = Some(Mark { flush: proof.mark.flush.saturating_sub(1), ..proof.mark });
        }
    }

    pub(super) fn dismiss_stale_witnesses(&mut self) {
        let stale = self.replicas.values_mut().filter(|replica| replica.role != Role::InSync);
        stale.for_each(|replica| replica.evidence.is_witness = false);
    }
}
