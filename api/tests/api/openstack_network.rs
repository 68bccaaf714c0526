//! Neutron's API, and the settings of `/v1` behind it.

use serde_json::{Value, json};

use crate::{
    ask::Reply,
    city::{DEFAULT, FakeCity, OTHER},
    openstack::{Client, hex},
};

fn url(path: &str) -> String {
    format!("/networking/v2.0/{path}")
}

fn key(collection: &str) -> String {
    collection.trim_end_matches('s').replace('-', "_")
}

fn id(object: &Value) -> &str {
    object["id"].as_str().expect("it has an id")
}

async fn try_create(os: &Client<'_>, collection: &str, body: Value) -> Reply {
    os.post(&url(collection), json!({ (key(collection)): body })).await
}

async fn create(os: &Client<'_>, collection: &str, body: Value) -> Value {
    try_create(os, collection, body).await.expect(201)[key(collection)].take()
}

async fn try_update(os: &Client<'_>, collection: &str, object: &Value, body: Value) -> Reply {
    os.put(&url(&format!("{collection}/{}", id(object))), json!({ (key(collection)): body })).await
}

async fn update(os: &Client<'_>, collection: &str, object: &Value, body: Value) -> Value {
    try_update(os, collection, object, body).await.expect(200)[key(collection)].take()
}

async fn list(os: &Client<'_>, collection: &str, query: &str) -> Vec<Value> {
    let mut body = os.get(&url(&format!("{collection}?{query}"))).await.expect(200);
    serde_json::from_value(body[collection.replace('-', "_")].take()).expect("it is a list")
}

async fn delete(os: &Client<'_>, collection: &str, object: &Value) -> Reply {
    os.delete(&url(&format!("{collection}/{}", id(object)))).await
}

async fn interface(os: &Client<'_>, verb: &str, router: &Value, body: Value) -> Reply {
    os.put(&url(&format!("routers/{}/{verb}_router_interface", id(router))), body).await
}

#[track_caller]
fn error_type(reply: Reply, status: u16) -> Value {
    reply.expect(status)["NeutronError"]["type"].take()
}

/// A network with the subnet 10.1.0.0/24.
async fn lan(os: &Client<'_>) -> (Value, Value) {
    let network = create(os, "networks", json!({ "name": "my lan" })).await;
    let subnet = json!({ "network_id": id(&network), "cidr": "10.1.0.0/24", "ip_version": 4 });
    let subnet = create(os, "subnets", subnet).await;
    (network, subnet)
}

async fn external(city: &FakeCity) -> Value {
    let body = json!({ "name": "public", "range": "192.0.2.8/29", "gateway": "192.0.2.9" });
    city.post("admin", "/v1/external-networks", body).await.ok()
}

fn addresses(port: &Value) -> Vec<&str> {
    port["fixed_ips"].as_array().into_iter().flatten().filter_map(|it| it["ip_address"].as_str()).collect()
}

#[tokio::test]
async fn a_subnet_returns_its_settings_and_allocates_from_its_pools() {
    let city = FakeCity::new().await;
    let os = city.openstack("member").await;
    let (network, first) = lan(&os).await;
    assert_eq!(first["allocation_pools"], json!([{ "start": "10.1.0.2", "end": "10.1.0.254" }]));
    let body = json!({
        "network_id": id(&network), "cidr": "10.2.0.0/24", "ip_version": 4, "gateway_ip": null, "enable_dhcp": false,
        "dns_nameservers": ["9.9.9.9", "1.1.1.1"], "allocation_pools": [{ "start": "10.2.0.10", "end": "10.2.0.11" }],
        "host_routes": [{ "destination": "10.9.0.0/16", "nexthop": "10.2.0.10" }],
    });
    let second = create(&os, "subnets", body.clone()).await;
    body.as_object()
        .into_iter()
        .flatten()
        .for_each(|(field, value)| assert_eq!(&second[field], value, "{field}"));
    let shown = city.get("member", &format!("/v1/subnets/{}", id(&second))).await.ok();
    assert_eq!(shown["settings"]["pools"], json!(["10.2.0.10-10.2.0.11"]));
    let overlap = try_create(&os, "subnets", body).await.expect(400);
    assert!(overlap.to_string().contains("overlaps with another subnet"), "{overlap}");

    let from = json!({ "subnet_id": id(&second) });
    let port = create(&os, "ports", json!({ "network_id": id(&network), "fixed_ips": [from, from] })).await;
    assert_eq!(addresses(&port), ["10.2.0.10", "10.2.0.11"]);
    try_create(&os, "ports", json!({ "network_id": id(&network), "fixed_ips": [from] })).await.expect(409);
    let taken = json!({ "network_id": id(&network), "fixed_ips": [{ "ip_address": "10.2.0.10" }] });
    assert_eq!(error_type(try_create(&os, "ports", taken).await, 409), "IpAddressAlreadyAllocated");
    assert_eq!(list(&os, "ports", "fixed_ips=ip_address%3D10.2.0.11").await.len(), 1);
    assert_eq!(error_type(delete(&os, "subnets", &second).await, 409), "SubnetInUse");
    assert_eq!(error_type(delete(&os, "networks", &network).await, 409), "NetworkInUse");

    assert_eq!(addresses(&update(&os, "ports", &port, json!({ "fixed_ips": [from] })).await), ["10.2.0.10"]);
    assert!(addresses(&update(&os, "ports", &port, json!({ "fixed_ips": [] })).await).is_empty());
    delete(&os, "subnets", &second).await.expect(204);
}

