//! Glance v2 on the platform's images.
//!
//! Properties and tags are annotations. Snapshots of volumes are images on the platform too; they belong to Cinder and are not
//! shown here.

mod copy;
mod data;
mod declared;
mod fields;
mod listing;
mod members;
mod schemas;

use axum::{
    Router,
    body::Bytes,
    http::{HeaderMap, HeaderValue, StatusCode, header},
    routing::{get, post, put},
};
use scp_api_core::authorize::{Action, Scope};
use scp_client::problem::Code;
use scp_model::{
    Command, ImageId, Subject,
    command::{ChangeImage, ImageChange, RetireImage},
    image::{Image, ImageFormat, Pending, Visibility},
    resource::annotation::AnnotationChange,
};
use scp_operations::admission::image::action_for;
use serde_json::{Value, json};

use self::fields::Edit;
pub(super) use self::{
    copy::{Copying, Layout, VolumeCopy},
    data::NewImage,
    fields::check_property,
};
use super::{Cloud, Envelope, Fault, Id, Ids, Os, Reply, Result, created, empty, hex, ok, time};

/// Names of the attributes that store image fields as the client declared them.
const DISK_FORMAT: &str = "disk_format";
const CONTAINER_FORMAT: &str = "container_format";
const HIDDEN: &str = "os_hidden";
/// Attribute that stores `shared` or `private`. The two differ only once the image has members.
const VISIBILITY: &str = "visibility";

pub(super) fn routes() -> Router<Cloud> {
    Router::new()
        .route("/images", get(listing::list).post(create))
        .route("/images/{id}", get(show).patch(update).delete(remove))
        .route("/images/{id}/file", get(data::download).put(data::upload))
        .route("/images/{id}/tasks", get(tasks))
        .route("/images/{id}/tags/{tag}", put(add_tag).delete(remove_tag))
        .route("/images/{id}/actions/{action}", post(set_activation))
        .route("/images/{id}/members", get(members::list).post(members::add))
        .route(
            "/images/{id}/members/{member}",
            get(members::show).put(members::answer).delete(members::remove),
        )
        .route("/schemas/{name}", get(schemas::show))
        .route("/schemas/metadefs/namespace", get(schemas::namespace))
        .route("/info/import", get(import_methods))
        .route("/metadefs/namespaces", get(namespaces))
        .route("/metadefs/namespaces/Platform", get(namespace))
}

/// The only metadata definition. Horizon's forms for images and metadata fail if none applies to their resource.
fn metadata_definition() -> Value {
    json!({
        "namespace": "Platform",
        "display_name": "Platform",
        "resource_type_associations": [
            { "name": "OS::Glance::Image" },
            { "name": "OS::Nova::Server", "properties_target": "metadata" },
        ],
        "properties": { "os_distro": { "title": "Operating system", "type": "string" } },
    })
}

async fn namespaces(_: Os) -> Reply {
    ok(&json!({ "namespaces": [metadata_definition()] }))
}

async fn namespace(_: Os) -> Reply {
    ok(&metadata_definition())
}

/// Whether the image is a copy of a volume that Cinder manages.
pub(super) fn is_of_cinder(image: &Image) -> bool {
    image.visibility == Visibility::Private && (image.source.is_some() || image.snapshot.is_some())
}

fn is_visible(os: &Os, image: &Image) -> bool {
    let may_see =
        image.is_open_to(os.project) || os.allowed(Action::ImageRead, Scope::Project(image.project));
    may_see && !image.is_deleted && !is_of_cinder(image)
}

/// The images that the caller may see, the oldest first.
pub(super) fn visible(os: &Os) -> impl Iterator<Item = &Image> {
    let mut images: Vec<_> = os.state.compute.images.values().filter(|image| is_visible(os, image)).collect();
    images.sort_by_key(|image| image.created_at);
    images.into_iter()
}

pub(super) fn find<'a>(os: &'a Os, id: &str) -> Result<&'a Image> {
    let image = id.parse().ok().and_then(|id: ImageId| os.state.compute.images.get(&id));
    image.filter(|image| is_visible(os, image)).ok_or_else(|| Fault::not_found("Image", id))
}

/// An image that the caller may change.
fn find_own<'a>(os: &'a Os, id: &str) -> Result<&'a Image> {
    let image = find(os, id)?;
    os.may(action_for(image.visibility), Scope::Project(image.project))?;
    Ok(image)
}

