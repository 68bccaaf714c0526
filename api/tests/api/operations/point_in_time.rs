//! Tests that a database's point-in-time restore succeeds or fails according to its primary's reports.

use std::time::Duration;

use axum::http::Method;
use scp_model::{
    Actor, Command, Report, ResourceId,
    command::AssignMember,
    fact::{MemberFact, MemberRun},
};
use tokio::time::sleep;

use super::{
    jobs::FakeJobs,
    kinds::{add_services, database_restore},
};
use crate::{apps::report, city::FakeCity};

/// Starts a restore, has its primary report `run`, and returns the operation's path.
async fn restore(city: &FakeCity, run: MemberRun) -> String {
    let made = city.post("member", "/v1/databases?protected=true", database_restore()).await.expect(201);
    assert_eq!(made["labels"]["purpose"], "audit");

    let database: ResourceId = made["id"].as_str().expect("an id").parse().expect("an id");
    let (node, status) = (city.cluster.node, || city.cluster.snapshot().storage.databases[&database].clone());
    assert!(status().is_restoring, "clients are admitted while the restore can be undone");

    let assign = AssignMember { database, node, wanted: true, basis: status().revision };
    city.cluster
        .apply_as(Actor::Leader(node), Command::AssignMember(assign))
        .result
        .expect("the node has the capacity");

    let (epoch, revision, health) = (status().term, status().revision, Default::default());
    report(
        city,
        Report::Member(MemberFact { database, epoch, generation: 1, revision, run, sequence: 0, health }),
    );

    format!("/v1/operations/{database}")
}

#[tokio::test(start_paused = true)]
async fn a_late_refusal_deletes_the_new_database_and_one_that_serves_cannot_be_cancelled() {
    let city = add_services(FakeCity::new().await, &FakeJobs::new(1)).await;
    let refusal = "the restore is refused: a gap. Instead, restore the nearest moment";
    let path = restore(&city, MemberRun::Failing(refusal.into())).await;
    sleep(Duration::from_secs(5)).await;
    assert_eq!(city.get("member", &path).await.ok()["error"]["remedy"], "restore the nearest moment");
    city.get("member", "/v1/databases/result").await.problem("not_found");

    let (level, lost, backup) = Default::default();
    let path = restore(&city, MemberRun::Serving { settled: 1, warning: None, level, lost, backup }).await;
    city.by("member", Method::POST, &format!("{path}/cancel")).send().await.problem("wrong_state");
    sleep(Duration::from_secs(5)).await;
    assert_eq!(city.get("member", &path).await.ok()["phase"], "succeeded");
    city.get("member", "/v1/databases/result").await.ok();
}
