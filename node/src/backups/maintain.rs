//! Expiry, checks, repairs, pruning, object locks and the removal of a repository.
//!
//! ```text
//! check ─ damage ─▶ repair ─┬─ nothing is missing ─▶ intact
//!                           └─ broken snapshots ─▶ new backups heal them, or the state gives them up ─▶ repair
//! ```

use std::{sync::atomic::Ordering, time::Duration};

use anyhow::{Context, Result, bail};
use futures::{FutureExt, TryStreamExt, future::BoxFuture};
use scp_backup::{
    engine::{Damage, Error},
    rest::{FileKind, RepositoryName, Storage, View},
    s3::{LOCK_EXTRA_S, Protection},
};
use scp_model::{
    Digest, Timestamp,
    backup::target::{
        DAY_MS, HOUR_MS, RepositoryReport, RepositoryStatus, RepositoryTask, TargetLocation, TargetLocks,
        TargetReport,
    },
};

use super::{
    connect::{OpenRepository, Remote},
    index::is_own,
    job::{Job, PROBE_AGE_MAX, Work},
    setup::lock_period_s,
};

/// Maximum number of ids in one report.
pub(super) const IDS_MAX: usize = 5000;

impl Job {
    /// Executes a task, and reports its result.
    pub(super) async fn task(&self, task: RepositoryTask, work: BoxFuture<'_, Result<()>>) -> Result<()> {
        self.report_task(task, work.await.err()).await
    }

    async fn report_task(&self, task: RepositoryTask, error: Option<anyhow::Error>) -> Result<()> {
        let failure = match error {
            // This node has lost its permission to run the job. Record no failure, so that the task stays due
            // for a node that can reach the target.
            Some(error) if !self.is_permitted() => return Err(error),
            Some(error) => Some(self.explain(self.key.owner(), &error)),
            None => None,
        };
        self.report(RepositoryReport::Maintained { task, failure }).await
    }

    fn status(&self) -> RepositoryStatus {
        let state = self.backups.state();
        let repository = state.backups.repositories.get(&self.key);
        repository.map(|repository| repository.status.clone()).unwrap_or_default()
    }

    pub(super) async fn expire(&self) -> Result<()> {
        let expiring = self.backups.state().expiring_backups(&self.key, self.backups.now());
        for batch in expiring.chunks(IDS_MAX) {
            self.report(RepositoryReport::Expired(batch.to_vec())).await?;
        }
        Ok(())
    }

    pub(super) async fn forget(&self) -> Result<()> {
        let repositories = self.open_all().await?;
        let expired = self.backups.state().snapshots_to_forget(&self.key);
        for batch in expired.chunks(IDS_MAX) {
            for OpenRepository { connection, repository, .. } in &repositories {
                match connection.run(repository.forget(batch)).await {
                    // If the repository is missing, its snapshots are gone too. But first rule out that the whole
                    // target is missing, as with an unmounted disk.
                    Err(Error::Missing) => self.confirm_target(Duration::ZERO).await?,
                    forgotten => forgotten.context("expired backups cannot be deleted")?,
                }
            }
            self.report(RepositoryReport::Gone(batch.to_vec())).await?;
        }

        Ok(())
    }

