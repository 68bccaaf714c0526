//! Imports a VM from the images of its disks, as an [operation](crate::operations).
//!
//! ```text
//! request:    dry run ─▶ a second replica of each image ─▶ start
//! operation:  a volume for each disk ─▶ VM, which publishes ─▶ flatten the encrypted volumes, and delete their images
//! ```
//! A clone first waits for a snapshot of its source, which is an operation of its own, and then imports that snapshot's images.
//!
//! A VM keeps the image that it was created from, so an imported VM names none. The ids of the
//! operation, the VM and its volumes follow from the Idempotency-Key.

use data_encoding::BASE64;
use scp_cluster::Consistency;
use scp_model::{
    Command, ImageId, Kind, Level, Name, OperationId, ProjectId, Rejection, ResourceId, ResourceKey, Subject,
    VmId,
    command::DeleteImage,
    image::Image,
    network::spec::{Port, SecurityGroup},
    operation::{OperationKind, SnapshotVm, Work, Workflow},
    vm::Vm,
    vm_control::{OwnGroup, VmAction},
    volume::{Flattening, Volume},
};
use scp_package::ovf::{IMPORT_SOURCE_LABEL, descriptor};
use scp_state::apply::root_volume_id;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{image::action_for, resource, vm, vm_control};
use crate::{
    Code,
    admission::may_snapshot,
    authorize::{Action, Scope},
    body::Body,
    call::{Answer, Call, derived},
    errors::internal,
    invalid::{Invalid, Unusable, valid},
    operations::{self, Prefer, Run, files, workflow},
    reader::jobs::{DIGEST_MISMATCH, Job},
    upload::upload_place,
    v1::{self, IMPORT_NAME_BYTES_MAX, Problem},
    view,
};

/// Read an OVF descriptor, and check it against its manifest. Nothing is created.
#[utoipa::path(post, path = "/v1/vm-imports/descriptor", tag = "vms", request_body = v1::OvfRead,
    responses(
        (status = 200, body = v1::OvfContents),
        (status = "default", body = Problem, content_type = "application/problem+json")))]
pub(crate) async fn read_descriptor(call: Call, Body(body): Body<v1::OvfRead>) -> Answer {
    let project = call.projects(Action::VmManage).into_iter().next();
    call.may(Action::VmManage, project.map_or(Scope::City, Scope::Project))?;
    let is_base64 = BASE64.decode(body.descriptor_base64.as_bytes()).is_ok();
    is_base64.then_some(()).ok_or_else(|| Problem::invalid_field("descriptor_base64", "is not base64"))?;
    let read = call
        .server
        .shared
        .staging
        .read::<v1::OvfContents>(project, Job::ReadDescriptor(body), None, None)
        .await;
    call.ok(&read.map_err(|problem| match problem.detail.ends_with(DIGEST_MISMATCH) {
        true => {
            problem.remedy("Copy or export it again. If you edited it, remove its line from the .mf file.")
        }
        false => problem,
    })?)
}

/// Create a VM with a volume for each of its disks, from uploaded images.
#[utoipa::path(post, path = "/v1/vm-imports", tag = "vms", request_body = v1::VmImport,
    responses(
        (status = 201, body = v1::VmImported),
        (status = 200, body = v1::VmImported, description = "a dry run found no obstacle"),
        (status = 202, body = v1::Operation, description = "with the header Prefer: respond-async"),
        (status = "default", body = Problem, content_type = "application/problem+json")))]
pub(crate) async fn import_vm(mut call: Call, prefer: Prefer, Body(mut body): Body<v1::VmImport>) -> Answer {
    let project = call.project_for(Action::VmManage, body.vm.project.as_deref())?.id;
    call.may(Action::VmManage, Scope::Project(project))?;
    call.may(Action::ResourceManage, Scope::Project(project))?;
    let (id, operation, mut notes) = (VmId(call.made_id()), workflow::id(&call), Vec::new());
    if let (None, Some(answer)) = (call.state.operations.get(operation), call.repeated()) {
        answer?;
        notes = release_images(&mut call, id).await?;
    } else if call.state.operations.get(operation).is_none() {
        let source = plan_clone(&call, project, &mut body)?;
        let volumes = plan(&call, project, &mut body)?;
        check(&call, project, &body.vm, &volumes)?;
        if body.dry_run {
            return call.ok(&v1::VmImported::default());
        }
        let vm = v1::VmCreate { id: Some(id.to_string()), project: Some(project.to_string()), ..body.vm };
        let import = Import { id, vm, volumes, source, disabled_ports: body.disabled_ports };
        if call.state.level < Level::FOURTH {
            notes = steps(&mut call, import).await?;
        } else {
            // Run in a separate task, so that it continues if the client disconnects: replication can take
            // minutes, and needs nothing more from the client.
            let started = tokio::spawn(start(call, project, import)).await;
            call = started.map_err(|error| internal(&error.to_string()))??;
        }
    }
    if call.state.operations.get(operation).is_some() {
        if let Some(accepted) = operations::join(&mut call, operation, prefer).await? {
            return Ok(accepted);
        }
        let sealed = &call.made(call.state.operations.get(operation))?.report;
        let report: v1::OperationReport = workflow::open(call.cluster(), Some(project), sealed)?;
        notes = serde_json::from_value(report.result["notes"].clone()).unwrap_or_default();
    }
    let vm = view::vm(&call.state, call.made(call.state.compute.vms.get(&id))?);
    call.created(&v1::VmImported { vm: Some(vm), notes })
}

