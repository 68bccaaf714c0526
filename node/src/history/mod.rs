//! This node's history of load: its server, and the VMs, volumes, databases and applications that it serves.
//!
//! ```text
//!   /proc, libvirt, heads, engines, router ──every 15 s──▶ readings ──▶ /metrics
//!                                                             └─ rates ─▶ one file for each object ─┬─▶ GET /v1/history, /v1/usage
//!                                                                                                    ├─▶ forecasts ─▶ GET /v1/space
//!   on the leader: verdicts ──every 15 s──▶ one journal for each service ─▶ GET /v1/availability     └─▶ replicas on two other nodes
//! ```
//! Samples are taken when a step of the city's clock ends, so the steps of all nodes match. [`scp_backend::history`] says what is
//! measured.
//!
//! # Failure paths
//! - A source that fails or hangs leaves a gap in its own series.
//! - A counter that restarts leaves a gap of one step.
//! - While the disk is full, samples are dropped. The metrics still have them.

mod apps;
mod contents;
mod journal;
mod replicas;
mod retention;
mod server;
mod sources;
mod space;
mod store;
mod tallies;
mod tenants;
mod verdicts;

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, Result};
use arc_swap::ArcSwap;
use scp_backend::{
    availability::Span,
    history::{Nature, Object, Reading, Row, TallyReport, measures},
    records::{Found, Record},
    requests::{GetHistory, GetRecords, GetSpans, GetTallies},
    space::{DiskContent, SpaceReport},
};
use scp_client::v1::HistoryRange;
use scp_model::{Digest, NodeId, Timestamp};
use scp_state::State;
use tokio::{
    sync::{Mutex, Semaphore},
    task::spawn_blocking,
    time::{Instant, sleep, timeout},
};

pub use self::{
    replicas::{Changes, HistoryReplicas},
    retention::HistoryRetention,
    space::Space,
    verdicts::VerdictRecorder,
};
use self::{space::Outlooks, store::Store, tenants::TenantUse};
use crate::{
    consensus::proposer::Proposer, peers::wire::GetHistoryChanges, startup::services::Service,
    workloads::chunks::Engines,
};

const STEP_MS: u64 = HistoryRange::Hour.step_s() * 1000;
/// Old files are pruned once an hour.
const PRUNE_EVERY_ROUNDS: u64 = HistoryRange::Hour.steps();
/// Maximum number of reader threads, which bounds what a hung disk can block.
const READERS_MAX: usize = 4;
/// Projects and departments are recorded once a minute.
const TENANTS_EVERY_ROUNDS: u64 = 4;
/// The longest wait for the space of the added disks and the replicas.
const DISKS_MEASURED_WITHIN: Duration = Duration::from_secs(3);
/// The longest wait for a walk of the disks. The walk continues, and a later request gets its result.
const CONTENTS_WITHIN: Duration = Duration::from_secs(8);
const CONTENTS_VALID_FOR: Duration = Duration::from_secs(60);

/// When a walk of the disks ended, and its result.
type Walk = (Instant, Vec<DiskContent>);

/// This node's metrics history, and its latest sample.
pub struct History {
    data_dir: PathBuf,
    store: Store,
    readings: ArcSwap<Vec<(Object, Reading)>>,
    readers: Arc<Semaphore>,
    ledgers: tallies::Ledgers,
    outlooks: ArcSwap<Outlooks>,
    backup_targets: ArcSwap<Vec<(Digest, Space)>>,
    /// Locked during a walk, so that a hung disk blocks only one thread.
    last_walk: Arc<Mutex<Option<Walk>>>,
}

impl History {
    pub fn new(data_dir: &Path) -> Self {
        Self {
            data_dir: data_dir.to_owned(),
            store: Store::new(data_dir.join("history")),
            readings: ArcSwap::default(),
            readers: Arc::new(Semaphore::new(READERS_MAX)),
            ledgers: tallies::Ledgers::default(),
            outlooks: ArcSwap::default(),
            backup_targets: ArcSwap::default(),
            last_walk: Arc::default(),
        }
    }

    pub fn readings(&self) -> Vec<(Object, Reading)> {
        Vec::clone(&self.readings.load())
    }

    pub fn tallies(&self, asked: &GetTallies) -> TallyReport {
        self.ledgers.report(asked.object, asked.since_s)
    }

    pub async fn rows(self: &Arc<Self>, asked: GetHistory) -> Vec<Row> {
        self.read(move |store| store.read(asked.object, asked.range, asked.first)).await
    }

    pub async fn records(self: &Arc<Self>, me: NodeId, request: GetRecords) -> Found<Record> {
        let GetRecords { selection, range, first } = request;
        self.read(move |store| {
            let replicas_of = store.origins();
            let mut items = Vec::new();
            for origin in replicas_of.iter().copied().chain([me]) {
                let replica = store.replica(origin);
                let source = if origin == me { store } else { &replica };
                for object in selection.objects(origin) {
                    items.push(Record { origin, object, rows: source.read(object, range, first) });
                }
            }

            items.retain(|record| !record.rows.is_empty());
            Found { replicas_of, items }
        })
        .await
    }

