//! Opens targets and their repositories at all kinds of location. Nothing here contacts the target.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use anyhow::{Context, Result, anyhow, ensure};
use futures::{FutureExt, future::BoxFuture};
use scp_backup::{
    engine::{self, Access, Backup, Error, Reader, Repository, Target, Workspace},
    partner::PartnerStorage,
    rest::{Relay, RepositoryName, Storage, View},
    s3::Bucket,
};
use scp_model::{
    Actor, Command, Digest, Name, ProjectId,
    backup::target::{
        KeyDirectory, ReportTarget, RepositoryKey, RepositoryReport, TargetAccess, TargetCredentials,
        TargetLocation, TargetReport,
    },
    encryption::secret,
    message,
};
use tokio::sync::Mutex;

use super::{Backups, maintain::IDS_MAX};
use crate::identity::{encryption::await_project_key, secrets};

/// A connection to a backup location. Concurrent jobs need one each, because the local relay through which
/// restic reaches some locations records only one error.
#[derive(Clone)]
pub struct Connection {
    pub access: Access,
    pub remote: Remote,
    relay: Option<Arc<Relay>>,
    /// If set, [`Self::run`] reports any corrupt data that it encounters as damage to this repository.
    watched: Option<Arc<(Backups, RepositoryKey)>>,
}

/// Direct access to a bucket or a partner city, for operations that restic lacks, such as object locks.
#[derive(Clone)]
pub enum Remote {
    None,
    Bucket(Bucket),
    Partner(PartnerStorage),
}

#[derive(Clone)]
pub struct OpenRepository {
    pub connection: Connection,
    pub target: Target,
    pub repository: Repository,
}

/// Reads the backups of a project, or of the city, for a restore. It starts one restic for each key directory that it needs.
pub struct Readers {
    /// Records unreadable data as damage, which starts a repair.
    pub connection: Connection,
    target: Target,
    backups: Backups,
    key: RepositoryKey,
    started: Mutex<BTreeMap<Option<KeyDirectory>, Reader>>,
}

impl Readers {
    pub async fn open(&self, snapshot: Digest) -> Result<Backup> {
        let state = self.backups.state();
        let entry = state.backups.repositories.get(&self.key).and_then(|known| known.catalog.get(&snapshot));
        // A snapshot that has just entered or left the catalog is most likely among the newest.
        let directory = match entry {
            Some(entry) => entry.directory,
            None => state.sending_directory(&self.key.target),
        };

        let opened = self.open_in(directory, snapshot).await;
        let cause = opened.as_ref().err().and_then(|error| error.downcast_ref::<Error>());
        let is_absent = matches!(cause, Some(Error::Missing | Error::Unreadable { is_data_lost: false, .. }));
        if is_absent && let Err(error) = self.report_vanished(directory).boxed().await {
            tracing::warn!(name = %self.key.target, %error, "the loss of a backup was not recorded");
        }
        opened
    }

    async fn open_in(&self, directory: Option<KeyDirectory>, snapshot: Digest) -> Result<Backup> {
        let reader = self.reader(directory).await?;
        Ok(self.connection.run(reader.open(snapshot)).await?)
    }

    /// Reports the backups that the catalog lists and the target lacks, as after a rollback of the target.
    async fn report_vanished(&self, directory: Option<KeyDirectory>) -> Result<()> {
        // The state is read before the listing, so that a backup made in between is not taken to be missing.
        let state = self.backups.state();
        let Some(known) = state.backups.repositories.get(&self.key) else { return Ok(()) };
        if known.status.awaits_revival {
            return Ok(());
        }

        let repository = self.backups.repository(&self.target, &self.key, directory).await?;
        let listed = self.connection.run(repository.snapshots()).await?.all()?;
        let found = self.connection.run(Target::discover(self.connection.access.clone())).await?;
        ensure!(found.id() == self.target.id(), Error::Replaced);

        let present: BTreeSet<Digest> = listed.iter().map(|snapshot| snapshot.id).collect();
        let expected = known.catalog.values().filter(|entry| entry.directory == directory);
        let gone: Vec<Digest> =
            expected.map(|entry| entry.snapshot).filter(|id| !present.contains(id)).collect();
        for batch in gone.chunks(IDS_MAX) {
            self.backups.report_on(&self.key, RepositoryReport::Gone(batch.to_vec())).await?;
        }
        Ok(())
    }

    async fn reader(&self, directory: Option<KeyDirectory>) -> Result<Reader> {
        let mut started = self.started.lock().await;
        if let Some(reader) = started.get(&directory) {
            return Ok(reader.clone());
        }

        let repository = self.backups.repository(&self.target, &self.key, directory).await?;
        let reader = self.connection.run(repository.reader()).await?;
        started.insert(directory, reader.clone());
        Ok(reader)
    }
}

