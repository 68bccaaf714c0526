//! Saves and reads the volumes of a schedule with the engine.

use std::io;

use bytes::Bytes;
use data_encoding::BASE64URL_NOPAD;
use futures::{StreamExt, TryStreamExt, stream};
use scp_model::{
    Digest, ResourceId,
    backup::{schedule::SavedVolume, target::DAY_MS},
};

use super::{APP_TAG, Repository, Result, consistency_tag, dump::Dump, failed, unreadable};
use crate::engine::{self, Backup, ByteStream, SaveOptions, Tree};

/// Interval between backups that read the entire volume, because the digests that detect changes are not
/// cryptographic.
const REREAD_MS: u64 = 30 * DAY_MS;
const ZEROS_BYTES: usize = 1 << 20;

impl Repository {
    /// The snapshot whose unchanged segments the backup `next` reuses; `None` if the entire volume must be read.
    pub async fn parent(&self, next: &SavedVolume) -> Result<Option<Digest>> {
        let period = next.at.0 / REREAD_MS;
        let tag = format!("volume:{}", next.volume);
        let mut candidates = self.snapshots().await?;
        candidates.retain(|stored| stored.has_tag(&tag) && stored.image_name.is_none());

        let newest = candidates.iter().rfind(|stored| stored.time.0 / REREAD_MS == period);
        Ok(newest.map(|snapshot| snapshot.id))
    }

    /// Saves a tree with one volume, and reads it back. Returns the bytes that it has added.
    pub async fn save(
        &self,
        schedule: ResourceId,
        volume: &SavedVolume,
        tree: Tree,
        parent: Option<Digest>,
    ) -> Result<u64> {
        let engine = &self.engine;
        let options =
            SaveOptions { tags: tags(schedule, volume), time: volume.at, parent, ..SaveOptions::default() };
        let saved = Box::pin(engine.save(tree, &options)).await?;
        let Err(error) = Box::pin(read_back(engine, saved.snapshot, volume.volume)).await else {
            return Ok(saved.added_bytes);
        };

        if let Err(error) = engine.forget(&[saved.snapshot]).await {
            tracing::warn!(%error, snapshot = %saved.snapshot, "an unreadable backup was not forgotten");
        }

        Err(failed(format!(
            "the backup cannot be read back; if the folder is damaged, schedule backups to a new one: {error}"
        )))
    }

    /// All bytes of a backup, with zeros for its holes. Nothing is read before the stream is polled.
    pub fn read(&self, saved: &SavedVolume) -> ByteStream {
        let name = saved.name.clone();
        let opened = stream::once(self.clone().contents(saved.clone()));
        let contents = opened.map_err(io::Error::other).try_flatten();
        contents.map_err(move |error| unreadable(&name, &error.to_string())).boxed()
    }

    async fn contents(self, saved: SavedVolume) -> Result<ByteStream> {
        let snapshots = Box::pin(self.snapshots()).await?;
        if snapshots.iter().any(|stored| stored.id == saved.id && stored.image_name.is_some()) {
            let path = format!("/{}.img", saved.name);
            let dump = Dump { repository: self, snapshot: saved.id.to_string(), path };
            return Ok(dump.into_stream().boxed());
        }

        with_holes(&Box::pin(self.engine.open(saved.id)).await?, &saved)
    }
}

/// Reads a backup back to verify it. restic checks the hash of everything that it returns.
async fn read_back(engine: &engine::Repository, snapshot: Digest, volume: ResourceId) -> engine::Result<()> {
    let mut extents = engine.open(snapshot).await?.volume(volume, 0)?;
    while let Some((_, bytes)) = extents.try_next().await? {
        scp_host::background::spend(bytes.len() as u64).await;
    }
    Ok(())
}

fn with_holes(backup: &Backup, saved: &SavedVolume) -> Result<ByteStream> {
    let zeros = Bytes::from(vec![0; ZEROS_BYTES]);
    // An empty extent at the end makes the volume's last hole a gap between extents, like the others.
    let end = stream::iter([Ok((saved.size_bytes, Bytes::new()))]);
    let extents = backup.volume(saved.volume, 0)?.chain(end);

    let mut position = 0_u64;
    let pieces = extents.map_err(io::Error::other).map_ok(move |(offset, bytes)| {
        let starts = (position..offset).step_by(ZEROS_BYTES);
        let zeros = zeros.clone();
        position = offset + bytes.len() as u64;
        let hole = starts.map(move |at| zeros.slice(..ZEROS_BYTES.min((offset - at) as usize)));
        let data = if bytes.is_empty() { None } else { Some(bytes) };
        stream::iter(hole.chain(data).map(io::Result::Ok))
    });
    Ok(pieces.try_flatten().boxed())
}

fn tags(schedule: ResourceId, saved: &SavedVolume) -> Vec<String> {
    let SavedVolume { volume, project, name, size_bytes, boots, set, .. } = saved;
    let mut tags = vec![
        format!("schedule:{schedule}"),
        format!("volume:{volume}"),
        format!("project:{project}"),
        format!("name:{name}"),
        format!("bytes:{size_bytes}"),
        if *boots { "boots" } else { "data" }.to_owned(),
    ];

    if let Some(set) = set {
        tags.extend([
            format!("vm:{}", set.vm),
            format!("disks:{}", set.disks),
            consistency_tag(set.consistency).to_owned(),
        ]);
    }

    if let Some(last_app) = &saved.last_app {
        let json = serde_json::to_vec(last_app).expect("an access rule is plain data");
        tags.push(format!("{APP_TAG}:{}", BASE64URL_NOPAD.encode(&json)));
    }

    tags
}
