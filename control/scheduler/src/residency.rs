//! Activates pending data residency rules once no data violates them -> `SetDataRules`.

use scp_model::{Command, command::SetDataRules};
use scp_state::State;

pub(crate) fn residency(state: &State, room: usize) -> Vec<Command> {
    let waiting =
        state.residency.projects.iter().filter_map(|(id, residency)| Some((*id, residency.next.as_ref()?)));
    let ready = waiting.filter(|(project, _)| state.may_follow(*project));
    let follow = |(project, rules): (_, &scp_model::compliance::residency::DataRules)| {
        Command::SetDataRules(Box::new(SetDataRules { project, rules: rules.clone(), moves_data: false }))
    };
    ready.map(follow).take(room).collect()
}
