//! Bit rot: one bit of a disk flips while its host is off. Unless the bit is irrelevant, the process must refuse the disk and
//! name the file; the disk is then repaired.

use scp_raft::{disk::Disk, sim::MemDisk};

use crate::entropy::SplitMix;

/// A flipped bit on a disk.
#[derive(Debug)]
pub struct Rot {
    pub file: String,
    at: (u64, u8),
    /// The value of the damaged byte.
    byte: u8,
}

impl Rot {
    /// Damages a file, if the disk has one that was written to.
    pub fn strike(disk: &MemDisk, rng: &mut SplitMix) -> Option<Self> {
        let names = disk.list().ok()?;
        let written = |name: &String| disk.bytes(name).iter().rposition(|&byte| byte != 0);
        let files: Vec<_> = names.iter().filter_map(|name| Some((name, written(name)? as u64))).collect();
        if files.is_empty() {
            return None;
        }

        let (file, end) = *rng.pick(&files);
        let at = (rng.between(0, end), rng.below(8) as u8);
        disk.flip(file, at.0, at.1);
        Some(Self { file: file.clone(), at, byte: disk.bytes(file)[at.0 as usize] })
    }

    /// Flips the bit back, unless a power cut has discarded the damaged data.
    pub fn mend(self, disk: &MemDisk) {
        let is_there = disk.list().is_ok_and(|names| names.contains(&self.file));
        if is_there && disk.bytes(&self.file).get(self.at.0 as usize) == Some(&self.byte) {
            disk.flip(&self.file, self.at.0, self.at.1);
        }
    }
}
