//! Finds pages that still answer, but not as they did: they are missing, empty or slow.
//!
//! A 4xx status and an empty page are ordinary answers, so they count only where an inner page has had content.
//! Editors delete pages and old links stay in use, so it takes several addresses, several visitors and most of the requests
//! for inner pages. Scripts' requests are left out, because they come and go with sessions. Images and styles are judged
//! separately, because they survive the loss of a rewrite rule.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{
    FAILURES_MIN, Failing, Fault, LASTS_MS_MIN, MEMORY_MS, Request, Slot, Traffic, VISITORS_MIN, WINDOWS_MS,
    delivery::Arrivals,
};
use crate::ImageId;

/// Maximum number of examples in each of a slot's lists of misses.
pub(super) const MISSES_MAX: usize = 8;
/// Number of a page's URLs that are remembered to have had content.
const URLS_MAX: usize = 4;
/// Number of missing addresses that no editor's correction explains. Two are enough for a site that has no more.
const ADDRESSES_MIN: usize = 3;
const ADDRESSES_OF_SMALL_SITE_MIN: usize = 2;
/// Number of requests that make a period's share meaningful.
const REQUESTS_ENOUGH: u64 = 10;
/// Number of answers after which a page is a regular one, and its usual time and size are known.
pub(super) const ANSWERS_REGULAR: u8 = 4;
/// An answer is slow if it takes this long, and this many times as long as usual.
const SLOW_MS_MIN: u64 = 2_000;
const SLOW_FACTOR: u64 = 5;
/// A page that has been slow or short for a day has a new usual time or size.
pub(super) const CHANGE_IS_USUAL_AFTER_MS: u64 = 24 * 3_600_000;
/// Number of slots with slow answers that show more than a moment's load.
const SLOW_SLOTS_MIN: usize = 4;

/// What a router remembers of a page's content.
#[derive(Debug, Default)]
pub(super) struct Content {
    /// The latest URLs that have had content, the newest first.
    urls: [u32; URLS_MAX],
    /// The code that last served it.
    pub code: Option<ImageId>,
    answers: u8,
    usual_ms: u64,
    /// When the page last answered in its usual time.
    quick_at_ms: u64,
}

impl Content {
    pub(super) fn exists(&self) -> bool {
        self.answers > 0
    }

    pub(super) fn is_regular(&self) -> bool {
        self.answers >= ANSWERS_REGULAR
    }

    pub(super) fn was_at(&self, url: u32) -> bool {
        self.urls.contains(&url)
    }

    pub(super) fn add(&mut self, url: u32, code: Option<ImageId>) {
        if !self.was_at(url) {
            self.urls.rotate_right(1);
            self.urls[0] = url;
        }
        self.code = code;
        self.answers = self.answers.saturating_add(1);
    }

    /// Learns an answer's time, unless the answer is slow. Returns whether it is.
    pub(super) fn time(&mut self, waited_ms: u64, now_ms: u64) -> bool {
        let is_known =
            self.is_regular() && now_ms.saturating_sub(self.quick_at_ms) < CHANGE_IS_USUAL_AFTER_MS;
        if is_known && waited_ms >= SLOW_MS_MIN.max(SLOW_FACTOR * self.usual_ms) {
            return true;
        }

        // A moving average, in which the newest answer has a sixteenth of the weight.
        self.usual_ms = if is_known { (15 * self.usual_ms + waited_ms) / 16 } else { waited_ms };
        self.quick_at_ms = now_ms;
        false
    }
}

/// A slot's requests for pages that have had content.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Views {
    /// The requests for inner pages that got content, and that did not. One visitor's repetitions are left out.
    pub found: u64,
    pub missed: u64,
    /// The first few of those that did not, unless their page has had content since.
    pub misses: Vec<Miss>,
    /// The reads of all pages, and those that were slow.
    pub timed: u64,
    pub slow: u64,
    pub arrivals: Arrivals,
    pub assets: Arrivals,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Miss {
    pub page: u32,
    pub address: u32,
    pub visitor: u32,
    pub method: String,
    pub path: String,
    pub fault: Fault,
    /// Only an earlier release's code has served the page.
    pub follows_release: bool,
    pub at_ms: u64,
}

impl Miss {
    pub(super) fn of(request: Request<'_>, fault: Fault, at_ms: u64) -> Self {
        Self {
            page: request.page(),
            address: request.address(),
            visitor: request.visitor,
            method: request.method_name(),
            path: request.path(),
            fault,
            follows_release: false,
            at_ms,
        }
    }
}

/// Inner pages that have had content, and no longer do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Missing {
    /// The live release has served them.
    Lost(Failing),
    /// They have left with an earlier release, which may be intended.
    Removed(Failing),
}

/// How many of a service's recent pages were far slower than usual.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Slowness {
    pub slow: u64,
    pub requests: u64,
}

fn slots(reports: &[Traffic], window_ms: u64) -> impl Iterator<Item = &Slot> {
    reports.iter().flat_map(move |report| report.slots_within(window_ms))
}

