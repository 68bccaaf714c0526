//! Erases and confirms what is listed as left behind on this server: backups of databases that it no longer holds, and audit
//! files with user data. The backups of an erased project are removed without the usual delay.
//! From format level 4 on, it also lets the backups of databases use added disks.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, Result};
use scp_database::{BackupFolders, Databases};
use scp_model::{
    Actor, Command, ResourceId, Unit,
    command::ConfirmErasure,
    compliance::{
        holding::Holding,
        outside::{CopyContent, CopyPlace, DELETED_BACKUPS_KEPT_MS, OutsideCopy},
    },
};
use scp_state::State;

use crate::{consensus::proposer::Proposer, startup::services::Service};

const INTERVAL: Duration = Duration::from_secs(10);
/// How long a server that has just joined may still be fetching older audit entries.
const AUDIT_FETCHED_MS: u64 = 24 * 3600 * 1000;

pub struct Leftovers {
    pub proposer: Proposer,
    pub data_dir: PathBuf,
    pub databases: Option<Arc<Databases>>,
}

/// The data that must be gone from this server before a leftover copy is confirmed as removed.
enum Check {
    Backups { database: ResourceId, has_expired: bool },
    AuditEntries { last_index: u64 },
}

impl Service for Leftovers {
    const NAME: &str = "leftovers";

    async fn reconcile(&mut self) -> Result<()> {
        let state = self.proposer.published.state();
        let me = self.proposer.me();

        if self.databases.is_some() {
            self.allow_added_disks().await;
        }

        let has_test_restore = !self.remove_test_restore(&state).await?;
        let mut checks = Vec::new();
        for (number, copy) in state.outside_copies() {
            let is_here = matches!(copy.place, CopyPlace::Server { node, .. } if node == me);
            // Do not confirm an erasure while a test restore runs, because that holds a full copy of a database.
            if !is_here || (has_test_restore && is_backup_of_erased(&state, copy)) {
                continue;
            }
            if let Some(check) = self.plan_check(&state, copy) {
                checks.push((number, check));
            }
        }

        let data_dir = self.data_dir.clone();
        if checks.is_empty() && state.residency.erasures.is_empty() {
            return Ok(());
        }

        let erase = move || -> io::Result<Vec<u64>> {
            remove_erased(&state, &data_dir)?;
            let mut gone = Vec::new();
            for (number, check) in &checks {
                if check.settle(&data_dir)? {
                    gone.push(*number);
                }
            }
            Ok(gone)
        };

        let copies = tokio::task::spawn_blocking(erase)
            .await?
            .context("data that was left behind cannot be erased")?;
        if !copies.is_empty() {
            let confirm = Command::ConfirmErasure(ConfirmErasure { copies, node: Some(me) });
            self.proposer.command(Actor::Node(me), confirm).await?.result?;
        }

        Ok(())
    }

    async fn wait(&mut self) {
        tokio::time::sleep(INTERVAL).await;
    }
}

impl Leftovers {
    /// Returns what must be gone before a copy is confirmed as removed, or `None` if it cannot be confirmed now.
    fn plan_check(&self, state: &State, copy: &OutsideCopy) -> Option<Check> {
        let age_ms = self.proposer.clock.now().since_ms(copy.since);
        match copy.content {
            CopyContent::Holding(Holding::Backup(database)) => {
                // Do not confirm an erasure while a database member may still run, because it could write another
                // backup file.
                let may_run = state.holdout(Unit::Member(database)).is_some();
                let is_needed = state.needs_fetched(database, self.proposer.clock.now());
                if is_needed == Some(true) || (may_run && is_erased(state, database)) {
                    return None;
                }

                let is_deleted = !state.storage.databases.contains_key(&database);
                let is_old = age_ms >= DELETED_BACKUPS_KEPT_MS
                    || state.has_outlived_fetched(database)
                    || is_needed == Some(false);
                Some(Check::Backups { database, has_expired: is_deleted && is_old })
            }
            CopyContent::AuditEntries { last_index } if age_ms >= AUDIT_FETCHED_MS => {
                Some(Check::AuditEntries { last_index })
            }
            CopyContent::Holding(_) | CopyContent::Object(_) | CopyContent::AuditEntries { .. } => None,
        }
    }

