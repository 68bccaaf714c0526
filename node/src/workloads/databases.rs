//! Where databases are reached on this server: the proxy and the gate know of every change at once.

use std::{sync::Arc, time::Duration};

use scp_agent::databases::{endpoints, has_same_endpoints};
use scp_database::{Databases, reach::Members};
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
    Box::new(Members { run, vault })
}

/// Keeps the proxy, until cancelled.
pub async fn keep(
    (databases, volumes): (Arc<Databases>, Option<Arc<Volumes>>),
    published: Published,
    mut fresh: watch::Receiver<Option<Instant>>,
    stop: CancellationToken,
) {
    let me = databases.me();
    let mut applied = published.applied();
    let mut told = published.state();
    let mut tell_at = Instant::now();
    while !stop.is_cancelled() {
        // In this order: the state is at least as new as the confirmation.
        let confirmed_at = *fresh.borrow();
        let state = published.state();
        let is_used = !(state.storage.databases.is_empty() && told.storage.databases.is_empty());
        if is_used && (!has_same_endpoints(&told, &state) || tell_at <= Instant::now()) {
            let endpoints = endpoints(&state, me);
            if let Some(at) = confirmed_at {
                databases.renew_leases(&endpoints, at);
            }
            let gate = async {
                match &volumes {
                    Some(volumes) => volumes.ensure_gate().await,
                    None => Ok(()),
                }
            };
            match gate.await.and(databases.tell(&endpoints).await) {
                Ok(()) => tell_at = Instant::now() + LOOK_EVERY,
                Err(error) => tracing::warn!(%error, "databases are not reached through this server"),
            }
            told = state;
        }
        tokio::select! {
            _ = timeout(LOOK_EVERY, applied.changed()) => {}
            Ok(()) = fresh.changed() => tell_at = Instant::now(),
            () = stop.cancelled() => {}
        }
    }
}
