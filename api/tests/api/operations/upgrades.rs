//! The upgrade of all servers, with a stand-in for `debian/upgrade`. `cargo xtask demo upgrade` runs that script.

use std::{sync::atomic::Ordering, time::Duration};

use axum::http::Method;
use scp_backend::upgrade::{Phase, Status};
use scp_model::{
    Actor, Command, Level, NodeId, ResourceId,
    command::AssignReplica,
    node::Compute,
    volume::{Contents, ReplicaFormat},
};
use scp_state::level::ROLLBACK_MS_MAX;
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::{city::FakeCity, cluster_replies::status};

/// Starts an upgrade of two servers. Returns the city, the server that is installing, and the operation's path.
async fn installing() -> (FakeCity, NodeId, String) {
    let city = FakeCity::new().await;
    let second = city.add_node("second");
    let path = start_slowly(&city, second).await;
    (city, second, path)
}

async fn start_slowly(city: &FakeCity, second: NodeId) -> String {
    let slow = Status { message: "slow".into(), ..status(Phase::Prepared) };
    city.cluster.packages().extend([(city.cluster.node, status(Phase::Prepared)), (second, slow)]);
    let path = start(city).await;
    assert!(city.cluster.snapshot().nodes[&second].draining);
    path
}

async fn start(city: &FakeCity) -> String {
    let started = city.post("admin", "/v1/upgrade", json!({})).await.expect(202);
    sleep(Duration::from_secs(5)).await;
    format!("/v1/operations/{}", started["id"].as_str().expect("an id"))
}

/// Ends the second server's installation with `outcome`. Returns the finished operation, and the upgrade
/// phases of that server and of the runner's server.
async fn finish(city: &FakeCity, second: NodeId, path: &str, outcome: Status) -> (Value, [Phase; 2]) {
    city.cluster.packages().insert(second, outcome);
    sleep(Duration::from_secs(620)).await;
    assert!(city.cluster.snapshot().nodes.values().all(|it| it.schedulable));
    let phases = [second, city.cluster.node].map(|id| city.cluster.packages()[&id].phase);
    (city.get("admin", path).await.ok(), phases)
}

fn break_qemu(city: &FakeCity, node: NodeId) {
    let mut state = city.cluster.snapshot();
    state.nodes.get_mut(&node).expect("it has joined").profile.compute =
        Compute::None { reason: "QEMU fails".into() };
    city.cluster.reset(state);
}

async fn assert_repetition_is_refused(city: &FakeCity) {
    let repeated = city.get("admin", &start(city).await).await.ok();
    assert!(repeated["error"]["detail"].to_string().contains("that stopped at second"), "{repeated}");
}

/// Creates a volume with a replica on each node.
async fn create_volume(city: &FakeCity) -> ResourceId {
    let volume =
        crate::redundancy::create(city, "/v1/volumes", json!({ "name": "archive", "size_mib": 8 })).await;
    for node in city.cluster.snapshot().nodes.keys() {
        let basis = city.cluster.snapshot().storage.volumes[&volume].revision;
        let assign = Command::AssignReplica(AssignReplica { volume, node: *node, wanted: true, basis });
        city.cluster
            .apply_as(Actor::Leader(city.cluster.node), assign)
            .result
            .expect("the node has the capacity");
    }

    let mut state = city.cluster.snapshot();
    for replica in state.storage.volumes.get_mut(&volume).expect("it was created").replicas.values_mut() {
        replica.storage.format = Some(ReplicaFormat::Plain);
    }
    city.cluster.reset(state);
    volume
}

/// Marks all replicas of the volume as in sync, except the one on `stale`.
fn replicate(city: &FakeCity, volume: ResourceId, stale: Option<NodeId>) {
    let mut state = city.cluster.snapshot();
    let status = state.storage.volumes.get_mut(&volume).expect("it was created");
    status.contents = Contents::Equal;
    for (node, replica) in &mut status.replicas {
        replica.is_in_sync = stale != Some(*node);
    }
    city.cluster.reset(state);
}

/// Whether the format level could rise after `after_ms`, if all servers had the next release.
fn may_rise(city: &FakeCity, after_ms: u64) -> bool {
    let mut state = city.cluster.snapshot();
    state.level = Level(0);
    state.level_within_reach(state.time.plus_ms(after_ms)).is_some()
}

