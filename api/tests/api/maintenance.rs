//! A server that is off on purpose is in maintenance, for a limited time.

use axum::http::Method;
use scp_model::{Command, command::MarkNodeDown, node::Evidence};
use serde_json::json;

use crate::{city::FakeCity, redundancy::warning};

const DAY_MS: u64 = 24 * 3_600_000;

fn switch_off(city: &FakeCity, node: scp_model::NodeId) {
    let evidence = Evidence { leader_silence_ms: 2500, observers: Vec::new() };
    city.cluster.must(Command::MarkNodeDown(MarkNodeDown { node, evidence }));
}

#[tokio::test]
async fn a_server_that_is_off_for_maintenance_is_no_failure_until_it_is_forgotten() {
    for (method, path, body) in [
        (Method::POST, "/v1/nodes/second/drain", None),
        (Method::PATCH, "/v1/settings", Some(json!({ "maintenance_s": 3600 }))),
    ] {
        let city = FakeCity::new().await;
        let node = city.add_node("second");
        let start = city.by("admin", method, path);
        let start = if let Some(body) = body { start.json(body) } else { start };
        start.send().await.ok();
        switch_off(&city, node);

        let status = city.get("admin", "/v1/status").await.ok();
        assert_ne!(status["health"], "degraded", "{path}");
        assert!(status["sentence"].to_string().contains("second is off for maintenance"), "{status}");
        let off = warning(&city, "node_down:second").await;
        assert_eq!(off["severity"], "warning", "{path}");
        assert!(!off["remedy"].to_string().contains("cables"), "{off}");

        // Ask as root, because the logins have expired.
        city.cluster.advance_ms(4 * DAY_MS);
        let status = city.ask(Method::GET, "/v1/status").local().send().await.ok();
        assert_eq!(status["health"], "degraded", "{path}");
        assert_eq!(status["warnings"][0]["id"], "node_down:second", "{path}");
        assert_eq!(status["warnings"][0]["severity"], "critical", "{path}");
    }
}

#[tokio::test]
async fn a_server_that_is_off_has_leftovers_only_if_something_was_deleted() {
    let city = FakeCity::new().await;
    city.post("member", "/v1/load-balancers", json!({ "name": "front", "protocol": "http" })).await.ok();
    switch_off(&city, city.add_node("second"));

    let has_leftovers =
        async || city.get("admin", "/v1/where").await.ok().to_string().contains("(leftovers)");
    assert!(!has_leftovers().await);
    assert!(city.delete("member", "/v1/load-balancers/front?purge=true").await.status.is_success());
    assert!(has_leftovers().await);
}
