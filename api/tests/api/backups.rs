//! Tests of volume backup permissions: who may choose a folder and see its contents.

use axum::http::Method;
use scp_backend::SavedVolume;
use scp_model::{Command, Digest, ProjectId, ResourceId, Timestamp, command::MarkNodeDown, node::Evidence};
use serde_json::{Value, json};

use crate::city::{DEFAULT, FakeCity, name};

/// A single-node city with one volume, at a format level that supports volumes.
async fn city() -> FakeCity {
    let city = FakeCity::new().await;
    city.post("manager", "/v1/volumes", json!({ "name": "archive", "size_mib": 10 })).await.ok();
    city
}

fn order(folder: &str) -> Value {
    json!({ "name": "nightly", "project": "default", "volume": "archive", "folder": folder, "passphrase": "correct horse battery staple" })
}

const SCHEDULES: &str = "/v1/backup-schedules";
const NIGHTLY: &str = "/v1/backup-schedules/nightly";

#[tokio::test]
async fn administrators_name_folders_and_members_use_the_backups() {
    let city = city().await;
    city.post("manager", SCHEDULES, order("/mnt/backup")).await.problem("forbidden");
    city.post("admin", SCHEDULES, order("mnt/backup")).await.invalid();
    let problem = city.post("admin", SCHEDULES, order("/mnt/none")).await.problem("wrong_state");
    assert!(problem["detail"].as_str().is_some_and(|why| why.contains("/mnt/none")), "{problem}");
    let made = city.post("admin", SCHEDULES, order("/mnt/backup")).await.ok();
    assert_eq!((&made["every"], &made["at_minute"], &made["keep"]), (&json!("day"), &json!(120), &json!(7)));
    assert!(!made.to_string().contains("the key"), "{made}");
    assert_eq!(city.get("reader", SCHEDULES).await.ok()["items"][0]["name"], "nightly");
    assert_eq!(city.get("nobody", SCHEDULES).await.ok()["items"], json!([]));

    let change = city.by("admin", Method::PATCH, NIGHTLY).json(json!({ "every": "week", "keep": 4 }));
    let changed = change.send().await.ok();
    assert_eq!((&changed["at_minute"], &changed["keep"]), (&json!(6 * 1440 + 120), &json!(4)), "on Sundays");
    city.cluster.advance_ms(5_000);
    let asked = city.post("manager", &format!("{NIGHTLY}/run"), json!({})).await.ok();
    assert!(asked["asked_at"].as_str() > made["asked_at"].as_str(), "{asked}");
    city.post("reader", &format!("{NIGHTLY}/run"), json!({})).await.problem("forbidden");
    city.delete("admin", NIGHTLY).await.ok();
    assert_eq!(city.get("admin", SCHEDULES).await.ok()["items"], json!([]));
}

#[tokio::test]
async fn members_may_extend_a_schedule_but_not_shorten_or_delete_it() {
    let city = city().await;
    city.post("admin", SCHEDULES, order("/mnt/backup")).await.ok();

    let change = async |user, body| city.by(user, Method::PATCH, NIGHTLY).json(body).send().await;
    for user in ["member", "manager"] {
        for less in [json!({ "keep": 6 }), json!({ "every": "week" }), json!({ "every": "hour" })] {
            change(user, less).await.problem("forbidden");
        }
        city.delete(user, NIGHTLY).await.problem("forbidden");
    }

    change("member", json!({ "every": "hour", "keep": 168 })).await.ok();
    assert_eq!(change("admin", json!({ "keep": 1 })).await.ok()["keep"], 1);
}

#[tokio::test]
async fn backups_of_other_projects_in_the_same_folder_are_not_shown_and_not_given() {
    let city = city().await;
    city.post("admin", SCHEDULES, order("/mnt/backup")).await.ok();
    let saved = |id: u8, project, label: &str| SavedVolume {
        set: None,
        last_app: None,
        id: Digest([id; 32]),
        volume: ResourceId::from_u128(id.into()),
        project,
        name: name(label),
        at: Timestamp(u64::from(id)),
        size_bytes: 4,
        boots: false,
    };
    let lost = ProjectId::from_u128(99);
    *city.cluster.backups.lock().expect("no panic") = vec![saved(1, DEFAULT, "ours"), saved(2, lost, "lost")];
    let names = async |user: &str| {
        let found = city.get(user, &format!("{NIGHTLY}/backups")).await.ok();
        let names = found["items"].as_array().expect("a list").iter().map(|it| it["volume"]["name"].clone());
        names.collect::<Vec<_>>()
    };
    city.put("admin", "/v1/users/operator/grants/default", json!({ "role": "member" })).await.ok();
    assert_eq!(names("manager").await, ["ours"]);
    assert_eq!(
        names("operator").await,
        ["ours"],
        "an operator who is a member reads no other project's data"
    );
    assert_eq!(names("admin").await, ["lost", "ours"], "of a project that the city does not know any more");

    let restore = |id: u8| {
        let image = uuid::Uuid::now_v7();
        format!("/v1/images/{image}?name=old&project=default&backup=nightly:{}", Digest([id; 32]))
    };
    city.by("manager", Method::PUT, &restore(2)).send().await.problem("not_found");
    city.by("operator", Method::PUT, &restore(2)).send().await.problem("not_found");
    city.by("reader", Method::PUT, &restore(1)).send().await.problem("forbidden");
    assert_eq!(city.by("manager", Method::PUT, &restore(1)).send().await.ok()["name"], "old");
    let audit = city.get("reader", "/v1/audit?user=manager").await.ok().to_string();
    assert!(audit.contains("read content of backup schedule nightly"), "{audit}");
}

#[tokio::test]
async fn a_volume_is_not_reverted_to_an_image_whose_servers_are_down() {
    let city = city().await;
    city.image("monday").await;

    let revert = async || {
        let change = city.by("manager", Method::PATCH, "/v1/volumes/archive");
        change.json(json!({ "image": "monday", "revert": true })).send().await
    };
    revert().await.ok();

    let (node, evidence) = (city.cluster.node, Evidence { leader_silence_ms: 2500, observers: Vec::new() });
    city.cluster.must(Command::MarkNodeDown(MarkNodeDown { node, evidence }));

    let problem = revert().await.problem("invalid");
    assert!(problem.to_string().contains("no server that is up has image monday"), "{problem}");
}
