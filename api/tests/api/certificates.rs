//! When ACME certificates are ordered again, and the warning if they are not.

use axum::http::Method;
use scp_model::{
    Command, Timestamp,
    command::ChangeResource,
    resource::Spec,
    site::{Certificate, Issued},
};
use serde_json::{Value, json};

use crate::{city::FakeCity, status::stale};

const DAY_MS: u64 = 86_400_000;

async fn use_directory(city: &FakeCity, url: &str) {
    let settings = city.by("admin", Method::PATCH, "/v1/app-settings");
    settings.json(json!({ "acme_directory": url })).send().await.ok();
}

async fn order(city: &FakeCity) -> Value {
    city.post("member", "/v1/certificates", json!({ "name": "shop.example.org" })).await.ok()
}

async fn is_interim(city: &FakeCity) -> Value {
    city.get("member", "/v1/certificates/shop.example.org").await.ok()["interim"].clone()
}

/// Stands in for the leader, which has obtained a certificate of 15 days that is `age_days` old.
fn issue(city: &FakeCity, age_days: u64) {
    let state = city.cluster.snapshot();
    let (resource, certificate) = state.each::<Certificate>().next().expect("it was ordered");
    let not_before = Timestamp(state.time.0 - age_days * DAY_MS);
    let not_after = not_before.plus_ms(15 * DAY_MS);
    let issued =
        Issued { chain: "chain".into(), key: "key".into(), issuer: "CA".into(), not_before, not_after };
    let spec =
        Spec::Certificate(Certificate { issued: Some(issued), is_interim: false, ..certificate.clone() });
    let change = ChangeResource { id: resource.id, basis: resource.generation, spec };
    city.cluster.must(Command::ChangeResource(Box::new(change)));
}

async fn city_with_a_certificate() -> FakeCity {
    let city = FakeCity::new().await;
    use_directory(&city, "https://staging.example.org/dir").await;
    order(&city).await;
    issue(&city, 0);
    city
}

#[tokio::test]
async fn a_repeated_order_is_pending_only_if_the_certificate_is_due() {
    let city = city_with_a_certificate().await;
    assert_eq!(order(&city).await["interim"], false);
    issue(&city, 11);
    assert_eq!(order(&city).await["interim"], true);
}

#[tokio::test]
async fn another_ca_replaces_the_certificates_of_the_earlier_one() {
    let city = city_with_a_certificate().await;
    use_directory(&city, "https://staging.example.org/dir").await;
    assert_eq!(is_interim(&city).await, false);
    use_directory(&city, "https://production.example.org/dir").await;
    assert_eq!(is_interim(&city).await, true);
}

#[tokio::test]
async fn a_certificate_that_is_no_longer_renewed_gets_notice_of_its_expiry() {
    let city = city_with_a_certificate().await;
    let warns = async || stale(&city).await.1.contains(&"route_certificate".into());
    assert!(!warns().await);
    use_directory(&city, "").await;
    assert!(warns().await);
}

#[tokio::test]
async fn the_latest_upload_serves_every_name_of_its_project_that_it_covers() {
    let city = FakeCity::new().await;
    let balancer = |name: &str| {
        let settings = json!({ "add_routes": [format!("{name}.town.example")] });
        json!({ "name": name, "protocol": "http", "settings": settings })
    };
    // The fake node treats a certificate chain's text as the name that it is valid for.
    let upload = |name: &str| json!({ "name": name, "files": { "chain": "*.town.example", "key": "key" } });
    assert_eq!(city.post("member", "/v1/certificates", upload("*.town.example")).await.invalid(), ["name"]);

    for (user, name) in [("member", "staff"), ("member", "www"), ("stranger", "library")] {
        city.post(user, "/v1/load-balancers", balancer(name)).await.ok();
    }
    let first = city.post("member", "/v1/certificates", upload("www.town.example")).await.ok();
    assert_eq!(first["serves"], json!(["staff.town.example", "www.town.example"]));

    city.post("member", "/v1/load-balancers", balancer("maps")).await.ok();
    let renewed = city.post("member", "/v1/certificates", upload("*.town.example")).await.ok();
    assert_eq!(renewed["id"], first["id"]);
    assert_eq!(renewed["serves"], json!(["maps.town.example", "staff.town.example", "www.town.example"]));
}
