//! Nova's API on the in-memory city. [`settle`] stands in for the scheduler and the node.

use axum::http::Method;
use scp_model::{Actor, Command, Report, Unit, VmId, fact::ReportBatch, unit::sandbox::Power, vm::VmPhase};
use serde_json::{Value, json};

use crate::{
    city::{DEFAULT, FakeCity},
    openstack::{Client, hex},
};

const NOVA: &str = "/compute/v2.1";
const SMALL: &str = "00000000-0000-0000-0000-000000000001";

fn id_of(object: &Value) -> String {
    object["id"].as_str().expect("it has an id").to_owned()
}

fn report(city: &FakeCity, reports: Vec<Report>) {
    let node = city.cluster.node;
    city.cluster
        .apply_as(Actor::Node(node), Command::Report(ReportBatch { node, reports }))
        .result
        .expect("the answer has this shape");
}

/// Simulates the node: completes pending removals, and brings the VM to its desired state.
pub fn settle(city: &FakeCity, id: &str) {
    let state = city.cluster.snapshot();
    let gone = state.evictions.values().map(|eviction| match eviction.unit {
        Unit::Vm(vm) => Report::VmGone { vm, epoch: eviction.epoch },
        unit => Report::UnitGone { unit, epoch: eviction.epoch },
    });
    report(city, gone.collect());

    let vm: VmId = id.parse().expect("the answer has this shape");
    let find = || city.cluster.snapshot().compute.vms.get(&vm).cloned();
    if find().is_some_and(|it| it.placement.is_none()) {
        city.place(id);
    }

    let Some(now) = find() else { return };
    let phase = if now.spec.power == Power::Running { VmPhase::Running } else { VmPhase::Stopped };
    let (epoch, observed_generation) =
        (now.placement.expect("the answer has this shape").epoch, now.generation);
    report(city, vec![Report::Vm { vm, epoch, observed_generation, phase, message: None, failures: 0 }]);
}

impl Client<'_> {
    async fn nova(&self, path: &str) -> Value {
        self.get(&format!("{NOVA}/{path}")).await.expect(200)
    }

    async fn add(&self, path: &str, body: Value, status: u16) -> Value {
        self.post(&format!("{NOVA}/{path}"), body).await.expect(status)
    }

    async fn remove(&self, path: &str, status: u16) {
        self.delete(&format!("{NOVA}/{path}")).await.expect(status);
    }

    async fn server(&self, id: &str) -> Value {
        self.nova(&format!("servers/{id}")).await["server"].take()
    }

    async fn boot(&self, fields: Value, status: u16) -> Value {
        let mut server = json!({ "name": "web", "flavorRef": SMALL });
        server
            .as_object_mut()
            .expect("the answer has this shape")
            .extend(fields.as_object().expect("the answer has this shape").clone());
        self.add("servers", json!({ "server": server }), status).await["server"].take()
    }

    async fn running(&self, fields: Value) -> String {
        let id = id_of(&self.boot(fields, 202).await);
        settle(self.city, &id);
        id
    }

    async fn act_on(&self, id: &str, action: Value, status: u16) -> Value {
        self.add(&format!("servers/{id}/action"), action, status).await
    }

    /// Sends a server action, and returns the server's status immediately afterwards and once the node has executed the action.
    async fn through(&self, id: &str, action: Value) -> [Value; 2] {
        self.act_on(id, action, 202).await;
        let during = self.server(id).await["status"].take();
        settle(self.city, id);
        [during, self.server(id).await["status"].take()]
    }

    async fn volume(&self, image: Option<&str>) -> String {
        let body = json!({ "volume": { "size": 1, "imageRef": image } });
        id_of(&self.post("/volume/v3/volumes", body).await.expect(202)["volume"])
    }
}

