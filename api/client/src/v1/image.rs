//! Images: disks that VMs start from.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::{Reference, Time};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Visibility {
    /// Visible only to the owning project.
    #[default]
    Private,
    /// Visible to every project of the city.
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
    /// The node is fetching the image.
    Assigned,
    /// The replica is complete and verified.
    Held,
    Failed,
}

/// One node's replica of an image.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Replica {
    pub node: Reference,
    pub state: ReplicaState,
    /// Why the replica failed, and when.
    pub message: Option<String>,
    pub at: Option<Time>,
}

/// Progress of an image's replication.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ImagePhase {
    /// The image is usable, but has fewer replicas than it should.
    Replicating,
    /// The image has the required number of replicas.
    Ready,
    /// No node has the complete image.
    Unavailable,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Image {
    pub id: String,
    pub name: String,
    pub project: Reference,
    pub visibility: Visibility,
    pub format: ImageFormat,
    /// Whether the image is a CD or DVD. Its `format` is then `raw`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_iso: bool,
    /// Size of the image file.
    pub size_bytes: u64,
    /// Size of the disk that a guest sees.
    pub virtual_size_bytes: u64,
    /// SHA-256 of the file, in hex.
    pub digest: String,
    /// SHA-256 of the list of the image's chunks, in hex.
    #[serde(default)]
    pub manifest: String,
    pub phase: ImagePhase,
    /// Number of nodes that have the complete image.
    pub replicas_held: u64,
    /// Number of nodes that should have the image.
    pub replicas_wanted: u64,
    /// How many of the desired replicas are possible now, excluding nodes that are down or draining. Release
    /// 0.2 does not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replicas_possible: Option<u64>,
    pub replicas: Vec<Replica>,
    pub created_at: Time,
    /// The firmware that boots VMs of this image.
    #[serde(default)]
    pub firmware: Firmware,
    /// Why no VM can boot from the image. Returned only by the upload.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub boot_obstacle: Option<String>,
    /// `CITY:IMAGE`, if the image is a copy of another city's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<String>,
    /// `public`, `internal`, `personal` or `special`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_class: Option<String>,
    /// User-defined labels.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub annotations: Option<super::Annotations>,
    /// Why the image has no data: `queued`, `saving`, or `failed: ` and a reason. Its phase is `unavailable`
    /// then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pending: Option<String>,
    /// The image is a snapshot whose data is only in its volume's replicas. It has no file, digest or pieces
    /// until it is published or made standalone.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub in_replicas: bool,
    /// The image is a snapshot of a volume or of a VM's disk, and has its data.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_snapshot: bool,
    /// When the image is deleted by itself. Set if it holds what a revert or a rebuild has replaced.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<Time>,
    /// Approximate space that the snapshot uses in each of its volume's replicas. Data that snapshots share
    /// counts for one of them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot_mib: Option<u64>,
    /// A protected image cannot be deleted.
    #[serde(default)]
    pub protected: bool,
    /// No new VM or volume can be created from the image.
    #[serde(default)]
    pub deactivated: bool,
    /// Minimum size of a disk that is created from the image.
    #[serde(default)]
    pub min_disk_mib: u64,
    /// Minimum memory of a VM that is created from the image.
    #[serde(default)]
    pub min_memory_mib: u64,
    /// Ids of the other projects that may use the image.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shared_with: Vec<String>,
}

/// The progress of an upload in the format of another hypervisor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ImageConversion {
    /// Null unless this node has received the whole file and is converting it.
    pub percent: Option<u8>,
}

/// Changes to an image. Absent fields stay unchanged.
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
    /// Starts to copy a snapshot out of its volume's replicas.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub standalone: bool,
}

/// Query parameters of an upload with `PUT /v1/images/{id}`.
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
    /// Id or name of a volume whose current contents become the image. The request then has no body.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume: Option<String>,
    /// With `volume`: a complete copy, instead of a snapshot in the volume's replicas.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub standalone: bool,
    /// `CITY:IMAGE`: another city's public image to copy. The request then has no body.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// `SCHEDULE:BACKUP`: a volume backup whose contents become the image. The request then has no body.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<String>,
    /// Firmware that boots the image's VMs: `bios` or `uefi`. Detected from the data when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[param(inline)]
    pub firmware: Option<Firmware>,
    /// `sha1:HEX`, `sha256:HEX` or `sha512:HEX`: the upload is refused unless its body has this digest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checksum: Option<String>,
}
