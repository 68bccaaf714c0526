//! The leader's loop: collects reports of silent nodes, runs the scheduler, and proposes its plan.
//!
//! ```text
//!   observer ─ silences ─▶ evidence ─┐
//!   state ───────────────────────────┴─▶ scheduler::plan ─▶ commands, in order ─▶ raft
//!      ▲                                                                           │
//!      └───────────────────────────── applied ◀────────────────────────────────────┘
//! ```
//!
//! Every node runs this loop, but it idles on all except the leader. The only state between rounds is
//! the time when leadership started, so a new leader continues where the old one stopped.

use std::{collections::BTreeSet, time::Duration};

use futures::future::join_all;
use scp_formats::time_zone;
use scp_mesh::Observer;
use scp_model::{
    Actor, Answer, Command, NodeId, Proposal, RequestId, Timestamp,
    command::{HoldEvacuation, MarkNodeDown, MarkNodeUp},
    node::Evidence,
};
use scp_raft::Role;
use scp_scheduler::{Suspicion, View, health::SILENCE_LEADER_MS};
use scp_state::State;
use tokio::{sync::watch, time::Instant};
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use crate::{
    consensus::{
        machine,
        outage::QuorumContact,
        proposer::{Proposer, propose_here},
    },
    peers::{server_checks::ServerChecks, wire::Proposed},
    startup::release::WORKING_LEVEL,
};

/// The scheduler runs at least this often; a node's death is noticed at this resolution.
pub const ROUND: Duration = Duration::from_millis(200);
/// Minimum interval between the starts of two scheduler runs, so that a busy log does not trigger a run for
/// each entry.
const PACE: Duration = Duration::from_millis(10);
/// A node that is silent for this long is reported to the scheduler as suspect. This spans several probes, so
/// that one lost packet is not enough.
const SUSPECT_MS: u64 = 1_000;
/// A node that is marked down counts as alive again if a message from it arrived within this time, which is
/// two of its heartbeats to the leader.
const HEARD_MS: u64 = 500;
/// Timeout for querying a suspect node's observers. With a longer one, dead observers would only delay
/// marking the node down.
const ASK_TIMEOUT: Duration = Duration::from_millis(400);

/// The loop that this node runs while it is the leader.
pub struct Leader {
    pub proposer: Proposer,
    pub observer: Observer,
    pub contact: watch::Receiver<QuorumContact>,
    pub server_checks: ServerChecks,
    pub power: crate::workloads::shutdown::Shutdown,
}

impl Leader {
    pub async fn run(self, stop: CancellationToken) {
        let mut status = self.proposer.raft.status();
        let mut applied = self.proposer.published.applied();
        let mut since: Option<(u64, Timestamp)> = None;
        loop {
            let (role, term) = {
                let status = status.borrow_and_update();
                (status.role, status.term)
            };

            if role != Role::Leader {
                since = None;
                tokio::select! {
                    () = stop.cancelled() => return,
                    _ = status.changed() => continue,
                }
            }

            let leader_since = match since {
                // Cap the stored time at now: it may come from a clock that was ahead, and has been corrected
                // since.
                Some((known, at)) if known == term => at.min(self.now()),
                // In a new term, wait until the previous leader's last commits are applied here before
                // planning anything.
                Some(_) | None => tokio::select! {
                    () = stop.cancelled() => return,
                    known = self.proposer.raft.linearizable() => match known {
                        Ok(_) => self.now(),
                        Err(_) => {
                            tokio::time::sleep(PACE).await;
                            continue;
                        }
                    },
                },
            };

            since = Some((term, leader_since));
            let next = Instant::now() + PACE;
            applied.mark_unchanged();

            let before = self.proposer.published.state();
            let effective_commands = self.round(leader_since).await;
            let wait = async {
                // Wait only if the scheduler changed nothing; otherwise run it again immediately.
                if effective_commands == 0 {
                    let _ =
                        tokio::time::timeout(ROUND, self.await_relevant_change(&before, &mut applied)).await;
                }
                tokio::time::sleep_until(next).await;
            };

            tokio::select! {
                () = stop.cancelled() => return,
                () = wait => {}
            }
        }
    }

    fn now(&self) -> Timestamp {
        self.proposer.clock.now()
    }

    /// Waits until a change is applied that matters to the scheduler.
    async fn await_relevant_change(&self, before: &State, applied: &mut watch::Receiver<u64>) {
        while applied.changed().await.is_ok() && self.proposer.published.state().has_machines_of(before) {}
    }

    /// Delays the evacuation of nodes that went down in a city-wide outage. Records each delay (hold) in the
    /// scheduler's copy of the state, and returns the commands that replicate them.
    fn hold_evacuations(&self, state: &mut State, now: Timestamp) -> Vec<Command> {
        let contact = self.contact.borrow();
        let down =
            state.nodes.values().filter(|node| !node.is_up() && state.vms_on(node.id).next().is_some());
        let mut holds = Vec::new();
        for node in down {
            if let Some(hold) = contact.missing_hold(node, self.observer.last_heard(node.id), now) {
                holds.push((node.id, hold));
            }
        }

        let mut commands = Vec::new();
        for (node, hold) in holds {
            state.nodes.get_mut(&node).expect("the node was just listed").outage_hold = Some(hold);
            if !contact.is_lost() {
                commands
                    .push(Command::HoldEvacuation(HoldEvacuation { node, duration_ms: hold.duration_ms }));
            }
        }
        commands
    }

