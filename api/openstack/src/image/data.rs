//! The data of images: uploads, downloads, and copies of volumes.
//!
//! A request first claims the image for its node (`saving`), so that only one of two uploads stores data under the image's id.
//! A task then stores the data, and either completes the image or releases the claim, also if the client has gone.

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use axum::{
    body::{Body, Bytes},
    http::{HeaderMap, HeaderValue, StatusCode, header},
};
use data_encoding::HEXLOWER;
use futures::{
    StreamExt, TryStreamExt,
    future::{self, BoxFuture},
    stream,
};
use md5::{Digest as _, Md5};
use ring::digest;
use scp_client::v1::Problem;
use scp_cluster::{ByteStream, ClusterError, Consistency, chunks};
use scp_model::{
    Command, ImageId, Name, NodeId, ProjectId, ResourceId, Subject, Timestamp,
    annotation::AnnotationChange,
    command::{Access, ChangeImage, FillImage, ImageChange, RegisterImage},
    image::{Checksums, Firmware, IMAGE_BYTES_MAX, Image, ImageFormat, Pending, Visibility},
    volume::{Contents, Volume},
};
use scp_server::{
    Action, Code, Scope,
    errors::internal,
    routes::image::{About, action_for, bounded, may_be_here, upload_place, volume_may_be_here},
};
use scp_state::{NameScope, limits::MESSAGE_BYTES_MAX};
use tokio::{sync::OwnedSemaphorePermit, task::JoinHandle, time::Instant};

use super::{CONTAINER_FORMAT, DISK_FORMAT, declared::Declared, fields::FIRMWARE, find, find_own, status};
use crate::{Fault, Id, Os, Reply, Result, empty};

/// The resolution of a node's uptime, and the skew of its clock.
const UPTIME_SLACK_MS: u64 = 10_000;
/// How often a copy checks whether it can start, and whether its image still exists.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Less than a client's timeout of a minute.
const REPLICA_WAIT_MAX: Duration = Duration::from_secs(40);
/// Long enough for a server to restart.
const QUORUM_WAIT_MAX: Duration = Duration::from_secs(600);
static ZEROS: [u8; 1 << 20] = [0; 1 << 20];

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
        // A copy that inherits a class was checked with its volume.
        let inherits = |it: &ImageChange| matches!(it, ImageChange::ClassOf(volume) if os.state.class_of_copy(*volume).is_some());
        if pending != Pending::Queued && !changes.iter().any(inherits) {
            may_be_here(os, &About { id, project, name: name.clone(), visibility })?;
        }
        let (pending, changes) = (pending.clone(), changes.clone());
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

/// Whether the node that claimed an image is down, or has restarted since.
pub(super) fn is_abandoned(os: &Os, node: NodeId, since: Timestamp) -> bool {
    let live = os.cluster().live_nodes().remove(&node);
    let uptime_ms = live.and_then(|live| Some(live.uptime_s? * 1000 + live.heard_ms_ago));
    !os.state.nodes.get(&node).is_some_and(|node| node.is_up())
        || uptime_ms.is_some_and(|uptime| uptime + UPTIME_SLACK_MS < os.cluster().now().since_ms(since))
}

fn claim(os: &Os) -> Pending {
    Pending::Saving { node: os.cluster().node(), since: os.cluster().now() }
}

async fn progress(os: &mut Os, id: ImageId, from: Pending, to: Pending) -> Result<()> {
    let changes = vec![ImageChange::Progress { from, to }];
    os.commit(Command::ChangeImage(ChangeImage { id, changes }), None).await
}

struct Data {
    bytes: ByteStream,
    /// Raw is stored as it is; the other formats are detected again.
    format: ImageFormat,
}

/// Fed by an upload's stream.
struct Hashes {
    md5: Md5,
    sha512: digest::Context,
}

/// Stores the data of an image that this node has claimed.
struct Transfer {
    id: ImageId,
    claim: Pending,
    /// Of an upload, which can be repeated after a failure. A copy cannot.
    hashes: Option<Arc<Mutex<Hashes>>>,
    /// The stored file is not the uploaded one, so the hashes do not describe it.
    is_converted: bool,
    _place: OwnedSemaphorePermit,
}

