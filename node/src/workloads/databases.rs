//! Database access on this server: passes every change to the proxy and the gateway immediately.

use std::{sync::Arc, time::Duration};

use anyhow::{Context, Result};
use scp_agent::databases::{endpoints, has_same_endpoints};
use scp_database::{Databases, reach::Members};
use scp_host::keys::Keyring;
use scp_model::{database::endpoint::Endpoints, encryption::secret};
use scp_state::State;
use scp_volume::{Volumes, gate};
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};

use crate::{
    consensus::machine::Published,
    identity::secrets::{self, Unreadable},
    startup::services::Service,
};

/// Maximum interval between checks, within which an exited proxy is restarted. Normally a check is triggered
/// earlier, by the leader's confirmation every second that this node is up to date.
const CHECK_INTERVAL: Duration = Duration::from_millis(1_200);

/// This server's services other than volumes that are reached through the gateway. `volumes` gives the
/// volumes' paths.
pub fn behind_gate(volumes: &scp_volume::Paths) -> Box<dyn gate::Others> {
    let run = volumes.run.with_file_name("databases");
    let backup_store = scp_database::paths::backup_store(&volumes.data);
    Box::new(Members { run, data: volumes.data.with_file_name("databases"), backup_store })
}

/// Renews the leases of primaries. It is separate from [`DatabaseProxy`], so that a hung proxy cannot cause a
/// lease to expire.
pub struct DatabaseLeases {
    databases: Arc<Databases>,
    published: Published,
    fresh: watch::Receiver<Option<Instant>>,
    applied: watch::Receiver<u64>,
    /// Publishes the databases' endpoints for the proxy when they change, and at least every second.
    latest: watch::Sender<Arc<Endpoints>>,
    sent_for: Arc<State>,
    due_at: Instant,
}

impl DatabaseLeases {
    pub fn new(
        databases: Arc<Databases>,
        published: Published,
        fresh: watch::Receiver<Option<Instant>>,
    ) -> Self {
        let applied = published.applied();
        let sent_for = published.state();
        Self {
            databases,
            published,
            fresh,
            applied,
            latest: watch::Sender::default(),
            sent_for,
            due_at: Instant::now(),
        }
    }

    pub fn proxy(&self, volumes: Option<Arc<Volumes>>, keyring: Keyring) -> DatabaseProxy {
        DatabaseProxy {
            databases: self.databases.clone(),
            volumes,
            latest: self.latest.subscribe(),
            published: self.published.clone(),
            keyring,
        }
    }
}

impl Service for DatabaseLeases {
    const NAME: &str = "database-leases";

    async fn reconcile(&mut self) -> Result<()> {
        // Read the time at which this node was last confirmed as up to date before reading the state, so that
        // the state is at least as new as that time.
        let confirmed_at = *self.fresh.borrow();
        let state = self.published.state();
        if state.storage.databases.is_empty() && self.sent_for.storage.databases.is_empty() {
            return Ok(());
        }

        let is_due = self.due_at <= Instant::now();
        if has_same_endpoints(&self.sent_for, &state) && !is_due {
            return Ok(());
        }

        let latest = self.latest.borrow().clone();
        let is_known = Arc::ptr_eq(&self.sent_for, &state) && !latest.nodes.is_empty();
        let endpoints = if is_known { latest } else { Arc::new(endpoints(&state, self.databases.me())) };
        if let Some(at) = confirmed_at {
            self.databases.renew_leases(&endpoints, at);
        }

        if is_due || *self.latest.borrow() != endpoints {
            // Also keep the backups of databases in the trash, which have no endpoint.
            self.databases.retain_backups(state.storage.databases.keys());
            self.latest.send_replace(endpoints);
            self.due_at = Instant::now() + CHECK_INTERVAL;
        }

        self.sent_for = state;
        Ok(())
    }

    async fn wait(&mut self) {
        tokio::select! {
            _ = timeout(CHECK_INTERVAL, self.applied.changed()) => {}
            Ok(()) = self.fresh.changed() => self.due_at = Instant::now(),
        }
    }
}

/// Runs the proxy and the gateway, and gives them the endpoints.
pub struct DatabaseProxy {
    databases: Arc<Databases>,
    volumes: Option<Arc<Volumes>>,
    latest: watch::Receiver<Arc<Endpoints>>,
    published: Published,
    keyring: Keyring,
}

impl DatabaseProxy {
    /// Decrypts the applications' logins. They stay sealed while this server is locked, and the proxy then keeps those that it has.
    fn open_logins(&self, endpoints: &mut Endpoints) {
        let state = self.published.state();
        for policy in endpoints.logins.values_mut().flat_map(|policies| policies.values_mut()) {
            let key = secret::key_of(state.app(policy.app).and_then(|app| app.resource.project));
            let open = |sealed: &[u8]| match secrets::open(&state, &self.keyring, key, sealed) {
                // An empty fingerprint matches no login.
                Err(Unreadable::Lost) => Ok(Vec::new()),
                outcome => outcome,
            };
            if let Ok(opened) = secret::opened(&*policy, open) {
                *policy = opened;
            }
        }
    }
}

impl Service for DatabaseProxy {
    const NAME: &str = "database-proxy";

    async fn wait_until_ready(&mut self) {
        self.wait().await;
    }

    async fn reconcile(&mut self) -> Result<()> {
        let mut endpoints = Endpoints::clone(&self.latest.borrow_and_update());
        self.open_logins(&mut endpoints);

        let gate = match &self.volumes {
            Some(volumes) => volumes.ensure_gate().await,
            None => Ok(()),
        };
        let sent = self.databases.send_endpoints(&endpoints).await;
        gate.and(sent).context("databases are not reached through this server")
    }

    async fn wait(&mut self) {
        if self.latest.changed().await.is_err() {
            std::future::pending().await
        }
    }
}
