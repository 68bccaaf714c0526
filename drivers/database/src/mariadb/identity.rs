//! MariaDB server ids. MariaDB numbers transactions (`0-SERVER-NUMBER`) and identifies servers by a 32-bit id.
//! Our ids encode which primary wrote a transaction, so that later transactions can be distinguished from earlier ones:
//!
//! ```text
//!   0 | timeline, 13 bits | random, 18 bits      a primary; the timeline increases with each new one
//!   1 | random, 31 bits                          a replica, which originates no transactions
//! ```
//! Two primaries never share an id, so a replica with a transaction that its primary lacks is recognised as diverged.

use scp_model::database::Position;

const RANDOM_BITS: u32 = 18;
const REPLICAS: u32 = 1 << 31;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Identity(pub(super) u32);

impl Identity {
    pub(super) fn replica() -> Self {
        Self(rand::random::<u32>() | REPLICAS)
    }

    /// Returns the identity (server id) for the primary that succeeds `last`, or `None` if there have been
    /// too many primaries.
    pub(super) fn after(last: Self) -> Option<Self> {
        let next = last.timeline() as u32 + 1;
        let random = rand::random::<u32>() % (1 << RANDOM_BITS);
        (next < REPLICAS >> RANDOM_BITS).then_some(Self(next << RANDOM_BITS | random))
    }

    pub(super) fn is_replica(self) -> bool {
        self.0 >= REPLICAS
    }

    pub(super) fn timeline(self) -> u64 {
        if self.is_replica() { 0 } else { u64::from(self.0 >> RANDOM_BITS) }
    }
}

/// Parses a MariaDB GTID list, and returns the identity (server id) and position of its last transaction.
/// Only domain 0 is used.
pub(super) fn last(transactions: &str) -> (Identity, Position) {
    let parts = transactions.split(',').find_map(|one| one.trim().strip_prefix("0-")?.split_once('-'));
    let parsed = parts.and_then(|(signed, number)| Some((signed.parse().ok()?, number.parse().ok()?)));
    let (signed, offset) = parsed.unwrap_or_default();
    let signed = Identity(signed);
    (signed, Position { timeline: signed.timeline(), offset })
}

/// The server id of the latest primary in a `gtid_binlog_state`. The last transaction may have another id: crash
/// recovery logs an interrupted DDL statement under the id with which the engine starts, which is a replica's.
pub(super) fn latest_primary(state: &str) -> Identity {
    let primaries = state.split(',').map(last).map(|(primary, _)| primary);
    primaries.max_by_key(|primary| primary.timeline()).unwrap_or(Identity(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_statement_that_recovery_logged_does_not_reset_the_timeline() {
        assert_eq!(latest_primary("0-262144-9,0-786432-20,0-3908219389-21").timeline(), 3);
        assert_eq!(latest_primary(""), Identity(0));
    }

    #[test]
    fn what_a_later_primary_signed_is_further_than_all_before() {
        let first = Identity::after(Identity(0)).unwrap();
        let second = Identity::after(first).unwrap();
        assert!(!second.is_replica() && Identity::replica().is_replica());

        let at = |signed: Identity, number: u64| last(&format!("0-{}-{number}", signed.0));
        assert_eq!(at(first, 105), (first, Position { timeline: 1, offset: 105 }));
        assert!(at(second, 101).1 > at(first, 105).1);
        assert_eq!(last(""), (Identity(0), Position::default()));
        assert_eq!(last("1-7-3,0-262144-9").1, Position { timeline: 1, offset: 9 });
        assert_eq!(Identity::after(Identity(REPLICAS - 1)), None);
    }
}