/// The image's status in Glance's terms, in which `killed` means that its data did not arrive or is lost.
pub(super) fn status(os: &Os, image: &Image) -> &'static str {
    match &image.pending {
        None if image.settings.is_deactivated => "deactivated",
        None => "active",
        Some(Pending::InReplicas) if is_snapshot_lost(os, image) => "killed",
        Some(Pending::InReplicas) if is_of_cinder(image) => "active",
        Some(Pending::InReplicas) => "saving",
        Some(Pending::Queued) => "queued",
        Some(Pending::Saving { node, since }) if !data::is_abandoned(os, image.id, *node, *since) => "saving",
        Some(Pending::Saving { .. } | Pending::Failed { .. }) => "killed",
    }
}

/// Whether no replica holds the snapshot that has the image's data.
fn is_snapshot_lost(os: &Os, image: &Image) -> bool {
    os.state.snapshot_of(image).is_none_or(|snapshot| snapshot.holders.is_empty())
}

fn visibility(os: &Os, image: &Image) -> &'static str {
    let is_shared = os.state.annotations(Subject::Image(image.id)).attribute(VISIBILITY) == Some("shared");
    match image.visibility {
        Visibility::Public => "public",
        Visibility::Private if is_shared || !image.settings.members.is_empty() => "shared",
        Visibility::Private => "private",
    }
}

fn format_name(format: ImageFormat) -> &'static str {
    match format {
        ImageFormat::Raw => "raw",
        ImageFormat::Qcow2 => "qcow2",
        ImageFormat::Iso => "iso",
    }
}

pub(super) fn view(os: &Os, image: &Image) -> Value {
    let subject = Subject::Image(image.id);
    let id = image.id;
    let annotations = os.state.annotations(subject);

    // A pending image has no content yet, so its formats are those that the client declared.
    let content = image.pending.is_none().then_some(&image.content);
    let (hash_name, hash) = match (&image.checksums, content) {
        (Some(checksums), _) => (Some("sha512"), Some(checksums.sha512.clone())),
        (None, Some(content)) => (Some("sha256"), Some(content.digest.to_string())),
        (None, None) => (None, None),
    };

    let disk_format = match content {
        Some(content) => Some(format_name(content.format)),
        None => annotations.attribute(DISK_FORMAT),
    };
    let container_format =
        if content.is_some() { Some("bare") } else { annotations.attribute(CONTAINER_FORMAT) };

    let mut view = json!({
        "id": id.to_string(),
        "name": Some(os.state.display_name(subject)).filter(|name| !name.is_empty()),
        "status": status(os, image),
        "visibility": visibility(os, image),
        "owner": hex(image.project.0),
        "protected": image.settings.is_protected,
        "os_hidden": annotations.attribute(HIDDEN) == Some("true"),
        "disk_format": disk_format,
        "container_format": container_format,
        "size": content.map(|content| content.size_bytes),
        "virtual_size": content.map(|content| content.virtual_size_bytes),
        "checksum": image.checksums.as_ref().map(|checksums| &checksums.md5),
        "os_hash_algo": hash_name,
        "os_hash_value": hash,
        "min_disk": image.settings.min_disk_mib.div_ceil(1024),
        "min_ram": image.settings.min_memory_mib,
        "tags": annotations.tags,
        "created_at": time::seconds(image.created_at),
        "updated_at": time::seconds(os.updated_at(subject, image.created_at)),
        "self": format!("/v2/images/{id}"),
        "file": format!("/v2/images/{id}/file"),
        "schema": "/v2/schemas/image",
    });

    let object = view.as_object_mut().expect("the view is an object");
    if let Some(Pending::Failed { why }) = &image.pending {
        object.insert("os_glance_failure".into(), why.as_str().into());
    }

    // Glance shows properties beside its own fields, which they must not replace.
    for (key, value) in &annotations.metadata {
        object.entry(key).or_insert_with(|| value.as_str().into());
    }

    view
}

async fn show(os: Os, Id(id): Id) -> Reply {
    ok(&view(&os, find(&os, &id)?))
}

