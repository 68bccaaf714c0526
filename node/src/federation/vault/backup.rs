//! One backup: the volumes, the databases, and last the state, which then names all that was sent.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use scp_backup::vault::{
    blocking,
    session::{File, Session},
};
use scp_cluster::{
    ByteStream, CapturedDisk, ClusterError,
    vault::{CHUNK_BYTES, STATE},
};
use scp_database::NewestBackup;
use scp_model::{
    Digest, Kind, ProjectId, ResourceId, ResourceKey, Subject, Timestamp, VmId,
    database::Database,
    resource::Resource,
    vault::VaultReport,
    volume::{Contents, Volume},
};
use tokio::time::sleep;
use tokio_util::io::StreamReader;

use super::{
    VaultError, crypto, failed,
    runs::{Run, key_name},
};

/// A database archives its log once a minute. For this long a run waits for what was committed before its start.
const ARCHIVE_WAIT_MS: u64 = 90_000;
const ARCHIVE_POLL: Duration = Duration::from_secs(2);
/// An archive that is further behind is sent, and counts as a failure.
const ARCHIVE_LAG_MS_MAX: u64 = 10 * 60 * 1000;
/// After a failed capture, its replicas take a moment until they can be frozen again.
const UNFREEZE_PAUSE: Duration = Duration::from_secs(2);
/// A replica can have another reader, or be restarting.
const READ_RETRIES: usize = 5;

impl Run {
    pub(super) async fn back_up(&mut self, until: Timestamp) -> Result<(), VaultError> {
        // Nothing is read, or listed as sent, while the partner does not answer.
        self.link.list(Some(Timestamp(0))).await?;
        let state = self.state();
        let projects = self.projects_to_send();
        let is_sent = |it: &Resource| {
            it.project.is_some_and(|project| projects.binary_search(&project).is_ok())
                && state.restorer_of(Subject::Resource(it.key())).is_none()
        };
        let mut by_vm = BTreeMap::<Option<VmId>, Vec<ResourceId>>::new();
        let mut empty = Vec::new();
        for (resource, volume) in state.each::<Volume>().filter(|(it, _)| is_sent(it)) {
            let status = state.storage.volumes.get(&resource.id);
            if let Some(fill) = state.fill_of(resource.id) {
                if !fill.is_new {
                    self.count(Subject::Resource(resource.key()), Err(failed("it is being restored")))?;
                }
            } else if status.is_some_and(|it| it.contents == Contents::Untouched) && volume.image.is_none() {
                empty.push(resource.key());
            } else if state.is_written(resource.id) {
                by_vm.entry(volume.vm).or_default().push(resource.id);
            } else {
                let why = match status.is_some_and(|it| it.is_lost()) {
                    true => self.lost(),
                    false => failed("it has no replica yet"),
                };
                self.count(Subject::Resource(resource.key()), Err(why))?;
            }
        }
        for key in empty {
            let saved =
                async { self.start(key, until).await?.commit_files(self.now(), Vec::new()).await }.await;
            self.count(Subject::Resource(key), saved)?;
        }
        for (vm, volumes) in by_vm {
            self.back_up_volumes(vm, &volumes, until).await?;
        }
        for (resource, database) in state.each::<Database>().filter(|(it, _)| is_sent(it)) {
            let saved = match state.storage.databases.get(&resource.id) {
                Some(status) if status.is_lost() => Err(self.lost()),
                Some(_) | None => self.back_up_database(resource, database, until).await,
            };
            self.count(Subject::Resource(resource.key()), saved)?;
        }
        let saved = self.back_up_state(until).await;
        self.count(Subject::City, saved)
    }

    /// A backup without a lost object is not complete: that object's last backups expire meanwhile.
    fn lost(&self) -> VaultError {
        failed(format!(
            "it is lost. Delete it, or restore it before its backups expire: scpctl backup vault restore {} --wait",
            self.link.partner
        ))
    }

    /// Sorted by id.
    fn projects_to_send(&self) -> Vec<ProjectId> {
        let (state, now) = (self.state(), self.now());
        let may_go =
            |id: &ProjectId| state.bars_from_vault(&self.link.partner, Subject::Project(*id), now).is_none();
        state.tenancy.projects.keys().copied().filter(may_go).collect()
    }

    /// Lists an object as sent, which the state refuses unless it may go.
    async fn start(&self, key: ResourceKey, until: Timestamp) -> Result<Session, VaultError> {
        let session = self.session(key, until).await?;
        self.report(VaultReport::Sending { subjects: session.subjects.to_vec(), until }).await?;
        Ok(session)
    }

