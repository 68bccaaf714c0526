//! Applications: their secrets stay with the project's members, and their host names with the project.

use std::sync::atomic::{AtomicU32, Ordering};

use axum::http::Method;
use scp_model::{
    Actor, Command, Kind, Report, ResourceKey,
    app::{
        InstanceKey, Runtime,
        order::{InstanceFact, InstanceRun, Load},
        settings::AppSupport,
        status::Job,
    },
    command::{AppStep, DeleteResource, StepApp},
    database::Engine,
    fact::ReportBatch,
    message::Codes,
    node::{Evidence, Liveness},
    texts,
};
use serde_json::{Value, json};
use uuid::Uuid;

use crate::{ask::Reply, city::FakeCity};

/// Uploads a package that differs from all others.
pub async fn package(city: &FakeCity, user: &str) -> String {
    static COUNT: AtomicU32 = AtomicU32::new(0);
    package_of(city, user, &format!("{:04x}", COUNT.fetch_add(1, Ordering::Relaxed))).await
}

/// Uploads a package of four bytes.
pub async fn package_of(city: &FakeCity, user: &str, content: &str) -> String {
    let id = Uuid::new_v4().to_string();
    let upload = city.by(user, Method::PUT, &format!("/v1/packages/{id}?name=shop"));
    upload
        .header("content-length", "4")
        .body("application/octet-stream", content.to_owned())
        .send()
        .await
        .ok();
    id
}

pub async fn push(city: &FakeCity, user: &str, name: &str, mut settings: Value) -> Reply {
    settings["package"] = package_of(city, user, "code").await.into();
    settings["program"] = json!({ "runtime": "static" });
    city.post(user, "/v1/apps", json!({ "name": name, "settings": settings })).await
}

async fn patch(city: &FakeCity, user: &str, target: &str, body: Value) -> Reply {
    city.by(user, Method::PATCH, target).json(body).send().await
}

pub fn report(city: &FakeCity, report: Report) {
    let (node, reports) = (city.cluster.node, vec![report]);
    let answer = city.cluster.apply_as(Actor::Node(node), Command::Report(ReportBatch { node, reports }));
    answer.result.expect("a node may report");
}

/// Simulates the scheduler and a node, so that the only application's next release goes live.
pub fn go_live(city: &FakeCity) {
    let runtimes = [(Runtime::Static, "1".into())].into();
    report(city, Report::AppSupport(AppSupport { runtimes, ..AppSupport::default() }));

    let status = || city.cluster.snapshot().apps.statuses.get_min().cloned().expect("an application");
    let ((app, before), node) = (status(), city.cluster.node);
    let take = |step| {
        let command = Command::StepApp(Box::new(StepApp::new(app, status().1.revision, step)));
        city.cluster.apply_as(Actor::Leader(node), command).result.expect("the step is due");
    };
    take(AppStep::Place { release: before.next.expect("a rollout"), job: Job::Web(0), node });

    let key = InstanceKey { app, epoch: *status().1.instances.keys().last().expect("it was placed") };
    report(city, Report::Instance(InstanceFact { key, run: InstanceRun::Healthy(Load::Low) }));
    take(AppStep::Promote);
}

