//! Alerts: sends the warnings of `status` by webhook and mail.
//!
//! ```text
//!   this node's status ─▶ desk: due notices ─▶ post: webhook, mail ─▶ recorded locally ─▶ ChangeResource: recorded in the state
//! ```
//! Every node runs this service, but only one sends (see [`desk::is_speaker`]).
//!
//! # Guarantees
//! - A warning is resent until it is accepted. A delivery is recorded locally immediately, and in the city's state as soon as
//!   there is a quorum, so the next sender continues where this node stopped.
//! - A destination that hangs blocks neither this node nor other destinations.
//!
//! # Caveats
//! A notice arrives twice if its sender dies between sending and recording it, or before quorum returns. During a network
//! partition, each side reports that it is isolated.

mod desk;
pub mod post;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use futures::future::BoxFuture;
use scp_client::v1::{Notice, NoticeEvent, Status};
use scp_cluster::{Cluster, ClusterError};
use scp_codec as codec;
use scp_model::{
    Actor, Command, ResourceId,
    alert::{Alert, Told},
    backoff::Backoff,
    command::ChangeResource,
    resource::{Resource, Spec},
};
use scp_raft::Role;
use scp_state::{State, limits::MESSAGE_BYTES_MAX};
use tokio::{
    task::JoinSet,
    time::{Instant, Interval},
};

use self::{desk::Desk, post::Post};
use crate::{
    contacts::Contacts,
    init_city::write_file,
    proposer::Proposer,
    services::{self, Service},
};

/// Interval between checks of the city's status. It is shorter than the time for which a warning must persist
/// before it is sent.
const INTERVAL: Duration = Duration::from_secs(5);
/// If this node's state was confirmed as up to date within this time, the city has a quorum and therefore a leader.
const CURRENT_MS_MAX: u64 = 5_000;
/// Backoff for retrying an address that has rejected an alert.
const RETRY: Backoff = Backoff::from_millis(15_000, 900_000);
/// File of the notices that were sent but could not be recorded in the state.
const FILE: &str = "alerts";
const FILE_VERSION: u16 = 1;
const FILE_BYTES_MAX: usize = 1 << 20;

/// The last notice sent to one address, by warning id. `None` is the notice that the warning has ended.
type Sent = BTreeMap<String, Option<Told>>;

/// What this node needs to send alerts.
pub struct Alerts {
    pub proposer: Proposer,
    pub cluster: Arc<dyn Cluster>,
    /// Returns the city's status as this node sees it. Needs no quorum.
    pub status: fn(&dyn Cluster) -> BoxFuture<'_, Result<Status, ClusterError>>,
    pub contacts: Arc<Contacts>,
    pub post: Post,
    pub data_dir: PathBuf,
    /// How long a problem must persist before an alert is sent, in seconds.
    pub after_s: u64,
}

/// The result of sending to one address.
struct Tried {
    alert: ResourceId,
    sent: Sent,
    failure: Option<String>,
}

/// Delivery failure of an address that rejects alerts.
struct Refuses {
    why: String,
    pause: Duration,
    until: Instant,
}

struct Memory {
    desk: Desk,
    /// Deliveries that are done but not yet recorded in the state.
    sent: BTreeMap<ResourceId, Sent>,
    /// Alert addresses with a delivery in progress.
    busy: BTreeSet<ResourceId>,
    refuses: BTreeMap<ResourceId, Refuses>,
}

/// The service that runs [`Alerts`].
pub struct AlertDelivery {
    alerts: Alerts,
    memory: Memory,
    tries: JoinSet<Tried>,
    ticks: Interval,
}

impl Service for AlertDelivery {
    const NAME: &str = "alerts";

    async fn reconcile(&mut self) -> anyhow::Result<()> {
        self.alerts.round(&mut self.memory, &mut self.tries).await;
        Ok(())
    }

    /// Records each delivery as soon as it ends.
    async fn wait(&mut self) {
        loop {
            let tried = tokio::select! {
                _ = self.ticks.tick() => return,
                Some(tried) = self.tries.join_next() => tried.expect("nothing panics while it sends"),
            };
            self.memory.take_in(tried);
            self.alerts.note_here(&self.memory.sent);
            self.alerts.tell_refusals(&self.memory);
        }
    }
}

impl Alerts {
    pub fn into_service(self) -> AlertDelivery {
        let memory = Memory {
            desk: Desk::new(self.after_s.saturating_mul(1000)),
            sent: self.noted_here(),
            busy: BTreeSet::new(),
            refuses: BTreeMap::new(),
        };
        AlertDelivery { alerts: self, memory, tries: JoinSet::new(), ticks: services::every(INTERVAL) }
    }

    async fn round(&self, memory: &mut Memory, tries: &mut JoinSet<Tried>) {
        let state = self.proposer.published.state();
        let alerts: Vec<(&Resource, &Alert)> = state.each::<Alert>().collect();
        memory.keep_only(&alerts);
        if alerts.is_empty() || state.backups.lineage.is_rehearsal {
            return;
        }
        let is_current = self.contacts.own().current_ms_ago.is_some_and(|ms| ms <= CURRENT_MS_MAX);
        if is_current {
            self.note_in_state(&state, memory).await;
        }
        let leads = self.proposer.raft.status().borrow().role == Role::Leader;
        if is_current && !leads {
            // The leader sends the alerts, so this follower can skip collecting the status of all nodes.
            memory.rest();
            self.tell_refusals(memory);
            return;
        }
        let Ok(status) = (self.status)(&*self.cluster).await else { return };
        let told: Vec<_> =
            alerts.iter().map(|(it, alert)| (it.id, alert, memory.told(it.id, alert))).collect();
        let now = self.cluster.now();
        memory.desk.look(&status, told.iter().flat_map(|(_, _, told)| told.keys()), now);
        if !desk::is_speaker(&status) {
            return;
        }
        for (id, alert, told) in told {
            let notices = memory.desk.due(&status, &told, now);
            if notices.is_empty() || memory.is_paused(id) {
                continue;
            }
            memory.busy.insert(id);
            tries.spawn(send_all(
                self.post.unsealed(&self.proposer.published.state(), &self.proposer.keyring()),
                id,
                Alert::clone(alert),
                notices,
            ));
        }
    }

