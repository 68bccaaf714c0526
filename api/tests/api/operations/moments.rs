//! Tests that a restore from a target gives the requested moment.

use std::{sync::Arc, time::Duration};

use scp_client::v1::Time;
use scp_model::{
    Timestamp,
    backup::target::{RepositoryKey, SavedChain, SavedKind},
};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{backups::back_up, jobs::FakeJobs, kinds::add_services};
use crate::city::{DEFAULT, FakeCity, name};

const RESTORE: &str = "/v1/backups/restore";

fn copy_of(kind: &str, name: &str, to: Timestamp) -> Value {
    json!({ "kind": kind, "name": name, "as": "then", "to": Time(to) })
}

/// Waits until a database's backup is due, and extends its log in the catalog as the repository's worker would.
async fn ship_when_wanted(city: &FakeCity, from: Timestamp, until: Timestamp) {
    sleep(Duration::from_secs(2)).await;
    let mut state = city.cluster.snapshot();
    let key = RepositoryKey { target: name("nas"), project: Some(DEFAULT) };
    let repository = state.backups.repositories.get_mut(&key).expect("it has backups");
    let saved = repository.catalog.values().find(|entry| entry.backup.item.kind == SavedKind::Database);
    let mut entry = Arc::unwrap_or_clone(saved.expect("the database is saved").clone());

    let status = repository.objects.get_mut(&entry.backup.item.subject).expect("it has a status");
    assert!(std::mem::take(&mut status.due_from) > 0, "nobody has asked for the log");
    entry.backup.chain = Some(SavedChain { started_at: from, from, position: 1 });
    entry.backup.at = until;
    repository.catalog.insert(entry.snapshot, Arc::new(entry));
    city.cluster.reset(state);
}

#[tokio::test(start_paused = true)]
async fn a_database_gets_the_requested_moment_or_the_nearest_ones_are_named() {
    let city = add_services(FakeCity::new().await, &FakeJobs::new(1)).await;
    back_up(&city.cluster);
    let saved_at = city.cluster.snapshot().time;
    city.cluster.advance_ms(60_000);

    for to in [Timestamp(saved_at.0 - 1), saved_at.plus_ms(3_600_000)] {
        let refused = city.post("member", RESTORE, copy_of("db", "ledger", to)).await.problem("not_found");
        let nearest = format!("--to {} --as then", Time(saved_at));
        assert!(refused["remedy"].to_string().contains(&nearest), "{refused}");
    }

    let request = copy_of("db", "ledger", saved_at.plus_ms(30_000));
    let shipment = ship_when_wanted(&city, saved_at, saved_at.plus_ms(60_000));
    let (answer, ()) = tokio::join!(city.post("member", RESTORE, request), shipment);
    answer.expect(202);
}

#[tokio::test(start_paused = true)]
async fn a_restore_first_names_the_instant_of_an_earlier_point() {
    let city = add_services(FakeCity::new().await, &FakeJobs::new(1)).await;
    back_up(&city.cluster);
    let saved_at = city.cluster.snapshot().time;

    let started =
        city.post("member", RESTORE, copy_of("share", "files", saved_at.plus_ms(5))).await.expect(202);
    sleep(Duration::from_secs(8)).await;
    let path = format!("/v1/operations/{}", started["id"].as_str().expect("an id"));
    let operation = city.get("member", &path).await.ok();
    let first = operation["report"]["notes"][0].to_string();
    assert!(first.contains(&format!("is of {}", Time(saved_at))), "{operation}");
}
