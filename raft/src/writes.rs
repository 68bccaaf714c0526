//! Batched writes (group commit).
//!
//! While one group of commands is in progress, new commands collect into the next: one message to the core, one
//! group in the log, one request to each follower. A lone write never waits. A group with at least [`COMPANY`]
//! commands, and half as many as are in progress, does not wait for the previous group: one is replicated while the
//! other is written and applied, in submission order. Each command is a separate entry,
//! with its own index and response: commands written together are not necessarily committed together.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use futures::{FutureExt, StreamExt, stream::FuturesUnordered};
use openraft::{
    errors::{ClientWriteError, Fatal},
    raft::{WriteOption, WriteResult},
};
use scp_model::Text;
use tokio::{
    sync::{mpsc, oneshot},
    time::timeout,
};

use crate::{
    config::COMMAND_BYTES_MAX,
    core::Core,
    error::WriteError,
    raft::{Applied, Inner, Raft},
    texts,
    types::{Command, Types},
};

/// Pause before writing to a new leader, which is known a few milliseconds before it accepts writes.
const LEADER_PAUSE: Duration = Duration::from_millis(5);
const LEADER_ATTEMPTS: u32 = 40;
/// Maximum number of command batches (groups) in flight: one being written by the followers, and one on its
/// way to them. Allowing more would only make each batch smaller.
const GROUPS_MAX: usize = 2;
/// Minimum number of commands for a batch to be sent while another is in flight. At this size, the fixed cost
/// per batch is a small part of the total.
const COMPANY: usize = 16;

/// The outcome of one command.
pub type Written = Result<Applied, WriteError>;

/// Commands of one caller, which stay together and in order.
pub(crate) struct Waiting {
    commands: Vec<Bytes>,
    answer: oneshot::Sender<Result<Vec<Written>, WriteError>>,
}

pub(crate) type Writes = mpsc::Sender<Waiting>;

/// Creates the queue, which ends when the last handle is dropped.
pub(crate) fn queue(writes_max: usize) -> (Writes, mpsc::Receiver<Waiting>) {
    mpsc::channel(writes_max)
}

impl Raft {
    /// Replicates a command and waits until it is applied here. Only on the leader.
    pub async fn write(&self, command: Bytes) -> Written {
        let mut written = self.write_many(vec![command]).await?;
        written.pop().unwrap_or(Err(WriteError::Stopped))
    }

    /// Replicates commands in this order and waits until all are applied here. Only on the leader. An outer
    /// error means that none was written.
    pub async fn write_many(&self, commands: Vec<Bytes>) -> Result<Vec<Written>, WriteError> {
        let inner = &self.inner;
        let core = inner.core().ok_or(WriteError::Stopped)?;

        let limit = COMMAND_BYTES_MAX.min((inner.parts.config.segment_bytes / 4) as usize);
        if let Some(command) = commands.iter().find(|command| command.len() > limit) {
            return Err(WriteError::TooLarge { bytes: command.len(), limit });
        }
        if let Some(why) = core.read_only() {
            return Err(WriteError::ReadOnly { why });
        }

        let bytes: usize = commands.iter().map(Bytes::len).sum();
        let permits = |count: usize| u32::try_from(count).map_err(|_| WriteError::Overloaded);
        let overloaded = |_| WriteError::Overloaded;
        let _places = inner.writes.try_acquire_many(permits(commands.len())?).map_err(overloaded)?;
        let _bytes = inner.write_bytes.try_acquire_many(permits(bytes)?).map_err(overloaded)?;
        let count = commands.len();

        let (answer, answered) = oneshot::channel();
        self.writes.try_send(Waiting { commands, answer }).map_err(|_| WriteError::Overloaded)?;
        match timeout(inner.parts.config.write_timeout, answered).await {
            Ok(Ok(written)) => written,
            Ok(Err(_)) => Ok(unknown_outcomes(count, &"agreement stopped".into())),
            Err(_) => Ok(unknown_outcomes(count, &texts::no_quorum_confirmed_in_time())),
        }
    }
}

fn unknown_outcomes(count: usize, why: &Text) -> Vec<Written> {
    (0..count).map(|_| Err(WriteError::Unknown { why: why.clone() })).collect()
}

