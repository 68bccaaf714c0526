//! Restarts outdated services within the city's update window -> `AppStep::Update`, `DatabaseStep::Update`.
//!
//! Applications restart one at a time, by an ordinary rollout. If that fails, the live release keeps serving with its revision,
//! and the next window tries again. The members of a database restart in turn, and its primary by a switchover.

use scp_model::{
    Command, Level,
    app::status::ReleasePhase,
    command::{AppStep, DatabaseStep, StepApp, StepDatabase},
    database::Database,
    sandbox::Power,
};
use scp_state::apps::AppRecord;

use crate::Round;

/// Delay before a failed update is retried, so that it is not repeated in the same window.
const RETRY_MS: u64 = 20 * 3_600_000;

pub(crate) fn updates(round: &Round<'_>, room: usize) -> Vec<Command> {
    let state = round.state;
    if state.level < Level::FOURTH || !state.settings.allows_updates(round.view.now) {
        return Vec::new();
    }
    let databases = state.each::<Database>().filter_map(|(resource, database)| {
        let status = state.storage.databases.get(&resource.id)?;
        let is_due = state.is_database_outdated(database, status)
            && status.update_to != state.root_digest(&database.recipe().into())
            && status.upgrade_in_progress().is_none();
        let step = StepDatabase { database: resource.id, step: DatabaseStep::Update };
        is_due.then(|| Command::StepDatabase(Box::new(step)))
    });
    next_app(round).into_iter().chain(databases).take(room).collect()
}

fn next_app(round: &Round<'_>) -> Option<Command> {
    let outdated = || round.state.apps().filter(|app| round.state.is_app_outdated(*app));
    let running = |app: &AppRecord<'_>| app.spec.power == Power::Running;
    if outdated().filter(running).any(|app| app.status.next.is_some()) {
        return None;
    }
    let app = outdated().filter(running).find(|app| !has_just_failed(round, *app))?;
    let step = StepApp { app: app.resource.id, basis: app.status.revision, step: AppStep::Update };
    Some(Command::StepApp(Box::new(step)))
}

fn has_just_failed(round: &Round<'_>, app: AppRecord<'_>) -> bool {
    let requested = round.state.settings.update_requested_at.unwrap_or_default();
    app.status.releases.values().next_back().is_some_and(|last| {
        matches!(last.phase, ReleasePhase::Failed(_))
            && last.created_at >= requested
            && round.view.now.since_ms(last.created_at) < RETRY_MS
    })
}
