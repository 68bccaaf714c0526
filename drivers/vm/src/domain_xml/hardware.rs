//! The parts of a domain that follow from the VM's [hardware profile](scp_model::vm::hardware).
//!
//! - **The CD drive is always `sdb`**, on SATA, for which every installer has a driver.
//! - **The seed stays a virtio disk**: QEMU has no read-only SATA disks.
//! - **Secure Boot** needs SMM, so that the guest's kernel cannot write to the variables' flash.
//! - **An encrypted TPM** gets its passphrase from a libvirt secret that exists only in libvirtd's memory.

use std::{io, path::Path};

use scp_model::{
    VmId,
    image::Firmware,
    node::processor::GuestCpu,
    op::EnsureVm,
    vm::hardware::{BootDevice, CdDrive, DiskBus, NicModel},
};

use super::{Xml, device, domain_name, hyperv, leaf, node, path_text, text};

pub(super) fn os(xml: &mut Xml, order: &EnsureVm, variables_in_memory: &Path) -> io::Result<()> {
    let hardware = order.devices.hardware;
    let firmware: &[(&str, &str)] = match order.firmware {
        Firmware::Bios => &[],
        Firmware::Uefi => &[("firmware", "efi")],
    };

    let boot: &[&str] = match hardware.boot {
        BootDevice::Disk if hardware.cd_drive == CdDrive::Absent => &["hd"],
        BootDevice::Disk => &["hd", "cdrom"],
        BootDevice::Cdrom => &["cdrom", "hd"],
    };

    let machine = match &order.devices.cpu {
        Some(GuestCpu::Pinned { machine, .. }) => machine.name(),
        Some(GuestCpu::Host(_) | GuestCpu::Model { .. }) | None => "q35".into(),
    };

    node(xml, "os", firmware, |xml| {
        text(xml, "type", &[("arch", "x86_64"), ("machine", &machine)], "hvm")?;
        if hardware.has_secure_boot {
            node(xml, "firmware", &[], |xml| {
                leaf(xml, "feature", &[("enabled", "yes"), ("name", "secure-boot")])?;
                leaf(xml, "feature", &[("enabled", "yes"), ("name", "enrolled-keys")])
            })?;
            leaf(xml, "loader", &[("secure", "yes")])?;
        } else if order.firmware == Firmware::Uefi {
            node(xml, "firmware", &[], |xml| {
                leaf(xml, "feature", &[("enabled", "no"), ("name", "secure-boot")])
            })?;
        }

        if order.devices.variables_key.is_some() {
            text(xml, "nvram", &[], &path_text(variables_in_memory))?;
        }

        boot.iter().try_for_each(|device| leaf(xml, "boot", &[("dev", device)]))
    })?;

    node(xml, "features", &[], |xml| {
        leaf(xml, "acpi", &[])?;
        leaf(xml, "apic", &[])?;
        if hyperv::is_wanted(order) {
            hyperv::features(xml)?;
        }
        if hardware.has_secure_boot { leaf(xml, "smm", &[("state", "on")]) } else { Ok(()) }
    })
}

/// The name of the disk at this position: `a` is the VM's own disk.
pub(super) fn target(bus: DiskBus, position: char) -> String {
    match bus {
        DiskBus::Virtio => format!("vd{position}"),
        DiskBus::Sata => format!("sd{position}"),
    }
}

pub(super) fn target_element(xml: &mut Xml, target: &str) -> io::Result<()> {
    leaf(xml, "target", &[("dev", target), ("bus", if target.starts_with("sd") { "sata" } else { "virtio" })])
}

/// Writes a NIC's model and MTU. Only virtio can pass the MTU to the guest.
pub(super) fn nic(xml: &mut Xml, model: NicModel, mtu: Option<u32>) -> io::Result<()> {
    match model {
        NicModel::Virtio => {
            leaf(xml, "model", &[("type", "virtio")])?;
            mtu.map_or(Ok(()), |mtu| leaf(xml, "mtu", &[("size", &mtu.to_string())]))
        }
        NicModel::E1000e => leaf(xml, "model", &[("type", "e1000e")]),
    }
}

pub(super) fn devices(xml: &mut Xml, order: &EnsureVm, cd: Option<&Path>) -> io::Result<()> {
    if order.devices.hardware.cd_drive != CdDrive::Absent {
        cd_drive(xml, cd)?;
    }

    if !order.devices.hardware.has_tpm {
        return Ok(());
    }

    let backend = [("type", "emulator"), ("version", "2.0")];
    node(xml, "tpm", &[("model", "tpm-crb")], |xml| match order.devices.tpm_key {
        Some(_) => node(xml, "backend", &backend, |xml| {
            leaf(xml, "encryption", &[("secret", &order.vm.to_string())])
        }),
        None => leaf(xml, "backend", &backend),
    })
}

fn cd_drive(xml: &mut Xml, cd: Option<&Path>) -> io::Result<()> {
    node(xml, "disk", &[("type", "file"), ("device", "cdrom")], |xml| {
        leaf(xml, "driver", &[("name", "qemu"), ("type", "raw")])?;
        if let Some(file) = cd {
            // Other VMs read the same file, so it must stay owned by root.
            node(xml, "source", &[("file", &path_text(file))], |xml| {
                leaf(xml, "seclabel", &[("model", "dac"), ("relabel", "no")])
            })?;
        }
        target_element(xml, "sdb")?;
        leaf(xml, "readonly", &[])
    })
}

/// The CD drive of a running guest, with another CD or with none.
pub fn cd_device(cd: Option<&Path>) -> String {
    device(|xml| cd_drive(xml, cd))
}

/// The secret of a VM's TPM. It has the VM's id.
pub fn tpm_secret(vm: VmId) -> String {
    device(|xml| {
        node(xml, "secret", &[("ephemeral", "yes"), ("private", "yes")], |xml| {
            text(xml, "uuid", &[], &vm.to_string())?;
            node(xml, "usage", &[("type", "vtpm")], |xml| text(xml, "name", &[], &domain_name(vm)))
        })
    })
}
