//! Keeps each queued mail on a second node, its *holder*, until the relay has it.
//!
//! ```text
//!  supervisor ─ connects ─▶ a round: StoreMail ─▶ the connection closes, and the mail is accepted ─▶ RetainMail
//! ```
//! Only a mail's origin delivers it. The holder takes over when the origin is removed or stays down, so an origin that
//! returns later repeats the mail. The origin chooses another holder if one is down, or the data policy forbids it.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, Result};
use bytes::Bytes;
use scp_app::{MailId, MailReplica, Spool};
use scp_host::file::found;
use scp_model::{NodeId, ResourceId};
use scp_state::{State, feasibility::ban_of_app};
use tokio::{
    net::{UnixListener, UnixStream},
    sync::watch,
    time::{Instant, sleep, timeout},
};

use super::{
    Applications,
    mail::{INTERVAL, scan},
};
use crate::{
    consensus::{freshness, proposer::Proposer},
    peers::wire::{self, RetainMail, StoreMail},
    startup::services::Service,
};

/// Size of the parts in which a mail is copied. A slow link can carry one within the timeout.
const PART_BYTES: usize = 1 << 20;
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// A node whose request has failed is avoided for this time, so that a hung disk does not delay every mail.
const AVOIDED_FOR: Duration = Duration::from_secs(30);
/// Maximum number of older mails copied in one replication pass, so that a backlog does not delay new mail.
const BACKLOG_MAX: usize = 50;
/// How long a node must be down before its mail is taken over. A reboot is shorter, and so duplicates no mail.
const TAKEOVER_AFTER: Duration = Duration::from_secs(3600);

impl Applications {
    pub(crate) async fn store_mail(&self, origin: NodeId, request: &StoreMail) -> io::Result<()> {
        let StoreMail { id, offset, total, part } = request.clone();
        self.with_spool(move |spool| spool.store_replica(MailReplica { id, origin }, offset, total, &part))
            .await
    }

    pub(crate) async fn retain_mail(
        &self,
        origin: NodeId,
        request: &RetainMail,
    ) -> io::Result<BTreeSet<MailId>> {
        let held =
            self.with_spool(Spool::replicas).await?.into_iter().filter(|replica| replica.origin == origin);
        let (wanted, others): (Vec<_>, Vec<_>) = held.partition(|replica| request.ids.contains(&replica.id));
        self.with_spool(move |spool| {
            others.into_iter().try_for_each(|replica| spool.remove_replica(replica))
        })
        .await?;
        Ok(wanted.iter().map(|replica| replica.id).collect())
    }
}

/// The queued mails with their file sizes. A mail's size changes when delivery to one of its recipients is finished.
type Queue = BTreeMap<MailId, u64>;

fn read_queue(spool: &Spool) -> io::Result<Queue> {
    Ok(scan(spool)?.into_iter().map(|id| (id, spool.bytes(id))).collect())
}

/// Service that copies each queued mail to a second node. It returns an error, which `scpctl status` shows,
/// if a mail has no replica although other nodes could store one.
pub(super) struct MailReplicas {
    apps: Arc<Applications>,
    proposer: Proposer,
    fresh: watch::Receiver<Option<Instant>>,
    listener: Option<UnixListener>,
    /// Connections of instance supervisors, which wait for the next replication pass before they accept a new mail.
    waiting: Vec<UnixStream>,
    /// For each mail, the node that stores its replica, and the replica's size.
    holders: BTreeMap<MailId, (NodeId, u64)>,
    /// The mail ids in the last `RetainMail` request to each node. A node's entry is removed when another mail is copied to it.
    retained: BTreeMap<NodeId, BTreeSet<MailId>>,
    failed_at: BTreeMap<NodeId, Instant>,
    down_since: BTreeMap<NodeId, Instant>,
}

impl MailReplicas {
    pub(super) fn new(
        apps: Arc<Applications>,
        proposer: Proposer,
        fresh: watch::Receiver<Option<Instant>>,
    ) -> Self {
        Self {
            apps,
            proposer,
            fresh,
            listener: None,
            waiting: Vec::new(),
            holders: BTreeMap::new(),
            retained: BTreeMap::new(),
            failed_at: BTreeMap::new(),
            down_since: BTreeMap::new(),
        }
    }

    /// The other nodes that are up, and have a mail queue.
    fn peers(&self, state: &State) -> Vec<NodeId> {
        let others = state.nodes_up().filter(|node| node.id != self.proposer.me());
        others.filter(|node| node.app_support != Default::default()).map(|node| node.id).collect()
    }

