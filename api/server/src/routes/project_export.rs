//! Routes for a project's export and import, which use the routes of the resources for everything else.

use std::collections::BTreeMap;

use axum::{
    extract::{Path, Request},
    http::StatusCode,
};
use data_encoding::BASE64;
use scp_api_core::{
    authorize::{Action, Scope},
    call::{Answer, Call},
    upload::{content_length, receive},
    view::project_reference,
};
use scp_client::signed::{self, Said};
use scp_model::{
    Digest, ImageId, Kind, Level, OperationId, ProjectId, Rejection, Subject,
    command::Access,
    operation::{OperationChange, OperationKind},
    tenancy::City,
    volume::Contents,
};
use scp_operations::{
    Steps, job,
    kinds::project::download::{ExportDownloadSteps, Plan, READY, instant},
    view as operation_view, workflow,
};
use scp_workflow::project::import::{INCOMPLETE, LABEL};

use crate::{
    Code,
    body::{Body, Params},
    v1::{self, Problem},
    view,
};

/// A project that the caller manages, and its city.
fn find_managed<'a>(call: &'a Call, project: &str) -> Result<(ProjectId, &'a City), Problem> {
    let project = call.find_project(project)?.id;
    call.may(Action::GrantManage, Scope::Project(project))?;
    Ok((project, call.state.city.as_ref().ok_or(Rejection::NotInitialised)?))
}

fn reference(city: &City) -> v1::Reference {
    v1::Reference { id: city.id.to_string(), name: city.name.to_string() }
}

/// The id of an object that can have a data class.
fn classifiable_id(subject: Subject) -> Option<String> {
    match subject {
        Subject::Vm(id) => Some(id.to_string()),
        Subject::Image(id) => Some(id.to_string()),
        Subject::Resource(key) => Some(key.id.to_string()),
        _ => None,
    }
}

pub(crate) async fn show_project_export(call: Call, Path(project): Path<String>) -> Answer {
    let (project, city) = find_managed(&call, &project)?;
    call.look(Access::Environment, Subject::Project(project)).await?;

    let state = &call.state;
    let roles =
        state.tenancy.users.values().filter_map(|user| {
            Some((user.name.to_string(), view::project_role(*user.grants.get(&project)?)))
        });

    let classes = state.residency.data_classes.iter();
    let classes = classes.filter(|(subject, _)| state.project_of(**subject) == Some(project));
    let classes =
        classes.filter_map(|(subject, class)| Some((classifiable_id(*subject)?, class.to_string())));

    let user_data = state.vms_of(project).filter(|vm| !vm.spec.user_data.is_empty());
    let user_data = user_data.map(|vm| {
        let plain = call.opened(scp_model::encryption::secret::key_of(Some(project)), &vm.spec.user_data)?;
        Ok((vm.spec.name.to_string(), BASE64.encode(&plain)))
    });
    call.ok(&v1::ProjectExport {
        city: reference(city),
        authority: city.ca_certificate.clone(),
        roles: roles.collect(),
        data_classes: classes.collect(),
        user_data_base64: user_data.collect::<Result<_, Problem>>()?,
    })
}

pub(crate) async fn sign_project_export(
    call: Call,
    Path(project): Path<String>,
    Params(query): Params<v1::ExportSignQuery>,
) -> Answer {
    let (project, city) = find_managed(&call, &project)?;
    let checksums = query.checksums.parse::<Digest>();
    let checksums = checksums.map_err(|_| Problem::invalid_field("checksums", "is a SHA-256 in hex"))?;
    let said = Said::Export(Box::new(v1::ExportStatement {
        city: reference(city),
        country: city.country.to_string(),
        controller: call.state.residency.controller.clone(),
        project: project_reference(&call.state, project),
        exported_by: call.who(),
        checksums: checksums.to_string(),
        answered_at: call.cluster().now().max(call.state.time).into(),
    }));

    let certificate = call.cluster().certificate()?;
    let text = signed::sign(&said, &certificate, |message| call.cluster().sign(message));
    call.ok(&v1::SignedText { text })
}

