//! Routes that set labels on the kinds that predate [resources](super::resource) and have no generic change route.

use axum::extract::Path;
use scp_api_core::{
    authorize::{Action, Scope},
    call::{Answer, Call},
    invalid::Invalid,
    labels,
};
use scp_model::{
    Subject,
    image::{Image, Visibility},
    tenancy::Keypair,
};

use super::node;
use crate::{
    body::{Body, Params},
    v1::{self, Problem},
    view,
};

pub(super) async fn set(call: &mut Call, subject: Subject, body: &v1::LabelsChange) -> Result<(), Problem> {
    let mut invalid = Invalid::default();
    let changes = labels::changes(&body.labels, &mut invalid);
    invalid.finish()?;
    call.labels = changes;
    call.commit_labels(subject).await
}

pub(crate) async fn image(
    mut call: Call,
    Path(image): Path<String>,
    Params(query): Params<v1::OneQuery>,
    Body(body): Body<v1::LabelsChange>,
) -> Answer {
    let image: &Image = call.find(Action::ImageRead, &image, query.project.as_deref())?;
    let id = image.id;

    let action = match image.visibility {
        Visibility::Public => Action::ImagePublish,
        Visibility::Private => Action::ImageManage,
    };
    call.may(action, Scope::Project(image.project))?;
    set(&mut call, Subject::Image(id), &body).await?;

    let image = call.made(call.state.compute.images.get(&id))?;
    call.one(Subject::Image(id), &view::image(&call.state, image))
}

pub(crate) async fn keypair(
    mut call: Call,
    Path(keypair): Path<String>,
    Params(query): Params<v1::OneQuery>,
    Body(body): Body<v1::LabelsChange>,
) -> Answer {
    let keypair: &Keypair = call.find(Action::KeypairRead, &keypair, query.project.as_deref())?;
    let id = keypair.id;
    call.may(Action::KeypairManage, Scope::Project(keypair.project))?;
    set(&mut call, Subject::Keypair(id), &body).await?;
    let keypair = call.made(call.state.tenancy.keypairs.get(&id))?;
    call.one(Subject::Keypair(id), &view::keypair(&call.state, keypair))
}

pub(crate) async fn project(
    mut call: Call,
    Path(project): Path<String>,
    Body(body): Body<v1::LabelsChange>,
) -> Answer {
    let id = call.find_project(&project)?.id;
    call.may(Action::ProjectManage, Scope::City)?;
    set(&mut call, Subject::Project(id), &body).await?;
    let project = call.made(call.state.tenancy.projects.get(&id))?;
    call.one(Subject::Project(id), &view::project(&call.state, project))
}

pub(crate) async fn server(
    mut call: Call,
    Path(node): Path<String>,
    Body(body): Body<v1::LabelsChange>,
) -> Answer {
    let id = node::find(&call, &node)?;
    call.may(Action::NodeManage, Scope::City)?;
    set(&mut call, Subject::Node(id), &body).await?;
    node::shown(&call, id)
}

pub(crate) async fn flavor(
    mut call: Call,
    Path(flavor): Path<String>,
    Body(body): Body<v1::LabelsChange>,
) -> Answer {
    call.may(Action::FlavorManage, Scope::City)?;
    let id = call.state.find_flavor(&flavor).ok_or_else(|| Problem::not_found("flavor", &flavor))?.id;
    set(&mut call, Subject::Flavor(id), &body).await?;
    let flavor = call.made(call.state.compute.flavors.get(&id))?;
    call.one(Subject::Flavor(id), &view::flavor(&call.state, flavor))
}

pub(crate) async fn department(
    mut call: Call,
    Path(department): Path<String>,
    Body(body): Body<v1::LabelsChange>,
) -> Answer {
    call.may(Action::DepartmentManage, Scope::City)?;
    let id = call.find_department(&department)?.id;
    set(&mut call, Subject::Department(id), &body).await?;
    let department = call.made(call.state.tenancy.departments.get(&id))?;
    call.one(Subject::Department(id), &view::department(&call.state, department))
}
