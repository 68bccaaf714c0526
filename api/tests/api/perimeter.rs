//! Where tenants' networks meet the servers': overlapping ranges, egress rules, and what `network trace` says of them.

use axum::http::Method;
use scp_model::{
    Actor, Command, Report,
    fact::ReportBatch,
    network::{IpRange, egress::InterfaceAddress},
};
use serde_json::{Value, json};

use crate::{ask::Reply, city::FakeCity};

/// Makes the server report that its address 10.0.0.1 has the prefix length `prefix`, and that it has a second interface.
fn report_subnet(city: &FakeCity, prefix: u8) {
    let interface = |(text, prefix): (&str, u8)| {
        let address = text.parse().expect("an address");
        InterfaceAddress { address, subnet: IpRange::around(address, prefix).expect("a prefix") }
    };

    let found = [("10.0.0.1", prefix), ("172.17.0.1", 16)].map(interface).into();
    let (node, reports) = (city.cluster.node, vec![Report::Interfaces(found)]);
    let answer = city.cluster.apply_as(Actor::Node(node), Command::Report(ReportBatch { node, reports }));
    answer.result.expect("a node reports on itself");
}

async fn city() -> FakeCity {
    let city = FakeCity::new().await;
    report_subnet(&city, 24);
    city.post("admin", "/v1/external-networks", json!({ "name": "public", "range": "192.0.2.8/29" }))
        .await
        .ok();
    city
}

async fn subnet(city: &FakeCity, range: &str) -> Reply {
    city.post("member", "/v1/subnets", json!({ "name": "back", "network": "back", "range": range })).await
}

#[tokio::test]
async fn overlapping_ranges_are_refused_and_existing_ones_are_warned_of() {
    let city = city().await;
    city.post("member", "/v1/networks", json!({ "name": "back" })).await.ok();
    for (range, conflict) in
        [("10.0.0.128/25", "servers' network 10.0.0.0/24"), ("192.0.2.0/24", "external network public")]
    {
        let problem = subnet(&city, range).await.problem("invalid").to_string();
        assert!(problem.contains(conflict), "{problem}");
    }
    subnet(&city, "10.0.1.0/24").await.ok();
    let status = async || city.get("admin", "/v1/status").await.ok();
    assert!(!status().await.to_string().contains("range_overlap"));

    report_subnet(&city, 16);
    let warned = status().await.to_string();
    assert!(
        warned.contains("subnet back (10.0.1.0/24) overlaps the servers' network 10.0.0.0/16"),
        "{warned}"
    );
    city.post("member", "/v1/floating-ips", json!({ "name": "town" })).await.ok();
    assert_eq!(status().await["health"], "degraded");
}

#[tokio::test]
async fn a_projects_first_network_avoids_the_servers_range() {
    let city = city().await;
    report_subnet(&city, 8);
    city.vm("web").await;
    let subnet = city.get("member", "/v1/subnets/default-ipv4").await.ok();
    assert_eq!(subnet["range"], "172.29.0.0/16");
}

async fn assert_traces(city: &FakeCity, rows: &[(&str, &str, bool, &str)]) {
    for (to, packet, is_allowed, why) in rows {
        let target = format!("/v1/network-trace?from=web&to={to}&packet={packet}");
        let trace = city.get("member", &target).await.ok();
        assert_eq!(trace["is_allowed"], *is_allowed, "{to} {packet}: {trace}");
        assert!(trace["why"].as_str().is_some_and(|it| it.contains(why)), "{to} {packet}: {trace}");
    }
}

async fn change(city: &FakeCity, project: &str, body: Value) -> Reply {
    city.by("admin", Method::PATCH, &format!("/v1/network-egress?project={project}")).json(body).send().await
}

#[tokio::test]
async fn trace_says_blocked_for_what_the_servers_drop_and_follows_allowances() {
    let city = city().await;
    city.place(&city.vm("web").await);
    let ldap = json!([{ "to": "10.0.0.9", "protocol": "tcp:389" }]);
    change(&city, "other", json!({ "allow": ldap })).await.ok();
    let closed = ("10.0.0.9", "tcp:389", false, "scpctl network allow 10.0.0.9 tcp:389 --project default");
    let rows = [
        closed,
        ("198.51.100.7", "tcp:443", true, "reaches outside"),
        ("172.17.0.1", "tcp:22", false, "is a server"),
        ("100.64.0.9", "tcp:22", false, "uses internally"),
        ("2001:db8::1", "tcp:443", false, "only IPv4"),
        ("10.200.9.9", "tcp:443", false, "nothing there"),
        ("10.200.0.1", "udp:53", true, "router"),
    ];
    assert_traces(&city, &rows).await;

    let allowed = change(&city, "default", json!({ "allow": ldap })).await.ok();
    assert_eq!(allowed["allowed"], json!([{ "to": "10.0.0.9/32", "protocol": "tcp:389" }]));
    assert_traces(
        &city,
        &[("10.0.0.9", "tcp:389", true, "allowed"), ("10.0.0.9", "tcp:22", false, "network")],
    )
    .await;
    change(&city, "default", json!({ "revoke": ldap })).await.ok();
    change(&city, "default", json!({ "revoke": ldap })).await.invalid();
    change(&city, "default", json!({ "allow": [{ "to": "fd00::/8", "protocol": "any" }] })).await.invalid();
    assert_traces(&city, &[closed]).await;

    let open = city.by("admin", Method::PATCH, "/v1/external-networks/public");
    open.json(json!({ "reaches_servers": true })).send().await.ok();
    let rows = [
        ("10.0.0.1", "tcp:22", true, "to all projects"),
        ("10.0.0.1", "tcp:8443", false, "port of the platform"),
        ("10.0.0.1", "udp:7100", false, "port of the platform"),
    ];
    assert_traces(&city, &rows).await;
}

#[tokio::test]
async fn an_upgraded_city_recommends_join_approval_until_an_administrator_decides() {
    let is_recommended = async |city: &FakeCity| {
        city.get("admin", "/v1/status").await.ok()["notes"].to_string().contains("scpctl node approval on")
    };
    let new = FakeCity::new().await;
    assert_eq!(new.get("operator", "/v1/join-approval").await.ok()["required"], true);
    assert!(!is_recommended(&new).await);

    let options = scp_api_core::shared::Options { password_cost: crate::city::CHEAP, ..Default::default() };
    let upgraded = FakeCity::at_first_level(options).await;
    for level in [scp_model::Level::RESOURCES, scp_model::Level::KNOWN] {
        upgraded.cluster.state.lock().expect("no panic").rise_to(level);
    }
    assert!(is_recommended(&upgraded).await);
    assert_eq!(upgraded.post("operator", "/v1/join-tokens", json!({})).await.ok()["needs_approval"], false);
    upgraded.put("admin", "/v1/join-approval", json!({ "required": true })).await.ok();
    assert!(!is_recommended(&upgraded).await);
    assert_eq!(upgraded.post("operator", "/v1/join-tokens", json!({})).await.ok()["needs_approval"], true);
    assert_eq!(upgraded.post("admin", "/v1/join-tokens", json!({})).await.ok()["needs_approval"], false);
}
