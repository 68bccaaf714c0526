//! Follows the log of an application, a load balancer or a database.

use std::{
    collections::BTreeSet,
    time::{Duration, UNIX_EPOCH},
};

use scp_client::{
    client::Client,
    v1::{App, AppLog, AppLogLine, AppLogQuery, ResourceKind},
};

use crate::{Host, Result, text::clean};

pub const POLL: Duration = Duration::from_secs(1);
/// Maximum number of lines that one request returns.
pub const LINES_MAX: u64 = 5_000;
/// Maximum number of requests for one read. It bounds the delay and the memory in a flood.
const PAGES_MAX: usize = 20;
/// How far each request's time range overlaps the previous one, so that lines which a node writes late are not missed.
const OVERLAP_US: u64 = 10_000_000;
/// How far back a request reaches. It stays below one minute, because requests for older lines are audited.
/// The margin allows for this machine's clock skew.
const WINDOW_US: u64 = 40_000_000;
const FAILURE_LINES: u64 = 30;

/// Reads a log repeatedly, and returns each line once.
pub struct Tail<'a> {
    collection: &'static str,
    name: &'a str,
    query: AppLogQuery,
    /// False for the first read of a whole log, which returns only its newest lines.
    wants_all: bool,
    seen: BTreeSet<AppLogLine>,
    unreachable: Vec<String>,
}

impl<'a> Tail<'a> {
    pub fn new(collection: &'static str, name: &'a str, query: AppLogQuery) -> Self {
        let wants_all = query.release.or(query.epoch).is_some();
        Self { collection, name, query, wants_all, seen: BTreeSet::new(), unreachable: Vec::new() }
    }

    pub async fn next(&mut self, host: &dyn Host) -> Result<Vec<AppLogLine>> {
        let log = self.read(host).await?;
        // Never request the lines that were left out again, or they would be printed out of order.
        self.query.since_us =
            self.query.since_us.max(log.next_until_us.map(|until_us| until_us.saturating_sub(1)));

        if log.unreachable != self.unreachable {
            warn_of_missing(&log, host);
            self.unreachable = log.unreachable;
        }
        Ok(self.unseen(log.lines, UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as u64))
    }

    /// Reads the new lines, in several requests if one response cannot hold them.
    async fn read(&self, host: &dyn Host) -> Result<AppLog> {
        let client = host.client().await?;
        let mut log = client.app_log(self.collection, self.name, &self.query).await?;
        if !self.wants_all {
            return Ok(log);
        }

        for _ in 1..PAGES_MAX {
            let Some(until_us) = log.next_until_us else { break };
            let query = AppLogQuery { until_us: Some(until_us), ..self.query.clone() };
            let older = client.app_log(self.collection, self.name, &query).await?;
            log.lines = older.lines.into_iter().chain(log.lines).collect();
            log.next_until_us = older.next_until_us;
        }

        if log.next_until_us.is_some() {
            host.say("warning: some lines are skipped, because they arrive too fast".to_owned());
        }
        Ok(log)
    }

    fn unseen(&mut self, mut lines: Vec<AppLogLine>, now_us: u64) -> Vec<AppLogLine> {
        // Release 0.4 does not say that a response omits older lines, but it then has reached the line limit.
        let is_full = self.query.lines.is_some_and(|limit| lines.len() as u64 >= limit);
        let cut = if is_full { lines.first().map(|line| line.time_us) } else { None };
        let overlap = lines.last().map(|line| line.time_us.saturating_sub(OVERLAP_US));
        let since =
            now_us.saturating_sub(WINDOW_US).max(cut.max(overlap).max(self.query.since_us).unwrap_or(0));

        lines.retain(|line| !self.seen.contains(line));
        self.seen.extend(lines.iter().cloned());
        self.seen.retain(|line| line.time_us >= since);
        self.query.since_us = Some(since);
        self.query.lines = Some(LINES_MAX);
        self.wants_all = true;
        lines
    }
}

pub fn warn_of_missing(log: &AppLog, host: &dyn Host) {
    if !log.unreachable.is_empty() {
        let nodes = log.unreachable.join(", ");
        host.say(format!(
            "warning: no answer from {nodes}; lines without a replica on another server are missing"
        ));
    }
    if !log.unreadable.is_empty() {
        let nodes = log.unreadable.join(", ");
        host.say(format!(
            "warning: some lines on {nodes} are damaged or locked, and missing unless they have a replica"
        ));
    }
}

/// A line's text, without colours and other control sequences.
pub fn text(line: &AppLogLine) -> String {
    let plain = anstream::adapter::strip_str(line.text.trim_end_matches('\r')).to_string();
    plain.split('\t').map(clean).collect::<Vec<_>>().join("\t")
}

/// The last lines of an application that has failed. Empty if its log cannot be read.
pub async fn of_failure(client: &Client, app: &str, release: Option<u64>) -> Vec<AppLogLine> {
    // Wait briefly, because the last lines may not be written yet.
    tokio::time::sleep(POLL).await;

    let query = AppLogQuery { lines: Some(FAILURE_LINES), release, ..AppLogQuery::default() };
    let mut lines = client.app_log(App::PATH, app, &query).await.map(|log| log.lines).unwrap_or_default();

    // Drop duplicates, because every health check of every instance logs the same error.
    let mut seen = BTreeSet::new();
    lines.retain(|line| seen.insert(line.text.clone()));
    lines
}

/// Formats a log line for quoting in a message. Tabs become spaces, because messages show control characters as escapes.
pub fn brief(line: &AppLogLine) -> String {
    let prefix = format!("{} | ", line.source);
    format!("{prefix}{}", text(line).replace('\t', "    ").replace('\n', &format!("\n  {prefix}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(second: u64, text: &str) -> AppLogLine {
        let (node, source) = ("n1".into(), "web.0".into());
        AppLogLine { time_us: second * 1_000_000, node, source, release: 1, epoch: 1, text: text.into() }
    }

    #[test]
    fn a_late_line_is_printed_and_no_line_twice() {
        let mut tail = Tail::new("apps", "shop", AppLogQuery::default());
        let (first, late) = (vec![line(98, "same"), line(98, "same"), line(100, "b")], line(99, "late"));
        assert_eq!(tail.unseen(first.clone(), 100_000_000), first);
        assert!(tail.query.since_us < Some(late.time_us));
        let second = vec![line(98, "same"), line(98, "same"), late.clone(), line(100, "b")];
        assert_eq!(tail.unseen(second, 101_000_000), [late]);
    }

    #[test]
    fn a_line_cannot_control_the_terminal() {
        assert_eq!(text(&line(1, "\u{1b}[31mred\u{1b}[0m\tx\r")), "red\tx");
    }
}
