//! Members of a database restart one at a time, for new resources or for settings that an engine reads only at its start.
//!
//! ```text
//!   a member reports that it needs a restart ─▶ the state names it ─▶ it restarts, and reports that it needs none ─▶ the next
//! ```
//! Replicas go first: PostgreSQL's may not have lower limits than their primary. Members on nodes that are down are left out; they
//! start with the new values.

use scp_model::{
    Kind, Level, NodeId, ResourceId, ResourceKey,
    database::{Database, DatabaseStatus, Member, MemberPhase},
};

use crate::State;

impl State {
    fn members_up<'a>(&'a self, status: &'a DatabaseStatus) -> impl Iterator<Item = (NodeId, &'a Member)> {
        let is_up = |node: &NodeId| self.nodes.get(node).is_some_and(|node| node.is_up());
        status.members.iter().filter(move |(node, _)| is_up(node)).map(|(node, member)| (*node, member))
    }

    fn database_generation(&self, id: ResourceId) -> u64 {
        self.resources
            .get(&ResourceKey { kind: Kind::Database, id })
            .map_or(0, |resource| resource.generation)
    }

    /// The member that may restart from now on.
    pub(crate) fn member_to_restart(&self, id: ResourceId, status: &DatabaseStatus) -> Option<NodeId> {
        let Some(primary) = status.primary else { return status.restarting };

        let holder = self.members_up(status).find(|(node, _)| Some(*node) == status.restarting);
        if holder.is_some_and(|(_, member)| member.health.needs_restart || !is_running(member)) {
            return status.restarting;
        }

        let waiting = self.members_up(status).filter(|(_, member)| member.health.needs_restart);
        let (next, _) = waiting.min_by_key(|(node, _)| *node == primary)?;
        let generation = self.database_generation(id);
        let is_steady = |(node, member): (NodeId, &Member)| {
            let is_current = node == primary || member.is_confirmed;
            member.is_leaving || is_running(member) && is_current && member.health.configured == generation
        };
        self.members_up(status).all(is_steady).then_some(next)
    }

    /// Whether all running members of a database have its settings, resources and encryption.
    pub fn is_configured(&self, id: ResourceId) -> bool {
        let Some(status) = self.storage.databases.get(&id) else { return false };
        let generation = self.database_generation(id);
        let is_encrypted = self.spec_of::<Database>(id).is_some_and(|database| database.encryption.is_on());
        let is_done = |(_, member): (NodeId, &Member)| {
            let is_current = !is_running(member) || member.health.configured == generation;
            !member.health.needs_restart && is_current && member.is_encrypted == is_encrypted
        };
        self.level < Level::THIRD || status.restarting.is_none() && self.members_up(status).all(is_done)
    }
}

fn is_running(member: &Member) -> bool {
    matches!(member.phase, MemberPhase::Serving | MemberPhase::Following)
}
