//! The part of the health summary that is about services.

use super::count;
use crate::verdict::{ServiceKind, ServiceState};

/// Maximum number of services that one clause names.
const NAMED_MAX: usize = 20;

/// The verdict of a service that should be running.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceFacts {
    pub kind: ServiceKind,
    /// `None` if the reader may not see the name.
    pub name: Option<String>,
    pub state: ServiceState,
    /// The service was not checked because its server runs a release without probes. That is no failure,
    /// because an upgrade is in progress.
    pub needs_upgrade: bool,
}

impl ServiceFacts {
    pub(super) fn is_degraded(&self) -> bool {
        self.state <= ServiceState::Unchecked && !self.needs_upgrade
    }
}

fn select(services: &[ServiceFacts], kind: ServiceKind, state: ServiceState) -> Vec<&ServiceFacts> {
    services.iter().filter(|service| service.kind == kind && service.state == state).collect()
}

/// Lists names in the form ` (shop, wiki)`.
fn names<'a>(services: impl IntoIterator<Item = &'a ServiceFacts>) -> String {
    let mut names: Vec<&str> = services.into_iter().filter_map(|service| service.name.as_deref()).collect();
    names.sort_unstable();
    names.dedup();

    match super::folded(&names, NAMED_MAX) {
        ([], _) => String::new(),
        (all, []) => format!(" ({})", all.join(", ")),
        (first, others) => format!(" ({} and {} more)", first.join(", "), others.len()),
    }
}

/// Describes the failing services in clauses such as `1 of 4 applications is down (shop)`.
pub(super) fn problems(services: &[ServiceFacts]) -> Vec<String> {
    let mut clauses = Vec::new();
    for (state, singular, plural) in [
        (ServiceState::Down, "is down", "are down"),
        (ServiceState::Degraded, "is partly down", "are partly down"),
        (ServiceState::Maintenance, "is in maintenance", "are in maintenance"),
        (ServiceState::Unchecked, "could not be checked", "could not be checked"),
    ] {
        for kind in ServiceKind::ALL {
            let failing = select(services, kind, state);
            let verb = match failing.len() {
                0 => continue,
                1 => singular,
                _ => plural,
            };
            let all = count(services.iter().filter(|service| service.kind == kind).count(), kind.noun());
            clauses.push(format!("{} of {all} {verb}{}", failing.len(), names(failing.iter().copied())));
        }
    }
    clauses
}

/// Summarises the other services in sentences such as `2 databases and 1 VM work. `, each followed by a space.
pub(super) fn summary(services: &[ServiceFacts]) -> String {
    let sentence = |state: ServiceState, singular: &str, plural: &str, names: &str| {
        let numbers = ServiceKind::ALL.map(|kind| (select(services, kind, state).len(), kind.noun()));
        let present = numbers.iter().filter(|(number, _)| *number > 0);
        let counts: Vec<String> = present.map(|(number, noun)| count(*number, noun)).collect();
        let verb =
            if numbers.iter().map(|(number, _)| number).sum::<usize>() == 1 { singular } else { plural };
        match counts.as_slice() {
            [] => String::new(),
            [only] => format!("{only} {verb}{names}. "),
            [first @ .., last] => format!("{} and {last} {verb}{names}. ", first.join(", ")),
        }
    };

    let paused = names(services.iter().filter(|service| service.state == ServiceState::Paused));
    sentence(ServiceState::Working, "works", "work", "")
        + &sentence(ServiceState::Starting, "is starting", "are starting", "")
        + &sentence(ServiceState::Paused, "is paused", "are paused", &paused)
}
