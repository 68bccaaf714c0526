//! Images: disks that VMs start from.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::{Reference, Time};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Visibility {
    /// Seen by its project.
    #[default]
    Private,
    /// Seen by every project of the city.
    Public,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Firmware {
    #[default]
    Bios,
    Uefi,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ImageFormat {
    Raw,
    Qcow2,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ReplicaState {
    /// Being fetched.
    Assigned,
    /// Whole and checked.
    Held,
    Failed,
}

/// One node's copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Replica {
    pub node: Reference,
    pub state: ReplicaState,
    /// Why it failed, and when.
    pub message: Option<String>,
    pub at: Option<Time>,
}

/// How far replication is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ImagePhase {
    /// Usable; on fewer nodes than it should be.
    Replicating,
    /// On as many nodes as it should be.
    Ready,
    /// No node has it whole.
    Unavailable,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Image {
    pub id: String,
    pub name: String,
    pub project: Reference,
    pub visibility: Visibility,
    pub format: ImageFormat,
    /// It is a CD or DVD; its `format` is `raw`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_iso: bool,
    /// Bytes of the file.
    pub size_bytes: u64,
    /// Bytes of the disk that a guest sees.
    pub virtual_size_bytes: u64,
    /// SHA-256 of the file, in hex.
    pub digest: String,
    /// SHA-256 of the list of its chunks, in hex.
    #[serde(default)]
    pub manifest: String,
    pub phase: ImagePhase,
    /// How many nodes have it whole.
    pub replicas_held: u64,
    /// How many should have it.
    pub replicas_wanted: u64,
    /// How many of those can have it now: without nodes that are down or draining. Release 0.2 does not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replicas_possible: Option<u64>,
    pub replicas: Vec<Replica>,
    pub created_at: Time,
    /// What its VMs start by.
    #[serde(default)]
    pub firmware: Firmware,
    /// Told when it was uploaded: why no VM starts from it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub boot_obstacle: Option<String>,
    /// `CITY:IMAGE`, when it is a copy of another city's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<String>,
    /// `public`, `internal`, `personal` or `special`. Release 0.2 does not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_class: Option<String>,
    /// By what users sort it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub annotations: Option<super::Annotations>,
    /// Why it has no data: `queued`, `saving`, or `failed: ` and a reason. Its phase is `unavailable` then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pending: Option<String>,
    /// It is a snapshot whose data is only in its volume's replicas. It has no file, digest or pieces until it is published or
    /// made standalone.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub in_replicas: bool,
    /// About how much space it takes in each of its volume's replicas. Data that snapshots share counts for one of them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot_mib: Option<u64>,
    /// It cannot be deleted.
    #[serde(default)]
    pub protected: bool,
    /// No new VM or volume is created from it.
    #[serde(default)]
    pub deactivated: bool,
    /// The smallest disk that is created from it.
    #[serde(default)]
    pub min_disk_mib: u64,
    /// The least memory of a VM that is created from it.
    #[serde(default)]
    pub min_memory_mib: u64,
    /// Other projects that may use it, by id.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shared_with: Vec<String>,
}

/// The progress of an upload in the format of another hypervisor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ImageConversion {
    /// Null unless this node has received the whole file and is converting it.
    pub percent: Option<u8>,
}

/// What is absent stays.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ImageChange {
    pub visibility: Option<Visibility>,
    pub protected: Option<bool>,
    pub deactivated: Option<bool>,
    pub min_disk_mib: Option<u64>,
    pub min_memory_mib: Option<u64>,
    /// Ids of projects, or names of projects that the caller sees.
    pub share_with: Vec<String>,
    pub unshare_with: Vec<String>,
    /// Starts to copy a snapshot out of its volume's replicas. The copy is not encrypted at rest.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub standalone: bool,
}

/// What goes with the bytes of `PUT /v1/images/{id}`, in the query.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct ImageUpload {
    pub name: String,
    /// Id, name or department/name; the user's only project when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// `private` (default) or `public`.
    #[serde(default)]
    #[param(inline)]
    pub visibility: Visibility,
    /// Id or name of a volume: the image is what is in it now, and there is no body.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume: Option<String>,
    /// With `volume`: a complete copy, instead of a snapshot in the volume's replicas.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub standalone: bool,
    /// `CITY:IMAGE`: a copy of another city's public image, and there is no body.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// `SCHEDULE:BACKUP`: the image is what was in a volume when it was backed up, and there is no body.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<String>,
    /// What its VMs start by: `bios` or `uefi`. Found from the bytes when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[param(inline)]
    pub firmware: Option<Firmware>,
    /// `sha1:HEX`, `sha256:HEX` or `sha512:HEX`: the upload is refused unless its body has this digest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checksum: Option<String>,
}
