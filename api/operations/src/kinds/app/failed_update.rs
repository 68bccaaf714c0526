//! Starts the return of a [failed update](scp_model::app::update). The state has decided on it, so it needs no client.

use std::sync::Arc;

use scp_api_core::{call::Call, shared::Server};
use scp_client::v1::Problem;
use scp_model::{
    Actor, Subject,
    app::update::{AppUpdate, AppUpdatePhase},
    operation::Work,
};
use scp_state::{State, apps::AppRecord};

use super::{point::Plan, rollback::AppRollbackSteps};
use crate::{Prefer, Steps, workflow};

/// Starts the returns that are due, if this node is the leader. They run with the identity of this server's root user.
pub(crate) async fn start_returns(server: &Server, state: &Arc<State>) {
    let cluster = &server.shared.cluster;
    if cluster.leader() != Some(cluster.node()) {
        return;
    }

    let due = |app: AppRecord<'_>| {
        let update = app.status.update_in(AppUpdatePhase::Returning)?;
        state.operations.get(State::return_operation(update)).is_none().then_some(update)
    };
    let returning: Vec<(AppRecord<'_>, AppUpdate)> =
        state.apps().filter_map(|app| Some((app, due(app)?))).collect();

    for (app, update) in returning {
        if let Err(problem) = start(server, state, app, update).await {
            tracing::warn!(app = %app.resource.id, code = problem.code, "the return of an update cannot start yet");
        }
    }
}

async fn start(
    server: &Server,
    state: &Arc<State>,
    app: AppRecord<'_>,
    update: AppUpdate,
) -> Result<(), Problem> {
    let mut call = Call::of_operation(server, state.clone(), Actor::Local(server.shared.cluster.node()))?;
    let plan = call.made(Plan::of_failed_update(app, update))?;

    // The operation takes no lock, because that of a push may be held by the push that waits for it.
    let mut work =
        AppRollbackSteps::work(&call, Subject::Resource(app.resource.key()), app.resource.name.clone());
    work.parameters = workflow::seal(call.cluster(), work.project, &plan).await?;
    let id = State::return_operation(update);
    crate::perform(&mut call, id, Work::Workflow(work), Prefer::RespondAsync).await.map(drop)
}
