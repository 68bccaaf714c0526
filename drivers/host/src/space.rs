//! How much of a server's system disk tenants' files may take: images, packages, dumps, and what instances write.
//!
//! | who writes | must leave free |
//! |---|---|
//! | a project with [little](fair::little) on this disk | a sixteenth of the disk, which is more than triggers a purge of the trash |
//! | any other project | an eighth, and all that volumes and databases were promised and have not written yet |
//! | the platform, for what must run here | 1 GiB |
//!
//! Every chunk is checked against the free space of that moment, so neither concurrent uploads nor data that expands get past it.

use std::{
    collections::BTreeMap,
    io,
    path::PathBuf,
    sync::{
        Arc, Mutex, Weak,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use scp_model::{ImageId, ProjectId, fair};

use crate::{fscrypt::free_bytes, lock};

/// A server stores each file twice: as chunks, and in one piece.
pub const COPIES: u64 = 2;
/// What the platform's own writes leave for the Raft log and for workloads, on a disk of 16 GiB or more.
const LAST_BYTES: u64 = 1 << 30;

/// The system disk at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Space {
    pub size_bytes: u64,
    pub free_bytes: u64,
    /// What volumes and databases were promised, and have not written yet.
    pub promised_bytes: u64,
}

impl Space {
    /// How much more a project may write that has `held_bytes` on the disk.
    pub fn room_bytes(self, held_bytes: u64) -> u64 {
        let little = fair::little(self.size_bytes);
        let as_small_user = little.saturating_sub(held_bytes).min(self.free_bytes.saturating_sub(little));
        let as_large_user = self.free_bytes.saturating_sub(self.promised_bytes).saturating_sub(2 * little);
        as_small_user.max(as_large_user)
    }

    fn room_of_platform(self) -> u64 {
        self.free_bytes.saturating_sub(LAST_BYTES.min(fair::little(self.size_bytes)))
    }
}

/// What the city's state says about this server's system disk. The functions may block.
pub trait Accounts: Send + Sync {
    fn size_bytes(&self) -> u64;
    /// See [`Space::promised_bytes`].
    fn promised_bytes(&self) -> u64;
    /// The size of the project's complete files on this server.
    fn stored_bytes(&self, project: ProjectId) -> u64;
    /// The project that is charged for an image's replica. `None` for an unknown image, and for one that a workload here waits for.
    fn payer(&self, image: ImageId) -> Option<ProjectId>;
}

/// A server's system disk, and the files that are arriving on it. Without [`Accounts`], only a full disk refuses a write.
pub struct SystemDisk {
    dir: PathBuf,
    accounts: Mutex<Option<Arc<dyn Accounts>>>,
    arrivals: Mutex<BTreeMap<ImageId, Weak<Arrival>>>,
}

/// A file that is being stored. It counts until its last handle is dropped.
pub struct Arrival {
    disk: Arc<SystemDisk>,
    project: Option<ProjectId>,
    data_bytes: AtomicU64,
}

impl std::fmt::Debug for SystemDisk {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.dir.fmt(formatter)
    }
}

impl SystemDisk {
    pub fn new(dir: PathBuf) -> Arc<Self> {
        Arc::new(Self { dir, accounts: Mutex::default(), arrivals: Mutex::default() })
    }

    pub fn follow(&self, accounts: Arc<dyn Accounts>) {
        *lock(&self.accounts) = Some(accounts);
    }

    fn accounts(&self) -> Option<Arc<dyn Accounts>> {
        lock(&self.accounts).clone()
    }

    /// Charges a new file to a project, before the image store receives it.
    pub fn charge(self: &Arc<Self>, image: ImageId, project: ProjectId) -> Arc<Arrival> {
        self.register(image, Some(project))
    }

    /// The arrival of a file that was charged to a project, or else a new one.
    pub fn arrival(self: &Arc<Self>, image: ImageId) -> Arc<Arrival> {
        let charged = lock(&self.arrivals).get(&image).and_then(Weak::upgrade);
        charged.unwrap_or_else(|| self.register(image, self.accounts().and_then(|known| known.payer(image))))
    }

    fn register(self: &Arc<Self>, image: ImageId, project: Option<ProjectId>) -> Arc<Arrival> {
        let arrival = Arc::new(Arrival { disk: self.clone(), project, data_bytes: AtomicU64::new(0) });
        let mut arrivals = lock(&self.arrivals);
        arrivals.retain(|_, other| other.strong_count() > 0);
        arrivals.insert(image, Arc::downgrade(&arrival));
        arrival
    }

