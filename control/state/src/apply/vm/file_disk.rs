//! Converts VM disks that were local files at the first level (format version) into volumes, with their contents.
//!
//! ```text
//!   off, then started on the same node ─▶ a volume whose first replica is the file
//!   placed again                       ─▶ a new volume: the file stayed behind
//! ```
//! Until then such a VM works as before: its disk is lost with its server.

use scp_model::{Unit, VmId, unit::sandbox::Placement, volume::REPLICAS};

use super::change::is_off;
use crate::{
    apply::{Change, Verdict},
    derived,
};

impl Change<'_> {
    /// Gives a VM that still has a local disk file a new root volume instead. Called when the VM is about to
    /// be placed, and has no data on any node.
    pub(in crate::apply) fn begin_disk(&mut self, id: VmId) {
        if self.state.compute.file_disks.contains(&id) {
            // If the project's volume quota is exhausted, the VM keeps using a local disk file.
            let _ = self.whole(|change| {
                change.state.compute.file_disks.remove(&id);
                change.make_root(id, REPLICAS)
            });
        }
    }

    /// Converts a stopped VM's local disk file into a volume, keeping its data. Called when the VM is about
    /// to start on its previous node.
    pub(super) fn keep_disk(&mut self, id: VmId) {
        let vm = self
            .state
            .compute
            .vms
            .get(&id)
            .filter(|vm| self.state.compute.file_disks.contains(&id) && is_off(vm));

        let is_up = |at: &Placement| self.state.nodes.get(&at.node).is_some_and(scp_model::node::Node::is_up);
        if let Some(at) = vm.and_then(|vm| vm.placement).filter(is_up) {
            let _ = self.whole(|change| change.make_volume_of_file(id, at));
        }
    }

    fn make_volume_of_file(&mut self, id: VmId, at: Placement) -> Verdict {
        let vm = self.state.known_vm(id)?.clone();
        // From now on, the VM's disk space and image use on its node are charged to its volume.
        let had = self.state.takes(&vm);
        derived::unseat(self.state, Unit::Vm(id), at.node);
        self.state.compute.file_disks.remove(&id);
        self.make_root(id, REPLICAS)?;
        derived::seat(self.state, Unit::Vm(id), at.node);

        let has = self.state.takes(&vm);
        let allocated = self.state.derived.allocated.get_mut(&at.node).expect("a node has its sum");
        *allocated = allocated.minus(had).plus(has);

        let volume = self.state.root_of(id).expect("the volume was made above");
        self.begin_as(volume, id, at);
        Ok(())
    }
}
