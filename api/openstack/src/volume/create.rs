//! Creates a volume: blank, from an image or a snapshot, or as a clone.
//!
//! A clone of a volume that was written to starts blank. An [operation](crate::operation) copies its source into an image,
//! reverts the clone to that image, and deletes the image.

use std::{collections::BTreeMap, slice};

use scp_api_core::run::Run;
use scp_client::problem::shown;
use scp_model::{
    Command, ImageId, Kind, ResourceId, Subject,
    command::{ImageChange, SetDataClass},
    image::{Image, ImageSource},
    resource::annotation::AnnotationChange,
    volume::{Contents, Volume},
};
use scp_state::NameScope;
use serde::{Deserialize, Serialize, de::IgnoredAny};
use serde_json::{Value, json};

use super::{
    BOOTABLE, CLONE_IMAGE, IMAGE_PREFIX, SNAPSHOT, SOURCE_VOLUME, basic_view, find, info, inherited,
    is_bootable, must_be, project_of, snapshots, subject,
};
use crate::{
    Envelope, Fault, Os, Reply, Result, Steps, V1, accepted,
    image::{self, Copying, Layout, NewImage, VolumeCopy},
    input,
    operation::created_before,
    zone,
};

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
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
    /// Size in GiB, or `None` for the size of the source.
    pub(crate) size_gib: Option<u64>,
    pub(crate) replicas: Option<u8>,
    pub(crate) annotations: AnnotationChange,
}

/// The initial properties that a volume takes from its source.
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
    let view = image::view(os, image);
    let mut metadata = os.state.annotations(Subject::Image(image.id)).metadata.clone();
    let text = |key: &str| match view[key].as_str() {
        Some(text) => text.to_owned(),
        None => view[key].to_string(),
    };
    let fields = ["container_format", "disk_format", "min_disk", "min_ram", "size", "checksum"];
    let fields = fields.map(|key| (key, key)).into_iter().chain([("image_id", "id"), ("image_name", "name")]);
    for (metadata_key, view_key) in fields {
        if !view[view_key].is_null() {
            metadata.insert(metadata_key.to_owned(), text(view_key));
        }
    }

    let mut annotations = annotations.attribute(BOOTABLE, Some("true".into()));
    for (key, value) in metadata {
        annotations.attributes.insert(format!("{IMAGE_PREFIX}{key}"), Some(value));
    }
    Start { image: Some(image.id), size_mib_min: image.disk_mib_min(), annotations, ..Start::default() }
}

fn from_snapshot(os: &Os, id: ImageId, annotations: AnnotationChange) -> Result<Start> {
    // Check the project too, because an administrator sees the snapshots of all projects.
    let found = snapshots::find(os, &id.to_string()).ok().filter(|(image, _)| image.project == os.project);
    let missing = || Fault::not_found("Snapshot", &id.to_string()).with_status(400);
    let (_, source) = found.ok_or_else(missing)?;
    let annotations = inherited(&os.state, Subject::Image(id), annotations);
    let annotations = annotations.attribute(SNAPSHOT, Some(id.to_string()));
    Ok(Start { image: Some(id), size_mib_min: source.size_mib, annotations, ..Start::default() })
}

fn from_volume(os: &Os, id: ResourceId, annotations: AnnotationChange) -> Result<Start> {
    let (resource, volume) = find(os, &id.to_string())?;
    must_be(os, resource, volume, &["available", "in-use"])?;
    if project_of(resource) != os.project {
        return Err(Fault::unsupported("A clone of another project's volume"));
    }

    let annotations = inherited(&os.state, Subject::Resource(resource.key()), annotations)
        .attribute(BOOTABLE, Some(is_bootable(&os.state, resource, volume).to_string()))
        .attribute(SOURCE_VOLUME, Some(id.to_string()));

    let is_usable = |image: ImageId| {
        os.state.usable_image(image, os.project).is_ok_and(|image| image.disk_mib_min() <= volume.size_mib)
    };
    let is_like_new = is_untouched(os, id) && volume.image.is_none_or(is_usable);
    let (image, copy_of) = if is_like_new { (volume.image, None) } else { (None, Some(id)) };

    Ok(Start { image, copy_of, size_mib_min: volume.size_mib, replicas: Some(volume.replicas), annotations })
}