/// Starts the import operation after waiting for a second replica of each image, if it gets one, so that the
/// images survive the loss of a server. Returns `call` with a state that includes the operation.
async fn start(mut call: Call, project: ProjectId, import: Import) -> Result<Call, Problem> {
    let _place = upload_place(&call, Some(project).into())?;
    let images: Vec<ImageId> = {
        let named = import.volumes.iter().map(|it| &it.order.image).chain([&import.vm.hardware.cdrom]);
        let found = named.flatten().filter_map(|text| call.state.find_image(project, text));
        found.filter(|it| !it.is_in_replicas()).map(|it| it.id).collect()
    };
    for image in images {
        files::await_replica(&call, image).await;
    }
    let name = Name::new(&import.vm.name).expect("the plan has checked the name");
    let lock = Some(format!("{} {project} {name}", OperationKind::VmImport));
    let work =
        Workflow { lock, ..workflow::new(&call, OperationKind::VmImport, Subject::Project(project), name) };
    workflow::perform(&mut call, work, &import, Prefer::RespondAsync).await?;
    Ok(call)
}

/// The parameters of the operation.
#[derive(Serialize, Deserialize)]
struct Import {
    id: VmId,
    vm: v1::VmCreate,
    volumes: Vec<NewVolume>,
    source: Option<CloneSource>,
    #[serde(default)]
    disabled_ports: Vec<String>,
}

#[derive(Serialize, Deserialize)]
struct CloneSource {
    snapshot: SnapshotVm,
    /// The source VM's volumes, in the same order as the clone's volumes.
    volumes: Vec<ResourceId>,
}

/// A volume to create.
#[derive(Serialize, Deserialize)]
struct NewVolume {
    key: ResourceKey,
    order: v1::VolumeCreate,
}

/// Plans a clone: sets the request's disks to blank ones with the sizes of the source VM's disks.
fn plan_clone(
    call: &Call,
    project: ProjectId,
    body: &mut v1::VmImport,
) -> Result<Option<CloneSource>, Problem> {
    let Some(text) = &body.clone_of else { return Ok(None) };
    let vm = call.find::<Vm>(Action::VmRead, text, Some(&project.to_string()))?.id;
    may_snapshot(call, project)?;
    let mut invalid = Invalid::default();
    invalid.check(body.disks.is_empty(), "disks", "must be empty for a clone");
    invalid.check(
        call.state.root_of(vm).is_some(),
        "clone_of",
        "has an ephemeral disk, which has no snapshots",
    );
    invalid.finish()?;
    let volumes = || call.state.volumes_of(vm);
    body.disks = volumes().map(|(_, it)| v1::ImportedDisk { size_mib: it.size_mib, image: None }).collect();
    let name = format!("clone-{:08x}", call.made_id().as_u128() & 0xffff_ffff);
    let name = Name::new(name).expect("letters, digits and a hyphen");
    let snapshot = SnapshotVm { vm, project, name, backup: None };
    Ok(Some(CloneSource { snapshot, volumes: volumes().map(|(it, _)| it.id).collect() }))
}

