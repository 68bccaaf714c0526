//! Tests of the consequences that a dry run reports.

use axum::http::Method;
use scp_model::{Actor, Command, Report, command::AssignReplica, database::Engine, volume::Contents};
use serde_json::{Value, json};

use crate::{
    apps::{push, report},
    city::FakeCity,
    two_people::{RULE, approve, opened},
};

/// The consequences of one request, each as `effect: sentence`.
pub async fn dry_run(city: &FakeCity, user: &str, request: &str, body: Value) -> Vec<String> {
    let (method, path) = request.split_once(' ').expect("a method and a path");
    let requests = json!({ "requests": [{ "method": method, "path": path, "body": body }] });
    let result = city.post(user, "/v1/dry-run", requests).await.ok();
    assert_eq!(result["refusal"], Value::Null, "{request}");

    let word = |value: &Value| value.as_str().expect("a string").to_owned();
    let consequences = result["consequences"].as_array().expect("a list").iter();
    consequences.map(|entry| format!("{}: {}", word(&entry["effect"]), word(&entry["text"]))).collect()
}

#[track_caller]
pub fn assert_has(consequences: &[String], start: &str) {
    assert!(consequences.iter().any(|line| line.starts_with(start)), "no `{start}` in {consequences:#?}");
}

pub async fn patch(city: &FakeCity, user: &str, path: &str, body: Value) {
    city.by(user, Method::PATCH, path).json(body).send().await.ok();
}

pub async fn app_with_database(city: &FakeCity) {
    report(city, Report::Engines([(Engine::Mysql, "10".into())].into()));

    let database = json!({ "name": "ledger", "engine": "mysql", "members": 1, "password": "a long s3cret of the database" });
    let database = city.post("member", "/v1/databases", database).await.ok();
    let bind = json!({ "database": "ledger", "user": database["users"][0], "schema": "ledger", "password": "s3cret-binding" });
    push(city, "member", "shop", json!({ "bind": [bind] })).await.ok();
}

#[tokio::test]
async fn a_request_that_changes_nothing_has_no_consequences() {
    let city = FakeCity::new().await;
    city.vm("web").await;
    let labels = json!({ "labels": { "tier": "front" } });
    assert_eq!(
        dry_run(&city, "member", "PATCH /v1/vms/web", labels.clone()).await,
        ["changes: VM web is changed."]
    );

    patch(&city, "member", "/v1/vms/web", labels.clone()).await;
    assert_eq!(dry_run(&city, "member", "PATCH /v1/vms/web", labels).await, [""; 0]);
}

#[tokio::test]
async fn deleting_a_running_vm_names_what_goes_and_what_stays() {
    let city = FakeCity::new().await;
    let id = city.vm("web").await;
    city.post("member", "/v1/volumes", json!({ "name": "data", "size_mib": 10, "vm": "web" })).await.ok();
    city.place(&id);

    let trashed = dry_run(&city, "member", "DELETE /v1/vms/web", Value::Null).await;
    assert_has(&trashed, "trashes: VM web goes to the trash for 7 days.");
    assert_has(&trashed, "interrupts: VM web stops.");
    assert_has(&trashed, "keeps: Volume data stays, with its data.");
    assert!(trashed[0].starts_with("trashes: "), "nothing is deleted for good: {trashed:#?}");

    let purged = dry_run(&city, "member", "DELETE /v1/vms/web?purge=true", Value::Null).await;
    assert_has(&purged, "deletes: VM web is deleted for good.");
    assert_has(&purged, "deletes: Port ");
    assert_has(&purged, "keeps: Volume data stays, with its data.");
}

#[tokio::test]
async fn a_project_is_named_only_to_a_caller_who_sees_a_namesake() {
    let city = FakeCity::new().await;
    let volume = json!({ "name": "data", "size_mib": 10 });
    let own = city.post("member", "/v1/volumes", volume.clone()).await.ok();
    city.post("stranger", "/v1/volumes", volume).await.ok();

    let request = format!("DELETE /v1/volumes/{}", own["id"].as_str().expect("an id"));
    assert_has(&dry_run(&city, "member", &request, Value::Null).await, "trashes: Volume data goes");
    assert_has(
        &dry_run(&city, "admin", &request, Value::Null).await,
        "trashes: Volume data in project default goes",
    );
}

