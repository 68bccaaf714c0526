//! Names the likely cause of an application's trouble, where the evidence of the last five minutes is clear.
//!
//! A limit that was reached explains slow and failing pages, and a query or a release explains a single page. So the rules
//! are tried in that order, and the first that holds is the answer.

use scp_api_core::texts as core_texts;
use scp_model::{
    Text,
    tally::{Tallies, Tally, Topic},
    texts as terms,
};

use crate::{
    texts,
    v1::{self, LikelyCauseKind as Kind},
};

/// The period of the evidence.
pub(crate) const RECENT_S: u64 = 300;

/// From here on writes may fail. The lower figure is that of the city's warning.
const SHARE_FULL_PERCENT: u64 = 97;
const SHARE_FILLING_PERCENT: u64 = 80;
/// Fewer slow or failed requests are a mishap.
const REPEATS_MIN: u64 = 3;
/// Samples at the memory limit that cover a minute.
const MEMORY_SAMPLES_MIN: u64 = 4;
/// A release is compared by at least this many requests before it, and failures or requests after it.
const REQUESTS_BEFORE_MIN: f64 = 10.0;
const REQUESTS_AFTER_MIN: f64 = 5.0;
const WORSE_FACTOR: f64 = 5.0;
const FAILING_SHARE_MIN: f64 = 0.1;
const SLOW_MEAN_S_MIN: f64 = 1.0;
const STATEMENT_CHARS_MAX: usize = 120;

#[derive(Debug)]
pub(crate) struct Evidence {
    pub(crate) app: v1::Reference,
    /// The tallies are those of the application's pages and memory.
    pub(crate) tallies: Tallies,
    pub(crate) databases: Vec<DatabaseEvidence>,
    pub(crate) shares: Vec<ShareEvidence>,
    pub(crate) served: Served,
    pub(crate) release: Option<ReleaseEvidence>,
}

#[derive(Debug)]
pub(crate) struct DatabaseEvidence {
    pub(crate) database: v1::Reference,
    pub(crate) tallies: Tallies,
    /// The highest limit on connections that its memory allows.
    pub(crate) connections_allowed: u64,
}

#[derive(Debug)]
pub(crate) struct ShareEvidence {
    pub(crate) share: v1::Reference,
    pub(crate) space_percent: u64,
    pub(crate) inodes_percent: u64,
    pub(crate) size_mib: u64,
}

/// A release that went live a short time ago.
#[derive(Debug)]
pub(crate) struct ReleaseEvidence {
    pub(crate) number: u64,
    pub(crate) previous: u64,
    pub(crate) before: Served,
    /// `first` covers the release's first five minutes, and `latest` the last five.
    pub(crate) first: Served,
    pub(crate) latest: Served,
}

/// The requests of some minutes.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Served {
    pub(crate) requests: f64,
    pub(crate) errors: f64,
    pub(crate) waited_s: f64,
}

impl Served {
    fn failing_share(self) -> f64 {
        self.errors / self.requests.max(1.0)
    }

    fn mean_s(self) -> f64 {
        self.waited_s / self.requests.max(1.0)
    }

    fn fails_more_than(self, before: Self) -> bool {
        self.errors >= REQUESTS_AFTER_MIN
            && self.failing_share() >= FAILING_SHARE_MIN.max(WORSE_FACTOR * before.failing_share())
    }

    fn is_slower_than(self, before: Self) -> bool {
        self.requests >= REQUESTS_AFTER_MIN
            && self.mean_s() >= SLOW_MEAN_S_MIN.max(WORSE_FACTOR * before.mean_s())
    }
}

