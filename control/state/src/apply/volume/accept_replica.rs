//! An administrator lets a volume continue with a damaged replica. The other replicas stay in sync until a head has selected
//! the accepted one: a better replica that returns before then is still preferred.

use scp_model::{
    EventKind, Kind, Rejection, ResourceKey, Subject, command::AcceptReplica, texts, volume::Defect,
};

use crate::{
    apply::{Change, Effect, Verdict, check::invalid},
    resources,
};

impl Effect for AcceptReplica {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let state = &*change.state;
        let subject = Subject::Resource(ResourceKey { kind: Kind::Volume, id: self.volume });
        state.is_not_filling(self.volume)?;

        let (volume, status) =
            state.volume_with_status(self.volume).ok_or(Rejection::NotFound { subject })?;
        let name = state.name_of(subject).ok_or(Rejection::NotFound { subject })?;
        let node = &state.known_node(self.node)?.profile.name;
        let see = format!("see: scpctl volume show {name}");
        let refuse = |why: String| Err(invalid("node", texts::clauses(&why, &see)));
        if state.data_loss(self.volume).is_none() {
            return refuse(format!("volume {name} does not wait because of a damaged replica"));
        }

        let Some(replica) = status.replicas.get(&self.node).filter(|replica| replica.is_in_sync) else {
            return refuse(format!("{node} has no replica of volume {name} that was in sync"));
        };
        if !state.is_there(self.node, replica) {
            return refuse(texts::replica_on(&node, &texts::unreachable()).into());
        }
        if replica.defect == Some(Defect::Missing) {
            return refuse(format!("the replica on {node} is missing, so there is nothing to continue with"));
        }

        // The VM must be stopped, because a running guest has cached data that the replica lacks.
        if let Some(vm) = volume.vm {
            resources::is_stopped(state, self.volume, vm)?;
        }

        let project = state.project_of(subject);
        let status = change.state.storage.volumes.get_mut(&self.volume).expect("the volume was found above");
        status.replicas.get_mut(&self.node).expect("the replica was found above").accepted =
            Some(change.index);
        change.record_replacement(self.volume);
        change.event(subject, project, EventKind::ReplicaAccepted { node: self.node });
        Ok(())
    }
}
