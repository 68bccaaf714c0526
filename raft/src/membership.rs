//! Changes of the group's membership: learners and voters.

use std::collections::BTreeSet;

use openraft::{
    ChangeMembers,
    errors::{ChangeMembershipError, ClientWriteError, RaftError},
    raft::ClientWriteResponse,
};
use scp_model::NodeId;

use crate::{
    core::Core,
    error::ChangeError,
    keeper,
    raft::Raft,
    status::Role,
    types::{LogId, Types},
};

/// Maximum number of entries that a node may lag and still become a voter.
const LAG_MAX: u64 = 1000;

impl Raft {
    /// Makes `node` receive the log. Returns when the change is committed, not when it has caught up.
    pub async fn add_learner(&self, node: NodeId) -> Result<u64, ChangeError> {
        let core = self.inner.core().ok_or(ChangeError::Stopped)?;
        let status = keeper::status(&self.inner, &core);
        if status.role == Role::Leader && (status.learners.contains(&node) || status.voters.contains(&node)) {
            return Ok(status.last_log);
        }
        has_quorum(&core)?;
        changed(core.raft.add_learner(node, (), false).await)
    }

    /// Replaces the set of voters, using joint consensus. Each given node must be a learner or voter that has
    /// caught up; omitted voters become learners. If the leader fails halfway, [`Status::joint`] stays true:
    /// repeat the request at the next leader.
    pub async fn change_voters(&self, voters: BTreeSet<NodeId>) -> Result<u64, ChangeError> {
        let core = self.inner.core().ok_or(ChangeError::Stopped)?;
        let status = keeper::status(&self.inner, &core);
        if status.role != Role::Leader {
            return Err(ChangeError::NotLeader { leader: status.leader });
        }
        if !status.joint && status.voters == voters {
            return Ok(status.last_log);
        }

        for &voter in voters.iter().filter(|&&voter| voter != self.inner.parts.config.node) {
            let Some(peer) = status.peers.get(&voter) else {
                return Err(ChangeError::Impossible(format!("node {voter} is not a learner")));
            };
            let behind = status.last_log.saturating_sub(peer.matched.unwrap_or(0));
            if peer.matched.is_none() || behind > LAG_MAX {
                return Err(ChangeError::Impossible(format!("node {voter} is {behind} entries behind")));
            }
        }

        has_quorum(&core)?;
        changed(core.raft.change_membership(ChangeMembers::ReplaceAllVoters(voters), true).await)
    }

    /// Takes a learner out of the group. A voter has to be made a learner first.
    pub async fn remove(&self, node: NodeId) -> Result<u64, ChangeError> {
        let core = self.inner.core().ok_or(ChangeError::Stopped)?;
        let status = keeper::status(&self.inner, &core);
        if status.role != Role::Leader {
            return Err(ChangeError::NotLeader { leader: status.leader });
        }
        if status.voters.contains(&node) {
            return Err(ChangeError::Impossible(format!("node {node} is a voter")));
        }
        if !status.learners.contains(&node) {
            return Ok(status.last_log);
        }

        let change = ChangeMembers::RemoveNodes(BTreeSet::from([node]));
        has_quorum(&core)?;
        changed(core.raft.change_membership(change, false).await)
    }
}

/// Checks that the leader has a quorum. A membership change that is appended without one could be committed
/// much later, when it is outdated.
fn has_quorum(core: &Core) -> Result<(), ChangeError> {
    if core.silence.is_silent() { Err(ChangeError::NotLeader { leader: None }) } else { Ok(()) }
}

fn changed(
    result: Result<ClientWriteResponse<Types>, RaftError<Types, ClientWriteError<Types>>>,
) -> Result<u64, ChangeError> {
    match result {
        Ok(response) => Ok(index(response.log_id)),
        Err(RaftError::Fatal(error)) => Err(ChangeError::Unknown(error.to_string())),
        Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward))) => {
            Err(ChangeError::NotLeader { leader: forward.leader_id })
        }
        Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(error))) => Err(match error {
            ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_) => {
                ChangeError::InProgress
            }
            ChangeMembershipError::EmptyMembership(_)
            | ChangeMembershipError::LearnerNotFound(_)
            | ChangeMembershipError::UnsupportedMembershipTransition(_)
            | ChangeMembershipError::NodeMetadataChanged(_) => ChangeError::Impossible(error.to_string()),
        }),
        Err(RaftError::APIError(
            error @ (ClientWriteError::LogEntryDiscarded(_) | ClientWriteError::PreconditionFailed(_)),
        )) => Err(ChangeError::Unknown(error.to_string())),
    }
}

fn index(id: LogId) -> u64 {
    id.index
}