    /// The volumes of a VM are taken at one instant, if that is possible.
    async fn back_up_volumes(
        &mut self,
        vm: Option<VmId>,
        volumes: &[ResourceId],
        until: Timestamp,
    ) -> Result<(), VaultError> {
        let mut sessions = Vec::new();
        for key in volumes.iter().map(|id| ResourceKey { kind: Kind::Volume, id: *id }) {
            match self.start(key, until).await {
                Ok(session) => sessions.push(session),
                Err(error) => self.count(Subject::Resource(key), Err(error))?,
            }
        }
        let (mut captured, volumes) =
            (Vec::new().into_iter(), Vec::from_iter(sessions.iter().map(|it| it.object)));
        if let Some(vm) = vm.filter(|_| !volumes.is_empty()) {
            match self.runner.cluster.capture_vm(vm, &volumes).await {
                Ok(capture) => {
                    captured =
                        capture.disks.into_iter().map(|it| (capture.at, it)).collect::<Vec<_>>().into_iter()
                }
                Err(error) => {
                    tracing::warn!(%vm, %error, "the volumes of a VM are backed up one after another");
                    sleep(UNFREEZE_PAUSE).await;
                }
            }
        }
        for session in sessions {
            let saved = self.back_up_volume(&session, captured.next()).await;
            self.count(session.subjects[0], saved)?;
        }
        Ok(())
    }

    async fn back_up_volume(
        &self,
        session: &Session,
        captured: Option<(Timestamp, CapturedDisk)>,
    ) -> Result<(), VaultError> {
        let (at, (size_bytes, contents)) = match captured {
            Some((at, disk)) => (at, (disk.size_bytes, disk.contents)),
            None => self.read_volume(session.object).await.map_err(failed)?,
        };
        let file = session.put_file("disk", StreamReader::new(contents)).await?;
        if file.bytes != size_bytes {
            return Err(failed(format!("reading it broke off after {} of {size_bytes} bytes", file.bytes)));
        }
        session.commit_files(at, vec![file]).await
    }

    /// Returns the moment that the contents show, their size, and the contents.
    async fn read_volume(&self, volume: ResourceId) -> Result<(Timestamp, (u64, ByteStream)), ClusterError> {
        let mut retries = 0..READ_RETRIES;
        loop {
            let at = self.now();
            match self.runner.cluster.read_volume(volume).await {
                Err(ClusterError::VolumeBusy | ClusterError::NodeUnreachable { .. })
                    if retries.next().is_some() => {}
                read => return read.map(|read| (at, read)),
            }
            sleep(UNFREEZE_PAUSE).await;
        }
    }

    async fn back_up_database(
        &self,
        resource: &Resource,
        spec: &Database,
        until: Timestamp,
    ) -> Result<(), VaultError> {
        let started_at = self.result.started_at;
        let backup = loop {
            let found = self.databases()?.newest_backup(key_name(resource), spec).await.map_err(failed)?;
            let is_current = found.as_ref().is_some_and(|it| it.until >= started_at);
            if is_current || self.now().since_ms(started_at) >= ARCHIVE_WAIT_MS {
                break found.ok_or_else(|| failed("no server that is up has a full backup of it"))?;
            }
            sleep(ARCHIVE_POLL).await;
        };
        let (session, mut files) = (self.start(resource.key(), until).await?, Vec::new());
        for name in &backup.files {
            files.push(put_database_file(&session, &backup, name).await?);
        }
        session.commit_files(self.now(), files).await?;
        match started_at.since_ms(backup.until) > ARCHIVE_LAG_MS_MAX {
            true => Err(failed(format!("its backups at home end at {}", scp_client::v1::Time(backup.until)))),
            false => Ok(()),
        }
    }

    async fn back_up_state(&self, until: Timestamp) -> Result<(), VaultError> {
        let projects = self.projects_to_send();
        let subjects: Vec<Subject> =
            projects.iter().map(|it| Subject::Project(*it)).chain([Subject::City]).collect();
        self.report(VaultReport::Sending { subjects: subjects.clone(), until }).await?;
        let (state, me, at) = (self.state(), self.proposer().me(), self.now());
        let sealed = blocking(move || {
            let all = state.tenancy.projects.keys().copied();
            let left_out: Vec<ProjectId> = all.filter(|it| projects.binary_search(it).is_err()).collect();
            crypto::seal_state(&state.without_projects(&left_out, me)?)
        })
        .await?;
        // The state has a key of its own.
        let (partner, key) = (Arc::new(self.link.clone()), Digest::default());
        let session = Session { partner, object: STATE, until, key, salt: key, subjects: subjects.into() };
        session.commit(at, sealed.into()).await
    }
}

/// Tries the servers that have the file in turn: one copy may be damaged.
async fn put_database_file(session: &Session, backup: &NewestBackup, name: &str) -> Result<File, VaultError> {
    let mut failure = format!("no server has {name}");
    for copy in 0..backup.copies(name) {
        let (writer, reader) = tokio::io::duplex(CHUNK_BYTES);
        let (read, file) = tokio::join!(backup.read(name, copy, writer), session.put_file(name, reader));
        match (file?, read) {
            (file, Ok(())) => return Ok(file),
            (_, Err(error)) => failure = format!("its backup file {name} cannot be read: {error}"),
        }
    }
    Err(failed(failure))
}
