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
    iscsi::{Chap, Lun},
};

/// In MiB: 10 GiB. Less is gained than the system disk has left.
pub const SIZE_MIB_MIN: u64 = 10 << 10;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Disk {
    /// As its node found it last.
    pub seen: DiskSeen,
    /// Its copies are being moved away, and no new ones come.
    pub is_leaving: bool,
    /// Since when there is the fault that was seen.
    pub faulty_since: Option<Timestamp>,
    /// The SAN that it is on. All disks of one SAN are one failure domain, whichever nodes have them.
    #[serde(default, with = "Since::<3>")]
    pub san: Option<Name>,
}

impl Disk {
    /// Whether new copies may go there.
    pub fn takes_copies(&self) -> bool {
        !self.is_leaving && self.faulty_since.is_none()
    }
}

/// What a node sees of a disk that was added to it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskSeen {
    /// By which people find it in the server: maker, model and serial number where the disk tells them.
    pub name: String,
    /// Room for copies.
    pub size_mib: u64,
    /// Why what is on it cannot be used; none: it can.
    pub fault: Option<String>,
}

/// What became of a disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiskChange {
    /// Copies of volumes go there from now on.
    Added,
    /// Its copies are moved away.
    Leaving,
    /// Its node does not use it any more.
    Removed,
    Failed {
        why: String,
    },
    /// It can be used again.
    Back,
}

/// A disk of a server, added or not, as people choose it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Device {
    /// As the server calls it until its next start.
    pub path: String,
    /// As it is called for good, if it tells a serial number; otherwise its path.
    pub name: String,
    pub model: String,
    pub size_mib: u64,
    /// Why it cannot be added; none: nothing is on it.
    pub in_use: Option<DeviceUse>,
}

/// What a disk is used for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeviceUse {
    /// It was added.
    Volumes(DiskId),
    /// Something that is not ours.
    Other {
        /// As the end of a sentence that begins with the disk.
        what: String,
        /// What to type on the server to have it unused; none: it cannot be.
        empty_with: Option<String>,
    },
}

/// The SAN of a LUN whose administrator names none. Two portals or targets may well be one SAN.
pub const DEFAULT_SAN: &str = "default";

/// A disk that a node has to connect or create before it can be added.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiskSource {
    Lun {
        lun: Lun,
        chap: Option<Chap>,
        /// Bytes of no known format may be overwritten. A known format never is.
        may_overwrite: bool,
    },
    /// The platform's logical volume in an LVM volume group: created with this size, or grown to it.
    LogicalVolume { group: String, size_mib: u64 },
}
