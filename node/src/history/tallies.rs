//! Collects this node's [tallies](scp_model::tally) with each sample, and keeps them in memory.
//! They also go to the logs, which outlast `scpd`.

use std::{collections::BTreeMap, sync::Mutex};

use futures::future::join_all;
use scp_app::SandboxUsage;
use scp_backend::history::{Object, Reading, TallyReport, measures};
use scp_database::Databases;
use scp_host::lock;
use scp_model::{
    NodeId, ResourceId, Timestamp, Unit,
    database::Engine,
    site::routing::pool_name,
    tally::{Ledger, RETENTION_S, Tallies, Tally, Topic},
};
use scp_state::State;
use tokio::time::timeout;

use super::{
    apps::{memory_percent, sandboxes_on},
    sources::ANSWERS_WITHIN,
};
use crate::{
    logs::Logs,
    workloads::{apps::Applications, chunks::Engines},
};

/// From here on a sandbox has hardly any page cache left.
const MEMORY_FULL_PERCENT: u64 = 95;

pub(super) type Collected = Vec<(Object, Tallies)>;

#[derive(Default)]
pub(super) struct Ledgers(Mutex<Recorded>);

#[derive(Default)]
struct Recorded {
    /// The time of the first round.
    since_s: Option<u64>,
    now_s: u64,
    by_object: BTreeMap<Object, Ledger>,
}

impl Ledgers {
    /// Returns what it has recorded.
    pub(super) fn record(&self, state: &State, collected: Collected, now_s: u64) -> Collected {
        let recorded = &mut *lock(&self.0);
        recorded.now_s = now_s;
        if recorded.since_s.is_none() {
            // The first round has what happened while `scpd` was away, at unknown times.
            recorded.since_s = Some(now_s);
            return Collected::new();
        }

        for (object, tallies) in collected.iter().cloned() {
            for (topic, tally) in tallies {
                recorded.by_object.entry(object).or_default().add(topic, tally, now_s);
            }
        }
        recorded.by_object.retain(|object, ledger| {
            ledger.expire(now_s);
            matches!(object, Object::App(id) if state.app(*id).is_some())
                || matches!(object, Object::Database(id) if state.database_with_status(*id).is_some())
        });
        collected
    }

    pub(super) fn report(&self, object: Object, since_s: u64) -> TallyReport {
        let recorded = lock(&self.0);
        let oldest_s = recorded.since_s.unwrap_or_default().max(recorded.now_s.saturating_sub(RETENTION_S));
        let tallies = recorded.by_object.get(&object).map(|ledger| ledger.since(since_s)).unwrap_or_default();
        TallyReport { since_s: since_s.max(oldest_s), tallies }
    }
}

/// Adds recorded tallies to their owners' logs. This blocks.
pub(super) fn add_to_logs(logs: &Logs, state: &State, me: NodeId, recorded: &Collected, at: Timestamp) {
    for (object, tallies) in recorded {
        let (Object::App(owner) | Object::Database(owner)) = object else { continue };
        if let Err(error) = logs.add_tallies(state, me, *owner, tallies, at) {
            tracing::warn!(%owner, %error, "the counts for a diagnosis are kept only in memory");
        }
    }
}

/// Takes what the router, the supervisors and the engines have counted since the last round.
pub(super) async fn collect(engines: &Engines, state: &State, me: NodeId) -> Collected {
    let mut collected = Vec::new();
    if let Some(apps) = &engines.apps {
        collected.extend(of_apps(apps, state, me).await);
    }

    if let Some(databases) = &engines.databases {
        let mut queries = Vec::new();
        for unit in state.units_on(me) {
            if let Unit::Member(id) = unit {
                queries.push(slow_queries(databases, id));
            }
        }
        collected.extend(join_all(queries).await);
    }
    collected
}

async fn slow_queries(databases: &Databases, id: ResourceId) -> (Object, Tallies) {
    let taken = timeout(ANSWERS_WITHIN, databases.take_slow_queries(id)).await;
    (Object::Database(id), taken.ok().and_then(Result::ok).unwrap_or_default())
}

async fn of_apps(apps: &Applications, state: &State, me: NodeId) -> Collected {
    let mut pages = timeout(ANSWERS_WITHIN, apps.take_page_tallies()).await.unwrap_or_default();
    let mut collected = Vec::new();
    for app in state.apps() {
        let tallies = pages.remove(&pool_name(app.resource.key()));
        collected.extend(tallies.map(|tallies| (Object::App(app.resource.id), tallies)));
    }

    let memory = |usage: SandboxUsage, tally: Tally| {
        let topic = Topic::Memory { service: usage.service, limit_mib: usage.memory_limit_mib };
        (Object::App(usage.app), vec![(topic, tally)])
    };
    for usage in sandboxes_on(apps, state, me) {
        if memory_percent(&usage) >= MEMORY_FULL_PERCENT {
            collected.push(memory(usage, Tally { count: 1, ..Tally::default() }));
        }
    }
    for usage in apps.take_memory_kills() {
        collected.push(memory(usage, Tally { failures: 1, ..Tally::default() }));
    }
    collected
}

/// Finds in a sample whether it is of a primary that has no connection left for clients.
pub(super) fn of_connections(state: &State, object: Object, reading: &Reading) -> Option<(Object, Tallies)> {
    let Object::Database(id) = object else { return None };
    let value = |name: &str| {
        let column = measures(object.kind()).iter().position(|measure| measure.name == name)?;
        reading.get(column).copied().flatten().map(|value| value as u64)
    };
    let max = value("connections_max").filter(|max| *max > 0)?;

    // The platform's own sessions count against the limit, and PostgreSQL keeps three more for superusers.
    let (spec, _) = state.database_with_status(id)?;
    let unavailable = match spec.engine {
        Engine::Mysql => 1,
        Engine::Postgres => 5,
    };
    let is_full = value("connections")? + unavailable >= max;
    is_full.then(|| (object, vec![(Topic::Connections { max }, Tally { count: 1, ..Tally::default() })]))
}
