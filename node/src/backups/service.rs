//! The service that starts, supervises and cancels the [jobs](super::job) of this node, also those of [schedules](super::schedules).
//!
//! # Guarantees
//! - The service's loop never waits for a target, and targets share no job slots.
//! - A job ends when the state no longer permits it, or [`LEASE`] after this node last knew that its state is current.
//! - A new recovery code ends a target's jobs, so that nothing from after it is sent with the old key. The items stay due.
//! - Log shipments run beside backups and checks. A prune or a repair of their repository delays them.

use std::{
    collections::BTreeMap,
    panic::resume_unwind,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use anyhow::{Result, bail};
use futures::FutureExt;
use scp_backup::{engine::Workspace, rest::RepositoryName};
use scp_model::{
    Digest, Name, ProjectId, Timestamp,
    backoff::Backoff,
    backup::{
        schedule::BackupSchedule,
        target::{BackupTarget, RepositoryKey, RepositoryTask},
    },
};
use scp_state::{State, backup_targets::BackupTables};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout_at},
};
use tokio_util::task::AbortOnDropHandle;

use super::{
    Backups, WORKSPACE,
    job::{Job, Work},
    probe::{TargetHandle, Trigger, trigger},
    schedules::ScheduleJob,
};
use crate::{consensus::freshness::is_caught_up, startup::services::Service};

/// How long this node's backup jobs may continue after its state was last confirmed as up to date. It is
/// longer than a Raft election on slow disks.
pub(super) const LEASE: Duration = Duration::from_secs(30);
const ROUND_INTERVAL: Duration = Duration::from_millis(200);
/// Interval of periodic planning, which scans the city. Planning also follows each change of the backup
/// tables and the end of each job.
const PLAN_INTERVAL: Duration = Duration::from_secs(10);
const JOB_RETRY: Backoff = Backoff::from_millis(5_000, 300_000);
/// Delay before a failure is shown. It exceeds the 30 minutes for which a restic lock left by a lost server
/// blocks a repository.
const FAILURE_SHOWN_AFTER: Duration = Duration::from_secs(40 * 60);

/// Identifies a job. A project of `None` stands for the city's repository.
type JobId = (Option<ProjectId>, Work);

pub struct BackupService {
    backups: Backups,
    fresh: watch::Receiver<Option<Instant>>,
    applied: watch::Receiver<u64>,
    workers: BTreeMap<Name, Worker>,
    /// The running jobs of schedules, by the repository in their folder.
    folders: BTreeMap<Digest, AbortOnDropHandle<()>>,
    /// When the schedules are planned next. The service also wakes then for its targets.
    folders_due_at: Instant,
    /// The state's backup tables as of the last reconciliation.
    tables: BackupTables,
}

/// The tasks of one target. Dropping it cancels them.
struct Worker {
    target: Arc<TargetHandle>,
    trigger: Trigger,
    monitor: AbortOnDropHandle<()>,
    running: BTreeMap<JobId, AbortOnDropHandle<Result<()>>>,
    records: BTreeMap<JobId, Record>,
    /// When work was last planned; `None` if planning is due.
    planned: Option<Instant>,
}

#[derive(Default)]
struct Record {
    /// When the job last started. `None` lets it start again without waiting for its minimum interval.
    started: Option<Instant>,
    failure: Option<Failure>,
}

struct Failure {
    since: Instant,
    pause: Duration,
    why: String,
}

impl BackupService {
    pub fn new(backups: Backups, fresh: watch::Receiver<Option<Instant>>) -> Self {
        let applied = backups.proposer.published.applied();
        Self {
            backups,
            fresh,
            applied,
            workers: BTreeMap::new(),
            folders: BTreeMap::new(),
            folders_due_at: Instant::now(),
            tables: BackupTables::default(),
        }
    }

    /// Removes restic's cache of the projects whose last repository was removed since the last
    /// reconciliation. The cache is encrypted, so a failure only wastes space.
    async fn remove_caches(&self, state: &State) {
        let before: Vec<ProjectId> = self.tables.repositories.keys().filter_map(|key| key.project).collect();
        for project in before {
            let is_used = state.backups.of_project(project).next().is_some();
            if !is_used {
                let name = RepositoryName::Project(project).to_string();
                let _ = Workspace::remove_cache(&self.backups.data_dir.join(WORKSPACE), &name).await;
            }
        }
    }

    /// Starts a job for each folder with due schedules. Each job finds out whether its folder is on this node.
    fn plan_folders(&mut self, state: &State, now: Timestamp) {
        if Instant::now() < self.folders_due_at {
            return;
        }

        self.folders_due_at = Instant::now() + PLAN_INTERVAL;
        for (repository, schedules) in state.folders_due(self.backups.proposer.me(), now) {
            let job = ScheduleJob { backups: self.backups.clone() };
            let start = || AbortOnDropHandle::new(tokio::spawn(job.execute(schedules)));
            self.folders.entry(repository).or_insert_with(start);
        }
    }

