//! Finds a path on the disks of a VM. The guest's mount points and drive letters are unknown, so each file system is searched.

use std::{io, path::Path};

use super::{
    ext4::Ext4,
    from_windows,
    job::FileSearch,
    ntfs::Ntfs,
    tools::{Tools, device},
    tree::{FileSystem, Node, Tree},
};
use crate::{Error, Exit, Result, text::bytes};

const SECTOR_BYTES: u64 = 512;
/// The number of partitions in a standard GPT.
const PARTITIONS_MAX: usize = 128;

/// A partition, or a whole disk that has no partition table.
struct Partition {
    device: String,
    /// The format as blkid names it.
    format: String,
    /// Description of the partition for messages, starting with the command-line options that select it.
    title: String,
}

/// A partition's place on its disk.
struct Extent {
    /// `None` for a whole disk.
    number: Option<u32>,
    offset: u64,
    length: u64,
}

pub(super) fn find(order: &FileSearch, tools: &Tools, notes: &mut Vec<String>) -> Result<(Tree, Node)> {
    let windows = from_windows(&order.path);
    let path = Path::new(windows.as_ref().unwrap_or(&order.path));
    let partitions = partitions(order, tools).map_err(|error| order.unreadable(path, &error))?;

    let mut hits = Vec::new();
    let mut lacking = Vec::new();
    let mut unread = Vec::new();
    for partition in &partitions {
        let Partition { format, title, .. } = partition;
        let is_excluded = windows.is_some() && format.starts_with("ext");
        let searched = if is_excluded { Ok(None) } else { search(partition, path, tools) };
        match searched {
            Ok(Some(place)) => hits.push((title, place)),
            Ok(None) => lacking.push(format!("it is not on {title}")),
            Err(error) => unread.push((format, format!("{title} was not searched: {error}"))),
        }
    }

    // A file is certainly absent only if all partitions were searched. Ignore unsearched FAT partitions here,
    // because every UEFI guest has one for booting.
    let is_certain = !lacking.is_empty() && unread.iter().all(|(format, _)| *format == "vfat");
    let unread = unread.into_iter().map(|(_, note)| note);
    if hits.len() > 1 {
        let error =
            Error::new(Exit::Refused, "ambiguous", format!("several file systems have {}", order.path));
        let candidates = hits.iter().map(|&(title, _)| title.clone()).chain(unread);
        return Err(candidates.fold(error, Error::because).remedy("add the options of one of them"));
    }

    if let Some((title, place)) = hits.pop() {
        notes.push(format!("Found on {title}."));
        notes.extend(unread);
        return Ok(place);
    }

    let error = if is_certain {
        order.not_found(path).because("a path starts at the root of its file system, without the mount point")
    } else if partitions.is_empty()
        && let Some(number) = order.partition
    {
        Error::not_found(format!("there is no partition {number} with a file system"))
            .remedy("omit --partition")
    } else {
        Error::failed(format!("no readable file system of {} has {}", order.name, order.path))
            .remedy(order.restore_all())
    };
    Err(lacking.into_iter().chain(unread).fold(error, Error::because))
}

fn search(partition: &Partition, path: &Path, tools: &Tools) -> io::Result<Option<(Tree, Node)>> {
    let system: Box<dyn FileSystem> = match partition.format.as_str() {
        "ext2" | "ext3" | "ext4" => Box::new(Ext4::open(tools, &partition.device)?),
        "ntfs" => Box::new(Ntfs::open(tools, &partition.device)?),
        _ => return Err(io::Error::other("single files can be read only from ext4 and NTFS")),
    };

    let mut tree = Tree { systems: vec![system], mounts: Vec::new() };
    let root = tree.root_of(0);
    let node = tree.find(&root, path)?;
    Ok(node.map(|node| (tree, node)))
}

/// The selected partitions that can hold files.
fn partitions(order: &FileSearch, tools: &Tools) -> io::Result<Vec<Partition>> {
    let mut partitions = Vec::new();
    for (index, disk) in order.disks.iter().enumerate() {
        // Ignore the exit status: partx fails on a disk without a partition table, and blkid on unknown
        // contents.
        let whole_disk = device(index, 0, disk.size_bytes);
        let (table, _) = tools.text("partx", &["-g", "-r", "-o", "NR,START,SECTORS", &whole_disk])?;
        let mut extents: Vec<_> = table.lines().filter_map(parse_extent).take(PARTITIONS_MAX).collect();
        if extents.is_empty() {
            extents.push(Extent { number: None, offset: 0, length: disk.size_bytes });
        }
        if order.partition.is_some() {
            extents.retain(|extent| extent.number == order.partition);
        }

        for Extent { number, offset, length } in extents {
            let device = device(index, offset, length.min(disk.size_bytes.saturating_sub(offset)));
            let (format, _) = tools.text("blkid", &["-p", "-o", "value", "-s", "TYPE", &device])?;
            let format = format.trim().to_owned();
            let option = number.map(|number| format!(" --partition {number}")).unwrap_or_default();
            let title = format!("--disk {}{option} ({format}, {})", disk.name, bytes(length));
            if !matches!(format.as_str(), "" | "swap") {
                partitions.push(Partition { device, format, title });
            }
        }
    }
    Ok(partitions)
}

/// Parses a line of partx: the number, the first sector, and the number of sectors.
fn parse_extent(line: &str) -> Option<Extent> {
    let mut words = line.split(' ');
    let number = words.next()?.parse().ok()?;
    let offset = words.next()?.parse::<u64>().ok()?.checked_mul(SECTOR_BYTES)?;
    let length = words.next()?.parse::<u64>().ok()?.checked_mul(SECTOR_BYTES)?;
    Some(Extent { number: Some(number), offset, length })
}
