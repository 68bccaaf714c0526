//! The hardware of a new server, from the properties of its image or of its boot volume.

use std::collections::BTreeMap;

use scp_client::v1::{DiskBus, Firmware, GuestClock, HardwareChange, NicModel, VmCreate};
use scp_model::{ImageId, Kind, ResourceKey, Subject, image::ImageFormat};
use scp_state::State;

use crate::volume::image_metadata;

/// As in Nova, a server from an ISO image gets a blank disk, and the image in its CD drive.
pub(super) fn from_properties(state: &State, body: &mut VmCreate) {
    let image = body.image.parse::<ImageId>().ok().and_then(|id| state.compute.images.get(&id));
    let volume = body.boot_volume.as_ref().and_then(|boot| boot.volume.parse().ok());
    let properties = match (image, volume) {
        (Some(image), _) => {
            let metadata = state.annotations(Subject::Image(image.id)).metadata.iter();
            metadata.map(|(key, value)| (key.as_str(), value.as_str())).collect()
        }
        (None, Some(id)) => image_metadata(state, Subject::Resource(ResourceKey { kind: Kind::Volume, id })),
        (None, None) => BTreeMap::new(),
    };

    let has = |key: &str, value: &str| properties.get(key) == Some(&value);
    let is_uefi = has("hw_firmware_type", "uefi");
    let is_iso = image.is_some_and(|image| image.content.format == ImageFormat::Iso);
    let has_secure_boot = has("os_secure_boot", "required") || (is_uefi && has("os_secure_boot", "optional"));
    body.hardware = HardwareChange {
        // Set the firmware only for an ISO image or none: a disk image already records its own.
        firmware: (is_uefi && (is_iso || image.is_none())).then_some(Firmware::Uefi),
        disk_bus: has("hw_disk_bus", "sata").then_some(DiskBus::Sata),
        nic_model: has("hw_vif_model", "e1000e").then_some(NicModel::E1000e),
        secure_boot: has_secure_boot.then_some(true),
        tpm: has("hw_tpm_version", "2.0").then_some(true),
        clock: has("os_type", "windows").then_some(GuestClock::Local),
        cdrom: is_iso.then(|| std::mem::take(&mut body.image)),
        ..HardwareChange::default()
    };
}