    async fn replicate(&mut self, state: &State, queue: &Queue) -> Result<()> {
        let mut peers = self.peers(state);
        self.holders.retain(|id, (node, bytes)| {
            queue.get(id) == Some(&*bytes) && peers.contains(node) && may_hold(state, *node, id.app)
        });

        // Prefer peers that have not failed recently, and among them those in another zone.
        let zone = |node: NodeId| state.nodes.get(&node).map(|node| &node.profile.zone);
        peers
            .sort_by_key(|peer| (self.failed_at.contains_key(peer), zone(*peer) == zone(self.proposer.me())));

        let is_due = |id: &MailId| {
            !self.holders.contains_key(id) && peers.iter().any(|peer| may_hold(state, *peer, id.app))
        };
        let due: Vec<MailId> =
            queue.keys().rev().copied().filter(is_due).take(self.waiting.len() + BACKLOG_MAX).collect();

        let mut failure = None;
        for id in due.iter().copied() {
            while let Some(at) = peers.iter().position(|peer| may_hold(state, *peer, id.app)) {
                let Err(error) = self.copy(id, peers[at]).await else { break };
                let failed_peer = peers.remove(at);
                self.failed_at.insert(failed_peer, Instant::now());
                failure = Some(error.context("queued mail has no replica"));
            }
        }

        match failure {
            Some(error) if due.iter().any(|id| !self.holders.contains_key(id)) => Err(error),
            Some(_) | None => Ok(()),
        }
    }

    async fn copy(&mut self, id: MailId, node: NodeId) -> Result<()> {
        // If the mail was delivered meanwhile, its file is gone. Treat it as empty, so that nothing is sent.
        let file =
            found(self.apps.with_spool(move |spool| spool.read_encrypted(id)).await)?.unwrap_or_default();
        let total = file.len() as u64;
        self.retained.remove(&node);

        for (at, part) in file.chunks(PART_BYTES).enumerate() {
            let offset = (at * PART_BYTES) as u64;
            let part = Bytes::copy_from_slice(part);
            wire::call(&*self.proposer.transport, node, StoreMail { id, offset, total, part }, CALL_TIMEOUT)
                .await?;
        }

        self.holders.insert(id, (node, total));
        Ok(())
    }

    /// Deletes the replicas of mail that has left the queue, or has since been replicated to a different node.
    async fn prune(&mut self, state: &State, queue: &Queue) {
        let peers = self.peers(state);
        self.retained.retain(|node, _| peers.contains(node));

        for node in peers {
            let is_wanted = |id: &MailId| {
                self.holders.get(id).is_none_or(|(holder, _)| *holder == node)
                    && may_hold(state, node, id.app)
            };
            let ids: BTreeSet<MailId> = queue.keys().copied().filter(is_wanted).collect();
            if self.retained.get(&node) == Some(&ids) || self.failed_at.contains_key(&node) {
                continue;
            }

            self.retained.remove(&node);
            let request = RetainMail { ids: ids.clone() };
            let Ok(held) = wire::call(&*self.proposer.transport, node, request, CALL_TIMEOUT).await else {
                self.failed_at.insert(node, Instant::now());
                continue;
            };

            self.holders.retain(|id, (holder, _)| *holder != node || held.contains(id));
            self.retained.insert(node, ids);
        }
    }

    /// Adopts the mail of lost nodes.
    async fn take_over(&mut self, state: &State) -> io::Result<()> {
        let since = |node: NodeId| self.down_since.get(&node).copied().unwrap_or_else(Instant::now);
        self.down_since =
            state.nodes.values().filter(|node| !node.is_up()).map(|node| (node.id, since(node.id))).collect();

        for replica in self.apps.with_spool(Spool::replicas).await? {
            let stays_down =
                self.down_since.get(&replica.origin).is_some_and(|at| at.elapsed() > TAKEOVER_AFTER);
            if stays_down || !self.proposer.published.state().nodes.contains_key(&replica.origin) {
                self.apps.with_spool(move |spool| spool.adopt(replica)).await?;
            }
        }

        Ok(())
    }
}

fn may_hold(state: &State, node: NodeId, app: ResourceId) -> bool {
    state.nodes.get(&node).is_some_and(|node| ban_of_app(state, app, node).is_none())
}

impl Service for MailReplicas {
    const NAME: &str = "mail-replicas";

    /// Waits until the state is up to date, because its data policies decide where mail may be copied. From
    /// then on, only taking over a lost node's mail needs a quorum.
    async fn wait_until_ready(&mut self) {
        while !freshness::is_caught_up(&self.fresh) {
            sleep(INTERVAL).await;
        }
    }

    async fn reconcile(&mut self) -> Result<()> {
        let state = self.proposer.published.state();
        if self.listener.is_none() && state.app_settings().mail.is_some() {
            self.listener = Some(self.apps.instances.spool().listen().context("cannot listen for new mail")?);
        }
        self.failed_at.retain(|_, at| at.elapsed() < AVOIDED_FOR);

        let queue = self.apps.with_spool(read_queue).await.context("cannot read the queue")?;
        let replicated = self.replicate(&state, &queue).await;
        self.waiting.clear();
        self.prune(&state, &queue).await;

        if freshness::is_caught_up(&self.fresh) {
            self.take_over(&state).await.context("cannot take over a lost server's mail")?;
        }

        replicated
    }

    async fn wait(&mut self) {
        self.waiting.clear();
        let Some(listener) = &self.listener else { return sleep(INTERVAL).await };

        // Wait for the first connection, then take only those that are pending already.
        let mut patience = INTERVAL;
        while let Ok(accepted) = timeout(patience, listener.accept()).await {
            let Ok((stream, _)) = accepted else { return sleep(INTERVAL).await };
            self.waiting.push(stream);
            patience = Duration::ZERO;
        }
    }
}