pub(crate) async fn start_export_download(
    mut call: Call,
    Path(project): Path<String>,
    Body(body): Body<v1::ExportDownloadStart>,
) -> Answer {
    let (project_id, _) = find_managed(&call, &project)?;
    let subject = Subject::Project(project_id);
    let id = workflow::id(&call);
    if call.state.operations.get(id).is_none() {
        let mut plan = plan_download(&call, &project, &body).await?;
        let mut work = ExportDownloadSteps::work(&call, subject, call.find_project(&project)?.name.clone());
        if let Some(copy) = &body.copy {
            call.needs_level(Level::FIFTH)?;
            let database = call.find_resource(Kind::Database, &copy.database, Some(project.as_str()))?;
            // Audit the access here, because the dump's own entry names only the copy.
            call.look(Access::DatabaseConnection, Subject::Resource(database.key())).await?;

            work.name = database.name.clone();
            work.lock = Some(format!("export {}", database.id));
            plan.copy = Some(v1::ExportCopy { database: database.id.to_string(), at: copy.at });
        }
        ExportDownloadSteps::start(&mut call, work, &plan).await?;
    }

    let operation = call.made(call.state.operations.get(id))?;
    call.answer(StatusCode::ACCEPTED, &operation_view::operation(&call, operation))
}

/// Selects the requested snapshots that still exist and the requested volumes that have data. Audits the access to each volume.
async fn plan_download(call: &Call, project: &str, body: &v1::ExportDownloadStart) -> Result<Plan, Problem> {
    let mut plan = Plan::default();
    for text in &body.resumes {
        let snapshot: ImageId =
            text.parse().map_err(|_| Problem::invalid_field("resumes", "is not a UUID"))?;
        let mut volumes = call.state.storage.volumes.keys();
        if volumes.any(|volume| call.state.has_export_snapshot(*volume, snapshot)) {
            plan.resumes.push(snapshot);
        }
    }

    for name in &body.volumes {
        let volume = call.find_resource(Kind::Volume, name, Some(project))?;
        let status = call.state.storage.volumes.get(&volume.id);
        let has_data = status.is_some_and(|status| status.contents != Contents::Untouched);
        if has_data && !plan.volumes.contains(&volume.id) {
            call.look(Access::Content, Subject::Resource(volume.key())).await?;
            plan.volumes.push(volume.id);
        }
    }

    Ok(plan)
}

async fn change_download(
    call: &mut Call,
    project: &str,
    text: &str,
    change: OperationChange,
) -> Result<OperationId, Problem> {
    let (project, _) = find_managed(call, project)?;
    let id: OperationId = text.parse().map_err(|_| Problem::invalid_field("id", "is not a UUID"))?;
    let download = call.state.operations.get(id).filter(|operation| {
        operation.work.is(OperationKind::ExportDownload) && operation.work.project() == Some(project)
    });
    let command = download.ok_or_else(|| Problem::not_found("operation", text))?.command(change);
    call.commit(command).await.map(|()| id)
}

pub(crate) async fn renew_export_download(
    mut call: Call,
    Path((project, id)): Path<(String, String)>,
) -> Answer {
    let id = change_download(&mut call, &project, &id, OperationChange::Renew).await?;
    let operation = call.made(call.state.operations.get(id))?;
    let mut snapshots = BTreeMap::new();
    for (volume, snapshot) in call.state.export_snapshots(id) {
        let new = v1::ExportSnapshot {
            id: snapshot.id.to_string(),
            volumes: Vec::new(),
            taken_at: snapshot.at.into(),
        };
        snapshots.entry(snapshot.id).or_insert(new).volumes.push(volume.to_string());
    }

    call.ok(&v1::ExportDownload {
        operation: operation_view::operation(&call, operation),
        is_ready: operation.checkpoints.contains_key(READY),
        instant: instant(operation).map(v1::Time),
        snapshots: snapshots.into_values().collect(),
    })
}

pub(crate) async fn finish_export_download(
    mut call: Call,
    Path((project, id)): Path<(String, String)>,
) -> Answer {
    change_download(&mut call, &project, &id, OperationChange::Release).await?;
    call.no_content()
}

pub(crate) async fn import_share_files(
    call: Call,
    Path(name): Path<String>,
    Params(query): Params<v1::OneQuery>,
    request: Request,
) -> Answer {
    let share = call.find_resource(Kind::Volume, &name, query.project.as_deref())?;
    call.may(Action::ResourceManage, share.project.map_or(Scope::City, Scope::Project))?;

    let subject = Subject::Resource(share.key());
    let is_incomplete = call.state.tenancy.labels.get(&subject).is_some_and(|labels| {
        labels.iter().any(|(key, value)| key.as_str() == LABEL && value.as_str().ends_with(INCOMPLETE))
    });
    if !is_incomplete {
        return Err(Problem::new(Code::WrongState, format!("{} is not being imported", share.name))
            .remedy("Mount the share, and copy the files there."));
    }

    let length = content_length(&request)?;
    let (_place, archive) = receive(&call, share.project.into(), request)?;
    call.look(Access::Content, subject).await?;
    Box::pin(job::unpack(call.clone(), share.project, share.id, length, archive)).await?;
    call.ok(&v1::Reference { id: share.id.to_string(), name: share.name.to_string() })
}
