//! A search through the log of an application, a load balancer or a database. Each node searches what it stores, and the API merges
//! the replies. Most lines are on two nodes, so the same [`Newest`] that bounds a node's reply also removes the duplicates.

use std::collections::BTreeSet;

use regex::bytes::{Regex, RegexBuilder};
use scp_model::{NodeId, app::order::LogLine};
use serde::{Deserialize, Serialize};

use crate::texts;

/// The source of the router's lines.
pub const ROUTER: &str = "router";
/// The source of the lines that hold one sample's [`Tallies`](scp_model::tally::Tallies) as JSON. **That is a stored format.**
/// Only a search for this source finds them.
pub const TALLIES: &str = "#tallies";
/// Maximum size of the lines in a reply, well below a mesh frame.
const REPLY_BYTES_MAX: usize = 2 << 20;
/// Maximum length of a text to search for. It bounds the compiled pattern.
pub const PATTERN_CHARS_MAX: usize = 200;

/// Selects the newest matching lines of a log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogSearch {
    /// Lines are after this time.
    pub since_us: u64,
    /// Lines are before this time.
    pub until_us: Option<u64>,
    pub lines_max: u64,
    /// The start of the source.
    pub source: Option<String>,
    pub release: Option<u64>,
    pub epoch: Option<u64>,
    pub origin: Option<NodeId>,
    /// A text that the line contains, in any case. `*` stands for any text.
    pub grep: Option<String>,
    /// The statuses of requests, such as `404,5xx`.
    pub status: Option<String>,
}

/// A line with the node that logged it. Lines are ordered by time.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FoundLine {
    pub time_us: u64,
    pub origin: NodeId,
    pub source: String,
    pub release: u64,
    pub epoch: u64,
    pub text: String,
}

impl FoundLine {
    pub fn new(origin: NodeId, line: LogLine) -> Self {
        let LogLine { time_us, source, release, epoch, text } = line;
        Self { time_us, origin, source, release, epoch, text }
    }

    pub fn without_origin(self) -> LogLine {
        let Self { time_us, source, release, epoch, text, .. } = self;
        LogLine { time_us, source, release, epoch, text }
    }

    fn bytes(&self) -> usize {
        size_of::<Self>() + self.source.len() + self.text.len()
    }
}

/// A node's reply to a search.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Found {
    pub lines: Vec<FoundLine>,
    /// The search stopped here: `lines` has the matches after this time. `None` if it reached its start.
    pub stopped_at_us: Option<u64>,
    /// The time of the oldest line that the node stores.
    pub oldest_us: Option<u64>,
    /// The node has dropped lines up to this time for lack of space.
    pub dropped_until_us: Option<u64>,
    /// Some of the searched lines are damaged, or the node lacks their key.
    pub has_unreadable: bool,
}

/// Why a search is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BadSearch {
    #[error("{}", texts::log_pattern_too_long(&PATTERN_CHARS_MAX))]
    Grep,
    #[error("{}", texts::log_status_unknown())]
    Status,
}

/// A compiled [`LogSearch`].
pub struct Matcher {
    pub search: LogSearch,
    grep: Option<Regex>,
    status: Option<Regex>,
}

impl Matcher {
    pub fn new(search: LogSearch) -> Result<Self, BadSearch> {
        let grep = search.grep.as_deref().map(|text| grep_pattern(text).ok_or(BadSearch::Grep));
        let status = search.status.as_deref().map(|text| status_pattern(text).ok_or(BadSearch::Status));
        Ok(Self { grep: grep.transpose()?, status: status.transpose()?, search })
    }

    /// A pattern that every matching line has, and that matches no line break. It finds candidates among many lines at once.
    pub fn scanner(&self) -> Option<&Regex> {
        self.grep.as_ref().or(self.status.as_ref())
    }

    /// Whether everything but the text matches.
    pub fn selects(&self, time_us: u64, source: &str, release: u64, epoch: u64) -> bool {
        let search = &self.search;
        time_us > search.since_us
            && search.until_us.is_none_or(|until_us| time_us < until_us)
            && search.source.as_ref().is_none_or(|start| source.starts_with(start))
            && (source != TALLIES || search.source.as_deref() == Some(TALLIES))
            && search.release.is_none_or(|wanted| wanted == release)
            && search.epoch.is_none_or(|wanted| wanted == epoch)
            && (self.status.is_none() || source == ROUTER)
    }

    pub fn matches(&self, line: &FoundLine) -> bool {
        // A stack trace is one line with line breaks, which `*` must span.
        let text = line.text.replace('\n', " ");
        self.selects(line.time_us, &line.source, line.release, line.epoch)
            && self.search.origin.is_none_or(|origin| origin == line.origin)
            && self.grep.iter().chain(&self.status).all(|pattern| pattern.is_match(text.as_bytes()))
    }
}

