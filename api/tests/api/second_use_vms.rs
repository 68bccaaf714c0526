//! VMs, networks and volumes that exist already, or are in use.

use axum::http::Method;
use scp_model::{
    Report, VmId,
    app::settings::AppSupport,
    vm::{
        VmPhase,
        migration::{Migration, MigrationPhase},
    },
};
use serde_json::{Value, json};
use uuid::Uuid;

use crate::{apps::report, ask::Reply, city::FakeCity};

async fn patch(city: &FakeCity, target: &str, body: Value) -> Reply {
    city.by("member", Method::PATCH, target).json(body).send().await
}

async fn names(city: &FakeCity, target: &str) -> Vec<String> {
    let list = city.get("member", target).await.ok();
    let items = list["items"].as_array().expect("a list").iter();
    let mut names: Vec<String> =
        items.map(|item| item["name"].as_str().expect("a name").to_owned()).collect();
    names.sort();
    names
}

async fn running_vm(city: &FakeCity, name: &str) -> VmId {
    let id = city.vm(name).await;
    city.place(&id);

    let vm: VmId = id.parse().expect("an id");
    let state = city.cluster.snapshot();
    let epoch = state.compute.vms[&vm].placement.expect("it is placed").epoch;
    let observed_generation = state.compute.vms[&vm].generation;
    report(
        city,
        Report::Vm { vm, epoch, observed_generation, phase: VmPhase::Running, message: None, failures: 0 },
    );
    vm
}

/// Creates a share, and returns its view.
async fn share(city: &FakeCity, name: &str, network: Option<&str>) -> Value {
    report(city, Report::AppSupport(AppSupport { serves_shares: true, ..AppSupport::default() }));
    let body = json!({ "name": name, "size_mib": 64, "share": true, "network": network });
    city.post("member", "/v1/volumes", body).await.ok()
}

/// Creates a network that no router joins to the others.
async fn separate_network(city: &FakeCity, name: &str) {
    city.post("member", "/v1/networks", json!({ "name": name })).await.ok();
    let subnet = json!({ "name": name, "network": name, "range": "10.9.0.0/24" });
    city.post("member", "/v1/subnets", subnet).await.ok();
}

async fn floating_ip(city: &FakeCity, name: &str) {
    let external = json!({ "name": "public", "range": "192.0.2.8/29" });
    city.post("admin", "/v1/external-networks", external).await.ok();
    city.post("member", "/v1/floating-ips", json!({ "name": name })).await.ok();
}

#[tokio::test]
async fn a_forwarded_port_goes_to_another_vm_only_with_its_removal() {
    let city = FakeCity::new().await;
    city.vm("web").await;
    city.vm("db").await;
    floating_ip(&city, "town").await;
    let town = "/v1/floating-ips/town";
    let to = |vm: &str| json!([{ "port": "tcp:2222", "vm": vm, "to": 22 }]);
    patch(&city, town, json!({ "forward": to("web") })).await.ok();

    let refused = patch(&city, town, json!({ "forward": to("db") })).await.problem("invalid");
    assert!(refused["invalid"].to_string().contains("already leads to VM web"), "{refused}");

    let moved = patch(&city, town, json!({ "forward": to("db"), "remove": ["tcp:2222"] })).await.ok();
    assert_eq!(moved["forwards"][0]["vm"]["name"], "db");
}

#[tokio::test]
async fn an_external_network_counts_only_floating_ips() {
    let city = FakeCity::new().await;
    city.vm("web").await;
    floating_ip(&city, "town").await;
    city.post("member", "/v1/volumes", json!({ "name": "data", "size_mib": 10 })).await.ok();
    crate::disks::allow_exports(&city);
    let export = json!({ "name": "lent", "volume": "data", "external_network": "public", "allow": ["198.51.100.7/32"] });
    city.post("member", "/v1/iscsi-exports", export).await.ok();

    assert_eq!(city.get("admin", "/v1/external-networks/public").await.ok()["given"], 1);
}

#[tokio::test]
async fn a_mounted_share_is_not_deleted_and_is_a_share_in_the_trash() {
    let city = FakeCity::new().await;
    running_vm(&city, "web").await;
    share(&city, "files", None).await;
    let web = city.get("member", "/v1/vms/web").await.ok();
    let address: std::net::IpAddr =
        web["addresses"][0].as_str().expect("a port").parse().expect("an address");
    city.cluster.share_clients.lock().expect("no panic").push(address);

    assert_eq!(city.get("member", "/v1/volumes/files").await.ok()["share"]["vms"][0]["name"], "web");
    let refused = city.delete("member", "/v1/volumes/files").await.problem("in_use");
    assert_eq!(refused["detail"], "share files is mounted in these VMs: web");

    city.cluster.share_clients.lock().expect("no panic").clear();
    city.delete("member", "/v1/volumes/files").await.ok();
    for kind in ["share", "volume"] {
        assert_eq!(city.get("member", &format!("/v1/trash/files?kind={kind}")).await.ok()["is_share"], true);
    }
}

