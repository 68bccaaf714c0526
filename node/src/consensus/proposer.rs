//! The write path, from any node to the leader and back, and the read path, which is up to date on
//! any node.
//!
//! ```text
//!   propose ─▶ leader here? ─yes─▶ raft.write ──────────────┐
//!                 │no                                       ├─▶ answer ─▶ wait until applied here too
//!                 └─▶ leader, over the forward channel ─────┘
//!                      (leader changed, unreachable or unknown: wait for a leader and retry)
//! ```
//!
//! Retrying is safe: the proposal carries its request id, and the state answers a duplicate with
//! the first answer.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use scp_backend::{ClusterError, requests::Request};
use scp_mesh::{MeshError, Transport};
use scp_model::{Actor, Answer, Command, NodeId, Proposal, RequestId, Text};
use scp_raft::{Raft, WriteError};
use scp_state::State;
use tokio::time::Instant;
use uuid::Uuid;

use crate::{
    consensus::{
        city_clock::CityClock,
        machine::{self, Published},
        proposal_batcher::ProposalBatcher,
    },
    peers::wire::{self, CallError, Propose, ProposeMany, Proposed},
    startup::release::Release,
    texts,
};

/// Total time for which a write is retried. A lost leader is replaced in about a second, so a longer wait
/// should be reported to the client.
pub const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of one attempt, so that a hung leader does not use up all the time.
const TRY_TIMEOUT: Duration = Duration::from_secs(4);
/// Pause between attempts, unless a new leader becomes known first.
const PAUSE: Duration = Duration::from_millis(50);

/// Handle for proposing to and reading from the city's log. Cheap to clone.
#[derive(Clone)]
pub struct Proposer {
    pub raft: Raft,
    pub transport: Arc<dyn Transport>,
    pub published: Published,
    pub clock: Arc<CityClock>,
    pub batcher: ProposalBatcher,
    pub release: Release,
    /// `None` if this node holds no keys, as in simulations.
    pub custody: Option<Arc<scp_keys::Custody>>,
}

/// Why one attempt got no response.
#[derive(Debug, thiserror::Error)]
pub enum Try {
    /// A retry may succeed.
    #[error("{0}")]
    Again(Text),
    /// The leader does not consider this node a member: not yet, or no longer.
    #[error("{0}")]
    NotAMember(Text),
    /// A retry would fail in the same way.
    #[error("{0}")]
    Never(ClusterError),
}

impl Proposer {
    pub fn me(&self) -> NodeId {
        self.transport.node()
    }

    pub fn keyring(&self) -> scp_host::keys::Keyring {
        self.custody.as_ref().map(|custody| custody.keyring()).unwrap_or_default()
    }

    /// Proposes a command that originates on this node.
    pub async fn command(&self, actor: Actor, command: Command) -> Result<Answer, ClusterError> {
        let request = RequestId(Uuid::new_v4());
        self.propose(Proposal { request, actor, time: self.clock.now(), command }).await
    }

    /// Gets a proposal committed and applied, wherever the leader is.
    pub async fn propose(&self, mut proposal: Proposal) -> Result<Answer, ClusterError> {
        let mut entry = self.entry(&proposal).await?;
        let deadline = Instant::now() + PROPOSE_TIMEOUT;

        loop {
            if scp_mutant::on("retry-makes-a-new-id") {
                proposal.request = RequestId(Uuid::new_v4());
                entry = self.entry(&proposal).await?;
            }

            let why = match self.batcher.attempt(entry.clone()).await {
                Ok(answer) => {
                    // Wait until the entry is applied here, so that the caller can read its own write from
                    // this node.
                    let _ = tokio::time::timeout_at(deadline, self.raft.wait_applied(answer.index)).await;
                    return Ok(answer);
                }
                Err(Try::Never(error)) => return Err(error),
                Err(Try::Again(why) | Try::NotAMember(why)) => why,
            };

            if Instant::now() + PAUSE >= deadline {
                return Err(ClusterError::NoQuorum { why });
            }
            self.pause().await;
        }
    }

