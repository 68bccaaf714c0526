//! Tests of VM imports: dry runs, repeated imports, and file checksums.

use axum::http::Method;
use data_encoding::{BASE64, HEXLOWER};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use uuid::Uuid;

use crate::city::FakeCity;

const DESCRIPTOR: &str = include_str!("../../../formats/tests/packages/ovf/vmware.ovf");

fn order(name: &str, second_mib: u64) -> Value {
    let vm =
        json!({ "name": name, "flavor": "small", "image": "", "ports": [{ "mac": "00:50:56:00:00:01" }] });
    json!({ "vm": vm, "disks": [{ "size_mib": 0, "image": "disk" }, { "size_mib": second_mib }] })
}

async fn volumes(city: &FakeCity) -> Vec<String> {
    let list = city.get("member", "/v1/volumes").await.ok();
    let items = list["items"].as_array().expect("a list").iter();
    let mut names: Vec<String> = items.map(|it| it["name"].as_str().expect("a name").into()).collect();
    names.sort();
    names
}

#[tokio::test]
async fn an_import_creates_a_vm_once_and_the_vm_does_not_keep_its_image() {
    let city = FakeCity::new().await;
    city.image("disk").await;

    let key = Uuid::now_v7().to_string();
    let import = || city.by("member", Method::POST, "/v1/vm-imports").header("idempotency-key", &key);
    let started = import().header("prefer", "respond-async").json(order("payroll", 8)).send().await;
    assert_eq!(started.expect(202)["kind"], "vm_import");

    let first = import().json(order("payroll", 8)).send().await.ok();
    let repeat = import().json(order("payroll", 8)).send().await.ok();
    assert_eq!(first["vm"]["id"], repeat["vm"]["id"]);
    assert_eq!(
        (&first["vm"]["image"]["id"], &first["vm"]["volumes"][0]["name"]),
        (&json!(""), &json!("payroll"))
    );
    assert_eq!(volumes(&city).await, ["payroll", "payroll-disk2"]);
    assert_eq!(city.get("member", "/v1/volumes/payroll").await.ok()["image"]["name"], "disk");
}

#[tokio::test]
async fn a_clone_needs_one_request_and_has_the_disks_of_its_source() {
    let city = FakeCity::new().await;
    city.vm("web").await;
    city.post("member", "/v1/volumes", json!({ "name": "data", "size_mib": 10, "vm": "web" })).await.ok();

    let vm = json!({ "name": "twin", "flavor": "small", "image": "" });
    let clone = json!({ "vm": vm, "disks": [], "clone_of": "web" });
    city.post("member", "/v1/vm-imports", clone.clone()).await.ok();
    city.post("member", "/v1/vm-imports", clone).await.problem("name_taken");

    let snapshots = city.get("member", "/v1/vms/web/snapshots").await.ok();
    assert_eq!(snapshots["items"][1], Value::Null, "a refused clone takes no snapshot");

    let snapshot = snapshots["items"][0]["name"].as_str().expect("a snapshot");
    for (volume, source) in [("twin", "web"), ("twin-disk2", "data")] {
        let volume = city.get("member", &format!("/v1/volumes/{volume}")).await.ok();
        assert_eq!(volume["image"]["name"], format!("{snapshot}-{source}"));
    }
    city.delete("member", "/v1/vms/twin?purge=true").await.ok();
    assert_eq!(volumes(&city).await, ["data", "twin-disk2", "web"], "its data disk outlives the clone");
}

#[tokio::test]
async fn an_imported_vm_is_restored_from_the_trash() {
    let city = FakeCity::new().await;
    city.image("disk").await;
    let imported = city.post("member", "/v1/vm-imports", order("payroll", 8)).await.ok();
    assert_eq!(imported["vm"]["deleted_with_it"][0]["name"], "payroll-disk2");
    city.delete("member", "/v1/vms/payroll").await.ok();
    let listed = city.get("member", "/v1/trash").await.ok();
    assert_eq!(listed["items"][0]["volumes"][0]["name"], "payroll-disk2");
    assert_eq!(listed["items"][1], Value::Null);
    city.post("member", "/v1/trash/payroll/restore", json!({})).await.ok();
    let restored = city.get("member", "/v1/vms/payroll").await.ok();
    assert_eq!((&restored["id"], &restored["volumes"]), (&imported["vm"]["id"], &imported["vm"]["volumes"]));

    city.delete("member", "/v1/vms/payroll").await.ok();
    city.delete("member", "/v1/trash/payroll").await.ok();
    assert_eq!(city.get("member", "/v1/trash").await.ok()["items"], json!([]));
    assert!(volumes(&city).await.is_empty());
}

