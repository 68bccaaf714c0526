//! Gives up on a target that makes no progress, such as a hung NAS. Work that is merely slow has no time limit.

use std::time::Duration;

use scp_host::program;

/// Maximum time without progress, which is enough for a NAS to restart.
const STALL_MAX: Duration = Duration::from_secs(300);

#[derive(Debug, thiserror::Error)]
#[error("no progress for {} minutes; check that the backup folder's disk or NAS answers", STALL_MAX.as_secs() / 60)]
pub struct Stalled;

/// Waits for `work` as long as the process `pid` makes progress. Without a `pid`, it times out after five minutes.
pub async fn watch<T>(pid: Option<u32>, work: impl Future<Output = T>) -> Result<T, Stalled> {
    program::while_working(pid, STALL_MAX, work).await.ok_or(Stalled)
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
        watch(Some(std::process::id()), slow).await.expect("it makes progress");
    }
}
