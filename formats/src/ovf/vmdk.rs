//! A VMDK as ESXi stores it: a text descriptor, and the disk's bytes in flat extents beside it.
//!
//! Servers refuse descriptors, so `scpctl` uploads the extents as one raw disk.

use scp_client::shell::quoted;

use super::{
    Error,
    error::Result,
    package::{Folder, PackageFile},
};

const MARK: &[u8] = b"# Disk DescriptorFile";
const SECTOR_BYTES: u64 = 512;

/// The ranges that make up the disk, or `None` if the file is not a descriptor.
pub fn extents(file: &PackageFile, folder: &Folder) -> Result<Option<Vec<PackageFile>>> {
    if file.bytes(0, MARK.len() as u64)? != MARK {
        return Ok(None);
    }

    let text = file.text()?;
    if text.lines().any(|line| line.trim_start().starts_with("parentFileNameHint")) {
        let message = format!("{} holds only the changes to a parent disk in another file", file.name);
        return Err(
            Error::invalid(message).remedy("delete the VM's snapshots in VMware, or export the VM as an OVA")
        );
    }

    let is_extent =
        |line: &&str| matches!(line.split_whitespace().next(), Some("RW" | "RDONLY" | "NOACCESS"));
    let extents: Vec<PackageFile> =
        text.lines().filter(is_extent).map(|line| extent(file, line, folder)).collect::<Result<_>>()?;
    if extents.is_empty() {
        return Err(Error::invalid(format!("{} is a VMDK descriptor without extents", file.name)));
    }

    Ok(Some(extents))
}

fn extent(descriptor: &PackageFile, line: &str, folder: &Folder) -> Result<PackageFile> {
    let Some((name, start, bytes)) = flat(line) else {
        let message = format!("{} points to other files that are not flat extents", descriptor.name);
        let convert = format!("qemu-img convert -f vmdk -O qcow2 {} whole.qcow2", quoted(&descriptor.name));
        return Err(
            Error::invalid(message).remedy(format!("export the VM as an OVA, or join the parts: {convert}"))
        );
    };

    let file = folder.get(name)?;
    let has = file.size_bytes();
    let needs = start.saturating_add(bytes);
    if has < needs {
        let message = format!("{name} is truncated: it has {has} of {needs} bytes");
        return Err(Error::invalid(message).remedy("copy or export it again"));
    }

    Ok(PackageFile { range: file.range.start + start..file.range.start + needs, ..file })
}

/// The file, offset and length in a line such as `RW 4192256 FLAT "disk-flat.vmdk" 0`.
fn flat(line: &str) -> Option<(&str, u64, u64)> {
    let bytes = |sectors: &str| sectors.parse::<u64>().ok()?.checked_mul(SECTOR_BYTES);
    let (before, rest) = line.split_once('"')?;
    let (name, after) = rest.split_once('"')?;
    let [_, sectors, "FLAT" | "VMFS"] = before.split_whitespace().collect::<Vec<_>>()[..] else {
        return None;
    };
    let start = after.split_whitespace().next().map_or(Some(0), bytes)?;
    name.to_lowercase().ends_with(".vmdk").then_some((name, start, bytes(sectors)?))
}