    /// Lets database backups use added disks. A failure is only logged, so that a full disk does not prevent
    /// the erasures that would free space.
    async fn allow_added_disks(&self) {
        let backup_store = scp_database::paths::backup_store(&self.data_dir.join("databases"));
        let allowed =
            tokio::task::spawn_blocking(move || BackupFolders::allow_added_disks(&backup_store)).await;
        if let Ok(Err(error)) = allowed {
            tracing::warn!(%error, "the backups of databases stay on the system disk");
        }
    }

    /// Removes the files of the last test restore whenever any database is erased, because nothing records
    /// which database they came from. Returns false if a test restore is running.
    async fn remove_test_restore(&self, state: &State) -> Result<bool> {
        let is_awaited = state.outside_copies().any(|(_, copy)| {
            is_backup_of_erased(state, copy)
                && matches!(copy.place, CopyPlace::Server { node, .. } if node == self.proposer.me())
        });

        match &self.databases {
            Some(databases) if is_awaited => {
                databases.remove_test_restore().await.context("a test restore cannot be erased")
            }
            Some(_) | None => Ok(true),
        }
    }
}

fn is_backup_of_erased(state: &State, copy: &OutsideCopy) -> bool {
    matches!(copy.content, CopyContent::Holding(Holding::Backup(database)) if is_erased(state, database))
}

fn is_erased(state: &State, database: ResourceId) -> bool {
    let erasures = &state.residency.erasures;
    // A project's erasure does not list databases that were purged before it began. Recognise those by the
    // project recorded with their leftover backups.
    let was_purged = || {
        state.outside_copies().any(|(_, copy)| {
            copy.content == CopyContent::Holding(Holding::Backup(database))
                && copy.project.as_ref().is_some_and(|(project, _)| erasures.contains_key(project))
        })
    };

    // Check that the database is really gone: clients choose ids, so a later database may have the same id.
    !state.storage.databases.contains_key(&database)
        && (erasures.values().any(|erasure| erasure.databases.contains(&database)) || was_purged())
}

/// Removes the backups of erased databases. It scans the files, so it also finds backups that were never
/// reported to the city.
fn remove_erased(state: &State, data_dir: &Path) -> io::Result<()> {
    let stored = file_names(&scp_database::paths::backup_store(&data_dir.join("databases")))?;
    let erased = stored.iter().filter_map(|name| name.parse().ok()).filter(|id| is_erased(state, *id));
    for database in erased {
        Check::Backups { database, has_expired: true }.settle(data_dir)?;
    }
    Ok(())
}

impl Check {
    /// Removes what has expired, and returns whether nothing is left.
    fn settle(&self, data_dir: &Path) -> io::Result<bool> {
        match *self {
            Self::Backups { database, has_expired } => {
                let backup_store = scp_database::paths::backup_store(&data_dir.join("databases"));
                let folders = BackupFolders::new(&backup_store, database);
                if has_expired {
                    folders.remove()?;
                }
                folders.is_empty()
            }
            // A file's name begins with the index of its first entry.
            Self::AuditEntries { last_index } => {
                let is_old = |name: &String| {
                    let first_index: Option<u64> = name.split('-').next().and_then(|text| text.parse().ok());
                    first_index.is_some_and(|first_index| first_index <= last_index)
                };
                Ok(!file_names(&data_dir.join("audit"))?.iter().any(is_old))
            }
        }
    }
}

fn file_names(dir: &Path) -> io::Result<Vec<String>> {
    match fs::read_dir(dir) {
        Ok(entries) => entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_erasure_is_confirmed_only_when_the_files_are_gone() {
        let dir = tempfile::tempdir().expect("a directory");
        let database = ResourceId::from_u128(1);
        let (full, old) = (format!("backups/{database}/full-1"), "audit/00000000000000000001-0.log");
        for file in [&full, old, "audit/00000000000000000051-0.log"].map(|name| dir.path().join(name)) {
            fs::create_dir_all(file.parent().expect("it has one")).expect("writable");
            fs::write(file, "data").expect("writable");
        }

        let is_gone = |check: Check| check.settle(dir.path()).expect("readable");
        assert!(!is_gone(Check::Backups { database, has_expired: false }));
        assert!(is_gone(Check::Backups { database, has_expired: true }) && !dir.path().join(full).exists());
        assert!(!is_gone(Check::AuditEntries { last_index: 50 }));

        fs::remove_file(dir.path().join(old)).expect("it is there");
        assert!(is_gone(Check::AuditEntries { last_index: 50 }));
    }
}
