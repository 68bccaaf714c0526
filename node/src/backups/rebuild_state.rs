//! Reads the city's state and audit log from a target, on a server that has no city yet.
//!
//! ```text
//! recovery code ─▶ `recovery`: the password of `city` ─▶ `city`: the state ─▶ the keys of all projects
//! ```
//! Nothing is written to the target, except to replace a damaged index of a city that is declared lost. A bucket is read through its history, which includes what an intruder has deleted.

use std::{path::Path, pin::Pin};

use anyhow::{Context, Result, anyhow, bail, ensure};
use scp_backup::{
    engine::{self, Backup, Error, Listing, Reader, Repository, SealedBlob, Snapshot, Target, Workspace},
    partner::export,
    rest::RepositoryName,
    s3::Bucket,
    scratch::{self, Spool},
};
use scp_client::{
    input::recovery_code::{RecoveryCode, key_text},
    local::LocalRebuild,
    v1::{BackupTargetAddress, Time},
};
use scp_keys::Custody;
use scp_model::{
    CityId, Digest, Name, Timestamp,
    backup::target::{RecoveryChoice, TargetAccess, TargetCredentials, TargetLocation, TargetProtection},
    encryption::{keys::Wrapped, secret::key_of},
};
use scp_state::State;
use tokio::{io::AsyncRead, task::spawn_blocking};
use tokio_util::io::SyncIoBridge;

use super::{
    about::{AUDIT, About, STATE, city_of},
    connect::Connection,
    lines::{self, WritingCity},
};
use crate::{
    consensus::backup::{self, BadBackup},
    identity::secrets,
    startup::{daemon::Daemon, member::RunningNode},
};

/// Name of the scratch directory in the data directory.
const SCRATCH: &str = "rebuild";
const STOPPED: &str = "backups to this target stopped when the recovery code was replaced. If the lost city got another \
                       target afterwards, that target has newer data: rebuild from it instead";
const REPLACED: &str = "this recovery code was replaced later, and is in force again; the newer code does not open this city. \
                        If the code was disclosed, replace it again: scpctl encryption replace-code";

pub struct FoundState {
    /// The state, prepared for the recovery from `target`.
    pub state: State,
    pub target: Name,
    pub snapshot: Digest,
    pub audit: FetchedAudit,
    pub warnings: Vec<String>,
}

pub struct FetchedAudit(Spool);

struct Search<'a> {
    daemon: &'a Daemon,
    connection: Connection,
    code: RecoveryCode,
    to: Option<Time>,
    may_repair: bool,
    warnings: Vec<String>,
}

