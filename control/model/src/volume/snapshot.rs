//! Copy-on-write snapshots in a volume's replicas. See [decision 65](../../../../docs/decisions/0065-snapshots-are-in-the-replicas.md).
//!
//! ```text
//!   Begin ─▶ the replicas take it ─▶ Taken ─▶ an image claims it ─▶ the image is deleted, or becomes standalone
//! ```
//! A snapshot that no image has claimed expires.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{Epoch, ImageId, NodeId, OperationId, ResourceId, Timestamp, database::BACKUP_RETENTION_MS};

/// Maximum number of snapshots. It bounds a volume's status, and the transfers to a new replica.
pub const SNAPSHOTS_MAX: usize = 32;
/// An application keeps the snapshots of this many releases.
pub const RELEASE_SNAPSHOTS_MAX: usize = 3;
/// It also keeps this many of updates that have not gone live. Each leaves its restore point and its abandoned files.
pub const ATTEMPT_SNAPSHOTS_MAX: usize = 12;
/// A volume keeps the snapshots of this many exports.
pub const EXPORT_SNAPSHOTS_MAX: usize = 2;
/// Lifetime of a snapshot that no image owns yet. It is long enough for a share's file system syncs to finish.
const UNCLAIMED_MS_MAX: u64 = 15 * 60_000;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeSnapshot {
    /// Identifies the snapshot in the replicas. Each attempt gets a new id, and no image has this id.
    pub id: ImageId,
    pub owner: SnapshotOwner,
    pub at: Timestamp,
    /// False while the snapshot is being taken, and after a failure.
    pub is_taken: bool,
    /// The nodes whose replicas have the complete snapshot.
    pub holders: BTreeSet<NodeId>,
    /// The snapshot is removed once its image has a copy of the data.
    pub is_leaving: bool,
    /// The space that the snapshot uses on the first node of `holders`, accurate to within an eighth.
    pub saved_mib: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotOwner {
    Unclaimed,
    Image(ImageId),
    /// An application's files at the switch from the release `live` to the release `next`.
    Release {
        app: ResourceId,
        live: u64,
        next: u64,
    },
    /// The snapshot is downloaded as part of a project's export. It is removed when the given download operation ends.
    Export(OperationId),
}

impl VolumeSnapshot {
    pub fn image(&self) -> Option<ImageId> {
        if let SnapshotOwner::Image(id) = self.owner { Some(id) } else { None }
    }

    pub fn has_expired(&self, now: Timestamp) -> bool {
        match self.owner {
            SnapshotOwner::Unclaimed => now.since_ms(self.at) >= UNCLAIMED_MS_MAX,
            SnapshotOwner::Image(_) | SnapshotOwner::Export(_) => false,
            // The snapshot expires with the database backups, because the application's databases can then no
            // longer be restored to the same moment.
            SnapshotOwner::Release { .. } => now.since_ms(self.at) >= BACKUP_RETENTION_MS,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotReport {
    /// The node is about to take the snapshot. It is recorded first, because replicas remove snapshots that
    /// the state does not list.
    Begin(SnapshotOwner),
    /// The replicas on `holders` have taken the snapshot. Ignored if the volume has had a head newer than `head`.
    Taken {
        head: Epoch,
        holders: BTreeSet<NodeId>,
    },
    /// Whether the node's replica of this epoch has the snapshot.
    Held {
        replica: Epoch,
        is_held: bool,
    },
    /// The snapshot has failed or expired. Ignored if an image has claimed it.
    Discard,
    /// The revert is complete: this head has written and flushed all differing blocks.
    Reverted {
        head: Epoch,
    },
    /// The revert has passed its check: its snapshot is readable, and there is enough space.
    RevertChecked {
        head: Epoch,
    },
    /// The revert has failed. It is cancelled if it has not passed its initial check (`RevertChecked`).
    /// Otherwise it may have written data, and is retried.
    RevertFailed {
        head: Epoch,
        fault: RevertFault,
    },
    Sized {
        saved_mib: u64,
    },
}

/// A revert in progress: the node of the volume's head replaces the volume's contents with a snapshot or an
/// image. Nothing else uses the volume meanwhile.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revert {
    /// The source of the new contents: a [snapshot](VolumeSnapshot::id), or an image.
    pub id: ImageId,
    /// The volume that has the snapshot; `None` if `id` is an image with a file.
    pub of: Option<ResourceId>,
    /// The Raft index of the revert's command, which groups the volumes that one command reverts. None of
    /// them is written until all have passed the check for a readable source and enough space.
    pub group: u64,
    /// The source was found readable and the space sufficient, so the revert may write. Set from the start if
    /// the volume has no contents that cancelling the revert could preserve.
    pub is_checked: bool,
    /// The replicas started empty, so zeros need not be written.
    pub is_blank: bool,
}

impl Revert {
    pub fn image(self) -> Option<ImageId> {
        self.of.is_none().then_some(self.id)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RevertFault {
    NoSpace,
    /// The source cannot be read, or the volume cannot be written.
    Unreachable,
}

/// A snapshot that the state has recorded for each of its volumes.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct TakenSnapshot {
    pub id: ImageId,
    pub at: Timestamp,
    pub consistency: crate::vm::snapshot::SnapshotConsistency,
}