#[tokio::test]
async fn a_failed_release_and_its_event_have_the_codes_of_their_cause() {
    let city = FakeCity::new().await;
    let runtimes = [(Runtime::Static, "1".into())].into();
    report(&city, Report::AppSupport(AppSupport { runtimes, ..AppSupport::default() }));
    push(&city, "member", "shop", json!({})).await.ok();

    let node = city.cluster.node;
    let status = || city.cluster.snapshot().apps.statuses.get_min().cloned().expect("an application");
    let (app, pushed) = status();
    let place = StepApp::new(app, pushed.revision, AppStep::Place { release: 1, job: Job::Web(0), node });
    let placed = city.cluster.apply_as(Actor::Leader(node), Command::StepApp(Box::new(place)));
    placed.result.expect("the step is due");

    let why = texts::process_exited(&3);
    let key = InstanceKey { app, epoch: *status().1.instances.keys().last().expect("it was placed") };
    let run = InstanceRun::Failed { why: why.clone(), exit_code: Some(3) };
    report(&city, Report::Codes(why.codes()));
    report(&city, Report::Instance(InstanceFact { key, run }));
    report(&city, Report::Codes(Codes::default()));

    let coded = async |target: &str| {
        let request = city.by("member", Method::GET, target).header("x-scp-messages", "coded");
        request.send().await.ok()["coded"].clone()
    };
    let failure = texts::did_not_start(&"web.0", &why);
    let of_app = coded("/v1/apps/shop").await;

    // Only the event has the codes once the application is gone.
    let delete = DeleteResource { key: ResourceKey { kind: Kind::App, id: app } };
    city.cluster.apply_as(Actor::Local(node), Command::DeleteResource(delete)).result.expect("it is unused");
    let of_events = coded("/v1/events").await;

    for found in [of_app, of_events] {
        assert_eq!(found[failure.as_str()]["code"], "did_not_start");
        assert_eq!(found[why.as_str()], json!({ "code": "process_exited", "parameters": { "status": "3" } }));
    }
}

#[tokio::test]
async fn a_server_that_is_down_causes_no_build_of_a_runtime() {
    let city = FakeCity::new().await;
    let runtimes = [(Runtime::Oci, "1".into()), (Runtime::Php, "8.2.7".into())].into();
    report(&city, Report::AppSupport(AppSupport { runtimes, ..AppSupport::default() }));

    let settings = json!({ "package": package(&city, "member").await, "program": { "runtime": "php" } });
    city.post("member", "/v1/apps", json!({ "name": "shop", "settings": settings })).await.ok();

    let (node, mut state) = (city.cluster.node, city.cluster.snapshot());
    let builds = |state: &scp_state::State| {
        (state.apps().filter_map(|app| state.awaited_root(app)).count(), state.roots_due(state.time).len())
    };
    let evidence = Evidence { leader_silence_ms: 2500, observers: Vec::new() };
    state.nodes[&node].liveness = Liveness::Down { since: state.time, evidence };
    assert_eq!(builds(&state), (0, 0));

    state.nodes[&node].app_support.runtimes.remove(&Runtime::Php);
    assert_eq!(builds(&state), (1, 1));
}

/// A city in which every secret contains `s3cret`.
async fn city_with_secrets() -> FakeCity {
    let city = FakeCity::new().await;
    report(&city, Report::Engines([(Engine::Mysql, "10".into())].into()));

    let database = json!({ "name": "ledger", "engine": "mysql", "members": 1, "password": "a long s3cret of the database" });
    let database = city.post("member", "/v1/databases", database).await.ok();
    let bind = json!({ "database": "ledger", "user": database["users"][0], "schema": "ledger", "password": "s3cret-binding" });
    push(&city, "member", "shop", json!({ "env": { "TOKEN": "s3cret-variable" }, "bind": [bind] }))
        .await
        .ok();
    go_live(&city);
    patch(&city, "member", "/v1/apps/shop", json!({ "env": { "TOKEN": "s3cret-second" } })).await.ok();

    // Also send a secret in a request that is refused, because refusals are audited too.
    patch(&city, "member", "/v1/apps/shop", json!({ "env": { "1": "s3cret-refused" } }))
        .await
        .problem("invalid");

    let files = |host: &str| json!({ "chain": host, "key": "s3cret-key" });
    let certificate = json!({ "name": "shop.example.org", "files": files("shop.example.org") });
    city.post("member", "/v1/certificates", certificate).await.ok();

    let settings = json!({
        "wildcard": files("*.apps.internal"),
        "mail_relay": "smtps://town:s3cret-relay@mail.example.org",
        "mail_sender": "noreply@example.org",
        "registries": { "npm": "https://town:s3cret-registry@npm.example.org", "pypi": "https://s3cret-token@pypi.example.org" },
    });
    let answer = patch(&city, "admin", "/v1/app-settings", settings).await.ok().to_string();
    assert!(!answer.contains("s3cret"), "{answer}");

    city
}

