//! Delays the response to a request until the volume reverts that it started are done.

use std::time::Duration;

use scp_cluster::Consistency;
use scp_model::{ResourceId, Unit, volume_snapshot::RevertFault};
use scp_state::State;
use tokio::time::{Instant, sleep};

use crate::{Code, call::Call, v1::Problem};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum wait, which is below the ten seconds after which a client retries its request.
const WAIT_MAX: Duration = Duration::from_secs(8);

/// Waits until the volumes' reverts are complete. After `WAIT_MAX`, returns as soon as every revert is past
/// the point at which it can be cancelled; a guest that is started then waits for its disks. Before that
/// point, only the request's timeout limits the wait.
pub(crate) async fn wait(call: &mut Call, volumes: &[ResourceId]) -> Result<(), Problem> {
    let started = Instant::now();
    loop {
        have_not_failed(&call.state, volumes)?;
        let is_long = started.elapsed() >= WAIT_MAX;
        if volumes.iter().filter_map(|it| call.state.revert_of(*it)).all(|it| is_long && it.is_checked) {
            return Ok(());
        }
        sleep(POLL_INTERVAL).await;
        call.state = call.cluster().read(Consistency::Stale).await?.state;
    }
}

pub(crate) fn have_not_failed(state: &State, volumes: &[ResourceId]) -> Result<(), Problem> {
    let fault_of = |id: ResourceId| state.storage.volumes.get(&id).and_then(|it| it.revert_fault);
    let Some((volume, fault)) = volumes.iter().find_map(|id| fault_of(*id).map(|fault| (*id, fault))) else {
        return Ok(());
    };
    // List all failed volumes: a failed check marks every volume of the revert, and the state does not record
    // which one caused it.
    let failed = volumes.iter().copied().filter(|id| fault_of(*id).is_some());
    let names: Vec<String> =
        failed.filter_map(|id| state.name_of(Unit::Replica(id).subject()).map(ToString::to_string)).collect();
    let noun = if names.len() > 1 { "volumes" } else { "volume" };
    let outcome = if state.is_reverting(volume) {
        "is incomplete, and continues when it can"
    } else {
        "has failed, and has changed nothing"
    };
    let (why, remedy) = match fault {
        RevertFault::NoSpace => (
            "a replica's disk needs free space for twice the data that has changed",
            "Free some space: scpctl storage list",
        ),
        RevertFault::Unreachable => ("a snapshot or a replica cannot be reached", "See why: scpctl status"),
    };
    Err(Problem::new(Code::WrongState, format!("the revert of {noun} {} {outcome}", names.join(", ")))
        .reason(why)
        .remedy(remedy))
}
