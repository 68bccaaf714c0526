//! A router's record of one service's requests. Its size is bounded, and a request that succeeds at a known page allocates nothing.

use std::collections::{BTreeMap, VecDeque};

use super::{
    CONNECTIONS, Counts, Failures, Fault, MEMORY_MS, PERCENT_MIN, Purpose, Request, Slot, Success, Traffic,
    content::{Content, MISSES_MAX, Miss},
    delivery::{Arrival, Delivery, Readers, Size},
};

const SLOT_MS: u64 = 10_000;
/// Maximum number of rows in a slot, and of those that pages which have never worked may take. More would not change the verdict.
const ROWS_MAX: usize = 24;
const NEW_ROWS_MAX: usize = 16;
/// Maximum number of pages that are known to work. The most used stay.
const PAGES_MAX: usize = 128;
const USES_MAX: u8 = 8;
/// A page that nobody has requested for a day is the first to be forgotten.
const UNUSED_AFTER_MS: u64 = 24 * 3_600_000;
/// Number of the front page's latest visitors that are remembered.
const ADMITTED_MAX: usize = 16;
/// Maximum number of visitors that are watched for scanning.
const STRAYS_MAX: usize = 32;
/// A visitor is a scanner at this many points. Each page that has never worked gives points if it is refused or fails.
const SCANNER_POINTS: u8 = 8;
const REFUSAL_POINTS: u8 = 2;
const FAILURE_POINTS: u8 = 1;
const SCANNER_FORGOTTEN_AFTER_MS: u64 = 600_000;
/// A request hangs if it has waited this long, and twice as long as the page's slow answers take.
const HANGS_MS_MIN: u64 = 2_000;
/// The time for which a script's request may be a long poll. They end within the minute that proxies usually allow.
const POLLS_MS_MAX: u64 = 65_000;
/// A page has recovered after this many successes in a row, plus several times the number between its failures.
const RECOVERED_AFTER: u64 = 3;
const RECOVERED_AFTER_GAPS: u64 = 8;
/// The usual share is learned a minute at a time, and follows about this many requests.
const LEARNED_EVERY_MS: u64 = 60_000;
const USUAL_REQUESTS_MAX: u64 = 100_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Answer {
    Status(u16),
    /// Status 200 without a body.
    Blank,
    /// Status 200 for a form, with nothing but an [error's text](crate::verdict::error_text()).
    ErrorText,
    /// No response has started so far.
    Awaited,
    /// The router could not connect to any instance.
    Unreachable,
}

/// A page that has worked.
#[derive(Debug, Default)]
struct Page {
    success: Success,
    uses: u8,
    /// The time of a recent slow answer. It shrinks with each quicker one.
    slow_ms: u64,
    /// A script's request has been answered late, so the page may be a long poll.
    has_kept_script_waiting: bool,
    trouble: Option<Trouble>,
    content: Content,
    size: Size,
    is_inner: bool,
    /// A slot may have a miss of this page.
    is_missed: bool,
}

/// A page's failures since it last recovered.
#[derive(Debug, Default)]
struct Trouble {
    failures: u64,
    served_between: u64,
    served_since: u64,
    last_ms: u64,
}

impl Page {
    fn count_failure(&mut self, now_ms: u64) {
        self.trouble.take_if(|trouble| now_ms.saturating_sub(trouble.last_ms) > MEMORY_MS);
        let trouble = self.trouble.get_or_insert_default();
        trouble.failures += 1;
        trouble.served_between += std::mem::take(&mut trouble.served_since);
        trouble.last_ms = now_ms;
    }

    /// Counts a success, and returns whether the page has recovered with it.
    fn count_success(&mut self) -> bool {
        let Some(trouble) = &mut self.trouble else { return false };
        trouble.served_since += 1;

        let needed = RECOVERED_AFTER + RECOVERED_AFTER_GAPS * trouble.served_between / trouble.failures;
        // One failure does not show how far apart they are.
        let has_recovered = trouble.failures > 1 && trouble.served_since >= needed;
        if has_recovered {
            self.trouble = None;
        }
        has_recovered
    }