fn from_source(os: &Os, source: Source, annotations: AnnotationChange) -> Result<Start> {
    match source {
        Source::Blank => Ok(Start { annotations, ..Start::default() }),
        Source::Image(id) => {
            let image = image::find(os, &id.to_string()).map_err(|fault| fault.with_status(400))?;
            Ok(from_image(os, image, annotations))
        }
        Source::Snapshot(id) => from_snapshot(os, id, annotations),
        Source::Volume(id) => from_volume(os, id, annotations),
    }
}

pub(crate) fn is_untouched(os: &Os, id: ResourceId) -> bool {
    os.state
        .storage
        .volumes
        .get(&id)
        .is_some_and(|status| status.contents == Contents::Untouched && status.reverting.is_none())
}

/// A volume to create, with all references resolved.
#[derive(Serialize, Deserialize)]
pub(crate) struct VolumePlan {
    pub(crate) id: ResourceId,
    size_mib: u64,
    replicas: Option<u8>,
    image: Option<ImageId>,
    annotations: AnnotationChange,
}

/// Plans a new volume. For a clone, also returns the copy that provides its data.
fn plan(os: &Os, new: NewVolume) -> Result<(VolumePlan, Option<VolumeCopy>)> {
    let Start { image, copy_of, size_mib_min, replicas, annotations } =
        from_source(os, new.source, new.annotations)?;
    let least_gib = size_mib_min.div_ceil(1 << 10);
    let size_gib = new.size_gib.unwrap_or(least_gib);
    if size_gib < least_gib.max(1) {
        return Err(Fault::bad_request(format!(
            "Invalid input for size: it is at least {} GiB.",
            least_gib.max(1)
        )));
    }

    let id = ResourceId(uuid::Uuid::now_v7());
    let size_mib = size_gib.saturating_mul(1 << 10);
    let copy = copy_of.map(|volume| {
        let name = AnnotationChange::default().display_name(Some(format!("clone-of-{volume}")));
        let source = ImageSource { volume, size_mib: size_mib_min, clone: Some(id) };
        let image =
            NewImage { changes: vec![ImageChange::Source(source)], ..NewImage::private(os.project, name) };
        VolumeCopy::new(os, volume, image, Layout::Compact)
    });

    let annotations = annotations.attribute(CLONE_IMAGE, copy.as_ref().map(|copy| copy.image.id.to_string()));
    Ok((VolumePlan { id, size_mib, replicas: new.replicas.or(replicas), image, annotations }, copy))
}

impl VolumePlan {
    async fn create(&self, os: &mut Os) -> Result<ResourceId> {
        let request = |os: &Os, name: String| {
            let body = json!({
                "id": self.id.to_string(),
                "name": name,
                "project": os.project.to_string(),
                "size_mib": self.size_mib,
                "replicas": self.replicas,
                "image": self.image.map(|id| id.to_string()),
            });
            Ok(V1::post("/v1/volumes", &body).annotations(self.annotations.clone()))
        };

        let scope = NameScope::Resources(Kind::Volume, Some(os.project));
        let name = self.annotations.display_name.as_deref().unwrap_or_default();
        os.create(scope, name, request).await.map(ResourceId)
    }
}

/// Creates a volume that is not a clone.
pub(crate) async fn create(os: &mut Os, new: NewVolume) -> Result<ResourceId> {
    let (volume, _) = plan(os, new)?;
    volume.create(os).await
}

#[derive(Serialize, Deserialize)]
pub(crate) struct ClonePlan {
    source: ResourceId,
    pub(crate) volume: VolumePlan,
    pub(crate) copy: Option<VolumeCopy>,
}

impl ClonePlan {
    /// Creates the clone, takes a snapshot or copy of its source, and reverts the clone to that image. If the image
    /// is gone before the revert, the clone has the status `error`.
    pub(crate) async fn execute(&self, os: &mut Os, run: &Run) -> Result<()> {
        let id = self.volume.id;
        if !created_before(run).contains(&subject(id)) {
            self.volume.create(os).await?;
        }

        let begun = self.begin(os, run).await;
        if begun.is_err() && run.record().is_none() {
            os.run(V1::delete(format!("/v1/volumes/{id}?purge=true"))).await?;
        }

        let Some((image, copying)) = begun? else { return Ok(()) };
        let filled = if let Some(copying) = copying { copying.fill(os, run).await } else { Ok(()) };
        let os = &mut os.publishing();
        let reverted = if filled.is_ok() { revert(os, id, image).await } else { filled };
        if os.state.compute.images.get(&image).is_some_and(|image| !image.is_deleted) {
            return reverted.and(image::delete(os, image).await);
        }

        reverted
    }

