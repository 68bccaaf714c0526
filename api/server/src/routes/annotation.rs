//! The route that changes the annotations of an object of any kind.

use axum::extract::Path;
use scp_api_core::{
    authorize::{Action, Scope},
    call::{Answer, Call},
    resource,
};
use scp_model::{
    Kind, Subject,
    image::{Image, Visibility},
    resource::annotation::AnnotationChange,
    tenancy::Keypair,
    vm::Vm,
};

use super::user;
use crate::{
    body::{Body, Params},
    problem::shown,
    v1::{self, Problem},
    view,
};

pub(crate) async fn annotate(
    mut call: Call,
    Path((kind, name)): Path<(String, String)>,
    Params(query): Params<v1::OneQuery>,
    Body(body): Body<v1::AnnotationsChange>,
) -> Answer {
    let subject = find(&call, &kind, &name, query.project.as_deref())?;
    match subject {
        // A project's annotations need `DataClassManage`, because they state its purpose and legal basis for
        // the GDPR record of processing activities.
        Subject::Project(project) => call.may(Action::DataClassManage, Scope::Project(project))?,
        _ => may_annotate(&call, subject)?,
    }

    let v1::AnnotationsChange { description, metadata } = body;
    call.annotations = Some(Box::new(AnnotationChange { description, metadata, ..Default::default() }));
    call.commit_labels(subject).await?;
    call.one(subject, &view::annotations_of(&call.state, subject).unwrap_or_default())
}

fn find(call: &Call, kind: &str, name: &str, project: Option<&str>) -> Result<Subject, Problem> {
    Ok(match kind {
        "vm" => Subject::Vm(call.find::<Vm>(Action::VmRead, name, project)?.id),
        "image" => Subject::Image(call.find::<Image>(Action::ImageRead, name, project)?.id),
        "keypair" => Subject::Keypair(call.find::<Keypair>(Action::KeypairRead, name, project)?.id),
        "flavor" => {
            Subject::Flavor(call.state.find_flavor(name).ok_or_else(|| Problem::not_found(kind, name))?.id)
        }
        "project" => Subject::Project(call.find_project(name)?.id),
        "user" => Subject::User(user::find(call, name)?.id),
        _ => {
            let unknown = || {
                let examples = "vm, image, keypair, flavor, project, user, network, volume or database";
                Problem::invalid_field("kind", format!("{} is not a kind such as {examples}", shown(kind)))
            };
            let kind = Kind::from_word(&kind.replace('-', "_")).ok_or_else(unknown)?;
            Subject::Resource(call.find_resource(kind, name, project)?.key())
        }
    })
}

/// Checks the permission to change an object, which annotating it requires.
pub fn may_annotate(call: &Call, subject: Subject) -> Result<(), Problem> {
    let owner = call.state.project_of(subject).map_or(Scope::City, Scope::Project);
    match subject {
        Subject::Vm(_) => call.may(Action::VmManage, owner),
        Subject::Keypair(_) => call.may(Action::KeypairManage, owner),
        Subject::Resource(key) => {
            call.may(resource::actions(key.kind, call.state.project_of(subject)).manage, owner)
        }
        Subject::Image(id) => match call.state.compute.images.get(&id).map(|image| image.visibility) {
            Some(Visibility::Public) => call.may(Action::ImagePublish, owner),
            Some(Visibility::Private) | None => call.may(Action::ImageManage, owner),
        },
        Subject::Flavor(_) => call.may(Action::FlavorManage, Scope::City),
        Subject::Project(_) => call.may(Action::ProjectManage, Scope::City),
        Subject::Department(_) => call.may(Action::DepartmentManage, Scope::City),
        Subject::User(_) | Subject::ApiToken(_) => call.may(Action::UserManage, Scope::City),
        Subject::City | Subject::Node(_) | Subject::JoinToken(_) => call.may(Action::NodeManage, Scope::City),
    }
}