    /// Learns how long the page's slow answers take.
    fn learn_wait(&mut self, purpose: Purpose, waited_ms: u64) {
        // One patient visitor does not make a quick page a slow one.
        let believed_ms =
            if self.uses < USES_MAX { waited_ms } else { waited_ms.min(2 * self.slow_ms + HANGS_MS_MIN / 2) };
        self.slow_ms = believed_ms.max(self.slow_ms * 7 / 8);
        self.has_kept_script_waiting |= purpose == Purpose::Background && waited_ms >= HANGS_MS_MIN;
    }

    fn used_ms(&self) -> u64 {
        self.trouble.as_ref().map_or(0, |trouble| trouble.last_ms).max(self.success.at_ms)
    }
}

/// Whether a request has waited too long. `page` is `None` if it has never worked.
fn hangs(request: Request<'_>, page: Option<&Page>, waited_ms: u64) -> bool {
    let is_always_quick = page.is_some_and(|page| page.uses == USES_MAX && !page.has_kept_script_waiting);
    let may_be_poll = request.purpose == Purpose::Background && !is_always_quick;
    let patience_ms = if may_be_poll { POLLS_MS_MAX } else { HANGS_MS_MIN };
    waited_ms >= patience_ms.max(page.map_or(0, |page| 2 * page.slow_ms)) && !request.awaits_event()
}

/// A visitor that has requested pages which have never worked.
#[derive(Debug, Default)]
struct Stray {
    pages: Vec<u32>,
    points: u8,
    last_ms: u64,
}

impl Stray {
    fn points_at(&self, now_ms: u64) -> u8 {
        if now_ms.saturating_sub(self.last_ms) < SCANNER_FORGOTTEN_AFTER_MS { self.points } else { 0 }
    }
}

#[derive(Debug, Default)]
pub struct Recorder {
    slots: VecDeque<Slot>,
    pages: BTreeMap<u32, Page>,
    connections: Page,
    strays: BTreeMap<u32, Stray>,
    /// The latest visitors whom the front page has served. A site may refuse others on purpose, by their address.
    admitted: VecDeque<u32>,
    readers: Readers,
    /// The requests for working pages since `minute_start_ms`.
    minute: Counts,
    minute_start_ms: u64,
    usual: Counts,
}

impl Recorder {
    /// Records a request that has waited `waited_ms`. Returns false if it may still be answered in good time, and was not recorded.
    pub fn record(&mut self, request: Request<'_>, answer: Answer, waited_ms: u64, now_ms: u64) -> bool {
        self.learn_usual(now_ms);
        if matches!(answer, Answer::Status(_) | Answer::Blank | Answer::ErrorText) {
            let have_connections_recovered = self.connections.count_success();
            if have_connections_recovered {
                self.forget_failures(CONNECTIONS);
            }
        }

        let key = request.page();
        match answer {
            Answer::Status(status @ 400..500) => self.note_miss(key, request, Fault::Status(status), now_ms),
            Answer::Blank => self.note_miss(key, request, Fault::Blank, now_ms),
            Answer::Status(_) | Answer::ErrorText | Answer::Awaited | Answer::Unreachable => {}
        }

        let page = self.pages.get(&key);
        // Refusals and empty pages are no failures, except from a front page that has had content.
        let is_known_front_page = request.is_front_page && page.is_some();

        match answer {
            Answer::Awaited if !hangs(request, page, waited_ms) => return false,
            Answer::Awaited => self.record_failure(key, request, Fault::Hang, now_ms),
            Answer::Unreachable => self.record_failure(CONNECTIONS, request, Fault::Unreachable, now_ms),
            Answer::ErrorText => self.record_failure(key, request, Fault::ErrorText, now_ms),
            Answer::Status(status @ 500..) => {
                self.record_failure(key, request, Fault::Status(status), now_ms)
            }
            Answer::Status(400..) if page.is_none() => {
                self.note_stray(request.visitor, key, REFUSAL_POINTS, now_ms);
            }
            Answer::Status(status @ 400..) => {
                if is_known_front_page && self.is_front_page_failure(status, request.visitor) {
                    self.record_failure(key, request, Fault::Status(status), now_ms);
                }
            }
            Answer::Blank if is_known_front_page => self.record_failure(key, request, Fault::Blank, now_ms),
            Answer::Blank if request.is_front_page => self.current_slot(now_ms).served += 1,
            Answer::Blank => self.record_success(key, request, waited_ms, now_ms),
            Answer::Status(_) => {
                let is_repetition = page.is_some_and(|page| {
                    page.success.visitor == request.visitor && page.success.url == request.url()
                });
                if !is_repetition && request.is_inner_page() {
                    self.current_slot(now_ms).views.found += 1;
                }
                if !is_repetition && request.is_asset() {
                    self.current_slot(now_ms).views.assets.whole += 1;
                }
                self.record_success(key, request, waited_ms, now_ms);
                self.note_content(key, request, waited_ms, now_ms);
                self.note_asset(key, request);
            }
        }
        true
    }

