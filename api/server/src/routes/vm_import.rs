//! Imports a VM from the images of its disks.
//!
//! ```text
//! dry run ─▶ a volume for each disk ─▶ VM ─▶ flatten the encrypted volumes, and delete their images
//! ```
//! Images are not encrypted, and a VM keeps the image that it was created from, so an imported VM names none. Each step is a
//! request of the caller. The VM's creation carries the Idempotency-Key, and the ids of the volumes follow from that key.

use data_encoding::BASE64;
use scp_cluster::Consistency;
use scp_model::{
    Command, Kind, ProjectId, Rejection, ResourceId, ResourceKey, Subject, VmId,
    command::{DeleteImage, DeleteResource, MoveToTrash},
    image::Image,
    volume::{Flattening, Volume},
};
use scp_package::ovf::{IMPORT_SOURCE_LABEL, descriptor};
use scp_state::{apply::root_volume_id, audit::subject_of};

use super::{image::action_for, resource, vm};
use crate::{
    Code,
    authorize::{Action, Scope},
    body::Body,
    call::{Answer, Call, derived},
    invalid::{Invalid, Unusable, valid},
    reader::jobs::{DIGEST_MISMATCH, Job},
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
    let read =
        call.server.shared.staging.read::<v1::OvfContents>(Job::ReadDescriptor(body), None, None).await;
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
        (status = "default", body = Problem, content_type = "application/problem+json")))]
pub(crate) async fn import_vm(mut call: Call, Body(mut body): Body<v1::VmImport>) -> Answer {
    let project = call.project_for(Action::VmManage, body.vm.project.as_deref())?.id;
    call.may(Action::VmManage, Scope::Project(project))?;
    call.may(Action::ResourceManage, Scope::Project(project))?;
    let id = VmId(call.made_id());
    if let Some(answer) = call.repeated() {
        answer?;
    } else {
        let volumes = plan(&call, project, &mut body)?;
        check(&call, project, &body.vm, &volumes)?;
        if body.dry_run {
            return call.ok(&v1::VmImported::default());
        }
        if let Err(problem) = create(&mut call, body.vm, &volumes).await {
            return Err(remove_volumes(&call, &volumes, problem).await);
        }
    }
    let notes = release_images(&mut call, id).await;
    let vm = view::vm(&call.state, call.made(call.state.compute.vms.get(&id))?);
    call.created(&v1::VmImported { vm: Some(vm), notes })
}

/// A volume to create.
struct NewVolume {
    key: ResourceKey,
    order: v1::VolumeCreate,
}

/// The volumes, that of the boot disk first. Sets the VM's firmware if only its image states it.
fn plan(call: &Call, project: ProjectId, body: &mut v1::VmImport) -> Result<Vec<NewVolume>, Problem> {
    let (v1::VmImport { vm, disks, .. }, mut invalid) = (body, Invalid::default());
    let has_disk = !vm.image.is_empty() || vm.ephemeral_disk || vm.disk_mib.is_some();
    let has_volumes = vm.boot_volume.is_some() || !vm.volumes.is_empty();
    invalid.check(!has_disk && !has_volumes, "vm", "has only the disks that `disks` lists");
    invalid.check(vm.id.is_none(), "id", "follows from the Idempotency-Key; leave it out");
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
            // A VM that boots from any other volume cannot be restored from the trash.
            0 => root_volume_id(VmId(call.made_id())),
            // A VM's volumes are listed by id.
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

/// Tries the VM out with one blank disk as large as the volumes that are still to be created.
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

async fn create(call: &mut Call, vm: v1::VmCreate, volumes: &[NewVolume]) -> Result<(), Problem> {
    for volume in volumes {
        if !call.state.resources.contains_key(&volume.key) {
            resource::create_as_step::<Volume>(call, volume.order.clone()).await?;
        }
    }
    let mut attached =
        volumes.iter().map(|it| v1::VmVolume { volume: it.key.id.to_string(), delete_with_vm: true });
    let vm =
        v1::VmCreate { boot_volume: attached.next(), volumes: attached.collect(), disk_replicas: None, ..vm };
    let mut command = vm::creation(call, vm)?;
    (command.spec.image, command.spec.has_blank_disk) = (scp_model::ImageId::default(), true);
    call.commit(Command::CreateVm(Box::new(command))).await
}

/// After a refusal. After any other failure the VM may exist, and a repeat of the request continues with the volumes.
async fn remove_volumes(call: &Call, volumes: &[NewVolume], mut problem: Problem) -> Problem {
    let made = volumes.iter().filter(|it| problem.status < 500 && call.state.resources.contains_key(&it.key));
    for NewVolume { key, order } in made.collect::<Vec<_>>() {
        let for_good = Command::DeleteResource(DeleteResource { key: *key });
        let to_trash = Command::MoveToTrash(MoveToTrash { subject: subject_of(&for_good) });
        // Not everybody may bypass the trash.
        if call.step().commit(for_good).await.is_err() && call.step().commit(to_trash).await.is_err() {
            problem = problem.reason(format!("a new volume remains: scpctl volume delete {}", order.name));
        }
    }
    problem
}

/// The VM works without this step, so a failure is only a warning.
async fn release_images(call: &mut Call, vm: VmId) -> Vec<String> {
    let (state, mut notes) = (call.state.clone(), Vec::new());
    for (resource, volume) in state.volumes_of(vm).filter(|(_, volume)| volume.is_encrypted) {
        let Some(image) = volume.image.and_then(|id| state.compute.images.get(&id)) else { continue };
        let name = &resource.name;
        notes.push(match release(call, resource.id, image).await {
            Ok(()) => format!(
                "Volume {name} copies its data from an unencrypted image, which is then removed. To wait for that: \
                 scpctl volume encrypt {name} --wait"
            ),
            Err(problem) => format!(
                "warning: image {0} remains, and is not encrypted at rest ({1}). To remove it: \
                 scpctl volume encrypt {name} && scpctl image delete {0}",
                image.name, problem.detail
            ),
        });
    }
    notes
}

/// The city keeps a deleted image until the volume has all of its data. An image that was not uploaded for an import may have
/// other uses, and stays.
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
