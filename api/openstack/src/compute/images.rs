//! Images of servers, and Nova's view of Glance's images, which Terraform still reads.

use std::{collections::BTreeSet, time::Duration};

use axum::http::{HeaderValue, StatusCode, header};
use scp_model::{ImageId, ResourceId, Subject, image::Image, vm::Vm};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{MIB_PER_GIB, block_devices::IMAGE_PROPERTY, links, metadata, status::Status, view};
use crate::{Fault, Id, Os, Query, Reply, Result, empty, image, input, ok, time, volume};

/// Properties of an image that was taken from a server.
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
    let (subject, mut view) = (Subject::Image(image.id), summary(os, image));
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

fn listed(os: &Os, mut query: Query, view: fn(&Os, &Image) -> Value) -> Reply {
    let page = query.page(os, &[])?;
    let (name, wanted_status) = (query.take("name"), query.take("status"));
    // A server is named by its id or its URL.
    let server = query.take("server").and_then(|text| Some(text.rsplit('/').next()?.to_owned()));
    let properties = [(SERVER, server), (TYPE, query.take("type"))];
    let since = query.take("changes-since").map(|text| time::parse("changes-since", &text)).transpose()?;
    let (min_disk, min_ram) = (query.number("minDisk")?.unwrap_or(0), query.number("minRam")?.unwrap_or(0));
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
    listed(&os, query, summary)
}

pub(super) async fn list_details(os: Os, query: Query) -> Reply {
    listed(&os, query, detail)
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
    let id = take(os, vm, body).await?;
    located(os, id)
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

/// The action `createBackup`: an image, after which the oldest ones of its type are deleted.
pub(super) async fn back_up(os: &mut Os, vm: &Vm, body: NewBackup) -> Reply {
    let rotation = body.rotation.ok_or_else(|| Fault::bad_request("The backup needs a rotation."))?;
    if os.state.boot_volume_of(vm.id).is_some() {
        return Err(Fault::unsupported("A backup of a server with a boot volume"));
    }
    let mut metadata = body.metadata.unwrap_or_default();
    metadata.extend([(TYPE.into(), "backup".into()), (BACKUP_TYPE.into(), body.backup_type)]);
    let id = take(os, vm, NewImage { name: body.name, metadata: Some(metadata) }).await?;
    let own = os.clone();
    tokio::spawn(async move {
        if let Err(fault) = rotate(own, id, rotation).await {
            tracing::warn!(image = %id, %fault, "older backups of a server were not deleted");
        }
    });
    located(os, id)
}

/// Nothing is deleted unless the new backup is complete, and only complete ones count.
async fn rotate(mut os: Os, new: ImageId, kept: usize) -> Result<()> {
    while image::status(&os, image::find(&os, &new.to_string())?) == "saving" {
        tokio::time::sleep(Duration::from_secs(1)).await;
        // Without a leader the next round tries again.
        let _ = os.refresh().await;
    }
    let series = |image: &Image| {
        let metadata = &os.state.annotations(Subject::Image(image.id)).metadata;
        let properties = [SERVER, TYPE, BACKUP_TYPE].map(|key| metadata.get(key));
        (image::status(&os, image) == "active").then_some((image.project, properties))
    };
    let Some(own) = series(image::find(&os, &new.to_string())?) else { return Ok(()) };
    let backups = image::visible(&os).filter(|image| series(image) == Some(own));
    let backups: BTreeSet<_> = backups.map(|image| (image.created_at, image.id)).collect();
    for (_, id) in backups.into_iter().rev().skip(kept) {
        image::delete(&mut os, id).await?;
    }
    Ok(())
}

fn located(os: &Os, id: ImageId) -> Reply {
    let location = HeaderValue::try_from(os.url(&format!("/image/v2/images/{id}"))).ok();
    let mut response = empty(StatusCode::ACCEPTED)?;
    response.headers_mut().extend(location.map(|url| (header::LOCATION, url)));
    Ok(response)
}

/// The image of a server with a boot volume also names a snapshot of each of its volumes, from which the volumes of a new
/// server are created.
async fn take(os: &mut Os, vm: &Vm, body: NewImage) -> Result<ImageId> {
    super::check_name(&body.name)?;
    let mut properties = body.metadata.unwrap_or_default();
    metadata::check(&properties)?;
    Status::of(&os.state, vm).allows("createImage", &["ACTIVE", "SHUTOFF", "PAUSED"])?;
    let root = os.state.root_of(vm.id).ok_or_else(|| Fault::unsupported("An image of an ephemeral disk"))?;
    is_not_being_saved(os, vm, "createImage")?;
    properties.entry(TYPE.into()).or_insert_with(|| "snapshot".into());
    properties.insert(SERVER.into(), vm.id.to_string());
    let mut snapshots = Vec::new();
    let taken = async {
        if os.state.boot_volume_of(vm.id).is_some() {
            properties
                .insert(IMAGE_PROPERTY.into(), snapshot_volumes(os, vm, &body.name, &mut snapshots).await?);
        }
        // The boot volume's snapshot is the first.
        image::from_volume(os, root, snapshots.first().copied(), &body.name, properties).await
    };
    let taken = taken.await;
    for snapshot in snapshots.into_iter().filter(|_| taken.is_err()) {
        // What cannot be deleted stays visible to its owner.
        let _ = image::delete(os, snapshot).await;
    }
    taken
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

/// The mappings as JSON. The volumes are taken one after another, not at one instant.
async fn snapshot_volumes(os: &mut Os, vm: &Vm, name: &str, taken: &mut Vec<ImageId>) -> Result<String> {
    let volumes: Vec<ResourceId> = view::attached_volumes(&os.state, vm).collect();
    let mut mappings = Vec::new();
    for id in volumes {
        let (resource, spec) = volume::find(os, &id.to_string())?;
        let (is_root, is_own) = (spec.is_root, resource.made_for == Some(vm.id));
        let snapshot = volume::take_snapshot(os, id, name).await?;
        taken.push(snapshot);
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
