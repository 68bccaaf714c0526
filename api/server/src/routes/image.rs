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
use scp_api_core::{
    authorize::{Action, Scope},
    call::{Answer, Call},
    invalid::{Invalid, Unusable, valid},
    upload::{Format, NewFile, content_length, receive, store},
};
use scp_formats::ovf::manifest::Digest;
use scp_model::{
    Command, ImageId, Name, OperationId, ProjectId, Subject,
    command::{ChangeImage, CreateImage, DeleteImage, ImageChange},
    image::{Firmware, Image, ImageContent, Membership, Origin, Visibility},
    operation::{CopyImage, CopySource, Work},
};
use scp_operations::{
    Prefer,
    admission::image::{About, action_for, firmware, readable_volume, worth_sending},
};

use crate::{
    Code,
    body::{Body as JsonBody, Params},
    page::{ByProject, Filter},
    texts,
    v1::{self, Problem},
    view,
};

/// Whether an image is public, or the caller may read its project or one with which it is shared.
fn is_visible(call: &Call, image: &Image) -> bool {
    let may_read = |project: &ProjectId| call.allowed(Action::ImageRead, Scope::Project(*project));
    image.visibility == Visibility::Public
        || may_read(&image.project)
        || image.settings.members.keys().any(may_read)
}

pub(crate) async fn list(call: Call, Params(query): Params<v1::ListQuery>) -> Answer {
    let filter: Filter<ImageId, v1::ImagePhase> = Filter::new(&call, &query, ByProject::Yes)?;
    let keep = |image: &Image| {
        is_visible(&call, image)
            && !image.is_deleted
            && call.may_know(image.id).is_ok()
            && filter.keeps(Subject::Image(image.id), &image.name, Some(image.project))
            && filter.phase.is_none_or(|wanted| wanted == view::image_phase(&call.state, image))
    };

    call.ok(&filter
        .page_of(&call.state, &call.state.compute.images, keep, |image| view::image(&call.state, image)))
}

pub(crate) async fn show(
    call: Call,
    Path(image): Path<String>,
    Params(query): Params<v1::OneQuery>,
) -> Answer {
    let image: &Image = call.find(Action::ImageRead, &image, query.project.as_deref())?;
    call.may_know(image.id)?;
    call.one(Subject::Image(image.id), &view::image(&call.state, image))
}

pub(crate) async fn upload(
    mut call: Call,
    Path(image): Path<String>,
    Params(about): Params<v1::ImageUpload>,
    prefer: Prefer,
    request: Request,
) -> Answer {
    let command = validate_upload(&call, &image, &about)?;
    let id = command.id;
    let project = command.project;
    call.may(action_for(command.visibility), Scope::Project(project))?;

    let operation = OperationId(id.0);
    let asked = about.firmware.map(stated_firmware);

    let is_copying = call.state.operations.running.contains_key(&operation);
    if !is_copying && let Some(existing) = call.state.compute.images.get(&id) {
        let is_repeat = !existing.is_deleted
            && (existing.pending.is_none() || existing.is_in_replicas())
            && (&existing.name, existing.project, existing.visibility)
                == (&command.name, project, command.visibility);
        return if is_repeat { call.ok(&view_of_stored(&call, id, &about).await?) } else { Err(id_taken()) };
    }

    if !is_copying {
        worth_sending(&call, &command, 1)?;
    }

    if let Some(source) = resolve_source(&call, &about)? {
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
            scp_operations::perform(&mut call, operation, Work::CopyImage(work), prefer).await?
        {
            return Ok(accepted);
        }
    } else if is_copying {
        return Err(id_taken());
    } else {
        let content = take_body(&call, id, project, request, about.checksum.as_deref()).await?;
        let (firmware, _) = firmware(asked, call.cluster().firmware(id).await);
        let image = CreateImage { firmware, ..command.create(content, call.cluster().node()) };
        call.commit(Command::CreateImage(Box::new(image))).await?;
    }

    call.created(&view_of_stored(&call, id, &about).await?)
}

