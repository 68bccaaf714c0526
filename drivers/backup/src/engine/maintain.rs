//! Forgets snapshots, and prunes, checks, repairs and erases a repository. All but the check need restic's exclusive lock.

use std::collections::BTreeSet;

use scp_host::file::ignore_missing;
use scp_model::Digest;

use super::{
    Error, Repository, Result,
    access::Backend,
    error::detail,
    folder,
    repository::{Effort, Intent, skipped_file},
};
use crate::rest::{FileKind, RepositoryFile, Storage};

/// Number of parts into which the checks divide the data. A month's checks can read them all.
pub const CHECK_PARTS: u64 = 30;
/// Maximum number of ids per restic call, because each id is a command-line argument.
const IDS_MAX: usize = 1000;

/// The findings of a check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Damage {
    /// restic's first message.
    pub detail: String,
    /// Packs that were read completely and do not match their hash. Lost and truncated packs are not listed.
    pub corrupt_packs: BTreeSet<Digest>,
    /// The abbreviated ids of snapshot files that do not match their hash.
    pub corrupt_snapshots: BTreeSet<String>,
}

impl Repository {
    /// Forgets snapshots, ignoring those that do not exist. Their data stays until a prune.
    pub async fn forget(&self, snapshots: &[Digest]) -> Result<()> {
        for batch in snapshots.chunks(IDS_MAX) {
            let ids: Vec<String> = batch.iter().map(Digest::to_string).collect();
            let arguments: Vec<&str> =
                std::iter::once("forget").chain(ids.iter().map(String::as_str)).collect();
            let exit = self.run(Effort::Metadata, &arguments).await?;
            if let Some(why) = skipped_file(&exit) {
                let left = self.snapshot_ids().await?;
                if batch.iter().any(|id| left.contains(id)) {
                    return Err(Error::from_messages(&why));
                }
            }
        }
        Ok(())
    }

    /// Frees the data that no snapshot needs. Fails while any snapshot refers to lost data.
    pub async fn prune(&self) -> Result<()> {
        match self.run(Effort::Bulk, &["prune", "--quiet", "--cleanup-cache"]).await {
            Err(Error::Full(_)) => self.prune_whole_packs().await,
            pruned => pruned.map(drop),
        }
    }

    /// Prunes without repacking, which needs almost no space on the target.
    pub async fn prune_whole_packs(&self) -> Result<()> {
        self.run(Effort::Bulk, &["prune", "--quiet", "--max-repack-size=0"]).await.map(drop)
    }

    /// Prunes every unused block. By default restic leaves some in packs that are still needed.
    pub(crate) async fn prune_completely(&self) -> Result<()> {
        let exit = self.run(Effort::Bulk, &["prune", "--quiet", "--max-unused=0"]).await?;
        match skipped_file(&exit) {
            Some(why) => Err(Error::from_messages(&why)),
            None => Ok(()),
        }
    }

    /// Checks the repository's structure, and reads the day's part of a monthly share of its data. It
    /// takes no lock, so that backups continue; a concurrent forget or prune can therefore appear as damage.
    pub async fn check(&self, day: u64, monthly_percent: u8) -> Result<Option<Damage>> {
        let subset = match part_to_read(day, monthly_percent) {
            Some(part) => format!("--read-data-subset={part}/{CHECK_PARTS}"),
            None => "--read-data=false".to_owned(),
        };
        self.check_reading(&subset).await
    }

    /// Like [`Self::check`], but reads all data.
    pub async fn check_all(&self) -> Result<Option<Damage>> {
        self.check_reading("--read-data").await
    }

    /// Finds lost and truncated packs without reading data. Returns restic's first message.
    pub async fn check_structure(&self) -> Result<Option<String>> {
        let exit = match self.inspect(&["check", "--quiet", "--no-lock", "--with-cache"]).await {
            Err(Error::Damaged(why)) => return Ok(Some(why)),
            exit => exit?,
        };

        let why = detail(&exit.messages);
        match exit.success() {
            Err(Error::Damaged(_)) => Ok(Some(why)),
            checked => checked.map(|_| None),
        }
    }

