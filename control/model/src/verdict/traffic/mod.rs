//! Decides from visitors' requests whether a service fails. Each router keeps a [`Recorder`] for each service, and
//! [`failing`] judges their reports together.
//!
//! The number of failures cannot tell an outage from a client that repeats a broken URL, and behind a proxy the number
//! of addresses cannot either. What tells them apart is whether a page has worked before. A *page* is a method and a URL
//! without its numbers and ids, and a *visitor* is an address with a browser's name. A page's failures count if:
//!
//! | the page | its failures count |
//! |---|---|
//! | has worked | unless one visitor alone has them, and that is a scanner, or repeats one new URL, or others are served there |
//! | has never worked | if three visitors have them, or one keeps failing at a write or at several pages; never those of a scanner |
//!
//! The service fails if these are too large a share of its requests, or if a page that has worked now fails every time.
//! A form that answers with an error's text fails only if three visitors get that, and nobody gets anything else.
//! [`missing`], [`missing_assets`], [`undelivered`] and [`slowness`] judge the pages that still answer.
//!
//! # Caveats
//! - A new router process knows no page, and applies the second row until it has served them.
//! - Anybody who knows a URL that fails can pose as three visitors. The alert is then true, but not urgent.

mod content;
mod delivery;
mod popular;
mod recorder;
mod request;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use self::content::Views;
pub use self::{
    content::{Missing, Slowness, missing, missing_assets, slowness},
    delivery::{Delivery, undelivered},
    popular::{PopularPage, Popularity},
    recorder::{Answer, Recorder},
    request::{Purpose, Request},
};

/// The periods in which requests are judged. The shortest one with enough requests decides.
const WINDOWS_MS: [u64; 3] = [30_000, 60_000, MEMORY_MS];
const MEMORY_MS: u64 = 180_000;
/// Number of slots that cover the shortest period, and show that a fault lasts.
const SLOTS_NEEDED: usize = 4;
/// Number of served requests that make a period's share meaningful, and the number if none has failed.
const SERVED_ENOUGH: u64 = 50;
const FLAWLESS_ENOUGH: u64 = 15;
/// Fewer failures, or failures within a shorter time, are a mishap. A failover causes those.
const FAILURES_MIN: u64 = 5;
const LASTS_MS_MIN: u64 = 10_000;
/// The share of failures that is an outage for a service that usually has none. Twice the usual share is added.
const PERCENT_MIN: u64 = 10;
/// An outage has ended if no request has failed for this long, and for several times the interval between its failures.
const QUIET_MS_MIN: u64 = 15_000;
const QUIET_INTERVALS: u64 = 6;
/// Number of visitors that show that people need a page that has never worked.
const VISITORS_MIN: usize = 3;
/// Number of failures that show that one visitor keeps trying a page.
const ATTEMPTS_MIN: u64 = 3;

/// The key of the page that stands for all connections to a service's instances.
const CONNECTIONS: u32 = 0;

/// One router's report about one service. Times are milliseconds on that router's clock.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Traffic {
    now_ms: u64,
    slots: Vec<Slot>,
    /// The last successes of the failing pages that have worked.
    successes: BTreeMap<u32, Success>,
    scanners: BTreeSet<u32>,
    usual: Counts,
    /// The number of inner pages that have often had content.
    regular_pages: usize,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Counts {
    requests: u64,
    failures: u64,
}

/// The requests of a few seconds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Slot {
    start_ms: u64,
    served: u64,
    failures: Vec<Failures>,
    views: Views,
}

impl Slot {
    fn rows(&self) -> usize {
        let Views { misses, arrivals, assets, .. } = &self.views;
        self.failures.len() + misses.len() + arrivals.misses.len() + assets.misses.len()
    }
}

/// One visitor's failures at one page.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Failures {
    page: u32,
    visitor: u32,
    /// `None` if several of the page's URLs have failed.
    url: Option<u32>,
    method: String,
    path: String,
    fault: Fault,
    /// 0 if the page has recovered since.
    count: u64,
    first_ms: u64,
    last_ms: u64,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Success {
    visitor: u32,
    url: u32,
    at_ms: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fault {
    Status(u16),
    Blank,
    Hang,
    Unreachable,
    /// Status 200 with a small part of the usual size.
    Collapsed,
    Loop,
    /// Status 200 for a form, with nothing but an error's text.
    ErrorText,
}

/// The failures of a service's recent requests, and the page with the most.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failing {
    pub failures: u64,
    pub requests: u64,
    pub method: String,
    pub path: String,
    pub fault: Fault,
}

