//! Executes the due backups and the log shipments of a repository, and reports each result.

use std::{sync::atomic::Ordering, time::Duration};

use anyhow::{Context, Result, anyhow, bail};
use futures::FutureExt;
use scp_backup::engine::{Error, SaveOptions, Tree};
use scp_model::{
    Digest, Kind, ResourceKey, Subject, Timestamp,
    backup::target::{BackupTicket, CatalogEntry, MINUTE_MS, RepositoryReport},
};
use scp_state::State;
use tokio::time::sleep;

use super::{
    about::{About, SETTINGS},
    connect::OpenRepository,
    job::{Job, SHIPMENT_INTERVAL, Work, is_database},
    service::LEASE,
    settings,
    volumes::AwaitedShares,
};

/// Extra wait after another node's lease on a repository expires, because that node only checks its lease periodically.
const LEASE_MARGIN: Duration = Duration::from_secs(10);

impl Job {
    pub(super) async fn back_up(&self) -> Result<()> {
        self.claim().await?;
        let due = self.backups.state().backups_due_in(&self.key, self.backups.now());
        let items: Vec<_> = due.into_iter().map(|due| (due.item, Some(due.ticket))).collect();
        self.save_items(items).await
    }

    pub(super) async fn ship_logs(&self) -> Result<()> {
        let items = self.shipments();
        if !items.is_empty() {
            self.claim().await?;
        }
        self.save_items(items).await
    }

    /// Lists the databases whose logs are due to be shipped. A database needs a successful backup before its
    /// log can be shipped. If a long backup run is delaying that backup, the database is listed with a
    /// `BackupTicket`, so that this job makes the backup.
    fn shipments(&self) -> Vec<(Subject, Option<BackupTicket>)> {
        let state = self.backups.state();
        let now = self.backups.now();
        let run = self.activity_of(Work::Backups);

        let mut items = Vec::new();
        let mut shipped = Vec::new();
        for (id, until) in state.log_shipments(&self.key, now) {
            let item = Subject::Resource(ResourceKey { kind: Kind::Database, id });
            shipped.push(item);
            if now.since_ms(until) >= MINUTE_MS {
                items.push((item, None));
            }
        }

        if run.as_ref().is_some_and(|run| run.started.elapsed() >= SHIPMENT_INTERVAL) {
            let due = state.backups_due_in(&self.key, now).into_iter();
            let stopped = due.filter(|due| is_database(due.item) && !shipped.contains(&due.item));
            items.extend(stopped.map(|due| (due.item, Some(due.ticket))));
        }

        if let Some(run) = &run {
            items.retain(|(item, _)| run.item != *item);
        }
        items
    }

    async fn claim(&self) -> Result<()> {
        let state = self.backups.state();
        let me = self.backups.proposer.me();
        if state.may_send_backups(&self.key, me, self.backups.now()) {
            return Ok(());
        }

        // Wait until the lease of the node that last worked on this repository has expired: that node may be cut off
        // but still initializing it. The city's first repository is exempt, because it is initialized with the target.
        let directory = self.target.directory;
        let is_initialized = self.key.project.is_none() && directory.is_none();
        let repository = state.backups.repositories.get(&self.key);
        let may_be_initializing = repository.is_some_and(|repository| {
            !repository.has_backups_in(directory) && repository.status.worker.is_some()
        });
        if !is_initialized && may_be_initializing {
            sleep(LEASE + LEASE_MARGIN).await;
        }

        self.report(RepositoryReport::Claim).await
    }

    async fn save_items(&self, items: Vec<(Subject, Option<BackupTicket>)>) -> Result<()> {
        // Once one item has timed out on the target, fail the remaining items immediately.
        let mut stalled: Option<Error> = None;
        let mut awaited: AwaitedShares = items.iter().map(|(item, _)| (*item, None)).collect();
        for (item, ticket) in items {
            self.show(item, 0);
            let saved = match stalled.clone() {
                Some(error) => Err(anyhow!(error)),
                None => Saver { job: self, item, ticket }.execute(&mut awaited).await,
            };

            let Err(error) = saved else { continue };
            let cause = error.downcast_ref::<Error>().cloned();
            if stalled.is_none() && !matches!(cause, None | Some(Error::Source { .. } | Error::Busy(_))) {
                self.target.probe(Duration::ZERO).await?;
            }
            stalled = cause.filter(|cause| matches!(cause, Error::Unreachable(_)));

            // If this node has lost its permission to run the job, record no failure, so that the items stay
            // due for a node that can reach the target.
            if !self.is_permitted() {
                return Err(error);
            }

            if self.backups.state().saved_object(item).is_some() {
                self.report(RepositoryReport::Failed { ticket, item, why: self.explain(item, &error) })
                    .await?;
            }
        }

        Ok(())
    }
}

