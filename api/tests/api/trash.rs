//! Tests of the trash: deletion, and the errors of refused restores.

use axum::http::Method;
use serde_json::{Value, json};

use crate::city::FakeCity;

async fn volume(city: &FakeCity) -> String {
    let made = city.post("member", "/v1/volumes", json!({ "name": "data", "size_mib": 10 })).await.ok();
    made["id"].as_str().expect("an id").to_owned()
}

async fn trash(city: &FakeCity) -> Value {
    city.get("member", "/v1/trash").await.ok()["items"].clone()
}

#[tokio::test]
async fn an_entry_is_reached_only_through_the_trash() {
    let city = FakeCity::new().await;
    let id = volume(&city).await;
    city.delete("member", "/v1/volumes/data").await.ok();
    for path in [format!("/v1/volumes/{id}"), format!("/v1/volumes/{id}/content")] {
        city.get("admin", &path).await.problem("not_found");
    }
    assert_eq!(city.get("member", "/v1/volumes").await.ok()["items"], json!([]));
    assert_eq!(trash(&city).await[0]["id"], id);
    city.post("stranger", &format!("/v1/trash/{id}/restore"), json!({})).await.problem("not_found");

    volume(&city).await;
    let taken = city.post("member", "/v1/trash/data/restore", json!({})).await.problem("name_taken");
    assert!(taken["remedy"].as_str().is_some_and(|it| it.ends_with("--name data-restored")), "{taken}");
    city.delete("member", "/v1/volumes/data").await.ok();
    city.post("member", "/v1/trash/data/restore", json!({})).await.problem("ambiguous");
    city.post("member", &format!("/v1/trash/{id}/restore"), json!({ "name": "old" })).await.ok();

    city.put("member", "/v1/volumes/old/protection", json!({ "protected": true })).await.ok();
    assert_eq!(city.get("member", "/v1/volumes/old").await.ok()["protected"], true);
    let refused = city.delete("admin", "/v1/volumes/old?purge=true").await.problem("wrong_state");
    assert!(refused["remedy"].as_str().is_some_and(|it| it.ends_with("volume unprotect old")), "{refused}");
    city.put("member", "/v1/volumes/old/protection", json!({ "protected": false })).await.ok();
    city.delete("member", "/v1/volumes/old?purge=true").await.ok();
    assert_eq!(trash(&city).await.as_array().map(Vec::len), Some(1));
}

#[tokio::test]
async fn a_disk_is_purged_from_by_a_recent_measurement_only() {
    let state = FakeCity::new().await.cluster.snapshot();
    let node = state.nodes.values().next().expect("a node");
    let is_full = |percent_free: u64, heard_ms_ago| {
        let disk_mib_free = Some(node.profile.capacity.disk_mib * percent_free / 100);
        let live = scp_backend::LiveNode { disk_mib_free, heard_ms_ago, ..Default::default() };
        !scp_backend::full_disks::nearly_full(&state, &[(node.id, live)].into()).is_empty()
    };
    assert_eq!([is_full(2, 0), is_full(10, 0), is_full(2, 60_000)], [true, false, false]);
}

#[tokio::test]
async fn an_object_is_created_and_protected_in_one_commit() {
    let city = FakeCity::new().await;
    city.image("debian").await;

    let vm = json!({ "name": "deeds", "flavor": "small", "image": "debian" });
    for (path, body) in [("/v1/volumes", json!({ "name": "data", "size_mib": 10 })), ("/v1/vms", vm)] {
        let before = city.cluster.snapshot().index;
        let made = city.post("member", &format!("{path}?protected=true"), body).await.ok();
        assert_eq!((&made["protected"], city.cluster.snapshot().index), (&json!(true), before + 1));
        city.delete("member", &format!("{path}/{}", made["id"].as_str().expect("an id")))
            .await
            .problem("wrong_state");
    }
}

