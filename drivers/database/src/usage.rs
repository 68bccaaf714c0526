//! How full a member's disk is.

use std::{io, path::Path, sync::Mutex, time::Duration};

use scp_host::lock;
use scp_model::{op::EnsureMember, verdict::DatabaseRefusal};
use tokio::time::Instant;

use crate::no_space::SpaceErrors;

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

/// The size of a disk at some time.
#[derive(Clone, Copy)]
struct Sample {
    at: Instant,
    blocks: u64,
}

impl Sample {
    fn is_recent(&self) -> bool {
        self.at.elapsed() < FULL_REMEMBERED_FOR
    }
}

struct History {
    errors: SpaceErrors,
    latest: Option<Sample>,
    full: Option<Sample>,
}

/// When a disk was last full, by a measurement or by a write that failed between two.
pub(crate) struct LastFull(Mutex<History>);

impl LastFull {
    pub(crate) fn new(errors: SpaceErrors) -> Self {
        Self(Mutex::new(History { errors, latest: None, full: None }))
    }

    pub(crate) fn observe(&self, usage: &DiskUsage) {
        let mut history = lock(&self.0);
        let now = Sample { at: Instant::now(), blocks: usage.blocks };
        let previous = history.latest.replace(now);
        let has_write_failed = history.errors.take();

        // The age of a failure is known only from the previous sample, and the disk may have grown since that.
        if has_write_failed && let Some(previous) = previous.filter(Sample::is_recent) {
            history.full = Some(Sample { blocks: previous.blocks, ..now });
        }
        if usage.is_full() {
            history.full = Some(now);
        }
    }

    /// Returns a refusal if the disk is full, or was so recently and has not grown since.
    pub(crate) fn refusal(&self, usage: &DiskUsage, disk_mib: u64) -> Option<DatabaseRefusal> {
        if usage.is_full() {
            return Some(DatabaseRefusal::DiskFull { percent: usage.percent, disk_mib });
        }

        let full = lock(&self.0).full?;
        (full.is_recent() && usage.blocks <= full.blocks).then_some(DatabaseRefusal::DiskWasFull { disk_mib })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::no_space::tests::{FAILED, append};

    fn watching(dir: &Path) -> LastFull {
        LastFull::new(SpaceErrors::new(dir.join("engine.log"), dir))
    }

    #[tokio::test(start_paused = true)]
    async fn a_write_that_fails_between_two_samples_counts_unless_it_is_old_or_the_disk_has_grown() {
        let dir = tempfile::tempdir().unwrap();
        let last_full = watching(dir.path());
        let after_failure = |blocks| {
            append(&dir.path().join("engine.log"), FAILED);
            let usage = DiskUsage { percent: 40, blocks };
            last_full.observe(&usage);
            last_full.refusal(&usage, 1024)
        };

        assert_eq!(after_failure(100), None, "the log may be years old");
        assert_eq!(after_failure(100), Some(DatabaseRefusal::DiskWasFull { disk_mib: 1024 }));
        assert_eq!(after_failure(200), None, "the write has failed on the smaller disk");

        tokio::time::advance(FULL_REMEMBERED_FOR).await;
        assert_eq!(after_failure(200), None, "the member has not been the primary meanwhile");
    }

    #[tokio::test(start_paused = true)]
    async fn a_disk_counts_as_full_until_it_has_grown_or_has_had_room_for_a_minute() {
        let dir = tempfile::tempdir().unwrap();
        let last_full = watching(dir.path());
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
