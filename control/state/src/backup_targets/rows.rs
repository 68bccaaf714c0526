//! The rows of the backup tables in a snapshot of the state.

use std::sync::Arc;

use scp_model::{
    Digest, Name, Subject,
    backup::target::{BackupTarget, CatalogEntry, CityLineage, RepositoryKey, RepositoryStatus, SavedStatus},
};
use serde::{Deserialize, Serialize};

use super::{BackupTables, Repository};

#[derive(Serialize, Deserialize)]
pub(crate) enum BackupRow {
    Lineage(Arc<CityLineage>),
    Target(Name, BackupTarget),
    Repository(RepositoryKey, RepositoryStatus),
    Object(RepositoryKey, Subject, SavedStatus),
    Entry(RepositoryKey, Arc<CatalogEntry>),
    Expired(RepositoryKey, Digest),
}

impl BackupTables {
    pub(crate) fn rows(&self) -> impl Iterator<Item = BackupRow> {
        let lineage =
            (*self.lineage != CityLineage::default()).then(|| BackupRow::Lineage(self.lineage.clone()));
        let targets =
            self.targets.iter().map(|(name, target)| BackupRow::Target(name.clone(), target.clone()));

        let repositories = self.repositories.iter().flat_map(|(key, repository)| {
            let status = BackupRow::Repository(key.clone(), repository.status.clone());
            let objects = repository
                .objects
                .iter()
                .map(move |(id, status)| BackupRow::Object(key.clone(), *id, status.clone()));
            let entries =
                repository.catalog.values().map(move |entry| BackupRow::Entry(key.clone(), entry.clone()));
            let expired =
                repository.expired.iter().map(move |snapshot| BackupRow::Expired(key.clone(), *snapshot));
            std::iter::once(status).chain(objects).chain(entries).chain(expired)
        });
        lineage.into_iter().chain(targets).chain(repositories)
    }

    /// Inserts a row. Returns whether the row is new and the row of its target or repository is already
    /// there.
    pub(crate) fn insert(&mut self, row: BackupRow) -> bool {
        let repositories = &mut self.repositories;
        match row {
            BackupRow::Lineage(lineage) => {
                *std::mem::replace(&mut self.lineage, lineage) == CityLineage::default()
            }
            BackupRow::Target(name, target) => self.targets.insert(name, target).is_none(),
            BackupRow::Repository(key, status) => {
                self.targets.contains_key(&key.target)
                    && repositories.insert(key, Repository { status, ..Repository::default() }).is_none()
            }
            BackupRow::Object(key, id, status) => repositories
                .get_mut(&key)
                .is_some_and(|repository| repository.objects.insert(id, status).is_none()),
            BackupRow::Entry(key, entry) => repositories
                .get_mut(&key)
                .is_some_and(|repository| repository.catalog.insert(entry.snapshot, entry).is_none()),
            BackupRow::Expired(key, id) => {
                repositories.get_mut(&key).is_some_and(|repository| repository.expired.insert(id).is_none())
            }
        }
    }
}