    fn supervise(&mut self, state: &State) -> Result<()> {
        let targets = &state.backups.targets;
        let now = self.backups.now();

        let has_lease = self.fresh.borrow().is_some_and(|at| at.elapsed() < LEASE);
        self.workers.retain(|name, worker| {
            has_lease
                && !worker.monitor.is_finished()
                && worker.target.has_current_key(state)
                && targets.get(name).is_some_and(|target| worker.target.is_for(target))
        });
        for worker in self.workers.values_mut() {
            worker.reap(state, now);
        }
        self.folders.retain(|_, task| match task.now_or_never() {
            None => has_lease,
            Some(Err(error)) if error.is_panic() => resume_unwind(error.into_panic()),
            Some(_) => false,
        });

        if is_caught_up(&self.fresh) {
            for (name, target) in targets {
                let new = || Worker::new(&self.backups, state, name, target);
                let worker = self.workers.entry(name.clone()).or_insert_with(new);
                worker.plan(state, target, now);
            }
            self.plan_folders(state, now);
        }

        for (name, worker) in &self.workers {
            let mut failures = worker.records.values().filter_map(|record| record.failure.as_ref());
            if let Some(failure) = failures.find(|failure| failure.since.elapsed() >= FAILURE_SHOWN_AFTER) {
                bail!("target {name}: {}", failure.why);
            }
        }

        Ok(())
    }
}

impl Service for BackupService {
    const NAME: &str = "backup-targets";

    async fn reconcile(&mut self) -> Result<()> {
        self.applied.mark_unchanged();
        let state = self.backups.state();
        if self.tables != state.backups {
            self.remove_caches(&state).await;
            self.tables = state.backups.clone();
            for worker in self.workers.values_mut() {
                worker.planned = None;
            }
        }

        self.supervise(&state)
    }

    async fn wait(&mut self) {
        sleep(ROUND_INTERVAL).await;
        let idle = self
            .workers
            .values()
            .filter(|worker| worker.running.is_empty() && worker.planned.is_some())
            .count();
        let has_schedules = self.backups.state().each::<BackupSchedule>().next().is_some();

        if self.tables.targets.is_empty() && self.folders.is_empty() && !has_schedules {
            let _ = self.applied.changed().await;
        } else if idle == self.tables.targets.len() {
            let _ = timeout_at(self.folders_due_at, self.applied.changed()).await;
        }
    }
}

impl Worker {
    fn new(backups: &Backups, state: &State, name: &Name, target: &BackupTarget) -> Self {
        let directory = state.sending_directory(name);
        let handle =
            Arc::new(TargetHandle::new(backups.clone(), name.clone(), target.access.clone(), directory));

        Self {
            monitor: AbortOnDropHandle::new(tokio::spawn(handle.clone().monitor())),
            target: handle,
            trigger: trigger(target),
            running: BTreeMap::new(),
            records: BTreeMap::new(),
            planned: None,
        }
    }

    fn key(&self, id: JobId) -> RepositoryKey {
        let (project, _) = id;
        RepositoryKey { target: self.target.name.clone(), project }
    }

    fn permits(&self, id: JobId, state: &State, now: Timestamp) -> bool {
        let (_, work) = id;
        work.is_permitted(state, &self.key(id), self.target.backups.proposer.me(), now)
    }

    /// Collects the jobs that have ended, and cancels those that are no longer permitted. A cancelled job
    /// keeps its slot until it has ended.
    fn reap(&mut self, state: &State, now: Timestamp) {
        for (id, mut task) in std::mem::take(&mut self.running) {
            let Some(joined) = (&mut task).now_or_never() else {
                if !self.permits(id, state, now) {
                    task.abort();
                }
                self.running.insert(id, task);
                continue;
            };

            self.planned = None;
            match joined {
                Ok(outcome) => self.record(id, outcome),
                Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
                Err(_) => self.make_due(id),
            }
        }
    }

    fn record(&mut self, id: JobId, outcome: Result<()>) {
        let (project, work) = id;
        let record = self.records.entry(id).or_default();
        let before = record.failure.take();
        if let Err(error) = outcome {
            let why = format!("{error:#}");
            tracing::warn!(name = %self.target.name, ?work, %why, "work on a backup target failed, and is retried");
            let since = match &before {
                Some(failure) => failure.since,
                None => Instant::now(),
            };
            record.failure =
                Some(Failure { since, pause: JOB_RETRY.after(before.map(|failure| failure.pause)), why });
            record.started = Some(Instant::now());
        } else if matches!(work, Work::Backups | Work::Index | Work::Repair) {
            self.make_due((project, Work::Expire));
            self.make_due((project, Work::Forget));
        }
    }