    /// Gives the clone the data class of its source volume. If the source's data must be copied, also
    /// registers the temporary image that carries it.
    async fn begin(&self, os: &mut Os, run: &Run) -> Result<Option<(ImageId, Option<Copying<'_>>)>> {
        if let Some(class) = os.state.class_of_copy(self.source) {
            let set = SetDataClass { subject: subject(self.volume.id), class: Some(class) };
            os.commit(Command::SetDataClass(set), None).await?;
        }

        let Some(copy) = &self.copy else { return Ok(None) };
        let is_snapshot = if copy.is_resumed(run) {
            os.state.compute.images.get(&copy.image.id).is_some_and(|image| image.is_in_replicas())
        } else {
            run.is_first_attempt()?;
            copy.try_snapshot(os).await?
        };

        let copying =
            if is_snapshot { None } else { Some(Copying::begin(os, run, slice::from_ref(copy)).await?) };
        Ok(Some((copy.image.id, copying)))
    }
}

async fn revert(os: &mut Os, id: ResourceId, image: ImageId) -> Result<()> {
    os.refresh().await?;
    if os.state.spec_of::<Volume>(id).is_some_and(|volume| volume.image == Some(image)) {
        return Ok(());
    }

    let request = |os: &Os| {
        if !is_untouched(os, id) {
            return Err(Fault::conflict("The clone was attached before its data arrived."));
        }
        let tag = os.state.tag(subject(id));
        let request =
            V1::patch(format!("/v1/volumes/{id}"), &json!({ "image": image.to_string(), "purge": true }));
        Ok(request.if_match(tag).annotations(AnnotationChange::default().remove_attribute(CLONE_IMAGE)))
    };
    os.change(request).await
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
    /// Accepted because clients send these fields as null.
    consistencygroup_id: Option<IgnoredAny>,
    backup_id: Option<IgnoredAny>,
}

impl VolumeBody {
    fn source(&self, os: &Os) -> Result<Source> {
        let given = [&self.image, &self.snapshot_id, &self.source_volid];
        Ok(match given.map(|id| id.as_deref().filter(|id| !id.is_empty())) {
            [None, None, None] => Source::Blank,
            [Some(text), None, None] => {
                let only_named = || {
                    let mut named = image::visible(os)
                        .filter(|image| os.state.display_name(Subject::Image(image.id)) == text);
                    let first = named.next()?;
                    if named.next().is_some() { None } else { Some(first) }
                };
                let found = image::find(os, text).or_else(|fault| only_named().ok_or(fault));
                Source::Image(found.map_err(|fault| fault.with_status(400))?.id)
            }
            [None, Some(id), None] => {
                let (snapshot, _) = snapshots::find(os, id)?;
                Source::Snapshot(snapshot.id)
            }
            [None, None, Some(id)] => {
                let (volume, _) = find(os, id)?;
                Source::Volume(volume.id)
            }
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

    let requested = body.availability_zone.clone().filter(|name| !["", zone::ANY].contains(&name.as_str()));
    if let Some(name) = requested.as_deref().filter(|name| !zone::has_node(&os.state, name)) {
        return Err(Fault::bad_request(format!(
            "Availability zone {} is invalid. List the zones: openstack availability zone list --volume",
            shown(name)
        )));
    }

    let source = body.source(&os)?;
    let replicas = body
        .volume_type
        .as_deref()
        .filter(|volume_type| !volume_type.is_empty())
        .map(info::replicas_of)
        .transpose()?;

    let metadata = body.metadata.unwrap_or_default();
    input::check_metadata(&metadata)?;

    let annotations = AnnotationChange::default()
        .display_name(body.name)
        .description(body.description)
        .attribute(zone::REQUESTED, requested)
        .merge_metadata(metadata);
    let (volume, copy) = plan(&os, NewVolume { source, size_gib: body.size, replicas, annotations })?;
    let id = volume.id;

    if let Source::Volume(source) = source {
        let name = volume.annotations.display_name.clone().unwrap_or_default();
        Steps::Clone(ClonePlan { source, volume, copy }).start(&mut os, subject(source), &name).await?;
    } else {
        volume.create(&mut os).await?;
    }

    let (resource, volume) = find(&os, &id.to_string())?;
    accepted(&json!({ "volume": basic_view(&os, resource, volume) }))
}