#[tokio::test]
async fn a_trace_reaches_only_an_open_share_in_a_joined_network() {
    let city = FakeCity::new().await;
    city.vm("web").await;
    separate_network(&city, "back").await;
    let near = share(&city, "near", None).await;
    let far = share(&city, "far", Some("back")).await;
    assert_eq!(far["share"]["network"]["name"], "back");

    let trace = async |volume: &Value| {
        let to = volume["share"]["address"].as_str().expect("an address");
        city.get("member", &format!("/v1/network-trace?from=web&to={to}&packet=tcp:2049")).await.ok()
    };
    let apart = trace(&far).await;
    assert_eq!(apart["is_allowed"], false, "{apart}");
    assert!(apart["why"].to_string().contains("no router joins"), "{apart}");

    assert_eq!(trace(&near).await["is_allowed"], true);
    patch(&city, "/v1/volumes/near", json!({ "private": true })).await.ok();
    assert_eq!(trace(&near).await["is_allowed"], false);
}

#[tokio::test]
async fn a_trace_reaches_a_private_load_balancer_at_its_port_and_from_its_sources() {
    let city = FakeCity::new().await;
    city.vm("web").await;
    let settings = json!({ "member_port": 389 });
    let body =
        json!({ "name": "ldap", "protocol": "tcp", "network": "default", "port": 389, "settings": settings });
    let balancer = city.post("member", "/v1/load-balancers", body).await.ok();

    let to = balancer["address"].as_str().expect("an address");
    let is_allowed = async |packet: &str| {
        let target = format!("/v1/network-trace?from=web&to={to}&packet={packet}");
        city.get("member", &target).await.ok()["is_allowed"] == true
    };
    assert!(is_allowed("tcp:389").await);
    assert!(!is_allowed("tcp:636").await);

    patch(&city, "/v1/load-balancers/ldap", json!({ "allow": ["198.51.100.0/24"] })).await.ok();
    assert!(!is_allowed("tcp:389").await);
}

#[tokio::test]
async fn rules_for_one_vm_go_into_one_group_that_follows_a_rename() {
    let city = FakeCity::new().await;
    city.vm("web").await;
    assert_eq!(city.get("member", "/v1/vms/web").await.ok()["own_security_group"], Value::Null);

    let allow = async |vm: &str, traffic: &str| {
        let action = json!({ "action": "add_own_group", "allow": [{ "allow": traffic }] });
        let vm = city.post("member", &format!("/v1/vms/{vm}/actions"), action).await.ok();
        vm["own_security_group"]["id"].as_str().expect("it has a group").to_owned()
    };
    let group = allow("web", "tcp:22").await;
    patch(&city, "/v1/vms/web", json!({ "name": "shop" })).await.ok();
    assert_eq!(allow("shop", "tcp:80").await, group);

    let group = city.get("member", &format!("/v1/security-groups/{group}")).await.ok();
    assert_eq!(group["rules"], json!([{ "allow": "tcp:22" }, { "allow": "tcp:80" }]));
    assert_eq!(names(&city, "/v1/security-groups").await, ["default", "shop"]);
}

#[tokio::test]
async fn a_vm_shows_that_it_is_paused_and_locked() {
    let city = FakeCity::new().await;
    running_vm(&city, "web").await;
    for action in ["pause", "lock"] {
        city.post("member", "/v1/vms/web/actions", json!({ "action": action })).await.ok();
    }

    let web = city.get("reader", "/v1/vms/web").await.ok();
    assert_eq!((&web["paused"], &web["locked"]), (&json!(true), &json!(true)));
}

#[tokio::test]
async fn a_finished_migration_is_shown_only_while_the_vm_is_at_its_destination() {
    let city = FakeCity::new().await;
    let id = running_vm(&city, "web").await;
    let here = city.cluster.node;
    let other = city.add_node("n2");

    for (from, to, shown) in [(other, here, json!("done")), (here, other, Value::Null)] {
        let mut state = city.cluster.snapshot();
        let vm = state.compute.vms.get_mut(&id).expect("it was created");
        vm.control.migration = Some(Box::new(Migration {
            from,
            to,
            epoch: vm.placement.expect("it is placed").epoch,
            generation: vm.generation,
            takes: vm.spec.resources,
            phase: MigrationPhase::Done,
            since: vm.created_at,
            earlier_failures: 0,
        }));
        city.cluster.reset(state);
        assert_eq!(city.get("member", "/v1/vms/web").await.ok()["migration"]["phase"], shown);
    }
}

#[tokio::test]
async fn a_deleted_snapshot_whose_data_is_still_needed_is_gone_and_frees_its_name() {
    let city = FakeCity::new().await;
    city.vm("web").await;
    let snapshots = "/v1/vms/web/snapshots";
    city.post("member", snapshots, json!({ "name": "monday" })).await.ok();
    city.post("member", "/v1/volumes", json!({ "name": "copy", "image": "monday-web" })).await.ok();
    city.delete("member", "/v1/volumes/copy").await.ok();

    city.delete("member", "/v1/vms/web/snapshots/monday").await.ok();
    assert!(city.cluster.snapshot().compute.images.values().any(|image| image.is_deleted), "its data stays");
    assert!(names(&city, snapshots).await.is_empty());
    city.post("member", snapshots, json!({ "name": "monday" })).await.ok();
    assert_eq!(names(&city, snapshots).await, ["monday"]);
}

