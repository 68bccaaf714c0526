//! The kinds of work on a repository: when each is due and permitted, and which of them exclude each other.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use anyhow::{Result, bail};
use futures::FutureExt;
use scp_backend::backup_targets::BackupProgress;
use scp_backup::engine::Error;
use scp_host::lock;
use scp_model::{
    Kind, Name, NodeId, Subject, Timestamp,
    backup::target::{
        KeyDirectory, RepositoryKey, RepositoryReport, RepositoryTask, TargetFaultKind, TargetLocation,
        TargetReport,
    },
};
use scp_state::State;
use tokio::time::Instant;

use super::{
    Backups,
    connect::{OpenRepository, Remote},
    probe::TargetHandle,
};

pub(super) const SHIPMENT_INTERVAL: Duration = Duration::from_secs(300);
/// How long a job trusts a probe's finding that the expected target is at the location.
pub(super) const PROBE_AGE_MAX: Duration = Duration::from_secs(60);

/// Kinds of backup work, in order of priority.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Work {
    Remove,
    Index,
    /// Removes expired backups from the catalog.
    Expire,
    Forget,
    /// The check of a repository that is known to be damaged.
    Repair,
    Prune,
    Check,
    Backups,
    Logs,
    /// Sets S3 object locks on all new objects of a bucket.
    Lock,
    ExtendLocks,
    /// Looks for backups that another city has made.
    Watch,
}

impl Work {
    /// Lists the work that is due in a repository. Periodic work is always listed; its
    /// [interval](Self::interval) limits how often it runs.
    pub(super) fn due(state: &State, key: &RepositoryKey, now: Timestamp) -> Vec<Self> {
        let repository = state.backups.repositories.get(key);

        // While an undelete is pending, run nothing else: other work would fail on the deleted files.
        if state.awaits_revival(key) && state.backup_tasks_due(key, now).contains(&RepositoryTask::Index) {
            return vec![Self::Index];
        }

        let is_damaged = repository.is_some_and(|repository| repository.status.damage.is_some());
        let tasks = state.backup_tasks_due(key, now).into_iter().map(|task| match task {
            RepositoryTask::Index => Self::Index,
            RepositoryTask::ExtendLocks => Self::ExtendLocks,
            RepositoryTask::Check if is_damaged => Self::Repair,
            RepositoryTask::Check => Self::Check,
            RepositoryTask::Prune => Self::Prune,
            RepositoryTask::Remove => Self::Remove,
        });

        let others = [
            (Self::Expire, repository.is_some_and(|repository| !repository.catalog.is_empty())),
            (Self::Forget, repository.is_some_and(|repository| !repository.expired.is_empty())),
            (Self::Backups, !state.backups_due_in(key, now).is_empty()),
            (Self::Logs, repository.is_some() && key.project.is_some()),
            (
                Self::Watch,
                key.project.is_none() && repository.is_some_and(|repository| !repository.catalog.is_empty()),
            ),
        ];
        let others_due = others.into_iter().filter(|(_, is_due)| *is_due).map(|(work, _)| work);
        tasks.chain(others_due).collect()
    }

    /// Whether the work is permitted. A running job is cancelled when this becomes false.
    pub(super) fn is_permitted(self, state: &State, key: &RepositoryKey, me: NodeId, now: Timestamp) -> bool {
        let Some(target) = state.backups.targets.get(&key.target) else { return false };
        if self != Self::Index && target.is_read_only_for(me) {
            return false;
        }

        let is_open = match self {
            Self::Lock => {
                let is_bucket = matches!(target.access.location, TargetLocation::S3 { .. });
                return is_bucket && state.may_write_to(&key.target) && target.is_reached_by(me);
            }
            Self::Index => true,
            Self::Remove | Self::ExtendLocks => state.may_write_to(&key.target),
            Self::Watch => state.notes_other_lines() && !target.settings.is_paused,
            Self::Expire | Self::Forget | Self::Repair | Self::Prune | Self::Check => {
                state.deletion_hold(&key.target).is_none()
            }
            Self::Backups | Self::Logs => state.sending_hold(key, now).is_none(),
        };

        is_open && state.backup_worker(key, now) == Some(me)
    }

