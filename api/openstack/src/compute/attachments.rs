//! Volume attachments. An attachment has its volume's id.

use axum::http::StatusCode;
use scp_api_core::authorize::{Action, Scope};
use scp_model::{ResourceId, Subject, VmId, resource::Resource, vm::Vm, volume::Volume};
use scp_state::State;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{status::Status, view};
use crate::{Envelope, Fault, Id, Ids, Os, Query, Reply, Result, V1, empty, ok, volume};

pub(super) fn is_available(os: &Os, resource: &Resource, spec: &Volume) -> Result<()> {
    match volume::status(os, resource, spec) {
        "available" => Ok(()),
        status => {
            Err(Fault::bad_request(format!("Invalid volume: {} is {status}, not available.", resource.id)))
        }
    }
}

pub(super) fn view(state: &State, vm: VmId, volume: ResourceId) -> Value {
    let id = volume.to_string();
    json!({ "id": id, "volumeId": id, "serverId": vm.to_string(), "device": volume::device_of(state, vm, volume) })
}

fn find(os: &Os, vm: &Vm, id: &str) -> Result<ResourceId> {
    let found = view::attached_volumes(&os.state, vm).find(|volume| id.parse().ok() == Some(*volume));
    found.ok_or_else(|| Fault::not_found("Volume attachment", id))
}

pub(super) async fn list(os: Os, Id(id): Id, mut query: Query) -> Reply {
    let vm = os.vm(&id)?;
    let offset = query.number("offset")?.unwrap_or(0);
    let limit = query.number("limit")?.unwrap_or(u64::MAX);
    query.finish()?;
    let volumes = view::attached_volumes(&os.state, vm).skip(offset as usize).take(limit as usize);
    let views: Vec<_> = volumes.map(|volume| view(&os.state, vm.id, volume)).collect();
    ok(&json!({ "volumeAttachments": views }))
}

pub(super) async fn show(os: Os, Ids(id, volume): Ids) -> Reply {
    let vm = os.vm(&id)?;
    ok(&json!({ "volumeAttachment": view(&os.state, vm.id, find(&os, vm, &volume)?) }))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewAttachment {
    #[serde(rename = "volumeId")]
    volume: String,
    /// The requested device name, which Nova defines as only a hint. The response has the name that the guest
    /// uses.
    device: Option<String>,
}

fn set_vm(os: &Os, volume: &Resource, vm: &str) -> V1 {
    let request = V1::patch(format!("/v1/volumes/{}", volume.id), &json!({ "vm": vm }));
    request.if_match(os.state.tag(Subject::Resource(volume.key())))
}

fn find_managed_vm<'a>(os: &'a Os, id: &str) -> Result<&'a Vm> {
    let vm = os.vm(id)?;
    os.may(Action::VmManage, Scope::Project(vm.spec.project))?;
    Ok(vm)
}

pub(super) async fn attach(mut os: Os, Id(id): Id, body: Envelope) -> Reply {
    let vm = find_managed_vm(&os, &id)?;
    let body: NewAttachment = body.open("volumeAttachment")?;
    if body.device.as_deref().is_some_and(|name| !name.is_empty() && !name.starts_with("/dev/")) {
        return Err(Fault::bad_request("Invalid input for device: it is a path such as /dev/vdc."));
    }

    let (volume, _) = volume::find(&os, &body.volume)?;
    let volume = volume.id;
    Status::of(&os.state, vm).allows("attach_volume", &super::ACCEPTS_DEVICES)?;

    let vm = vm.id;
    let request = |os: &Os| {
        let (resource, spec) = volume::find(os, &body.volume)?;
        is_available(os, resource, spec)?;
        Ok(set_vm(os, resource, &vm.to_string()))
    };
    os.change(request).await?;
    ok(&json!({ "volumeAttachment": view(&os.state, vm, volume) }))
}

pub(super) async fn detach(mut os: Os, Ids(id, volume): Ids) -> Reply {
    let vm = find_managed_vm(&os, &id)?.id;
    let request = |os: &Os| {
        let attached = find(os, os.vm(&id)?, &volume)?;
        if Some(attached) == os.state.root_of(vm) {
            return Err(Fault::bad_request("Cannot detach a root device volume."));
        }
        let (resource, _) = volume::find(os, &volume)?;
        Ok(set_vm(os, resource, ""))
    };
    os.change(request).await?;
    super::wait_for_guest(&mut os, vm).await?;
    empty(StatusCode::ACCEPTED)
}
