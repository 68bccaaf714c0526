//! Records the results of test restores (proofs).

use scp_api_core::run::{Run, propose};
use scp_client::{problem::Code, v1::Problem};
use scp_model::{
    Command, Digest, Subject,
    backup::target::{ReportTarget, RepositoryReport, SavedKind, TargetReport},
    operation::OperationUpdate,
};
use scp_state::State;

use super::{Request, data};
use crate::{runner::WORKFLOW_ATTEMPTS_MAX, texts};

/// Records a test restore's outcome, unless it is a temporary failure that will be retried. Returns the outcome.
pub(super) async fn record(
    run: &Run,
    request: &Request,
    outcome: Result<(), Problem>,
    duration_ms: u64,
) -> Result<(), Problem> {
    let is_last = run.record().is_some_and(|record| record.attempts >= WORKFLOW_ATTEMPTS_MAX);
    if !is_last && outcome.as_ref().is_err_and(data::is_temporary) {
        return outcome;
    }

    // Commit an empty progress update, which fails if the operation was cancelled. The result report below
    // has no such check, and would record a cancellation as a failed backup.
    run.update(OperationUpdate::Progress(Default::default())).await?;

    let outcome = outcome.map_err(|error| match error.code == Code::NoRoom.text() {
        true => Problem { detail: texts::city_has_no_room_for(&error.detail), ..error },
        false => error,
    });

    let failure = outcome.as_ref().err().map(|error| match &error.reason {
        Some(reason) => String::from(error.detail.colon(reason)),
        None => error.detail.to_string(),
    });

    let state = &run.call.state;
    let cluster = run.call.cluster();
    let mut objects = vec![request.object.subject];

    // Record a success for the application's shares and databases too, but a failure only for the
    // application, so that it raises one warning.
    if failure.is_none() && request.object.kind == SavedKind::App {
        objects.extend(items(state, request));
    }
    let report = RepositoryReport::Proved { objects, duration_ms, failure };

    let report = ReportTarget {
        node: cluster.node(),
        target: request.target.clone(),
        identity: run.call.made(state.backups.targets.get(&request.target))?.access.identity.clone(),
        report: TargetReport::Repository(Some(request.project), report),
    };
    propose(cluster, &run.live, Command::ReportTarget(Box::new(report))).await?;
    outcome
}

/// The shares and databases of an application's restore point.
fn items(state: &State, request: &Request) -> Vec<Subject> {
    let repository = state.backups.repositories.get(&request.repository());
    let item =
        |text: &String| Some(repository?.catalog.get(&text.parse::<Digest>().ok()?)?.backup.item.subject);
    request
        .point
        .snapshots
        .iter()
        .filter_map(item)
        .filter(|item| matches!(item, Subject::Resource(_)))
        .collect()
}
