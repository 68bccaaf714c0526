//! Pauses, hard reboots, locks, rebuilds and resizes with confirmation: see [`scp_model::vm::control`].
//!
//! # Guarantees
//! - An action takes effect completely or not at all.
//! - An action never moves a VM off a node that is down, where it may still run.

use std::sync::Arc;

use scp_model::{
    EventKind, ImageId, Kind, Level, Rejection, ResourceKey, Resources, Subject, VmId,
    command::{ControlVm, VmSize},
    message,
    resource::Spec,
    unit::sandbox::Power,
    vm::{
        GuestSetup, Vm, VmPhase, VmSpec,
        control::{PendingResize, VmAction, VmControl, VmEvent, VmTask},
    },
    volume::Volume,
};

use super::{
    create::{image_fits, setup_is_acceptable},
    power::wrong_state,
};
use crate::{
    State,
    apply::{Change, Effect, Verdict, check::invalid},
    resources::{self, Draft},
};

/// Maximum shutdown timeout. A guest that ignores the request delays a drain for this long.
const SHUTDOWN_TIMEOUT_S_MAX: u32 = 24 * 3600;

impl Effect for ControlVm {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let vm = change.state.known_vm(self.vm)?.clone();
        // Allow `PowerOff` for a VM that is being deleted, because the deletion may be waiting for the guest to shut down.
        if vm.is_deleting() && self.action != VmAction::PowerOff {
            return Err(wrong_state(&vm, "being deleted"));
        }

        // Allow a rebuilt city to restore the firmware of a locked VM, because the VM is restored with its
        // lock.
        let is_recovery = matches!(self.action, VmAction::RestoreFirmware(_)) && vm.placement.is_none();
        let ignores_lock =
            matches!(self.action, VmAction::Lock | VmAction::Unlock | VmAction::AddOwnGroup(_));
        if !is_recovery && !ignores_lock {
            change.state.is_unlocked(vm.id)?;
        }

        change.whole(|change| match &self.action {
            VmAction::Pause => change.pause(&vm),
            VmAction::Unpause => change.unpause(&vm),
            VmAction::HardReboot => change.hard_reboot(&vm),
            VmAction::PowerOff => {
                if !vm.control.is_stop_forced || vm.spec.power == Power::Running {
                    change.set_power(vm.id, Power::Stopped);
                    change.control(vm.id).is_stop_forced = true;
                }
                Ok(())
            }
            VmAction::SetShutdownTimeout(seconds) => {
                if seconds.is_some_and(|seconds| !(1..=SHUTDOWN_TIMEOUT_S_MAX).contains(&seconds)) {
                    return Err(message::shutdown_timeout_out_of_range().invalid("shutdown_timeout_s"));
                }
                change.control(vm.id).shutdown_timeout_s = *seconds;
                Ok(())
            }
            VmAction::Lock | VmAction::Unlock => {
                let is_locked = self.action == VmAction::Lock;
                let was_locked = std::mem::replace(&mut change.control(vm.id).is_locked, is_locked);
                if is_locked != was_locked {
                    change.vm_event(&vm, if is_locked { VmEvent::Locked } else { VmEvent::Unlocked });
                }
                Ok(())
            }
            VmAction::Rebuild(image, setup) => {
                change.rebuild(&vm, *image)?;
                change.set_up(vm.id, setup)
            }
            VmAction::RestoreFirmware(stores) => change.restore_stores(&vm, stores),
            VmAction::SetUp(setup) => change.set_up(vm.id, setup),
            VmAction::Resize(size) => change.begin_resize(&vm, size),
            VmAction::ConfirmResize => change.confirm_resize(&vm),
            VmAction::RevertResize => change.revert_resize(&vm),
            VmAction::AddOwnGroup(own) => change.add_own_group(&vm, own),
            VmAction::AddPort(port) => change.add_port(vm.id, port),
            VmAction::RemovePort(port) => change.remove_port(vm.id, *port),
        })
    }
}

impl State {
    /// How long a guest has to shut down before it is powered off.
    pub fn shutdown_timeout_s(&self, id: VmId) -> u32 {
        let own = self.compute.vms.get(&id).and_then(|vm| vm.control.shutdown_timeout_s);
        own.unwrap_or(self.settings.shutdown_timeout_s)
    }

