//! Adds a volume's replica to a node or removes it, if the scheduler's plan still fits the state.

use scp_model::{Subject, Unit, command::AssignReplica, message, volume::REPLICAS_MAX};

use crate::{
    apply::{
        Change, Effect, Verdict,
        check::{stale, unfit},
    },
    feasibility::{self, Room},
};

impl Effect for AssignReplica {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let state = &*change.state;
        let Some((volume, status)) = state.volume_with_status(self.volume) else {
            return Err(stale(format!("{} is gone", Unit::Replica(self.volume).subject())));
        };

        let Some(node) = state.nodes.get(&self.node) else {
            return Err(stale(format!("{} is gone", Subject::Node(self.node))));
        };
        if status.replicas.contains_key(&self.node) == self.wanted {
            return Ok(());
        }
        if status.is_lost() {
            return Err(stale("it is lost: there is nothing to copy"));
        }

        if status.revision != self.basis {
            return Err(stale(format!(
                "it was made for revision {}, this is {}",
                self.basis, status.revision
            )));
        }

        let name = &node.profile.name;
        if !self.wanted {
            if state.is_only_copy(self.volume, self.node) {
                return Err(stale(format!("node {name} has the only current copy")));
            }
            if status.has_only_snapshot(self.node) && state.is_there(self.node, &status.replicas[&self.node])
            {
                return Err(message::snapshot_not_copied().stale());
            }
            change.drop_replica(self.volume, self.node);
            return Ok(());
        }

        if state.fill_defers_replicas(self.volume) {
            return Err(message::fill_not_ready().stale());
        }

        // One replica above the limit is allowed while a replica is being replaced.
        if status.replicas.len() > usize::from(REPLICAS_MAX) {
            return Err(stale("it has enough copies"));
        }
        if state.evictions.contains_key(&(self.node, Unit::Replica(self.volume))) {
            return Err(stale(format!("node {name} has not yet removed its old copy")));
        }

        let room = Room { offered: state.offered(node), free: state.free(node) };
        if let Some(obstacle) = feasibility::obstacle_of_replica(state, self.volume, volume, node, room) {
            return Err(unfit(state.title(Unit::Replica(self.volume).subject()), node, obstacle));
        }

        change.add_replica(self.volume, self.node);
        Ok(())
    }
}
