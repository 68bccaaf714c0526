//! Tests of API tokens: their permissions on each route, their expiry and revocation.

use axum::http::{Method, StatusCode};
use serde_json::{Value, json};

use crate::{ask::Reply, city::FakeCity};

/// The owner and the limits of the token for each column of `TABLE`, the table of expected outcomes.
fn columns() -> Vec<(&'static str, Value)> {
    vec![
        ("admin", json!({})),
        ("admin", json!({ "project": "default" })),
        ("admin", json!({ "role": "member" })),
        ("admin", json!({ "read_only": true })),
        ("member", json!({})),
        ("member", json!({ "role": "reader" })),
        ("member", json!({ "read_only": true })),
        ("member", json!({ "role": "manager" })),
        ("stranger", json!({ "project": "other", "role": "member" })),
    ]
}

/// Expected outcomes. `x`: success. `.`: refused or not found.
const TABLE: &str = "
    GET    /v1/whoami                         x x x x  x x x x  x
    GET    /v1/status                         x x x x  x x x x  x
    GET    /v1/flavors                        x x x x  x x x x  x
    GET    /v1/nodes                          x . . x  . . . .  .
    GET    /v1/users                          x . . x  . . . .  .
    GET    /v1/users/member                   x . . x  x . x .  .
    GET    /v1/join-tokens                    x . . .  . . . .  .
    GET    /v1/projects/default               x x x x  x x x x  .
    GET    /v1/projects/other                 x . x x  . . . .  x
    GET    /v1/vms/web                        x x x x  x x x x  .
    GET    /v1/vms/web/console-log            x x x .  x . . x  .
    POST   /v1/vms/web/stop                   x x x .  x . . x  .
    PUT    /v1/projects/default/quota         x . . .  . . . .  .
    PUT    /v1/users/nobody/grants/default    x x . .  . . . .  .
    POST   /v1/nodes/n1/cordon                x . . .  . . . .  .
    POST   /v1/api-tokens                     . . . .  . . . .  .
    DELETE /v1/api-tokens/t0                  . . . .  . . . .  .
";

fn body(path: &str) -> Value {
    match path {
        "/v1/projects/default/quota" => json!({ "vms": 9 }),
        "/v1/users/nobody/grants/default" => json!({ "role": "reader" }),
        "/v1/api-tokens" => json!({ "name": "another" }),
        _ => json!({}),
    }
}

async fn make(city: &FakeCity, user: &str, mut order: Value, name: &str) -> String {
    order["name"] = json!(name);
    let made = city.post(user, "/v1/api-tokens", order).await.ok();
    made["token"].as_str().expect("a token").to_owned()
}

async fn with(city: &FakeCity, token: &str, method: Method, path: &str) -> Reply {
    let ask = city.ask(method.clone(), path).header("authorization", &format!("Bearer {token}"));
    if method == Method::GET { ask.send().await } else { ask.json(body(path)).send().await }
}

#[tokio::test]
async fn every_route_is_open_to_exactly_the_tokens_of_the_table() {
    let city = FakeCity::new().await;
    let vm = city.vm("web").await;
    city.place(&vm);

    let mut tokens = Vec::new();
    for (at, (user, limits)) in columns().into_iter().enumerate() {
        tokens.push((format!("{user} {limits}"), make(&city, user, limits, &format!("t{at}")).await));
    }

    for row in TABLE.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let words: Vec<&str> = row.split_whitespace().collect();
        let [method, path, cells @ ..] = &words[..] else { panic!("{row}") };
        assert_eq!(cells.len(), tokens.len(), "{row}");

        for ((whose, token), cell) in tokens.iter().zip(cells) {
            let reply = with(&city, token, method.parse().expect("a method"), path).await;
            let told = format!("{method} {path} with {whose}: {} {:?}", reply.status, reply.bytes);
            match *cell {
                "x" => assert!(reply.status.is_success(), "{told}"),
                _ => assert!(matches!(reply.status, StatusCode::FORBIDDEN | StatusCode::NOT_FOUND), "{told}"),
            }
        }
    }
}

#[tokio::test]
async fn a_token_is_told_once_and_revoked_alone() {
    let city = FakeCity::new().await;
    let (first, second) =
        (make(&city, "member", json!({}), "ci").await, make(&city, "member", json!({}), "cron").await);
    let list = city.get("member", "/v1/api-tokens").await.ok();
    assert_eq!(list["items"].as_array().map(Vec::len), Some(2));
    assert!(!list.to_string().contains(&first[20..]), "a list tells no secret");
    assert!(!format!("{:?}", city.cluster.snapshot().tenancy.api_tokens).contains(&first[36..]));
    assert_eq!(city.get("manager", "/v1/api-tokens").await.ok()["items"], json!([]), "others' are not seen");
    assert_eq!(city.get("auditor", "/v1/api-tokens").await.ok()["items"].as_array().map(Vec::len), Some(2));
    city.delete("manager", "/v1/api-tokens/ci").await.problem("not_found");
    city.post("member", "/v1/api-tokens", json!({ "name": "ci" })).await.problem("name_taken");
    city.post("member", "/v1/api-tokens", json!({ "name": "x", "user": "reader" }))
        .await
        .problem("not_found");

    city.delete("member", "/v1/api-tokens/ci").await.ok();
    let refused = with(&city, &first, Method::GET, "/v1/whoami").await.problem("token_refused");
    assert!(refused["remedy"].as_str().expect("a remedy").contains("scpctl token create"));
    let me = with(&city, &second, Method::GET, "/v1/whoami").await.ok();
    assert_eq!((&me["name"], &me["api_token"]["name"]), (&json!("member"), &json!("cron")));
}

