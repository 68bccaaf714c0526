//! Routes for the snapshots of VMs.

use axum::extract::Path;
use scp_api_core::{
    authorize::{Action, Scope},
    call::{Answer, Call},
    invalid::new_name,
};
use scp_model::{
    Command, Name, OperationId, Subject, VmId,
    command::{DeleteImage, RevertVm},
    image::Image,
    operation::{SnapshotVm, Work},
    vm::{Vm, snapshot::SnapshotPart},
};
use scp_operations::{
    Prefer,
    admission::{image::action_for, may_snapshot},
};
use scp_state::State;

use super::{
    former_contents::{self, Replaced},
    resource::backup,
};
use crate::{
    body::{Body, Params},
    v1::{self, Problem},
    view::backup_catalog::consistency,
};

/// The images of a VM's snapshots, without deleted ones, which stay while a volume needs their data.
fn listed_parts(state: &State, vm: VmId) -> impl Iterator<Item = (&Image, &SnapshotPart)> {
    state.snapshot_parts(vm).filter(|(image, _)| !image.is_deleted)
}

fn view(state: &State, vm: VmId, name: &Name) -> Option<v1::VmSnapshot> {
    let parts = state.vm_snapshot(vm, name);
    let (image, first) = parts.first()?;
    let disks = parts.iter().map(|(image, part)| v1::SnapshotDisk {
        volume: v1::Reference { id: part.source.id.to_string(), name: part.source.name.to_string() },
        image: v1::Reference { id: image.id.to_string(), name: image.name.to_string() },
    });
    Some(v1::VmSnapshot {
        name: name.to_string(),
        vm: v1::Reference { id: vm.to_string(), name: state.name_of(Subject::Vm(vm))?.to_string() },
        taken_at: first.taken_at.into(),
        consistency: consistency(first.consistency),
        complete: first.disks == parts.len() as u64,
        expires_at: image.expires_at().map(Into::into),
        disks: disks.collect(),
    })
}

pub(crate) async fn list_vm_snapshots(
    call: Call,
    Path(vm): Path<String>,
    Params(query): Params<v1::OneQuery>,
) -> Answer {
    let vm: &Vm = call.find(Action::VmRead, &vm, query.project.as_deref())?;
    let mut names: Vec<_> =
        listed_parts(&call.state, vm.id).map(|(_, part)| (part.taken_at, &part.name)).collect();
    names.sort();
    names.dedup();
    let items = names.into_iter().filter_map(|(_, name)| view(&call.state, vm.id, name)).collect();
    call.ok(&v1::List { items, next_page_token: None })
}

pub(crate) async fn create_vm_snapshot(
    mut call: Call,
    Path(vm): Path<String>,
    Params(query): Params<v1::OneQuery>,
    prefer: Prefer,
    Body(body): Body<v1::VmSnapshotCreate>,
) -> Answer {
    let vm: &Vm = call.find(Action::VmRead, &vm, query.project.as_deref())?;
    let project = vm.spec.project;
    let vm = vm.id;
    may_snapshot(&call, project)?;

    let name = new_name(&body.name)?;
    let id = OperationId(call.made_id());
    let earlier = if call.state.operations.get(id).is_none() { call.repeated() } else { None };
    match earlier {
        Some(answer) => answer?,
        None => {
            let backup = match body.backup {
                Some(text) => Some(backup::resolve(&call, &text, Some(&project.to_string()))?),
                None => None,
            };
            let work = Work::SnapshotVm(SnapshotVm { vm, project, name: name.clone(), backup });
            if let Some(accepted) = scp_operations::perform(&mut call, id, work, prefer).await? {
                return Ok(accepted);
            }
        }
    }

    call.created(&call.made(view(&call.state, vm, &name))?)
}

pub(crate) async fn delete_vm_snapshot(
    mut call: Call,
    Path((vm, snapshot)): Path<(String, String)>,
    Params(query): Params<v1::OneQuery>,
) -> Answer {
    if let Some(answer) = call.repeated() {
        return answer.and_then(|()| call.no_content());
    }
    let vm: &Vm = call.find(Action::VmRead, &vm, query.project.as_deref())?;
    call.may(Action::ImageManage, Scope::Project(vm.spec.project))?;

    // Check all images first, so that a refusal leaves the snapshot complete.
    let mut deletions = Vec::new();
    for (image, _) in listed_parts(&call.state, vm.id).filter(|(_, part)| part.name.as_str() == snapshot) {
        call.may(action_for(image.visibility), Scope::Project(image.project))?;
        let deletion = Command::DeleteImage(DeleteImage { id: image.id });
        call.try_out(deletion.clone())?;
        deletions.push(deletion);
    }
    let last = deletions.pop().ok_or_else(|| Problem::not_found("snapshot", &snapshot))?;

    for deletion in deletions {
        call.step().commit(deletion).await?;
    }
    call.commit(last).await?;
    call.no_content()
}

pub(crate) async fn revert_vm(
    mut call: Call,
    Path(vm): Path<String>,
    Params(query): Params<v1::OneQuery>,
    Body(body): Body<v1::VmRevert>,
) -> Answer {
    let vm: &Vm = call.find(Action::VmRead, &vm, query.project.as_deref())?;
    let project = vm.spec.project;
    let vm = vm.id;
    call.may(Action::VmManage, Scope::Project(project))?;
    call.may(Action::ResourceManage, Scope::Project(project))?;

    let snapshot =
        Name::new(body.snapshot).map_err(|error| Problem::invalid_field("snapshot", error.to_string()))?;
    let volumes: Vec<_> = call
        .state
        .vm_snapshot(vm, &snapshot)
        .iter()
        .filter_map(|(_, part)| Some(call.state.volume_to_revert(vm, &part.source)?.0.id))
        .collect();

    let command = Command::RevertVm(RevertVm { vm, snapshot: snapshot.clone() });
    let replaced = Replaced { vm: Some(vm), volumes: &volumes, purges: body.purge };
    former_contents::keep(&call, replaced, &command).await?;
    call.commit(command).await?;
    super::resource::reverts::wait(&mut call, &volumes).await?;
    call.ok(&call.made(view(&call.state, vm, &snapshot))?)
}
