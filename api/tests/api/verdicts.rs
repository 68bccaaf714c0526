//! A service's row and its page have the verdict that the status has.

use axum::http::Method;
use scp_backend::probe::{Outcome, Target};
use scp_model::{Report, app::settings::AppSupport};
use serde_json::{Value, json};

use crate::{
    apps::{go_live, push, report},
    city::FakeCity,
    services::{run_vm, set_probes, shop},
    status::three,
};

/// Returns an object's verdict, after checking that its list has the same.
async fn verdict(city: &FakeCity, collection: &str, name: &str) -> Value {
    let get = async |target: String| {
        city.by("member", Method::GET, &target).header("x-scp-verdicts", "true").send().await.ok()
    };
    let one = get(format!("/v1/{collection}/{name}")).await;
    let list = get(format!("/v1/{collection}")).await;

    let row = list["items"].as_array().expect("a list").iter().find(|row| row["name"] == name);
    assert_eq!(row.expect("it is listed")["verdict"], one["verdict"], "{name}");
    one["verdict"].clone()
}

async fn assert_is_down_as_in_status(city: &FakeCity, collection: &str, name: &str) {
    let status = city.get("member", "/v1/status").await.ok();
    let problems = status["services"]["problems"].as_array().expect("a list");
    let problem = problems.iter().find(|problem| problem["name"] == name).expect("the status names it");

    let verdict = verdict(city, collection, name).await;
    assert_eq!(verdict["state"], "down", "{name}");
    for field in ["state", "reason", "cause", "remedy"] {
        assert_eq!(verdict[field], problem[field], "{field} of {name}");
    }
}

#[tokio::test]
async fn an_application_and_its_database_are_down_wherever_they_are_shown() {
    let (city, _) = shop().await;
    assert_eq!(verdict(&city, "apps", "shop").await["state"], "working");

    set_probes(&city, |target| match target {
        Target::Database(_) => Some(Outcome::Failed("access denied".into())),
        _ => Some(Outcome::Passed),
    });
    assert_is_down_as_in_status(&city, "apps", "shop").await;
    assert_is_down_as_in_status(&city, "databases", "ledger").await;

    // The application's own phase ignores the probes: one of the two wanted instances is healthy.
    let unasked = city.get("member", "/v1/apps/shop").await.ok();
    assert_eq!((&unasked["phase"], &unasked["verdict"]), (&json!("degraded"), &Value::Null));
}

#[tokio::test]
async fn a_stopped_application_deploys_its_release_only_at_its_start() {
    let (city, _) = three().await;
    push(&city, "member", "shop", json!({})).await.ok();
    go_live(&city);
    let change =
        async |body: Value| city.by("member", Method::PATCH, "/v1/apps/shop").json(body).send().await;
    change(json!({ "env": { "A": "1" } })).await.ok();
    assert_eq!(verdict(&city, "apps", "shop").await["pending"], json!(["release"]));

    change(json!({ "running": false })).await.ok();
    let stopped = verdict(&city, "apps", "shop").await;
    assert_eq!((&stopped["state"], &stopped["pending"]), (&json!("stopped"), &json!(["release_at_start"])));
}

#[tokio::test]
async fn a_vm_shows_its_failure_its_pending_size_and_its_pause() {
    let city = FakeCity::new().await;
    run_vm(&city).await;
    set_probes(&city, |_| Some(Outcome::Failed("a disk is full".into())));
    assert_is_down_as_in_status(&city, "vms", "web").await;

    let resources = json!({ "vcpus": 2, "memory_mib": 1024, "disk_mib": 2048 });
    city.post("admin", "/v1/flavors", json!({ "name": "medium", "resources": resources })).await.ok();
    city.by("member", Method::PATCH, "/v1/vms/web").json(json!({ "flavor": "medium" })).send().await.ok();
    assert_eq!(verdict(&city, "vms", "web").await["pending"], json!(["size_at_start"]));

    city.post("member", "/v1/vms/web/actions", json!({ "action": "pause" })).await.ok();
    assert_eq!(verdict(&city, "vms", "web").await["state"], "paused");
}

#[tokio::test]
async fn a_share_and_a_load_balancer_have_a_verdict_and_a_plain_volume_has_none() {
    let city = FakeCity::new().await;
    report(&city, Report::AppSupport(AppSupport { serves_shares: true, ..AppSupport::default() }));
    city.post("member", "/v1/volumes", json!({ "name": "files", "size_mib": 64, "share": true })).await.ok();
    city.post("member", "/v1/volumes", json!({ "name": "disk", "size_mib": 64 })).await.ok();
    let balancer = json!({ "name": "front", "protocol": "http", "settings": {} });
    city.post("member", "/v1/load-balancers", balancer).await.ok();

    assert_eq!(verdict(&city, "volumes", "files").await["state"], "starting");
    assert_eq!(verdict(&city, "volumes", "disk").await, Value::Null);
    assert_eq!(verdict(&city, "load-balancers", "front").await["cause"], "idle");
}

#[tokio::test]
async fn a_starting_load_balancer_says_what_it_waits_for() {
    let city = FakeCity::new().await;
    run_vm(&city).await;
    let balancer = json!({ "name": "front", "protocol": "http", "settings": { "add_members": ["web"] } });
    city.post("member", "/v1/load-balancers", balancer).await.ok();
    set_probes(&city, |target| match target {
        Target::Member { .. } => Some(Outcome::Failed("it returns 500".into())),
        _ => Some(Outcome::Passed),
    });

    let verdict = verdict(&city, "load-balancers", "front").await;
    assert_eq!(verdict["state"], "starting");
    assert_eq!(verdict["reason"], "it is being started (it waits for a member to pass its health check)");
}

#[tokio::test]
async fn a_new_host_name_without_its_certificate_is_no_failure() {
    let (city, _) = shop().await;
    set_probes(&city, |target| match target {
        Target::Visit { host: Some(_), .. } => Some(Outcome::CertificateAwaited),
        _ => Some(Outcome::Passed),
    });

    let verdict = verdict(&city, "apps", "shop").await;
    assert_eq!(verdict["state"], "starting");
    assert!(verdict["reason"].to_string().contains("is getting a certificate for shop."), "{verdict}");
}
