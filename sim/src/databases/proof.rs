//! What a member does before it takes its role, in runs with data faults: it waits for its engine, and proves that its data
//! is current. The decisions are those of the production [`Proof`].

use std::time::Duration;

use scp_database::proof::{Proof, may_create, next_number};
use scp_model::{NodeId, Text, fact::MemberRun, op::Role};
use tokio::time::Instant;

use super::{Key, Things};
use crate::stalls::Process;

/// How long the driver waits for an engine's response.
const ENGINE_TIMEOUT: Duration = Duration::from_secs(5);

/// What `scpd` knows about a member, and loses when it exits.
#[derive(Default)]
pub(super) struct Memory {
    pub(super) proof: Proof,
    has_recalled: bool,
    recalling_since: Option<Instant>,
    /// Why the last attempt to ask the other members failed.
    recall_error: Option<Text>,
    engine_silent_since: Option<Instant>,
}

impl Things {
    /// Returns the status that a member reports while it cannot take its assigned role, or `None` if it can.
    pub(super) fn obstacle(&mut self, key: Key) -> Option<MemberRun> {
        let member = self.member(key);
        if member.order.role == Role::Dormant {
            (member.is_engine_stopped, member.memory) = (true, Memory::default());
            self.stalls.end(key.0, Process::Engine(key.1));
            return None;
        }
        self.await_engine(key).or_else(|| self.recall(key)).or_else(|| self.require_data(key))
    }

    fn await_engine(&mut self, key: Key) -> Option<MemberRun> {
        let engine = Process::Engine(key.1);
        // The engine of a former primary is killed before its data is rewound.
        if matches!(self.member(key).order.role, Role::Replica { .. }) {
            self.stalls.end(key.0, engine);
        }

        let answers = self.stalls.answers(key.0, engine);
        let since = &mut self.member(key).memory.engine_silent_since;
        *since = (!answers).then(|| since.unwrap_or_else(Instant::now));
        since.map(|since| match since.elapsed() < ENGINE_TIMEOUT {
            true => MemberRun::Starting,
            false => MemberRun::Failing("its engine does not answer".into()),
        })
    }

    /// Queries the other members for this member's sequence number, before its engine starts.
    fn recall(&mut self, key: Key) -> Option<MemberRun> {
        let member = &self.members[&key];
        if member.memory.has_recalled || !member.is_engine_stopped {
            return None;
        }

        let answer =
            |peer: NodeId| self.stalls.answers(peer, Process::Gateway).then(|| self.witnessed(peer, key));
        let answers: Vec<_> = member.order.peers.iter().map(|peer| (peer.node, answer(peer.node))).collect();
        let down = self.down.clone();

        let memory = &mut self.member(key).memory;
        let waited = memory.recalling_since.get_or_insert_with(Instant::now).elapsed();
        match memory.proof.recall(&answers, |node| !down.contains(&node), waited) {
            Ok(true) => {
                memory.has_recalled = true;
                self.undo_undetectable_restore(key, waited);
                return None;
            }
            Ok(false) => {}
            Err(error) => (memory.recalling_since, memory.recall_error) = (None, Some(Text::of(&error))),
        }

        Some(memory.recall_error.clone().map_or(MemberRun::Starting, MemberRun::Failing))
    }

    /// The sequence number that the server `peer` has stored for a member.
    pub(super) fn witnessed(&self, peer: NodeId, key: Key) -> u64 {
        let witness = self.members.get(&(peer, key.1));
        witness.and_then(|witness| witness.disk.witnessed.get(&key.0)).copied().unwrap_or_default()
    }

    /// Creates or copies the data where that is allowed. Otherwise a member without current data fails.
    fn require_data(&mut self, key: Key) -> Option<MemberRun> {
        let member = self.member(key);
        let is_stale = member.memory.proof.is_stale(member.disk.sequence, member.order.sequence);
        if member.disk.is_made && !is_stale {
            member.is_engine_stopped = false;
            return None;
        }

        let may_create = !member.disk.is_made && may_create(&member.order);
        let has_data = match member.order.role {
            Role::Primary { .. } => may_create,
            Role::Replica { of, .. } => {
                self.member(key).is_engine_stopped = false;
                self.follow((of, key.1), key)
            }
            Role::Halted | Role::Dormant => false,
        };

        let member = self.member(key);
        member.is_engine_stopped = !has_data;
        if !has_data {
            return Some(MemberRun::Failing("its data is missing or stale".into()));
        }

        member.disk.is_made = true;
        member.memory.proof.reset();
        self.raise(key);
        None
    }

    /// Raises the sequence number of a member whose log has grown, and sends it to the other members.
    pub(super) fn advance(&mut self, key: Key) {
        let position = self.position(key);
        let member = self.member(key);
        let has_log = matches!(member.order.role, Role::Primary { .. } | Role::Replica { .. });
        if !has_log || !member.memory.proof.begin_raise(position) {
            return;
        }

        let number = self.raise(key);
        self.member(key).memory.proof.update_report();
        for peer in self.members[&key].order.peers.clone() {
            let witness = self.members.get_mut(&(peer.node, key.1));
            if let Some(witness) = witness.filter(|_| self.stalls.answers(peer.node, Process::Gateway)) {
                let stored = witness.disk.witnessed.entry(key.0).or_default();
                *stored = number.max(*stored);
            }
        }
    }

    fn raise(&mut self, key: Key) -> u64 {
        let now_ms = self.clocks[&key.0]().0;
        let member = self.member(key);
        member.disk.sequence = next_number(member.disk.sequence, member.memory.proof.durable(), now_ms);
        member.memory.proof.record(member.disk.sequence);
        member.disk.sequence
    }
}
