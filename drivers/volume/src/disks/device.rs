//! Lists this server's disks and their contents.
//!
//! A disk with data is never overwritten: the operator is asked to empty it. `lsblk` shows what the kernel uses, and `wipefs`
//! shows what is written on an unused disk.

use std::{io, path::Path};

use scp_host::context::Context;
use scp_model::{
    DiskId,
    node::disk::{Device, DeviceUse, SIZE_MIB_MIN},
};
use serde::Deserialize;

use super::{LABEL, tool::run};
use crate::paths::Paths;

const COLUMNS: &str = "NAME,TYPE,SIZE,MODEL,RO,MOUNTPOINTS";
const BY_ID: &str = "/dev/disk/by-id";

/// A block device, as `lsblk --json` reports it.
#[derive(Debug, Clone, Deserialize)]
struct Block {
    name: String,
    #[serde(rename = "type")]
    kind: String,
    size: u64,
    model: Option<String>,
    ro: bool,
    #[serde(default)]
    mountpoints: Vec<Option<String>>,
    /// Partitions and devices built on this one: logical volumes, arrays and encrypted disks.
    #[serde(default)]
    children: Vec<Block>,
}

#[derive(Deserialize)]
struct Blocks {
    blockdevices: Vec<Block>,
}

/// A signature on a disk, as `wipefs --json` reports it.
#[derive(Debug, Clone, Deserialize)]
struct Signature {
    #[serde(rename = "type")]
    kind: String,
    label: Option<String>,
}

#[derive(Deserialize)]
struct Signatures {
    signatures: Vec<Signature>,
}

/// Lists all disks in the kernel's order.
pub async fn devices(paths: &Paths) -> io::Result<Vec<Device>> {
    let json = run("lsblk", &["--json", "--bytes", "--paths", "--output", COLUMNS]).await?;
    let blocks = blocks_in(&json)?;
    let mut devices = Vec::new();
    for block in blocks.iter().filter(|block| block.is_disk()) {
        let in_use = match block.use_by_kernel(paths) {
            Some(in_use) => Some(in_use),
            None => {
                let json = run("wipefs", &["--json", "--no-act", &block.name]).await?;
                use_by_signature(&block.name, &json)?
            }
        };

        devices.push(Device {
            path: block.name.clone(),
            name: lasting_name(Path::new(&block.name)),
            model: block.model.as_deref().unwrap_or_default().trim().to_owned(),
            size_mib: block.size >> 20,
            in_use,
        });
    }

    Ok(devices)
}

/// Parses whole disks, arrays and logical volumes from the output of `lsblk`. Each is listed once, although
/// `lsblk` shows an array below each of its disks.
fn blocks_in(json: &str) -> io::Result<Vec<Block>> {
    fn gather(blocks: Vec<Block>, all: &mut Vec<Block>) {
        for block in blocks {
            gather(block.children.clone(), all);
            if !all.iter().any(|known| known.name == block.name) {
                all.push(block);
            }
        }
    }

    let parsed: Blocks = serde_json::from_str(json).context("lsblk")?;
    let mut all = Vec::new();
    gather(parsed.blockdevices, &mut all);
    all.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(all)
}

impl Block {
    fn is_disk(&self) -> bool {
        let is_whole = matches!(self.kind.as_str(), "disk" | "loop" | "mpath")
            || self.kind.starts_with("raid")
            || self.kind == "lvm" && logical_volume(Path::new(&self.name)).is_some();
        // Exclude drives without a medium, and RAM disks.
        is_whole && self.size > 0 && !self.name.starts_with("/dev/zram") && !self.name.starts_with("/dev/ram")
    }

    fn all_mountpoints(&self) -> Vec<&str> {
        let own = self.mountpoints.iter().flatten().map(String::as_str);
        own.chain(self.children.iter().flat_map(Block::all_mountpoints)).collect()
    }

    fn use_by_kernel(&self, paths: &Paths) -> Option<DeviceUse> {
        let path = &self.name;
        let mounted = self.all_mountpoints();
        let is_system = |at: &&str| paths.data.starts_with(at) || at.starts_with("/boot") || *at == "/usr";
        if mounted.iter().any(is_system) {
            return Some(DeviceUse::Other { what: "is the system disk".into(), empty_with: None });
        }

        let disks = paths.disks();
        let own = mounted.iter().find_map(|at| Path::new(at).strip_prefix(&disks).ok());
        if let Some(id) = own.and_then(|own| own.iter().next()?.to_str()?.parse::<DiskId>().ok()) {
            let holder = self
                .children
                .iter()
                .find(|child| child.all_mountpoints().iter().any(|at| Path::new(at).starts_with(&disks)));
            return Some(holder.map_or(DeviceUse::Volumes(id), |holder| DeviceUse::Other {
                what: format!("is used by {}, which holds volumes", holder.name),
                empty_with: None,
            }));
        }

        if let Some(mountpoint) = mounted.first() {
            return Some(use_by_mount(path, mountpoint));
        }
        if let Some(child) = self.children.first() {
            return Some(self.use_by_children(child));
        }

        let is_small = self.size >> 20 < SIZE_MIB_MIN;
        let what = match (self.ro, is_small) {
            (true, _) => "cannot be written to".to_owned(),
            (false, true) => {
                format!("is too small: {} MiB, at least {SIZE_MIB_MIN} are needed", self.size >> 20)
            }
            (false, false) => return None,
        };
        Some(DeviceUse::Other { what, empty_with: None })
    }

