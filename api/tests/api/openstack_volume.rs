//! Tests of Cinder's API.

use std::time::Duration;

use axum::http::Method;
use scp_api::Api;
use scp_api_core::shared::Options;
use scp_backend::Consensus;
use scp_model::{Level, ResourceId, volume::Contents};
use serde_json::{Value, json};
use tokio::time::sleep;
use uuid::Uuid;

use crate::{
    city::{DEFAULT, FakeCity, OTHER},
    openstack::{Client, hex, password},
    openstack_compute::settle,
    openstack_image::id_in,
};

const VOLUMES: &str = "/volume/v3/volumes";
const SNAPSHOTS: &str = "/volume/v3/snapshots";

impl Client<'_> {
    /// Creates a volume or a snapshot, and returns its path when it is complete.
    async fn made(&self, kind: &str, fields: Value) -> String {
        let created = self.post(&format!("/volume/v3/{kind}s"), json!({ kind: fields })).await.expect(202);
        let path = format!("/volume/v3/{kind}s/{}", created[kind]["id"].as_str().expect("it has an id"));
        let mut applied = self.city.cluster.applied();
        while self.get(&path).await.expect(200)[kind]["status"] == "creating" {
            applied.changed().await.expect("the city outlives the test");
        }
        assert_eq!(self.get(&path).await.expect(200)[kind]["status"], "available");

        path
    }

    async fn act(&self, volume: &str, action: Value, status: u16) -> Value {
        self.post(&format!("{volume}/action"), action).await.expect(status);
        self.get(volume).await.expect(200)["volume"].take()
    }
}

#[tokio::test]
async fn a_volume_is_the_platforms_and_its_actions_change_it() {
    let city = FakeCity::new().await;
    let os = city.openstack("member").await;
    let volume = os.made("volume", json!({ "name": "data", "size": "1", "metadata": { "k": "v" } })).await;
    os.act(&volume, json!({ "os-extend": { "new_size": 1 } }), 400).await;
    os.act(&volume, json!({ "os-extend": { "new_size": 2 } }), 202).await;
    os.act(&volume, json!({ "os-retype": { "new_type": "replicas-1" } }), 202).await;
    os.act(&volume, json!({ "os-update_readonly_flag": { "readonly": true } }), 400).await;
    assert_eq!(os.act(&volume, json!({ "os-reserve": {} }), 202).await["status"], "attaching");
    os.act(&volume, json!({ "os-reserve": {} }), 400).await;
    let vm = city.vm("web").await;
    let attached = os.act(&volume, json!({ "os-attach": { "instance_uuid": vm } }), 202).await;
    assert_eq!([&attached["status"], &attached["attachments"][0]["device"]], ["in-use", "/dev/vdc"]);
    let own = city.get("member", "/v1/volumes/data").await.ok();
    assert_eq!(json!([own["size_mib"], own["wanted_replicas"], own["vm"]["name"]]), json!([2048, 1, "web"]));

    let listed =
        os.get(&format!("/volume/v3/{}/volumes?metadata=%7B'k':'v'%7D", hex(DEFAULT))).await.expect(200);
    assert_eq!(listed["volumes"][0]["name"], "data");
    assert_eq!(os.get(VOLUMES).await.expect(200), listed, "the VM's own disk is not listed");
    os.delete(&volume).await.expect(400);
    assert_eq!(os.act(&volume, json!({ "os-detach": {} }), 202).await["status"], "available");
    os.delete(&volume).await.expect(202);
    os.get(&volume).await.expect(404);
}