/// Backs up one object into a restic snapshot.
pub(super) struct Saver<'a> {
    pub(super) job: &'a Job,
    pub(super) item: Subject,
    /// Issued by the state for a due backup, and returned with its result. `None` when only shipping a database's log.
    pub(super) ticket: Option<BackupTicket>,
}

impl Saver<'_> {
    async fn execute(&self, awaited: &mut AwaitedShares) -> Result<()> {
        match self.item {
            Subject::City => self.save_city().boxed().await,
            Subject::Project(_) => self.save_project().boxed().await,
            Subject::Resource(ResourceKey { kind: Kind::Database, id }) => {
                self.save_database(id).boxed().await
            }
            Subject::Vm(_) | Subject::Resource(_) => self.save_volumes(awaited).boxed().await,
            other => bail!("{other} has no backups"),
        }
    }

    pub(super) fn about(&self, state: &State, at: Timestamp) -> Result<About> {
        let backup = state.describe_backup(self.item, at).context("it was deleted")?;
        Ok(About { backup, database: None, audit: Vec::new() })
    }

    /// The item's intact backups, the oldest first, without those that a wrong clock has put into the future.
    pub(super) fn earlier<'s>(&self, state: &'s State) -> Vec<&'s CatalogEntry> {
        let mut entries =
            state.backup_history(&self.job.key).map(|history| history.intact(self.item)).unwrap_or_default();
        entries.retain(|entry| entry.backup.at.since_ms(self.job.backups.now()) <= MINUTE_MS);
        entries
    }

    /// Chooses restic's parent snapshot, whose unchanged files are not read again. That is the newest
    /// snapshot with the same key; for a database, preferably one based on the same full backup.
    pub(super) fn parent(&self, about: &About) -> Option<Digest> {
        let state = self.job.backups.state();
        let start = about.backup.chain.as_ref().map(|chain| chain.started_at);
        let earlier =
            self.earlier(&state).into_iter().filter(|entry| entry.directory == self.job.target.directory);
        let has_same_start =
            |entry: &CatalogEntry| entry.backup.chain.as_ref().map(|chain| chain.started_at) == start;
        // Of equally good entries, `max_by_key` returns the last, which is the newest.
        let parent = earlier.max_by_key(|entry| has_same_start(entry));
        let rereads = self.ticket.is_some_and(|ticket| ticket.rereads);
        if rereads { None } else { parent.map(|entry| entry.snapshot) }
    }

    /// Builds a file tree with the backup's description and the item's settings.
    pub(super) async fn tree(&self, state: &State, about: &About) -> Result<Tree> {
        let mut tree = Tree::new(serde_json::to_value(about)?);
        if self.item != Subject::City {
            let json = settings::of(&self.job.backups, state, self.item).boxed().await?;
            tree.add_bytes(SETTINGS, json)?;
        }
        Ok(tree)
    }

    pub(super) async fn store(
        &self,
        open: &OpenRepository,
        about: &About,
        tree: Tree,
    ) -> Result<CatalogEntry, Error> {
        // The tree's contents are fixed by now, so they are from before any replacement that this check misses.
        if !self.job.target.has_current_key(&self.job.backups.state()) {
            return Err(Error::Failed("the recovery code was replaced meanwhile".into()));
        }

        let read_bytes = self.job.show(self.item, tree.manifest().data_bytes());
        let options =
            SaveOptions { tags: about.tags(), time: about.backup.at, parent: self.parent(about), read_bytes };
        let saved = open.connection.run(open.repository.save(tree, &options)).await?;
        self.job.target.has_new_files.store(true, Ordering::Relaxed);
        self.job.show(self.item, 0);
        Ok(CatalogEntry {
            snapshot: saved.snapshot,
            backup: about.backup.clone(),
            added_bytes: saved.added_bytes,
            directory: open.repository.name().directory(),
        })
    }

    /// Reports a snapshot to the state. If `completeness` is an error, the snapshot enters the catalog, but
    /// the item's backup still counts as failed.
    pub(super) async fn finish(&self, entry: CatalogEntry, completeness: Result<()>) -> Result<()> {
        let ticket = if completeness.is_ok() { self.ticket } else { None };
        self.job.report(RepositoryReport::Saved { ticket, entry }).await?;
        completeness
    }
}
