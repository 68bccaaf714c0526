//! Routes for images. The node that receives an upload validates and stores the data, then commits the image. The image is
//! replicated from that node.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use axum::extract::{Path, Request};
use futures::StreamExt;
use scp_model::{
    Command, ImageId, Kind, Level, OperationId, ProjectId, ResourceId, Subject, Unit,
    command::{ChangeImage, CreateImage, DeleteImage, ImageChange, RegisterImage},
    explain::Obstacle,
    holding::Holding,
    image::{Firmware, Image, ImageContent, Membership, Pending, Visibility},
    node::Node,
    operation::{CopyImage, CopySource, Work},
    resource::Resource,
};
use scp_package::ovf::manifest::Digest;
use scp_state::{NameScope, feasibility};

use super::pull;
use crate::{
    Code,
    authorize::{Action, Scope},
    body::{Body as JsonBody, Params},
    call::{Answer, Call},
    invalid::{Invalid, Unusable, valid},
    operations::{self, Prefer},
    page::{ByProject, Filter},
    upload::{content_length, receive},
    v1::{self, Problem},
    view,
};

/// The images that the caller may see: those of their projects, and public ones.
#[utoipa::path(get, path = "/v1/images", tag = "images", params(v1::ListQuery),
    responses(
        (status = 200, body = v1::List<v1::Image>),
        (status = "default", body = Problem, content_type = "application/problem+json")))]
pub(crate) async fn list(call: Call, Params(query): Params<v1::ListQuery>) -> Answer {
    let filter: Filter<ImageId, v1::ImagePhase> = Filter::new(&call, &query, ByProject::Yes)?;
    let keep = |it: &Image| {
        let visible = it.visibility == Visibility::Public
            || call.allowed(Action::ImageRead, Scope::Project(it.project))
            || it
                .settings
                .members
                .keys()
                .any(|member| call.allowed(Action::ImageRead, Scope::Project(*member)));
        visible
            && !it.is_deleted
            && call.may_know(it.id).is_ok()
            && filter.keeps(Subject::Image(it.id), &it.name, Some(it.project))
            && filter.phase.is_none_or(|wanted| wanted == view::image_phase(&call.state, it))
    };
    call.ok(&filter.page_of(&call.state, &call.state.compute.images, keep, |it| view::image(&call.state, it)))
}

/// One image, with its replication progress.
#[utoipa::path(get, path = "/v1/images/{image}", tag = "images",
    params(("image", description = "id or name"), v1::OneQuery),
    responses(
        (status = 200, body = v1::Image),
        (status = "default", body = Problem, content_type = "application/problem+json")))]
pub(crate) async fn show(
    call: Call,
    Path(image): Path<String>,
    Params(query): Params<v1::OneQuery>,
) -> Answer {
    let image: &Image = call.find(Action::ImageRead, &image, query.project.as_deref())?;
    call.may_know(image.id)?;
    call.one(Subject::Image(image.id), &view::image(&call.state, image))
}

/// Upload an image. The client chooses the ID, and the body is the file, with its Content-Length. The format
/// is detected from the content; VMDK, VHD, VHDX and VDI are converted. A repeat with the same ID returns the
/// existing image. There is no body with `volume` (a snapshot of that volume), `backup` (the contents of that
/// backup) or `from` (a copy of another city's image).
#[utoipa::path(put, path = "/v1/images/{image}", tag = "images",
    params(("image", description = "id"), v1::ImageUpload),
    request_body(content = Vec<u8>, content_type = "application/octet-stream"),
    responses(
        (status = 201, body = v1::Image),
        (status = 200, body = v1::Image, description = "was there already"),
        (status = 202, body = v1::Operation, description = "with `Prefer: respond-async`, while it is copied"),
        (status = "default", body = Problem, content_type = "application/problem+json")))]
