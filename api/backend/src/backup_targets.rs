//! Types that the API and a node exchange about backup targets.

use scp_model::{
    Digest, Name, RequestId, ResourceId, Subject,
    backup::target::{BackupRetention, RepositoryKey, SavedObject, TargetLocation, TargetProtection},
};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TargetTest {
    /// Identifies the test. A repeated request with the same id, step and location polls the running test
    /// instead of starting another.
    pub id: RequestId,
    pub step: TargetTestStep,
    pub location: TargetLocation,
    /// The target's credentials, encrypted in the form that the state stores.
    pub credentials: String,
    pub retention: BackupRetention,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TargetTestStep {
    /// Examines the location without writing to it.
    Inspect,
    /// Initialises the location as a backup target if necessary, and tests a write. Refuses a target that
    /// belongs to an unrelated city.
    Prepare,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TargetFindings {
    /// The tested location, with the SFTP server's host keys filled in if the request pinned none.
    pub location: TargetLocation,
    /// The target's identity; `None` if the location has not been initialised as a target yet.
    pub identity: Option<String>,
    pub protection: TargetProtection,
    /// Identifies the key rotation that the passwords of the target's repositories belong to.
    pub rotation: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupProgress {
    /// The object being processed. During maintenance, it is the repository's project or the city.
    pub item: Subject,
    /// Bytes processed. The value keeps changing as long as the work advances.
    pub done_bytes: u64,
    /// Total bytes; 0 if unknown.
    pub total_bytes: u64,
}

/// A file or a directory to read from a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FilesRequest {
    pub repository: RepositoryKey,
    pub object: SavedObject,
    /// The backed-up volumes to search for the path. The first one is stored in the same backup snapshot as `object`.
    pub volumes: Vec<VolumeInBackup>,
    pub partition: Option<u32>,
    pub path: String,
    pub is_listing: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeInBackup {
    pub snapshot: Digest,
    pub id: ResourceId,
    pub name: Name,
}
