//! Tests of backup targets: the test of a location, credentials, warnings, and the lookup of backups.

use std::time::Duration;

use axum::http::{Method, StatusCode};
use scp_model::{
    Actor, Command, Digest, Kind, ResourceId, ResourceKey, Subject,
    backup::target::{CatalogEntry, ReportTarget, RepositoryReport, RepositoryTask, TargetReport},
    volume::Contents,
};
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::{
    city::{DEFAULT, FakeCity, name},
    redundancy::warning,
};

const NAS: &str = "/v1/backup-targets/nas";

async fn city() -> FakeCity {
    let city = FakeCity::new().await;
    city.put("admin", NAS, at("/mnt/nas")).await.problem("wrong_state");
    crate::disks::allow_exports(&city);
    city
}

fn at(url: &str) -> Value {
    json!({ "address": { "url": url } })
}

#[tokio::test]
async fn a_target_is_tested_before_it_is_stored_and_a_real_mount_wins() {
    let city = city().await;
    city.put("admin", NAS, at("smb://nas/city")).await.invalid();
    city.put("admin", NAS, at("/mnt/none")).await.problem("wrong_state");
    assert_eq!(city.put("admin", NAS, at("/mnt/slow")).await.status, StatusCode::ACCEPTED);
    city.get("admin", NAS).await.problem("not_found");

    assert_eq!(city.put("admin", NAS, at("/mnt/nas")).await.ok()["password"], "restic-password");
    assert_eq!(city.put("admin", NAS, at("/mnt/nas/")).await.ok()["password"], Value::Null);
    assert!(city.get("admin", "/v1/status").await.ok().to_string().contains("backup_target_own_disk"));
    city.put("admin", NAS, at("/mnt/other")).await.problem("name_taken");
    city.by("admin", Method::PATCH, NAS).json(at("/mnt/other")).send().await.problem("wrong_state");

    city.delete("admin", NAS).await.ok();
    city.add_node("second");
    let added = city.put("admin", NAS, at("/mnt/nas")).await.ok();
    assert_eq!(added["target"]["servers"][0]["node"]["name"], "second");

    let login = json!({ "address": { "url": "sftp://backup@nas.test/city", "password": "marker" } });
    city.put("admin", "/v1/backup-targets/far", login).await.ok();
    for path in ["/v1/backup-targets", "/v1/audit"] {
        let text = city.get("admin", path).await.ok().to_string();
        assert!(text.contains("nas.test") && !text.contains("marker"), "{text}");
    }
}

#[tokio::test]
async fn each_failed_backup_has_a_warning_of_its_own() {
    let city = city().await;
    city.put("admin", NAS, at("/mnt/usb")).await.ok();

    for (project, item) in [(Some(DEFAULT), Subject::Project(DEFAULT)), (None, Subject::City)] {
        let failed = RepositoryReport::Failed { ticket: None, item, why: "unreadable".into() };
        let (node, report) = (city.cluster.node, TargetReport::Repository(project, failed));
        let report = ReportTarget { node, target: name("nas"), identity: "/mnt/usb".into(), report };
        city.cluster
            .apply_as(Actor::Node(node), Command::ReportTarget(Box::new(report)))
            .result
            .expect("a report");

        let message =
            warning(&city, &format!("backup_failed:nas:{}", item.id())).await["message"].to_string();
        assert!(message.contains("unreadable"), "{message}");
    }
}

