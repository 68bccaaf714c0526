//! Tests of what the city reads from a backup target, and of what it says about that.

use axum::http::Method;
use scp_model::{
    Actor, Command, NodeId,
    backup::target::{ReportTarget, RepositoryKey, TargetFault, TargetFaultKind, TargetReport},
};
use serde_json::json;

use crate::{
    city::{DEFAULT, FakeCity, name},
    redundancy::warning,
};

const NAS: &str = "/v1/backup-targets/nas";

async fn city_with_target() -> FakeCity {
    let city = FakeCity::new().await;
    crate::disks::allow_exports(&city);
    city.put("admin", NAS, json!({ "address": { "url": "/mnt/usb" } })).await.ok();
    city
}

fn report_reach(city: &FakeCity, node: NodeId, kind: Option<TargetFaultKind>) {
    let fault = kind.map(|kind| TargetFault { kind, why: "refused".into(), codes: Default::default() });
    let report = TargetReport::Reach(fault);
    let report = ReportTarget { node, target: name("nas"), identity: "/mnt/usb".into(), report };
    let command = Command::ReportTarget(Box::new(report));
    city.cluster.apply_as(Actor::Node(node), command).result.expect("a report");
}

#[tokio::test]
async fn a_read_only_target_is_read_and_a_server_that_can_write_takes_over() {
    let city = city_with_target().await;
    let first = city.cluster.node;
    let key = RepositoryKey { target: name("nas"), project: Some(DEFAULT) };

    report_reach(&city, first, Some(TargetFaultKind::ReadOnly));
    let state = city.cluster.snapshot();
    assert_eq!(state.backup_worker(&key, state.time), Some(first));
    assert_eq!(state.backup_writer(&key, state.time), None);
    let message = warning(&city, "backup_target_read_only:nas").await["message"].to_string();
    assert!(message.contains("is read-only: refused"), "{message}");

    let second = city.add_node("second");
    for (reader, writer) in [(first, second), (second, first)] {
        report_reach(&city, reader, Some(TargetFaultKind::ReadOnly));
        report_reach(&city, writer, None);
        let state = city.cluster.snapshot();
        assert_eq!(state.backup_writer(&key, state.time), Some(writer));
    }
    assert!(!city.get("admin", "/v1/status").await.ok().to_string().contains("backup_target_read_only"));
}

#[tokio::test]
async fn the_share_that_is_read_back_stays_until_it_is_changed() {
    let city = city_with_target().await;
    let change = |body| city.by("admin", Method::PATCH, NAS).json(body).send();

    assert_eq!(change(json!({ "read_percent": 0 })).await.ok()["target"]["read_percent"], 0);
    assert_eq!(change(json!({ "keep": "40d" })).await.ok()["target"]["read_percent"], 0);
    change(json!({ "read_percent": 101 })).await.invalid();
    assert!(change(json!({ "read_percent": 100 })).await.ok()["target"]["read_percent"].is_null());
}

#[tokio::test]
async fn the_list_and_the_status_name_an_unsaved_ephemeral_disk() {
    let city = city_with_target().await;
    city.image("debian").await;
    let vm = json!({ "name": "scratch", "flavor": "small", "image": "debian", "ephemeral_disk": true });
    city.post("member", "/v1/vms", vm).await.ok();

    let listed = city.get("member", "/v1/backups?name=scratch").await.ok();
    assert_eq!(listed["items"][0]["has_ephemeral_disk"], true, "{listed}");

    for user in ["admin", "member"] {
        let status = city.get(user, "/v1/status").await.ok();
        let notes = status["notes"].to_string();
        assert!(notes.contains("ephemeral boot disk") && notes.contains("scratch"), "{status}");
        assert!(!status["warnings"].to_string().contains("ephemeral"), "nothing could end it: {status}");
    }

    let status = city.get("stranger", "/v1/status").await.ok();
    assert!(!status.to_string().contains("scratch"), "{status}");
}