#[tokio::test]
async fn a_floating_ip_needs_a_router_between_its_port_and_its_network() {
    let city = FakeCity::new().await;
    let (os, public) = (city.openstack("member").await, external(&city).await);
    let outside = list(&os, "subnets", &format!("network_id={}", id(&public))).await;
    assert_eq!(outside[0]["allocation_pools"], json!([{ "start": "192.0.2.10", "end": "192.0.2.14" }]));
    let (network, subnet) = lan(&os).await;
    let both = json!([{ "ip_address": "10.1.0.5" }, { "ip_address": "10.1.0.6" }]);
    let port = create(&os, "ports", json!({ "network_id": id(&network), "fixed_ips": both })).await;
    let router =
        create(&os, "routers", json!({ "external_gateway_info": { "network_id": id(&public) } })).await;
    let floating =
        json!({ "floating_network_id": id(&public), "port_id": id(&port), "fixed_ip_address": "10.1.0.6" });
    try_create(&os, "floatingips", floating.clone()).await.expect(404);

    let by_subnet = json!({ "subnet_id": id(&subnet) });
    let added = interface(&os, "add", &router, by_subnet.clone()).await.expect(200);
    let gateway = list(&os, "ports", &format!("device_id={}", id(&router))).await;
    assert_eq!((&gateway[0]["id"], addresses(&gateway[0])), (&added["port_id"], vec!["10.1.0.1"]));
    let floating = create(&os, "floatingips", floating).await;
    assert_eq!((&floating["fixed_ip_address"], &floating["router_id"]), (&json!("10.1.0.6"), &router["id"]));
    interface(&os, "remove", &router, by_subnet.clone()).await.expect(409);
    assert_eq!(error_type(delete(&os, "routers", &router).await, 409), "RouterInUse");

    delete(&os, "ports", &port).await.expect(204);
    assert_eq!(list(&os, "floatingips", "status=DOWN").await[0]["port_id"], Value::Null);
    interface(&os, "remove", &router, by_subnet).await.expect(200);
    delete(&os, "routers", &router).await.expect(204);
    delete(&os, "networks", &network).await.expect(204);
}

