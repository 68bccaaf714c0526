//! Virtual machines.

use axum::extract::Path;
use data_encoding::BASE64;
use scp_cluster::{
    node_of,
    requests::{GetVmStats, QUICK},
};
use scp_model::{
    Command, ImageId, Kind, Level, ProjectId, Resources, Subject, VmId,
    command::{ChangeVm, CreateVm, DeleteVm, RebootVm, SetVmPower, VmAttachments},
    flavor::Flavor,
    hardware::{CdDrive, Hardware},
    image::Image,
    network::spec::{NewPortId, Port, VmNetwork},
    sandbox::{Power, RestartPolicy},
    vm::{GuestSetup, SSH_KEYS_MAX, USER_DATA_BYTES_MAX, Vm, VmSpec},
    volume::{AttachedVolume, VmDisk, Volume},
};
use scp_state::State;
use sha2::{Digest, Sha256};

use crate::{
    authorize::{Action, Scope},
    body::{Body, Params},
    call::{Answer, Call},
    input,
    invalid::{Invalid, Unusable, valid},
    labels,
    page::{ByProject, Filter},
    routes::{
        flavor::VCPUS_MAX,
        hardware,
        resource::{self, Look},
    },
    v1::{self, Problem},
    view,
};

/// The VMs that the caller may see.
#[utoipa::path(get, path = "/v1/vms", tag = "vms", params(v1::ListQuery),
    responses(
        (status = 200, body = v1::List<v1::Vm>),
        (status = "default", body = Problem, content_type = "application/problem+json")))]
pub(crate) async fn list(call: Call, Params(query): Params<v1::ListQuery>) -> Answer {
    let filter: Filter<VmId, v1::VmPhase> = Filter::new(&call, &query, ByProject::Yes)?;
    let keep = |vm: &Vm| {
        filter.keeps(Subject::Vm(vm.id), &vm.spec.name, Some(vm.spec.project))
            && filter.phase.is_none_or(|wanted| wanted == view::vm_phase(vm.status.phase))
            && call.allowed(Action::VmRead, Scope::Project(vm.spec.project))
    };
    let mut page = filter.page_of(&call.state, &call.state.compute.vms, keep, |vm| view::vm(&call.state, vm));
    super::probe::mark_blocked(&call, &mut page.items).await;
    call.ok(&page)
}

fn shown(call: &Call, vm: VmId) -> Answer {
    call.one(Subject::Vm(vm), &view::vm(&call.state, call.made(call.state.compute.vms.get(&vm))?))
}

/// One VM.
#[utoipa::path(get, path = "/v1/vms/{vm}", tag = "vms", params(("vm", description = "id or name"), v1::OneQuery),
    responses(
        (status = 200, body = v1::Vm),
        (status = "default", body = Problem, content_type = "application/problem+json")))]
pub(crate) async fn show(call: Call, Path(vm): Path<String>, Params(query): Params<v1::OneQuery>) -> Answer {
    let vm: &Vm = call.find(Action::VmRead, &vm, query.project.as_deref())?;
    let mut shown = view::vm(&call.state, vm);
    super::probe::mark_blocked(&call, std::slice::from_mut(&mut shown)).await;
    call.one(Subject::Vm(vm.id), &shown)
}

/// Create a VM. It is placed and started automatically; watch its phase.
#[utoipa::path(post, path = "/v1/vms", tag = "vms", params(v1::CreateQuery), request_body = v1::VmCreate,
    responses(
        (status = 201, body = v1::Vm),
        (status = "default", body = Problem, content_type = "application/problem+json")))]
pub(crate) async fn create(
    mut call: Call,
    Params(query): Params<v1::CreateQuery>,
    Body(body): Body<v1::VmCreate>,
) -> Answer {
    let mut command = creation(&mut call, body)?;
    let id = command.id;
    // A city at the first format level has no networks or volumes, so a VM that requests nothing special is
    // created without them.
    if call.state.level < Level::RESOURCES {
        command
            .attachments
            .take_if(|it| it.network == VmNetwork::default() && !matches!(it.disk, VmDisk::Existing(_)));
    }
    call.protect_new(query);
    let command = Command::CreateVm(Box::new(command));
    call.fits_beside_trash(&command)?;
    call.commit(command).await?;
    call.created_one(Subject::Vm(id), &view::vm(&call.state, call.made(call.state.compute.vms.get(&id))?))
}

