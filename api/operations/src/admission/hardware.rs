//! Reads the hardware profile in a request that creates or changes a VM.

use scp_api_core::invalid::{Invalid, Unusable};
use scp_client::v1;
use scp_formats::time_zone;
use scp_model::{
    ProjectId,
    image::Firmware,
    vm::hardware::{BootDevice, CdDrive, Clock, DiskBus, Hardware, HardwareChange, NicModel},
};
use scp_state::State;

/// Reads a change of the `current` hardware.
pub fn change(
    state: &State,
    project: ProjectId,
    current: Hardware,
    body: &v1::HardwareChange,
    invalid: &mut Invalid,
) -> HardwareChange {
    let drive = current.cd_drive;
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

    let updates_cas = body.update_cas == Some(true);
    if updates_cas && !current.has_secure_boot {
        invalid.add("hardware.update_cas", "needs Secure Boot");
    }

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
        clock: clock(state, current.clock, body, invalid),
        cd_drive,
        boot: boot.or((cd_drive == Some(CdDrive::Absent)).then_some(BootDevice::Disk)),
        updates_cas,
    }
}

fn clock(state: &State, current: Clock, body: &v1::HardwareChange, invalid: &mut Invalid) -> Option<Clock> {
    match (body.clock, body.time_zone.as_deref()) {
        (None, None) => None,
        (Some(v1::GuestClock::Utc), None) => Some(Clock::Utc),
        (Some(v1::GuestClock::Utc), Some(_)) => {
            invalid.add("hardware.time_zone", "needs the clock local");
            None
        }
        // A guest that has a local clock already keeps its time.
        (Some(v1::GuestClock::Local), None) if current != Clock::Utc => None,
        (Some(v1::GuestClock::Local), None) => match state.region().time_zone {
            Some(zone) => invalid.take("hardware.clock", time_zone::of_guest(&zone)).map(Clock::Zone),
            None => Some(Clock::Local),
        },
        (_, Some("")) => Some(Clock::Local),
        (_, Some(zone)) => invalid.take("hardware.time_zone", time_zone::of_guest(zone)).map(Clock::Zone),
    }
}
