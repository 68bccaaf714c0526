//! Checks which nodes are reachable from this one, and collects their status. Nodes are queried directly and on demand, so the
//! result is valid without a quorum, too.
//!
//! # Caveats
//! The time since a silent node was last seen is only as accurate as the last gossip and earlier queries.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::join_all;
use scp_backend::{Contact, ServiceHealth, Standing};
use scp_keys::Custody;
use scp_mesh::MeshError;
use scp_model::{NodeId, ResourceId, Timestamp, op::Failing};
use tokio::{
    sync::{Mutex, watch},
    time::Instant,
};

use crate::{
    consensus::proposer::Proposer,
    identity::encryption,
    peers::{
        live::LiveNodes,
        wire::{self, CallError, GetStanding},
    },
    startup::services::Services,
};

/// Timeout of a query. A live node responds within milliseconds, but a connection may have to be opened
/// first.
const ASK_TIMEOUT: Duration = Duration::from_millis(1_000);
/// The timeout for a node that did not respond a moment ago, so that a repeated status request does not wait
/// as long again.
const ASK_AGAIN_TIMEOUT: Duration = Duration::from_millis(200);
const ASKED_RECENTLY: Duration = Duration::from_secs(10);
/// How long the nodes' responses are cached for all callers.
const CACHE_LIFETIME: Duration = Duration::from_millis(200);
/// Maximum number of nodes to probe. Each probe costs a message, and nobody reads a longer list.
const ASKED_MAX: usize = 100;

/// Queries the other nodes for their status.
pub struct Contacts {
    proposer: Proposer,
    live: LiveNodes,
    pub services: Services,
    custody: Option<Arc<Custody>>,
    fresh: watch::Receiver<Option<Instant>>,
    failing: watch::Receiver<Vec<Failing>>,
    undelivered: watch::Sender<BTreeMap<ResourceId, String>>,
    /// Partner cities that this node, as the leader, cannot reach.
    pub cut_links: watch::Sender<BTreeMap<ResourceId, scp_backend::CutLink>>,
    /// Locked while other nodes are probed, so that concurrent callers wait for the same responses.
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    asked_at: Option<Instant>,
    contacts: Arc<BTreeMap<NodeId, Contact>>,
    answered_at: BTreeMap<NodeId, Timestamp>,
}

impl Contacts {
    /// `own` provides this node's part of the status: when it last knew that it was up to date, and its
    /// persistent failures.
    pub fn new(
        proposer: Proposer,
        live: LiveNodes,
        custody: Option<Arc<Custody>>,
        own: (watch::Receiver<Option<Instant>>, watch::Receiver<Vec<Failing>>),
    ) -> Self {
        let (fresh, failing) = own;
        Self {
            proposer,
            live,
            services: Services::default(),
            custody,
            fresh,
            failing,
            undelivered: watch::Sender::default(),
            cut_links: watch::Sender::default(),
            known: Mutex::default(),
        }
    }

    /// Records which alert addresses do not accept this node's warnings.
    pub fn undelivered(&self, undelivered: BTreeMap<ResourceId, String>) {
        self.undelivered.send_replace(undelivered);
    }

    /// This node's own status.
    pub fn own(&self) -> Standing {
        Standing {
            clock: self.proposer.clock.own(),
            current_ms_ago: self.fresh.borrow().map(|at| millis(at.elapsed())),
            read_only: self.proposer.raft.status().borrow().read_only.clone(),
            failing: self.failing.borrow().clone(),
            undelivered: self.undelivered.borrow().clone(),
            cut_links: self.cut_links.borrow().clone(),
            starts_guests: crate::workloads::reboot::guests_begin_by_themselves().is_some(),
            failing_services: self.failing_services(),
            keys: self
                .custody
                .as_ref()
                .map(|custody| encryption::standing(&self.proposer, custody))
                .unwrap_or_default(),
        }
    }

    /// The services that keep failing. The audit check counts from its first failure.
    fn failing_services(&self) -> Vec<ServiceHealth> {
        let mut services = self.services.health();
        services.retain(|service| {
            let is_audit_check = service.name == scp_backend::audit::CHECK_SERVICE;
            service.keeps_failing() || (is_audit_check && service.error.is_some())
        });
        services
    }

    /// Queries this node and the others, voters first.
    pub async fn ask_all(&self) -> BTreeMap<NodeId, Contact> {
        let mut known = self.known.lock().await;
        if known.asked_at.is_none_or(|at| at.elapsed() >= CACHE_LIFETIME) {
            self.renew(&mut known).await;
            known.asked_at = Some(Instant::now());
        }

        let mut contacts = BTreeMap::clone(&known.contacts);
        contacts.insert(self.proposer.me(), Contact::Answers(Some(self.own())));
        contacts
    }

    async fn renew(&self, known: &mut Known) {
        let state = self.proposer.published.state();
        let me = self.proposer.me();
        let voters = self.proposer.raft.status().borrow().voters.clone();
        let others = state.nodes.keys().copied().filter(|node| !voters.contains(node));
        let asked = voters.iter().copied().chain(others).filter(|node| *node != me).take(ASKED_MAX);

        let is_recent = known.asked_at.is_some_and(|at| at.elapsed() < ASKED_RECENTLY);
        let before = known.contacts.clone();
        let timeout = |node: &NodeId| match before.get(node) {
            Some(Contact::Silent(_)) if is_recent => ASK_AGAIN_TIMEOUT,
            Some(Contact::Silent(_) | Contact::Answers(_)) | None => ASK_TIMEOUT,
        };

        let answers =
            join_all(asked.map(async |node| (node, self.probe_contact(node, timeout(&node)).await))).await;
        let now = self.proposer.clock.now();
        let live = self.live.all();
        known.answered_at.retain(|node, _| state.nodes.contains_key(node));

        let mut contacts = BTreeMap::new();
        for (node, answer) in answers {
            if let Some(contact) = answer {
                known.answered_at.insert(node, now);
                contacts.insert(node, contact);
                continue;
            }

            let gossiped_at =
                live.get(&node).map(|facts| Timestamp(now.0.saturating_sub(facts.heard_ms_ago)));
            let answered_at = known.answered_at.get(&node).copied();
            contacts.insert(node, Contact::Silent(answered_at.max(gossiped_at)));
        }
        known.contacts = Arc::new(contacts);
    }

    /// Returns `None` if the node did not respond.
    async fn probe_contact(&self, node: NodeId, within: Duration) -> Option<Contact> {
        let error = match wire::call(&*self.proposer.transport, node, GetStanding {}, within).await {
            Ok(standing) => return Some(Contact::Answers(Some(standing))),
            Err(CallError::Format(_)) => return Some(Contact::Answers(None)),
            Err(CallError::Mesh(error)) => error,
        };

        match error {
            // A refusal shows that the node is alive: it runs an older release that does not know the
            // request, or is busy.
            MeshError::Refused { .. } | MeshError::Busy { .. } => Some(Contact::Answers(None)),
            MeshError::Unreachable { .. }
            | MeshError::Timeout { .. }
            | MeshError::Broken { .. }
            | MeshError::TooLarge { .. }
            | MeshError::CertificateExpired { .. }
            | MeshError::NotAMember { .. }
            | MeshError::ShutDown => None,
        }
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
