//! The data of a failed update that has not returned.

use std::sync::Arc;

use axum::http::Method;
use scp_model::{
    ImageId, ResourceId, Timestamp,
    app::update::{AppUpdate, AppUpdatePhase},
};
use serde_json::{Value, json};

use crate::{ask::Reply, city::FakeCity, redundancy::warning, services::plain_shop};

async fn change(city: &FakeCity, body: Value) -> Reply {
    city.by("member", Method::PATCH, "/v1/apps/shop").json(body).send().await
}

fn fail_update(city: &FakeCity, phase: AppUpdatePhase) -> ResourceId {
    let mut state = city.cluster.state.lock().expect("no panic");
    let id = state.apps().next().expect("an application").resource.id;
    let status = Arc::make_mut(state.apps.statuses.get_mut(&id).expect("it has a status"));
    status.update = Some(AppUpdate {
        release: 2,
        share: None,
        snapshot: ImageId::from_u128(2),
        at: Timestamp(1),
        has_backups: false,
        may_return: false,
        may_return_files: true,
        phase,
        ended_at: Timestamp(2),
        is_admitted: true,
    });
    id
}

#[tokio::test]
async fn no_change_of_settings_starts_the_old_release_on_kept_data() {
    let city = plain_shop().await;
    fail_update(&city, AppUpdatePhase::Kept);
    for body in [json!({ "env": { "A": "1" } }), json!({ "memory_mib": 384 })] {
        assert_eq!(change(&city, body).await.invalid(), ["settings"]);
    }

    assert_eq!(change(&city, json!({ "allow_http": true })).await.ok()["next_release"], Value::Null);
    assert_eq!(change(&city, json!({ "restart": true })).await.ok()["next_release"], 2);
}

#[tokio::test]
async fn the_old_release_is_not_restarted_while_its_return_may_fail() {
    let city = plain_shop().await;
    fail_update(&city, AppUpdatePhase::Returning);
    assert_eq!(change(&city, json!({ "restart": true })).await.invalid(), ["settings"]);
}

#[tokio::test]
async fn the_warning_names_the_ways_on() {
    let city = plain_shop().await;
    let id = fail_update(&city, AppUpdatePhase::Kept);
    let remedy = warning(&city, &format!("app_update_failed:{id}")).await["remedy"].to_string();
    assert!(remedy.contains("scpctl app push --name shop --project "), "{remedy}");
}
