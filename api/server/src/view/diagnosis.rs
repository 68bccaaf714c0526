//! The parts of a diagnosis: ranked pages and queries, marks on the time axis, and what a release has changed.

use std::{cmp::Reverse, collections::BTreeMap};

use scp_api_core::view::node_reference;
use scp_model::{
    Text, Timestamp,
    app::status::{AppEvent, Job, ReleasePhase},
    event::{EventKind, Subject},
    resource::Resource,
    tally::{Tallies, Tally, Topic},
};
use scp_state::{State, apps::AppRecord};

use super::likely_cause::{RECENT_S, ReleaseEvidence, Served};
use crate::{texts, v1};

const LISTED_MAX: usize = 10;
/// A release counts as recent for half of the hour that is read, so that the other half shows its predecessor.
const RELEASE_RECENT_MS: u64 = 30 * 60_000;
/// A page's name of this length may have been cut.
const CUT_PATH_BYTES: usize = 80;

/// The pages with the highest `weight`, without those that have none.
pub(crate) fn pages(tallies: &Tallies, weight: fn(&Tally) -> u64) -> Vec<v1::PageTally> {
    let page = |(topic, tally): &(Topic, Tally)| {
        let Topic::Page { method, path } = topic else { return None };
        Some(v1::PageTally {
            method: method.clone(),
            path: path.clone(),
            log_text: log_text(path),
            slow_requests: tally.count,
            mean_ms: tally.mean_ms(),
            longest_ms: tally.longest_ms,
            failures: tally.failures,
            status: tally.status,
        })
    };
    ranked(tallies, weight).into_iter().filter_map(page).take(LISTED_MAX).collect()
}

pub(crate) fn queries(tallies: &Tallies) -> Vec<v1::SlowQuery> {
    let query = |(topic, tally): &(Topic, Tally)| {
        let Topic::Query(statement) = topic else { return None };
        Some(v1::SlowQuery {
            statement: statement.clone(),
            runs: tally.count,
            mean_ms: tally.mean_ms(),
            longest_ms: tally.longest_ms,
        })
    };
    ranked(tallies, |tally| tally.total_ms).into_iter().filter_map(query).take(LISTED_MAX).collect()
}

/// The memory kills and exhausted connections. They have no remedy, because the limit may have been raised since.
pub(crate) fn limits_reached(owner: &Resource, tallies: &Tallies) -> Vec<String> {
    let name = &owner.name;
    let sentence = |(topic, tally): &(Topic, Tally)| match topic {
        Topic::Memory { service, limit_mib } if tally.failures > 0 => {
            let sandbox = service.as_ref().map_or(name.to_string(), |service| format!("{name}/{service}"));
            Some(texts::period_memory_kill(&sandbox, limit_mib))
        }
        Topic::Connections { max } => Some(texts::period_connections(name, max)),
        Topic::Memory { .. } | Topic::Page { .. } | Topic::Query(_) => None,
    };
    tallies.iter().filter_map(sentence).map(String::from).collect()
}

fn ranked(tallies: &Tallies, weight: fn(&Tally) -> u64) -> Vec<&(Topic, Tally)> {
    let mut ranked: Vec<_> = tallies.iter().filter(|(_, tally)| weight(tally) > 0).collect();
    ranked.sort_by_key(|(_, tally)| Reverse(weight(tally)));
    ranked
}

/// The search for a page's lines. In the router's log a path follows a blank, and ends with a blank or its query.
fn log_text(name: &str) -> String {
    match name.split_once('?') {
        Some((path, _)) => format!(" {path}?"),
        None if name.len() < CUT_PATH_BYTES => format!(" {name} "),
        None => format!(" {name}"),
    }
}

fn mark(time: Timestamp, message: Text) -> v1::TimeMark {
    v1::TimeMark { time: time.into(), message: message.into() }
}

