//! Limits on concurrent work that tenants can hold, shared by the [fair rule](scp_model::fair).

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
};

use scp_client::{problem::Code, v1::Problem};
use scp_model::{
    ProjectId, UserId,
    fair::{self, Occupancy},
};
use tokio::sync::watch;

use crate::authorize::Identity;

/// Whose share a slot counts against.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Holder {
    Project(ProjectId),
    /// For work that belongs to no single project, such as a watch.
    User(UserId),
    /// Root on a server, and work on the city itself.
    City,
    /// Users of other cities.
    Visitors,
}

impl From<Option<ProjectId>> for Holder {
    fn from(project: Option<ProjectId>) -> Self {
        project.map_or(Self::City, Self::Project)
    }
}

impl From<&Identity> for Holder {
    fn from(identity: &Identity) -> Self {
        match identity {
            Identity::Local(_) => Self::City,
            Identity::User { id, .. } => Self::User(*id),
            Identity::Visitor(_) => Self::Visitors,
        }
    }
}

#[derive(Default)]
struct Ledger {
    taken: u64,
    held: BTreeMap<Holder, u64>,
}

#[derive(Clone)]
pub struct Slots {
    total: u64,
    ledger: watch::Sender<Ledger>,
}

/// Some of the slots, until it is dropped.
pub struct Slot {
    slots: Slots,
    holder: Holder,
    amount: u64,
}

impl Slots {
    /// Slots of which one holder can have `most`. A third more are kept for the others.
    pub fn new(most: usize) -> Self {
        Self { total: fair::total_for(most as u64), ledger: watch::Sender::default() }
    }

    /// Slots that only count what each holder has.
    pub(crate) fn unlimited() -> Self {
        Self { total: u64::MAX, ledger: watch::Sender::default() }
    }

    pub fn total(&self) -> u64 {
        self.total
    }

    /// A slot of no size, which can [grow](Slot::try_grow).
    pub(crate) fn empty(&self, holder: Holder) -> Slot {
        Slot { slots: self.clone(), holder, amount: 0 }
    }

    pub fn try_take(&self, holder: Holder) -> Option<Slot> {
        let mut slot = self.empty(holder);
        slot.try_grow(1).then_some(slot)
    }

    pub async fn take(&self, holder: Holder) -> Slot {
        let mut releases = self.ledger.subscribe();
        loop {
            if let Some(slot) = self.try_take(holder) {
                return slot;
            }
            releases.changed().await.expect("the slots own the sender");
        }
    }
}

impl Slot {
    /// Takes `amount` more, if the holder's share allows it.
    pub(crate) fn try_grow(&mut self, amount: u64) -> bool {
        let mut is_admitted = false;
        // Only a release can help those who wait, so nobody is notified.
        self.slots.ledger.send_if_modified(|ledger| {
            let held = ledger.held.get(&self.holder).copied().unwrap_or(0);
            is_admitted = Occupancy { total: self.slots.total, taken: ledger.taken, held }.admits(amount);
            if is_admitted {
                ledger.taken += amount;
                ledger.held.insert(self.holder, held + amount);
            }
            false
        });

        if is_admitted {
            self.amount += amount;
        }
        is_admitted
    }

    pub(crate) fn amount(&self) -> u64 {
        self.amount
    }

    /// The sum of this slot and the holder's others.
    pub(crate) fn held(&self) -> u64 {
        self.slots.ledger.borrow().held.get(&self.holder).copied().unwrap_or(0)
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        // A refused attempt frees nothing. It must not wake those who wait, or each would wake itself.
        if self.amount == 0 {
            return;
        }

        self.slots.ledger.send_modify(|ledger| {
            ledger.taken -= self.amount;
            let held = ledger.held.remove(&self.holder).unwrap_or(0) - self.amount;
            if held > 0 {
                ledger.held.insert(self.holder, held);
            }
        });
    }
}

/// Holds the request's slot in its caller's share, once the caller is known.
#[derive(Clone, Default)]
pub struct CallerSlot(pub(crate) Arc<OnceLock<Slot>>);

pub fn overloaded() -> Problem {
    Problem::new(Code::Overloaded, "too many requests are in progress on this node")
        .remedy("Try again in a second, or ask another node.")
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_project_waits_for_its_own_work_while_another_starts_immediately() {
        let slots = Slots::new(3);
        let [greedy, modest] = [1, 2].map(|id| Holder::Project(ProjectId::from_u128(id)));
        let mut held: Vec<Slot> = std::iter::from_fn(|| slots.try_take(greedy)).collect();
        assert_eq!(held.len(), 3);

        let mut waiting = Box::pin(slots.take(greedy));
        assert!((&mut waiting).now_or_never().is_none());
        drop(slots.take(modest).now_or_never().expect("a slot is kept for it"));
        assert!((&mut waiting).now_or_never().is_none());

        held.pop();
        assert_eq!(waiting.await.held(), 3);
    }
}
