//! Tests the temporary copy from which a project's export dumps a database.

use std::time::Duration;

use axum::http::Method;
use scp_model::{
    Actor, Command, Kind, Report, ResourceId, ResourceKey, Subject,
    command::AssignMember,
    database::{Database, Engine},
    fact::{MemberFact, MemberRun},
};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{
    jobs::FakeJobs,
    kinds::{DOWNLOADS, add_services},
};
use crate::{apps::report, city::FakeCity};

async fn start(city: &FakeCity, request: &Value) -> ResourceId {
    let operation = city.post("manager", DOWNLOADS, request.clone()).await.expect(202);
    operation["id"].as_str().expect("an id").parse().expect("an id")
}

async fn renew(city: &FakeCity, id: ResourceId) -> Value {
    sleep(Duration::from_secs(5)).await;
    city.by("manager", Method::POST, &format!("{DOWNLOADS}/{id}/renew")).send().await.ok()
}

/// Returns a city whose project has no quota for another database, and the request for a copy at a download's instant.
async fn without_quota() -> (FakeCity, Value) {
    let city = add_services(FakeCity::new().await, &FakeJobs::new(1)).await;
    city.put("admin", "/v1/projects/default/quota/database", json!({ "limit": 1 })).await.ok();

    let mut state = city.cluster.snapshot();
    for (id, mut status) in state.storage.databases.clone() {
        status.backup.until = state.time;
        state.storage.databases.insert(id, status);
    }
    city.cluster.reset(state);

    let download = start(&city, &json!({ "volumes": [] })).await;
    let at = renew(&city, download).await["instant"].clone();
    assert!(at.as_str().expect("an instant").ends_with(".000Z"), "MariaDB cannot be restored to {at}");
    (city, json!({ "volumes": [], "copy": { "database": "ledger", "at": at } }))
}

fn serve(city: &FakeCity, database: ResourceId) {
    let node = city.cluster.node;
    let status = || city.cluster.snapshot().storage.databases[&database].clone();
    let assign =
        Command::AssignMember(AssignMember { database, node, wanted: true, basis: status().revision });
    city.cluster.apply_as(Actor::Leader(node), assign).result.expect("the node has the capacity");

    let (level, lost, backup) = Default::default();
    let run = MemberRun::Serving { settled: 1, warning: None, level, lost, backup };
    let epoch = status().term;
    let revision = status().revision;
    let health = Default::default();
    report(
        city,
        Report::Member(MemberFact { database, epoch, generation: 1, revision, run, sequence: 0, health }),
    );
}

#[tokio::test(start_paused = true)]
async fn an_exports_copy_is_of_its_instant_takes_no_quota_and_ends_with_its_download() {
    let (city, request) = without_quota().await;
    let id = start(&city, &request).await;
    let download = renew(&city, id).await;
    assert_eq!(download["operation"]["phase"], "running", "{download}");
    assert_eq!(download["is_ready"], false);

    let state = city.cluster.snapshot();
    let to = state.spec_of::<Database>(id).and_then(|copy| copy.from.as_ref()?.to);
    assert_eq!(json!(to.map(scp_client::v1::Time)), request["copy"]["at"]);
    assert!(state.saved_object(Subject::Resource(ResourceKey { kind: Kind::Database, id })).is_none());

    let is_mariadb = state.spec_of::<Database>(id).is_some_and(|copy| copy.engine == Engine::Mysql);
    assert_eq!(state.is_quiet(Subject::Resource(ResourceKey { kind: Kind::Database, id })), is_mariadb);

    serve(&city, id);
    assert_eq!(renew(&city, id).await["is_ready"], true);

    city.delete("manager", &format!("{DOWNLOADS}/{id}")).await.ok();
    assert_eq!(renew(&city, id).await["operation"]["phase"], "succeeded");
    assert!(city.cluster.snapshot().spec_of::<Database>(id).is_none());
}

#[tokio::test(start_paused = true)]
async fn an_exports_copy_is_the_only_one_cannot_grow_and_expires() {
    let (city, request) = without_quota().await;
    let id = start(&city, &request).await;
    renew(&city, id).await;
    serve(&city, id);

    city.post("manager", DOWNLOADS, request).await.problem("name_taken");
    let path = format!("/v1/databases/{id}");
    let grow = city.by("manager", Method::PATCH, &path).json(json!({ "storage_mib": 1024 }));
    grow.send().await.problem("in_use");

    sleep(Duration::from_secs(3700)).await;
    assert!(city.cluster.snapshot().spec_of::<Database>(id).is_none());
}

#[tokio::test(start_paused = true)]
async fn an_exports_copy_that_is_not_dumped_expires_despite_renewals() {
    let (city, request) = without_quota().await;
    let id = start(&city, &request).await;
    renew(&city, id).await;
    serve(&city, id);
    assert_eq!(renew(&city, id).await["is_ready"], true);

    let disk_mib = || city.cluster.snapshot().spec_of::<Database>(id).map(|copy| copy.resources.disk_mib);
    city.cluster.advance_ms(5 * 3_600_000 + disk_mib().expect("the copy exists") * 1000);
    sleep(Duration::from_secs(5)).await;
    assert!(disk_mib().is_some());

    city.cluster.advance_ms(3_600_000);
    sleep(Duration::from_secs(5)).await;
    assert!(disk_mib().is_none());
}

#[tokio::test(start_paused = true)]
async fn an_exports_copy_that_no_server_takes_fails_after_a_minute() {
    let (city, request) = without_quota().await;
    let id = start(&city, &request).await;

    sleep(Duration::from_secs(70)).await;
    let download = renew(&city, id).await;
    assert_eq!(download["operation"]["error"]["code"], "no_room", "{download}");
    assert!(city.cluster.snapshot().spec_of::<Database>(id).is_none());
}
