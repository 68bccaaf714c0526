//! Reads the hardware profile in a request that creates or changes a VM.

use scp_api_core::invalid::{Invalid, Unusable};
use scp_client::v1;
use scp_model::{
    ProjectId,
    image::Firmware,
    vm::hardware::{BootDevice, CdDrive, Clock, DiskBus, HardwareChange, NicModel},
};
use scp_state::State;

/// Applies a hardware change. `drive` is the VM's current CD drive.
pub fn change(
    state: &State,
    project: ProjectId,
    drive: CdDrive,
    body: &v1::HardwareChange,
    invalid: &mut Invalid,
) -> HardwareChange {
    let cd_drive = match (body.cd_drive, body.cdrom.as_deref()) {
        (Some(false), None | Some("")) => Some(CdDrive::Absent),
        (Some(false), Some(_)) => {
            invalid.add("hardware.cdrom", "needs a CD drive");
            None
        }
        (Some(true), None) => (drive == CdDrive::Absent).then_some(CdDrive::Empty),
        (Some(true), Some("")) => Some(CdDrive::Empty),
        (None, Some("")) => Some(drive.ejected()),
        (None, None) => None,
        (Some(true) | None, Some(text)) => {
            let image = state.find_image(project, text).ok_or_else(|| Unusable::missing("image", text));
            invalid.take("hardware.cdrom", image).map(|image| CdDrive::Loaded(image.id))
        }
    };

    let boot = body.boot.map(|boot| match boot {
        v1::BootDevice::Disk => BootDevice::Disk,
        v1::BootDevice::Cdrom => BootDevice::Cdrom,
    });

    HardwareChange {
        firmware: body.firmware.map(|firmware| match firmware {
            v1::Firmware::Bios => Firmware::Bios,
            v1::Firmware::Uefi => Firmware::Uefi,
        }),
        disk_bus: body.disk_bus.map(|bus| match bus {
            v1::DiskBus::Virtio => DiskBus::Virtio,
            v1::DiskBus::Sata => DiskBus::Sata,
        }),
        nic_model: body.nic_model.map(|model| match model {
            v1::NicModel::Virtio => NicModel::Virtio,
            v1::NicModel::E1000e => NicModel::E1000e,
        }),
        has_secure_boot: body.secure_boot,
        has_tpm: body.tpm,
        clock: body.clock.map(|clock| match clock {
            v1::GuestClock::Utc => Clock::Utc,
            v1::GuestClock::Local => Clock::Local,
        }),
        cd_drive,
        boot: boot.or((cd_drive == Some(CdDrive::Absent)).then_some(BootDevice::Disk)),
    }
}