#[tokio::test]
async fn objects_that_the_caller_may_not_read_are_only_counted() {
    let city = FakeCity::new().await;
    push(&city, "member", "shop", json!({})).await.ok();
    let change = json!({ "domain": "apps.example.net" });

    let shown = dry_run(&city, "admin", "PATCH /v1/app-settings", change.clone()).await;
    assert_has(
        &shown,
        "alters: The URL https://shop.apps.internal redirects to https://shop.apps.example.net",
    );
    assert_has(&shown, "changes: The addresses of applications change to *.apps.example.net");
    assert_has(&shown, "changes: The domain needs a new wildcard certificate for *.apps.example.net.");
    let counted = dry_run(&city, "operator", "PATCH /v1/app-settings", change).await;
    assert_has(&counted, "alters: Affected objects that you may not see: 1.");
    assert!(!counted.concat().contains("shop"), "{counted:#?}");
}

#[tokio::test]
async fn a_disconnected_subnet_names_what_stays_open() {
    let city = FakeCity::new().await;
    city.vm("web").await;
    city.post("admin", "/v1/external-networks", json!({ "name": "public", "range": "192.0.2.8/30" }))
        .await
        .ok();
    city.post("member", "/v1/floating-ips", json!({ "name": "town", "vm": "web" })).await.ok();

    let lines = dry_run(&city, "member", "PATCH /v1/routers/default", json!({ "way_out": false })).await;
    assert_has(&lines, "interrupts: The router no longer connects subnet ");
    assert_has(&lines, "leaves_open: VM web stays reachable at 192.0.2.9.");
    assert_has(&lines, "leaves_open: VM web can still open connections to the outside.");

    let disconnect = json!({ "disconnect": ["default"] });
    let refused =
        city.by("member", Method::PATCH, "/v1/routers/default").json(disconnect.clone()).send().await;
    assert!(refused.json().to_string().contains("would stay open to the outside"), "{}", refused.json());

    patch(&city, "member", "/v1/floating-ips/town", json!({})).await;
    let lines = dry_run(&city, "member", "PATCH /v1/routers/default", disconnect).await;
    assert_has(&lines, "interrupts: Subnet ");
    assert!(!lines.concat().contains("leaves_open"), "{lines:#?}");
}

#[tokio::test]
async fn a_new_rule_names_every_vm_that_has_the_group() {
    let city = FakeCity::new().await;
    city.vm("mail1").await;
    city.vm("mail2").await;

    let rule = json!({ "add": [{ "allow": "tcp:25", "from": "198.51.100.0/24" }] });
    let lines = dry_run(&city, "member", "PATCH /v1/security-groups/default", rule).await;
    assert_has(&lines, "leaves_open: VM mail1 admits tcp:25 from 198.51.100.0/24.");
    assert_has(&lines, "leaves_open: VM mail2 admits tcp:25 from 198.51.100.0/24.");
}

#[tokio::test]
async fn a_resize_grows_the_disk_immediately_and_the_rest_at_the_next_start() {
    let city = FakeCity::new().await;
    let id = city.vm("web").await;
    city.place(&id);
    let large = json!({ "name": "large", "resources": { "vcpus": 2, "memory_mib": 1024, "disk_mib": 2048 } });
    city.post("admin", "/v1/flavors", large).await.ok();

    let lines = dry_run(&city, "member", "PATCH /v1/vms/web", json!({ "flavor": "large" })).await;
    assert!(lines[0].starts_with("alters: "), "{lines:#?}");
    assert!(lines[0].ends_with("grows to 2 GiB immediately, and can never shrink again."), "{lines:#?}");
    assert_has(&lines, "changes: VM web gets its new processors and memory at its next start.");
}