/// Builds the `CreateVm` command for a request, and stores the request's labels in `call` so that its next commit applies them.
pub(super) fn creation(call: &mut Call, body: v1::VmCreate) -> Result<CreateVm, Problem> {
    let mut invalid = Invalid::default();
    let labels = body.labels.iter().map(|(key, value)| (key.clone(), Some(value.clone()))).collect();
    let labels = labels::changes(&labels, &mut invalid);
    let command = understood(call, body, invalid)?;
    call.labels = labels;
    Ok(command)
}

/// Converts the request to a command, and fills in everything that is not deterministic.
fn understood(call: &Call, body: v1::VmCreate, mut invalid: Invalid) -> Result<CreateVm, Problem> {
    let project = call.project_for(Action::VmManage, body.project.as_deref());
    let project = invalid.take("project", project.map_err(Unusable::from)).map(|it| it.id);
    if let Some(project) = project {
        call.may(Action::VmManage, Scope::Project(project))?;
        let has_ports = body.ports.iter().any(|port| port.port.is_some());
        if has_ports || body.boot_volume.is_some() || !body.volumes.is_empty() {
            call.may(Action::ResourceManage, Scope::Project(project))?;
        }
    }
    let look = Look::new(&call.state, project);
    let boot = body.boot_volume.as_ref().and_then(|boot| boot_volume(&look, &body, boot, &mut invalid));
    let volumes = body.volumes.iter().filter_map(|it| attached(&look, "volumes", it, &mut invalid)).collect();
    let affinity = body.affinity.as_deref().and_then(|group| invalid.name("affinity", group));
    let id = invalid.id(body.id.as_deref(), VmId(call.made_id()));
    let name = invalid.name("name", &body.name);
    let zone = body.zone.as_deref().and_then(|zone| invalid.name("zone", zone));
    let known = |zone: &scp_model::Name| call.state.nodes.values().any(|node| node.profile.zone == *zone);
    invalid.check(zone.as_ref().is_none_or(known), "zone", "no node is in this zone");
    let anti_affinity = body.anti_affinity.as_deref().and_then(|group| invalid.name("anti_affinity", group));
    let user_data =
        invalid.take("user_data_base64", user_data(body.user_data_base64.as_deref())).unwrap_or_default();
    let inside = project.map(|project| {
        let image = base_image(&call.state, project, &body, boot.map(|(_, volume)| volume), &mut invalid);
        let change = hardware::change(&call.state, project, CdDrive::Absent, &body.hardware, &mut invalid);
        let ssh_keys = ssh_keys(&call.state, project, &body.keypairs, &mut invalid);
        (project, image, ssh_keys, Hardware::default().with(change))
    });
    let image = inside.as_ref().and_then(|(_, image, ..)| call.state.compute.images.get(image.as_ref()?));
    let flavor = invalid.take("flavor", flavor(&call.state, &body.flavor, image));
    starts_with(flavor, &mut invalid);
    let disk = boot.map_or_else(|| resource::vm_disk(&body, &mut invalid), |(it, _)| VmDisk::Existing(it));
    let network = resource::vm_network(&look, &body, &mut invalid);
    let hash =
        id.and_then(|id| super::vm_control::password_hash(id, body.root_password.as_deref(), &mut invalid));
    invalid.finish()?;
    let ((project, image, ssh_keys, hardware), flavor, id) = (valid(inside), valid(flavor), valid(id));
    let (network, disk_mib) = (valid(network), boot.map(|(_, volume)| volume.size_mib).or(body.disk_mib));
    let spec = VmSpec {
        name: valid(name),
        project,
        flavor: flavor.name.clone(),
        resources: Resources { disk_mib: disk_mib.unwrap_or(flavor.resources.disk_mib), ..flavor.resources },
        image: image.unwrap_or_default(),
        has_blank_disk: image.is_none(),
        hardware,
        ssh_keys,
        user_data,
        mac: mac_of_first_port(&call.state, id, &network).unwrap_or_else(|| mac(&call.state, id)),
        zone,
        anti_affinity,
        affinity,
        setup: GuestSetup { root_password_hash: hash, keeps_partitions: body.keep_partitions },
        restart: restart_policy(body.restart),
        power: if body.power == v1::Power::Running { Power::Running } else { Power::Stopped },
        reboots: 0,
    };
    Ok(CreateVm { id, spec, attachments: Some(VmAttachments { network, disk }), volumes })
}

