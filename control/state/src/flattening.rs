//! An encrypted volume copies the data of its image into its replicas, and then releases the image.
//!
//! ```text
//!   off ─a revert, or a request─▶ in progress ─every replica stands alone, and has a head's flush mark─▶ done
//! ```
//! # Guarantees
//! - The image exists until every replica is in sync and has all of its data.
//! - Afterwards an empty replica never counts as in sync: the volume has a [`Mark`], which only a resync gives to a new file.
//! - Releasing the image lifts no restriction on where the data may be.

use scp_model::{
    ProjectId, Rejection, ResourceId,
    compliance::residency::DataClass,
    image::Visibility,
    volume::{Flattening, Mark, Volume},
};

use crate::State;

impl State {
    /// Whether the volume may copy its image's data into its replicas. It must be encrypted, have an image,
    /// and already be subject to all of that image's data rules.
    fn may_flatten(&self, project: Option<ProjectId>, id: ResourceId, volume: &Volume) -> bool {
        let parts = project.map(|project| self.volume_parts(project, id, volume)).unwrap_or_default();
        let [own, image] = parts[..] else { return false };
        let is_free =
            image.class == Some(DataClass::Public) || !self.residency.projects.contains_key(&image.project);

        // The volume's data class must be at least as sensitive as the image's. A volume that declares none
        // qualifies, because it has its project's most sensitive class.
        let is_covered = own.class.is_none() || image.class.is_some_and(|class| Some(class) <= own.class);
        volume.is_encrypted && (is_free || own.project == image.project && is_covered)
    }

    /// Whether all replicas have the image's data, and the volume has not released the image yet.
    pub(crate) fn has_copied_image(&self, id: ResourceId) -> bool {
        let Some((volume, status)) = self.volume_with_status(id) else { return false };

        volume.flattening == Flattening::InProgress
            && status.fill.is_none()
            && status.reverting.is_none()
            && !status.replicas.is_empty()
            && status.replicas.values().all(|replica| replica.storage.is_standalone)
    }

    /// Whether the volume's flattening may become [`Flattening::Done`].
    pub fn may_release_image(&self, id: ResourceId) -> bool {
        self.has_copied_image(id)
            && self.storage.volumes.get(&id).is_some_and(|status| {
                status.mark > Mark::UNMARKED && status.replicas.keys().all(|node| status.is_current(*node))
            })
    }

    /// The flattening state of a volume after it is created or changed. A revert to a private image starts
    /// flattening, which copies the image's data into the replicas.
    pub(crate) fn next_flattening(
        &self,
        project: Option<ProjectId>,
        id: ResourceId,
        before: Option<&Volume>,
        asked: &Volume,
    ) -> Result<Flattening, Rejection> {
        if before.is_some_and(|before| asked.is_reverted_from(before)) {
            let image = asked.image.and_then(|image| self.compute.images.get(&image));
            let is_private = image.is_some_and(|image| image.visibility == Visibility::Private);
            let starts = is_private && self.may_flatten(project, id, asked);
            return Ok(if starts { Flattening::InProgress } else { Flattening::Off });
        }

        let is_allowed = match (before.map_or(Flattening::Off, |before| before.flattening), asked.flattening)
        {
            // Skip the flattening instead of refusing: the same request also encrypts the volume, which must
            // still succeed.
            (Flattening::Off, Flattening::InProgress) if !self.may_flatten(project, id, asked) => {
                return Ok(Flattening::Off);
            }
            (Flattening::Off, Flattening::InProgress) => true,
            (Flattening::InProgress, Flattening::Done) => self.may_release_image(id),
            (before, asked) => before == asked,
        };

        if !is_allowed {
            let why = "cannot be taken back, and ends when all replicas have the image's data";
            return Err(Rejection::Invalid { field: "flattening".into(), why: why.into() });
        }
        Ok(asked.flattening)
    }
}
