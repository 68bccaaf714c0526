//! Binds a VM to a node, after verifying the scheduler's decision against the current state.
//!
//! # Guarantees
//! - Of two plans for one VM, or for a node's last free capacity, only one is applied: the second is
//!   stale.
//! - The epoch is this command's index, so it is above every earlier epoch.
//! - No VM runs twice: a VM is not granted again while a node that is up may still run it.
//! - The VM's volumes are opened with it: see [`volume`](crate::apply::volume).

use scp_model::{Subject, command::BindVm, texts, vm::VmPhase};

use crate::apply::{
    Change, Effect, Verdict,
    check::{stale, unfit},
};

impl Effect for BindVm {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let state = &*change.state;
        let Some(vm) = state.compute.vms.get(&self.vm) else {
            return Err(stale(format!("{} is gone", Subject::Vm(self.vm))));
        };
        let Some(node) = state.nodes.get(&self.node) else {
            return Err(stale(format!("{} is gone", Subject::Node(self.node))));
        };

        if vm.status.phase != VmPhase::Pending {
            return Err(stale(format!("vm {} is not pending but {:?}", vm.spec.name, vm.status.phase)));
        }
        if vm.generation != self.basis {
            return Err(stale(format!(
                "it was made for generation {}, this is {}",
                self.basis, vm.generation
            )));
        }

        if let Some(holdout) = state.holdout(vm.id) {
            let vm = &vm.spec.name;
            let node = &holdout.profile.name;
            return Err(stale(format!("node {node} has not yet removed vm {vm}")));
        }
        if let Some(volume) = state.lost_volume(vm.id) {
            return Err(stale(format!(
                "no node that is up has the latest contents of volume {}",
                volume.name
            )));
        }
        if let Some(holdout) = state.old_copy_on(vm.id) {
            let vm = &vm.spec.name;
            let node = &holdout.profile.name;
            return Err(stale(format!("node {node} has not yet removed an old copy of a volume of vm {vm}")));
        }

        if let Some(obstacle) = state.obstacle(vm, node) {
            return Err(unfit(texts::named_vm(&vm.spec.name), node, obstacle));
        }

        change.grant(self.vm, self.node);
        Ok(())
    }
}
