//! Routes that start, show and cancel operations. Some kinds of work are started by a route of their own.

use std::collections::BTreeMap;

use axum::{extract::Path, http::StatusCode};
use scp_model::{
    Level, OperationId,
    operation::{Operation, OperationChange, OperationPhase, Work},
};
use scp_workflow::Request;

use crate::{
    Code,
    authorize::{Action, Scope},
    body::{Body, Params},
    call::{Answer, Call},
    operations::{
        self, Prefer, Steps, files,
        kinds::{
            city::upgrade::{self, CityUpgradeSteps},
            request::{Admitted, admit, attach_files},
        },
        workflow,
    },
    page::{ByProject, Filter},
    routes::resource::{app::deploy::check_claims, database::import::check_password},
    v1::{self, Problem},
    view::operation as view,
};

/// Whether the operation is the caller's own copy of a public image. This case is for operators, who have no
/// role in the image's project.
fn is_own_public_image(call: &Call, operation: &Operation) -> bool {
    view::is_own(call, operation)
        && matches!(&operation.work, Work::CopyImage(it) if call.allowed(Action::ImagePublish, Scope::Project(it.project)))
}

fn is_visible(call: &Call, operation: &Operation) -> bool {
    let (action, scope) = operation
        .work
        .project()
        .map_or((Action::NodeRead, Scope::City), |project| (Action::VmRead, Scope::Project(project)));
    call.allowed(action, scope) || is_own_public_image(call, operation)
}

fn find<'a>(call: &'a Call, text: &str) -> Result<&'a Operation, Problem> {
    let found = text.parse().ok().and_then(|id| call.state.operations.get(id)).map(|operation| &**operation);
    found.filter(|operation| is_visible(call, operation)).ok_or_else(|| Problem::not_found("operation", text))
}

/// The running and the recent operations of the caller's projects.
#[utoipa::path(get, path = "/v1/operations", tag = "resources", params(v1::ListQuery),
    responses(
        (status = 200, body = v1::List<v1::Operation>),
        (status = "default", body = Problem, content_type = "application/problem+json")))]
pub(crate) async fn list_operations(call: Call, Params(query): Params<v1::ListQuery>) -> Answer {
    let filter: Filter<OperationId, v1::OperationPhase> = Filter::new(&call, &query, ByProject::Yes)?;
    let kept = call.state.operations.all().filter(|operation| {
        is_visible(&call, operation)
            && filter.keeps(operation.work.subject(), operation.work.name(), operation.work.project())
            && filter.phase.is_none_or(|wanted| wanted == view::phase(operation))
    });
    let by_id: BTreeMap<_, _> = kept.map(|operation| (operation.id, operation)).collect();
    call.ok(&filter.page_over(by_id.into_iter(), |operation| Some(view::operation(&call, operation))))
}

/// Start a workflow, such as a push or the import of a dump. The response does not wait for it.
#[utoipa::path(post, path = "/v1/operations", tag = "resources", params(v1::OperationQuery), request_body = Request,
    responses(
        (status = 202, body = v1::Operation),
        (status = 204, description = "a dry run found no obstacle"),
        (status = "default", body = Problem, content_type = "application/problem+json")))]
pub(crate) async fn start_operation(
    mut call: Call,
    Params(query): Params<v1::OperationQuery>,
    Body(mut request): Body<Request>,
) -> Answer {
    let id = workflow::id(&call);
    if call.state.operations.get(id).is_none() {
        let Admitted { mut work, output_bytes } = admit(&call, &mut request)?;
        call.needs_level(Level::FOURTH)?;
        operations::has_no_rival(&call, id, &Work::Workflow(work.clone()))?;

        if let Request::DumpImport(import) = &request {
            check_password(&call, &import.into)?;
        }
        if let (Request::Push(push), Some(project)) = (&request, work.project) {
            check_claims(&call.state, project, push).map_err(scp_workflow::Error::from)?;
        }

        if let (Some(project), size_bytes @ 1..) =
            (work.project, output_bytes.max(query.size_bytes.unwrap_or(0)))
        {
            files::has_room(&call, project, size_bytes).await?;
        }

        if query.dry_run == Some(true) {
            return call.no_content();
        }

        work.wait_s = query.wait_s.unwrap_or(0);
        attach_files(&call, &mut request, &mut work)?;

        let started = workflow::perform(&mut call, work, &request, Prefer::RespondAsync).await;
        // Return the error only if no operation was created. An operation that failed immediately reports the
        // error in its own record.
        if call.state.operations.get(id).is_none() {
            started?;
        }
    }

    call.answer(StatusCode::ACCEPTED, &view::operation(&call, find(&call, &id.to_string())?))
}

/// Install Debian's updates and new platform packages on all servers in turn. The response does not wait for that.
#[utoipa::path(post, path = "/v1/upgrade", tag = "city", request_body = v1::CityUpgrade,
    responses(
        (status = 202, body = v1::Operation),
        (status = "default", body = Problem, content_type = "application/problem+json")))]
pub(crate) async fn upgrade_city(mut call: Call, Body(request): Body<v1::CityUpgrade>) -> Answer {
    call.may(Action::NodeManage, Scope::City)?;
    let id = workflow::id(&call);
    if call.state.operations.get(id).is_none() {
        call.needs_level(Level::FOURTH)?;
        let mut work = upgrade::admit(&call)?;
        work.wait_s = request.wait_s;
        CityUpgradeSteps::start(&mut call, work, &request).await?;
    }

    call.answer(StatusCode::ACCEPTED, &view::operation(&call, call.made(call.state.operations.get(id))?))
}

/// One operation, with its progress or its error.
#[utoipa::path(get, path = "/v1/operations/{id}", tag = "resources", params(("id", description = "id")),
    responses(
        (status = 200, body = v1::Operation),
        (status = "default", body = Problem, content_type = "application/problem+json")))]
pub(crate) async fn show_operation(call: Call, Path(id): Path<String>) -> Answer {
    call.ok(&view::operation(&call, find(&call, &id)?))
}

/// Stop an operation, and delete what it has created. Refused once its result may be in use. An upgrade finishes its server first.
#[utoipa::path(post, path = "/v1/operations/{id}/cancel", tag = "resources", params(("id", description = "id")),
    responses(
        (status = 200, body = v1::Operation),
        (status = "default", body = Problem, content_type = "application/problem+json")))]
pub(crate) async fn cancel_operation(mut call: Call, Path(id): Path<String>) -> Answer {
    let operation = find(&call, &id)?;
    if !is_own_public_image(&call, operation) {
        match operation.work.project() {
            Some(project) => call.may(Action::ResourceManage, Scope::Project(project))?,
            None => call.may(Action::NodeManage, Scope::City)?,
        }
    }

    if operation.phase == OperationPhase::Running {
        call.commit(operation.command(OperationChange::Cancel)).await?;
    }

    match find(&call, &id)? {
        Operation { id, phase: OperationPhase::Succeeded, .. } => {
            Err(Problem::new(Code::WrongState, "the operation has already succeeded")
                .remedy(format!("See what it has created: scpctl operation show {id}")))
        }
        it @ Operation { id, phase: OperationPhase::Running, .. } if !it.may_cancel() => {
            Err(Problem::new(Code::WrongState, "the operation can no longer be undone")
                .remedy(format!("Wait for its end: scpctl operation wait {id}")))
        }
        operation => call.ok(&view::operation(&call, operation)),
    }
}
