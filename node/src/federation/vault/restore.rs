//! Restores the volumes and databases that are lost, in place. What has data is not touched, so a restore can be repeated.
//!
//! The recovery restores what a target has. The rest comes from the generations of release 0.3.

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, OnceLock},
};

use futures::{StreamExt, TryStreamExt};
use scp_backend::{
    ByteStream,
    restore::Extents,
    vault::{CHUNK_BYTES, Record, StoredBackup},
};
use scp_backup::vault::session::{File, Session};
use scp_client::v1::{Problem, Time};
use scp_model::{
    Actor, Command, EventKind, Kind, OperationId, ResourceId, ResourceKey, Subject, Timestamp,
    backup::{
        target::RecoveryChoice,
        vault::{VaultReport, VaultVolume},
    },
    command::ChangeResource,
    database::Database,
    operation::{
        ChangeOperation, OperationChange, OperationError, OperationKind, OperationPhase, Work, Workflow,
    },
    resource::{Of, Resource, Spec},
    volume::Volume,
};
use scp_state::{State, backup_targets::RecoverySource, vaults::fetched_id};
use serde_json::json;
use tokio_util::io::StreamReader;

use super::{
    VaultError, failed,
    service::{INTERVAL, Run, key_name},
};
use crate::backups::Backups;

/// Holds a download's first error, which the stream's reader would only report as a broken stream.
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

/// Tolerated skew between the clocks of two cities. If it is larger, the administrator has to pass `--to`.
const CLOCK_SKEW_MS_MAX: u64 = 60 * 1000;

/// Rejects a backup that is newer than the state from which this city was restored. That state may have been chosen to
/// predate an attack, so newer data may be compromised, and a restored object cannot be restored a second time.
fn fits_restored_state(state: &State, backup: &StoredBackup) -> Result<(), VaultError> {
    let restored = state.events.iter().rev().find_map(|event| match event.kind {
        EventKind::CityBegunAgain { backup_of } => Some((backup_of, event.time)),
        _ => None,
    });

    let Some((backup_of, restored_at)) = restored else { return Ok(()) };
    if backup.stored_at.since_ms(backup_of) <= CLOCK_SKEW_MS_MAX || backup.stored_at > restored_at {
        return Ok(());
    }

    Err(failed(format!(
        "its newest backup, of {}, is later than this city's restored state, of {}. Pass the --to of the export, or --to now \
         for the newest",
        Time(backup.stored_at),
        Time(backup_of)
    )))
}

/// Streams a volume's data from a backup generation in the vault, starting at `cursor`.
pub(crate) async fn read_volume(backups: &Backups, volume: &VaultVolume, cursor: u64) -> io::Result<Extents> {
    let run = Run::new(backups, &volume.partner);
    let record = volume.record;
    let session = run
        .session(ResourceKey { kind: Kind::Volume, id: record.object }, record.until)
        .await
        .map_err(io_error)?;
    Ok(match session.files(record).await.map_err(io_error)?.pop() {
        Some(disk) => session.extents(disk, cursor).map_err(io_error).boxed(),
        None => futures::stream::empty().boxed(),
    })
}

fn io_error(error: VaultError) -> io::Error {
    match error {
        VaultError::Unreachable(why) => io::Error::new(io::ErrorKind::HostUnreachable, why),
        VaultError::Failed(why) => io::Error::other(why),
    }
}

/// Whether a resource's data is lost. Also true while a backup is being written into the volume.
fn is_lost(state: &State, id: ResourceId) -> bool {
    state.storage.databases.get(&id).is_some_and(|database| database.is_lost())
        || state
            .storage
            .volumes
            .get(&id)
            .is_some_and(|volume| volume.is_lost() || volume.fill.is_some_and(|fill| !fill.is_new))
}

