//! Commands for images.

use serde::{Deserialize, Serialize};

use crate::{
    ImageId, Name, NodeId, ProjectId, ResourceId,
    image::{Checksums, Firmware, ImageContent, ImageSource, Membership, Origin, Pending, Visibility},
};

/// Creates an image. Proposed by the node that received its data, verified it and has it on disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateImage {
    pub id: ImageId,
    pub project: ProjectId,
    pub name: Name,
    pub visibility: Visibility,
    pub content: ImageContent,
    pub held_by: NodeId,
    /// The firmware that boots the image. Its value, and whether `origin` is set, are serialised through the
    /// enum tag of `Command`.
    #[serde(skip)]
    pub firmware: Firmware,
    /// Set if the image is a copy of another city's image.
    #[serde(skip)]
    pub origin: Option<Origin>,
}

/// Assigns a replica of an image to a node, or withdraws the assignment. Proposed by the scheduler.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignImage {
    pub image: ImageId,
    pub node: NodeId,
    pub wanted: bool,
}

/// Deletes an image. Refused while a VM uses it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteImage {
    pub id: ImageId,
}

/// Creates an image without data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisterImage {
    pub id: ImageId,
    pub project: ProjectId,
    pub name: Name,
    pub visibility: Visibility,
    pub pending: Pending,
    pub changes: Vec<ImageChange>,
}

/// Gives a registered image its data. Refused as stale unless the image is still in the state `basis`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FillImage {
    pub id: ImageId,
    pub basis: Pending,
    pub content: ImageContent,
    pub held_by: NodeId,
    pub firmware: Firmware,
    pub checksums: Option<Checksums>,
}

/// Applies a list of changes to an image atomically.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeImage {
    pub id: ImageId,
    pub changes: Vec<ImageChange>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ImageChange {
    /// Sets the image's visibility. Refused if the data rules would then forbid the image on a node that has a replica of it.
    Visibility(Visibility),
    Protected(bool),
    Deactivated(bool),
    MinDiskMib(u64),
    MinMemoryMib(u64),
    /// Shares the image with a project; `None` stops sharing it.
    Member(ProjectId, Option<Membership>),
    Source(ImageSource),
    /// Changes the state of an image without data. Refused as stale unless that state is `from`.
    Progress {
        from: Pending,
        to: Pending,
    },
    /// The image is a copy of this volume, and gets the data class that the volume has declared.
    ClassOf(ResourceId),
    /// The new image takes ownership of this [snapshot](crate::volume::snapshot), and inherits the volume's
    /// data class and firmware.
    Snapshot {
        volume: ResourceId,
        id: ImageId,
    },
    /// Makes the image independent of its volume: the snapshot's data is copied into the image, and then
    /// removed from the volume's replicas.
    Standalone,
    /// Marks the image as booting with UEFI. This is normally detected from the image file, which a snapshot does not have.
    Uefi,
    ExpiresAt(crate::Timestamp),
}

/// Deletes an image that may be in use. Its data stays until the last VM or volume that reads from it is gone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetireImage {
    pub id: ImageId,
}
