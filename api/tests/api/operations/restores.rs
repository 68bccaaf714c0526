//! Tests of the objects that restores and test restores create. `faults.rs` tests interruptions.

use std::{fs, path::Path, time::Duration};

use axum::http::Method;
use scp_model::{
    Actor, Command, Kind, NodeId, ProjectId, Subject, UserId,
    app::{App, status::ReleasePhase},
    backup::{
        saved::SavedSettings,
        target::{DAY_MS, ReportTarget, RepositoryReport, RepositoryTask, TargetReport},
    },
    command::{DeleteProject, EraseProject},
    database::Database,
    operation::OperationPhase,
};
use scp_state::State;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{
    backups::{back_up, serve_fills},
    footprint::footprint,
    jobs::FakeJobs,
    kinds::{DATABASE_PASSWORD, add_services, with_working_services},
};
use crate::{
    apps::push,
    city::{DEFAULT, FakeCity, name},
    two_people::{RULE, approve, opened},
};

pub(super) const RESTORE: &str = "/v1/backups/restore";

fn working_once_published(state: &mut State, node: NodeId) {
    if state.operations.running.values().any(|it| it.is_published) {
        with_working_services(state, node);
    }
}

/// A city with the stopped application `shop`, which has a live release, a share and a database.
pub(super) async fn with_shop() -> FakeCity {
    let city = add_services(FakeCity::new().await, &FakeJobs::new(1)).await;
    let settings = json!({
        "running": false, "env": { "TOKEN": "s3cret" }, "add_routes": ["shop.example.org"],
        "cron": { "cleanup": { "schedule": "0 2 * * *", "command": "true" } },
        "mounts": [{ "path": "uploads", "share": "files" }],
        "bind": [{ "database": "ledger", "user": "ledger", "schema": "ledger", "password": DATABASE_PASSWORD }],
    });
    push(&city, "member", "shop", settings).await.ok();

    let mut state = city.cluster.snapshot();
    let id = *state.apps.statuses.keys().next().expect("the shop");
    let status = std::sync::Arc::make_mut(state.apps.statuses.get_mut(&id).expect("the shop"));
    status.live = status.next.take();
    status.releases.values_mut().for_each(|it| it.phase = ReleasePhase::Live);
    city.cluster.reset(state);
    city.cluster.seen_as.get_or_init(|| working_once_published);
    tokio::spawn(serve_fills(city.cluster.clone()));
    city
}

/// Runs a restore to its end, and returns its operation.
pub(super) async fn restore(city: &FakeCity, user: &str, request: Value) -> Value {
    let started = city.post(user, RESTORE, request).await.expect(202);
    sleep(Duration::from_secs(8)).await;
    city.get(user, &format!("/v1/operations/{}", started["id"].as_str().expect("an id"))).await.ok()
}

async fn approve_restore(city: &FakeCity, request: &Value) {
    let number = opened(city.post("admin", RESTORE, request.clone()).await);
    for user in ["manager", "auditor"] {
        approve(city, user, &number).await.ok();
    }
}

fn settings(city: &FakeCity) -> Value {
    json!(city.cluster.snapshot().saved_settings(DEFAULT))
}

#[tokio::test(start_paused = true)]
async fn a_copy_of_an_application_has_its_own_data_and_no_host_name_or_running_job_of_its_original() {
    let city = with_shop().await;
    back_up(&city.cluster);

    let refused =
        city.post("member", RESTORE, json!({ "kind": "app", "name": "shop" })).await.problem("name_taken");
    assert!(refused.to_string().contains("restore app shop --as"), "{refused}");

    let request = json!({ "kind": "app", "name": "shop", "as": "old" });
    let done = restore(&city, "member", request.clone()).await;
    assert_eq!(done["report"]["result"]["name"], "old", "{done}");
    let last_note = done["report"]["notes"].as_array().and_then(|notes| notes.last()).expect("it has notes");
    assert!(last_note.to_string().contains("Restored services that work"), "{done}");

    let state = city.cluster.snapshot();
    let id = |kind, name: &str| state.find_resource(kind, Some(DEFAULT), name).expect("it was restored").id;
    let copy = state.app(id(Kind::App, "old")).expect("it was restored");
    let App { template, site, cron, .. } = copy.spec;
    let binding = template.databases.values().next().expect("it is bound");
    assert_eq!((binding.database, binding.schema.as_str()), (id(Kind::Database, "old-ledger"), "ledger"));
    assert!(binding.former_hosts.iter().any(|it| it == "ledger.db"));

    let is_blocked = |name: &str| {
        let database = state.spec_of::<Database>(id(Kind::Database, name)).expect("it exists");
        binding.former_hosts.contains(&database.addresses.first().expect("an address").to_string())
    };

    assert!(is_blocked("ledger") && !is_blocked("old-ledger"));
    assert!(template.shares().eq([id(Kind::Volume, "old-files")]) && site.routes.is_empty());
    assert!(cron.len() == 1 && state.is_quiet(Subject::Resource(copy.resource.key())));
    assert_eq!((copy.status.live, copy.status.next), (Some(1), None));
    assert!(!format!("{:?}", city.cluster.audit.lock().expect("no panic")).contains("s3cret"));
    assert_eq!(restore(&city, "member", request).await["error"]["code"], "name_taken");
}

