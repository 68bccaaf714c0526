//! Runs the backups of a database beside its primary, as four loops that never wait for each other:
//!
//! ```text
//!   archive.rs       each minute: closed logs and a checkpoint        publishes the catalog
//!   maintain.rs      syncs holders, makes full backups and markers, removes what has expired
//!   test_restore.rs  restores a random marker's moment
//!   rehearsal.rs     restores the last moment, and converts it to a later major version
//! ```

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use scp_model::{
    NodeId, Timestamp,
    database::{
        self, Backup, LOG_NOT_ARCHIVED,
        endpoint::NodeAddress,
        upgrade::{Period, UpgradeReport},
    },
};
use tokio::{
    sync::{Mutex, Notify, watch},
    task::AbortHandle,
};

use super::{BackupStores, Rehearsal, catalog::Catalog, remote::Kept};
use crate::engine::{Engine, Site};

/// Interval between log archives, which bounds the data lost if all members of a database are lost.
pub(super) const INTERVAL: Duration = Duration::from_secs(60);
/// Retry delay after a failure, which is usually transient.
pub(super) const RETRY_AFTER: Duration = Duration::from_secs(10);
/// If the archive is this far behind, it counts as stuck even though no error has occurred.
const LATE_AFTER_MS: u64 = 10 * 60 * 1000;

/// The part of a database's desired state that backups depend on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BackupSpec {
    /// The members' nodes, each with whether it is the primary.
    pub(crate) members: BTreeMap<NodeId, bool>,
    /// The last full backup must be newer than this time.
    pub(crate) full_after: Timestamp,
    pub(crate) kept_moments: super::catalog::KeptMoments,
    pub(crate) rehearsal: Option<Rehearsal>,
}

/// The backup task of a primary. It runs until it is dropped.
pub(crate) struct Keeper {
    keeping: Arc<Keeping>,
    task: AbortHandle,
}