#[tokio::test]
async fn pairs_and_routes_stay_inside_the_project() {
    let city = FakeCity::new().await;
    let os = city.openstack("member").await;
    external(&city).await;
    let (network, _) = lan(&os).await;
    let [port, leg] = [(); 2].map(|()| json!({ "network_id": id(&network) }));
    let (port, leg) = (create(&os, "ports", port).await, create(&os, "ports", leg).await);
    let router = create(&os, "routers", json!({})).await;
    interface(&os, "add", &router, json!({ "port_id": id(&leg) })).await.expect(200);
    for (address, status) in [
        ("10.1.0.1", 400),
        (addresses(&leg)[0], 400),
        ("192.0.2.10", 400),
        ("169.254.0.0/16", 400),
        ("0.0.0.0/0", 400),
    ] {
        let pairs = json!({ "allowed_address_pairs": [{ "ip_address": address }] });
        assert_eq!(try_update(&os, "ports", &port, pairs).await.status, status, "{address}");
    }
    for address in ["10.1.0.50/32", "10.1.0.50", "172.20.0.0/16"] {
        let pairs = json!({ "allowed_address_pairs": [{ "ip_address": address }] });
        assert_eq!(
            update(&os, "ports", &port, pairs).await["allowed_address_pairs"][0]["ip_address"],
            address
        );
    }
    try_update(&os, "ports", &port, json!({ "port_security_enabled": false })).await.expect(409);

    let routes = |to, via| json!({ "routes": [{ "destination": to, "nexthop": via }] });
    try_update(&os, "routers", &router, routes("172.20.0.0/16", "10.7.0.2")).await.expect(400);
    try_update(&os, "routers", &router, routes("198.51.100.0/24", "10.1.0.2")).await.expect(400);
    let wanted = routes("172.20.0.0/16", "10.1.0.2");
    assert_eq!(update(&os, "routers", &router, wanted.clone()).await["routes"], wanted["routes"]);
    interface(&os, "remove", &router, json!({ "port_id": id(&leg) })).await.expect(409);
    update(&os, "routers", &router, json!({ "routes": null })).await;
    interface(&os, "remove", &router, json!({ "port_id": id(&leg) })).await.expect(200);
    os.get(&url(&format!("ports/{}", id(&leg)))).await.expect(404);
}

#[tokio::test]
async fn a_rule_keeps_its_id_and_the_form_in_which_it_was_written() {
    let city = FakeCity::new().await;
    let os = city.openstack("member").await;
    let group = create(&os, "security-groups", json!({ "name": "web" })).await;
    let rule = |fields: &Value| {
        let mut body = json!({ "security_group_id": id(&group), "direction": "ingress" });
        fields.as_object().into_iter().flatten().for_each(|(field, value)| body[field] = value.clone());
        body
    };
    for fields in [
        json!({ "protocol": "6", "port_range_min": null, "remote_ip_prefix": "0.0.0.0/0", "description": "all" }),
        json!({ "protocol": "udp", "port_range_min": 1, "port_range_max": 65535, "remote_ip_prefix": "10.0.0.5/24" }),
        json!({ "protocol": "icmp", "port_range_min": 0, "port_range_max": 0, "remote_ip_prefix": null }),
        json!({ "protocol": "gre", "direction": "egress", "ethertype": "IPv6", "remote_group_id": id(&group) }),
    ] {
        let created = create(&os, "security-group-rules", rule(&fields)).await;
        fields
            .as_object()
            .into_iter()
            .flatten()
            .for_each(|(field, it)| assert_eq!(&created[field], it, "{field}"));
    }
    let again = try_create(&os, "security-group-rules", rule(&json!({ "protocol": "tcp" }))).await;
    assert_eq!(error_type(again, 409), "SecurityGroupRuleExists");
    let shown = city.get("member", "/v1/security-groups/web").await.ok();
    assert!(shown["rules"].to_string().contains("icmp:0/0"), "{shown}");

    let of_group = format!("security_group_id={}", id(&group));
    let mut rules = list(&os, "security-group-rules", &of_group).await;
    assert_eq!(rules.len(), 6);
    while let Some(last) = rules.pop() {
        delete(&os, "security-group-rules", &last).await.expect(204);
        assert_eq!(list(&os, "security-group-rules", &of_group).await, rules);
    }
}

#[tokio::test]
async fn the_default_group_is_there_before_its_first_use_and_only_an_administrator_deletes_it() {
    let city = FakeCity::new().await;
    let [member, reader, admin] =
        [city.openstack("member").await, city.openstack("reader").await, city.openstack("admin").await];
    let default = list(&reader, "security-groups", "name=default").await.remove(0);
    assert_eq!(default["security_group_rules"].as_array().map(Vec::len), Some(4));
    let (network, _) = lan(&member).await;
    let port = create(&member, "ports", json!({ "network_id": id(&network) })).await;
    assert_eq!(port["security_groups"], json!([id(&default)]));
    try_create(&member, "security-groups", json!({ "name": "default" })).await.expect(409);
    assert_eq!(error_type(delete(&admin, "security-groups", &default).await, 409), "SecurityGroupInUse");
    delete(&member, "ports", &port).await.expect(204);
    delete(&member, "security-groups", &default).await.expect(409);

    let web = create(&member, "security-groups", json!({ "name": "web" })).await;
    let rule =
        json!({ "security_group_id": id(&web), "direction": "ingress", "remote_group_id": id(&default) });
    let rule = create(&member, "security-group-rules", rule).await;
    delete(&admin, "security-groups", &default).await.expect(204);
    member.get(&url(&format!("security-group-rules/{}", id(&rule)))).await.expect(404);
    let of_other = list(&admin, "security-groups", &format!("name=default&project_id={}", hex(OTHER))).await;
    delete(&admin, "security-groups", &of_other[0]).await.expect(204);
}

