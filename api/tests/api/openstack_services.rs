//! Tests of Trove's and Octavia's APIs.

use axum::http::Method;
use scp_backend::Consensus;
use scp_model::{
    Actor, Command, Kind, Report, ResourceId, ResourceKey, Subject, Timestamp,
    command::AssignMember,
    database::Engine,
    fact::{MemberFact, MemberRun},
};
use serde_json::{Value, json};

use crate::{
    apps::report,
    city::{DEFAULT, FakeCity},
    openstack::{Client, hex},
};

const PASSWORD: &str = "chosen by the client";

fn trove(path: &str) -> String {
    format!("/database/v1.0/{}{path}", hex(DEFAULT))
}

async fn instance(os: &Client<'_>, mut fields: Value, status: u16) -> Value {
    fields["flavorRef"] = os.get(&trove("/flavors")).await.expect(200)["flavors"][0]["str_id"].take();
    os.post(&trove("/instances"), json!({ "instance": fields })).await.expect(status)["instance"].take()
}

async fn city_with_postgres() -> FakeCity {
    let city = FakeCity::new().await;
    report(&city, Report::Engines([(Engine::Postgres, "15.8".into())].into()));
    city
}

#[tokio::test]
async fn an_instance_has_exactly_the_requested_databases_and_users() {
    let city = city_with_postgres().await;
    let os = city.openstack("member").await;
    let (datastore, databases) =
        (json!({ "type": "postgresql", "version": "15" }), json!([{ "name": "permits" }]));
    instance(&os, json!({ "name": "x", "datastore": { "type": "mariadb" } }), 400).await;
    instance(&os, json!({ "name": "x", "datastore": { "type": "postgresql", "version": "12" } }), 400).await;
    let users = json!([{ "name": "clerk", "password": PASSWORD, "databases": databases }]);
    let fields =
        json!({ "name": "registry", "datastore": datastore, "databases": databases, "users": users });
    let created = instance(&os, fields, 200).await;
    assert_eq!([&created["status"], &created["datastore"]["version"]], ["BUILD", "15"]);
    let path = trove(&format!("/instances/{}", created["id"].as_str().unwrap()));

    os.post(&format!("{path}/databases"), json!({ "databases": [{ "name": "fees" }] })).await.expect(202);
    let all = json!([{ "name": "fees" }, { "name": "permits" }]);
    for (user, status) in [
        (json!({ "name": "clerk", "password": PASSWORD, "databases": all }), 400),
        (json!({ "name": "weak", "password": "short", "databases": all }), 400),
        (json!({ "name": "without", "password": PASSWORD }), 400),
        (json!({ "name": "limited", "password": PASSWORD, "databases": databases }), 400),
        (json!({ "name": "mayor", "password": PASSWORD, "databases": all }), 202),
    ] {
        assert_eq!(
            os.post(&format!("{path}/users"), json!({ "users": [user] })).await.status,
            status,
            "{user}"
        );
    }
    os.delete(&format!("{path}/users/clerk")).await.expect(202);
    let read_only = json!({ "read_only": { "mayor": true } });
    city.by("member", Method::PATCH, "/v1/databases/registry").json(read_only).send().await.ok();
    let password = json!({ "user": { "password": "another long sentence" } });
    os.put(&format!("{path}/users/mayor"), password).await.expect(202);
    os.post(&format!("{path}/action"), json!({ "resize": { "volume": { "size": 11 } } })).await.expect(202);
    let own = city.get("member", "/v1/databases/registry").await.ok();
    let facts = json!([own["users"], own["databases"], own["memory_mib"], own["storage_mib"]]);
    assert_eq!(facts, json!([["mayor"], ["fees", "permits"], 512, 11 << 10]));
    assert_eq!(own["read_only_users"], json!(["mayor"]));
    os.delete(&path).await.expect(202);
    os.get(&path).await.expect(404);
}