/// Finds the image of the VM's boot disk; `None` if the disk is blank, or the request is invalid.
fn base_image(
    state: &State,
    project: ProjectId,
    body: &v1::VmCreate,
    boot: Option<Volume>,
    invalid: &mut Invalid,
) -> Option<ImageId> {
    let has_cd = body.hardware.cdrom.as_ref().is_some_and(|image| !image.is_empty());
    let is_filled_later = body.power == v1::Power::Stopped && body.disk_mib.is_some();
    if body.boot_volume.is_some() || (body.image.is_empty() && (has_cd || is_filled_later)) {
        // The image may be gone, because a flattened volume no longer needs it.
        return boot?.image.filter(|id| state.compute.images.contains_key(id));
    }
    let image = state.find_image(project, &body.image).map(|image| image.id);
    invalid.take("image", image.ok_or_else(|| Unusable::missing("image", &body.image)))
}

fn restart_policy(policy: v1::RestartPolicy) -> RestartPolicy {
    match policy {
        v1::RestartPolicy::Always => RestartPolicy::Always,
        v1::RestartPolicy::OnFailure => RestartPolicy::OnFailure,
        v1::RestartPolicy::Never => RestartPolicy::Never,
    }
}

fn attached(
    look: &Look<'_>,
    field: &str,
    it: &v1::VmVolume,
    invalid: &mut Invalid,
) -> Option<AttachedVolume> {
    let id = invalid.take(field, look.find(Kind::Volume, &it.volume))?;
    Some(AttachedVolume { id, is_deleted_with_vm: it.delete_with_vm })
}

fn boot_volume(
    look: &Look<'_>,
    body: &v1::VmCreate,
    boot: &v1::VmVolume,
    invalid: &mut Invalid,
) -> Option<(AttachedVolume, Volume)> {
    let has_disk = body.ephemeral_disk || body.disk_replicas.is_some() || body.disk_mib.is_some();
    let why = "is the VM's disk: leave out the image and the options of a new disk";
    invalid.check(body.image.is_empty() && !has_disk, "boot_volume", why);
    let attached = attached(look, "boot_volume", boot, invalid)?;
    let volume = *look.state.spec_of::<Volume>(attached.id)?;
    Some((attached, volume))
}

/// Returns the MAC of the first requested port, if it can serve as the VM's own MAC. That makes the port the guest's first NIC.
fn mac_of_first_port(state: &State, vm: VmId, network: &VmNetwork) -> Option<[u8; 6]> {
    let NewPortId::Existing(port) = network.ports.first()?.id else { return None };
    let is_free = |mac: &[u8; 6]| state.derived.macs.get(mac).is_none_or(|owner| *owner == vm);
    state.spec_of::<Port>(port)?.mac.filter(|mac| mac[0] & 0b11 == 0b10 && is_free(mac))
}

/// The requested flavor; by default `small`, or the smallest that the image fits.
fn flavor<'a>(state: &'a State, text: &str, image: Option<&Image>) -> Result<&'a Flavor, Unusable> {
    if !text.is_empty() {
        return state.find_flavor(text).ok_or_else(|| Unusable::missing("flavor", text));
    }
    let needs = image.map_or(0, |image| image.content.virtual_size_bytes.div_ceil(1 << 20));
    let fits = |flavor: &&Flavor| flavor.resources.disk_mib >= needs;
    let smallest = || {
        state
            .compute
            .flavors
            .values()
            .filter(fits)
            .min_by_key(|it| (it.resources.memory_mib, it.resources.disk_mib, it.id))
    };
    let found = state.find_flavor("small").filter(fits).or_else(smallest);
    found.ok_or_else(|| "is needed: no size has a disk as large as the image".into())
}

pub(super) fn starts_with(flavor: Option<&Flavor>, invalid: &mut Invalid) {
    let why = format!("has more than {VCPUS_MAX} vCPUs, with which no VM starts");
    invalid.check(flavor.is_none_or(|flavor| flavor.resources.vcpus <= VCPUS_MAX), "flavor", why);
}

/// Change a VM's name, size, hardware or labels. A running guest gets its new size at its next start.
#[utoipa::path(patch, path = "/v1/vms/{vm}", tag = "vms", request_body = v1::VmChange,
    params(("vm", description = "id or name"), v1::OneQuery),
    responses(
        (status = 200, body = v1::Vm),
        (status = "default", body = Problem, content_type = "application/problem+json")))]
