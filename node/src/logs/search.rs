//! Finds the newest matching lines in the segments of this node, its own and the replicas.
//!
//! It reads the newest segments first, one block at a time, and skips those outside the time range. It stops when it has enough
//! lines or its time is up, and the reply says where.

use std::{collections::BTreeSet, io, sync::Arc, time::Duration};

use memchr::memmem::Finder;
use scp_backend::{
    logs::{Found, FoundLine, LogSearch, Matcher, Newest},
    requests::{GetAppLog, SearchLog},
};
use scp_host::{
    file::{found, parsed_names},
    lock,
};
use scp_model::{
    NodeId,
    app::order::{LogFilter, LogLine},
};
use tokio::{task::spawn_blocking, time::Instant};

use super::{
    Logs, Owner,
    record::{Record, SEPARATOR, without_addresses},
    retention::dropped_until_us,
    segment::{Reader, Segment, Span, is_locked},
};
use crate::consensus::proposer::Proposer;

/// After this time a search replies with what it has, and the client continues it.
const SEARCH_FOR: Duration = Duration::from_secs(2);
/// How often the segments are listed again, because one was replaced during the search.
const LISTINGS_MAX: usize = 3;

struct Search<'a> {
    logs: &'a Logs,
    owner: &'a Owner,
    matcher: Matcher,
    literal: Option<Finder<'static>>,
    newest: Newest,
    oldest_us: Option<u64>,
    has_unreadable: bool,
}

impl Logs {
    pub async fn search(self: &Arc<Self>, proposer: &Proposer, request: SearchLog) -> io::Result<Found> {
        let SearchLog { owner, search } = request;
        let me = proposer.me();
        let owner = Owner::find(&proposer.published.state(), owner, me, proposer.clock.now());
        let Some(owner) = owner else { return Ok(Found::default()) };

        let deadline = Instant::now() + SEARCH_FOR;
        let place = self.searches.clone().acquire_owned().await;
        let logs = self.clone();
        let task = spawn_blocking(move || {
            let _place = place;
            logs.search_until(&owner, me, search, deadline)
        });
        task.await?
    }

    /// Answers a server of release 0.4, which takes every line for one that this node has logged.
    pub async fn own_lines(
        self: &Arc<Self>,
        proposer: &Proposer,
        request: &GetAppLog,
    ) -> io::Result<Vec<LogLine>> {
        let LogFilter { since_us, lines_max, source, release, epoch } = request.filter.clone();
        let origin = Some(proposer.me());
        let search =
            LogSearch { since_us, lines_max, source, release, epoch, origin, ..LogSearch::default() };
        let found = self.search(proposer, SearchLog { owner: request.owner, search }).await?;
        Ok(found.lines.into_iter().map(FoundLine::without_origin).collect())
    }

    pub(super) fn search_until(
        &self,
        owner: &Owner,
        me: NodeId,
        mut asked: LogSearch,
        deadline: Instant,
    ) -> io::Result<Found> {
        asked.since_us = asked.since_us.max(owner.kept_from_us);
        let newest = Newest::new(asked.lines_max);
        let matcher = Matcher::new(asked).map_err(io::Error::other)?;
        let literal = literal(&matcher.search).map(|text| Finder::new(text.as_bytes()).into_owned());
        let mut search =
            Search { logs: self, owner, matcher, literal, newest, oldest_us: None, has_unreadable: false };

        // Collect first, so that a line is found as soon as it is written. The collector reports the errors.
        // Without the key it stops reading, so newer lines may be missing.
        search.has_unreadable = self.collect(owner, me).is_err_and(|error| is_locked(&error));
        let waiting = lock(&self.writers).get(&owner.id).map(|writer| writer.waiting.clone());
        for line in waiting.into_iter().flatten() {
            search.note_oldest(line.time_us);
            search.consider(me, line);
        }
        search.read_segments(deadline)?;

        Ok(Found {
            stopped_at_us: search.newest.cut_us(),
            lines: search.newest.into_lines(),
            oldest_us: search.oldest_us.map(|oldest_us| oldest_us.max(owner.kept_from_us)),
            dropped_until_us: dropped_until_us(&self.dir_of(owner.id)),
            has_unreadable: search.has_unreadable,
        })
    }
}