    /// Records the sent notices in the replicated state. A concurrent change of the alert takes precedence,
    /// and is read at the next check.
    async fn note_in_state(&self, state: &State, memory: &mut Memory) {
        let before = memory.sent.len();
        for (known, alert) in state.each::<Alert>() {
            let told = memory.told(known.id, alert);
            if told == alert.told {
                memory.sent.remove(&known.id);
                continue;
            }
            let spec = Spec::Alert(Alert { told, ..alert.clone() });
            let change = ChangeResource { id: known.id, basis: known.generation, spec };
            let command = Command::ChangeResource(Box::new(change));
            let answer = self.proposer.command(Actor::Leader(self.proposer.me()), command).await;
            tracing::debug!(?answer, "noted what was told to {}", known.name);
        }
        if memory.sent.len() != before {
            self.note_here(&memory.sent);
        }
    }

    /// Records sent notices in a local file, so that none is repeated if this node restarts before a quorum
    /// can record them in the state.
    fn note_here(&self, sent: &BTreeMap<ResourceId, Sent>) {
        let path = self.data_dir.join(FILE);
        let noted = match sent.is_empty() {
            true => std::fs::remove_file(&path).or_else(|error| match error.kind() {
                std::io::ErrorKind::NotFound => Ok(()),
                _ => Err(error.into()),
            }),
            false => codec::encode(FILE_VERSION, sent)
                .map_err(anyhow::Error::from)
                .and_then(|bytes| write_file(&path, &bytes)),
        };
        if let Err(error) = noted {
            tracing::warn!(%error, "what was told may be told again after a restart");
        }
    }

    fn noted_here(&self) -> BTreeMap<ResourceId, Sent> {
        let bytes = std::fs::read(self.data_dir.join(FILE)).unwrap_or_default();
        codec::decode(FILE_VERSION, &bytes, FILE_BYTES_MAX).unwrap_or_default()
    }

    fn tell_refusals(&self, memory: &Memory) {
        let refusals = memory.refuses.iter().map(|(id, refuses)| (*id, refuses.why.clone()));
        self.contacts.undelivered(refusals.collect());
    }
}

async fn send_all(post: Post, alert: ResourceId, to: Alert, notices: Vec<Notice>) -> Tried {
    let mut tried = Tried { alert, sent: Sent::new(), failure: None };
    for notice in notices {
        if let Err(why) = post.send(&to, &notice).await {
            // Do not log the alert's address, which may be a secret.
            tracing::warn!(%alert, %why, "a warning was not taken");
            tried.failure = Some(why);
            return tried;
        }
        let told = match notice.event {
            NoticeEvent::Begun => Some(Told { text: cut(&notice.text), since: notice.since.0 }),
            NoticeEvent::Ended | NoticeEvent::Test => None,
        };
        tried.sent.insert(notice.id, told);
    }
    tried
}

/// Truncates `text` to the length that the state stores.
fn cut(text: &str) -> String {
    let end = (0..=MESSAGE_BYTES_MAX.min(text.len())).rev().find(|at| text.is_char_boundary(*at));
    text[..end.unwrap_or(0)].to_owned()
}

impl Memory {
    /// Called when another node takes over sending alerts.
    fn rest(&mut self) {
        self.desk.forget();
        self.refuses.clear();
    }

    /// The notices sent to an address, including those that the state does not know yet.
    fn told(&self, id: ResourceId, alert: &Alert) -> BTreeMap<String, Told> {
        let mut told = alert.told.clone();
        for (warning, sent) in self.sent.get(&id).into_iter().flatten() {
            match sent {
                Some(text) => drop(told.insert(warning.clone(), text.clone())),
                None => drop(told.remove(warning)),
            }
        }
        told
    }

    fn take_in(&mut self, tried: Tried) {
        let Tried { alert, sent, failure } = tried;
        self.busy.remove(&alert);
        if !sent.is_empty() {
            self.sent.entry(alert).or_default().extend(sent);
        }
        let before = self.refuses.remove(&alert);
        if let Some(why) = failure {
            let pause = RETRY.after(before.map(|before| before.pause));
            self.refuses.insert(alert, Refuses { why, pause, until: Instant::now() + pause });
        }
    }

    fn is_paused(&self, id: ResourceId) -> bool {
        self.busy.contains(&id) || self.refuses.get(&id).is_some_and(|it| Instant::now() < it.until)
    }

    fn keep_only(&mut self, alerts: &[(&Resource, &Alert)]) {
        let is_there = |id: &ResourceId| alerts.iter().any(|(alert, _)| alert.id == *id);
        self.sent.retain(|id, _| is_there(id));
        self.refuses.retain(|id, _| is_there(id));
    }
}