#[tokio::test]
async fn servers_and_volumes_take_the_same_zones_and_show_the_requested_one() {
    let city = FakeCity::new().await;
    let (os, image) = (city.openstack("member").await, city.image("debian").await);
    for (zone, is_pinned) in [("nova", false), ("z1", true)] {
        let id = os.running(json!({ "imageRef": image, "availability_zone": zone })).await;
        assert_eq!(os.server(&id).await["OS-EXT-AZ:availability_zone"], zone);
        let vm: VmId = id.parse().unwrap();
        assert_eq!(city.cluster.snapshot().compute.vms[&vm].spec.zone.is_some(), is_pinned);

        let body = json!({ "volume": { "size": 1, "availability_zone": zone } });
        assert_eq!(
            os.post("/volume/v3/volumes", body).await.expect(202)["volume"]["availability_zone"],
            zone
        );

        let listed = os.get("/volume/v3/os-availability-zone").await.expect(200);
        assert!(listed["availabilityZoneInfo"].as_array().unwrap().iter().any(|it| it["zoneName"] == zone));
    }
}

#[tokio::test]
async fn the_requests_of_horizon_are_answered() {
    let city = FakeCity::new().await;
    let (os, image) = (city.openstack("member").await, city.image("debian").await);
    for (kind, status) in [("x509", 400), ("ssh", 200)] {
        os.add("os-keypairs", json!({ "keypair": { "name": "typed", "type": kind } }), status).await;
    }
    let encryption = format!("/volume/v3/volumes/{}/encryption", os.volume(None).await);
    for (path, pointer, expected) in [
        ("/volume/v3/os-volume-transfer/detail?bootable=1&status=available", "/transfers", json!([])),
        (encryption.as_str(), "/encryption_key_id", Value::Null),
        ("/image/v2/schemas/image", "/properties/disk_format/enum/0", json!("qcow2")),
        ("/image/v2/schemas/metadefs/namespace", "/name", json!("namespace")),
        ("/image/v2/metadefs/namespaces?sort_key=namespace", "/namespaces/0/namespace", json!("Platform")),
        ("/image/v2/metadefs/namespaces/Platform?resource_type=a", "/namespace", json!("Platform")),
    ] {
        assert_eq!(os.get(path).await.expect(200).pointer(pointer), Some(&expected), "{path}");
    }

    let usage =
        format!("os-simple-tenant-usage/{}?start=1970-01-01T00:00:00&end=2200-01-01T23:59:59", hex(DEFAULT));
    assert_eq!(os.nova(&usage).await["tenant_usage"], json!({}));
    let id = os.running(json!({ "imageRef": image })).await;
    city.cluster.now.fetch_add(360_000, std::sync::atomic::Ordering::Relaxed);
    let usage = os.nova(&usage).await["tenant_usage"].take();
    assert_eq!(usage["server_usages"][0]["instance_id"], id);
    assert!((usage["total_hours"].as_f64().unwrap() - 0.1).abs() < 0.01, "{usage}");
    os.get(&format!("{NOVA}/os-simple-tenant-usage")).await.expect(403);
}

#[tokio::test]
async fn a_server_gets_its_hardware_from_the_properties_of_its_image_or_boot_volume() {
    let city = FakeCity::new().await;
    let (os, image) = (city.openstack("member").await, city.image("windows").await);
    let properties = [
        ("hw_disk_bus", "sata"),
        ("hw_vif_model", "e1000e"),
        ("hw_tpm_version", "2.0"),
        ("os_secure_boot", "required"),
        ("os_type", "windows"),
    ];

    let steps =
        properties.map(|(key, value)| json!({ "op": "add", "path": format!("/{key}"), "value": value }));
    os.patch_image(&format!("/image/v2/images/{image}"), "v2.1", json!(steps)).await.expect(200);

    let mapping = json!({
        "boot_index": 0, "source_type": "image", "destination_type": "volume", "uuid": image, "volume_size": 1,
    });
    for fields in [json!({ "imageRef": image }), json!({ "block_device_mapping_v2": [mapping] })] {
        let id = id_of(&os.boot(fields, 202).await);
        let expected = json!({
            "firmware": "uefi", "disk_bus": "sata", "nic_model": "e1000e", "secure_boot": true, "tpm": true,
            "tpm_encrypted": false, "clock": "local", "cd_drive": false, "cdrom": null, "boot": "disk",
            "secure_boot_warning": null,
        });
        assert_eq!(city.get("member", &format!("/v1/vms/{id}")).await.ok()["hardware"], expected);
    }
}

