//! Updates, cordons and drains a node.

pub(super) mod admit;
pub(super) mod disk;
pub(super) mod join_approval;
mod join_token;
mod liveness;
mod remove;

use scp_model::{
    EventKind, Subject,
    command::{DrainNode, SetNodeSchedulable, UpdateNode},
};

use super::{Change, Effect, Verdict};
use crate::level;

impl Effect for UpdateNode {
    /// Updates the node's profile. If the leader proposes the command as `Actor::Leader`, it also raises the
    /// city's format level; see [`level`].
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        admit::set_profile(change, self.node, &self.profile)?;
        if level::is_raise(change.actor, self)
            && let Some(level) = change.state.level_within_reach(change.now())
        {
            change.state.rise_to(level);
            change.event(Subject::City, None, EventKind::LevelRaised { level });
        }

        Ok(())
    }
}

impl Effect for SetNodeSchedulable {
    /// Uncordoning ends a drain; cordoning a node that drains leaves it draining.
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let node = change.state.known_node(self.node)?;
        if node.schedulable == self.schedulable {
            return Ok(());
        }

        let node = change.state.nodes.get_mut(&self.node).expect("the node was found above");
        node.schedulable = self.schedulable;
        node.draining = node.draining && !self.schedulable;
        node.keeps_data &= node.draining;

        let schedulable = self.schedulable;
        change.event(Subject::Node(self.node), None, EventKind::NodeSchedulableSet { schedulable });
        Ok(())
    }
}

impl Effect for DrainNode {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let node = change.state.known_node(self.node)?;
        // A drain for a restart does not replace a full drain that is in progress.
        if node.draining && (self.keeps_data || !node.keeps_data) {
            return Ok(());
        }

        let node = change.state.nodes.get_mut(&self.node).expect("the node was found above");
        node.draining = true;
        node.keeps_data = self.keeps_data;
        node.schedulable = false;
        change.event(Subject::Node(self.node), None, EventKind::NodeDrainStarted);
        Ok(())
    }
}
