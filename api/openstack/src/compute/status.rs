//! A VM's phase, power and task as Nova's status.

use scp_model::{
    unit::sandbox::Power,
    vm::{Vm, VmPhase, control::VmTask},
};
use scp_state::State;

use crate::{Fault, Result};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Status {
    pub(super) status: &'static str,
    pub(super) vm_state: &'static str,
    pub(super) task_state: Option<&'static str>,
}

const fn settled(status: &'static str, vm_state: &'static str) -> Status {
    Status { status, vm_state, task_state: None }
}

const ACTIVE: Status = settled("ACTIVE", "active");
const SHUTOFF: Status = settled("SHUTOFF", "stopped");
const BUILD: Status = settled("BUILD", "building");

impl Status {
    pub(super) fn of(state: &State, vm: &Vm) -> Self {
        let phase = vm.status.phase;
        let control = &vm.control;
        let is_stopped = vm.spec.power == Power::Stopped;
        let is_executed = vm.status.observed_generation == vm.generation;

        let is_unreachable =
            vm.node().and_then(|node| state.nodes.get(&node)).is_some_and(|node| !node.is_up());

        // Several of these conditions can hold at once. The first one decides.
        if phase == VmPhase::Deleting {
            // Keep reporting `SHUTOFF` or `ACTIVE` during deletion, because Terraform expects one of them
            // until the server is gone.
            let status = if is_stopped { SHUTOFF } else { ACTIVE };
            return status.during("deleting");
        }
        if !is_unreachable && let Some(task) = control.task {
            return Self::of_task(task);
        }
        if is_unreachable && !is_stopped {
            return settled("UNKNOWN", "active");
        }
        if phase == VmPhase::Crashed && !is_stopped {
            return settled("ERROR", "error");
        }
        if control.migration.as_ref().is_some_and(|migration| migration.is_in_progress()) {
            let vm_state = if control.is_paused { "paused" } else { "active" };
            return settled("MIGRATING", vm_state).during("migrating");
        }
        if control.resize.is_some() {
            return settled("VERIFY_RESIZE", "resized");
        }
        if is_stopped {
            let is_still_up = matches!(phase, VmPhase::Running | VmPhase::Stopping);
            return if is_still_up { ACTIVE.during("powering-off") } else { SHUTOFF };
        }

        match phase {
            VmPhase::Running if control.is_paused && is_executed => settled("PAUSED", "paused"),
            VmPhase::Running if control.is_paused => ACTIVE.during("pausing"),
            VmPhase::Running => ACTIVE,
            VmPhase::Pending if control.launched_at.is_none() => BUILD.during("scheduling"),
            VmPhase::Bound | VmPhase::Starting if control.launched_at.is_none() => BUILD.during("spawning"),
            // The VM was just started, or is failing over. `Crashed` and `Deleting` were handled above.
            VmPhase::Pending
            | VmPhase::Bound
            | VmPhase::Starting
            | VmPhase::Stopping
            | VmPhase::Stopped
            | VmPhase::Crashed
            | VmPhase::Deleting => SHUTOFF.during("powering-on"),
        }
    }

    fn of_task(task: VmTask) -> Self {
        let (status, task_state) = match task {
            VmTask::Reboot => ("REBOOT", "rebooting"),
            VmTask::HardReboot => ("HARD_REBOOT", "rebooting_hard"),
            VmTask::Rebuild => ("REBUILD", "rebuilding"),
            VmTask::Resize => ("RESIZE", "resize_finish"),
            VmTask::RevertResize => ("REVERT_RESIZE", "resize_reverting"),
        };
        settled(status, "active").during(task_state)
    }

    fn during(self, task_state: &'static str) -> Self {
        Self { task_state: Some(task_state), ..self }
    }

    pub(super) fn power_state(self, vm: &Vm) -> u8 {
        const NO_STATE: u8 = 0;
        const RUNNING: u8 = 1;
        const PAUSED: u8 = 3;
        const SHUTDOWN: u8 = 4;
        const CRASHED: u8 = 6;

        match self.status {
            "BUILD" | "UNKNOWN" => NO_STATE,
            "PAUSED" => PAUSED,
            _ => match vm.status.phase {
                VmPhase::Running | VmPhase::Stopping => RUNNING,
                VmPhase::Crashed => CRASHED,
                VmPhase::Pending
                | VmPhase::Bound
                | VmPhase::Starting
                | VmPhase::Stopped
                | VmPhase::Deleting => SHUTDOWN,
            },
        }
    }

    pub(super) fn has_progress(self) -> bool {
        matches!(self.status, "ACTIVE" | "BUILD" | "REBUILD" | "RESIZE" | "VERIFY_RESIZE")
    }

    /// Refuses an action unless the server has one of these statuses and no task in progress.
    pub(super) fn allows(self, action: &str, statuses: &[&str]) -> Result<()> {
        let state = match self.task_state {
            None if statuses.contains(&self.status) => return Ok(()),
            None => format!("vm_state {}", self.vm_state),
            Some(task_state) => format!("task_state {task_state}"),
        };
        Err(Fault::conflict(format!("Cannot '{action}' the instance while it is in {state}.")))
    }
}