    pub async fn spans(self: &Arc<Self>, request: GetSpans) -> Found<Span> {
        self.read(move |store| {
            let replicas_of = store.origins();
            let mut items = store.spans(&request.service);
            items
                .extend(replicas_of.iter().flat_map(|origin| store.replica(*origin).spans(&request.service)));
            Found { replicas_of, items }
        })
        .await
    }

    pub async fn origins(self: &Arc<Self>) -> Vec<NodeId> {
        self.read(Store::origins).await
    }

    pub async fn changes(self: &Arc<Self>, request: GetHistoryChanges) -> Changes {
        let GetHistoryChanges { removed, since_s, now_s, after } = request;
        self.read(move |store| {
            let replica = removed.map(|origin| store.replica(origin));
            replica.as_ref().unwrap_or(store).changes(since_s, now_s, &after)
        })
        .await
    }

    /// The latest reports of space; with `full_by`, only of what will be full by then.
    pub fn space(&self, full_by: Option<Timestamp>) -> Vec<SpaceReport> {
        let mut reports: Vec<SpaceReport> =
            self.outlooks.load().values().map(|outlook| outlook.report).collect();
        reports.retain(|report| full_by.is_none_or(|limit| report.full_at.is_some_and(|at| at <= limit)));
        reports
    }

    /// Sets the space of the backup targets that this node measures, by their identities. Each sample repeats it.
    pub fn set_backup_targets(&self, targets: Vec<(Digest, Space)>) {
        self.backup_targets.store(Arc::new(targets));
    }

    /// What fills the server's disks; `None` if that is not known in time.
    pub async fn contents(&self, state: Arc<State>, me: NodeId) -> Option<Vec<DiskContent>> {
        let data_dir = self.data_dir.clone();
        let last_walk = self.last_walk.clone();
        let walk = async move {
            let mut last = last_walk.lock_owned().await;
            let measure = move || {
                last.take_if(|(at, _)| at.elapsed() > CONTENTS_VALID_FOR);
                let (_, found) = last.get_or_insert_with(|| {
                    let found = contents::measure(&data_dir, &state, me);
                    (Instant::now(), found)
                });
                found.clone()
            };
            spawn_blocking(measure).await.ok()
        };
        timeout(CONTENTS_WITHIN, walk).await.ok()?
    }

    async fn read<T: Default + Send + 'static>(
        self: &Arc<Self>,
        read: impl FnOnce(&Store) -> T + Send + 'static,
    ) -> T {
        let history = self.clone();
        let place = self.readers.clone().acquire_owned().await;
        let read = spawn_blocking(move || {
            let _place = place;
            read(&history.store)
        });
        read.await.unwrap_or_default()
    }
}

/// The service that samples metrics.
pub struct Sampler {
    history: Arc<History>,
    proposer: Proposer,
    engines: Engines,
    before: BTreeMap<Object, (Instant, Reading)>,
    /// The time of the last sample, in sampling intervals (`STEP_MS`) since 1970.
    step: u64,
    rounds: u64,
    tenants: TenantUse,
    /// Held while the disks are measured, so that a hung one blocks only one thread.
    measuring: Arc<Semaphore>,
}

impl Sampler {
    pub fn new(history: Arc<History>, proposer: Proposer, engines: Engines) -> Self {
        Self {
            history,
            proposer,
            engines,
            before: BTreeMap::new(),
            step: 0,
            rounds: 0,
            tenants: TenantUse::default(),
            measuring: Arc::new(Semaphore::new(1)),
        }
    }

    /// Measures the shares, volumes, added disks and backup targets.
    async fn measure_space(&self, state: &Arc<State>) -> Vec<(Object, Space)> {
        let me = self.proposer.me();
        let mut spaces = space::of_shares(&self.engines, state, me);
        let targets = self.history.backup_targets.load_full();
        spaces.extend(targets.iter().map(|(identity, space)| (Object::BackupTarget(*identity), *space)));

        let Ok(permit) = self.measuring.clone().try_acquire_owned() else { return spaces };
        let data_dir = self.history.data_dir.clone();
        let state = state.clone();
        let on_disks = spawn_blocking(move || {
            let _permit = permit;
            space::on_disks(&data_dir, &state, me)
        });
        if let Ok(Ok(on_disks)) = timeout(DISKS_MEASURED_WITHIN, on_disks).await {
            spaces.extend(on_disks);
        }
        spaces
    }
}