#[tokio::test]
async fn snapshots_are_not_images_and_pass_on_what_their_volume_was_made_from() {
    let city = FakeCity::new().await;
    let os = city.openstack("member").await;
    let image = city.image("debian").await;
    let volume = os.made("volume", json!({ "name": "root", "size": 2, "imageRef": image })).await;
    let snapshot = os.made("snapshot", json!({ "volume_id": id_in(&volume) })).await;
    let by_scpctl = Uuid::now_v7();
    city.put("member", &format!("/v1/images/{by_scpctl}?name=monday&volume=root"), json!({})).await.ok();
    assert_eq!(os.get(&format!("{SNAPSHOTS}/{by_scpctl}")).await.expect(200)["snapshot"]["size"], 2);
    assert_eq!(os.get("/image/v2/images").await.expect(200)["images"].as_array().unwrap().len(), 1);
    os.get(&format!("{SNAPSHOTS}/{image}")).await.expect(404);

    os.post(VOLUMES, json!({ "volume": { "size": 1, "snapshot_id": id_in(&snapshot) } })).await.expect(400);
    let copy = os.made("volume", json!({ "snapshot_id": id_in(&snapshot) })).await;
    os.delete(&volume).await.expect(400);
    os.delete(&format!("{volume}?cascade=True")).await.expect(202);
    assert_eq!(os.get(SNAPSHOTS).await.expect(200)["snapshots"], json!([]));
    let copy = &os.get(&copy).await.expect(200)["volume"];
    let facts = json!([copy["size"], copy["bootable"], copy["volume_image_metadata"]["image_id"]]);
    assert_eq!(facts, json!([2, "true", image]));
}

#[tokio::test]
async fn a_clone_of_a_volume_in_use_gets_its_data() {
    let city = FakeCity::new().await;
    let os = city.openstack("member").await;
    let (volume, vm) = (os.made("volume", json!({ "size": 1 })).await, city.vm("web").await);
    os.act(&volume, json!({ "os-attach": { "instance_uuid": vm } }), 202).await;
    city.place(&vm);
    os.post(SNAPSHOTS, json!({ "snapshot": { "volume_id": id_in(&volume) } })).await.expect(400);

    let clone = os.made("volume", json!({ "source_volid": id_in(&volume) })).await;
    let own = city.get("member", &format!("/v1/volumes/{}", id_in(&clone))).await.ok();
    let image = own["image"]["id"].as_str().unwrap().parse().unwrap();
    assert_eq!(city.cluster.images.lock().unwrap()[&image], "disk");
    assert_eq!(os.get(&clone).await.expect(200)["volume"]["bootable"], "false");
    assert_eq!(os.get(SNAPSHOTS).await.expect(200)["snapshots"], json!([]));
}

#[tokio::test(start_paused = true)]
async fn a_clone_is_filled_from_a_snapshot_in_the_replicas() {
    let city = FakeCity::new().await;
    let os = city.openstack("member").await;
    let source: ResourceId = id_in(&os.made("volume", json!({ "size": 1 })).await).parse().unwrap();
    city.cluster.allow_snapshots();
    city.cluster.state.lock().unwrap().storage.volumes.get_mut(&source).unwrap().contents = Contents::Equal;
    let made =
        os.post(VOLUMES, json!({ "volume": { "source_volid": source.to_string() } })).await.expect(202);
    let clone: ResourceId = made["volume"]["id"].as_str().unwrap().parse().unwrap();
    assert_eq!(os.get(SNAPSHOTS).await.expect(200)["snapshots"], json!([]));
    sleep(Duration::from_secs(20)).await;
    let state = city.cluster.snapshot();
    let revert = state.revert_of(clone).expect("no node has written it");
    assert!(state.has_snapshot(source, revert.id));
    assert!(state.compute.images.values().all(|it| it.is_deleted && it.is_in_replicas()));

    let path = format!("{VOLUMES}/{clone}");
    assert_eq!(os.get(&path).await.expect(200)["volume"]["status"], "creating");
    city.cluster.state.lock().unwrap().storage.volumes.get_mut(&clone).unwrap().reverting = None;
    assert_eq!(os.get(&path).await.expect(200)["volume"]["status"], "available");
}

