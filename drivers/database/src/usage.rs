//! How full a member's disk is.

use std::{io, path::Path, sync::Mutex, time::Duration};

use scp_host::lock;
use scp_model::{op::EnsureMember, verdict::DatabaseRefusal};
use tokio::time::Instant;

const WARN_PERCENT: u64 = 80;
/// Usage at which a disk counts as full. The remaining space is enough to flush memory, and to grow the disk.
const FULL_PERCENT: u64 = 95;
/// How long a disk that was full still counts as that. A job that fills it again and again is then one outage.
const FULL_REMEMBERED_FOR: Duration = Duration::from_secs(60);

pub(crate) struct DiskUsage {
    percent: u64,
    blocks: u64,
}

impl DiskUsage {
    pub(crate) fn of(mounted: &Path) -> io::Result<Self> {
        let seen = rustix::fs::statvfs(mounted)?;
        Ok(Self { percent: 100 - seen.f_bavail * 100 / seen.f_blocks.max(1), blocks: seen.f_blocks })
    }

    pub(crate) fn is_full(&self) -> bool {
        self.percent >= FULL_PERCENT
    }

    pub(crate) fn warning(&self, order: &EnsureMember) -> Option<String> {
        let percent = self.percent;
        let what = match percent {
            FULL_PERCENT.. => "takes no writes before it is larger",
            WARN_PERCENT.. => "fills up",
            _ => return None,
        };

        let name = order.name();
        let larger = order.resources.disk_mib * 2;
        Some(format!(
            "its disk is {percent} % full and {what}: scpctl db resize {name} --storage {larger}MiB"
        ))
    }
}

/// When a disk was last seen full, and how many blocks it had then.
#[derive(Default)]
pub(crate) struct LastFull(Mutex<Option<(Instant, u64)>>);

impl LastFull {
    pub(crate) fn observe(&self, usage: &DiskUsage) {
        if usage.is_full() {
            *lock(&self.0) = Some((Instant::now(), usage.blocks));
        }
    }

    /// Returns a refusal if the disk is full, or was so recently and has not grown since.
    pub(crate) fn refusal(&self, usage: &DiskUsage, disk_mib: u64) -> Option<DatabaseRefusal> {
        if usage.is_full() {
            return Some(DatabaseRefusal::DiskFull { percent: usage.percent, disk_mib });
        }

        let (at, blocks) = (*lock(&self.0))?;
        (at.elapsed() < FULL_REMEMBERED_FOR && usage.blocks <= blocks)
            .then_some(DatabaseRefusal::DiskWasFull { disk_mib })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_disk_counts_as_full_until_it_has_grown_or_has_had_room_for_a_minute() {
        let last_full = LastFull::default();
        let refusal = |percent, blocks| last_full.refusal(&DiskUsage { percent, blocks }, 1024);
        assert_eq!(refusal(94, 100), None);
        assert_eq!(refusal(95, 100), Some(DatabaseRefusal::DiskFull { percent: 95, disk_mib: 1024 }));

        last_full.observe(&DiskUsage { percent: 99, blocks: 100 });
        assert_eq!(refusal(60, 100), Some(DatabaseRefusal::DiskWasFull { disk_mib: 1024 }));
        assert_eq!(refusal(50, 200), None);

        tokio::time::advance(FULL_REMEMBERED_FOR).await;
        assert_eq!(refusal(60, 100), None);
    }
}
