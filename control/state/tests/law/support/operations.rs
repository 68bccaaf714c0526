//! Script lines for operations. `epoch=old` stands for a runner that was replaced.

use scp_model::{
    Actor, Command, Epoch, OperationId,
    command::CreateImage,
    operation::{
        ChangeOperation, CopyImage, CopySource, OperationChange, OperationError, OperationFence, Work,
    },
};

use super::{Line, World, words};

fn id_and_epoch(world: &mut World, line: &Line<'_>, name: &str) -> (OperationId, Epoch) {
    let id = OperationId::from_u128(world.number("operation", name));
    let current = world.state.operations.get(id).filter(|_| line.setting("epoch").is_none());
    (id, current.map_or(Epoch(1), |it| it.epoch))
}

/// `step-of=OPERATION` on any command, and `last=yes`.
pub(super) fn fence(world: &mut World, line: &Line<'_>) -> Option<OperationFence> {
    let (operation, epoch) = id_and_epoch(world, line, line.setting("step-of")?);
    Some(OperationFence { operation, epoch, is_last: line.setting("last").is_some(), publishes: false })
}

/// `operation NAME start`, or with `assign`, `claim`, `fail` or `cancel`; `runner=` is the node a by default.
pub(super) fn command(world: &mut World, line: &Line<'_>, root: Actor) -> Option<(Command, Actor)> {
    let (id, epoch) = (line.verb == "operation").then(|| id_and_epoch(world, line, line.subject(0)))?;
    let CreateImage { id: image, project, name, visibility, .. } = words::create_image(world, line);
    let source = CopySource::Volume(Default::default());
    let work = Work::CopyImage(CopyImage { image, project, name, visibility, firmware: None, source });
    let (subject, runner) = (work.subject(), world.node(line.setting("runner").unwrap_or("a")));
    let (change, actor) = match line.subject(1) {
        "start" => (OperationChange::Start { work, runner }, root),
        "assign" => (OperationChange::Assign { epoch, runner }, words::actor(world, "leader:a")),
        "claim" => (OperationChange::Claim { epoch, runner }, Actor::Node(runner)),
        "fail" => {
            (OperationChange::Fail { epoch, runner, error: OperationError::NoRunner }, Actor::Node(runner))
        }
        "cancel" => (OperationChange::Cancel, root),
        other => panic!("{other} is no change of an operation"),
    };
    Some((Command::ChangeOperation(Box::new(ChangeOperation { id, subject, change })), actor))
}
