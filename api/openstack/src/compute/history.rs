//! Instance actions, from the events that the state still holds. A creation has the id of its request, and any other action
//! the log index of its command.

use std::collections::BTreeMap;

use scp_model::{
    Actor, Event, EventKind, Subject,
    unit::sandbox::Power,
    vm::{Vm, control::VmEvent},
};
use serde_json::{Value, json};
use uuid::Uuid;

use super::view::CREATE_REQUEST;
use crate::{Fault, Id, Ids, Os, Reply, hex, ok, time};

fn action(event: &Event) -> Option<&'static str> {
    Some(match &event.kind {
        EventKind::VmCreated { .. } => "create",
        EventKind::VmDeletionStarted => "delete",
        EventKind::VmRebootAsked => "reboot",
        EventKind::VmPowerSet { power: Power::Running } => "start",
        EventKind::VmPowerSet { power: Power::Stopped } => "stop",
        EventKind::VmResized { .. } => "resize",
        EventKind::VmEvacuated { .. } if matches!(event.actor, Actor::Leader(_)) => "evacuate",
        EventKind::Vm(VmEvent::Paused) => "pause",
        EventKind::Vm(VmEvent::Unpaused) => "unpause",
        EventKind::Vm(VmEvent::Locked) => "lock",
        EventKind::Vm(VmEvent::Unlocked) => "unlock",
        EventKind::Vm(VmEvent::Rebuilt { .. }) => "rebuild",
        EventKind::Vm(VmEvent::MigrationStarted { .. }) => "live-migration",
        EventKind::Vm(VmEvent::ResizeConfirmed) => "confirmResize",
        EventKind::Vm(VmEvent::ResizeReverted) => "revertResize",
        _ => return None,
    })
}

/// Lists a server's actions, newest first. The last event of each command names the action.
fn actions(os: &Os, vm: &Vm) -> impl Iterator<Item = Value> {
    let events = os.state.events.iter().filter(|event| event.subject == Subject::Vm(vm.id));
    let by_index: BTreeMap<u64, _> =
        events.filter_map(|event| Some((event.index, (event, action(event)?)))).collect();
    let created_by = os.state.annotations(Subject::Vm(vm.id)).attribute(CREATE_REQUEST);
    by_index.into_values().rev().map(move |(event, action)| {
        let request = match created_by {
            Some(request) if action == "create" => request.to_owned(),
            _ => Uuid::from_u128(event.index.into()).to_string(),
        };

        let user = match event.actor {
            Actor::User(user, _) | Actor::Program { user, .. } => user.0,
            Actor::Node(_) | Actor::Leader(_) | Actor::Local(_) => Uuid::nil(),
        };
        json!({
            "action": action,
            "instance_uuid": vm.id.to_string(),
            "request_id": format!("req-{request}"),
            "user_id": hex(user),
            "project_id": hex(vm.spec.project.0),
            "start_time": time::micros(event.time),
            "message": null,
        })
    })
}

pub(super) async fn list(os: Os, Id(id): Id) -> Reply {
    ok(&json!({ "instanceActions": actions(&os, os.vm(&id)?).collect::<Vec<_>>() }))
}

pub(super) async fn show(os: Os, Ids(id, request): Ids) -> Reply {
    let found = actions(&os, os.vm(&id)?).find(|action| action["request_id"] == *request);
    ok(&json!({ "instanceAction": found.ok_or_else(|| Fault::not_found("Action", &request))? }))
}
