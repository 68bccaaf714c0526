//! Gives up on a target that makes no progress, such as a hung NAS. Work that is merely slow has no time limit.

use std::{pin::pin, time::Duration};

use scp_host::program;
use tokio_util::sync::CancellationToken;

/// Maximum time without progress, which is enough for a NAS to restart.
const STALL_MAX: Duration = Duration::from_secs(300);

#[derive(Debug, thiserror::Error)]
#[error("no progress for {} minutes; check that the backup folder's disk or NAS answers", STALL_MAX.as_secs() / 60)]
pub struct Stalled;

/// Detects stalled operations on a backup folder. After one has stalled, all later operations fail
/// immediately, so that the backup run releases its volumes.
#[derive(Clone, Default)]
pub struct Progress {
    stalled: CancellationToken,
}

impl Progress {
    /// Waits for `work` as long as the process `pid` makes progress. Without a `pid`, it times out after [`STALL_MAX`].
    pub async fn watch<T>(&self, pid: Option<u32>, work: impl Future<Output = T>) -> Result<T, Stalled> {
        let work = pin!(work);
        tokio::select! {
            biased;
            () = self.stalled.cancelled() => {}
            result = program::while_working(pid, STALL_MAX, work) => match result {
                Some(result) => return Ok(result),
                None => self.stalled.cancel(),
            },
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
                std::fs::write("/dev/null", [0; 16 << 10]).expect("it is written");
                tokio::time::sleep(STALL_MAX / 3).await;
            }
        };
        Progress::default().watch(Some(std::process::id()), slow).await.expect("it makes progress");
    }
}
