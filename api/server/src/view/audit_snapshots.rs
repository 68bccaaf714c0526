//! Shows a snapshot and a revert as the one action that the user has requested.

use std::collections::BTreeSet;

use scp_backend::audit::AuditEntry;
use scp_model::{
    Command, ImageId,
    operation::{OperationChange, Work},
    resource::Spec,
};
use scp_state::audit::AuditPrevious;

use super::audit_diff::unamended;

/// The snapshot or image to which an entry reverts a volume. The command is a change of the volume's spec.
pub(super) fn reverted_to(entry: &AuditEntry) -> Option<ImageId> {
    let Command::ChangeResource(change) = unamended(&entry.proposal.command) else { return None };
    let Some(AuditPrevious::Spec(previous)) = &entry.note.previous else { return None };
    match (&**previous, &change.spec) {
        (Spec::Volume(before), Spec::Volume(after)) if after.is_reverted_from(before) => after.image,
        _ => None,
    }
}

/// The indexes of the steps that a later one of these entries sums up. The steps of an unfinished snapshot are not among them.
pub(crate) fn steps(newest_first: &[AuditEntry]) -> BTreeSet<u64> {
    let mut images = BTreeSet::new();
    let mut snapshots = BTreeSet::new();
    let mut steps = BTreeSet::new();
    for entry in newest_first.iter().filter(|entry| entry.note.result.is_ok()) {
        let is_step = match unamended(&entry.proposal.command) {
            Command::RecordVmSnapshot(record) => {
                images.extend(record.images.keys().copied());
                snapshots.insert((record.vm, record.name.clone()));
                false
            }
            Command::CreateImage(create) => images.remove(&create.id),
            Command::RegisterImage(register) => images.remove(&register.id),
            Command::ChangeOperation(operation) => match &operation.change {
                OperationChange::Start { work: Work::SnapshotVm(work), .. } => {
                    snapshots.remove(&(work.vm, work.name.clone()))
                }
                _ => false,
            },
            _ => false,
        };
        if is_step {
            steps.insert(entry.index);
        }
    }
    steps
}