pub(crate) fn likely_cause(evidence: &Evidence) -> Option<v1::LikelyCause> {
    let mut pages = Tally::default();
    for (topic, tally) in &evidence.tallies {
        if matches!(topic, Topic::Page { .. }) {
            pages.merge(*tally);
        }
    }
    let is_short_of_memory =
        |memory: &Tally| memory.count >= MEMORY_SAMPLES_MIN && pages.count >= REPEATS_MIN;

    share(evidence, SHARE_FULL_PERCENT)
        .or_else(|| memory(evidence, |memory| memory.failures > 0))
        .or_else(|| evidence.databases.iter().find_map(connections))
        .or_else(|| evidence.databases.iter().find_map(|database| query(database, pages)))
        .or_else(|| release(evidence))
        .or_else(|| page(evidence, pages))
        .or_else(|| memory(evidence, is_short_of_memory))
        .or_else(|| share(evidence, SHARE_FILLING_PERCENT))
}

/// The cause that the overview shows. It omits a failing page that is a small part of the requests, such as one that a scanner has found.
pub(crate) fn cause_of_trouble(evidence: &Evidence) -> Option<v1::LikelyCause> {
    let cause = likely_cause(evidence)?;
    let is_minor = cause.kind == Kind::Page && !evidence.served.fails_more_than(Served::default());
    if is_minor { None } else { Some(cause) }
}

fn cause(kind: Kind, message: Text, remedy: Option<Text>) -> v1::LikelyCause {
    v1::LikelyCause { kind, message: message.into(), remedy: remedy.map(String::from) }
}

fn share(evidence: &Evidence, percent_min: u64) -> Option<v1::LikelyCause> {
    let percent = |share: &&ShareEvidence| share.space_percent.max(share.inodes_percent);
    let fullest = evidence.shares.iter().max_by_key(percent).filter(|share| percent(share) >= percent_min)?;

    let v1::Reference { id, name } = &fullest.share;
    let message = if fullest.inodes_percent > fullest.space_percent {
        texts::share_uses_inodes_one_for(name, &fullest.inodes_percent)
    } else {
        terms::share_uses_space(name, &fullest.space_percent)
    };
    let resize = format!("scpctl share resize {id} {}MiB", 2 * fullest.size_mib);
    Some(cause(Kind::Share, message, Some(core_texts::enlarge().colon(&resize))))
}

fn memory(evidence: &Evidence, is_clear: impl Fn(&Tally) -> bool) -> Option<v1::LikelyCause> {
    let (service, limit_mib, tally) =
        evidence.tallies.iter().rev().find_map(|(topic, tally)| match topic {
            Topic::Memory { service, limit_mib } if is_clear(tally) => Some((service, *limit_mib, tally)),
            _ => None,
        })?;

    let v1::Reference { id, name } = &evidence.app;
    let mut command = format!("scpctl app scale {id} --memory {}MiB", 2 * limit_mib);
    let mut name = name.clone();
    if let Some(service) = service {
        command += &format!(" --service {service}");
        name += &format!("/{service}");
    }

    let message = if tally.failures > 0 {
        texts::likely_memory_kill(&name, &limit_mib)
    } else {
        texts::likely_memory_full(&name, &limit_mib)
    };
    Some(cause(Kind::Memory, message, Some(texts::likely_give_memory().colon(&command))))
}

fn connections(evidence: &DatabaseEvidence) -> Option<v1::LikelyCause> {
    let max = evidence.tallies.iter().rev().find_map(|(topic, _)| match topic {
        Topic::Connections { max } => Some(*max),
        _ => None,
    })?;

    let v1::Reference { id, name } = &evidence.database;
    let more = (2 * max).min(evidence.connections_allowed);
    let remedy = if more > max {
        core_texts::database_allow_more().colon(&format!("scpctl db set {id} max_connections={more}"))
    } else {
        core_texts::database_end_connections().colon(&format!("scpctl db restart {id}"))
    };
    Some(cause(Kind::Connections, texts::likely_connections(name, &max), Some(remedy)))
}

