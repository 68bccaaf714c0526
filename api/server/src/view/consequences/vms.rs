//! VMs that stop, restart, move or change their hardware.

use scp_model::{Subject, Text, unit::sandbox::Power, vm::Vm};

use super::{Effect, Object, Report, tables::rows};
use crate::texts;

pub(super) fn report(out: &mut Report<'_>) {
    let (before, after) = (out.before, out.after);
    for row in rows(&before.compute.vms, &after.compute.vms) {
        let Some(old) = row.old else { continue };
        let vm = out.object(Subject::Vm(old.id));
        if let Some(text) = interruption(&vm, old, row.new) {
            out.add(Effect::Interrupts, &vm, text);
        }

        let Some(new) = row.new else { continue };
        if old.spec.hardware.has_tpm && !new.spec.hardware.has_tpm {
            out.add(Effect::Replaces, &vm, texts::would_lose_tpm(&vm));
        }
        if old.spec.power == Power::Stopped && new.spec.power == Power::Running {
            out.add(Effect::Changes, &vm, texts::would_start(&vm));
        }

        let size = |vm: &Vm| (vm.spec.resources.vcpus, vm.spec.resources.memory_mib);
        if size(old) != size(new) && after.compute.sizes.contains_key(&new.id) {
            out.add(Effect::Changes, &vm, texts::would_resize_at_start(&vm));
        }
    }
}

fn interruption(vm: &Object, old: &Vm, new: Option<&Vm>) -> Option<Text> {
    if old.spec.power == Power::Stopped {
        return None;
    }
    let Some(new) = new else { return Some(texts::would_stop(vm)) };

    if new.spec.power == Power::Stopped {
        Some(if new.control.is_stop_forced { texts::would_cut_power(vm) } else { texts::would_stop(vm) })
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
