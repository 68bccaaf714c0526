//! Creates a volume: blank, from an image or a snapshot, or as a clone.
//!
//! A clone of a volume that was written to starts blank. Its source is copied into an image in the background, the clone is
//! reverted to that image, and the image is deleted.

use std::collections::BTreeMap;

use scp_client::problem::shown;
use scp_model::{
    Command, ImageId, Kind, ProjectId, ResourceId, ResourceKey, Subject,
    annotation::AnnotationChange,
    command::{ImageChange, SetDataClass},
    image::{Image, ImageSource},
    volume::{Contents, Volume},
};
use scp_server::errors::internal;
use scp_state::NameScope;
use serde::{Deserialize, de::IgnoredAny};
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use super::{
    BOOTABLE, CLONE_IMAGE, IMAGE_PREFIX, SNAPSHOT, SOURCE_VOLUME, ZONE, basic_view, find, info, inherited,
    is_bootable, must_be, project_of, snapshots,
};
use crate::{
    Envelope, Fault, Os, Reply, Result, V1, accepted,
    image::{self, Layout, NewImage},
    input,
};

#[derive(Debug, Clone, Copy, Default)]
pub(crate) enum Source {
    #[default]
    Blank,
    Image(ImageId),
    Snapshot(ImageId),
    Volume(ResourceId),
}

#[derive(Default)]
pub(crate) struct NewVolume {
    pub(crate) source: Source,
    /// `None`: the size of the source.
    pub(crate) size_gib: Option<u64>,
    pub(crate) replicas: Option<u8>,
    pub(crate) annotations: AnnotationChange,
}

/// What follows from a source.
#[derive(Default)]
struct Start {
    image: Option<ImageId>,
    /// The volume whose data has to be copied.
    copy_of: Option<ResourceId>,
    size_mib_min: u64,
    replicas: Option<u8>,
    annotations: AnnotationChange,
}

fn from_image(os: &Os, image: &Image, annotations: AnnotationChange) -> Start {
    let (view, mut metadata) =
        (image::view(os, image), os.state.annotations(Subject::Image(image.id)).metadata.clone());
    let text = |key: &str| view[key].as_str().map_or_else(|| view[key].to_string(), str::to_owned);
    let fields = ["container_format", "disk_format", "min_disk", "min_ram", "size", "checksum"];
    let fields = fields.map(|key| (key, key)).into_iter().chain([("image_id", "id"), ("image_name", "name")]);
    metadata
        .extend(fields.filter(|(_, key)| !view[*key].is_null()).map(|(to, key)| (to.to_owned(), text(key))));
    let mut annotations = annotations.attribute(BOOTABLE, Some("true".into()));
    annotations
        .attributes
        .extend(metadata.into_iter().map(|(key, value)| (format!("{IMAGE_PREFIX}{key}"), Some(value))));
    Start { image: Some(image.id), size_mib_min: image.disk_mib_min(), annotations, ..Start::default() }
}

fn start(os: &Os, source: Source, annotations: AnnotationChange) -> Result<Start> {
    Ok(match source {
        Source::Blank => Start { annotations, ..Start::default() },
        Source::Image(id) => from_image(
            os,
            image::find(os, &id.to_string()).map_err(|fault| fault.with_status(400))?,
            annotations,
        ),
        Source::Snapshot(id) => {
            // An administrator sees the snapshots of all projects.
            let found = snapshots::find(os, &id.to_string()).ok().filter(|(it, _)| it.project == os.project);
            let missing = || Fault::not_found("Snapshot", &id.to_string()).with_status(400);
            let (_, source) = found.ok_or_else(missing)?;
            let annotations = inherited(&os.state, Subject::Image(id), annotations);
            let annotations = annotations.attribute(SNAPSHOT, Some(id.to_string()));
            Start { image: Some(id), size_mib_min: source.size_mib, annotations, ..Start::default() }
        }
        Source::Volume(id) => {
            let (resource, volume) = find(os, &id.to_string())?;
            must_be(os, resource, volume, &["available", "in-use"])?;
            if project_of(resource) != os.project {
                return Err(Fault::unsupported("A clone of another project's volume"));
            }
            let annotations = inherited(&os.state, Subject::Resource(resource.key()), annotations)
                .attribute(BOOTABLE, Some(is_bootable(&os.state, resource, volume).to_string()))
                .attribute(SOURCE_VOLUME, Some(id.to_string()));
            let is_usable = |image: ImageId| {
                os.state.usable_image(image, os.project).is_ok_and(|it| it.disk_mib_min() <= volume.size_mib)
            };
            let is_like_new = is_untouched(os, id) && volume.image.is_none_or(is_usable);
            let (image, copy_of) = if is_like_new { (volume.image, None) } else { (None, Some(id)) };
            Start {
                image,
                copy_of,
                size_mib_min: volume.size_mib,
                replicas: Some(volume.replicas),
                annotations,
            }
        }
    })
}