pub(crate) async fn change(
    mut call: Call,
    Path(vm): Path<String>,
    Params(query): Params<v1::OneQuery>,
    Body(body): Body<v1::VmChange>,
) -> Answer {
    let vm: &Vm = call.find(Action::VmRead, &vm, query.project.as_deref())?;
    let id = vm.id;
    call.may(Action::VmManage, Scope::Project(vm.spec.project))?;
    let mut invalid = Invalid::default();
    let name = body.name.as_deref().and_then(|name| invalid.name("name", name));
    let flavor = body.flavor.as_deref().and_then(|text| {
        let flavor = call.state.find_flavor(text).ok_or_else(|| Unusable::missing("flavor", text));
        invalid.take("flavor", flavor)
    });
    starts_with(flavor, &mut invalid);
    let drive = vm.spec.hardware.cd_drive;
    let hardware = hardware::change(&call.state, vm.spec.project, drive, &body.hardware, &mut invalid);
    let labels = labels::changes(&body.labels, &mut invalid);
    invalid.finish()?;
    let size = flavor.map(|flavor| super::vm_control::size_with(&call.state, vm, flavor));
    call.labels = labels;
    call.commit(Command::ChangeVm(Box::new(ChangeVm { vm: id, name, size, hardware }))).await?;
    shown(&call, id)
}

fn user_data(base64: Option<&str>) -> Result<Vec<u8>, String> {
    let Some(base64) = base64 else { return Ok(Vec::new()) };
    let too_large = || format!("has at most {USER_DATA_BYTES_MAX} bytes before base64");
    if base64.len() > USER_DATA_BYTES_MAX.div_ceil(3) * 4 {
        return Err(too_large());
    }
    let bytes = BASE64.decode(base64.as_bytes()).map_err(|error| format!("is not base64: {error}"))?;
    let bytes = input::user_data::read(bytes).bytes;
    if bytes.len() <= USER_DATA_BYTES_MAX { Ok(bytes) } else { Err(too_large()) }
}

fn ssh_keys(state: &State, project: ProjectId, keypairs: &[String], invalid: &mut Invalid) -> Vec<String> {
    invalid.check(keypairs.len() <= SSH_KEYS_MAX, "keypairs", format!("at most {SSH_KEYS_MAX}"));
    let mut lines: Vec<String> = Vec::new();
    for (at, text) in keypairs.iter().take(SSH_KEYS_MAX).enumerate() {
        let keypair = state.find_keypair(project, text).ok_or_else(|| Unusable::missing("keypair", text));
        if let Some(keypair) = invalid.take(&format!("keypairs[{at}]"), keypair)
            && !lines.iter().any(|line| **line == *keypair.public_key)
        {
            lines.push(keypair.public_key.to_string());
        }
    }
    lines
}

/// Returns a locally administered MAC that no other VM has. It is derived from the VM's random ID, so a
/// repeated request yields the same command.
fn mac(state: &State, vm: VmId) -> [u8; 6] {
    for attempt in 0u32.. {
        let mut hash = Sha256::new();
        hash.update(b"mac");
        hash.update(vm.0.as_bytes());
        hash.update(attempt.to_be_bytes());
        let hash: [u8; 32] = hash.finalize().into();
        let mut mac: [u8; 6] = *hash.first_chunk().expect("SHA-256 has 32 bytes");
        // Make the address locally administered and unicast.
        mac[0] = (mac[0] & 0xfc) | 0x02;
        if state.derived.macs.get(&mac).is_none_or(|owner| *owner == vm) {
            return mac;
        }
    }
    unreachable!("there are more addresses than VMs")
}

/// Start a VM.
#[utoipa::path(post, path = "/v1/vms/{vm}/start", tag = "vms", params(("vm", description = "id or name"), v1::OneQuery),
    responses(
        (status = 200, body = v1::Vm),
        (status = "default", body = Problem, content_type = "application/problem+json")))]
pub(crate) async fn start(call: Call, Path(vm): Path<String>, Params(query): Params<v1::OneQuery>) -> Answer {
    order(call, &vm, query, |vm| Command::SetVmPower(SetVmPower { vm, power: Power::Running })).await
}