impl Traffic {
    /// The size of the report, in records of about a hundred bytes.
    pub fn records(&self) -> usize {
        self.slots.iter().map(|slot| 1 + slot.rows()).sum()
    }

    /// Drops the oldest slots of a report that has more records, but none that a verdict needs.
    pub fn shorten(&mut self, records_max: usize) {
        while self.slots.len() > SLOTS_NEEDED && self.records() > records_max {
            self.slots.remove(0);
        }
    }

    fn age_ms(&self, at_ms: u64) -> u64 {
        self.now_ms.saturating_sub(at_ms)
    }

    fn slots_within(&self, window_ms: u64) -> impl Iterator<Item = &Slot> {
        self.slots.iter().filter(move |slot| self.age_ms(slot.start_ms) < window_ms)
    }
}

/// Failures with the report that has them.
#[derive(Clone, Copy)]
struct Row<'a> {
    failures: &'a Failures,
    report: &'a Traffic,
}

/// What all routers have seen of one failing page.
#[derive(Default)]
struct Page<'a> {
    rows: Vec<Row<'a>>,
    /// Each router's last success, with its age.
    successes: Vec<(u64, Success)>,
}

fn count(rows: &[Row<'_>]) -> u64 {
    rows.iter().map(|row| row.failures.count).sum()
}

fn age_of_first_ms(rows: &[Row<'_>]) -> u64 {
    rows.iter().map(|row| row.report.age_ms(row.failures.first_ms)).max().unwrap_or(0)
}

/// Whether there are enough failures, for long enough, and they have not stopped.
fn is_lasting(rows: &[Row<'_>]) -> bool {
    let quiet_ms = rows.iter().map(|row| row.report.age_ms(row.failures.last_ms)).min().unwrap_or(0);
    let lasted_ms = age_of_first_ms(rows).saturating_sub(quiet_ms);
    count(rows) >= FAILURES_MIN
        && lasted_ms >= LASTS_MS_MIN
        && quiet_ms < QUIET_MS_MIN.max(QUIET_INTERVALS * lasted_ms / count(rows))
}

impl Page<'_> {
    fn visitors(&self) -> BTreeSet<u32> {
        self.rows.iter().map(|row| row.failures.visitor).collect()
    }

    fn is_write(&self) -> bool {
        self.rows
            .iter()
            .any(|row| matches!(row.failures.method.as_str(), "POST" | "PUT" | "PATCH" | "DELETE"))
    }

    /// The successes since the page's first failure.
    fn later_successes(&self) -> impl Iterator<Item = &Success> {
        let first_ms = age_of_first_ms(&self.rows);
        self.successes.iter().filter(move |(age_ms, _)| *age_ms < first_ms).map(|(_, success)| success)
    }

    /// Drops the answers with an error's text unless everybody gets them, because a visitor's input can cause or contain that text.
    fn drop_occasional_error_texts(&mut self, is_scanner: impl Fn(u32) -> bool) {
        let is_text = |row: &Row<'_>| row.failures.fault == Fault::ErrorText;
        let visitors = self.rows.iter().filter(|row| is_text(row)).map(|row| row.failures.visitor);
        let people: BTreeSet<u32> = visitors.filter(|visitor| !is_scanner(*visitor)).collect();

        let has_answered_otherwise = self.later_successes().next().is_some();
        if people.len() < VISITORS_MIN || has_answered_otherwise {
            self.rows.retain(|row| !is_text(row));
        }
    }

    /// Whether the failures of a page that has worked are one visitor's own doing.
    fn is_one_visitors_fault(&self) -> bool {
        let Some(Row { failures: first, report }) = self.rows.first() else { return true };
        if first.page == CONNECTIONS || self.visitors().len() > 1 {
            return false;
        }

        let successes = || self.successes.iter().map(|(_, success)| success);
        let repeats_new_url = self.rows.iter().all(|row| row.failures.url == first.url)
            && first.url.is_some_and(|url| successes().all(|success| success.url != url));
        let is_scanner = report.scanners.contains(&first.visitor)
            && successes().all(|success| success.visitor != first.visitor);
        repeats_new_url
            || is_scanner
            || self.later_successes().any(|success| success.visitor != first.visitor)
    }

    /// Whether a page that has worked now fails every time, however few of the service's requests it gets.
    fn is_broken(&self) -> bool {
        !self.successes.is_empty()
            && self.later_successes().next().is_none()
            && (self.is_write() || self.visitors().len() > 1)
            && is_lasting(&self.rows)
    }
}

/// The pages whose failures in the window count. Failures older than `age_ms_max` are left out.
fn counted_pages(reports: &[Traffic], window_ms: u64, age_ms_max: u64) -> Vec<Page<'_>> {
    let mut pages: BTreeMap<u32, Page<'_>> = BTreeMap::new();
    for report in reports {
        let rows = report.slots_within(window_ms).flat_map(|slot| &slot.failures);
        for failures in
            rows.filter(|failures| failures.count > 0 && report.age_ms(failures.last_ms) <= age_ms_max)
        {
            pages.entry(failures.page).or_default().rows.push(Row { failures, report });
        }
    }
    for report in reports {
        for (key, success) in &report.successes {
            if let Some(page) = pages.get_mut(key) {
                page.successes.push((report.age_ms(success.at_ms), *success));
            }
        }
    }

    let is_scanner = |visitor: u32| reports.iter().any(|report| report.scanners.contains(&visitor));
    for page in pages.values_mut() {
        page.drop_occasional_error_texts(is_scanner);
    }

    let (mut counted, mut new): (Vec<_>, Vec<_>) =
        pages.into_values().partition(|page| !page.successes.is_empty());
    counted.retain(|page| !page.is_one_visitors_fault());

    let mut attempts: BTreeMap<(u32, u32), u64> = BTreeMap::new();
    for page in &mut new {
        page.rows.retain(|row| !is_scanner(row.failures.visitor));
        for Row { failures, .. } in &page.rows {
            *attempts.entry((failures.visitor, failures.page)).or_default() += failures.count;
        }
    }
    attempts.retain(|_, count| *count >= ATTEMPTS_MIN);

    let is_needed = |page: &Page<'_>| {
        let keeps_trying = |row: &Row<'_>| {
            let visitor = row.failures.visitor;
            let has_several_pages = attempts.range((visitor, 0)..=(visitor, u32::MAX)).nth(1).is_some();
            attempts.contains_key(&(visitor, row.failures.page)) && (page.is_write() || has_several_pages)
        };
        page.visitors().len() >= VISITORS_MIN || page.rows.iter().any(keeps_trying)
    };
    counted.extend(new.into_iter().filter(is_needed));
    counted
}

