//! Renames applications, databases and projects, and moves applications to other projects.

use axum::{extract::Path, http::StatusCode};
use scp_api_core::{
    authorize::{Action, Scope},
    call::{Answer, Call},
    invalid::{Invalid, valid},
    shared::Server,
};
use scp_model::{
    Command, Kind, Level, Subject,
    command::{Access, HandOverApp, Rename},
    unit::sandbox::Power,
};
use scp_operations::{
    Prefer,
    restore::{Request, authorize},
    view as operation_view, workflow,
};
use utoipa_axum::router::OpenApiRouter;

use super::trash::may_change;
use crate::{
    body::{Body, Params},
    v1::{self, Problem},
};

pub(super) fn all() -> OpenApiRouter<Server> {
    OpenApiRouter::new()
        .routes(route!(rename_app, rename_app))
        .routes(route!(move_app, move_app))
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

pub(crate) async fn move_app(
    mut call: Call,
    Path(name): Path<String>,
    Params(query): Params<v1::OneQuery>,
    Body(body): Body<v1::AppMove>,
) -> Answer {
    let id = workflow::id(&call);
    if call.state.operations.get(id).is_none() {
        let request = admit_move(&call, &name, &query, &body).await?;
        let work = request.work(&call);
        authorize(&call, &work)?;

        let started = workflow::perform(&mut call, work, &request, Prefer::RespondAsync).await;
        // An operation that failed immediately reports the error in its own record.
        if call.state.operations.get(id).is_none() {
            started?;
        }
    }

    let operation = call.made(call.state.operations.get(id))?;
    call.answer(StatusCode::ACCEPTED, &operation_view::operation(&call, operation))
}

/// Refuses a move before its application stops, if a later step would be refused or lacks an approval.
async fn admit_move(
    call: &Call,
    name: &str,
    query: &v1::OneQuery,
    body: &v1::AppMove,
) -> Result<Request, Problem> {
    let app = call.find_resource(Kind::App, name, query.project.as_deref())?;
    may_change(call, Subject::Resource(app.key()))?;
    let destination = call.find_project_to_use(&body.project)?.id;
    call.may(Action::ResourceManage, Scope::Project(destination))?;
    call.needs_level(Level::FIFTH)?;

    let request = Request::for_move(call, app.id, destination)?;
    for project in [call.made(app.project)?, destination] {
        call.may_read(Access::Content, Subject::Project(project)).await?;
    }

    // Only the application matters for the approvals of the handover.
    let certificates = Default::default();
    let hand_over =
        HandOverApp { app: app.id, successor: app.id, basis: 0, power: Power::Stopped, certificates };
    let command = Command::HandOverApp(Box::new(hand_over));
    match call.state.approvals_of(call.actor(), &command, call.cluster().now()) {
        Ok(_) => Ok(request),
        Err(need) => Err(call.unapproved(*need).await),
    }
}
