//! Second factors: enrolment, both kinds of login, replay, throttling and reset.

use axum::http::Method;
use scp_backend::Consensus;
use serde_json::{Value, json};
use totp_lite::{Sha1, totp_custom};

use crate::{
    ask::{Ask, Reply},
    city::{FakeCity, PASSWORD},
    sessions::another_node,
};

const ROUTE: &str = "/v1/users/member/totp";

fn code(city: &FakeCity, secret: &str) -> String {
    let secret = data_encoding::BASE32_NOPAD.decode(secret.as_bytes()).expect("it is base32");
    totp_custom::<Sha1>(30, 6, &secret, city.cluster.now().0 / 1000)
}

async fn enrolled() -> (FakeCity, String) {
    let (city, secret, _) = enrolled_with_codes().await;
    (city, secret)
}

async fn enrolled_with_codes() -> (FakeCity, String, Vec<String>) {
    let city = FakeCity::new().await;
    let offer = city.by("member", Method::POST, ROUTE).send().await.ok();
    let secret = offer["secret"].as_str().expect("a secret").to_owned();
    assert_eq!(offer["uri"], format!("otpauth://totp/porto:member?secret={secret}&issuer=porto"));

    let enable = json!({ "secret": secret, "code": code(&city, &secret), "password": PASSWORD });
    let user = city.put("member", ROUTE, enable).await.ok();
    assert_eq!(user["has_totp"], true);

    // Advance to the next TOTP code, because the enrolment has used the current one.
    city.cluster.advance_ms(30_000);
    (city, secret, serde_json::from_value(user["recovery_codes"].clone()).expect("a list of codes"))
}

async fn log_in(city: &FakeCity, route: &str, password: &str, code: Option<&str>) -> Reply {
    city.ask(Method::POST, route)
        .json(json!({ "user": "member", "password": password, "code": code }))
        .send()
        .await
}

#[tokio::test]
async fn enabling_needs_the_password_a_matching_code_and_a_login() {
    let city = FakeCity::new().await;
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
async fn neither_the_right_password_nor_another_node_lifts_the_delay_after_wrong_codes() {
    let (city, secret) = enrolled().await;
    for _ in 0..6 {
        log_in(&city, "/v1/tokens", PASSWORD, Some("12345")).await.problem("totp_refused");
        log_in(&city, "/v1/tokens", PASSWORD, None).await.problem("totp_required");
    }

    let code = code(&city, &secret);
    log_in(&city, "/v1/session", PASSWORD, Some(&code)).await.problem("too_many_logins");
    log_in(&another_node(&city), "/v1/session", PASSWORD, Some(&code)).await.problem("too_many_logins");
    tokio::time::advance(std::time::Duration::from_secs(1)).await;
    city.cluster.advance_ms(1000);
    log_in(&city, "/v1/session", PASSWORD, Some(&code)).await.ok();
}

fn with_token<'a>(city: &'a FakeCity, login: &Value, method: Method, target: &str) -> Ask<'a> {
    let bearer = format!("Bearer {}", login["token"].as_str().expect("a token"));
    city.ask(method, target).header("authorization", &bearer)
}

#[tokio::test]
async fn a_code_and_a_recovery_code_work_once_in_the_whole_city() {
    let (city, secret, recovery) = enrolled_with_codes().await;
    assert_eq!(recovery.len(), 10);

    for code in [code(&city, &secret), recovery[3].to_uppercase()] {
        log_in(&city, "/v1/tokens", PASSWORD, Some(&code)).await.ok();
        log_in(&another_node(&city), "/v1/session", PASSWORD, Some(&code)).await.problem("totp_refused");
    }

    let user = city.get("admin", "/v1/users/member").await.ok();
    assert!(!user.to_string().contains(&recovery[0]), "{user}");
    assert_eq!(city.get("member", "/v1/whoami").await.ok()["recovery_codes_left"], 9);
}

#[tokio::test]
async fn only_the_login_that_has_enabled_the_second_factor_counts_as_having_used_it() {
    let city = FakeCity::new().await;
    let other = city.login("member", PASSWORD).await.ok();
    city.cluster.advance_ms(11 * 60_000);

    let secret = "GEZDGNBVGY3TQOJQGEZDGNBVGY3TQOJQ";
    let enable = json!({ "secret": secret, "code": code(&city, secret), "password": PASSWORD });
    city.put("member", ROUTE, enable).await.ok();
    city.post("member", "/v1/api-tokens", json!({ "name": "ci" })).await.ok();

    let by_other = with_token(&city, &other, Method::POST, "/v1/api-tokens").json(json!({ "name": "late" }));
    by_other.send().await.problem("fresh_login_required");
}

#[tokio::test]
async fn a_change_of_the_second_factor_needs_a_recent_login_with_it() {
    let (city, secret) = enrolled().await;
    city.cluster.advance_ms(11 * 60_000);
    city.delete("member", ROUTE).await.problem("fresh_login_required");

    let login = log_in(&city, "/v1/tokens", PASSWORD, Some(&code(&city, &secret))).await.ok();
    city.cluster.advance_ms(11 * 60_000);

    let program = with_token(&city, &login, Method::POST, "/v1/api-tokens").json(json!({ "name": "ci" }));
    program.send().await.problem("fresh_login_required");
    with_token(&city, &login, Method::DELETE, ROUTE).send().await.problem("fresh_login_required");

    let login = log_in(&city, "/v1/tokens", PASSWORD, Some(&code(&city, &secret))).await.ok();
    assert_eq!(with_token(&city, &login, Method::DELETE, ROUTE).send().await.ok()["has_totp"], false);
}

#[tokio::test]
async fn where_it_is_required_a_login_without_a_second_factor_can_only_enable_one() {
    let city = FakeCity::new().await;
    let required = json!({ "requires_second_factor": true });
    city.ask(Method::PATCH, "/v1/settings").local().json(required).send().await.ok();
    city.get("member", "/v1/vms").await.problem("second_factor_required");
    city.delete("admin", ROUTE).await.problem("not_found");

    let secret = city.by("member", Method::POST, ROUTE).send().await.ok()["secret"].clone();
    let secret = secret.as_str().expect("a secret");
    city.put("member", ROUTE, json!({ "secret": secret, "code": code(&city, secret), "password": PASSWORD }))
        .await
        .ok();
    city.cluster.advance_ms(30_000);

    let login = log_in(&city, "/v1/tokens", PASSWORD, Some(&code(&city, secret))).await.ok();
    with_token(&city, &login, Method::GET, "/v1/vms").send().await.ok();
}

#[tokio::test]
async fn enabling_a_user_revives_no_login() {
    let city = FakeCity::new().await;
    for is_enabled in [false, true] {
        city.cluster.advance_ms(1000);
        city.by("admin", Method::PATCH, "/v1/users/member")
            .json(json!({ "enabled": is_enabled }))
            .send()
            .await
            .ok();
    }

    assert_eq!(city.get("member", "/v1/whoami").await.status, 401);
    city.cluster.advance_ms(1000);

    let login = city.login("member", PASSWORD).await.ok();
    with_token(&city, &login, Method::GET, "/v1/whoami").send().await.ok();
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
