//! Tests the takeover of an operation, and what becomes of the data of its runners.

#[path = "../../scheduler/tests/town/mod.rs"]
mod town;

use scp_agent::{Agent, Standing};
use scp_model::{
    Command, Digest, Fact, ImageId, Op, OperationId,
    command::AssignImage,
    image::Visibility,
    operation::{ChangeOperation, CopyImage, CopySource, OperationChange, Work},
};
use town::Town;

const OPERATION: OperationId = OperationId(COPY.0);
const COPY: ImageId = ImageId::from_u128(1 << 64);

/// A city in which `n2` runs an operation.
fn town() -> Town {
    let mut town = Town::of(&["n1", "n2", "n3"]);
    town.image("cirros", "n1");

    let work = Work::CopyImage(CopyImage {
        is_standalone: false,
        image: COPY,
        project: town.state.compute.images[&town.image_id("cirros")].project,
        name: town::name("copy"),
        visibility: Visibility::Private,
        firmware: None,
        source: CopySource::Volume(Default::default()),
    });

    let (subject, change) = (work.subject(), OperationChange::Start { work, runner: town.node("n2") });
    town.lead(Command::ChangeOperation(Box::new(ChangeOperation { id: OPERATION, subject, change })))
        .expect("it starts");
    town
}

/// Runs the scheduler, and returns whether it has replaced `n2` as the operation's runner.
fn is_replaced(town: &mut Town) -> bool {
    town.schedule(town.node("n1"));
    town.state.operations.running[&OPERATION].runner != town.node("n2")
}

#[test]
fn a_runner_that_is_lost_or_commits_nothing_is_replaced() {
    let mut lost = town();
    lost.kill("n2");
    assert!(is_replaced(&mut lost));

    let mut town = town();
    town.pass_ms(4 * 60_000);
    assert!(!is_replaced(&mut town));
    town.pass_ms(2 * 60_000);
    assert!(is_replaced(&mut town));
}

#[test]
fn a_runner_keeps_its_uncommitted_copy_until_another_node_takes_over() {
    let mut town = town();
    let mut agent = Agent::new(town.node("n2"));
    agent.observed(vec![Fact::ImageHeld { image: COPY }]);
    let mut removes_after_a_minute = |town: &mut Town| {
        town.pass_ms(60_000);
        agent.plan(&town.state, Standing::CaughtUp, town.now).ops.contains(&Op::RemoveImage { image: COPY })
    };
    assert!(!(0..3).any(|_| removes_after_a_minute(&mut town)));

    town.pass_ms(3 * 60_000);
    assert!(is_replaced(&mut town));
    assert!(removes_after_a_minute(&mut town));
}

#[test]
fn the_data_of_a_fenced_runner_never_counts_as_a_replica() {
    let mut town = town();
    let (image, node) = (town.image_id("cirros"), town.node("n2"));
    town.lead(Command::AssignImage(AssignImage { image, node, wanted: true })).expect("it fits");
    for (digest, is_replica) in
        [(town.state.compute.images[&image].content.digest, true), (Digest([1; 32]), false)]
    {
        let mut agent = Agent::new(node);
        agent.observed(vec![Fact::ImageHeld { image }, Fact::ImageDigest { image, digest }]);
        let plan = agent.plan(&town.state, Standing::CaughtUp, town.now);
        assert_eq!(format!("{plan:?}").contains("ImageHeld"), is_replica, "{plan:?}");
        assert_eq!(plan.ops.contains(&Op::RemoveImage { image }), !is_replica);
    }
}
