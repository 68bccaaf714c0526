//! The data of images: uploads and downloads.
//!
//! A request first claims the image for its node (`saving`), so that only one of two uploads stores data under the image's id.
//! A task then stores the data, and either completes the image or releases the claim, also if the client has gone. An upload
//! does not run as an operation, because only its client has the data.

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use axum::{
    extract::Request,
    http::{HeaderMap, HeaderValue, StatusCode, header},
};
use data_encoding::HEXLOWER;
use futures::TryStreamExt;
use md5::{Digest as _, Md5};
use ring::digest;
use scp_api_core::{
    authorize::{Action, Scope},
    upload::{Format, NewFile, receive_within, store},
};
use scp_backend::{ByteStream, Consistency, internal};
use scp_client::v1::Problem;
use scp_model::{
    Command, ImageId, Name, NodeId, ProjectId, Subject, Timestamp,
    command::{ChangeImage, FillImage, ImageChange, RegisterImage},
    image::{Checksums, Firmware, IMAGE_BYTES_MAX, Image, ImageFormat, Pending, Visibility},
    resource::annotation::AnnotationChange,
};
use scp_operations::admission::image::{About, action_for, may_be_here};
use scp_state::{NameScope, limits::MESSAGE_BYTES_MAX};
use serde::{Deserialize, Serialize};

use super::{CONTAINER_FORMAT, DISK_FORMAT, declared::Declared, fields::FIRMWARE, find, find_own, status};
use crate::{Fault, Id, Os, Reply, Result, empty, request::QUORUM_WAIT_MAX};

/// Tolerance for the resolution of a node's uptime and the skew of its clock.
const UPTIME_SLACK_MS: u64 = 10_000;
/// How often a copy checks whether it can start, and whether its image still exists.
pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct NewImage {
    pub(crate) id: ImageId,
    pub(crate) project: ProjectId,
    pub(crate) visibility: Visibility,
    pub(crate) changes: Vec<ImageChange>,
    pub(crate) annotations: AnnotationChange,
}

impl NewImage {
    pub(crate) fn private(project: ProjectId, annotations: AnnotationChange) -> Self {
        let id = ImageId(uuid::Uuid::now_v7());
        Self { id, project, visibility: Visibility::Private, changes: Vec::new(), annotations }
    }
}

pub(super) async fn register(os: &mut Os, new: NewImage, pending: Pending) -> Result<()> {
    let NewImage { id, project, visibility, changes, annotations } = new;
    os.may(Action::ImageManage, Scope::Project(project))?;
    os.may(action_for(visibility), Scope::Project(project))?;
    let command = |os: &Os, name: Name| {
        // Skip the residency check for a copy that inherits its volume's data class, because the volume was
        // already checked.
        let inherits = |change: &ImageChange| matches!(change, ImageChange::ClassOf(volume) if os.state.class_of_copy(*volume).is_some());
        if pending != Pending::Queued && !changes.iter().any(inherits) {
            may_be_here(os, &About { id, project, name: name.clone(), visibility })?;
        }

        let pending = pending.clone();
        let changes = changes.clone();
        Ok(Command::RegisterImage(Box::new(RegisterImage {
            id,
            project,
            name,
            visibility,
            pending,
            changes,
        })))
    };

    os.commit_new(NameScope::Images(project), annotations, command).await
}

/// Whether an image's upload or copy was abandoned: its operation has ended or, if it has none, the node that
/// claimed it is down or has restarted since.
pub(super) fn is_abandoned(os: &Os, id: ImageId, node: NodeId, since: Timestamp) -> bool {
    let mut operations = os.state.operations.all();
    let own = operations
        .find(|operation| operation.may_store(id) && operation.ended_at.is_none_or(|at| since <= at));
    if let Some(own) = own {
        return own.ended_at.is_some();
    }

    let live = os.cluster().live_nodes().remove(&node);
    let uptime_ms = live.and_then(|live| Some(live.uptime_s? * 1000 + live.heard_ms_ago));
    let has_restarted = |uptime_ms: u64| uptime_ms + UPTIME_SLACK_MS < os.cluster().now().since_ms(since);
    let is_up = os.state.nodes.get(&node).is_some_and(|node| node.is_up());
    !is_up || uptime_ms.is_some_and(has_restarted)
}