impl Transfer {
    async fn run(self, mut os: Os, data: Result<Data>) -> Result<()> {
        let stored = async { self.store(&mut os, data?).await };
        let Err(fault) = stored.await else { return Ok(()) };
        let why = fault.message.chars().take(MESSAGE_BYTES_MAX / 4).collect();
        let to = if self.hashes.is_some() { Pending::Queued } else { Pending::Failed { why } };
        let released = loop {
            let released = progress(&mut os, self.id, self.claim.clone(), to.clone()).await;
            if !is_quorum_back(&mut os, &released).await {
                break released;
            }
        };
        if let Err(error) = released {
            tracing::info!(image = %self.id, %fault, %error, "the failure of an image's transfer is not recorded");
        }
        Err(fault)
    }

    async fn store(&self, os: &mut Os, data: Data) -> Result<()> {
        let (id, cluster) = (self.id, os.server.shared.cluster.clone());
        let bytes = os.permit.clone().guard(data.bytes);
        let taking = match data.format {
            ImageFormat::Raw => cluster.take_disk(id, bytes),
            ImageFormat::Qcow2 | ImageFormat::Iso => cluster.take_image(id, bytes),
        };
        let content = tokio::select! {
            content = taking => content.map_err(Problem::from)?,
            () = deleted(os, id) => return Err(Fault::new(410, "The image was deleted while its data arrived.")),
        };
        let firmware =
            match os.state.annotations(Subject::Image(id)).metadata.get(FIRMWARE).map(String::as_str) {
                Some("uefi") => Firmware::Uefi,
                Some(_) => Firmware::Bios,
                None => cluster.firmware(id).await.and_then(Result::ok).unwrap_or_default(),
            };
        let checksums = self.hashes.as_ref().filter(|_| !self.is_converted).map(|hashes| {
            let hashes = hashes.lock().unwrap_or_else(PoisonError::into_inner);
            let (md5, sha512) = (hashes.md5.clone().finalize(), hashes.sha512.clone().finish());
            Checksums { md5: HEXLOWER.encode(&md5), sha512: HEXLOWER.encode(sha512.as_ref()) }
        });
        let fill = FillImage {
            id,
            basis: self.claim.clone(),
            content,
            held_by: cluster.node(),
            firmware,
            checksums,
        };
        loop {
            let filled = os.commit(Command::FillImage(Box::new(fill.clone())), None).await;
            if !is_quorum_back(os, &filled).await {
                return filled;
            }
            if os.state.compute.images.get(&id).is_some_and(|image| image.content == fill.content) {
                return Ok(());
            }
        }
    }
}

/// Whether a step failed for lack of a quorum, and can be repeated now, so that an election does not waste a finished copy.
/// The step may have taken effect; the state then shows it.
pub(crate) async fn is_quorum_back(os: &mut Os, step: &Result<()>) -> bool {
    let deadline = Instant::now() + QUORUM_WAIT_MAX;
    while step.as_ref().is_err_and(|fault| fault.is(Code::NoQuorum)) && Instant::now() < deadline {
        tokio::time::sleep(POLL_INTERVAL).await;
        if os.refresh().await.is_ok() {
            return true;
        }
    }
    false
}

/// Resolves when the image no longer exists.
async fn deleted(os: &Os, id: ImageId) {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let snapshot = os.cluster().read(Consistency::Stale).await;
        if snapshot
            .is_ok_and(|it| it.state.index >= os.state.index && !it.state.compute.images.contains_key(&id))
        {
            return;
        }
    }
}