pub(crate) async fn upload(
    mut call: Call,
    Path(image): Path<String>,
    Params(about): Params<v1::ImageUpload>,
    prefer: Prefer,
    request: Request,
) -> Answer {
    let command = about_image(&call, &image, &about)?;
    let (id, project) = (command.id, command.project);
    call.may(action_for(command.visibility), Scope::Project(project))?;
    let (operation, asked) = (OperationId(id.0), about.firmware.map(stated_firmware));
    let is_copying = call.state.operations.running.contains_key(&operation);
    if let Some(there) = call.state.compute.images.get(&id).filter(|_| !is_copying) {
        let same = !there.is_deleted
            && (there.pending.is_none() || there.is_in_replicas())
            && (&there.name, there.project, there.visibility) == (&command.name, project, command.visibility);
        return if same { call.ok(&stored(&call, id, &about).await?) } else { Err(id_taken()) };
    }
    if !is_copying {
        worth_sending(&call, &command, 1)?;
    }
    if let Some(source) = source(&call, &about)? {
        let About { name, visibility, .. } = command;
        let work = CopyImage {
            image: id,
            project,
            name,
            visibility,
            firmware: asked,
            source,
            is_standalone: about.standalone,
        };
        if let Some(accepted) =
            operations::perform(&mut call, operation, Work::CopyImage(work), prefer).await?
        {
            return Ok(accepted);
        }
    } else if is_copying {
        return Err(id_taken());
    } else {
        let content = take_body(&call, id, request, about.checksum.as_deref()).await?;
        let (firmware, _) = firmware(asked, call.cluster().firmware(id).await, call.state.level);
        let image = CreateImage { firmware, ..command.create(content, call.cluster().node()) };
        call.commit(Command::CreateImage(Box::new(image))).await?;
    }
    call.created(&stored(&call, id, &about).await?)
}

fn id_taken() -> Problem {
    Problem::new(Code::IdTaken, "another image has this id").remedy("Make a new id.")
}

/// The image, with the reason why it would not boot if this node has its data.
async fn stored(call: &Call, id: ImageId, about: &v1::ImageUpload) -> Result<v1::Image, Problem> {
    // Skip the boot check for an image of a volume, which may hold only data, as its owner knows.
    let found = if about.volume.is_none() { call.cluster().firmware(id).await } else { None };
    let (_, boot_obstacle) = firmware(about.firmware.map(stated_firmware), found, call.state.level);
    Ok(v1::Image {
        boot_obstacle,
        ..view::image(&call.state, call.made(call.state.compute.images.get(&id))?)
    })
}

/// Resolves the source to copy the image from; `None` if the data is in the request's body.
fn source(call: &Call, about: &v1::ImageUpload) -> Result<Option<CopySource>, Problem> {
    let (project, origin) = (about.project.as_deref(), about.from.as_deref().map(pull::origin).transpose()?);
    Ok(match (&about.volume, &about.backup) {
        (Some(volume), _) => Some(CopySource::Volume(readable_volume(call, volume, project)?)),
        (None, Some(text)) => {
            Some(CopySource::Backup(super::resource::backup::resolve(call, text, project)?))
        }
        (None, None) => origin.map(CopySource::City),
    })
}

/// Finds a volume that the caller may copy to this node.
pub(crate) fn readable_volume(call: &Call, name: &str, project: Option<&str>) -> Result<ResourceId, Problem> {
    let volume = call.find_resource(Kind::Volume, name, project)?;
    volume_may_be_here(call, volume)?;
    call.may(Action::ResourceManage, volume.project.map_or(Scope::City, Scope::Project))?;
    Ok(volume.id)
}

