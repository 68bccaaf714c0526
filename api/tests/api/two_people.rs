//! Tests of the two-person rule and of erasure, through `/v1` and OpenStack's API.

use axum::http::Method;
use scp_backend::Consensus;
use scp_client::v1;
use scp_model::{
    Actor, Command, Report,
    command::{MarkNodeDown, RemoveNode},
    fact::ReportBatch,
    node::Evidence,
};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::{
    ask::Reply,
    city::{FakeCity, PASSWORD},
};

pub const RULE: &str = "/v1/two-person-rule?project=default";
const LOG: &str = "/v1/vms/web/console-log";
const ERASE: &str = "/v1/projects/default/erase";
const HOUR_MS: u64 = 3_600_000;

/// Creates a city whose project `default` has a VM and a two-person rule, with the users `manager` and `auditor` as approvers.
async fn guarded() -> FakeCity {
    let city = FakeCity::new().await;
    city.place(&city.vm("web").await);
    city.put("manager", RULE, json!({ "approvers": ["manager", "auditor"] })).await.ok();
    city
}

/// Extracts the number of the new approval request from an `approval_needed` error.
#[track_caller]
pub fn opened(reply: Reply) -> String {
    let problem = reply.problem("approval_needed");
    let remedy = problem["remedy"].as_str().expect("a remedy");
    remedy.split_once("scpctl approval approve ").expect("the command for approvers").1.to_owned()
}

#[track_caller]
fn served(reply: Reply) {
    assert!(reply.status.is_success(), "{:?}", reply.bytes);
}

pub async fn approve(city: &FakeCity, user: &str, number: &str) -> Reply {
    city.by(user, Method::POST, &format!("/v1/approvals/{number}/approve")).send().await
}

async fn erase(city: &FakeCity, user: &str) -> Reply {
    city.by(user, Method::POST, ERASE).send().await
}

async fn erasure(city: &FakeCity, user: &str) -> v1::ProjectErasure {
    serde_json::from_value(city.get(user, "/v1/erasures/default").await.ok()).expect("an erasure")
}

#[tokio::test]
async fn an_administrator_reads_a_guarded_project_only_after_two_approvers_agree() {
    let city = guarded().await;
    served(city.get("member", LOG).await);

    let number = opened(city.get("admin", LOG).await);
    assert_eq!(opened(city.get("admin", LOG).await), number, "a repetition opens no other request");
    assert_ne!(opened(city.ask(Method::GET, LOG).local().send().await), number, "root has its own");
    assert_eq!(city.get("stranger", "/v1/approvals").await.ok()["items"], json!([]));

    approve(&city, "stranger", &number).await.problem("not_found");
    approve(&city, "admin", &number).await.problem("forbidden");
    approve(&city, "member", &number).await.problem("forbidden");
    assert_eq!(approve(&city, "manager", &number).await.ok()["status"], "waiting");

    opened(city.get("admin", LOG).await);
    assert_eq!(approve(&city, "auditor", &number).await.ok()["status"], "approved");

    served(city.get("admin", LOG).await);
    served(city.delete("manager", &format!("/v1/approvals/{number}")).await);
    assert_ne!(opened(city.get("admin", LOG).await), number);
}

#[tokio::test]
async fn the_rule_holds_without_a_quorum_and_for_reads_that_are_not_audited() {
    let city = guarded().await;
    let chunk =
        format!("/v1/images/debian/pieces/{}", data_encoding::HEXLOWER.encode(&Sha256::digest("some disk")));
    served(city.get("member", &chunk).await);
    opened(city.get("admin", &chunk).await);
    city.cluster.set_quorum(false);

    let stale = format!("{LOG}?consistency=stale");
    served(city.get("member", &stale).await);
    city.get("admin", &stale).await.problem("approval_needed");
}

#[tokio::test]
async fn one_administrator_cannot_become_the_second_person() {
    let city = guarded().await;
    let password = json!({ "password": "a password of the thief" });
    opened(city.put("admin", "/v1/users/manager/password", password.clone()).await);
    opened(city.put("admin", "/v1/users/member/password", password.clone()).await);
    opened(city.post("admin", "/v1/api-tokens", json!({ "name": "stolen", "user": "auditor" })).await);
    opened(city.put("admin", "/v1/users/admin/grants/default", json!({ "role": "member" })).await);
    opened(city.put("admin", RULE, json!({ "approvers": ["admin", "nobody"] })).await);
    let number = opened(city.put("admin", RULE, json!({ "approvers": [] })).await);
    city.put("admin", "/v1/users/nobody/password", password).await.ok();

    let token = city.post("manager", "/v1/api-tokens", json!({ "name": "own" })).await.ok();
    let bearer = format!("Bearer {}", token["token"].as_str().expect("a secret"));
    let by_token =
        city.ask(Method::POST, &format!("/v1/approvals/{number}/approve")).header("authorization", &bearer);
    by_token.send().await.problem("forbidden");
    city.ask(Method::POST, &format!("/v1/approvals/{number}/approve"))
        .local()
        .send()
        .await
        .problem("forbidden");
    city.login("manager", PASSWORD).await.ok();
}