#[tokio::test]
async fn a_server_is_a_vm_with_a_display_name_and_metadata() {
    let city = FakeCity::new().await;
    let (os, image) = (city.openstack("member").await, city.image("debian").await);
    let keypair = os.add("os-keypairs", json!({ "keypair": { "name": "my key" } }), 200).await;
    assert!(keypair["keypair"]["private_key"].as_str().unwrap().contains("OPENSSH PRIVATE KEY"));
    let fields = json!({
        "name": "Câmara web", "imageRef": image, "key_name": "my key", "metadata": { "a": "b" },
        "accessIPv6": "0:0:0:0:0:babe:220.12.22.2", "user_data": "", "config_drive": false,
    });
    let id = id_of(&os.boot(fields, 202).await);
    assert_eq!(os.server(&id).await["status"], "BUILD");
    settle(&city, &id);
    let (server, vm) = (os.server(&id).await, city.get("member", &format!("/v1/vms/{id}")).await.ok());
    for (key, expected) in [
        ("name", json!("Câmara web")),
        ("status", json!("ACTIVE")),
        ("key_name", json!("my key")),
        ("metadata", json!({ "a": "b" })),
        ("accessIPv6", json!("::babe:dc0c:1602")),
        ("tenant_id", json!(hex(DEFAULT))),
        ("security_groups", json!([{ "name": "default" }])),
        ("os-extended-volumes:volumes_attached", json!([])),
    ] {
        assert_eq!(server[key], expected, "{key}");
    }
    assert_eq!(server["addresses"]["default"][0]["addr"], vm["addresses"][0]);
    assert_eq!(vm["ssh_keys"][0], keypair["keypair"]["public_key"]);
    assert!(server.get("OS-EXT-SRV-ATTR:host").is_none());

    // Both display names map to the same platform name.
    for name in ["shop", "Shop"] {
        os.put(&format!("{NOVA}/servers/{id}"), json!({ "server": { "name": name } })).await.expect(200);
        assert_eq!(os.server(&id).await["name"], name);
    }
    os.add(&format!("servers/{id}/metadata"), json!({ "metadata": { "c": "d" } }), 200).await;
    os.remove(&format!("servers/{id}/metadata/a"), 204).await;
    assert_eq!(os.server(&id).await["metadata"], json!({ "c": "d" }));
    assert_eq!(city.get("member", "/v1/vms/shop").await.ok()["id"], id);
    os.remove(&format!("servers/{id}"), 204).await;
    settle(&city, &id);
    os.get(&format!("{NOVA}/servers/{id}")).await.expect(404);
}

#[tokio::test]
async fn a_request_that_cannot_be_fulfilled_creates_nothing() {
    let city = FakeCity::new().await;
    let (os, image) = (city.openstack("member").await, city.image("debian").await);
    let new_volume = json!({ "source_type": "blank", "destination_type": "volume", "volume_size": 1 });
    for (key, value, status) in [
        ("name", json!(""), 400),
        ("name", json!(12345), 400),
        ("imageRef", json!(""), 400),
        ("flavorRef", json!(-1), 400),
        ("key_name", json!("nobody"), 400),
        ("accessIPv4", json!("1.1.1.1.1"), 400),
        ("config_drive", json!(true), 400),
        ("hostname", json!("web"), 400),
        ("availability_zone", json!("mars"), 400),
        ("security_groups", json!([{ "name": "none" }]), 400),
        ("networks", json!([{ "uuid": "a-b-c" }]), 400),
        ("metadata", json!({ "": "empty key" }), 400),
        ("min_count", json!(0), 400),
        ("min_count", json!(21), 403),
    ] {
        let mut fields = json!({ "imageRef": image, "block_device_mapping_v2": [new_volume] });
        fields[key] = value;
        os.boot(fields, status).await;
        assert_eq!(os.nova("servers").await["servers"], json!([]), "{key}");
        assert_eq!(os.nova("os-volumes").await["volumes"], json!([]), "{key}");
    }
}