/// Takes a snapshot of the clone's source VM, unless an earlier attempt has, and bases each new volume on the
/// matching snapshot image.
async fn use_snapshot(
    call: &mut Call,
    clone: VmId,
    source: &CloneSource,
    volumes: &mut [NewVolume],
) -> Result<(), Problem> {
    let (mut step, operation) = (call.step(), OperationId(derived(clone.0, &[b"snapshot"])));
    operations::perform(&mut step, operation, Work::SnapshotVm(source.snapshot.clone()), Prefer::Wait)
        .await?;
    call.state = step.state;
    let parts = call.state.vm_snapshot(source.snapshot.vm, &source.snapshot.name);
    for (volume, id) in volumes.iter_mut().zip(&source.volumes) {
        let part = parts.iter().find(|(_, part)| part.source.id == *id);
        let Some((image, _)) = part.filter(|_| parts.len() == source.volumes.len()) else {
            return Err(Problem::new(Code::WrongState, "the VM's disks changed while it was cloned")
                .remedy("Clone it again."));
        };
        volume.order.image = Some(image.id.to_string());
        let least_mib = image.content.virtual_size_bytes.div_ceil(1 << 20);
        volume.order.size_mib = volume.order.size_mib.max(Some(least_mib));
    }
    Ok(())
}

/// Plans the volumes, the boot disk first. Also sets the VM's firmware, if only its image specifies one.
fn plan(call: &Call, project: ProjectId, body: &mut v1::VmImport) -> Result<Vec<NewVolume>, Problem> {
    let v1::VmImport { vm, disks, disabled_ports, .. } = body;
    let mut invalid = Invalid::default();
    let has_disk = !vm.image.is_empty() || vm.ephemeral_disk || vm.disk_mib.is_some();
    let has_volumes = vm.boot_volume.is_some() || !vm.volumes.is_empty();
    invalid.check(!has_disk && !has_volumes, "vm", "has only the disks that `disks` lists");
    invalid.check(vm.id.is_none(), "id", "follows from the Idempotency-Key; leave it out");
    let is_new_port = |id: &String| vm.ports.iter().any(|port| port.id.as_ref() == Some(id));
    invalid.check(disabled_ports.iter().all(is_new_port), "disabled_ports", "has only the ids of new ports");
    invalid.name("name", &vm.name);
    let why = format!("has more than {IMPORT_NAME_BYTES_MAX} characters");
    invalid.check(vm.name.len() <= IMPORT_NAME_BYTES_MAX, "name", why);
    invalid.within("disks", disks.len() as u64, 1..=descriptor::DEVICES_MAX as u64);
    let mut find = |text: &str| {
        let image = call.state.find_image(project, text);
        invalid.take("disks", image.ok_or_else(|| Unusable::missing("image", text)))
    };
    let images: Vec<Option<&Image>> =
        disks.iter().map(|it| it.image.as_deref().and_then(&mut find)).collect();
    invalid.finish()?;
    if let Some(image) = valid(images.first()).filter(|_| vm.hardware.secure_boot != Some(true)) {
        vm.hardware.firmware.get_or_insert(view::image(&call.state, image).firmware);
    }
    let volume = |(at, (disk, image)): (usize, (&v1::ImportedDisk, Option<&Image>))| {
        let id = match at {
            // Use the root volume's id, because a VM that boots from any other volume cannot be restored from
            // the trash.
            0 => root_volume_id(VmId(call.made_id())),
            // Number the ids consecutively, because a VM's volumes are listed in id order.
            _ => {
                ResourceId::from_u128((derived(call.made_id(), &[b"disks"]).as_u128() & !0xffff) | at as u128)
            }
        };
        let least_mib = image.map_or(1, |it| it.content.virtual_size_bytes.div_ceil(1 << 20));
        let order = v1::VolumeCreate {
            id: Some(id.to_string()),
            name: if at == 0 { vm.name.clone() } else { format!("{}-disk{}", vm.name, at + 1) },
            project: Some(project.to_string()),
            size_mib: Some(disk.size_mib.max(least_mib)),
            image: image.map(|it| it.id.to_string()),
            replicas: vm.disk_replicas,
            ..v1::VolumeCreate::default()
        };
        NewVolume { key: ResourceKey { kind: Kind::Volume, id }, order }
    };
    Ok(disks.iter().zip(images).enumerate().map(volume).collect())
}

