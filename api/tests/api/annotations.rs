//! Annotations: the same object through `/v1` and through OpenStack's API.

use axum::http::Method;
use scp_state::State;
use serde_json::{Value, json};

use crate::{ask::Reply, city::FakeCity};

async fn patch(city: &FakeCity, target: &str, body: Value) -> Reply {
    city.by("member", Method::PATCH, target).json(body).send().await
}

#[tokio::test]
async fn annotations_are_merged_bounded_and_part_of_the_tag() {
    let city = FakeCity::new().await;
    city.vm("web").await;
    let target = "/v1/annotations/vm/web";
    let before = city.get("reader", "/v1/vms/web").await.headers["etag"].clone();
    patch(&city, target, json!({ "description": "a, b\n", "metadata": { "a b": "1", "old": "2" } }))
        .await
        .ok();
    patch(&city, target, json!({ "metadata": { "old": null, "new": "" } })).await.ok();
    let shown = city.get("reader", "/v1/vms/web").await;
    assert_ne!(shown.headers["etag"], before);
    let annotations = &shown.ok()["annotations"];
    assert_eq!(annotations["description"], "a, b\n");
    assert_eq!(annotations["metadata"], json!({ "a b": "1", "new": "" }));

    let many: Value = (0..127).map(|at| (at.to_string(), Value::from("x"))).collect();
    patch(&city, target, json!({ "metadata": many })).await.problem("limit_reached");
    patch(&city, target, json!({ "metadata": { "large": "x".repeat(64 << 10) } }))
        .await
        .problem("limit_reached");
    assert_eq!(
        patch(&city, target, json!({ "description": "x".repeat(1025) })).await.invalid(),
        ["annotations"]
    );
    assert_eq!(patch(&city, "/v1/annotations/cloud/web", json!({})).await.invalid(), ["kind"]);

    let state = city.cluster.snapshot();
    assert_eq!(State::from_bytes(&state.to_bytes()).expect("a snapshot").tenancy, state.tenancy);
}

#[tokio::test]
async fn annotations_stay_in_the_trash_and_go_with_the_purge() {
    let city = FakeCity::new().await;
    city.post("member", "/v1/volumes", json!({ "name": "data", "size_mib": 8, "replicas": 1 })).await.ok();
    patch(&city, "/v1/annotations/volume/data", json!({ "description": "minutes" })).await.ok();
    city.delete("member", "/v1/volumes/data").await.ok();
    city.post("member", "/v1/trash/data/restore", json!({})).await.ok();
    assert_eq!(city.get("member", "/v1/volumes/data").await.ok()["annotations"]["description"], "minutes");

    city.delete("member", "/v1/volumes/data").await.ok();
    city.delete("member", "/v1/trash/data").await.ok();
    assert!(city.cluster.snapshot().tenancy.annotations.is_empty());
}

#[tokio::test]
async fn a_rename_through_v1_replaces_the_display_name_for_good() {
    let city = FakeCity::new().await;
    let id = city.vm("web").await;
    let (os, target) = (city.openstack("member").await, format!("/compute/v2.1/servers/{id}"));
    os.put(&target, json!({ "server": { "name": "Web server #1" } })).await.expect(200);

    let vm = city.get("member", &format!("/v1/vms/{id}")).await.ok();
    assert_eq!(
        (&vm["name"], &vm["annotations"]["display_name"]),
        (&json!("web-server-1"), &json!("Web server #1"))
    );

    for name in ["shop", "web-server-1"] {
        patch(&city, &format!("/v1/vms/{id}"), json!({ "name": name })).await.ok();
        assert_eq!(os.get(&target).await.expect(200)["server"]["name"], name);
    }
}