#[tokio::test]
async fn actions_pass_through_novas_statuses() {
    let city = FakeCity::new().await;
    let (os, image, other) =
        (city.openstack("member").await, city.image("debian").await, city.image("ubuntu").await);
    let flavor = json!({ "flavor": { "name": "m1.large", "id": "42", "ram": 1024, "vcpus": 2, "disk": 2 } });
    os.add("flavors", flavor.clone(), 403).await;
    city.openstack("admin").await.add("flavors", flavor, 200).await;
    let id = os.running(json!({ "imageRef": image })).await;
    let addresses = os.server(&id).await["addresses"].take();
    os.act_on(&id, json!({ "unpause": null }), 409).await;
    for (action, statuses) in [
        (json!({ "pause": null }), ["ACTIVE", "PAUSED"]),
        (json!({ "reboot": { "type": "HARD" } }), ["HARD_REBOOT", "ACTIVE"]),
        (json!({ "reboot": { "type": "SOFT" } }), ["REBOOT", "ACTIVE"]),
        (json!({ "rebuild": { "imageRef": other, "name": "new" } }), ["REBUILD", "ACTIVE"]),
        (json!({ "resize": { "flavorRef": "42" } }), ["RESIZE", "VERIFY_RESIZE"]),
        (json!({ "revertResize": null }), ["REVERT_RESIZE", "ACTIVE"]),
        (json!({ "os-stop": null }), ["ACTIVE", "SHUTOFF"]),
        (json!({ "resize": { "flavorRef": "42" } }), ["VERIFY_RESIZE", "VERIFY_RESIZE"]),
    ] {
        assert_eq!(os.through(&id, action.clone()).await, statuses, "{action}");
    }
    os.act_on(&id, json!({ "confirmResize": null }), 204).await;
    assert_eq!(os.through(&id, json!({ "os-start": null })).await, ["SHUTOFF", "ACTIVE"]);
    let server = os.server(&id).await;
    assert_eq!([&server["name"], &server["image"]["id"], &server["flavor"]["id"]], ["new", &other, "42"]);
    assert_eq!(server["addresses"], addresses);
    assert_eq!(city.get("member", "/v1/vms/new").await.ok()["resources"]["disk_mib"], 2048);

    os.act_on(&id, json!({ "lock": null }), 202).await;
    os.act_on(&id, json!({ "os-stop": null }), 409).await;
    os.remove(&format!("servers/{id}"), 409).await;
    os.add(&format!("servers/{id}/metadata"), json!({ "metadata": { "a": "b" } }), 409).await;
    os.act_on(&id, json!({ "suspend": null }), 400).await;
    let history = os.nova(&format!("servers/{id}/os-instance-actions")).await;
    let actions: Vec<_> =
        history["instanceActions"].as_array().unwrap().iter().map(|it| &it["action"]).collect();
    let expected =
        "lock start confirmResize resize stop revertResize resize rebuild reboot reboot pause create";
    assert_eq!(actions, expected.split(' ').collect::<Vec<_>>());
}