#[tokio::test]
async fn a_restore_takes_all_remaining_disks_or_none() {
    let city = FakeCity::new().await;
    let mut order = order("tax", 1);
    order["disks"] = json!(vec![json!({ "size_mib": 8 }); 4]);
    city.post("member", "/v1/vm-imports", order).await.ok();
    city.delete("member", "/v1/vms/tax").await.ok();
    city.post("member", "/v1/volumes", json!({ "name": "tax-disk2", "size_mib": 8 })).await.ok();
    city.post("member", "/v1/trash/tax-disk3/restore", json!({})).await.ok();
    city.delete("member", "/v1/trash/tax-disk4").await.ok();

    city.put("admin", "/v1/projects/default/quota", json!({ "disk_mib": 31 })).await.ok();
    city.post("member", "/v1/trash/tax/restore", json!({})).await.problem("quota_exceeded");
    assert_eq!(volumes(&city).await, ["tax-disk2", "tax-disk3"]);
    city.put("admin", "/v1/projects/default/quota", json!({ "disk_mib": 32 })).await.ok();
    city.post("member", "/v1/trash/tax/restore", json!({})).await.ok();
    let vm = city.get("member", "/v1/vms/tax").await.ok();
    let names: Vec<_> = vm["volumes"].as_array().expect("a list").iter().map(|it| &it["name"]).collect();
    assert_eq!(json!(names), json!(["tax", "tax-disk2-2", "tax-disk3"]));
}

#[tokio::test]
async fn the_volumes_are_in_the_order_of_the_disks() {
    let city = FakeCity::new().await;
    let mut order = order("tax", 1);
    order["disks"] = json!(vec![json!({ "size_mib": 1 }); 6]);
    let imported = city.post("member", "/v1/vm-imports", order).await.ok();
    let volumes = imported["vm"]["volumes"].as_array().expect("a list");
    assert!(volumes.len() == 6 && volumes.is_sorted_by_key(|it| it["name"].as_str()), "{volumes:?}");
}

#[tokio::test]
async fn only_an_image_that_was_uploaded_for_an_import_is_deleted() {
    let (city, _) = crate::redundancy::encrypted().await;
    let uploaded = city.image("disk").await;
    city.image("template").await;
    let label = city.by("member", Method::PATCH, &format!("/v1/images/{uploaded}"));
    label.json(json!({ "labels": { "import-source": "0" } })).send().await.ok();

    let mut order = order("payroll", 8);
    order["disks"][1]["image"] = json!("template");
    let notes = city.post("member", "/v1/vm-imports", order).await.ok()["notes"].to_string();
    assert!(notes.contains("image template remains"), "{notes}");

    city.get("member", "/v1/images/template").await.ok();
    city.get("member", "/v1/images/disk").await.problem("not_found");
}