    /// Whether a 4xx status from a front page that has worked is a failure.
    fn is_front_page_failure(&self, status: u16, visitor: u32) -> bool {
        match status {
            401 | 403 => self.admitted.contains(&visitor),
            404 => true,
            _ => false,
        }
    }

    /// Adds what the visitor has got to a request that has been recorded.
    pub fn deliver(&mut self, request: Request<'_>, delivery: Delivery<'_>, now_ms: u64) {
        if !request.is_document() {
            return;
        }
        let key = request.page();
        let Some(page) = self.pages.get_mut(&key) else { return };

        match self.readers.judge(request, delivery, &mut page.size, now_ms) {
            Some(Arrival::Whole) => {
                for slot in &mut self.slots {
                    slot.views.arrivals.misses.retain(|miss| miss.page != key);
                }
                self.current_slot(now_ms).views.arrivals.whole += u64::from(request.is_inner_page());
            }
            Some(Arrival::Broken { page, fault }) => {
                // All addresses of a page count as one, because its ids may have been deleted.
                let miss = Miss { page, address: page, ..Miss::of(request, fault, now_ms) };
                self.current_slot(now_ms).views.arrivals.add(miss);
            }
            None => {}
        }
    }

    /// The report about the last minutes; `None` if they had no request.
    pub fn report(&self, now_ms: u64) -> Option<Traffic> {
        let is_recent = |slot: &&Slot| now_ms.saturating_sub(slot.start_ms) < MEMORY_MS;
        let slots: Vec<Slot> = self.slots.iter().filter(is_recent).cloned().collect();
        if slots.is_empty() {
            return None;
        }

        let success_of = |key: u32| match key {
            CONNECTIONS => Some((key, self.connections.success)),
            _ => Some((key, self.pages.get(&key)?.success)),
        };
        let successes = slots.iter().flat_map(|slot| &slot.failures).filter_map(|row| success_of(row.page));
        let scanners = self.strays.iter().filter(|(_, stray)| stray.points_at(now_ms) >= SCANNER_POINTS);
        let regular_pages = self.pages.values().filter(|page| page.is_inner && page.content.is_regular());
        Some(Traffic {
            now_ms,
            successes: successes.collect(),
            slots,
            scanners: scanners.map(|(visitor, _)| *visitor).collect(),
            usual: self.usual,
            regular_pages: regular_pages.count(),
        })
    }

    /// Adds a finished minute to what is usual, unless it was bad. An outage thus never becomes usual.
    fn learn_usual(&mut self, now_ms: u64) {
        if now_ms.saturating_sub(self.minute_start_ms) < LEARNED_EVERY_MS {
            return;
        }
        self.minute_start_ms = now_ms;

        let Counts { requests, failures } = std::mem::take(&mut self.minute);
        if 100 * failures < PERCENT_MIN * requests {
            self.usual.requests += requests;
            self.usual.failures += failures;
        }
        if self.usual.requests > USUAL_REQUESTS_MAX {
            self.usual.requests /= 2;
            self.usual.failures /= 2;
        }
    }