/// Validates the VM by a dry run, with one blank disk as large as all volumes that are still to be created.
fn check(call: &Call, project: ProjectId, vm: &v1::VmCreate, volumes: &[NewVolume]) -> Result<(), Problem> {
    let new = || volumes.iter().filter(|it| !call.state.resources.contains_key(&it.key));
    let disk_mib = new().filter_map(|it| it.order.size_mib).fold(0, u64::saturating_add).max(1);
    let blank = v1::VmCreate { power: v1::Power::Stopped, disk_mib: Some(disk_mib), ..vm.clone() };
    let mut trial = call.step();
    let command = vm::creation(&mut trial, blank)?;
    trial.try_out(Command::CreateVm(Box::new(command)))?;
    match new().find(|it| call.state.find_resource(Kind::Volume, Some(project), &it.order.name).is_some()) {
        None => Ok(()),
        Some(NewVolume { order: v1::VolumeCreate { name, .. }, .. }) => {
            let taken = Rejection::NameTaken { kind: Kind::Volume.word().into(), name: name.clone() };
            Err(Problem::from(taken).remedy(format!(
                "Give the VM another name, or look at that volume: scpctl volume show {name}"
            )))
        }
    }
}

pub(crate) async fn execute(run: &Run, work: &Workflow) -> Result<Value, Problem> {
    let import = workflow::open(run.call.cluster(), work.project, &work.parameters)?;
    let notes = steps(&mut run.step(), import).await?;
    // Also add the warnings to the operation's notes, which `scpctl operation show` prints. It does not print
    // the result, and the original client may have disconnected.
    notes.iter().filter(|it| it.starts_with("warning")).for_each(|it| run.say(it.clone()));
    Ok(json!({ "notes": notes }))
}

/// Executes the import, skipping the steps that an earlier attempt completed. Returns the notes for the user.
async fn steps(call: &mut Call, mut import: Import) -> Result<Vec<String>, Problem> {
    if call.state.name_of(Subject::Vm(import.id)).is_none() {
        if let Some(source) = &import.source {
            Box::pin(use_snapshot(call, import.id, source, &mut import.volumes)).await?;
        }
        create(call, &import).await?;
    }
    for port in &import.disabled_ports {
        let settings = v1::PortSettings { enabled: Some(false), ..v1::PortSettings::default() };
        let change = v1::PortChange { settings, ..v1::PortChange::default() };
        resource::change_as_step::<Port>(call, port, change).await?;
    }
    if call.state.level >= Level::FIFTH
        && let Some(source) = import.source
    {
        copy_own_groups(call, source.snapshot.vm, import.id).await?;
    }
    release_images(call, import.id).await
}

async fn create(call: &mut Call, import: &Import) -> Result<(), Problem> {
    for volume in &import.volumes {
        if !call.state.resources.contains_key(&volume.key) {
            resource::create_as_step::<Volume>(call, volume.order.clone()).await?;
        }
    }
    // A clone's data disks outlive it, like volumes that were attached by hand.
    let mut attached = import.volumes.iter().enumerate().map(|(at, volume)| v1::VmVolume {
        volume: volume.key.id.to_string(),
        delete_with_vm: at == 0 || import.source.is_none(),
    });
    let vm = v1::VmCreate {
        boot_volume: attached.next(),
        volumes: attached.collect(),
        disk_replicas: None,
        ..import.vm.clone()
    };
    let mut command = vm::creation(call, vm)?;
    (command.spec.image, command.spec.has_blank_disk) = (ImageId::default(), true);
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
            step.commit(vm_control::command(clone, VmAction::AddOwnGroup(Box::new(copy)))).await?;
            call.state = step.state;
        }
    }
    Ok(())
}

/// Makes the VM's encrypted volumes independent of the images that were uploaded for the import, and deletes those
/// images. The VM works without this step, so a rejection is only a warning. The step is retried if the city is unavailable.
async fn release_images(call: &mut Call, vm: VmId) -> Result<Vec<String>, Problem> {
    let (state, mut notes) = (call.state.clone(), Vec::new());
    for (resource, volume) in state.volumes_of(vm).filter(|(_, volume)| volume.is_encrypted) {
        let Some(image) = volume.image.and_then(|id| state.compute.images.get(&id)) else { continue };
        // Skip a snapshot, such as a clone's, which has no file to remove.
        if image.is_in_replicas() {
            continue;
        }
        let name = &resource.name;
        notes.push(match release(call, resource.id, image).await {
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
        });
    }
    Ok(notes)
}

/// Deletes an image that was uploaded for an import. The city keeps it until the volume has all of its data.
/// Any other image may have other uses, and stays.
async fn release(call: &mut Call, volume: ResourceId, image: &Image) -> Result<(), Problem> {
    if call.state.spec_of::<Volume>(volume).is_some_and(|it| it.flattening == Flattening::Off) {
        let change = v1::VolumeChange { encrypt: true, ..v1::VolumeChange::default() };
        resource::change_as_step::<Volume>(call, &volume.to_string(), change).await?;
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