#[tokio::test(start_paused = true)]
async fn a_deleted_project_returns_with_all_settings_and_its_two_person_rule_or_not_at_all() {
    let city = with_shop().await;
    city.put("member", "/v1/databases/ledger/protection", json!({ "protected": true })).await.ok();
    back_up(&city.cluster);
    // Add the two-person rule after the backup, so that the backup lacks it.
    city.put("manager", RULE, json!({ "approvers": ["manager", "auditor"] })).await.ok();
    let (saved, request) = (settings(&city), json!({ "kind": "project", "name": "default" }));
    city.post("admin", RESTORE, request.clone()).await.problem("approval_needed");
    let approvers = std::mem::take(&mut city.cluster.state.lock().expect("no panic").tenancy.approvers);
    city.put("member", "/v1/databases/ledger/protection", json!({ "protected": false })).await.ok();
    for path in ["apps/shop", "databases/ledger", "volumes/files"] {
        city.delete("admin", &format!("/v1/{path}?purge=true")).await.ok();
    }
    let mut state = city.cluster.snapshot();
    state.tenancy.approvers = approvers;
    let deletion = Command::DeleteProject(DeleteProject { id: DEFAULT });
    state.rehearse(Actor::Local(city.cluster.node), &deletion).expect("the project is empty");
    city.cluster.reset(state);

    opened(city.post("admin", "/v1/backups/forget", request.clone()).await);
    opened(city.post("admin", "/v1/backup-targets/nas/password", json!({})).await);
    let rule = format!("/v1/two-person-rule?project={DEFAULT}");
    opened(city.put("admin", &rule, json!({ "approvers": [] })).await);
    approve_restore(&city, &request).await;
    *city.cluster.is_disk_full.lock().expect("no panic") = true;
    assert_eq!(restore(&city, "admin", request.clone()).await["error"]["code"], "disk_full");
    assert_eq!(settings(&city)["objects"], json!([]));
    *city.cluster.is_disk_full.lock().expect("no panic") = false;
    approve_restore(&city, &request).await;
    let done = restore(&city, "admin", request).await;
    assert_eq!(done["phase"], "succeeded", "{done}");
    assert_eq!(settings(&city), saved);
}

#[tokio::test(start_paused = true)]
async fn the_leader_proves_a_backup_once_whatever_the_quota_and_leaves_nothing() {
    let (city, jobs) = (FakeCity::new().await, FakeJobs::new(1));
    city.post("member", "/v1/volumes", json!({ "name": "data", "size_mib": 10 })).await.ok();
    back_up(&city.cluster);
    city.cluster.state.lock().expect("no panic").tenancy.resource_quotas.insert((DEFAULT, Kind::Volume), 1);

    let before = footprint(&city.cluster, &jobs);
    city.cluster.advance_ms(2 * DAY_MS);
    tokio::spawn(serve_fills(city.cluster.clone()));
    tokio::spawn(jobs.api(&city.cluster).run_operations(Default::default()));
    sleep(Duration::from_secs(1000)).await;

    let state = city.cluster.snapshot();
    assert_eq!(
        Vec::from_iter(state.operations.all().map(|it| it.phase.clone())),
        [OperationPhase::Succeeded]
    );

    let objects = state.backups.repositories.values().flat_map(|it| it.objects.iter());
    assert_eq!(
        objects.filter(|(it, status)| matches!(it, Subject::Resource(_)) && status.proof.is_some()).count(),
        1
    );
    assert_eq!(footprint(&city.cluster, &jobs), before);
}

