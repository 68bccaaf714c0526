//! `POST /volumes/{id}/action`.

use std::collections::BTreeMap;

use axum::http::StatusCode;
use scp_client::problem::shown;
use scp_model::{Subject, resource::annotation::AnnotationChange};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{
    BOOTABLE, IMAGE_PREFIX, RESERVED, basic_view, find, find_own, image_metadata, info, must_be, project_of,
};
use crate::{
    Envelope, Fault, Id, Os, Reply, Result, V1, accepted, empty,
    image::{self, Layout, NewImage, VolumeCopy},
    input::{self, typed},
    ok,
};

pub(super) async fn act(mut os: Os, Id(id): Id, body: Envelope) -> Reply {
    let (resource, _) = find(&os, &id)?;
    let subject = Subject::Resource(resource.key());
    let (action, body) = body.single()?;
    if action != "os-show_image_metadata" {
        find_own(&os, &id)?;
    }

    let empty_change = AnnotationChange::default();
    match action.as_str() {
        "os-extend" => extend(&mut os, &id, typed(&action, body)?).await?,
        "os-retype" => retype(&mut os, &id, typed(&action, body)?).await?,
        "os-attach" => attach(&mut os, &id, typed(&action, body)?).await?,
        "os-detach" => detach(&mut os, &id, typed::<Option<_>>(&action, body)?.unwrap_or_default()).await?,
        "os-reserve" => {
            let reserve = empty_change.attribute(RESERVED, Some("true".into()));
            change(&mut os, &id, &["available"], &json!({}), &reserve).await?;
        }
        "os-unreserve" => os.annotate(subject, empty_change.remove_attribute(RESERVED)).await?,
        "os-volume_upload_image" => return upload(&mut os, &id, typed(&action, body)?).await,
        "os-set_bootable" => {
            let bootable = typed::<Bootable>(&action, body)?.bootable.ok_or_else(|| missing("bootable"))?;
            os.annotate(subject, empty_change.attribute(BOOTABLE, Some(bootable.to_string()))).await?;
            return empty(StatusCode::OK);
        }
        "os-set_image_metadata" => {
            let metadata: ImageMetadata = typed(&action, body)?;
            os.annotate(subject, metadata.change()?).await?;
            return show_image_metadata(&os, subject);
        }
        "os-show_image_metadata" => return show_image_metadata(&os, subject),
        "os-unset_image_metadata" => {
            let Key { key } = typed(&action, body)?;
            if !image_metadata(&os.state, subject).contains_key(key.as_str()) {
                return Err(Fault::not_found("Metadata item", &key));
            }
            os.annotate(subject, empty_change.remove_attribute(&format!("{IMAGE_PREFIX}{key}"))).await?;
            return empty(StatusCode::OK);
        }
        _ => return Err(Fault::unsupported(&format!("The action {}", shown(&action)))),
    }

    empty(StatusCode::ACCEPTED)
}

fn show_image_metadata(os: &Os, subject: Subject) -> Reply {
    ok(&json!({ "metadata": image_metadata(&os.state, subject) }))
}

fn missing(field: &str) -> Fault {
    Fault::bad_request(format!("Invalid input for {field}: it is required."))
}

