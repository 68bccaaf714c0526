//! Tests of Glance's API.

use axum::{body::Body, http::Method};
use scp_backend::Consensus;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt;

use crate::{
    ask::Reply,
    city::{FakeCity, OTHER},
    cluster::Fault,
    openstack::{Client, hex},
    wire::Served,
};

const IMAGES: &str = "/image/v2/images";

impl Client<'_> {
    /// Registers a raw image with further fields, and returns its path.
    pub async fn register_image(&self, mut fields: Value) -> String {
        (fields["disk_format"], fields["container_format"]) = ("raw".into(), "bare".into());
        format!(
            "/image{}",
            self.post(IMAGES, fields).await.expect(201)["self"].as_str().expect("it is a path")
        )
    }

    pub async fn upload(&self, image: &str, data: &'static [u8]) -> Reply {
        self.ask(Method::PUT, &format!("{image}/file")).body("application/octet-stream", data).send().await
    }

    pub async fn patch_image(&self, image: &str, version: &str, steps: Value) -> Reply {
        let media_type = format!("application/openstack-images-{version}-json-patch");
        self.ask(Method::PATCH, image).body(&media_type, steps.to_string()).send().await
    }

    /// Waits until the image's status differs from `before`, and returns it.
    async fn status_after(&self, image: &str, before: &str) -> Value {
        let mut applied = self.city.cluster.applied();
        loop {
            let status = self.get(image).await.expect(200)["status"].take();
            if status != before {
                return status;
            }
            applied.changed().await.expect("the city outlives the test");
        }
    }

    async fn image_names(&self, query: &str) -> Value {
        let list = self.get(&format!("{IMAGES}?{query}")).await.expect(200);
        list["images"].as_array().expect("it is a list").iter().map(|image| image["name"].clone()).collect()
    }
}

pub fn id_in(path: &str) -> &str {
    path.rsplit('/').next().expect("a path has a last segment")
}

#[tokio::test]
async fn an_image_is_unusable_until_its_data_arrives_and_then_has_its_checksums() {
    let city = FakeCity::new().await;
    let os = city.openstack("member").await;
    let image = os.register_image(json!({ "name": "my disk", "os_distro": "debian" })).await;
    assert_eq!(city.get("member", "/v1/images/my-disk").await.ok()["pending"], "queued");
    let vm = json!({ "name": "web", "flavor": "small", "image": id_in(&image) });
    assert_eq!(city.post("member", "/v1/vms", vm.clone()).await.invalid(), ["image"]);
    os.get(&format!("{image}/file")).await.expect(204);

    os.upload(&image, b"QFI\xfb, declared as raw").await.expect(415);
    os.upload(&image, b"lies").await.expect(400);
    assert_eq!(os.get(&image).await.expect(200)["status"], "queued");
    os.upload(&image, b"abc").await.expect(204);
    os.upload(&image, b"other").await.expect(409);

    let shown = os.get(&image).await.expect(200);
    assert_eq!([&shown["status"], &shown["name"], &shown["os_distro"]], ["active", "my disk", "debian"]);
    assert_eq!(shown["checksum"], "900150983cd24fb0d6963f7d28e17f72");
    assert!(shown["os_hash_value"].as_str().unwrap().starts_with("ddaf35a193617aba"));
    assert_eq!(os.get(&format!("{image}/file")).await.bytes, "abc");
    city.openstack("reader").await.get(&format!("{image}/file")).await.expect(403);
    city.post("member", "/v1/vms", vm).await.ok();

    os.delete(&image).await.expect(204);
    os.get(&image).await.expect(404);
    assert_eq!(city.cluster.snapshot().compute.images.len(), 1, "the VM still reads from it");
}

/// An HTTP/2 frame with fewer than 65,536 bytes.
fn frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
    let [high, low] = u16::try_from(payload.len()).expect("it is short").to_be_bytes();
    [&[0, high, low, kind, flags, 0, 0, 0, stream], payload].concat()
}

