//! Copies volumes into new images, as steps of an [operation](crate::operation).
//!
//! ```text
//! open each volume, which fixes its contents ─▶ register the images as `saving` ─▶ fill each, or record its failure
//! ```
//! A new attempt keeps the complete images, and records a failure in the others: their volumes may have changed since.

use std::time::Duration;

use axum::body::Bytes;
use futures::{StreamExt, future::join_all, stream};
use scp_api_core::{
    authorize::{Action, Scope},
    run::Run,
    slots::Slot,
    upload::upload_place,
};
use scp_backend::{ByteStream, ClusterError};
use scp_client::v1::Problem;
use scp_model::{
    ImageId, ResourceId, Subject,
    command::{Access, ImageChange},
    image::{Image, ImageFormat, Pending},
    volume::{Volume, snapshot::SnapshotOwner},
};
use scp_operations::admission::image::{copy_keeps_policy, volume_may_be_here};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::data::{Data, NewImage, POLL_INTERVAL, Transfer, claim, read_image, register};
use crate::{
    Fault, Os, Result, Steps,
    operation::created_before,
    volume::{self, is_untouched},
};

/// Maximum wait for a replica. It is less than a client's timeout of a minute.
const REPLICA_WAIT_MAX: Duration = Duration::from_secs(40);
static ZEROS: [u8; 1 << 20] = [0; 1 << 20];

/// The layout that the copy of a volume must have.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Layout {
    /// The image may have any format, and may omit the volume's trailing zeros.
    Compact,
    /// Every byte of the volume.
    Raw,
    /// Reuses the data of the given image, which the same operation copies from the same volume, so that the
    /// volume is read only once.
    Like(ImageId),
}

#[derive(Serialize, Deserialize)]
pub(crate) struct VolumeCopy {
    volume: ResourceId,
    pub(crate) image: NewImage,
    layout: Layout,
    /// The pending state that reserves the image for this copy. All attempts use the same value; outdated
    /// attempts are fenced by the operation's epoch instead.
    claim: Pending,
}

impl VolumeCopy {
    pub(crate) fn new(os: &Os, volume: ResourceId, mut image: NewImage, layout: Layout) -> Self {
        image.changes.push(ImageChange::ClassOf(volume));
        Self { volume, image, layout, claim: claim(os) }
    }

    /// Starts an operation that makes only this copy. Returns once the image is registered and later writes
    /// to the volume cannot affect its contents.
    pub(crate) async fn start(self, os: &mut Os) -> Result<ImageId> {
        let name = self.image.annotations.display_name.clone().unwrap_or_default();
        let subject = volume::subject(self.volume);
        Steps::Images(vec![self]).start(os, subject, &name).await.map(ImageId)
    }

    /// Creates the image as a snapshot in the volume's replicas. If they cannot hold a snapshot, starts a full copy instead.
    pub(crate) async fn snapshot(self, os: &mut Os) -> Result<ImageId> {
        if self.try_snapshot(os).await? { Ok(self.image.id) } else { self.start(os).await }
    }

    /// Registers the image as a snapshot in the volume's replicas. Returns false if the replicas cannot hold a snapshot.
    pub(crate) async fn try_snapshot(&self, os: &mut Os) -> Result<bool> {
        let volume = self.volume;
        let mut image = self.image.clone();
        os.may(Action::ResourceManage, Scope::Project(self.image.project))?;
        os.may(Action::ImageManage, Scope::Project(self.image.project))?;
        os.may_read(Access::Content, volume::subject(volume)).await?;
        copy_keeps_policy(os, volume, self.image.project).await?;

        let taken = os
            .cluster()
            .take_snapshot(None, &[volume], SnapshotOwner::Unclaimed)
            .await
            .map_err(Problem::from)?;
        let Some(taken) = taken else { return Ok(false) };

        os.catch_up(0).await?;
        os.look(Access::Content, volume::subject(volume)).await?;

        // Apply the `Snapshot` change first. It sets the image's source, and would otherwise overwrite the
        // source that identifies a clone's temporary image.
        image.changes.insert(0, ImageChange::Snapshot { volume, id: taken.id });
        register(os, image, Pending::InReplicas).await?;
        Ok(true)
    }

    pub(crate) fn is_resumed(&self, run: &Run) -> bool {
        created_before(run).contains(&Subject::Image(self.image.id))
    }

    fn awaits_data(&self, os: &Os) -> bool {
        os.state
            .compute
            .images
            .get(&self.image.id)
            .is_some_and(|image| image.pending.as_ref() == Some(&self.claim))
    }