#[tokio::test]
async fn openstack_obeys_the_rule_and_names_the_request() {
    let city = guarded().await;
    let (admin, state) = (city.openstack("admin").await, city.cluster.snapshot());
    let id = |name: &str| state.find_user(name).expect("a user").id.0.simple().to_string();
    let vm = state.compute.vms.keys().next().expect("a VM");
    crate::openstack_compute::settle(&city, &vm.to_string());

    let action = format!("/compute/v2.1/servers/{vm}/action");
    let project = crate::openstack::hex(crate::city::DEFAULT);

    let roles = admin.get("/identity/v3/roles?name=member").await.expect(200);
    let role = roles["roles"][0]["id"].as_str().expect("a role");
    let replies = [
        admin.post(&action, json!({ "os-getConsoleOutput": {} })).await,
        admin.post(&action, json!({ "createImage": { "name": "copy" } })).await,
        admin
            .patch(
                &format!("/identity/v3/users/{}", id("manager")),
                json!({ "user": { "password": "a password of the thief" } }),
            )
            .await,
        admin
            .put(&format!("/identity/v3/projects/{project}/users/{}/roles/{role}", id("nobody")), Value::Null)
            .await,
        admin.delete(&format!("/compute/v2.1/servers/{vm}")).await,
    ];

    for reply in replies {
        let text = reply.expect(403).to_string();
        assert!(text.contains("two approvers must agree") && text.contains("is open"), "{text}");
    }
}

#[tokio::test]
async fn emergency_access_ends_and_the_project_is_warned_until_an_approver_closes_it() {
    let city = guarded().await;
    let request = json!({ "project": "default", "reason": "the portal is down", "emergency_s": 60 });
    city.post("operator", "/v1/approvals", request.clone()).await.problem("forbidden");
    let too_long = json!({ "project": "default", "reason": "a", "emergency_s": 5 * HOUR_MS / 1000 });
    city.post("admin", "/v1/approvals", too_long).await.invalid();
    let access =
        format!("/v1/approvals/{}", city.post("admin", "/v1/approvals", request).await.ok()["number"]);
    served(city.get("admin", LOG).await);
    opened(erase(&city, "admin").await);
    city.cluster.advance_ms(61_000);
    opened(city.get("admin", LOG).await);
    served(city.delete("admin", &access).await);

    let is_warned = async |user| {
        city.get(user, "/v1/status").await.ok()["warnings"].to_string().contains("the portal is down")
    };
    assert!(is_warned("reader").await && is_warned("admin").await && !is_warned("stranger").await);
    assert!(city.get("reader", "/v1/events").await.ok().to_string().contains("emergency_access"));
    served(city.delete("manager", &access).await);
    assert!(is_warned("reader").await, "no approver hides it within the first hour");
    city.cluster.advance_ms(HOUR_MS);
    served(city.delete("manager", &access).await);
    assert!(!is_warned("reader").await);
}

#[tokio::test]
async fn a_certificate_calls_erased_only_what_a_server_has_confirmed() {
    let city = FakeCity::new().await;
    let second = city.add_node("second");
    let (image, first) = (city.image("scans").await.parse().expect("an id"), city.cluster.node());
    let report = |node, report| {
        let batch = Command::Report(ReportBatch { node, reports: vec![report] });
        city.cluster.apply_as(Actor::Node(node), batch).result.expect("it is a fact");
    };
    report(second, Report::ImageHeld { image });
    erase(&city, "member").await.problem("forbidden");
    erase(&city, "manager").await.ok();
    let copies = |it: &v1::ProjectErasure| {
        it.left.iter().filter(|it| it.kind == "image_copy").map(|it| it.place.clone()).collect::<Vec<_>>()
    };
    let started = erasure(&city, "manager").await;
    assert!(
        started.removed_at.is_some() && started.erased.is_empty() && copies(&started).len() == 2,
        "{started:?}"
    );

    report(first, Report::ImageGone { image });
    let evidence = Evidence { leader_silence_ms: 2500, observers: Vec::new() };
    city.cluster.must(Command::MarkNodeDown(MarkNodeDown { node: second, evidence }));
    city.cluster.must(Command::RemoveNode(RemoveNode { node: second, force: true }));
    let ended = erasure(&city, "auditor").await;
    assert_eq!(ended.erased.iter().map(|it| it.place.as_str()).collect::<Vec<_>>(), ["on n1"]);
    assert_eq!(copies(&ended), ["left behind on the former server second"]);
    for kind in ["city_log", "state_backups", "raft_log", "audit_log"] {
        assert!(ended.left.iter().any(|it| it.kind == kind), "{kind}: {ended:?}");
    }
    let end_of = |kind: &str| ended.left.iter().find(|it| it.kind == kind).and_then(|it| it.expected_end);
    assert_eq!(end_of("state_backups"), None, "a quiet city writes no backups that would replace them");
    let kept_ms = end_of("audit_log").zip(ended.removed_at).map(|(end, removed)| end.0.since_ms(removed.0));
    assert_eq!(kept_ms, Some(430 * 24 * HOUR_MS), "a file is removed with its last entry");
    city.get("member", "/v1/erasures/default").await.problem("not_found");
    city.get("admin", "/v1/projects/default").await.problem("not_found");
}

#[tokio::test]
async fn a_manager_erases_backups_only_with_a_second_person() {
    let city = FakeCity::new().await;
    let schedule = json!({ "name": "nightly", "project": "default", "folder": "/mnt/backup" });
    city.post("admin", "/v1/backup-schedules", schedule).await.ok();
    erase(&city, "manager").await.problem("forbidden");
    city.put("manager", RULE, json!({ "approvers": ["manager", "auditor"] })).await.ok();

    let number = opened(erase(&city, "manager").await);
    approve(&city, "auditor", &number).await.ok();
    erase(&city, "manager").await.ok();

    let waiting = erasure(&city, "reader").await;
    assert_eq!((waiting.removed_at, waiting.approved_by.len()), (None, 2));
    assert!(waiting.left.iter().any(|it| it.place == "in /mnt/backup" && it.in_progress), "{waiting:?}");

    city.post("member", "/v1/volumes", json!({ "name": "late", "size_mib": 10 }))
        .await
        .problem("wrong_state");
}