#[tokio::test]
async fn an_instance_that_cannot_start_is_in_error_until_it_is_deleted() {
    let city = city_with_postgres().await;
    let os = city.openstack("member").await;
    let made = instance(&os, json!({ "name": "copy", "datastore": { "type": "postgresql" } }), 200).await;
    let database: ResourceId = made["id"].as_str().unwrap().parse().unwrap();
    let (node, status) = (city.cluster.node, || city.cluster.snapshot().storage.databases[&database].clone());
    let assign = AssignMember { database, node, wanted: true, basis: status().revision };
    city.cluster.apply_as(Actor::Leader(node), Command::AssignMember(assign)).result.unwrap();

    let path = trove(&format!("/instances/{database}"));
    for (why, minutes, expected) in
        [("no answer", 0, "BUILD"), ("the restore is refused: a gap", 0, "ERROR"), ("no answer", 11, "ERROR")]
    {
        let (epoch, revision) = (status().term, status().revision);
        let (run, health) = (MemberRun::Failing(why.into()), Default::default());
        let fact = MemberFact { database, epoch, generation: 1, revision, run, sequence: 0, health };
        report(&city, Report::Member(fact));
        city.cluster.advance_ms(minutes * 60_000);
        let shown = os.get(&path).await.expect(200)["instance"].take();
        assert_eq!(shown["status"], expected);
        assert_eq!(shown["fault"]["message"].as_str(), (expected == "ERROR").then_some(why));
    }
    os.delete(&path).await.expect(202);
}

#[tokio::test]
async fn a_restored_mariadb_runs_its_events() {
    let city = FakeCity::new().await;
    report(&city, Report::Engines([(Engine::Mysql, "10.11.6".into())].into()));
    let os = city.openstack("member").await;
    let made = instance(&os, json!({ "name": "registry", "datastore": { "type": "mariadb" } }), 200).await;
    let id: ResourceId = made["id"].as_str().unwrap().parse().unwrap();
    let archive_until = |until: Timestamp| {
        let mut state = city.cluster.state.lock().unwrap();
        let backup = &mut state.storage.databases.get_mut(&id).unwrap().backup;
        (backup.full_at, backup.until) = (Timestamp(1), until);
    };

    archive_until(Timestamp(1));
    let request = json!({ "backup": { "name": "monday", "instance": made["id"] } });
    let backup = os.post(&trove("/backups"), request).await.expect(202)["backup"].take();
    city.cluster.advance_ms(1000);
    archive_until(city.cluster.now());

    let restore = json!({ "name": "copy", "restorePoint": { "backupRef": backup["id"] } });
    let id = instance(&os, restore, 200).await["id"].as_str().unwrap().parse().unwrap();
    assert!(!city.cluster.snapshot().is_quiet(Subject::Resource(ResourceKey { kind: Kind::Database, id })));
}

#[tokio::test]
async fn a_backup_restores_its_moment_and_keeps_its_instance_until_it_is_deleted() {
    let city = city_with_postgres().await;
    let os = city.openstack("member").await;
    let id =
        instance(&os, json!({ "name": "registry", "datastore": { "type": "postgresql" } }), 200).await["id"]
            .take();
    let (key, request) =
        (id.as_str().unwrap().parse().unwrap(), json!({ "backup": { "name": "monday", "instance": id } }));
    let archive_until = |until: Timestamp| {
        let mut state = city.cluster.state.lock().unwrap();
        let backup = &mut state.storage.databases.get_mut(&key).unwrap().backup;
        (backup.full_at, backup.until) = (Timestamp(1), until);
    };
    os.post(&trove("/backups"), request.clone()).await.expect(422);
    archive_until(Timestamp(1));
    let (at, backup) =
        (city.cluster.now(), os.post(&trove("/backups"), request).await.expect(202)["backup"].take());
    let restore = json!({ "name": "copy", "restorePoint": { "backupRef": backup["id"] } });
    assert_eq!(backup["status"], "BUILDING");
    instance(&os, restore.clone(), 409).await;

    archive_until(at);
    let copy = instance(&os, restore, 200).await["id"].as_str().unwrap().parse().unwrap();
    let state = city.cluster.snapshot();
    let from = state.spec_of::<scp_model::database::Database>(copy).unwrap().from.as_ref().unwrap();
    assert_eq!((from.of, from.to), (key, Some(at)));
    os.delete(&trove(&format!("/instances/{key}"))).await.expect(409);

    city.cluster.advance_ms(400 * 24 * 3_600_000);
    let os = city.openstack("member").await;
    let path = trove(&format!("/backups/{}", backup["id"].as_str().unwrap()));
    let kept_moments = || {
        city.cluster.snapshot().spec_of::<scp_model::database::Database>(key).unwrap().kept_moments.clone()
    };
    let shown = os.get(&path).await.expect(200)["backup"].take();
    assert_eq!(json!([shown["status"], shown["expires"]]), json!(["COMPLETED", null]));
    assert_eq!(Vec::from_iter(kept_moments()), [at]);

    os.delete(&path).await.expect(202);
    assert!(kept_moments().is_empty());
    assert_eq!(os.get(&trove("/backups")).await.expect(200)["backups"], json!([]));
    os.delete(&trove(&format!("/instances/{key}"))).await.expect(202);
}

