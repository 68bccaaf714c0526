//! Cinder v3 on the platform's volumes. A volume type is a number of replicas, and a snapshot is a private image.
//!
//! Shares, and the disk of a server that was booted from an image, are volumes on the platform too and are not shown here.

mod actions;
mod create;
mod info;
pub(super) mod snapshots;

use std::collections::BTreeMap;

use axum::{
    Router,
    http::StatusCode,
    routing::{get, post},
};
use scp_api_core::{
    authorize::{Action, Scope},
    call::derived,
};
use scp_model::{
    ImageId, Kind, ProjectId, ResourceId, ResourceKey, Subject, VmId,
    resource::{Resource, annotation::AnnotationChange},
    vm::hardware::DiskBus,
    volume::Volume,
};
use scp_state::State;
use serde::Deserialize;
use serde_json::{Value, json};

pub(super) use self::create::{ClonePlan, NewVolume, Source, create, is_untouched};
use super::{
    Cloud, Envelope, Fault, Id, Os, Query, Reply, Result, V1, empty, hex, image, input, metadata, ok, time,
    zone,
};

/// Names of the attributes stored in a volume's annotations. A snapshot inherits `BOOTABLE` and the image
/// metadata from its volume.
const BOOTABLE: &str = "bootable";
const SNAPSHOT: &str = "snapshot_id";
const SOURCE_VOLUME: &str = "source_volid";
/// Attribute that names the temporary image from which a clone gets its data.
const CLONE_IMAGE: &str = "clone_image";
/// Attribute that is present from `os-reserve` until the attachment or `os-unreserve`.
const RESERVED: &str = "reserved";
/// Prefix of the attributes that store `volume_image_metadata`.
const IMAGE_PREFIX: &str = "image:";

pub(super) fn routes() -> Router<Cloud> {
    Router::new()
        .route("/volumes", get(list).post(create::post))
        .route("/volumes/detail", get(list))
        .route("/volumes/{id}", get(show).put(update).delete(delete))
        .route("/volumes/{id}/encryption", get(encryption))
        .route("/volumes/{id}/action", post(actions::act))
        .merge(metadata::routes("volumes", |os, id| {
            let (resource, _) = find(os, id)?;
            Ok(Subject::Resource(resource.key()))
        }))
        .merge(metadata::routes("snapshots", |os, id| {
            let (image, _) = snapshots::find(os, id)?;
            Ok(Subject::Image(image.id))
        }))
        .merge(snapshots::routes())
        .merge(info::routes())
}

fn is_shown(state: &State, volume: &Volume) -> bool {
    let is_own_disk = volume.is_root && volume.vm.is_some_and(|vm| state.boot_volume_of(vm).is_none());
    volume.share.is_none() && !is_own_disk
}

pub(super) fn find<'a>(os: &'a Os, id: &str) -> Result<(&'a Resource, &'a Volume)> {
    let (resource, volume) = os.resource::<Volume>("Volume", id)?;
    if is_shown(&os.state, volume) { Ok((resource, volume)) } else { Err(Fault::not_found("Volume", id)) }
}

/// A volume that the caller may change.
fn find_own<'a>(os: &'a Os, id: &str) -> Result<(&'a Resource, &'a Volume)> {
    let (resource, volume) = find(os, id)?;
    os.may(Action::ResourceManage, Scope::Project(project_of(resource)))?;
    Ok((resource, volume))
}

pub(super) fn subject(id: ResourceId) -> Subject {
    Subject::Resource(ResourceKey { kind: Kind::Volume, id })
}

fn project_of(volume: &Resource) -> ProjectId {
    volume.project.expect("a volume belongs to a project")
}

fn attribute<'a>(state: &'a State, volume: &Resource, key: &str) -> Option<&'a str> {
    state.annotations(Subject::Resource(volume.key())).attribute(key)
}

pub(super) fn is_bootable(state: &State, resource: &Resource, volume: &Volume) -> bool {
    attribute(state, resource, BOOTABLE).map_or(volume.image.is_some(), |text| text == "true")
}

pub(super) fn status(os: &Os, resource: &Resource, volume: &Volume) -> &'static str {
    let copy = attribute(&os.state, resource, CLONE_IMAGE).and_then(|id| id.parse::<ImageId>().ok());
    if let Some(copy) = copy.filter(|copy| volume.image != Some(*copy)) {
        let copy = os.state.compute.images.get(&copy).map(|copy| image::status(os, copy));
        return if matches!(copy, Some("saving" | "active")) { "creating" } else { "error" };
    }

    match volume.vm {
        _ if os.state.storage.volumes.get(&resource.id).is_some_and(|status| status.is_lost()) => "error",
        _ if os.state.fill_of(resource.id).is_some() => "restoring-backup",
        Some(_) => "in-use",
        // A volume can be neither read nor copied until a snapshot's data is written into it.
        None if os.state.is_reverting(resource.id) => "creating",
        None if attribute(&os.state, resource, RESERVED).is_some() => "attaching",
        None => "available",
    }
}

