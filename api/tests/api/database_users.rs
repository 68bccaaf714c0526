//! Database users: their access, and those that applications log in as.

use axum::http::Method;
use scp_model::{Report, Timestamp, database::Engine};
use serde_json::{Value, json};

use crate::{
    apps::{push, report},
    ask::Reply,
    city::FakeCity,
};

const LEDGER: &str = "/v1/databases/ledger";
const PASSWORD: &str = "a sentence of some length";

fn user(name: &str) -> Value {
    json!({ "name": name, "password": PASSWORD })
}

fn bound_as(user: &str) -> Value {
    json!({ "bind": [{ "database": "ledger", "user": user, "schema": "ledger", "password": PASSWORD }] })
}

async fn change(city: &FakeCity, body: Value) -> Reply {
    city.by("member", Method::PATCH, LEDGER).json(body).send().await
}

/// A city with the database `ledger`, which has the read-only user `reports`.
async fn city() -> FakeCity {
    let city = FakeCity::new().await;
    report(&city, Report::Engines([(Engine::Mysql, "10.11.6".into())].into()));
    let ledger = json!({ "name": "ledger", "engine": "mysql", "members": 1, "storage_mib": 512, "password": PASSWORD });
    city.post("member", "/v1/databases", ledger).await.ok();
    change(&city, json!({ "user": user("reports"), "read_only": { "reports": true } })).await.ok();
    city
}

#[tokio::test]
async fn a_user_stays_read_only_with_any_new_password() {
    let city = city().await;
    for body in [
        json!({ "user": user("reports") }),
        json!({ "rotate": { "name": "reports", "password": "another long sentence" } }),
        json!({ "finish_rotation": "reports" }),
    ] {
        assert_eq!(change(&city, body).await.ok()["read_only_users"], json!(["reports"]));
    }
}

#[tokio::test]
async fn access_changes_without_a_password_and_ends_with_its_user() {
    let city = city().await;
    let swapped = change(&city, json!({ "read_only": { "ledger": true, "reports": false } })).await.ok();
    assert_eq!(swapped["read_only_users"], json!(["ledger"]));
    assert_eq!(swapped["users"], json!(["ledger", "reports"]));

    change(&city, json!({ "read_only": { "nobody": true } })).await.problem("invalid");
    let removed = change(&city, json!({ "without_user": "ledger" })).await.ok();
    assert_eq!(removed["read_only_users"], Value::Null);
}

#[tokio::test]
async fn a_restored_database_has_the_read_only_users_of_its_source() {
    let city = city().await;
    let mut state = city.cluster.snapshot();
    let id = *state.storage.databases.keys().next().expect("the ledger");
    state.storage.databases.get_mut(&id).expect("the ledger").backup.full_at = Timestamp(1);
    city.cluster.reset(state);

    let copy =
        json!({ "name": "copy", "engine": "mysql", "members": 1, "password": PASSWORD, "from": "ledger" });
    let copy = city.post("member", "/v1/databases", copy).await.ok();
    assert_eq!(copy["read_only_users"], json!(["reports"]));
}

#[tokio::test]
async fn an_application_is_not_bound_through_a_read_only_user() {
    let refused = push(&city().await, "member", "shop", bound_as("reports")).await.problem("invalid");
    assert!(refused.to_string().contains("reports is read-only"), "{refused}");
}

#[tokio::test]
async fn the_user_of_an_application_is_not_replaced_removed_or_made_read_only() {
    let city = city().await;
    push(&city, "member", "shop", bound_as("ledger")).await.ok();
    for body in [
        json!({ "user": user("ledger") }),
        json!({ "without_user": "ledger" }),
        json!({ "read_only": { "ledger": true } }),
    ] {
        let refused = change(&city, body).await.problem("invalid");
        assert!(refused.to_string().contains("the application shop"), "{refused}");
    }
}

#[tokio::test]
async fn an_application_leaves_the_trash_only_if_its_user_can_write() {
    let city = city().await;
    push(&city, "member", "shop", bound_as("ledger")).await.ok();
    city.delete("member", "/v1/apps/shop").await.ok();
    change(&city, json!({ "read_only": { "ledger": true } })).await.ok();

    let refused = city.post("member", "/v1/trash/shop/restore", json!({})).await.problem("wrong_state");
    assert!(refused.to_string().contains("scpctl db user set ledger ledger --read-write"), "{refused}");

    change(&city, json!({ "read_only": { "ledger": false } })).await.ok();
    city.post("member", "/v1/trash/shop/restore", json!({})).await.ok();
}

async fn dry_run(city: &FakeCity, path: &str, body: Value) -> Value {
    let requests = json!([{ "method": "PATCH", "path": path, "body": body }]);
    city.post("member", "/v1/dry-run", json!({ "requests": requests })).await.ok()
}

#[tokio::test]
async fn a_dry_run_announces_that_a_user_stops_writing() {
    let result = dry_run(&city().await, LEDGER, json!({ "read_only": { "ledger": true } })).await;
    assert_eq!(result["consequences"][0]["effect"], "interrupts");
}

#[tokio::test]
async fn a_dry_run_answers_a_right_guess_at_a_secret_like_a_wrong_one() {
    let city = city().await;
    let mut settings = bound_as("ledger");
    settings["env"] = json!({ "TOKEN": PASSWORD });
    push(&city, "member", "shop", settings).await.ok();

    let requests = |guess: &str| {
        [
            (LEDGER, json!({ "user": { "name": "reports", "password": guess } })),
            (LEDGER, json!({ "rotate": { "name": "reports", "password": guess } })),
            ("/v1/apps/shop", json!({ "env": { "TOKEN": guess } })),
            ("/v1/apps/shop", json!({ "bind": [{ "database": "ledger", "password": guess }] })),
        ]
    };
    for ((path, right), (_, wrong)) in requests(PASSWORD).into_iter().zip(requests("a guess that is wrong")) {
        let result = dry_run(&city, path, right).await;
        assert_eq!(result["refusal"], Value::Null);
        assert_eq!(result, dry_run(&city, path, wrong).await);
    }
}
