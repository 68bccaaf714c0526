//! The upload of a raw archive, and its analysis.

use axum::extract::Request;
use scp_model::{ProjectId, UserId, app::App};
use scp_package::{
    Settings,
    push::{self, Plan},
};
use scp_state::State;

use super::super::{Served, shown_as};
use crate::{
    authorize::{Action, Identity, Scope},
    body::Params,
    call::{Answer, Call},
    errors::internal,
    invalid::{Invalid, Unusable, valid},
    problem::Code,
    reader::jobs::{Analysis, Job},
    staging::{self, KEPT_MS, Staged},
    upload::{content_length, receive},
    v1::{self, Problem, STAGED_BYTES_MAX},
    view::{self, project_reference},
};

const FILE_NAME_BYTES_MAX: usize = 255;

/// Upload a ZIP, tar, WAR or JAR with its Content-Length, and get the advisor's findings and the detected settings. Nothing is
/// created: the archive waits on this node for its deployment.
#[utoipa::path(post, path = "/v1/packages", tag = "resources", params(v1::PackageStage),
    request_body(content = Vec<u8>, content_type = "application/octet-stream"),
    responses(
        (status = 201, body = v1::StagedPackage),
        (status = "default", body = Problem, content_type = "application/problem+json")))]
pub(crate) async fn stage_package(
    call: Call,
    Params(about): Params<v1::PackageStage>,
    request: Request,
) -> Answer {
    let (file_name, mut invalid) = (about.file_name, Invalid::default());
    let project = call.project_for(Action::ResourceManage, about.project.as_deref());
    let project = invalid.take("project", project.map_err(Unusable::from)).map(|project| project.id);
    let name = about.name.and_then(|name| invalid.name("name", &name));
    let is_plain = !file_name.contains(|c: char| c == '/' || c.is_control());
    let why = format!("is a file's name of 1 to {FILE_NAME_BYTES_MAX} bytes, without a directory");
    invalid.check(is_plain && (1..=FILE_NAME_BYTES_MAX).contains(&file_name.len()), "file_name", why);
    invalid.finish()?;
    let project = valid(project);
    call.may(Action::ResourceManage, Scope::Project(project))?;
    staging::may_be_on(&call.state, call.cluster().node(), project, &file_name)?;
    let length = content_length(&request)?;
    if length > STAGED_BYTES_MAX {
        return Err(Problem::new(Code::TooLarge, format!("an archive has at most {STAGED_BYTES_MAX} bytes"))
            .remedy("Push it from your computer: scpctl app push FILE"));
    }
    let (shared, (_place, body)) = (&call.server.shared, receive(&call, request)?);
    let (file, room) = shared.staging.receive(length, body).await?;
    let flags = Box::new(Settings { name, ..Settings::default() });
    let apps = call.state.apps().filter(|app| app.resource.project == Some(project));
    let apps = apps.filter_map(|app| shown_as::<App>(&call.state, app.resource)).map(|it| (it.name, it.spec));
    let job = Job::Analyse { file_name: file_name.clone(), flags, apps: apps.collect() };
    let analysed = response(shared.staging.read(job, Some(&file), None).await?, &call.state, project)?;
    let expires_at = call.cluster().now().plus_ms(KEPT_MS);
    let staged = Staged { file, file_name, project, user: user_of(&call), expires_at, _room: room };
    let id = staging::keep(shared, staged).to_string();
    call.created(&v1::StagedPackage { id, expires_at: expires_at.into(), ..analysed })
}

pub(super) fn user_of(call: &Call) -> Option<UserId> {
    match &call.identity {
        Identity::User { id, .. } => Some(*id),
        Identity::Local(_) | Identity::Visitor(_) => None,
    }
}

/// A project's resource of that name or id, as the API shows it.
pub(super) fn find<T: Served>(
    state: &State,
    project: ProjectId,
    name: &str,
) -> Option<v1::Resource<T::View>> {
    shown_as::<T>(state, state.find_resource(T::KIND, Some(project), name)?)
}

/// The response, without the id and the time of expiry.
fn response(analysis: Analysis, state: &State, project: ProjectId) -> Result<v1::StagedPackage, Problem> {
    let Analysis { name, files, unpacked_bytes, advice, plan, sources, warnings } = analysis;
    let existing = name.as_ref().and_then(|name| find::<App>(state, project, name));
    let plan = plan.and_then(|mut plan| {
        match plan.select_version(existing.as_ref().map(|it| &it.spec), &view::app_settings(state)) {
            Ok(()) => Ok(plan),
            Err(refusal) => Err(format!("{}; {}", refusal.what, refusal.remedy)),
        }
    });
    let plan =
        plan.map(
            |plan| {
                if super::capacity::has_persistence(state) { plan } else { plan.without_new_persistence() }
            },
        );
    Ok(v1::StagedPackage {
        id: String::new(),
        project: project_reference(state, project),
        expires_at: state.time.into(),
        name,
        existing: existing.map(|it| v1::Reference { id: it.id, name: it.name }),
        files,
        unpacked_bytes,
        advice: serde_json::from_value(advice).map_err(|error| internal(&error.to_string()))?,
        refusal: plan.as_ref().err().cloned(),
        settings: plan.ok().map(|plan| settings(plan, sources)),
        warnings,
    })
}

fn settings(plan: Plan, sources: Vec<String>) -> v1::PackageSettings {
    let Plan { settings, program, changes, mode, .. } = plan;
    let (min_instances, max_instances) = push::bounds(settings.instances);
    let word = |it: scp_package::Database| {
        it.name.map(|name| name.to_string()).or(it.engine.map(|engine| engine.word().to_owned()))
    };
    v1::PackageSettings {
        program,
        sources,
        databases: settings.databases.into_iter().flatten().filter_map(word).collect(),
        shared: settings.shared.into_iter().flatten().map(|it| it.path).collect(),
        persistent: mode != push::Mode::Disposable,
        env: settings.env.into_keys().collect(),
        routes: settings.routes.unwrap_or_default(),
        min_instances,
        max_instances,
        memory_mib: settings.memory_mib,
        vcpus: settings.vcpus,
        changes,
    }
}
