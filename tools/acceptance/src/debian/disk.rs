//! Builds a disk with a standard Debian 12 installation, with our packages' dependencies in apt's cache.

use std::{
    fs,
    hash::{DefaultHasher, Hash, Hasher},
    path::PathBuf,
    process::Command,
};

use anyhow::{Context, Result};
use scp_servers::{output, run};

use crate::{guest, progress};

/// The Debian packages that every test server has, in addition to our packages' dependencies.
const BASE: &str = "systemd-sysv,linux-image-amd64,apparmor,dbus,udev,iproute2,iputils-ping,lvm2,open-iscsi,procps,initramfs-tools,libnss-myhostname";
/// The dependency that is installed only during the test, because Debian starts its service unless our packages prevent that.
const ON_THE_DAY: &str = "postgresql";
/// PostgreSQL's own dependencies. They are preinstalled, because installing them under emulation takes minutes.
const BENEATH: &str =
    "libjson-perl,libjson-xs-perl,libllvm14,libxslt1.1,locales,ssl-cert,sysstat,ucf,xz-utils";
const DISK: &str = "12G";
/// Name prefix of the cache directories that hold the built disks.
const NAMED: &str = "debian-disk-";

/// A disk with Debian, and the kernel that boots it.
pub struct Machine {
    pub disk: PathBuf,
    pub kernel: PathBuf,
    pub initrd: PathBuf,
}

/// Lists the packages to preinstall, from the `Depends` and `Recommends` fields of our packages.
fn needed(debs: &[PathBuf]) -> Result<Vec<String>> {
    let mut needed = Vec::new();
    for deb in debs {
        for field in ["Depends", "Recommends"] {
            let said = output(Command::new("dpkg-deb").arg("--field").arg(deb).arg(field))?;
            let names = said.split(',').filter_map(|one| one.split_whitespace().next());
            needed.extend(names.map(str::to_owned));
        }
    }

    needed.retain(|name| !name.starts_with(ON_THE_DAY) && !name.starts_with("scp"));
    needed.sort();
    needed.dedup();
    Ok(needed)
}

/// Removes cached disks that were built for earlier dependency lists. Each takes more than a gigabyte.
fn remove_earlier() -> Result<()> {
    let cache = guest::cache_dir()?;
    let Ok(entries) = fs::read_dir(&cache) else { return Ok(()) };
    for dir in entries.flatten().map(|entry| entry.path()) {
        let is_one = dir.file_name().is_some_and(|name| name.to_string_lossy().starts_with(NAMED));
        if is_one {
            // An interrupted build leaves files here but no mounts, because those ended with its mount namespace.
            run(Command::new("rm").args(["-r", "--one-file-system"]).arg(&dir))?;
        }
    }

    Ok(())
}

/// Returns the Debian disk for our packages. It is built once for each list of dependencies, and cached.
pub fn machine(debs: &[PathBuf]) -> Result<Machine> {
    let needed = needed(debs)?.join(",");
    let mut hasher = DefaultHasher::new();
    (include_str!("disk.rs"), &needed).hash(&mut hasher);

    let dir = guest::cache_dir()?.join(format!("{NAMED}{:016x}", hasher.finish()));
    let machine =
        Machine { disk: dir.join("disk"), kernel: dir.join("vmlinuz"), initrd: dir.join("initrd.img") };
    if machine.disk.exists() {
        return Ok(machine);
    }

    remove_earlier()?;
    progress!("building a disk with Debian 12, in {}", dir.display());

    let root = dir.join("root");
    fs::create_dir_all(&root).with_context(|| format!("{} cannot be made", root.display()))?;

    let copied: Vec<String> =
        debs.iter().map(|deb| format!("--customize-hook=copy-in {} /root", deb.display())).collect();

    // Use a private mount namespace. Otherwise an interrupted build would leave mounts that lead out of the build directory.
    let mut install = Command::new("unshare");
    install.args([
        "--mount",
        "mmdebstrap",
        "--mode=root",
        "--variant=minbase",
        "--skip=cleanup/apt",
        "--format=directory",
    ]);

    install.args([format!("--include={BASE},{BENEATH}"), format!("--include={needed}")]).args(copied);
    install.args([
        // Remove mmdebstrap's apt settings, so that recommended packages are installed as on a normal server.
        "--customize-hook=rm -f \"$1/etc/apt/apt.conf.d/99mmdebstrap\"",
        // Download the remaining dependencies into apt's cache, so that the test needs no network.
        "--customize-hook=chroot \"$1\" sh -c 'apt-get install -y --install-recommends --download-only /root/*.deb && rm /root/*.deb'",
        "--customize-hook=chroot \"$1\" passwd --delete root",
        "--customize-hook=chroot \"$1\" systemctl enable systemd-networkd",
        "--customize-hook=echo '/dev/vda / ext4 defaults 0 1' > \"$1/etc/fstab\"",
        "bookworm",
    ]);
    run(install.arg(&root))?;

    for (link, to) in [("vmlinuz", &machine.kernel), ("initrd.img", &machine.initrd)] {
        fs::copy(root.join(link), to).with_context(|| format!("Debian has no {link}"))?;
    }

    let unfinished = dir.join("unfinished");
    run(Command::new("mke2fs").args(["-q", "-t", "ext4", "-d"]).args([&root, &unfinished]).arg(DISK))?;
    fs::rename(&unfinished, &machine.disk).context("the disk cannot be put in place")?;
    fs::remove_dir_all(&root).context("what is on the disk cannot be removed beside it")?;
    Ok(machine)
}
