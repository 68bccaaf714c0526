//! Routing in the proxy: chooses the member for a connection, and decides when the connection must end.
//!
//! While there is no primary, a new client waits for [`WAITS_FOR`], or [`SWITCHOVER_WAIT`]. Clients of a member that is no longer the primary
//! are disconnected, unless that member hands over gracefully.

use std::{
    collections::BTreeMap,
    io,
    net::Ipv4Addr,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use scp_host::lock;
use scp_model::{
    Epoch, Name, ResourceId,
    app::Binding,
    database::{
        Engine,
        endpoint::{Endpoint, Endpoints, NodeAddress},
        verifiers,
    },
};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, watch},
    time::{Instant, sleep, timeout},
};

use crate::{
    clients::FINISHED_WITHIN,
    gate::Journal,
    reach::{ConnectionKind, Stream, Way},
    tls::Certificate,
};

/// How long a client waits for a member. A failover takes less, and clients time out by themselves after
/// longer waits.
const WAITS_FOR: Duration = Duration::from_secs(10);
/// How long a client waits during a planned switchover, in which no connection should fail. It is longer than the 20 s
/// that the scheduler gives a busy primary to hand over, and shorter than the 30 s that a login may take.
const SWITCHOVER_WAIT: Duration = Duration::from_secs(25);
const TRY_EVERY: Duration = Duration::from_millis(20);
/// Timeout of the first attempt to connect to a member. It grows by a second after each attempt that times out.
const CONNECT_WITHIN: Duration = Duration::from_secs(2);
/// Maximum number of clients of one database that have not logged in yet, equal to what the largest database
/// serves. More would starve other databases.
const WAITING_MAX: usize = 1_000;
/// Memory that one database's sessions may use in the proxy for the state needed to move them to another
/// member. It is limited because all tenants share the proxy's memory.
const KEPT_BYTES_MAX: usize = 64 << 20;
/// Minimum interval between log lines about a database's rejected logins.
const REFUSALS_LOGGED_EVERY: Duration = Duration::from_secs(60);

/// State shared by the connections through one proxy.
#[derive(Clone, Default)]
pub(crate) struct Clients(Arc<Mutex<Shared>>);

#[derive(Default)]
struct Shared {
    waiting: BTreeMap<ResourceId, Arc<Semaphore>>,
    memory: BTreeMap<ResourceId, Arc<Semaphore>>,
    aliases: BTreeMap<(ResourceId, u64), u64>,
    cancelled: BTreeMap<(ResourceId, u64), Arc<AtomicBool>>,
    refused_at: BTreeMap<ResourceId, Instant>,
    switched_at: BTreeMap<ResourceId, Instant>,
    journal: Arc<Journal>,
}

impl Clients {
    fn lock(&self) -> MutexGuard<'_, Shared> {
        lock(&self.0)
    }

    /// Records which databases were in a switchover according to the `replaced` endpoints, so that their
    /// clients keep waiting. New endpoints omit a switchover once its new primary is chosen, although that
    /// member must still be promoted and wait for a replica.
    pub(crate) fn note_switchovers(&self, replaced: &Endpoints) {
        let switching = replaced.databases.iter().filter(|(_, endpoint)| endpoint.handing_over.is_some());
        self.lock().switched_at.extend(switching.map(|(id, _)| (*id, Instant::now())));
    }

    pub(crate) fn journal(&self) -> Arc<Journal> {
        self.lock().journal.clone()
    }

    fn has_just_switched(&self, database: ResourceId) -> bool {
        self.lock().switched_at.get(&database).is_some_and(|at| at.elapsed() < SWITCHOVER_WAIT)
    }

    fn resolve(&self, database: ResourceId, id: u64) -> u64 {
        self.lock().aliases.get(&(database, id)).copied().unwrap_or(id)
    }
}

/// A stable session id that the proxy gives to a client, which uses it to cancel statements from a second
/// connection. The engine's own id changes when the session moves to another member.
pub(crate) struct Alias {
    clients: Clients,
    key: (ResourceId, u64),
    is_cancelled: Arc<AtomicBool>,
}

impl Alias {
    pub(crate) fn point_to(&self, id: u64) {
        self.clients.lock().aliases.insert(self.key, id);
    }

    /// Whether a cancel request for this session has been forwarded since the last call.
    pub(crate) fn take_cancel(&self) -> bool {
        self.is_cancelled.swap(false, Ordering::Relaxed)
    }

    /// Translates the client-visible `id` of another session of this database to the engine's session id.
    pub(crate) fn resolve(&self, id: u64) -> u64 {
        self.clients.resolve(self.key.0, id)
    }
}

impl Drop for Alias {
    fn drop(&mut self) {
        let mut shared = self.clients.lock();
        shared.aliases.remove(&self.key);
        shared.cancelled.remove(&self.key);
    }
}

