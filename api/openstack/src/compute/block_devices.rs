//! Block device mappings: which disk a new server boots from, and which other volumes it gets.

use scp_client::v1::VmVolume;
use scp_model::{ImageId, ResourceId, Subject, image::Image};
use serde::{Deserialize, Serialize};

use crate::{
    Fault, Os, Result, image, input,
    volume::{self, NewVolume, Source},
};

/// Image property that holds the block device mappings, as JSON, if the image was taken from a server with a
/// boot volume.
pub(super) const IMAGE_PROPERTY: &str = "block_device_mapping";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Mapping {
    #[serde(alias = "snapshot_id")]
    uuid: Option<String>,
    source_type: SourceType,
    destination_type: Option<Destination>,
    #[serde(default, deserialize_with = "input::number")]
    boot_index: Option<i64>,
    #[serde(default, deserialize_with = "input::boolean")]
    delete_on_termination: Option<bool>,
    #[serde(default, deserialize_with = "input::number")]
    volume_size: Option<u32>,
    /// The requested device name, which Nova defines as only a hint. The server's attachments have the names
    /// that the guest uses.
    #[serde(rename = "device_name")]
    _device_name: Option<String>,
    device_type: Option<String>,
    disk_bus: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum SourceType {
    Image,
    Volume,
    Snapshot,
    Blank,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Destination {
    Local,
    Volume,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
enum Contents {
    Existing(ResourceId),
    New { source: Source, size_gib: Option<u64> },
}

#[derive(Clone, Copy, Serialize, Deserialize)]
struct Device {
    contents: Contents,
    is_deleted_with_server: bool,
}

/// The disks of one server, with all references resolved.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Disks {
    /// The image from which the server's root disk is created, or `None` if the server boots from the volume `boot`.
    pub(super) image: Option<ImageId>,
    boot: Option<Device>,
    others: Vec<Device>,
}

/// Turns "not found" into a bad request, because the missing object is named in the body and not in the URL.
pub(super) fn invalid(fault: Fault) -> Fault {
    fault.with_status(400)
}

/// Returns the block device mappings stored on an image, which refer to volume snapshots. Mappings on another project's
/// image are ignored, because its owner could use them to attach this project's snapshots to the server.
fn mappings_of(os: &Os, image: &Image) -> Result<Vec<Mapping>> {
    let text = os.state.annotations(Subject::Image(image.id)).metadata.get(IMAGE_PROPERTY);
    if image.project != os.project {
        return Ok(Vec::new());
    }
    let Some(text) = text else { return Ok(Vec::new()) };

    let mappings = serde_json::from_str::<Vec<Mapping>>(text).ok();
    let snapshots =
        mappings.filter(|all| all.iter().all(|mapping| mapping.source_type == SourceType::Snapshot));
    snapshots
        .ok_or_else(|| Fault::unsupported("An image whose block_device_mapping names more than snapshots"))
}

impl Mapping {
    fn is_boot(&self) -> bool {
        self.boot_index == Some(0)
    }

    fn id(&self) -> Result<&str> {
        self.uuid
            .as_deref()
            .ok_or_else(|| Fault::bad_request("Block Device Mapping is Invalid: uuid is missing."))
    }

    fn device(&self, os: &Os) -> Result<Device> {
        let size_gib = self.volume_size.filter(|size| *size > 0).map(u64::from);
        let contents = match self.source_type {
            SourceType::Volume => {
                let (resource, spec) = volume::find(os, self.id()?).map_err(invalid)?;
                if self.is_boot() && !volume::is_bootable(&os.state, resource, spec) {
                    return Err(Fault::bad_request(format!("Block Device {} is not bootable.", resource.id)));
                }
                if size_gib.is_some_and(|size| size > spec.size_mib.div_ceil(super::MIB_PER_GIB)) {
                    let why = format!("Volume {} is smaller than volume_size. Extend it first.", resource.id);
                    return Err(Fault::bad_request(why));
                }

                super::attachments::is_available(os, resource, spec)?;
                Contents::Existing(resource.id)
            }
            SourceType::Image => Contents::New {
                source: Source::Image(image::find(os, self.id()?).map_err(invalid)?.id),
                size_gib,
            },
            SourceType::Snapshot => {
                let id = self.id()?;
                let snapshot = id.parse().map_err(|_| invalid(Fault::not_found("Snapshot", id)))?;
                Contents::New { source: Source::Snapshot(snapshot), size_gib }
            }
            SourceType::Blank if self.is_boot() => {
                return Err(Fault::bad_request("A blank volume is not bootable."));
            }
            SourceType::Blank => Contents::New { source: Source::Blank, size_gib },
        };

        Ok(Device { contents, is_deleted_with_server: self.delete_on_termination.unwrap_or_default() })
    }
}

impl Disks {
    pub(super) fn of(os: &Os, image_ref: Option<&str>, mut mappings: Vec<Mapping>) -> Result<Self> {
        let image = image_ref
            .filter(|id| !id.is_empty())
            .map(|id| image::find(os, id).map_err(invalid))
            .transpose()?;
        let mut disks = Self { image: image.map(|image| image.id), ..Self::default() };

        let has_boot_volume = mappings
            .iter()
            .any(|mapping| mapping.is_boot() && mapping.destination_type != Some(Destination::Local));
        if !has_boot_volume && let Some(image) = image {
            mappings.extend(mappings_of(os, image)?);
        }

        // The volumes are attached in this order.
        mappings.sort_by_key(|mapping| mapping.boot_index.filter(|index| *index >= 0).unwrap_or(i64::MAX));
        for mapping in &mappings {
            disks.add(os, mapping)?;
        }

        // As in Nova, a boot volume takes precedence over imageRef.
        if disks.boot.is_some() {
            disks.image = None;
        }

        if disks.image.is_none() && disks.boot.is_none() {
            return Err(Fault::bad_request(
                "The server needs an imageRef, or a block device with boot_index 0.",
            ));
        }

        Ok(disks)
    }

    fn add(&mut self, os: &Os, mapping: &Mapping) -> Result<()> {
        let is_unset_or = |field: &Option<String>, only: &str| {
            field.as_deref().is_none_or(|field| field.is_empty() || field == only)
        };
        if !is_unset_or(&mapping.device_type, "disk") || !is_unset_or(&mapping.disk_bus, "virtio") {
            return Err(Fault::unsupported("A block device other than a virtio disk"));
        }

        let is_local = match mapping.destination_type {
            Some(destination) => destination == Destination::Local,
            None => matches!(mapping.source_type, SourceType::Image | SourceType::Blank),
        };

        if is_local {
            let is_own_disk = mapping.is_boot() && mapping.source_type == SourceType::Image;
            if !is_own_disk || mapping.volume_size.is_some_and(|size| size > 0) {
                return Err(Fault::unsupported(
                    "A local block device other than the flavor's disk with the image",
                ));
            }

            let image = image::find(os, mapping.id()?).map_err(invalid)?.id;
            if self.image.is_some_and(|image_ref| image_ref != image) {
                return Err(Fault::bad_request(
                    "Block Device Mapping is Invalid: its image is not imageRef.",
                ));
            }
            self.image = Some(image);
            return Ok(());
        }

        let device = mapping.device(os)?;
        if !mapping.is_boot() {
            self.others.push(device);
            return Ok(());
        }

        if self.boot.is_some() {
            return Err(Fault::bad_request("Only one block device can have boot_index 0."));
        }
        self.boot = Some(device);
        Ok(())
    }

    pub(super) fn has_existing_volume(&self) -> bool {
        self.boot.iter().chain(&self.others).any(|device| matches!(device.contents, Contents::Existing(_)))
    }

    pub(super) fn has_new_volume(&self) -> bool {
        self.boot.iter().chain(&self.others).any(|device| matches!(device.contents, Contents::New { .. }))
    }

    /// Returns the boot volume and the other volumes, creating them where needed. New volumes are added to
    /// `created`, even if this fails.
    pub(super) async fn provide(
        &self,
        os: &mut Os,
        created: &mut Vec<Subject>,
    ) -> Result<(Option<VmVolume>, Vec<VmVolume>)> {
        let mut volumes = Vec::new();
        let devices: Vec<Device> = self.boot.iter().chain(&self.others).copied().collect();
        for device in devices {
            let id = match device.contents {
                Contents::Existing(id) => id,
                Contents::New { source, size_gib } => {
                    let id =
                        volume::create(os, NewVolume { source, size_gib, ..NewVolume::default() }).await?;
                    created.push(volume::subject(id));
                    id
                }
            };
            volumes.push(VmVolume { volume: id.to_string(), delete_with_vm: device.is_deleted_with_server });
        }

        let boot_volume = if self.boot.is_some() { Some(volumes.remove(0)) } else { None };
        Ok((boot_volume, volumes))
    }
}
