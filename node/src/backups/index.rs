//! Compares the catalog with the snapshots of a repository: adopts complete ones, and reports those that are gone.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use anyhow::Result;
use scp_backup::engine::{Error, Snapshot};
use scp_model::{
    Digest,
    backup::target::{BackupDescription, CatalogEntry, DAY_MS, RepositoryReport, RepositoryTask},
};
use scp_state::State;

use super::{
    about::{About, city_of},
    connect::OpenRepository,
    job::Job,
    maintain::IDS_MAX,
};

/// Maximum number of catalog entries in one report to the state. An entry has a few hundred bytes.
const ENTRIES_MAX: usize = 100;

/// Whether a snapshot was saved by this city, or by a city from which this one was rebuilt.
pub(super) fn is_own(state: &State, snapshot: &Snapshot) -> bool {
    city_of(snapshot).is_some_and(|city| {
        state.city.as_ref().is_some_and(|own| own.id == city)
            || state.backups.lineage.ancestor(city).is_some()
    })
}

impl Job {
    pub(super) async fn index(&self) -> Result<()> {
        // A listing from before a takeover has not removed the original's locks, so it must not count as the first one after it.
        let awaits_takeover = || self.backups.state().awaits_takeover(&self.key.target);
        if awaits_takeover() {
            let listed = Box::pin(self.index_once()).await;
            if awaits_takeover() {
                return listed;
            }
        }
        Box::pin(self.index_once()).await
    }

    async fn index_once(&self) -> Result<()> {
        Box::pin(self.undelete()).await?;
        if !self.has_key() {
            return Ok(());
        }
        Box::pin(self.take_over()).await?;

        let mut skipped = Vec::new();
        for open in self.open_all().await? {
            skipped.extend(Box::pin(self.compare(&open)).await?);
        }
        self.report_skipped(&skipped).await
    }

    /// Compares the catalog with one restic repository. Returns the unknown snapshots that are too damaged to be adopted.
    async fn compare(&self, open: &OpenRepository) -> Result<Vec<Snapshot>> {
        // Read the state before listing the snapshots, so that a backup made in between is not taken to be
        // missing.
        let state = self.backups.state();
        let known = state.backups.repositories.get(&self.key).cloned().unwrap_or_default();
        let listing = open.connection.run(open.repository.snapshots()).await?;
        self.report_other_lines(&listing.snapshots).await?;
        let present: BTreeSet<Digest> = match listing.clone().all() {
            // Leave corrupt snapshot files to the repository check.
            Err(Error::Damaged(why)) => {
                if state.is_inherited(&self.key) && known.status.damage.is_none() {
                    self.report(RepositoryReport::Damage(Some(why))).await?;
                }
                open.connection.run(open.repository.snapshot_ids()).await?.into_iter().collect()
            }
            all => all?.iter().map(|snapshot| snapshot.id).collect(),
        };

        let expected =
            known.catalog.values().filter(|entry| entry.directory == open.repository.name().directory());
        let gone: Vec<Digest> =
            expected.map(|entry| entry.snapshot).filter(|id| !present.contains(id)).collect();
        let mut unknown = listing.snapshots;
        unknown.retain(|snapshot| {
            !known.knows(&snapshot.id) && !known.is_broken(&snapshot.id) && is_own(&state, snapshot)
        });
        let unknown = Box::pin(self.trusted(open, unknown)).await?;

        if !gone.is_empty() {
            // Verify the target's identity before reporting snapshots as gone: another backup disk of this
            // city may have been mounted at the same path since the last probe.
            self.confirm_target(Duration::ZERO).await?;
        }
        for batch in gone.chunks(IDS_MAX) {
            self.report(RepositoryReport::Gone(batch.to_vec())).await?;
        }

        // The listing before each scheduled run leaves the structure to the daily check. A request resets this time.
        let listed_at = known.status.done_at.get(&RepositoryTask::Index);
        let is_routine =
            gone.is_empty() && listed_at.is_some_and(|at| self.backups.now().since_ms(*at) < DAY_MS);
        if !is_routine && !present.is_empty() && self.looks_for_damage() {
            let damage = open.connection.run(open.repository.check_structure()).await;
            match damage {
                Ok(None) => {}
                Ok(why) => self.report(RepositoryReport::Damage(why)).await?,
                // Only log this. If the failure persists, the daily check reports it.
                Err(error) => tracing::warn!(%error, "the structure of a repository cannot be checked"),
            }
        }
        if unknown.is_empty() { Ok(Vec::new()) } else { self.adopt(open, unknown).await }
    }

