//! Support for rebuilding a city from a target: stores the encrypted password beforehand, and undeletes files afterwards.

use std::{collections::BTreeMap, sync::atomic::Ordering};

use anyhow::{Context, Result};
use futures::TryStreamExt;
use scp_backup::{
    engine::{self, Error, SealedBlob, Snapshot, Target},
    rest::{FileKind, RepositoryName},
};
use scp_model::{
    Digest, Name, PublicKey, Timestamp,
    backup::target::{KeyDirectory, RepositoryKey, RepositoryReport, TargetLocks, TargetReport},
    encryption::secret::key_of,
};
use scp_state::State;
use sha2::{Digest as _, Sha256};

use super::{
    Backups,
    about::{PASSWORDS, ProjectPassword, city_of},
    connect::{Connection, OpenRepository, Remote},
    job::{Job, PROBE_AGE_MAX},
};
use crate::identity::secrets;

/// How many of the newest backups of the state are tried for their list of projects. Each try starts restic.
const DISCOVERY_BACKUPS_MAX: usize = 10;

/// Derives the label that identifies a recovery key in a target. This is a stored format. It is a hash,
/// because with the public key itself, the target's owner could forge a backup that the recovery code opens.
fn label_of(recovery_key: PublicKey) -> String {
    let hash = Sha256::new_with_prefix("scp recovery label").chain_update(recovery_key.0).finalize();
    Digest(hash.into()).to_string()
}

/// Stores the password of the city's repository in the target, encrypted for the recovery code in `state`. If
/// the newest stored copy is already for that code and repository, removes older copies that no backup needs instead.
pub async fn store_recovery_key(
    backups: &Backups,
    city: &RepositoryKey,
    target: &Target,
    state: &State,
) -> Result<()> {
    let recovery_key = state.keys.dealing.as_ref().context("the city has no recovery code")?.recovery_key;
    let label = label_of(recovery_key);
    let entries = target.recovery().snapshots().await?.snapshots;
    let directory = state.sending_directory(&city.target);

    let is_stored = entries.last().is_some_and(|entry| {
        entry.tag("label") == Some(label.as_str())
            && entry.tag("directory").and_then(KeyDirectory::parse) == directory
    });
    if !is_stored {
        let password = backups.password(city, directory).await?.parse::<Digest>().ok();
        let sealed = password.and_then(|password| scp_keys::seal_key(password, recovery_key));
        let sealed = sealed.context("the recovery code's key is invalid")?.0;
        // Date the new entry after the previous one, even if the clock has been set back.
        let time = entries.last().map_or(state.time, |entry| state.time.max(entry.time.plus_ms(1000)));
        return Ok(target.store_sealed(&SealedBlob { label, sealed, directory, time }).await?);
    }

    let oldest = oldest_state(&backups.state(), target);
    if let Some(unused) = oldest.and_then(|at| unused_label(&entries, at))
        && let Err(error) = target.remove_sealed(unused).await
    {
        tracing::warn!(%error, "the entry of an old recovery code stays until the next backup");
    }
    Ok(())
}

/// Returns the time of the oldest backup of the city's state. Returns `None` if the catalog may be
/// incomplete, or nothing may be deleted now.
fn oldest_state(state: &State, target: &Target) -> Option<Timestamp> {
    let identity = target.id().to_string();
    let (name, _) = state.backups.targets.iter().find(|(_, target)| target.access.identity == identity)?;
    let key = RepositoryKey { target: name.clone(), project: None };
    let repository = state.backups.repositories.get(&key)?;
    if !state.may_expire(&key) {
        return None;
    }

    repository.catalog.values().map(|entry| entry.backup.at).min()
}

/// Finds the label of a recovery key that no backup needs any more. Each of `entries` is a password encrypted
/// for one recovery key, and is needed by the backups made before the next entry. A label can recur, because
/// a rebuild can reactivate an earlier recovery code.
fn unused_label(entries: &[Snapshot], oldest_state: Timestamp) -> Option<&str> {
    let first_needed = entries.iter().rposition(|entry| entry.time <= oldest_state)?;
    let (past, needed) = entries.split_at(first_needed);
    past.iter()
        .filter_map(|snapshot| snapshot.tag("label"))
        .find(|label| needed.iter().all(|snapshot| snapshot.tag("label") != Some(*label)))
}

/// Undeletes a repository's deleted files. Returns whether the location retains deleted files at all.
async fn revive(connection: &Connection, repository: RepositoryName) -> engine::Result<bool> {
    match &connection.remote {
        Remote::None => return Ok(false),
        Remote::Bucket(bucket) => bucket.revive(repository).await?,
        Remote::Partner(storage) => storage.revive(repository).await?,
    }
    Ok(true)
}