fn is_untouched(os: &Os, id: ResourceId) -> bool {
    os.state.storage.volumes.get(&id).is_some_and(|status| status.contents == Contents::Untouched)
}

/// The volume is `available` on return, unless it is a clone.
pub(crate) async fn create(os: &mut Os, new: NewVolume) -> Result<ResourceId> {
    let Start { image, copy_of, size_mib_min, replicas, annotations } =
        start(os, new.source, new.annotations)?;
    let least_gib = size_mib_min.div_ceil(1 << 10);
    let size_gib = new.size_gib.unwrap_or(least_gib);
    if size_gib < least_gib.max(1) {
        return Err(Fault::bad_request(format!(
            "Invalid input for size: it is at least {} GiB.",
            least_gib.max(1)
        )));
    }
    let (project, copy) = (os.project, ImageId(uuid::Uuid::now_v7()));
    let annotations = annotations.attribute(CLONE_IMAGE, copy_of.map(|_| copy.to_string()));
    let scope = NameScope::Resources(Kind::Volume, Some(project));
    let request = |_: &Os, name: String| {
        let body = json!({
            "name": name,
            "project": project.to_string(),
            "size_mib": size_gib.saturating_mul(1 << 10),
            "replicas": new.replicas.or(replicas),
            "image": image.map(|id| id.to_string()),
        });
        Ok(V1::post("/v1/volumes", &body).annotations(annotations.clone()))
    };
    let id =
        ResourceId(os.create(scope, annotations.display_name.as_deref().unwrap_or_default(), request).await?);
    let Source::Volume(volume) = new.source else { return Ok(id) };
    let source = ImageSource { volume, size_mib: size_mib_min, clone: Some(id) };
    let image = copy_of.map(|_| copy_for(project, copy, source));
    // A task, so that a client that disconnects cannot leave a clone that never gets its data.
    let mut own = os.clone();
    let started = tokio::spawn(async move {
        let Err(fault) = start_clone(&mut own, id, volume, image).await else { return Ok(own.state.index) };
        own.run(V1::delete(format!("/v1/volumes/{id}?purge=true"))).await.and(Err(fault))
    });
    os.catch_up(started.await.map_err(|error| internal(&error.to_string()))??).await?;
    Ok(id)
}

/// Gives a clone the data class of its source, and starts to fill it through `image` if it needs one.
async fn start_clone(os: &mut Os, id: ResourceId, source: ResourceId, image: Option<NewImage>) -> Result<()> {
    if let Some(class) = os.state.class_of_copy(source) {
        let subject = Subject::Resource(ResourceKey { kind: Kind::Volume, id });
        os.commit(Command::SetDataClass(SetDataClass { subject, class: Some(class) }), None).await?;
    }
    let Some(image) = image else { return Ok(()) };
    let copy = image.id;
    let copying = image::start_copy(os, source, image, Layout::Compact).await?;
    tokio::spawn(finish_clone(os.clone(), id, copy, copying));
    Ok(())
}

fn copy_for(project: ProjectId, id: ImageId, source: ImageSource) -> NewImage {
    let annotations = AnnotationChange::default().display_name(Some(format!("clone-of-{}", source.volume)));
    NewImage { id, changes: vec![ImageChange::Source(source)], ..NewImage::private(project, annotations) }
}

