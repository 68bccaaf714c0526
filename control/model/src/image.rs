//! Images: content-addressed disks that VMs start from.
//!
//! The file is cut into chunks of [`CHUNK_BYTES`]; the *manifest* lists their digests and is itself
//! content, so the state holds one digest per image, whatever its size.
//!
//! An image can be registered before its data arrives. It then has a name and counts against the quota, and has no replicas:
//!
//! ```text
//!   RegisterImage ─▶ queued ◀─▶ saving ─FillImage─▶ an image like any other
//!                                  └─▶ failed
//! ```

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    Digest, ImageId, Name, NodeId, ProjectId, ResourceId, Since, Timestamp, vm::snapshot::SnapshotPart,
};

/// The label (key and value) of a disk image that was uploaded for a project import. Such an image expires if it stays unused.
pub const UPLOAD_LABEL: (&str, &str) = ("scp-import", "upload");
/// Size of every chunk except the last.
pub const CHUNK_BYTES: u64 = 4 << 20;
/// Maximum size of an image file, chosen so that its manifest (the list of chunk digests) fits in one mesh message.
pub const IMAGE_BYTES_MAX: u64 = 1 << 40;
/// Number of nodes that store an image in addition to those that use it.
pub const IMAGE_REPLICAS: usize = 3;

/// An image's format, detected from its data and never from its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ImageFormat {
    Raw,
    Qcow2,
    /// A CD or DVD (ISO 9660 or UDF). Its bytes are read as those of a raw disk.
    Iso,
}

/// Properties of an image's data, determined by the node that received it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageContent {
    pub format: ImageFormat,
    /// Size of the image file.
    pub size_bytes: u64,
    /// Size of the disk that a guest sees.
    pub virtual_size_bytes: u64,
    /// Digest of the file.
    pub digest: Digest,
    /// Digest of the manifest: the chunks' digests, in order, 32 bytes each.
    pub manifest: Digest,
}

impl ImageContent {
    /// Placeholder for an image whose data has not arrived.
    pub const NONE: Self = Self {
        format: ImageFormat::Raw,
        size_bytes: 0,
        virtual_size_bytes: 0,
        digest: Digest([0; 32]),
        manifest: Digest([0; 32]),
    };

    pub fn chunk_count(&self) -> u64 {
        self.size_bytes.div_ceil(CHUNK_BYTES)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Visibility {
    /// Visible only to the owning project.
    Private,
    /// Visible to every project of the city.
    Public,
}

/// The firmware that boots a machine from its disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Firmware {
    #[default]
    Bios,
    Uefi,
}

/// Where an image was copied from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    pub city: Name,
    /// The image's name in the source city at the time of the copy.
    pub image: Name,
    /// The image's data class in the source city; `None` if public. The copy never gets a less sensitive data
    /// class.
    #[serde(default, with = "Since::<3>")]
    pub class: Option<crate::compliance::residency::DataClass>,
}

/// Status of one node's replica of an image.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaStatus {
    /// The node has to fetch the image.
    Assigned,
    /// The node has the complete, verified image.
    Held,
    /// The node failed to fetch the image; the scheduler picks another node or retries.
    Failed { message: String, at: Timestamp },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Image {
    pub id: ImageId,
    pub name: Name,
    pub project: ProjectId,
    pub visibility: Visibility,
    pub content: ImageContent,
    pub replicas: BTreeMap<NodeId, ReplicaStatus>,
    pub created_at: Timestamp,
    #[serde(default, with = "Since::<3>")]
    pub snapshot: Option<SnapshotPart>,
    /// The image was deleted, but objects in the [trash](crate::resource::trash) still depend on it. It has no name,
    /// counts only against the disk quota, and is removed with the last such object.
    #[serde(default, with = "crate::Since::<3>")]
    pub is_deleted: bool,
    /// The image is not a disk, but an application's package, a build's result or a runtime's root file
    /// system. It is replicated like other images, but has no name, and counts only against the disk quota.
    /// The scheduler deletes it when nothing uses it.
    #[serde(default, with = "Since::<3>")]
    pub is_archive: bool,
    /// Set if the image is registered and its data has not arrived.
    #[serde(default, with = "Since::<3>")]
    pub pending: Option<Pending>,
    #[serde(default, with = "Since::<3>")]
    pub source: Option<ImageSource>,
    #[serde(default, with = "Since::<3>")]
    pub checksums: Option<Checksums>,
    #[serde(default, with = "Since::<3>")]
    pub settings: ImageSettings,
    /// The user who uploaded an archive. Operations of other users never delete it.
    #[serde(default, with = "Since::<4>")]
    pub uploaded_by: Option<crate::UserId>,
    /// For a copy of a share, the application whose data it holds.
    #[serde(default, with = "Since::<5>")]
    pub last_app: Option<Box<crate::app::LastApp>>,
}

