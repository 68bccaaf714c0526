//! Tests of volume disks: who may add a disk, and how it is reported.

use std::collections::BTreeMap;

use scp_backend::Consensus;
use scp_model::{
    Actor, Command, Digest, DiskId, PublicKey, Report,
    app::settings::AppSupport,
    encryption::keys::{Dealing, Wrapped},
    fact::ReportBatch,
    node::disk::DiskSeen,
};
use serde_json::{Value, json};

use crate::city::FakeCity;

const DISKS: &str = "/v1/nodes/n1/disks";

/// Reports the disk's health as its node would.
fn report(city: &FakeCity, disk: &Value, fault: Option<&str>) {
    let id: DiskId = disk["id"].as_str().and_then(|id| id.parse().ok()).expect("an id");
    let seen = DiskSeen { name: "ata-WDC_2".into(), size_mib: 1 << 20, fault: fault.map(Into::into) };
    let (node, reports) = (city.cluster.node(), vec![Report::Disks(BTreeMap::from([(id, seen)]))]);
    let _ = city.cluster.apply_as(Actor::Node(node), Command::Report(ReportBatch { node, reports }));
}

#[tokio::test]
async fn an_administrator_adds_an_unused_disk_and_sees_it_with_all_others() {
    let city = FakeCity::new().await;
    let devices = city.get("admin", "/v1/nodes/n1/devices").await.ok();
    assert_eq!(devices["items"][0]["in_use"], "is the system disk");
    assert_eq!(devices["items"][1]["in_use"], Value::Null);
    let before = city.get("admin", "/v1/nodes/n1").await.ok();

    city.post("manager", DISKS, json!({ "device": "/dev/sdb" })).await.problem("forbidden");
    city.post("auditor", DISKS, json!({ "device": "/dev/sdb" })).await.problem("forbidden");
    city.post("admin", DISKS, json!({ "device": "/dev/sda" })).await.problem("wrong_state");
    let disk = city.post("admin", DISKS, json!({ "device": "/dev/sdb" })).await.ok();
    assert_eq!((&disk["phase"], &disk["size_mib"]), (&json!("in_use"), &json!(1 << 20)));
    let all = city.get("auditor", "/v1/disks").await.ok();
    let names: Vec<&Value> = all["items"].as_array().expect("a list").iter().map(|it| &it["name"]).collect();
    assert_eq!(names, ["system disk", "ata-WDC_2"]);
    let after = city.get("admin", "/v1/nodes/n1").await.ok();
    let offered = |node: &Value| node["offered"]["disk_mib"].as_u64().expect("a number");
    assert_eq!(offered(&after), offered(&before) + (1 << 20));

    report(&city, &disk, Some("it is missing"));
    let status = city.get("admin", "/v1/status").await.ok();
    let warnings = status["warnings"].as_array().expect("a list");
    let warning = warnings.iter().find(|it| it["code"] == "disk_faulty").expect("it is told");
    assert!(warning["message"].as_str().is_some_and(|it| it.contains("ata-WDC_2 of n1")), "{warning}");
    let removed = city.delete("admin", &format!("{DISKS}/ata-WDC_2")).await;
    assert_eq!(removed.ok()["phase"], "faulty");
    let missing = city.delete("admin", &format!("{DISKS}/ata-WDC_3")).await;
    missing.problem("not_found");
}

/// Gives the city a secret for encryption.
pub fn deal_secret(city: &FakeCity) {
    let dealing = Dealing {
        generation: 1,
        check: Digest([1; 32]),
        threshold: 1,
        holders: [(city.cluster.node, Digest([2; 32]))].into(),
        recovery_key: PublicKey([3; 32]),
        sealed: Wrapped::default(),
        former: BTreeMap::new(),
    };

    std::sync::Arc::make_mut(&mut city.cluster.state.lock().expect("no panic").keys)
        .dealing
        .get_or_insert(dealing);
}

/// Meets the requirements of iSCSI exports: tgt on the node, and a secret for the city.
pub fn allow_exports(city: &FakeCity) {
    deal_secret(city);
    let (node, support) = (city.cluster.node(), AppSupport { serves_iscsi: true, ..AppSupport::default() });
    let reports = vec![Report::AppSupport(support)];
    city.cluster
        .apply_as(Actor::Node(node), Command::Report(ReportBatch { node, reports }))
        .result
        .expect("a report");
}

#[tokio::test]
async fn a_lun_is_on_a_san_and_its_password_is_in_no_response() {
    let city = FakeCity::new().await;
    let (lun, password) = ("iscsi://192.0.2.9/iqn.2001-04.org.example:a/1", "swordfish-swordfish");
    let chap = json!({ "user": "n1", "password": password });
    for invalid in [
        json!({}),
        json!({ "device": format!("iscsi://n1%{password}@192.0.2.9/iqn.a/1") }),
        json!({ "device": lun, "chap": { "user": "n1", "password": format!("{password}\nnode.startup = automatic") } }),
        json!({ "device": "/dev/sdb", "chap": chap }),
        json!({ "device": lun, "lvm": { "group": "spare", "size_mib": 20_480 } }),
        json!({ "lvm": { "group": "--all", "size_mib": 20_480 } }),
        json!({ "lvm": { "group": "spare", "size_mib": 100 } }),
    ] {
        let problem = city.post("admin", DISKS, invalid).await.problem("invalid");
        assert!(!format!("{problem:?}").contains(password), "{problem:?}");
    }

    let disk = city.post("admin", DISKS, json!({ "device": lun, "chap": chap })).await.ok();
    assert_eq!(disk["san"], "default");
    assert!(!format!("{disk} {:?}", city.cluster.snapshot()).contains(password));
}
