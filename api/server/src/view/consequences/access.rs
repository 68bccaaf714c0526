//! The clients that a site, a load balancer or a database admits.

use std::collections::BTreeSet;

use scp_model::{network::IpRange, site::staff::AccessRule};

use super::{Effect, Object, Report};
use crate::texts;

/// The source ranges that may connect; `None` admits everybody.
type Sources<'a> = Option<&'a BTreeSet<IpRange>>;

pub(super) fn report_sources(out: &mut Report<'_>, object: &Object, old: Sources<'_>, new: Sources<'_>) {
    for source in uncovered(new, old) {
        out.add(Effect::LeavesOpen, object, texts::would_admit_clients(object, &source));
    }
    for source in uncovered(old, new) {
        out.add(Effect::Interrupts, object, texts::would_refuse_clients(object, &source));
    }
}

/// The ranges of `sources` that no range of `others` covers.
fn uncovered(sources: Sources<'_>, others: Sources<'_>) -> Vec<String> {
    let Some(others) = others else { return Vec::new() };
    let is_covered = |range: IpRange| others.iter().any(|other| other.covers(range));
    match sources {
        Some(ranges) => ranges.iter().filter(|range| !is_covered(**range)).map(ToString::to_string).collect(),
        None if others.iter().any(|other| other.prefix() == 0) => Vec::new(),
        None => vec!["0.0.0.0/0".to_owned()],
    }
}

fn networks(rule: &AccessRule) -> Sources<'_> {
    if rule.networks.is_empty() { None } else { Some(&rule.networks) }
}

/// Reports the visitors that a site gains or loses by its rule for staff.
pub(super) fn report_rule(out: &mut Report<'_>, site: &Object, old: &AccessRule, new: &AccessRule) {
    if !old.is_public() && new.is_public() {
        out.add(Effect::LeavesOpen, site, texts::would_become_public(site));
        return;
    }
    report_sources(out, site, networks(old), networks(new));

    match (old.groups.is_empty(), new.groups.is_empty()) {
        (true, true) => {}
        (true, false) => out.add(Effect::Interrupts, site, texts::would_require_staff_login(site)),
        (false, true) => out.add(Effect::LeavesOpen, site, texts::would_drop_staff_login(site)),
        (false, false) => {
            for group in new.groups.difference(&old.groups) {
                out.add(Effect::LeavesOpen, site, texts::would_admit_group(site, group));
            }
            for group in old.groups.difference(&new.groups) {
                out.add(Effect::Interrupts, site, texts::would_refuse_group(site, group));
            }
        }
    }
}