pub(super) fn claim(os: &Os) -> Pending {
    Pending::Saving { node: os.cluster().node(), since: os.cluster().now() }
}

async fn change_pending(os: &mut Os, id: ImageId, from: Pending, to: Pending) -> Result<()> {
    let changes = vec![ImageChange::Progress { from, to }];
    os.commit(Command::ChangeImage(ChangeImage { id, changes }), None).await
}

pub(super) struct Data {
    pub(super) bytes: ByteStream,
    /// The data's format. Raw data is stored unchanged; other formats are detected again.
    pub(super) format: ImageFormat,
}

/// Hashes computed over an upload's stream.
struct Hashes {
    md5: Md5,
    sha512: digest::Context,
}

/// Stores an image's data on this node, after the image has been reserved for the upload or copy.
pub(super) struct Transfer {
    id: ImageId,
    project: ProjectId,
    /// The size that the client has announced, or 0.
    expected_bytes: u64,
    claim: Pending,
    /// The hashes of an upload; `None` for a copy of a volume. An upload can be repeated after a failure, but
    /// a copy cannot.
    hashes: Option<Arc<Mutex<Hashes>>>,
    /// Whether the upload was converted, in which case the hashes do not describe the stored file.
    is_converted: bool,
}

impl Transfer {
    pub(super) fn of_copy(id: ImageId, project: ProjectId, claim: Pending) -> Self {
        Self { id, project, expected_bytes: 0, claim, hashes: None, is_converted: false }
    }

    pub(super) async fn run(self, mut os: Os, data: Result<Data>) -> Result<()> {
        os.quorum_wait = QUORUM_WAIT_MAX;
        let stored = async { self.store(&mut os, data?).await };
        let Err(fault) = stored.await else { return Ok(()) };
        let why = fault.message.chars().take(MESSAGE_BYTES_MAX / 4).collect();
        let to = if self.hashes.is_some() { Pending::Queued } else { Pending::Failed { why } };
        if let Err(error) = change_pending(&mut os, self.id, self.claim.clone(), to).await {
            tracing::info!(image = %self.id, %fault, %error, "the failure of an image's transfer is not recorded");
        }

        Err(fault)
    }

    async fn store(&self, os: &mut Os, data: Data) -> Result<()> {
        let id = self.id;
        let cluster = os.server.shared.cluster.clone();
        let bytes = os.permit.clone().guard(data.bytes);

        let format = match data.format {
            ImageFormat::Raw => Format::Raw,
            ImageFormat::Qcow2 | ImageFormat::Iso => Format::Detected,
        };
        let file = NewFile { id, project: self.project, format, expected_bytes: self.expected_bytes };
        let content = tokio::select! {
            content = store(os, file, bytes) => content?,
            () = until_deleted(os, id) => return Err(Fault::new(410, "The image was deleted while its data arrived.")),
        };

        let firmware =
            match os.state.annotations(Subject::Image(id)).metadata.get(FIRMWARE).map(String::as_str) {
                Some("uefi") => Firmware::Uefi,
                Some(_) => Firmware::Bios,
                None => cluster.firmware(id).await.and_then(Result::ok).unwrap_or_default(),
            };

        let checksums = match &self.hashes {
            Some(hashes) if !self.is_converted => {
                let hashes = hashes.lock().unwrap_or_else(PoisonError::into_inner);
                let md5 = hashes.md5.clone().finalize();
                let sha512 = hashes.sha512.clone().finish();
                Some(Checksums { md5: HEXLOWER.encode(&md5), sha512: HEXLOWER.encode(sha512.as_ref()) })
            }
            _ => None,
        };

        let fill = FillImage {
            id,
            basis: self.claim.clone(),
            content,
            held_by: cluster.node(),
            firmware,
            checksums,
        };
        os.commit(Command::FillImage(Box::new(fill)), None).await
    }
}

/// Resolves when the image no longer exists.
async fn until_deleted(os: &Os, id: ImageId) {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let snapshot = os.cluster().read(Consistency::Stale).await;
        if snapshot.is_ok_and(|snapshot| {
            snapshot.state.index >= os.state.index && !snapshot.state.compute.images.contains_key(&id)
        }) {
            return;
        }
    }
}

