//! Space, availability and monthly use: who sees them, the warnings, and the records of a lost node.

use scp_backend::{
    availability::{Condition, Span},
    history::Object,
    space::SpaceReport,
};
use scp_model::{Report, ResourceId, Timestamp, app::settings::AppSupport};
use serde_json::json;

use crate::{apps::report, city::FakeCity, cluster::BEGINNING, redundancy::create};

const DAY_MS: u64 = 86_400_000;

fn full_in(object: Object, days: u64) -> SpaceReport {
    SpaceReport {
        object,
        used_bytes: 900,
        size_bytes: Some(1000),
        limit_bytes: Some(1000),
        growth_bytes_per_day: Some(10),
        full_at: Some(Timestamp(BEGINNING + days * DAY_MS)),
    }
}

async fn share(city: &FakeCity, name: &str) -> ResourceId {
    report(city, Report::AppSupport(AppSupport { serves_shares: true, ..AppSupport::default() }));
    create(city, "/v1/volumes", json!({ "name": name, "size_mib": 1024, "replicas": 1, "share": true })).await
}

/// One field of each object in a list of the response.
async fn fields(city: &FakeCity, user: &str, path: &str, list: &str, field: &str) -> Vec<String> {
    let body = city.get(user, path).await.ok();
    let items = body[list].as_array().into_iter().flatten();
    items.map(|item| item[field].as_str().unwrap_or_default().to_owned()).collect()
}

#[tokio::test]
async fn what_is_full_within_14_days_has_a_warning_for_those_who_may_see_it() {
    let city = FakeCity::new().await;
    let soon = share(&city, "soon").await;
    let later = share(&city, "later").await;
    *city.cluster.space.lock().expect("no panic") = vec![
        full_in(Object::Volume(later), 15),
        full_in(Object::Volume(soon), 13),
        full_in(Object::Node(city.cluster.node), 2),
    ];

    assert_eq!(fields(&city, "admin", "/v1/space", "items", "name").await, ["n1", "soon", "later"]);
    assert_eq!(fields(&city, "reader", "/v1/space", "items", "name").await, ["soon", "later"]);
    assert_eq!(fields(&city, "operator", "/v1/space", "items", "name").await, ["n1"]);

    let of_share = format!("share_runs_out:{soon}");
    let of_disk = format!("disk_runs_out:{}", city.cluster.node);
    for (user, expected) in [("admin", vec![of_disk, of_share.clone()]), ("reader", vec![of_share])] {
        let mut ids = fields(&city, user, "/v1/status", "warnings", "id").await;
        ids.retain(|id| id.contains("_runs_out"));
        assert_eq!(ids, expected, "{user}");
    }
}

#[tokio::test]
async fn a_span_that_several_nodes_have_counts_once() {
    let city = FakeCity::new().await;
    city.add_node("second");
    share(&city, "files").await;
    city.cluster.advance_ms(200_000);

    let at = |seconds: u64| BEGINNING / 1000 + seconds;
    *city.cluster.spans.lock().expect("no panic") = vec![
        Span { from_s: at(0), to_s: at(90), condition: Condition::Working, cause: String::new() },
        Span { from_s: at(90), to_s: at(120), condition: Condition::Down, cause: "share_full".into() },
    ];

    let path = "/v1/availability?kind=share&id=files";
    assert_eq!(fields(&city, "reader", path, "outages", "cause").await, ["share_full"]);
    let month = city.get("reader", path).await.ok()["months"][0].clone();
    assert_eq!((month["percent"].as_f64(), month["down_s"].as_u64()), (Some(75.0), Some(30)));
}

#[tokio::test]
async fn a_month_has_the_allocation_once_and_the_use_of_all_nodes() {
    let city = FakeCity::new().await;
    let today = |stored: f32| {
        let mut rows = vec![Vec::new(); 399];
        rows.push([1.0, 2.0, 0.0, 0.0, 0.25, 0.0, stored, 0.5].map(Some).into());
        Some(rows)
    };
    let second = city.add_node("second");
    let records = [(city.cluster.node, today(1_073_741_824.0)), (second, today(536_870_912.0))];
    city.cluster.history.lock().expect("no panic").extend(records);

    let csv = city.get("reader", "/v1/usage/csv").await.bytes.to_vec();
    let csv = String::from_utf8(csv).expect("text");
    let [_, line] = csv.lines().collect::<Vec<_>>()[..] else { panic!("a reader sees one project: {csv}") };
    assert!(line.ends_with(r#""default","1","1","2","0.000","0.000","0.5","0.000","1.500","0""#), "{line}");
}
