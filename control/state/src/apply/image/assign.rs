//! Assigns an image replica to a node, or unassigns it, for the scheduler.

use scp_model::{
    EventKind, Subject,
    command::AssignImage,
    compliance::holding::Holding,
    image::{Image, ReplicaStatus},
    texts,
};

use crate::{
    apply::{
        Change, Effect, Verdict,
        check::{stale, unfit},
    },
    derived, feasibility,
};

impl Effect for AssignImage {
    /// Assigning a node on which the replica failed retries the fetch.
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let Some(image) = change.state.compute.images.get(&self.image) else {
            return Err(stale(format!("{} is gone", Subject::Image(self.image))));
        };
        let Some(node) = change.state.nodes.get(&self.node) else {
            return Err(stale(format!("{} is gone", Subject::Node(self.node))));
        };
        if image.pending.is_some() {
            return Err(stale(format!("image {} has no data", image.name)));
        }

        let project = image.owner();
        let kind = match (self.wanted, image.replicas.get(&self.node)) {
            (true, Some(ReplicaStatus::Assigned | ReplicaStatus::Held)) | (false, None) => return Ok(()),
            (true, None | Some(ReplicaStatus::Failed { .. })) => {
                if let Some(obstacle) = feasibility::obstacle_of_image(change.state, self.image, node) {
                    return Err(unfit(texts::named_image(&image.name), node, obstacle));
                }
                image_mut(change, self).replicas.insert(self.node, ReplicaStatus::Assigned);
                change.state.begin_holding(Holding::Image(self.image), self.node);
                EventKind::ImageAssigned { node: self.node }
            }
            (false, Some(_)) => {
                if image.holders().eq([self.node]) && !scp_mutant::on("only-copy-dropped") {
                    return Err(stale(format!("node {} has the only copy", node.profile.name)));
                }
                image_mut(change, self).replicas.remove(&self.node);
                EventKind::ImageUnassigned { node: self.node }
            }
        };

        derived::settle_copy(change.state, self.image, self.node);
        change.event(Subject::Image(self.image), project, kind);
        Ok(())
    }
}

fn image_mut<'a>(change: &'a mut Change<'_>, assign: &AssignImage) -> &'a mut Image {
    change.state.compute.images.get_mut(&assign.image).expect("the image was found above")
}