    /// Encodes a proposal with its secrets sealed. Fails unless all members can decode it.
    pub async fn entry(&self, proposal: &Proposal) -> Result<Bytes, ClusterError> {
        let mut state = self.published.state();
        let admitted = |state: &State| self.release.admits(&proposal.command, state, self.clock.now());
        if admitted(&state).is_err() {
            // Catch up with the leader first: the city's format level may have risen without this node
            // knowing yet.
            let known = self.raft.linearizable().await;
            known.map_err(|error| ClusterError::NoQuorum { why: Text::of(&error) })?;
            state = self.published.state();
            admitted(&state)?;
        }

        let sealed = crate::identity::secrets::sealed(self, &proposal.command).await?;
        self.clock.ready_to_propose(&state).await;

        let time = self.clock.bounded(proposal.time, &state);
        // The proposal is copied only if its command or its time changes.
        let command =
            if sealed.is_none() && time != proposal.time { Some(proposal.command.clone()) } else { sealed };
        let bounded = command.map(|command| Proposal { time, command, ..*proposal });

        let entry = machine::to_entry(state.level, bounded.as_ref().unwrap_or(proposal));
        let entry = entry.map_err(|error| internal(&error))?;
        if entry.len() > scp_raft::COMMAND_BYTES_MAX {
            return Err(ClusterError::TooLarge { bytes: entry.len(), limit: scp_raft::COMMAND_BYTES_MAX });
        }

        Ok(Bytes::from(entry))
    }

    /// Proposes once, without retrying.
    pub async fn attempt(&self, entry: Bytes) -> Result<Answer, Try> {
        let leader = self.raft.status().borrow().leader;
        let proposed = match leader {
            None => return Err(Try::Again(scp_model::texts::no_leader_known())),
            Some(leader) if leader == self.me() => propose_here(&self.raft, entry).await,
            Some(leader) => ask_leader(&self.raft, &*self.transport, leader, Propose { entry }).await?,
        };
        answer_or_retry(proposed)
    }

    /// Gets proposals committed and applied, in this order unless some have to be retried. The results are in
    /// the same order.
    pub async fn propose_many(&self, proposals: &[Proposal]) -> Vec<Result<Answer, ClusterError>> {
        let mut answers: Vec<Option<Result<Answer, ClusterError>>> = Vec::with_capacity(proposals.len());
        let mut open: Vec<(usize, Bytes)> = Vec::with_capacity(proposals.len());
        for (place, proposal) in proposals.iter().enumerate() {
            match self.entry(proposal).await {
                Ok(entry) => {
                    open.push((place, entry));
                    answers.push(None);
                }
                Err(error) => answers.push(Some(Err(error))),
            }
        }

        let deadline = Instant::now() + PROPOSE_TIMEOUT;
        while !open.is_empty() {
            let entries = open.iter().map(|(_, entry)| entry.clone()).collect();
            let tried = attempt_many(&self.raft, &*self.transport, entries).await;
            let is_last_attempt = Instant::now() + PAUSE >= deadline;

            let mut again = Vec::new();
            for ((place, entry), outcome) in open.into_iter().zip(tried) {
                answers[place] = match outcome {
                    Ok(answer) => Some(Ok(answer)),
                    Err(Try::Never(error)) => Some(Err(error)),
                    Err(Try::Again(why) | Try::NotAMember(why)) if is_last_attempt => {
                        Some(Err(ClusterError::NoQuorum { why }))
                    }
                    Err(Try::Again(_) | Try::NotAMember(_)) => {
                        again.push((place, entry));
                        None
                    }
                };
            }

            open = again;
            if !open.is_empty() {
                self.pause().await;
            }
        }

        let written = answers.iter().filter_map(|answer| Some(answer.as_ref()?.as_ref().ok()?.index));
        if let Some(index) = written.max() {
            // Wait until the entries are applied here, so that the caller can read its own writes from this
            // node.
            let _ = tokio::time::timeout_at(deadline, self.raft.wait_applied(index)).await;
        }

        answers.into_iter().map(|answer| answer.expect("the loop ends when every place has one")).collect()
    }

    /// Waits until the Raft status changes, for at most [`PAUSE`].
    async fn pause(&self) {
        let mut status = self.raft.status();
        status.mark_unchanged();
        let _ = tokio::time::timeout(PAUSE, status.changed()).await;
        // The Raft status also changes with every log entry, so sleep briefly to avoid a busy loop.
        tokio::time::sleep(PAUSE / 5).await;
    }
}