fn must_be(os: &Os, resource: &Resource, volume: &Volume, wanted: &[&str]) -> Result<()> {
    let status = status(os, resource, volume);
    if wanted.contains(&status) {
        return Ok(());
    }

    let wanted = wanted.join(" or ");
    Err(Fault::bad_request(format!(
        "Invalid volume: volume {} is {status}, and has to be {wanted}.",
        resource.id
    )))
}

/// Returns the volume's device name in a Linux guest. The root disk is `vda` and the cloud-init seed is
/// `vdb`, so other volumes start at `vdc`.
pub(super) fn device_of(state: &State, vm: VmId, volume: ResourceId) -> String {
    let mut further = state.disk_slots(vm).into_iter().zip('c'..='z');
    let letter = further.find(|(slot, _)| *slot == Some(volume)).map_or('a', |(_, letter)| letter);
    match state.compute.vms.get(&vm).map(|vm| vm.spec.hardware.disk_bus) {
        // With SATA the cloud-init seed takes no disk letter, so additional volumes start at `sdb` instead of `sdc`.
        Some(DiskBus::Sata) => format!("/dev/sd{}", ('a'..letter).next_back().unwrap_or('a')),
        Some(DiskBus::Virtio) | None => format!("/dev/vd{letter}"),
    }
}

pub(super) fn image_metadata(state: &State, subject: Subject) -> BTreeMap<&str, &str> {
    let attributes = state.annotations(subject).attributes.iter();
    attributes.filter_map(|(key, value)| Some((key.strip_prefix(IMAGE_PREFIX)?, value.as_str()))).collect()
}

/// The annotations that a copy inherits from a volume or a snapshot.
fn inherited(state: &State, source: Subject, mut change: AnnotationChange) -> AnnotationChange {
    let attributes = state.annotations(source).attributes.iter();
    let passed = attributes.filter(|(key, _)| *key == BOOTABLE || key.starts_with(IMAGE_PREFIX));
    change.attributes.extend(passed.map(|(key, value)| (key.clone(), Some(value.clone()))));
    change
}

fn or_null(text: &str) -> Option<&str> {
    if text.is_empty() { None } else { Some(text) }
}

/// The fields of the response to a creation or an update.
fn basic_view(os: &Os, resource: &Resource, volume: &Volume) -> Value {
    let subject = Subject::Resource(resource.key());
    let id = resource.id.to_string();
    let annotations = os.state.annotations(subject);
    let attachment = |vm: VmId| {
        json!({
            "id": id,
            "volume_id": id,
            "server_id": vm.to_string(),
            "attachment_id": derived(resource.id.0, &[vm.0.as_bytes()]).to_string(),
            "attached_at": null,
            "host_name": null,
            "device": device_of(&os.state, vm, resource.id),
        })
    };

    json!({
        "id": id,
        "name": or_null(os.state.display_name(subject)),
        "description": or_null(&annotations.description),
        "status": status(os, resource, volume),
        "size": volume.size_mib.div_ceil(1 << 10),
        "volume_type": info::type_name(volume.replicas),
        "availability_zone": annotations.attribute(zone::REQUESTED).unwrap_or(zone::ANY),
        "bootable": is_bootable(&os.state, resource, volume).to_string(),
        "attachments": volume.vm.map(attachment).as_slice(),
        "metadata": annotations.metadata,
        "snapshot_id": annotations.attribute(SNAPSHOT),
        "source_volid": annotations.attribute(SOURCE_VOLUME),
        "user_id": os.creator(subject),
        "created_at": time::micros(resource.created_at),
        "updated_at": time::micros(os.updated_at(subject, resource.created_at)),
        "encrypted": volume.is_encrypted,
        "multiattach": false,
        "replication_status": null,
        "consistencygroup_id": null,
        "links": [{ "rel": "self", "href": os.url(&format!("/volume/v3/volumes/{id}")) }],
    })
}

pub(super) fn view(os: &Os, resource: &Resource, volume: &Volume) -> Value {
    let mut view = basic_view(os, resource, volume);
    view["os-vol-tenant-attr:tenant_id"] = hex(project_of(resource).0).into();
    let metadata = image_metadata(&os.state, Subject::Resource(resource.key()));
    if !metadata.is_empty() {
        view["volume_image_metadata"] = json!(metadata);
    }
    view
}

/// Returns the project to list, from the query parameters `all_tenants` and `project_id`. `None` means all
/// projects that the caller may see.
fn listed_project(os: &Os, query: &mut Query) -> Result<Option<ProjectId>> {
    let is_all = query.flag("all_tenants")?.unwrap_or_default();
    match query.take("project_id") {
        None if is_all => Ok(None),
        named => os.project_or_own(named.as_deref()).map(Some),
    }
}

