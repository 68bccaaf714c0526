//! One project cannot take another's share: what counts against its disk quota, and its part of a node's slots.

use std::{io, time::Duration};

use axum::{
    body::{Body, Bytes},
    http::Method,
};
use futures::{FutureExt, StreamExt, future::join_all, stream};
use serde_json::{Value, json};
use tokio::time::timeout;
use uuid::Uuid;

use crate::{
    apps::{package, push},
    ask::Reply,
    city::FakeCity,
};

const FILES: &str = "/v1/projects/default/files";
const MIB: usize = 1 << 20;
const MOMENT: Duration = Duration::from_secs(1);

async fn limit_disk(city: &FakeCity, mib: u64) {
    city.put("admin", "/v1/projects/default/quota", json!({ "disk_mib": mib })).await.ok();
}

/// An upload that announces `length` bytes, sends one, and never ends by itself.
async fn trickle(city: &FakeCity, user: &str, kind: &str, length: usize) -> Reply {
    let id = Uuid::new_v4();
    let named = if kind == "files" { String::new() } else { format!("?name=file-{}", id.simple()) };
    let body = stream::iter([io::Result::Ok(Bytes::from_static(b"d"))]).chain(stream::pending());
    let request = city.by(user, Method::PUT, &format!("/v1/{kind}/{id}{named}"));
    let request = request.header("content-length", &length.to_string());
    request.body("application/octet-stream", Body::from_stream(body)).send().await
}

#[tokio::test(start_paused = true)]
async fn a_file_beyond_the_quota_is_refused_before_its_data_with_the_command_that_frees_space() {
    let city = FakeCity::new().await;
    limit_disk(&city, 1).await;
    for kind in ["images", "packages", "files"] {
        let refused = trickle(&city, "member", kind, 2 * MIB).await.problem("quota_exceeded");
        assert!(refused["remedy"].to_string().contains("scpctl project files default"), "{refused}");
    }
}

#[tokio::test]
async fn a_refusal_names_the_trash_if_its_packages_take_the_room() {
    let city = FakeCity::new().await;
    push(&city, "member", "shop", json!({})).await.ok();
    limit_disk(&city, 1).await;
    let remedy =
        async || trickle(&city, "member", "images", 4).await.problem("quota_exceeded")["remedy"].to_string();
    assert!(!remedy().await.contains("trash"));

    city.delete("member", "/v1/apps/shop").await.ok();
    assert!(remedy().await.contains("scpctl trash purge"));
}

#[tokio::test(start_paused = true)]
async fn an_upload_counts_against_the_quota_while_it_arrives() {
    let city = FakeCity::new().await;
    limit_disk(&city, 3).await;
    let mut first = trickle(&city, "member", "images", 3 * MIB).boxed_local();
    assert!(timeout(MOMENT, &mut first).await.is_err(), "it is admitted");
    trickle(&city, "member", "packages", 4).await.problem("quota_exceeded");

    drop(first);
    package(&city, "member").await;
}

#[tokio::test(start_paused = true)]
async fn a_project_whose_uploads_trickle_blocks_only_itself() {
    let city = FakeCity::new().await;
    let mut held = join_all((0..12).map(|_| trickle(&city, "stranger", "packages", MIB))).boxed_local();
    assert!(timeout(MOMENT, &mut held).await.is_err(), "they are admitted");

    trickle(&city, "stranger", "packages", MIB).await.problem("overloaded");
    package(&city, "member").await;
}

#[tokio::test]
async fn members_see_what_counts_and_delete_what_is_theirs_and_unused() {
    let city = FakeCity::new().await;
    push(&city, "member", "shop", json!({})).await.ok();
    let own = package(&city, "member").await;
    let foreign = package(&city, "manager").await;
    city.image("disk").await;

    let listed = city.get("reader", FILES).await.ok();
    let files = listed["items"].as_array().expect("a list");
    let counted: u64 = files.iter().filter_map(|file| file["size_mib"].as_u64()).sum();
    let usage = city.get("reader", "/v1/projects/default").await.ok()["usage"].clone();
    assert_eq!((counted, &usage["files_mib"], &usage["resources"]["disk_mib"]), (4, &json!(4), &json!(4)));

    let delete = async |user: &str, id: &str| city.delete(user, &format!("{FILES}/{id}")).await;
    let current = files.iter().find(|file| file["is_needed"] == true).expect("the shop's package");
    assert_eq!((&current["kind"], &current["releases"]), (&json!("package"), &json!([1])));
    delete("manager", current["id"].as_str().expect("an id")).await.problem("in_use");
    delete("member", &foreign).await.problem("forbidden");
    delete("member", &own).await.ok();
    delete("manager", &foreign).await.ok();
    assert_eq!(city.get("reader", "/v1/projects/default").await.ok()["usage"]["files_mib"], 2);
}

#[tokio::test]
async fn only_administrators_learn_whose_files_fill_a_disk() {
    let city = FakeCity::new().await;
    package(&city, "stranger").await;
    *city.cluster.disk_mib_free.lock().expect("no panic") = Some(12 << 10);

    let remedy = async |user: &str| {
        let status = city.get(user, "/v1/status").await.ok();
        let warnings = status["warnings"].as_array().cloned().unwrap_or_default();
        warnings.into_iter().find(|warning| warning["code"] == "disk_fills_up").unwrap_or(Value::Null)["remedy"].to_string()
    };

    assert!(remedy("admin").await.contains("scpctl project files other"));
    assert!(remedy("operator").await.starts_with("\"Free space"));
    assert!(!remedy("member").await.contains("other"));
}

#[tokio::test]
async fn a_variable_of_a_megabyte_is_refused_with_the_limit() {
    let city = FakeCity::new().await;
    let refused = push(&city, "member", "shop", json!({ "env": { "BIG": "x".repeat(1_000_000) } })).await;
    assert!(refused.json().to_string().contains("at most 49152 fit"), "{}", refused.json());
}
