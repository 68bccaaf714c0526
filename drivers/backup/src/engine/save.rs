//! Saves a [`Tree`] as a snapshot. The usual backup starts restic once; obstacles are handled when restic reports them.

use std::{
    fs::File,
    io::{self, BufReader, BufWriter},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use scp_host::file;
use scp_model::{Digest, ResourceId, Timestamp};
use tokio::task::spawn_blocking;

use super::{
    Error, Repository, Result, Tree, VolumeMap,
    process::{Exit, Process},
    repository::Intent,
    view::{ENTER, View},
};
use crate::restic::{self, Priority, Summary};

/// restic's exit code when it saved a snapshot but reported errors. It also occurs when restic had to store
/// data again that was missing from the parent snapshot.
const EXIT_WITH_WARNINGS: i32 = 3;

#[derive(Debug, Clone, Default)]
pub struct SaveOptions {
    /// Tags, which must not contain commas.
    pub tags: Vec<String>,
    pub time: Timestamp,
    /// An earlier snapshot of the same item. `None` forces a read of everything; the data is still
    /// deduplicated.
    pub parent: Option<Digest>,
    /// The progress: the bytes that restic reads are added to it.
    pub read_bytes: Arc<AtomicU64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Saved {
    pub snapshot: Digest,
    pub read_bytes: u64,
    /// Bytes added, before compression.
    pub added_bytes: u64,
}

impl Repository {
    /// Saves the tree as a snapshot. Creates the repository if the target lacks it; two servers must not do
    /// that concurrently. A parent snapshot that is missing is ignored.
    pub async fn save(&self, tree: Tree, options: &SaveOptions) -> Result<Saved> {
        if let Some(tag) = options.tags.iter().find(|tag| !is_valid_tag(tag)) {
            return Err(Error::Invalid(format!("{tag:?} cannot be the tag of a snapshot")));
        }

        let tree = spawn_blocking(move || tree.with_manifest_file()).await.map_err(io::Error::from)??;
        let tree = Arc::new(tree);
        let read_before = options.read_bytes.load(Ordering::Relaxed);
        let mut exit = self.back_up(&tree, options, options.parent).await?;

        let mut doubtful = None;
        let mut added_bytes = 0;
        if exit.code == Some(EXIT_WITH_WARNINGS) {
            // The snapshot may be incomplete. A second pass reads whatever it lacks, and must end without
            // warnings.
            let (snapshot, added) = self.summary(&exit).await?;
            doubtful = Some(snapshot);
            added_bytes = added;
            exit = self.back_up(&tree, options, doubtful).await?;
        }

        let (snapshot, added) = self.summary(&exit.success()?).await?;
        if let Err(error) = self.forget(doubtful.as_slice()).await {
            tracing::warn!(%error, repository = %self.path, "a superseded snapshot was not forgotten");
        }

        self.cache_maps(&tree).await;

        let read_bytes = options.read_bytes.load(Ordering::Relaxed).saturating_sub(read_before);
        Ok(Saved { snapshot, read_bytes, added_bytes: added_bytes + added })
    }

    /// Caches each volume's segment map. Errors are ignored, because the next backup can read the map from the
    /// snapshot's manifest.
    async fn cache_maps(&self, tree: &Tree) {
        for (volume, map) in &tree.manifest().volumes {
            let path = self.map_path(*volume);
            let map = map.clone();
            let _ = spawn_blocking(move || write_map(&path, &map)).await;
        }
    }

    /// Runs restic until it has saved a snapshot. Each cause of failure is repaired at most once.
    async fn back_up(
        &self,
        tree: &Arc<Tree>,
        options: &SaveOptions,
        mut parent: Option<Digest>,
    ) -> Result<Exit> {
        let mut has_created = false;
        let mut has_unlocked = false;
        loop {
            let exit = self.back_up_once(tree, options, parent).await?;
            if matches!(exit.code, Some(0 | EXIT_WITH_WARNINGS)) {
                return Ok(exit);
            }

            let lacks_parent = exit.messages.contains("no matching ID found")
                || exit.messages.contains("failed to load snapshot");
            match Error::from_messages(&exit.messages) {
                Error::Missing if !has_created => {
                    self.target.confirm(Intent::Read).await?;
                    self.create_if_missing().await?;
                    has_created = true;
                    parent = None;
                }
                Error::Busy(_) if !has_unlocked => {
                    self.remove_stale_locks().await?;
                    has_unlocked = true;
                }
                _ if lacks_parent && parent.is_some() => parent = None,
                error => return Err(error),
            }
        }
    }

    async fn back_up_once(
        &self,
        tree: &Arc<Tree>,
        options: &SaveOptions,
        parent: Option<Digest>,
    ) -> Result<Exit> {
        let (mut view, mount) = View::mount(tree.clone()).map_err(|error| {
            Error::Failed(format!(
                "the server cannot mount a FUSE file system ({error}). Load the module: modprobe fuse"
            ))
        })?;

        let arguments = ["backup", ".", "--json", "--quiet", "--host=scp", "--ignore-inode"];
        let mut command = self.command(Priority::Background, ENTER, &arguments);
        match parent {
            Some(parent) => command.arg(format!("--parent={parent}")),
            None => command.arg("--force"),
        };
        command.args(options.tags.iter().map(|tag| format!("--tag={tag}"))).stdin(mount);
        restic::set_time(&mut command, options.time)?;

        // Declare the process after the FUSE view, so that it is dropped first. restic is then killed before
        // its reads fail, even if this future is cancelled.
        let mut process = Process::start(command, &self.target.access)?;
        tokio::select! {
            biased;
            error = view.serve(&options.read_bytes) => Err(error),
            exit = process.finish() => exit,
        }
    }

    /// The id of the new snapshot, and the bytes that it added.
    async fn summary(&self, exit: &Exit) -> Result<(Digest, u64)> {
        let unknown = || Error::Failed("restic did not identify the snapshot that it saved".into());
        let Summary { snapshot_id, data_added } = Summary::find(&exit.output).ok_or_else(unknown)?;
        if let Some(id) = snapshot_id.parse::<Digest>().ok().or_else(|| self.cached_snapshot(&snapshot_id)) {
            return Ok((id, data_added));
        }

        let listed = self.snapshots().await?.snapshots;
        let id =
            only_match(listed.into_iter().map(|snapshot| snapshot.id), &snapshot_id).ok_or_else(unknown)?;
        Ok((id, data_added))
    }

    /// Expands a short snapshot id from the file names in restic's cache, which avoids running restic.
    fn cached_snapshot(&self, prefix: &str) -> Option<Digest> {
        let cache = self.cache();
        let shard = prefix.get(..2)?;
        let shards =
            file::names(&cache).ok()?.into_iter().map(|name| cache.join(name).join("snapshots").join(shard));
        only_match(shards.flat_map(|shard| file::parsed_names::<Digest>(&shard).unwrap_or_default()), prefix)
    }

    /// Returns the segment map of an earlier backup of the volume: the last map that this server saved, which
    /// needs no restic, or else that of `parent`. If a region's digest is unchanged, so are its segments.
    pub async fn previous_map(&self, volume: ResourceId, parent: Digest) -> Option<Arc<VolumeMap>> {
        let path = self.map_path(volume);
        if let Ok(Ok(map)) = spawn_blocking(move || read_map(&path)).await {
            return Some(Arc::new(map));
        }
        self.open(parent).await.ok()?.manifest().volumes.get(&volume).cloned()
    }

    fn map_path(&self, volume: ResourceId) -> PathBuf {
        self.cache().join(format!("volume-{volume}.json.zst"))
    }
}

fn is_valid_tag(tag: &str) -> bool {
    !tag.is_empty() && !tag.contains(',') && tag.trim() == tag
}

fn only_match(ids: impl Iterator<Item = Digest>, prefix: &str) -> Option<Digest> {
    let mut matches = ids.filter(|id| id.to_string().starts_with(prefix));
    let first = matches.next()?;
    matches.next().is_none().then_some(first)
}

/// Writes a map with a checksum, by which a torn or damaged file is rejected.
fn write_map(path: &Path, map: &VolumeMap) -> io::Result<()> {
    let mut encoder = zstd::Encoder::new(file::create_private(path)?, 1)?;
    encoder.include_checksum(true)?;
    let mut writer = BufWriter::new(encoder);
    serde_json::to_writer(&mut writer, map)?;
    writer.into_inner()?.finish().map(drop)
}

fn read_map(path: &Path) -> io::Result<VolumeMap> {
    Ok(serde_json::from_reader(BufReader::new(zstd::Decoder::new(File::open(path)?)?))?)
}
