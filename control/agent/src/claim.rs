//! Ownership of a unit's instance, decided by its epoch.

use scp_model::{Epoch, NodeId, Unit};
use scp_state::State;

/// How the replicated state classifies a unit (a VM, replica, head, database member or instance) that was
/// found on this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Claim {
    /// The unit is placed on this node under this epoch, or is being migrated here under it.
    Ours,
    /// The placement was granted once and has ended, so the instance must be removed.
    Ended,
    /// The epoch is newer than this node's copy of the state. The unit is left alone until the state has
    /// caught up.
    Ahead,
    /// The state does not know the unit and never ordered its removal. It is reported and left alone.
    Orphan,
}

/// Classifies a unit found on this node. Each epoch is a log index and is granted once, so a state that has
/// reached the epoch without granting it to this node will never do so.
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
        // This log never granted the epoch: the city was recreated with the same ids.
        Some(granted) if granted < epoch => Claim::Orphan,
        Some(_) | None => Claim::Ended,
    }
}