    /// Reads the volume's data. A volume that no VM has opened equals its image or is zeros, so no replica
    /// has to be read.
    async fn read(&self, os: &Os, run: &Run) -> Result<Data> {
        if self.is_resumed(run) {
            // Discard what an earlier attempt stored, because it may be incomplete.
            os.cluster().discard_image(self.image.id).await.map_err(Problem::from)?;
        }
        if let Layout::Like(other) = self.layout {
            let image = find_complete(os, other)?;
            return Ok(Data {
                bytes: run.counted(read_image(os, image).await?),
                format: image.content.format,
            });
        }

        run.is_first_attempt()?;
        let (resource, volume) = os.resource::<Volume>("Volume", &self.volume.to_string())?;
        os.may(Action::ResourceManage, resource.project.map_or(Scope::City, Scope::Project))?;
        volume_may_be_here(os, resource)?;
        copy_keeps_policy(os, self.volume, self.image.project).await?;
        os.look(Access::Content, Subject::Resource(resource.key())).await?;

        let base = volume.image.and_then(|id| os.state.compute.images.get(&id));
        let (bytes, format): (ByteStream, _) = match base {
            Some(image)
                if image.pending.is_none()
                    && is_untouched(os, self.volume)
                    && self.layout == Layout::Compact =>
            {
                (read_image(os, image).await?, image.content.format)
            }
            None if is_untouched(os, self.volume) => {
                let mib = if self.layout == Layout::Raw { volume.size_mib } else { 1 };
                (Box::pin(stream::iter(0..mib).map(|_| Ok(Bytes::from_static(&ZEROS)))), ImageFormat::Raw)
            }
            Some(_) | None => (self.read_replica(os).await?, ImageFormat::Raw),
        };
        Ok(Data { bytes: run.counted(bytes), format })
    }

    /// Reads the volume from a replica. Waits a while if an earlier copy is using it, or if it is still being
    /// created: a new volume is reported as `available` immediately.
    async fn read_replica(&self, os: &Os) -> Result<ByteStream> {
        let may_appear = is_untouched(os, self.volume);
        let deadline = Instant::now() + REPLICA_WAIT_MAX;
        loop {
            match os.cluster().read_volume(self.volume).await {
                Ok((_, bytes)) => return Ok(bytes),
                Err(error)
                    if Instant::now() < deadline
                        && (may_appear || matches!(error, ClusterError::VolumeBusy)) =>
                {
                    sleep(POLL_INTERVAL).await;
                }
                Err(error) => return Err(Problem::from(error).into()),
            }
        }
    }

    fn transfer(&self) -> Transfer {
        Transfer::of_copy(self.image.id, self.image.project, self.claim.clone())
    }
}

fn find_complete(os: &Os, id: ImageId) -> Result<&Image> {
    let image = os.state.compute.images.get(&id).filter(|image| image.pending.is_none());
    image.ok_or_else(|| Fault::conflict(format!("Snapshot {id} has failed or was deleted.")))
}

/// Volume copies in progress, whose images are registered but still need their data.
pub(crate) struct Copying<'a> {
    copies: &'a [VolumeCopy],
    opened: Vec<(Transfer, Result<Data>)>,
    _place: Option<Slot>,
}

impl<'a> Copying<'a> {
    pub(crate) async fn begin(os: &mut Os, run: &Run, copies: &'a [VolumeCopy]) -> Result<Self> {
        // A resumed copy was already accepted, so do not refuse it for lack of an upload slot.
        let is_resumed = copies.iter().any(|copy| copy.is_resumed(run));
        let place = upload_place(os, copies.first().map(|copy| copy.image.project).into());
        let place = if is_resumed { place.ok() } else { Some(place?) };

        let mut opened = Vec::new();
        for copy in copies {
            // `fill` reads such a copy later, when the image that it reuses is complete.
            if matches!(copy.layout, Layout::Like(_)) {
                continue;
            }

            if !copy.is_resumed(run) {
                let data = copy.read(os, run).await?;
                opened.push((copy.transfer(), Ok(data)));
            } else if copy.awaits_data(os) {
                // For a resumed copy the client already has its response, so keep a read error to report it
                // in the image's status.
                let data = copy.read(os, run).await;
                opened.push((copy.transfer(), data));
            }
        }

        for (at, copy) in copies.iter().enumerate() {
            if copy.is_resumed(run) {
                continue;
            }

            let registered = register(os, copy.image.clone(), copy.claim.clone()).await;
            if registered.is_err() && run.record().is_none() {
                for earlier in &copies[..at] {
                    // Ignore a failed cleanup: the image stays visible, so its owner can delete it.
                    let _ = super::delete(os, earlier.image.id).await;
                }
            }
            registered?;
        }

        let volumes = copies.iter().filter_map(|copy| os.state.spec_of::<Volume>(copy.volume));
        run.expect_bytes(volumes.map(|volume| volume.size_mib << 20).sum());
        Ok(Self { copies, opened, _place: place })
    }

    /// Succeeds if all images are complete. The failure of one does not stop the others.
    pub(crate) async fn fill(self, os: &mut Os, run: &Run) -> Result<()> {
        let transfers: Vec<_> =
            self.opened.into_iter().map(|(transfer, data)| transfer.run(os.clone(), data)).collect();
        let mut outcomes = join_all(transfers).await;
        os.catch_up(0).await?;

        for copy in self.copies {
            if matches!(copy.layout, Layout::Like(_)) && copy.awaits_data(os) {
                let data = copy.read(os, run).await;
                outcomes.push(copy.transfer().run(os.clone(), data).await);
                os.catch_up(0).await?;
            }
            outcomes.push(find_complete(os, copy.image.id).map(drop));
        }

        outcomes.into_iter().collect()
    }
}