/// HPACK's literal form, for texts of fewer than 16,511 bytes.
fn literal(text: &str) -> Vec<u8> {
    let length = match text.len().checked_sub(127) {
        None => vec![text.len() as u8],
        Some(rest) => vec![127, rest as u8 | 128, (rest >> 7) as u8],
    };
    [&length, text.as_bytes()].concat()
}

#[tokio::test]
async fn an_upload_whose_stream_is_reset_without_an_error_does_not_become_active() {
    const DATA: u8 = 0;
    const HEADERS: u8 = 1;
    const RESET: u8 = 3;
    const SETTINGS: u8 = 4;
    const END_HEADERS: u8 = 4;
    let served = Served::of(FakeCity::new().await).await;
    let os = served.city.openstack("member").await;
    let image = os.register_image(json!({ "name": "half" })).await;
    let path = format!("{image}/file");
    let headers = [(":method", "PUT"), (":scheme", "https"), (":path", &path), ("x-auth-token", &os.token)];
    let headers = headers.map(|(name, value)| [vec![0], literal(name), literal(value)].concat()).concat();
    let start = [
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(),
        frame(SETTINGS, 0, 0, &[]),
        frame(HEADERS, END_HEADERS, 1, &headers),
        frame(DATA, 0, 1, b"the first half"),
    ];
    let mut stream = served.connect().await;
    stream.write_all(&start.concat()).await.unwrap();
    stream.flush().await.unwrap();
    assert_eq!(os.status_after(&image, "queued").await, "saving");
    stream.write_all(&frame(RESET, 0, 1, &[0; 4])).await.unwrap();
    stream.flush().await.unwrap();
    assert_eq!(os.status_after(&image, "saving").await, "queued");

    for size in ["5", "3", "four"] {
        let upload = os.ask(Method::PUT, &path).header("x-openstack-image-size", size);
        upload.body("application/octet-stream", "disk").send().await.expect(400);
    }
    os.upload(&image, b"disk").await.expect(204);
}

#[tokio::test]
async fn an_upload_survives_an_election_at_its_end() {
    let city = FakeCity::new().await;
    let os = city.openstack("member").await;
    for fault in [Fault::NoQuorum, Fault::AnswerLost] {
        let image = os.register_image(json!({})).await;
        let (sender, data) = futures::channel::mpsc::unbounded::<std::io::Result<&[u8]>>();
        sender.unbounded_send(Ok(b"disk")).unwrap();
        let upload = os.ask(Method::PUT, &format!("{image}/file"));
        let upload = upload.body("application/octet-stream", Body::from_stream(data)).send();

        let end = async {
            assert_eq!(os.status_after(&image, "queued").await, "saving");
            city.cluster.fail_next(fault);
            drop(sender);
        };
        tokio::join!(upload, end).0.expect(204);
        assert_eq!(os.get(&format!("{image}/file")).await.bytes, "disk");
    }
}

#[tokio::test]
async fn both_kinds_of_patch_change_what_is_writable_and_the_platform_enforces_it() {
    let city = FakeCity::new().await;
    let os = city.openstack("member").await;
    let id = city.image("debian").await;
    let image = format!("{IMAGES}/{id}");
    let steps = json!([{ "replace": "/protected", "value": true }, { "add": "/a~1b", "value": "c" }]);
    assert_eq!(os.patch_image(&image, "v2.0", steps).await.expect(200)["a/b"], "c");
    os.delete(&image).await.expect(403);
    city.delete("member", "/v1/images/debian").await.problem("wrong_state");

    let steps = json!([
        { "op": "replace", "path": "/min_ram", "value": 1024 },
        { "op": "add", "path": "/tags/-", "value": "stable" },
        { "op": "remove", "path": "/a~1b" },
    ]);
    let patched = os.patch_image(&image, "v2.1", steps).await.expect(200);
    assert_eq!((&patched["tags"], patched.get("a/b")), (&json!(["stable"]), None));
    let vm = json!({ "name": "web", "flavor": "small", "image": "debian" });
    assert_eq!(city.post("member", "/v1/vms", vm).await.invalid(), ["memory_mib"]);

    for (path, value, status) in [
        ("/size", "1", 403),
        ("/os_glance_x", "1", 403),
        ("/disk_format", "qcow2", 403),
        ("/visibility", "public", 403),
        ("/hw_disk_bus", "ide", 400),
        ("/hw_firmware_type", "uefi", 400),
    ] {
        let steps = json!([{ "op": "add", "path": path, "value": value }]);
        assert_eq!(os.patch_image(&image, "v2.1", steps).await.status, status, "{path}");
    }
}