#[tokio::test]
async fn a_token_may_what_its_owner_may_at_that_moment_and_ends_with_them() {
    let city = FakeCity::new().await;
    city.vm("web").await;

    let token = make(&city, "member", json!({}), "ci").await;
    let status = async |method: Method, path: &str| with(&city, &token, method, path).await.status;
    assert_eq!(status(Method::POST, "/v1/vms/web/stop").await, StatusCode::OK);

    city.put("admin", "/v1/users/member/grants/default", json!({ "role": "reader" })).await.ok();
    assert_eq!(status(Method::POST, "/v1/vms/web/start").await, StatusCode::FORBIDDEN);
    assert_eq!(status(Method::GET, "/v1/vms/web").await, StatusCode::OK);

    city.delete("admin", "/v1/users/member/grants/default").await.ok();
    assert_eq!(status(Method::GET, "/v1/vms/web").await, StatusCode::NOT_FOUND);

    // A reset of the password suspends API tokens.
    city.put("admin", "/v1/users/member/password", json!({ "password": "a wholly new sentence" })).await.ok();
    assert_eq!(status(Method::GET, "/v1/whoami").await, StatusCode::UNAUTHORIZED);
    assert_eq!(status(Method::POST, "/v1/api-tokens/ci/resume").await, StatusCode::UNAUTHORIZED);

    city.post("admin", "/v1/api-tokens/ci/resume", json!({})).await.ok();
    assert_eq!(status(Method::GET, "/v1/whoami").await, StatusCode::OK);

    city.delete("admin", "/v1/users/member").await.ok();
    assert_eq!(status(Method::GET, "/v1/whoami").await, StatusCode::UNAUTHORIZED);
    assert!(city.cluster.snapshot().tenancy.api_tokens.is_empty());
}

#[tokio::test]
async fn a_token_ends_by_itself_when_it_said_so() {
    let city = FakeCity::new().await;
    let token = make(&city, "member", json!({ "lifetime_s": 60 }), "ci").await;
    with(&city, &token, Method::GET, "/v1/whoami").await.ok();
    city.cluster.advance_ms(60_000);
    with(&city, &token, Method::GET, "/v1/whoami").await.problem("token_refused");
    assert_eq!(
        city.post("member", "/v1/api-tokens", json!({ "name": "x", "lifetime_s": 1 })).await.invalid(),
        ["lifetime_s"]
    );
}

#[tokio::test]
async fn what_a_program_does_is_in_the_audit_log_with_the_name_of_its_token() {
    let city = FakeCity::new().await;
    city.vm("web").await;

    let token = make(&city, "member", json!({}), "ci").await;
    with(&city, &token, Method::POST, "/v1/vms/web/stop").await.ok();

    let entries = city.get("member", "/v1/audit?limit=1000&user=member").await.ok();
    let entry = |what: &str| {
        let items = entries["items"].as_array().expect("a list");
        items.iter().find(|it| it["what"] == what).cloned().unwrap_or_else(|| panic!("{what}: {entries}"))
    };
    assert_eq!(entry("stop vm web")["api_token"], "ci");
    assert_eq!(entry("create api token ci: user = member").get("api_token"), None);

    // The token's use is recorded once, asynchronously.
    let used = || city.cluster.snapshot().tenancy.api_tokens.values().all(|token| token.used_at.is_some());
    for _ in 0..1000 {
        if used() {
            break;
        }
        tokio::task::yield_now().await;
    }

    assert!(used());
    let proposals = || city.cluster.proposals.load(std::sync::atomic::Ordering::Relaxed);
    let before = proposals();
    with(&city, &token, Method::GET, "/v1/whoami").await.ok();
    tokio::task::yield_now().await;
    assert_eq!(proposals(), before);
}

#[tokio::test]
async fn root_on_a_server_makes_tokens_for_users() {
    let city = FakeCity::new().await;
    let make = async |order: Value| city.ask(Method::POST, "/v1/api-tokens").json(order).local().send().await;
    assert_eq!(make(json!({ "name": "ci" })).await.invalid(), ["user"]);
    make(json!({ "name": "ci", "user": "member" })).await.ok();
}

#[tokio::test]
async fn status_warns_before_a_token_in_use_expires() {
    let city = FakeCity::new().await;
    let token = make(&city, "admin", json!({ "lifetime_s": 90 * 86_400 }), "ci").await;
    for (days, is_due) in [(70, false), (10, true)] {
        city.cluster.advance_ms(days * 86_400_000);
        with(&city, &token, Method::GET, "/v1/whoami").await.ok();
        while city.cluster.snapshot().tenancy.api_tokens.values().any(|token| token.used_at.is_none()) {
            tokio::task::yield_now().await;
        }
        let status = with(&city, &token, Method::GET, "/v1/status").await.ok();
        assert_eq!(status["warnings"].to_string().contains("token_expiring"), is_due);
    }
}
