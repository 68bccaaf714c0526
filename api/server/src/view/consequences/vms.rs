//! VMs that stop, restart, move or change their hardware.

use scp_model::{
    Kind, ResourceKey, Subject, Text, VmId,
    network::spec::{FloatingIp, Port},
    unit::sandbox::Power,
    vm::{
        Vm, VmPhase,
        control::VmTask,
        hardware::{CdDrive, Hardware},
    },
    volume::Volume,
};
use scp_state::State;

use super::{Effect, Object, Report, lifecycle::Existence, object::titled, tables::rows};
use crate::texts;

pub(super) fn report(out: &mut Report<'_>) {
    let before = out.before;
    let after = out.after;
    for row in rows(&before.compute.vms, &after.compute.vms) {
        let Some(old) = row.old else {
            report_return(out, *row.key);
            continue;
        };
        let vm = out.object(Subject::Vm(old.id));
        if let Some(text) = interruption(&vm, old, row.new) {
            out.add(Effect::Interrupts, &vm, text);
        }

        let Some(new) = row.new else { continue };
        if old.spec.hardware.has_tpm && !new.spec.hardware.has_tpm {
            out.add(Effect::Replaces, &vm, texts::would_lose_tpm(&vm));
        }
        if new.spec.hardware.has_tpm && new.spec.hardware.updates_cas && !old.spec.hardware.updates_cas {
            out.add(Effect::Changes, &vm, texts::would_ask_for_recovery_key(&vm));
        }
        if old.spec.power == Power::Stopped && new.spec.power == Power::Running {
            out.add(Effect::Changes, &vm, texts::would_start(&vm));
        }

        let size = |vm: &Vm| (vm.spec.resources.vcpus, vm.spec.resources.memory_mib);
        if size(old) != size(new) && after.compute.sizes.contains_key(&new.id) {
            out.add(Effect::Changes, &vm, texts::would_resize_at_start(&vm));
        }
        if old.spec.power == Power::Running && old.node().is_some() {
            report_hardware(out, &vm, old.spec.hardware, new.spec.hardware);
        }
    }
}

fn interruption(vm: &Object, old: &Vm, new: Option<&Vm>) -> Option<Text> {
    if old.spec.power == Power::Stopped {
        // A forced stop also ends a shutdown that is in progress.
        let is_on = old.node().is_some() && old.status.phase != VmPhase::Stopped;
        let is_forced = !old.control.is_stop_forced && new.is_some_and(|new| new.control.is_stop_forced);
        return (is_on && is_forced).then(|| texts::would_cut_power(vm));
    }
    let Some(new) = new else { return Some(texts::would_stop(vm)) };

    if new.spec.power == Power::Stopped {
        Some(if new.control.is_stop_forced { texts::would_cut_power(vm) } else { texts::would_stop(vm) })
    } else if new.spec.reboots != old.spec.reboots && new.control.task == Some(VmTask::HardReboot) {
        Some(texts::would_reset(vm))
    } else if new.spec.reboots != old.spec.reboots || (old.node().is_some() && new.node() != old.node()) {
        Some(texts::would_restart(vm))
    } else if new.control.is_paused && !old.control.is_paused {
        Some(texts::would_pause(vm))
    } else if new.migration().is_some() && old.migration().is_none() {
        Some(texts::would_migrate(vm))
    } else {
        None
    }
}

/// Reports the hardware that a running guest does not get yet. Only the CD in an existing drive changes immediately.
fn report_hardware(out: &mut Report<'_>, vm: &Object, old: Hardware, new: Hardware) {
    let gains_drive = old.cd_drive == CdDrive::Absent && new.cd_drive != CdDrive::Absent;
    let loses_drive = old.cd_drive != CdDrive::Absent && new.cd_drive == CdDrive::Absent;
    let with_old_drive = Hardware { cd_drive: old.cd_drive, ..new };

    if gains_drive {
        out.add(Effect::Changes, vm, texts::would_get_cd_drive_at_start(vm));
    }
    if loses_drive || with_old_drive != old {
        out.add(Effect::Changes, vm, texts::would_change_hardware_at_start(vm));
    }
}

/// Reports how the guests of deleted VMs end. In `requested`, their deletion has not finished yet.
pub(super) fn report_shutdowns(out: &mut Report<'_>, requested: &State) {
    let before = out.before;
    let after = out.after;
    for row in rows(&before.compute.vms, &requested.compute.vms) {
        let Some((old, new)) = row.both() else { continue };
        if old.spec.power == Power::Stopped || !new.is_deleting() {
            continue;
        }

        // A guest gets time to shut down only for disks that outlast it.
        let vm = out.object(Subject::Vm(old.id));
        let mut disks = before.each::<Volume>().filter(|(_, volume)| volume.vm == Some(old.id));
        let has_time = disks.any(|(disk, _)| match Existence::of(after, Subject::Resource(disk.key())) {
            Existence::Live => true,
            Existence::Trashed { .. } => !new.control.is_stop_forced,
            Existence::Absent => false,
        });
        let text = if has_time { texts::would_shut_down_first(&vm) } else { texts::would_cut_power(&vm) };
        out.add(Effect::Interrupts, &vm, text);
    }
}

/// Reports the disks, ports and floating IPs that a VM from the trash does not get back.
fn report_return(out: &mut Report<'_>, id: VmId) {
    let before = out.before;
    let after = out.after;
    let Some(deleted) = before.trashed(Subject::Vm(id)).and_then(|entry| entry.deleted_vm()) else { return };
    let mut missing = Vec::new();

    for disk in &deleted.disks {
        if after.spec_of::<Volume>(disk.id).is_none_or(|volume| volume.vm != Some(id)) {
            let key = ResourceKey { kind: Kind::Volume, id: disk.id };
            missing.push(titled(Subject::Resource(key), &disk.name));
        }
    }
    for part in &deleted.parts {
        let key = ResourceKey { kind: part.spec.kind(), id: part.id };
        if !after.resources.contains_key(&key) {
            missing.push(titled(Subject::Resource(key), &part.name));
        }
    }

    for key in deleted.attached.iter().filter(|key| key.kind == Kind::Port) {
        if after.spec_of::<Port>(key.id).is_none_or(|port| port.vm != Some(id)) {
            missing.push(Text::of(&out.resource(Kind::Port, key.id)));
        }
    }
    for &(floating, port) in &deleted.floating_ips {
        if after.spec_of::<FloatingIp>(floating).is_none_or(|spec| spec.port != Some(port)) {
            missing.push(Text::of(&out.resource(Kind::FloatingIp, floating)));
        }
    }

    let vm = out.object(Subject::Vm(id));
    for part in missing {
        out.add(Effect::Interrupts, &vm, texts::would_return_without(&vm, &part));
    }
}