#[tokio::test]
async fn an_application_leaves_its_database_and_can_return_without_it() {
    let city = FakeCity::new().await;
    app_with_database(&city).await;
    let lines = dry_run(&city, "member", "DELETE /v1/apps/shop", Value::Null).await;
    assert_has(&lines, "keeps: Database ledger stays, with its data.");

    city.delete("member", "/v1/apps/shop").await.ok();
    city.delete("member", "/v1/databases/ledger?purge=true").await.ok();
    let lines = dry_run(&city, "member", "POST /v1/trash/shop/restore", json!({})).await;
    assert_has(&lines, "creates: Application shop returns from the trash.");
    assert_has(&lines, "interrupts: Application shop returns without a database");
}

#[tokio::test]
async fn removing_the_mail_relay_names_the_alerts_that_stop() {
    let city = FakeCity::new().await;
    let relay = json!({ "mail_relay": "smtps://mail.example.org", "mail_sender": "noreply@example.org" });
    patch(&city, "admin", "/v1/app-settings", relay).await;
    city.post("admin", "/v1/alerts", json!({ "name": "duty", "address": "mailto:duty@example.org" }))
        .await
        .ok();

    let lines = dry_run(&city, "admin", "PATCH /v1/app-settings", json!({ "mail_relay": "" })).await;
    assert_has(
        &lines,
        "interrupts: Alert duty stops sending warnings, unless every server has a working sendmail.",
    );
    assert_has(&lines, "interrupts: Applications can no longer send mail.");
}

#[tokio::test]
async fn only_a_disk_that_is_overwritten_is_reported_as_formatted() {
    let city = FakeCity::new().await;
    let lun = "iscsi://10.0.0.9/iqn.2001-04.org.example:scp/1";
    for (body, start) in [
        (
            json!({ "lvm": { "group": "data", "size_mib": 102_400 } }),
            "changes: The server n1 creates or grows",
        ),
        (json!({ "device": lun }), "changes: The server n1 connects the LUN"),
        (json!({ "device": lun, "overwrite": true }), "replaces: The server n1 formats the device"),
    ] {
        let lines = dry_run(&city, "admin", "POST /v1/nodes/n1/disks", body).await;
        assert_has(&lines, start);
        assert_eq!(lines.len(), 1, "{lines:#?}");
    }
}

#[tokio::test]
async fn a_check_for_updates_interrupts_nothing() {
    let city = FakeCity::new().await;
    let lines = dry_run(&city, "admin", "POST /v1/upgrade", json!({ "check": true })).await;
    assert_eq!(lines, ["changes: The servers download the updates, and install nothing."]);

    let lines = dry_run(&city, "admin", "POST /v1/upgrade", json!({})).await;
    assert_has(&lines, "interrupts: Each server in turn installs updates");
}

#[tokio::test]
async fn a_lower_role_is_reported_as_a_demotion() {
    let city = FakeCity::new().await;
    let request = "PUT /v1/users/manager/grants/default";
    let role = json!({ "role": "member" });
    let lines = dry_run(&city, "admin", request, role.clone()).await;
    assert_has(&lines, "interrupts: User manager is demoted to member in project default.");
    let lines = dry_run(&city, "manager", request, role).await;
    assert_has(&lines, "interrupts: You demote yourself to member in project default.");
}

#[tokio::test]
async fn what_locks_the_caller_out_is_said_in_the_second_person() {
    let city = FakeCity::new().await;
    patch(&city, "admin", "/v1/users/ghost", json!({ "city_roles": ["admin"] })).await;

    for (request, body, start) in [
        ("PATCH /v1/settings", json!({ "requires_second_factor": true }), "You have no second factor"),
        ("PATCH /v1/users/admin", json!({ "enabled": false }), "You disable your own account"),
        ("DELETE /v1/users/admin", Value::Null, "You delete your own account"),
    ] {
        assert_has(&dry_run(&city, "admin", request, body).await, &format!("interrupts: {start}"));
    }
}

#[tokio::test]
async fn a_precise_sentence_replaces_the_general_one() {
    let city = FakeCity::new().await;
    city.place(&city.vm("web").await);
    assert_eq!(
        dry_run(&city, "member", "POST /v1/vms/web/stop", Value::Null).await,
        ["interrupts: VM web stops."]
    );
}