    pub(in crate::apply) fn is_unlocked(&self, id: VmId) -> Verdict {
        let locked = self.compute.vms.get(&id).filter(|vm| vm.control.is_locked);
        locked.map_or(Ok(()), |vm| Err(wrong_state(vm, "locked")))
    }

    pub(in crate::apply) fn is_not_paused(&self, id: VmId) -> Verdict {
        let paused = self.compute.vms.get(&id).filter(|vm| vm.control.is_paused);
        paused.map_or(Ok(()), |vm| Err(wrong_state(vm, "paused")))
    }
}

impl Change<'_> {
    pub(super) fn vm_mut(&mut self, id: VmId) -> &mut Vm {
        self.state.compute.vms.get_mut(&id).expect("a VM that is controlled is known")
    }

    fn control(&mut self, id: VmId) -> &mut VmControl {
        &mut self.vm_mut(id).control
    }

    pub(super) fn vm_event(&mut self, vm: &Vm, event: VmEvent) {
        self.event(Subject::Vm(vm.id), Some(vm.spec.project), EventKind::Vm(event));
    }

    /// Records a task that restarts the guest. The restart also ends a pause.
    pub(super) fn begin_task(&mut self, id: VmId, task: VmTask) {
        if self.state.level >= Level::THIRD {
            let control = self.control(id);
            control.task = Some(task);
            control.is_paused = false;
        }
    }

    /// Processes the status that the VM's node has reported.
    pub(in crate::apply) fn settle_task(&mut self, id: VmId) {
        let now = self.now();
        let level = self.state.level;

        let vm = self.vm_mut(id);
        let phase = vm.status.phase;
        let is_at_rest = matches!(phase, VmPhase::Running | VmPhase::Stopped | VmPhase::Crashed);
        if is_at_rest && vm.status.observed_generation == vm.generation {
            vm.control.task = None;
        }
        if phase == VmPhase::Running && level >= Level::THIRD {
            vm.control.launched_at.get_or_insert(now);
        }
    }

    fn pause(&mut self, vm: &Vm) -> Verdict {
        if vm.control.is_paused {
            return Ok(());
        }
        if vm.spec.power != Power::Running || vm.status.phase != VmPhase::Running {
            return Err(wrong_state(vm, "not running"));
        }

        self.control(vm.id).is_paused = true;
        self.vm_mut(vm.id).generation += 1;
        self.vm_event(vm, VmEvent::Paused);
        Ok(())
    }

    fn unpause(&mut self, vm: &Vm) -> Verdict {
        if vm.spec.power != Power::Running {
            return Err(wrong_state(vm, "stopped"));
        }

        if vm.control.is_paused {
            self.control(vm.id).is_paused = false;
            self.vm_mut(vm.id).generation += 1;
            self.vm_event(vm, VmEvent::Unpaused);
        }

        Ok(())
    }

    fn hard_reboot(&mut self, vm: &Vm) -> Verdict {
        if vm.status.phase == VmPhase::Pending {
            return Err(wrong_state(vm, "not placed yet"));
        }

        if vm.spec.power == Power::Stopped {
            self.start_vm(vm.id);
        } else {
            self.take_up_size(vm.id);
        }

        self.count_reboot(vm.id, VmTask::HardReboot);
        Ok(())
    }

    fn rebuild(&mut self, vm: &Vm, image: ImageId) -> Verdict {
        let state = &*self.state;
        state.is_unprotected(Subject::Vm(vm.id))?;
        has_no_pending_resize(vm)?;

        let node = vm.node().and_then(|node| state.nodes.get(&node));
        if node.is_some_and(|node| !node.is_up()) {
            return Err(wrong_state(vm, "on a server that is down"));
        }
        if state.boot_volume_of(vm.id).is_some() {
            return Err(invalid("vm", "boots from a volume that was not created with it"));
        }

        image_fits(state, &VmSpec { image, ..(*vm.spec).clone() })?;
        let known = state.compute.images.get(&image).expect("the image was checked above");
        let name = known.name.clone();
        if state.root_of(vm.id).is_none() {
            state.can_copy_snapshot(known)?;
        }

        if !state.is_image_reachable(known) {
            let why = format!("no server that is up has image {name}; see: scpctl image show {name}");
            return Err(invalid("image", why));
        }

        // A new placement also gives the VM a new ephemeral disk.
        self.revoke(vm.id, VmPhase::Pending);
        self.reset_root(vm.id, image)?;
        self.replace_spec(vm, VmSpec { image, has_blank_disk: false, ..(*vm.spec).clone() });
        self.vm_mut(vm.id).generation += 1;
        self.begin_task(vm.id, VmTask::Rebuild);
        self.vm_event(vm, VmEvent::Rebuilt { image: name });
        Ok(())
    }

    fn set_up(&mut self, vm: VmId, setup: &GuestSetup) -> Verdict {
        setup_is_acceptable(setup)?;
        Arc::make_mut(&mut self.vm_mut(vm).spec).setup = setup.clone();
        Ok(())
    }

    fn reset_root(&mut self, vm: VmId, image: ImageId) -> Verdict {
        let Some(id) = self.state.root_of(vm) else { return Ok(()) };
        let root = self.state.known_resource(ResourceKey { kind: Kind::Volume, id })?;
        let volume = *self.state.spec_of::<Volume>(id).expect("the disk of a VM is a volume");
        // A revert to the same image leaves `image` unchanged, so the counter signals it.
        let reverts = volume.reverts + u64::from(volume.image == Some(image));
        let draft = Draft { id, name: &root.name, project: root.project, before: Some(&root.spec) };
        let asked = Spec::Volume(Volume { image: Some(image), reverts, ..volume });
        let spec = resources::complete(self.state, &draft, asked)?;
        self.respec(root.key(), spec);
        Ok(())
    }

    fn begin_resize(&mut self, vm: &Vm, size: &VmSize) -> Verdict {
        has_no_pending_resize(vm)?;
        let previous = VmSize { flavor: vm.spec.flavor.clone(), resources: vm.spec.resources };
        let disk_mib = size.resources.disk_mib.max(previous.resources.disk_mib);
        self.restart_with(vm, size, VmTask::Resize)?;
        self.control(vm.id).resize = Some(Box::new(PendingResize { previous, disk_mib }));
        Ok(())
    }

    fn confirm_resize(&mut self, vm: &Vm) -> Verdict {
        let pending = self.take_resize(vm)?;
        let resources = Resources { disk_mib: pending.disk_mib, ..vm.spec.resources };
        self.resize_vm(vm.id, &VmSize { flavor: vm.spec.flavor.clone(), resources })?;
        self.vm_event(vm, VmEvent::ResizeConfirmed);
        Ok(())
    }

    fn revert_resize(&mut self, vm: &Vm) -> Verdict {
        let pending = self.take_resize(vm)?;
        self.restart_with(vm, &pending.previous, VmTask::RevertResize)?;
        self.vm_event(vm, VmEvent::ResizeReverted);
        Ok(())
    }

    fn take_resize(&mut self, vm: &Vm) -> Result<Box<PendingResize>, Rejection> {
        self.control(vm.id).resize.take().ok_or_else(|| wrong_state(vm, "not being resized"))
    }

    /// Applies the vCPUs and memory of `size`, restarting a running guest if needed. The disk is unchanged.
    fn restart_with(&mut self, vm: &Vm, size: &VmSize, task: VmTask) -> Verdict {
        // A paused guest cannot shut down.
        self.state.is_not_paused(vm.id)?;
        let resources = Resources { disk_mib: vm.spec.resources.disk_mib, ..size.resources };
        self.resize_vm(vm.id, &VmSize { flavor: size.flavor.clone(), resources })?;

        if vm.spec.power == Power::Stopped || !self.state.compute.sizes.contains_key(&vm.id) {
            return Ok(());
        }
        if self.state.root_of(vm.id).is_none() {
            return Err(wrong_state(vm, "running with an ephemeral disk"));
        }

        self.take_up_size(vm.id);
        if self.state.compute.sizes.contains_key(&vm.id) {
            return Err(wrong_state(vm, "running and unable to move to a server with room"));
        }

        self.begin_task(vm.id, task);
        Ok(())
    }
}

pub(super) fn has_no_pending_resize(vm: &Vm) -> Verdict {
    if vm.control.resize.is_some() {
        return Err(wrong_state(vm, "waiting for the confirmation of a resize"));
    }
    Ok(())
}