pub(super) async fn upload(mut os: Os, Id(id): Id, headers: HeaderMap, body: Body) -> Reply {
    let image = find_own(&os, &id)?.clone();
    if headers.get(header::CONTENT_TYPE).is_some_and(|it| it != "application/octet-stream") {
        return Err(Fault::new(415, "An image's data has the type application/octet-stream."));
    }
    let status = status(&os, &image);
    let Some(before) = image.pending.filter(|_| status != "saving") else {
        return Err(Fault::conflict(format!("Image {id} is {status}, and its data cannot be replaced.")));
    };
    let declared = os.state.annotations(Subject::Image(image.id));
    let declared = declared.attribute(CONTAINER_FORMAT).and(declared.attribute(DISK_FORMAT));
    let declared = declared.and_then(Declared::named).ok_or_else(|| {
        Fault::bad_request("Set the image's disk_format and container_format before its data.")
    })?;
    let Image { id, project, name, visibility, .. } = image;
    may_be_here(&os, &About { id, project, name, visibility })?;
    let place = upload_place(&os)?;
    let length = announced_size(&headers)?.map_or(1..=IMAGE_BYTES_MAX, |length| length..=length);
    let bytes =
        declared.check(Box::pin(bounded(body, length, os.server.shared.options.idle_timeout))).await?;
    let (format, is_converted) = (declared.stored, declared.is_converted);

    let hashes =
        Arc::new(Mutex::new(Hashes { md5: Md5::new(), sha512: digest::Context::new(&digest::SHA512) }));
    let transfer =
        Transfer { id, claim: claim(&os), hashes: Some(hashes.clone()), is_converted, _place: place };
    let bytes = Box::pin(bytes.inspect_ok(move |bytes| {
        let mut hashes = hashes.lock().unwrap_or_else(PoisonError::into_inner);
        hashes.md5.update(bytes);
        hashes.sha512.update(bytes);
    }));
    let task = tokio::spawn(async move {
        progress(&mut os, id, before, transfer.claim.clone()).await?;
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
    // As in /v1: it may be a copy of a volume, which readers do not see.
    if image.visibility == Visibility::Private {
        let through = if image.is_open_to(os.project) { os.project } else { image.project };
        os.may(Action::ImageManage, Scope::Project(through))?;
    }
    os.export(Subject::Image(image.id)).await?;
    let mut response = os.bytes(image.content.size_bytes, read_image(&os, image).await?);
    let md5 = image.checksums.as_ref().and_then(|it| HeaderValue::try_from(&it.md5).ok());
    response.headers_mut().extend(md5.map(|md5| (header::HeaderName::from_static("content-md5"), md5)));
    Ok(response)
}

async fn read_image(os: &Os, image: &Image) -> Result<ByteStream> {
    let manifest = os.cluster().image_piece(image, image.content.manifest).await.map_err(Problem::from)?;
    let (cluster, image) = (os.server.shared.cluster.clone(), Arc::new(image.clone()));
    let digests: Vec<_> = chunks(&manifest).collect();
    Ok(Box::pin(stream::iter(digests).then(move |wanted| {
        let (cluster, image) = (cluster.clone(), image.clone());
        async move { cluster.image_piece(&image, wanted).await.map_err(io::Error::other) }
    })))
}

/// What the copy of a volume has to look like.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Layout {
    /// Any format, and it may omit zeros at the end.
    Compact,
    /// Every byte of the volume.
    Raw,
}

/// A volume that no VM has opened equals its image, or is zeros, so no replica has to be read.
async fn read_volume(os: &Os, id: ResourceId, layout: Layout) -> Result<Data> {
    let (resource, volume) = os.resource::<Volume>("Volume", &id.to_string())?;
    os.may(Action::ResourceManage, resource.project.map_or(Scope::City, Scope::Project))?;
    volume_may_be_here(os, resource)?;
    os.look(Access::Content, Subject::Resource(resource.key())).await?;
    let is_untouched = os.state.storage.volumes.get(&id).is_some_and(|it| it.contents == Contents::Untouched);
    let (bytes, format): (ByteStream, _) = match volume.image.and_then(|id| os.state.compute.images.get(&id))
    {
        Some(image) if is_untouched && layout == Layout::Compact => {
            (read_image(os, image).await?, image.content.format)
        }
        None if is_untouched => {
            let mib = if layout == Layout::Raw { volume.size_mib } else { 1 };
            (Box::pin(stream::iter(0..mib).map(|_| Ok(Bytes::from_static(&ZEROS)))), ImageFormat::Raw)
        }
        Some(_) | None => (read_replica(os, id).await?, ImageFormat::Raw),
    };
    Ok(Data { bytes, format })
}

/// Waits a while for an earlier copy, and for a replica that is still being created: a new volume is `available` at once.
async fn read_replica(os: &Os, id: ResourceId) -> Result<ByteStream> {
    let is_new = os.state.storage.volumes.get(&id).is_some_and(|it| it.contents == Contents::Untouched);
    let deadline = Instant::now() + REPLICA_WAIT_MAX;
    loop {
        match os.cluster().read_volume(id).await {
            Ok((_, bytes)) => return Ok(bytes),
            Err(error)
                if Instant::now() < deadline && (is_new || matches!(error, ClusterError::VolumeBusy)) =>
            {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            Err(error) => return Err(Problem::from(error).into()),
        }
    }
}

/// Waits until the snapshot is complete.
async fn read_snapshot(os: &mut Os, id: ImageId) -> Result<Data> {
    while os.state.compute.images.get(&id).is_some_and(|image| status(os, image) == "saving") {
        tokio::time::sleep(POLL_INTERVAL).await;
        os.catch_up(0).await?;
    }
    let image = os.state.compute.images.get(&id).filter(|image| image.pending.is_none());
    let image = image.ok_or_else(|| Fault::conflict(format!("Snapshot {id} has failed or was deleted.")))?;
    Ok(Data { bytes: read_image(os, image).await?, format: image.content.format })
}

#[derive(Clone, Copy)]
enum Original {
    Volume(ResourceId, Layout),
    Snapshot(ImageId),
}

/// Registers an image of what the volume contains now. The returned task copies the data, whether it is awaited or not.
pub(crate) async fn start_copy(
    os: &mut Os,
    volume: ResourceId,
    mut new: NewImage,
    layout: Layout,
) -> Result<JoinHandle<Result<()>>> {
    new.changes.push(ImageChange::ClassOf(volume));
    start(os, Original::Volume(volume, layout), new).await
}

async fn start(os: &mut Os, original: Original, new: NewImage) -> Result<JoinHandle<Result<()>>> {
    let transfer = Transfer {
        id: new.id,
        claim: claim(os),
        hashes: None,
        is_converted: false,
        _place: upload_place(os)?,
    };
    let mut own = os.clone();
    // A task, so that a client that disconnects cannot leave a claim without a copy.
    let started = tokio::spawn(async move {
        let data: BoxFuture<'static, Result<Data>> = match original {
            Original::Volume(id, layout) => Box::pin(future::ok(read_volume(&own, id, layout).await?)),
            Original::Snapshot(id) => {
                let mut os = own.clone();
                Box::pin(async move { read_snapshot(&mut os, id).await })
            }
        };
        register(&mut own, new, transfer.claim.clone()).await?;
        let index = own.state.index;
        let copy = async move {
            let data = data.await;
            transfer.run(own, data).await
        };
        Ok::<_, Fault>((index, tokio::spawn(copy)))
    });
    let (index, copy) = started.await.map_err(|error| internal(&error.to_string()))??;
    os.catch_up(index).await?;
    Ok(copy)
}

/// An image of a server's disk. It is `saving` on return, and has the requirements of the disk's own image.
/// It gets its data from `snapshot`, if the caller has just taken one of that disk.
pub(crate) async fn from_volume(
    os: &mut Os,
    volume: ResourceId,
    snapshot: Option<ImageId>,
    name: &str,
    properties: BTreeMap<String, String>,
) -> Result<ImageId> {
    let (resource, spec) = os.resource::<Volume>("Volume", &volume.to_string())?;
    let annotations =
        AnnotationChange::default().display_name(Some(name.to_owned())).merge_metadata(properties);
    let mut new = NewImage::private(resource.project.unwrap_or(os.project), annotations);
    if let Some(base) = spec.image.and_then(|id| os.state.compute.images.get(&id)) {
        let (disk, memory) = (base.settings.min_disk_mib, base.settings.min_memory_mib);
        new.changes = vec![ImageChange::MinDiskMib(disk), ImageChange::MinMemoryMib(memory)];
    }
    new.changes.push(ImageChange::ClassOf(volume));
    let id = new.id;
    let original = snapshot.map_or(Original::Volume(volume, Layout::Compact), Original::Snapshot);
    start(os, original, new).await.map(|_| id)
}
