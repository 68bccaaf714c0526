//! A router's record of one service's requests. Its size is bounded, and a request that succeeds at a known page allocates nothing.

use std::collections::{BTreeMap, VecDeque};

use super::{CONNECTIONS, Counts, Failures, Fault, MEMORY_MS, PERCENT_MIN, Slot, Success, Traffic};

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
/// A visitor is a scanner at this many points. Each page that has never worked gives two if it is refused, and one if it fails.
const SCANNER_POINTS: u8 = 8;
const SCANNER_FORGOTTEN_AFTER_MS: u64 = 600_000;
/// A request hangs if it has waited this long, and twice as long as the page's slow answers take.
const HANGS_MS_MIN: u64 = 2_000;
/// A page has recovered after this many successes in a row, plus several times the number between its failures.
const RECOVERED_AFTER: u64 = 3;
const RECOVERED_AFTER_GAPS: u64 = 8;
/// The usual share is learned a minute at a time, and follows about this many requests.
const LEARNED_EVERY_MS: u64 = 60_000;
const USUAL_REQUESTS_MAX: u64 = 100_000;
/// Only the start of a URL or a header is hashed, which bounds the work for a request.
const HASHED_BYTES_MAX: usize = 256;
const PATH_BYTES_MAX: usize = 80;

/// A visitor's request.
#[derive(Debug, Clone, Copy)]
pub struct Request<'a> {
    pub method: &'a str,
    /// The path and the query.
    pub target: &'a str,
    /// The hash of what tells this visitor from others: see [`Request::visitor`].
    pub visitor: u32,
    /// The request is for the front page, and has no login. It is a page of its own, because a site may refuse only those.
    pub is_front_page: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Answer {
    Status(u16),
    /// Status 200 without a body.
    Blank,
    /// No response has started so far.
    Awaited,
    /// The router could not connect to any instance.
    Unreachable,
}

/// FNV-1a.
fn hash(bytes: impl Iterator<Item = u8>) -> u32 {
    bytes.fold(0x811c_9dc5, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193))
}

/// The bytes of a URL, with `*` for each word that has a digit.
fn without_ids(url: &str) -> impl Iterator<Item = u8> {
    let is_separator = |byte: &u8| !byte.is_ascii_alphanumeric() && !b"-_".contains(byte);
    let bytes = &url.as_bytes()[..url.len().min(HASHED_BYTES_MAX)];
    bytes.split_inclusive(is_separator).flat_map(move |piece| {
        let (word, separator) =
            piece.split_at(piece.len() - usize::from(piece.last().is_some_and(is_separator)));
        let word: &[u8] = if word.iter().any(u8::is_ascii_digit) { b"*" } else { word };
        word.iter().chain(separator).copied()
    })
}

impl Request<'_> {
    /// Identifies a visitor by its address and some headers, because many people can share an address.
    pub fn visitor(traits: &[&[u8]]) -> u32 {
        hash(traits.iter().flat_map(|bytes| bytes.iter().take(HASHED_BYTES_MAX)).copied())
    }

    fn page(&self) -> u32 {
        let front = self.is_front_page.then_some(0);
        hash(self.method.bytes().chain(without_ids(self.target)).chain(front)).max(CONNECTIONS + 1)
    }

    fn url(&self) -> u32 {
        hash(self.target.bytes().take(HASHED_BYTES_MAX))
    }

    /// The page's name in messages. It has no id and none of the query's values, which may be personal.
    fn path(&self) -> String {
        let shown = without_ids(self.target).filter(u8::is_ascii_graphic).take(PATH_BYTES_MAX);
        let url: String = shown.map(char::from).collect();
        let Some((path, query)) = url.split_once('?') else { return url };
        match query.split_once('=') {
            Some((name, _)) => format!("{path}?{name}=*"),
            None => format!("{path}?*"),
        }
    }
}