#[tokio::test]
async fn existing_ports_and_volumes_outlive_their_server() {
    let city = FakeCity::new().await;
    let (os, image) = (city.openstack("member").await, city.image("debian").await);
    city.vm("first").await;
    let network = id_of(&os.nova("os-tenant-networks").await["networks"][0]);
    let port =
        os.post("/networking/v2.0/ports", json!({ "port": { "network_id": network } })).await.expect(201);
    let (port, system, blank) = (id_of(&port["port"]), os.volume(Some(&image)).await, os.volume(None).await);
    let mapping = |volume: &str, index: i32, is_deleted: bool| json!({ "uuid": volume, "source_type": "volume", "boot_index": index, "delete_on_termination": is_deleted });
    os.boot(json!({ "block_device_mapping_v2": [mapping(&blank, 0, false)] }), 400).await;
    let fields = json!({
        "block_device_mapping_v2": [mapping(&system, 0, false), mapping(&blank, -1, true)],
        "networks": [{ "port": port }, { "uuid": network }],
    });
    let id = os.running(fields.clone()).await;
    os.boot(fields, 400).await;
    assert_eq!(os.server(&id).await["image"], "");
    let attachments =
        os.nova(&format!("servers/{id}/os-volume_attachments")).await["volumeAttachments"].take();
    assert_eq!([&attachments[0]["device"], &attachments[1]["device"]], ["/dev/vda", "/dev/vdc"]);
    assert_eq!(
        os.nova(&format!("servers/{id}/os-interface")).await["interfaceAttachments"][0]["port_id"],
        port
    );
    os.remove(&format!("servers/{id}/os-volume_attachments/{system}"), 400).await;

    os.remove(&format!("servers/{id}"), 204).await;
    settle(&city, &id);
    assert_eq!(os.nova(&format!("os-volumes/{system}")).await["volume"]["status"], "available");
    os.get(&format!("{NOVA}/os-volumes/{blank}")).await.expect(404);
    assert_eq!(os.get(&format!("/networking/v2.0/ports/{port}")).await.expect(200)["port"]["device_id"], "");
}

#[tokio::test]
async fn a_server_gains_and_loses_devices_and_security_groups() {
    let city = FakeCity::new().await;
    let (os, image) = (city.openstack("member").await, city.image("debian").await);
    let (id, volume) = (os.running(json!({ "imageRef": image })).await, os.volume(None).await);
    // Stop the server first, so that the device changes below do not wait for a guest to apply them.
    os.through(&id, json!({ "os-stop": null })).await;
    let (attachments, interfaces) =
        (format!("servers/{id}/os-volume_attachments"), format!("servers/{id}/os-interface"));
    os.add(&attachments, json!({ "volumeAttachment": { "volumeId": volume } }), 200).await;
    os.add(&attachments, json!({ "volumeAttachment": { "volumeId": volume } }), 400).await;
    os.remove(&format!("{attachments}/{volume}"), 202).await;
    os.remove(&format!("{attachments}/{volume}"), 404).await;
    let added =
        os.add(&interfaces, json!({ "interfaceAttachment": {} }), 200).await["interfaceAttachment"].take();
    let port = added["port_id"].as_str().unwrap();
    os.remove(&format!("{interfaces}/{port}"), 202).await;
    os.get(&format!("/networking/v2.0/ports/{port}")).await.expect(404);
    os.act_on(&id, json!({ "addFixedIp": { "networkId": added["net_id"] } }), 202).await;
    assert_eq!(os.server(&id).await["addresses"]["default"].as_array().unwrap().len(), 3);

    let group = os
        .add("os-security-groups", json!({ "security_group": { "name": "ssh", "description": "" } }), 200)
        .await;
    let group = id_of(&group["security_group"]);
    let rule = json!({ "parent_group_id": group, "ip_protocol": "tcp", "from_port": 22, "to_port": 22 });
    os.add("os-security-group-rules", json!({ "security_group_rule": rule }), 200).await;
    os.add("os-security-group-rules", json!({ "security_group_rule": rule }), 400).await;
    os.act_on(&id, json!({ "addSecurityGroup": { "name": "ssh" } }), 202).await;
    os.act_on(&id, json!({ "removeSecurityGroup": { "name": "default" } }), 202).await;
    let groups = os.nova(&format!("servers/{id}/os-security-groups")).await["security_groups"].take();
    assert_eq!((groups.as_array().unwrap().len(), &groups[0]["rules"][0]["to_port"]), (1, &json!(22)));
    os.remove(&format!("os-security-groups/{group}"), 400).await;
}

