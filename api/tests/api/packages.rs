//! Raw archives: their analysis, their deployment, and the bounds of staging.

use std::io::{Cursor, Write};

use axum::http::Method;
use scp_api::Api;
use scp_api_core::shared::Options;
use scp_model::{
    Epoch, NodeId, Report, Timestamp,
    app::{Runtime, settings::AppSupport},
    database::{Engine, Member, MemberHealth, MemberPhase},
};
use scp_state::State;
use serde_json::{Value, json};
use uuid::Uuid;
use zip::{ZipWriter, write::SimpleFileOptions};

use crate::{
    apps::report,
    ask::Reply,
    city::{CHEAP, FakeCity},
};

const PAGE: (&str, &str) = ("index.html", "<h1>Opening hours</h1>");
const SHOP: [(&str, &str); 2] = [
    ("shop/index.php", "<?php $db = new mysqli('localhost', 'shop', 's3cret', 'shop');"),
    ("shop/scp.toml", "shared = [\"uploads\"]\n[env]\nTOKEN = \"s3cret\"\n"),
];

pub fn zip(files: &[(&str, &str)]) -> Vec<u8> {
    let mut archive = ZipWriter::new(Cursor::new(Vec::new()));
    for (name, text) in files {
        archive.start_file(*name, SimpleFileOptions::default()).expect("memory takes it");
        archive.write_all(text.as_bytes()).expect("memory takes it");
    }
    archive.finish().expect("memory takes it").into_inner()
}

pub async fn city() -> FakeCity {
    let city = FakeCity::new().await;
    let runtimes = [(Runtime::Static, "1".into()), (Runtime::Php, "8.2".into())].into();
    report(&city, Report::AppSupport(AppSupport { runtimes, serves_shares: true, ..AppSupport::default() }));
    report(&city, Report::Engines([(Engine::Mysql, "10".into())].into()));
    city
}

pub async fn upload(city: &FakeCity, user: &str, file_name: &str, bytes: Vec<u8>) -> Reply {
    let ask = city.by(user, Method::POST, &format!("/v1/packages?project=default&file_name={file_name}"));
    ask.header("content-length", &bytes.len().to_string()).body("application/zip", bytes).send().await
}

pub fn target(staged: &Value) -> String {
    format!("/v1/packages/{}/deploy", staged["id"].as_str().expect("an id"))
}

pub fn with_ready_databases(state: &mut State, node: NodeId) {
    for (id, mut status) in state.storage.databases.clone() {
        let generation = state.resources.values().find(|it| it.id == id).expect("it exists").generation;
        let member = Member {
            is_confirmed: true,
            phase: MemberPhase::Serving,
            health: MemberHealth { configured: generation, ..MemberHealth::default() },
            ..Member::new(Epoch(1), Timestamp(0))
        };

        (status.primary, status.generation) = (Some(node), generation);
        status.members.insert(node, member);
        state.storage.databases.insert(id, status);
    }
}

#[tokio::test]
async fn a_city_that_serves_no_shares_does_not_make_an_application_disposable() {
    let city = city().await;
    let runtimes = [(Runtime::Php, "8.2".into())].into();
    report(&city, Report::AppSupport(AppSupport { runtimes, ..AppSupport::default() }));

    let staged = upload(&city, "member", "site.zip", zip(&[("index.php", "<?php")])).await.ok();
    assert_eq!(staged["settings"]["persistent"], json!(true), "{staged}");
}

#[tokio::test]
async fn an_upload_gives_the_findings_and_the_settings_and_only_stores_the_archive() {
    let city = city().await;
    let before = city.cluster.snapshot().index;
    let staged = upload(&city, "member", "Shop_2.1.zip", zip(&SHOP)).await.ok();
    assert_eq!((&staged["name"], &staged["existing"]), (&json!("shop"), &Value::Null));
    assert_eq!(staged["advice"]["database"]["engine"], "mysql");

    let findings = staged["advice"]["findings"].as_array().expect("findings");
    assert!(findings.iter().any(|it| it["file"] == "index.php"), "{findings:?}");

    let settings = &staged["settings"];
    assert_eq!(settings["program"]["runtime"], "php");
    assert_eq!((&settings["shared"], &settings["env"]), (&json!(["uploads"]), &json!(["TOKEN"])));
    assert!(!staged.to_string().contains("s3cret"));
    assert_eq!(city.cluster.snapshot().index, before + 1);
    assert!(city.get("reader", "/v1/where").await.ok()["holdings"].to_string().contains("staged-package"));
}

