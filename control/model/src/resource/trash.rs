//! The trash: deleted VMs, volumes, databases and applications that can still be restored.
//!
//! ```text
//!   in use ──MoveToTrash──▶ in the trash ──PurgeFromTrash──▶ gone
//!      ▲                         │           requested, expired, or live data is at risk
//!      └────RestoreFromTrash─────┘
//! ```
//! An entry is the [`Resource`] that holds the data, marked as [`Trashed`]. It keeps its replicas,
//! and gives up its name, quota, addresses and processes. The entry of a VM is its root volume.
//! See [decision 41](../../../../docs/decisions/0041-the-trash-is-a-mark-on-a-resource.md).

use serde::{Deserialize, Serialize};

use crate::{
    ImageId, Kind, Name, ResourceId, ResourceKey, ServiceActivity, Since, Subject, Timestamp, VmId,
    resource::{Of, Resource, Spec},
    vm::{VmSpec, hardware::FirmwareStores},
    volume::Volume,
};

/// How long entries are kept unless their project has its own setting, in seconds: seven days.
pub const RETENTION_S: u64 = 7 * 24 * 3600;
/// Maximum retention: a year. Anything longer is a job for backups.
pub const RETENTION_S_MAX: u64 = 365 * 24 * 3600;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trashed {
    pub deleted_at: Timestamp,
    pub expires_at: Timestamp,
    /// The VM that booted from this volume.
    pub vm: Option<DeletedVm>,
    /// The volume has left the trash. Its replicas stay until its last snapshot is deleted.
    #[serde(default, with = "Since::<4>")]
    pub is_purged: bool,
    /// Set if a [switch](crate::command::SwitchData) has replaced this entry.
    #[serde(default, with = "Since::<5>")]
    pub set_aside: Option<SetAside>,
}

/// Connects the trash entries of one switch, which only fit together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetAside {
    /// The Raft index of the switch.
    pub index: u64,
    /// How many entries it has set aside.
    pub entries: u64,
}

/// A time in which a volume or database had the place that [switches](crate::command::SwitchData) pass on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tenure {
    pub holder: ResourceId,
    pub since: Timestamp,
    /// The time of the switch, which belongs to the next tenure.
    pub until: Timestamp,
}

/// What a restore needs to recreate a VM around its root volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletedVm {
    pub id: VmId,
    pub spec: VmSpec,
    pub created_at: Timestamp,
    pub has_nesting: bool,
    /// The VM's own security group, ports and floating IP, each listed after those that it uses.
    pub parts: Vec<VmPart>,
    /// Ports and volumes that were attached to the VM, and were not deleted with it.
    pub attached: Vec<ResourceKey>,
    /// Floating IPs that outlived the VM, each with the port that it led to.
    pub floating_ips: Vec<(ResourceId, ResourceId)>,
    pub stores: FirmwareStores,
    /// The VM's additional volumes, in the guest's order.
    #[serde(default, with = "Since::<4>")]
    pub disks: Vec<FormerDisk>,
    #[serde(default, with = "Since::<5>")]
    pub activity: ServiceActivity,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerDisk {
    pub id: ResourceId,
    pub name: Name,
    /// The volume entered the trash with the VM. It is a separate trash entry, so purging it early removes
    /// only this disk.
    pub is_deleted_with_vm: bool,
}

/// A resource that was created for a VM, and deleted with it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VmPart {
    pub id: ResourceId,
    pub name: Name,
    pub spec: Spec,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum PurgeReason {
    Requested,
    Expired,
    /// A disk is nearly full, or a lost replica of live data needs the space.
    SpaceNeeded,
    /// The project's trash has too many entries. Only below level 5.
    TooMany,
    ProjectDeleted,
    /// The only current replica was on a server or disk that was abandoned.
    StorageRemoved,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TrashEvent {
    Entered { expires_at: Timestamp },
    Restored,
    Purged { name: Name, reason: PurgeReason },
    RetentionSet { retention_s: u64 },
    ProtectionSet { is_protected: bool },
}

impl Kind {
    /// Whether resources of this kind hold data: they go to the trash, and can be protected.
    pub const fn has_trash(self) -> bool {
        matches!(self, Self::Volume | Self::Database | Self::App)
    }
}

impl Resource {
    pub fn is_trashed(&self) -> bool {
        self.trashed.is_some()
    }

    /// The past tenures of this resource's place and then its present one, which has no end.
    pub fn tenures(&self) -> impl Iterator<Item = Tenure> {
        let since = self.past_tenures.last().map_or(self.created_at, |last| last.until);
        let present = Tenure { holder: self.id, since, until: Timestamp(u64::MAX) };
        self.past_tenures.iter().copied().chain([present])
    }

    /// The resource that had this one's place at a time; `None` before the first tenure.
    pub fn holder_at(&self, at: Timestamp) -> Option<ResourceId> {
        self.tenures().find(|tenure| (tenure.since..tenure.until).contains(&at)).map(|tenure| tenure.holder)
    }

    pub fn is_purged(&self) -> bool {
        self.trashed.as_ref().is_some_and(|trashed| trashed.is_purged)
    }

    pub fn deleted_vm(&self) -> Option<&DeletedVm> {
        self.trashed.as_ref()?.vm.as_ref()
    }

    /// The subject that users know this trash entry as: the VM, if the entry is a VM's root volume.
    pub fn trash_subject(&self) -> Subject {
        self.deleted_vm().map_or(Subject::Resource(self.key()), |vm| Subject::Vm(vm.id))
    }

    /// The name of [`Self::trash_subject`].
    pub fn trash_name(&self) -> &Name {
        self.deleted_vm().map_or(&self.name, |vm| &vm.spec.name)
    }

    /// The size of a volume or a database, in MiB; 0 for other kinds.
    pub fn disk_mib(&self) -> u64 {
        match &self.spec {
            Spec::Volume(volume) => volume.size_mib,
            Spec::Database(database) => database.resources.disk_mib,
            _ => 0,
        }
    }

    /// The images that have to exist as long as this resource does.
    pub fn images(&self) -> impl Iterator<Item = ImageId> + use<> {
        let of_volume = Volume::of(&self.spec).and_then(Volume::base_image);
        let of_vm = self.deleted_vm().and_then(|vm| vm.spec.base_image());
        of_volume.into_iter().chain(of_vm)
    }
}