/// Creates an object of Octavia, and returns its id.
async fn part(os: &Client<'_>, path: &str, fields: Value, status: u16) -> String {
    let kind = path.rsplit('/').next().expect("a path has a last segment").trim_end_matches('s');
    let made =
        os.post(&format!("/load-balancer/v2.0/lbaas/{path}"), json!({ kind: fields })).await.expect(status);
    made[kind]["id"].as_str().unwrap_or_default().to_owned()
}

#[tokio::test]
async fn octavias_objects_make_up_one_private_load_balancer() {
    let city = FakeCity::new().await;
    let os = city.openstack("member").await;
    let vm: scp_model::VmId = city.vm("web").await.parse().unwrap();
    let state = city.cluster.snapshot();
    let (network, address) = state.balanced_address(&state.compute.vms[&vm]).unwrap();
    let id =
        part(&os, "loadbalancers", json!({ "name": "front", "vip_network_id": network.to_string() }), 201)
            .await;

    let listener = |protocol| json!({ "loadbalancer_id": id, "protocol": protocol, "protocol_port": 80 });
    part(&os, "listeners", listener("UDP"), 400).await;
    let listener_id = part(&os, "listeners", listener("HTTP"), 201).await;
    part(&os, "listeners", listener("TCP"), 409).await;
    let pool = json!({ "listener_id": listener_id, "protocol": "HTTP", "lb_algorithm": "ROUND_ROBIN" });
    let pool = part(&os, "pools", pool, 201).await;
    let members = format!("pools/{pool}/members");
    part(&os, &members, json!({ "address": "192.0.2.1", "protocol_port": 8080 }), 400).await;
    part(&os, &members, json!({ "address": address, "protocol_port": 8080, "weight": 2 }), 400).await;
    part(&os, &members, json!({ "address": address, "protocol_port": 8080 }), 201).await;
    let monitor = json!({ "pool_id": pool, "type": "HTTP", "delay": 5, "timeout": 4, "max_retries": 2 });
    part(&os, "healthmonitors", monitor, 201).await;

    let own = city.get("member", "/v1/load-balancers/front").await.ok();
    let facts = json!([
        own["port"],
        own["member_port"],
        own["members"][0]["name"],
        own["round_robin"],
        own["health_path"]
    ]);
    assert_eq!(facts, json!([80, 8080, "web", true, "/"]));
    assert_eq!(
        own["monitor"],
        json!({ "interval_s": 5, "timeout_s": 4, "rise": 2, "fall": 3, "statuses": "200" })
    );
    let path = |rest: String| format!("/load-balancer/v2/lbaas/{rest}");
    let balancer = path(format!("loadbalancers/{id}"));
    assert_eq!(os.get(&balancer).await.expect(200)["loadbalancer"]["vip_address"], own["address"]);
    city.openstack("stranger").await.get(&path(format!("pools/{pool}"))).await.expect(404);
    city.openstack("reader").await.delete(&path(format!("pools/{pool}"))).await.expect(403);

    os.delete(&balancer).await.expect(400);
    os.delete(&path(format!("pools/{pool}"))).await.expect(204);
    os.delete(&path(format!("listeners/{listener_id}"))).await.expect(204);
    let own = city.get("member", "/v1/load-balancers/front").await.ok();
    assert_eq!(json!([own["port"], own["members"], own["monitor"]]), json!([null, [], null]));
    os.delete(&balancer).await.expect(204);
}