impl Connection {
    /// Connects to a folder, an SFTP server or a bucket. The server need not belong to a city.
    pub fn direct(
        location: &TargetLocation,
        credentials: &TargetCredentials,
        workspace: &Workspace,
    ) -> Result<Self> {
        let access = Access::new(location, credentials, workspace)?;
        let remote = match location {
            TargetLocation::S3 { .. } => Remote::Bucket(Bucket::new(location, credentials)?),
            TargetLocation::Folder { .. } | TargetLocation::Sftp { .. } | TargetLocation::Partner { .. } => {
                Remote::None
            }
        };
        Ok(Self { access, remote, relay: None, watched: None })
    }

    /// Connects restic to `storage` through a local REST server (the relay). Used for a partner city's
    /// storage, and for a bucket's version history.
    pub async fn relayed(storage: Arc<dyn Storage>, workspace: &Workspace) -> Result<Self> {
        let relay = Arc::new(Relay::start(storage).await.context("the backup relay cannot listen")?);
        let access = Access::rest(relay.url(), relay.clone(), workspace);
        Ok(Self { access, remote: Remote::None, relay: Some(relay), watched: None })
    }

    /// Awaits a restic call. If the relay refuses a request, the call ends early, and the refusal is returned
    /// instead of restic's error.
    pub fn run<'a, T: Send + 'a>(
        &'a self,
        work: impl Future<Output = engine::Result<T>> + Send + 'a,
    ) -> BoxFuture<'a, engine::Result<T>> {
        let work = self.supervise(work.boxed());
        let Some((backups, key)) = self.watched.as_deref() else { return work };
        Box::pin(async move {
            let result = work.await;
            let damage = result.as_ref().err().and_then(Error::damage);
            if let Some(why) = damage
                && let Err(error) = backups.report_on(key, RepositoryReport::Damage(Some(why))).await
            {
                tracing::warn!(name = %key.target, %error, "the damage of a repository was not recorded");
            }
            result
        })
    }

    /// Awaits a write to a target. If that fails although the target can be read, the error is [`Error::Full`] or
    /// [`Error::ReadOnly`].
    pub(super) async fn try_write<T: Send>(
        &self,
        target: &Target,
        write: impl Future<Output = engine::Result<T>> + Send,
    ) -> engine::Result<T> {
        let refusal = match self.run(write).await {
            Ok(written) => return Ok(written),
            Err(refusal) => refusal,
        };
        Err(self.run(target.explain_refusal(refusal)).await?)
    }

    fn supervise<'a, T: Send + 'a>(
        &'a self,
        work: BoxFuture<'a, engine::Result<T>>,
    ) -> BoxFuture<'a, engine::Result<T>> {
        let Some(relay) = &self.relay else { return work };
        Box::pin(async move {
            relay.supervise(work).await?.map_err(|error| match relay.last_error() {
                Some(cause) if !matches!(error, Error::Source { .. } | Error::Busy(_)) => Error::from(cause),
                Some(_) | None => error,
            })
        })
    }
}

impl Backups {
    /// Opens a repository for reading or maintenance. Wrap each restic call in [`Connection::run`].
    pub async fn open(&self, key: &RepositoryKey, directory: Option<KeyDirectory>) -> Result<OpenRepository> {
        self.open_repository(key, directory, None).await
    }

    pub async fn open_to_restore(&self, key: &RepositoryKey) -> Result<Readers> {
        let (mut connection, target) = self.connect(&key.target).await?;
        connection.watched = Some(Arc::new((self.clone(), key.clone())));
        Ok(Readers { connection, target, backups: self.clone(), key: key.clone(), started: Mutex::default() })
    }

    async fn report_on(&self, key: &RepositoryKey, report: RepositoryReport) -> Result<()> {
        let identity =
            self.state().backups.targets.get(&key.target).map(|target| target.access.identity.clone());
        let Some(identity) = identity else { return Ok(()) };

        let node = self.proposer.me();
        let target = key.target.clone();
        let report = TargetReport::Repository(key.project, report);
        let command = Command::ReportTarget(Box::new(ReportTarget { node, target, identity, report }));
        Ok(self.proposer.command(Actor::Node(node), command).boxed().await?.result?)
    }

    /// Opens a repository for new backups. Each piece of data that is sent to a partner city is checked
    /// against the data residency rules.
    pub async fn open_to_send(
        &self,
        key: &RepositoryKey,
        directory: Option<KeyDirectory>,
    ) -> Result<OpenRepository> {
        self.open_repository(key, directory, Some(key.clone())).await
    }

    pub async fn connect(&self, target: &Name) -> Result<(Connection, Target)> {
        self.connect_target(target, None).await
    }

    /// Returns the password of the city's repository that receives a target's new backups.
    pub async fn current_password(&self, target: &Name) -> Result<String> {
        let directory = self.state().sending_directory(target);
        self.password(&RepositoryKey { target: target.clone(), project: None }, directory).await
    }

