//! Images of servers, and Nova's view of Glance's images, which Terraform still reads.

use std::collections::BTreeSet;

use axum::http::{HeaderValue, StatusCode, header};
use scp_model::{
    ImageId, Subject, command::ImageChange, image::Image, resource::annotation::AnnotationChange, vm::Vm,
    volume::Volume,
};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{MIB_PER_GIB, block_devices::IMAGE_PROPERTY, links, metadata, status::Status, view};
use crate::{
    Fault, Id, Os, Query, Reply, Result, Steps, empty,
    image::{self, Layout, VolumeCopy},
    input, ok, time, volume,
};

/// Names of the properties that are set on an image created from a server.
const SERVER: &str = "instance_uuid";
const TYPE: &str = "image_type";
const BACKUP_TYPE: &str = "backup_type";

fn status(os: &Os, image: &Image) -> &'static str {
    match image::status(os, image) {
        "active" => "ACTIVE",
        "queued" | "saving" => "SAVING",
        "killed" => "ERROR",
        _ => "UNKNOWN",
    }
}

fn summary(os: &Os, image: &Image) -> Value {
    let id = image.id.to_string();
    json!({ "links": links(os, "images", &id), "id": id, "name": os.state.display_name(Subject::Image(image.id)) })
}

fn detail(os: &Os, image: &Image) -> Value {
    let subject = Subject::Image(image.id);
    let mut view = summary(os, image);
    let metadata = &os.state.annotations(subject).metadata;
    for (key, value) in [
        ("status", json!(status(os, image))),
        ("progress", json!(if image.pending.is_none() { 100 } else { 0 })),
        ("minDisk", json!(image.settings.min_disk_mib.div_ceil(MIB_PER_GIB))),
        ("minRam", json!(image.settings.min_memory_mib)),
        ("metadata", json!(metadata)),
        ("created", json!(time::seconds(image.created_at))),
        ("updated", json!(time::seconds(os.updated_at(subject, image.created_at)))),
        ("OS-EXT-IMG-SIZE:size", json!(image.content.size_bytes)),
    ] {
        view[key] = value;
    }

    if let Some(server) = metadata.get(SERVER).filter(|id| uuid::Uuid::try_parse(id).is_ok()) {
        view["server"] = json!({ "id": server, "links": links(os, "servers", server) });
    }

    view
}

fn reply_with_list(os: &Os, mut query: Query, view: fn(&Os, &Image) -> Value) -> Reply {
    let page = query.page(os, &[])?;
    let name = query.take("name");
    let wanted_status = query.take("status");

    // The `server` filter can be an id or a URL that ends with the id.
    let server = query.take("server").and_then(|text| Some(text.rsplit('/').next()?.to_owned()));
    let properties = [(SERVER, server), (TYPE, query.take("type"))];
    let since = query.take("changes-since").map(|text| time::parse("changes-since", &text)).transpose()?;
    let min_disk = query.number("minDisk")?.unwrap_or(0);
    let min_ram = query.number("minRam")?.unwrap_or(0);
    query.finish()?;

    let keeps = |image: &&Image| {
        let subject = Subject::Image(image.id);
        let metadata = &os.state.annotations(subject).metadata;
        name.as_ref().is_none_or(|name| name == os.state.display_name(subject))
            && wanted_status.as_ref().is_none_or(|wanted| wanted.eq_ignore_ascii_case(status(os, image)))
            && properties
                .iter()
                .all(|(key, wanted)| wanted.is_none() || metadata.get(*key) == wanted.as_ref())
            && since.is_none_or(|since| os.updated_at(subject, image.created_at) >= since)
            && image.settings.min_disk_mib.div_ceil(MIB_PER_GIB) >= min_disk
            && image.settings.min_memory_mib >= min_ram
    };

    let images = image::visible(os).filter(keeps).collect();
    page.of(os, images, |image, _| json!(image.id.to_string()))?.reply(os, "images", |image| view(os, image))
}

pub(super) async fn list(os: Os, query: Query) -> Reply {
    reply_with_list(&os, query, summary)
}

pub(super) async fn list_details(os: Os, query: Query) -> Reply {
    reply_with_list(&os, query, detail)
}

pub(super) async fn show(os: Os, Id(id): Id) -> Reply {
    ok(&json!({ "image": detail(&os, image::find(&os, &id)?) }))
}