#[tokio::test]
async fn the_disks_of_a_vm_snapshot_are_deleted_only_together() {
    let city = FakeCity::new().await;
    city.vm("web").await;
    city.post("member", "/v1/volumes", json!({ "name": "data", "size_mib": 10, "vm": "web" })).await.ok();
    city.post("member", "/v1/vms/web/snapshots", json!({ "name": "monday" })).await.ok();
    assert_eq!(city.get("member", "/v1/images/monday-data").await.ok()["is_snapshot"], true);
    let refused = city.delete("member", "/v1/images/monday-data").await.problem("in_use");
    assert!(refused["remedy"].to_string().contains("vm delete-snapshot web monday"), "{refused}");

    let protect = |protected: bool| {
        let change = city.by("member", Method::PATCH, "/v1/images/monday-data/settings");
        change.json(json!({ "protected": protected })).send()
    };
    protect(true).await.ok();
    city.delete("member", "/v1/vms/web/snapshots/monday").await.problem("wrong_state");
    assert_eq!(city.get("member", "/v1/vms/web/snapshots").await.ok()["items"][0]["complete"], true);
    protect(false).await.ok();
    city.delete("member", "/v1/vms/web/snapshots/monday").await.ok();
    assert_eq!(city.get("member", "/v1/vms/web/snapshots").await.ok()["items"], json!([]));
}

#[tokio::test(start_paused = true)]
async fn a_revert_keeps_the_former_contents_until_the_volume_is_purged() {
    let city = FakeCity::new().await;
    city.image("blank").await;
    let id: scp_model::ResourceId = volume(&city).await.parse().expect("an id");
    city.cluster.allow_snapshots();
    let mut state = city.cluster.snapshot();
    state.storage.volumes.get_mut(&id).expect("it was created").contents =
        scp_model::volume::Contents::MayDiffer;
    city.cluster.reset(state);

    let revert =
        || city.by("member", Method::PATCH, "/v1/volumes/data").json(json!({ "image": "blank" })).send();
    city.put("member", "/v1/volumes/data/protection", json!({ "protected": true })).await.ok();
    revert().await.problem("wrong_state");
    city.put("member", "/v1/volumes/data/protection", json!({ "protected": false })).await.ok();
    city.put("admin", "/v1/projects/default/quota", json!({ "images": 1 })).await.ok();
    assert!(revert().await.problem("wrong_state")["remedy"].to_string().contains("--purge"));
    city.put("admin", "/v1/projects/default/quota", json!({ "images": 2 })).await.ok();

    let reverted = revert().await.ok();
    let kept = format!("/v1/images/{}", reverted["former_contents"]["id"].as_str().expect("an id"));
    assert!(city.get("member", &kept).await.ok()["expires_at"].is_string());
    city.delete("member", "/v1/volumes/data?purge=true").await.ok();
    city.get("member", &kept).await.problem("not_found");
    assert!(city.cluster.snapshot().storage.volumes.is_empty());
}

#[tokio::test]
async fn an_early_purge_is_a_warning() {
    use scp_model::{Actor, Command, command::PurgeFromTrash, resource::trash::PurgeReason};
    let city = FakeCity::new().await;
    let is_warned =
        async || city.get("admin", "/v1/status").await.ok().to_string().contains("trash_purged_early");
    volume(&city).await;
    city.delete("member", "/v1/volumes/data").await.ok();
    assert!(!is_warned().await);

    let subject = city.cluster.snapshot().trash().next().expect("it was deleted").trash_subject();
    let purge =
        Command::PurgeFromTrash(PurgeFromTrash { subject, reason: PurgeReason::SpaceNeeded, basis: None });
    city.cluster.apply_as(Actor::Leader(city.cluster.node), purge).result.expect("it is in the trash");
    assert!(is_warned().await);
}

#[tokio::test]
async fn a_project_takes_its_trash_along_only_on_request() {
    let city = FakeCity::new().await;
    city.post("admin", "/v1/projects", json!({ "name": "brief" })).await.ok();
    city.post("admin", "/v1/volumes", json!({ "name": "note", "size_mib": 10, "project": "brief" }))
        .await
        .ok();
    city.delete("admin", "/v1/volumes/note?project=brief").await.ok();

    city.delete("admin", "/v1/projects/brief").await.problem("in_use");
    assert_eq!(city.cluster.snapshot().trash().count(), 1);

    city.delete("admin", "/v1/projects/brief?purge=true").await.ok();
    assert_eq!(city.cluster.snapshot().trash().count(), 0);
}
