//! Tests of data residency: permitted and actual data locations.

use serde_json::json;

use crate::city::FakeCity;

#[tokio::test]
async fn rules_that_data_would_break_are_refused_with_the_list_or_wait_for_the_move() {
    let city = FakeCity::new().await;
    city.image("scans").await;
    let rules = "/v1/projects/default/data-rules";
    let before = city.get("reader", rules).await.ok();
    assert_eq!(before["rules"]["policy"][0]["rule"], "personal:home,eea,adequacy");
    let strict = json!({ "classes": ["internal"], "policy": ["internal:ES"] });
    city.put("manager", rules, strict.clone()).await.problem("forbidden");
    let problem = city.put("admin", rules, strict.clone()).await.problem("data_forbidden");
    let detail = problem["detail"].as_str().expect("a sentence");
    assert!(
        detail.contains("copy of image scans on n1 (clause 1: data that is not public only in ES)"),
        "{detail}"
    );

    let moved = json!({ "classes": ["internal"], "policy": ["internal:ES"], "move_data": true });
    let waiting = city.put("admin", rules, moved).await.ok();
    assert_eq!(waiting["next"]["policy"][0]["rule"], "internal:ES");
    assert_eq!(waiting["misplaced"].as_array().map(Vec::len), Some(1));
    assert_eq!(city.get("operator", rules).await.ok()["misplaced"], json!([]), "tenants' names are theirs");
    city.put("admin", rules, json!({ "classes": ["secret"], "policy": ["x"] })).await.invalid();
}

#[tokio::test]
async fn everybody_sees_where_their_own_data_is() {
    let city = FakeCity::new().await;
    city.image("scans").await;

    let kinds = async |user: &str| {
        let said = city.get(user, "/v1/where").await.ok();
        let kinds = said["holdings"].as_array().expect("a list").iter().map(|it| it["kind"].clone());
        kinds.collect::<Vec<_>>()
    };

    for user in ["admin", "auditor", "reader"] {
        assert_eq!(kinds(user).await, ["city_log", "image_copy"], "{user}");
    }

    for user in ["operator", "nobody"] {
        assert_eq!(kinds(user).await, ["city_log"], "{user}");
    }

    let early = city.get("admin", "/v1/where?at=2020-01-01T00:00:00Z").await.ok();
    assert_eq!(early["holdings"], json!([]));
    assert!(early["known_from"].as_str() > Some("2020-01-01"), "what was before is not known");
    city.get("admin", "/v1/where?at=2999-01-01T00:00:00Z").await.invalid();
}

#[tokio::test]
async fn an_administrator_knows_the_law_of_a_country_better() {
    let city = FakeCity::new().await;
    assert_eq!(city.get("auditor", "/v1/legal-bases").await.ok()["items"][0]["basis"], "eea");

    let set = city.put("admin", "/v1/legal-bases/GB", json!({ "basis": "none" })).await.ok();
    assert_eq!((&set["basis"], &set["is_set"]), (&json!("none"), &json!(true)));

    let known = city.put("admin", "/v1/legal-bases/GB", json!({})).await.ok();
    assert_eq!((&known["basis"], &known["is_set"]), (&json!("adequacy:2031-12-27"), &json!(false)));

    city.put("operator", "/v1/legal-bases/GB", json!({ "basis": "eea" })).await.problem("forbidden");
    city.put("admin", "/v1/legal-bases/England", json!({})).await.invalid();
}

#[tokio::test]
async fn status_and_where_warn_from_90_days_before_a_decision_ends() {
    let city = FakeCity::new().await;
    city.image("scans").await;

    let rules = json!({ "classes": ["personal"], "policy": ["personal:eea,adequacy"] });
    city.put("admin", "/v1/projects/default/data-rules", rules).await.ok();

    // The test clock's date is 1 January 2026.
    for (ends, warns) in [("2026-04-02", false), ("2026-04-01", true)] {
        city.put("admin", "/v1/legal-bases/PT", json!({ "basis": format!("adequacy:{ends}") })).await.ok();
        for target in ["/v1/status", "/v1/where"] {
            let warnings = city.get("admin", target).await.ok()["warnings"].to_string();
            assert_eq!(warnings.contains(ends), warns, "{target}: {warnings}");
        }
    }
}