/// Stores an uploaded image. If a checksum was given and does not match, the body's last piece is replaced by
/// an error, so nothing is stored.
async fn take_body(
    call: &Call,
    id: ImageId,
    request: Request,
    checksum: Option<&str>,
) -> Result<ImageContent, Problem> {
    let digest = checksum.map(str::parse::<Digest>).transpose();
    let mut check = digest.map_err(|why| Problem::invalid_field("checksum", why))?.map(|it| it.check());
    let (mut left, differs) = (content_length(&request)?, Arc::new(AtomicBool::new(false)));
    let found = differs.clone();
    let (_place, body) = receive(call, request)?;
    let body = body.map(move |piece| {
        let piece = piece?;
        left -= piece.len() as u64;
        check.iter_mut().for_each(|check| check.update(&piece));
        if left == 0 && check.as_ref().is_some_and(|check| !check.matches()) {
            found.store(true, Ordering::Relaxed);
            return Err(io::Error::new(io::ErrorKind::InvalidData, "the checksum differs"));
        }
        Ok(piece)
    });
    call.cluster().take_image(id, Box::pin(body)).await.map_err(|error| {
        match differs.load(Ordering::Relaxed) {
            true => Problem::new(Code::BadContent, "the file does not match its checksum")
                .remedy("Copy or export it again."),
            false => error.into(),
        }
    })
}

/// The progress of an upload's conversion. Only the node that receives the upload knows it.
#[utoipa::path(get, path = "/v1/images/{image}/conversion", tag = "images",
    params(("image", description = "id of the upload"), v1::OneQuery),
    responses(
        (status = 200, body = v1::ImageConversion),
        (status = "default", body = Problem, content_type = "application/problem+json")))]
pub(crate) async fn conversion(
    call: Call,
    Path(image): Path<String>,
    Params(query): Params<v1::OneQuery>,
) -> Answer {
    // The image does not exist yet, and only its uploader knows the id.
    let project = call.project_for(Action::ImageManage, query.project.as_deref())?.id;
    if !call.allowed(Action::ImagePublish, Scope::Project(project)) {
        call.may(Action::ImageManage, Scope::Project(project))?;
    }
    let id = image.parse().map_err(|_| Problem::not_found("upload", &image))?;
    call.ok(&v1::ImageConversion { percent: call.cluster().conversion_percent(id) })
}

/// The permission needed to change or delete an image.
pub fn action_for(visibility: Visibility) -> Action {
    match visibility {
        Visibility::Public => Action::ImagePublish,
        Visibility::Private => Action::ImageManage,
    }
}

/// Change who may use an image, what it requires, and whether it can be deleted.
#[utoipa::path(patch, path = "/v1/images/{image}/settings", tag = "images", request_body = v1::ImageChange,
    params(("image", description = "id or name"), v1::OneQuery),
    responses(
        (status = 200, body = v1::Image),
        (status = "default", body = Problem, content_type = "application/problem+json")))]
pub(crate) async fn change_image(
    mut call: Call,
    Path(image): Path<String>,
    Params(query): Params<v1::OneQuery>,
    JsonBody(body): JsonBody<v1::ImageChange>,
) -> Answer {
    let image: &Image = call.find(Action::ImageRead, &image, query.project.as_deref())?;
    let visibility = body.visibility.map(|it| match it {
        v1::Visibility::Private => Visibility::Private,
        v1::Visibility::Public => Visibility::Public,
    });
    for visibility in visibility.into_iter().chain([image.visibility]) {
        call.may(action_for(visibility), Scope::Project(image.project))?;
    }
    let settings = [
        visibility.map(ImageChange::Visibility),
        body.protected.map(ImageChange::Protected),
        body.deactivated.map(ImageChange::Deactivated),
        body.min_disk_mib.map(ImageChange::MinDiskMib),
        body.min_memory_mib.map(ImageChange::MinMemoryMib),
        body.standalone.then_some(ImageChange::Standalone),
    ];
    let (id, mut changes): (_, Vec<_>) = (image.id, settings.into_iter().flatten().collect());
    let project = |text: &str| text.parse::<ProjectId>().or_else(|_| call.find_project(text).map(|it| it.id));
    for text in &body.share_with {
        let project = project(text)?;
        // The share stays pending unless the caller also manages that project's images: only its members may
        // let its names resolve to another project's image.
        let membership = match call.allowed(Action::ImageManage, Scope::Project(project)) {
            true => Membership::Accepted,
            false => image.settings.members.get(&project).copied().unwrap_or(Membership::Pending),
        };
        changes.push(ImageChange::Member(project, Some(membership)));
    }
    for text in &body.unshare_with {
        changes.push(ImageChange::Member(project(text)?, None));
    }
    call.commit(Command::ChangeImage(ChangeImage { id, changes })).await?;
    call.ok(&view::image(&call.state, call.made(call.state.compute.images.get(&id))?))
}