    pub(super) async fn prune(&self) -> Result<()> {
        for open in self.open_all().await? {
            let pruned = open.connection.run(open.repository.prune()).await;
            // A partner's refusal ends restic's run, so the prune cannot fall back by itself.
            if matches!(&pruned, Err(Error::Failed(why)) if why.contains("quota")) {
                open.connection.run(open.repository.prune_whole_packs()).await?;
            } else {
                pruned?;
            }
            self.target.has_new_files.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Checks the repository. If it finds damage, the task stays due, and continues as a
    /// [repair](Self::repair).
    pub(super) async fn check(&self) -> Result<()> {
        match self.find_damage().await.map(|mut damaged| damaged.pop()) {
            Ok(Some((_, damage))) => self.report(RepositoryReport::Damage(Some(damage.detail))).await,
            checked => self.report_task(RepositoryTask::Check, checked.err()).await,
        }
    }

    /// Returns the damaged restic repositories. After newly reported damage it reads all data; otherwise only a
    /// part, chosen by the date of the previous check.
    async fn find_damage(&self) -> Result<Vec<(OpenRepository, Damage)>> {
        let day = self.status().done_at.get(&RepositoryTask::Check).map_or(0, |at| at.0 / DAY_MS);
        let percent = self.target.record()?.settings.read_percent.unwrap_or(100);
        let reads_all = self.work == Work::Repair && self.backups.state().has_new_damage(&self.key);

        let mut damaged = Vec::new();
        for open in self.open_all().await? {
            let damage = if reads_all {
                // Refresh the index first, or the check would retry each lost pack file.
                open.connection.run(open.repository.refresh_index()).await?;
                self.target.has_new_files.store(true, Ordering::Relaxed);
                open.connection.run(open.repository.check_all()).await?
            } else {
                open.connection.run(open.repository.check(day, percent)).await?
            };

            if let Some(damage) = damage {
                damaged.push((open, damage));
            } else {
                self.destroy_deleted(&open.connection.remote, open.repository.name()).await?;
            }
        }
        Ok(damaged)
    }

    pub(super) async fn repair(&self) -> Result<()> {
        let damaged = self.find_damage().await?;
        if damaged.is_empty() {
            return self.report(RepositoryReport::Damage(None)).await;
        }

        let mut broken = Vec::new();
        for (OpenRepository { connection, repository, .. }, damage) in &damaged {
            let relayed: Option<&dyn Storage> = match &connection.remote {
                Remote::Partner(storage) => Some(storage),
                Remote::None | Remote::Bucket(_) => None,
            };
            connection.run(repository.repair(damage, relayed)).await?;
            self.target.has_new_files.store(true, Ordering::Relaxed);

            let listed = connection.run(repository.snapshots()).await?.all()?;
            let state = self.backups.state();
            let own: Vec<Digest> = listed
                .iter()
                .filter(|snapshot| is_own(&state, snapshot))
                .map(|snapshot| snapshot.id)
                .collect();
            broken.extend(connection.run(repository.broken_snapshots(&own)).await?);
        }

        let is_explained = !broken.is_empty();
        self.report(RepositoryReport::Broken(broken)).await?;
        self.index().boxed().await?;
        if is_explained {
            return Ok(());
        }
        if let Some((_, remaining)) = self.find_damage().await?.pop() {
            bail!(Error::Damaged(remaining.detail));
        }
        self.report(RepositoryReport::Damage(None)).await
    }

    /// Sets S3 object locks on a bucket's objects. Does nothing for other kinds of target.
    pub(super) async fn lock_objects(&self) -> Result<()> {
        let target = self.target.record()?;
        let (connection, _) = self.backups.connect(&self.key.target).await?;
        let Remote::Bucket(bucket) = &connection.remote else { return Ok(()) };

        let previous = Protection { listed_at: target.locks.listed_at, until: target.locks.until };
        self.target.has_new_files.store(false, Ordering::Relaxed);
        let locked = bucket.protect(lock_period_s(target.settings.retention), previous).boxed().await;
        self.target.has_new_files.fetch_or(locked.is_err(), Ordering::Relaxed);

        let Protection { listed_at, until } = locked.context("the backups are saved, but not locked")?;
        self.target.report(TargetReport::Locks(TargetLocks { listed_at, until })).await
    }

    /// Extends the object locks that protect a bucket's files from deletion; for a partner city, the periodic probe
    /// does that. Also permanently removes the deleted restic lock files that each probe leaves in the bucket.
    pub(super) async fn extend_locks(&self) -> Result<()> {
        self.confirm_target(PROBE_AGE_MAX).await?;
        self.lock_objects().await?;
        if self.backups.state().deletion_hold(&self.key.target).is_none() {
            let (connection, _) = self.backups.connect(&self.key.target).await?;
            self.destroy_deleted(&connection.remote, RepositoryName::Recovery).await?;
        }
        Ok(())
    }

    /// Permanently removes a bucket's deleted files whose object locks have expired. Returns the number that
    /// are still locked.
    async fn destroy_deleted(&self, remote: &Remote, name: RepositoryName) -> Result<u64> {
        let Remote::Bucket(bucket) = remote else { return Ok(0) };
        let lock_s = lock_period_s(self.target.record()?.settings.retention);
        Ok(bucket.remove_expired(name, lock_s).boxed().await?)
    }

    pub(super) async fn remove(&self) -> Result<()> {
        match self.erase().await {
            Ok(locked_until) => self.report(RepositoryReport::Removed { locked_until }).await,
            Err(error) => self.report_task(RepositoryTask::Remove, Some(error)).await,
        }
    }

    /// Erases the repository. Returns when to check again, if object locks still prevent the removal of some
    /// data. Only the first call needs the project's key.
    async fn erase(&self) -> Result<Option<Timestamp>> {
        let is_first = self.status().locked_until.is_none();
        if is_first && self.has_key() {
            for open in self.open_all().await? {
                open.connection.run(open.repository.erase()).await?;
            }
        }

        self.confirm_target(PROBE_AGE_MAX).await?;
        let target = self.target.record()?;
        let mut remains = false;
        for directory in self.backups.state().key_directories(&self.key.target) {
            let name = RepositoryName::new(directory, self.key.project);
            remains |= self.retains_deleted(&target.access.location, name).await?;
        }

        let is_partner = matches!(target.access.location, TargetLocation::Partner { .. });
        let extra_s = if is_partner { 0 } else { LOCK_EXTRA_S };
        let lock_ms =
            (self.backups.lock_s(&target.access.location, target.settings.retention) + extra_s) * 1000;
        if !remains {
            return Ok(None);
        }

        let wait_ms = if is_first { lock_ms + HOUR_MS } else { DAY_MS };
        Ok(Some(self.backups.now().plus_ms(wait_ms)))
    }

    /// Whether the location retains deleted data of a repository, after destroying what a bucket has unlocked.
    async fn retains_deleted(&self, location: &TargetLocation, name: RepositoryName) -> Result<bool> {
        if let TargetLocation::Partner { city } = location {
            let history =
                self.backups.vaults.partner_storage(city.clone(), View::History { to: None }, |_, _, _| None);
            let pack = history.list(name, FileKind::Pack).try_next().await?;
            return Ok(pack.is_some());
        }

        let (connection, _) = self.backups.connect(&self.key.target).await?;
        Ok(self.destroy_deleted(&connection.remote, name).await? > 0)
    }
}
