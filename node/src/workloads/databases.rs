//! Where databases are reached on this server: the proxy and the gate know of every change at once.

use std::{sync::Arc, time::Duration};

use scp_agent::databases::{endpoints, has_same_endpoints};
use scp_database::{Databases, reach::Members};
use scp_model::endpoint::Endpoints;
use scp_volume::{Volumes, gate};
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};
use tokio_util::sync::CancellationToken;

use crate::machine::Published;

/// A proxy that ended is there again so soon.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// What of this server is reached through the gate beside volumes, whose places are given.
pub fn behind_gate(volumes: &scp_volume::Paths) -> Box<dyn gate::Others> {
    let (run, vault) = (volumes.run.with_file_name("databases"), scp_database::paths::vault(&volumes.data));
    Box::new(Members { run, data: volumes.data.with_file_name("databases"), vault })
}

/// Runs the proxy and renews the leases of primaries, until cancelled. Separately, so that a hung proxy costs no lease.
pub async fn keep(
    (databases, volumes): (Arc<Databases>, Option<Arc<Volumes>>),
    published: Published,
    fresh: watch::Receiver<Option<Instant>>,
    stop: CancellationToken,
) {
    let latest = watch::Sender::default();
    tokio::select! {
        () = update_proxy(&databases, volumes.as_deref(), latest.subscribe()) => {}
        () = renew_leases(&databases, &published, fresh, &latest) => {}
        () = stop.cancelled() => {}
    }
}

/// Publishes the endpoints when they change, and at least every second.
async fn renew_leases(
    databases: &Databases,
    published: &Published,
    mut fresh: watch::Receiver<Option<Instant>>,
    latest: &watch::Sender<Arc<Endpoints>>,
) {
    let mut applied = published.applied();
    let mut told = published.state();
    let mut tell_at = Instant::now();
    loop {
        // In this order: the state is at least as new as the confirmation.
        let confirmed_at = *fresh.borrow();
        let state = published.state();
        let is_used = !(state.storage.databases.is_empty() && told.storage.databases.is_empty());
        let is_due = tell_at <= Instant::now();
        if is_used && (!has_same_endpoints(&told, &state) || is_due) {
            let endpoints = endpoints(&state, databases.me());
            if let Some(at) = confirmed_at {
                databases.renew_leases(&endpoints, at);
            }
            if is_due || **latest.borrow() != endpoints {
                // Also of dormant databases, which have no endpoint.
                databases.retain_backups(state.storage.databases.keys());
                latest.send_replace(Arc::new(endpoints));
                tell_at = Instant::now() + LOOK_EVERY;
            }
            told = state;
        }
        tokio::select! {
            _ = timeout(LOOK_EVERY, applied.changed()) => {}
            Ok(()) = fresh.changed() => tell_at = Instant::now(),
        }
    }
}

async fn update_proxy(
    databases: &Databases,
    volumes: Option<&Volumes>,
    mut latest: watch::Receiver<Arc<Endpoints>>,
) {
    while latest.changed().await.is_ok() {
        let endpoints = latest.borrow_and_update().clone();
        let gate = match volumes {
            Some(volumes) => volumes.ensure_gate().await,
            None => Ok(()),
        };
        if let Err(error) = gate.and(databases.tell(&endpoints).await) {
            tracing::warn!(%error, "databases are not reached through this server");
        }
    }
}
