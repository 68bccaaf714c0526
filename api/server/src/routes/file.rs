//! Routes for the [files](scp_operations::files) that operations read and write, and for all that count against a disk quota.

use axum::extract::{Path, Request};
use scp_api_core::{
    authorize::{Action, Identity, Scope},
    call::{Answer, Call},
    staging,
    upload::{content_length, receive},
};
use scp_model::{
    Command, ImageId,
    command::{Access, DeleteArchive},
    image::Image,
    operation::{Operation, OperationKind, OperationPhase},
};
use scp_operations::{files, view as operation_view};

use crate::{
    Code,
    body::Params,
    texts,
    v1::{self, Problem},
    view,
};

pub(crate) async fn upload_file(
    mut call: Call,
    Path(id): Path<String>,
    Params(query): Params<v1::OneQuery>,
    request: Request,
) -> Answer {
    let project = call.project_for(Action::ResourceManage, query.project.as_deref())?.id;
    call.may(Action::ResourceManage, Scope::Project(project))?;

    let id: ImageId = id.parse().map_err(|_| Problem::invalid_field("id", "is not a UUID"))?;
    if !call.state.compute.images.contains_key(&id) {
        staging::may_be_on(&call.state, call.cluster().node(), project, "dump")?;
        let length = content_length(&request)?;
        call.state
            .may_store(project, length)
            .map_err(|rejection| call.refused(None, Some(project), rejection))?;
        files::has_room(&call, project, length).await?;

        let (_place, body) = receive(&call, Some(project).into(), request)?;
        let record = files::store(&call, id, project, files::NAME, length, body).await?;
        call.commit(record).await?;
    }

    let file =
        call.state.compute.images.get(&id).filter(|image| image.is_archive && image.project == project);
    let file = file
        .ok_or_else(|| Problem::new(Code::IdTaken, "something else has this id").remedy("Make a new id."))?;
    files::await_replica(&call, id).await;
    call.created(&v1::Reference { id: id.to_string(), name: file.name.to_string() })
}

/// A file that one of the caller's operations has written.
fn find<'a>(call: &'a Call, text: &str) -> Result<(&'a Operation, &'a Image), Problem> {
    let gone = || {
        Problem::not_found("file", text)
            .remedy("Export again: a file stays until its download, and for a day at most.")
    };

    let image = text.parse::<ImageId>().ok().and_then(|id| call.state.compute.images.get(&id));
    let file = image.filter(|image| image.is_archive).ok_or_else(gone)?;

    let mut own = call.state.operations.all().filter(|operation| {
        operation.phase == OperationPhase::Succeeded && operation_view::is_own(call, operation)
    });
    let writer = own.find(|operation| operation.files().any(|id| id == file.id)).ok_or_else(gone)?;

    call.may(Action::ResourceManage, Scope::Project(file.project))?;
    Ok((&**writer, file))
}

pub(crate) async fn download_file(
    call: Call,
    Path(id): Path<String>,
    Params(query): Params<v1::FileQuery>,
) -> Answer {
    let (operation, file) = find(&call, &id)?;
    let offset = query.offset.unwrap_or(0);
    // A checkout has no data of the city.
    if !operation.work.is(OperationKind::Checkout) {
        call.look(Access::DatabaseConnection, operation.work.subject()).await?;
    }
    Ok(call.bytes(files::length(file).saturating_sub(offset), files::read(&call, file, offset).await?))
}

pub(crate) async fn delete_file(mut call: Call, Path(id): Path<String>) -> Answer {
    let (_, file) = find(&call, &id)?;
    let id = file.id;
    call.commit(Command::DeleteArchive(DeleteArchive { id })).await?;
    call.no_content()
}

pub(crate) async fn list_files(call: Call, Path(project): Path<String>) -> Answer {
    let project = call.find_project_to_use(&project)?.id;
    call.may(Action::ResourceRead, Scope::Project(project))?;
    call.ok(&v1::StoredFiles { items: view::files::of_project(&call.state, project) })
}

pub(crate) async fn delete_project_file(
    mut call: Call,
    Path((project, id)): Path<(String, String)>,
) -> Answer {
    let project = call.find_project_to_use(&project)?;
    let scope = Scope::Project(project.id);
    call.may(Action::ResourceManage, scope)?;

    let list = format!("scpctl project files {}", project.name);
    let archive = call.state.files_of(project.id).find(|file| file.is_archive && file.id.to_string() == id);
    let archive =
        archive.ok_or_else(|| Problem::not_found("file", &id).remedy(texts::see_them().colon(&list)))?;
    let shown = view::files::of_project(&call.state, project.id).into_iter().find(|file| file.id == id);
    if shown.as_ref().is_some_and(|file| file.is_needed) {
        return Err(Problem::new(Code::InUse, texts::release_or_operation_needs_file())
            .remedy(texts::see_them().colon(&list)));
    }
    let is_own = matches!(&call.identity, Identity::User { id, .. } if archive.uploaded_by == Some(*id));
    if !is_own && shown.is_some_and(|file| file.releases.is_empty()) {
        call.may(Action::GrantManage, scope)?;
    }

    let id = archive.id;
    call.commit(Command::DeleteArchive(DeleteArchive { id })).await?;
    call.no_content()
}
