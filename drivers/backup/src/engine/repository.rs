//! One restic repository of a target: runs commands on it, creates it, and lists its snapshots.

use std::path::PathBuf;

use scp_model::{Digest, Timestamp};
use serde::{Deserialize, Deserializer, de::DeserializeOwned};
use tokio::process::Command;

use super::{
    Access, Error, Result, Target, Workspace,
    access::{Backend, MemoryFile},
    error::{detail, lost_pack, refused_lock},
    folder,
    process::{Exit, Process, QUICK_TIMEOUT},
};
use crate::{
    rest::RepositoryName,
    restic::{self, Priority},
};

/// Shell code that makes restic access an existing backup folder through a file descriptor. After an unmount,
/// restic would otherwise recreate its directories in the empty mount point, and save the snapshot there. The
/// shell opens the folder instead of `scpd`, because a network share can hang.
const PIN_FOLDER: &str = r#"{ command exec 9<"${RESTIC_REPOSITORY#local:}"; } 2>/dev/null &&
RESTIC_REPOSITORY=local:/proc/self/fd/9; exec "$@""#;

/// Command prefix that gives restic another host name, so that it judges all locks by their age and signals no process.
const AS_OTHER_HOST: &[&str] = &["unshare", "--uts", "sh", "-c", "hostname scp-unlock && exec \"$@\"", "sh"];

/// A restic repository. The first [`save`](Self::save) creates it.
#[derive(Clone)]
pub struct Repository {
    pub(super) target: Target,
    pub(super) name: RepositoryName,
    /// The repository's path, relative to the backup target's location.
    pub(super) path: String,
    pub(super) password: String,
    /// The id of the restic key that the password opens, so that restic need not try all keys.
    pub(super) key_hint: Option<String>,
    pub(super) uses_cache: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Snapshot {
    #[serde(deserialize_with = "hex")]
    pub id: Digest,
    #[serde(deserialize_with = "restic::timestamp")]
    pub time: Timestamp,
    #[serde(default)]
    pub tags: Vec<String>,
    /// The volume's name if the snapshot is a single file `NAME.img`, as schedules wrote up to release 0.3.
    #[serde(default, rename = "paths", deserialize_with = "image_name")]
    pub image_name: Option<String>,
}

impl Snapshot {
    /// The value of the tag `KEY:VALUE`.
    pub fn tag(&self, key: &str) -> Option<&str> {
        self.tags.iter().find_map(|tag| tag.strip_prefix(key)?.strip_prefix(':'))
    }