#[tokio::test]
async fn a_mirror_of_images_has_no_login_and_a_trusted_ca_is_a_certificate() {
    let city = city_with_secrets().await;
    let path = "/v1/app-settings";
    for url in ["https://town:word@mirror.example.org", "http://mirror.example.org", "https://a.example/b c"]
    {
        let change = json!({ "registries": { "images": url } });
        assert_eq!(patch(&city, "admin", path, change).await.invalid(), ["registries"]);
    }
    for pem in ["no certificate", ""] {
        let change = json!({ "trusted_cas": { "town": pem } });
        assert_eq!(patch(&city, "admin", path, change).await.invalid(), ["trusted_cas"]);
    }

    let change = json!({ "registries": { "images.example.org": "https://mirror.example.org/vendor/" } });
    let settings = patch(&city, "admin", path, change).await.ok();
    assert_eq!(settings["registries"]["images.example.org"], "https://mirror.example.org/vendor");
}

#[tokio::test]
async fn no_answer_event_or_audit_entry_has_a_secret_except_the_variables_for_members() {
    let city = city_with_secrets().await;
    let stored = String::from_utf8_lossy(&city.cluster.snapshot().to_bytes()).into_owned();
    for secret in ["variable", "second", "binding", "key", "relay", "registry"] {
        assert!(stored.contains(&format!("s3cret-{secret}")), "the city has the {secret}");
    }
    for entry in city.cluster.audit.lock().expect("no panic").iter() {
        let bytes = scp_codec::to_payload(&(&entry.proposal, &entry.note)).expect("it encodes");
        assert!(!String::from_utf8_lossy(&bytes).contains("s3cret"), "the files would hold {entry:?}");
    }
    let env = city.get("member", "/v1/apps/shop/env").await.ok();
    assert_eq!(env["env"], json!({ "TOKEN": "s3cret-second" }));
    city.get("reader", "/v1/apps/shop/env").await.problem("forbidden");
    assert_eq!(city.get("reader", "/v1/apps/shop").await.ok()["env"], json!(["TOKEN"]));
    let audit = city.get("reader", "/v1/audit").await.ok().to_string();
    assert!(audit.contains("read variables of app shop"), "{audit}");

    let document = city.get("nobody", "/v1/openapi.json").await.ok();
    let paths = document["paths"].as_object().expect("routes").iter();
    let paths = paths.filter(|(path, item)| item.get("get").is_some() && !path.ends_with("/watch"));
    let mut served = 0;
    for (path, _) in paths {
        for name in ["shop", "ledger", "shop.example.org"] {
            let target = path.replace("{name}", name).replace("{project}", "default").replace(['{', '}'], "");
            for user in ["reader", "auditor", "operator", "stranger"] {
                let reply = city.get(user, &target).await;
                let text = String::from_utf8_lossy(&reply.bytes);
                assert!(!text.contains("s3cret"), "{user} reads {target}: {text}");
                served += usize::from(reply.status.is_success());
            }
        }
    }
    assert!(served > 100, "only {served} requests were served");
}

#[tokio::test]
async fn a_package_is_neither_an_image_nor_another_projects() {
    let city = FakeCity::new().await;
    let id = package(&city, "member").await;
    city.get("reader", &format!("/v1/images/{id}")).await.problem("not_found");

    let digest = city.cluster.snapshot().compute.images.values().next().expect("the package").content.digest;
    city.get("reader", &format!("/v1/images/{id}/pieces/{digest}")).await.problem("not_found");

    let settings = json!({ "package": id, "program": { "runtime": "static" } });
    let theirs = city.post("stranger", "/v1/apps", json!({ "name": "copy", "settings": settings })).await;
    assert_eq!(theirs.invalid(), ["package"]);
}

