//! A database's engine settings.

use axum::http::Method;
use scp_model::{Level, Report, database::Engine};
use serde_json::json;

use crate::{apps::report, ask::Reply, city::FakeCity};

async fn set_event_scheduler(city: &FakeCity, value: &str) -> Reply {
    let change = json!({ "settings": { "event_scheduler": value } });
    city.by("member", Method::PATCH, "/v1/databases/ledger").json(change).send().await
}

#[tokio::test]
async fn events_are_switched_off_only_when_all_servers_obey_that() {
    let city = FakeCity::new().await;
    report(&city, Report::Engines([(Engine::Mysql, "10.11.6".into())].into()));
    let password = "a sentence of some length";
    let ledger = json!({ "name": "ledger", "engine": "mysql", "members": 1, "password": password });
    city.post("member", "/v1/databases", ledger).await.ok();

    city.cluster.state.lock().expect("no panic").level = Level::FOURTH;
    assert_eq!(set_event_scheduler(&city, "off").await.invalid(), ["settings.event_scheduler"]);

    city.cluster.state.lock().expect("no panic").level = Level::FIFTH;
    assert_eq!(set_event_scheduler(&city, "off").await.ok()["settings"]["event_scheduler"], "OFF");
}
