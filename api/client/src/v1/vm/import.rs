//! Importing a VM from another hypervisor.
//!
//! 1. `POST /v1/vm-imports/descriptor` reads an OVF descriptor, for a client that cannot.
//! 2. `POST /v1/vm-imports` with `dry_run` finds what would be refused, before gigabytes are sent.
//! 3. `PUT /v1/images/{id}` uploads each disk.
//! 4. `POST /v1/vm-imports` creates the VM.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::v1::{Firmware, GuestClock, Vm, VmCreate};

/// Maximum length of an imported VM's name. It leaves room for `-disk16` in the names of images and volumes.
pub const IMPORT_NAME_BYTES_MAX: usize = 56;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct OvfRead {
    /// The descriptor's name in the manifest.
    pub file_name: String,
    pub descriptor_base64: String,
    /// The text of the `.mf` file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub manifest: Option<String>,
    /// One of the sizes that an appliance offers; its default when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub configuration: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OvfContents {
    pub vm: ExportedVm,
    /// The manifest's digests by file name, as the `checksum` of an upload takes them.
    pub checksums: BTreeMap<String, String>,
}

/// The VM that an OVF descriptor describes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ExportedVm {
    /// The VM's name, reduced to the characters and length that a name can have here. It may be empty.
    pub name: String,
    pub vcpus: u64,
    pub memory_mib: u64,
    /// The firmware, or null if the descriptor does not state it.
    pub firmware: Option<Firmware>,
    pub secure_boot: bool,
    pub tpm: bool,
    pub clock: GuestClock,
    /// The guest is Windows before Vista, which boots from SATA only with an added driver.
    #[serde(default)]
    pub lacks_ahci_driver: bool,
    /// The VM's disks, with the boot disk first.
    pub disks: Vec<ExportedDisk>,
    pub cd_drive: bool,
    pub cd: Option<ExportedFile>,
    pub cards: Vec<ExportedCard>,
    /// Whether the VM expects settings in an OVF environment.
    pub has_properties: bool,
    /// Disks that the export names and that the VM does not get.
    pub omitted_disks: Vec<String>,
    /// The sizes that an appliance offers.
    pub configurations: Vec<String>,
    /// The configuration that this description is for.
    pub configuration: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ExportedDisk {
    /// Size of the disk, or 0 if the descriptor leaves it to the file.
    pub size_mib: u64,
    /// The disk's file, or null if the disk is blank.
    pub file: Option<ExportedFile>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ExportedFile {
    pub name: String,
    pub size_bytes: Option<u64>,
    pub is_gzip: bool,
    /// Whether the file is stored in chunks: `NAME.000000000`, `NAME.000000001` and so on.
    pub is_chunked: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ExportedCard {
    /// The network's name in the other hypervisor.
    pub network: String,
    pub mac: Option<String>,
    /// The card was disconnected in the other hypervisor.
    #[serde(default)]
    pub is_unplugged: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct VmImport {
    /// The VM to create, with an empty `image`, and without volumes or a disk size. Its firmware defaults to
    /// that of the first disk's image.
    pub vm: VmCreate,
    /// The disks, with the boot disk first. They become the volumes `NAME`, `NAME-disk2` and so on, which are
    /// deleted with the VM.
    pub disks: Vec<ImportedDisk>,
    /// Id or name of a VM of the project. The operation takes a snapshot of that VM, which supplies the disks. `disks` is then empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clone_of: Option<String>,
    /// The ids of those of the VM's new ports that pass no traffic, such as cards that were unplugged.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub disabled_ports: Vec<String>,
    /// Check the request, and create nothing. Images that are not uploaded yet are left out.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ImportedDisk {
    /// The volume is at least as large as its image.
    pub size_mib: u64,
    /// Id or name; the disk is blank when absent. An encrypted volume copies the data. The image is then deleted
    /// if it has the label `import-source`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct VmImported {
    /// The new VM, or null after a dry run.
    pub vm: Option<Vm>,
    /// Human-readable notes on what happens to the images of encrypted volumes.
    pub notes: Vec<String>,
}