impl Run {
    pub(super) async fn restore(&mut self, to: Option<Timestamp>) -> Result<(), VaultError> {
        let stored = self.link.list(to).await?.newest;
        let stored: BTreeMap<ResourceId, StoredBackup> =
            stored.iter().map(|stored| (stored.record.object, *stored)).collect();
        let state = self.state();
        let choice = RecoveryChoice { to, ..RecoveryChoice::default() };

        // Restore databases first, so that they can replay their logs while the volumes are fetched.
        let mut lost: Vec<&Resource> = state.each::<Database>().map(|(resource, _)| resource).collect();
        lost.extend(state.each::<Volume>().map(|(resource, _)| resource));
        lost.retain(|resource| is_lost(&state, resource.id));

        let recovered = self.recover(&choice).await;
        let plan = self.state().recovery_plan(&choice);
        for resource in lost {
            let subject = Subject::Resource(resource.key());
            let is_in_target = recovered.is_some()
                && plan
                    .iter()
                    .any(|lost| lost.subject == subject && !matches!(lost.source, RecoverySource::Missing));

            let restored = async {
                if !is_lost(&self.state(), resource.id) {
                    return Ok(());
                }

                // If a backup target has the resource, do not fall back to the vault's backups from release
                // 0.3, which are always older.
                if is_in_target {
                    return Err(failed("the recovery has not restored it. See why: scpctl restore city"));
                }

                let missing = || failed("the vault has no backup of it from that time or before");
                let backup = stored.get(&resource.id).ok_or_else(missing)?;
                if to.is_none() {
                    fits_restored_state(&state, backup)?;
                }

                self.restore_one(resource, backup.record).await
            };

            let restored = restored.await;
            self.count(subject, restored)?;
        }

        recovered.unwrap_or(Ok(()))
    }

    /// Runs the operation that restores lost data from the backup targets. Returns `None` if no recovery is
    /// pending and no target has a backup of a lost volume or database.
    async fn recover(&self, choice: &RecoveryChoice) -> Option<Result<(), VaultError>> {
        let state = self.state();
        let has_backup = state.recovery_plan(choice).iter().any(|lost| {
            matches!((lost.subject, &lost.source), (Subject::Resource(_), RecoverySource::Backup(_)))
        });
        let Some(running) = state.running_recovery() else {
            if !has_backup && state.backups.lineage.recovery.is_none() {
                return None;
            }

            let kind = OperationKind::CityRecovery;
            let parameters = json!(choice).to_string();
            return Some(self.operate(kind, Subject::City, kind.to_string(), parameters).await);
        };

        let Work::Workflow(work) = &running.work else { return None };
        let chosen =
            serde_json::from_str::<RecoveryChoice>(&work.parameters).ok().and_then(|choice| choice.to);
        let chosen =
            chosen.or(state.backups.lineage.ancestors.last().and_then(|ancestor| ancestor.restored_to));
        if choice.to.is_some() && choice.to != chosen {
            let why = format!(
                "a recovery to another time is running. Cancel it: scpctl operation cancel {}",
                running.id
            );
            return Some(Err(failed(why)));
        }

        Some(self.await_operation(running.id).await)
    }

    /// Starts an operation as this server's root user, unless an operation with the same `lock` name is
    /// running, and waits for its end.
    async fn operate(
        &self,
        kind: OperationKind,
        subject: Subject,
        lock: String,
        parameters: String,
    ) -> Result<(), VaultError> {
        let state = self.state();
        let runner = self.proposer().me();

        let work = Work::Workflow(Workflow {
            kind,
            project: None,
            subject,
            name: state.name_of(subject).cloned().ok_or_else(|| failed("it is deleted"))?,
            lock: Some(lock),
            parameters,
            files: Vec::new(),
            wait_s: 0,
            target: None,
        });

        if let Some(running) = state.operations.rival_of(&work) {
            return self.await_operation(running.id).await;
        }

        let id = OperationId(uuid::Uuid::now_v7());
        let start = ChangeOperation { id, subject, change: OperationChange::Start { work, runner } };
        self.commit(Actor::Local(runner), Command::ChangeOperation(Box::new(start))).await?;
        self.await_operation(id).await
    }

