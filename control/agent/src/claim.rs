//! Decides from its epoch whether a unit found on this node still belongs here.

use scp_model::{Epoch, NodeId, Unit};
use scp_state::State;

/// How the replicated state classifies a unit (a VM, replica, head, database member or instance) that was
/// found on this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Claim {
    /// The unit is placed on this node under this epoch, or is being migrated here under it.
    Ours,
    /// The unit's placement on this node has ended, so the unit must be removed.
    Ended,
    /// The epoch is newer than this node's copy of the state. The unit is left alone until the state has
    /// caught up.
    Ahead,
    /// The state does not know the unit and never ordered its removal. It is reported and left alone.
    Orphan,
}

/// Classifies a unit found on this node. An epoch is the Raft index of a placement. Once the state has
/// applied that index, a placement that it does not show here can never appear later.
pub(crate) fn claim(state: &State, me: NodeId, unit: Unit, epoch: Epoch) -> Claim {
    if epoch.0 > state.index {
        return Claim::Ahead;
    }
    if state.arrival(unit, me) == Some(epoch) {
        return Claim::Ours;
    }
    if !state.has_unit(unit) {
        let evicted = state.evictions.get(&(me, unit)).is_some_and(|order| order.epoch >= epoch);
        return if evicted { Claim::Ended } else { Claim::Orphan };
    }

    match state.grant(unit, me) {
        Some(granted) if granted == epoch => Claim::Ours,
        // The unit's epoch is newer than its placement in the state, so it comes from another Raft log: the
        // city was recreated with the same ids.
        Some(granted) if granted < epoch => Claim::Orphan,
        Some(_) | None => Claim::Ended,
    }
}