#[tokio::test(start_paused = true)]
async fn an_erasure_cancels_the_copy_of_its_project() {
    let city = add_services(FakeCity::new().await, &FakeJobs::new(1)).await;
    back_up(&city.cluster);
    let has_copy = || city.cluster.snapshot().tenancy.projects.values().any(|it| it.name.as_str() == "copy");

    // `serve_fills` is not running, so the volumes get no replicas and the restore keeps waiting.
    let waiting =
        restore(&city, "admin", json!({ "kind": "project", "name": "default", "as": "copy" })).await;
    assert!(waiting["phase"] == "running" && has_copy(), "{waiting}");

    city.cluster.must(Command::EraseProject(EraseProject { id: DEFAULT }));
    assert!(city.cluster.snapshot().operations.running.is_empty() && !has_copy());
}

#[tokio::test(start_paused = true)]
async fn a_rebuilt_city_denies_no_backup_before_it_has_listed_them() {
    let city = FakeCity::new().await;
    back_up(&city.cluster);
    let nas = name("nas");
    let mut state = city.cluster.snapshot();
    let access = state.backups.targets[&nas].access.clone();
    state.expect_recovery(&nas, access, Some(scp_model::Timestamp(0))).expect("the target exists");
    city.cluster.reset(state);

    let request = json!({ "kind": "project", "name": "later" });
    city.post("admin", RESTORE, request.clone()).await.problem("wrong_state");

    let mut state = city.cluster.snapshot();
    let now = state.time;
    for key in state.repositories_of(&nas) {
        let status = &mut state.backups.repositories.entry(key).or_default().status;
        status.done_at.insert(RepositoryTask::Index, now);
    }
    city.cluster.reset(state);
    city.post("admin", RESTORE, request).await.problem("not_found");

    // All backups of this project are later than the time to which the city was rebuilt.
    let request = json!({ "kind": "project", "name": "default", "as": "copy" });
    city.post("admin", RESTORE, request).await.expect(202);
}

#[tokio::test]
async fn a_project_that_a_rebuild_discovers_has_its_two_person_rule_before_its_restore() {
    let city = FakeCity::new().await;
    back_up(&city.cluster);

    let (node, project) = (city.cluster.node, ProjectId::from_u128(99));
    let known =
        ["manager", "auditor"].map(|it| city.cluster.snapshot().find_user(it).expect("the user exists").id);
    let orphan = ProjectId::from_u128(98);
    for (project, users) in [(project, &known[..]), (orphan, &known[..1])] {
        let approvers = Some(users.iter().copied().chain([UserId::from_u128(0xdead)]).collect());
        let found = RepositoryReport::Discovered { sealed_password: String::new(), approvers };
        let report = TargetReport::Repository(Some(project), found);
        let report = ReportTarget { node, target: name("nas"), identity: "nas".into(), report };
        let answer = city.cluster.apply_as(Actor::Node(node), Command::ReportTarget(Box::new(report)));
        answer.result.expect("the project is unknown");
    }

    let state = city.cluster.snapshot();
    assert!(state.access_need(project).is_some());
    assert!(state.access_need(orphan).is_none(), "nobody could approve its restore");
    assert_eq!(state.tenancy.approvers[&Some(project)].len(), known.len());

    let rule = format!("/v1/two-person-rule?project={project}");
    opened(city.put("admin", &rule, json!({ "approvers": [] })).await);
}

/// Creates a city with a backup of a volume that was cloned from another project's image. Both the volume and
/// the image have since been deleted. Also returns that other project's data rules.
async fn with_backup_of_foreign_data() -> (FakeCity, Value) {
    let city = with_shop().await;
    let image = uuid::Uuid::new_v4().to_string();
    let target = format!("/v1/images/{image}?name=scans&project=other&visibility=public");
    let upload = city.by("admin", Method::PUT, &target).header("content-length", "4");
    upload.body("application/octet-stream", "disk").send().await.ok();
    city.post("member", "/v1/volumes", json!({ "name": "maps", "image": image, "size_mib": 10 })).await.ok();

    let target = format!("/v1/images/{image}/settings");
    city.by("admin", Method::PATCH, &target).json(json!({ "visibility": "private" })).send().await.ok();

    let rules = json!({ "classes": ["personal"], "policy": ["personal:home"] });
    city.put("admin", "/v1/projects/other/data-rules", rules.clone()).await.ok();
    back_up(&city.cluster);

    let done = restore(&city, "member", json!({ "kind": "volume", "name": "maps", "as": "old" })).await;
    assert_eq!(done["error"]["code"], "data_forbidden", "{done}");

    city.delete("admin", "/v1/volumes/maps?purge=true").await.ok();
    city.delete("admin", &format!("/v1/images/{image}")).await.ok();
    (city, rules)
}

