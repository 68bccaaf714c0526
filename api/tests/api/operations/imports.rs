//! A restore from an export ends like any other, and an edited export gets nothing that its user could not.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::sleep;

use super::{
    jobs::FakeJobs,
    kinds::{add_services, project_import, with_working_services},
};
use crate::city::FakeCity;

async fn city_and_export(jobs: &FakeJobs) -> (FakeCity, Value) {
    let city = add_services(FakeCity::new().await, jobs).await;
    city.cluster.seen_as.get_or_init(|| with_working_services);
    let export = project_import(&city).await;
    (city, export)
}

async fn import(city: &FakeCity, export: &Value) -> Value {
    let started =
        city.post("member", "/v1/operations", json!({ "project_import": export })).await.expect(202);
    sleep(Duration::from_secs(30)).await;
    city.get("member", &format!("/v1/operations/{}", started["id"].as_str().expect("an id"))).await.ok()
}

#[tokio::test(start_paused = true)]
async fn an_import_ends_with_the_verdict_also_if_it_has_nothing_left_to_create() {
    let jobs = FakeJobs::new(1);
    let (city, export) = city_and_export(&jobs).await;
    let mut rest = export.clone();
    rest["files"] = json!({});
    rest["description"]["shares"] = json!([]);
    rest["description"]["databases"] = json!([]);
    rest["description"]["awaited"] = json!(["volumes/result-files", "databases/result"]);

    // With `--without`, an earlier run's service does not count.
    let mut without_database = export.clone();
    without_database["files"] = json!({});
    without_database["description"]["databases"] = json!([]);

    for (request, count) in [(export, 2), (rest, 2), (without_database, 1)] {
        let ended = import(&city, &request).await;
        assert_eq!(ended["phase"], "succeeded", "{ended}");
        let notes = ended["report"]["notes"].to_string();
        assert!(notes.contains(&format!("Restored services that work: {count} of {count}.")), "{ended}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_edited_export_grants_no_role_that_its_user_could_not() {
    let jobs = FakeJobs::new(1);
    let (city, mut export) = city_and_export(&jobs).await;
    export["description"]["roles"] = json!({ "member": "manager", "stranger": "member" });
    export["grant_roles"] = json!(true);
    let before = city.cluster.snapshot();

    let ended = import(&city, &export).await;
    let differences = ended["report"]["result"]["differences"].to_string();
    assert!(differences.contains("the role manager of member is not imported"), "{ended}");
    assert!(differences.contains("the role member of stranger is not imported"), "{ended}");
    for (id, user) in &city.cluster.snapshot().tenancy.users {
        assert_eq!(user.grants, before.tenancy.users[id].grants);
    }
}

#[tokio::test(start_paused = true)]
async fn an_edited_export_neither_raises_nor_exceeds_the_quota() {
    let jobs = FakeJobs::new(1);
    let city = add_services(FakeCity::new().await, &jobs).await;
    let mut export = project_import(&city).await;
    export["description"]["shares"] = json!([]);
    export["files"].as_object_mut().expect("the uploads").remove("shares/result-files.tar");

    city.put("admin", "/v1/projects/default/quota/database", json!({ "limit": 1 })).await.ok();
    let before = city.get("admin", "/v1/projects/default").await.ok();

    let stated = &mut export["description"]["project"];
    stated["quota"]["disk_mib"] = json!(1_u64 << 40);
    for quota in stated["resources"].as_array_mut().expect("the quotas of the kinds") {
        quota["limit"] = json!(1000);
    }

    let ended = import(&city, &export).await;
    assert_eq!(ended["error"]["code"], "quota_exceeded", "{ended}");
    assert_eq!(city.get("admin", "/v1/projects/default").await.ok()["quota"], before["quota"]);
    city.get("member", "/v1/databases/result").await.problem("not_found");
}
