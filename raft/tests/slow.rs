//! Groups with slow disks, slow links and leaders that stall.

mod common;

use std::time::Duration;

use common::{Group, whole_log};
use scp_model::NodeId;
use scp_raft::sim::Loss;
use tokio::time::{Instant, sleep};

fn slow_down(group: &Group, sync_ms: u64) {
    group.members.values().for_each(|member| member.disk.set_delay(Duration::from_millis(sync_ms)));
}

fn term(group: &Group) -> u64 {
    group.members.values().map(|member| member.status().term).max().expect("a node runs")
}

/// Kills the leader, and returns the time until the next acknowledged write. The node then returns.
async fn fail_over(group: &mut Group, command: &str) -> Duration {
    let leader = group.leader().await;
    let (disk, killed_at) = (group.kill(leader, Loss::All), Instant::now());
    group.write(command).await.expect("a majority is up");
    let outage = killed_at.elapsed();
    group.boot(leader, disk).await;
    sleep(Duration::from_secs(15)).await;
    group.agree(&[command.into()]).await;
    outage
}

#[tokio::test(start_paused = true)]
async fn slow_disks_elect_a_leader() {
    for (sync_ms, limit_s) in [(120, 3), (250, 5), (1_000, 15)] {
        let mut group = Group::of(3, whole_log).await;
        slow_down(&group, sync_ms);
        for round in 0..5 {
            let outage = fail_over(&mut group, &format!("round {round}")).await;
            assert!(outage.as_secs() < limit_s, "{outage:?} with syncs of {sync_ms} ms");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_fast_node_waits_for_the_vote_of_a_slow_one() {
    for slow in [2, 3] {
        let mut group = Group::of(3, whole_log).await;
        group.member(NodeId(slow)).disk.set_delay(Duration::from_millis(600));
        let outage = fail_over(&mut group, "after").await;
        assert!(outage.as_secs() < 10, "{outage:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn disks_that_suddenly_slow_down_cost_no_election() {
    let group = Group::of(3, whole_log).await;
    let before = term(&group);

    for (round, sync_ms) in [3_000, 0, 250, 250, 1_500, 0].into_iter().enumerate() {
        slow_down(&group, sync_ms);
        let commands = group.fill(round * 10, round * 10 + 10).await;
        group.agree(&commands).await;
    }
    assert_eq!(term(&group), before);
}

#[tokio::test(start_paused = true)]
async fn a_congested_network_elects_a_leader_and_keeps_it() {
    let mut group = Group::of(3, whole_log).await;
    group.switch.set_latency(Duration::from_millis(150));
    sleep(Duration::from_secs(10)).await;

    let outage = fail_over(&mut group, "after").await;
    assert!(outage.as_secs() < 10, "{outage:?}");

    let before = term(&group);
    sleep(Duration::from_secs(60)).await;
    assert_eq!(term(&group), before);
}

#[tokio::test(start_paused = true)]
async fn repeated_stalls_keep_the_leader_and_failover_is_fast_again_afterwards() {
    let mut group = Group::of(3, whole_log).await;
    let before = term(&group);

    for stall_ms in [150, 300, 600].into_iter().chain([900; 20]) {
        group.switch.isolate(group.leader().await);
        sleep(Duration::from_millis(stall_ms)).await;
        group.switch.heal();
        sleep(Duration::from_secs(3)).await;
    }

    assert!(term(&group) - before <= 2, "{} elections", term(&group) - before);
    sleep(Duration::from_secs(200)).await;

    let outage = fail_over(&mut group, "after").await;
    assert!(outage < Duration::from_secs(1), "{outage:?}");
}
