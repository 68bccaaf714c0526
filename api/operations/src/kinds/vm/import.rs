//! Imports a VM from the images of its disks, as an [operation](crate).
//!
//! ```text
//! request:    dry run ─▶ a second replica of each image ─▶ start
//! operation:  a volume for each disk ─▶ VM, which publishes ─▶ flatten the encrypted volumes, and delete their images
//! ```
//! A clone first waits for a snapshot of its source, which is an operation of its own, and then imports that snapshot's images.
//!
//! A VM keeps the image that it was created from, so an imported VM names none. The ids of the
//! operation, the VM and its volumes follow from the Idempotency-Key.

use async_trait::async_trait;
use axum::http::Method;
use scp_api_core::{
    authorize::Scope,
    call::{Call, derived},
    run::Run,
    view,
};
use scp_backend::Consistency;
use scp_client::{
    problem::Code,
    v1::{self, Problem},
};
use scp_formats::ovf::IMPORT_SOURCE_LABEL;
use scp_model::{
    Command, ImageId, Level, OperationId, ResourceId, ResourceKey, Subject, VmId,
    command::{ControlVm, DeleteImage},
    image::Image,
    network::spec::SecurityGroup,
    operation::{OperationKind, SnapshotVm, Work, Workflow},
    vm::control::{OwnGroup, VmAction},
    volume::{Flattening, Volume},
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{
    Prefer, Steps,
    admission::{image::action_for, vm::creation},
};

/// The parameters of the operation.
#[derive(Serialize, Deserialize)]
pub struct Import {
    pub id: VmId,
    pub vm: v1::VmCreate,
    pub volumes: Vec<NewVolume>,
    pub source: Option<CloneSource>,
    #[serde(default)]
    pub disabled_ports: Vec<String>,
}

#[derive(Serialize, Deserialize)]
pub struct CloneSource {
    pub snapshot: SnapshotVm,
    /// The source VM's volumes, in the same order as the clone's volumes.
    pub volumes: Vec<ResourceId>,
}

/// A volume to create.
#[derive(Serialize, Deserialize)]
pub struct NewVolume {
    pub key: ResourceKey,
    pub order: v1::VolumeCreate,
}

pub struct VmImportSteps;

#[async_trait]
impl Steps for VmImportSteps {
    const KIND: OperationKind = OperationKind::VmImport;
    type Parameters = Import;

    async fn run(run: &mut Run, work: &Workflow) -> Result<Value, Problem> {
        let import = Self::parameters(run, work)?;
        let notes = steps(&mut run.step(), import).await?;
        // Also add the warnings to the operation's notes, which `scpctl operation show` prints. It does not print
        // the result, and the original client may have disconnected.
        for note in &notes {
            if note.starts_with("warning") {
                run.say(note.clone());
            }
        }
        Ok(json!({ "notes": notes }))
    }
}

/// Executes the import, skipping the steps that an earlier attempt completed. Returns the notes for the user.
async fn steps(call: &mut Call, mut import: Import) -> Result<Vec<String>, Problem> {
    if call.state.name_of(Subject::Vm(import.id)).is_none() {
        if let Some(source) = &import.source {
            Box::pin(use_snapshot(call, import.id, source, &mut import.volumes)).await?;
        }
        create_volumes_and_vm(call, &import).await?;
    }

    for port in &import.disabled_ports {
        let settings = v1::PortSettings { enabled: Some(false), ..v1::PortSettings::default() };
        let change = v1::PortChange { settings, ..v1::PortChange::default() };
        send(call, Method::PATCH, &format!("/v1/ports/{port}"), json!(change)).await?;
    }

    if call.state.level >= Level::FIFTH
        && let Some(source) = import.source
    {
        copy_own_groups(call, source.snapshot.vm, import.id).await?;
    }

    release_images(call, import.id).await
}

/// Takes a snapshot of the clone's source VM, unless an earlier attempt has, and bases each new volume on the
/// matching snapshot image.
async fn use_snapshot(
    call: &mut Call,
    clone: VmId,
    source: &CloneSource,
    volumes: &mut [NewVolume],
) -> Result<(), Problem> {
    let mut step = call.step();
    let operation = OperationId(derived(clone.0, &[b"snapshot"]));
    crate::perform(&mut step, operation, Work::SnapshotVm(source.snapshot.clone()), Prefer::Wait).await?;
    call.state = step.state;

    let parts = call.state.vm_snapshot(source.snapshot.vm, &source.snapshot.name);
    for (volume, id) in volumes.iter_mut().zip(&source.volumes) {
        let part = parts.iter().find(|(_, part)| part.source.id == *id);
        let part = if parts.len() == source.volumes.len() { part } else { None };
        let Some((image, _)) = part else {
            return Err(Problem::new(Code::WrongState, "the VM's disks changed while it was cloned")
                .remedy("Clone it again."));
        };
        volume.order.image = Some(image.id.to_string());
        let least_mib = image.content.virtual_size_bytes.div_ceil(1 << 20);
        volume.order.size_mib = volume.order.size_mib.max(Some(least_mib));
    }

    Ok(())
}

async fn create_volumes_and_vm(call: &mut Call, import: &Import) -> Result<(), Problem> {
    for volume in &import.volumes {
        if !call.state.resources.contains_key(&volume.key) {
            send(call, Method::POST, "/v1/volumes", json!(volume.order)).await?;
        }
    }

    // A clone's data disks outlive it, like volumes that were attached by hand.
    let mut attached = import.volumes.iter().enumerate().map(|(at, volume)| v1::VmVolume {
        volume: volume.key.id.to_string(),
        delete_with_vm: at == 0 || import.source.is_none(),
    });

    let boot_volume = attached.next();
    let vm =
        v1::VmCreate { boot_volume, volumes: attached.collect(), disk_replicas: None, ..import.vm.clone() };

    let mut command = creation(call, vm)?;
    command.spec.image = ImageId::default();
    command.spec.has_blank_disk = true;
    *call = call.clone().publishing();
    call.commit(Command::CreateVm(Box::new(command))).await
}

/// Gives a clone copies of its source's own security groups in their place, so that a rule for one VM does not open the other.
async fn copy_own_groups(call: &mut Call, source: VmId, clone: VmId) -> Result<(), Problem> {
    let state = call.state.clone();
    for (original, group) in state.each::<SecurityGroup>().filter(|(group, _)| group.made_for == Some(source))
    {
        let users = state.ports_of(clone).filter(|(_, port)| port.groups.contains(&original.id));
        let ports = users.map(|(port, _)| port.id).collect();
        let copy = OwnGroup { group: group.clone(), ports, replaces: Some(original.id) };
        if !copy.ports.is_empty() {
            let mut step = call.step();
            let action = VmAction::AddOwnGroup(Box::new(copy));
            step.commit(Command::ControlVm(Box::new(ControlVm { vm: clone, action }))).await?;
            call.state = step.state;
        }
    }

    Ok(())
}

/// Makes the VM's encrypted volumes independent of the images that were uploaded for the import, and deletes those
/// images. The VM works without this step, so a rejection is only a warning. The step is retried if the city is unavailable.
pub async fn release_images(call: &mut Call, vm: VmId) -> Result<Vec<String>, Problem> {
    let state = call.state.clone();
    let mut notes = Vec::new();
    for (resource, volume) in state.volumes_of(vm).filter(|(_, volume)| volume.is_encrypted) {
        let Some(image) = volume.image.and_then(|id| state.compute.images.get(&id)) else { continue };
        // Skip a snapshot, such as a clone's, which has no file to remove.
        if image.is_in_replicas() {
            continue;
        }

        let name = &resource.name;
        let note = match release(call, resource.id, image).await {
            Ok(()) => format!(
                "Volume {name} copies its data from an image, which is then removed. To wait for that: \
                 scpctl volume encrypt {name} --wait"
            ),
            Err(problem) if problem.status == 503 => return Err(problem),
            Err(problem) => format!(
                "warning: image {0} remains ({1}). To remove it: \
                 scpctl volume encrypt {name} && scpctl image delete {0}",
                image.name, problem.detail
            ),
        };
        notes.push(note);
    }

    Ok(notes)
}

/// Deletes an image that was uploaded for an import. The city keeps it until the volume has all of its data.
/// Any other image may have other uses, and stays.
async fn release(call: &mut Call, volume: ResourceId, image: &Image) -> Result<(), Problem> {
    if call.state.spec_of::<Volume>(volume).is_some_and(|volume| volume.flattening == Flattening::Off) {
        let change = v1::VolumeChange { encrypt: true, ..v1::VolumeChange::default() };
        send(call, Method::PATCH, &format!("/v1/volumes/{volume}"), json!(change)).await?;
    }

    if !image.is_deleted {
        if !view::labels_of(&call.state, Subject::Image(image.id)).contains_key(IMPORT_SOURCE_LABEL) {
            return Err(Problem::new(Code::BadContent, format!("it has no label {IMPORT_SOURCE_LABEL}")));
        }
        call.may(action_for(image.visibility), Scope::Project(image.project))?;
        call.step().commit(Command::DeleteImage(DeleteImage { id: image.id })).await?;
        call.state = call.cluster().read(Consistency::Stale).await?.state;
    }

    Ok(())
}

/// Sends a request to this server's routes as a step of `call`. Afterwards the call's state includes its effect.
async fn send(call: &mut Call, method: Method, target: &str, body: Value) -> Result<(), Problem> {
    let routes = call.server.v1_routes();
    call.step().send(&routes, method, target, body.to_string().into()).await?;

    // A stale read suffices, because the route has waited until this node applied its commit.
    call.state = call.cluster().read(Consistency::Stale).await?.state;
    Ok(())
}
