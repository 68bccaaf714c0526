//! Tests of access control for the audit log.

use axum::http::Method;
use scp_client::v1::AuditList;
use serde_json::json;

use crate::city::FakeCity;

const ALL: [&str; 8] = ["admin", "operator", "auditor", "manager", "member", "reader", "stranger", "nobody"];

/// Audited actions, each with the users who may read its entry.
const ENTRIES: &[(&str, &[&str])] = &[
    ("found the city", &["admin", "auditor"]),
    ("create keypair ana", &["admin", "auditor", "manager", "member", "reader"]),
    ("create vm web", &["admin", "auditor", "manager", "member", "reader"]),
    ("read console log of vm web", &["admin", "auditor", "manager", "member", "reader"]),
    ("create project other", &["admin", "auditor", "stranger"]),
    ("cordon node n1", &["admin", "operator", "auditor"]),
    ("create user member", &["admin", "auditor", "manager", "member", "reader"]),
    ("create user nobody", &["admin", "auditor", "nobody"]),
];

async fn furnished() -> FakeCity {
    let city = FakeCity::new().await;
    let key = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl";
    city.post("member", "/v1/keypairs", json!({ "name": "ana", "public_key": key })).await.ok();

    let vm = city.vm("web").await;
    city.place(&vm);
    city.get("manager", "/v1/vms/web/console-log").await;
    city.by("operator", Method::POST, "/v1/nodes/n1/cordon").json(json!({})).send().await;
    city
}

async fn read(city: &FakeCity, user: &str, query: &str) -> AuditList {
    let answer = city.get(user, &format!("/v1/audit?limit=1000{query}")).await.ok();
    serde_json::from_value(answer).expect("a list of entries")
}

#[tokio::test]
async fn entries_are_read_by_those_whom_they_concern_and_by_nobody_else() {
    let city = furnished().await;
    for user in ALL {
        let list = read(&city, user, "").await;
        for (what, may) in ENTRIES {
            let sees = list.items.iter().any(|entry| entry.what.split(": ").next() == Some(*what));
            assert_eq!(sees, may.contains(&user), "{what:?} by {user}: {:#?}", list.items);
        }
    }

    let of_object = read(&city, "member", "&object=web").await.items;
    assert!(!of_object.is_empty() && of_object.iter().all(|it| it.what.contains("web")), "{of_object:#?}");
    assert!(read(&city, "stranger", "&object=web").await.items.is_empty());

    let of_project = read(&city, "member", "&project=default").await;
    assert!(of_project.items.iter().all(|it| it.project.as_ref().is_some_and(|it| it.name == "default")));
    city.get("stranger", "/v1/audit?project=default").await.problem("not_found");

    for user in ALL {
        let may = ["admin", "auditor"].contains(&user);
        let status = city.get(user, "/v1/audit/check").await.status;
        assert_eq!(status != 403, may, "{user} looks through the files: {status}");
    }
}

#[tokio::test]
async fn a_list_says_who_asked_for_what_and_how_it_ended() {
    let city = furnished().await;
    let taken = json!({ "name": "ana", "public_key": "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJm" });
    city.post("manager", "/v1/keypairs", taken).await;

    let by_manager = read(&city, "admin", "&user=manager").await;
    assert!(!by_manager.items.is_empty());
    assert!(by_manager.items.iter().all(|entry| entry.who == "manager"), "{by_manager:#?}");

    let newest = city.get("admin", "/v1/audit?limit=2").await.ok();
    let newest: AuditList = serde_json::from_value(newest).expect("a list of entries");
    assert_eq!(newest.items.len(), 2);
    assert!(newest.items[0].index < newest.items[1].index);

    let older = read(&city, "admin", &format!("&before={}", newest.before.expect("there are more"))).await;
    assert!(older.items.iter().all(|entry| entry.index < newest.items[0].index));
    assert_eq!(older.items.len() + 2, read(&city, "admin", "").await.items.len());
}

#[tokio::test]
async fn a_snapshot_is_a_look_into_its_volume() {
    let city = FakeCity::new().await;
    city.post("member", "/v1/volumes", json!({ "name": "archive", "size_mib": 10 })).await.ok();
    let snapshot = format!("/v1/images/{}?name=today&volume=archive", uuid::Uuid::new_v4());
    city.by("admin", Method::PUT, &format!("{snapshot}&project=default")).send().await.ok();
    let list = read(&city, "reader", "").await;
    let look = list.items.iter().find(|entry| entry.what == "read content of volume archive");
    assert_eq!(look.map(|entry| entry.who.as_str()), Some("admin"), "{list:#?}");
}

#[tokio::test]
async fn following_a_log_is_recorded_once_for_each_user_in_ten_minutes() {
    let city = FakeCity::new().await;
    crate::apps::push(&city, "member", "shop", json!({})).await.ok();

    let log = format!("/v1/apps/shop/log?since_us={}", (crate::cluster::BEGINNING + 600_000) * 1000);
    for (user, pause_ms) in [("member", 1000), ("member", 0), ("manager", 600_000), ("member", 0)] {
        city.get(user, &log).await.ok();
        city.cluster.advance_ms(pause_ms);
    }

    let entries = read(&city, "reader", "").await.items;
    let reads = entries.iter().filter(|it| it.what == "read log of app shop");
    assert_eq!(reads.map(|it| it.who.as_str()).collect::<Vec<_>>(), ["member", "manager", "member"]);
}