    fn current_slot(&mut self, now_ms: u64) -> &mut Slot {
        let start_ms = now_ms - now_ms % SLOT_MS;
        if self.slots.back().is_none_or(|slot| slot.start_ms < start_ms) {
            self.slots.retain(|slot| start_ms - slot.start_ms < MEMORY_MS);
            self.slots.push_back(Slot { start_ms, ..Slot::default() });
        }
        self.slots.back_mut().expect("a slot was just added")
    }

    fn record_success(&mut self, key: u32, request: Request<'_>, waited_ms: u64, now_ms: u64) {
        self.current_slot(now_ms).served += 1;
        self.minute.requests += 1;
        self.connections.success.at_ms = now_ms;
        if request.is_front_page && !self.admitted.contains(&request.visitor) {
            self.admitted.truncate(ADMITTED_MAX - 1);
            self.admitted.push_front(request.visitor);
        }

        if self.pages.len() >= PAGES_MAX && !self.pages.contains_key(&key) {
            self.forget_least_used_page(now_ms);
        }

        let page = self.pages.entry(key).or_default();
        let is_first = page.uses == 0;
        page.success = Success { visitor: request.visitor, url: request.url(), at_ms: now_ms };
        page.uses = USES_MAX.min(page.uses + 1);
        page.learn_wait(request.purpose, waited_ms);

        let has_recovered = page.count_success();
        if has_recovered || is_first {
            self.forget_failures(key);
        }
    }

    fn forget_least_used_page(&mut self, now_ms: u64) {
        let worth = |page: &Page| {
            let is_in_use = now_ms.saturating_sub(page.used_ms()) < UNUSED_AFTER_MS;
            (is_in_use, page.uses, page.used_ms())
        };
        if let Some((&least, _)) = self.pages.iter().min_by_key(|(_, page)| worth(page)) {
            self.pages.remove(&least);
        }
    }

    /// Notes that a page which has just succeeded had content, or a redirect.
    fn note_content(&mut self, key: u32, request: Request<'_>, waited_ms: u64, now_ms: u64) {
        if !request.is_document() {
            return;
        }
        let Some(page) = self.pages.get_mut(&key) else { return };

        // The time of a write includes its upload.
        let is_timed = request.method == "GET" && (waited_ms < HANGS_MS_MIN || !request.awaits_event());
        let is_slow = is_timed && page.content.time(waited_ms, now_ms);
        page.content.add(page.success.url, request.code);
        page.is_inner = request.is_inner_page();
        if page.is_missed {
            page.is_missed = false;
            for slot in &mut self.slots {
                slot.views.misses.retain(|miss| miss.page != key);
            }
        }

        let views = &mut self.current_slot(now_ms).views;
        views.timed += u64::from(is_timed);
        views.slow += u64::from(is_slow);
    }

    /// Notes that a request which has just succeeded got an image, a style or a script.
    fn note_asset(&mut self, key: u32, request: Request<'_>) {
        if !request.is_asset() {
            return;
        }
        let Some(page) = self.pages.get_mut(&key) else { return };

        page.content.add(page.success.url, request.code);
        if page.is_missed {
            page.is_missed = false;
            for slot in &mut self.slots {
                slot.views.assets.misses.retain(|miss| miss.page != key);
            }
        }
    }

    /// Records that a reader misses a file which the same code has served. Other sites keep links to deleted files, and a
    /// release renames its own.
    fn note_missing_asset(&mut self, key: u32, request: Request<'_>, fault: Fault, now_ms: u64) {
        let Some(page) = self.pages.get_mut(&key) else { return };
        let was_served = page.content.was_at(request.url()) && page.content.code == request.code;
        let is_gone = matches!(fault, Fault::Status(404 | 410));
        if was_served && is_gone && self.readers.includes(request.visitor) {
            page.is_missed = true;
            self.current_slot(now_ms).views.assets.add(Miss::of(request, fault, now_ms));
        }
    }