#[tokio::test]
async fn a_member_project_may_use_an_image_and_lists_it_once_it_has_accepted() {
    let city = FakeCity::new().await;
    let (owner, other) = (city.openstack("member").await, city.openstack("stranger").await);
    let image = owner.register_image(json!({ "name": "lent" })).await;
    owner.upload(&image, b"abc").await.expect(204);
    let volume = |image: &str| json!({ "name": "copy", "project": "other", "image": image });
    other.get(&image).await.expect(404);

    owner.post(&format!("{image}/members"), json!({ "member": hex(OTHER) })).await.expect(200);
    let member = format!("{image}/members/{}", hex(OTHER));
    assert_eq!(other.image_names("").await, json!([]));
    assert_eq!(other.image_names("member_status=pending").await, json!(["lent"]));
    assert_eq!(city.post("stranger", "/v1/volumes", volume("lent")).await.invalid(), ["image"]);
    owner.put(&member, json!({ "status": "accepted" })).await.expect(403);
    other.put(&member, json!({ "status": "accepted" })).await.expect(200);
    assert_eq!(other.image_names("").await, json!(["lent"]));
    other.delete(&image).await.expect(403);

    owner.post(&format!("{image}/actions/deactivate"), json!({})).await.expect(204);
    other.get(&format!("{image}/file")).await.expect(403);
    assert_eq!(city.post("stranger", "/v1/volumes", volume(id_in(&image))).await.invalid(), ["image"]);
    owner.post(&format!("{image}/actions/reactivate"), json!({})).await.expect(204);
    city.post("stranger", "/v1/volumes", volume("lent")).await.ok();
    owner.delete(&member).await.expect(204);
    other.get(&image).await.expect(404);
}

#[tokio::test]
async fn images_are_filtered_sorted_and_paged() {
    let city = FakeCity::new().await;
    let os = city.openstack("member").await;
    os.upload(&os.register_image(json!({ "name": "a", "tags": ["x", "y"] })).await, b"12345")
        .await
        .expect(204);
    os.upload(&os.register_image(json!({ "name": "b", "tags": ["x"], "k": "v" })).await, b"1")
        .await
        .expect(204);
    os.register_image(json!({ "name": "c", "os_hidden": true })).await;

    for (query, names) in [
        ("sort=size:asc", json!(["b", "a"])),
        ("tag=x&tag=y", json!(["a"])),
        ("size_max=2", json!(["b"])),
        ("k=v", json!(["b"])),
        ("name=in:a,c", json!(["a"])),
        ("os_hidden=True", json!(["c"])),
        ("created_at=lt:2000-01-01T00:00:00Z", json!([])),
    ] {
        assert_eq!(os.image_names(query).await, names, "{query}");
    }

    let first = os.get(&format!("{IMAGES}?limit=1&sort=name:asc")).await.expect(200);
    let second = os.get(&format!("/image{}", first["next"].as_str().unwrap())).await.expect(200);
    assert_eq!([&first["images"][0]["name"], &second["images"][0]["name"]], ["a", "b"]);
}
