//! Durable snapshots in the replicas. The store keeps them, and heads know nothing about them.
//!
//! ```text
//!  take     any node ── "snapshot VOLUME ID INDEX" ─▶ gateway ─▶ replica     while the heads hold writes
//!  read     any node ── "snapshots VOLUME" ─────────▶ gateway ─▶ replica     NBD, the export snapshot/ID
//!  keep     scpd ─▶ its replica, which removes snapshots, and reads missing ones from other replicas
//!  revert   the head's node reads the chunks that differ, and writes them through the head
//! ```
//! An id names one instant. A replica may execute a request late, so the id of a failed attempt must never be used again.

pub(crate) mod files;
pub(crate) mod protocol;
pub(crate) mod reserve;
pub mod shares;
pub(crate) mod transfer;

use std::{io, net::IpAddr};

use scp_model::{Epoch, NodeId, ResourceId};
use scp_replica_file::SnapshotInfo;
use serde::{Deserialize, Serialize};

/// A node with its mesh address.
pub type Peer = (NodeId, IpAddr);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotTag {
    pub id: u128,
    /// The snapshot's index. A list of wanted snapshots that is older than this index does not remove the
    /// snapshot.
    pub index: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WantedSnapshot {
    pub id: u128,
    /// The peers from which a replica that lacks the snapshot can receive it.
    pub sources: Vec<Peer>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldSnapshot {
    pub id: u128,
    pub state: SnapshotState,
    pub size_bytes: u64,
    /// This snapshot's share of the space that the replica's snapshots use.
    pub saved_bytes: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotState {
    Complete,
    Receiving,
    /// Some chunks cannot be read.
    Damaged,
}

#[derive(Debug, Clone, Copy)]
pub struct Revert {
    pub volume: ResourceId,
    pub id: u128,
    /// The head's epoch. The head is on this node, and has no guest.
    pub head: Epoch,
    /// A revision of the volume's configuration in which the replica `from` is in sync.
    pub revision: u64,
    pub from: Peer,
}

/// A volume whose contents are replaced completely. Its snapshots stay.
#[derive(Debug, Clone, Copy)]
pub struct Destination {
    pub volume: ResourceId,
    /// The head's epoch. The head is on this node, and has no guest.
    pub head: Epoch,
    /// Whether the destination holds only zeros, apart from what earlier attempts wrote from the same source.
    pub is_blank: bool,
    /// The available space. A source with more data fails with [`io::ErrorKind::StorageFull`] before the
    /// first write.
    pub free_bytes: u64,
}

/// Lists the snapshots with one entry per id. A damaged snapshot is listed as damaged until its replacement
/// has been received completely.
pub(crate) fn held(mut snapshots: Vec<SnapshotInfo>) -> Vec<HeldSnapshot> {
    snapshots.sort_by_key(|snapshot| (snapshot.spec.id, !snapshot.is_complete));
    snapshots.dedup_by_key(|snapshot| snapshot.spec.id);

    let describe = |snapshot: SnapshotInfo| {
        let state = match (snapshot.is_complete, snapshot.is_damaged) {
            (false, _) => SnapshotState::Receiving,
            (true, true) => SnapshotState::Damaged,
            (true, false) => SnapshotState::Complete,
        };

        HeldSnapshot {
            id: snapshot.spec.id,
            state,
            size_bytes: snapshot.spec.size_bytes,
            saved_bytes: snapshot.saved_bytes,
        }
    };

    snapshots.into_iter().map(describe).collect()
}

pub(crate) fn unsupported() -> io::Error {
    let why = "the replica cannot hold snapshots: it is a qcow2 file, or its process is of release 0.3";
    io::Error::new(io::ErrorKind::Unsupported, why)
}
