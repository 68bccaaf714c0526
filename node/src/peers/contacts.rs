//! Checks which nodes are reachable from this one, and collects their status. Nodes are queried directly and on demand, so the
//! result is valid without a quorum, too.
//!
//! # Caveats
//! The time since a silent node was last seen is only as accurate as the last gossip and earlier queries.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::join_all;
use scp_cluster::{Contact, Standing};
use scp_keys::Custody;
use scp_mesh::MeshError;
use scp_model::{NodeId, ResourceId, Timestamp, op::Failing};
use tokio::{
    sync::{Mutex, watch},
    time::Instant,
};

use crate::{
    encryption,
    live::LiveNodes,
    proposer::Proposer,
    services::Services,
    wire::{self, CallError, GetStanding},
};

/// A node that is up answers within milliseconds; one that was never reached has to be connected to first.
const ASK_TIMEOUT: Duration = Duration::from_millis(1_000);
/// The same for one that did not answer a moment ago: whoever asks for the status again does not wait as long again.
const ASK_AGAIN_TIMEOUT: Duration = Duration::from_millis(200);
const ASKED_RECENTLY: Duration = Duration::from_secs(10);
/// For so long one round of questions serves everybody who wants to know.
const GOOD_FOR: Duration = Duration::from_millis(200);
/// Nobody reads more than that, and each question costs the city a message.
const ASKED_MAX: usize = 100;

/// Asks the other nodes how they are.
pub struct Contacts {
    proposer: Proposer,
    live: LiveNodes,
    pub services: Services,
    custody: Option<Arc<Custody>>,
    fresh: watch::Receiver<Option<Instant>>,
    failing: watch::Receiver<Vec<Failing>>,
    undelivered: watch::Sender<BTreeMap<ResourceId, String>>,
    /// Partner cities that this node, as the leader, cannot reach.
    pub cut_links: watch::Sender<BTreeMap<ResourceId, scp_cluster::CutLink>>,
    /// Locked while others are asked: who comes meanwhile waits for the same answers.
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    asked_at: Option<Instant>,
    contacts: Arc<BTreeMap<NodeId, Contact>>,
    answered_at: BTreeMap<NodeId, Timestamp>,
}

impl Contacts {
    /// `own`: when this node last knew itself up to date, and what keeps failing on it.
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

    /// Which addresses do not take this node's warnings.
    pub fn undelivered(&self, undelivered: BTreeMap<ResourceId, String>) {
        self.undelivered.send_replace(undelivered);
    }

    /// How this node is.
    pub fn own(&self) -> Standing {
        Standing {
            clock: self.proposer.clock.own(),
            current_ms_ago: self.fresh.borrow().map(|at| millis(at.elapsed())),
            read_only: self.proposer.raft.status().borrow().read_only.clone(),
            failing: self.failing.borrow().clone(),
            undelivered: self.undelivered.borrow().clone(),
            cut_links: self.cut_links.borrow().clone(),
            starts_guests: crate::reboot::guests_begin_by_themselves().is_some(),
            failing_services: self
                .services
                .health()
                .into_iter()
                .filter(|it| {
                    it.keeps_failing() || (it.name == scp_cluster::audit::CHECK_SERVICE && it.error.is_some())
                })
                .collect(),
            keys: self
                .custody
                .as_ref()
                .map(|it| encryption::standing(&self.proposer, it))
                .unwrap_or_default(),
        }
    }

    /// Itself and the others, the voters first.
    pub async fn ask_all(&self) -> BTreeMap<NodeId, Contact> {
        let mut known = self.known.lock().await;
        if known.asked_at.is_none_or(|at| at.elapsed() >= GOOD_FOR) {
            self.renew(&mut known).await;
            known.asked_at = Some(Instant::now());
        }
        let mut contacts = BTreeMap::clone(&known.contacts);
        contacts.insert(self.proposer.me(), Contact::Answers(Some(self.own())));
        contacts
    }

    async fn renew(&self, known: &mut Known) {
        let (state, me) = (self.proposer.published.state(), self.proposer.me());
        let voters = self.proposer.raft.status().borrow().voters.clone();
        let others = state.nodes.keys().copied().filter(|node| !voters.contains(node));
        let asked = voters.iter().copied().chain(others).filter(|node| *node != me).take(ASKED_MAX);
        let is_recent = known.asked_at.is_some_and(|at| at.elapsed() < ASKED_RECENTLY);
        let before = known.contacts.clone();
        let timeout = |node: &NodeId| match before.get(node) {
            Some(Contact::Silent(_)) if is_recent => ASK_AGAIN_TIMEOUT,
            Some(Contact::Silent(_) | Contact::Answers(_)) | None => ASK_TIMEOUT,
        };
        let answers = join_all(asked.map(async |node| (node, self.ask(node, timeout(&node)).await))).await;
        let (now, live) = (self.proposer.clock.now(), self.live.all());
        known.answered_at.retain(|node, _| state.nodes.contains_key(node));
        let contact = |(node, answer): (NodeId, Option<Contact>)| {
            if let Some(answers) = answer {
                known.answered_at.insert(node, now);
                return (node, answers);
            }
            let heard = live.get(&node).map(|said| Timestamp(now.0.saturating_sub(said.heard_ms_ago)));
            (node, Contact::Silent(known.answered_at.get(&node).copied().max(heard)))
        };
        known.contacts = Arc::new(answers.into_iter().map(contact).collect());
    }

    /// None: there was no answer.
    async fn ask(&self, node: NodeId, within: Duration) -> Option<Contact> {
        let error = match wire::call(&*self.proposer.transport, node, GetStanding {}, within).await {
            Ok(standing) => return Some(Contact::Answers(Some(standing))),
            Err(CallError::Format(_)) => return Some(Contact::Answers(None)),
            Err(CallError::Mesh(error)) => error,
        };
        match error {
            // It is there: an older release does not know the question, a busy one has no time for it.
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
