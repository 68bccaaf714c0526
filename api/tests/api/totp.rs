//! Second factors: enrolment, both kinds of login, replay, throttling and reset.

use axum::http::Method;
use scp_api::cluster::Cluster;
use serde_json::json;
use totp_lite::{Sha1, totp_custom};

use crate::{
    ask::Reply,
    city::{City, PASSWORD},
};

const ROUTE: &str = "/v1/users/member/totp";

fn code(city: &City, secret: &str) -> String {
    let secret = data_encoding::BASE32_NOPAD.decode(secret.as_bytes()).expect("it is base32");
    totp_custom::<Sha1>(30, 6, &secret, city.cluster.now().0 / 1000)
}

async fn enrolled() -> (City, String) {
    let city = City::risen().await;
    let offer = city.by("member", Method::POST, ROUTE).send().await.ok();
    let secret = offer["secret"].as_str().expect("a secret").to_owned();
    assert_eq!(offer["uri"], format!("otpauth://totp/porto:member?secret={secret}&issuer=porto"));
    let enable = json!({ "secret": secret, "code": code(&city, &secret), "password": PASSWORD });
    assert_eq!(city.put("member", ROUTE, enable).await.ok()["has_totp"], true);
    (city, secret)
}

async fn log_in(city: &City, route: &str, password: &str, code: Option<&str>) -> Reply {
    city.ask(Method::POST, route)
        .json(json!({ "user": "member", "password": password, "code": code }))
        .send()
        .await
}

#[tokio::test]
async fn enabling_needs_the_password_a_matching_code_and_a_login() {
    let city = City::risen().await;
    let secret = "GEZDGNBVGY3TQOJQGEZDGNBVGY3TQOJQ";
    let right = json!({ "secret": secret, "code": code(&city, secret), "password": PASSWORD });
    for field in ["secret", "code", "password"] {
        let mut body = right.clone();
        body[field] = "22222222".into();
        assert_eq!(city.put("member", ROUTE, body).await.invalid(), [field]);
    }
    let made = city.post("member", "/v1/api-tokens", json!({ "name": "ci" })).await.ok();
    let bearer = format!("Bearer {}", made["token"].as_str().expect("a token"));
    for method in [Method::PUT, Method::DELETE] {
        let by_program = city.ask(method, ROUTE).header("authorization", &bearer).json(right.clone());
        by_program.send().await.problem("forbidden");
    }
    assert_eq!(city.get("member", "/v1/whoami").await.ok()["has_totp"], false);
}

#[tokio::test]
async fn every_login_needs_an_unused_code_until_an_administrator_resets_it() {
    let (city, secret) = enrolled().await;
    for route in ["/v1/tokens", "/v1/session"] {
        city.cluster.advance_ms(30_000);
        let code = code(&city, &secret);
        log_in(&city, route, "wrong", None).await.problem("login_failed");
        log_in(&city, route, "wrong", Some(&code)).await.problem("login_failed");
        log_in(&city, route, PASSWORD, None).await.problem("totp_required");
        log_in(&city, route, PASSWORD, Some("12345")).await.problem("totp_refused");
        log_in(&city, route, PASSWORD, Some(&code)).await.ok();
        city.cluster.advance_ms(30_000);
        let replay = log_in(&city, "/v1/tokens", PASSWORD, Some(&code)).await.problem("totp_refused");
        assert_eq!(replay["detail"], "the code was used already");
    }
    assert_eq!(city.delete("admin", ROUTE).await.ok()["has_totp"], false);
    city.login("member", PASSWORD).await.ok();
}

#[tokio::test(start_paused = true)]
async fn the_right_password_does_not_lift_the_delay_after_wrong_codes() {
    let (city, secret) = enrolled().await;
    for _ in 0..6 {
        log_in(&city, "/v1/tokens", PASSWORD, Some("12345")).await.problem("totp_refused");
        log_in(&city, "/v1/tokens", PASSWORD, None).await.problem("totp_required");
    }
    let code = code(&city, &secret);
    log_in(&city, "/v1/session", PASSWORD, Some(&code)).await.problem("too_many_logins");
    tokio::time::advance(std::time::Duration::from_secs(1)).await;
    log_in(&city, "/v1/session", PASSWORD, Some(&code)).await.ok();
}

#[tokio::test]
async fn the_secret_is_not_shown_again() {
    let (city, secret) = enrolled().await;
    for (target, expected) in [
        ("/v1/users/member", r#""has_totp":true"#),
        ("/v1/events?limit=1000", "user_changed"),
        ("/v1/audit", "enable TOTP of user member"),
    ] {
        let text = city.get("admin", target).await.ok().to_string();
        assert!(text.contains(expected) && !text.contains(&secret), "{target}: {text}");
    }
}
