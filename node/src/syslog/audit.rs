//! The leader sends the audit log in order. Every node stores how far it has come, so that the next leader continues there.

use std::{sync::Arc, time::Duration};

use anyhow::{Result, ensure};
use futures::future::join_all;
use scp_backend::Consensus;
use scp_model::{NodeId, settings::syslog::SyslogReceiver};
use scp_server::view::syslog::audit_record;
use scp_state::State;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::{RETRY_PAUSE, active_receiver, deliver, record::Sender};
use crate::{
    audit::{
        AuditLog,
        forwarded::{self, Position},
    },
    consensus::proposer::Proposer,
    peers::wire::{self, MergeForwarded},
    startup::services::Service,
    texts,
};

const INTERVAL: Duration = Duration::from_secs(2);
const SHARE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long entries that this node lacks hold up the later ones. It covers two attempts to fetch them from other nodes.
const GAP_PATIENCE: Duration = Duration::from_secs(900);

pub(crate) struct AuditForwarder {
    audit_log: Arc<AuditLog>,
    consensus: Arc<dyn Consensus>,
    proposer: Proposer,
    position: Position,
    /// The position after which entries are missing, and since when.
    gap: Option<(Position, Instant)>,
    pause: Duration,
}

impl AuditForwarder {
    pub fn new(audit_log: Arc<AuditLog>, consensus: Arc<dyn Consensus>, proposer: Proposer) -> Self {
        Self { audit_log, consensus, proposer, position: Position::default(), gap: None, pause: INTERVAL }
    }

    /// Gives the running nodes this position, and adopts the latest of theirs. A node that misses it can only repeat entries.
    async fn share_position(&mut self, state: &State) {
        let position = self.position;
        let me = self.proposer.me();
        let others: Vec<NodeId> = state.nodes_up().map(|node| node.id).filter(|node| *node != me).collect();

        let mut requests = Vec::new();
        for node in others {
            requests.push(wire::call(
                &*self.proposer.transport,
                node,
                MergeForwarded { position },
                SHARE_TIMEOUT,
            ));
        }
        let own = forwarded::merge(Some(self.audit_log.clone()), position);
        let (own, replies) = tokio::join!(own, join_all(requests));

        self.position = replies.into_iter().flatten().chain(own).fold(position, Position::max);
    }

    async fn send_batch(&mut self, state: &State, receiver: &SyslogReceiver) -> Result<()> {
        let batch = forwarded::batch_after(self.audit_log.clone(), self.position).await?;

        // A later entry may concern a project whose policy this state lacks.
        let entries = &batch.entries[..batch.entries.partition_point(|entry| entry.index <= state.index)];
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else { return Ok(()) };

        let me = self.proposer.me();
        let now = self.proposer.clock.now();
        let sender = Sender::of(state, me);
        let mut frames = String::new();

        if batch.follows_gap {
            let after = self.position.index;
            let since = match self.gap {
                Some((position, since)) if position == self.position => since,
                Some(_) | None => Instant::now(),
            };
            self.gap = Some((self.position, since));
            ensure!(since.elapsed() >= GAP_PATIENCE, texts::syslog_waits_for_entries(&after, &first.index));
            frames += &sender
                .notice(now, json!({ "missing_audit_entries": { "after": after, "before": first.index } }));
        }

        for entry in entries {
            frames +=
                &sender.audit(entry.proposal.time, audit_record(state, me, entry, receiver.country, now));
        }
        deliver(receiver, frames.as_bytes()).await?;

        self.position = Position { index: last.index, head: Some(last.hash) };
        self.share_position(state).await;
        if last.hash != state.audit_head {
            self.pause = Duration::ZERO;
        }
        Ok(())
    }
}

impl Service for AuditForwarder {
    const NAME: &str = "syslog-audit";

    async fn reconcile(&mut self) -> Result<()> {
        self.pause = INTERVAL;
        let state = self.proposer.published.state();
        let Some(receiver) = active_receiver(&state) else { return Ok(()) };
        if self.consensus.leader() != Some(self.proposer.me()) || self.position.head == Some(state.audit_head)
        {
            return Ok(());
        }

        let start = Position { index: receiver.first_entry.saturating_sub(1), head: None };
        self.share_position(&state).await;
        if self.position.index < receiver.first_entry {
            self.position = start;
        }

        let outcome = self.send_batch(&state, receiver).await;
        if outcome.is_err() {
            self.pause = RETRY_PAUSE;
        }
        outcome
    }

    async fn wait(&mut self) {
        sleep(self.pause).await;
    }
}