#[tokio::test]
async fn a_descriptor_in_utf16_with_accents_and_a_blank_first_disk_gives_a_usable_vm() {
    let city = FakeCity::new().await;
    let text =
        DESCRIPTOR.replace("Payroll &amp; tax", "Gestão de Águas").replace(r#"ovf:fileRef="file1""#, "");
    let bytes: Vec<u8> = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    let body = json!({ "file_name": "a.ovf", "descriptor_base64": BASE64.encode(&bytes) });
    let vm = &city.post("member", "/v1/vm-imports/descriptor", body).await.ok()["vm"];
    assert_eq!(vm["name"], "Gestao-de-Aguas");
    assert_eq!(vm["disks"][0]["file"]["name"], "data%20disk.vmdk");
}

#[tokio::test]
async fn a_dry_run_finds_taken_names_and_addresses_and_a_small_quota_and_creates_nothing() {
    let city = FakeCity::new().await;
    city.image("disk").await;

    let dry_run = |mut order: Value| {
        order["dry_run"] = json!(true);
        city.post("member", "/v1/vm-imports", order)
    };
    assert_eq!(dry_run(order("payroll", 8)).await.ok()["vm"], Value::Null);
    assert!(volumes(&city).await.is_empty());

    city.put("admin", "/v1/projects/default/quota", json!({ "disk_mib": 100 })).await.ok();
    dry_run(order("payroll", 100)).await.problem("quota_exceeded");
    city.post("member", "/v1/volumes", json!({ "name": "tax-disk2", "size_mib": 1 })).await.ok();
    dry_run(order("tax", 8)).await.problem("name_taken");
    city.post("member", "/v1/vm-imports", order("payroll", 8)).await.ok();
    dry_run(order("payroll", 8)).await.problem("name_taken");
    assert_eq!(dry_run(order("twin", 8)).await.invalid(), ["mac"]);
}

#[tokio::test]
async fn a_refused_volume_takes_the_earlier_ones_with_it() {
    let city = FakeCity::new().await;
    city.image("disk").await;
    city.post("member", "/v1/volumes", json!({ "name": "Payroll-disk2", "size_mib": 1 })).await.ok();
    city.post("member", "/v1/vm-imports", order("payroll", 8)).await.problem("name_taken");
    assert_eq!(volumes(&city).await, ["Payroll-disk2"]);
}

#[tokio::test]
async fn a_descriptor_and_an_upload_are_checked_against_their_digests() {
    let city = FakeCity::new().await;
    let hex = |bytes: &str| HEXLOWER.encode(&Sha256::digest(bytes));
    let manifest = format!("SHA256(a.ovf)= {}\nSHA256(boot.vmdk)= {}\n", hex(DESCRIPTOR), hex("some disk"));
    let read = |text: &str| {
        let body = json!({ "file_name": "a.ovf", "descriptor_base64": BASE64.encode(text.as_bytes()), "manifest": manifest });
        city.post("member", "/v1/vm-imports/descriptor", body)
    };
    read(&DESCRIPTOR.replace("bios", "efi")).await.problem("bad_content");
    let contents = read(DESCRIPTOR).await.ok();
    assert_eq!(contents["vm"]["disks"][0]["file"]["name"], "boot.vmdk");

    let checksum = contents["checksums"]["boot.vmdk"].as_str().expect("a checksum");
    let upload = |bytes: &'static str| {
        let target = format!("/v1/images/{}?name=boot&project=default&checksum={checksum}", Uuid::new_v4());
        city.by("member", Method::PUT, &target)
            .header("content-length", "9")
            .body("application/octet-stream", bytes)
            .send()
    };
    assert_eq!(
        upload("some risk").await.problem("bad_content")["detail"],
        "the file does not match its checksum"
    );
    upload("some disk").await.ok();
}

#[tokio::test]
async fn a_vm_has_its_own_security_group_and_its_clone_gets_a_copy() {
    let city = FakeCity::new().await;
    city.vm("web").await;
    let action = json!({ "action": "add_own_group", "allow": [{ "allow": "tcp:22" }] });
    city.post("member", "/v1/vms/web/actions", action).await.ok();
    let ports = json!([{ "security_groups": ["default", "web"] }]);
    let vm = |name: &str| json!({ "name": name, "flavor": "small", "image": "", "ports": ports });
    city.post("member", "/v1/vm-imports", json!({ "vm": vm("twin"), "disks": [], "clone_of": "web" }))
        .await
        .ok();
    for name in ["web", "twin"] {
        let group = city.get("member", &format!("/v1/security-groups/{name}")).await.ok();
        assert_eq!((&group["vm"]["name"], &group["ports"]), (&json!(name), &json!(1)));
        assert_eq!(group["rules"], json!([{ "allow": "tcp:22" }]));
    }

    city.post("member", "/v1/vm-imports", json!({ "vm": vm("mail"), "disks": [{ "size_mib": 8 }] }))
        .await
        .ok();
    assert_eq!(
        city.get("member", "/v1/security-groups/web").await.ok()["vm"],
        Value::Null,
        "it is shared now"
    );
    for name in ["web", "twin"] {
        city.delete("member", &format!("/v1/vms/{name}")).await.ok();
    }
    city.get("member", "/v1/security-groups/twin").await.problem("not_found");
    assert_eq!(city.get("member", "/v1/security-groups/web").await.ok()["ports"], 1);
}
