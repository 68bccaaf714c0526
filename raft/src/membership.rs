//! Changes of the group's membership: learners and voters.

use std::collections::BTreeSet;

use openraft::{
    ChangeMembers, ServerState,
    async_runtime::WatchReceiver,
    errors::{ChangeMembershipError, ClientWriteError, RaftError},
    raft::ClientWriteResponse,
};
use scp_model::NodeId;
use tokio::time::timeout;

use crate::{core::Core, error::ChangeError, keeper, raft::Raft, roles::Roles, status::Role, types::Types};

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
        self.await_ready(&core).await?;
        committed_index(core.raft.add_learner(node, (), false).await)
    }

    /// Replaces the set of voters, using joint consensus unless every old quorum overlaps every new one. Each
    /// given node must be a learner or voter that has caught up; omitted voters become learners. If the leader
    /// fails halfway, [`Status::joint`] stays true: repeat the request at the next leader.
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

        self.await_ready(&core).await?;

        // A leader of release 0.4 may finish an interrupted change before it has committed an entry of its
        // own. Going straight to other voters from here could then leave two quorums that do not overlap.
        if let Some(pending) = interrupted_change(&core, &voters) {
            committed_index(
                core.raft.change_membership(ChangeMembers::ReplaceAllVoters(pending), true).await,
            )?;
        }

        committed_index(core.raft.change_membership(ChangeMembers::ReplaceAllVoters(voters), true).await)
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
        self.await_ready(&core).await?;
        committed_index(core.raft.change_membership(change, false).await)
    }

    /// Waits until a new leader has committed an entry of its own, before which openraft refuses changes.
    /// Fails without a quorum: a change that is appended then could be committed much later, when it is outdated.
    async fn await_ready(&self, core: &Core) -> Result<(), ChangeError> {
        let mut metrics = core.raft.metrics();
        let established = async {
            while is_new_leader(core) && !core.silence.is_silent() && metrics.changed().await.is_ok() {}
        };
        // After a timeout, the check below or openraft refuses the change.
        let _ = timeout(core.log.delays().extend(self.inner.parts.config.call_timeout), established).await;

        if core.silence.is_silent() { Err(ChangeError::NotLeader { leader: None }) } else { Ok(()) }
    }
}

/// Whether this node leads, but has committed no entry of its term yet.
fn is_new_leader(core: &Core) -> bool {
    let metrics = core.raft.metrics();
    let metrics = metrics.borrow_watched();
    let committed_term = metrics.local_committed.map(|id| id.leader_id.term);
    metrics.state == ServerState::Leader && committed_term != Some(metrics.current_term)
}

/// The voters that an unfinished change leads to, unless `wanted` finishes or reverts that change.
fn interrupted_change(core: &Core, wanted: &BTreeSet<NodeId>) -> Option<BTreeSet<NodeId>> {
    let group = Roles::now(&core.raft);
    let sets = group.membership_config.membership().get_joint_config();
    if sets.len() > 1 && !sets.contains(wanted) { sets.last().cloned() } else { None }
}

fn committed_index(
    result: Result<ClientWriteResponse<Types>, RaftError<Types, ClientWriteError<Types>>>,
) -> Result<u64, ChangeError> {
    match result {
        Ok(response) => Ok(response.log_id.index),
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
            | ChangeMembershipError::UnprovenReadWriteIntersection(_)
            | ChangeMembershipError::WriteVoterWithoutReceiveLogs(_)
            | ChangeMembershipError::UserDefined(_)
            | ChangeMembershipError::NodeMetadataChanged(_) => ChangeError::Impossible(error.to_string()),
        }),
        Err(RaftError::APIError(
            error @ (ClientWriteError::LogEntryDiscarded(_) | ClientWriteError::PreconditionFailed(_)),
        )) => Err(ChangeError::Unknown(error.to_string())),
    }
}