#[tokio::test]
async fn a_bulk_request_creates_all_objects_or_none() {
    let city = FakeCity::new().await;
    let (os, admin) = (city.openstack("member").await, city.openstack("admin").await);
    let quota = url(&format!("quotas/{}", hex(DEFAULT)));
    os.put(&quota, json!({ "quota": { "network": 2 } })).await.expect(403);
    admin.put(&quota, json!({ "quota": { "network": 2 } })).await.expect(200);
    let same = |count| json!({ "networks": vec![json!({ "name": "same" }); count] });
    assert_eq!(error_type(os.post(&url("networks"), same(3)).await, 409), "OverQuota");
    assert_eq!(list(&os, "networks", "").await.len(), 0);
    let created = os.post(&url("networks"), same(2)).await.expect(201);
    let second = &created["networks"][1];
    os.put(&url(&format!("networks/{}/tags", id(second))), json!({ "tags": ["blue"] })).await.expect(200);
    assert_eq!(list(&os, "networks", "name=same&tags=blue&fields=id").await, [json!({ "id": id(second) })]);

    try_create(&os, "networks", json!({ "project_id": hex(OTHER) })).await.expect(403);
    let theirs = create(&admin, "networks", json!({ "project_id": hex(OTHER) })).await;
    assert_eq!(list(&city.openstack("stranger").await, "networks", "").await, [theirs]);
    for field in [json!({ "shared": true }), json!({ "mtu": 9000 }), json!({ "qos_policy_id": "x" })] {
        try_update(&os, "networks", second, field).await.expect(400);
    }
}

#[tokio::test]
async fn only_an_administrator_grants_addresses_of_a_provider_network() {
    let city = FakeCity::new().await;
    let (os, admin) = (city.openstack("member").await, city.openstack("admin").await);
    let body = json!({ "name": "office", "range": "192.168.1.0/24", "gateway": "192.168.1.1", "vlan": 20 });
    city.post("admin", "/v1/external-networks", body).await.ok();
    let provider = |vlan: u16| {
        json!({
            "project_id": hex(DEFAULT),
            "provider:physical_network": "office",
            "provider:network_type": "vlan",
            "provider:segmentation_id": vlan,
        })
    };
    try_create(&os, "networks", provider(20)).await.expect(403);
    try_create(&admin, "networks", provider(21)).await.expect(400);
    let network = create(&admin, "networks", provider(20)).await;
    assert_eq!((&network["mtu"], &network["provider:segmentation_id"]), (&json!(1500), &json!(20)));

    let pools = |last: &str| json!([{ "start": "192.168.1.20", "end": last }]);
    let subnet = json!({
        "network_id": id(&network),
        "cidr": "192.168.1.0/24",
        "ip_version": 4,
        "allocation_pools": pools("192.168.1.29"),
    });
    try_create(&os, "subnets", subnet.clone()).await.expect(403);
    let subnet = create(&admin, "subnets", subnet).await;
    try_update(&os, "subnets", &subnet, json!({ "allocation_pools": pools("192.168.1.99") }))
        .await
        .expect(403);

    let port =
        |address: &str| json!({ "network_id": id(&network), "fixed_ips": [{ "ip_address": address }] });
    try_create(&os, "ports", port("192.168.1.30")).await.expect(400);
    for address in ["192.168.1.21", "192.168.1.22"] {
        let port = create(&os, "ports", port(address)).await;
        update(&os, "ports", &port, json!({ "allowed_address_pairs": [{ "ip_address": "192.168.1.25" }] }))
            .await;
    }
}
