//! Has the projects that exceed [their share](scp_volume::snapshots::shares) of a nearly full disk give up snapshots there.
//!
//! This proposes nothing and needs no fresh state, because a nearly full disk may already keep the node from both.

use std::{collections::BTreeMap, sync::Arc};

use anyhow::{Context, Result};
use futures::future::join_all;
use scp_model::{DiskId, NodeId, Unit};
use scp_state::State;
use scp_volume::{
    Volumes,
    snapshots::shares::{CHECK_INTERVAL, OwnedReplica, SharedDisk},
};

use crate::{consensus::machine::Published, startup::services::Service};

pub(crate) struct SnapshotShares {
    pub(crate) me: NodeId,
    pub(crate) published: Published,
    pub(crate) volumes: Arc<Volumes>,
}

impl Service for SnapshotShares {
    const NAME: &str = "snapshot-shares";

    async fn reconcile(&mut self) -> Result<()> {
        let state = self.published.state();
        let disks = disks_with_snapshots(&state, self.me);

        let checks = disks.into_iter().map(|disk| self.volumes.enforce_snapshot_shares(disk, state.index));
        for checked in join_all(checks).await {
            checked.context("cannot free the space of snapshots")?;
        }
        Ok(())
    }

    /// Snapshots grow without a change of the state, so a server that has some keeps checking its disks.
    async fn wait(&mut self) {
        let me = self.me;
        self.published.until(CHECK_INTERVAL, |state| !disks_with_snapshots(state, me).is_empty()).await;
    }
}

fn disks_with_snapshots(state: &State, me: NodeId) -> Vec<SharedDisk> {
    let mut by_disk: BTreeMap<Option<DiskId>, Vec<OwnedReplica>> = BTreeMap::new();
    for unit in state.units_on(me) {
        if let Unit::Replica(volume) = unit
            && let Some(status) = state.storage.volumes.get(&volume)
            && !status.snapshots.is_empty()
            && let Some(replica) = status.replicas.get(&me)
            && let Some(project) = state.project_of(unit.subject())
        {
            let owned = OwnedReplica { volume, epoch: replica.epoch, project };
            by_disk.entry(replica.disk).or_default().push(owned);
        }
    }

    let usable = by_disk.into_iter().filter_map(|(disk, replicas)| {
        Some(SharedDisk { capacity_bytes: capacity_mib(state, me, disk)? << 20, replicas })
    });
    usable.collect()
}

/// The capacity of an added disk or of the system disk; `None` for a disk that has failed, and so may hang.
fn capacity_mib(state: &State, me: NodeId, disk: Option<DiskId>) -> Option<u64> {
    let Some(disk) = disk else { return Some(state.nodes.get(&me)?.profile.capacity.disk_mib) };
    let seen = &state.storage.disks.get(&(me, disk))?.seen;
    seen.fault.is_none().then_some(seen.size_mib)
}
