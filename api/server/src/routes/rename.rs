//! Renames applications, databases and projects.

use axum::extract::Path;
use scp_api_core::{
    authorize::{Action, Scope},
    call::{Answer, Call},
    invalid::{Invalid, valid},
    shared::Server,
};
use scp_model::{Command, Kind, Subject, command::Rename};
use utoipa_axum::router::OpenApiRouter;

use super::trash::may_change;
use crate::{
    body::{Body, Params},
    v1,
};

pub(super) fn all() -> OpenApiRouter<Server> {
    OpenApiRouter::new()
        .routes(route!(rename_app, rename_app))
        .routes(route!(rename_database, rename_database))
        .routes(route!(rename_project, rename_project))
}

async fn rename(mut call: Call, subject: Subject, body: &v1::Rename) -> Answer {
    let mut invalid = Invalid::default();
    let name = invalid.name("name", &body.name);
    invalid.finish()?;

    call.commit(Command::Rename(Rename { subject, name: valid(name) })).await?;
    call.no_content()
}

async fn rename_resource(
    call: Call,
    kind: Kind,
    name: &str,
    query: &v1::OneQuery,
    body: &v1::Rename,
) -> Answer {
    // A retry no longer finds the object under its former name.
    if let Some(answer) = call.repeated() {
        return answer.and_then(|()| call.no_content());
    }

    let subject = Subject::Resource(call.find_resource(kind, name, query.project.as_deref())?.key());
    may_change(&call, subject)?;
    rename(call, subject, body).await
}

pub(crate) async fn rename_app(
    call: Call,
    Path(name): Path<String>,
    Params(query): Params<v1::OneQuery>,
    Body(body): Body<v1::Rename>,
) -> Answer {
    rename_resource(call, Kind::App, &name, &query, &body).await
}

pub(crate) async fn rename_database(
    call: Call,
    Path(name): Path<String>,
    Params(query): Params<v1::OneQuery>,
    Body(body): Body<v1::Rename>,
) -> Answer {
    rename_resource(call, Kind::Database, &name, &query, &body).await
}

pub(crate) async fn rename_project(
    call: Call,
    Path(project): Path<String>,
    Body(body): Body<v1::Rename>,
) -> Answer {
    if let Some(answer) = call.repeated() {
        return answer.and_then(|()| call.no_content());
    }

    let id = call.find_project(&project)?.id;
    call.may(Action::ProjectManage, Scope::City)?;
    rename(call, Subject::Project(id), &body).await
}