fn sum(reports: &[Traffic], window_ms: u64, number: impl Fn(&Views) -> u64) -> u64 {
    slots(reports, window_ms).map(|slot| number(&slot.views)).sum()
}

/// The numbers of bad requests and of all requests, in the shortest period that has enough.
pub(super) fn share(reports: &[Traffic], bad: fn(&Views) -> u64, good: fn(&Views) -> u64) -> (u64, u64) {
    let requests_within = |window_ms: u64| sum(reports, window_ms, |views| bad(views) + good(views));
    let has_enough = |window_ms: &u64| requests_within(*window_ms) >= REQUESTS_ENOUGH;
    let window_ms = WINDOWS_MS.into_iter().find(has_enough).unwrap_or(MEMORY_MS);
    (sum(reports, window_ms, bad), requests_within(window_ms))
}

/// The misses of one of the slots' lists, each with its age.
pub(super) fn recent_misses(
    reports: &[Traffic],
    age_ms_max: u64,
    list: fn(&Views) -> &Vec<Miss>,
) -> Vec<(u64, &Miss)> {
    let mut misses: Vec<(u64, &Miss)> = Vec::new();
    for report in reports {
        let recent = report.slots_within(MEMORY_MS).flat_map(|slot| list(&slot.views));
        misses.extend(recent.map(|miss| (report.age_ms(miss.at_ms), miss)));
    }
    misses.retain(|(age_ms, _)| *age_ms <= age_ms_max);
    misses
}

/// Whether misses, each with its age, are those of many people at many addresses, for some time.
pub(super) fn is_widespread(misses: &[(u64, &Miss)], addresses_min: usize) -> bool {
    let addresses: BTreeSet<u32> = misses.iter().map(|(_, miss)| miss.address).collect();
    let visitors: BTreeSet<u32> = misses.iter().map(|(_, miss)| miss.visitor).collect();
    let ages = || misses.iter().map(|(age_ms, _)| *age_ms);
    let lasted_ms = ages().max().unwrap_or(0) - ages().min().unwrap_or(0);

    addresses.len() >= addresses_min
        && visitors.len() >= VISITORS_MIN
        && misses.len() as u64 >= FAILURES_MIN
        && lasted_ms >= LASTS_MS_MIN
}

/// Describes the failures, with the last of the misses as their example.
fn failing(misses: &[(u64, &Miss)], failures: u64, requests: u64) -> Option<Failing> {
    let &(_, example) = misses.last()?;
    let Miss { method, path, fault, .. } = example.clone();
    Some(Failing { failures, requests, method, path, fault })
}

/// Judges whether two in three requests for inner pages miss them. Misses that are older than `age_ms_max` prove nothing.
pub fn missing(reports: &[Traffic], age_ms_max: u64) -> Option<Missing> {
    let (failures, requests) = share(reports, |views| views.missed, |views| views.found);
    if 3 * failures < 2 * requests {
        return None;
    }

    let misses = recent_misses(reports, age_ms_max, |views| &views.misses);
    let regular_pages = reports.iter().map(|report| report.regular_pages).max()?;
    let addresses_min = regular_pages.clamp(ADDRESSES_OF_SMALL_SITE_MIN, ADDRESSES_MIN);
    let describe = |misses: &[(u64, &Miss)]| {
        if !is_widespread(misses, addresses_min) {
            return None;
        }
        failing(misses, failures, requests)
    };
    let lost: Vec<(u64, &Miss)> = misses.iter().filter(|(_, miss)| !miss.follows_release).copied().collect();
    describe(&lost).map(Missing::Lost).or_else(|| describe(&misses).map(Missing::Removed))
}

/// Judges whether two in three requests for images, styles and scripts miss them. Misses that are older than `age_ms_max` prove
/// nothing.
pub fn missing_assets(reports: &[Traffic], age_ms_max: u64) -> Option<Failing> {
    let (failures, requests) = share(reports, |views| views.assets.broken, |views| views.assets.whole);
    let misses = recent_misses(reports, age_ms_max, |views| &views.assets.misses);
    if 3 * failures < 2 * requests || !is_widespread(&misses, ADDRESSES_MIN) {
        return None;
    }

    failing(&misses, failures, requests)
}

/// Judges whether half of the pages are slow, and have been for more than a moment.
pub fn slowness(reports: &[Traffic]) -> Option<Slowness> {
    let has_enough = |window_ms: &u64| sum(reports, *window_ms, |views| views.timed) >= REQUESTS_ENOUGH;
    let window_ms = WINDOWS_MS.into_iter().find(has_enough)?;
    let requests = sum(reports, window_ms, |views| views.timed);
    let slow = sum(reports, window_ms, |views| views.slow);

    let is_lasting = reports.iter().any(|report| {
        report.slots_within(MEMORY_MS).filter(|slot| slot.views.slow > 0).count() >= SLOW_SLOTS_MIN
    });
    (is_lasting && 2 * slow >= requests).then_some(Slowness { slow, requests })
}