fn served(reports: &[Traffic], window_ms: u64) -> u64 {
    reports.iter().flat_map(|report| report.slots_within(window_ms)).map(|slot| slot.served).sum()
}

fn percent_allowed(reports: &[Traffic]) -> u64 {
    let requests: u64 = reports.iter().map(|report| report.usual.requests).sum();
    let failures: u64 = reports.iter().map(|report| report.usual.failures).sum();
    PERCENT_MIN + 2 * 100 * failures / requests.max(1)
}

fn describe(page: &Page<'_>, failures: u64, served: u64) -> Option<Failing> {
    let Failures { method, path, fault, .. } = page.rows.last()?.failures.clone();
    Some(Failing { failures, requests: failures + served, method, path, fault })
}

/// Judges the routers' reports about one service. Failures that are older than `age_ms_max` do not count.
pub fn failing(reports: &[Traffic], age_ms_max: u64) -> Option<Failing> {
    for window_ms in WINDOWS_MS {
        let pages = counted_pages(reports, window_ms, age_ms_max);
        let rows: Vec<Row<'_>> = pages.iter().flat_map(|page| &page.rows).copied().collect();
        let failures = count(&rows);
        let served = served(reports, window_ms);

        let is_too_many = 100 * failures >= percent_allowed(reports) * (failures + served);
        if is_too_many && is_lasting(&rows) {
            return describe(pages.iter().max_by_key(|page| count(&page.rows))?, failures, served);
        }
        let enough = if failures == 0 { FLAWLESS_ENOUGH } else { SERVED_ENOUGH };
        if !is_too_many && served >= enough {
            break;
        }
    }

    let pages = counted_pages(reports, MEMORY_MS, age_ms_max);
    let broken = pages.iter().find(|page| page.is_broken())?;
    describe(broken, count(&broken.rows), served(reports, MEMORY_MS))
}

/// Whether a router has served a visitor in the last seconds.
pub(super) fn is_serving(reports: &[Traffic]) -> bool {
    served(reports, WINDOWS_MS[0]) > 0
}