/// Shut a VM down through ACPI and its guest agent, and power it off after its `shutdown_timeout_s`.
#[utoipa::path(post, path = "/v1/vms/{vm}/stop", tag = "vms", params(("vm", description = "id or name"), v1::OneQuery),
    responses(
        (status = 200, body = v1::Vm),
        (status = "default", body = Problem, content_type = "application/problem+json")))]
pub(crate) async fn stop(call: Call, Path(vm): Path<String>, Params(query): Params<v1::OneQuery>) -> Answer {
    order(call, &vm, query, |vm| Command::SetVmPower(SetVmPower { vm, power: Power::Stopped })).await
}

/// Reboot a VM in place.
#[utoipa::path(post, path = "/v1/vms/{vm}/reboot", tag = "vms", params(("vm", description = "id or name"), v1::OneQuery),
    responses(
        (status = 200, body = v1::Vm),
        (status = "default", body = Problem, content_type = "application/problem+json")))]
pub(crate) async fn reboot(
    call: Call,
    Path(vm): Path<String>,
    Params(query): Params<v1::OneQuery>,
) -> Answer {
    order(call, &vm, query, |vm| Command::RebootVm(RebootVm { vm })).await
}

async fn order(mut call: Call, text: &str, query: v1::OneQuery, command: fn(VmId) -> Command) -> Answer {
    let vm: &Vm = call.find(Action::VmRead, text, query.project.as_deref())?;
    let id = vm.id;
    call.may(Action::VmManage, Scope::Project(vm.spec.project))?;
    call.commit(command(id)).await?;
    shown(&call, id)
}

/// Start a VM's deletion. It is complete when the VM is no longer found. The VM is then in the trash, unless
/// its disk is ephemeral.
#[utoipa::path(delete, path = "/v1/vms/{vm}", tag = "vms", params(("vm", description = "id or name"), v1::DeleteQuery),
    responses(
        (status = 204),
        (status = "default", body = Problem, content_type = "application/problem+json")))]
pub(crate) async fn delete(
    mut call: Call,
    Path(vm): Path<String>,
    Params(query): Params<v1::DeleteQuery>,
) -> Answer {
    if let Some(answer) = call.repeated() {
        return answer.and_then(|()| call.no_content());
    }
    let vm: &Vm = call.find(Action::VmRead, &vm, query.project.as_deref())?;
    let id = vm.id;
    call.may(Action::VmManage, Scope::Project(vm.spec.project))?;
    call.commit(super::trash::deletion(&call.state, &query, Command::DeleteVm(DeleteVm { vm: id }))).await?;
    call.no_content()
}

/// Why a VM is on its node, or unplaced: one line per node.
#[utoipa::path(get, path = "/v1/vms/{vm}/explain", tag = "vms", params(("vm", description = "id or name"), v1::OneQuery),
    responses(
        (status = 200, body = v1::Explanation),
        (status = "default", body = Problem, content_type = "application/problem+json")))]
pub(crate) async fn explain(
    call: Call,
    Path(vm): Path<String>,
    Params(query): Params<v1::OneQuery>,
) -> Answer {
    let vm: &Vm = call.find(Action::VmExplain, &vm, query.project.as_deref())?;
    let names = if call.allowed(Action::VmRead, Scope::Project(vm.spec.project)) {
        view::Names::Told
    } else {
        view::Names::Withheld
    };
    let explanation = call.cluster().explain(&call.state, vm.id).await?;
    call.ok(&view::explanation(&explanation, names))
}

/// A VM's resource usage, from its hypervisor.
#[utoipa::path(get, path = "/v1/vms/{vm}/stats", tag = "vms", params(("vm", description = "id or name"), v1::OneQuery),
    responses(
        (status = 200, body = v1::VmStats),
        (status = "default", body = Problem, content_type = "application/problem+json")))]
pub(crate) async fn stats(call: Call, Path(vm): Path<String>, Params(query): Params<v1::OneQuery>) -> Answer {
    let vm: &Vm = call.find(Action::VmRead, &vm, query.project.as_deref())?;
    if vm.status.phase == scp_model::vm::VmPhase::Stopped {
        return Err(super::console::stopped(vm));
    }
    let stats = call.cluster().call(node_of(vm)?, GetVmStats { vm: vm.id }, QUICK).await?;
    call.ok(&view::stats(stats))
}