fn grep_pattern(text: &str) -> Option<Regex> {
    if text.chars().count() > PATTERN_CHARS_MAX || text.contains('\n') {
        return None;
    }
    let parts: Vec<String> = text.split('*').filter(|part| !part.is_empty()).map(regex::escape).collect();
    RegexBuilder::new(&parts.join(".*?")).case_insensitive(true).build().ok()
}

/// The router writes the status before ` bytes=`.
fn status_pattern(text: &str) -> Option<Regex> {
    let is_status = |status: &str| {
        matches!(status.as_bytes(), [b'1'..=b'5', b'0'..=b'9', b'0'..=b'9'] | [b'1'..=b'5', b'x', b'x'])
    };
    let text = text.to_ascii_lowercase();
    if text.len() > PATTERN_CHARS_MAX || !text.split(',').all(is_status) {
        return None;
    }
    Regex::new(&format!(" (?:{}) bytes=", text.replace(',', "|").replace('x', "[0-9]"))).ok()
}

/// The newest of the lines that are added, each once.
///
/// It has every added line after [`Self::cut_us`], so lines with one time stay or go together, and a search that continues
/// at the cut misses none.
pub struct Newest {
    lines: BTreeSet<FoundLine>,
    bytes: usize,
    lines_max: usize,
    cut_us: Option<u64>,
}

impl Newest {
    pub fn new(lines_max: u64) -> Self {
        let lines_max = usize::try_from(lines_max).unwrap_or(usize::MAX);
        Self { lines: BTreeSet::new(), bytes: 0, lines_max, cut_us: None }
    }

    pub fn cut_us(&self) -> Option<u64> {
        self.cut_us
    }

    /// Whether a line of this time can be among the newest.
    pub fn wants(&self, time_us: u64) -> bool {
        self.cut_us.is_none_or(|cut_us| time_us > cut_us)
    }

    pub fn add(&mut self, line: FoundLine) {
        let bytes = line.bytes();
        if !self.wants(line.time_us) || !self.lines.insert(line) {
            return;
        }
        self.bytes += bytes;

        while let Some(oldest_us) = self.lines.first().map(|line| line.time_us) {
            let tied = self.lines.iter().take_while(|line| line.time_us == oldest_us).count();
            let others = self.lines.len() - tied;
            if others == 0 || (others < self.lines_max && self.bytes <= REPLY_BYTES_MAX) {
                break;
            }
            self.cut_at(oldest_us);
        }
    }

    /// Gives up the lines up to this time.
    pub fn cut_at(&mut self, time_us: u64) {
        self.cut_us = self.cut_us.max(Some(time_us));
        while self.lines.first().is_some_and(|line| line.time_us <= time_us) {
            self.bytes -= self.lines.pop_first().map_or(0, |line| line.bytes());
        }
    }

    /// The lines, oldest first.
    pub fn into_lines(self) -> Vec<FoundLine> {
        self.lines.into_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(time_us: u64, source: &str, text: &str) -> FoundLine {
        let source = source.to_owned();
        let text = text.to_owned();
        FoundLine { time_us, origin: NodeId(1), source, release: 0, epoch: 0, text }
    }

    #[test]
    fn a_text_matches_literally_in_any_case_and_a_star_matches_anything() {
        let finds = |grep: &str, text: &str| {
            let search = LogSearch { grep: Some(grep.into()), ..LogSearch::default() };
            Matcher::new(search).unwrap().matches(&line(1, "web.0", text))
        };

        assert!(finds("index.php?page=", "GET /index.php?page=news"));
        assert!(!finds("index.php", "GET /index-php"));
        assert!(finds("σφάλμα", "ΣΦΆΛΜΑ"));
        assert!(finds("exception*pay.php", "Exception\n#0 /app/pay.php"));
    }

    #[test]
    fn a_status_selects_only_requests() {
        let matcher =
            |status: &str| Matcher::new(LogSearch { status: Some(status.into()), ..LogSearch::default() });
        let errors = matcher("404,5XX").unwrap();

        assert!(errors.matches(&line(1, ROUTER, "GET town.example / 502 bytes=0")));
        assert!(!errors.matches(&line(1, ROUTER, "GET town.example /500 200 bytes=500")));
        assert!(!errors.matches(&line(1, "web.0", "GET town.example / 502 bytes=0")));
        for bad in ["", "5", "600", "5x0", "500,", ".*"] {
            assert!(matcher(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_replica_adds_nothing_and_lines_of_one_time_are_not_separated() {
        let mut newest = Newest::new(2);
        for (time_us, text) in [(3, "c"), (3, "c"), (2, "a"), (1, "old"), (2, "b")] {
            newest.add(line(time_us, "web.0", text));
        }

        assert_eq!(newest.cut_us(), Some(1));
        assert_eq!(newest.into_lines().iter().map(|line| &line.text).collect::<Vec<_>>(), ["a", "b", "c"]);
    }
}
