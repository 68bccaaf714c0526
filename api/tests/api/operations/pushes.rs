//! The rollout of a push, which decides its outcome. This city rolls nothing out, so a release waits until a test ends it.

use std::{sync::Arc, time::Duration};

use scp_model::{
    Actor, Command, ResourceId,
    command::{AppStep, StepApp},
};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{
    jobs::FakeJobs,
    kinds::add_services,
    rehearsals::{make_live, make_serve, with_plain_shop},
};
use crate::{apps::package, ask::Reply, city::FakeCity};

/// Pushes to `shop`, and returns the operation's path once its release is being rolled out.
async fn push(city: &FakeCity) -> String {
    let change = json!({ "package": package(city, "member").await, "program": { "runtime": "static" } });
    let request = json!({ "push": { "name": "shop", "change": change } });
    let started = city.post("member", "/v1/operations", request).await.expect(202);
    sleep(Duration::from_secs(10)).await;

    let path = format!("/v1/operations/{}", started["id"].as_str().expect("an id"));
    let shown = city.get("member", &path).await.ok();
    assert!(shown["phase"] == "running" && shown["may_cancel"] == true, "{shown}");
    assert!(release_phase(&shown).is_string() && shown["ended_at"].is_null(), "{shown}");
    path
}

async fn cancel(city: &FakeCity, user: &str, operation: &str) -> Reply {
    city.post(user, &format!("{operation}/cancel"), json!({})).await
}

fn release_phase(operation: &Value) -> &Value {
    &operation["report"]["result"]["release_phase"]
}

fn shop(city: &FakeCity) -> ResourceId {
    *city.cluster.snapshot().apps.statuses.keys().next().expect("the shop")
}

/// The live release, and the one that is being rolled out.
fn releases(city: &FakeCity) -> (Option<u64>, Option<u64>) {
    let state = city.cluster.snapshot();
    let status = &state.apps.statuses[&shop(city)];
    (status.live, status.next)
}

fn fail_rollout(city: &FakeCity) {
    let app = shop(city);
    let basis = city.cluster.snapshot().apps.statuses[&app].revision;
    let step = AppStep::FailRollout { why: "the migration has failed".into() };
    let fail = Command::StepApp(Box::new(StepApp::new(app, basis, step)));
    city.cluster.apply_as(Actor::Leader(city.cluster.node), fail).result.expect("the shop has a rollout");
}

async fn phase(city: &FakeCity, operation: &str) -> Value {
    city.get("member", operation).await.ok()["phase"].take()
}

/// The number of operations that a list of this phase has.
async fn listed(city: &FakeCity, phase: &str) -> usize {
    let list = city.get("member", &format!("/v1/operations?phase={phase}")).await.ok();
    let items = list["items"].as_array().expect("a list");
    items.iter().filter(|operation| operation["kind"] == "push").count()
}

#[tokio::test(start_paused = true)]
async fn cancelling_a_push_stops_its_rollout_and_no_later_one() {
    let city = with_plain_shop().await;
    let operation = push(&city).await;
    cancel(&city, "reader", &operation).await.expect(403);
    assert_eq!(releases(&city), (Some(1), Some(2)));

    assert_eq!(release_phase(&cancel(&city, "member", &operation).await.ok()), "cancelled");
    assert_eq!(releases(&city), (Some(1), None));
    assert_eq!(phase(&city, &operation).await, "cancelled");

    push(&city).await;
    cancel(&city, "member", &operation).await.ok();
    assert_eq!(releases(&city), (Some(1), Some(3)));
}

#[tokio::test(start_paused = true)]
async fn cancelling_a_first_push_stops_the_application() {
    let city = add_services(FakeCity::new().await, &FakeJobs::new(1)).await;
    let operation = push(&city).await;

    assert_eq!(release_phase(&cancel(&city, "member", &operation).await.ok()), "stopped");
    assert_eq!(phase(&city, &operation).await, "cancelled");
}

#[tokio::test(start_paused = true)]
async fn a_push_whose_release_is_live_cannot_be_cancelled() {
    let city = with_plain_shop().await;
    let operation = push(&city).await;
    make_live(&city.cluster, shop(&city));

    let refused = cancel(&city, "member", &operation).await.problem("wrong_state");
    assert_eq!(refused["detail"], "release 2 has already gone live");
    assert_eq!(release_phase(&city.get("member", &operation).await.ok()), "live");
    assert_eq!(phase(&city, &operation).await, "succeeded");
}

#[tokio::test(start_paused = true)]
async fn everyone_who_sees_a_push_sees_that_its_release_has_failed() {
    let city = with_plain_shop().await;
    let operation = push(&city).await;
    assert_eq!(listed(&city, "running").await, 1);
    assert_eq!(listed(&city, "succeeded").await, 0);

    fail_rollout(&city);
    assert_eq!(listed(&city, "running").await, 0);
    assert_eq!(listed(&city, "failed").await, 1);

    let seen = city.get("reader", &operation).await.ok();
    assert!(seen["phase"] == "failed" && seen["may_cancel"] == false, "{seen}");
    assert_eq!(seen["error"]["detail"], "release 2 failed: the migration has failed");
    let result = json!({ "app": shop(&city).to_string(), "release": 2, "release_phase": "failed" });
    assert_eq!(seen["report"], json!({ "notes": [], "result": result }));
}

#[tokio::test(start_paused = true)]
async fn a_later_push_is_not_blocked_and_cancels_the_earlier_one() {
    let city = with_plain_shop().await;
    let earlier = push(&city).await;
    push(&city).await;

    let shown = city.get("member", &earlier).await.ok();
    assert!(shown["phase"] == "cancelled" && shown["error"].is_object(), "{shown}");
}

#[tokio::test(start_paused = true)]
async fn deleting_an_application_ends_its_push() {
    let city = with_plain_shop().await;
    let operation = push(&city).await;
    city.delete("member", "/v1/apps/shop").await.ok();

    assert_eq!(phase(&city, &operation).await, "cancelled");
}

#[tokio::test(start_paused = true)]
async fn the_outcome_of_a_push_outlasts_its_release() {
    let city = add_services(FakeCity::new().await, &FakeJobs::new(1)).await;
    let succeeded = push(&city).await;
    make_serve(&city.cluster, shop(&city));
    let failed = push(&city).await;
    fail_rollout(&city);
    let cancelled = push(&city).await;
    cancel(&city, "member", &cancelled).await.ok();

    let mut state = city.cluster.snapshot();
    let status = Arc::make_mut(state.apps.statuses.get_mut(&shop(&city)).expect("it has a status"));
    status.releases.clear();
    city.cluster.reset(state);

    assert_eq!(release_phase(&city.get("member", &succeeded).await.ok()), "retired");
    assert_eq!(phase(&city, &failed).await, "failed");
    assert_eq!(phase(&city, &cancelled).await, "cancelled");

    // Without its events too, a failed push must not look like a success.
    let mut state = city.cluster.snapshot();
    state.events = Default::default();
    city.cluster.reset(state);

    let shown = city.get("member", &failed).await.ok();
    assert!(shown["phase"] == "unknown" && shown["error"].is_object(), "{shown}");
}