    /// Describes the partitions or devices that are built on this one. `child` is the first of them.
    fn use_by_children(&self, child: &Block) -> DeviceUse {
        let path = &self.name;
        let (what, empty_with) = match child.kind.as_str() {
            "part" => {
                let parts: Vec<&str> = self.children.iter().map(|part| part.name.as_str()).collect();
                let what = format!("has partitions: {}", parts.join(", "));
                (what, format!("wipefs --all {} {path}", parts.join(" ")))
            }
            "lvm" => ("belongs to LVM".into(), empty_lvm(path)),
            kind if kind.starts_with("raid") => {
                let array = &child.name;
                let what = format!("belongs to the RAID array {}", child.name);
                (what, format!("mdadm --stop {array} && mdadm --zero-superblock {path}"))
            }
            kind => (format!("is used by {} ({kind})", child.name), format!("wipefs --all {path}")),
        };
        DeviceUse::Other { what, empty_with: Some(empty_with) }
    }
}

fn use_by_mount(path: &str, at: &str) -> DeviceUse {
    let (what, empty_with) = if at == "[SWAP]" {
        ("is used as swap".into(), format!("swapoff {path} && wipefs --all {path}"))
    } else {
        (format!("is mounted at {at}"), format!("umount {at} && wipefs --all {path}"))
    };
    DeviceUse::Other { what, empty_with: Some(empty_with) }
}

fn empty_lvm(path: &str) -> String {
    format!("vgremove $(pvs --noheadings --options vg_name {path}); pvremove {path}")
}

fn use_by_signature(path: &str, json: &str) -> io::Result<Option<DeviceUse>> {
    // For an empty disk, some releases print nothing at all.
    let parsed: Signatures = match json.trim() {
        "" => return Ok(None),
        json => serde_json::from_str(json).context("wipefs")?,
    };
    let Some(Signature { kind, label }) = parsed.signatures.first() else { return Ok(None) };

    let wipe = format!("wipefs --all {path}");
    let (what, empty_with) = match kind.as_str() {
        "LVM2_member" => ("belongs to LVM".into(), empty_lvm(path)),
        "linux_raid_member" => ("belongs to a RAID array".into(), format!("mdadm --zero-superblock {path}")),
        "gpt" | "dos" | "PMBR" => ("has a partition table".into(), wipe),
        _ if label.as_deref() == Some(LABEL) => {
            ("has copies of volumes from before, or of another server".into(), wipe)
        }
        kind => {
            let name = label.as_ref().map(|label| format!(" named {label}")).unwrap_or_default();
            (format!("has something on it: {kind}{name}"), wipe)
        }
    };

    Ok(Some(DeviceUse::Other { what, empty_with: Some(empty_with) }))
}

/// `/dev/GROUP/VOLUME` for `/dev/mapper/GROUP-VOLUME`, where dashes in either name are doubled.
fn name_in_lvm(path: &Path) -> Option<String> {
    let mapped = path.strip_prefix("/dev/mapper").ok()?.to_str()?;
    let parts: Vec<String> = mapped.split("--").map(|part| part.replace('-', "/")).collect();
    Some(format!("/dev/{}", parts.join("-")))
}

/// The device's LVM name, if it is a usable volume. Thin pools and the halves of mirrors are not.
fn logical_volume(path: &Path) -> Option<String> {
    let device = std::fs::canonicalize(path).ok()?;
    let uuid =
        std::fs::read_to_string(Path::new("/sys/block").join(device.file_name()?).join("dm/uuid")).ok()?;

    // Skip LVM's internal volumes, whose UUID has a suffix, as in `LVM-ID-tpool`. Checking for the
    // `/dev/GROUP/VOLUME` link is not enough, because an empty thin pool has one too.
    if uuid.strip_prefix("LVM-")?.contains('-') {
        return None;
    }

    name_in_lvm(path).filter(|link| std::fs::canonicalize(link).is_ok_and(|to| to == device))
}

/// A device's persistent name, independent of the server's other devices: by maker, model and serial number,
/// or its LVM name.
pub(super) fn lasting_name(path: &Path) -> String {
    if let Some(name) = logical_volume(path) {
        return name;
    }

    let entries = std::fs::read_dir(BY_ID).into_iter().flatten().flatten();
    let leads_there =
        |link: &std::fs::DirEntry| std::fs::canonicalize(link.path()).is_ok_and(|to| to == path);
    let names = entries.filter(leads_there).filter_map(|link| link.file_name().into_string().ok());

    // Rank purely numeric names last, because such a number is not printed on the disk.
    let is_number = |name: &String| {
        ["wwn-", "nvme-eui.", "nvme-nvme.", "dm-", "md-"].iter().any(|prefix| name.starts_with(prefix))
    };
    let best = names.min_by_key(|name| (is_number(name), name.len(), name.clone()));
    best.unwrap_or_else(|| path.display().to_string())
}

/// Whether `word` names the device: by path, by persistent name, or by a link to it.
pub(super) fn is_called(device: &Device, word: &str) -> bool {
    let path = if word.starts_with('/') { word.into() } else { Path::new("/dev").join(word) };
    device.name == word
        || device.path == word
        || std::fs::canonicalize(path).is_ok_and(|path| path == Path::new(&device.path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_logical_volume_is_called_as_lvm_calls_it() {
        let name = |path| name_in_lvm(Path::new(path));
        assert_eq!(name("/dev/mapper/spare-volumes").as_deref(), Some("/dev/spare/volumes"));
        assert_eq!(name("/dev/mapper/n1--vg-for--vms").as_deref(), Some("/dev/n1-vg/for-vms"));
        assert_eq!(name("/dev/sdb"), None);
    }
}
