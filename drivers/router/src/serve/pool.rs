//! A pool: chooses a backend, and counts requests.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, LazyLock, Mutex},
    time::Duration,
};

use hyper::{Method, Uri};
use scp_host::lock;
use scp_model::{
    Digest, ImageId, ProjectId,
    site::routing::{self, Check},
    tally::{SLOW_MS, TOPICS_MAX, Tallies, Tally, Topic},
    verdict::traffic::{Answer, Delivery, PopularPage, Popularity, Purpose, Recorder, Request, Traffic},
};
use tokio::time::Instant;

use super::backend::{Backend, Lease};
use crate::{BackendStats, Health, PoolStats, digest};

pub(super) const STICKY_COOKIE_PREFIX: &str = "scp_route_";
/// Timeout for connecting to a backend. A dead server sends no reset, so only a timeout detects it.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Longer connection timeout for the last healthy backend, because a slow response is better than an error.
pub(super) const LAST_CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a client waits for a backend of a pool that holds requests.
pub(super) const HOLD_TIME: Duration = Duration::from_secs(30);

/// The start of the clock by which requests are recorded.
static CLOCK_START: LazyLock<Instant> = LazyLock::new(Instant::now);

fn elapsed_ms(since: Instant, now: Instant) -> u64 {
    u64::try_from((now - since).as_millis()).unwrap_or(u64::MAX)
}

pub(super) struct PoolBackend {
    pub backend: Arc<Backend>,
    pub is_draining: bool,
}

pub(super) struct Pool {
    pub members: Vec<PoolBackend>,
    pub check: Check,
    pub has_inner_tls: bool,
    pub holds_requests: bool,
    pub migrating: BTreeSet<String>,
    pub project: Option<ProjectId>,
    pub code: Option<ImageId>,
    pub admin_links: Option<Vec<Digest>>,
    pub service_port: Option<u16>,
    is_round_robin: bool,
    pub monitor: Option<scp_model::site::Monitor>,
    /// The name of the sticky session cookie. It differs between pools, because one host may have several pools.
    pub cookie: Option<String>,
    pub usage: Arc<Mutex<Usage>>,
}

/// Usage state that outlives a change of the pool.
#[derive(Default)]
pub(super) struct Usage {
    pub stats: PoolStats,
    recorder: Recorder,
    pub popularity: Popularity,
    /// The slow and failed requests that `scpd` has not taken yet.
    tallies: BTreeMap<Topic, Tally>,
    /// Round-robin counter for equally loaded backends.
    turn: usize,
    /// Set by requests, and turned into `used_at` by the health checks.
    pub is_used: bool,
    pub used_at: Option<Instant>,
    pub checked_at: Option<Instant>,
}

pub(super) struct Choice {
    pub lease: Lease,
    pub connect_timeout: Duration,
}

impl Pool {
    pub fn new(name: &str, spec: &routing::Pool, members: Vec<PoolBackend>, before: Option<&Self>) -> Self {
        let pool = Self {
            members,
            check: spec.check.clone(),
            has_inner_tls: spec.has_inner_tls,
            holds_requests: spec.holds_requests,
            migrating: spec.migrating.clone(),
            project: spec.project,
            code: spec.code,
            admin_links: spec.admin_links.clone(),
            service_port: spec.service_port,
            is_round_robin: spec.is_round_robin,
            monitor: spec.monitor.clone(),
            cookie: spec
                .is_sticky
                .then(|| format!("{STICKY_COOKIE_PREFIX}{}", &digest(name.as_bytes())[..8])),
            usage: before.map(|pool| pool.usage.clone()).unwrap_or_default(),
        };

        let is_same = |before: &Self| {
            before.check == pool.check
                && before.backends().map(Arc::as_ptr).eq(pool.backends().map(Arc::as_ptr))
        };
        if !before.is_some_and(is_same) {
            lock(&pool.usage).checked_at = None;
        }

        pool
    }

    pub fn backends(&self) -> impl Iterator<Item = &Arc<Backend>> {
        self.members.iter().map(|member| &member.backend)
    }

