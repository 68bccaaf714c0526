//! Finds pages whose status is fine, but that do not arrive: they have collapsed to a few bytes, which is how many
//! applications report a fatal error, or they redirect in a loop.
//!
//! A short answer counts only where the same code has always sent far more, so small pages and updates raise no alarm.
//! A site may also fob off strangers in both ways. So only visitors who have had whole pages count, unless the front
//! page has collapsed too.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use super::{
    Failing, Fault, Request, Traffic,
    content::{
        ANSWERS_REGULAR, CHANGE_IS_USUAL_AFTER_MS, MISSES_MAX, Miss, is_widespread, recent_misses, share,
    },
    request::url_key,
};
use crate::ImageId;

/// An answer has collapsed if it has at most this size, and its page has always been this many times as large.
/// Compression gains less on so small a page.
const COLLAPSED_BYTES_MAX: usize = 512;
const COLLAPSE_FACTOR: usize = 8;
/// Number of different pages that show a fault of the application, and not an editor's change.
const PAGES_MIN: usize = 2;
/// Number of redirects in a row that are a loop. Browsers give up after about twenty.
const LOOP_REDIRECTS: u8 = 10;
/// A browser follows a redirect within this time.
const FOLLOWED_WITHIN_MS: u64 = 5_000;
/// Number of the latest readers, and of the latest chains of redirects, that are remembered.
const READERS_MAX: usize = 32;
const CHAINS_MAX: usize = 16;

/// What a visitor has got for a `GET`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Delivery<'a> {
    /// HTML with status 200. Of a large page, the size so far is enough.
    Page { bytes: usize },
    /// A redirect to this path and query of the same site.
    Redirect { target: &'a str },
}

/// What a router remembers of a page's size.
#[derive(Debug, Default)]
pub(super) struct Size {
    code: Option<ImageId>,
    answers: u8,
    smallest_bytes: usize,
    whole_at_ms: u64,
}

impl Size {
    /// Learns an answer's size, unless the answer has collapsed. Returns whether it has.
    fn measure(&mut self, bytes: usize, code: Option<ImageId>, now_ms: u64) -> bool {
        let is_outdated = now_ms.saturating_sub(self.whole_at_ms) >= CHANGE_IS_USUAL_AFTER_MS;
        if self.answers == 0 || self.code != code || is_outdated {
            *self = Self { code, answers: 0, smallest_bytes: bytes, whole_at_ms: now_ms };
        }

        let is_short = bytes <= COLLAPSED_BYTES_MAX && COLLAPSE_FACTOR * bytes < self.smallest_bytes;
        if is_short && self.answers >= ANSWERS_REGULAR {
            return true;
        }

        self.answers = self.answers.saturating_add(1);
        self.smallest_bytes = self.smallest_bytes.min(bytes);
        self.whole_at_ms = now_ms;
        false
    }
}

/// The redirects that one visitor has followed in a row.
#[derive(Debug)]
struct Chain {
    visitor: u32,
    /// The page that the visitor has asked for, if that has ever arrived.
    wanted_page: Option<u32>,
    next_url: u32,
    redirects: u8,
    at_ms: u64,
}

impl Chain {
    fn is_continued_by(&self, request: Request<'_>, now_ms: u64) -> bool {
        self.next_url == request.url() && now_ms.saturating_sub(self.at_ms) < FOLLOWED_WITHIN_MS
    }
}

/// What a delivery shows about a page.
#[derive(Debug, Clone, Copy)]
pub(super) enum Arrival {
    Whole,
    Broken { page: u32, fault: Fault },
}

/// What a router remembers of the people who read a service's pages.
#[derive(Debug, Default)]
pub(super) struct Readers {
    /// The latest visitors who have had a page that is too large to be an error's text.
    served: VecDeque<u32>,
    chains: VecDeque<Chain>,
    has_front_page_collapsed: bool,
}

