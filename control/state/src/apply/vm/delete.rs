//! Deletes a VM.
//!
//! The VM's placement becomes an eviction. The record stays in `Deleting` while a node that is up
//! still has to remove the VM; quota and name are released with the record. Deletion does not wait for nodes
//! that are down: their evictions remain.

use scp_model::{EventKind, Subject, VmId, command::DeleteVm, vm::VmPhase};

use crate::apply::{Change, Effect, Verdict};

impl Effect for DeleteVm {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        change.state.is_unprotected(Subject::Vm(self.vm))?;
        change.state.is_unlocked(self.vm)?;
        let is_deleting = change.state.known_vm(self.vm)?.is_deleting();

        // A final deletion overrides a pending move to the trash.
        change.state.compute.vms.get_mut(&self.vm).expect("the VM was found above").goes_to_trash = false;
        if !is_deleting {
            change.begin_deletion(self.vm);
        }

        Ok(())
    }
}

impl Change<'_> {
    pub(in crate::apply) fn begin_deletion(&mut self, id: VmId) {
        let project = self.state.project_of(Subject::Vm(id));
        self.state.note_deletion(Subject::Vm(id));
        self.revoke(id, VmPhase::Deleting);
        self.event(Subject::Vm(id), project, EventKind::VmDeletionStarted);
        self.settle_deletion(id);
    }
}
