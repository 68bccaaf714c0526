//! Tests of port forwarding from a floating IP to several VMs.

use axum::http::Method;
use serde_json::{Value, json};

use crate::{ask::Reply, city::FakeCity};

async fn change(city: &FakeCity, who: &str, body: Value) -> Reply {
    city.by(who, Method::PATCH, "/v1/floating-ips/town").json(body).send().await
}

#[tokio::test]
async fn one_address_forwards_ports_to_several_vms() {
    let city = FakeCity::new().await;
    city.image("debian").await;
    for (name, allow) in [("web", "tcp:443"), ("db", "tcp:22")] {
        let vm = json!({ "name": name, "flavor": "small", "image": "debian", "allow": [{ "allow": allow }] });
        city.post("member", "/v1/vms", vm).await.ok();
    }
    let external = json!({ "name": "public", "range": "192.0.2.8/30" });
    city.post("admin", "/v1/external-networks", external).await.ok();
    city.post("member", "/v1/floating-ips", json!({ "name": "town" })).await.ok();

    let forward = |port, vm, to: Option<u16>| json!({ "forward": [{ "port": port, "vm": vm, "to": to }] });
    change(&city, "reader", forward("tcp:443", "web", None)).await.problem("forbidden");
    change(&city, "member", forward("tcp:443", "web", None)).await.ok();
    // A floating IP can also be identified by its address.
    let ask = city.by("member", Method::PATCH, "/v1/floating-ips/192.0.2.9");
    let town = ask.json(forward("tcp:2222", "db", Some(22))).send().await.ok();
    let forwards = town["forwards"].as_array().expect("a list").iter();
    let told: Vec<_> = forwards.map(|it| json!([it["port"], it["vm"]["name"], it["to"]])).collect();
    assert_eq!(told, [json!(["tcp:443", "web", 443]), json!(["tcp:2222", "db", 22])]);
    let db = city.get("member", "/v1/vms/db").await.ok();
    assert_eq!(db["forwards"], json!([{ "address": "192.0.2.9", "port": "tcp:2222", "to": 22 }]));

    for (packet, is_allowed, why) in [
        ("tcp:443", true, "security group web lets tcp:443 from"),
        ("tcp:2222", true, "security group db lets tcp:22 from"),
        ("tcp:80", false, "none of them"),
    ] {
        let query = format!("/v1/network-trace?from=198.51.100.7&to=192.0.2.9&packet={packet}");
        let trace = city.get("member", &query).await.ok();
        assert_eq!(trace["is_allowed"], json!(is_allowed), "{trace}");
        assert!(trace["why"].as_str().is_some_and(|told| told.contains(why)), "{trace}");
    }

    for (body, field) in [
        (json!({ "vm": "web", "remove": ["tcp:443"] }), "vm"),
        (json!({ "remove": ["tcp:80"] }), "remove"),
        (forward("tcp:80-90", "web", None), "forward"),
        (forward("tcp:80", "nobody", None), "forward"),
        (json!({ "vm": "web" }), "vm"),
    ] {
        assert_eq!(change(&city, "member", body.clone()).await.invalid(), [field], "{body}");
    }
    let town = change(&city, "member", json!({ "remove": ["tcp:443"] })).await.ok();
    assert_eq!(town["forwards"].as_array().map(Vec::len), Some(1));
    let town = change(&city, "member", json!({})).await.ok();
    assert_eq!(town["forwards"], Value::Null, "it leads nowhere");
    change(&city, "member", json!({ "vm": "web" })).await.ok();
    let refused = change(&city, "member", forward("tcp:443", "db", None)).await;
    assert!(refused.problem("invalid")["invalid"].to_string().contains("floating-ip detach town"));
}