/// Undeletes the target's `recovery` repository, by which the target is identified. Does so only if an
/// undelete was requested, or if a rebuilt city has yet to list the target as its owner.
pub(super) async fn revive_identity(
    backups: &Backups,
    name: &Name,
    connection: &Connection,
) -> engine::Result<()> {
    let state = backups.state();
    let key = RepositoryKey { target: name.clone(), project: None };
    if state.may_write_to(name) && (state.is_inherited(&key) || state.awaits_revival(&key)) {
        revive(connection, RepositoryName::Recovery).await?;
    }
    Ok(())
}

impl Job {
    /// In a rebuilt city, prepares a repository that the lost city wrote for its first listing: undeletes its
    /// files and breaks its restic locks, once that city is declared dead. Does nothing for other repositories.
    pub(super) async fn take_over(&self) -> Result<()> {
        let state = self.backups.state();
        let key = &self.key;
        if !state.is_inherited(key) {
            return Ok(());
        }
        self.confirm_target(PROBE_AGE_MAX).await?;

        let mut all = Vec::new();
        for directory in self.directories()? {
            all.push(self.backups.open(key, directory).await?);
        }

        if state.may_write_to(&key.target) {
            for open in &all {
                let is_revived = revive(&open.connection, open.repository.name()).await?;
                let repair = async {
                    open.repository.break_locks().await?;
                    if is_revived { open.repository.rebuild_index().await } else { Ok(()) }
                };
                // Tolerate a failure, because restoring from a full or read-only target must still work.
                tolerate(open.connection.run(repair).await, "the lost city's locks and index remain")?;
                self.renew_locks(&open.connection).await?;
            }
        }
        if key.project.is_some() {
            return Ok(());
        }

        for open in all.iter().rev() {
            if let Some(projects) = self.newest_projects(open).await? {
                return self.discover_projects(open, projects).await;
            }
        }
        Ok(())
    }

    /// The projects in the newest readable backup of a lost city's state. Fails unless the backups are damaged, so that the
    /// listing is repeated: no later job looks for projects.
    async fn newest_projects(&self, open: &OpenRepository) -> Result<Option<Vec<ProjectPassword>>> {
        let snapshots = match open.connection.run(open.repository.snapshots()).await {
            Err(error) if is_lost(&error) => return Ok(None),
            listing => self.trusted(open, listing?.snapshots).await?,
        };

        // This city may have saved its own state after a failed listing, and that lacks the later projects.
        let own = self.backups.state().city.as_ref().map(|city| city.id);
        let is_of_lost_city = |snapshot: &&Snapshot| city_of(snapshot).is_some_and(|city| Some(city) != own);

        for snapshot in snapshots.iter().rev().filter(is_of_lost_city).take(DISCOVERY_BACKUPS_MAX) {
            match open.connection.run(saved_projects(open, snapshot.id)).await {
                Err(error) if is_lost(&error) => {
                    tracing::warn!(%error, snapshot = %snapshot.id, "a backup's list of projects is unreadable");
                }
                projects => return Ok(Some(projects?)),
            }
        }
        Ok(None)
    }

    /// Reports those of the projects that the restored state lacks because it is older, or comes from a target that
    /// omits projects.
    async fn discover_projects(&self, open: &OpenRepository, projects: Vec<ProjectPassword>) -> Result<()> {
        for project in projects {
            let key = RepositoryKey { target: self.key.target.clone(), project: Some(project.id) };
            if !self.backups.state().may_discover(&key) {
                continue;
            }

            let mut passwords = project.earlier;
            if let Some(password) = project.password {
                let directory = directory_name(open.repository.name().directory());
                passwords.insert(directory, password);
            }
            let lines = passwords.iter().map(|(directory, password)| format!("{password} {directory}"));
            let text = lines.collect::<Vec<_>>().join("\n");

            let sealed_password =
                secrets::seal(&self.backups.keyring(), key_of(None), text.trim_end().as_bytes())?;
            let report = RepositoryReport::Discovered { sealed_password, approvers: project.approvers };
            self.target.report(TargetReport::Repository(key.project, report)).await?;
        }
        Ok(())
    }

    /// Undeletes a repository's deleted files, if an administrator has requested that.
    pub(super) async fn undelete(&self) -> Result<()> {
        if !self.backups.state().awaits_revival(&self.key) {
            return Ok(());
        }

        if self.has_key() {
            self.confirm_target(PROBE_AGE_MAX).await?;
            for directory in self.directories()? {
                let OpenRepository { connection, repository, .. } =
                    self.backups.open(&self.key, directory).await?;
                revive(&connection, repository.name()).await?;
                self.renew_locks(&connection).await?;
                match connection.run(repository.rebuild_index()).await {
                    Err(Error::Missing) => {}
                    rebuilt => rebuilt.context("the undeleted backups cannot be indexed")?,
                }
            }
        }

        self.report(RepositoryReport::Revived).await
    }

