//! Routes that show and cancel operations. The route of each kind of work starts them.

use std::collections::BTreeMap;

use axum::extract::Path;
use scp_model::{
    OperationId,
    operation::{Operation, OperationChange, OperationPhase},
};

use crate::{
    Code,
    authorize::{Action, Scope},
    body::Params,
    call::{Answer, Call},
    page::{ByProject, Filter},
    v1::{self, Problem},
    view::operation as view,
};

/// An operator who copies a public image has no role in its project.
fn is_own_public_image(call: &Call, operation: &Operation) -> bool {
    view::is_own(call, operation)
        && call.allowed(Action::ImagePublish, Scope::Project(operation.work.project()))
}

fn is_visible(call: &Call, operation: &Operation) -> bool {
    call.allowed(Action::VmRead, Scope::Project(operation.work.project()))
        || is_own_public_image(call, operation)
}

fn find<'a>(call: &'a Call, text: &str) -> Result<&'a Operation, Problem> {
    let found = text.parse().ok().and_then(|id| call.state.operations.get(id)).map(|it| &**it);
    found.filter(|it| is_visible(call, it)).ok_or_else(|| Problem::not_found("operation", text))
}

/// The running and the recent operations of the caller's projects.
#[utoipa::path(get, path = "/v1/operations", tag = "resources", params(v1::ListQuery),
    responses(
        (status = 200, body = v1::List<v1::Operation>),
        (status = "default", body = Problem, content_type = "application/problem+json")))]
pub(crate) async fn list_operations(call: Call, Params(query): Params<v1::ListQuery>) -> Answer {
    let filter: Filter<OperationId, v1::OperationPhase> = Filter::new(&call, &query, ByProject::Yes)?;
    let kept = call.state.operations.all().filter(|it| {
        is_visible(&call, it)
            && filter.keeps(it.work.subject(), it.work.name(), Some(it.work.project()))
            && filter.phase.is_none_or(|wanted| wanted == view::phase(it))
    });
    let by_id: BTreeMap<_, _> = kept.map(|it| (it.id, it)).collect();
    call.ok(&filter.page_over(by_id.into_iter(), |it| Some(view::operation(&call, it))))
}

/// One operation, with its progress or its error.
#[utoipa::path(get, path = "/v1/operations/{id}", tag = "resources", params(("id", description = "id")),
    responses(
        (status = 200, body = v1::Operation),
        (status = "default", body = Problem, content_type = "application/problem+json")))]
pub(crate) async fn show_operation(call: Call, Path(id): Path<String>) -> Answer {
    call.ok(&view::operation(&call, find(&call, &id)?))
}

/// Stop an operation, and delete what it has created. Refused if it has succeeded.
#[utoipa::path(post, path = "/v1/operations/{id}/cancel", tag = "resources", params(("id", description = "id")),
    responses(
        (status = 200, body = v1::Operation),
        (status = "default", body = Problem, content_type = "application/problem+json")))]
pub(crate) async fn cancel_operation(mut call: Call, Path(id): Path<String>) -> Answer {
    let operation = find(&call, &id)?;
    if !is_own_public_image(&call, operation) {
        call.may(Action::ResourceManage, Scope::Project(operation.work.project()))?;
    }
    if operation.phase == OperationPhase::Running {
        call.commit(operation.command(OperationChange::Cancel)).await?;
    }
    match find(&call, &id)? {
        Operation { id, phase: OperationPhase::Succeeded, .. } => {
            Err(Problem::new(Code::WrongState, "the operation has already succeeded")
                .remedy(format!("See what it has created: scpctl operation show {id}")))
        }
        operation => call.ok(&view::operation(&call, operation)),
    }
}
