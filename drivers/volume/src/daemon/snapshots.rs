//! Reconciles a replica's durable snapshots with the list that `scpd` has sent last.

use std::{io, path::PathBuf, rc::Rc};

use scp_model::{ResourceId, backoff::Backoff};
use scp_replica_file::{CHUNK_BYTES, SnapshotSpec};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::Daemon;
use crate::{
    Lineage,
    native::convert::ensure_space,
    snapshots::{Peer, SnapshotTag, WantedSnapshot, protocol, transfer},
};

/// Backoff for snapshot transfers. A failed transfer starts over, so one that never fits must not run
/// continuously.
const RETRY_BACKOFF: Backoff = Backoff::from_millis(1_000, 600_000);

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Wanted {
    pub(crate) volume: ResourceId,
    pub(crate) as_of: u64,
    pub(crate) snapshots: Vec<WantedSnapshot>,
    pub(crate) identity: PathBuf,
    pub(crate) gate_port: u16,
}

pub(super) async fn run(daemon: Rc<Daemon>) {
    // Free the space of any snapshots that the previous process had not finished removing.
    daemon.remove_unwanted().await;

    let mut failures = 0;
    let mut retry_at = Instant::now();
    let mut attempted = Vec::<WantedSnapshot>::new();
    loop {
        daemon.wanted_arrived.notified().await;
        if daemon.replica.snapshots().iter().any(|snapshot| !daemon.wants(snapshot.spec)) {
            daemon.remove_unwanted().await;
        }

        let Some(wanted) = daemon.wanted.borrow().clone() else { continue };
        if wanted.snapshots == attempted && Instant::now() < retry_at {
            continue;
        }

        if daemon.receive_missing(&wanted).await {
            failures = 0;
        } else {
            retry_at = Instant::now() + RETRY_BACKOFF.pause(failures);
            failures += 1;
        }

        attempted = wanted.snapshots;
    }
}

impl Daemon {
    fn wants(&self, spec: SnapshotSpec) -> bool {
        let is_listed = |wanted: &Wanted| wanted.snapshots.iter().any(|snapshot| snapshot.id == spec.id);
        self.wanted.borrow().as_ref().is_none_or(|wanted| spec.index > wanted.as_of || is_listed(wanted))
    }

    async fn remove_unwanted(&self) {
        let _busy = self.snapshot_users.clone();
        let removed = self.replica.retain_snapshots(&|spec| self.wants(spec)).await;
        if let Err(error) = removed.and(self.publish().await) {
            tracing::warn!(%error, "snapshots cannot be removed");
        }
    }

    /// Receives the missing snapshots, newest first, each stored as its difference from the previous one.
    /// Returns whether all transfers succeeded.
    async fn receive_missing(&self, wanted: &Wanted) -> bool {
        let mut has_succeeded = true;
        let held = self.replica.snapshots();
        for WantedSnapshot { id, sources } in wanted.snapshots.iter().rev() {
            if held.iter().any(|snapshot| snapshot.spec.id == *id && !snapshot.is_damaged) {
                continue;
            }
            for source in sources {
                let Err(error) = self.receive(wanted, *id, *source).await else { break };
                tracing::warn!(%error, node = %source.0, "a snapshot cannot be received; this is tried again");
                has_succeeded = false;
                self.remove_unwanted().await;
            }
        }

        has_succeeded
    }

    async fn receive(&self, wanted: &Wanted, id: u128, from: Peer) -> io::Result<()> {
        let _busy = self.snapshot_users.clone();
        let lineage = Lineage { volume: wanted.volume, ..Lineage::default() };
        let source = protocol::read(&wanted.identity, wanted.gate_port, from, lineage, id).await?;
        let spec = SnapshotSpec { id, index: wanted.as_of, size_bytes: source.size_bytes() };
        let may_continue = || {
            if self.is_ending.get() || !self.wants(spec) {
                return Err(io::Error::other("the snapshot was deleted, or the replica's process is ending"));
            }
            ensure_space(&self.config.file, CHUNK_BYTES)
        };
        transfer::receive(&self.replica, SnapshotTag { id, index: spec.index }, &source, &may_continue)
            .await?;
        self.publish().await
    }
}