    /// Extends all object locks of a bucket, because undeleted files keep their old lock dates.
    async fn renew_locks(&self, connection: &Connection) -> Result<()> {
        if matches!(connection.remote, Remote::Bucket(_)) {
            self.target.report(TargetReport::Locks(TargetLocks::default())).await?;
            self.target.has_new_files.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Drops the snapshots that reached the storage after their city was compromised, whatever time the
    /// snapshots themselves claim.
    pub(super) async fn trusted(
        &self,
        open: &OpenRepository,
        mut snapshots: Vec<Snapshot>,
    ) -> Result<Vec<Snapshot>> {
        let state = self.backups.state();
        let own = state.city.as_ref().map(|city| city.id);
        let trust_end = |snapshot: &Snapshot| {
            state.backups.lineage.trusted_until(city_of(snapshot).filter(|city| Some(*city) != own)?)
        };
        if snapshots.iter().all(|snapshot| trust_end(snapshot).is_none()) {
            return Ok(snapshots);
        }

        let history = self.backups.history(&self.target.record()?.access)?;
        let Some(history) = history else { return Ok(snapshots) };
        let files = history.list(open.repository.name(), FileKind::Snapshot);
        let files: Vec<_> = files.try_collect().await?;
        let arrivals: BTreeMap<Digest, Timestamp> =
            files.iter().map(|file| (file.name, file.stored_at)).collect();
        snapshots.retain(|snapshot| {
            trust_end(snapshot).is_none_or(|until| arrivals.get(&snapshot.id).is_some_and(|at| *at <= until))
        });
        Ok(snapshots)
    }

    /// Records the snapshots that could not be added to the catalog, so that a recovery warns before it falls
    /// back to an older backup.
    pub(super) async fn report_skipped(&self, skipped: &[Snapshot]) -> Result<()> {
        let services = self.key.project.map(|project| self.backups.state().backup_services(project));
        for service in services.unwrap_or_default() {
            let id = service.subject.id();
            let newest = skipped
                .iter()
                .filter(|snapshot| snapshot.tag("id") == Some(id.as_str()))
                .map(|snapshot| snapshot.time)
                .max();
            if let Some(at) = newest {
                self.report(RepositoryReport::Skipped { item: service.subject, at }).await?;
            }
        }

        Ok(())
    }
}

impl Backups {
    /// Returns the stored passwords of a repository that was discovered after a rebuild. They cannot be derived,
    /// because the state lacks the project's key.
    pub(super) fn discovered_passwords(
        &self,
        state: &State,
        key: &RepositoryKey,
    ) -> Result<BTreeMap<Option<KeyDirectory>, String>> {
        let repository = state.backups.repositories.get(key);
        let sealed = repository.and_then(|repository| repository.status.sealed_password.as_ref());
        let Some(sealed) = sealed else { return Ok(BTreeMap::new()) };
        let opened = secrets::open(state, &self.keyring(), key_of(None), sealed.as_bytes())?;
        let text = String::from_utf8(opened)?;

        let lines = text.lines().map(|line| line.split_once(' ').unwrap_or((line, "")));
        Ok(lines.map(|(password, directory)| (KeyDirectory::parse(directory), password.to_owned())).collect())
    }
}

/// The name of a key directory in a list of passwords; empty for the target's top.
pub(super) fn directory_name(directory: Option<KeyDirectory>) -> String {
    directory.map(|directory| directory.to_string()).unwrap_or_default()
}

/// Whether an error means that the data is gone, so that a retry cannot succeed.
fn is_lost(error: &Error) -> bool {
    matches!(error, Error::Missing | Error::Damaged(_) | Error::Unreadable { .. })
}

/// Ignores an error unless a retry may succeed.
fn tolerate<T: Default>(result: engine::Result<T>, consequence: &str) -> engine::Result<T> {
    result.or_else(|error| match error {
        Error::Unreachable(_) => Err(error),
        Error::Missing => Ok(T::default()),
        _ => {
            tracing::warn!(%error, "{consequence}");
            Ok(T::default())
        }
    })
}

/// Lists the projects in a backup of the city.
async fn saved_projects(open: &OpenRepository, snapshot: Digest) -> engine::Result<Vec<ProjectPassword>> {
    let json = open.repository.open(snapshot).await?.read_file(PASSWORDS).await?;
    // Drop the parser's error, because it could quote a password.
    serde_json::from_slice(&json).map_err(|_| Error::Unreadable {
        path: PASSWORDS.into(),
        why: "it is invalid".into(),
        is_data_lost: false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_entry_of_a_recovery_code_stays_while_a_backup_needs_it() {
        let entries = [("a", 10), ("b", 20), ("a", 30)].map(|(label, at)| Snapshot {
            image_name: None,
            id: Digest::default(),
            time: Timestamp(at),
            tags: vec![format!("label:{label}")],
        });

        let unused = |count: usize, oldest: u64| unused_label(&entries[..count], Timestamp(oldest));
        assert_eq!(
            [unused(1, 99), unused(2, 5), unused(2, 19), unused(2, 20)],
            [None, None, None, Some("a")]
        );
        assert_eq!([unused(3, 25), unused(3, 30)], [None, Some("b")]);
    }
}
