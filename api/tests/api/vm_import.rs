//! The import of a VM: its dry run, its repeat, and the checksums of its files.

use axum::http::Method;
use data_encoding::{BASE64, HEXLOWER};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use uuid::Uuid;

use crate::city::City;

const DESCRIPTOR: &str = include_str!("../../../cli/tests/inputs/files/ovf/vmware.ovf");

fn order(name: &str, second_mib: u64) -> Value {
    let vm =
        json!({ "name": name, "flavor": "small", "image": "", "ports": [{ "mac": "00:50:56:00:00:01" }] });
    json!({ "vm": vm, "disks": [{ "size_mib": 0, "image": "disk" }, { "size_mib": second_mib }] })
}

async fn volumes(city: &City) -> Vec<String> {
    let list = city.get("member", "/v1/volumes").await.ok();
    let items = list["items"].as_array().expect("a list").iter();
    let mut names: Vec<String> = items.map(|it| it["name"].as_str().expect("a name").into()).collect();
    names.sort();
    names
}

#[tokio::test]
async fn an_import_creates_a_vm_once_and_the_vm_does_not_keep_its_image() {
    let city = City::risen().await;
    city.image("disk").await;
    let key = Uuid::now_v7().to_string();
    let import = || city.by("member", Method::POST, "/v1/vm-imports").header("idempotency-key", &key);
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
async fn a_dry_run_finds_taken_names_and_addresses_and_a_small_quota_and_creates_nothing() {
    let city = City::risen().await;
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
    let city = City::risen().await;
    city.image("disk").await;
    city.post("member", "/v1/volumes", json!({ "name": "Payroll-disk2", "size_mib": 1 })).await.ok();
    city.post("member", "/v1/vm-imports", order("payroll", 8)).await.problem("name_taken");
    assert_eq!(volumes(&city).await, ["Payroll-disk2"]);
}

#[tokio::test]
async fn a_descriptor_and_an_upload_are_checked_against_their_digests() {
    let city = City::risen().await;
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
