//! Clients that take a snapshot of a VM, stop it, revert it twice and start it again.

use std::collections::VecDeque;

use scp_model::{
    Command, ImageId, NodeId, ResourceId, VmId,
    command::{AcceptReplica, RecordVmSnapshot, RevertVm, SetVmPower},
    unit::sandbox::Power,
    vm::snapshot::{SnapshotConsistency, SourceVolume},
};
use scp_state::State;

use crate::workload::name;

/// Builds the commands that snapshot, stop, revert and restart a VM. The volumes are filled in by [`complete`].
pub fn round(vm: VmId, image: ImageId, number: u64) -> VecDeque<Command> {
    let snapshot = name(&format!("snapshot-{number}"));
    let source = SourceVolume { id: ResourceId::default(), name: name("root"), is_root: true };
    let record = RecordVmSnapshot {
        vm,
        name: snapshot.clone(),
        taken_at: Default::default(),
        consistency: SnapshotConsistency::Crash,
        images: [(image, source)].into(),
    };

    let revert = Command::RevertVm(RevertVm { vm, snapshot });
    let power = |power| Command::SetVmPower(SetVmPower { vm, power });
    let accept = AcceptReplica { volume: ResourceId::default(), node: NodeId::default() };
    [
        power(Power::Stopped),
        Command::RecordVmSnapshot(Box::new(record)),
        Command::AcceptReplica(accept),
        revert.clone(),
        revert,
        power(Power::Running),
    ]
    .into()
}

/// Completes a command with the values that the real API would look up in the state.
pub fn complete(command: &mut Command, state: &State) {
    if let Command::RecordVmSnapshot(record) = command {
        let root = state.root_of(record.vm).unwrap_or_default();
        record.images.values_mut().for_each(|source| source.id = root);
    }

    if let Command::AcceptReplica(accept) = command {
        // Choose a volume that has lost data, if any. For an intact volume, the state must refuse the command.
        let volume = state.storage.volumes.iter().max_by_key(|(id, _)| state.data_loss(**id).is_some());
        if let Some((id, status)) = volume {
            (accept.volume, accept.node) = (*id, status.in_sync().next().unwrap_or_default());
        }
    }
}
