//! Saves a volume, a share, or a VM with its disks and firmware.
//!
//! A VM's disks are captured at one instant by its server. If no server that is up has their heads, they are frozen one after
//! another, and the backup counts as consistent only if nothing can have written in between.
//!
//! An application's further shares are frozen right after its first one, and stay frozen until their own backups.

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use anyhow::{Context, Result, bail, ensure};
use async_trait::async_trait;
use bytes::Bytes;
use futures::FutureExt;
use scp_backend::ClusterError;
use scp_backup::engine::{Part, Repository, SEGMENT_BYTES, VolumeMap, VolumeSource};
use scp_model::{
    Digest, Kind, ResourceId, Subject, Timestamp, VmId,
    backoff::Backoff,
    node::Node,
    vm::{hardware::FirmwareStores, snapshot::SnapshotConsistency},
};
use scp_state::State;
use scp_vm::firmware::backup::{FirmwareFiles, to_files};
use scp_volume::{FrozenVolume, Region, SegmentMap, gate};
use tokio::time::{Instant, sleep};

use super::{Backups, about::FIRMWARE, run::Saver};
use crate::workloads::{
    vm_capture,
    volume_capture::{self, Captured},
};

/// Backoff between attempts to capture a volume, because each attempt briefly blocks the guest's writes.
const RETRY_BACKOFF: Backoff = Backoff::from_millis(500, 30_000);
/// How long to retry after a capture was refused. It is long enough for a volume's head to start, or a
/// migration to end.
const REFUSED_WAIT_MAX: Duration = Duration::from_secs(15);
/// How long to wait for a replica that another reader is using. A backup to a hung target releases its
/// replica within this time.
const BUSY_WAIT_MAX: Duration = Duration::from_secs(600);
/// How long to wait for a VM's firmware changes to reach the state. Its node reports them twice a second.
const FIRMWARE_DELAY: Duration = Duration::from_secs(1);

const _: () = assert!(SEGMENT_BYTES == scp_volume::SEGMENT_BYTES);

struct Capture {
    /// The state from just after the instant of the capture.
    state: Arc<State>,
    at: Timestamp,
    consistency: Option<SnapshotConsistency>,
    volumes: Vec<(ResourceId, FrozenVolume)>,
}

/// The shares that a job has yet to save, each with its snapshot if it was frozen with an application's first share.
pub(super) type AwaitedShares = BTreeMap<Subject, Option<Captured<FrozenVolume>>>;

pub(super) struct Source(pub(super) FrozenVolume);

#[async_trait]
impl VolumeSource for Source {
    async fn read(&self, offset: u64, length: u64) -> io::Result<Bytes> {
        self.0.read(offset, length).await
    }
}

impl Saver<'_> {
    pub(super) async fn save_volumes(&self, awaited: &mut AwaitedShares) -> Result<()> {
        let early = awaited.remove(&self.item).flatten();
        let open = self.job.open().await?;
        let backups = &self.job.backups;
        let Capture { state, at, consistency, volumes } = match (early, self.item) {
            (Some(Captured { at, consistency, frozen }), Subject::Resource(key)) => Capture {
                state: backups.state(),
                at,
                consistency: Some(consistency),
                volumes: vec![(key.id, frozen)],
            },
            _ => capture_with_retries(backups, self.item).await?,
        };

        let firmware = match self.item {
            Subject::Vm(vm) => read_firmware(backups, vm).await?,
            _ => FirmwareFiles::new(),
        };
        let mut about = self.about(&state, at)?;
        about.backup.consistency = consistency;

        let used: Vec<Subject> = about.backup.parts.iter().flat_map(|part| part.uses.clone()).collect();
        freeze_further_shares(backups, &used, at, awaited).boxed().await;

        let parent = self.parent(&about);
        let mut mapped = Vec::new();
        for (id, frozen) in volumes {
            let map = map_of(&open.repository, parent, id, &frozen).await?;
            about.backup.size_bytes += map.size_bytes;
            about.backup.data_bytes += map.data_bytes();
            mapped.push((id, map, frozen));
        }

        let mut tree = self.tree(&state, &about).await?;
        for (id, map, frozen) in mapped {
            tree.add_volume(id, map, Arc::new(Source(frozen)))?;
        }

        for (name, contents) in firmware {
            tree.add_bytes(&format!("{FIRMWARE}/{name}"), contents)?;
        }

        let entry = self.store(&open, &about, tree).await?;
        self.finish(entry, Ok(())).await
    }
}

/// Freezes the awaited shares among `used` at the instant `at`. One that cannot be frozen now is frozen for its own backup, which
/// is later, and so still has the file of each row.
async fn freeze_further_shares(
    backups: &Backups,
    used: &[Subject],
    at: Timestamp,
    awaited: &mut AwaitedShares,
) {
    for (subject, held) in awaited.iter_mut() {
        if let Subject::Resource(key) = *subject
            && key.kind == Kind::Volume
            && used.contains(subject)
        {
            // A snapshot for another application is too early for this one, and occupies the replica.
            *held = None;
            *held =
                volume_capture::freeze_at(&backups.proposer, &backups.engines, key.id, Some(at)).await.ok();
        }
    }
}

/// Builds a volume's map of segment digests. Requests digests only for the regions that have changed since
/// `parent`.
pub(super) async fn map_of(
    repository: &Repository,
    parent: Option<Digest>,
    id: ResourceId,
    frozen: &FrozenVolume,
) -> Result<VolumeMap> {
    let previous = match parent {
        Some(parent) => repository.previous_map(id, parent).boxed().await,
        None => None,
    };
    let previous = previous.map(|map| segment_map(&map)).unwrap_or_default();
    let segments = frozen.segments(&previous).await;
    Ok(volume_map(&segments.with_context(|| format!("volume {id} cannot be read"))?))
}

