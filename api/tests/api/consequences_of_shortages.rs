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

#[tokio::test]
async fn fewer_members_need_a_confirmation() {
    let (city, nodes) = three().await;
    run_ledger(&city, &nodes).await;

    let request = "PATCH /v1/databases/ledger";
    assert_eq!(
        dry_run(&city, "member", request, json!({ "members": 2 })).await,
        ["alters: Members of database ledger are removed, with their copies of the data: it keeps 2 of 3."]
    );

    let lines = dry_run(&city, "member", request, json!({ "members": 1 })).await;
    assert_has(&lines, "alters: Members of database ledger are removed");
    assert_has(&lines, "alters: The data of database ledger is then on one server only.");
}

#[tokio::test]
async fn fewer_replicas_need_a_confirmation() {
    let (city, _) = three().await;
    create(&city, "/v1/volumes", json!({ "name": "data", "size_mib": 8, "replicas": 3 })).await;

    let request = "PATCH /v1/volumes/data";
    assert_eq!(
        dry_run(&city, "member", request, json!({ "replicas": 2 })).await,
        ["alters: Replicas of volume data are removed: it keeps 2 of 3."]
    );

    let lines = dry_run(&city, "member", request, json!({ "replicas": 1 })).await;
    assert_has(&lines, "alters: The data of volume data is then on one server only.");
}

#[tokio::test]
async fn a_long_list_names_data_first_and_counts_the_rest_by_kind() {
    let city = FakeCity::new().await;
    let mut requests = Vec::new();
    for number in 0..5 {
        create(&city, "/v1/security-groups", json!({ "name": format!("group-{number}") })).await;
        requests.push(json!({ "method": "DELETE", "path": format!("/v1/security-groups/group-{number}") }));
    }
    for number in 0..103 {
        let volume = json!({ "name": format!("data-{number}"), "size_mib": 8, "replicas": 1 });
        create(&city, "/v1/volumes", volume).await;
        requests.push(json!({ "method": "DELETE", "path": format!("/v1/volumes/data-{number}?purge=true") }));
    }

    let result = city.post("member", "/v1/dry-run", json!({ "requests": requests })).await.ok();
    let consequences = result["consequences"].as_array().expect("a list");
    assert!(consequences[..100].iter().all(|entry| entry["object"]["kind"] == "volume"), "{result}");
    assert_eq!(consequences[100]["text"], "Further volumes: 3.");
    assert_eq!(consequences[101]["text"], "Further security groups: 5.");
}

#[tokio::test]
async fn a_drain_promises_a_handover_only_if_another_server_is_up() {
    let (city, nodes) = three().await;
    let request = "POST /v1/nodes/n1/drain";
    let lines = dry_run(&city, "admin", request, Value::Null).await;
    assert_has(&lines, "changes: Node n1 hands its services over to other servers.");

    switch_off(&city, nodes[1]);
    switch_off(&city, nodes[2]);
    let lines = dry_run(&city, "admin", request, Value::Null).await;
    assert_has(&lines, "changes: Node n1 takes no new services, and no other server can take over");
}

#[tokio::test]
async fn removing_the_third_server_ends_the_survival_of_a_loss() {
    let (city, _) = three().await;
    let request = "DELETE /v1/nodes/third";
    let warning = "alters: With fewer than 3 servers, the city no longer survives the loss of a server.";
    assert_has(&dry_run(&city, "admin", request, Value::Null).await, warning);

    city.add_node("another");
    let lines = dry_run(&city, "admin", request, Value::Null).await;
    assert!(!lines.concat().contains(warning), "{lines:#?}");
}
