//! Disks that were added to nodes to store volume replicas and database members. A node's other data is on its system disk.
//!
//! ```text
//!  unused ── AddDisk ──▶ in use ── RemoveDisk ──▶ leaving ── empty, and released by its node ──▶ unused
//!                          │  ▲
//!       missing or failing ▼  │ back
//!                         fault: its replicas count as unavailable, and are recreated if the fault persists
//! ```
//! A disk is identified by an id written on it, so it is found even if its device name changes after a reboot.

use serde::{Deserialize, Serialize};

use crate::{
    DiskId, Name, Since, Timestamp,
    volume::iscsi::{Chap, Lun},
};

/// Minimum size of an added disk, 10 GiB. A smaller one is not worth adding, because the system disk usually has more free space.
pub const SIZE_MIB_MIN: u64 = 10 << 10;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Disk {
    /// The node's latest observation of the disk.
    pub seen: DiskSeen,
    /// The disk's replicas are being moved away, and it gets no new ones.
    pub is_leaving: bool,
    /// When the observed fault began.
    pub faulty_since: Option<Timestamp>,
    /// The SAN that the disk is on. All disks of one SAN are one failure domain, whichever nodes have them.
    #[serde(default, with = "Since::<3>")]
    pub san: Option<Name>,
}

impl Disk {
    /// Whether the disk accepts new replicas.
    pub fn takes_copies(&self) -> bool {
        !self.is_leaving && self.faulty_since.is_none()
    }
}

/// A node's observation of a disk that was added to it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskSeen {
    /// A name by which people find the disk in the server: maker, model and serial number, if the disk
    /// reports them.
    pub name: String,
    /// Capacity for replicas.
    pub size_mib: u64,
    /// Why the disk's contents cannot be used; `None` if the disk is healthy.
    pub fault: Option<String>,
}

/// A change in a disk's state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiskChange {
    /// The disk accepts volume replicas from now on.
    Added,
    /// The disk's replicas are being moved away.
    Leaving,
    /// The node no longer uses the disk.
    Removed,
    Failed {
        why: String,
    },
    /// The disk is usable again.
    Back,
}

/// A block device of a server, as listed for users who choose a disk to add. Includes disks that are already added.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Device {
    /// Device path, valid until the server's next boot.
    pub path: String,
    /// Persistent name if the device reports a serial number; otherwise its path.
    pub name: String,
    pub model: String,
    pub size_mib: u64,
    /// Why the device cannot be added; `None` if it is empty.
    pub in_use: Option<DeviceUse>,
}

/// The current use of a disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeviceUse {
    /// The disk was added to the node for volumes.
    Volumes(DiskId),
    /// The disk is used by something other than the platform.
    Other {
        /// Describes the disk's use, worded to follow the disk's name in a message.
        what: String,
        /// Command to run on the server to free the disk; `None` if it cannot be freed.
        empty_with: Option<String>,
    },
}

/// The SAN name for LUNs that the administrator adds without naming one. They all count as one failure
/// domain, because different iSCSI portals or targets may belong to the same SAN.
pub const DEFAULT_SAN: &str = "default";

/// A disk that a node has to connect or create before it can be added.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiskSource {
    Lun {
        lun: Lun,
        chap: Option<Chap>,
        /// Allows overwriting data in an unrecognised format. Data in a known format is never overwritten.
        may_overwrite: bool,
    },
    /// The platform's logical volume in an LVM volume group: created with this size, or grown to it.
    LogicalVolume { group: String, size_mib: u64 },
}