/// Why an image has no data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Pending {
    /// The image waits for an upload.
    Queued,
    /// A node receives an upload, or copies a disk.
    Saving { node: NodeId, since: Timestamp },
    /// Copying a disk into the image has failed.
    Failed { why: String },
    /// The data is a [snapshot](crate::volume::snapshot) stored in the source volume's replicas. It is copied
    /// into an image file on demand.
    InReplicas,
}

/// The volume that an image is a copy of.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageSource {
    pub volume: ResourceId,
    /// The source volume's size. The image may be smaller if the volume ended with zeros.
    pub size_mib: u64,
    /// If the image exists only to clone its source volume, the id of the new volume; `None` if the image is a snapshot.
    pub clone: Option<ResourceId>,
}

/// Additional digests of an image's file, in hex, with which OpenStack's clients verify it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checksums {
    pub md5: String,
    pub sha512: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageSettings {
    /// A protected image cannot be deleted.
    pub is_protected: bool,
    /// No new VM or volume can be created from the image. Existing ones are not affected.
    pub is_deactivated: bool,
    /// Minimum size of a disk that is created from the image.
    pub min_disk_mib: u64,
    /// Minimum memory of a VM that is created from the image.
    pub min_memory_mib: u64,
    /// Other projects that may use the image.
    pub members: BTreeMap<ProjectId, Membership>,
    /// Set if the image holds what a revert or a rebuild has replaced. Like an entry of the [trash](crate::resource::trash), it is deleted at
    /// this time, or when its volume is purged.
    #[serde(default, with = "Since::<5>")]
    pub expires_at: Option<Timestamp>,
}

/// Whether a project has accepted an image that is shared with it. This decides only whether the image
/// appears in the project's lists.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Membership {
    Pending,
    Accepted,
    Rejected,
}

impl Image {
    /// When the image is deleted by itself. A protected image stays.
    pub fn expires_at(&self) -> Option<Timestamp> {
        if self.settings.is_protected || self.is_deleted {
            return None;
        }
        self.settings.expires_at
    }

    pub fn is_in_replicas(&self) -> bool {
        self.pending == Some(Pending::InReplicas)
    }

    /// Whether the image is a runtime's [root](crate::unit::root) file system that the city has built.
    pub fn is_built_root(&self) -> bool {
        self.is_archive && self.project == crate::unit::root::OWNER
    }

    /// The owning project; `None` for the city.
    pub fn owner(&self) -> Option<ProjectId> {
        if self.is_built_root() { None } else { Some(self.project) }
    }

    /// Whether the image belongs to the project, is public, or is shared with the project.
    pub fn is_open_to(&self, project: ProjectId) -> bool {
        let is_member = self.settings.members.contains_key(&project);
        !self.is_deleted && (self.project == project || self.visibility == Visibility::Public || is_member)
    }

    /// The smallest disk that can be created from the image.
    pub fn disk_mib_min(&self) -> u64 {
        self.content.virtual_size_bytes.div_ceil(1 << 20).max(self.settings.min_disk_mib)
    }

    /// Whether the image once had data that no node has any more.
    pub fn is_lost(&self) -> bool {
        self.pending.is_none() && self.holders().next().is_none()
    }

    /// The nodes that have the complete image.
    pub fn holders(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.replicas.iter().filter(|(_, status)| **status == ReplicaStatus::Held).map(|(node, _)| *node)
    }
}