    /// Chooses among the backends that have not been tried. Prefers a healthy one, then one that does not migrate,
    /// then the sticky cookie's, then the least busy.
    pub fn choose(&self, tried: &[Arc<Backend>], sticky: Option<&str>) -> Option<Choice> {
        let turn = self.next_turn();
        let candidates = || {
            let serving =
                self.members.iter().filter(|member| !member.is_draining).map(|member| &member.backend);
            serving.filter(|backend| !tried.iter().any(|other| Arc::ptr_eq(other, backend)))
        };

        let is_usable = |backend: &&Arc<Backend>| backend.health() != Health::Unhealthy;
        let usable = candidates().filter(is_usable).count();
        let eligible = || candidates().filter(|backend| usable == 0 || is_usable(backend));

        // Start at another backend in each turn, because `min_by_key` returns the first of equal ones.
        let first = turn.checked_rem(eligible().count()).unwrap_or(0);
        let rotated = eligible().skip(first).chain(eligible().take(first));
        let load = |backend: &Backend| if self.is_round_robin { 0 } else { backend.active() };
        let backend = rotated.min_by_key(|backend| {
            (self.migrating.contains(&backend.id), sticky != Some(&backend.cookie), load(backend))
        });

        // Fall back to any candidate, because another thread may have marked all eligible backends as unhealthy meanwhile.
        let backend = backend.or_else(|| candidates().next())?;
        let is_last = usable == 1 || candidates().count() == 1;
        let connect_timeout = if is_last { LAST_CONNECT_TIMEOUT } else { CONNECT_TIMEOUT };
        Some(Choice { lease: backend.lease(), connect_timeout })
    }

    /// Notes a client's request, after which the backends are checked more often.
    pub fn mark_used(&self) {
        lock(&self.usage).is_used = true;
    }

    fn next_turn(&self) -> usize {
        let mut usage = lock(&self.usage);
        usage.turn = usage.turn.wrapping_add(1);
        usage.turn
    }

    pub fn has_usable_backend(&self) -> bool {
        self.members.iter().any(|member| !member.is_draining && member.backend.health() != Health::Unhealthy)
    }

    pub fn count_request(&self, status: u16, latency: Duration) {
        let stats = &mut lock(&self.usage).stats;

        // The status classes 1xx to 5xx have the indexes 0 to 4.
        let class = usize::from(status / 100).clamp(1, 5) - 1;
        stats.requests[class] += 1;
        stats.count_latency(latency);
    }

    /// Counts a slow or failed request for its page. Any other request costs only the first comparison.
    pub fn tally_page(&self, method: &Method, uri: &Uri, status: u16, latency: Duration) {
        let is_slow = latency >= Duration::from_millis(SLOW_MS);
        if !is_slow && status < 500 {
            return;
        }

        let request = Request {
            method: method.as_str(),
            target: uri.path_and_query().map_or("/", |target| target.as_str()),
            visitor: 0,
            is_front_page: false,
            purpose: Purpose::Unknown,
            code: None,
        };
        let mut tally = Tally::default();
        if is_slow && !request.awaits_event() {
            tally = Tally::slow(u64::try_from(latency.as_millis()).unwrap_or(u64::MAX));
        }
        if status >= 500 {
            tally = Tally { failures: 1, status: Some(status), ..tally };
        }

        let page = Topic::Page { method: request.method_name(), path: request.path() };
        let tallies = &mut lock(&self.usage).tallies;
        if tally != Tally::default() && (tallies.len() < TOPICS_MAX || tallies.contains_key(&page)) {
            tallies.entry(page).or_default().merge(tally);
        }
    }

    pub fn take_tallies(&self) -> Tallies {
        std::mem::take(&mut lock(&self.usage).tallies).into_iter().collect()
    }

    /// Records a visitor's request, and returns whether it has counted.
    pub fn record(&self, request: Request<'_>, answer: Answer, started: Instant) -> bool {
        let now = Instant::now();
        lock(&self.usage).recorder.record(
            request,
            answer,
            elapsed_ms(started, now),
            elapsed_ms(*CLOCK_START, now),
        )
    }

    pub fn deliver(&self, request: Request<'_>, delivery: Delivery<'_>) {
        lock(&self.usage).recorder.deliver(request, delivery, elapsed_ms(*CLOCK_START, Instant::now()));
    }

    pub fn traffic(&self) -> Option<Traffic> {
        lock(&self.usage).recorder.report(elapsed_ms(*CLOCK_START, Instant::now()))
    }

    pub fn popular_pages(&self) -> Vec<PopularPage> {
        lock(&self.usage).popularity.pages()
    }

    pub fn stats(&self) -> PoolStats {
        let stats = |backend: &Arc<Backend>| {
            (backend.id.clone(), BackendStats { health: backend.health(), active: backend.active() })
        };
        PoolStats { backends: self.backends().map(stats).collect(), ..lock(&self.usage).stats.clone() }
    }
}