/// The application's releases, and the moves of its instances to other servers.
pub(crate) fn app_marks(state: &State, app: AppRecord<'_>, since: Timestamp) -> Vec<v1::TimeMark> {
    let releases = app.status.releases.iter().filter(|(_, release)| release.live_at > since);
    let mut marks: Vec<_> =
        releases.map(|(number, release)| mark(release.live_at, texts::mark_release(number))).collect();

    let subject = Subject::Resource(app.resource.key());
    let mut placed = BTreeMap::new();
    for event in state.events.iter().filter(|event| event.subject == subject) {
        let EventKind::App(AppEvent::InstancePlaced { job: Job::Web(index), release, node }) = &event.kind
        else {
            continue;
        };
        let has_moved = placed.insert((*release, *index), *node).is_some_and(|before| before != *node);
        if has_moved && event.time > since {
            marks.push(mark(event.time, texts::mark_instance_moved(&node_reference(state, *node).name)));
        }
    }
    marks
}

/// The changes of a database's primary.
pub(crate) fn database_marks(state: &State, database: &Resource, since: Timestamp) -> Vec<v1::TimeMark> {
    let subject = Subject::Resource(database.key());
    let mut marks = Vec::new();
    let mut halted = None;
    for event in state.events.iter().filter(|event| event.subject == subject) {
        match &event.kind {
            EventKind::PrimaryHalted { node, is_planned } => halted = Some((*node, *is_planned)),
            EventKind::PrimaryChosen { node } => {
                let Some((before, is_planned)) = halted.take() else { continue };
                if before != *node && event.time > since {
                    let word = if is_planned { texts::mark_switchover } else { texts::mark_failover };
                    marks.push(mark(event.time, word(&database.name, &node_reference(state, *node).name)));
                }
            }
            _ => {}
        }
    }
    marks
}

/// Compares the requests before and after the live release, if it is recent. `hour` is the application's last hour.
pub(crate) fn recent_release(
    app: AppRecord<'_>,
    hour: &v1::History,
    now: Timestamp,
) -> Option<ReleaseEvidence> {
    let number = app.status.live?;
    let live =
        app.status.releases.get(&number).filter(|live| now.since_ms(live.live_at) < RELEASE_RECENT_MS)?;
    let mut earlier = app.status.releases.range(..number).rev();
    let (previous, _) = earlier.find(|(_, release)| release.phase == ReleasePhase::Retired)?;

    let live_s = live.live_at.0 / 1000;
    let now_s = now.0 / 1000;
    Some(ReleaseEvidence {
        number,
        previous: *previous,
        before: served(hour, 0, live.created_at.0 / 1000),
        first: served(hour, live_s, live_s + RECENT_S),
        latest: served(hour, live_s.max(now_s.saturating_sub(RECENT_S)), now_s),
    })
}

/// The requests of the last five minutes. `hour` is the application's last hour.
pub(crate) fn recently_served(hour: &v1::History, now: Timestamp) -> Served {
    let now_s = now.0 / 1000;
    served(hour, now_s.saturating_sub(RECENT_S), now_s)
}

/// Adds up the steps that lie wholly between two times.
fn served(history: &v1::History, from_s: u64, until_s: u64) -> Served {
    let value = |name: &str, step: u64| {
        let series = history.series.iter().find(|series| series.name == name);
        f64::from(series.and_then(|series| *series.values.get(step as usize)?).unwrap_or_default())
    };

    let first = from_s.saturating_sub(history.start).div_ceil(history.step_s);
    let end = until_s.saturating_sub(history.start) / history.step_s;
    let mut sum = Served::default();
    for step in first..end {
        let requests = value("requests", step) * history.step_s as f64;
        sum.requests += requests;
        sum.errors += value("errors", step) * history.step_s as f64;
        sum.waited_s += value("latency", step) * requests;
    }
    sum
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_is_found_in_the_log_by_its_path() {
        for (name, text) in
            [("/", " / "), ("/a.php?id=*", " /a.php?"), ("/a.php?*", " /a.php?"), ("/*/edit", " /*/edit ")]
        {
            assert_eq!(log_text(name), text);
        }
    }
}