    /// Runs the scheduler once, and returns how many of its commands took effect.
    async fn round(&self, leader_since: Timestamp) -> usize {
        let state = self.proposer.published.state();
        if self.power.is_of_city() {
            return 0;
        }

        // Do not plan with an unconfirmed clock: a wrong one would take VMs away from a node that was only
        // restarted.
        if state.city.is_none() || !self.proposer.clock.is_confirmed() {
            return 0;
        }

        let silences = self.observer.silences();
        let servers_there = self.server_checks.servers_there(&state, &silences, self.now());
        let view = View {
            servers_there,
            now: self.now(),
            me: self.proposer.me(),
            leader_since,
            suspicions: suspicions(&self.observer, &state, &silences).await,
            heard: heard(&self.observer, &state),
            time_zones: time_zone::of_jobs(state.apps().flat_map(|app| app.spec.cron.values()), self.now()),
        };

        let commands = if state.level < WORKING_LEVEL {
            scp_scheduler::plan_liveness(&state, &view)
        } else {
            let mut state = State::clone(&state);
            let mut commands = self.hold_evacuations(&mut state, view.now);
            commands.extend(scp_scheduler::plan(&state, &view));
            commands
        };

        let answers = join_all(commands.into_iter().map(|command| propose(&self.proposer, command))).await;
        answers.into_iter().filter(|effective| *effective).count()
    }
}

/// Proposes a command of the scheduler. Returns whether it took effect.
pub(super) async fn propose(proposer: &Proposer, command: Command) -> bool {
    let me = proposer.me();
    let proposal = Proposal {
        request: RequestId(Uuid::new_v4()),
        actor: Actor::Leader(me),
        time: proposer.clock.now(),
        command,
    };

    let entry = match proposer.entry(&proposal).await {
        Ok(entry) => entry,
        Err(error) => {
            tracing::error!(%error, "the scheduler planned a command that cannot be written");
            return false;
        }
    };

    match propose_here(&proposer.raft, entry).await {
        Proposed::Applied(answer) => log_outcome(&proposal.command, machine::from_answer(&answer)),
        other => {
            tracing::debug!(?other, "a planned command was not written");
            false
        }
    }
}

/// Lists the nodes that count as up but have been silent for a while. Includes their observers' reports once
/// the silence is long enough for those to matter.
pub async fn suspicions(observer: &Observer, state: &State, silences: &[(NodeId, u64)]) -> Vec<Suspicion> {
    let silent = silences.iter().filter(|(node, silence)| {
        *silence >= SUSPECT_MS && state.nodes.get(node).is_some_and(|node| node.is_up())
    });
    let suspicions = join_all(silent.map(async |(node, silence)| {
        // Query the observers only after a long enough silence. Earlier, their reports have no effect, and
        // waiting for an observer that has just died would delay the verdicts on all other nodes.
        let is_excused = *silence < observer.allowance_ms(*node);
        let is_due = *silence >= SILENCE_LEADER_MS && !is_excused;
        let observers = if is_due { observer.ask(*node, ASK_TIMEOUT).await } else { vec![] };

        // Read the silence again: the node may have responded while the others were queried.
        let silence = observer.silence(*node)?;
        // If recent stalls under load explain the silence (`is_excused`), cap it so that the node is not
        // marked down. The node remains suspect, so nothing is placed on it.
        let leader_silence_ms = if is_excused { silence.min(SILENCE_LEADER_MS - 1) } else { silence };
        Some(Suspicion { node: *node, evidence: Evidence { leader_silence_ms, observers } })
    }));

    suspicions.await.into_iter().flatten().collect()
}

/// Returns the nodes that are marked down but were heard a moment ago.
pub fn heard(observer: &Observer, state: &State) -> BTreeSet<NodeId> {
    let down = state.nodes.values().filter(|node| !node.is_up()).map(|node| node.id);
    let spoke = |node: &NodeId| observer.last_heard(*node).is_some_and(|ms| ms <= HEARD_MS);
    down.filter(|node| spoke(node) || scp_mutant::on("silence-taken-for-life")).collect()
}

/// Logs the answer to a planned command. Returns whether the command took effect.
fn log_outcome(command: &Command, answer: Result<Answer, scp_codec::CodecError>) -> bool {
    match answer {
        Ok(Answer { result: Ok(()), .. }) => {
            if let Command::MarkNodeDown(MarkNodeDown { node, evidence }) = command {
                tracing::warn!(%node, silent_ms = evidence.leader_silence_ms, "a node is down");
            } else if let Command::MarkNodeUp(MarkNodeUp { node }) = command {
                tracing::info!(%node, "a node is up again");
            } else {
                tracing::info!(?command, "planned");
            }
            true
        }
        Ok(Answer { result: Err(rejection), .. }) => {
            tracing::debug!(?command, %rejection, "a planned command was rejected");
            false
        }
        Err(error) => {
            tracing::error!(%error, "an answer does not decode");
            false
        }
    }
}