impl Service for Sampler {
    const NAME: &str = "history";
    /// Retry delay. It is longer than the sampling interval, because an earlier retry would record one interval twice.
    const RETRY_PAUSE_MAX: Duration = Duration::from_millis(2 * STEP_MS);

    async fn reconcile(&mut self) -> Result<()> {
        // Round to the nearest step, because the timer may fire a little early or late.
        self.step = (self.proposer.clock.now().0 + STEP_MS / 2) / STEP_MS;
        let me = self.proposer.me();
        let state = self.proposer.published.state();
        let history = self.history.clone();
        let started = Instant::now();
        let own = spawn_blocking(move || server::read(&history.data_dir));
        let (mut samples, mut counted) = tokio::join!(
            sources::read(&self.engines, &state, me),
            tallies::collect(&self.engines, &state, me)
        );
        for (object, (_, reading)) in &samples {
            counted.extend(tallies::of_connections(&state, *object, reading));
        }
        let counted = self.history.ledgers.record(&state, counted, self.step * STEP_MS / 1000);
        samples.insert(Object::Node(me), (started, own.await?));
        for (object, space) in self.measure_space(&state).await {
            let (_, reading) = samples.entry(object).or_insert((started, Reading::new()));
            space.add_to(object, reading);
        }

        let mut rows = Vec::with_capacity(samples.len());
        for (object, sample) in &samples {
            rows.push((*object, row(*object, self.before.get(object), sample)));
        }
        let readings = samples.iter().map(|(object, (_, reading))| (*object, reading.clone()));
        self.history.readings.store(Arc::new(readings.collect()));
        self.before = samples;

        self.tenants.add(&state, me, &rows);
        if self.rounds.is_multiple_of(TENANTS_EVERY_ROUNDS) {
            rows.extend(self.tenants.take_rows(&state));
        }

        let history = self.history.clone();
        let is_pruning = self.rounds.is_multiple_of(PRUNE_EVERY_ROUNDS);
        let at_s = self.step.saturating_sub(1) * STEP_MS / 1000;
        let now_s = self.step * STEP_MS / 1000;
        let logs = self.engines.logs.clone();
        self.rounds += 1;
        let written = spawn_blocking(move || {
            if let Some(logs) = logs {
                tallies::add_to_logs(&logs, &state, me, &counted, Timestamp(now_s * 1000));
            }
            if is_pruning {
                history.store.prune(store::OBJECTS_MAX);
            }
            let written = history.store.record(at_s, &rows);

            let readings = history.readings.load_full();
            let before = history.outlooks.load_full();
            history.outlooks.store(Arc::new(space::outlooks(
                &history.store,
                &state,
                &readings,
                &before,
                now_s,
            )));
            written
        });
        unless_disk_is_full(written.await?)
    }

    async fn wait(&mut self) {
        let now = self.proposer.clock.now().0;
        let next = (self.step.max(now / STEP_MS) + 1) * STEP_MS;
        sleep(Duration::from_millis((next - now).min(2 * STEP_MS))).await;
    }
}

/// Ignores a full disk: `scpctl status` has its own warning for that.
fn unless_disk_is_full(written: io::Result<()>) -> Result<()> {
    match written {
        Err(error) if matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) => {
            Ok(())
        }
        written => written.context("cannot write the history of load"),
    }
}

/// Builds a row from two readings: gauges unchanged, and counters as rates since the previous reading.
fn row(object: Object, before: Option<&(Instant, Reading)>, now: &(Instant, Reading)) -> Row {
    let (read_at, reading) = now;
    let value = |column: usize, nature: Nature| {
        let value = (*reading.get(column)?)?;
        match nature {
            Nature::Gauge => Some(value),
            Nature::Counter => {
                let (then, earlier) = before?;
                let rate = (value - (*earlier.get(column)?)?) / read_at.duration_since(*then).as_secs_f64();
                Some(rate).filter(|rate| rate.is_finite() && *rate >= 0.0)
            }
        }
    };

    let measures = measures(object.kind()).iter().enumerate();
    measures.map(|(column, measure)| value(column, measure.nature).map(|value| value as f32)).collect()
}

#[cfg(test)]
mod tests {
    use scp_model::ResourceId;

    use super::*;

    #[test]
    fn a_counter_gives_its_rate_and_a_gap_when_it_restarts() {
        let (database, start) = (Object::Database(ResourceId::from_u128(1)), Instant::now());
        let at = |seconds, transactions| {
            (start + Duration::from_secs(seconds), vec![Some(3.0), Some(transactions), None])
        };
        assert_eq!(row(database, None, &at(0, 100.0))[..3], [Some(3.0), None, None]);
        assert_eq!(row(database, Some(&at(0, 100.0)), &at(20, 150.0))[..2], [Some(3.0), Some(2.5)]);
        assert_eq!(row(database, Some(&at(20, 150.0)), &at(35, 4.0))[..2], [Some(3.0), None]);
    }
}