#[tokio::test(start_paused = true)]
async fn a_deployment_waits_for_its_new_database_and_the_next_keeps_the_settings() {
    let city = city().await;
    let body = json!({ "name": "shop", "database": "mysql", "instances": 3, "memory_mib": 300 });
    let shop = target(&upload(&city, "member", "shop.zip", zip(&SHOP)).await.ok());
    city.post("member", &shop, body.clone()).await.problem("timeout");
    for undone in ["/v1/apps/shop", "/v1/databases/shop", "/v1/volumes/shop-files"] {
        city.get("member", undone).await.problem("not_found");
    }
    city.cluster.seen_as.get_or_init(|| with_ready_databases);
    let first = city.post("member", &shop, body).await.ok();
    let database = city.get("member", "/v1/databases/shop").await.ok();
    assert_eq!(database["durability"], "degrading", "on one server, commits cannot wait for a replica");
    let bound = &first["databases"][0];
    assert_eq!((&bound["database"]["name"], &bound["user"]), (&json!("shop"), &json!("shop-app")));
    assert_eq!(bound["any_login"], false);
    assert_eq!(
        first["mounts"],
        json!([{ "path": "uploads", "share": "shop-files", "directory": "uploads" }])
    );
    assert!(city.get("member", "/v1/volumes/shop-files").await.ok()["share"].is_object());

    let staged = upload(&city, "member", "shop-2.zip", zip(&[("index.php", "<?php echo 2;")])).await.ok();
    assert_eq!(
        (&staged["existing"]["id"], &staged["settings"]["shared"]),
        (&first["id"], &json!(["uploads"]))
    );
    let second = city.post("member", &target(&staged), json!({ "name": "shop" })).await.ok();
    assert_ne!(second["package"], first["package"]);
    assert_eq!((&second["min_instances"], &second["memory_mib"]), (&json!(3), &json!(300)));
    for kept in ["id", "databases", "mounts", "env"] {
        assert_eq!(second[kept], first[kept], "{kept}");
    }
    let audit = city.get("auditor", "/v1/audit?user=member").await.ok();
    let entries = audit["items"].as_array().expect("a list");
    for id in [&first["id"], &first["package"], &second["package"], &bound["database"]["id"]] {
        assert!(entries.iter().any(|it| it["subject"]["id"] == *id), "{id} is not in {audit}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_deployment_takes_over_nothing_by_its_name_alone() {
    let city = city().await;
    city.cluster.seen_as.get_or_init(|| with_ready_databases);
    let deploy = async |body: Value| {
        let staged = upload(&city, "member", "hr.zip", zip(&[("index.php", "<?php echo 1;")])).await.ok();
        city.post("member", &target(&staged), body).await
    };
    let data = |app: &Value| json!([app["persistent_share"], app["databases"][0]["database"]["name"]]);
    let staff_only = json!({ "groups": [], "networks": ["192.0.2.0/24"] });
    let first = deploy(json!({ "name": "hr", "database": "mysql", "staff_only": staff_only })).await.ok();
    assert_eq!(deploy(json!({ "name": "hr", "create_only": true })).await.invalid(), ["name"]);

    city.delete("member", "/v1/apps/hr?purge=true").await.expect(204);
    assert_eq!(deploy(json!({ "name": "hr", "database": "mysql" })).await.invalid(), ["take_over"]);
    let empty = deploy(json!({ "name": "hr", "database": "mysql", "take_over": false })).await.ok();
    assert_eq!((data(&empty), &empty["staff_only"]), (json!(["hr-files-2", "hr-2"]), &Value::Null));
    assert_eq!(data(&deploy(json!({ "name": "hr", "database": "mysql" })).await.ok()), data(&empty));

    city.delete("member", "/v1/apps/hr?purge=true").await.expect(204);
    let heir = deploy(json!({ "name": "hr", "database": "mysql", "take_over": true })).await.ok();
    assert_eq!((data(&heir), &heir["staff_only"]), (data(&first), &staff_only));
    assert_eq!(heir["databases"][0]["user"], "hr-app-2", "the former login stays valid");
    assert_eq!(deploy(json!({ "name": "reports", "database": "hr" })).await.ok()["staff_only"], staff_only);
}

/// Deploys a PHP page, and returns the application.
async fn deploy_page(city: &FakeCity, body: Value) -> Value {
    let staged = upload(city, "member", "page.zip", zip(&[("index.php", "<?php echo 1;")])).await.ok();
    city.post("member", &target(&staged), body).await.ok()
}

#[tokio::test(start_paused = true)]
async fn every_request_that_gives_an_application_data_passes_its_access_rule_on() {
    let city = city().await;
    city.cluster.seen_as.get_or_init(|| with_ready_databases);
    let office = json!({ "groups": [], "networks": ["192.0.2.0/24"] });
    let hr = deploy_page(&city, json!({ "name": "hr", "database": "mysql", "staff_only": office })).await;
    let bound = &hr["databases"][0];
    let bind =
        json!([{ "database": "hr", "user": bound["user"], "password": "a", "schema": bound["schema"] }]);
    let mounts = json!([{ "path": "pay", "share": "hr-files" }]);

    let create = async |name: &str, mut settings: Value| {
        settings["package"] = hr["package"].clone();
        settings["program"] = json!({ "runtime": "php" });
        city.post("member", "/v1/apps", json!({ "name": name, "settings": settings })).await.ok()
    };
    let change = async |name: &str, body: Value| {
        city.by("member", Method::PATCH, &format!("/v1/apps/{name}")).json(body).send().await
    };

    assert_eq!(create("raw", json!({ "bind": bind })).await["staff_only"], office);
    for (name, body) in [("bound", json!({ "bind": bind })), ("mounted", json!({ "mounts": mounts }))] {
        create(name, json!({})).await;
        assert_eq!(change(name, body).await.ok()["staff_only"], office, "{name}");
    }

    let everybody = json!({ "groups": [], "networks": [] });
    assert!(create("open", json!({ "bind": bind, "staff_only": everybody })).await["staff_only"].is_null());
    assert!(change("open", json!({ "bind": bind })).await.ok()["staff_only"].is_null());

    let library = json!({ "groups": [], "networks": ["198.51.100.0/24"] });
    create("other", json!({ "staff_only": library })).await;
    assert_eq!(change("other", json!({ "bind": bind })).await.invalid(), ["staff_only"]);
    let stated = change("other", json!({ "bind": bind, "staff_only": library })).await.ok();
    assert_eq!(stated["staff_only"], library);
}

#[tokio::test]
async fn only_the_uploader_deploys_and_a_repeat_with_the_key_is_done_once() {
    let city = city().await;
    let staged = upload(&city, "member", "site.zip", zip(&[PAGE])).await.ok();
    let (target, body, key) = (target(&staged), json!({ "name": "site" }), Uuid::now_v7().to_string());
    for user in ["admin", "manager", "reader", "stranger"] {
        city.post(user, &target, body.clone()).await.problem("not_found");
    }
    let send =
        || city.by("member", Method::POST, &target).header("idempotency-key", &key).json(body.clone()).send();
    let (first, index) = (send().await.ok(), city.cluster.snapshot().index);
    assert_eq!((send().await.ok(), city.cluster.snapshot().index), (first, index));
    city.post("member", &target, body.clone()).await.problem("not_found");
    // A retried deployment must not delete another upload that the root user has since made under the same id.
    let roots = target.replace("/deploy", "?name=staged-package&project=default");
    for status in [201, 200] {
        let put = city.ask(Method::PUT, &roots).local().header("content-length", "4");
        put.body("application/octet-stream", "code").send().await.expect(status);
        send().await.ok();
    }

    let staged = upload(&city, "member", "site.zip", zip(&[PAGE])).await.ok();
    city.put("admin", "/v1/users/member/grants/default", json!({ "role": "reader" })).await.ok();
    city.post("member", &self::target(&staged), body).await.problem("forbidden");
}

#[tokio::test]
async fn a_deployment_that_cannot_fit_is_refused_before_anything_is_created() {
    let city = city().await;
    let target = target(&upload(&city, "member", "shop.zip", zip(&SHOP)).await.ok());
    let index = city.cluster.snapshot().index;

    let post = |mib: u64| {
        city.post("member", &target, json!({ "name": "shop", "database": "mysql", "memory_mib": mib }))
    };
    let problem = post(20_000).await.problem("no_room");
    assert!(problem["remedy"].as_str().is_some_and(|it| it.contains("--memory")), "{problem}");
    post(60_000).await.problem("quota_exceeded");

    let without_database = json!({ "name": "shop", "memory_mib": 20_000 });
    city.post("member", &target, without_database).await.problem("no_room");
    assert_eq!(city.cluster.snapshot().index, index);
}

#[tokio::test]
async fn a_refused_deployment_can_be_repeated_with_the_same_package() {
    let city = city().await;
    let target = target(&upload(&city, "member", "shop.zip", zip(&SHOP)).await.ok());
    let post = |body| city.post("member", &target, body);
    let bad = json!({ "name": "a b", "runtime": "cobol", "instances": 0 });
    assert_eq!(post(bad).await.invalid(), ["name", "runtime", "instances"]);

    post(json!({ "name": "shop", "database": "ledger" })).await.problem("not_found");
    post(json!({ "name": "shop", "runtime": "php5.6" })).await.problem("not_found");
    city.put("admin", "/v1/projects/default/quota/database", json!({ "limit": 0 })).await.ok();
    post(json!({ "name": "shop", "database": "mysql" })).await.problem("quota_exceeded");
    assert_eq!(post(json!({ "name": "shop", "shared": [] })).await.ok()["mounts"], json!([]));
}

#[tokio::test]
async fn bad_archives_are_refused_and_none_reads_a_file_of_the_server() {
    let directory = tempfile::tempdir().expect("a directory");
    let staging_dir = directory.path().to_owned();
    let city = FakeCity::with(Options { password_cost: CHEAP, staging_dir, ..Options::default() }).await;
    let own = directory.path().join("scp.toml");
    std::fs::write(&own, "name = \"of-the-server\"").expect("it is written");

    let overlay = format!("[overlay]\n\"leak.txt\" = {:?}\n", own.display().to_string());
    let whole = zip(&[PAGE]);
    for (bytes, why) in [
        (b"plain text".to_vec(), "not an archive"),
        (whole[..whole.len() - 30].to_vec(), "truncated"),
        (zip(&[("../index.html", "")]), "../index.html"),
        (zip(&[PAGE, ("scp.toml", "name = ")]), "scp.toml"),
        (zip(&[PAGE, ("scp.toml", &overlay)]), "overlay"),
    ] {
        let problem = upload(&city, "member", "site.zip", bytes).await.problem("bad_content");
        assert!(problem["detail"].as_str().is_some_and(|it| it.contains(why)), "{problem}");
    }

    assert_eq!(upload(&city, "member", "../site.zip", whole.clone()).await.invalid(), ["file_name"]);
    for (length, code) in [("2000000000", "too_large"), ("99999", "bad_content")] {
        let ask =
            city.by("member", Method::POST, "/v1/packages?file_name=a.zip").header("content-length", length);
        ask.body("application/zip", whole.clone()).send().await.problem(code);
    }

    assert_eq!(upload(&city, "member", "site.zip", whole).await.ok()["name"], "site");
    assert_eq!(
        std::fs::read_dir(directory.path()).expect("it exists").count(),
        1,
        "no staged file has a name"
    );
}

#[tokio::test]
async fn a_tar_archive_and_a_war_are_read_and_what_cannot_start_says_why() {
    let city = city().await;
    let (mut tar, mut header) = (tar::Builder::new(Vec::new()), tar::Header::new_gnu());
    header.set_size(PAGE.1.len() as u64);
    header.set_mode(0o644);
    header.set_mtime(0);
    tar.append_data(&mut header, PAGE.0, PAGE.1.as_bytes()).expect("memory takes it");

    let tar = upload(&city, "member", "site.tar", tar.into_inner().expect("memory takes it")).await.ok();
    assert_eq!(tar["settings"]["program"]["runtime"], "static");

    let war = upload(&city, "member", "portal.war", zip(&[("index.jsp", "hello")])).await.ok();
    assert_eq!(war["settings"]["program"]["runtime"], "java");

    let library =
        zip(&[("META-INF/MANIFEST.MF", "Manifest-Version: 1.0\n"), ("a/A.class", ""), ("a/A.java", "")]);
    let jar = upload(&city, "member", "library.jar", library).await.ok();
    assert!(jar["refusal"].as_str().is_some_and(|it| it.contains("Main-Class")), "{jar}");
}

#[tokio::test]
async fn a_staged_archive_is_deployed_by_any_node_unless_it_is_replaced_expired_or_forbidden() {
    let city = city().await;
    let stage = || upload(&city, "member", "site.zip", zip(&[PAGE]));
    let (oldest, second, third) = (stage().await.ok(), stage().await.ok(), stage().await.ok());
    city.post("member", &target(&oldest), json!({ "name": "site" })).await.problem("not_found");
    let other_node = city.with_api(Api::new(city.cluster.clone(), Options::default()));
    other_node.post("member", &target(&second), json!({ "name": "site" })).await.ok();
    city.cluster.advance_ms(3_600_000);
    city.post("member", &target(&third), json!({ "name": "site" })).await.problem("not_found");

    let (city, strict) =
        (FakeCity::new().await, json!({ "classes": ["internal"], "policy": ["internal:ES"] }));
    city.put("admin", "/v1/projects/default/data-rules", strict).await.ok();
    upload(&city, "member", "site.zip", zip(&[PAGE])).await.problem("data_forbidden");
}