    /// Waits for an operation to end. No timeout is needed, because an operation without progress ends by
    /// itself.
    async fn await_operation(&self, id: OperationId) -> Result<(), VaultError> {
        loop {
            let phase = self.state().operations.get(id).map(|operation| operation.phase.clone());
            let problem = match phase {
                Some(OperationPhase::Succeeded) => return Ok(()),
                Some(OperationPhase::Running) => {
                    tokio::time::sleep(INTERVAL).await;
                    continue;
                }
                Some(OperationPhase::Failed(OperationError::Step(json))) => {
                    serde_json::from_str::<Problem>(&json).ok()
                }
                Some(_) | None => None,
            };

            let why: String = match problem {
                Some(problem) => problem.reason.unwrap_or(problem.detail).into(),
                None => "the operation has not succeeded".to_owned(),
            };
            return Err(failed(format!("{why}. See: scpctl operation show {id}")));
        }
    }

    async fn restore_one(&mut self, resource: &Resource, record: Record) -> Result<(), VaultError> {
        let session = self.session(resource.key(), record.until).await?;
        let files = session.files(record).await?;
        match Database::of(&resource.spec) {
            Some(database) => self.restore_database(&session, resource, database, files).await,
            None => self.restore_volume(resource, record, files.first()).await,
        }
    }

    /// Restores a volume. A missing file means that nothing was ever written to the volume.
    async fn restore_volume(
        &mut self,
        resource: &Resource,
        record: Record,
        disk: Option<&File>,
    ) -> Result<(), VaultError> {
        let size_bytes = disk.map_or(0, |disk| disk.bytes);
        let data_bytes = disk.map_or(0, |disk| (disk.chunks.iter().flatten().count() * CHUNK_BYTES) as u64);
        let id = resource.id;
        let size_mib = size_bytes.div_ceil(1 << 20);

        // Grow the volume if it was enlarged after the city's state was backed up.
        if let Some(volume) = Volume::of(&resource.spec).filter(|volume| volume.size_mib < size_mib) {
            let change = ChangeResource {
                id,
                basis: resource.generation,
                spec: Spec::Volume(Volume { size_mib, ..*volume }),
            };
            self.commit(Actor::Leader(self.proposer().me()), Command::ChangeResource(Box::new(change)))
                .await?;
        }

        let parameters =
            json!(VaultVolume { partner: self.link.partner.clone(), record, size_bytes, data_bytes });
        let subject = Subject::Resource(resource.key());
        self.operate(OperationKind::VaultRestore, subject, format!("restore {id}"), parameters.to_string())
            .await?;
        self.result.bytes += data_bytes;
        Ok(())
    }

    async fn restore_database(
        &self,
        session: &Session,
        resource: &Resource,
        spec: &Database,
        files: Vec<File>,
    ) -> Result<(), VaultError> {
        let missing = || failed("the server that runs the backups has no support for databases");
        let databases = self.backups.engines.databases.as_ref().ok_or_else(missing)?;
        // Refuse while local backups exist. The restored database would take them for its own history, and
        // neither archive its log nor make a full backup.
        if databases.has_backup(resource.id, spec).await {
            return Err(failed(format!(
                "this city still has its backups, which are at least as new. Restore those: scpctl db restore {} --as NAME --wait",
                resource.name
            )));
        }

        let fetched = databases.fetch_backup(key_name(resource), spec, fetched_id(resource.id));
        let fetched = fetched.map_err(failed)?;
        let cause = Cause::default();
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
            // If the proposal's outcome is unknown, `?` returns without discarding the fetched files, because
            // the database may have started from them.
            let report = VaultReport::DatabaseRestored { database: resource.id, secret: fetched.secret };
            outcome = self.propose(report).await?.map_err(failed);
        }

        if outcome.is_err() {
            fetched.discard().map_err(failed)?;
        }

        outcome
    }
}
