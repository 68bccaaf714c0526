//! Nova's view of Cinder's volumes.

use scp_model::{
    resource::{Resource, annotation::AnnotationChange},
    volume::Volume,
};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{attachments, metadata::Metadata};
use crate::{
    Envelope, Id, Os, Query, Reply, input, ok,
    volume::{self, NewVolume},
};

fn view(os: &Os, resource: &Resource, spec: &Volume) -> Value {
    let cinder = volume::view(os, resource, spec);
    let fields = [
        ("id", "id"),
        ("status", "status"),
        ("size", "size"),
        ("metadata", "metadata"),
        ("displayName", "name"),
        ("displayDescription", "description"),
        ("availabilityZone", "availability_zone"),
        ("createdAt", "created_at"),
        ("volumeType", "volume_type"),
        ("snapshotId", "snapshot_id"),
    ];
    let mut view: Value = fields.into_iter().map(|(key, from)| (key, cinder[from].clone())).collect();

    // Nova shows an empty object for a volume that is not attached.
    let attachment = match spec.vm {
        Some(vm) => attachments::view(&os.state, vm, resource.id),
        None => json!({}),
    };
    view["attachments"] = json!([attachment]);
    view
}

pub(super) async fn list(os: Os, mut query: Query) -> Reply {
    let page = query.page(&os, &[])?;
    query.finish()?;

    let is_shown = |resource: &Resource| {
        resource.project == Some(os.project) && volume::find(&os, &resource.id.to_string()).is_ok()
    };
    let volumes = os.resources::<Volume>().filter(|(resource, _)| is_shown(resource)).collect();
    let paged = page.of(&os, volumes, |(resource, _), _| json!(resource.id.to_string()))?;
    let views: Vec<Value> =
        paged.items.into_iter().map(|(resource, spec)| view(&os, resource, spec)).collect();
    ok(&json!({ "volumes": views }))
}

pub(super) async fn show(os: Os, Id(id): Id) -> Reply {
    let (resource, spec) = volume::find(&os, &id)?;
    ok(&json!({ "volume": view(&os, resource, spec) }))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct VolumeBody {
    #[serde(default, deserialize_with = "input::number")]
    size: Option<u64>,
    display_name: Option<String>,
    display_description: Option<String>,
    metadata: Option<Metadata>,
}

pub(super) async fn create(mut os: Os, body: Envelope) -> Reply {
    let VolumeBody { size, display_name, display_description, metadata } = body.open("volume")?;
    let metadata = metadata.unwrap_or_default();
    input::check_metadata(&metadata)?;
    let annotations = AnnotationChange::default()
        .display_name(display_name)
        .description(display_description)
        .merge_metadata(metadata);
    let id =
        volume::create(&mut os, NewVolume { size_gib: size, annotations, ..NewVolume::default() }).await?;
    show(os, Id(id.to_string())).await
}
