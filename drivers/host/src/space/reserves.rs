//! The free space that databases' backups and queued mail must leave.
//!
//! Their writers outlive `scpd` and do not know the state, so `scpd` publishes the [`Reserves`] in a file. The writers compare them
//! with the free space of the moment.
//!
//! ```text
//! DATA/reserves    a line with the disk's size, then a line `ID BYTES` for each raised reserve on the system disk,
//!                  and a line `DISK/ID BYTES` for each on an added disk
//! ```
//! All functions block.

use std::{collections::BTreeMap, fs, io, os::unix::fs::MetadataExt, path::Path};

use scp_model::{DiskId, ResourceId};

use super::state_reserve_bytes;
use crate::file::replace;

const FILE: &str = "reserves";

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Reserves {
    /// See [`Space::size_bytes`](super::Space::size_bytes).
    pub size_bytes: u64,
    /// What the databases and applications of projects with much on the disk must leave free.
    pub raised: BTreeMap<ResourceId, u64>,
    /// The same for databases' backups on added disks.
    pub raised_on_added: BTreeMap<(DiskId, ResourceId), u64>,
}

impl Reserves {
    /// Writes the file, unless it is current.
    pub fn publish(&self, data_dir: &Path) -> io::Result<()> {
        if Self::read(data_dir).as_ref() == Some(self) {
            return Ok(());
        }

        let mut lines = vec![self.size_bytes.to_string()];
        lines.extend(self.raised.iter().map(|(id, bytes)| format!("{id} {bytes}")));
        lines.extend(self.raised_on_added.iter().map(|((disk, id), bytes)| format!("{disk}/{id} {bytes}")));
        replace(&data_dir.join(FILE), lines.join("\n").as_bytes())
    }

    fn read(data_dir: &Path) -> Option<Self> {
        let text = fs::read_to_string(data_dir.join(FILE)).ok()?;
        let mut lines = text.lines();
        let mut reserves = Self { size_bytes: lines.next()?.parse().ok()?, ..Self::default() };

        for line in lines {
            let (writer, bytes) = line.split_once(' ')?;
            let bytes = bytes.parse().ok()?;
            match writer.split_once('/') {
                Some((disk, id)) => {
                    reserves.raised_on_added.insert((disk.parse().ok()?, id.parse().ok()?), bytes)
                }
                None => reserves.raised.insert(writer.parse().ok()?, bytes),
            };
        }
        Some(reserves)
    }
}

/// The added disk that a path is on.
fn added_disk_of(path: &Path, data_dir: &Path) -> Option<DiskId> {
    path.strip_prefix(data_dir.join("disks")).ok()?.iter().next()?.to_str()?.parse().ok()
}

/// A file system at one moment, as a writer of backups or mail sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Room {
    pub size_bytes: u64,
    pub free_bytes: u64,
    /// What every writer must leave free.
    reserve_bytes: u64,
    /// What this writer must leave free because of its project's share, or 0.
    raised_bytes: u64,
}

impl Room {
    /// A file system without published reserves.
    pub fn new(size_bytes: u64, free_bytes: u64) -> Self {
        Self { size_bytes, free_bytes, reserve_bytes: state_reserve_bytes(size_bytes), raised_bytes: 0 }
    }

    /// Measures the disk that a path is on, or would be created on. `owner` is the database or application that writes there.
    pub fn of(path: &Path, data_dir: &Path, owner: Option<ResourceId>) -> io::Result<Self> {
        let dir = path.ancestors().find(|dir| dir.exists()).unwrap_or(path);
        let disk = rustix::fs::statvfs(dir)?;
        let room = Self::new(disk.f_blocks * disk.f_frsize, disk.f_bavail * disk.f_frsize);

        let Some(reserves) = Reserves::read(data_dir) else { return Ok(room) };
        if let Some(added) = added_disk_of(path, data_dir) {
            let raised_bytes = owner.and_then(|id| reserves.raised_on_added.get(&(added, id)).copied());
            return Ok(Self { raised_bytes: raised_bytes.unwrap_or(0), ..room });
        }

        if fs::metadata(dir)?.dev() != fs::metadata(data_dir)?.dev() {
            return Ok(room);
        }
        Ok(Self {
            reserve_bytes: state_reserve_bytes(reserves.size_bytes),
            raised_bytes: owner.and_then(|id| reserves.raised.get(&id).copied()).unwrap_or(0),
            ..room
        })
    }

    /// How much more the writer may store.
    pub fn spare_bytes(self) -> u64 {
        self.free_bytes.saturating_sub(self.reserve_bytes.max(self.raised_bytes))
    }

    /// Whether the writer has no room, although other projects have.
    pub fn is_share_used_up(self) -> bool {
        self.spare_bytes() == 0 && self.free_bytes > self.reserve_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_raised_reserve_stops_only_its_owner_and_only_on_the_system_disk() {
        let data = tempfile::tempdir().unwrap();
        let [greedy, other] = [1, 2].map(ResourceId::from_u128);
        let reserves =
            Reserves { size_bytes: 32 << 10, raised: [(greedy, u64::MAX)].into(), ..Reserves::default() };
        reserves.publish(data.path()).unwrap();
        let room = |path: &Path, owner| Room::of(path, data.path(), Some(owner)).unwrap();

        let backups = data.path().join("backups");
        assert!(room(&backups, greedy).is_share_used_up());
        let of_other = room(&backups, other);
        assert_eq!(of_other.spare_bytes(), of_other.free_bytes - (1 << 10));
        assert_eq!(room(Path::new("/proc"), greedy).raised_bytes, 0);
    }

    #[test]
    fn a_raised_reserve_on_an_added_disk_stops_only_its_owner_and_only_there() {
        let data = tempfile::tempdir().unwrap();
        let [greedy, other] = [1, 2].map(ResourceId::from_u128);
        let [crowded, spare] = [1, 2].map(DiskId::from_u128);
        let reserves =
            Reserves { raised_on_added: [((crowded, greedy), u64::MAX)].into(), ..Reserves::default() };
        reserves.publish(data.path()).unwrap();

        let is_refused = |dir: &str, owner: ResourceId| {
            Room::of(&data.path().join(dir), data.path(), Some(owner)).unwrap().is_share_used_up()
        };
        assert!(is_refused(&format!("disks/{crowded}/mount/copies"), greedy));
        assert!(!is_refused(&format!("disks/{crowded}/mount/copies"), other));
        assert!(!is_refused(&format!("disks/{spare}/mount/copies"), greedy));
        assert!(!is_refused("backups", greedy));
    }
}