/// Proposes several entries once, without retrying. Each gets its own result.
pub(crate) async fn attempt_many(
    raft: &Raft,
    transport: &dyn Transport,
    entries: Vec<Bytes>,
) -> Vec<Result<Answer, Try>> {
    let count = entries.len();
    let leader = raft.status().borrow().leader;
    let proposed = match leader {
        None => Err(Try::Again(scp_model::texts::no_leader_known())),
        Some(leader) if leader == transport.node() => Ok(propose_many_here(raft, entries).await),
        Some(leader) => ask_leader(raft, transport, leader, ProposeMany { entries }).await,
    };

    let proposed: Vec<Proposed> = match proposed {
        Ok(proposed) => proposed,
        Err(Try::Never(error)) if count == 1 => return vec![Err(Try::Never(error))],
        Err(failure) => {
            let why = Text::of(&failure);
            let same = |_| match failure {
                Try::Never(ClusterError::Overloaded) => Err(Try::Never(ClusterError::Overloaded)),
                Try::Never(_) => Err(Try::Never(ClusterError::Internal { why: String::from(&why) })),
                Try::Again(_) | Try::NotAMember(_) => Err(Try::Again(why.clone())),
            };
            return (0..count).map(same).collect();
        }
    };

    if proposed.len() != count {
        let why = "the leader answered another number of proposals";
        return (0..count).map(|_| Err(Try::Again(why.into()))).collect();
    }

    let is_hidden = scp_mutant::on("rejection-hidden") && leader != Some(transport.node());
    let hide = |answer: Answer| if is_hidden { Answer { result: Ok(()), ..answer } } else { answer };
    proposed.into_iter().map(|proposed| answer_or_retry(proposed).map(hide)).collect()
}

async fn ask_leader<R: Request>(
    raft: &Raft,
    transport: &dyn Transport,
    leader: NodeId,
    request: R,
) -> Result<R::Reply, Try> {
    // Also stop waiting when another leader is elected. The connection to a dead leader times out only much
    // later.
    let reply = tokio::select! {
        reply = wire::call(transport, leader, request, TRY_TIMEOUT) => reply,
        () = await_other_leader(raft, leader) => return Err(Try::Again(texts::leads_no_more(&leader))),
    };

    reply.map_err(|error| match error {
        CallError::Format(_) | CallError::Mesh(MeshError::TooLarge { .. }) => Try::Never(internal(&error)),
        CallError::Mesh(MeshError::Busy { .. }) => Try::Never(ClusterError::Overloaded),
        CallError::Mesh(error @ MeshError::NotAMember { .. }) => Try::NotAMember(Text::of(&error)),
        CallError::Mesh(error) => Try::Again(texts::the_leader(&error)),
    })
}

/// Returns when another node is known to lead.
async fn await_other_leader(raft: &Raft, leader: NodeId) {
    let mut status = raft.status();
    let is_another = |status: &scp_raft::Status| status.leader.is_some_and(|now| now != leader);
    let ended = status.wait_for(is_another).await.is_err();
    if ended {
        // Raft has stopped on this node. The request ends by its own timeout.
        std::future::pending().await
    }
}

/// Converts the leader's outcome into an answer, or into an error that says whether to retry.
fn answer_or_retry(proposed: Proposed) -> Result<Answer, Try> {
    match proposed {
        Proposed::Applied(answer) => {
            machine::from_answer(&answer).map_err(|error| Try::Never(internal(&error)))
        }
        Proposed::Unknown(_) if scp_mutant::on("unknown-is-success") => {
            Ok(Answer { index: 0, result: Ok(()) })
        }
        Proposed::NotLeader(_) => Err(Try::Again(texts::leadership_changing())),
        Proposed::Unknown(why) => Err(Try::Again(why)),
        Proposed::ReadOnly(why) => Err(Try::Never(ClusterError::ReadOnly { why: why.into() })),
        Proposed::Overloaded => Err(Try::Never(ClusterError::Overloaded)),
    }
}

/// Proposes an entry on this node, which must be the leader.
pub async fn propose_here(raft: &Raft, entry: Bytes) -> Proposed {
    outcome(raft.write(entry).await)
}

/// Proposes several entries on this node, which must be the leader. Each gets its own result.
pub async fn propose_many_here(raft: &Raft, entries: Vec<Bytes>) -> Vec<Proposed> {
    let count = entries.len();
    match raft.write_many(entries).await {
        Ok(written) => written.into_iter().map(outcome).collect(),
        Err(error) => (0..count).map(|_| outcome(Err(error.clone()))).collect(),
    }
}

fn outcome(written: scp_raft::Written) -> Proposed {
    match written {
        Ok(applied) => Proposed::Applied(applied.answer.into()),
        Err(WriteError::NotLeader { leader }) => Proposed::NotLeader(leader),
        Err(WriteError::ReadOnly { why }) => Proposed::ReadOnly(why),
        Err(WriteError::Overloaded) => Proposed::Overloaded,
        Err(error @ WriteError::TooLarge { .. }) => Proposed::ReadOnly(error.to_string()),
        Err(WriteError::Unknown { why }) => Proposed::Unknown(why),
        Err(error @ WriteError::Stopped) => Proposed::Unknown(Text::of(&error)),
    }
}

fn internal(error: &dyn std::fmt::Display) -> ClusterError {
    ClusterError::Internal { why: error.to_string() }
}
