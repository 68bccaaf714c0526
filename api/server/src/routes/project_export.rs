//! Routes for `scpctl project export`, which reads everything else from the routes of the resources.

use axum::extract::Path;
use data_encoding::BASE64;
use scp_client::signed::{self, Said};
use scp_model::{Digest, ProjectId, Rejection, Subject, command::Access, tenancy::City};

use crate::{
    authorize::{Action, Scope},
    body::Params,
    call::{Answer, Call},
    v1::{self, Problem},
    view,
};

/// A project that the caller manages, and its city.
fn managed<'a>(call: &'a Call, project: &str) -> Result<(ProjectId, &'a City), Problem> {
    let project = call.find_project(project)?.id;
    call.may(Action::GrantManage, Scope::Project(project))?;
    Ok((project, call.state.city.as_ref().ok_or(Rejection::NotInitialised)?))
}

fn reference(city: &City) -> v1::Reference {
    v1::Reference { id: city.id.to_string(), name: city.name.to_string() }
}

/// The id of an object that can have a data class.
fn classified(subject: Subject) -> Option<String> {
    match subject {
        Subject::Vm(id) => Some(id.to_string()),
        Subject::Image(id) => Some(id.to_string()),
        Subject::Resource(key) => Some(key.id.to_string()),
        _ => None,
    }
}

/// A project's users and roles, the data classes of its objects, and its VMs' user data. The request is audited.
#[utoipa::path(get, path = "/v1/projects/{project}/export", tag = "residency",
    params(("project", description = "id, name or department/name")),
    responses(
        (status = 200, body = v1::ProjectExport),
        (status = "default", body = Problem, content_type = "application/problem+json")))]
pub(crate) async fn show_project_export(call: Call, Path(project): Path<String>) -> Answer {
    let (project, city) = managed(&call, &project)?;
    call.look(Access::Environment, Subject::Project(project)).await?;
    let state = &call.state;
    let roles =
        state.tenancy.users.values().filter_map(|user| {
            Some((user.name.to_string(), view::project_role(*user.grants.get(&project)?)))
        });
    let classes = state.residency.data_classes.iter();
    let classes = classes.filter(|(subject, _)| state.project_of(**subject) == Some(project));
    let classes = classes.filter_map(|(subject, class)| Some((classified(*subject)?, class.to_string())));
    let user_data = state.vms_of(project).filter(|vm| !vm.spec.user_data.is_empty());
    let user_data = user_data.map(|vm| {
        let plain = call.opened(scp_model::secret::key_of(Some(project)), &vm.spec.user_data)?;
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

/// Sign the digest of an export's list of checksums. The city attests who presented it and when; it does not see the files.
#[utoipa::path(get, path = "/v1/projects/{project}/export/signed", tag = "residency",
    params(("project", description = "id, name or department/name"), v1::ExportSignQuery),
    responses(
        (status = 200, body = v1::SignedText),
        (status = "default", body = Problem, content_type = "application/problem+json")))]
pub(crate) async fn sign_project_export(
    call: Call,
    Path(project): Path<String>,
    Params(query): Params<v1::ExportSignQuery>,
) -> Answer {
    let (project, city) = managed(&call, &project)?;
    let checksums = query.checksums.parse::<Digest>();
    let checksums = checksums.map_err(|_| Problem::invalid_field("checksums", "is a SHA-256 in hex"))?;
    let said = Said::Export(Box::new(v1::ExportStatement {
        city: reference(city),
        country: city.country.to_string(),
        controller: call.state.residency.controller.clone(),
        project: view::project_reference(&call.state, project),
        exported_by: call.who(),
        checksums: checksums.to_string(),
        answered_at: call.cluster().now().max(call.state.time).into(),
    }));
    let certificate = call.cluster().certificate()?;
    let text = signed::sign(&said, &certificate, |message| call.cluster().sign(message));
    call.ok(&v1::SignedText { text })
}
