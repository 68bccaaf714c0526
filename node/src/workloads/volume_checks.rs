//! Keeps the base images of this node's replicas intact, and answers the requests about damaged or differing replicas.

use std::{io, sync::Arc, time::Duration};

use anyhow::{Context, Result, bail};
use scp_backend::requests::{CompareReplicas, Differences};
use scp_model::{Digest, Epoch, NodeId, ResourceId, volume::Contents};
use scp_vm::Images;
use scp_volume::{ImageNeed, Volumes, snapshots::Peer};

use crate::{
    consensus::{machine::Published, proposer::Proposer},
    startup::services::Service,
};

/// Interval between two checks for base images that need repair. It gives a replica time to notice the
/// previous repair and to report that.
const INTERVAL: Duration = Duration::from_secs(6);

/// The service that computes checksums for the base images of cloned volumes, and repairs an image when a
/// replica finds damage in it.
pub(crate) struct ImageRepair {
    published: Published,
    images: Arc<Images>,
    volumes: Arc<Volumes>,
    pause: Duration,
}

impl ImageRepair {
    pub(crate) fn new(published: Published, images: Arc<Images>, volumes: Arc<Volumes>) -> Self {
        Self { published, images, volumes, pause: INTERVAL }
    }

    /// Returns the epoch of this node's replica and the digest of its base image. Both are read from the same
    /// state snapshot, because a revert to another image changes both.
    fn clone_of(&self, volume: ResourceId) -> Option<(Epoch, Digest)> {
        let state = self.published.state();
        let replica = state.storage.volumes.get(&volume)?.replicas.get(&self.volumes.node())?;
        let image = state.compute.images.get(&state.base_image_of(volume)?)?;
        Some((replica.epoch, image.content.digest))
    }

    async fn maintain(&self, volume: ResourceId, need: ImageNeed) -> Result<()> {
        let Some((epoch, digest)) = self.clone_of(volume) else { return Ok(()) };
        let is_wanted = || self.clone_of(volume) == Some((epoch, digest));
        let attempt = || {
            let paths = self.volumes.paths().clone();
            let bases = self.images.bases();
            scp_host::background::detached(Self::NAME, move || {
                scp_volume::maintain_image(&paths, &bases, volume, epoch, digest, need)
            })
        };

        if attempt().await.is_ok() || !is_wanted() {
            return Ok(());
        }

        // Verify the stored image. If it cannot be rebuilt from its chunks, it is removed, and the agent fetches it again.
        if let Err(error) = self.images.verify_base(digest).await {
            tracing::warn!(%volume, %error, "the stored image cannot be rebuilt");
        }

        let outcome = attempt().await;
        if is_wanted() { Ok(outcome?) } else { Ok(()) }
    }
}

impl Service for ImageRepair {
    const NAME: &str = "image-repair";
    /// The retry delay is long, because each attempt reads a whole image.
    const RETRY_PAUSE_MAX: Duration = Duration::from_secs(60);
    const DEADLINE: Duration = Duration::from_secs(7 * 24 * 3600);

    async fn reconcile(&mut self) -> Result<()> {
        let mut outcome = Ok(());
        for (need, volume) in self.volumes.image_needs() {
            // Check again: an earlier iteration may have repaired the same image for another volume.
            if self.volumes.image_needs().contains(&(need, volume)) {
                let result = self.maintain(volume, need).await;
                outcome = outcome
                    .and(result.with_context(|| format!("cannot verify the image of volume {volume}")));
            }
        }

        self.pause = if outcome.is_ok() { INTERVAL } else { Self::RETRY_PAUSE_MAX };
        outcome
    }

    async fn wait(&mut self) {
        tokio::time::sleep(self.pause).await;
    }
}

pub(crate) async fn compare(
    volumes: &Volumes,
    proposer: &Proposer,
    request: &CompareReplicas,
) -> Result<Option<Differences>> {
    let CompareReplicas { volume, revision, offset } = *request;
    let before = proposer.published.state();
    let status = before.storage.volumes.get(&volume).context("the volume does not exist")?;
    let peer = |node: NodeId| Some((node, before.nodes.get(&node)?.profile.mesh_address.ip()));
    let peers: Vec<Peer> =
        status.in_sync().filter(|node| status.is_current(*node)).filter_map(peer).collect();
    let (offsets, next) = match volumes.compare_replicas(volume, &peers, offset).await {
        Err(error) if error.kind() == io::ErrorKind::Unsupported => return Ok(None),
        compared => compared?,
    };

    if offsets.is_empty() {
        return Ok(Some((offsets, next)));
    }

    let after = proposer.published.state();
    let current = after.storage.volumes.get(&volume);
    if current.is_none_or(|current| current.revision != revision || current.head != status.head) {
        bail!("its head or its replicas changed meanwhile");
    }

    if status.head.is_none() && status.contents == Contents::MayDiffer {
        bail!("it has not been opened since a crash; start its VM");
    }

    Ok(Some((offsets, next)))
}