#[tokio::test]
async fn a_restricted_host_name_needs_an_administrator_once() {
    let city = FakeCity::new().await;
    patch(&city, "admin", "/v1/settings", json!({ "restricts_hosts": true })).await.ok();

    let claim = json!({ "add_routes": ["shop.example.org"] });
    push(&city, "member", "shop", claim.clone()).await.problem("forbidden");
    city.get("member", "/v1/app-capacity?host=shop.example.org").await.problem("forbidden");

    let certificate =
        json!({ "name": "shop.example.org", "files": { "chain": "shop.example.org", "key": "key" } });
    city.post("member", "/v1/certificates", certificate.clone()).await.problem("forbidden");
    push(&city, "member", "shop", json!({})).await.ok();
    patch(&city, "member", "/v1/apps/shop", claim.clone()).await.problem("forbidden");
    patch(&city, "admin", "/v1/apps/shop", claim).await.ok();
    patch(&city, "member", "/v1/apps/shop", json!({ "add_routes": ["shop.example.org/pay"] })).await.ok();
    city.post("member", "/v1/certificates", certificate).await.ok();
}

#[tokio::test]
async fn a_project_cannot_take_the_host_name_of_another() {
    let city = FakeCity::new().await;
    let ours = push(&city, "member", "shop", json!({ "add_routes": ["shop.example.org"] })).await.ok();
    assert_eq!(ours["routes"], json!(["shop.example.org", "shop.apps.internal"]));
    let theirs = push(&city, "stranger", "shop", json!({})).await.ok();
    assert_eq!(theirs["routes"], json!(["shop-other.apps.internal"]));

    for route in
        ["shop.example.org", "SHOP.example.org.", "https://shop.example.org/pay", "shop.apps.internal"]
    {
        let settings = json!({ "add_routes": [route] });
        assert_eq!(
            patch(&city, "stranger", "/v1/apps/shop", settings.clone()).await.invalid(),
            ["host"],
            "{route}"
        );

        let balancer = json!({ "name": "front", "protocol": "http", "settings": settings });
        assert_eq!(
            city.post("stranger", "/v1/load-balancers", balancer).await.invalid(),
            ["host"],
            "{route}"
        );
    }
    let certificate =
        json!({ "name": "shop.example.org", "files": { "chain": "shop.example.org", "key": "key" } });
    assert_eq!(city.post("stranger", "/v1/certificates", certificate).await.invalid(), ["host"]);

    patch(&city, "member", "/v1/apps/shop", json!({ "remove_routes": ["shop.example.org"] })).await.ok();
    patch(&city, "stranger", "/v1/apps/shop", json!({ "add_routes": ["shop.example.org"] })).await.ok();
}

#[tokio::test]
async fn a_rollback_returns_to_the_package_and_the_variables_that_were_live() {
    let city = FakeCity::new().await;
    let first = push(&city, "member", "shop", json!({ "env": { "A": "1" } })).await.ok();
    go_live(&city);

    let rollback = || patch(&city, "member", "/v1/apps/shop", json!({ "rollback": 0 }));
    assert_eq!(rollback().await.invalid(), ["rollback"]);

    let change = json!({ "package": package(&city, "member").await, "env": { "A": "2" } });
    patch(&city, "member", "/v1/apps/shop", change).await.ok();
    go_live(&city);

    let app = rollback().await.ok();
    assert_eq!((&app["package"], &app["next_release"]), (&first["package"], &json!(3)));
    assert_eq!(city.get("member", "/v1/apps/shop/env").await.ok()["env"], json!({ "A": "1" }));

    let task = city.post("member", "/v1/apps/shop/tasks", json!({ "command": "true" })).await.ok();
    assert_eq!((&task["number"], &task["phase"]), (&json!(1), &json!("pending")));
}

