//! The part of the health summary that is about applications, databases, shares and VMs.

use super::count;

/// The services of one kind that should be running.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ServiceFacts {
    pub noun: &'static str,
    pub working: usize,
    pub down: usize,
    pub unchecked: usize,
    /// Number of services that were not checked because their server runs a release without probes. They do
    /// not count as failures, because an upgrade is in progress.
    pub needing_upgrade: usize,
    pub starting: usize,
}

impl ServiceFacts {
    pub fn total(&self) -> usize {
        self.working + self.down + self.unchecked + self.starting
    }

    pub(super) fn is_degraded(&self) -> bool {
        self.down > 0 || self.unchecked > self.needing_upgrade
    }
}

/// Describes the failing services in clauses such as `1 of 4 applications is down`.
pub(super) fn problems(kinds: &[ServiceFacts]) -> Vec<String> {
    let part = |number: usize, kind: &ServiceFacts| format!("{number} of {}", count(kind.total(), kind.noun));
    let down = kinds.iter().filter(|kind| kind.down > 0);
    let unchecked = kinds.iter().filter(|kind| kind.unchecked > 0);
    down.map(|kind| format!("{} {} down", part(kind.down, kind), if kind.down == 1 { "is" } else { "are" }))
        .chain(unchecked.map(|kind| format!("{} could not be checked", part(kind.unchecked, kind))))
        .collect()
}

/// Summarises the services in sentences such as `2 databases and 1 VM work. `, each followed by a space.
pub(super) fn summary(kinds: &[ServiceFacts]) -> String {
    let sentence = |number: fn(&ServiceFacts) -> usize, singular: &str, plural: &str| {
        let present = kinds.iter().filter(|kind| number(kind) > 0);
        let counts: Vec<String> = present.map(|kind| count(number(kind), kind.noun)).collect();
        let verb = if kinds.iter().map(number).sum::<usize>() == 1 { singular } else { plural };
        match counts.as_slice() {
            [] => String::new(),
            [only] => format!("{only} {verb}. "),
            [first @ .., last] => format!("{} and {last} {verb}. ", first.join(", ")),
        }
    };
    sentence(|kind| kind.working, "works", "work")
        + &sentence(|kind| kind.starting, "is starting", "are starting")
}
