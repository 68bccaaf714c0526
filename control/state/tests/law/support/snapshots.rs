//! Script lines for snapshots in the replicas.

use scp_model::{
    Actor, Command, ImageId, Kind, Report,
    command::{CreateImage, ImageChange, RegisterImage},
    fact::ReportBatch,
    image::Pending,
    volume::snapshot::{RevertFault, SnapshotOwner, SnapshotReport},
};

use super::{Line, World, resources, words};

/// Parses `instant IMAGE VOLUME STEP`. STEP is `begin`, `taken`, `claim` or `sized`; for a revert, `checked`,
/// `full` or `reverted`. The reporting node is the head's, or else `a`.
pub(super) fn command(world: &mut World, line: &Line<'_>, root: Actor) -> Option<(Command, Actor)> {
    let volume = (line.verb == "instant").then(|| resources::id(world, Kind::Volume, line.subject(1)))?;
    let CreateImage { id: image, project, name, visibility, .. } = words::create_image(world, line);
    let status = world.state.storage.volumes[&volume].clone();
    let id = status.reverting.map_or(ImageId::from_u128(!image.0.as_u128()), |it| it.id);
    let (head, node) = (status.epoch, status.head.map_or(world.node("a"), |it| it.node));
    let report = match line.subject(2) {
        "begin" => SnapshotReport::Begin(SnapshotOwner::Unclaimed),
        "taken" => SnapshotReport::Taken { head, holders: [node].into() },
        "sized" => SnapshotReport::Sized { saved_mib: 3 },
        "checked" => SnapshotReport::RevertChecked { head },
        "full" => SnapshotReport::RevertFailed { head, fault: RevertFault::NoSpace },
        "reverted" => SnapshotReport::Reverted { head },
        "claim" => {
            let (pending, changes) = (Pending::InReplicas, vec![ImageChange::Snapshot { volume, id }]);
            let register = RegisterImage { id: image, project, name, visibility, pending, changes };
            return Some((Command::RegisterImage(Box::new(register)), root));
        }
        other => panic!("{other} is no step of a snapshot"),
    };

    Some((
        Command::Report(ReportBatch { node, reports: vec![Report::Snapshot { volume, id, report }] }),
        Actor::Node(node),
    ))
}