impl Readers {
    pub(super) fn includes(&self, visitor: u32) -> bool {
        self.served.contains(&visitor)
    }

    /// Judges a delivery of the page that has this size. `None` if it shows nothing.
    pub(super) fn judge(
        &mut self,
        request: Request<'_>,
        delivery: Delivery<'_>,
        size: &mut Size,
        now_ms: u64,
    ) -> Option<Arrival> {
        match delivery {
            Delivery::Page { bytes } => self.judge_page(request, bytes, size, now_ms),
            Delivery::Redirect { target } => self.judge_redirect(request, target, size, now_ms),
        }
    }

    fn judge_page(
        &mut self,
        request: Request<'_>,
        bytes: usize,
        size: &mut Size,
        now_ms: u64,
    ) -> Option<Arrival> {
        let is_reader = self.includes(request.visitor);
        let has_collapsed = size.measure(bytes, request.code, now_ms);
        if request.is_front_page {
            self.has_front_page_collapsed = has_collapsed;
        }
        if has_collapsed {
            let broken = Arrival::Broken { page: request.page(), fault: Fault::Collapsed };
            return (is_reader || self.has_front_page_collapsed).then_some(broken);
        }

        if !is_reader && bytes > COLLAPSED_BYTES_MAX {
            self.served.truncate(READERS_MAX - 1);
            self.served.push_front(request.visitor);
        }
        Some(Arrival::Whole)
    }

    fn judge_redirect(
        &mut self,
        request: Request<'_>,
        target: &str,
        size: &Size,
        now_ms: u64,
    ) -> Option<Arrival> {
        if !self.includes(request.visitor) {
            return None;
        }

        let earlier = self.take_chain(request.visitor).filter(|chain| chain.is_continued_by(request, now_ms));
        let redirects = earlier.as_ref().map_or(1, |chain| chain.redirects.saturating_add(1));
        let wanted_page = match earlier {
            Some(chain) => chain.wanted_page,
            None => (size.answers > 0).then(|| request.page()),
        };

        self.chains.truncate(CHAINS_MAX - 1);
        if redirects < LOOP_REDIRECTS {
            let next_url = url_key(target);
            let chain = Chain { visitor: request.visitor, wanted_page, next_url, redirects, at_ms: now_ms };
            self.chains.push_front(chain);
            return None;
        }
        wanted_page.map(|page| Arrival::Broken { page, fault: Fault::Loop })
    }

    fn take_chain(&mut self, visitor: u32) -> Option<Chain> {
        let position = self.chains.iter().position(|chain| chain.visitor == visitor)?;
        self.chains.remove(position)
    }
}

/// A slot's deliveries of pages, or of the files that pages include.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Arrivals {
    /// The deliveries that arrived, except for the front page, and those that failed. One visitor's repeated failures count once.
    pub whole: u64,
    pub broken: u64,
    /// The first few of those that did not, unless their page has arrived since.
    pub misses: Vec<Miss>,
}

impl Arrivals {
    pub(super) fn add(&mut self, miss: Miss) {
        if self.misses.iter().any(|known| known.address == miss.address && known.visitor == miss.visitor) {
            return;
        }

        self.broken += 1;
        if self.misses.len() < MISSES_MAX {
            self.misses.push(miss);
        }
    }
}

/// Judges whether two in three pages do not arrive. Misses that are older than `age_ms_max` prove nothing.
pub fn undelivered(reports: &[Traffic], age_ms_max: u64) -> Option<Failing> {
    let (failures, requests) = share(reports, |views| views.arrivals.broken, |views| views.arrivals.whole);
    let misses = recent_misses(reports, age_ms_max, |views| &views.arrivals.misses);
    if 3 * failures < 2 * requests || !is_widespread(&misses, PAGES_MIN) {
        return None;
    }

    let &(_, example) = misses.last()?;
    let Miss { method, path, fault, .. } = example.clone();
    Some(Failing { failures, requests, method, path, fault })
}