#[tokio::test(start_paused = true)]
async fn an_upgrade_runs_alone_and_holds_the_level_until_its_end() {
    let (city, second, path) = installing().await;
    city.post("admin", "/v1/upgrade", json!({})).await.problem("name_taken");
    city.post("admin", "/v1/operations", json!({ "node_restart": { "node": "n1" } }))
        .await
        .problem("name_taken");
    assert!(!may_rise(&city, ROLLBACK_MS_MAX));

    let (ended, phases) =
        finish(&city, second, &path, Status { needs_reboot: true, ..status(Phase::Installed) }).await;
    assert_eq!((&ended["phase"], phases), (&json!("succeeded"), [Phase::Kept; 2]), "{ended}");
    assert_eq!(city.cluster.reboots.load(Ordering::Relaxed), 1);
    assert!(may_rise(&city, 0));
}

#[tokio::test(start_paused = true)]
async fn an_upgrade_claims_all_updates_only_if_apt_was_asked_and_held_nothing_back() {
    for (offline, summary, expected) in [
        (false, "scpd 2", "have the available updates"),
        (true, "scpd 2", "Other updates were not checked"),
        (false, "scpd 2; warning: apt keeps back libc6", "updates may be missing"),
    ] {
        let city = FakeCity::new().await;
        let current = Status { message: summary.into(), ..status(Phase::Current) };
        city.cluster.packages().insert(city.cluster.node, current);
        let started = city.post("admin", "/v1/upgrade", json!({ "offline": offline })).await.expect(202);
        sleep(Duration::from_secs(5)).await;
        let ended =
            city.get("admin", &format!("/v1/operations/{}", started["id"].as_str().unwrap())).await.ok();
        assert!(ended["report"]["notes"].to_string().contains(expected), "{ended}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_upgrade_finishes_its_server_and_starts_no_other() {
    let (city, second, path) = installing().await;
    assert_eq!(
        city.by("admin", Method::POST, &format!("{path}/cancel")).send().await.ok()["phase"],
        "running"
    );
    let (ended, phases) = finish(&city, second, &path, status(Phase::Installed)).await;
    assert_eq!((&ended["phase"], phases), (&json!("cancelled"), [Phase::Kept, Phase::Prepared]), "{ended}");
}

#[tokio::test(start_paused = true)]
async fn a_server_that_fails_its_check_is_rolled_back_and_stops_the_upgrade() {
    let (city, second, path) = installing().await;
    break_qemu(&city, second);
    let (ended, phases) = finish(&city, second, &path, status(Phase::Installed)).await;
    assert_eq!(phases, [Phase::RolledBack, Phase::Prepared], "{ended}");
    assert!(ended["error"]["reason"].to_string().contains("runs no VMs"), "{ended}");
    assert!(!may_rise(&city, 0) && may_rise(&city, ROLLBACK_MS_MAX));

    // The server has packages to install again if the rollback has replaced its scpd.
    for phase in [Phase::Current, Phase::Prepared] {
        city.cluster.packages().insert(second, status(phase));
        assert_repetition_is_refused(&city).await;
    }

    city.cluster.packages().insert(second, Status { version: "3".into(), ..status(Phase::Prepared) });
    let mixed = city.get("admin", &start(&city).await).await.ok();
    assert!(mixed["error"]["detail"].to_string().contains("n1 would have scpd 2, and second 3"), "{mixed}");
    assert!(!may_rise(&city, 0));
}

#[tokio::test(start_paused = true)]
async fn a_fault_that_appears_during_a_drain_also_stops_the_repeated_upgrade() {
    let city = FakeCity::new().await;
    let (second, volume) = (city.add_node("second"), create_volume(&city).await);
    // The drain lasts while the server has the only current replica.
    replicate(&city, volume, Some(city.cluster.node));

    let path = start(&city).await;
    break_qemu(&city, second);
    replicate(&city, volume, None);
    let (ended, _) = finish(&city, second, &path, status(Phase::Prepared)).await;
    assert!(ended["error"]["detail"].to_string().contains("has stopped before second"), "{ended}");

    assert_repetition_is_refused(&city).await;
    assert_eq!(city.cluster.packages()[&second].phase, Phase::Prepared);
}

#[tokio::test(start_paused = true)]
async fn a_repeated_upgrade_waits_for_the_replicas_of_the_server_that_failed() {
    let city = FakeCity::new().await;
    let (second, volume) = (city.add_node("second"), create_volume(&city).await);
    let path = start_slowly(&city, second).await;
    replicate(&city, volume, Some(second));
    let (ended, _) = finish(&city, second, &path, status(Phase::RolledBack)).await;
    assert_eq!(ended["phase"], "failed", "{ended}");

    city.cluster.packages().insert(second, status(Phase::Prepared));
    let path = start(&city).await;
    assert_eq!(city.cluster.packages()[&second].phase, Phase::Prepared);
    replicate(&city, volume, None);
    let (ended, phases) = finish(&city, second, &path, status(Phase::Prepared)).await;
    assert_eq!((&ended["phase"], phases), (&json!("succeeded"), [Phase::Kept; 2]), "{ended}");
}
