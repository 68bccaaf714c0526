//! The guest image of the demo and the tests: a real disk that a BIOS boots, made from Debian packages.
//!
//! ```text
//! guest.qcow2
//! ├─ boot record (syslinux' mbr.bin), one partition from 1 MiB on
//! └─ FAT, labelled SCPGUEST
//!    ├─ ldlinux.sys       boot loader
//!    ├─ vmlinuz           Debian's cloud kernel, unpacked from its package, not installed here
//!    └─ initrd            busybox, dropbear, qemu-ga, the kernel modules needed, init.sh as a tiny cloud-init
//! ```
//!
//! The guest runs from memory once booted. It reads a NoCloud seed (a FAT volume labelled `cidata`): host name, SSH keys, and
//! user data that starts with `#!`. It gets an address by DHCP, serves SSH, handles the ACPI power button, and offers a login
//! (root, no password) on the serial console, where it prints `scp-guest: ready: HOSTNAME` when startup is complete.
//!
//! # Guarantees
//! - The image is built once per recipe: its file name contains a hash of all its inputs in this folder.
//!   A finished image appears under its name atomically.
//!
//! # Caveats
//! - The image contains Debian's newest kernel at build time; a newer kernel alone does not trigger a rebuild.

mod check;
mod disk;
pub mod foreign;
pub mod initramfs;
pub mod installer;

use std::{
    fs,
    hash::{DefaultHasher, Hash, Hasher},
    path::{Path, PathBuf},
};

use anyhow::{Context, Result};
use scp_servers::{Binaries, City, Options};

use crate::{
    packages::{self, Step},
    progress,
};

pub use check::check;

/// Where built images are kept, outside the repository.
pub fn cache_dir() -> Result<PathBuf> {
    let base = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from);
    let base = base.or_else(|| std::env::var_os("HOME").map(|home| PathBuf::from(home).join(".cache")));
    Ok(base
        .context("neither XDG_CACHE_HOME nor HOME is set: there is no place to keep what is built")?
        .join("scp"))
}

/// Hashes all inputs of an image. The hash only has to change when they do.
fn recipe(own: &[&str]) -> String {
    let mut hasher = DefaultHasher::new();
    for part in own.iter().chain(&[include_str!("initramfs.rs"), include_str!("disk.rs")]) {
        part.hash(&mut hasher);
    }
    format!("{:012x}", hasher.finish() & 0xffff_ffff_ffff)
}

/// Returns the guest image's path, after building it if the cache has none for the current inputs.
pub fn image() -> Result<PathBuf> {
    cached(&format!("guest-{}.qcow2", recipe(&[include_str!("init.sh")])), build)
}

/// Returns a cached file, or builds it. `build` gets a working directory, and returns the file that it made there.
fn cached(name: &str, build: fn(&Path) -> Result<PathBuf>) -> Result<PathBuf> {
    let dir = cache_dir()?;
    let path = dir.join(name);
    if path.exists() {
        return Ok(path);
    }

    packages::install(&[Step::Guest])?;
    progress!("building the guest image from Debian packages (once)");
    in_scratch_dir("building", |work| {
        fs::rename(build(work)?, &path).context("the image cannot be put in place")
    })?;
    Ok(path)
}

fn build(work: &Path) -> Result<PathBuf> {
    let root = work.join("root");
    fs::create_dir_all(&root).with_context(|| format!("{} cannot be made", root.display()))?;
    let kernel = initramfs::kernel("linux-image-cloud-amd64", &work.join("kernel"))?;
    let initrd = work.join("initrd");
    initramfs::build(&root, &kernel, &initrd)?;
    disk::build(work, &kernel.image, &initrd)
}

/// Builds test servers with the given binaries, and puts the guest image into their shared directory as `guest.qcow2`.
pub fn city(binaries: &Binaries, options: &Options) -> Result<City> {
    let (image, city) = (image()?, City::build(binaries, options)?);
    fs::copy(image, city.share().join("guest.qcow2")).context("the guest image cannot be copied")?;
    Ok(city)
}

/// Runs `work` in a new directory of the cache, and removes that directory whatever the outcome.
pub fn in_scratch_dir(name: &str, work: impl FnOnce(&Path) -> Result<()>) -> Result<()> {
    let dir = cache_dir()?.join(format!("{name}-{}", std::process::id()));
    fs::create_dir_all(&dir).with_context(|| format!("{} cannot be made", dir.display()))?;
    work(&dir).and(fs::remove_dir_all(&dir).with_context(|| format!("{} cannot be removed", dir.display())))
}