/// Changes a volume, provided that its current status is one of `statuses`.
async fn change(
    os: &mut Os,
    id: &str,
    statuses: &[&str],
    body: &Value,
    annotations: &AnnotationChange,
) -> Result<()> {
    os.change(|os| {
        let (resource, volume) = find(os, id)?;
        must_be(os, resource, volume, statuses)?;
        let request =
            V1::patch(format!("/v1/volumes/{}", resource.id), body).annotations(annotations.clone());
        Ok(request.if_match(os.state.tag(Subject::Resource(resource.key()))))
    })
    .await
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Bootable {
    #[serde(default, deserialize_with = "input::boolean")]
    bootable: Option<bool>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Key {
    key: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ImageMetadata {
    metadata: BTreeMap<String, String>,
}

impl ImageMetadata {
    fn change(self) -> Result<AnnotationChange> {
        input::check_metadata(&self.metadata)?;
        self.metadata.iter().try_for_each(|(key, value)| image::check_property(key, value))?;
        let items =
            self.metadata.into_iter().map(|(key, value)| (format!("{IMAGE_PREFIX}{key}"), Some(value)));
        Ok(AnnotationChange { attributes: items.collect(), ..AnnotationChange::default() })
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Extend {
    #[serde(default, deserialize_with = "input::number")]
    new_size: Option<u32>,
}

/// Extends a volume. An attached one grows too, which Cinder allows from microversion 3.42 on.
async fn extend(os: &mut Os, id: &str, body: Extend) -> Result<()> {
    let size_mib = u64::from(body.new_size.ok_or_else(|| missing("new_size"))?) << 10;
    let (_, volume) = find(os, id)?;
    if size_mib <= volume.size_mib {
        return Err(Fault::bad_request("Invalid input for new_size: it has to exceed the volume's size."));
    }
    change(os, id, &["available", "in-use"], &json!({ "size_mib": size_mib }), &AnnotationChange::default())
        .await
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Retype {
    new_type: String,
    migration_policy: Option<String>,
}

/// Changes a volume's type, which is its replica count. No existing replica has to move, so either value of
/// `migration_policy` is satisfied.
async fn retype(os: &mut Os, id: &str, body: Retype) -> Result<()> {
    if !matches!(body.migration_policy.as_deref(), None | Some("never" | "on-demand")) {
        return Err(Fault::bad_request("Invalid input for migration_policy: it is never or on-demand."));
    }
    let body = json!({ "replicas": info::replicas_of(&body.new_type)? });
    change(os, id, &["available", "in-use"], &body, &AnnotationChange::default()).await
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Attach {
    instance_uuid: String,
    /// The requested device name. As in Nova it is only a hint: the attachment reports the name that the
    /// guest assigns.
    #[serde(rename = "mountpoint")]
    _device: Option<String>,
    mode: Option<String>,
}

async fn attach(os: &mut Os, id: &str, body: Attach) -> Result<()> {
    if body.mode.is_some_and(|mode| mode != "rw") {
        return Err(Fault::unsupported("A read-only attachment"));
    }
    let vm = json!({ "vm": os.vm(&body.instance_uuid)?.id.to_string() });
    change(os, id, &["available", "attaching"], &vm, &AnnotationChange::default().remove_attribute(RESERVED))
        .await
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Detach {
    attachment_id: Option<String>,
}

async fn detach(os: &mut Os, id: &str, body: Detach) -> Result<()> {
    let (resource, volume) = find(os, id)?;
    let present = basic_view(os, resource, volume)["attachments"][0]["attachment_id"].take();
    if let Some(other) = body.attachment_id.filter(|id| present != *id) {
        return Err(Fault::not_found("Attachment", &other));
    }
    change(os, id, &["in-use"], &json!({ "vm": "" }), &AnnotationChange::default()).await
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Upload {
    image_name: String,
    #[serde(default, deserialize_with = "input::boolean")]
    force: Option<bool>,
    disk_format: Option<String>,
    container_format: Option<String>,
}

async fn upload(os: &mut Os, id: &str, body: Upload) -> Reply {
    let disk_format = body.disk_format.as_deref().unwrap_or("raw");
    let container_format = body.container_format.as_deref().unwrap_or("bare");
    if disk_format != "raw" || container_format != "bare" {
        return Err(Fault::unsupported("An upload in other formats than raw and bare"));
    }

    let (resource, volume) = find(os, id)?;
    let statuses: &[&str] = if body.force == Some(true) { &["available", "in-use"] } else { &["available"] };
    must_be(os, resource, volume, statuses)?;

    let view = basic_view(os, resource, volume);
    let volume = resource.id;
    let annotations = AnnotationChange::default().display_name(Some(body.image_name.clone()));
    let new = NewImage::private(project_of(resource), annotations);
    let image = VolumeCopy::new(os, volume, new, Layout::Raw).start(os).await?;

    accepted(&json!({ "os-volume_upload_image": {
        "id": view["id"],
        "status": "uploading",
        "size": view["size"],
        "display_description": view["description"],
        "volume_type": { "name": view["volume_type"] },
        "updated_at": view["updated_at"],
        "image_id": image.to_string(),
        "image_name": body.image_name,
        "disk_format": "raw",
        "container_format": "bare",
    } }))
}
