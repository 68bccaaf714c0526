//! The history of load: merging nodes, nodes that hang, and the same measures in Prometheus.

use std::time::Duration;

use scp_backend::history::{LATENCY_BUCKETS, Row};
use scp_client::v1::History;
use scp_model::{
    NodeId, ResourceId,
    tally::{Tally, Topic},
};
use serde_json::json;
use tokio::time::Instant;

use crate::{apps::push, city::FakeCity};

/// Sets a node's metrics history; `None` makes the node hang.
fn record(city: &FakeCity, node: NodeId, rows: Option<Vec<Row>>) {
    city.cluster.history.lock().expect("no panic").insert(node, rows);
}

async fn history(city: &FakeCity, user: &str, query: &str) -> History {
    serde_json::from_value(city.get(user, &format!("/v1/history?{query}")).await.ok()).expect("a history")
}

fn first<const N: usize>(history: &History, name: &str) -> [Option<f32>; N] {
    let series = history.series.iter().find(|it| it.name == name).expect("the series exists");
    *series.values.first_chunk().expect("it is long enough")
}

#[tokio::test]
async fn requests_are_summed_over_the_routers_and_latency_is_weighted_by_them() {
    let city = FakeCity::new().await;
    push(&city, "member", "shop", json!({})).await.ok();

    let row = |requests, errors, waited| vec![Some(requests), Some(errors), Some(waited)];
    record(&city, city.cluster.node, Some(vec![row(3.0, 1.0, 0.75), row(0.0, 0.0, 0.0), Vec::new()]));
    record(&city, city.add_node("second"), Some(vec![row(1.0, 0.0, 1.25)]));

    let shop = history(&city, "reader", "kind=app&id=shop").await;
    assert_eq!(first(&shop, "requests"), [Some(4.0), Some(0.0), None]);
    assert_eq!(first(&shop, "errors"), [Some(1.0), Some(0.0), None]);
    assert_eq!(first(&shop, "latency"), [Some(0.5), None, None]);
}

#[tokio::test]
async fn percentiles_come_from_the_sum_of_the_routers_histograms() {
    let city = FakeCity::new().await;
    push(&city, "member", "shop", json!({})).await.ok();

    let row = |bucket, rate| {
        (0..LATENCY_BUCKETS).map(|column| Some(if column == bucket { rate } else { 0.0 })).collect()
    };
    record(&city, city.cluster.node, Some(vec![row(5, 9.0), row(38, 1.0), row(0, 0.0)]));
    record(&city, city.add_node("second"), Some(vec![row(28, 1.0)]));

    let diagnosis = city.get("reader", "/v1/apps/shop/diagnosis").await.ok();
    assert!(diagnosis.get("cause").is_none());
    let load: History = serde_json::from_value(diagnosis["load"].clone()).expect("a history");
    let ms = |name| first::<3>(&load, name).map(|value| value.map(|seconds| (seconds * 1000.0).round()));
    assert_eq!(ms("p50"), [Some(6.0), Some(11_220.0), None]);
    assert_eq!(ms("p95"), [Some(1122.0), Some(11_220.0), None]);
}

#[tokio::test]
async fn a_killed_process_is_trouble_for_those_who_may_see_the_application() {
    let city = FakeCity::new().await;
    push(&city, "member", "shop", json!({})).await.ok();
    assert_eq!(city.get("reader", "/v1/app-troubles").await.ok()["items"], json!([]));

    let kill = (Topic::Memory { service: None, limit_mib: 128 }, Tally { failures: 1, ..Tally::default() });
    city.cluster.tallies.lock().expect("no panic").tallies.push(kill);

    let troubles = city.get("reader", "/v1/app-troubles").await.ok();
    assert_eq!(troubles["items"][0]["app"]["name"], "shop");
    assert_eq!(troubles["items"][0]["cause"]["kind"], "memory");
    assert_eq!(city.get("operator", "/v1/app-troubles").await.ok()["items"], json!([]));
}

#[tokio::test]
async fn a_vm_that_moved_has_the_records_of_both_nodes_and_counts_once() {
    let city = FakeCity::new().await;
    city.vm("web").await;

    let row = |busy, memory| vec![Some(busy), Some(2.0), Some(memory)];
    record(&city, city.cluster.node, Some(vec![row(1.0, 100.0), row(1.0, 100.0)]));
    record(&city, city.add_node("second"), Some(vec![Vec::new(), row(2.0, 300.0), row(0.5, 300.0)]));

    let web = history(&city, "reader", "kind=vm&id=web&range=week").await;
    assert_eq!(first(&web, "cpu"), [Some(50.0), Some(75.0), Some(25.0)]);
    assert_eq!(first(&web, "memory_used"), [Some(100.0), Some(200.0), Some(300.0)]);
}

#[tokio::test(start_paused = true)]
async fn without_a_quorum_and_with_a_hung_node_the_others_records_come_in_time() {
    let city = FakeCity::new().await;
    record(&city, city.cluster.node, Some(vec![vec![Some(2.0), Some(8.0)]]));
    record(&city, city.add_node("second"), None);
    city.cluster.set_quorum(false);

    let started = Instant::now();
    let all = history(&city, "operator", "kind=city").await;
    assert!(started.elapsed() < Duration::from_secs(3));
    assert_eq!((first(&all, "cpu"), all.unreachable), ([Some(25.0)], vec!["second".to_owned()]));
    assert!(history(&city, "operator", "kind=node&id=n1").await.unreachable.is_empty());
}

#[tokio::test]
async fn each_range_ends_with_the_last_recorded_step_and_bad_queries_are_refused() {
    let city = FakeCity::new().await;
    city.cluster.advance_ms(60_000);

    let now_s = crate::cluster::BEGINNING / 1000 + 61;
    for (range, step_s, steps, end_s) in
        [("hour", 15, 240, now_s - 16), ("day", 300, 288, now_s + 239), ("week", 1800, 336, now_s + 1739)]
    {
        let it = history(&city, "admin", &format!("kind=node&id=n1&range={range}")).await;
        assert_eq!((it.step_s, it.start + step_s * steps), (step_s, end_s), "{range}");
        assert!(it.series.iter().all(|series| series.values == vec![None; steps as usize]));
    }

    for (query, field) in [
        ("kind=vm", "id"),
        ("kind=city&id=n1", "id"),
        ("kind=moon", "query"),
        ("kind=city&range=decade", "query"),
    ] {
        assert_eq!(city.get("admin", &format!("/v1/history?{query}")).await.invalid(), [field]);
    }

    city.get("admin", "/v1/history?kind=database&id=none").await.problem("not_found");
}

#[tokio::test]
async fn prometheus_has_the_last_sample() {
    let city = FakeCity::new().await;
    let text = String::from_utf8(city.get("operator", "/metrics").await.bytes.to_vec()).expect("text");
    let id = ResourceId::from_u128(5);
    for line in [
        r#"scp_node_cpu_seconds_total{node="n1"} 1.5"#.to_owned(),
        format!(r#"scp_volume_read_bytes_total{{volume="{id}",node="n1"}} 4096.0"#),
        format!(r#"scp_database_connections{{database="{id}",node="n1"}} 3.0"#),
        format!(r#"scp_database_transactions_total{{database="{id}",node="n1"}} 70.0"#),
    ] {
        assert!(text.lines().any(|it| it == line), "{line} is not in {text}");
    }
    assert!(!text.contains("scp_volume_written_bytes"), "what is not known is not 0");
}