/// A page that has worked.
#[derive(Debug, Default)]
struct Page {
    success: Success,
    uses: u8,
    /// The time of a recent slow answer. It shrinks with each quicker one.
    slow_ms: u64,
    trouble: Option<Trouble>,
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
    fn fail(&mut self, now_ms: u64) {
        self.trouble.take_if(|trouble| now_ms.saturating_sub(trouble.last_ms) > MEMORY_MS);
        let trouble = self.trouble.get_or_insert_default();
        trouble.failures += 1;
        trouble.served_between += std::mem::take(&mut trouble.served_since);
        trouble.last_ms = now_ms;
    }

    /// Counts a success, and returns whether the page has recovered with it.
    fn recovers(&mut self) -> bool {
        let has_recovered = |trouble: &mut Trouble| {
            trouble.served_since += 1;
            // One failure does not show how far apart they are.
            let needed = RECOVERED_AFTER + RECOVERED_AFTER_GAPS * trouble.served_between / trouble.failures;
            trouble.failures > 1 && trouble.served_since >= needed
        };
        self.trouble.take_if(has_recovered).is_some()
    }

    fn used_ms(&self) -> u64 {
        self.trouble.as_ref().map_or(0, |trouble| trouble.last_ms).max(self.success.at_ms)
    }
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
    /// The requests for working pages since `minute_start_ms`.
    minute: Counts,
    minute_start_ms: u64,
    usual: Counts,
}

impl Recorder {
    /// Records a request that has waited `waited_ms`. Returns false if it may still be answered in good time, and was not recorded.
    pub fn record(&mut self, request: Request<'_>, answer: Answer, waited_ms: u64, now_ms: u64) -> bool {
        self.learn(now_ms);
        if matches!(answer, Answer::Status(_) | Answer::Blank) && self.connections.recovers() {
            self.forget_failures(CONNECTIONS);
        }

        let key = request.page();
        let page = self.pages.get(&key);
        // Refusals and empty pages are ordinary answers, except from a front page that has had content.
        let is_known_front_page = request.is_front_page && page.is_some();

        match answer {
            Answer::Awaited if waited_ms < HANGS_MS_MIN.max(page.map_or(0, |page| 2 * page.slow_ms)) => {
                return false;
            }
            Answer::Awaited => self.fail(key, request, Fault::Hang, now_ms),
            Answer::Unreachable => self.fail(CONNECTIONS, request, Fault::Unreachable, now_ms),
            Answer::Status(status @ 500..) => self.fail(key, request, Fault::Status(status), now_ms),
            Answer::Status(401 | 403) if is_known_front_page && !self.admitted.contains(&request.visitor) => {
            }
            Answer::Status(status @ (401 | 403 | 404)) if is_known_front_page => {
                self.fail(key, request, Fault::Status(status), now_ms);
            }
            Answer::Status(400..) if page.is_none() => {
                self.stray(request.visitor, key, 2, now_ms);
            }
            Answer::Status(400..) => {}
            Answer::Blank if is_known_front_page => self.fail(key, request, Fault::Blank, now_ms),
            Answer::Blank if request.is_front_page => self.slot(now_ms).served += 1,
            Answer::Status(_) | Answer::Blank => self.succeed(key, request, waited_ms, now_ms),
        }
        true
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
        Some(Traffic {
            now_ms,
            successes: successes.collect(),
            slots,
            scanners: scanners.map(|(visitor, _)| *visitor).collect(),
            usual: self.usual,
        })
    }

