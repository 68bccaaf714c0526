//! What the list of operations says about a database's exports.

use serde_json::{Value, json};

use super::{
    jobs::FakeJobs,
    kinds::{DATABASE_PASSWORD, add_services, login},
    perform,
};
use crate::city::FakeCity;

async fn with_export() -> (FakeCity, Value) {
    let city = add_services(FakeCity::new().await, &FakeJobs::new(1)).await;
    let export = perform(&city, "member", json!({ "dump_export": { "from": login() } })).await;
    assert_eq!(export["phase"], "succeeded", "{export}");
    (city, export)
}

#[tokio::test(start_paused = true)]
async fn an_export_has_a_file_only_for_its_user_and_until_that_is_deleted() {
    let (city, export) = with_export().await;
    let path = format!("/v1/operations/{}", export["id"].as_str().expect("an id"));
    assert_eq!(export["stored_file"], export["report"]["result"]["file"]);
    assert_eq!(city.get("manager", &path).await.ok()["stored_file"], Value::Null);

    let file = export["stored_file"].as_str().expect("an id");
    city.delete("member", &format!("/v1/files/{file}")).await.ok();
    assert_eq!(city.get("member", &path).await.ok()["stored_file"], Value::Null);
}

#[tokio::test(start_paused = true)]
async fn a_new_database_is_not_the_subject_of_the_exports_of_its_namesake() {
    let (city, export) = with_export().await;
    let old = city.get("member", "/v1/databases/ledger").await.ok();
    city.delete("member", "/v1/databases/ledger").await.ok();
    let ledger = json!({
        "name": "ledger", "engine": "mysql", "members": 1, "storage_mib": 512, "password": DATABASE_PASSWORD,
    });
    let new = city.post("member", "/v1/databases", ledger).await.ok();

    let path = format!("/v1/operations/{}", export["id"].as_str().expect("an id"));
    assert_eq!(city.get("member", &path).await.ok()["subject"], old["id"]);
    assert_ne!(new["id"], old["id"]);
}
