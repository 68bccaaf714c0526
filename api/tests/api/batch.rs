//! Tests of batch requests and of the client's batching.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use axum::{
    body::Body,
    extract::Request,
    http::Method,
    middleware::{Next, from_fn},
    response::Response,
};
use futures::{StreamExt, future::join_all};
use scp_client::{client::Client, v1::KeypairCreate};
use scp_server::listen;
use serde_json::{Value, json};
use tokio::net::UnixListener;

use crate::city::FakeCity;

const KEY: &str = "7e57ab1e-0000-4000-8000-000000000002";
const PUBLIC: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl";

fn create(name: &str) -> Value {
    json!({ "method": "POST", "path": "/v1/keypairs", "body": { "name": name, "public_key": PUBLIC } })
}

/// Sends a batch, and returns each change's result, in request order.
async fn answers(city: &FakeCity, user: &str, changes: Value) -> Vec<Value> {
    let reply = city.post(user, "/v1/batch", json!({ "changes": changes })).await;
    assert!(reply.status.is_success(), "{:?}", reply.bytes);
    assert_eq!(reply.headers["content-type"], "application/x-ndjson");

    let lines = reply.bytes.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
    let mut answers: Vec<Value> =
        lines.map(|line| serde_json::from_slice(line).expect("a line is JSON")).collect();
    answers.sort_by_key(|answer| answer["at"].as_u64());
    answers
}

#[tokio::test]
async fn each_change_is_answered_as_if_it_had_come_alone() {
    let city = FakeCity::new().await;
    let mut repeated = create("twice");
    repeated["idempotency_key"] = json!(KEY);

    let alone = city.by("member", Method::POST, "/v1/keypairs").header("idempotency-key", KEY);
    let made = alone.json(repeated["body"].clone()).send().await.ok();

    let changes = json!([
        create("one"),
        create("-"),
        { "method": "DELETE", "path": "/v1/keypairs/none?project=default" },
        repeated,
        { "method": "POST", "path": "/v1/batch", "body": { "changes": [create("nested")] } },
        { "method": "DELETE", "path": "/v1/flavors/small" },
    ]);

    let answers = answers(&city, "member", changes).await;
    let told: Vec<_> =
        answers.iter().map(|answer| (answer["status"].as_u64(), &answer["body"]["code"])).collect();

    let codes = [
        json!(null),
        json!("invalid"),
        json!("not_found"),
        json!(null),
        json!("route_unknown"),
        json!("forbidden"),
    ];

    let statuses = [201, 422, 404, 201, 404, 403];
    let expected: Vec<_> = statuses.into_iter().map(Some).zip(&codes).collect();
    assert_eq!(told, expected);
    assert_eq!(answers[0]["body"]["name"], "one");
    assert_eq!(answers[3]["body"], made);
    assert_eq!(city.cluster.snapshot().tenancy.keypairs.len(), 2);
}

#[tokio::test]
async fn what_makes_no_batch_changes_nothing() {
    let city = FakeCity::new().await;
    let invalid = async |changes: Value| {
        city.post("member", "/v1/batch", json!({ "changes": changes })).await.invalid()
    };
    assert_eq!(invalid(json!([])).await, ["changes"]);
    assert_eq!(invalid(vec![create("many"); 513].into()).await, ["changes"]);

    let read = json!({ "method": "GET", "path": "/v1/keypairs" });
    assert_eq!(invalid(json!([create("one"), read])).await, ["changes[1].method"]);

    let nowhere = json!({ "method": "POST", "path": "no path" });
    assert_eq!(invalid(json!([create("one"), nowhere])).await, ["changes[1].path"]);
    assert!(city.cluster.snapshot().tenancy.keypairs.is_empty());
}

/// Truncates the response to the first batch after `cut_at` bytes.
async fn cut(cut_at: usize, batches: Arc<AtomicUsize>, request: Request, next: Next) -> Response {
    let first = request.uri().path() == "/v1/batch" && batches.fetch_add(1, Ordering::Relaxed) == 0;
    let response = next.run(request).await;
    if !first {
        return response;
    }

    let mut left = cut_at;
    response.map(|body| {
        Body::from_stream(body.into_data_stream().map(move |bytes| {
            let bytes = bytes?;
            let cut = bytes.slice(..bytes.len().min(left));
            left -= cut.len();
            if cut.is_empty() { Err(axum::Error::new("the line is cut")) } else { Ok(cut) }
        }))
    })
}

/// Serves the API on a new socket, [truncating](cut) one response and counting batches.
fn serve(city: &FakeCity, batches: &Arc<AtomicUsize>, cut_at: usize) -> (tempfile::TempDir, Client) {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("api.sock");
    let listener = UnixListener::bind(&path).expect("a socket");
    let batches = batches.clone();
    let cut = from_fn(move |request, next| cut(cut_at, batches.clone(), request, next));
    let router = city.api.router_local().layer(cut);
    tokio::spawn(listen::serve_unix(listener, router, std::future::pending()));
    (dir, Client::unix(&path).expect("a client"))
}

#[tokio::test]
async fn many_callers_share_requests_and_each_is_served_once_though_an_answer_is_cut() {
    const CALLERS: usize = 300;

    let city = FakeCity::new().await;
    city.put("admin", "/v1/projects/default/quota", json!({ "keypairs": CALLERS })).await.ok();

    let batches = Arc::new(AtomicUsize::new(0));
    let (_dir, client) = serve(&city, &batches, 1000);
    let made = join_all((0..CALLERS).map(|number| {
        let client = client.clone();
        async move {
            let (name, public_key) = (format!("key-{number}"), PUBLIC.to_owned());
            let order = KeypairCreate { id: None, name, project: Some("default".into()), public_key };
            client.create_keypair(&order).await
        }
    }));

    for (number, made) in made.await.into_iter().enumerate() {
        assert_eq!(made.expect("it is made").name, format!("key-{number}"));
    }
    assert_eq!(city.cluster.snapshot().tenancy.keypairs.len(), CALLERS);
    assert!((1..CALLERS / 10).contains(&batches.load(Ordering::Relaxed)), "{batches:?}");
}