    pub(crate) fn has_tag(&self, wanted: &str) -> bool {
        self.tags.iter().any(|tag| tag == wanted)
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Listing {
    /// Snapshots, oldest first.
    pub snapshots: Vec<Snapshot>,
    /// Why some snapshots could not be loaded. If it is set, a snapshot that is not listed may still exist.
    pub unreadable: Option<String>,
}

impl Listing {
    /// Fails unless all snapshots were loaded.
    pub fn all(self) -> Result<Vec<Snapshot>> {
        match self.unreadable {
            Some(why) => Err(Error::from_messages(&why)),
            None => Ok(self.snapshots),
        }
    }
}

#[derive(Deserialize)]
struct Config {
    #[serde(deserialize_with = "hex")]
    id: Digest,
}

#[derive(Deserialize)]
struct Lock {
    hostname: String,
    pid: u32,
}

/// Selects the priority and the time limit of a command.
#[derive(Clone, Copy)]
pub(super) enum Effort {
    /// Ends within [`QUICK_TIMEOUT`].
    Quick,
    Metadata,
    Bulk,
}

#[derive(Clone, Copy)]
pub(super) enum Intent {
    Read,
    /// Writes and removes a lock file.
    Write,
}

impl Repository {
    /// Refers to the repository in a schedule's folder, which is not a backup target.
    /// A save never creates the repository, because the placeholder target id matches no location.
    pub(crate) fn in_folder(
        folder: &str,
        path: &str,
        password: &str,
        key_hint: Option<String>,
        workspace: &Workspace,
    ) -> Self {
        let target =
            Target::new(Access::with(Backend::Folder(folder.to_owned()), workspace), Digest::default());
        Self { path: path.to_owned(), key_hint, ..target.city(password) }
    }

    /// The same repository, whose commands read all metadata from the target, and so notice its damage.
    pub(crate) fn without_cache(&self) -> Self {
        Self { uses_cache: false, ..self.clone() }
    }

    pub fn name(&self) -> RepositoryName {
        self.name
    }

    /// The cache directory, in which restic has a subdirectory for each target and key directory.
    pub(super) fn cache(&self) -> PathBuf {
        let cache = &self.target.access.workspace.cache;
        match self.name.directory() {
            Some(_) => cache.join(RepositoryName::new(None, self.name.project()).to_string()),
            None => cache.join(&self.path),
        }
    }

    pub(crate) fn command(&self, priority: Priority, wrapper: &[&str], arguments: &[&str]) -> Command {
        let pin: &[&str] = match &*self.target.access.backend {
            Backend::Folder(_) => &["setpriv", "--pdeathsig", "KILL", "sh", "-c", PIN_FOLDER, "sh"],
            Backend::Sftp(_) | Backend::S3 { .. } | Backend::Rest { .. } => &[],
        };

        let mut command = restic::command(priority, &[pin, wrapper].concat(), &self.password);
        self.target.access.configure(&mut command, &self.path);
        if let Some(key) = &self.key_hint {
            command.env("RESTIC_KEY_HINT", key);
        }
        if !self.uses_cache {
            command.arg("--no-cache");
        }
        command.args(arguments).env("RESTIC_CACHE_DIR", self.cache());
        command
    }

    /// Runs restic once. The caller checks the exit code.
    pub(super) async fn attempt(&self, effort: Effort, arguments: &[&str]) -> Result<Exit> {
        let priority = match effort {
            Effort::Quick | Effort::Metadata => Priority::Normal,
            Effort::Bulk => Priority::Background,
        };

        let mut process = Process::start(self.command(priority, &[], arguments), &self.target.access)?;
        match effort {
            Effort::Quick => {
                let cannot_lock = process.reports(refused_lock);
                let exit = tokio::select! {
                    line = cannot_lock => return Err(Error::from_messages(&line)),
                    exit = scp_host::patience::timeout(QUICK_TIMEOUT, process.finish()) => exit,
                };
                exit.map_err(|_| process.give_up())?
            }
            Effort::Metadata | Effort::Bulk => process.finish().await,
        }
    }

    /// Runs a restic command that reads snapshots' directories, without a retry. Fails with
    /// [`Error::Damaged`] as soon as a pack file is missing although the repository exists.
    pub(super) async fn inspect(&self, arguments: &[&str]) -> Result<Exit> {
        let mut process =
            Process::start(self.command(Priority::Normal, &[], arguments), &self.target.access)?;
        let misses_pack = process.misses_pack();
        let why = tokio::select! {
            why = misses_pack => why,
            exit = Box::pin(process.finish()) => {
                let exit = exit?;
                let Some(why) = lost_pack(&exit.messages) else { return Ok(exit) };
                why
            }
        };

        drop(process);
        self.id(Intent::Read).await?;
        Err(Error::Damaged(why))
    }

    /// Runs restic. If a lock blocks it, removes the stale locks and runs it again.
    pub(super) async fn run(&self, effort: Effort, arguments: &[&str]) -> Result<Exit> {
        // Boxed, so that the futures of all callers stay small.
        let result = Box::pin(self.attempt(effort, arguments)).await?.success();
        if !matches!(result, Err(Error::Busy(_))) {
            return result;
        }
        self.remove_stale_locks().await?;
        Box::pin(self.attempt(effort, arguments)).await?.success()
    }

    pub(super) async fn remove_stale_locks(&self) -> Result<()> {
        // restic tests the process of a lock of this host with SIGHUP, which restic ignores and most programs die of.
        let wrapper: &[&str] =
            if Box::pin(self.has_lock_with_reused_pid()).await? { AS_OTHER_HOST } else { &[] };
        let command = self.command(Priority::Normal, wrapper, &["unlock"]);
        let mut process = Process::start(command, &self.target.access)?;
        Box::pin(process.finish()).await?.success().map(drop)
    }

    /// Whether a lock of this host has the pid of a process that is not restic.
    async fn has_lock_with_reused_pid(&self) -> Result<bool> {
        let host = tokio::fs::read_to_string("/proc/sys/kernel/hostname").await?;
        let listed = self.attempt(Effort::Metadata, &["list", "locks", "--no-lock"]).await?.success()?;

        for id in listed.output.lines().filter(|line| line.parse::<Digest>().is_ok()) {
            let shown = self.attempt(Effort::Quick, &["cat", "lock", id, "--no-lock"]).await;
            // A lock that is gone or unreadable gives restic no pid either.
            let Ok(lock) = shown.and_then(|exit| parse::<Lock>(&exit.output)) else { continue };
            let program = tokio::fs::read_to_string(format!("/proc/{}/comm", lock.pid)).await;
            if lock.hostname == host.trim() && program.is_ok_and(|name| name.trim() != "restic") {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Removes all of restic's locks. The caller must know that the servers that took them are destroyed,
    /// because a prune that is still running could lose data.
    pub async fn break_locks(&self) -> Result<()> {
        self.run(Effort::Metadata, &["unlock", "--remove-all"]).await.map(drop)
    }

    /// The random id that restic gave the repository.
    pub(super) async fn id(&self, intent: Intent) -> Result<Digest> {
        let arguments: &[&str] = match intent {
            Intent::Read => &["cat", "config", "--no-cache", "--no-lock"],
            Intent::Write => &["cat", "config", "--no-cache"],
        };
        Ok(parse::<Config>(&self.run(Effort::Quick, arguments).await?.output)?.id)
    }

    /// Called when restic finds no repository. Fails if it may still exist: its folder is not mounted, or its
    /// bucket retains it as deleted versions.
    pub(super) async fn explain_absence(&self) -> Result<()> {
        match &*self.target.access.backend {
            Backend::Folder(path) => Box::pin(folder::ensure_mounted(path)).await,
            Backend::S3 { bucket, .. } => {
                let is_hidden = Box::pin(bucket.needs_revival(self.name)).await?;
                if is_hidden { Err(Error::Hidden) } else { Ok(()) }
            }
            Backend::Sftp(_) | Backend::Rest { .. } => Ok(()),
        }
    }

    /// Whether a backup has created the repository. Fails if the whole target is missing.
    pub async fn exists(&self) -> Result<bool> {
        match self.id(Intent::Read).await {
            Err(Error::Missing) => {
                self.explain_absence().await?;
                self.target.confirm(Intent::Read).await.map(|()| false)
            }
            Err(error) => Err(error),
            Ok(_) => Ok(true),
        }
    }

    pub(super) async fn create_if_missing(&self) -> Result<()> {
        let locks = &self.target.access.workspace.initializing;
        let lock = locks.lock().await.entry(self.target.id()).or_default().clone();
        let _guard = lock.lock().await;

        match self.id(Intent::Read).await {
            Err(Error::Missing) => {
                self.explain_absence().await?;
                // This fails in the usual case, in which the directory is missing. `init` reports a real fault.
                let _ = Box::pin(self.remove_unused_keys()).await;
                self.create().await
            }
            Err(error) => Err(error),
            Ok(_) => Ok(()),
        }
    }

    pub(crate) async fn create(&self) -> Result<()> {
        // Use repository format 2, which every supported version of restic reads.
        self.run(Effort::Metadata, &["init", "--repository-version=2"]).await.map(drop)
    }

    /// Fails unless the repository exists and the password opens it.
    pub(crate) async fn check_password(&self) -> Result<()> {
        self.id(Intent::Read).await.map(drop)
    }

    /// Lets another password open the repository.
    pub(crate) async fn add_key(&self, password: &str) -> Result<()> {
        let file = MemoryFile::new(password)?;
        self.run(Effort::Metadata, &["key", "add", "--new-password-file", &file.path()]).await.map(drop)
    }

    /// The names of all snapshot files, readable or not.
    pub async fn snapshot_ids(&self) -> Result<Vec<Digest>> {
        let exit = self.run(Effort::Metadata, &["list", "snapshots", "--no-lock"]).await?;
        Ok(exit.output.lines().filter_map(|line| line.parse().ok()).collect())
    }

    /// All snapshots, complete or not. Empty if the target is present and does not have this repository.
    pub async fn snapshots(&self) -> Result<Listing> {
        let exit = match self.run(Effort::Metadata, &["snapshots", "--json", "--no-lock"]).await {
            Err(Error::Missing) => {
                self.explain_absence().await?;
                return self.target.confirm(Intent::Read).await.map(|()| Listing::default());
            }
            exit => exit?,
        };

        let mut snapshots = parse::<Option<Vec<Snapshot>>>(&exit.output)?.unwrap_or_default();
        snapshots.sort_by_key(|snapshot| (snapshot.time, snapshot.id));
        Ok(Listing { snapshots, unreadable: skipped_file(&exit) })
    }
}

/// Finds a warning about a file that restic could not load or remove. It exits with 0 in that case.
pub(super) fn skipped_file(exit: &Exit) -> Option<String> {
    let is_warning = |line: &&str| {
        ["Ignoring ", "could not load", "unable to remove"].iter().any(|prefix| line.starts_with(prefix))
    };
    exit.messages.lines().find(is_warning).map(detail)
}

fn parse<T: DeserializeOwned>(output: &str) -> Result<T> {
    serde_json::from_str(output)
        .map_err(|error| Error::Failed(format!("unexpected output of restic: {error}")))
}

fn image_name<'de, D: Deserializer<'de>>(paths: D) -> std::result::Result<Option<String>, D::Error> {
    let paths = Option::<Vec<String>>::deserialize(paths)?.unwrap_or_default();
    let name = paths.first().and_then(|path| path.trim_start_matches('/').strip_suffix(".img"));
    Ok(name.map(str::to_owned))
}

fn hex<'de, D: Deserializer<'de>>(text: D) -> std::result::Result<Digest, D::Error> {
    String::deserialize(text)?.parse().map_err(serde::de::Error::custom)
}