/// Builds a list response with Cinder's filters. Items have only the fields in `brief`, unless the request's
/// path ends in `detail`.
fn reply_with_list(os: &Os, key: &str, mut query: Query, mut views: Vec<Value>, brief: &[&str]) -> Reply {
    const SORT_KEYS: [&str; 8] =
        ["id", "name", "display_name", "status", "size", "bootable", "created_at", "updated_at"];

    let page = query.page(os, &SORT_KEYS)?;
    if let Some(name) = query.take("display_name") {
        views.retain(|view| view["name"] == name);
    }
    if let Some(is_bootable) = query.flag("bootable")? {
        views.retain(|view| view["bootable"].as_str().and_then(input::truth) == Some(is_bootable));
    }

    if let Some(text) = query.take("metadata") {
        // Python clients send a dict's `repr`, so also try with the quotes replaced.
        let wanted = serde_json::from_str(&text).or_else(|_| serde_json::from_str(&text.replace('\'', "\"")));
        let wanted: BTreeMap<String, String> =
            wanted.map_err(|_| Fault::bad_request("The filter metadata is an object of strings."))?;
        views.retain(|view| wanted.iter().all(|(key, value)| view["metadata"][key] == *value));
    }

    query.filter(&mut views, &["id", "name", "status", "size", "availability_zone", "volume_id", "user_id"]);
    query.finish()?;

    let is_detailed = os.uri.path().ends_with("/detail");
    let paged = page.of(os, views, |view, key| view[key.trim_start_matches("display_")].clone())?;
    paged.reply(os, key, |mut view| {
        if !is_detailed && let Some(fields) = view.as_object_mut() {
            fields.retain(|field, _| brief.contains(&field.as_str()));
        }
        view
    })
}

async fn list(os: Os, mut query: Query) -> Reply {
    let project = listed_project(&os, &mut query)?;
    let mut volumes: Vec<_> =
        os.resources::<Volume>().filter(|(_, volume)| is_shown(&os.state, volume)).collect();
    volumes.retain(|(resource, _)| project.is_none() || resource.project == project);
    volumes.sort_by_key(|(resource, _)| resource.created_at);
    let views = volumes.into_iter().map(|(resource, volume)| view(&os, resource, volume)).collect();
    reply_with_list(&os, "volumes", query, views, &["id", "name", "links"])
}

async fn show(os: Os, Id(id): Id) -> Reply {
    let (resource, volume) = find(&os, &id)?;
    ok(&json!({ "volume": view(&os, resource, volume) }))
}

/// Returns a volume's encryption metadata. The platform encrypts volumes itself, so no key is in a key
/// manager.
async fn encryption(os: Os, Id(id): Id) -> Reply {
    let (_, volume) = find(&os, &id)?;
    ok(&match volume.is_encrypted {
        true => json!({ "encryption_key_id": null, "provider": "scp", "control_location": "back-end" }),
        false => json!({ "encryption_key_id": null }),
    })
}

/// The writable fields of a volume or a snapshot.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Update {
    #[serde(default, alias = "display_name", deserialize_with = "input::present")]
    name: Option<Option<String>>,
    #[serde(default, alias = "display_description", deserialize_with = "input::present")]
    description: Option<Option<String>>,
    metadata: Option<BTreeMap<String, String>>,
}

impl Update {
    fn change(self) -> Result<AnnotationChange> {
        let change = AnnotationChange::default()
            .display_name(self.name.map(Option::unwrap_or_default))
            .description(self.description.map(Option::unwrap_or_default));
        let Some(metadata) = self.metadata else { return Ok(change) };
        input::check_metadata(&metadata)?;
        Ok(change.replace_metadata(metadata))
    }
}

async fn update(mut os: Os, Id(id): Id, body: Envelope) -> Reply {
    let (resource, _) = find(&os, &id)?;
    let subject = Subject::Resource(resource.key());
    os.annotate(subject, body.open::<Update>("volume")?.change()?).await?;
    let (resource, volume) = find(&os, &id)?;
    ok(&json!({ "volume": basic_view(&os, resource, volume) }))
}

pub(super) async fn delete(mut os: Os, Id(id): Id, mut query: Query) -> Reply {
    let cascades = query.flag("cascade")?.unwrap_or_default();
    let is_forced = query.flag("force")?.unwrap_or_default();
    query.finish()?;

    let (resource, volume) = find_own(&os, &id)?;
    let deletable: &[&str] = if is_forced {
        &["available", "error", "creating", "attaching"]
    } else {
        &["available", "error", "creating"]
    };
    must_be(&os, resource, volume, deletable)?;

    let mut images: Vec<ImageId> = snapshots::of_volume(&os, resource.id).collect();
    if !images.is_empty() && !cascades {
        return Err(Fault::bad_request(format!(
            "Invalid volume: volume {id} has snapshots. Delete them first."
        )));
    }

    let copy = attribute(&os.state, resource, CLONE_IMAGE).and_then(|id| id.parse::<ImageId>().ok());
    images.extend(copy.filter(|id| os.state.compute.images.get(id).is_some_and(|image| !image.is_deleted)));

    let path = format!("/v1/volumes/{}", resource.id);
    // Delete the volume before its snapshots, so that they remain if deletion protection refuses the request.
    os.run(V1::delete(path)).await?;

    for id in images {
        image::delete(&mut os, id).await?;
    }

    empty(StatusCode::ACCEPTED)
}
