//! Routes that read an OVF descriptor, and that plan and start the [import of a VM](scp_operations::kinds::vm::import).

use data_encoding::BASE64;
use scp_api_core::{
    authorize::{Action, Scope},
    call::{Answer, Call, derived},
    invalid::{Invalid, Unusable, valid},
    reader::jobs::Job,
    upload::upload_place,
};
use scp_backend::internal;
use scp_formats::ovf::descriptor;
use scp_model::{
    Command, ImageId, Kind, Name, ProjectId, Rejection, ResourceId, ResourceKey, Subject, VmId,
    image::Image,
    message::Codes,
    operation::{SnapshotVm, Workflow},
    vm::Vm,
};
use scp_operations::{
    Prefer, Steps,
    admission::{may_snapshot, vm::creation},
    files,
    kinds::vm::import::{CloneSource, Import, NewVolume, VmImportSteps, release_images},
    workflow,
};
use scp_state::apply::root_volume_id;

use crate::{
    body::Body,
    v1::{self, IMPORT_NAME_BYTES_MAX, Problem},
    view,
};

pub(crate) async fn read_descriptor(call: Call, Body(body): Body<v1::OvfRead>) -> Answer {
    let project = call.projects(Action::VmManage).into_iter().next();
    call.may(Action::VmManage, project.map_or(Scope::City, Scope::Project))?;

    if BASE64.decode(body.descriptor_base64.as_bytes()).is_err() {
        return Err(Problem::invalid_field("descriptor_base64", "is not base64"));
    }

    let staging = &call.server.shared.staging;
    let contents: v1::OvfContents = staging.read(project, Job::ReadDescriptor(body), None, None).await?;
    call.ok(&contents)
}

pub(crate) async fn import_vm(mut call: Call, prefer: Prefer, Body(mut body): Body<v1::VmImport>) -> Answer {
    let project = call.project_for(Action::VmManage, body.vm.project.as_deref())?.id;
    call.may(Action::VmManage, Scope::Project(project))?;
    call.may(Action::ResourceManage, Scope::Project(project))?;

    let id = VmId(call.made_id());
    let operation = workflow::id(&call);
    let mut notes = Vec::new();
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

        // Run in a separate task, so that it continues if the client disconnects: replication can take
        // minutes, and needs nothing more from the client.
        let task = tokio::spawn(async move {
            let mut codes = Codes::default();
            let started = codes.record_future(start(call, project, import)).await;
            (started, codes)
        });
        let (started, codes) = task.await.map_err(|error| internal(&error.to_string()))?;
        codes.report();
        call = started?;
    }

    if call.state.operations.get(operation).is_some() {
        if let Some(accepted) = scp_operations::join(&mut call, operation, prefer).await? {
            return Ok(accepted);
        }
        let sealed = &call.made(call.state.operations.get(operation))?.report;
        let report: v1::OperationReport = scp_operations::codes::open(call.cluster(), Some(project), sealed)?;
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
        let named =
            import.volumes.iter().map(|volume| &volume.order.image).chain([&import.vm.hardware.cdrom]);
        let found = named.flatten().filter_map(|text| call.state.find_image(project, text));
        found.filter(|image| !image.is_in_replicas()).map(|image| image.id).collect()
    };

    for image in images {
        files::await_replica(&call, image).await;
    }

    let name = Name::new(&import.vm.name).expect("the plan has checked the name");
    let lock = Some(format!("{} {project} {name}", VmImportSteps::KIND));
    let work = Workflow { lock, ..VmImportSteps::work(&call, Subject::Project(project), name) };
    VmImportSteps::start(&mut call, work, &import).await?;
    Ok(call)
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
    body.disks =
        volumes().map(|(_, volume)| v1::ImportedDisk { size_mib: volume.size_mib, image: None }).collect();

    let name = format!("clone-{:08x}", call.made_id().as_u128() & 0xffff_ffff);
    let name = Name::new(name).expect("letters, digits and a hyphen");
    let snapshot = SnapshotVm { vm, project, name, backup: None };
    Ok(Some(CloneSource { snapshot, volumes: volumes().map(|(resource, _)| resource.id).collect() }))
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
        disks.iter().map(|disk| disk.image.as_deref().and_then(&mut find)).collect();
    invalid.finish()?;

    if vm.hardware.secure_boot != Some(true)
        && let Some(image) = valid(images.first())
    {
        vm.hardware.firmware.get_or_insert(view::image(&call.state, image).firmware);
    }

    let mut volumes = Vec::new();
    for (index, (disk, image)) in disks.iter().zip(images).enumerate() {
        let id = volume_id(call, index);
        let least_mib = image.map_or(1, |image| image.content.virtual_size_bytes.div_ceil(1 << 20));
        let order = v1::VolumeCreate {
            id: Some(id.to_string()),
            name: if index == 0 { vm.name.clone() } else { format!("{}-disk{}", vm.name, index + 1) },
            project: Some(project.to_string()),
            size_mib: Some(disk.size_mib.max(least_mib)),
            image: image.map(|image| image.id.to_string()),
            replicas: vm.disk_replicas,
            ..v1::VolumeCreate::default()
        };
        volumes.push(NewVolume { key: ResourceKey { kind: Kind::Volume, id }, order });
    }
    Ok(volumes)
}

/// The id of the volume for the disk at `index`.
fn volume_id(call: &Call, index: usize) -> ResourceId {
    // Use the root volume's id, because a VM that boots from any other volume cannot be restored from the trash.
    if index == 0 {
        return root_volume_id(VmId(call.made_id()));
    }

    // Number the ids consecutively, because a VM's volumes are listed in id order.
    let base = derived(call.made_id(), &[b"disks"]).as_u128() & !0xffff;
    ResourceId::from_u128(base | index as u128)
}

/// Validates the VM by a dry run, with one blank disk as large as all volumes that are still to be created.
fn check(call: &Call, project: ProjectId, vm: &v1::VmCreate, volumes: &[NewVolume]) -> Result<(), Problem> {
    let new = || volumes.iter().filter(|volume| !call.state.resources.contains_key(&volume.key));
    let disk_mib = new().filter_map(|volume| volume.order.size_mib).fold(0, u64::saturating_add).max(1);
    let blank = v1::VmCreate { power: v1::Power::Stopped, disk_mib: Some(disk_mib), ..vm.clone() };
    let mut rehearsal = call.step();
    let command = creation(&mut rehearsal, blank)?;
    rehearsal.try_out(Command::CreateVm(Box::new(command)))?;

    for volume in new() {
        let name = &volume.order.name;
        if call.state.find_resource(Kind::Volume, Some(project), name).is_some() {
            let taken = Rejection::NameTaken { kind: Kind::Volume.word().into(), name: name.clone() };
            return Err(Problem::from(taken).remedy(format!(
                "Give the VM another name, or look at that volume: scpctl volume show {name}"
            )));
        }
    }
    Ok(())
}
