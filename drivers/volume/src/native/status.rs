//! The status file of a replica's process.

use scp_model::{ResourceId, fact::ReplicaFile};
use serde::{Deserialize, Serialize};

use crate::{
    ImageNeed,
    paths::Paths,
    snapshots::{HeldSnapshot, SnapshotTag},
    stamp,
};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Status {
    #[serde(flatten)]
    pub(crate) file: ReplicaFile,
    /// Offsets of the first damaged blocks, in bytes from the start of the volume.
    #[serde(default)]
    pub(crate) damaged_offsets: Vec<u64>,
    /// `None` if the process belongs to release 0.3, and is not replaced yet.
    #[serde(default)]
    pub(crate) snapshots: Option<Vec<HeldSnapshot>>,
    /// Tags of the complete snapshots, in the order of their serials.
    #[serde(default)]
    pub(crate) tags: Vec<SnapshotTag>,
    #[serde(default)]
    pub(crate) image_need: Option<ImageNeed>,
}

impl Status {
    pub(crate) fn read(paths: &Paths, volume: ResourceId) -> Option<Self> {
        stamp::read(&paths.copy_status(volume)).ok()?
    }

    /// Writes changes to the log of `scpd`, because the log of the replica's process does not survive a
    /// reboot.
    pub(crate) fn log_changes(&self, volume: ResourceId, before: Option<&Self>) {
        let now = self.file.storage;
        let offsets = &self.damaged_offsets;
        let is_known = before.is_some_and(|before| {
            before.file.storage.damaged_blocks == now.damaged_blocks && before.damaged_offsets == *offsets
        });
        if now.damaged_blocks > 0 && !is_known {
            tracing::warn!(%volume, blocks = now.damaged_blocks, ?offsets, "a replica has damaged blocks");
        }

        let repaired_before =
            before.map_or(now.repaired_blocks, |before| before.file.storage.repaired_blocks);
        if now.repaired_blocks > repaired_before {
            let blocks = now.repaired_blocks - repaired_before;
            tracing::warn!(%volume, blocks, "damaged blocks of a replica were repaired or overwritten");
        }
    }
}