    /// Records a refusal or an empty answer, if the visitor could expect content.
    fn note_miss(&mut self, key: u32, request: Request<'_>, fault: Fault, now_ms: u64) {
        if request.is_asset() {
            return self.note_missing_asset(key, request, fault, now_ms);
        }
        let Some(page) = self.pages.get_mut(&key) else { return };
        // Strangers guess ids, and a site may refuse them on purpose.
        let is_gone = matches!(fault, Fault::Status(404 | 410) | Fault::Blank);
        let is_expected =
            self.admitted.contains(&request.visitor) || (is_gone && page.content.was_at(request.url()));
        if !(is_expected && page.content.exists() && request.is_inner_page()) {
            return;
        }
        page.is_missed = true;
        let follows_release = page.content.code != request.code;

        let address = request.address();
        let views = &mut self.current_slot(now_ms).views;
        if views.misses.iter().any(|miss| miss.address == address && miss.visitor == request.visitor) {
            return;
        }
        views.missed += 1;
        if views.misses.len() < MISSES_MAX {
            views.misses.push(Miss { follows_release, ..Miss::of(request, fault, now_ms) });
        }
    }

    /// Empties a page's rows. They stay, so that the report has the page's last success, which other routers may lack.
    fn forget_failures(&mut self, page: u32) {
        let rows = self.slots.iter_mut().flat_map(|slot| &mut slot.failures);
        for row in rows.filter(|row| row.page == page) {
            row.count = 0;
        }
    }

    fn record_failure(&mut self, key: u32, request: Request<'_>, fault: Fault, now_ms: u64) {
        let page = if key == CONNECTIONS { Some(&mut self.connections) } else { self.pages.get_mut(&key) };
        let has_worked = page.is_some();
        if let Some(page) = page {
            page.count_failure(now_ms);
            self.minute.requests += 1;
            self.minute.failures += 1;
        } else {
            let points = self.note_stray(request.visitor, key, FAILURE_POINTS, now_ms);
            if points >= SCANNER_POINTS {
                return;
            }
        }

        let url = Some(request.url());
        let rows = &mut self.current_slot(now_ms).failures;
        let rows_max = if has_worked { ROWS_MAX } else { NEW_ROWS_MAX };
        let own_row = rows.iter().position(|row| row.page == key && row.visitor == request.visitor);
        if own_row.is_none() && rows.len() < rows_max {
            rows.push(Failures {
                page: key,
                visitor: request.visitor,
                url,
                method: request.method_name(),
                path: request.path(),
                fault,
                count: 1,
                first_ms: now_ms,
                last_ms: now_ms,
            });
            return;
        }

        // A full slot keeps the total right, at the price of the wrong visitor or page.
        let closest_row = own_row.or_else(|| rows.iter().position(|row| row.page == key));
        let row = match closest_row {
            Some(index) => &mut rows[index],
            None if has_worked => &mut rows[ROWS_MAX - 1],
            None => return,
        };
        if row.url != url {
            row.url = None;
        }
        row.count += 1;
        row.last_ms = now_ms;
    }

    /// Notes that a visitor has requested a page that has never worked, and returns the visitor's points.
    fn note_stray(&mut self, visitor: u32, page: u32, points: u8, now_ms: u64) -> u8 {
        if self.strays.len() >= STRAYS_MAX && !self.strays.contains_key(&visitor) {
            let worth = |stray: &Stray| (stray.points_at(now_ms), stray.last_ms);
            if let Some((&least, _)) = self.strays.iter().min_by_key(|(_, stray)| worth(stray)) {
                self.strays.remove(&least);
            }
        }

        let stray = self.strays.entry(visitor).or_default();
        if stray.points_at(now_ms) == 0 {
            *stray = Stray::default();
        }
        stray.last_ms = now_ms;
        if stray.points < SCANNER_POINTS && !stray.pages.contains(&page) {
            stray.pages.push(page);
            stray.points += points;
        }
        stray.points
    }

    /// The number of entries in the record's tables.
    #[cfg(test)]
    pub(super) fn entries(&self) -> usize {
        self.pages.len() + self.strays.len() + self.slots.iter().map(Slot::rows).sum::<usize>()
    }
}
