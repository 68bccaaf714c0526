//! An OVA in VMware's layout, of a guest that has drivers for SATA, e1000e and USB, but none for virtio, and no cloud-init.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::Result;
use scp_servers::run;

use super::{disk, initramfs};

const INIT: &str = include_str!("foreign.sh");
const DESCRIPTOR: &str = include_str!("foreign.ovf");
const MODULES: [&str; 11] = [
    "ahci",
    "sd_mod",
    "e1000e",
    "xhci-pci",
    "usbhid",
    "hid-generic",
    "evdev",
    "button",
    "vfat",
    "nls_cp437",
    "nls_ascii",
];

/// Returns the OVA's path, after building it if the cache has none for the current inputs.
pub fn ova() -> Result<PathBuf> {
    let recipe = super::recipe(&[INIT, DESCRIPTOR, include_str!("foreign.rs")]);
    super::cached(&format!("foreign-{recipe}.ova"), build)
}

fn build(work: &Path) -> Result<PathBuf> {
    // Use the generic kernel, because Debian's cloud kernel lacks the SATA, e1000e and USB drivers.
    let kernel = initramfs::kernel("linux-image-amd64", &work.join("kernel"))?;
    let (root, initrd) = (work.join("root"), work.join("initrd"));
    initramfs::fill(&root, &kernel, &MODULES, INIT)?;
    initramfs::pack(&root, &initrd)?;

    let qcow2 = disk::build(work, &kernel.image, &initrd)?;
    let (descriptor, vmdk) = ("registry.ovf", "registry-disk1.vmdk");
    let convert = ["convert", "-f", "qcow2", "-O", "vmdk", "-o", "subformat=streamOptimized"];
    run(Command::new("qemu-img").args(convert).arg(qcow2).arg(work.join(vmdk)))?;
    fs::write(work.join(descriptor), DESCRIPTOR)?;

    run(Command::new("tar").current_dir(work).args([
        "--format=ustar",
        "-cf",
        "registry.ova",
        descriptor,
        vmdk,
    ]))?;

    Ok(work.join("registry.ova"))
}