/// Reads the city's state from the backup target at the request's address. If the request has no address,
/// reads it from the uploaded `export` instead.
pub async fn read(
    daemon: &Daemon,
    request: &LocalRebuild,
    export: Pin<Box<dyn AsyncRead + Send>>,
) -> Result<FoundState> {
    let code = request.recovery_code.parse::<RecoveryCode>().map_err(anyhow::Error::msg)?;
    let scratch = daemon.config.data_dir.join(SCRATCH);
    let temporary = scratch::reset(&scratch).await?;
    let workspace = Workspace::open(temporary.path(), temporary.path())?;

    let mut as_of = request.as_of.map(|time| time.0);
    let (location, credentials) = match &request.address {
        Some(address) => locate(address).await?,
        None => {
            daemon.rebuild_step.send_replace("Unpacking the export".into());
            let (folder, limit) = unpack(export, temporary.path(), as_of).await?;
            as_of = limit;
            (folder, TargetCredentials::None)
        }
    };

    let is_bucket = matches!(location, TargetLocation::S3 { .. });
    let connection = if is_bucket {
        let history = Bucket::new(&location, &credentials)?.history(as_of);
        Connection::relayed(history, &workspace).await?
    } else {
        ensure!(
            as_of.is_none() || request.address.is_none(),
            "--as-of needs S3 or a partner's export: an intruder can set the times in a folder or over SFTP. \
             Use the storage's own snapshot from before the break-in, or --to"
        );
        Connection::direct(&location, &credentials, &workspace)?
    };

    // An export is a temporary copy. A bucket's history is read-only, and a living city's target must not be touched.
    let may_repair = request.address.is_none() || (request.is_original_lost && !is_bucket);
    let mut search = Search { daemon, connection, code, to: request.to, may_repair, warnings: Vec::new() };
    search.report_step("Opening the backups".into());

    let dated = |error: anyhow::Error| match request.as_of {
        Some(at) => error.context(format!("as of {at}")),
        None => error,
    };

    let target = search.connection.run(Target::discover(search.connection.access.clone())).await;
    let target = target.map_err(|error| dated(error.into()))?;
    let (repository, listing) = search.open_city(&target).await.map_err(dated)?;
    let (mut state, backup, snapshot) = search.newest_state(&repository, listing, request.line).await?;

    let identity = target.id().to_string();
    let known = state.backups.targets.iter().find(|(_, target)| target.access.identity == identity);
    let (name, mut access) = known
        .map(|(name, target)| (name.clone(), target.access.clone()))
        .context("the repositories `city` and `recovery` belong to different targets")?;
    if state.old_key_hold(&name).is_some() {
        search.warnings.push(STOPPED.to_owned());
    }

    if request.address.is_some() {
        let custody = Custody::new(temporary.path().to_owned());
        custody.unlock_with_code(&state.keys, &search.code.seed())?;
        access.credentials =
            secrets::seal(&custody.keyring(), key_of(None), &serde_json::to_vec(&credentials)?)?;
        search.relocate(&mut access, location);
    }

    let time_limits = [request.to.map(|time| time.0), as_of];
    state.expect_recovery(&name, access, time_limits.into_iter().flatten().min())?;
    state.expect_choice(&RecoveryChoice { latest_databases: request.latest_databases, ..Default::default() });
    if let Some(until) = as_of {
        state.distrust_backups_after(until);
    }
    if request.is_rehearsal {
        state.expect_rehearsal();
    }

    let audit = search.fetch_audit(&backup, &scratch).await?;
    Ok(FoundState { state, target: name, snapshot, audit, warnings: search.warnings })
}

async fn locate(address: &BackupTargetAddress) -> Result<(TargetLocation, TargetCredentials)> {
    let mut location = address.location(None).map_err(|problem| anyhow!("{problem}"))?;
    let credentials = address.credentials(&location).map_err(|problem| anyhow!("{problem}"))?;
    if let TargetLocation::Sftp { host, port, host_keys, .. } = &mut location
        && host_keys.is_empty()
    {
        *host_keys = engine::fetch_host_keys(host, *port).await?;
    }

    Ok((location, credentials))
}

async fn unpack(
    export: Pin<Box<dyn AsyncRead + Send>>,
    directory: &Path,
    as_of: Option<Timestamp>,
) -> Result<(TargetLocation, Option<Timestamp>)> {
    let mut export = SyncIoBridge::new(export);
    let folder = directory.join("export");
    let path = folder.display().to_string();
    let unpack = move || {
        let unpacked = export::unpack(&mut export, &folder, as_of);
        // Read the rest of the upload. Otherwise a client that is still sending would see a broken connection
        // instead of the response.
        let drained = std::io::copy(&mut export, &mut std::io::sink());
        unpacked.and_then(|limit| drained.map(|_| limit))
    };

    let limit =
        spawn_blocking(unpack).await?.with_context(|| format!("the export cannot be unpacked in {path}"))?;
    Ok((TargetLocation::Folder { path }, limit))
}

fn is_damage(error: &Error) -> bool {
    matches!(error, Error::Unreadable { .. } | Error::Damaged(_))
}

