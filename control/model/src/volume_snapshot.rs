//! Copy-on-write snapshots in a volume's replicas. See [decision 65](../../../docs/decisions/0065-snapshots-are-in-the-replicas.md).
//!
//! ```text
//!   Begin ─▶ the replicas take it ─▶ Taken ─▶ an image claims it ─▶ the image is deleted, or becomes standalone
//! ```
//! A snapshot that no image has claimed expires.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{Epoch, ImageId, NodeId, ResourceId, Timestamp, database::BACKUP_RETENTION_MS};

/// Bounds a volume's status, and the transfers to a new replica.
pub const SNAPSHOTS_MAX: usize = 32;
/// An application keeps the snapshots of this many releases.
pub const RELEASE_SNAPSHOTS_MAX: usize = 3;
/// A volume keeps the snapshots of this many exports.
pub const EXPORT_SNAPSHOTS_MAX: usize = 2;
/// Terabytes take days on a slow link.
const EXPORT_MS_MAX: u64 = 7 * 24 * 3_600_000;
/// Outlasts the syncs of a share.
const UNCLAIMED_MS_MAX: u64 = 15 * 60_000;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeSnapshot {
    /// Names the instant in the replicas. Each attempt has its own, and no image has this id.
    pub id: ImageId,
    pub owner: SnapshotOwner,
    pub at: Timestamp,
    /// False while it is being taken, and after a failure.
    pub is_taken: bool,
    /// The nodes whose replicas have all of it.
    pub holders: BTreeSet<NodeId>,
    /// It is removed once its image has a copy of the data.
    pub is_leaving: bool,
    /// The space that it takes in its first holder, to within an eighth.
    pub saved_mib: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotOwner {
    Unclaimed,
    Image(ImageId),
    /// An application's files as the release `live` left them to the release `next`.
    Release {
        app: ResourceId,
        live: u64,
        next: u64,
    },
    /// The source of a download in a project's export.
    Export,
}

impl VolumeSnapshot {
    pub fn image(&self) -> Option<ImageId> {
        if let SnapshotOwner::Image(id) = self.owner { Some(id) } else { None }
    }

    pub fn has_expired(&self, now: Timestamp) -> bool {
        match self.owner {
            SnapshotOwner::Unclaimed => now.since_ms(self.at) >= UNCLAIMED_MS_MAX,
            SnapshotOwner::Image(_) => false,
            SnapshotOwner::Export => now.since_ms(self.at) >= EXPORT_MS_MAX,
            // The application's databases cannot return to an earlier moment.
            SnapshotOwner::Release { .. } => now.since_ms(self.at) >= BACKUP_RETENTION_MS,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotReport {
    /// The node is about to take it. Replicas remove the snapshots that the state does not list.
    Begin(SnapshotOwner),
    /// Ignored if the volume has had a newer head.
    Taken {
        head: Epoch,
        holders: BTreeSet<NodeId>,
    },
    /// Whether the node's replica of this epoch has it.
    Held {
        replica: Epoch,
        is_held: bool,
    },
    /// It has failed or expired. Ignored if an image has claimed it.
    Discard,
    /// This head has written and flushed all differences.
    Reverted {
        head: Epoch,
    },
    /// The revert can read its snapshot, and has the space.
    RevertChecked {
        head: Epoch,
    },
    /// It cancels a revert that is not checked. Any other is repeated.
    RevertFailed {
        head: Epoch,
        fault: RevertFault,
    },
    Sized {
        saved_mib: u64,
    },
}

/// The node of a volume's head replaces the volume's contents. Nothing else uses the volume meanwhile.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revert {
    /// A [snapshot](VolumeSnapshot::id), or an image.
    pub id: ImageId,
    /// The volume that has the snapshot. None: `id` is an image with a file.
    pub of: Option<ResourceId>,
    /// The index of its command. The reverts of one command write only when all of them are checked.
    pub group: u64,
    /// Also set from the start if the volume has no contents to return to.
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
    pub consistency: crate::vm_snapshot::SnapshotConsistency,
}
