//! Warnings for maintenance, and for VMs whose evacuation is on hold.

use scp_model::{Timestamp, unit::sandbox::Power};
use scp_state::State;

use super::warnings::{Noun, WARNINGS_EACH, Warnings, plural};
use crate::{health::duration_ms, texts};

pub(super) fn warn(state: &State, now: Timestamp, out: &mut Warnings) {
    if let Some(end) = state.settings.maintenance_until.filter(|end| now < *end) {
        let message = texts::city_in_maintenance_for_another(&duration_ms(end.since_ms(now)));
        out.add("maintenance", message, texts::when_work_done().colon(&"scpctl maintenance end"));
    }

    let held = state.nodes.values().filter_map(|node| Some((node, state.evacuation_hold(node, now)?)));
    for (node, hold) in held.take(WARNINGS_EACH) {
        let count = state.vms_on(node.id).filter(|vm| vm.spec.power == Power::Running).count();
        if count > 0 {
            let name = &node.profile.name;
            let message = texts::has_whose(&name, &plural(count as u64, Noun::Vm), &hold);
            let remedy = texts::start_server_or_repair_link().colon(&format!("scpctl node show {name}"));
            out.add("evacuation_held", message, remedy).about(name);
        }
    }
}
