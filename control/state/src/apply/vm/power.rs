//! Power changes and reboots that a VM's owner requests.

use std::sync::Arc;

use scp_model::{
    EventKind, Rejection, Subject, VmId,
    command::{RebootVm, SetVmPower},
    unit::sandbox::Power,
    vm::{Vm, VmPhase, control::VmTask},
};

use crate::apply::{Change, Effect, Verdict};

impl Effect for SetVmPower {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let vm = change.state.known_vm(self.vm)?;
        if vm.is_deleting() {
            return Err(wrong_state(vm, "being deleted"));
        }

        change.state.is_unlocked(self.vm)?;
        match self.power {
            _ if vm.spec.power == self.power => {}
            Power::Running => change.start_vm(self.vm),
            Power::Stopped => change.set_power(self.vm, Power::Stopped),
        }

        Ok(())
    }
}

impl Effect for RebootVm {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let vm = change.state.known_vm(self.vm)?;
        match vm.status.phase {
            VmPhase::Deleting => return Err(wrong_state(vm, "being deleted")),
            VmPhase::Pending => return Err(wrong_state(vm, "not placed yet")),
            VmPhase::Bound
            | VmPhase::Starting
            | VmPhase::Running
            | VmPhase::Stopping
            | VmPhase::Stopped
            | VmPhase::Crashed => {}
        }

        if vm.spec.power == Power::Stopped {
            return Err(wrong_state(vm, "stopped"));
        }

        change.state.is_unlocked(self.vm)?;
        change.take_up_size(self.vm);
        change.count_reboot(self.vm, VmTask::Reboot);
        Ok(())
    }
}

impl Change<'_> {
    pub(super) fn start_vm(&mut self, id: VmId) {
        self.take_up_size(id);
        self.keep_disk(id);
        self.close_disk_slots(id);
        self.set_power(id, Power::Running);
    }

    pub(super) fn count_reboot(&mut self, id: VmId, task: VmTask) {
        let vm = self.state.compute.vms.get_mut(&id).expect("a VM that is rebooted is known");
        Arc::make_mut(&mut vm.spec).reboots += 1;
        vm.generation += 1;
        let project = vm.spec.project;
        self.begin_task(id, task);
        self.close_disk_slots(id);
        self.event(Subject::Vm(id), Some(project), EventKind::VmRebootAsked);
    }

    pub(in crate::apply) fn set_power(&mut self, id: VmId, power: Power) {
        let vm = self.state.compute.vms.get_mut(&id).expect("a VM whose power is set is known");
        Arc::make_mut(&mut vm.spec).power = power;
        vm.control.is_paused = false;
        vm.control.is_stop_forced = false;
        vm.generation += 1;
        let project = vm.spec.project;
        self.event(Subject::Vm(id), Some(project), EventKind::VmPowerSet { power });
    }
}

pub(in crate::apply) fn wrong_state(vm: &Vm, state: &str) -> Rejection {
    Rejection::WrongState { subject: Subject::Vm(vm.id), state: state.into() }
}
