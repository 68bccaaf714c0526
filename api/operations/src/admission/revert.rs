//! Checks the outcome of volumes' reverts.

use scp_client::{problem::Code, v1::Problem};
use scp_model::{ResourceId, Unit, volume::snapshot::RevertFault};
use scp_state::State;

pub fn have_not_failed(state: &State, volumes: &[ResourceId]) -> Result<(), Problem> {
    let fault_of = |id: ResourceId| state.storage.volumes.get(&id).and_then(|volume| volume.revert_fault);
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
            "Free some space: scpctl storage list".into(),
        ),
        RevertFault::Unreachable => {
            ("a snapshot or a replica cannot be reached", scp_model::texts::see_why().colon(&"scpctl status"))
        }
    };

    Err(Problem::new(Code::WrongState, format!("the revert of {noun} {} {outcome}", names.join(", ")))
        .reason(why)
        .remedy(remedy))
}
