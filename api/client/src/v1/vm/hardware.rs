//! The hardware profile of a VM.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::v1::{Firmware, Reference};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum DiskBus {
    #[default]
    Virtio,
    /// Volumes are attached and detached only while the VM is stopped.
    Sata,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum NicModel {
    #[default]
    Virtio,
    E1000e,
}

/// The time that the guest's hardware clock shows at its start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum GuestClock {
    #[default]
    Utc,
    /// The clock uses the VM's `time_zone`, or else that of its server.
    Local,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum BootDevice {
    #[default]
    Disk,
    Cdrom,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Hardware {
    pub firmware: Firmware,
    pub disk_bus: DiskBus,
    pub nic_model: NicModel,
    pub secure_boot: bool,
    /// Why some signed boot loaders do not start in this VM.
    #[serde(default)]
    pub secure_boot_warning: Option<String>,
    pub tpm: bool,
    /// The TPM's state is encrypted with the project's key.
    pub tpm_encrypted: bool,
    pub clock: GuestClock,
    /// The time zone of a local clock, unless it is the server's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_zone: Option<String>,
    pub cd_drive: bool,
    /// The image in the CD drive.
    pub cdrom: Option<Reference>,
    /// The device that is tried first.
    pub boot: BootDevice,
}

/// Absent fields stay unchanged, or get their defaults in a new VM. `firmware`, `secure_boot`, `tpm` and
/// `disk_bus` change only while the VM is stopped. A CD changes immediately, and the rest at the guest's next
/// start.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct HardwareChange {
    /// Defaults to the image's firmware. A change resets the UEFI variables.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub firmware: Option<Firmware>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_bus: Option<DiskBus>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nic_model: Option<NicModel>,
    /// Secure Boot, which selects UEFI. A change resets the UEFI variables.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secure_boot: Option<bool>,
    /// A TPM 2.0. Removing it destroys its keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tpm: Option<bool>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clock: Option<GuestClock>,
    /// Selects a local clock in this time zone, such as `Europe/Madrid`; the empty string is the server's. A clock
    /// that becomes local without it gets the city's time zone, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_zone: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cd_drive: Option<bool>,
    /// Id or name of an ISO image to insert, which adds a drive if there is none. The empty string ejects the CD.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cdrom: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub boot: Option<BootDevice>,
    /// Adds Microsoft's CAs of 2023 to Secure Boot at the next start. Suspend BitLocker first, or it asks for its
    /// recovery key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub update_cas: Option<bool>,
}

impl HardwareChange {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}