/// A query that takes most of the slow pages' time. One that takes much longer than they do is run by something else.
fn query(evidence: &DatabaseEvidence, pages: Tally) -> Option<v1::LikelyCause> {
    let explains_pages = |runs: &Tally| {
        runs.count >= REPEATS_MIN && (pages.total_ms / 2..=pages.total_ms * 3 / 2).contains(&runs.total_ms)
    };
    let queries = evidence.tallies.iter().filter_map(|(topic, runs)| match topic {
        Topic::Query(statement) if pages.count >= REPEATS_MIN && explains_pages(runs) => {
            Some((statement, runs))
        }
        _ => None,
    });
    let (statement, runs) = queries.max_by_key(|(_, runs)| runs.total_ms)?;

    let mut start: String = statement.chars().take(STATEMENT_CHARS_MAX).collect();
    if start.len() < statement.len() {
        start.push('…');
    }

    let message = texts::likely_query(&evidence.database.name, &v1::response_time(runs.mean_ms()), &start);
    Some(cause(Kind::Query, message, Some(texts::likely_examine_query())))
}

/// A release that has been worse than its predecessor from its start, and still is.
fn release(evidence: &Evidence) -> Option<v1::LikelyCause> {
    let ReleaseEvidence { number, previous, before, first, latest } = *evidence.release.as_ref()?;
    if before.requests < REQUESTS_BEFORE_MIN {
        return None;
    }

    let mean = |served: Served| v1::response_time((served.mean_s() * 1000.0).round() as u64);
    let message = if first.fails_more_than(before) && latest.fails_more_than(before) {
        texts::likely_release_fails(&number, &(100.0 * latest.failing_share()).round())
    } else if first.is_slower_than(before) && latest.is_slower_than(before) {
        texts::likely_release_slow(&number, &mean(latest), &mean(before))
    } else {
        return None;
    };

    let id = &evidence.app.id;
    let remedy = texts::likely_roll_back().colon(&format!("scpctl app rollback {id} {previous}"));
    Some(cause(Kind::Release, message, Some(remedy)))
}

