//! Collects the counts of slow and failing pages and queries, and of the limits that were reached.
//!
//! Each node has in memory what it has counted since its `scpd` started. It also writes those counts to their owner's log, which
//! is searched only for what no node remembers: the time before a restart, and the counts of a server that is down or removed.

use std::{collections::BTreeMap, time::Duration};

use futures::future::join_all;
use scp_api_core::call::Call;
use scp_backend::{
    history::{Object, TallyReport},
    logs::{Found, FoundLine, LogSearch, Newest, TALLIES},
    requests::{GetTallies, SearchLog},
};
use scp_model::{
    NodeId, ResourceId,
    event::EventKind,
    node::{Liveness, Node},
    resource::Resource,
    tally::{self, RETENTION_S, Tallies},
};
use scp_state::State;
use tokio::time::{Instant, timeout};

use crate::records::ANSWERS_WITHIN;

const SECOND_US: u64 = 1_000_000;
const DAY_S: u64 = 24 * 3600;
const PAGE_LINES: u64 = 5_000;
/// A node stops searching before this timeout.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(3);
/// No further page of the log is requested after this time. The report then covers a shorter period.
const PAGING_FOR: Duration = Duration::from_secs(2);

/// The replies of the nodes that have answered.
type Ledgers = BTreeMap<NodeId, TallyReport>;

/// The tallies of the last `period_s` seconds, and of at most a week. `object` is the history's name for `owner`.
pub(crate) async fn read(call: &Call, owner: &Resource, object: Object, period_s: u64) -> TallyReport {
    let now_s = call.cluster().now().0 / 1000;
    let since_s = now_s.saturating_sub(period_s.min(RETENTION_S));
    let request = GetTallies { object, since_s };
    let asked: Vec<_> = call.state.nodes_up().map(|node| ledger_of(call, node.id, request.clone())).collect();
    let ledgers: Ledgers = join_all(asked).await.into_iter().flatten().collect();

    let until_s = forgotten_until_s(&call.state, &ledgers, now_s);
    let mut report = TallyReport { since_s, tallies: Tallies::new() };
    if until_s > since_s {
        let days = owner.project.map_or(0, |project| call.state.log_retention(project).days);
        let kept_from_s = now_s.saturating_sub(u64::from(days) * DAY_S);
        report = read_log(call, owner.id, &ledgers, since_s.max(kept_from_s), until_s).await;
        report.since_s = report.since_s.min(until_s);
    }

    let remembered = ledgers.into_values().flat_map(|ledger| ledger.tallies);
    TallyReport {
        since_s: report.since_s,
        tallies: tally::merge(report.tallies.into_iter().chain(remembered)),
    }
}

async fn ledger_of(call: &Call, node: NodeId, request: GetTallies) -> Option<(NodeId, TallyReport)> {
    let reply = timeout(ANSWERS_WITHIN, call.cluster().call(node, request, ANSWERS_WITHIN)).await;
    Some((node, reply.ok()?.ok()?))
}

/// The last time at which a node may have counted something that is in no ledger.
fn forgotten_until_s(state: &State, ledgers: &Ledgers, now_s: u64) -> u64 {
    let of_node = |node: &Node| match (ledgers.get(&node.id), &node.liveness) {
        (Some(ledger), _) => ledger.since_s,
        (None, Liveness::Down { since, .. }) => since.0 / 1000,
        (None, Liveness::Up) => now_s,
    };
    let removals = state.events.iter().filter(|event| matches!(event.kind, EventKind::NodeRemoved { .. }));

    let times = state.nodes.values().map(of_node);
    times.chain(removals.map(|event| event.time.0 / 1000)).max().unwrap_or_default()
}

/// Adds up the log's counts of a period, without those that a ledger has.
async fn read_log(
    call: &Call,
    owner: ResourceId,
    ledgers: &Ledgers,
    since_s: u64,
    until_s: u64,
) -> TallyReport {
    let deadline = Instant::now() + PAGING_FOR;
    let mut report = TallyReport { since_s, tallies: Tallies::new() };
    let mut search = LogSearch {
        since_us: since_s * SECOND_US,
        until_us: Some(until_s * SECOND_US + 1),
        lines_max: PAGE_LINES,
        source: Some(TALLIES.into()),
        ..LogSearch::default()
    };

    loop {
        let request = SearchLog { owner, search: search.clone() };
        let asked: Vec<_> = ledgers.keys().map(|node| lines_of(call, *node, request.clone())).collect();
        let replies = join_all(asked).await;

        let mut newest = Newest::new(PAGE_LINES);
        for found in replies.into_iter().flatten() {
            if let Some(stopped_at_us) = found.stopped_at_us {
                newest.cut_at(stopped_at_us);
            }
            report.since_s = report.since_s.max(found.dropped_until_us.unwrap_or(0) / SECOND_US);
            found.lines.into_iter().for_each(|line| newest.add(line));
        }

        let cut_us = newest.cut_us();
        let older = forgotten(&newest.into_lines(), ledgers);
        report.tallies = tally::merge(older.into_iter().chain(report.tallies));

        let Some(cut_us) = cut_us else { return report };
        if Instant::now() >= deadline {
            report.since_s = report.since_s.max(cut_us / SECOND_US);
            return report;
        }
        search.until_us = Some(cut_us + 1);
    }
}

async fn lines_of(call: &Call, node: NodeId, request: SearchLog) -> Option<Found> {
    timeout(SEARCH_TIMEOUT, call.cluster().call(node, request, SEARCH_TIMEOUT)).await.ok()?.ok()
}

/// The counts in those lines that their origin no longer has in memory.
fn forgotten(lines: &[FoundLine], ledgers: &Ledgers) -> Tallies {
    let is_forgotten = |line: &&FoundLine| {
        ledgers.get(&line.origin).is_none_or(|ledger| line.time_us / SECOND_US <= ledger.since_s)
    };
    let counts = |line: &FoundLine| serde_json::from_str::<Tallies>(&line.text).unwrap_or_default();
    tally::merge(lines.iter().filter(is_forgotten).flat_map(counts))
}

#[cfg(test)]
mod tests {
    use scp_model::tally::{Tally, Topic};

    use super::*;

    #[test]
    fn the_log_adds_only_what_no_ledger_has() {
        let line = |origin: u64, at_s: u64, ms: u64| FoundLine {
            time_us: at_s * SECOND_US,
            origin: NodeId(origin),
            source: TALLIES.into(),
            release: 0,
            epoch: 0,
            text: serde_json::to_string(&[(Topic::Query("SELECT ?".into()), Tally::slow(ms))]).unwrap(),
        };
        let restarted = TallyReport { since_s: 100, tallies: Tallies::new() };
        let ledgers = Ledgers::from([(NodeId(1), restarted)]);

        let found = forgotten(&[line(1, 100, 300), line(1, 115, 9000), line(2, 115, 400)], &ledgers);
        assert_eq!(found[0].1, Tally { count: 2, total_ms: 700, longest_ms: 400, ..Tally::default() });
    }
}
