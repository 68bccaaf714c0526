//! The hardware profile of a VM.

use scp_model::{
    ImageId, Text,
    image::Firmware,
    vm::{
        Vm,
        hardware::{BootDevice, CdDrive, Clock, DiskBus, NicModel},
    },
};
use scp_state::State;

use crate::{texts, v1};

/// The warning about a VM whose Secure Boot lacks the CAs of 2023, with its remedy.
pub(super) fn old_cas(vm: &str) -> Text {
    texts::secure_boot_lacks_2023_cas().colon(&format!("scpctl vm hardware {vm} --update-cas"))
}

pub(super) fn image_reference(state: &State, id: ImageId) -> v1::Reference {
    let name = state.compute.images.get(&id).map_or_else(|| id.to_string(), |image| image.name.to_string());
    v1::Reference { id: id.to_string(), name }
}

pub(super) fn hardware(state: &State, vm: &Vm) -> v1::Hardware {
    let hardware = vm.spec.hardware;
    v1::Hardware {
        firmware: match state.firmware_of(&vm.spec) {
            Firmware::Bios => v1::Firmware::Bios,
            Firmware::Uefi => v1::Firmware::Uefi,
        },
        disk_bus: match hardware.disk_bus {
            DiskBus::Virtio => v1::DiskBus::Virtio,
            DiskBus::Sata => v1::DiskBus::Sata,
        },
        nic_model: match hardware.nic_model {
            NicModel::Virtio => v1::NicModel::Virtio,
            NicModel::E1000e => v1::NicModel::E1000e,
        },
        secure_boot: hardware.has_secure_boot,
        secure_boot_warning: vm
            .control
            .stores
            .variables
            .lacks_2023_cas
            .then(|| old_cas(vm.spec.name.as_str()).to_string()),
        tpm: hardware.has_tpm,
        tpm_encrypted: vm.control.stores.tpm.is_encrypted,
        clock: match hardware.clock {
            Clock::Utc => v1::GuestClock::Utc,
            Clock::Local | Clock::Zone(_) => v1::GuestClock::Local,
        },
        time_zone: match hardware.clock {
            Clock::Zone(zone) => Some(zone.into()),
            Clock::Utc | Clock::Local => None,
        },
        cd_drive: hardware.cd_drive != CdDrive::Absent,
        cdrom: hardware.cd_drive.image().map(|image| image_reference(state, image)),
        boot: match hardware.boot {
            BootDevice::Disk => v1::BootDevice::Disk,
            BootDevice::Cdrom => v1::BootDevice::Cdrom,
        },
    }
}
