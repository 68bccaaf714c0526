//! Virtual machines.
//!
//! ```text
//! CreateVm            BindVm                 Report               Report
//! ────────▶ Pending ─────────▶ Bound ───────────────▶ Starting ───────────▶ Running
//!             ▲                  │                                           │  │
//!             │                  │ placement lost: evacuation, drain         │  │ SetVmPower(Stopped)
//!             └──────────────────┴───────────────────────────────────────────┘  ▼
//!                                                                  Stopping ─▶ Stopped
//!  Running ─(ended by itself)▶ Crashed ─(restart policy, backoff)▶ Starting
//!  any ─DeleteVm▶ Deleting ─(the node reports it gone, or is down)▶ removed
//! ```
//!
//! A VM's root disk is a [volume](crate::volume), and follows the VM to any node. An ephemeral disk is an overlay on its
//! image, local to the node: after an evacuation the VM restarts from its image.

pub mod control;
pub mod flavor;
pub mod hardware;
pub mod migration;
pub mod snapshot;

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use self::{
    control::{GroupPolicy, VmControl},
    hardware::Hardware,
    migration::{Migration, MigrationPhase},
};
use crate::{
    ImageId, Name, NodeId, ProjectId, ResourceId, Resources, Since, Timestamp, VmId,
    encryption::keys::KeyName,
    unit::sandbox::{Placement, Power, RestartPolicy},
};

/// The largest cloud-init user data, as in OpenStack and EC2 (before base64).
pub const USER_DATA_BYTES_MAX: usize = 64 << 10;
/// Maximum number of keys in one VM's `authorized_keys`.
pub const SSH_KEYS_MAX: usize = 20;
/// Name of the annotation attribute that holds the password posted by a VM's guest. The password is encrypted
/// with the VM's SSH key.
pub const PASSWORD_ATTRIBUTE: &str = "password";

/// The requested configuration of a VM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VmSpec {
    pub name: Name,
    pub project: ProjectId,
    /// Name of the flavor at creation, or at the last resize. Its numbers are copied, so a later change of
    /// the flavor has no effect.
    pub flavor: Name,
    /// The requested size. A guest that was resized while running keeps its old size until it starts again.
    pub resources: Resources,
    /// The disk's image; the nil id for a blank disk. See [`Self::base_image`].
    pub image: ImageId,
    /// Lines for `authorized_keys`, copied from the keypairs.
    pub ssh_keys: Vec<String>,
    /// cloud-init user data, at most [`USER_DATA_BYTES_MAX`].
    pub user_data: Vec<u8>,
    /// MAC address of the VM's NIC; locally administered, and unique in the city.
    pub mac: [u8; 6],
    /// Restricts placement to this zone.
    pub zone: Option<Name>,
    /// The VM's anti-affinity group: no two VMs of a project with the same group name share a node.
    pub anti_affinity: Option<Name>,
    pub restart: RestartPolicy,
    pub power: Power,
    /// Number of reboots requested so far.
    pub reboots: u64,
    /// The VM's affinity group: all VMs of a project with the same group name run on one node.
    #[serde(default, with = "Since::<3>")]
    pub affinity: Option<Name>,
    #[serde(default, with = "Since::<3>")]
    pub setup: GuestSetup,
    #[serde(default, with = "Since::<3>")]
    pub hardware: Hardware,
    /// The VM's disk started empty, and not from an image.
    #[serde(default, with = "Since::<3>")]
    pub has_blank_disk: bool,
}

/// Settings for cloud-init, which the guest gets as vendor data. The user data overrides them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GuestSetup {
    /// Hash of root's password in `crypt(3)` format. The guest sets it at the first boot of its disk.
    pub root_password_hash: Option<String>,
    /// The root partition and its file system do not grow with the disk.
    pub keeps_partitions: bool,
}

impl VmSpec {
    /// A running VM with no optional setting.
    pub fn new(
        name: Name,
        project: ProjectId,
        flavor: Name,
        resources: Resources,
        image: ImageId,
        mac: [u8; 6],
    ) -> Self {
        Self {
            name,
            project,
            flavor,
            resources,
            image,
            ssh_keys: Vec::new(),
            user_data: Vec::new(),
            mac,
            zone: None,
            anti_affinity: None,
            restart: RestartPolicy::OnFailure,
            power: Power::Running,
            reboots: 0,
            affinity: None,
            setup: GuestSetup::default(),
            hardware: Hardware::default(),
            has_blank_disk: false,
        }
    }

