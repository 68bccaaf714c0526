//! Tests that one request finds every point from which a name can return.

use scp_backend::SavedVolume;
use scp_model::{Digest, Kind, ProjectId, ResourceId, Timestamp};
use serde_json::{Value, json};

use super::{
    backups::back_up,
    jobs::FakeJobs,
    kinds::{add_revertible_app, add_services},
};
use crate::city::{DEFAULT, FakeCity, name};

async fn city() -> FakeCity {
    add_services(FakeCity::new().await, &FakeJobs::new(1)).await
}

/// The kind and the place of each point, sorted.
async fn places(city: &FakeCity, user: &str, query: &str) -> Vec<String> {
    let list = city.get(user, &format!("/v1/backups/points?{query}")).await.ok();
    let text = |value: &Value| value.as_str().expect("a string").to_owned();
    let points = list["items"].as_array().expect("a list").iter();
    let mut places: Vec<String> =
        points.map(|point| format!("{} {}", text(&point["kind"]), text(&point["place"]))).collect();
    places.sort();
    places
}

/// Adds two schedules that share a folder. It has a backup of the share `files`, and one of a lost city's volume of that name.
async fn add_schedules(city: &FakeCity) {
    for schedule in ["nightly", "weekly"] {
        let order = json!({
            "name": schedule, "project": "default", "volume": "files", "folder": "/mnt/backup",
            "passphrase": "correct horse battery staple",
        });
        city.post("admin", "/v1/backup-schedules", order).await.ok();
    }

    let files =
        city.cluster.snapshot().find_resource(Kind::Volume, Some(DEFAULT), "files").expect("it exists").id;
    let saved = |number: u8, volume: ResourceId, project: ProjectId| SavedVolume {
        id: Digest([number; 32]),
        volume,
        project,
        name: name("files"),
        at: Timestamp(u64::from(number)),
        size_bytes: 4,
        boots: false,
        set: None,
        last_app: None,
    };
    let lost = saved(2, ResourceId::from_u128(99), ProjectId::from_u128(99));
    *city.cluster.backups.lock().expect("no panic") = vec![saved(1, files, DEFAULT), lost];
}

#[tokio::test(start_paused = true)]
async fn a_name_has_its_points_in_targets_schedules_and_the_trash() {
    let city = city().await;
    add_schedules(&city).await;
    back_up(&city.cluster);

    let found = places(&city, "reader", "name=files").await;
    assert!(
        found.len() == 2 && found[1].starts_with("share schedule:"),
        "a shared folder counts once: {found:?}"
    );
    assert_eq!(found[0], "share nas");
    assert_eq!(places(&city, "reader", "name=files&from=schedule:weekly").await, ["share schedule:weekly"]);
    assert_eq!(places(&city, "reader", "name=files&from=nas").await, ["share nas"]);
    assert_eq!(places(&city, "reader", "name=files&kind=vm").await, [""; 0]);

    let weekly = city.get("admin", "/v1/backup-schedules/weekly?project=default").await.ok();
    let by_id = format!("from=schedule:{}", weekly["id"].as_str().expect("an id"));
    assert_eq!(places(&city, "reader", &by_id).await, ["share schedule:weekly"]);

    city.delete("member", "/v1/volumes/files").await.ok();
    assert_eq!(places(&city, "reader", "name=files&from=trash").await, ["share trash"]);
}

#[tokio::test(start_paused = true)]
async fn points_are_shown_only_to_those_who_may_read_their_project() {
    let city = city().await;
    add_schedules(&city).await;

    let query = "name=files&from=schedule:weekly";
    assert_eq!(places(&city, "manager", query).await.len(), 1);
    assert_eq!(places(&city, "admin", query).await.len(), 2, "also the backup of a lost city");
    assert_eq!(places(&city, "stranger", "name=files").await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_database_has_its_own_backups_beside_a_target_but_not_from_before_its_creation() {
    let city = city().await;
    assert_eq!(places(&city, "reader", "name=ledger").await, ["database database"]);

    back_up(&city.cluster);
    assert_eq!(places(&city, "reader", "name=ledger").await, ["database database", "database nas"]);
    assert_eq!(places(&city, "reader", "name=ledger&to=1970-01-01T00:00:00Z").await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_database_in_the_trash_serves_no_other_moment_than_its_deletion() {
    let city = city().await;
    city.delete("member", "/v1/databases/ledger").await.ok();
    assert_eq!(places(&city, "reader", "name=ledger&from=trash").await, ["database trash"]);
    assert_eq!(places(&city, "reader", "name=ledger&from=trash&to=2100-01-01T00:00:00Z").await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn an_application_has_a_point_from_before_each_push() {
    let city = city().await;
    add_revertible_app(&city).await;
    assert_eq!(places(&city, "reader", "name=shop").await, ["app release:1"]);
}