fn stated_firmware(firmware: v1::Firmware) -> Firmware {
    match firmware {
        v1::Firmware::Bios => Firmware::Bios,
        v1::Firmware::Uefi => Firmware::Uefi,
    }
}

/// The firmware that boots VMs from an image, and why they would not boot.
pub(crate) fn firmware(
    asked: Option<Firmware>,
    found: Option<Result<Firmware, String>>,
    level: Level,
) -> (Firmware, Option<String>) {
    match (asked, found) {
        (None, Some(Ok(Firmware::Uefi))) if level < Level::RESOURCES => {
            let why = "it starts by UEFI only, which VMs do once all servers are upgraded: add it again then";
            (Firmware::Bios, Some(why.into()))
        }
        (Some(Firmware::Bios), Some(Ok(Firmware::Uefi))) => {
            (Firmware::Bios, Some("it starts by UEFI only, and not by BIOS".into()))
        }
        (asked, Some(Ok(found))) => (asked.unwrap_or(found), None),
        (asked, Some(Err(why))) => (asked.unwrap_or_default(), Some(why)),
        (asked, None) => (asked.unwrap_or_default(), None),
    }
}

/// An image's metadata, known before its data arrives.
pub struct About {
    pub id: ImageId,
    pub project: ProjectId,
    pub name: scp_model::Name,
    pub visibility: Visibility,
}

impl About {
    /// Returns the command that creates an image from a snapshot stored in a volume's replicas.
    pub fn claim(self, volume: ResourceId, snapshot: ImageId) -> Command {
        let Self { id, project, name, visibility } = self;
        let (pending, changes) = (Pending::InReplicas, vec![ImageChange::Snapshot { volume, id: snapshot }]);
        Command::RegisterImage(Box::new(RegisterImage { id, project, name, visibility, pending, changes }))
    }

    pub fn create(self, content: ImageContent, held_by: scp_model::NodeId) -> CreateImage {
        let Self { id, project, name, visibility } = self;
        CreateImage {
            id,
            project,
            name,
            visibility,
            content,
            held_by,
            firmware: Default::default(),
            origin: None,
        }
    }
}

fn about_image(call: &Call, id: &str, about: &v1::ImageUpload) -> Result<About, Problem> {
    let mut invalid = Invalid::default();
    let visibility = match about.visibility {
        v1::Visibility::Private => Visibility::Private,
        v1::Visibility::Public => Visibility::Public,
    };
    let project = call.project_for(Action::ImageManage, about.project.as_deref());
    let project = invalid.take("project", project.map_err(Unusable::from));
    let id = invalid.take("id", id.parse::<ImageId>());
    let name = invalid.name("name", &about.name);
    let has_body = [&about.volume, &about.backup, &about.from].iter().all(|source| source.is_none());
    invalid.check(has_body || about.checksum.is_none(), "checksum", "applies only to an uploaded file");
    invalid.finish()?;
    Ok(About { id: valid(id), project: valid(project).id, name: valid(name), visibility })
}