    /// Whether the job checks the repository for new damage. It does not while deletions in the target are
    /// suspended, because no repair could follow, and another city may be pruning the repository.
    fn looks_for_damage(&self) -> bool {
        let state = self.backups.state();
        let repository = state.backups.repositories.get(&self.key);
        state.deletion_hold(&self.key.target).is_none()
            && repository.is_some_and(|repository| repository.status.damage.is_none())
    }

    /// Adds unknown snapshots to the catalog, and forgets those that are definitely unfinished. Returns those
    /// with lost or corrupt data, which are left to the repository check.
    async fn adopt(&self, open: &OpenRepository, mut unknown: Vec<Snapshot>) -> Result<Vec<Snapshot>> {
        let OpenRepository { connection, repository, .. } = open;
        let ids: Vec<Digest> = unknown.iter().map(|snapshot| snapshot.id).collect();
        let broken = connection.run(repository.broken_snapshots(&ids)).await?;
        let mut skipped: Vec<Snapshot> =
            unknown.iter().filter(|snapshot| broken.contains(&snapshot.id)).cloned().collect();
        unknown.retain(|snapshot| !broken.contains(&snapshot.id));

        let reader = connection.run(repository.reader()).await?;
        let mut entries = Vec::new();
        let mut incomplete = Vec::new();
        let mut chains = BTreeMap::<Vec<String>, BackupDescription>::new();
        while let Some(snapshot) = unknown.pop() {
            let backup = if let Some(newest) = chains.get(&snapshot.tags) {
                // A newer snapshot of the same database log supersedes this snapshot. Undeleting a repository brings
                // back thousands of these, so add them to the catalog without reading them, and let them expire.
                BackupDescription { at: snapshot.time, data_bytes: 0, ..newest.clone() }
            } else {
                match connection.run(reader.is_complete(snapshot.id)).await {
                    Ok(true) => {
                        let opened = connection.run(reader.open(snapshot.id)).await?;
                        About::of(opened.manifest())?.backup
                    }
                    Ok(false) => {
                        incomplete.push(snapshot.id);
                        continue;
                    }
                    Err(error @ (Error::Unreadable { .. } | Error::Damaged(_))) => {
                        tracing::warn!(snapshot = %snapshot.id, %error, "a backup cannot be read, and is not listed");
                        if error.damage().is_some() && self.looks_for_damage() {
                            self.report(RepositoryReport::Damage(error.damage())).await?;
                        }
                        skipped.push(snapshot);
                        continue;
                    }
                    Err(error) => return Err(error.into()),
                }
            };

            if snapshot.tag("chain").is_some() {
                chains.entry(snapshot.tags).or_insert_with(|| backup.clone());
            }

            entries.push(CatalogEntry {
                snapshot: snapshot.id,
                backup,
                added_bytes: 0,
                directory: repository.name().directory(),
            });
        }
        for batch in entries.chunks(ENTRIES_MAX) {
            self.report(RepositoryReport::Adopted(batch.to_vec())).await?;
        }

        let state = self.backups.state();
        let may_write = state.backup_writer(&self.key, self.backups.now()).is_some();
        if may_write && state.deletion_hold(&self.key.target).is_none() {
            connection.run(repository.forget(&incomplete)).await?;
        }
        Ok(skipped)
    }
}
