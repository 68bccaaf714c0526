//! The route that starts a [rollback with data](scp_operations::kinds::app::rollback).

use axum::{extract::Path, http::StatusCode};
use scp_api_core::{
    authorize::Action,
    call::{Answer, Call},
    resource::scope,
};
use scp_model::{Kind, Subject, operation::Workflow};
use scp_operations::{
    Steps,
    kinds::app::{point::Plan, rollback::AppRollbackSteps},
    view as operation_view, workflow,
};

use crate::{
    body::{Body, Params},
    v1,
};

pub(crate) async fn revert_app(
    mut call: Call,
    Path(name): Path<String>,
    Params(query): Params<v1::OneQuery>,
    Body(body): Body<v1::AppRevert>,
) -> Answer {
    let app = call.find_resource(Kind::App, &name, query.project.as_deref())?;
    call.may(Action::ResourceManage, scope(app.project))?;

    let id = workflow::id(&call);
    if call.state.operations.get(id).is_none() {
        let plan = Plan::new(&call.state, call.made(call.state.app(app.id))?, body.release)?;
        let lock = app.project.map(|project| format!("push {project} {}", app.name));
        let work = AppRollbackSteps::work(&call, Subject::Resource(app.key()), app.name.clone());
        AppRollbackSteps::start(&mut call, Workflow { lock, ..work }, &plan).await?;
    }

    let operation = call.made(call.state.operations.get(id))?;
    call.answer(StatusCode::ACCEPTED, &operation_view::operation(&call, operation))
}
