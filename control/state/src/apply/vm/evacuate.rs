//! Ends a VM's placement because its node is down or draining.

use scp_model::{Rejection, Subject, Unit, command::EvacuateVm, compliance::holding::Holding};

use crate::{
    apply::{Change, Effect, Verdict, check::stale},
    feasibility,
};

impl Effect for EvacuateVm {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let Some(vm) = change.state.compute.vms.get(&self.vm) else {
            return Err(stale(format!("{} is gone", Subject::Vm(self.vm))));
        };
        let Some(placement) = vm.placement else {
            return Err(stale(format!("vm {} is placed nowhere", vm.spec.name)));
        };
        if placement.epoch != self.epoch {
            return Err(Rejection::StaleEpoch { got: self.epoch.0, granted: placement.epoch.0 });
        }

        let node = change.state.known_node(placement.node)?;
        let is_misplaced =
            || feasibility::ban(change.state, Holding::Unit(Unit::Vm(self.vm)), node).is_some();
        if node.is_up() && !node.draining && !is_misplaced() {
            return Err(stale(format!("node {} is up and does not drain", node.profile.name)));
        }

        change.evacuate(self.vm);
        Ok(())
    }
}
