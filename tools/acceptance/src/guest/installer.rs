//! An installation CD, of a guest that has drivers for SATA and e1000e, and none for virtio.
//!
//! The CD boots by BIOS, and copies its file `disk.raw` to an empty disk. That disk boots by BIOS with syslinux, and by UEFI
//! with Debian's signed shim and GRUB, so also with Secure Boot.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result};
use scp_servers::run;

use super::{disk, initramfs};
use crate::packages;

const INIT: &str = include_str!("installer.sh");
const MODULES: [&str; 8] = ["ahci", "sd_mod", "sr_mod", "e1000e", "isofs", "efivarfs", "button", "evdev"];
const OPTIONS: &str = "console=ttyS0,115200 quiet panic=-1 random.trust_cpu=on tsc=unstable";

/// Returns the ISO image's path, after building it if the cache has none for the current inputs.
pub fn iso() -> Result<PathBuf> {
    super::cached(&format!("installer-{}.iso", super::recipe(&[INIT, include_str!("installer.rs")])), build)
}

fn build(work: &Path) -> Result<PathBuf> {
    // Use the generic kernel, because Debian's cloud kernel lacks the SATA and e1000e drivers.
    let kernel = initramfs::kernel("linux-image-amd64", &work.join("kernel"))?;
    let (root, initrd) = (work.join("root"), work.join("initrd"));
    initramfs::fill(&root, &kernel, &MODULES, INIT)?;
    initramfs::pack(&root, &initrd)?;
    let raw = disk::build(work, &kernel.image, &initrd)?.with_extension("raw");
    add_uefi_loader(&work.join("uefi"), &raw)?;

    let (dir, iso) = (work.join("cd"), work.join("installer.iso"));
    fs::create_dir_all(&dir)?;
    for (file, name) in [
        (kernel.image.as_path(), "vmlinuz"),
        (&initrd, "initrd"),
        (&raw, "disk.raw"),
        (Path::new("/usr/lib/ISOLINUX/isolinux.bin"), "isolinux.bin"),
        (Path::new("/usr/lib/syslinux/modules/bios/ldlinux.c32"), "ldlinux.c32"),
    ] {
        fs::copy(file, dir.join(name)).with_context(|| format!("{} cannot be copied", file.display()))?;
    }
    let config =
        format!("DEFAULT cd\nLABEL cd\n  KERNEL vmlinuz\n  INITRD initrd\n  APPEND {OPTIONS} from=cd\n");
    fs::write(dir.join("isolinux.cfg"), config)?;
    let boot = ["-b", "isolinux.bin", "-no-emul-boot", "-boot-load-size", "4", "-boot-info-table"];
    run(Command::new("xorrisofs")
        .args(["-quiet", "-r", "-V", "SCPCD"])
        .args(boot)
        .arg("-o")
        .arg(&iso)
        .arg(dir))?;
    Ok(iso)
}

fn add_uefi_loader(dir: &Path, raw: &Path) -> Result<()> {
    let (boot, debian) = (dir.join("EFI/BOOT"), dir.join("EFI/debian"));
    [&boot, &debian].into_iter().try_for_each(fs::create_dir_all)?;
    for (package, file, name) in [
        ("shim-signed", "usr/lib/shim/shimx64.efi.signed", "BOOTX64.EFI"),
        ("grub-efi-amd64-signed", "usr/lib/grub/x86_64-efi-signed/grubx64.efi.signed", "grubx64.efi"),
    ] {
        packages::unpack(package, dir)?;
        fs::copy(dir.join(file), boot.join(name)).with_context(|| format!("{package} has no {file}"))?;
    }

    fs::write(debian.join("grub.cfg"), format!("linux /vmlinuz {OPTIONS}\ninitrd /initrd\nboot\n"))?;
    let partition = format!("{}@@1M", raw.display());
    run(Command::new("mcopy").args(["-s", "-i", &partition]).arg(dir.join("EFI")).arg("::"))
}
