//! Tests that a vault shows and runs its target, without a record of its own.

use scp_model::{
    Actor, Command, Subject,
    backup::target::{ReportTarget, RepositoryReport, TargetReport},
};
use serde_json::{Value, json};

use crate::{
    cities::{OTHER_CITY, partners},
    city::{FakeCity, name},
    redundancy::warning,
};

async fn vault(city: &FakeCity) -> Value {
    city.get("admin", "/v1/vaults").await.ok()["vaults"][0].clone()
}

#[tokio::test]
async fn a_vault_runs_its_target_and_shows_its_failures() {
    let (city, _partner) = partners().await;
    crate::disks::allow_exports(&city);
    city.put("admin", "/v1/backup-targets/braga", json!({ "address": { "url": "partner:braga" } }))
        .await
        .ok();
    let target = || city.cluster.snapshot().backups.targets[&name(OTHER_CITY)].clone();

    let added_at = target().requested_at;
    let set = city.put("admin", "/v1/vaults/braga", json!({})).await.ok();
    let set_at = target().requested_at;
    assert!(set_at > added_at, "new settings start a run");
    assert_eq!((&set["backup_requested"], &set["last_backup"]), (&json!(true), &Value::Null));

    city.post("admin", "/v1/vaults/braga/run", json!({})).await.ok();
    assert!(target().requested_at > set_at);

    let failed = RepositoryReport::Failed { ticket: None, item: Subject::City, why: "unreadable".into() };
    let node = city.cluster.node;
    let report = TargetReport::Repository(None, failed);
    let report = ReportTarget { node, target: name(OTHER_CITY), identity: target().access.identity, report };
    city.cluster
        .apply_as(Actor::Node(node), Command::ReportTarget(Box::new(report)))
        .result
        .expect("a report");

    assert_eq!(vault(&city).await["last_backup"]["failed"], 1);
    let message = warning(&city, "partner_backup_failed:braga").await["message"].to_string();
    assert!(message.contains("unreadable"), "{message}");
    assert_eq!(city.cluster.snapshot().residency.vaults[&name(OTHER_CITY)].last_backup, None);
}
