//! Holdings: which objects' data each node stores, and since when. Recorded for `scpctl where`.
//!
//! ```text
//!  a unit or a copy is assigned ─▶ held ─▶ its node confirms the removal ─▶ past
//! ```
//! Data that awaits removal counts as held until its node has confirmed the removal.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{ImageId, Name, NodeId, ProjectId, ResourceId, Timestamp, Unit, compliance::residency::Location};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Holding {
    Unit(Unit),
    /// A copy of an image or of a snapshot.
    Image(ImageId),
    /// Backups of a database.
    Backup(ResourceId),
    /// The city's Raft log and state, which contain names, settings and VMs' cloud-init user data.
    Log,
    /// Backups of a volume.
    VolumeBackup(ResourceId),
}

impl Holding {
    /// The standard name of the holding's kind.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Unit(Unit::Vm(_)) => "vm",
            Self::Unit(Unit::Replica(_)) => "volume_copy",
            Self::Unit(Unit::Head(_)) => "volume_head",
            Self::Unit(Unit::Member(_)) => "database_member",
            Self::Unit(Unit::Instance(_)) => "app_instance",
            Self::Image(_) => "image_copy",
            Self::Backup(_) => "database_backup",
            Self::Log => "city_log",
            Self::VolumeBackup(_) => "volume_backup",
        }
    }
}

impl fmt::Display for Holding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Unit(Unit::Vm(_)) => "vm",
            Self::Unit(Unit::Replica(_)) => "copy of volume",
            Self::Unit(Unit::Head(_)) => "open volume",
            Self::Unit(Unit::Member(_)) => "member of database",
            Self::Unit(Unit::Instance(_)) => "instance of app",
            Self::Image(_) => "copy of image",
            Self::Backup(_) => "backups of database",
            Self::Log => "log of city",
            Self::VolumeBackup(_) => "backups of volume",
        })
    }
}

/// Details about an object whose data a node stores.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Held {
    pub since: Timestamp,
    /// The owning project; `None` for the city.
    pub project: Option<ProjectId>,
    pub name: Name,
}

/// Data that a node held in the past.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PastHolding {
    pub holding: Holding,
    pub held: Held,
    pub node: NodeId,
    /// The node's name, stored here because the node may have left the city since.
    pub node_name: Name,
    /// The node's location when the data was removed from it.
    pub location: Location,
    pub until: Timestamp,
}