#[tokio::test(start_paused = true)]
async fn a_volume_lists_its_own_snapshots_and_is_reverted_to_one() {
    let city = FakeCity::new().await;
    city.vm("web").await;
    let body = json!({ "name": "data", "size_mib": 10, "vm": "web" });
    let data = city.post("member", "/v1/volumes", body).await.ok();
    let data = format!("/v1/volumes/{}", data["id"].as_str().expect("an id"));

    city.post("member", "/v1/vms/web/snapshots", json!({ "name": "monday" })).await.ok();
    let tuesday = Uuid::new_v4().to_string();
    let target = format!("/v1/images/{tuesday}?name=tuesday&project=default&volume=data");
    city.by("member", Method::PUT, &target).send().await.ok();
    assert_eq!(names(&city, &format!("{data}/snapshots")).await, ["monday-data", "tuesday"]);

    patch(&city, &data, json!({ "vm": "" })).await.ok();
    let revert = json!({ "image": tuesday, "revert": true, "purge": true });
    let lines = crate::consequences::dry_run(&city, "member", &format!("PATCH {data}"), revert.clone()).await;
    crate::consequences::assert_has(&lines, "changes: Volume data gets other contents.");

    let reverted = patch(&city, &data, revert).await.ok();
    assert_eq!(reverted["image"]["name"], "tuesday");
}

#[tokio::test]
async fn a_network_on_a_router_is_disconnected_instead_of_the_router_being_deleted() {
    let city = FakeCity::new().await;
    city.post("member", "/v1/networks", json!({ "name": "back", "project": "default" })).await.ok();
    let router = json!({ "name": "edge", "project": "default", "networks": ["back"] });
    city.post("member", "/v1/routers", router).await.ok();

    let refusal = city.delete("member", "/v1/networks/back").await.json();
    assert!(
        refusal["remedy"].as_str().is_some_and(|it| it.contains("scpctl router disconnect")),
        "{refusal}"
    );
}

#[tokio::test]
async fn a_missing_project_is_refused_at_its_field() {
    let city = FakeCity::new().await;
    let push = json!({ "push": { "name": "shop" } });
    assert_eq!(city.post("admin", "/v1/operations", push).await.invalid(), ["project"]);
    assert_eq!(city.post("admin", "/v1/networks", json!({ "name": "back" })).await.invalid(), ["project"]);
}

#[tokio::test]
async fn a_load_balancer_changes_its_ports_health_check_and_host_name() {
    let city = FakeCity::new().await;
    let settings = json!({ "member_port": 389, "allow": ["0.0.0.0/0"] });
    for (name, port) in [("ldap", 20_001), ("other", 20_002)] {
        let body = json!({ "name": name, "protocol": "tcp", "port": port, "settings": settings });
        city.post("member", "/v1/load-balancers", body).await.ok();
    }

    let ldap = "/v1/load-balancers/ldap";
    let changed = patch(&city, ldap, json!({ "port": 20_389, "member_port": 636 })).await.ok();
    assert_eq!((&changed["port"], &changed["member_port"]), (&json!(20_389), &json!(636)));
    assert_eq!(patch(&city, ldap, json!({ "port": 20_002 })).await.invalid(), ["port"]);
    patch(&city, ldap, json!({ "port": 389 })).await.problem("forbidden");

    let body =
        json!({ "name": "site", "protocol": "http", "settings": { "add_routes": ["old.example.org"] } });
    city.post("member", "/v1/load-balancers", body).await.ok();
    let site = "/v1/load-balancers/site";
    let change = json!({
        "health_path": "/health", "add_routes": ["new.example.org"], "remove_routes": ["old.example.org"]
    });
    let changed = patch(&city, site, change).await.ok();
    assert_eq!(changed["health_path"], "/health");
    let routes = changed["routes"].to_string();
    assert!(routes.contains("new.example.org") && !routes.contains("old.example.org"), "{routes}");
    assert_eq!(patch(&city, site, json!({ "port": 20_003 })).await.invalid(), ["port"]);
}

#[tokio::test]
async fn a_refusal_to_delete_something_in_use_names_all_its_users() {
    let city = FakeCity::new().await;
    city.vm("web").await;
    city.vm("db").await;
    share(&city, "files", None).await;

    let rows = [
        ("/v1/security-groups/default?project=default", vec!["vm web", "vm db"]),
        ("/v1/networks/default?project=default", vec!["vm web", "vm db", "share files"]),
        ("/v1/projects/default", vec!["vm web", "vm db", "share files", "image debian"]),
    ];
    for (target, users) in rows {
        let refused = city.delete("admin", target).await.problem("in_use");
        assert!(users.iter().all(|user| refused["remedy"].to_string().contains(user)), "{target}: {refused}");
    }
}
