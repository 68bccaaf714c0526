//! Gives up on a target that makes no progress, such as a hung NAS. Work that is merely slow has no time limit.

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use scp_host::program::Work;

/// Maximum time without progress, which is enough for a NAS to restart.
const STALL_MAX: Duration = Duration::from_secs(300);
/// Interval between progress checks. Most work ends before the first one.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Minimum I/O that counts as progress. Even an idle restic reads and writes a few bytes, and uses a little
/// processor time.
const PROGRESS_BYTES_MIN: u64 = 16 << 10;
const PROGRESS_TICKS_MIN: u64 = 300;

#[derive(Debug, thiserror::Error)]
#[error("no progress for {} minutes; check that the backup folder's disk or NAS answers", STALL_MAX.as_secs() / 60)]
pub struct Stalled;

/// Detects stalled operations on a backup folder. After one has stalled, all later operations fail
/// immediately, so that the backup run releases its volumes.
#[derive(Clone, Default)]
pub struct Progress {
    has_stalled: Arc<AtomicBool>,
}

impl Progress {
    /// Waits for `work` as long as the process `pid` makes progress. Without a process, `work` has [`STALL_MAX`].
    pub async fn watch<T>(&self, pid: Option<u32>, work: impl Future<Output = T>) -> Result<T, Stalled> {
        let (mut work, mut before, mut idle) = (pin!(work), Work::default(), Duration::ZERO);
        while !self.has_stalled.load(Ordering::Relaxed) {
            if let Ok(result) = tokio::time::timeout(CHECK_INTERVAL, &mut work).await {
                return Ok(result);
            }
            let now = pid.and_then(Work::of).unwrap_or_default();
            idle += CHECK_INTERVAL;
            if now.bytes >= before.bytes + PROGRESS_BYTES_MIN
                || now.ticks >= before.ticks + PROGRESS_TICKS_MIN
            {
                (before, idle) = (now, Duration::ZERO);
            }
            self.has_stalled.fetch_or(idle >= STALL_MAX, Ordering::Relaxed);
        }
        Err(Stalled)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn slow_work_has_no_time_limit() {
        let slow = async {
            for _ in 0..9 {
                std::fs::write("/dev/null", [0; PROGRESS_BYTES_MIN as usize]).expect("it is written");
                tokio::time::sleep(STALL_MAX / 3).await;
            }
        };
        Progress::default().watch(Some(std::process::id()), slow).await.expect("it makes progress");
    }
}