/// A clone that is not reverted when its image is gone has the status `error`.
async fn finish_clone(mut os: Os, id: ResourceId, copy: ImageId, copying: JoinHandle<Result<()>>) {
    let revert = |os: &Os| {
        if !is_untouched(os, id) {
            return Err(Fault::conflict("The clone was attached before its data arrived."));
        }
        let tag = os.state.tag(Subject::Resource(ResourceKey { kind: Kind::Volume, id }));
        let request = V1::patch(format!("/v1/volumes/{id}"), &json!({ "image": copy.to_string() }));
        Ok(request.if_match(tag).annotations(AnnotationChange::default().remove_attribute(CLONE_IMAGE)))
    };
    let filled = async {
        copying.await.map_err(|error| internal(&error.to_string()))??;
        loop {
            let reverted = match os.refresh().await {
                Ok(()) => os.change(revert).await,
                failed => failed,
            };
            if !image::is_quorum_back(&mut os, &reverted).await {
                return reverted;
            }
            if os.state.spec_of::<Volume>(id).is_some_and(|volume| volume.image == Some(copy)) {
                return Ok(());
            }
        }
    };
    let filled = filled.await;
    let deleted = loop {
        let deleted = image::delete(&mut os, copy).await;
        if !image::is_quorum_back(&mut os, &deleted).await {
            break deleted;
        }
    };
    if let Err(fault) = filled.and(deleted) {
        tracing::warn!(volume = %id, %fault, "a volume's clone was not completed");
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct VolumeBody {
    #[serde(default, deserialize_with = "input::number")]
    size: Option<u64>,
    #[serde(alias = "display_name")]
    name: Option<String>,
    #[serde(alias = "display_description")]
    description: Option<String>,
    metadata: Option<BTreeMap<String, String>>,
    volume_type: Option<String>,
    availability_zone: Option<String>,
    #[serde(rename = "imageRef", alias = "image_id")]
    image: Option<String>,
    snapshot_id: Option<String>,
    source_volid: Option<String>,
    #[serde(default, deserialize_with = "input::boolean")]
    multiattach: Option<bool>,
    /// Clients send these as null.
    consistencygroup_id: Option<IgnoredAny>,
    backup_id: Option<IgnoredAny>,
}

impl VolumeBody {
    fn source(&self, os: &Os) -> Result<Source> {
        let given = [&self.image, &self.snapshot_id, &self.source_volid];
        Ok(match given.map(|id| id.as_deref().filter(|id| !id.is_empty())) {
            [None, None, None] => Source::Blank,
            [Some(text), None, None] => {
                let named = || {
                    let mut named =
                        image::visible(os).filter(|it| os.state.display_name(Subject::Image(it.id)) == text);
                    named.next().filter(|_| named.next().is_none())
                };
                let found = image::find(os, text).or_else(|fault| named().ok_or(fault));
                Source::Image(found.map_err(|fault| fault.with_status(400))?.id)
            }
            [None, Some(id), None] => Source::Snapshot(snapshots::find(os, id)?.0.id),
            [None, None, Some(id)] => Source::Volume(find(os, id)?.0.id),
            _ => {
                return Err(Fault::bad_request(
                    "A volume has at most one of imageRef, snapshot_id and source_volid.",
                ));
            }
        })
    }
}

pub(super) async fn post(mut os: Os, mut body: Envelope) -> Reply {
    let is_empty = |hints: &Value| hints.as_object().map_or(hints.is_null(), |hints| hints.is_empty());
    if body.0.remove("OS-SCH-HNT:scheduler_hints").is_some_and(|hints| !is_empty(&hints)) {
        return Err(Fault::unsupported("A scheduler hint for a volume"));
    }
    let body: VolumeBody = body.open("volume")?;
    if body.multiattach == Some(true) || body.consistencygroup_id.or(body.backup_id).is_some() {
        return Err(Fault::unsupported("A volume with multiattach, consistencygroup_id or backup_id"));
    }
    if let Some(zone) = body.availability_zone.as_deref().filter(|zone| !["", ZONE].contains(zone)) {
        return Err(Fault::bad_request(format!(
            "Availability zone {} is invalid; volumes are in {ZONE}.",
            shown(zone)
        )));
    }
    let source = body.source(&os)?;
    let replicas =
        body.volume_type.as_deref().filter(|it| !it.is_empty()).map(info::replicas_of).transpose()?;
    let metadata = body.metadata.unwrap_or_default();
    input::check_metadata(&metadata)?;
    let annotations = AnnotationChange::default()
        .display_name(body.name)
        .description(body.description)
        .merge_metadata(metadata);
    let id = create(&mut os, NewVolume { source, size_gib: body.size, replicas, annotations }).await?;
    let (resource, volume) = find(&os, &id.to_string())?;
    accepted(&json!({ "volume": basic_view(&os, resource, volume) }))
}
