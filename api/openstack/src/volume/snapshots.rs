//! Snapshots: the private images that were taken from a volume, by this API or by `scpctl`.

use std::collections::BTreeMap;

use axum::{Router, http::StatusCode, routing::get};
use scp_model::{
    ImageId, ResourceId, Subject,
    command::ImageChange,
    image::{Image, ImageSource},
    resource::annotation::AnnotationChange,
};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{
    BOOTABLE, Update, find_own, inherited, is_bootable, listed_project, must_be, or_null, project_of,
    reply_with_list,
};
use crate::{
    Cloud, Envelope, Fault, Id, Os, Query, Reply, Result, accepted, empty, hex,
    image::{self, Layout, NewImage, VolumeCopy},
    input,
    list::select,
    ok, time,
};

/// The fields of a brief list, and of the response to a creation or an update.
const BASIC: [&str; 9] =
    ["id", "name", "description", "status", "size", "volume_id", "metadata", "created_at", "updated_at"];

pub(super) fn routes() -> Router<Cloud> {
    Router::new()
        .route("/snapshots", get(list).post(create))
        .route("/snapshots/detail", get(list))
        .route("/snapshots/{id}", get(show).put(update).delete(delete))
}

fn as_snapshot<'a>(os: &Os, image: &'a Image) -> Option<(&'a Image, ImageSource)> {
    let is_visible = !image.is_deleted && image::is_of_cinder(image) && os.sees_project(Some(image.project));
    if !is_visible {
        return None;
    }

    let source = match image.source {
        Some(source) => source,
        None => {
            let volume = image.snapshot.as_ref()?.source.id;
            let size_mib = image.content.virtual_size_bytes.div_ceil(1 << 20);
            ImageSource { volume, size_mib, clone: None }
        }
    };
    // The temporary image of a clone is not a snapshot.
    source.clone.is_none().then_some((image, source))
}

pub(crate) fn all(os: &Os) -> impl Iterator<Item = (&Image, ImageSource)> {
    os.state.compute.images.values().filter_map(|image| as_snapshot(os, image))
}

pub(super) fn of_volume(os: &Os, volume: ResourceId) -> impl Iterator<Item = ImageId> {
    all(os).filter(move |(_, source)| source.volume == volume).map(|(image, _)| image.id)
}

pub(crate) fn find<'a>(os: &'a Os, id: &str) -> Result<(&'a Image, ImageSource)> {
    let image = id.parse().ok().and_then(|id: ImageId| os.state.compute.images.get(&id));
    image.and_then(|image| as_snapshot(os, image)).ok_or_else(|| Fault::not_found("Snapshot", id))
}

pub(crate) fn view(os: &Os, image: &Image, source: ImageSource) -> Value {
    let subject = Subject::Image(image.id);
    let annotations = os.state.annotations(subject);
    let status = match image::status(os, image) {
        "active" => "available",
        "saving" => "creating",
        _ => "error",
    };

    json!({
        "id": image.id.to_string(),
        "name": or_null(os.state.display_name(subject)),
        "description": or_null(&annotations.description),
        "status": status,
        "size": source.size_mib.div_ceil(1 << 10),
        "volume_id": source.volume.to_string(),
        "metadata": annotations.metadata,
        "created_at": time::micros(image.created_at),
        "updated_at": time::micros(os.updated_at(subject, image.created_at)),
        "os-extended-snapshot-attributes:project_id": hex(image.project.0),
        "os-extended-snapshot-attributes:progress": if image.pending.is_none() || image.is_in_replicas() { "100%" } else { "0%" },
    })
}

fn basic_view(os: &Os, id: &str) -> Result<Value> {
    let (image, source) = find(os, id)?;
    Ok(json!({ "snapshot": select(view(os, image, source), &BASIC.map(String::from)) }))
}

async fn list(os: Os, mut query: Query) -> Reply {
    let project = listed_project(&os, &mut query)?;
    let mut snapshots: Vec<_> =
        all(&os).filter(|(image, _)| project.is_none_or(|own| own == image.project)).collect();
    snapshots.sort_by_key(|(image, _)| image.created_at);
    let views = snapshots.into_iter().map(|(image, source)| view(&os, image, source)).collect();
    reply_with_list(&os, "snapshots", query, views, &BASIC)
}

async fn show(os: Os, Id(id): Id) -> Reply {
    let (image, source) = find(&os, &id)?;
    ok(&json!({ "snapshot": view(&os, image, source) }))
}

/// Plans the copy that becomes a snapshot of the volume.
pub(crate) fn plan(os: &Os, id: ResourceId, annotations: AnnotationChange) -> Result<VolumeCopy> {
    let (resource, volume) = find_own(os, &id.to_string())?;
    let annotations = inherited(&os.state, Subject::Resource(resource.key()), annotations)
        .attribute(BOOTABLE, Some(is_bootable(&os.state, resource, volume).to_string()));
    let changes =
        vec![ImageChange::Source(ImageSource { volume: id, size_mib: volume.size_mib, clone: None })];
    let new = NewImage { changes, ..NewImage::private(project_of(resource), annotations) };
    Ok(VolumeCopy::new(os, id, new, Layout::Compact))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SnapshotBody {
    volume_id: Option<String>,
    #[serde(alias = "display_name")]
    name: Option<String>,
    #[serde(alias = "display_description")]
    description: Option<String>,
    metadata: Option<BTreeMap<String, String>>,
    #[serde(default, deserialize_with = "input::boolean")]
    force: Option<bool>,
}

pub(crate) async fn take_requested(os: &mut Os, body: Envelope) -> Result<ImageId> {
    let SnapshotBody { volume_id, name, description, metadata, force } = body.open("snapshot")?;
    let (resource, volume) = find_own(os, &volume_id.unwrap_or_default())?;
    let statuses: &[&str] = if force == Some(true) { &["available", "in-use"] } else { &["available"] };
    must_be(os, resource, volume, statuses)?;

    let annotations = Update { name: Some(name), description: Some(description), metadata }.change()?;
    plan(os, resource.id, annotations)?.snapshot(os).await
}

async fn create(mut os: Os, body: Envelope) -> Reply {
    let id = take_requested(&mut os, body).await?;
    accepted(&basic_view(&os, &id.to_string())?)
}

async fn update(mut os: Os, Id(id): Id, body: Envelope) -> Reply {
    let (image, _) = find(&os, &id)?;
    let subject = Subject::Image(image.id);
    os.annotate(subject, body.open::<Update>("snapshot")?.change()?).await?;
    ok(&basic_view(&os, &id)?)
}

pub(crate) async fn delete(mut os: Os, Id(id): Id) -> Reply {
    let (snapshot, _) = find(&os, &id)?;
    let id = snapshot.id;
    image::delete(&mut os, id).await?;
    empty(StatusCode::ACCEPTED)
}
