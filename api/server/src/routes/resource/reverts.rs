//! Delays the response to a request until the volume reverts that it started are done.

use std::time::Duration;

use scp_api_core::call::Call;
use scp_backend::Consistency;
use scp_model::ResourceId;
use scp_operations::admission::revert::have_not_failed;
use tokio::time::{Instant, sleep};

use crate::v1::Problem;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum wait, which is below the ten seconds after which a client retries its request.
const WAIT_MAX: Duration = Duration::from_secs(8);

/// Waits until the volumes' reverts are complete. After `WAIT_MAX`, returns as soon as every revert is past
/// the point at which it can be cancelled; a guest that is started then waits for its disks. Before that
/// point, only the request's timeout limits the wait.
pub(crate) async fn wait(call: &mut Call, volumes: &[ResourceId]) -> Result<(), Problem> {
    if call.is_dry_run() {
        return Ok(());
    }

    let started = Instant::now();
    loop {
        have_not_failed(&call.state, volumes)?;
        let is_long = started.elapsed() >= WAIT_MAX;
        if volumes
            .iter()
            .filter_map(|volume| call.state.revert_of(*volume))
            .all(|revert| is_long && revert.is_checked)
        {
            return Ok(());
        }

        sleep(POLL_INTERVAL).await;
        call.state = call.cluster().read(Consistency::Stale).await?.state;
    }
}
