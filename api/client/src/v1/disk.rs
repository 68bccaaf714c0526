//! Server disks and the volume replicas on them.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Reference;

/// One word for the condition of a disk that holds volumes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum DiskPhase {
    /// Its copies can be used, and new ones come.
    InUse,
    /// Its copies are moved away; then it is unused.
    Leaving,
    /// It is missing or fails: what is on it cannot be used.
    Faulty,
}

/// A disk that holds copies of volumes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Disk {
    /// Absent: the system disk of its node.
    pub id: Option<String>,
    pub node: Reference,
    /// Maker, model and serial number, where the disk tells them.
    pub name: String,
    pub phase: DiskPhase,
    /// Why it cannot be used.
    pub fault: Option<String>,
    pub size_mib: u64,
    /// What may be promised, after reserve and overcommit, while it is in use.
    pub offered_mib: u64,
    pub allocated_mib: u64,
    /// What nothing was written to; absent: the answering node has not heard of it.
    pub unused_mib: Option<u64>,
    /// Copies of volumes that are there.
    pub copies: u64,
    /// While it leaves, or is faulty: what is to become of copies that are there, at most 20.
    #[serde(default)]
    pub waits_for: Vec<String>,
}

/// A disk of a server, whatever is on it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Device {
    /// What the server calls it until its next start.
    pub path: String,
    /// Maker, model and serial number, where the disk tells them; otherwise its path.
    pub name: String,
    pub model: String,
    pub size_mib: u64,
    /// The disk that it is, if it holds volumes.
    pub disk: Option<String>,
    /// Why it cannot be added, as the end of a sentence about it; absent: it is unused.
    pub in_use: Option<String>,
    /// What to type on its server to have it unused.
    pub empty_with: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DiskAdd {
    /// Name or path of an unused disk. Everything on it is overwritten.
    pub device: String,
}