async fn read_firmware(backups: &Backups, vm: VmId) -> Result<FirmwareFiles> {
    if backups.state().compute.vms.get(&vm).is_some_and(|vm| vm.control.stores != FirmwareStores::default()) {
        sleep(FIRMWARE_DELAY).await;
    }
    let state = backups.state();
    let vm = state.compute.vms.get(&vm).context("it was deleted")?;
    to_files(&vm.control.stores, vm.key_name(), &backups.keyring()).context("its firmware cannot be read")
}

async fn capture_with_retries(backups: &Backups, item: Subject) -> Result<Capture> {
    let started = Instant::now();
    let mut failures = 0;
    loop {
        let ids = written_volumes(&backups.state(), item)?;
        let error = match capture(backups, item, ids).boxed().await {
            Ok(capture) => return Ok(capture),
            Err(error) => error,
        };

        let is_busy = matches!(error.downcast_ref::<ClusterError>(), Some(ClusterError::VolumeBusy))
            || error.to_string().contains(gate::BUSY);
        let limit = if is_busy { BUSY_WAIT_MAX } else { REFUSED_WAIT_MAX };
        if started.elapsed() >= limit {
            return Err(error);
        }

        sleep(RETRY_BACKOFF.pause(failures)).await;
        failures += 1;
    }
}

/// Lists the volumes to back up for an item. Only volumes that were never placed on a server may be omitted,
/// because a restore assumes that a volume missing from the backup was never written.
fn written_volumes(state: &State, item: Subject) -> Result<Vec<ResourceId>> {
    state.saved_object(item).context("it was deleted")?;
    let mut ids: Vec<ResourceId> = match item {
        Subject::Vm(vm) => state.volumes_of(vm).map(|(volume, _)| volume.id).collect(),
        Subject::Resource(key) => vec![key.id],
        _ => Vec::new(),
    };

    for id in &ids {
        let Some(volume) = state.storage.volumes.get(id) else { continue };
        if volume.is_lost() || volume.fill.is_some() || volume.reverting.is_some() {
            bail!("a volume is lost or is being restored. See it: scpctl volume show {id}");
        }
    }

    ids.retain(|id| state.is_written(*id));
    Ok(ids)
}

async fn capture(backups: &Backups, item: Subject, ids: Vec<ResourceId>) -> Result<Capture> {
    let proposer = &backups.proposer;
    let engines = &backups.engines;
    let before = backups.state();
    let (at, consistency, frozen) = match item {
        Subject::Vm(vm) if has_live_head(&before, &ids) => {
            let Captured { at, consistency, frozen } =
                vm_capture::freeze(proposer, engines, vm, &ids).await?;
            (at, Some(consistency), frozen)
        }
        _ => {
            let mut first = None;
            let mut frozen = Vec::new();
            for id in &ids {
                let captured = volume_capture::freeze(proposer, engines, *id).await?;
                first = first.or(Some((captured.at, captured.consistency)));
                frozen.push(captured.frozen);
            }

            let (at, consistency) = first.context("nothing was ever written to it")?;
            let is_one_instant = ids.len() == 1 || had_no_head(&before, &backups.state(), &ids);
            (at, is_one_instant.then_some(consistency), frozen)
        }
    };

    let state = backups.state();
    ensure!(written_volumes(&state, item)? == ids, "a disk was attached or detached during the capture");
    Ok(Capture { state, at, consistency, volumes: ids.into_iter().zip(frozen).collect() })
}

fn has_live_head(state: &State, ids: &[ResourceId]) -> bool {
    let mut heads = ids.iter().filter_map(|id| state.storage.volumes.get(id)?.head);
    heads.any(|head| state.nodes.get(&head.node).is_some_and(Node::is_up))
}

/// Whether nothing can have written to the volumes between the two states, because they had no head. A head
/// counts even if its server is cut off, since it may still write.
fn had_no_head(before: &State, after: &State, ids: &[ResourceId]) -> bool {
    ids.iter().all(|id| {
        let Some(before) = before.storage.volumes.get(id) else { return false };
        let Some(after) = after.storage.volumes.get(id) else { return false };
        before.head.is_none() && after.head.is_none() && before.epoch == after.epoch
    })
}

fn volume_map(map: &SegmentMap) -> VolumeMap {
    VolumeMap {
        size_bytes: map.size_bytes,
        segments: map
            .iter()
            .map(|segment| Part { index: segment.offset / SEGMENT_BYTES, digest: segment.digest })
            .collect(),
        regions: map
            .regions
            .iter()
            .map(|region| Part { index: region.index, digest: region.digest })
            .collect(),
    }
}

fn segment_map(map: &VolumeMap) -> SegmentMap {
    let regions = map.regions.iter().map(|part| {
        let mut region = Region { index: part.index, digest: part.digest, segments: Default::default() };
        let count = region.segments.len() as u64;
        let first = part.index.saturating_mul(count);
        for segment in map.segments_in(first..first.saturating_add(count)) {
            region.segments[(segment.index % count) as usize] = segment.digest;
        }
        region
    });
    SegmentMap { size_bytes: map.size_bytes, regions: regions.collect() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_manifest_gives_back_the_segments_and_holes_of_each_region() {
        let regions = vec![
            Region { index: 0, digest: 7, segments: [0, 1, 0, 2] },
            Region { index: 5, digest: 8, segments: [3, 4, 0, 0] },
        ];

        let map = SegmentMap { size_bytes: 21 * SEGMENT_BYTES + 512, regions };
        let stored = volume_map(&map);
        assert_eq!(stored.segments.iter().map(|it| it.index).collect::<Vec<_>>(), [1, 3, 20, 21]);
        assert_eq!(segment_map(&stored), map);
    }
}