pub(super) async fn upload(mut os: Os, Id(id): Id, headers: HeaderMap, request: Request) -> Reply {
    let image = find_own(&os, &id)?.clone();
    if headers.get(header::CONTENT_TYPE).is_some_and(|value| value != "application/octet-stream") {
        return Err(Fault::new(415, "An image's data has the type application/octet-stream."));
    }

    let status = status(&os, &image);
    let before = match image.pending {
        Some(pending) if status != "saving" => pending,
        _ => {
            return Err(Fault::conflict(format!("Image {id} is {status}, and its data cannot be replaced.")));
        }
    };

    let annotations = os.state.annotations(Subject::Image(image.id));
    let disk_format = annotations.attribute(CONTAINER_FORMAT).and(annotations.attribute(DISK_FORMAT));
    let declared = disk_format.and_then(Declared::named).ok_or_else(|| {
        Fault::bad_request("Set the image's disk_format and container_format before its data.")
    })?;

    let Image { id, project, name, visibility, .. } = image;
    may_be_here(&os, &About { id, project, name, visibility })?;
    let announced = announced_size(&headers)?;
    let length = announced.map_or(1..=IMAGE_BYTES_MAX, |length| length..=length);
    let (place, bytes) = receive_within(&os, Some(project).into(), request, length)?;
    let bytes = declared.check(bytes).await?;
    let format = declared.stored;
    let is_converted = declared.is_converted;

    let hashes =
        Arc::new(Mutex::new(Hashes { md5: Md5::new(), sha512: digest::Context::new(&digest::SHA512) }));
    let expected_bytes = announced.unwrap_or(0).min(IMAGE_BYTES_MAX);
    let transfer = Transfer {
        id,
        project,
        expected_bytes,
        claim: claim(&os),
        hashes: Some(hashes.clone()),
        is_converted,
    };
    let bytes = Box::pin(bytes.inspect_ok(move |bytes| {
        let mut hashes = hashes.lock().unwrap_or_else(PoisonError::into_inner);
        hashes.md5.update(bytes);
        hashes.sha512.update(bytes);
    }));

    let task = tokio::spawn(async move {
        let _place = place;
        change_pending(&mut os, id, before, transfer.claim.clone()).await?;
        transfer.run(os, Ok(Data { bytes, format })).await
    });
    task.await.map_err(|error| internal(&error.to_string()))??;
    empty(StatusCode::NO_CONTENT)
}

fn announced_size(headers: &HeaderMap) -> Result<Option<u64>> {
    let Some(value) = headers.get("x-openstack-image-size") else { return Ok(None) };
    let size = value.to_str().ok().and_then(|text| text.parse().ok());
    size.map(Some).ok_or_else(|| Fault::bad_request("X-OpenStack-Image-Size is a number of bytes."))
}

pub(super) async fn download(os: Os, Id(id): Id) -> Reply {
    let image = find(&os, &id)?;
    if image.pending.is_some() {
        return empty(StatusCode::NO_CONTENT);
    }

    if image.settings.is_deactivated && !os.is_admin() {
        return Err(Fault::forbidden(format!(
            "Image {id} is deactivated, so its data cannot be downloaded."
        )));
    }

    // As in `/v1`, readers may not download a private image, because it may be a copy of a volume.
    if image.visibility == Visibility::Private {
        let through = if image.is_open_to(os.project) { os.project } else { image.project };
        os.may(Action::ImageManage, Scope::Project(through))?;
    }
    os.export(Subject::Image(image.id)).await?;

    let mut response = os.bytes(image.content.size_bytes, read_image(&os, image).await?);
    if let Some(checksums) = &image.checksums
        && let Ok(md5) = HeaderValue::try_from(&checksums.md5)
    {
        response.headers_mut().insert(header::HeaderName::from_static("content-md5"), md5);
    }
    Ok(response)
}

pub(super) async fn read_image(os: &Os, image: &Image) -> Result<ByteStream> {
    Ok(scp_backend::read_image(os.server.shared.cluster.clone(), image).await.map_err(Problem::from)?)
}