    pub(super) async fn password(
        &self,
        key: &RepositoryKey,
        directory: Option<KeyDirectory>,
    ) -> Result<String> {
        let state = self.state();
        if let Some(discovered) = self.discovered_passwords(&state, key)?.remove(&directory) {
            return Ok(discovered);
        }

        let target = state.backups.targets.get(&key.target);
        let target = target.with_context(|| message::unknown_target(&key.target).english())?;
        self.password_in(target.rotation_in(directory), key.project).await
    }

    /// Waits briefly for a project's key, or the city's.
    pub async fn await_key(&self, project: Option<ProjectId>) -> Result<()> {
        self.password_in(0, project).await.map(drop)
    }

    /// Derives a repository's password. Creates the key of an existing project that has none yet.
    pub(super) async fn password_in(&self, rotation: u64, project: Option<ProjectId>) -> Result<String> {
        let exists = project.is_none_or(|id| self.state().tenancy.projects.contains_key(&id));
        if exists && let Some(custody) = self.proposer.custody.as_ref() {
            Box::pin(await_project_key(&self.proposer, custody, secret::key_of(project).project)).await;
        }
        Ok(self.keyring().repository_password(project, rotation).map_err(secrets::Unreadable::from)?)
    }

    async fn open_repository(
        &self,
        key: &RepositoryKey,
        directory: Option<KeyDirectory>,
        sends_to: Option<RepositoryKey>,
    ) -> Result<OpenRepository> {
        let (connection, target) = self.connect_target(&key.target, sends_to).await?;
        let repository = self.repository(&target, key, directory).await?;
        Ok(OpenRepository { connection, target, repository })
    }

    async fn repository(
        &self,
        target: &Target,
        key: &RepositoryKey,
        directory: Option<KeyDirectory>,
    ) -> Result<Repository> {
        let password = self.password(key, directory).await?;
        Ok(target.repository(RepositoryName::new(directory, key.project), &password))
    }

    /// Connects to the target called `name`. Its [`Target::id`] is parsed from the `identity` that the state stores.
    async fn connect_target(
        &self,
        name: &Name,
        sends_to: Option<RepositoryKey>,
    ) -> Result<(Connection, Target)> {
        let access = self.state().backups.targets.get(name).map(|target| target.access.clone());
        let access = access.with_context(|| message::unknown_target(name).english())?;
        let id = access.identity.parse::<Digest>().ok().context("the target's identity is invalid")?;
        let connection = self.connect_location(&access.location, &access.credentials, sends_to).await?;
        let target = Target::new(connection.access.clone(), id);
        Ok((connection, target))
    }

    /// Connects to a location. `sealed` holds the credentials as the state stores them.
    pub(super) async fn connect_location(
        &self,
        location: &TargetLocation,
        sealed: &str,
        sends_to: Option<RepositoryKey>,
    ) -> Result<Connection> {
        self.await_key(None).await?;
        let workspace = self.workspace().await.context("the server cannot create its backup cache")?;

        // A city whose original may be alive must not undelete files, so it reads the bucket's version history,
        // which includes deleted files.
        let is_borrowed = self.state().borrows_location(location);
        if let TargetLocation::Partner { city } = location {
            let view = if is_borrowed { View::History { to: None } } else { View::Current };
            let storage = self.vaults.partner_storage(city.clone(), view, move |state, _, now| {
                Some(state.bars_from_target(sends_to.as_ref()?, now)?.english())
            });
            let connection = Connection::relayed(Arc::new(storage.clone()), workspace).await?;
            return Ok(Connection { remote: Remote::Partner(storage), ..connection });
        }

        let credentials = self.credentials(sealed)?;
        if is_borrowed && matches!(location, TargetLocation::S3 { .. }) {
            let history = Bucket::new(location, &credentials)?.history(None);
            return Connection::relayed(history, workspace).await;
        }

        Connection::direct(location, &credentials, workspace)
    }

    fn credentials(&self, sealed: &str) -> Result<TargetCredentials> {
        let json = secrets::open(&self.state(), &self.keyring(), secret::key_of(None), sealed.as_bytes())?;
        // Drop the parser's error, because it could quote the secret.
        serde_json::from_slice(&json).map_err(|_| anyhow!("the target's credentials are invalid"))
    }

    /// Returns a view of all of the target's files with their upload times. Returns `None` for folders and
    /// SFTP, where a client could forge those times.
    pub(super) fn history(&self, access: &TargetAccess) -> Result<Option<Arc<dyn Storage>>> {
        let storage: Arc<dyn Storage> = match &access.location {
            TargetLocation::S3 { .. } => {
                Bucket::new(&access.location, &self.credentials(&access.credentials)?)?.history(None)
            }
            TargetLocation::Partner { city } => {
                Arc::new(
                    self.vaults.partner_storage(city.clone(), View::History { to: None }, |_, _, _| None),
                )
            }
            TargetLocation::Folder { .. } | TargetLocation::Sftp { .. } => return Ok(None),
        };
        Ok(Some(storage))
    }
}