/// Collects waiting commands into batches, and submits each batch to the `Core`.
pub(crate) async fn serve(inner: Weak<Inner>, mut waiting: mpsc::Receiver<Waiting>) {
    let mut next: Vec<Waiting> = Vec::new();
    let mut groups_in_flight = FuturesUnordered::new();
    let mut commands_in_flight = 0;
    loop {
        // Poll the batches in flight first, so that each batch is submitted to openraft before the next one is formed.
        tokio::select! {
            biased;
            Some(commands) = groups_in_flight.next(), if !groups_in_flight.is_empty() => {
                commands_in_flight -= commands;
            }
            // No limit is needed here, because the number of concurrent writes is already bounded.
            count = waiting.recv_many(&mut next, usize::MAX) => if count == 0 { break },
        }

        // Drop commands whose callers have already been told that the outcome is unknown.
        next.retain(|waiting| !waiting.answer.is_closed());

        let commands: usize = next.iter().map(|waiting| waiting.commands.len()).sum();
        // Allow a second batch in flight only if it has at least `COMPANY` commands, and half as many as the first.
        // Callers that were answered together send their next commands at about the same time, so the wait is short.
        let room = if commands < COMPANY.max(commands_in_flight / 2) { 1 } else { GROUPS_MAX };
        if next.is_empty() || groups_in_flight.len() >= room {
            continue;
        }
        let Some(inner) = inner.upgrade() else { return };

        commands_in_flight += commands;
        let group = std::mem::take(&mut next);
        groups_in_flight.push(write_group(inner, group).map(move |()| commands));
    }

    while groups_in_flight.next().await.is_some() {}
}

async fn write_group(inner: Arc<Inner>, group: Vec<Waiting>) {
    let commands = group.iter().flat_map(|waiting| waiting.commands.iter().cloned()).collect();
    let written = submit_with_timeout(&inner, commands).await;
    answer_callers(group, written);
}

async fn submit_with_timeout(inner: &Arc<Inner>, commands: Vec<Bytes>) -> Result<Vec<Written>, WriteError> {
    let core = inner.core().ok_or(WriteError::Stopped)?;
    let count = commands.len();
    let written = timeout(inner.parts.config.write_timeout, submit(inner, &core, commands)).await;
    written.unwrap_or_else(|_| Ok(unknown_outcomes(count, &texts::no_quorum_confirmed_in_time())))
}

/// Delivers to each caller the outcome of its commands.
fn answer_callers(group: Vec<Waiting>, written: Result<Vec<Written>, WriteError>) {
    let mut written = written.map(Vec::into_iter);
    for Waiting { commands, answer } in group {
        let own = written.as_mut().map(|written| written.by_ref().take(commands.len()).collect());
        let own = own.map_err(|error| error.clone());
        // The caller may have gone away.
        let _ = answer.send(own);
    }
}

/// Submits commands to openraft, and retries while this node is still becoming the leader.
async fn submit(inner: &Arc<Inner>, core: &Core, commands: Vec<Bytes>) -> Result<Vec<Written>, WriteError> {
    for _ in 0..LEADER_ATTEMPTS {
        if core.silence.is_silent() {
            tokio::time::sleep(LEADER_PAUSE).await;
            continue;
        }

        let batch = commands.iter().cloned().map(Command);
        let submitted = core.raft.client_write_many(batch, WriteOption::default()).await;
        let answers = submitted.map_err(|error| WriteError::Unknown { why: Text::of(&error) })?;
        let mut written: Vec<Written> = answers.map(outcome).collect().await;

        // The core stopped halfway, so no more results will come.
        written.resize(commands.len(), Err(WriteError::Unknown { why: "agreement stopped".into() }));
        if !written.iter().all(|written| matches!(written, Err(WriteError::NotLeader { .. }))) {
            return Ok(written);
        }
        if core.raft.current_leader().await != Some(inner.parts.config.node) {
            return Ok(written);
        }

        tokio::time::sleep(LEADER_PAUSE).await;
    }
    Err(WriteError::NotLeader { leader: Some(inner.parts.config.node) })
}

fn outcome(answer: Result<WriteResult<Types>, Fatal<Types>>) -> Written {
    let stopped = |error: &dyn std::fmt::Display| Err(WriteError::Unknown { why: Text::of(&error) });
    match answer {
        Ok(Ok(response)) => Ok(Applied { index: response.log_id.index, answer: response.response.0 }),
        Ok(Err(ClientWriteError::ForwardToLeader(to))) => Err(WriteError::NotLeader { leader: to.leader_id }),
        Ok(Err(error)) => stopped(&error),
        Err(error) => stopped(&error),
    }
}
