//! Who may start and cancel an operation, and the errors that make `scpctl` process a dump on the client.

use std::time::Duration;

use axum::http::Method;
use futures::FutureExt;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{
    jobs::FakeJobs,
    kinds::{ID, Request, add_services, city, login},
    perform,
};
use crate::{
    city::FakeCity,
    two_people::{RULE, approve, opened},
};

const DRY_RUN: &str = "/v1/operations?dry_run=true";

async fn with_database() -> FakeCity {
    add_services(FakeCity::new().await, &FakeJobs::new(1)).await
}

fn export() -> Value {
    json!({ "dump_export": { "from": login() } })
}

fn path_of(operation: &Value) -> String {
    format!("/v1/operations/{}", operation["id"].as_str().expect("an id"))
}

#[tokio::test(start_paused = true)]
async fn an_administrator_cancels_in_a_guarded_project_only_after_two_approvers_agree() {
    let (city, path) = (city().await, format!("/v1/operations/{ID}"));
    Request::prepare(&city, "endless").await.start(&city).await;
    city.put("manager", RULE, json!({ "approvers": ["manager", "auditor"] })).await.ok();

    let cancel = format!("{path}/cancel");
    for approver in ["manager", "auditor"] {
        let number = opened(city.by("admin", Method::POST, &cancel).send().await);
        assert_eq!(city.get("member", &path).await.ok()["phase"], "running");
        approve(&city, approver, &number).await.ok();
    }
    assert_eq!(city.by("admin", Method::POST, &cancel).send().await.ok()["phase"], "cancelled");
}

#[tokio::test(start_paused = true)]
async fn a_read_only_token_sees_its_users_operation_but_not_its_data_and_changes_nothing() {
    let city = with_database().await;
    let done = perform(&city, "member", export()).await;
    let made =
        city.post("member", "/v1/api-tokens", json!({ "name": "monitor", "read_only": true })).await.ok();
    let bearer = format!("Bearer {}", made["token"].as_str().expect("a token"));
    let ask = |method: Method, path: &str| city.ask(method, path).header("authorization", &bearer);
    let seen = ask(Method::GET, &path_of(&done)).send().await.ok();
    assert_eq!((&seen["phase"], &seen["report"]), (&json!("succeeded"), &json!({ "notes": [] })));

    let file = format!("/v1/files/{}", done["report"]["result"]["file"].as_str().expect("an id"));
    for refused in [
        ask(Method::GET, &file),
        ask(Method::DELETE, &file),
        ask(Method::POST, &format!("{}/cancel", path_of(&done))),
        ask(Method::POST, "/v1/operations").json(export()),
    ] {
        refused.send().await.problem("forbidden");
    }
}

/// A running import must be reported before a wrong password, because `scpctl db import --direct` sends an
/// empty password in its dry run.
#[tokio::test(start_paused = true)]
async fn a_dry_run_reports_a_running_import_and_otherwise_a_wrong_password() {
    let city = with_database().await;
    // Dropping this future stops the runners, so the import keeps its lock.
    assert!(city.api.run_operations(Default::default()).now_or_never().is_none());

    let import = |into: Value| json!({ "dump_import": { "into": into, "dump": {} } });
    let with = |password: &str| import(json!({ "name": "ledger", "password": password }));
    city.post("member", DRY_RUN, import(login())).await.ok();
    city.post("member", DRY_RUN, with("another long password")).await.problem("failed");
    Request::prepare(&city, "dump_import").await.start(&city).await;
    city.post("manager", DRY_RUN, with("")).await.problem("name_taken");

    let mut other = login();
    other["database"] = json!("other");
    city.post("member", DRY_RUN, import(other)).await.ok();
}

/// The error code matters: on `no_room`, `scpctl` falls back to writing the dump on the client.
#[tokio::test(start_paused = true)]
async fn an_export_that_is_too_large_for_the_server_ends_with_no_room_and_leaves_nothing() {
    let city = with_database().await;
    let mut state = city.cluster.snapshot();
    *city.cluster.is_disk_full.lock().expect("no panic") = true;
    let failed = perform(&city, "member", export()).await;
    assert_eq!(failed["error"]["code"], "no_room", "{failed}");
    assert_eq!(city.cluster.snapshot().compute.images.len(), state.compute.images.len());

    let id = *state.storage.databases.keys().next().expect("the ledger");
    state.storage.databases.get_mut(&id).expect("the ledger").backup.size_mib = 1 << 30;
    city.cluster.reset(state);
    city.post("member", DRY_RUN, export()).await.problem("no_room");
}

#[tokio::test(start_paused = true)]
async fn a_step_waits_as_long_as_its_user_has_requested() {
    let city = with_database().await;

    // No scheduler runs, so the new database is never placed.
    let push = json!({ "push": { "name": "shop", "databases": [{ "name": "shop", "engine": "mysql" }] } });
    let path = path_of(&city.post("member", "/v1/operations?wait_s=1000", push).await.expect(202));
    for (seconds, error) in [(950, Value::Null), (100, json!("timeout"))] {
        sleep(Duration::from_secs(seconds)).await;
        let operation = city.get("member", &path).await.ok();
        assert_eq!(operation["error"]["code"], error, "{operation}");
    }
}

/// On `no_room`, `scpctl` streams the dump itself, so a project at its quota still gets its data.
#[tokio::test(start_paused = true)]
async fn an_export_beyond_the_quota_is_refused_with_no_room() {
    let city = with_database().await;
    city.put("admin", "/v1/projects/default/quota", json!({ "disk_mib": 0 })).await.ok();
    city.post("member", "/v1/operations", export()).await.problem("no_room");
}

#[tokio::test(start_paused = true)]
async fn a_copy_beyond_its_projects_share_says_what_it_waits_for_and_moves_to_a_free_server() {
    let city = city().await;
    city.put("admin", "/v1/projects/default/quota", json!({ "disk_mib": 1_u64 << 40 })).await.ok();
    let mut last = Value::Null;
    for number in 0..9 {
        let path = format!("/v1/images/{}?name=copy-{number}&volume=endless", uuid::Uuid::now_v7());
        last =
            city.by("member", Method::PUT, &path).header("prefer", "respond-async").send().await.expect(202);
        sleep(Duration::from_secs(1)).await;
    }
    let waiting = city.get("member", &path_of(&last)).await.ok();
    assert_eq!(waiting["report"]["waiting_for"], "other copies and snapshots on its server", "{waiting}");

    let second = city.add_node("second");
    sleep(Duration::from_secs(5)).await;
    let state = city.cluster.snapshot();
    let moved: Vec<_> =
        state.operations.running_on(second).map(|it| (it.id.to_string(), it.attempts)).collect();
    assert_eq!(moved, [(last["id"].as_str().expect("an id").to_owned(), 0)]);
}
