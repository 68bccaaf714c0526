//! Creates a VM: validates the request, charges the quota, and leaves the VM pending.

use std::sync::Arc;

use scp_model::{
    EventKind, Rejection, Resources, Subject, VmId,
    command::{CreateVm, VmAttachments},
    rejection::QuotaResource,
    tenancy::Quota,
    texts,
    vm::{GuestSetup, SSH_KEYS_MAX, USER_DATA_BYTES_MAX, Vm, VmPhase, VmSpec, VmStatus, hardware::StoreKind},
    volume::VmDisk,
};

use crate::{
    NameScope, State, Usage,
    apply::{
        Change, Effect, Verdict,
        check::{QuotaRow, invalid, line_within, resources_within_bounds, room_for},
    },
    derived,
    limits::{SSH_KEY_BYTES_MAX, VMS_MAX},
};

impl Effect for CreateVm {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        if change.state.compute.vms.contains_key(&self.id) {
            return create_bare(change, self);
        }

        let Some(VmAttachments { network, disk }) = &self.attachments else {
            create_bare(change, self)?;
            change.connect_if_alone(self.id);
            return Ok(());
        };

        change.whole(|change| {
            create_bare(change, self)?;
            match *disk {
                VmDisk::Ephemeral => {}
                VmDisk::Volume { replicas } => change.make_root(self.id, replicas)?,
                VmDisk::Existing(root) => change.attach_root(self.id, root)?,
            }
            for volume in &self.volumes {
                change.attach_volume(self.id, *volume)?;
            }
            change.connect(self.id, network)
        })
    }
}

/// Creates the VM without its attachments.
fn create_bare(change: &mut Change<'_>, create: &CreateVm) -> Verdict {
    let id = create.id;
    let spec = &create.spec;
    let subject = Subject::Vm(id);

    if let Some(vm) = change.state.compute.vms.get(&id) {
        return if is_repeated(&vm.spec, spec) { Ok(()) } else { Err(Rejection::IdTaken { subject }) };
    }
    if change.state.evictions_of(id).next().is_some() {
        // A node that is down still has a deleted VM with this id, so the id cannot be reused yet.
        return Err(Rejection::IdTaken { subject });
    }
    if change.state.is_id_kept(subject) {
        return Err(Rejection::IdTaken { subject });
    }

    spec_is_acceptable(change.state.level, spec)?;
    super::hardware::is_acceptable(change.state, spec, None)?;
    may_exist_with_disk(change.state, create)?;

    insert(change, id, spec);
    if spec.hardware.has_tpm {
        change.reset_store(id, StoreKind::Tpm);
    }
    let flavor = change.state.derived.names.get(&(NameScope::Flavors, spec.flavor.clone()));
    if flavor.is_some_and(|flavor| change.state.compute.nesting.contains(flavor)) {
        change.state.compute.nesting.insert(subject);
    }

    let kind = EventKind::VmCreated { name: spec.name.clone() };
    change.event(subject, Some(spec.project), kind);
    Ok(())
}

/// Checks the source of the VM's root disk, and then that the VM [may exist](may_exist).
fn may_exist_with_disk(state: &State, create: &CreateVm) -> Verdict {
    let spec = &create.spec;
    if create.attachments.is_none() && !create.volumes.is_empty() {
        return Err(invalid("volumes", "need attachments"));
    }

    let disk = create.attachments.as_ref().map_or(VmDisk::Ephemeral, |attachments| attachments.disk);
    match disk {
        // The VM boots from an existing volume, so skip the disk quota and the image check. The volume
        // already counts against the quota, and retains its image even if that has been deleted since.
        VmDisk::Existing(_) => {
            let resources = Resources { disk_mib: 0, ..spec.resources };
            may_exist(state, &VmSpec { resources, ..spec.clone() })
        }
        VmDisk::Volume { .. } => {
            if !spec.has_blank_disk {
                image_fits(state, spec)?;
            }
            may_exist(state, spec)
        }
        VmDisk::Ephemeral => {
            if spec.has_blank_disk {
                return Err(invalid("image", "is needed for an ephemeral disk"));
            }
            image_fits(state, spec)?;
            let image = state.usable_image(spec.image, spec.project)?;
            state.can_copy_snapshot(image)?;
            may_exist(state, spec)
        }
    }
}

/// Checks that the VM's name and MAC address are free, and that its project may have it.
pub(in crate::apply) fn may_exist(state: &State, spec: &VmSpec) -> Verdict {
    state.name_is_free(NameScope::Vms(spec.project), &spec.name, "vm")?;
    if state.derived.macs.contains_key(&spec.mac) {
        return Err(invalid("mac", "another VM has this hardware address"));
    }

    room_for("VMs", state.compute.vms.len(), VMS_MAX)?;
    let quota = state.known_project(spec.project)?.quota;
    if scp_mutant::on("quota-ignored") {
        return Ok(());
    }
    quota_suffices(quota, state.charged_usage(spec.project), spec.resources)
}

