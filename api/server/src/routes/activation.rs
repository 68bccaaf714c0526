//! Activates [quiet](scp_model::resource::activity) services.

use axum::extract::Path;
use scp_api_core::{
    authorize::{Action, Scope},
    call::{Answer, Call},
    shared::Server,
};
use scp_model::{Command, Kind, Subject, command::Activate, vm::Vm};
use utoipa_axum::router::OpenApiRouter;

use super::trash::may_change;
use crate::{body::Params, v1};

pub(super) fn all() -> OpenApiRouter<Server> {
    OpenApiRouter::new()
        .routes(route!(activate_app, activate_app))
        .routes(route!(activate_database, activate_database))
        .routes(route!(activate_vm, activate_vm))
        .routes(route!(activate_project, activate_project))
}

async fn activate(mut call: Call, subject: Subject) -> Answer {
    if let Subject::Project(project) = subject {
        call.may(Action::ResourceManage, Scope::Project(project))?;
        call.may(Action::VmManage, Scope::Project(project))?;
    } else {
        may_change(&call, subject)?;
    }

    call.commit(Command::Activate(Activate { subject })).await?;
    call.no_content()
}

pub(crate) async fn activate_app(
    call: Call,
    Path(name): Path<String>,
    Params(query): Params<v1::OneQuery>,
) -> Answer {
    let key = call.find_resource(Kind::App, &name, query.project.as_deref())?.key();
    activate(call, Subject::Resource(key)).await
}

pub(crate) async fn activate_database(
    call: Call,
    Path(name): Path<String>,
    Params(query): Params<v1::OneQuery>,
) -> Answer {
    let key = call.find_resource(Kind::Database, &name, query.project.as_deref())?.key();
    activate(call, Subject::Resource(key)).await
}

pub(crate) async fn activate_vm(
    call: Call,
    Path(name): Path<String>,
    Params(query): Params<v1::OneQuery>,
) -> Answer {
    let id = call.find::<Vm>(Action::VmRead, &name, query.project.as_deref())?.id;
    activate(call, Subject::Vm(id)).await
}

pub(crate) async fn activate_project(call: Call, Path(project): Path<String>) -> Answer {
    let id = call.find_project(&project)?.id;
    activate(call, Subject::Project(id)).await
}
