//! The [trash](crate::resource::trash), and protection against deletion. These commands act on VMs and trashable resources.

use serde::{Deserialize, Serialize};

use crate::{
    Name, ProjectId, ResourceId, ResourceKey, Subject, resource::trash::PurgeReason,
    vm::hardware::FirmwareStores,
};

/// Deletes as `DeleteVm` and `DeleteResource` do, but keeps the data. The deletion is final if the project's retention is 0,
/// and for a VM whose disk is not a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveToTrash {
    pub subject: Subject,
    /// A VM's guest gets no time to shut down for the disks that go to the trash.
    #[serde(default, with = "crate::Since::<5>")]
    pub is_forced: bool,
}

impl MoveToTrash {
    pub fn new(subject: Subject) -> Self {
        Self { subject, is_forced: false }
    }
}

/// Restores a trash entry atomically. Refused if the name is taken or the quota does not suffice.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreFromTrash {
    pub subject: Subject,
    /// `None` keeps the object's former name.
    pub name: Option<Name>,
}

/// Puts other data in the place of an object's volumes, databases and live release, atomically. What they replace enters the trash.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SwitchData {
    /// The application, VM, database or volume.
    pub subject: Subject,
    pub replacements: Vec<Replacement>,
    /// The UEFI variables and TPM state that belong to a VM's new root disk. `None` takes those that the disk has kept, if any.
    pub firmware: Option<Box<FirmwareStores>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replacement {
    /// The subject, or one of its volumes and databases. An application stays, and exchanges its live release with the other's.
    pub present: ResourceKey,
    /// A trash entry of the same kind, or a resource that nothing uses.
    pub with: ResourceId,
}

impl Replacement {
    /// The key of the replacing resource.
    pub fn key(self) -> ResourceKey {
        ResourceKey { kind: self.present.kind, id: self.with }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PurgeFromTrash {
    pub subject: Subject,
    pub reason: PurgeReason,
    /// The generation for which the scheduler decided to purge. The command is stale if the object was
    /// restored and deleted again since.
    pub basis: Option<u64>,
}

/// Sets how long objects stay in a project's trash. It applies only to objects deleted afterwards; 0 switches the trash off.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetTrashRetention {
    pub project: ProjectId,
    pub retention_s: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetProtection {
    pub subject: Subject,
    pub is_protected: bool,
}

/// Stops or starts the engines of a database in the trash. The scheduler starts them temporarily to move members to other nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetDormant {
    pub database: ResourceId,
    pub is_dormant: bool,
    /// The database's revision on which the scheduler based this command.
    pub basis: u64,
}
