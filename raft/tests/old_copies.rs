//! Tests servers whose disks were restored from an older copy: no acknowledged write is lost, and all nodes agree.

mod common;

use std::{collections::BTreeSet, time::Duration};

use common::{Group, small, whole_log};
use scp_model::NodeId;
use scp_raft::{
    Config, OldCopy, Role,
    sim::{Loss, MemDisk},
};
use tokio::time::sleep;

const SOME: Duration = Duration::from_secs(20);

/// Writes lines 0 to 80 on three nodes. Returns a follower's disk as of line 20, and `[that follower, the other, the leader]`.
async fn copied(tune: fn(&mut Config)) -> (Group, MemDisk, [NodeId; 3], Vec<String>) {
    let group = Group::of(3, tune).await;
    let mut lines = group.fill(0, 20).await;
    let leader = group.leader().await;
    let followers: Vec<NodeId> = group.members.keys().copied().filter(|&node| node != leader).collect();
    let copy = group.member(followers[0]).disk.fork(Loss::Nothing);
    lines.extend(group.fill(20, 80).await);

    let last = group.member(leader).status().last_log;
    group.until(followers[0], "has all", |status| status.applied >= last).await;
    (group, copy, [followers[0], followers[1], leader], lines)
}

fn nobody_leads(group: &Group) -> bool {
    group.members.values().all(|member| member.status().role != Role::Leader)
}

fn said_of(group: &Group, by: NodeId, copy: NodeId) -> Option<OldCopy> {
    group.raft(by).old_copies().into_iter().find(|old| old.node == copy)
}