/// One connection's requested destination, and the proxy's routing state for it.
pub(crate) struct Route {
    pub(crate) database: ResourceId,
    pub(crate) wanted: ConnectionKind,
    pub(crate) way: Way,
    pub(crate) known: watch::Receiver<Arc<Endpoints>>,
    pub(crate) clients: Clients,
    /// The binding of the application that connects. Only root on this node can state one.
    pub(crate) binding: Option<Binding>,
    /// The address to which the client has connected, before the router translated it.
    pub(crate) dialled: Option<Ipv4Addr>,
}

impl Route {
    fn read<T>(&self, what: impl FnOnce(&Endpoint) -> T) -> Option<T> {
        self.known.borrow().databases.get(&self.database).map(what)
    }

    pub(crate) fn engine(&self) -> io::Result<Engine> {
        self.read(|endpoint| endpoint.engine).ok_or_else(|| io::Error::other("the database is gone"))
    }

    /// A user's password verifiers, the current one first.
    pub(crate) fn verifiers(&self, user: &str) -> Vec<String> {
        let stored = self.read(|endpoint| endpoint.users.get(&Name::new(user).ok()?).cloned()).flatten();
        verifiers(&stored.unwrap_or_default()).map(str::to_owned).collect()
    }

    pub(crate) fn certificate(&self) -> Option<Certificate> {
        Certificate::load(&self.way.run, self.database)
    }

    pub(crate) fn requires_tls(&self) -> bool {
        self.dialled.is_some() && self.read(|endpoint| endpoint.tls_only).flatten() == self.dialled
    }

    /// Takes a slot for a client that has not logged in yet.
    pub(crate) fn admit(&self) -> io::Result<OwnedSemaphorePermit> {
        let mut shared = self.clients.lock();
        let places =
            shared.waiting.entry(self.database).or_insert_with(|| Semaphore::new(WAITING_MAX).into());
        places.clone().try_acquire_owned().map_err(|_| io::Error::other("too many clients are logging in"))
    }

    /// Semaphore with one permit for each byte of state that sessions may keep in the proxy.
    pub(crate) fn memory(&self) -> Arc<Semaphore> {
        self.clients
            .lock()
            .memory
            .entry(self.database)
            .or_insert_with(|| Semaphore::new(KEPT_BYTES_MAX).into())
            .clone()
    }

    pub(crate) fn note_refusal(&self, user: &str) {
        let refused_at = &mut self.clients.lock().refused_at;
        if refused_at.get(&self.database).is_none_or(|at| at.elapsed() >= REFUSALS_LOGGED_EVERY) {
            refused_at.insert(self.database, Instant::now());
            tracing::warn!(database = %self.database, user = format!("{user:.63}"), "a login was refused");
        }
    }

    pub(crate) fn alias(&self, id: u64) -> Alias {
        let key = (self.database, id);
        let is_cancelled = Arc::<AtomicBool>::default();
        self.clients.lock().cancelled.insert(key, is_cancelled.clone());
        Alias { clients: self.clients.clone(), key, is_cancelled }
    }

    /// Records a cancel request for the session whose [`Alias`] is `id`, and returns the engine's id of that session.
    pub(crate) fn cancel(&self, id: u64) -> u64 {
        if let Some(is_cancelled) = self.clients.lock().cancelled.get(&(self.database, id)) {
            is_cancelled.store(true, Ordering::Relaxed);
        }
        self.clients.resolve(self.database, id)
    }

    async fn wait_while(&self, holds: impl Fn(&Endpoint) -> bool) {
        let mut updates = self.known.clone();
        let _ = updates.wait_for(|known| !known.databases.get(&self.database).is_some_and(&holds)).await;
    }

    /// Whether new clients are routed to this member.
    pub(crate) fn is_current(&self, leads: Leads) -> bool {
        self.read(|endpoint| leads.is_current(endpoint)).unwrap_or(false)
    }

    /// Waits until this member accepts no new clients.
    pub(crate) async fn handover(&self, leads: Leads) {
        self.wait_while(|endpoint| leads.is_current(endpoint)).await;
    }

    /// Runs the work, and aborts it when its member may no longer serve clients.
    pub(crate) async fn while_leading<T>(
        &self,
        leads: Leads,
        work: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        let end = async {
            self.handover(leads).await;
            match leads {
                Leads::ToPrimary(place, _) => {
                    self.wait_while(|endpoint| endpoint.handing_over == Some(place)).await
                }
                Leads::ToReplica(_) => sleep(FINISHED_WITHIN).await,
                Leads::Upstream(_) => {}
            }
        };

        tokio::select! {
            done = work => done,
            () = end => Err(io::Error::other("its member has another role now")),
        }
    }