    /// The image that the VM's disk was created from.
    pub fn base_image(&self) -> Option<ImageId> {
        if self.has_blank_disk { None } else { Some(self.image) }
    }

    /// The images that have to exist as long as the VM has this spec.
    pub fn images(&self) -> impl Iterator<Item = ImageId> + use<> {
        self.base_image().into_iter().chain(self.hardware.cd_drive.image())
    }

    /// The name of the VM's group that has this policy.
    pub fn group(&self, policy: GroupPolicy) -> Option<&Name> {
        match policy {
            GroupPolicy::Affinity => self.affinity.as_ref(),
            GroupPolicy::AntiAffinity => self.anti_affinity.as_ref(),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum VmPhase {
    Pending,
    Bound,
    Starting,
    Running,
    Stopping,
    Stopped,
    Crashed,
    Deleting,
}

/// The observed state of a VM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VmStatus {
    pub phase: VmPhase,
    /// When the phase began.
    pub since: Timestamp,
    /// Generation of the spec that the node had applied when it last reported.
    pub observed_generation: u64,
    /// Human-readable description of what blocks the VM.
    pub message: Option<String>,
    /// Number of crashes and failed starts since the VM last ran for a while.
    pub failures: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vm {
    pub id: VmId,
    /// In an `Arc` so that copies are cheap. A spec may carry 64 KiB of user data, and the state's
    /// copy-on-write maps copy many VM records for one change while a reader holds a snapshot.
    #[serde(with = "shared")]
    pub spec: Arc<VmSpec>,
    /// Incremented by every change of the spec that the VM's node has to apply.
    pub generation: u64,
    pub placement: Option<Placement>,
    pub status: VmStatus,
    pub created_at: Timestamp,
    /// A protected VM cannot be deleted.
    #[serde(default, with = "Since::<3>")]
    pub is_protected: bool,
    /// The VM is being deleted, and its disk is to be kept in the [trash](crate::resource::trash).
    #[serde(default, with = "Since::<3>")]
    pub goes_to_trash: bool,
    #[serde(default, with = "Since::<3>")]
    pub control: VmControl,
}

/// Serialises an `Arc` as its contents. serde's own `rc` feature would do the same, but turning it on here
/// and not elsewhere builds serde twice.
pub(crate) mod shared {
    use std::sync::Arc;

    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub fn serialize<T: Serialize, S: Serializer>(value: &Arc<T>, to: S) -> Result<S::Ok, S::Error> {
        value.as_ref().serialize(to)
    }

    pub fn deserialize<'de, T: Deserialize<'de>, D: Deserializer<'de>>(from: D) -> Result<Arc<T>, D::Error> {
        T::deserialize(from).map(Arc::new)
    }
}

impl Vm {
    /// The key that protects the state of the VM's TPM.
    pub fn key_name(&self) -> KeyName {
        let owner = self.control.stores.tpm.inherited_from.unwrap_or(self.id);
        KeyName { project: self.spec.project, resource: ResourceId(owner.0) }
    }

    /// A VM that is not placed yet.
    pub fn new(id: VmId, spec: Arc<VmSpec>, status: VmStatus, created_at: Timestamp) -> Self {
        Self {
            id,
            spec,
            generation: 1,
            placement: None,
            status,
            created_at,
            is_protected: false,
            goes_to_trash: false,
            control: VmControl::default(),
        }
    }

    pub fn is_deleting(&self) -> bool {
        self.status.phase == VmPhase::Deleting
    }

    pub fn node(&self) -> Option<NodeId> {
        self.placement.map(|placement| placement.node)
    }

    /// The VM's live migration in progress. `None` once the VM is handed over to the destination, or the migration has failed.
    pub fn migration(&self) -> Option<&Migration> {
        self.control.migration.as_deref().filter(|migration| migration.is_before_handover())
    }

    /// Whether a live migration has handed the VM over to the destination node, which has not yet reported
    /// whether the guest resumed.
    pub fn is_resuming(&self) -> bool {
        self.control.migration.as_ref().is_some_and(|migration| migration.phase == MigrationPhase::Resuming)
    }
}
