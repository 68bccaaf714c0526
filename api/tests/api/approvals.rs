//! Requests reach their approvers, and a change of a rule or a role that would change nothing is refused.

use axum::http::Method;
use scp_backend::probe::Recency;
use serde_json::{Value, json};

use crate::{
    city::FakeCity,
    two_people::{RULE, approve, opened},
};

const CITY_RULE: &str = "/v1/two-person-rule";
const KEY: &str = "0193b1c2-7a00-7000-8000-000000000001";
const HOUR_MS: u64 = 3_600_000;

/// The approver `nobody` has no role.
async fn guarded() -> FakeCity {
    let city = FakeCity::new().await;
    city.put("manager", RULE, json!({ "approvers": ["manager", "auditor", "nobody"] })).await.ok();
    city
}

async fn is_warned(city: &FakeCity, user: &str, id: &str) -> bool {
    let status = city.get(user, "/v1/status").await.ok();
    status["warnings"].as_array().expect("a list").iter().any(|warning| warning["id"] == id)
}

/// The fields among `may_approve`, `may_reject` and `may_withdraw` that are true for the first request.
async fn offers(city: &FakeCity, user: &str) -> Vec<&'static str> {
    let request = city.get(user, "/v1/approvals").await.ok()["items"][0].clone();
    assert!(request.is_object(), "{user} sees the request");
    ["may_approve", "may_reject", "may_withdraw"]
        .into_iter()
        .filter(|field| request[*field] == true)
        .collect()
}

async fn request_access(city: &FakeCity, reason: &str) -> Value {
    city.post("admin", "/v1/approvals", json!({ "project": "default", "reason": reason })).await.ok()
}

#[tokio::test]
async fn a_waiting_request_warns_exactly_those_who_can_still_approve_it() {
    let city = guarded().await;
    let number = request_access(&city, "a citizen asked").await["number"].to_string();
    let id = format!("approval_waiting:{number}");
    for (user, expected) in [("manager", true), ("nobody", true), ("admin", false), ("member", false)] {
        assert_eq!(is_warned(&city, user, &id).await, expected, "{user}");
    }

    let for_alerts = scp_server::seen_here(&*city.cluster, Recency::Minute).await.expect("it answers");
    let warning = for_alerts.warnings.iter().find(|warning| warning.id == id).expect("alerts get it");
    assert!(warning.message.to_string().ends_with("a citizen asked"), "{warning:?}");

    approve(&city, "manager", &number).await.ok();
    assert!(!is_warned(&city, "manager", &id).await && is_warned(&city, "nobody", &id).await);
    approve(&city, "auditor", &number).await.ok();
    assert!(!is_warned(&city, "nobody", &id).await);
}

#[tokio::test]
async fn a_request_says_what_the_caller_may_do_and_whether_the_action_is_repeated() {
    let city = guarded().await;
    let number = opened(city.put("manager", RULE, json!({ "approvers": [] })).await);
    assert_eq!(offers(&city, "manager").await, ["may_withdraw"]);
    assert_eq!(offers(&city, "nobody").await, ["may_approve", "may_reject"]);
    assert!(offers(&city, "admin").await.is_empty());

    assert_eq!(approve(&city, "auditor", &number).await.ok()["must_repeat"], true);
    assert_eq!(offers(&city, "nobody").await, ["may_reject"]);
    assert_eq!(request_access(&city, "").await["must_repeat"], false);
}

#[tokio::test]
async fn an_open_request_takes_a_reason_and_keeps_it() {
    let city = guarded().await;
    let number = request_access(&city, "").await["number"].clone();
    for reason in ["a citizen asked", ""] {
        let request = request_access(&city, reason).await;
        assert_eq!((&request["number"], &request["reason"]), (&number, &json!("a citizen asked")));
    }
}

#[tokio::test]
async fn the_reason_stays_once_an_approver_has_agreed() {
    let city = guarded().await;
    let number = request_access(&city, "a citizen asked").await["number"].to_string();
    approve(&city, "auditor", &number).await.ok();
    assert_eq!(request_access(&city, "something else").await["reason"], "a citizen asked");
}

#[tokio::test]
async fn an_emergency_access_can_be_closed_after_its_rule_was_switched_off() {
    for closer in ["manager", "admin"] {
        let city = guarded().await;
        let emergency = json!({ "project": "default", "reason": "the portal is down", "emergency_s": 60 });
        let access = city.post("admin", "/v1/approvals", emergency).await.ok()["number"].to_string();
        let path = format!("/v1/approvals/{access}");

        let number = opened(city.put("manager", RULE, json!({ "approvers": [] })).await);
        approve(&city, "auditor", &number).await.ok();
        assert_eq!(city.put("manager", RULE, json!({ "approvers": [] })).await.ok()["enabled"], false);

        city.cluster.advance_ms(HOUR_MS);
        city.delete("member", &path).await.problem("forbidden");
        assert_eq!(offers(&city, closer).await.len(), 1, "{closer}");
        assert!(city.delete(closer, &path).await.status.is_success(), "{closer}");
        assert!(!is_warned(&city, "admin", &format!("emergency_access:{access}")).await, "{closer}");
    }
}

#[tokio::test]
async fn a_project_cannot_switch_off_the_rule_of_the_city() {
    let city = FakeCity::new().await;
    city.put("admin", CITY_RULE, json!({ "approvers": ["manager", "auditor"] })).await.ok();
    city.put("manager", RULE, json!({ "approvers": [] })).await.problem("wrong_state");
    assert_eq!(city.get("manager", RULE).await.ok()["enabled"], true);
}

#[tokio::test]
async fn a_role_that_nobody_has_is_not_revoked_but_a_retry_succeeds() {
    let city = FakeCity::new().await;
    let grant = "/v1/users/reader/grants/default";
    for _ in 0..2 {
        city.by("manager", Method::DELETE, grant).header("idempotency-key", KEY).send().await.ok();
    }
    city.delete("manager", grant).await.problem("not_found");
}