    async fn check_reading(&self, subset: &str) -> Result<Option<Damage>> {
        // Put the check's cache in restic's temporary working directory, so that both are removed together.
        let exit =
            self.attempt(Effort::Bulk, &["check", "--quiet", "--no-lock", "--cache-dir=.", subset]).await?;
        let corrupt_packs = exit.messages.lines().filter_map(corrupt_pack).collect();
        let corrupt_snapshots = exit.messages.lines().filter_map(corrupt_snapshot).collect();
        let damage = Damage { detail: detail(&exit.messages), corrupt_packs, corrupt_snapshots };
        match exit.success() {
            Ok(_) => Ok(None),
            Err(Error::Damaged(_)) => Ok(Some(damage)),
            Err(_) if !damage.corrupt_packs.is_empty() => Ok(Some(damage)),
            Err(error) => Err(error),
        }
    }

    /// Removes lost and corrupt data from the index, so that the next backup stores it again. That also heals
    /// the older snapshots with the same data. No readable snapshot is changed or forgotten. `relayed` is the
    /// target's storage, if restic reaches it through the REST relay.
    pub async fn repair(&self, damage: &Damage, relayed: Option<&dyn Storage>) -> Result<()> {
        for prefix in &damage.corrupt_snapshots {
            let ids = self.snapshot_ids().await?;
            let corrupt = ids.into_iter().find(|id| id.to_string().starts_with(prefix.as_str()));
            if let Some(id) = corrupt {
                self.quarantine(self.name.file(FileKind::Snapshot, id), relayed).await?;
            }
        }

        for pack in &damage.corrupt_packs {
            match self.run(Effort::Bulk, &["repair", "packs", &pack.to_string()]).await {
                // restic 0.14 has no `repair packs` command, so quarantine the whole pack file instead.
                Err(Error::Failed(why)) if why.contains("unknown command") => {
                    self.quarantine(self.name.file(FileKind::Pack, *pack), relayed).await?
                }
                repaired => repaired.map(drop)?,
            }
        }

        self.refresh_index().await
    }

    /// Makes the index list the packs that exist.
    pub async fn refresh_index(&self) -> Result<()> {
        self.run(Effort::Bulk, &["rebuild-index", "--quiet", "--no-cache"]).await.map(drop)
    }

    /// Rebuilds restic's index from the headers of all pack files. This is needed after a repository's
    /// deleted files were undeleted.
    pub async fn rebuild_index(&self) -> Result<()> {
        self.run(Effort::Metadata, &["rebuild-index", "--quiet", "--read-all-packs"]).await.map(drop)
    }

    /// Returns those of `snapshots` that need data missing from the index, or whose directories are damaged.
    /// Reads only directories.
    pub async fn broken_snapshots(&self, snapshots: &[Digest]) -> Result<Vec<Digest>> {
        let mut groups = snapshots.chunks(IDS_MAX).collect::<Vec<_>>();
        let mut broken = Vec::new();
        // restic stops at the first missing blob without naming its snapshot, so bisect each set of snapshots that fails.
        while let Some(group) = groups.pop() {
            if self.are_intact(group).await? {
                continue;
            }

            if let [snapshot] = group {
                broken.push(*snapshot);
            } else {
                groups.extend(group.chunks(group.len().div_ceil(2)));
            }
        }

        Ok(broken)
    }