async fn create(mut os: Os, Envelope(mut body): Envelope) -> Reply {
    let id = match body.remove("id").filter(|id| !id.is_null()) {
        None => ImageId(uuid::Uuid::now_v7()),
        Some(id) => {
            let id = id.as_str().and_then(|id| id.parse().ok());
            id.ok_or_else(|| Fault::bad_request("Invalid input for id: expected a UUID."))?
        }
    };

    let owner: Option<String> = super::input::typed("owner", body.remove("owner").unwrap_or_default())?;
    let project = os.project_or_own(owner.as_deref())?;
    body.entry("visibility").or_insert_with(|| "shared".into());

    let mut edit = Edit::default();
    for (key, value) in body {
        edit.set(&os, None, &key, value)?;
    }

    let Edit { changes, annotations, visibility } = edit;
    let visibility = visibility.unwrap_or(Visibility::Private);
    data::register(&mut os, NewImage { id, project, visibility, changes, annotations }, Pending::Queued)
        .await?;

    let mut response = created(&view(&os, find(&os, &id.to_string())?))?;
    if let Ok(location) = HeaderValue::try_from(os.url(&format!("/image/v2/images/{id}"))) {
        response.headers_mut().insert(header::LOCATION, location);
    }
    Ok(response)
}

async fn update(mut os: Os, Id(id): Id, headers: HeaderMap, body: Bytes) -> Reply {
    let image = find_own(&os, &id)?;
    let Edit { mut changes, annotations, visibility } = fields::patch(&os, image, &headers, &body)?;
    if let Some(visibility) = visibility {
        os.may(action_for(visibility), Scope::Project(image.project))?;
        changes.push(ImageChange::Visibility(visibility));
    }

    let command = Command::ChangeImage(ChangeImage { id: image.id, changes });
    os.commit(command, Some(annotations)).await?;
    ok(&view(&os, find(&os, &id)?))
}

/// Deletes an image or a snapshot. Volumes that were created from it keep its data for as long as they exist.
pub(super) async fn delete(os: &mut Os, id: ImageId) -> Result<()> {
    let image = os.state.compute.images.get(&id).ok_or_else(|| Fault::not_found("Image", &id.to_string()))?;
    os.may(action_for(image.visibility), Scope::Project(image.project))?;
    scp_server::routes::image::is_in_no_vm_snapshot(&os.state, image)?;

    let deleted = os.commit(Command::RetireImage(RetireImage { id }), None).await;
    deleted.map_err(|fault| if fault.is(Code::WrongState) { fault.with_status(403) } else { fault })
}

async fn remove(mut os: Os, Id(id): Id) -> Reply {
    let id = find(&os, &id)?.id;
    delete(&mut os, id).await?;
    empty(StatusCode::NO_CONTENT)
}

async fn add_tag(mut os: Os, Ids(id, tag): Ids) -> Reply {
    let subject = Subject::Image(find(&os, &id)?.id);
    os.annotate(subject, AnnotationChange::default().add_tag(&tag)).await?;
    empty(StatusCode::NO_CONTENT)
}

async fn remove_tag(mut os: Os, Ids(id, tag): Ids) -> Reply {
    let subject = Subject::Image(find_own(&os, &id)?.id);
    if !os.state.annotations(subject).tags.contains(&tag) {
        return Err(Fault::not_found("Tag", &tag));
    }
    os.annotate(subject, AnnotationChange::default().remove_tag(&tag)).await?;
    empty(StatusCode::NO_CONTENT)
}

/// Handles the actions `deactivate` and `reactivate`.
async fn set_activation(mut os: Os, Ids(id, action): Ids) -> Reply {
    let image = find_own(&os, &id)?;
    let is_deactivated = match action.as_str() {
        "deactivate" => true,
        "reactivate" => false,
        _ => return Err(Fault::not_found("Action", &action)),
    };

    if image.pending.is_some() {
        return Err(Fault::forbidden(format!("Image {id} has no data, so its status cannot change.")));
    }

    let change = ChangeImage { id: image.id, changes: vec![ImageChange::Deactivated(is_deactivated)] };
    os.commit(Command::ChangeImage(change), None).await?;
    empty(StatusCode::NO_CONTENT)
}

/// Returns an empty list, because only image imports have tasks.
async fn tasks(os: Os, Id(id): Id) -> Reply {
    find(&os, &id)?;
    ok(&json!({ "tasks": [] }))
}

/// There are no import methods: data is uploaded to an image's `file`.
async fn import_methods(_: Os) -> Reply {
    let methods = json!({ "description": "Import methods available.", "type": "array", "value": [] });
    ok(&json!({ "import-methods": methods }))
}
