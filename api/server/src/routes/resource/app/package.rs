//! Uploads of packages and of runtimes.

use axum::extract::{Path, Request};
use scp_api_core::{
    authorize::{Action, Scope},
    call::{Answer, Call},
    invalid::{Invalid, Unusable, valid},
    upload::{self, Format, NewFile, content_length, receive},
};
use scp_backend::ByteStream;
use scp_model::{
    Command, ImageId,
    command::CreateArchive,
    image::{Image, Visibility},
};
use scp_operations::admission::image::About;
use scp_state::limits::BUNDLE_BYTES_MAX;

use crate::{
    body::Params,
    problem::Code,
    v1::{self, Problem},
};

fn view(archive: &Image) -> v1::Package {
    let size_bytes = archive.content.size_bytes;
    let digest = archive.content.digest.to_string();
    v1::Package { id: archive.id.to_string(), size_bytes, digest }
}

pub(crate) async fn upload_package(
    call: Call,
    Path(id): Path<String>,
    Params(about): Params<v1::PackageUpload>,
    request: Request,
) -> Answer {
    let mut invalid = Invalid::default();
    let project = call.project_for(Action::ResourceManage, about.project.as_deref());
    let project = invalid.take("project", project.map_err(Unusable::from)).map(|project| project.id);
    let id = invalid.take("id", id.parse::<ImageId>());
    let name = invalid.name("name", &about.name);
    invalid.finish()?;

    let id = valid(id);
    let project = valid(project);
    call.may(Action::ResourceManage, Scope::Project(project))?;

    if about.runtime {
        call.may(Action::CityResourceManage, Scope::City)?;
    }

    if let Some(there) = call.state.compute.images.get(&id) {
        let taken = || Problem::new(Code::IdTaken, "something else has this id").remedy("Make a new id.");
        return if there.is_archive && there.project == project {
            call.ok(&view(there))
        } else {
            Err(taken())
        };
    }

    let length = content_length(&request)?;
    let mut invalid = Invalid::default();

    invalid.within("package", length, 1..=BUNDLE_BYTES_MAX);
    invalid.finish()?;

    let (_place, body) = receive(&call, Some(project).into(), request)?;
    let visibility = if about.runtime { Visibility::Public } else { Visibility::Private };
    store(call, About { id, project, name: valid(name), visibility }, length, body).await
}

/// Stores the bytes on this node, and records them as an archive.
pub(super) async fn store(mut call: Call, about: About, expected_bytes: u64, bytes: ByteStream) -> Answer {
    let About { id, project, name, visibility } = about;
    let content =
        upload::store(&call, NewFile { id, project, format: Format::Raw, expected_bytes }, bytes).await?;
    let archive = CreateArchive { id, project, name, visibility, content, held_by: call.cluster().node() };
    call.commit(Command::CreateArchive(Box::new(archive))).await?;
    call.created(&view(call.made(call.state.compute.images.get(&id))?))
}