/// Whether a repeated request matches the existing VM. Fields that change later (power, reboots) and the MAC
/// address, which the API drew at random, are ignored.
fn is_repeated(existing: &VmSpec, asked: &VmSpec) -> bool {
    let VmSpec { power, reboots, mac, .. } = *existing;
    VmSpec { power, reboots, mac, ..asked.clone() } == *existing
}

fn spec_is_acceptable(level: scp_model::Level, spec: &VmSpec) -> Verdict {
    resources_within_bounds(spec.resources)?;
    let user_data_bytes = scp_model::encryption::secret::counted_len(level, &spec.user_data);
    if user_data_bytes > USER_DATA_BYTES_MAX {
        let why = format!("has {user_data_bytes} bytes, at most {USER_DATA_BYTES_MAX} fit");
        return Err(invalid("user_data", why));
    }
    if spec.ssh_keys.len() > SSH_KEYS_MAX {
        return Err(invalid("ssh_keys", format!("{} keys, at most {SSH_KEYS_MAX} fit", spec.ssh_keys.len())));
    }

    spec.ssh_keys.iter().try_for_each(|key| line_within("ssh_keys", key, SSH_KEY_BYTES_MAX))?;
    setup_is_acceptable(&spec.setup)?;

    // Bit 0 of the first byte marks a multicast address. Bit 1 marks a locally administered one.
    if spec.mac[0] & 0b11 != 0b10 {
        return Err(invalid("mac", "a VM's hardware address is locally administered and unicast"));
    }
    if spec.affinity.is_some() && spec.anti_affinity.is_some() {
        return Err(invalid("affinity", "a VM cannot be in an anti-affinity group too"));
    }
    if spec.reboots != 0 {
        return Err(invalid("reboots", "nothing was rebooted yet"));
    }
    Ok(())
}

pub(super) fn setup_is_acceptable(setup: &GuestSetup) -> Verdict {
    let Some(hash) = &setup.root_password_hash else { return Ok(()) };
    line_within("root_password", hash, 255)
}

/// Checks that the project can see the image, and that its disk fits the VM's.
pub(in crate::apply) fn image_fits(state: &State, spec: &VmSpec) -> Verdict {
    state.known_project(spec.project)?;
    let image = state.usable_image(spec.image, spec.project)?;
    let has = spec.resources.memory_mib;
    let needs = image.settings.min_memory_mib;
    if needs > has {
        let why = texts::image_needs_mib_vm_has(&image.name, &needs, &has);
        return Err(invalid("memory_mib", why));
    }

    let needs = image.disk_mib_min();
    if needs > spec.resources.disk_mib {
        let has = spec.resources.disk_mib;
        let why = texts::mib_less_than_mib_image(&has, &needs, &image.name);
        return Err(invalid("disk_mib", why));
    }

    Ok(())
}

fn quota_suffices(quota: Quota, usage: Usage, asked: Resources) -> Verdict {
    let Usage { vms, resources: used, images: _, keypairs: _ } = usage;
    let rows = [
        (QuotaResource::Vms, quota.vms, vms, 1),
        (QuotaResource::Vcpus, quota.vcpus, used.vcpus, asked.vcpus),
        (QuotaResource::MemoryMib, quota.memory_mib, used.memory_mib, asked.memory_mib),
        (QuotaResource::DiskMib, quota.disk_mib, used.disk_mib, asked.disk_mib),
    ];
    for (resource, limit, used, asked) in rows {
        QuotaRow { resource, limit, used, asked }.check()?;
    }
    Ok(())
}

pub(in crate::apply) fn insert(change: &mut Change<'_>, id: VmId, spec: &VmSpec) {
    let now = change.now();
    let status =
        VmStatus { phase: VmPhase::Pending, since: now, observed_generation: 0, message: None, failures: 0 };
    let state = &mut *change.state;
    state.derived.names.insert((NameScope::Vms(spec.project), spec.name.clone()), Subject::Vm(id));
    state.derived.macs.insert(spec.mac, id);
    derived::use_images(state, spec);

    let usage = state.derived.usage.get_mut(&spec.project).expect("a project has its usage");
    usage.vms += 1;
    usage.resources = usage.resources.plus(spec.resources);

    let spec = Arc::new(spec.clone());
    let vm = Vm::new(id, spec, status, now);
    state.derived.pending.insert((now, id));
    state.compute.vms.insert(id, vm);
}
