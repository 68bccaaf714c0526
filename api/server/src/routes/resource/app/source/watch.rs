//! The loop that checks the applications' sources, and starts their updates in the update window.
//!
//! It runs on the leader, or on another node for a project whose data may not be there. It updates one application at a time. Its
//! timers are only in memory, so the log gets an entry only when something has changed.

use std::{collections::BTreeMap, time::Duration};

use scp_api_core::{call::Call, shared::Server, staging};
use scp_backend::Consistency;
use scp_model::{Actor, Level, NodeId, ResourceId, Timestamp, app::source::SourceUpdates};
use scp_state::{State, apps::AppRecord};
use tokio::time::{Instant, sleep};

use super::{
    check::{self, Extent},
    follow, record,
};
use crate::{v1::Problem, view};

const ROUND_INTERVAL: Duration = Duration::from_secs(5);
const BRANCH_INTERVAL: Duration = Duration::from_secs(15 * 60);
/// Registries count each request for a manifest against their rate limits.
const IMAGES_INTERVAL: Duration = Duration::from_secs(12 * 3600);
/// So many failures in a row are reported, and slow the checks down to [`FAILING_INTERVAL`].
const FAILURES_REPORTED: u32 = 3;
const FAILING_INTERVAL: Duration = Duration::from_secs(3600);

struct Timers {
    check_at: Instant,
    images_at: Instant,
    failures: u32,
}

impl Timers {
    fn new() -> Self {
        let now = Instant::now();
        Self { check_at: now + BRANCH_INTERVAL, images_at: now, failures: 0 }
    }

    fn note_success(&mut self, extent: Extent) {
        let now = Instant::now();
        self.failures = 0;
        self.check_at = now + BRANCH_INTERVAL;
        if extent == Extent::All {
            self.images_at = now + IMAGES_INTERVAL;
        }
    }

    /// The next check covers everything, so that it cannot end the report of a problem that it does not see.
    fn note_failure(&mut self) {
        let now = Instant::now();
        self.failures += 1;
        self.check_at =
            now + if self.failures < FAILURES_REPORTED { BRANCH_INTERVAL } else { FAILING_INTERVAL };
        self.images_at = now;
    }
}

pub(crate) async fn watch_sources(server: Server) {
    let mut timers: BTreeMap<ResourceId, Timers> = BTreeMap::new();
    loop {
        sleep(ROUND_INTERVAL).await;
        let own = own_apps(&server).await;
        timers.retain(|id, _| own.contains(id));

        for id in own {
            if let Err(problem) =
                Box::pin(visit(&server, id, timers.entry(id).or_insert_with(Timers::new))).await
            {
                tracing::info!(app = %id, code = problem.code, "an application's source was not checked or deployed");
            }
        }
    }
}

/// The applications that this node watches, and those whose update it has to settle.
async fn own_apps(server: &Server) -> Vec<ResourceId> {
    let cluster = &server.shared.cluster;
    let Some(leader) = cluster.leader() else { return Vec::new() };
    let Ok(read) = cluster.read(Consistency::Stale).await else { return Vec::new() };
    let state = &*read.state;
    if state.level < Level::FIFTH {
        return Vec::new();
    }

    let watched =
        state.apps().filter(|app| view::is_watched(state, *app) || app.spec.source.update().is_some());
    watched
        .filter(|app| watcher_of(state, *app, leader) == Some(cluster.node()))
        .map(|app| app.resource.id)
        .collect()
}

fn watcher_of(state: &State, app: AppRecord<'_>, leader: NodeId) -> Option<NodeId> {
    let project = app.resource.project?;
    let mut nodes = [leader].into_iter().chain(state.nodes_up().map(|node| node.id));
    nodes.find(|node| staging::may_be_on(state, *node, project, app.resource.name.as_str()).is_ok())
}

/// The follower, if the application may be updated now.
fn due_follower(state: &State, app: AppRecord<'_>, now: Timestamp) -> Option<Actor> {
    let SourceUpdates::Follow(follower) = app.spec.source.updates else { return None };
    let is_due = app.spec.source.waiting().next().is_some()
        && state.settings.allows_updates(now)
        && !app.status.has_kept_data()
        && app.admin_only().is_none()
        && state.apps().all(|other| other.spec.source.update().is_none());
    is_due.then_some(follower)
}

async fn visit(server: &Server, id: ResourceId, timers: &mut Timers) -> Result<(), Problem> {
    let cluster = &server.shared.cluster;
    let state = cluster.read(Consistency::Stale).await?.state;
    let Some(app) = state.app(id) else { return Ok(()) };
    let mut call = Call::of_operation(server, state.clone(), Actor::Local(cluster.node()))?;
    if let Some(operation) = app.spec.source.update() {
        return follow::settle(&mut call, id, operation).await;
    }

    let follower = due_follower(&state, app, cluster.now());
    let now = Instant::now();
    let is_due = timers.check_at <= now || (follower.is_some() && timers.failures == 0);
    if !is_due || app.status.next.is_some() || app.status.is_returning() {
        return Ok(());
    }

    // An update is preceded by a check, so that it deploys the newest version. One unreachable registry does not prevent it.
    let extent = if follower.is_some() || timers.images_at <= now { Extent::All } else { Extent::Branch };
    let mut outcome = Box::pin(check::run(&mut call, id, extent)).await;
    if let Some(follower) = follower {
        outcome = Box::pin(follow::start(&mut call, id, follower)).await.and(outcome);
    }

    let Err(problem) = outcome else {
        timers.note_success(extent);
        return record(&mut call, id, |source| source.problem = None).await;
    };
    timers.note_failure();
    if timers.failures >= FAILURES_REPORTED {
        record(&mut call, id, |source| source.problem = Some(follow::summary(&problem))).await?;
    }
    Err(problem)
}