    /// Adds a finished minute to what is usual, unless it was bad. An outage thus never becomes usual.
    fn learn(&mut self, now_ms: u64) {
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

    fn slot(&mut self, now_ms: u64) -> &mut Slot {
        let start_ms = now_ms - now_ms % SLOT_MS;
        if self.slots.back().is_none_or(|slot| slot.start_ms < start_ms) {
            self.slots.retain(|slot| start_ms - slot.start_ms < MEMORY_MS);
            self.slots.push_back(Slot { start_ms, ..Slot::default() });
        }
        self.slots.back_mut().expect("a slot was just added")
    }

    fn succeed(&mut self, key: u32, request: Request<'_>, waited_ms: u64, now_ms: u64) {
        self.slot(now_ms).served += 1;
        self.minute.requests += 1;
        self.connections.success.at_ms = now_ms;
        if request.is_front_page && !self.admitted.contains(&request.visitor) {
            self.admitted.truncate(ADMITTED_MAX - 1);
            self.admitted.push_front(request.visitor);
        }

        if self.pages.len() >= PAGES_MAX && !self.pages.contains_key(&key) {
            let worth = |page: &Page| {
                let is_in_use = now_ms.saturating_sub(page.used_ms()) < UNUSED_AFTER_MS;
                (is_in_use, page.uses, page.used_ms())
            };
            if let Some((&least, _)) = self.pages.iter().min_by_key(|(_, page)| worth(page)) {
                self.pages.remove(&least);
            }
        }

        let page = self.pages.entry(key).or_default();
        let is_first = page.uses == 0;
        page.success = Success { visitor: request.visitor, url: request.url(), at_ms: now_ms };
        page.uses = USES_MAX.min(page.uses + 1);
        // One patient visitor does not make a quick page a slow one.
        let believed_ms =
            if page.uses < USES_MAX { waited_ms } else { waited_ms.min(2 * page.slow_ms + HANGS_MS_MIN / 2) };
        page.slow_ms = believed_ms.max(page.slow_ms * 7 / 8);
        if page.recovers() || is_first {
            self.forget_failures(key);
        }
    }

    /// Empties a page's rows. They stay, so that the report has the page's last success, which other routers may lack.
    fn forget_failures(&mut self, page: u32) {
        let rows = self.slots.iter_mut().flat_map(|slot| &mut slot.failures);
        rows.filter(|row| row.page == page).for_each(|row| row.count = 0);
    }

    fn fail(&mut self, key: u32, request: Request<'_>, fault: Fault, now_ms: u64) {
        let page = if key == CONNECTIONS { Some(&mut self.connections) } else { self.pages.get_mut(&key) };
        let has_worked = page.map(|page| page.fail(now_ms)).is_some();
        if has_worked {
            self.minute.requests += 1;
            self.minute.failures += 1;
        } else if self.stray(request.visitor, key, 1, now_ms) >= SCANNER_POINTS {
            return;
        }

        let url = Some(request.url());
        let rows = &mut self.slot(now_ms).failures;
        let own = rows.iter().position(|row| row.page == key && row.visitor == request.visitor);
        let row = match own {
            Some(own) => &mut rows[own],
            None if rows.len() < if has_worked { ROWS_MAX } else { NEW_ROWS_MAX } => {
                return rows.push(Failures {
                    page: key,
                    visitor: request.visitor,
                    url,
                    method: request.method.chars().take(PATH_BYTES_MAX).collect(),
                    path: request.path(),
                    fault,
                    count: 1,
                    first_ms: now_ms,
                    last_ms: now_ms,
                });
            }
            // The slot is full. Keep the total right, at the price of the wrong visitor or page.
            None => match rows.iter().position(|row| row.page == key) {
                Some(same_page) => &mut rows[same_page],
                None if has_worked => &mut rows[ROWS_MAX - 1],
                None => return,
            },
        };
        row.url.take_if(|known| Some(*known) != url);
        row.count += 1;
        row.last_ms = now_ms;
    }

    /// Notes that a visitor has requested a page that has never worked, and returns the visitor's points.
    fn stray(&mut self, visitor: u32, page: u32, points: u8, now_ms: u64) -> u8 {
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
        self.pages.len()
            + self.strays.len()
            + self.slots.iter().map(|slot| slot.failures.len()).sum::<usize>()
    }
}