#[tokio::test]
async fn only_the_newest_release_is_retried_and_only_after_its_failure() {
    let city = FakeCity::new().await;
    push(&city, "member", "shop", json!({})).await.ok();
    go_live(&city);

    let change = |body: Value| patch(&city, "member", "/v1/apps/shop", body);
    let second = package(&city, "member").await;
    let pushed = change(json!({ "package": second, "env": { "A": "2" }, "memory_mib": 384 })).await.ok();
    assert_eq!(change(json!({ "retry": 2 })).await.invalid(), ["retry"]);

    let node = city.cluster.node;
    let status = || city.cluster.snapshot().apps.statuses.get_min().cloned().expect("an application");
    let (app, before) = status();
    let place = StepApp::new(app, before.revision, AppStep::Place { release: 2, job: Job::Web(0), node });
    let placed = city.cluster.apply_as(Actor::Leader(node), Command::StepApp(Box::new(place)));
    placed.result.expect("the step is due");
    let key = InstanceKey { app, epoch: *status().1.instances.keys().last().expect("it was placed") };
    let run = InstanceRun::Failed { why: texts::process_exited(&3), exit_code: Some(3) };
    report(&city, Report::Instance(InstanceFact { key, run }));

    assert_eq!(change(json!({ "retry": 1 })).await.invalid(), ["retry"]);
    let retried = change(json!({ "retry": 2, "accept": true })).await.ok();
    assert_eq!((&retried["package"], &retried["next_release"]), (&pushed["package"], &json!(3)));
    assert_eq!(retried["memory_mib"], 384);
    assert_eq!(city.get("member", "/v1/apps/shop/env").await.ok()["env"], json!({ "A": "2" }));
    assert!(status().1.releases[&3].template.accepts_worse);
}

#[tokio::test]
async fn an_application_and_a_load_balancer_cannot_have_one_id_and_so_one_log() {
    let city = FakeCity::new().await;
    let id = push(&city, "member", "shop", json!({})).await.ok()["id"].clone();
    let balancer = json!({ "id": id, "name": "front", "protocol": "tcp", "settings": { "member_port": 80, "allow": ["0.0.0.0/0"] } });
    assert_eq!(city.post("stranger", "/v1/load-balancers", balancer).await.invalid(), ["id"]);

    let balancer = json!({ "name": "front", "protocol": "http", "settings": {} });
    let id = city.post("member", "/v1/load-balancers", balancer).await.ok()["id"].clone();
    let settings = json!({ "package": package(&city, "stranger").await, "program": { "runtime": "static" } });
    let app = json!({ "id": id, "name": "copy", "settings": settings });
    assert_eq!(city.post("stranger", "/v1/apps", app).await.invalid(), ["id"]);
}

#[tokio::test]
async fn the_default_route_can_be_turned_off_and_its_name_stays_reserved() {
    let city = FakeCity::new().await;
    let app = push(&city, "member", "shop", json!({ "default_route": false })).await.ok();
    assert_eq!((&app["routes"], &app["url"]), (&json!([]), &Value::Null));
    push(&city, "stranger", "shop", json!({})).await.ok();
    let app = patch(&city, "member", "/v1/apps/shop", json!({ "default_route": true })).await.ok();
    assert_eq!(app["routes"], json!(["shop.apps.internal"]));
}

#[tokio::test]
async fn a_database_is_not_deleted_while_the_live_release_uses_it() {
    let city = city_with_secrets().await;
    patch(&city, "member", "/v1/apps/shop", json!({ "unbind": ["ledger"] })).await.ok();
    let delete = || city.by("member", Method::DELETE, "/v1/databases/ledger").send();
    delete().await.problem("in_use");
    go_live(&city);
    assert!(delete().await.status.is_success());
}

#[tokio::test]
async fn a_rollback_undoes_an_unbind_and_never_skips_to_older_code() {
    let city = city_with_secrets().await;
    go_live(&city);

    let change = async |body: Value| patch(&city, "member", "/v1/apps/shop", body).await;
    change(json!({ "unbind": ["ledger"] })).await.ok();
    go_live(&city);
    assert_eq!(change(json!({ "rollback": 0 })).await.ok()["databases"][0]["database"]["name"], "ledger");

    go_live(&city);
    change(json!({ "memory_mib": 256 })).await.ok();
    go_live(&city);
    assert_eq!(change(json!({ "rollback": 0 })).await.invalid(), ["rollback"]);
    assert_eq!(city.get("member", "/v1/apps/shop/env").await.ok()["env"]["TOKEN"], "s3cret-second");
}