    /// Whether the directories of all these snapshots are readable, and the index has all their data.
    async fn are_intact(&self, snapshots: &[Digest]) -> Result<bool> {
        let ids: Vec<String> = snapshots.iter().map(Digest::to_string).collect();
        let mut arguments = vec!["stats", "--mode=raw-data", "--no-lock", "--quiet"];
        arguments.extend(ids.iter().map(String::as_str));

        let outcome = match self.inspect(&arguments).await {
            Ok(exit) if exit.messages.lines().any(names_missing_blob) => return Ok(false),
            Ok(exit) => exit.success(),
            Err(error) => Err(error),
        };

        match outcome {
            Ok(_) => Ok(true),
            Err(Error::Damaged(_)) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Hides a corrupt file from restic without destroying it, because most of a pack is usually intact. In an S3
    /// bucket or a partner city, deleting the file does that, because they retain deleted files for the lock period.
    async fn quarantine(&self, file: RepositoryFile, relayed: Option<&dyn Storage>) -> Result<()> {
        let from = file.to_string();
        let to = format!("{}/damaged-{}", self.name, file.name);
        match &*self.target.access.backend {
            Backend::Folder(path) => folder::run_in(path, &["mv", &from, &to]).await.map(drop),
            Backend::Sftp(sftp) => sftp.run(&format!("rename {from} {to}")).await.map(drop),
            Backend::S3 { bucket, .. } => Ok(bucket.hide(file).await?),
            Backend::Rest { .. } => match relayed {
                Some(storage) => Ok(storage.delete(file).await?),
                None => Err(Error::Damaged(format!("{from} is corrupt"))),
            },
        }
    }

    /// Removes all snapshots and their data, and this server's cache. An empty repository remains.
    pub async fn erase(&self) -> Result<()> {
        self.target.confirm(Intent::Read).await?;
        let snapshots = self.snapshots().await?.all()?;
        let ids: Vec<Digest> = snapshots.iter().map(|snapshot| snapshot.id).collect();
        self.forget(&ids).await?;

        match self.prune_completely().await {
            Ok(()) => self.remove_quarantined().await?,
            // A missing repository has nothing to erase. If the whole target is missing instead, listing the
            // snapshots below fails.
            Err(Error::Missing) => {}
            Err(error) => return Err(error),
        }

        if !self.snapshots().await?.all()?.is_empty() {
            return Err(Error::Busy("a backup was saved during the erasure".into()));
        }

        Ok(ignore_missing(tokio::fs::remove_dir_all(self.cache()).await)?)
    }

    /// Removes the keys of a repository that has no other file. An interrupted `init` leaves such a key. restic 0.18 then
    /// refuses another `init`, and 0.14 adds a second key and may later pick the wrong one. The relay does this by itself.
    pub(super) async fn remove_unused_keys(&self) -> Result<()> {
        let name = self.name.to_string();
        let files = match &*self.target.access.backend {
            Backend::Folder(path) => {
                folder::run_in(path, &["find", &name, "-type", "f", "!", "-name", "damaged-*"]).await?
            }
            Backend::Sftp(sftp) => {
                let list =
                    ["keys", "snapshots", "index"].map(|dir| format!("@ls -1 {name}/{dir}\n")).concat();
                sftp.run(&format!("{list}@-ls -1 {name}/config")).await?
            }
            Backend::S3 { bucket, .. } => return Ok(bucket.remove_unused_keys(self.name).await?),
            Backend::Rest { .. } => return Ok(()),
        };

        let parse_key = |file: &str| file.strip_prefix(&format!("{name}/keys/"))?.parse::<Digest>().ok();
        let Some(keys) = files.lines().map(parse_key).collect::<Option<Vec<_>>>() else {
            // Some file is not a key, so the repository is in use.
            return Ok(());
        };

        for key in keys {
            self.quarantine(self.name.file(FileKind::Key, key), None).await?;
        }

        Ok(())
    }

    async fn remove_quarantined(&self) -> Result<()> {
        match &*self.target.access.backend {
            Backend::Folder(path) => {
                let name = self.name.to_string();
                let find = ["find", name.as_str(), "-maxdepth", "1", "-name", "damaged-*", "-delete"];
                folder::run_in(path, &find).await.map(drop)
            }
            Backend::Sftp(sftp) => {
                let names = sftp.run(&format!("ls -1 {}", self.name)).await?;
                if names.contains("damaged-") {
                    sftp.run(&format!("rm {}/damaged-*", self.name)).await?;
                }
                Ok(())
            }
            Backend::S3 { .. } | Backend::Rest { .. } => Ok(()),
        }
    }
}

/// The part that a day's check reads, counted from 1. A smaller share skips days, so every part still gets its turn.
pub(super) fn part_to_read(day: u64, monthly_percent: u8) -> Option<u64> {
    let read_before = |day: u64| day * u64::from(monthly_percent) / 100;
    (read_before(day + 1) > read_before(day)).then_some(read_before(day) % CHECK_PARTS + 1)
}

/// Returns the pack's id if this line of restic 0.14 or 0.18 reports a wrong hash. Failed downloads are
/// ignored, because they do not imply corruption.
fn corrupt_pack(line: &str) -> Option<Digest> {
    let newer = line.strip_prefix("pack ").filter(|rest| rest.contains("unexpected pack id"));
    line.strip_prefix("Pack ID does not match, want ").or(newer)?.get(..64)?.parse().ok()
}

fn corrupt_snapshot(line: &str) -> Option<String> {
    let is_final = line.starts_with("error: ") && line.ends_with("invalid data returned");
    let (_, rest) = line.split_once("<snapshot/")?;
    let (prefix, _) = rest.split_once('>')?;
    is_final.then(|| prefix.to_owned())
}

fn names_missing_blob(line: &str) -> bool {
    line.ends_with(" not found in repository") || (line.contains("blob <") && line.ends_with("> not found"))
}