    fn arriving_bytes(&self, counts: impl Fn(&Arrival) -> bool) -> u64 {
        let arrivals: Vec<_> = lock(&self.arrivals).values().filter_map(Weak::upgrade).collect();
        arrivals
            .iter()
            .filter(|arrival| counts(arrival))
            .map(|arrival| arrival.data_bytes.load(Relaxed))
            .sum()
    }

    /// Measures the disk. The second copy of each arriving file counts as written. This blocks.
    pub fn space(&self) -> io::Result<Space> {
        let free_bytes = free_bytes(&self.dir)?.saturating_sub(self.arriving_bytes(|_| true));
        let accounts = self.accounts();
        Ok(Space {
            size_bytes: accounts.as_ref().map_or(0, |known| known.size_bytes()),
            free_bytes,
            promised_bytes: accounts.map_or(0, |known| known.promised_bytes()),
        })
    }

    /// How much more a project may write; `None` stands for the platform. This blocks.
    pub fn room_bytes(&self, project: Option<ProjectId>) -> io::Result<u64> {
        let space = self.space()?;
        let Some(project) = project else { return Ok(space.room_of_platform()) };

        // A sparse image takes less than its size, and never more than all that is used.
        let stored = self.accounts().map_or(0, |known| known.stored_bytes(project)).saturating_mul(COPIES);
        let stored = stored.min(space.size_bytes.saturating_sub(space.free_bytes));
        let arriving = self.arriving_bytes(|arrival| arrival.project == Some(project));
        Ok(space.room_bytes(stored + arriving * COPIES))
    }
}

impl Arrival {
    /// Forgets what was counted, because it was only the source from which the file is made.
    pub fn restart(&self) {
        self.data_bytes.store(0, Relaxed);
    }

    /// Counts more of the file's data, or fails with [`io::ErrorKind::QuotaExceeded`]. This blocks.
    pub fn grow(&self, bytes: u64) -> io::Result<()> {
        if bytes > 0 && self.disk.room_bytes(self.project)? < bytes * COPIES {
            return Err(io::ErrorKind::QuotaExceeded.into());
        }
        self.data_bytes.fetch_add(bytes, Relaxed);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    fn disk(free_gib: u64, promised_gib: u64) -> Space {
        Space { size_bytes: 160 * GIB, free_bytes: free_gib * GIB, promised_bytes: promised_gib * GIB }
    }

    #[test]
    fn a_large_user_leaves_an_eighth_and_what_was_promised() {
        assert_eq!(disk(100, 0).room_bytes(50 * GIB), 80 * GIB);
        assert_eq!(disk(100, 70).room_bytes(50 * GIB), 10 * GIB);
        assert_eq!(disk(90, 70).room_bytes(60 * GIB), 0);
    }

    #[test]
    fn a_small_user_still_has_room_after_a_large_one_has_taken_all_that_it_may() {
        assert_eq!(disk(90, 70).room_bytes(GIB), 9 * GIB);
        assert_eq!(disk(14, 0).room_bytes(GIB), 4 * GIB);
        assert_eq!(disk(10, 0).room_bytes(0), 0);
    }

    #[test]
    fn a_failover_has_room_when_no_project_has() {
        assert_eq!(disk(10, 70).room_of_platform(), 9 * GIB);
    }

    /// A disk whose free space is all promised, so that each project has room for 16 MiB.
    struct Promised;

    impl Accounts for Promised {
        fn size_bytes(&self) -> u64 {
            256 << 20
        }

        fn promised_bytes(&self) -> u64 {
            u64::MAX
        }

        fn stored_bytes(&self, _: ProjectId) -> u64 {
            0
        }

        fn payer(&self, _: ImageId) -> Option<ProjectId> {
            None
        }
    }

    #[test]
    fn concurrent_files_of_a_project_share_its_room_until_they_end() {
        let disk = SystemDisk::new(std::env::temp_dir());
        disk.follow(Arc::new(Promised));
        let charge = |image, project| disk.charge(ImageId::from_u128(image), ProjectId::from_u128(project));
        let first = charge(1, 1);
        let second = charge(2, 1);

        disk.arrival(ImageId::from_u128(1)).grow(6 << 20).unwrap();
        assert_eq!(second.grow(3 << 20).unwrap_err().kind(), io::ErrorKind::QuotaExceeded);
        charge(3, 2).grow(8 << 20).unwrap();

        drop(first);
        second.grow(8 << 20).unwrap();
    }
}