#[tokio::test(start_paused = true)]
async fn a_clone_leaves_nothing_when_it_is_cancelled_and_fails_after_a_takeover() {
    let city = FakeCity::new().await;
    let (os, vm) = (city.openstack("member").await, city.vm("web").await);
    let volume = os.made("volume", json!({ "name": "endless", "size": 1 })).await;
    os.act(&volume, json!({ "os-attach": { "instance_uuid": vm } }), 202).await;
    city.place(&vm);
    let runner = tokio::spawn(city.api.run_operations(Default::default()));
    let start_clone = async || {
        let request = json!({ "volume": { "source_volid": id_in(&volume) } });
        format!("{VOLUMES}/{}", os.post(VOLUMES, request).await.expect(202)["volume"]["id"].as_str().unwrap())
    };

    let clone = start_clone().await;
    sleep(Duration::from_secs(5)).await;
    assert_eq!(os.get(&clone).await.expect(200)["volume"]["status"], "creating");
    let operation = city.get("member", "/v1/operations").await.ok()["items"][0].take();
    let cancel = format!("/v1/operations/{}/cancel", operation["id"].as_str().unwrap());
    assert_eq!(city.post("member", &cancel, json!({})).await.ok()["created"], json!([]));
    os.get(&clone).await.expect(404);

    let clone = start_clone().await;
    runner.abort();
    tokio::spawn(Api::new(city.cluster.clone(), Options::default()).run_operations(Default::default()));
    sleep(Duration::from_secs(5)).await;
    assert_eq!(os.get(&clone).await.expect(200)["volume"]["status"], "error");
}

#[tokio::test(start_paused = true)]
async fn a_server_with_a_new_volume_gives_an_image_and_a_snapshot_also_during_an_upgrade() {
    for level in [Level::FOURTH, Level::FIFTH] {
        let city = FakeCity::new().await;
        city.cluster.state.lock().unwrap().level = level;

        let (os, image) = (city.openstack("member").await, city.image("debian").await);
        let disk =
            json!({ "boot_index": 0, "source_type": "image", "destination_type": "volume", "uuid": image });
        let server =
            json!({ "name": "web", "flavorRef": Uuid::from_u128(1), "block_device_mapping_v2": [disk] });
        let created = os.post("/compute/v2.1/servers", json!({ "server": server })).await.expect(202);
        let id = created["server"]["id"].as_str().unwrap();
        settle(&city, id);

        let action = format!("/compute/v2.1/servers/{id}/action");
        os.post(&action, json!({ "createImage": { "name": "copy" } })).await.expect(202);
        sleep(Duration::from_secs(1)).await;
        assert_eq!(os.get("/image/v2/images?name=copy").await.expect(200)["images"][0]["status"], "active");
        assert_eq!(os.get(SNAPSHOTS).await.expect(200)["snapshots"][0]["status"], "available");
    }
}

#[tokio::test]
async fn copies_of_a_volume_have_its_data_class() {
    let city = FakeCity::new().await;
    let os = city.openstack("member").await;
    let rules = json!({ "classes": ["public", "personal", "special"], "policy": ["personal:eea"] });
    city.put("admin", "/v1/projects/default/data-rules", rules).await.ok();
    let classify = async |kind: &str, name: &str, class: &str| {
        let body = json!({ "kind": kind, "name": name, "class": class });
        city.put("manager", "/v1/projects/default/data-class", body).await.ok();
    };
    let class = |id: &str| city.cluster.snapshot().class_of_image(id.parse().unwrap()).word();
    let image = city.image("debian").await;
    let volume = os.made("volume", json!({ "name": "root", "size": 2, "imageRef": image })).await;
    let snapshot =
        async |of: &str| class(id_in(&os.made("snapshot", json!({ "volume_id": id_in(of) })).await));
    classify("volume", "root", "public").await;
    assert_eq!(snapshot(&volume).await, "special", "the copy contains the image too");
    classify("image", "debian", "public").await;
    classify("volume", "root", "personal").await;
    assert_eq!(snapshot(&volume).await, "personal");
    let clone = os.made("volume", json!({ "source_volid": id_in(&volume) })).await;
    assert_eq!(snapshot(&clone).await, "personal");

    let by_scpctl = Uuid::now_v7().to_string();
    city.put("member", &format!("/v1/images/{by_scpctl}?name=monday&volume=root"), json!({})).await.ok();
    let publish = city.by("admin", Method::PATCH, &format!("/v1/images/{by_scpctl}/settings"));
    publish.json(json!({ "visibility": "public" })).send().await.ok();
    assert_eq!(class(&by_scpctl), "personal");
}

