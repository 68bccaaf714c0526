//! A VM's hardware profile, and what its firmware stores outside its disks.
//!
//! ```text
//!   guest writes a UEFI variable, or its TPM changes ─▶ a file on its node ─Report::Firmware─▶ state
//!   the VM starts on another node ◀─ the same file ◀─EnsureVm──────────────────────────────────┘
//! ```

use std::{fmt, sync::Arc};

use serde::{Deserialize, Serialize};

use crate::{Epoch, ImageId, VmId, encryption::keys::Wrapped, image::Firmware};

/// Maximum size of one [`FirmwareStore`]. OVMF's UEFI variables take 256 KiB, and a TPM's state less. At this
/// limit, both stores and the VM's user data fit in one frame of a Raft snapshot.
pub const STORE_BYTES_MAX: usize = 320 << 10;

/// A VM's virtual hardware. The default is what a cloud image expects.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hardware {
    /// `None` uses the firmware of the VM's image.
    pub firmware: Option<Firmware>,
    pub disk_bus: DiskBus,
    pub nic_model: NicModel,
    /// Secure Boot with Microsoft's and Debian's keys. Only valid if `firmware` is UEFI.
    pub has_secure_boot: bool,
    pub has_tpm: bool,
    pub clock: Clock,
    pub cd_drive: CdDrive,
    /// The device that the VM tries to boot from first.
    pub boot: BootDevice,
    /// Existing UEFI variables get Microsoft's CAs of 2023 at the next start. New ones always have them.
    #[serde(default, with = "crate::Since::<5>")]
    pub updates_cas: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiskBus {
    #[default]
    Virtio,
    /// SATA disks cannot be attached or detached while the guest runs.
    Sata,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum NicModel {
    #[default]
    Virtio,
    E1000e,
}

/// The time zone of the guest's hardware clock.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Clock {
    #[default]
    Utc,
    /// In the time zone of the VM's server, as Windows expects. Under KVM such a guest also gets Hyper-V enlightenments.
    Local,
    /// Like `Local`, but in this time zone.
    Zone(ZoneName),
}

/// The name of a time zone, padded with zeros so that [`Hardware`] is `Copy`. The longest name has 32 bytes.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ZoneName([u8; 32]);

impl ZoneName {
    pub fn as_str(&self) -> &str {
        std::str::from_utf8(&self.0).expect("a zone's name is ASCII").trim_end_matches('\0')
    }
}

impl TryFrom<String> for ZoneName {
    type Error = &'static str;

    fn try_from(name: String) -> Result<Self, Self::Error> {
        let mut padded = [0; 32];
        let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/_+-".contains(&byte));
        let starts_with_letter = name.starts_with(|first: char| first.is_ascii_alphabetic());
        if !is_plain || !starts_with_letter || name.len() > padded.len() {
            return Err("not a time zone");
        }

        padded[..name.len()].copy_from_slice(name.as_bytes());
        Ok(Self(padded))
    }
}

impl From<ZoneName> for String {
    fn from(zone: ZoneName) -> Self {
        zone.as_str().to_owned()
    }
}

impl fmt::Debug for ZoneName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum CdDrive {
    #[default]
    Absent,
    Empty,
    Loaded(ImageId),
}

impl CdDrive {
    pub fn image(self) -> Option<ImageId> {
        match self {
            Self::Loaded(image) => Some(image),
            Self::Absent | Self::Empty => None,
        }
    }

    #[must_use]
    pub fn ejected(self) -> Self {
        match self {
            Self::Absent => Self::Absent,
            Self::Empty | Self::Loaded(_) => Self::Empty,
        }
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum BootDevice {
    #[default]
    Disk,
    Cdrom,
}

/// A partial update: fields that are not given stay unchanged.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HardwareChange {
    pub firmware: Option<Firmware>,
    pub disk_bus: Option<DiskBus>,
    pub nic_model: Option<NicModel>,
    pub has_secure_boot: Option<bool>,
    pub has_tpm: Option<bool>,
    pub clock: Option<Clock>,
    pub cd_drive: Option<CdDrive>,
    pub boot: Option<BootDevice>,
    #[serde(default, with = "crate::Since::<5>")]
    pub updates_cas: bool,
}

impl Hardware {
    /// Applies `change`. Enabling Secure Boot also selects UEFI, unless the change names a firmware.
    #[must_use]
    pub fn with(self, change: HardwareChange) -> Self {
        let implied = (change.has_secure_boot == Some(true)).then_some(Firmware::Uefi);
        Self {
            firmware: change.firmware.or(implied).or(self.firmware),
            disk_bus: change.disk_bus.unwrap_or(self.disk_bus),
            nic_model: change.nic_model.unwrap_or(self.nic_model),
            has_secure_boot: change.has_secure_boot.unwrap_or(self.has_secure_boot),
            has_tpm: change.has_tpm.unwrap_or(self.has_tpm),
            clock: change.clock.unwrap_or(self.clock),
            cd_drive: change.cd_drive.unwrap_or(self.cd_drive),
            boot: change.boot.unwrap_or(self.boot),
            updates_cas: change.updates_cas || self.updates_cas,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum StoreKind {
    Variables,
    Tpm,
}

/// The UEFI variables or the TPM state of a VM, as its node last reported them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FirmwareStore {
    /// Changes whenever the UEFI variables or TPM state are reset, which makes nodes discard their local copy.
    pub serial: u64,
    /// The epoch of the VM placement that reported `contents`.
    pub epoch: Epoch,
    /// The TPM encrypts its state, with a key that is derived from the project's key. Fixed until the store is reset.
    /// UEFI variables are instead encrypted by the node that reports them.
    pub is_encrypted: bool,
    /// The store's data; empty if nothing has been reported yet.
    pub contents: StoreContents,
    /// Whether Secure Boot trusts only Microsoft's CAs of 2011, and not their successors of 2023.
    #[serde(default, with = "crate::Since::<4>")]
    pub lacks_2023_cas: bool,
    /// For a TPM restored from a backup, the passphrase of its state, wrapped with the VM's key. It is used
    /// instead of the passphrase derived from the project's key.
    #[serde(default, with = "crate::Since::<4>")]
    pub passphrase: Option<Wrapped>,
    /// For a TPM that came with the boot volume, the deleted VM whose key protects it.
    #[serde(default, with = "crate::Since::<5>")]
    pub inherited_from: Option<VmId>,
}

/// The firmware stores that a deleted VM has left with its boot volume, because the TPM may hold the key to that disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptFirmware {
    pub stores: FirmwareStores,
    /// The UEFI variables only suit a VM with the same setting.
    pub has_secure_boot: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FirmwareStores {
    pub variables: FirmwareStore,
    pub tpm: FirmwareStore,
}

impl FirmwareStores {
    pub fn get(&self, kind: StoreKind) -> &FirmwareStore {
        match kind {
            StoreKind::Variables => &self.variables,
            StoreKind::Tpm => &self.tpm,
        }
    }

    pub fn get_mut(&mut self, kind: StoreKind) -> &mut FirmwareStore {
        match kind {
            StoreKind::Variables => &mut self.variables,
            StoreKind::Tpm => &mut self.tpm,
        }
    }
}

/// The file with a VM's UEFI variables or TPM state, compressed with zstd. Clones share the bytes, and
/// `Debug` does not print them.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreContents(#[serde(with = "crate::vm::shared")] pub Arc<Vec<u8>>);

impl fmt::Debug for StoreContents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}