/// A text in lower case that every matching record has. It is found several times faster than a pattern that ignores case, and
/// than by parsing each record.
fn literal(search: &LogSearch) -> Option<String> {
    let text = match (&search.grep, &search.status, &search.source) {
        (Some(grep), _, _) if grep.is_ascii() && !grep.contains('*') => grep.clone(),
        (None, None, Some(source)) => format!("{SEPARATOR}{source}"),
        _ => return None,
    };
    Some(text.to_ascii_lowercase())
}

impl Search<'_> {
    fn note_oldest(&mut self, time_us: u64) {
        self.oldest_us = Some(self.oldest_us.map_or(time_us, |oldest_us| oldest_us.min(time_us)));
    }

    fn overlaps(&self, span: Span) -> bool {
        let search = &self.matcher.search;
        span.last_us > search.since_us
            && search.until_us.is_none_or(|until_us| span.first_us < until_us)
            && self.newest.wants(span.last_us)
    }

    fn read_segments(&mut self, deadline: Instant) -> io::Result<()> {
        let dir = self.logs.dir_of(self.owner.id);
        let origin = self.matcher.search.origin;
        let until_us = self.matcher.search.until_us.unwrap_or(u64::MAX);
        let mut done = BTreeSet::new();

        for _ in 0..LISTINGS_MAX {
            let mut segments: Vec<Segment> = parsed_names(&dir)?;
            segments.retain(|segment| {
                origin.is_none_or(|origin| origin == segment.origin) && done.insert(*segment)
            });
            segments.sort_by_key(|segment| (segment.is_open(), segment.span.last_us));
            for segment in segments.iter().filter(|segment| !segment.is_open()) {
                self.note_oldest(segment.span.first_us);
            }

            let mut is_complete = true;
            for segment in segments.iter().rev() {
                if !segment.is_open() && !self.overlaps(segment.span) {
                    continue;
                }
                // Stop only where the next request starts earlier than this one, so that every request makes progress.
                let last_us = segment.span.last_us;
                if !segment.is_open() && last_us.saturating_add(1) < until_us && Instant::now() >= deadline {
                    self.newest.cut_at(last_us);
                    break;
                }

                match found(Reader::open(&dir.join(segment.to_string()))) {
                    Ok(Some(reader)) => self.read_segment(segment, &reader),
                    Ok(None) => is_complete = false,
                    Err(_) => self.has_unreadable = true,
                }
            }

            if is_complete {
                return Ok(());
            }
        }

        self.has_unreadable = true;
        Ok(())
    }

    fn read_segment(&mut self, segment: &Segment, reader: &Reader) {
        let span = reader.span();
        self.has_unreadable |= span.lines < segment.span.lines;
        if span.lines > 0 {
            self.note_oldest(span.first_us);
        }

        for block in reader.blocks.iter().rev() {
            if self.overlaps(block.span) {
                match reader.records(block, self.logs.cipher(self.owner)) {
                    Ok(Some(records)) => self.scan(segment.origin, &records),
                    Ok(None) | Err(_) => self.has_unreadable = true,
                }
            }
        }
    }

    fn scan(&mut self, origin: NodeId, records: &[u8]) {
        let folded = if self.literal.is_some() { records.to_ascii_lowercase() } else { Vec::new() };
        let mut candidates = Vec::new();
        let mut from = 0;
        while from < records.len() {
            let hit = match (&self.literal, self.matcher.scanner()) {
                (Some(literal), _) => literal.find(&folded[from..]).map(|at| from + at),
                (None, Some(pattern)) => pattern.find_at(records, from).map(|hit| hit.start()),
                (None, None) => Some(from),
            };
            let Some(hit) = hit else { break };
            let start = memchr::memrchr(b'\n', &records[from..hit]).map_or(from, |at| from + at + 1);
            let end = memchr::memchr(b'\n', &records[hit..]).map_or(records.len(), |at| hit + at);
            candidates.push(&records[start..end]);
            from = end + 1;
        }

        // The newest come first, so that the others need not be copied.
        for record in candidates.into_iter().rev().filter_map(Record::parse) {
            let Record { time_us, source, release, epoch, .. } = record;
            if self.newest.wants(time_us) && self.matcher.selects(time_us, source, release, epoch) {
                self.consider(origin, record.to_line());
            }
        }
    }

    fn consider(&mut self, origin: NodeId, mut line: LogLine) {
        // An address expires here at its moment. The files follow when their whole segment has expired.
        if line.time_us < self.owner.addresses_from_us {
            line.text = without_addresses(&line.text);
        }

        let line = FoundLine::new(origin, line);
        if self.matcher.matches(&line) {
            self.newest.add(line);
        }
    }
}