#[tokio::test]
async fn namesakes_are_listed_apart_and_neither_is_chosen_silently() {
    let (city, mut ids) = (city().await, Vec::new());
    city.put("admin", NAS, at("/mnt/usb")).await.ok();

    for number in 0..2 {
        let made = city.post("manager", "/v1/volumes", json!({ "name": "files", "size_mib": 10 })).await.ok();
        let id = made["id"].as_str().expect("an id").to_owned();
        let item = Subject::Resource(ResourceKey { kind: Kind::Volume, id: id.parse().expect("an id") });

        let (state, node) = (city.cluster.snapshot(), city.cluster.node);
        let backup = state.describe_backup(item, state.time).expect("the volume exists");
        let entry = CatalogEntry { snapshot: Digest([number; 32]), backup, added_bytes: 0, directory: None };
        let report = TargetReport::Repository(Some(DEFAULT), RepositoryReport::Adopted(vec![entry]));
        let report = ReportTarget { node, target: name("nas"), identity: "/mnt/usb".into(), report };
        city.cluster
            .apply_as(Actor::Node(node), Command::ReportTarget(Box::new(report)))
            .result
            .expect("a report");
        city.delete("manager", "/v1/volumes/files").await.ok();
        ids.push(id);
    }

    assert!(city.get("admin", "/v1/where").await.ok().to_string().contains("backed up in the target nas"));
    assert_eq!(city.get("stranger", "/v1/backups?name=files").await.ok()["items"], json!([]));

    let forget =
        |name: &str| city.post("admin", "/v1/backups/forget", json!({ "kind": "volume", "name": name }));
    let problem = forget("files").await.problem("ambiguous").to_string();
    assert!(ids.iter().all(|id| problem.contains(id.as_str())), "{problem}");
    assert_eq!(forget(&ids[1]).await.ok()["snapshots"], 1);

    let left = city.get("reader", "/v1/backups?name=files").await.ok();
    assert_eq!((&left["items"][0]["id"], &left["items"][1]), (&json!(ids[0]), &Value::Null));
}

#[tokio::test(start_paused = true)]
async fn a_recovery_starts_with_its_last_server_names_what_stays_lost_and_lets_backups_resume() {
    let (city, nas) = (city().await, name("nas"));
    city.put("admin", NAS, at("/mnt/usb")).await.ok();
    let volume = |name: &str| city.post("manager", "/v1/volumes", json!({ "name": name, "size_mib": 10 }));
    volume("blank").await.ok();
    let written: ResourceId =
        volume("files").await.ok()["id"].as_str().expect("an id").parse().expect("an id");
    let (mut state, node) = (city.cluster.snapshot(), city.cluster.node);
    state.storage.volumes.get_mut(&written).expect("it exists").contents = Contents::Equal;
    let mut state = state.without_projects(&[], node).expect("it is consistent");
    let access = state.backups.targets[&nas].access.clone();
    state.expect_recovery(&nas, access, None).expect("the target exists");
    city.cluster.reset(state);

    let ready = city.by("admin", Method::POST, "/v1/recovery/ready").send().await.ok();
    let id = ready["operation"]["id"].as_str().expect("it has started");
    let path = format!("/v1/operations/{id}");
    sleep(Duration::from_secs(5)).await;
    assert_eq!(city.get("admin", &path).await.ok()["report"]["waiting_for"], "connecting to nas");
    assert_eq!(city.post("admin", "/v1/recovery", json!({})).await.expect(202)["id"], id);
    city.post("admin", "/v1/recovery", json!({ "from": "nas" })).await.problem("wrong_state");

    for key in city.cluster.snapshot().repositories_of(&nas) {
        let listed = RepositoryReport::Maintained { task: RepositoryTask::Index, failure: None };
        let report = TargetReport::Repository(key.project, listed);
        let report = ReportTarget { node, target: key.target, identity: "/mnt/usb".into(), report };
        city.cluster
            .apply_as(Actor::Node(node), Command::ReportTarget(Box::new(report)))
            .result
            .expect("a report");
    }
    sleep(Duration::from_secs(5)).await;
    let reason = city.get("admin", &path).await.ok()["error"]["reason"].to_string();
    assert!(
        reason.contains("volume files of project default is lost") && !reason.contains("blank"),
        "{reason}"
    );
    assert_eq!(city.cluster.snapshot().backup_hold(&nas), None);
}
