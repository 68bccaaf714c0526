//! Restores the volumes and databases that are lost, in place. What has data is not touched, so a restore can be repeated.

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, OnceLock},
};

use futures::TryStreamExt;
use scp_backup::vault::session::{File, Session};
use scp_client::v1::Time;
use scp_cluster::{
    ByteStream,
    vault::{Record, StoredBackup},
};
use scp_model::{
    EventKind, ImageId, ResourceId, Subject, Timestamp,
    database::Database,
    resource::{Of, Resource},
    vault::VaultReport,
    volume::Volume,
};
use scp_state::{State, vaults::fetched_id};
use tokio_util::io::StreamReader;

use super::{
    VaultError, failed,
    runs::{Run, key_name},
};

/// The first error of a download, which the reader of its bytes would only report as a broken stream.
type Cause = Arc<OnceLock<VaultError>>;

fn download(session: &Session, file: File, cause: &Cause) -> ByteStream {
    let cause = cause.clone();
    Box::pin(
        session
            .contents(file)
            .map_err(move |error| io::Error::other(cause.get_or_init(|| error).to_string())),
    )
}

fn explained(cause: &Cause, error: impl ToString) -> VaultError {
    cause.get().cloned().unwrap_or_else(|| failed(error))
}

/// The clocks of two cities differ by less as a rule. If not, the administrator has to pass `--to`.
const CLOCKS_MS: u64 = 60 * 1000;

/// Refuses a backup that the lost city made after the state from which this one was restored. Whoever chose that state may have
/// gone back to before an attack, and a restore cannot be repeated.
fn fits_restored_state(state: &State, backup: &StoredBackup) -> Result<(), VaultError> {
    let restored = state.events.iter().rev().find_map(|event| match event.kind {
        EventKind::CityBegunAgain { backup_of } => Some((backup_of, event.time)),
        _ => None,
    });
    let Some((backup_of, restored_at)) = restored else { return Ok(()) };
    if backup.stored_at.since_ms(backup_of) <= CLOCKS_MS || backup.stored_at > restored_at {
        return Ok(());
    }
    Err(failed(format!(
        "its newest backup, of {}, is later than this city's restored state, of {}. Pass the --to of the export, or --to now \
         for the newest",
        Time(backup.stored_at),
        Time(backup_of)
    )))
}

impl Run {
    pub(super) async fn restore(&mut self, to: Option<Timestamp>) -> Result<(), VaultError> {
        let stored = self.link.list(to).await?.newest;
        let stored: BTreeMap<ResourceId, StoredBackup> =
            stored.iter().map(|it| (it.record.object, *it)).collect();
        let state = self.state();
        let (volumes, databases) = (&state.storage.volumes, &state.storage.databases);
        // Databases first: they recover while the volumes are fetched.
        let mut lost: Vec<&Resource> = state.each::<Database>().map(|(it, _)| it).collect();
        lost.retain(|it| databases.get(&it.id).is_some_and(|status| status.is_lost()));
        for (resource, _) in state.each::<Volume>() {
            lost.extend(volumes.get(&resource.id).is_some_and(|status| status.is_lost()).then_some(resource));
        }
        for resource in lost {
            let restored = async {
                let missing = || failed("the vault has no backup of it from that time or before");
                let backup = stored.get(&resource.id).ok_or_else(missing)?;
                if to.is_none() {
                    fits_restored_state(&state, backup)?;
                }
                self.restore_one(resource, backup.record).await
            };
            let restored = restored.await;
            self.count(Subject::Resource(resource.key()), restored)?;
        }
        Ok(())
    }

    async fn restore_one(&self, resource: &Resource, record: Record) -> Result<(), VaultError> {
        let session = self.session(resource.key(), record.until).await?;
        let files = session.files(record).await?;
        match Database::of(&resource.spec) {
            Some(database) => self.restore_database(&session, resource, database, files).await,
            None => self.restore_volume(&session, files.into_iter().next()).await,
        }
    }

    /// No file: nothing was ever written to the volume.
    async fn restore_volume(&self, session: &Session, disk: Option<File>) -> Result<(), VaultError> {
        let mut image = None;
        if let Some(disk) = disk.filter(|it| it.chunks.iter().any(Option::is_some)) {
            let (id, cause) = (ImageId(uuid::Uuid::now_v7()), Cause::default());
            let taken = self.runner.cluster.take_disk(id, download(session, disk, &cause)).await;
            image = Some((id, taken.map_err(|error| explained(&cause, error))?));
        }
        self.report(VaultReport::VolumeRestored { volume: session.object, image }).await
    }

    async fn restore_database(
        &self,
        session: &Session,
        resource: &Resource,
        spec: &Database,
        files: Vec<File>,
    ) -> Result<(), VaultError> {
        // The restored database would take those for its own history, and neither archive its log nor make a full backup.
        if self.databases()?.newest_backup(key_name(resource), spec).await.map_err(failed)?.is_some() {
            return Err(failed(format!(
                "this city still has its backups, which are at least as new. Restore those: scpctl db restore {} --as NAME --wait",
                resource.name
            )));
        }
        let fetched = self.databases()?.fetch_backup(key_name(resource), spec, fetched_id(resource.id));
        let (fetched, cause) = (fetched.map_err(failed)?, Cause::default());
        let mut outcome = Ok(());
        for file in files {
            let name = file.name.clone();
            let stored = fetched.store(&name, StreamReader::new(download(session, file, &cause))).await;
            outcome = stored.map_err(|error| explained(&cause, error));
            if outcome.is_err() {
                break;
            }
        }
        if outcome.is_ok() {
            // Without an answer the files stay: the database may have started from them.
            let report = VaultReport::DatabaseRestored { database: resource.id, secret: fetched.secret };
            outcome = self.propose(report).await?.map_err(failed);
        }
        if outcome.is_err() {
            fetched.discard().map_err(failed)?;
        }
        outcome
    }
}