impl Drop for Keeper {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// State shared by the backup loops.
pub(super) struct Keeping {
    pub(super) engine: Arc<dyn Engine>,
    pub(super) kind: database::Engine,
    pub(super) site: Site,
    pub(super) backup_stores: BackupStores,
    pub(super) wanted: watch::Sender<BackupSpec>,
    /// The result of the latest log archiving run; `None` before the first.
    pub(super) archived: watch::Sender<Option<Arc<Archived>>>,
    pub(super) report: watch::Sender<Report>,
    /// Triggers archiving the logs and publishing the catalog ahead of schedule.
    pub(super) archive_now: Notify,
    /// Held while a new file is uploaded to all backup servers, so that the periodic sync does not upload it
    /// a second time.
    pub(super) uploads: Mutex<()>,
}

pub(super) struct Archived {
    pub(super) catalog: Catalog,
    /// All log files up to this position that the member still had are archived.
    pub(super) end: u64,
}

#[derive(Default)]
pub(super) struct Report {
    pub(super) backup: Backup,
    pub(super) archive_error: Option<String>,
    pub(super) maintenance_error: Option<String>,
    pub(super) test_restore_error: Option<String>,
    pub(super) verification_error: Option<String>,
    pub(super) rehearsal: Option<UpgradeReport>,
}

pub(crate) fn now() -> Timestamp {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    Timestamp(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

impl Keeper {
    pub(crate) fn begin(
        engine: Arc<dyn Engine>,
        kind: database::Engine,
        site: Site,
        backup_stores: BackupStores,
        wanted: BackupSpec,
    ) -> Self {
        let keeping = Arc::new(Keeping::new(engine, kind, site, backup_stores, wanted));
        let shared = keeping.clone();
        let task = tokio::spawn(async move {
            // Wait for the start time of the current backup period. If this node's clock is behind the former
            // primary's, new files would otherwise be dated in the previous period.
            tokio::time::sleep(Duration::from_millis(shared.site.period.since.since_ms(now()))).await;
            tokio::join!(
                shared.run_archive(),
                shared.run_maintenance(),
                shared.run_test_restores(),
                shared.run_rehearsals()
            );
        });
        Self { keeping, task: task.abort_handle() }
    }

    /// Archives the remaining log of an engine that accepts no more writes. Returns the time of the last
    /// file, up to which everything can be restored.
    pub(crate) async fn complete(
        engine: Arc<dyn Engine>,
        kind: database::Engine,
        site: Site,
        backup_stores: BackupStores,
        wanted: BackupSpec,
    ) -> io::Result<Timestamp> {
        let keeping = Keeping::new(engine, kind, site, backup_stores, wanted);
        keeping.archive(&mut None).await?;

        // Archive a second time, so that a checkpoint is the newest file. Each run dates its log files later
        // than its checkpoint, and the second run has no log files.
        let until = keeping.archive(&mut None).await?;
        let archived = keeping.archived.borrow().clone().expect("a round publishes its catalog");
        let catalog = archived.catalog.clone().within(Period { until: Some(until), ..keeping.site.period });
        let is_complete = catalog.newest_full().is_some_and(|full| catalog.complete_until(full) >= until);
        if !is_complete {
            return Err(io::Error::other("its backups have a gap. Try again after the next full backup"));
        }
        Ok(until)
    }

    /// Ends the task, and archives what the engine has committed since its last round.
    pub(crate) async fn finish(self) -> io::Result<()> {
        let keeping = self.keeping.clone();
        drop(self);

        // The checkpoint of a round is dated before its log files, so only a second one covers them.
        keeping.archive(&mut None).await?;
        keeping.archive(&mut None).await.map(drop)
    }

    pub(crate) fn rehearsal(&self) -> Option<UpgradeReport> {
        self.keeping.report.borrow().rehearsal.clone()
    }

    pub(crate) fn want(&self, wanted: BackupSpec) {
        let has_changed = self.keeping.wanted.send_if_modified(|current| {
            let has_changed = *current != wanted;
            *current = wanted;
            has_changed
        });
        if has_changed {
            self.keeping.archive_now.notify_one();
        }
    }

    /// Returns the state of the backups, and the reason if they are behind.
    pub(crate) fn done(&self) -> (Backup, Option<String>) {
        let report = self.keeping.report.borrow();
        let is_late = report.backup.full_at.0 > 0 && now().since_ms(report.backup.until) > LATE_AFTER_MS;
        let late = is_late.then(|| {
            let why =
                report.maintenance_error.as_deref().unwrap_or("the last ten minutes cannot be restored yet");
            format!("{LOG_NOT_ARCHIVED}: {why}")
        });
        let errors = [
            &report.archive_error,
            &late,
            &report.maintenance_error,
            &report.test_restore_error,
            &report.verification_error,
        ];
        (report.backup.clone(), errors.into_iter().flatten().next().cloned())
    }
}

impl Keeping {
    fn new(
        engine: Arc<dyn Engine>,
        kind: database::Engine,
        site: Site,
        backup_stores: BackupStores,
        wanted: BackupSpec,
    ) -> Self {
        Self {
            engine,
            kind,
            site,
            backup_stores,
            wanted: watch::Sender::new(wanted),
            archived: watch::Sender::default(),
            report: watch::Sender::default(),
            archive_now: Notify::new(),
            uploads: Mutex::default(),
        }
    }

    /// Returns the database's backup servers that respond, with the files that they store.
    pub(super) async fn holders(&self) -> io::Result<Vec<Kept>> {
        let members = self.wanted.borrow().members.clone();
        self.backup_stores.kept(self.site.database, &members).await
    }

    /// Stores an empty backup file, whose name carries all its information, on the server `place`.
    pub(super) async fn put_name(&self, place: NodeAddress, name: &str) -> io::Result<()> {
        self.backup_stores
            .put(place, self.site.database, self.site.backup_keys(), name, &mut &[][..], async { Ok(()) })
            .await
    }

    /// Stores a new file on every backup server that accepts it. One success is enough: the periodic sync
    /// copies it to the others, or reports why it cannot.
    pub(super) async fn put_everywhere<F: Future<Output = io::Result<()>>>(
        holders: &[Kept],
        put: impl Fn(NodeAddress) -> F,
    ) -> io::Result<()> {
        let outcomes = futures::future::join_all(holders.iter().map(|holder| put(holder.place))).await;
        outcomes.into_iter().reduce(Result::or).unwrap_or_else(|| Err(io::Error::other("no server is up")))
    }

    /// Stores an empty file with this name on the backup servers, and triggers an archiving run, which
    /// publishes the updated catalog.
    pub(super) async fn record(&self, name: &str) -> io::Result<()> {
        let _uploading = self.uploads.lock().await;
        Self::put_everywhere(&self.holders().await?, |place| self.put_name(place, name)).await?;
        self.archive_now.notify_one();
        Ok(())
    }
}