#[tokio::test(start_paused = true)]
async fn an_old_copy_is_brought_level_and_named_by_all() {
    for tune in [small as fn(&mut Config), whole_log] {
        let (mut group, copy, [old, other, leader], mut lines) = copied(tune).await;
        drop(group.kill(old, Loss::Nothing));
        group.boot(old, copy).await;
        group.raft(old).takes_part().await;

        for by in [old, other, leader] {
            let said = said_of(&group, by, old).expect("it is named");
            assert!(said.is_level, "{said:?}");
        }
        lines.push("after".into());
        group.write("after").await.expect("all are up");
        group.agree(&lines).await;

        // The resynced node counts towards the quorum again.
        drop(group.kill(other, Loss::Nothing));
        lines.push("later".into());
        group.write("later").await.expect("two of three are up");
        group.agree(&lines).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_peer_that_missed_the_end_of_a_resync_learns_of_it_later() {
    let (mut group, copy, [old, other, leader], _) = copied(whole_log).await;
    drop(group.kill(old, Loss::Nothing));
    // Slow the disk down, so that the resync lasts long enough to cut a link in the middle of it.
    copy.set_delay(Duration::from_millis(20));
    group.boot(old, copy).await;

    while said_of(&group, other, old).is_none() {
        sleep(Duration::from_millis(1)).await;
    }
    group.switch.cut(old, other);
    group.raft(old).takes_part().await;
    assert!(said_of(&group, other, old).is_some_and(|said| !said.is_level), "the report did not arrive");

    group.switch.heal();
    sleep(SOME).await;

    for by in [old, other, leader] {
        assert!(said_of(&group, by, old).is_some_and(|said| said.is_level), "as {by} sees it");
    }
}

#[tokio::test(start_paused = true)]
async fn with_another_node_off_an_old_copy_elects_nobody_who_lacks_what_was_acknowledged() {
    let mut group = Group::of(3, whole_log).await;
    let mut lines = group.fill(0, 20).await;
    let leader = group.leader().await;
    let [copied, absent] = *group.members.keys().copied().filter(|&node| node != leader).collect::<Vec<_>>()
    else {
        panic!("three")
    };

    let copy = group.member(copied).disk.fork(Loss::Nothing);
    let absent_disk = group.kill(absent, Loss::Nothing);
    lines.extend(group.fill(20, 80).await);

    // Stop the leader, which has all entries, and start the restored node and the one that was absent.
    let leader_disk = group.kill(leader, Loss::Nothing);
    drop(group.kill(copied, Loss::Nothing));
    group.boot(absent, absent_disk).await;
    group.boot_copy(copied, copy).await;
    sleep(SOME).await;
    assert!(nobody_leads(&group), "60 acknowledged lines would be gone");

    // Observe several rounds of the restored node's queries, each slowed by the latency.
    group.switch.set_latency(Duration::from_millis(20));
    sleep(Duration::from_secs(2)).await;

    for _ in 0..400 {
        let said = said_of(&group, absent, copied).expect("it is named");
        assert!(!said.is_level, "whenever it is asked: {said:?}");
        sleep(Duration::from_millis(5)).await;
    }

    group.switch.set_latency(Duration::ZERO);
    group.boot(leader, leader_disk).await;
    group.write("after").await.expect("all are up");
    lines.push("after".into());
    group.agree(&lines).await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_restarted_still_knows_what_others_confirmed() {
    let (mut group, copy, [old, other, leader], mut lines) = copied(whole_log).await;
    sleep(SOME).await;
    drop(group.kill(old, Loss::Nothing));

    let absent_disk = group.kill(other, Loss::Nothing);
    let leader_disk = group.kill(leader, Loss::Nothing);
    group.boot(leader, leader_disk).await;
    group.boot(old, copy).await;
    sleep(SOME).await;
    assert!(nobody_leads(&group), "whoever is off may know of a later leader");

    let said = said_of(&group, leader, old).expect("it is named");
    assert!(!said.is_level && said.confirmed > Some(said.has), "{said:?}");

    group.boot(other, absent_disk).await;
    group.write("after").await.expect("all are up");
    lines.push("after".into());
    group.agree(&lines).await;
}

#[tokio::test(start_paused = true)]
async fn an_old_copy_that_restarts_while_it_is_brought_level_is_still_one() {
    let (mut group, copy, [old, other, leader], _) = copied(whole_log).await;
    drop(group.kill(old, Loss::Nothing));

    let absent = group.kill(other, Loss::Nothing);
    group.boot(old, copy).await;
    sleep(SOME).await;

    // Also stop the leader, the only node that told the restored node that its log is outdated.
    let copy = group.kill(old, Loss::Nothing);
    drop(group.kill(leader, Loss::Nothing));
    group.boot(other, absent).await;
    group.boot(old, copy).await;
    sleep(SOME).await;
    assert!(nobody_leads(&group));
}

#[tokio::test(start_paused = true)]
async fn a_copy_that_is_complete_takes_part_at_once() {
    let (mut group, _, [moved, other, _], mut lines) = copied(whole_log).await;
    let disk = group.kill(moved, Loss::Nothing);
    group.boot_copy(moved, disk).await;
    group.raft(moved).takes_part().await;
    assert_eq!(said_of(&group, other, moved), None, "nothing is missing");

    lines.push("after".into());
    group.write("after").await.expect("all are up");
    group.agree(&lines).await;
}

#[tokio::test(start_paused = true)]
async fn a_whole_group_that_was_put_back_goes_on_from_the_newest_copy() {
    let mut group = Group::of(3, whole_log).await;
    let mut lines = group.fill(0, 20).await;
    let nodes: Vec<NodeId> = group.members.keys().copied().collect();
    let mut copies = Vec::new();
    for (at, node) in nodes.iter().enumerate() {
        copies.push((*node, group.member(*node).disk.fork(Loss::Nothing)));
        lines.extend(group.fill(20 + 10 * at, 30 + 10 * at).await);
    }
    nodes.iter().for_each(|node| drop(group.kill(*node, Loss::Nothing)));

    for (node, copy) in copies {
        group.boot_copy(node, copy).await;
    }
    group.write("after").await.expect("all are up");
    group.agree(&lines[..40]).await;
}

#[tokio::test(start_paused = true)]
async fn the_only_voter_does_not_go_back_behind_what_a_learner_has() {
    let mut group = Group::single(whole_log).await;
    let (one, two) = (NodeId(1), NodeId(2));
    group.add_learner(two).await;
    group.fill(0, 20).await;

    let copy = group.member(one).disk.fork(Loss::Nothing);
    let lines = group.fill(20, 60).await;
    let last = group.member(one).status().last_log;
    group.until(two, "has all", |status| status.applied >= last - 1).await;

    let newest = group.kill(one, Loss::Nothing);
    group.boot(one, copy).await;
    sleep(SOME).await;
    assert!(nobody_leads(&group), "the learner has applied what the copy lacks");
    assert!(said_of(&group, one, one).is_some_and(|said| !said.is_level));

    // With its newest disk back, the node continues normally.
    drop(group.kill(one, Loss::Nothing));
    group.boot(one, newest).await;
    group.write("after").await.expect("the only voter is up");
    group.agree(&lines).await;

    let status = group.member(one).status();
    assert_eq!(status.voters, BTreeSet::from([one]));
}