/// Creates an object of Neutron, and returns its id.
async fn neutron(os: &Client<'_>, kind: &str, fields: Value) -> String {
    let path = format!("/networking/v2.0/{}s", kind.replace('_', "-"));
    let made = os.post(&path, json!({ kind: fields })).await.expect(201);
    made[kind]["id"].as_str().expect("it has an id").to_owned()
}

#[tokio::test]
async fn a_member_publishes_several_listeners_at_one_floating_ip() {
    let city = FakeCity::new().await;
    let os = city.openstack("member").await;
    let outside = json!({ "name": "outside", "range": "192.0.2.8/29" });
    let outside = city.post("admin", "/v1/external-networks", outside).await.ok()["id"].take();
    let network = neutron(&os, "network", json!({ "name": "lan" })).await;
    let subnet = |cidr: &str| json!({ "network_id": network, "ip_version": 4, "cidr": cidr });
    neutron(&os, "subnet", subnet("10.8.0.0/24")).await;
    let second = neutron(&os, "subnet", subnet("10.9.0.0/24")).await;
    let router = neutron(&os, "router", json!({ "external_gateway_info": { "network_id": outside } })).await;
    let connect = format!("/networking/v2.0/routers/{router}/add_router_interface");
    os.put(&connect, json!({ "subnet_id": second })).await.expect(200);

    let id = part(&os, "loadbalancers", json!({ "name": "front", "vip_subnet_id": second }), 201).await;
    let listener = |port: u16| json!({ "loadbalancer_id": id, "protocol": "TCP", "protocol_port": port });
    let http = part(&os, "listeners", listener(80), 201).await;
    let https = part(&os, "listeners", listener(443), 201).await;
    let ssh = part(&os, "listeners", listener(22), 201).await;
    part(&os, "listeners", listener(443), 409).await;
    part(&city.openstack("reader").await, "listeners", listener(25), 403).await;
    let pool = json!({ "listener_id": https, "loadbalancer_id": id, "protocol": "TCP", "lb_algorithm": "ROUND_ROBIN" });
    let pool = part(&os, "pools", pool, 201).await;
    let path = |rest: &str| format!("/load-balancer/v2/lbaas/{rest}");
    for (listener, status) in [(&http, 204), (&https, 409), (&ssh, 204)] {
        os.delete(&path(&format!("listeners/{listener}"))).await.expect(status);
    }
    let all = os.get(&path("loadbalancers")).await.expect(200)["loadbalancers"].take();
    let facts = json!([all[0]["id"], all[0]["vip_subnet_id"], all[0]["listeners"], all[0]["pools"], all[1]]);
    assert_eq!(facts, json!([id, second, [{ "id": https }], [{ "id": pool }], null]));

    let vip = all[0]["vip_port_id"].as_str().unwrap();
    let floating =
        neutron(&os, "floatingip", json!({ "floating_network_id": outside, "port_id": vip })).await;
    let floating = format!("/networking/v2.0/floatingips/{floating}");
    let port = format!("/networking/v2.0/ports/{vip}");
    let group = neutron(&os, "security_group", json!({ "name": "office" })).await;
    os.put(&port, json!({ "port": { "security_groups": [group] } })).await.expect(400);
    os.delete(&port).await.expect(409);
    let shown = os.get(&floating).await.expect(200)["floatingip"].take();
    assert_eq!(shown["port_details"]["device_owner"], "Octavia");
    let own = city.get("member", "/v1/load-balancers/front-443").await.ok();
    assert_eq!(
        [&own["address"], &own["floating_ip"]],
        [&all[0]["vip_address"], &shown["floating_ip_address"]]
    );

    os.delete(&path(&format!("loadbalancers/{id}"))).await.expect(400);
    os.delete(&path(&format!("loadbalancers/{id}?cascade=true"))).await.expect(204);
    os.get(&port).await.expect(404);
    assert_eq!(os.get(&floating).await.expect(200)["floatingip"]["port_id"], Value::Null);
}
