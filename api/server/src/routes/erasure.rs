//! Routes that erase a project, and report on the erasure.

use axum::extract::Path;
use scp_api_core::{
    authorize::{Action, Scope},
    call::{Answer, Call},
};
use scp_client::signed::{self, Said};
use scp_model::{
    Command, Kind, ProjectId, Rejection, command::EraseProject, compliance::erasure::ProjectErasure,
};

use crate::{
    v1::{self, Problem},
    view,
};

/// Returns a project's erasure report. If several erased projects had the same name, uses the last one.
fn statement(call: &Call, text: &str) -> Result<v1::ProjectErasure, Problem> {
    let is_named = |id: &ProjectId, erasure: &ProjectErasure| match text.split_once('/') {
        Some((department, name)) => {
            (erasure.department.as_str(), erasure.name.as_str()) == (department, name)
        }
        None => erasure.name.as_str() == text || text.parse() == Ok(*id),
    };

    let manager = if call.identity.api_token().is_none() { call.identity.user() } else { None };
    let is_visible = |id: &ProjectId, erasure: &ProjectErasure| {
        call.allowed(Action::WhereRead, Scope::Project(*id))
            || manager.is_some_and(|user| erasure.managers.contains(&user))
    };

    let found = call
        .state
        .residency
        .erasures
        .iter()
        .filter(|(id, erasure)| is_named(id, erasure) && is_visible(id, erasure));
    let (id, record) = found.max_by_key(|(_, erasure)| erasure.started_at).ok_or_else(|| {
        Problem::not_found("erased project", text).remedy("See the projects that exist: scpctl project list")
    })?;
    let city = call.state.city.as_ref().ok_or(Rejection::NotInitialised)?;
    Ok(view::erasure::erasure(&call.state, city, *id, record, call.cluster().now().max(call.state.time)))
}

pub(crate) async fn erase_project(mut call: Call, Path(project): Path<String>) -> Answer {
    if let Some(answer) = call.repeated() {
        return answer.and_then(|()| call.ok(&statement(&call, &project)?));
    }

    let id = call.find_project(&project)?.id;
    call.may(Action::GrantManage, Scope::Project(id))?;

    if call.identity.api_token().is_some() {
        // Require a city role, so that a deployment token cannot erase its project.
        call.may(Action::ProjectManage, Scope::City)?;
    }
    if call.state.count_of(id, Kind::BackupSchedule) > 0 && call.state.two_person_rule(Some(id)).is_none() {
        let why = "backups also protect a project from its managers: without a two-person rule, an administrator erases them";
        call.may(Action::ProjectManage, Scope::City).map_err(|problem| problem.reason(why))?;
    }

    call.commit(Command::EraseProject(EraseProject { id })).await?;
    call.ok(&statement(&call, &id.to_string())?)
}

pub(crate) async fn show_erasure(call: Call, Path(project): Path<String>) -> Answer {
    call.ok(&statement(&call, &project)?)
}

pub(crate) async fn show_erasure_signed(call: Call, Path(project): Path<String>) -> Answer {
    let said = Said::Erasure(Box::new(statement(&call, &project)?));
    let certificate = call.cluster().certificate()?;
    let text = signed::sign(&said, &certificate, |message| call.cluster().sign(message));
    call.ok(&v1::SignedText { text })
}
