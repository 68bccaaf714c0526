//! Ownership of a unit's instance, decided by its epoch.

use scp_model::{Epoch, NodeId, Unit};
use scp_state::State;

/// What the state says of an instance that was found here.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Claim {
    /// Placed here by this very grant, or being migrated here under this epoch.
    Ours,
    /// It was granted once and is not any more: to be removed.
    Ended,
    /// Granted after what our copy of the state knows. Left alone until it is caught up.
    Ahead,
    /// The state knows nothing of it and never ordered it removed. Listed, and left alone.
    Orphan,
}

/// Every grant is an index of the log and is given once: a state that is at or past an epoch and does
/// not show it as granted here will never grant it again.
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
        // Never granted by this log: a city that was begun again under the same ids.
        Some(granted) if granted < epoch => Claim::Orphan,
        Some(_) | None => Claim::Ended,
    }
}