    fn make_due(&mut self, id: JobId) {
        self.records.entry(id).or_default().started = None;
    }

    fn plan(&mut self, state: &State, target: &BackupTarget, now: Timestamp) {
        if self.planned.is_some_and(|at| at.elapsed() < PLAN_INTERVAL) {
            return;
        }

        self.planned = Some(Instant::now());
        if self.trigger != trigger(target) {
            self.trigger = trigger(target);
            for record in self.records.values_mut() {
                record.started = None;
            }
        }

        let mut due = self.due(state, now);
        for (id, record) in &mut self.records {
            if record.failure.is_some() && !due.contains(id) && !self.running.contains_key(id) {
                record.failure = None;
            }
        }
        due.retain(|id| !self.is_paused(*id, state));
        due.sort_by_key(|id| {
            let (_, work) = *id;
            (work, self.records.get(id).and_then(|record| record.started))
        });

        for id in admit(self.running.keys().copied().collect(), &due) {
            let (_, work) = id;
            let backups = self.target.backups.clone();
            let started = Instant::now();
            let job = Job { backups, target: self.target.clone(), key: self.key(id), work, started };
            self.running.insert(id, AbortOnDropHandle::new(tokio::spawn(job.execute())));
            self.records.entry(id).or_default().started = Some(started);
        }
    }

    fn due(&self, state: &State, now: Timestamp) -> Vec<JobId> {
        let mut due = Vec::new();
        for key in state.repositories_of(&self.target.name) {
            if state.backup_worker(&key, now) == Some(self.target.backups.proposer.me()) {
                due.extend(Work::due(state, &key, now).into_iter().map(|work| (key.project, work)));
            }
        }

        if self.target.has_new_files.load(Ordering::Relaxed) {
            due.push((None, Work::Lock));
        }
        due.retain(|id| self.permits(*id, state, now));
        due
    }

    fn is_paused(&self, id: JobId, state: &State) -> bool {
        let Some(Record { started: Some(started), failure }) = self.records.get(&id) else { return false };

        let repository = state.backups.repositories.get(&self.key(id));
        let awaits_prune = repository
            .is_some_and(|repository| !repository.status.done_at.contains_key(&RepositoryTask::Prune));
        let (_, work) = id;
        match failure {
            Some(failure) => started.elapsed() < failure.pause,
            None if work == Work::Forget && awaits_prune => false,
            None => started.elapsed() < work.interval(),
        }
    }
}

/// Selects which due jobs start now. Jobs of the city's repository are exempt from the concurrency limit, so
/// that large projects do not delay them.
fn admit(mut running: Vec<JobId>, due: &[JobId]) -> Vec<JobId> {
    let earlier = running.len();
    let mut unlisted = Vec::new();
    for &(project, work) in due {
        let is_blocked = running
            .iter()
            .any(|&(other_project, other_work)| other_project == project && work.waits_for(other_work));
        // A project's backups wait for its `Index` job, whose listing determines which backups still exist.
        if is_blocked || (work == Work::Backups && unlisted.contains(&project)) {
            continue;
        }

        let others = running
            .iter()
            .filter(|(other_project, other_work)| other_project.is_some() && *other_work == work)
            .count();
        if project.is_none() || others < work.jobs_max() {
            running.push((project, work));
        } else if work == Work::Index {
            unlisted.push(project);
        }
    }

    running.split_off(earlier)
}

#[cfg(test)]
mod tests {
    use super::{JobId, ProjectId, Work, admit};

    fn job(project: u128, work: Work) -> JobId {
        (Some(ProjectId::from_u128(project)), work)
    }

    #[test]
    fn long_backups_delay_neither_log_shipments_nor_the_city() {
        let running = vec![job(1, Work::Backups), job(2, Work::Backups)];
        let waiting = [job(1, Work::Index), job(1, Work::Forget), job(1, Work::Check), job(3, Work::Backups)];
        let starting = [job(1, Work::Expire), (None, Work::Backups), job(1, Work::Logs), job(3, Work::Logs)];
        assert_eq!(admit(running, &[waiting, starting].concat()), starting);
    }

    #[test]
    fn a_prune_runs_alone_and_a_backup_waits_for_its_listing() {
        let due = [Work::Prune, Work::Check, Work::Backups, Work::Logs].map(|it| job(1, it));
        assert_eq!(admit(Vec::new(), &due), due[..1]);
        assert_eq!(admit(vec![job(1, Work::Check)], &due), due[2..]);
        let running = vec![job(1, Work::Index), job(2, Work::Index)];
        assert!(admit(running, &[job(3, Work::Index), job(3, Work::Backups)]).is_empty());
    }
}