fn id_taken() -> Problem {
    Problem::new(Code::IdTaken, "another image has this id").remedy("Make a new id.")
}

/// Builds the view of a newly stored image. If this node has the data and finds that it would not boot, the
/// view includes the reason.
async fn view_of_stored(call: &Call, id: ImageId, about: &v1::ImageUpload) -> Result<v1::Image, Problem> {
    // Skip the boot check for an image of a volume, which may be a data disk that is not meant to boot.
    let detected = if about.volume.is_none() { call.cluster().firmware(id).await } else { None };
    let (_, boot_obstacle) = firmware(about.firmware.map(stated_firmware), detected);
    let image = call.made(call.state.compute.images.get(&id))?;
    Ok(v1::Image { boot_obstacle, ..view::image(&call.state, image) })
}

/// Resolves the source to copy the image from; `None` if the data is in the request's body.
fn resolve_source(call: &Call, about: &v1::ImageUpload) -> Result<Option<CopySource>, Problem> {
    let project = about.project.as_deref();
    let origin = about.from.as_deref().map(parse_origin).transpose()?;
    Ok(match (&about.volume, &about.backup) {
        (Some(volume), _) => Some(CopySource::Volume(readable_volume(call, volume, project)?)),
        (None, Some(text)) => {
            Some(CopySource::Backup(super::resource::backup::resolve(call, text, project)?))
        }
        (None, None) => origin.map(CopySource::City),
    })
}

/// Parses `CITY:IMAGE`.
fn parse_origin(text: &str) -> Result<Origin, Problem> {
    let unread = || Problem::invalid_field("from", "is CITY:IMAGE, for example valladolid:debian-12");
    let (city, image) = text.split_once(':').ok_or_else(unread)?;
    let name = |text: &str| Name::new(text.trim()).map_err(|_| unread());
    Ok(Origin { city: name(city)?, image: name(image)?, class: None })
}

/// Stores an uploaded image. If a checksum was given and does not match, the body's last piece is replaced by
/// an error, so nothing is stored.
async fn take_body(
    call: &Call,
    id: ImageId,
    project: ProjectId,
    request: Request,
    checksum: Option<&str>,
) -> Result<ImageContent, Problem> {
    let digest = checksum.map(str::parse::<Digest>).transpose();
    let digest = digest.map_err(|why| Problem::invalid_field("checksum", why))?;
    let mut check = digest.map(|digest| digest.check());
    let mut bytes_left = content_length(&request)?;
    let differs = Arc::new(AtomicBool::new(false));
    let differs_in_stream = differs.clone();

    let file = NewFile { id, project, format: Format::Detected, expected_bytes: bytes_left };
    let (_place, body) = receive(call, Some(project).into(), request)?;
    let body = body.map(move |piece| {
        let piece = piece?;
        bytes_left -= piece.len() as u64;
        if let Some(check) = &mut check {
            check.update(&piece);
            if bytes_left == 0 && !check.matches() {
                differs_in_stream.store(true, Ordering::Relaxed);
                return Err(io::Error::new(io::ErrorKind::InvalidData, "the checksum differs"));
            }
        }
        Ok(piece)
    });

    let stored = store(call, file, Box::pin(body)).await;
    if stored.is_err() && differs.load(Ordering::Relaxed) {
        return Err(Problem::new(Code::BadContent, texts::file_does_not_match_checksum())
            .remedy(texts::copy_or_export_again().period()));
    }
    stored
}