    /// Whether this work cannot start beside `running` in the same repository.
    pub(super) fn waits_for(self, running: Self) -> bool {
        // These kinds of work need restic's exclusive lock. `Index` also runs alone, because its comparison
        // with the catalog could misjudge a snapshot that another job is about to report or replace.
        let is_exclusive =
            |work| matches!(work, Self::Remove | Self::Index | Self::Forget | Self::Repair | Self::Prune);
        let takes_lock = |work| !matches!(work, Self::Expire | Self::Lock | Self::ExtendLocks | Self::Watch);
        self == running
            || (self, running) == (Self::Check, Self::Backups)
            || (takes_lock(self) && takes_lock(running) && (is_exclusive(self) || is_exclusive(running)))
    }

    /// Maximum concurrent jobs for the projects of one target on one node. Each restic holds its repository's
    /// index in memory.
    pub(super) fn jobs_max(self) -> usize {
        match self {
            Self::Remove | Self::Repair | Self::Prune | Self::Check | Self::Lock | Self::ExtendLocks => 1,
            Self::Index | Self::Forget | Self::Backups => 2,
            Self::Expire | Self::Logs | Self::Watch => 4,
        }
    }

    /// The least time between the starts of two successful jobs.
    pub(super) fn interval(self) -> Duration {
        match self {
            Self::Expire | Self::Logs | Self::Lock => SHIPMENT_INTERVAL,
            Self::Watch => 2 * SHIPMENT_INTERVAL,
            // Each upload of a database's log makes the previous snapshot obsolete. Let several accumulate
            // for one `restic forget`.
            Self::Forget => 12 * SHIPMENT_INTERVAL,
            Self::Remove
            | Self::Index
            | Self::Repair
            | Self::Prune
            | Self::Check
            | Self::Backups
            | Self::ExtendLocks => Duration::ZERO,
        }
    }
}

pub(super) fn is_database(item: Subject) -> bool {
    matches!(item, Subject::Resource(key) if key.kind == Kind::Database)
}

/// What the jobs of this node are doing.
#[derive(Default)]
pub(crate) struct Activities(Mutex<BTreeMap<(RepositoryKey, Work), Activity>>);

#[derive(Clone)]
pub(super) struct Activity {
    pub(super) item: Subject,
    /// When the job started.
    pub(super) started: Instant,
    read_bytes: Arc<AtomicU64>,
    total_bytes: u64,
}

impl Backups {
    /// Returns the progress of the target's jobs. A step without a total reports elapsed seconds, and times
    /// out by itself if it makes no progress.
    pub fn progress(&self, target: &Name) -> Vec<BackupProgress> {
        let activities = lock(&self.activities.0);
        let own = activities.iter().filter(|((key, _), _)| key.target == *target);
        let progress = own.map(|(_, activity)| {
            let done_bytes = match activity.total_bytes {
                0 => activity.started.elapsed().as_secs(),
                _ => activity.read_bytes.load(Ordering::Relaxed),
            };
            BackupProgress { item: activity.item, done_bytes, total_bytes: activity.total_bytes }
        });
        progress.collect()
    }
}

/// One piece of work on one repository. It may be cancelled at any point, which kills its restic.
pub(super) struct Job {
    pub(super) backups: Backups,
    pub(super) target: Arc<TargetHandle>,
    pub(super) key: RepositoryKey,
    pub(super) work: Work,
    pub(super) started: Instant,
}

impl Job {
    /// Runs the job. Returns only errors that are not recorded in the state.
    pub(super) async fn execute(self) -> Result<()> {
        self.show(self.key.owner(), 0);
        let work = match self.work {
            Work::Remove => self.remove().boxed(),
            Work::Index => self.task(RepositoryTask::Index, self.index().boxed()).boxed(),
            Work::Expire => self.expire().boxed(),
            Work::Forget => self.forget().boxed(),
            Work::Repair => self.task(RepositoryTask::Check, self.repair().boxed()).boxed(),
            Work::Prune => self.task(RepositoryTask::Prune, self.prune().boxed()).boxed(),
            Work::Check => self.check().boxed(),
            Work::Backups => self.back_up().boxed(),
            Work::Logs => self.ship_logs().boxed(),
            Work::Lock => self.lock_objects().boxed(),
            Work::Watch => self.watch().boxed(),
            Work::ExtendLocks => self.task(RepositoryTask::ExtendLocks, self.extend_locks().boxed()).boxed(),
        };

        work.await
    }

    /// Publishes the job's current step for progress reports, and returns that step's byte counter.
    pub(super) fn show(&self, item: Subject, total_bytes: u64) -> Arc<AtomicU64> {
        let read_bytes = Arc::new(AtomicU64::new(0));
        let activity = Activity { item, started: self.started, read_bytes: read_bytes.clone(), total_bytes };
        lock(&self.backups.activities.0).insert((self.key.clone(), self.work), activity);
        read_bytes
    }