impl Search<'_> {
    fn report_step(&self, text: String) {
        self.daemon.rebuild_step.send_replace(text);
    }

    /// Opens the newest repository `city` that the code opens, and that has a backup from before `--to`. A code opens
    /// two if it came into force under release 0.4.
    async fn open_city(&mut self, target: &Target) -> Result<(Repository, Listing)> {
        let entries = self.connection.run(target.list_sealed()).await?;
        ensure!(
            !entries.is_empty(),
            "the target has no backup of the city's state: its first run has not finished"
        );

        let seed = self.code.seed();
        let mut opened: Option<(Repository, Listing)> = None;
        for (position, entry) in entries.iter().enumerate().rev() {
            let Some(password) = scp_keys::unseal_key(&Wrapped(entry.sealed.clone()), &seed) else {
                continue;
            };
            let repository =
                target.repository(RepositoryName::new(entry.directory, None), &password.to_string());
            let listing = match self.connection.run(repository.snapshots()).await {
                Err(Error::WrongPassword) => continue,
                listing => listing?,
            };

            match &opened {
                None => self.check_replacement(entry, &entries[position + 1..])?,
                Some((newer, _)) if self.to.is_none() => {
                    self.warnings.push(format!(
                        "{} has no readable backup of the state, so an older one is used",
                        newer.name()
                    ));
                }
                Some(_) => {}
            }

            let has_state = listing.snapshots.iter().any(|snapshot| {
                city_of(snapshot).is_some() && self.to.is_none_or(|to| snapshot.time <= to.0)
            });
            opened = Some((repository, listing));
            if has_state {
                break;
            }
        }
        opened.context("the recovery code does not open these backups. They need the code that was in force when they were made")
    }

    /// Refuses a replaced code, which cannot see the later backups, unless the administrator has chosen a time.
    /// `later` are the entries of `recovery` after the code's last one.
    fn check_replacement(&mut self, own: &SealedBlob, later: &[SealedBlob]) -> Result<()> {
        if let Some(next) = later.iter().find(|entry| entry.directory != own.directory) {
            let at = Time(next.time);
            ensure!(
                self.to.is_some(),
                "this recovery code was replaced, and the backups since {at} need the newer code. To rebuild the city as it was \
                 before, and lose all later changes: --to {at}"
            );
            self.warnings.push(format!(
                "the backups since {at} need a newer recovery code. They are not restored, and do not expire"
            ));
        }

        if !later.is_empty() {
            self.warnings.push(REPLACED.to_owned());
        }
        Ok(())
    }

    /// Finds the newest backup of the state. A damaged backup is skipped with a warning. A backup that needs
    /// a different recovery code is not skipped, because the administrator may have that code.
    async fn newest_state(
        &mut self,
        repository: &Repository,
        listing: Listing,
        line: Option<CityId>,
    ) -> Result<(State, Backup, Digest)> {
        let Listing { mut snapshots, unreadable } = listing;
        if let Some(why) = unreadable {
            self.warnings.push(format!("a backup of the state, perhaps the newest, is damaged: {why}"));
        }
        snapshots.retain(|snapshot| city_of(snapshot).is_some());

        let oldest = snapshots.first().context("the target has no readable backup of the city's state")?.time;
        snapshots.retain(|snapshot| self.to.is_none_or(|to| snapshot.time <= to.0));
        if snapshots.is_empty() {
            let is_replacement = repository.name().directory().is_some();
            let remedy = if is_replacement {
                ". Earlier backups need the recovery code that this one replaced"
            } else {
                ""
            };
            bail!("the oldest backup of the city's state is of {}, after --to{remedy}", Time(oldest));
        }

        let reader = self.open_reader(repository).await?;
        let cities = self.cities(&reader, &snapshots).await?;
        if let Some(chosen) = lines::choose(&cities, line)? {
            snapshots.retain(|snapshot| chosen.includes(snapshot));
        }

        let mut other_code: Option<String> = None;
        while let Some(snapshot) = snapshots.pop() {
            let at = Time(snapshot.time);
            self.report_step(format!("Reading the state of {at}"));

            let (state, backup) = match self.connection.run(read_state(&reader, snapshot.id)).await {
                Err(error) if is_damage(&error) => {
                    self.warnings.push(format!("the newer state of {at} was skipped: {error}"));
                    continue;
                }
                read => read?,
            };

            // Use the time from the manifest, because restic's time has only whole seconds.
            let at = Time(About::of(backup.manifest())?.backup.at);
            if self.to.is_some_and(|to| at.0 > to.0) {
                continue;
            }

            let key = state.keys.dealing.as_ref().context("the backup has no encryption keys")?.recovery_key;
            if key != self.code.public_key() {
                let id = &key_text(key)[..8];
                other_code
                    .get_or_insert(format!("the backup of {at} needs the recovery code with the id {id}"));
            } else if let Some(why) = &other_code {
                bail!("{why}. The given code opens an older one: --to {at}");
            } else {
                return Ok((state, backup, snapshot.id));
            }
        }

        let damage = self.warnings.first().map(|warning| format!("; {warning}")).unwrap_or_default();
        bail!(other_code.unwrap_or(format!("the target has no intact backup of the city's state{damage}")))
    }

    /// The cities that have an intact backup of their state among `snapshots`, the last to write first.
    async fn cities(&self, reader: &Reader, snapshots: &[Snapshot]) -> Result<Vec<WritingCity>> {
        let mut cities = Vec::<WritingCity>::new();
        for snapshot in snapshots.iter().rev() {
            let Some(id) = city_of(snapshot) else { continue };
            if cities.iter().any(|city| city.id == id) {
                continue;
            }

            let (state, _) = match self.connection.run(read_state(reader, snapshot.id)).await {
                Err(error) if is_damage(&error) => continue,
                read => read?,
            };

            let name = state.city.as_ref().context("the backup has no city")?.name.clone();
            let last = snapshots.iter().rfind(|other| city_of(other) == Some(id)).unwrap_or(snapshot);
            cities.push(WritingCity {
                id,
                name,
                last_at: last.time,
                ancestors: state.backups.lineage.ancestors.clone(),
            });
        }
        Ok(cities)
    }

    /// Opens the repository for reading. One damaged index file would make all of its backups unreadable.
    async fn open_reader(&mut self, repository: &Repository) -> Result<Reader> {
        match self.connection.run(repository.reader()).await {
            Err(Error::Damaged(why)) if self.may_repair => {
                self.report_step("Rebuilding the index of the backups".into());
                self.warnings.push(format!("the index of the city's backups was rebuilt: {why}"));
                self.connection.run(repository.refresh_index()).await?;
                Ok(self.connection.run(repository.reader()).await?)
            }
            Err(error @ Error::Damaged(_)) => {
                bail!(
                    "{error}. In a folder or over SFTP, --original-is-lost allows the repair of a damaged index"
                )
            }
            reader => Ok(reader?),
        }
    }

    /// Updates a target's location, because the backups may have been copied or mounted elsewhere.
    fn relocate(&mut self, access: &mut TargetAccess, location: TargetLocation) {
        match (&access.location, &location) {
            (TargetLocation::Sftp { host_keys: old, .. }, TargetLocation::Sftp { host_keys: new, .. }) => {
                if !new.iter().any(|key| old.contains(key)) {
                    let why = "the target's SSH host key differs from the one that the lost city had pinned";
                    self.warnings.push(format!("{why}. Unless the host was reinstalled, change the login"));
                }
            }
            (TargetLocation::S3 { .. }, TargetLocation::S3 { .. }) => {}
            _ => access.protection = TargetProtection::Deletable,
        }
        access.location = location;
    }

    async fn fetch_audit(&mut self, backup: &Backup, scratch: &Path) -> Result<FetchedAudit> {
        self.report_step("Reading the audit log".into());
        let mut files = Spool::new(scratch)?;
        let listed = About::of(backup.manifest())?.audit;
        if listed.is_empty() {
            self.warnings
                .push("the backup has no audit log; a target that leaves a project out gets none".into());
        }

        for name in listed {
            let path = format!("{AUDIT}/{name}");
            let read = self.connection.run(backup.read_file(&path)).await;
            match read {
                Err(error) if is_damage(&error) => {
                    self.warnings.push(format!("the audit log has a gap: {error}"))
                }
                read => {
                    let bytes = read?;
                    files.push(name, &bytes).await.context("the audit log cannot be stored")?;
                }
            }
        }

        Ok(FetchedAudit(files))
    }
}

async fn read_state(reader: &Reader, snapshot: Digest) -> engine::Result<(State, Backup)> {
    let damaged = |why: String| Error::Unreadable { path: STATE.into(), why, is_data_lost: false };
    if !reader.is_complete(snapshot).await? {
        return Err(damaged("the backup is incomplete".into()));
    }

    let opened = reader.open(snapshot).await?;
    let bytes = opened.read_file(STATE).await?;
    match backup::read(bytes, None).await {
        Ok((_, state)) => Ok((state, opened)),
        Err(newer @ BadBackup::TooNew(_)) => Err(Error::Failed(newer.to_string())),
        Err(bad) => Err(damaged(bad.to_string())),
    }
}

impl FetchedAudit {
    pub async fn install(self, member: &RunningNode) -> Result<()> {
        let archive = member.audit.clone().context("this server cannot open its audit log")?;
        let state = member.proposer.published.state();
        let install = move || self.0.drain(|name, bytes| archive.install(&state, name, bytes));
        Ok(spawn_blocking(install).await??)
    }
}