pub(super) async fn delete(mut os: Os, Id(id): Id) -> Reply {
    let id = image::find(&os, &id)?.id;
    image::delete(&mut os, id).await?;
    empty(StatusCode::NO_CONTENT)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NewImage {
    name: String,
    metadata: Option<metadata::Metadata>,
}

/// The action `createImage`.
pub(super) async fn create(os: &mut Os, vm: &Vm, body: NewImage) -> Reply {
    let copies = plan(os, vm, &body.name, body.metadata.unwrap_or_default())?;
    start(os, vm, &body.name, Steps::Images(copies)).await
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NewBackup {
    name: String,
    backup_type: String,
    /// How many backups of this type are kept.
    #[serde(default, deserialize_with = "input::number")]
    rotation: Option<usize>,
    metadata: Option<metadata::Metadata>,
}

/// Handles the action `createBackup`: creates an image of the server, and then deletes its oldest images of
/// the same backup type that exceed `rotation`.
pub(super) async fn back_up(os: &mut Os, vm: &Vm, body: NewBackup) -> Reply {
    let rotation = body.rotation.ok_or_else(|| Fault::bad_request("The backup needs a rotation."))?;
    if os.state.boot_volume_of(vm.id).is_some() {
        return Err(Fault::unsupported("A backup of a server with a boot volume"));
    }

    let mut metadata = body.metadata.unwrap_or_default();
    metadata.extend([(TYPE.into(), "backup".into()), (BACKUP_TYPE.into(), body.backup_type)]);
    let copies = plan(os, vm, &body.name, metadata)?;
    start(os, vm, &body.name, Steps::Backup(copies, rotation)).await
}

/// Deletes the oldest backups of the same series beyond `kept`. Nothing is deleted unless the new backup is
/// complete, and only complete backups count.
pub(crate) async fn rotate_backups(os: &mut Os, new: ImageId, kept: usize) -> Result<()> {
    let series = |image: &Image| {
        if image::status(os, image) != "active" {
            return None;
        }
        let metadata = &os.state.annotations(Subject::Image(image.id)).metadata;
        let properties = [SERVER, TYPE, BACKUP_TYPE].map(|key| metadata.get(key));
        Some((image.project, properties))
    };

    let Some(own) = series(image::find(os, &new.to_string())?) else { return Ok(()) };
    let backups = image::visible(os).filter(|image| series(image) == Some(own));
    let backups: BTreeSet<_> = backups.map(|image| (image.created_at, image.id)).collect();
    for (_, id) in backups.into_iter().rev().skip(kept) {
        image::delete(os, id).await?;
    }

    Ok(())
}

async fn start(os: &mut Os, vm: &Vm, name: &str, steps: Steps) -> Reply {
    let id = steps.start(os, Subject::Vm(vm.id), name).await?;
    let mut response = empty(StatusCode::ACCEPTED)?;
    if let Ok(location) = HeaderValue::try_from(os.url(&format!("/image/v2/images/{id}"))) {
        response.headers_mut().insert(header::LOCATION, location);
    }
    Ok(response)
}

/// Plans the volume copies needed to create an image of a server. If the server boots from a volume, they include a
/// snapshot of each attached volume, which the image refers to so that a new server gets those volumes too. The last
/// copy is the image itself, which inherits the minimum disk and memory of the root disk's original image.
fn plan(os: &Os, vm: &Vm, name: &str, mut properties: metadata::Metadata) -> Result<Vec<VolumeCopy>> {
    super::check_name(name)?;
    metadata::check(&properties)?;
    Status::of(&os.state, vm).allows("createImage", &["ACTIVE", "SHUTOFF", "PAUSED"])?;

    let root = os.state.root_of(vm.id).ok_or_else(|| Fault::unsupported("An image of an ephemeral disk"))?;
    is_not_being_saved(os, vm, "createImage")?;
    properties.entry(TYPE.into()).or_insert_with(|| "snapshot".into());
    properties.insert(SERVER.into(), vm.id.to_string());

    let annotations = AnnotationChange::default().display_name(Some(name.to_owned()));
    let mut new = image::NewImage::private(vm.spec.project, annotations);
    let mut copies = Vec::new();
    if os.state.boot_volume_of(vm.id).is_some() {
        let mappings = plan_snapshots(os, vm, &new, &mut copies)?;
        properties.insert(IMAGE_PROPERTY.into(), mappings);
    }
    new.annotations = new.annotations.merge_metadata(properties);

    let base =
        os.state.spec_of::<Volume>(root).and_then(|volume| os.state.compute.images.get(&volume.image?));
    if let Some(base) = base {
        let disk = base.settings.min_disk_mib;
        let memory = base.settings.min_memory_mib;
        new.changes = vec![ImageChange::MinDiskMib(disk), ImageChange::MinMemoryMib(memory)];
    }

    // If volume snapshots were planned, the first is of the boot volume, so the image can reuse its data.
    let layout = copies.first().map_or(Layout::Compact, |copy| Layout::Like(copy.image.id));
    copies.push(VolumeCopy::new(os, root, new, layout));
    Ok(copies)
}

/// Refuses an action that would interrupt the copy of the server's disk.
pub(super) fn is_not_being_saved(os: &Os, vm: &Vm, action: &str) -> Result<()> {
    let id = vm.id.to_string();
    let is_of_vm =
        |image: &Image| os.state.annotations(Subject::Image(image.id)).metadata.get(SERVER) == Some(&id);
    if image::visible(os).any(|image| image::status(os, image) == "saving" && is_of_vm(image)) {
        let why = format!("Cannot '{action}' the instance while it is in task_state image_uploading.");
        return Err(Fault::conflict(why));
    }

    Ok(())
}

/// Plans a snapshot of each volume, and returns the block device mappings as JSON. The snapshots are taken
/// one after another, not at one instant.
fn plan_snapshots(os: &Os, vm: &Vm, new: &image::NewImage, copies: &mut Vec<VolumeCopy>) -> Result<String> {
    let mut mappings = Vec::new();
    for (id, number) in view::attached_volumes(&os.state, vm).zip(1_u128..) {
        let (resource, spec) = volume::find(os, &id.to_string())?;
        let is_root = spec.is_root;
        let is_own = resource.made_for == Some(vm.id);

        // Derive the snapshot's id from the image's, because the ids of one operation's images must be equal
        // except for their last 32 bits.
        let snapshot = ImageId::from_u128(new.id.0.as_u128() ^ number);
        let mut copy = volume::snapshots::plan(os, id, new.annotations.clone())?;
        copy.image.id = snapshot;
        copies.push(copy);
        mappings.push(json!({
            "source_type": "snapshot",
            "destination_type": "volume",
            "snapshot_id": snapshot.to_string(),
            "boot_index": is_root.then_some(0),
            "delete_on_termination": is_own,
        }));
    }

    Ok(Value::Array(mappings).to_string())
}