#[tokio::test]
async fn the_password_and_the_disk_config_are_settings_of_the_guest() {
    let city = FakeCity::new().await;
    let (os, image) = (city.openstack("member").await, city.image("debian").await);
    let id =
        os.running(json!({ "imageRef": image, "adminPass": "first", "OS-DCF:diskConfig": "MANUAL" })).await;
    let setup = || city.cluster.snapshot().compute.vms[&id.parse::<VmId>().unwrap()].spec.setup.clone();
    let first = setup();
    assert!(first.keeps_partitions && first.root_password_hash.as_ref().unwrap().starts_with("$6$"));

    os.through(&id, json!({ "rebuild": { "imageRef": image, "adminPass": "second" } })).await;
    assert!(setup().keeps_partitions && setup().root_password_hash.is_some() && setup() != first);
    os.through(&id, json!({ "rebuild": { "imageRef": image } })).await;

    let auto = json!({ "server": { "OS-DCF:diskConfig": "AUTO" } });
    let updated = os.put(&format!("{NOVA}/servers/{id}"), auto).await.expect(200);
    assert_eq!((setup(), &updated["server"]["OS-DCF:diskConfig"]), (Default::default(), &json!("AUTO")));
}

#[tokio::test]
async fn a_volume_keeps_its_device_when_others_come_and_go() {
    let city = FakeCity::new().await;
    let (os, image) = (city.openstack("member").await, city.image("debian").await);
    let id = os.running(json!({ "imageRef": image })).await;
    let [oldest, older, newest] = [os.volume(None).await, os.volume(None).await, os.volume(None).await];

    let path = format!("servers/{id}/os-volume_attachments");
    let attach = async |volume: &str| {
        let body = json!({ "volumeAttachment": { "volumeId": volume, "device": "/dev/vdz" } });
        os.add(&path, body, 200).await["volumeAttachment"]["device"].take()
    };

    let device =
        async |volume: &str| os.nova(&format!("{path}/{volume}")).await["volumeAttachment"]["device"].take();
    assert_eq!([attach(&newest).await, attach(&older).await], ["/dev/vdc", "/dev/vdd"]);

    os.through(&id, json!({ "pause": null })).await;
    os.remove(&format!("{path}/{newest}"), 409).await;

    let resize = json!({ "action": "resize", "flavor": "small" });
    assert_eq!(city.post("member", &format!("/v1/vms/{id}/actions"), resize).await.status, 409);

    os.through(&id, json!({ "unpause": null })).await;
    os.through(&id, json!({ "os-stop": null })).await;
    os.act_on(&id, json!({ "lock": null }), 202).await;

    let revert =
        city.by("member", Method::PATCH, &format!("/v1/volumes/{older}")).json(json!({ "image": image }));
    assert_eq!(revert.send().await.status, 409, "a lock keeps the contents of the disks");

    os.act_on(&id, json!({ "unlock": null }), 202).await;
    os.remove(&format!("{path}/{newest}"), 202).await;
    assert_eq!([device(&older).await, attach(&newest).await], ["/dev/vdd", "/dev/vdc"]);
    assert_eq!(attach(&oldest).await, "/dev/vde");

    os.remove(&format!("{path}/{older}"), 202).await;
    os.through(&id, json!({ "os-start": null })).await;
    assert_eq!([device(&newest).await, device(&oldest).await], ["/dev/vdc", "/dev/vdd"]);
}

#[tokio::test]
async fn a_server_without_ports_gets_none_when_it_is_placed_again() {
    let city = FakeCity::new().await;
    let (os, image) = (city.openstack("member").await, city.image("debian").await);
    let id = os.running(json!({ "imageRef": image })).await;
    os.through(&id, json!({ "os-stop": null })).await;

    let interfaces = format!("servers/{id}/os-interface");
    let port = os.nova(&interfaces).await["interfaceAttachments"][0]["port_id"].take();
    os.remove(&format!("{interfaces}/{}", port.as_str().unwrap()), 202).await;
    os.through(&id, json!({ "rebuild": { "imageRef": image } })).await;
    assert_eq!(os.server(&id).await["addresses"], json!({}));
}

