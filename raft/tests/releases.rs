//! Tests two releases in one group, where the older cannot read everything that the newer writes.

mod common;

use common::{Group, NEW, small, whole_log};
use scp_model::NodeId;
use scp_raft::{Role, StartError, sim::Loss};

const THREE: NodeId = NodeId(3);

fn new(text: &str) -> String {
    String::from_utf8([NEW, text.as_bytes()].concat()).expect("it is text")
}

#[tokio::test(start_paused = true)]
async fn a_node_that_does_not_know_a_command_stops_before_it_and_goes_on_with_the_newer_program() {
    let mut group = Group::of(2, whole_log).await;
    group.old.insert(THREE);
    group.add_learner(THREE).await;
    group.write("known").await.expect("a majority is up");
    group.write(&new("unknown")).await.expect("a majority is up");
    let stopped = group.until(THREE, "stops", |status| status.role == Role::Stopped).await;
    assert_eq!(stopped.read_only.as_deref(), Some("install the new program"));
    assert_eq!(group.member(THREE).view.commands(), [b"known"], "what stands before it was applied");

    let disk = group.kill(THREE, Loss::Nothing);
    let again = group.try_boot(THREE, disk.crash(Loss::Nothing)).await;
    assert!(matches!(again, Err(StartError::TooNew(_))), "{again:?}");

    group.old.clear();
    group.boot(THREE, disk.crash(Loss::Nothing)).await;
    group.agree(&["known".into(), new("unknown")]).await;
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_that_a_node_does_not_know_leaves_its_own_in_place() {
    let mut group = Group::of(2, small).await;
    group.old.insert(THREE);
    group.add_learner(THREE).await;
    let mut commands = group.fill(0, 10).await;
    group.until(THREE, "has them", |status| status.applied >= 10).await;
    group.raft(THREE).compact().await.expect("the disk has room");
    let disk = group.kill(THREE, Loss::Nothing);
    // Remove the node, so that the leader retains no log entries for it.
    let leader = group.leader().await;
    group.raft(leader).remove(THREE).await.expect("it does not vote");

    group.write(&new("unknown")).await.expect("a majority is up");
    commands.push(new("unknown"));
    commands.extend(group.fill(10, 3000).await);
    group.raft(leader).compact().await.expect("the disk has room");

    group.boot(THREE, disk).await;
    group.raft(leader).add_learner(THREE).await.expect("the leader adds it");
    group.until(THREE, "stops", |status| status.role == Role::Stopped).await;
    let disk = group.kill(THREE, Loss::Nothing);
    // The node's own snapshot still opens with the older release.
    group.boot(THREE, disk.crash(Loss::Nothing)).await;
    assert_eq!(group.member(THREE).view.commands().len(), 10);
    group.kill(THREE, Loss::Nothing);

    group.old.clear();
    group.boot(THREE, disk.crash(Loss::Nothing)).await;
    group.agree(&commands).await;
}
