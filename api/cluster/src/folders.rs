//! Types through which the API accesses volume backup folders.

use scp_model::{
    Digest, Name, ProjectId, ResourceId, Since, Timestamp, VmId, vm_snapshot::SnapshotConsistency,
};
use serde::{Deserialize, Serialize};

use crate::ByteStream;

/// A folder that backups are to be written to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenFolder {
    pub folder: String,
    pub passphrase: Option<String>,
    /// The new schedule, for which the key is wrapped.
    pub schedule: scp_model::keys::KeyName,
    /// Servers on which the backups may not be, each with the reason.
    pub barred: Vec<(scp_model::NodeId, String)>,
}

/// What a schedule has to know of its folder.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenedFolder {
    pub repository: Digest,
    /// Empty with `wrapped_key`.
    pub key: String,
    /// In a city with encryption.
    pub wrapped_key: Option<scp_model::keys::Wrapped>,
}

/// A backup, as its folder has it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedVolume {
    pub id: Digest,
    pub volume: ResourceId,
    pub project: ProjectId,
    /// Of the volume, then.
    pub name: Name,
    pub at: Timestamp,
    pub size_bytes: u64,
    /// A VM booted from it.
    pub boots: bool,
    #[serde(default, with = "Since::<3>")]
    pub set: Option<BackupSet>,
}

impl SavedVolume {
    /// Whether both were taken from one VM at one instant.
    pub fn fits(&self, other: &Self) -> bool {
        self.set.is_some() && (self.set, self.at) == (other.set, other.at)
    }
}

/// The VM whose volumes were backed up together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupSet {
    pub vm: VmId,
    pub consistency: SnapshotConsistency,
    /// How many volumes the VM had. A set with fewer backups is incomplete.
    pub disks: u64,
}

/// Volumes of a VM as they were at one instant.
pub struct VmCapture {
    pub at: Timestamp,
    pub consistency: SnapshotConsistency,
    /// In the order of the request.
    pub disks: Vec<CapturedDisk>,
}

pub struct CapturedDisk {
    pub size_bytes: u64,
    pub contents: ByteStream,
}