#[tokio::test]
async fn abbreviations_keep_their_capitals() {
    let city = FakeCity::new().await;
    city.post("admin", "/v1/external-networks", json!({ "name": "public", "range": "192.0.2.8/30" }))
        .await
        .ok();
    let lines = dry_run(&city, "member", "POST /v1/floating-ips", json!({ "name": "town" })).await;
    assert_has(&lines, "creates: Floating IP town is created.");
}

#[tokio::test]
async fn an_approval_is_used_up_by_its_change_and_closed_by_its_withdrawal() {
    let city = FakeCity::new().await;
    city.put("manager", RULE, json!({ "approvers": ["manager", "auditor"] })).await.ok();
    let change = json!({ "approvers": [] });
    let number = opened(city.put("manager", RULE, change.clone()).await);
    approve(&city, "auditor", &number).await.ok();

    let lines = dry_run(&city, "manager", &format!("PUT {RULE}"), change).await;
    assert_has(&lines, &format!("changes: This change uses up approval {number}."));
    let lines = dry_run(&city, "manager", &format!("DELETE /v1/approvals/{number}"), Value::Null).await;
    assert_has(&lines, &format!("changes: This change closes approval {number}."));
}

#[tokio::test]
async fn a_revert_loses_only_the_contents_of_a_used_volume() {
    let city = FakeCity::new().await;
    city.image("monday").await;
    city.post("member", "/v1/volumes", json!({ "name": "data", "size_mib": 10 })).await.ok();

    let revert = json!({ "image": "monday", "revert": true, "purge": true });
    let lines = dry_run(&city, "member", "PATCH /v1/volumes/data", revert.clone()).await;
    assert_has(&lines, "changes: Volume data gets other contents.");
    assert!(!lines.concat().contains("for good"), "{lines:#?}");

    let node = city.cluster.node;
    let (volume, status) = city.cluster.snapshot().storage.volumes.into_iter().next().expect("the volume");
    let assign = Command::AssignReplica(AssignReplica { volume, node, wanted: true, basis: status.revision });
    city.cluster.apply_as(Actor::Leader(node), assign).result.expect("the node has the capacity");

    let mut state = city.cluster.snapshot();
    let status = state.storage.volumes.get_mut(&volume).expect("the volume");
    status.replicas.get_mut(&node).expect("it was assigned").is_in_sync = true;
    status.contents = Contents::Equal;
    city.cluster.reset(state);

    let lines = dry_run(&city, "member", "PATCH /v1/volumes/data", revert).await;
    assert_has(&lines, "replaces: The contents of volume data are replaced for good.");
}

#[tokio::test]
async fn a_database_names_the_loss_of_its_last_writing_user() {
    let city = FakeCity::new().await;
    report(&city, Report::Engines([(Engine::Mysql, "10".into())].into()));
    let password = "a long s3cret of the database";
    let database = json!({ "name": "ledger", "engine": "mysql", "members": 1, "password": password });
    city.post("member", "/v1/databases", database).await.ok();

    let change = json!({ "read_only": { "ledger": true } });
    let warning = "interrupts: No user of database ledger can then write.";
    assert_has(&dry_run(&city, "member", "PATCH /v1/databases/ledger", change.clone()).await, warning);

    let user = json!({ "user": { "name": "clerk", "password": password } });
    patch(&city, "member", "/v1/databases/ledger", user).await;
    let lines = dry_run(&city, "member", "PATCH /v1/databases/ledger", change).await;
    assert!(!lines.concat().contains(warning), "{lines:#?}");
}

#[tokio::test]
async fn a_single_consequence_is_never_folded() {
    let city = FakeCity::new().await;
    let create = |number: usize| {
        let resources = json!({ "vcpus": 1, "memory_mib": 64, "disk_mib": 64 });
        let body = json!({ "name": format!("size-{number}"), "resources": resources });
        json!({ "method": "POST", "path": "/v1/flavors", "body": body })
    };

    for (count, last) in [(101, " is created."), (102, "Further objects of the kind flavor: 2.")] {
        let requests: Vec<Value> = (0..count).map(create).collect();
        let result = city.post("admin", "/v1/dry-run", json!({ "requests": requests })).await.ok();
        assert!(
            result["consequences"][100]["text"].as_str().is_some_and(|text| text.ends_with(last)),
            "{result}"
        );
    }
}