#[tokio::test(start_paused = true)]
async fn a_lost_project_inherits_the_policy_of_an_image_that_it_cannot_use() {
    let (city, _) = with_backup_of_foreign_data().await;
    for path in ["apps/shop", "databases/ledger", "volumes/files"] {
        city.delete("admin", &format!("/v1/{path}?purge=true")).await.ok();
    }
    city.cluster.must(Command::DeleteProject(DeleteProject { id: DEFAULT }));

    let done = restore(&city, "admin", json!({ "kind": "project", "name": "default" })).await;
    assert_eq!(done["phase"], "succeeded", "{done}");

    let state = city.cluster.snapshot();
    let rules = state.residency.projects[&DEFAULT].all().last().expect("the project has rules");
    assert_eq!(rules.class().word(), "personal");
    assert!(rules.policy.clauses.contains(&"personal:home".parse().expect("a clause")), "{rules:?}");
}

#[tokio::test(start_paused = true)]
async fn a_restore_keeps_the_policy_of_an_image_that_is_unshared_or_deleted() {
    let (city, rules) = with_backup_of_foreign_data().await;
    let project = json!({ "kind": "project", "name": "default" });
    let done = restore(&city, "admin", project.clone()).await;
    assert_eq!(done["error"]["code"], "data_forbidden", "{done}");

    city.put("admin", "/v1/projects/default/data-rules", rules).await.ok();
    let done = restore(&city, "admin", project).await;
    assert_eq!(done["phase"], "succeeded", "{done}");

    let listed = city.get("admin", "/v1/where?project=other").await.ok().to_string();
    assert!(listed.contains("copied into the project default"), "{listed}");
}

/// Whether `new` contains every field and value of `old`. `new` may have additional fields.
fn covers(new: &Value, old: &Value) -> bool {
    match old {
        Value::Object(fields) => {
            fields.iter().all(|(key, old)| new.get(key).is_some_and(|new| covers(new, old)))
        }
        Value::Array(items) => items.iter().enumerate().all(|(at, old)| covers(&new[at], old)),
        _ => new == old,
    }
}

/// Checks that the golden file of backed-up settings still parses. The first run for a format version writes
/// that file, which must never change afterwards.
#[tokio::test]
async fn stored_settings_stay_readable() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/api/operations/settings-1.json");
    if !path.exists() {
        let city = with_shop().await;
        city.image("debian").await;
        city.vm("web").await;
        fs::write(&path, format!("{}\n", settings(&city))).expect("the folder is writable");
    }

    let text = fs::read_to_string(path).expect("the file exists");
    let read: SavedSettings = serde_json::from_str(&text).expect("a field was renamed, or has no default");
    assert!(covers(&json!(read), &serde_json::from_str(&text).expect("it is JSON")), "a field was renamed");
}

#[tokio::test(start_paused = true)]
async fn a_backup_does_not_take_the_name_of_a_newer_copy_in_the_trash() {
    let city = with_shop().await;
    back_up(&city.cluster);
    city.delete("member", "/v1/apps/shop").await.ok();
    let refused =
        city.post("member", RESTORE, json!({ "kind": "app", "name": "shop" })).await.problem("wrong_state");
    assert!(refused["remedy"].to_string().contains("scpctl trash restore"), "{refused}");
    assert_eq!(city.get("member", "/v1/backups?name=shop").await.ok()["items"][0]["in_trash"], true);
}

#[tokio::test(start_paused = true)]
async fn the_backups_of_a_database_name_its_newer_copy_in_the_trash() {
    let city = add_services(FakeCity::new().await, &FakeJobs::new(1)).await;
    back_up(&city.cluster);
    let in_trash =
        async || city.get("member", "/v1/backups?name=ledger").await.ok()["items"][0]["in_trash"].clone();
    assert_ne!(in_trash().await, true);
    city.delete("member", "/v1/databases/ledger").await.ok();
    assert_eq!(in_trash().await, true);
}