/// Refuses early what would be refused anyway, before gigabytes are sent. `apply` makes the final decision.
pub(crate) fn worth_sending(call: &Call, about: &About, images: u64) -> Result<(), Problem> {
    let Some(project) = call.state.tenancy.projects.get(&about.project) else {
        return Err(Problem::not_found("project", &about.project.to_string()));
    };
    may_be_here(call, about)?;
    if call.state.derived.names.contains_key(&(NameScope::Images(project.id), about.name.clone())) {
        let (kind, name) = ("image".to_owned(), about.name.to_string());
        return Err(scp_model::Rejection::NameTaken { kind, name }.into());
    }
    let (used, limit) = (call.state.usage_of(project.id).images, project.quota.images);
    if used + images > limit {
        let resource = scp_model::rejection::QuotaResource::Images;
        return Err(scp_model::Rejection::QuotaExceeded { resource, limit, used, asked: images }.into());
    }
    Ok(())
}

/// Checks that the data may be on this node, which receives it first.
pub fn may_be_here(call: &Call, about: &About) -> Result<(), Problem> {
    let Some(node) = call.state.nodes.get(&call.cluster().node()) else { return Ok(()) };
    let ban = feasibility::ban_of_new_image(&call.state, about.project, about.visibility, node);
    refuse_here(ban, format!("image {}", about.name), node)
}

/// Checks that a volume's data may be on this node, including the data of its image, which a copy also
/// contains.
pub fn volume_may_be_here(call: &Call, volume: &Resource) -> Result<(), Problem> {
    let Some(node) = call.state.nodes.get(&call.cluster().node()) else { return Ok(()) };
    let ban = feasibility::ban(&call.state, Holding::VolumeBackup(volume.id), node);
    refuse_here(ban, format!("a copy of volume {}", volume.name), node)
}

/// Refuses a snapshot or copy of a volume that would take another project's data out of its policy.
pub fn copy_keeps_policy(call: &Call, volume: ResourceId, project: ProjectId) -> Result<(), Problem> {
    data_keeps_policy(call, Unit::Replica(volume).subject(), project)
}

/// Like [`copy_keeps_policy`], for a volume whose data comes from any object or project.
pub(crate) fn data_keeps_policy(call: &Call, source: Subject, project: ProjectId) -> Result<(), Problem> {
    let Some(owner) = call.state.stricter_owner(source, project) else { return Ok(()) };
    let detail =
        "the volume has data of another project, and a copy would not be under that project's policy";
    Err(Problem::new(Code::DataForbidden, detail).remedy(format!(
        "An administrator can give this project the same classes and clauses. To see them: scpctl project policy {owner}"
    )))
}

fn refuse_here(ban: Option<Obstacle>, what: String, node: &Node) -> Result<(), Problem> {
    let Some(Obstacle::Residency { country, forbidden }) = ban else { return Ok(()) };
    let node = node.profile.name.clone();
    let refused = Problem::from(scp_model::Rejection::DataForbidden { what, node, country, forbidden });
    Err(refused
        .remedy("Ask a node where it may be: repeat it with --node ADDRESS; for addresses: scpctl node list"))
}

/// Delete an image that no VM uses.
#[utoipa::path(delete, path = "/v1/images/{image}", tag = "images",
    params(("image", description = "id or name"), v1::OneQuery),
    responses(
        (status = 204),
        (status = "default", body = Problem, content_type = "application/problem+json")))]
pub(crate) async fn delete(
    mut call: Call,
    Path(image): Path<String>,
    Params(query): Params<v1::OneQuery>,
) -> Answer {
    if let Some(answer) = call.repeated() {
        return answer.and_then(|()| call.no_content());
    }
    let image: &Image = call.find(Action::ImageRead, &image, query.project.as_deref())?;
    let id = image.id;
    call.may(action_for(image.visibility), Scope::Project(image.project))?;
    call.commit(Command::DeleteImage(DeleteImage { id })).await?;
    call.no_content()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_for_uefi_is_taken_by_a_city_that_is_being_upgraded_with_a_remark() {
        let found = || Some(Ok(Firmware::Uefi));
        assert_eq!(firmware(None, found(), Level::RESOURCES), (Firmware::Uefi, None));
        let (firmware, obstacle) = firmware(None, found(), Level::FIRST);
        assert!(firmware == Firmware::Bios && obstacle.is_some_and(|why| why.contains("upgraded")));
    }
}