    /// The present step of another job in this repository.
    pub(super) fn activity_of(&self, work: Work) -> Option<Activity> {
        lock(&self.backups.activities.0).get(&(self.key.clone(), work)).cloned()
    }

    pub(super) async fn report(&self, report: RepositoryReport) -> Result<()> {
        self.target.report(TargetReport::Repository(self.key.project, report)).await
    }

    pub(super) fn is_permitted(&self) -> bool {
        let state = self.backups.state();
        self.target.has_current_key(&state)
            && self.work.is_permitted(&state, &self.key, self.backups.proposer.me(), self.backups.now())
    }

    fn sends(&self) -> bool {
        matches!(self.work, Work::Backups | Work::Logs)
    }

    /// Fails unless a recent probe found this target at its location. A full target passes, because it can
    /// still be maintained. A read-only one passes for a listing.
    pub(super) async fn confirm_target(&self, age_max: Duration) -> Result<()> {
        let Some(fault) = self.target.probe(age_max).boxed().await? else { return Ok(()) };
        let may_continue = match fault.kind {
            TargetFaultKind::Full => !self.sends(),
            TargetFaultKind::ReadOnly => self.work == Work::Index,
            TargetFaultKind::NodeLocked | TargetFaultKind::Unreachable | TargetFaultKind::Hung => false,
        };
        if may_continue { Ok(()) } else { bail!(fault.why) }
    }

    /// Opens the restic repository that receives new backups.
    pub(super) async fn open(&self) -> Result<OpenRepository> {
        self.open_in(self.target.directory).await
    }

    async fn open_in(&self, directory: Option<KeyDirectory>) -> Result<OpenRepository> {
        self.confirm_target(PROBE_AGE_MAX).await?;
        let open = if self.sends() {
            self.backups.open_to_send(&self.key, directory).boxed().await?
        } else {
            self.backups.open(&self.key, directory).boxed().await?
        };

        if let Remote::Bucket(bucket) = &open.connection.remote
            && bucket.needs_revival(open.repository.name()).boxed().await?
        {
            bail!(Error::Hidden);
        }

        Ok(open)
    }

    /// Opens the restic repositories of all keys, oldest first, without those that no backup has created.
    pub(super) async fn open_all(&self) -> Result<Vec<OpenRepository>> {
        let state = self.backups.state();
        let known = state.backups.repositories.get(&self.key);
        let directories = self.directories()?;

        let mut all = Vec::new();
        for directory in directories.iter().copied() {
            let open = self.open_in(directory).await?;
            let is_expected =
                directories.len() == 1 || known.is_some_and(|known| known.has_backups_in(directory));
            if is_expected || open.connection.run(open.repository.exists()).await? {
                all.push(open);
            }
        }
        Ok(all)
    }

    /// The directories that can have a restic repository of the job's project, oldest first. A project that was
    /// discovered after a rebuild has none in the directories that were added since, unless it was restored.
    pub(super) fn directories(&self) -> Result<Vec<Option<KeyDirectory>>> {
        let state = self.backups.state();
        let discovered = self.backups.discovered_passwords(&state, &self.key)?;
        let is_derived =
            discovered.is_empty() || self.key.project.is_some_and(|id| state.keys.projects.contains_key(&id));

        let mut directories = state.key_directories(&self.key.target);
        directories.retain(|directory| is_derived || discovered.contains_key(directory));
        Ok(directories)
    }

    /// Whether the project has an encryption key. A project gets one before its first backup, and keeps it
    /// until its repositories are removed.
    pub(super) fn has_key(&self) -> bool {
        let state = self.backups.state();
        if self.key.project.is_none_or(|project| state.keys.projects.contains_key(&project)) {
            return true;
        }

        let repository = state.backups.repositories.get(&self.key);
        repository.is_some_and(|repository| repository.status.sealed_password.is_some())
    }

    /// Logs a failure, and returns its text for the state.
    pub(super) fn explain(&self, item: Subject, error: &anyhow::Error) -> String {
        let why = format!("{error:#}");
        tracing::warn!(name = %self.key.target, work = ?self.work, %item, %why, "work on a backup target failed");
        let state = self.backups.state();
        match state.nodes.get(&self.backups.proposer.me()) {
            Some(node) => format!("on {}: {why}", node.profile.name),
            None => why,
        }
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        lock(&self.backups.activities.0).remove(&(self.key.clone(), self.work));
    }
}
