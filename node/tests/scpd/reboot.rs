//! Tests rebooting a server through systemd.

use std::{fs, os::unix::fs::PermissionsExt, sync::Arc, time::Duration};

use scp_client::client::ClientError;
use scp_model::{
    NodeId, Timestamp,
    node::{Evidence, Liveness},
};
use scp_node::{peers::server_checks::ServerChecks, workloads::reboot::starts_guests};
use scp_state::State;

use crate::site::process::Scpd;

#[test]
fn libvirt_guests_that_starts_guests_by_itself_is_noticed() {
    for (text, starts) in [
        ("", false),
        ("#ON_BOOT=start\n", false),
        ("ON_BOOT=ignore\n", false),
        ("ON_BOOT=start\n", true),
        ("ON_BOOT=ignore\n  ON_BOOT=\"start\"\n", true),
    ] {
        assert_eq!(starts_guests(text), starts, "{text:?}");
    }
}

/// The only `systemctl` that scpd can find here is a script that records its arguments.
#[tokio::test]
async fn whoever_manages_nodes_has_a_server_restarted_through_systemd() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (path, noted) = (dir.path().join("systemctl"), dir.path().join("noted"));
    let scpd = Scpd::start_with(dir.path(), 1, &[("PATH", dir.path())]).await;
    scpd.init().await;
    let Err(ClientError::Problem(refused)) = scpd.client().restart_node("n1", false).await else {
        panic!("there is no systemctl yet");
    };
    assert!(refused.detail.contains("Restart it by hand"), "{refused:?}");

    fs::write(&path, format!("#!/bin/sh\necho \"$@\" >> {}\n", noted.display())).expect("writable");
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).expect("ours");
    scpd.client().restart_node("n1", false).await.expect("it is ordered");
    assert_eq!(fs::read_to_string(&noted).expect("it was asked"), "reboot\n");
}

fn city(liveness: Liveness) -> State {
    let mut state = State::from_bytes(include_bytes!("../../../control/state/tests/formats/snapshot-v2.bin"))
        .expect("it is read");
    state.nodes.get_mut(&first(&state)).expect("it is there").liveness = liveness;
    state
}

fn first(state: &State) -> NodeId {
    *state.nodes.keys().next().expect("a city has a node")
}

#[tokio::test(start_paused = true)]
async fn an_announced_restart_counts_for_the_loss_that_follows_it_and_for_no_later_one() {
    let checks = ServerChecks::new(Arc::new(|_, _| Box::pin(async { false })));
    let evidence = || Evidence { leader_silence_ms: 0, observers: vec![] };
    let down = |at| city(Liveness::Down { since: Timestamp(at), evidence: evidence() });
    let node = first(&down(0));

    // Probe for long enough that the leader can conclude that the server does not answer.
    let there = async |state: &State, at| {
        for _ in 0..5 {
            checks.servers_there(state, &[], Timestamp(at));
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
        checks.servers_there(state, &[], Timestamp(at)).contains(&node)
    };
    assert!(!there(&down(900), 900).await, "it is lost without a word");

    checks.announce(node, Timestamp(1_000));
    assert!(there(&down(5_000), 5_000).await && there(&down(5_000), 200_000).await, "it is to come back");
    assert!(
        !there(&city(Liveness::Up), 300_000).await && !there(&down(301_000), 301_000).await,
        "it was back"
    );
}