#[tokio::test]
async fn an_image_cannot_give_a_server_the_snapshot_of_another_project() {
    let city = FakeCity::new().await;
    let (owner, other) = (city.openstack("member").await, city.openstack("stranger").await);
    let volume = owner.made("volume", json!({ "size": 1 })).await;
    let snapshot = owner.made("snapshot", json!({ "volume_id": id_in(&volume) })).await;
    let mappings = json!([{ "source_type": "snapshot", "snapshot_id": id_in(&snapshot), "boot_index": 0 }]);
    let image = other.register_image(json!({ "block_device_mapping": mappings.to_string() })).await;
    other.upload(&image, b"abc").await.expect(204);
    other.post(&format!("{image}/members"), json!({ "member": hex(DEFAULT) })).await.expect(200);
    let flavor = city.get("member", "/v1/flavors/small").await.ok()["id"].take();
    let server = json!({ "server": { "name": "web", "flavorRef": flavor, "imageRef": id_in(&image) } });

    let scope = json!({ "project": { "id": hex(OTHER) } });
    let admin = city.client(city.keystone(password("admin"), scope).await);
    for client in [&other, &admin] {
        let refused = client.post("/compute/v2.1/servers", server.clone()).await;
        assert!(
            refused.status == 400 && refused.json().to_string().contains(id_in(&snapshot)),
            "{:?}",
            refused.bytes
        );
    }
    owner.post("/compute/v2.1/servers", server).await.expect(202);
    let volumes = owner.get(VOLUMES).await.expect(200)["volumes"].take();
    assert_eq!(volumes.as_array().map(Vec::len), Some(1), "the server boots from the image's own data");
}

#[tokio::test]
async fn invalid_volumes_get_cinders_statuses() {
    let city = FakeCity::new().await;
    let (os, admin) = (city.openstack("member").await, city.openstack("admin").await);
    let quota = format!("/volume/v3/os-quota-sets/{}", hex(DEFAULT));
    os.put(&quota, json!({ "quota_set": { "gigabytes": 9000 } })).await.expect(403);
    admin.put(&quota, json!({ "quota_set": { "gigabytes": 5, "volumes": -1 } })).await.expect(200);

    let limits = &os.get("/volume/v3/limits").await.expect(200)["limits"]["absolute"];
    assert_eq!([&limits["maxTotalVolumeGigabytes"], &limits["maxTotalVolumes"]], [5, -1]);

    let unknown = Uuid::nil();
    for (fields, status) in [
        (json!({}), 400),
        (json!({ "size": "-1" }), 400),
        (json!({ "size": 6 }), 413),
        (json!({ "size": 1, "multiattach": true }), 400),
        (json!({ "size": 1, "availability_zone": "moon" }), 400),
        (json!({ "size": 1, "imageRef": unknown }), 400),
        (json!({ "size": 1, "volume_type": "ssd" }), 404),
        (json!({ "size": 1, "snapshot_id": unknown }), 404),
    ] {
        assert_eq!(os.post(VOLUMES, json!({ "volume": fields })).await.status, status, "{fields}");
    }

    os.get(&format!("{VOLUMES}/")).await.expect(404);
}
