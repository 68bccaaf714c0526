//! Tests of the consequences that a dry run reports when servers are off, or few.

use scp_model::{
    Actor, Command, NodeId, Report,
    command::{AssignMember, MarkNodeDown},
    database::{Engine, MemberPhase},
    fact::ReportBatch,
    node::Evidence,
};
use serde_json::{Value, json};

use crate::{
    apps::report,
    city::FakeCity,
    consequences::{assert_has, dry_run},
    redundancy::create,
    status::three,
};

fn switch_off(city: &FakeCity, node: NodeId) {
    let evidence = Evidence { leader_silence_ms: 2500, observers: vec![(city.cluster.node, Some(2500))] };
    city.cluster.must(Command::MarkNodeDown(MarkNodeDown { node, evidence }));
}

fn ledger(members: usize) -> Value {
    json!({ "name": "ledger", "engine": "mysql", "members": members, "password": "a long password of it" })
}

/// Creates the database `ledger` with a working member on each of the nodes. The first is the primary.
async fn run_ledger(city: &FakeCity, nodes: &[NodeId]) {
    for &node in nodes {
        let reports = vec![Report::Engines([(Engine::Mysql, "10".into())].into())];
        let report = Command::Report(ReportBatch { node, reports });
        city.cluster.apply_as(Actor::Node(node), report).result.expect("a node reports on itself");
    }

    let database = create(city, "/v1/databases", ledger(nodes.len())).await;
    for &node in nodes {
        let basis = city.cluster.snapshot().storage.databases[&database].revision;
        let assign = Command::AssignMember(AssignMember { database, node, wanted: true, basis });
        city.cluster.apply_as(Actor::Leader(nodes[0]), assign).result.expect("the node has the capacity");
    }

    let mut state = city.cluster.snapshot();
    let status = state.storage.databases.get_mut(&database).expect("it was created");
    status.primary = Some(nodes[0]);
    for (node, member) in &mut status.members {
        member.is_confirmed = *node != nodes[0];
        member.phase = if *node == nodes[0] { MemberPhase::Serving } else { MemberPhase::Following };
    }
    city.cluster.reset(state);
}

async fn restart_ledger(city: &FakeCity) -> Vec<String> {
    dry_run(city, "member", "PATCH /v1/databases/ledger", json!({ "restart": true })).await
}

#[tokio::test]
async fn a_restart_stops_commits_unless_a_third_member_runs() {
    let (city, nodes) = three().await;
    run_ledger(&city, &nodes).await;
    assert_eq!(
        restart_ledger(&city).await,
        ["interrupts: The members of database ledger restart one at a time."]
    );

    switch_off(&city, nodes[2]);
    assert_has(
        &restart_ledger(&city).await,
        "interrupts: Commits to database ledger stop while its second member",
    );
}

#[tokio::test]
async fn the_only_member_restarts_with_an_outage() {
    let city = FakeCity::new().await;
    run_ledger(&city, &[city.cluster.node]).await;
    assert_has(&restart_ledger(&city).await, "interrupts: Database ledger is unavailable while its only");
}

#[tokio::test]
async fn new_data_names_the_servers_that_it_waits_for() {
    let (city, nodes) = three().await;
    report(&city, Report::Engines([(Engine::Mysql, "10".into())].into()));
    let volume = json!({ "name": "data", "size_mib": 8, "replicas": 3 });
    let lines = dry_run(&city, "member", "POST /v1/volumes", volume.clone()).await;
    assert!(!lines.concat().contains("waits"), "{lines:#?}");

    switch_off(&city, nodes[2]);
    let lines = dry_run(&city, "member", "POST /v1/volumes", volume).await;
    assert_has(&lines, "creates: Volume data gets only 2 of its 3 replicas, and waits");
    let lines = dry_run(&city, "member", "POST /v1/databases", ledger(3)).await;
    assert_has(&lines, "creates: Database ledger gets only 2 of its 3 members, and waits");

    switch_off(&city, nodes[1]);
    let lines = dry_run(&city, "member", "POST /v1/databases", ledger(3)).await;
    assert_has(&lines, "interrupts: Commits to database ledger wait until a second server");
}

#[tokio::test]
async fn new_data_does_not_count_on_a_server_without_room() {
    let (city, nodes) = three().await;
    report(&city, Report::Engines([(Engine::Mysql, "10".into())].into()));
    {
        let mut state = city.cluster.state.lock().expect("no panic");
        let profile = &mut state.nodes.get_mut(&nodes[2]).expect("it has joined").profile;
        profile.capacity.disk_mib = profile.reserved.disk_mib + 1;
    }

    let volume = json!({ "name": "data", "size_mib": 64, "replicas": 3 });
    let lines = dry_run(&city, "member", "POST /v1/volumes", volume).await;
    assert_has(&lines, "creates: Volume data gets only 2 of its 3 replicas, and waits");
    let lines = dry_run(&city, "member", "POST /v1/databases", ledger(3)).await;
    assert_has(&lines, "creates: Database ledger gets only 2 of its 3 members, and waits");
}

#[tokio::test]
async fn a_drain_names_the_server_whose_return_prevents_a_stop() {
    let (city, nodes) = three().await;
    run_ledger(&city, &nodes).await;
    switch_off(&city, nodes[2]);

    let lines = dry_run(&city, "admin", "POST /v1/nodes/second/drain", Value::Null).await;
    assert_has(&lines, "interrupts: Database ledger stops only once node second is off: ");
    assert!(lines.concat().contains("; bring third back first."), "{lines:#?}");
}
