//! Server disks and the volume replicas on them.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::v1::{ChapCredentials, Reference};

/// The condition of a disk that holds volumes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum DiskPhase {
    /// The disk's replicas are usable, and it accepts new ones.
    InUse,
    /// The disk's replicas are being moved away; afterwards it is unused.
    Leaving,
    /// The disk is missing or failing, so its contents cannot be used.
    Faulty,
}

/// A disk that holds volume replicas.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Disk {
    /// Absent for the node's system disk.
    pub id: Option<String>,
    pub node: Reference,
    /// Maker, model and serial number, if the disk reports them.
    pub name: String,
    pub phase: DiskPhase,
    /// Why the disk cannot be used.
    pub fault: Option<String>,
    /// Present while the disk is slow or does not respond.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    pub size_mib: u64,
    /// Allocatable space after reserve and overcommit, while the disk is in use.
    pub offered_mib: u64,
    pub allocated_mib: u64,
    /// Space that has never been written to; absent if the responding node has no report of it.
    pub unused_mib: Option<u64>,
    /// Number of volume replicas on the disk.
    pub copies: u64,
    /// While the disk is leaving or faulty: what has to happen to the replicas on it, at most 20.
    #[serde(default)]
    pub waits_for: Vec<String>,
    /// Number of database members on the disk.
    #[serde(default)]
    pub database_members: u64,
    /// The SAN that the disk is on. All disks of one SAN are one failure domain.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub san: Option<String>,
}

/// A disk of a server, whatever is on it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Device {
    /// Device path, valid until the server's next boot.
    pub path: String,
    /// Maker, model and serial number, if the disk reports them; otherwise its path.
    pub name: String,
    pub model: String,
    pub size_mib: u64,
    /// The id of the disk, if the device holds volumes.
    pub disk: Option<String>,
    /// Why the device cannot be added, as the end of a sentence about it; absent if it is unused.
    pub in_use: Option<String>,
    /// Command to run on the server to free the device.
    pub empty_with: Option<String>,
}

/// Names either a device or a logical volume.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DiskAdd {
    /// Name or path of an unused disk, or `iscsi://PORTAL/TARGET/LUN`. Everything on it is overwritten.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub device: String,
    /// Credentials for a LUN whose target requires CHAP.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub chap: Option<ChapCredentials>,
    /// Formats a LUN that contains data of no known format. A known format is never overwritten.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub overwrite: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lvm: Option<LogicalVolume>,
    /// The name of the disk's SAN. If absent, a new LUN gets `default`, and other disks are unchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub san: Option<String>,
}

/// The platform's logical volume in an LVM volume group of a server. It is created with this size, or grown to it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct LogicalVolume {
    pub group: String,
    pub size_mib: u64,
}
