//! Operations and their files. A new kind needs an entry in `kinds.rs`.

mod admission;
mod backups;
mod consequences;
mod export_copies;
mod exports;
mod faults;
mod footprint;
mod imports;
mod in_place;
mod jobs;
mod kinds;
mod moments;
mod point_in_time;
mod pushes;
mod quiet;
mod rehearsals;
mod restores;
mod returns;
mod saved_points;
mod sources;
mod upgrades;

use std::time::Duration;

use axum::http::Method;
use scp_api::Api;
use scp_api_core::shared::Options;
use scp_model::image::CHUNK_BYTES;
use serde_json::{Value, json};
use tokio::time::sleep;
use uuid::Uuid;

use self::{
    jobs::{FakeJobs, ROW},
    kinds::{DOWNLOADS, ID, Request, add_services, city, login, upload},
};
use crate::city::{FakeCity, Fault};

#[tokio::test(start_paused = true)]
async fn an_operation_shows_its_progress_holds_its_name_and_ends_with_its_actors_role() {
    let (city, path) = (city().await, format!("/v1/operations/{ID}"));
    Request::prepare(&city, "endless").await.start(&city).await;
    sleep(Duration::from_secs(5)).await;
    city.cluster.fail_next(Fault::NoQuorum);
    sleep(Duration::from_secs(10)).await;
    let other_node = city.with_api(Api::new(city.cluster.clone(), Options::default()));
    assert!(other_node.get("reader", &path).await.ok()["progress"]["done_bytes"].as_u64() > Some(0));
    let rival = format!("/v1/images/{}?name=result&volume=data", Uuid::now_v7());
    let refused = city.by("member", Method::PUT, &rival).send().await.problem("name_taken");
    assert!(refused["remedy"].to_string().contains(&ID.to_string()), "{refused}");

    city.put("admin", "/v1/users/member/grants/default", json!({ "role": "reader" })).await.ok();
    sleep(Duration::from_secs(3)).await;
    assert_eq!(city.get("member", &path).await.ok()["error"]["code"], "forbidden");
    assert_eq!(city.get("reader", &path).await.ok()["error"]["remedy"], Value::Null);
}

#[tokio::test(start_paused = true)]
async fn an_export_keeps_its_snapshots_only_while_a_client_renews_or_resumes_it() {
    let city = city().await;
    let renew_after = async |minutes: u64, operation: &Value| {
        sleep(Duration::from_secs(minutes * 60)).await;
        let path = format!("{DOWNLOADS}/{}/renew", operation["id"].as_str().expect("an id"));
        city.by("manager", Method::POST, &path).send().await.ok()
    };

    let first = Request::prepare(&city, "instant export_download").await.ask(&city).send().await.expect(202);
    let taken = renew_after(35, &first).await["snapshots"].clone();
    assert_eq!(taken.as_array().map(Vec::len), Some(2), "{taken}");

    let resume = json!({ "volumes": [], "resumes": [taken[0]["id"]] });
    let second = city.post("manager", DOWNLOADS, resume).await.expect(202);
    for _ in 0..2 {
        assert_eq!(renew_after(35, &second).await["snapshots"], json!([taken[0]]));
    }

    let [volume, id] = [&taken[0]["volumes"][0], &taken[0]["id"]].map(|it| it.as_str().expect("an id"));
    let content = city.get("manager", &format!("/v1/volumes/{volume}/content?snapshot={id}")).await;
    assert_eq!(content.bytes.len(), 420);
    assert_eq!(renew_after(0, &second).await["snapshots"], json!([taken[0]]), "a transfer renews too");

    let abandoned = renew_after(0, &first).await;
    assert_eq!(abandoned["operation"]["phase"], "failed");
    assert_eq!(abandoned["snapshots"], json!([]));
}

/// Runs a workflow, and returns its operation.
async fn perform(city: &FakeCity, user: &str, request: Value) -> Value {
    let started = city.post(user, "/v1/operations", request).await.expect(202);
    sleep(Duration::from_secs(5)).await;
    city.get(user, &format!("/v1/operations/{}", started["id"].as_str().expect("an id"))).await.ok()
}

#[tokio::test(start_paused = true)]
async fn a_file_is_stored_encrypted_serves_only_its_user_and_is_downloaded_from_any_offset() {
    let chunk = CHUNK_BYTES as usize;
    let jobs = FakeJobs::new(chunk / ROW.len() + 100);
    let (city, dump) = (add_services(FakeCity::new().await, &jobs).await, jobs.dump.as_bytes());
    let import = |file: String| json!({ "dump_import": { "into": login(), "dump": { "file": file } } });
    let file = upload(&city, &jobs.dump).await;
    let foreign = perform(&city, "manager", import(file.clone())).await;
    assert!(foreign["error"].to_string().contains("not a file that you have uploaded"), "{foreign}");
    let own = perform(&city, "member", import(file)).await;
    assert_eq!(own["phase"], "succeeded", "{own}");

    let export = perform(&city, "member", json!({ "dump_export": { "from": login() } })).await;
    assert_eq!(export["phase"], "succeeded", "{export}");
    let path = format!("/v1/files/{}", export["report"]["result"]["file"].as_str().expect("an id"));
    for user in ["admin", "manager", "reader", "stranger"] {
        city.get(user, &path).await.problem("not_found");
        city.delete(user, &path).await.problem("not_found");
    }
    for offset in [0, 7, chunk, dump.len()] {
        let rest = city.get("member", &format!("{path}?offset={offset}")).await;
        assert!(rest.bytes == dump[offset..], "{} at offset {offset}", rest.status);
        assert_eq!(rest.headers["content-length"], rest.bytes.len().to_string());
    }
    city.delete("member", &path).await.ok();
    city.get("member", &path).await.problem("not_found");

    let stored = city.cluster.images.lock().expect("no panic");
    assert_eq!(stored.len(), 2);
    assert!(stored.values().all(|it| !String::from_utf8_lossy(it).contains(ROW)));
}

#[tokio::test(start_paused = true)]
async fn a_dump_needs_no_password_and_leaves_no_user() {
    let jobs = FakeJobs::new(1);
    let city = add_services(FakeCity::new().await, &jobs).await;
    city.cluster.seen_as.get_or_init(|| kinds::with_working_services);

    let before = city.get("member", "/v1/databases/ledger").await.ok();
    let (login, file) = (json!({ "name": "ledger" }), upload(&city, &jobs.dump).await);
    let import = json!({ "dump_import": { "into": login, "dump": { "file": file } } });
    for request in [import, json!({ "dump_export": { "from": login } })] {
        let ended = perform(&city, "member", request).await;
        assert_eq!(ended["phase"], "succeeded", "{ended}");
    }
    assert_eq!(city.get("member", "/v1/databases/ledger").await.ok()["users"], before["users"]);
}