pub(crate) async fn conversion(
    call: Call,
    Path(image): Path<String>,
    Params(query): Params<v1::OneQuery>,
) -> Answer {
    // Check permissions on the project, because the image does not exist yet. That suffices, since only the
    // uploader knows the image's id.
    let project = call.project_for(Action::ImageManage, query.project.as_deref())?.id;
    if !call.allowed(Action::ImagePublish, Scope::Project(project)) {
        call.may(Action::ImageManage, Scope::Project(project))?;
    }

    let id = image.parse().map_err(|_| Problem::not_found("upload", &image))?;
    call.ok(&v1::ImageConversion { percent: call.cluster().conversion_percent(id) })
}

pub(crate) async fn change_image(
    mut call: Call,
    Path(image): Path<String>,
    Params(query): Params<v1::OneQuery>,
    JsonBody(body): JsonBody<v1::ImageChange>,
) -> Answer {
    let image: &Image = call.find(Action::ImageRead, &image, query.project.as_deref())?;
    let visibility = body.visibility.map(stated_visibility);

    // The caller needs the permission for both the new visibility and the present one.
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

    let id = image.id;
    let mut changes: Vec<_> = settings.into_iter().flatten().collect();
    let project_id =
        |text: &str| text.parse::<ProjectId>().or_else(|_| call.find_project(text).map(|project| project.id));
    for text in &body.share_with {
        let project = project_id(text)?;
        // Sharing stays pending unless the caller also manages the receiving project's images. An accepted
        // image can be found there by name, so that project must consent.
        let membership = if call.allowed(Action::ImageManage, Scope::Project(project)) {
            Membership::Accepted
        } else {
            image.settings.members.get(&project).copied().unwrap_or(Membership::Pending)
        };
        changes.push(ImageChange::Member(project, Some(membership)));
    }

    for text in &body.unshare_with {
        changes.push(ImageChange::Member(project_id(text)?, None));
    }
    call.commit(Command::ChangeImage(ChangeImage { id, changes })).await?;
    call.ok(&view::image(&call.state, call.made(call.state.compute.images.get(&id))?))
}

fn stated_visibility(visibility: v1::Visibility) -> Visibility {
    match visibility {
        v1::Visibility::Private => Visibility::Private,
        v1::Visibility::Public => Visibility::Public,
    }
}

fn stated_firmware(firmware: v1::Firmware) -> Firmware {
    match firmware {
        v1::Firmware::Bios => Firmware::Bios,
        v1::Firmware::Uefi => Firmware::Uefi,
    }
}

fn validate_upload(call: &Call, id: &str, about: &v1::ImageUpload) -> Result<About, Problem> {
    let mut invalid = Invalid::default();
    let visibility = stated_visibility(about.visibility);

    let project = call.project_for(Action::ImageManage, about.project.as_deref());
    let project = invalid.take("project", project.map_err(Unusable::from));
    let id = invalid.take("id", id.parse::<ImageId>());
    let name = invalid.name("name", &about.name);
    let has_body = [&about.volume, &about.backup, &about.from].iter().all(|source| source.is_none());
    invalid.check(has_body || about.checksum.is_none(), "checksum", "applies only to an uploaded file");
    invalid.finish()?;
    Ok(About { id: valid(id), project: valid(project).id, name: valid(name), visibility })
}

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
    is_in_no_vm_snapshot(&call.state, image)?;
    call.commit(Command::DeleteImage(DeleteImage { id })).await?;
    call.no_content()
}

/// Refuses to delete one disk of a snapshot to which a VM can still be reverted.
pub fn is_in_no_vm_snapshot(state: &scp_state::State, image: &Image) -> Result<(), Problem> {
    let Some(part) = &image.snapshot else { return Ok(()) };
    let Some(vm) = state.compute.vms.get(&part.vm) else { return Ok(()) };

    let snapshot = &part.name;
    let vm = &vm.spec.name;
    Err(Problem::new(Code::InUse, texts::image_is_disk_of_snapshot(&image.name, &snapshot, &vm)).remedy(
        texts::delete_snapshot_with_all_disks().colon(&format!("scpctl vm delete-snapshot {vm} {snapshot}")),
    ))
}