#[tokio::test]
async fn lists_are_filtered_and_paged() {
    let city = FakeCity::new().await;
    let (os, image) = (city.openstack("member").await, city.image("debian").await);
    let policy = json!({ "server_group": { "name": "apart", "policies": ["anti-affinity"] } });
    let group = id_of(&os.add("os-server-groups", policy, 200).await["server_group"]);
    let server = json!({ "name": "web", "imageRef": image, "flavorRef": SMALL, "min_count": 3 });
    let first =
        os.add("servers", json!({ "server": server, "os:scheduler_hints": { "group": group } }), 202).await;
    settle(&city, &id_of(&first["server"]));

    let members = os.nova(&format!("os-server-groups/{group}")).await["server_group"]["members"].take();
    assert_eq!(members.as_array().unwrap().len(), 3);
    assert_eq!(city.get("member", "/v1/vms/web-2").await.ok()["anti_affinity"], "apart");

    let names = |list: &Value| {
        list["servers"].as_array().unwrap().iter().map(|it| it["name"].clone()).collect::<Vec<_>>()
    };
    for (query, expected) in [
        ("name=-[12]$&sort_key=display_name&sort_dir=asc", &["web-1", "web-2"][..]),
        ("status=active", &["web-1"]),
        ("name=(", &[]),
        ("changes-since=2051-01-01T12:34:00Z", &[]),
        ("flavor=none", &[]),
    ] {
        assert_eq!(names(&os.nova(&format!("servers/detail?{query}")).await), expected, "{query}");
    }

    let page = os.nova("servers?limit=2&sort_key=display_name").await;
    let next =
        page["servers_links"][0]["href"].as_str().unwrap().trim_start_matches("https://cloud.test:8443");
    assert_eq!(names(&page), ["web-3", "web-2"]);
    assert_eq!(names(&os.get(next).await.expect(200)), ["web-1"]);

    for (query, status) in [("limit=-1", 400), ("tags=a", 400), ("all_tenants=1", 403)] {
        os.get(&format!("{NOVA}/servers?{query}")).await.expect(status);
    }
    assert_eq!(os.nova("limits").await["limits"]["absolute"]["totalInstancesUsed"], 3);
    assert_eq!(city.openstack("stranger").await.nova("servers").await["servers"], json!([]));
}

#[tokio::test]
async fn a_key_pair_is_returned_as_it_was_uploaded() {
    let city = FakeCity::new().await;
    let os = city.openstack("member").await;
    let key = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl ana@city\n";
    let body = json!({ "keypair": { "name": "me", "public_key": key } });
    os.add("os-keypairs", body.clone(), 200).await;
    os.add("os-keypairs", body, 409).await;

    let shown = os.nova("os-keypairs/me").await["keypair"].take();
    assert_eq!(shown["public_key"], key);
    assert_eq!(shown["fingerprint"], "65:96:2d:fc:e8:d5:a9:11:64:0c:0f:ea:00:6e:5b:bd");

    os.remove("os-keypairs/me", 202).await;
    os.remove("os-keypairs/me", 404).await;
}

#[tokio::test]
async fn an_image_cannot_attach_a_volume_of_the_project() {
    let city = FakeCity::new().await;
    let (os, image) = (city.openstack("member").await, city.image("debian").await);
    let mappings = json!([{ "source_type": "volume", "uuid": os.volume(None).await }]).to_string();
    os.add(
        &format!("images/{image}/metadata"),
        json!({ "metadata": { "block_device_mapping": mappings } }),
        200,
    )
    .await;
    os.boot(json!({ "imageRef": image }), 400).await;
}