#[tokio::test]
async fn the_refusal_to_delete_a_mounted_share_has_the_command_that_unmounts_it() {
    let city = FakeCity::new().await;
    report(&city, Report::AppSupport(AppSupport { serves_shares: true, ..AppSupport::default() }));
    city.post("member", "/v1/volumes", json!({ "name": "files", "size_mib": 64, "share": true })).await.ok();

    let mounts = json!([{ "path": "old scans", "share": "files", "directory": "" }]);
    push(&city, "member", "shop", json!({ "mounts": mounts })).await.ok();

    let problem = city.by("member", Method::DELETE, "/v1/volumes/files").send().await.problem("in_use");
    assert_eq!(problem["detail"], "share files is in use by app shop");
    assert_eq!(problem["remedy"], "Unmount it first: scpctl app unmount shop 'old scans' --wait");
}

#[tokio::test]
async fn services_are_validated_and_keep_their_limits_but_not_removed_variables() {
    let city = FakeCity::new().await;
    report(&city, Report::AppSupport(AppSupport { serves_shares: true, ..AppSupport::default() }));
    city.post("member", "/v1/volumes", json!({ "name": "files", "size_mib": 64, "share": true })).await.ok();
    push(&city, "member", "shop", json!({ "persistent_share": "files" })).await.ok();

    let change = async |body: Value| patch(&city, "member", "/v1/apps/shop", body).await;
    let with = |name: &str, service: Value| {
        let services = json!({ "web": { "image": "a.example/web:1", "http_port": 80 }, name: service });
        json!({ "program": { "runtime": "oci", "needs_build": true, "services": services } })
    };

    let refused = [
        json!({ "image": "--option" }),
        json!({ "image": "a", "http_port": 81 }),
        json!({ "image": "a", "depends_on": { "php": "service_started" } }),
        json!({ "image": "a", "command": ["SCP_ARGUMENT_0"] }),
        json!({ "image": "a", "mounts": { "/x": { "kind": "package", "source": "../x" } } }),
    ];

    for service in refused {
        change(with("php", service)).await.problem("invalid");
    }
    change(with("php", json!({ "image": "a" }))).await.ok();
    change(json!({ "max_instances": 2 })).await.problem("invalid");
    change(json!({ "env": { "other/A": "1" } })).await.problem("invalid");
    change(json!({ "env": { "php/A": "1", "web/A": "2" }, "service_memory_mib": { "web": 64 } })).await.ok();

    let app = change(with("cache", json!({ "image": "a" }))).await.ok();
    assert_eq!((&app["env"], &app["services"][1]["memory_mib"]), (&json!(["web/A"]), &json!(64)));

    let state = city.cluster.snapshot();
    assert_eq!(state.apps().next().expect("the shop").spec.template.total_memory_mib(), 512 + 64);
}

#[tokio::test]
async fn a_staff_group_belongs_to_one_directory() {
    let city = FakeCity::new().await;
    let add_directory = async |name: &str| {
        let settings =
            json!({ "urls": ["ldaps://dc.invalid"], "account": "a", "secret": "s", "skip_test": true });
        city.put("admin", &format!("/v1/directories/{name}"), settings).await.ok();
    };
    let rule = |groups: &[&str]| json!({ "staff_only": { "groups": groups } });
    let groups_of = async |app: &str| {
        city.get("member", &format!("/v1/apps/{app}")).await.ok()["staff_only"]["groups"].clone()
    };

    push(&city, "member", "early", rule(&["Clerks"])).await.ok();
    add_directory("town").await;
    push(&city, "member", "late", rule(&["Clerks"])).await.ok();
    assert_eq!(groups_of("late").await, json!(["Clerks"]));

    add_directory("school").await;
    for app in ["early", "late"] {
        assert_eq!(groups_of(app).await, json!(["town:Clerks"]));
        patch(&city, "member", &format!("/v1/apps/{app}"), rule(&["Clerks", "school:Clerks"])).await.ok();
        assert_eq!(groups_of(app).await, json!(["school:Clerks", "town:Clerks"]));
    }
    assert_eq!(
        patch(&city, "member", "/v1/apps/late", rule(&["Choir"])).await.invalid(),
        ["staff_only.groups"]
    );
}