    pub(crate) async fn find_in_time(&self) -> io::Result<(Leads, Box<dyn Stream>)> {
        let patience = async {
            let longest = sleep(SWITCHOVER_WAIT);
            // Wait to see whether a switchover is announced, because the primary can stop accepting clients
            // before this proxy learns of it.
            let _ = timeout(WAITS_FOR, self.wait_while(|endpoint| endpoint.handing_over.is_none())).await;
            match self.read(|endpoint| endpoint.handing_over.is_some()) {
                Some(true) => longest.await,
                Some(false) if self.clients.has_just_switched(self.database) => longest.await,
                Some(false) => {}
                // Wait longer, because a proxy that has just started has not received its endpoints yet.
                None => sleep(WAITS_FOR).await,
            }
        };

        tokio::select! {
            found = self.find(self.wanted) => Ok(found),
            () = patience => Err(io::Error::other("there is no primary")),
            // Abandon a replication connection once the local member should stop following a primary. MariaDB 11 cannot
            // stop a replica that waits for its primary's greeting, so waiting on would delay its promotion.
            () = self.wait_while(|endpoint| endpoint.follows.is_some()), if matches!(self.wanted, ConnectionKind::Follow) => {
                Err(io::Error::other("the member is no longer a replica"))
            }
        }
    }

    /// Waits until a member is available.
    pub(crate) async fn find(&self, wanted: ConnectionKind) -> (Leads, Box<dyn Stream>) {
        let database = self.database;
        let mut within = CONNECT_WITHIN;
        loop {
            for leads in self.read(|endpoint| Leads::candidates(endpoint, wanted)).unwrap_or_default() {
                let reached = tokio::select! {
                    reached = timeout(within, self.way.reach(database, leads.place(), wanted)) => reached,
                    () = self.handover(leads) => break,
                };
                match reached {
                    Ok(Ok(member)) => return (leads, member),
                    Ok(Err(error)) => tracing::debug!(%database, %error, "a member is not reached"),
                    Err(_) => within += Duration::from_secs(1),
                }
            }
            sleep(TRY_EVERY).await;
        }
    }
}

/// The member that a connection is routed to, and in which role.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Leads {
    ToPrimary(NodeAddress, Epoch),
    ToReplica(NodeAddress),
    Upstream(NodeAddress),
}

impl Leads {
    /// The members to try, in the order of preference.
    fn candidates(endpoint: &Endpoint, wanted: ConnectionKind) -> Vec<Self> {
        let primary = endpoint.primary.map(|place| Self::ToPrimary(place, endpoint.term));
        match wanted {
            ConnectionKind::Write | ConnectionKind::Restricted => primary.into_iter().collect(),
            ConnectionKind::Follow | ConnectionKind::Copy => {
                endpoint.follows.map(Self::Upstream).into_iter().collect()
            }
            // Read-only clients go to replicas, or to the primary if there is none.
            ConnectionKind::Read => {
                endpoint.replicas.iter().copied().map(Self::ToReplica).chain(primary).collect()
            }
        }
    }

    fn place(self) -> NodeAddress {
        let (Self::ToPrimary(place, _) | Self::ToReplica(place) | Self::Upstream(place)) = self;
        place
    }

    /// Whether new clients are routed to this destination.
    fn is_current(self, endpoint: &Endpoint) -> bool {
        match self {
            Self::ToPrimary(place, term) => endpoint.primary == Some(place) && endpoint.term == term,
            Self::ToReplica(place) => endpoint.replicas.contains(&place),
            Self::Upstream(place) => endpoint.follows == Some(place),
        }
    }
}

#[cfg(test)]
mod tests {
    use scp_model::NodeId;
    use serde_json::{from_value, json};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_waiting_client_waits_longer_once_a_switchover_is_known() {
        let (database, me) = (ResourceId::from_u128(1), NodeId(1));
        let endpoints = |handing_over: Option<NodeAddress>| {
            let empty = json!({ "engine": Engine::Mysql, "term": Epoch(1), "replicas": [], "doors": [] });
            let endpoint = Endpoint { handing_over, ..from_value(empty).unwrap() };
            Arc::new(Endpoints { databases: [(database, endpoint)].into(), ..Endpoints::default() })
        };

        let (sender, known) = watch::channel(endpoints(None));
        let way = Way { run: "/nonexistent".into(), identity: "/nonexistent".into(), me, gate_port: 0 };
        let (wanted, clients) = (ConnectionKind::Write, Clients::default());
        let route = Route { database, wanted, way, known, clients, binding: None, dialled: None };

        let primary = NodeAddress { node: me, address: [127, 0, 0, 1].into() };
        for (handing_over, expected) in [(None, WAITS_FOR), (Some(primary), SWITCHOVER_WAIT)] {
            let start = Instant::now();
            let (found, _) = tokio::join!(route.find_in_time(), async {
                sleep(Duration::from_secs(1)).await;
                sender.send_replace(endpoints(handing_over))
            });
            assert_eq!((found.is_ok(), start.elapsed().as_secs()), (false, expected.as_secs()));
        }

        // The new primary is chosen, but accepts no clients yet.
        route.clients.note_switchovers(&sender.send_replace(endpoints(None)));
        for expected in [SWITCHOVER_WAIT, WAITS_FOR] {
            let start = Instant::now();
            assert!(route.find_in_time().await.is_err());
            assert_eq!(start.elapsed().as_secs(), expected.as_secs());
        }
    }
}