/// A page that has two thirds of all failures. The statuses 502 and 503 say that no instance answers, whatever the page.
fn page(evidence: &Evidence, pages: Tally) -> Option<v1::LikelyCause> {
    evidence.tallies.iter().find_map(|(topic, tally)| {
        let Topic::Page { method, path } = topic else { return None };
        let status = tally.status.filter(|status| !matches!(status, 502 | 503))?;
        let is_clear = tally.failures >= REPEATS_MIN && 3 * tally.failures >= 2 * pages.failures;

        let page = format!("{method} {path}");
        is_clear.then(|| cause(Kind::Page, texts::likely_page(&page, &tally.failures, &status), None))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named(name: &str) -> v1::Reference {
        v1::Reference { id: name.into(), name: name.into() }
    }

    fn at(path: &str, tally: Tally) -> (Topic, Tally) {
        (Topic::Page { method: "GET".into(), path: path.into() }, tally)
    }

    fn slow(count: u64, each_ms: u64) -> Tally {
        Tally { count, total_ms: count * each_ms, ..Tally::default() }
    }

    fn failing(failures: u64, status: u16) -> Tally {
        Tally { failures, status: Some(status), ..Tally::default() }
    }

    fn shop(tallies: Tallies, of_database: Tallies) -> Evidence {
        let database =
            DatabaseEvidence { database: named("orders"), tallies: of_database, connections_allowed: 128 };
        Evidence {
            app: named("shop"),
            tallies,
            databases: vec![database],
            shares: Vec::new(),
            served: Served::default(),
            release: None,
        }
    }

    fn kind(evidence: &Evidence) -> Option<Kind> {
        likely_cause(evidence).map(|cause| cause.kind)
    }

    #[test]
    fn a_query_is_named_only_if_the_pages_wait_for_it() {
        let with =
            |runs| shop(vec![at("/report", slow(5, 3100))], vec![(Topic::Query("SELECT ?".into()), runs)]);
        let named = likely_cause(&with(slow(5, 3000))).unwrap();
        assert_eq!(named.message, "slow pages wait for a query that takes 3 s in database orders: SELECT ?");
        assert!(named.remedy.unwrap().contains("EXPLAIN"));
        assert_eq!(kind(&with(slow(5, 300))), None);
        assert_eq!(kind(&with(slow(50, 3000))), None, "a job runs it");
    }

    #[test]
    fn a_page_is_named_only_if_the_failures_are_its_own() {
        let of = |tallies| kind(&shop(tallies, Vec::new()));
        assert_eq!(of(vec![at("/a", failing(6, 500)), at("/b", failing(1, 500))]), Some(Kind::Page));
        assert_eq!(of(vec![at("/a", failing(6, 500)), at("/b", failing(5, 500))]), None);
        assert_eq!(of(vec![at("/a", failing(2, 500))]), None);
        assert_eq!(of(vec![at("/a", failing(60, 503))]), None);
        assert_eq!(of(Vec::new()), None);
    }

    #[test]
    fn a_failing_page_is_trouble_from_five_failures_and_a_tenth_of_the_requests() {
        let is_trouble = |requests: f64, errors: f64| {
            let served = Served { requests, errors, waited_s: 0.0 };
            let evidence =
                Evidence { served, ..shop(vec![at("/a", failing(errors as u64, 500))], Vec::new()) };
            cause_of_trouble(&evidence).is_some()
        };
        assert!(is_trouble(53.0, 26.0));
        assert!(!is_trouble(1000.0, 26.0));
        assert!(!is_trouble(4.0, 4.0));
    }

    #[test]
    fn a_limit_explains_a_failing_page() {
        let memory = Topic::Memory { service: None, limit_mib: 64 };
        let page = at("/a", failing(6, 500));

        let killed = shop(vec![page.clone(), (memory.clone(), failing(1, 0))], Vec::new());
        assert!(likely_cause(&killed).unwrap().remedy.unwrap().ends_with("shop --memory 128MiB"));
        assert_eq!(kind(&shop(vec![(memory, slow(20, 0))], Vec::new())), None, "nobody suffers");

        let exhausted = shop(vec![page], vec![(Topic::Connections { max: 100 }, slow(1, 0))]);
        assert!(likely_cause(&exhausted).unwrap().remedy.unwrap().ends_with("max_connections=128"));
    }

    #[test]
    fn a_share_comes_first_only_when_it_is_full() {
        let with = |space_percent, tallies| {
            let share =
                ShareEvidence { share: named("files"), space_percent, inodes_percent: 1, size_mib: 64 };
            kind(&Evidence { shares: vec![share], ..shop(tallies, Vec::new()) })
        };
        assert_eq!(with(79, Vec::new()), None);
        assert_eq!(with(88, Vec::new()), Some(Kind::Share));
        assert_eq!(with(88, vec![at("/a", failing(6, 500))]), Some(Kind::Page));
        assert_eq!(with(99, vec![at("/a", failing(6, 500))]), Some(Kind::Share));
    }

    #[test]
    fn a_release_is_named_only_if_the_trouble_began_with_it() {
        let good = Served { requests: 100.0, errors: 1.0, waited_s: 5.0 };
        let broken = Served { errors: 40.0, ..good };
        let sluggish = Served { waited_s: 200.0, ..good };
        let with = |before, first, latest| {
            let release = ReleaseEvidence { number: 4, previous: 3, before, first, latest };
            kind(&Evidence { release: Some(release), ..shop(Vec::new(), Vec::new()) })
        };
        assert_eq!(with(good, broken, broken), Some(Kind::Release));
        assert_eq!(with(good, sluggish, sluggish), Some(Kind::Release));
        assert_eq!(with(broken, broken, broken), None);
        assert_eq!(with(good, good, broken), None);
        assert_eq!(with(good, broken, good), None);
        assert_eq!(with(Served::default(), broken, broken), None);
    }
}
