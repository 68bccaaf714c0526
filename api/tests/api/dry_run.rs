//! Tests that a dry run changes nothing, and announces what the request then does.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::Ordering,
};

use axum::http::Method;
use scp_model::{Actor, Command, Report, database::Engine, fact::ReportBatch};
use serde_json::{Value, json};
use uuid::Uuid;

use crate::{
    apps::package,
    ask::Reply,
    city::{FakeCity, PASSWORD},
    permissions,
};

/// Sends a dry run, and asserts that it has left the city alone.
async fn dry_run(city: &FakeCity, user: &str, requests: Value) -> Reply {
    let cluster = &city.cluster;
    let traces = || {
        let counts = [&cluster.proposals, &cluster.reboots].map(|count| count.load(Ordering::Relaxed));
        let audited = cluster.audit.lock().expect("no panic").len();
        let images = cluster.images.lock().expect("no panic").len();
        (cluster.snapshot(), counts, audited, images)
    };

    let before = traces();
    let reply = city.post(user, "/v1/dry-run", json!({ "requests": requests })).await;
    // A task that a handler has spawned gets its turn.
    tokio::task::yield_now().await;
    assert!(traces() == before, "the dry run of {requests} has changed the city");
    reply
}

const WITHOUT_DRY_RUN: [(&str, &str); 25] = [
    ("post /v1/tokens", "a login"),
    ("post /v1/tokens/exchange", "a login"),
    ("post /v1/session", "a login"),
    ("post /v1/session/approve", "a login"),
    ("delete /v1/tokens", "a logout"),
    ("delete /v1/session", "a logout"),
    ("put /v1/users/{user}/totp", "verifies a password and a code"),
    ("post /v1/backup-targets/{name}/password", "only reveals a secret"),
    ("post /v1/treaties/offer", "only signs a document"),
    ("put /v1/files/{id}", "an upload"),
    ("patch /v1/uploads/{id}", "an upload"),
    ("post /v1/packages", "an upload"),
    ("put /v1/packages/{id}", "an upload"),
    ("put /v1/volumes/{name}/files", "an upload"),
    ("post /v1/packages/{id}/deploy", "unpacks an upload"),
    ("post /v1/vm-imports/descriptor", "only reads a file"),
    ("post /v1/projects/{project}/export/downloads", "a download"),
    ("post /v1/projects/{project}/export/downloads/{id}/renew", "a download"),
    ("delete /v1/projects/{project}/export/downloads/{id}", "a download"),
    ("post /v1/alerts/{name}/test", "a test"),
    ("post /v1/directories/{name}/test", "a test"),
    ("post /v1/outbound-test", "a test"),
    ("post /v1/volumes/{name}/compare", "a test"),
    ("post /v1/batch", "contains requests"),
    ("post /v1/dry-run", "contains requests"),
];

#[tokio::test]
async fn every_changing_route_has_a_dry_run_that_changes_nothing_or_a_reason() {
    let (_, city) = permissions::cities().await;
    let mut tried = Vec::new();
    for row in permissions::table().into_iter().filter(|row| row.method != Method::GET) {
        row.prepare(&city);
        let body = serde_json::from_str::<Value>(&row.body).ok();
        let request = json!({ "method": row.method.as_str(), "path": row.target, "body": body });
        let reply = dry_run(&city, "admin", json!([request])).await;
        if row.stays {
            row.by(&city, None).local().send().await;
        }

        if reply.status.is_success() {
            let refusal = reply.ok()["refusal"].take();
            let is_fault = refusal["code"] == "internal" || refusal["code"] == "key_reused";
            assert!(!is_fault, "{request}: {refusal}");
            tried.push(row);
        } else {
            reply.problem("no_dry_run");
        }
    }

    let document = city.get("nobody", "/v1/openapi.json").await.ok();
    let mut without = BTreeSet::new();
    for (route, methods) in document["paths"].as_object().expect("routes") {
        for method in methods.as_object().expect("methods").keys() {
            if method != "get" && !tried.iter().any(|row| row.is_of(method, route)) {
                without.insert(format!("{method} {route}"));
            }
        }
    }
    assert_eq!(without, BTreeSet::from(WITHOUT_DRY_RUN.map(|(route, _)| route.to_owned())));
}

#[tokio::test]
async fn each_request_sees_the_earlier_ones_up_to_a_refusal() {
    let city = FakeCity::new().await;
    let create =
        |name| json!({ "method": "POST", "path": "/v1/volumes", "body": { "name": name, "size_mib": 10 } });

    let result = dry_run(&city, "member", json!([create("a"), create("a"), create("b")])).await.ok();
    assert_eq!(result["refusal"]["code"], "name_taken");
    let consequences = result["consequences"].as_array().expect("a list");
    let names: BTreeSet<_> = consequences.iter().filter_map(|one| one["object"]["name"].as_str()).collect();
    assert!(names.contains("a") && !names.contains("b"), "{result}");
}

#[tokio::test]
async fn an_outdated_tag_is_refused_in_words_that_the_console_translates() {
    let city = FakeCity::new().await;
    city.post("member", "/v1/volumes", json!({ "name": "data", "size_mib": 10 })).await.ok();
    let request =
        json!({ "method": "DELETE", "path": "/v1/volumes/data", "if_match": "\"0000000000000001\"" });

    let ask = city.by("member", Method::POST, "/v1/dry-run").header("x-scp-messages", "coded");
    let result = ask.json(json!({ "requests": [request] })).send().await.ok();
    assert_eq!(result["refusal"]["code"], "changed");
    let title = result["refusal"]["title"].as_str().expect("a title");
    assert_eq!(result["coded"][title]["code"], "changed_since_read");
}

#[tokio::test]
async fn a_dry_run_does_not_tell_whether_a_password_is_right() {
    let city = FakeCity::new().await;
    for current in [PASSWORD, "a guess that is wrong"] {
        let body = json!({ "password": "a sentence that is long", "current_password": current });
        let request = json!({ "method": "PUT", "path": "/v1/users/member/password", "body": body });
        assert_eq!(dry_run(&city, "member", json!([request])).await.ok()["refusal"], Value::Null);
    }
}

#[tokio::test]
async fn an_order_to_a_server_is_announced_and_not_sent() {
    let city = FakeCity::new().await;
    let restart = json!([{ "method": "POST", "path": "/v1/nodes/n1/restart" }]);

    let result = dry_run(&city, "operator", restart.clone()).await.ok();
    assert_eq!(result["refusal"], Value::Null);
    assert_eq!(result["consequences"][0]["effect"], "interrupts");
    assert_eq!(result["consequences"][0]["object"]["name"], "n1");

    let refused = dry_run(&city, "auditor", restart).await.ok();
    assert_eq!(refused["refusal"]["code"], "forbidden");
    assert_eq!(refused["consequences"], json!([]));
}

#[tokio::test]
async fn a_change_that_needs_two_people_shows_what_it_would_do_and_asks_nobody() {
    let city = FakeCity::new().await;
    city.put("admin", "/v1/two-person-rule", json!({ "approvers": ["admin", "auditor"] })).await.ok();

    let erase = json!([{ "method": "POST", "path": "/v1/projects/other/erase" }]);
    let result = dry_run(&city, "admin", erase).await.ok();
    assert_eq!(result["refusal"]["code"], "approval_needed");
    assert!(!result["refusal"].to_string().contains("is open"), "{result}");
    assert_ne!(result["consequences"], json!([]));
}

const SEEDS: u64 = 6;
const STEPS: usize = 90;

/// The kinds that the random changes touch, with their collections.
const KINDS: [(&str, &str); 11] = [
    ("vm", "vms"),
    ("volume", "volumes"),
    ("database", "databases"),
    ("app", "apps"),
    ("port", "ports"),
    ("network", "networks"),
    ("security_group", "security-groups"),
    ("keypair", "keypairs"),
    ("flavor", "flavors"),
    ("project", "projects"),
    ("user", "users"),
];
/// The kinds that have a trash, which come first.
const TRASHED_KINDS: usize = 4;
/// The fields that the random changes set.
const SETTINGS: [&str; 5] = ["name", "labels", "protected", "size_mib", "enabled"];
const PUBLIC_KEY: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl";

/// A linear congruential generator, with Knuth's constants.
struct Dice(u64);

impl Dice {
    fn next_number(&mut self) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        self.0 >> 33
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.next_number() as usize % choices.len()]
    }
}

/// The body that creates an object. It names the id, which would otherwise differ between the two runs.
fn creation(dice: &mut Dice, kind: &str, name: &str, project: &str) -> Value {
    let mut body = match kind {
        "vm" => json!({ "project": project, "flavor": "small", "image": "debian" }),
        "volume" => json!({ "project": project, "size_mib": 10 }),
        "database" => json!({ "project": project, "engine": "mysql", "members": 1, "password": PASSWORD }),
        "app" => json!({ "project": project, "settings": { "program": { "runtime": "static" } } }),
        "port" => json!({ "project": project, "network": "default" }),
        "keypair" => json!({ "project": project, "public_key": PUBLIC_KEY }),
        "flavor" => json!({ "resources": { "vcpus": 1, "memory_mib": 64, "disk_mib": 64 } }),
        "project" => json!({ "department": "default" }),
        "user" => json!({ "password": PASSWORD }),
        _ => json!({ "project": project }),
    };
    body["name"] = name.into();
    body["id"] = Uuid::from_u64_pair(dice.next_number(), dice.next_number()).to_string().into();
    body
}

/// A random request. There are few names, so that most requests meet an object, in use or in the trash.
fn random_request(dice: &mut Dice) -> Value {
    // Ports are as frequent as the kinds with a trash, because most of their creations lack a network.
    let kinds = dice.pick(&[&KINDS[..=TRASHED_KINDS], &KINDS[..]]);
    let (kind, collection) = dice.pick(kinds);
    let name = format!("{}-{}", kind.replace('_', "-"), dice.pick(&[1, 1, 1, 2]));
    let project = dice.pick(&["default", "default", "default", "default", "other", "project-1"]);

    let object = format!("/v1/{collection}/{name}");
    let is_of_city = ["flavor", "project", "user"].contains(&kind);
    let query = if is_of_city { String::new() } else { format!("?project={project}") };
    let (method, path, body) = match dice.next_number() % 14 {
        0..=3 => ("POST", format!("/v1/{collection}"), creation(dice, kind, &name, project)),
        4 | 5 if kind == "volume" => {
            ("PATCH", format!("{object}{query}"), json!({ "size_mib": dice.pick(&[5, 20, 30]) }))
        }
        4..=6 if kind == "user" => ("PATCH", object, json!({ "enabled": dice.pick(&[true, false]) })),
        4..=6 => {
            ("PATCH", format!("{object}{query}"), json!({ "labels": { "team": dice.pick(&["a", "b"]) } }))
        }
        7 if KINDS[..TRASHED_KINDS].contains(&(kind, collection)) => {
            let body = json!({ "protected": dice.pick(&[true, false, false]) });
            ("PUT", format!("{object}/protection{query}"), body)
        }
        8 if !is_of_city => ("DELETE", format!("{object}{query}&purge=true"), Value::Null),
        7..=10 => ("DELETE", format!("{object}{query}"), Value::Null),
        11 | 12 => ("POST", format!("/v1/trash/{name}/restore"), json!({})),
        _ => ("DELETE", format!("/v1/trash/{name}"), Value::Null),
    };
    json!({ "method": method, "path": path, "body": body })
}

/// Whether the oracle follows an object. A VM's root disk and port are parts of the VM, and have no entry in the trash.
fn is_followed(kind: &str, object: &Value) -> bool {
    let is_named_after_kind = object["name"].as_str().is_some_and(|name| name.starts_with(kind));
    let is_part = ["volume", "port"].contains(&kind) && !is_named_after_kind;
    KINDS.iter().any(|(known, _)| *known == kind) && !is_part
}

#[derive(PartialEq)]
enum Place {
    Listed(Vec<Value>),
    Trash,
}

fn id_of(object: &Value) -> String {
    object["id"].as_str().expect("an id").to_owned()
}

async fn items(city: &FakeCity, collection: &str) -> Vec<Value> {
    let page = city.get("admin", &format!("/v1/{collection}")).await.ok();
    assert_eq!(page["next_page_token"], Value::Null);
    page["items"].as_array().expect("items").clone()
}

/// Where the API's own lists show each object, by id.
async fn places(city: &FakeCity) -> BTreeMap<String, Place> {
    let mut places = BTreeMap::new();
    for (kind, collection) in KINDS {
        for object in items(city, collection).await.iter().filter(|object| is_followed(kind, object)) {
            places.insert(id_of(object), Place::Listed(SETTINGS.map(|field| object[field].clone()).into()));
        }
    }
    for entry in items(city, "trash").await {
        places.insert(id_of(&entry), Place::Trash);
    }
    places
}

/// The effect on each object, by id.
type Effects = BTreeMap<String, String>;

fn observed(before: &BTreeMap<String, Place>, after: &BTreeMap<String, Place>) -> Effects {
    let mut effects = Effects::new();
    for id in before.keys().chain(after.keys()) {
        let effect = match (before.get(id), after.get(id)) {
            (old, new) if old == new => continue,
            (_, None) => "deletes",
            (_, Some(Place::Trash)) => "trashes",
            (None | Some(Place::Trash), Some(Place::Listed(_))) => "creates",
            (Some(Place::Listed(_)), Some(Place::Listed(_))) => "changes",
        };
        effects.insert(id.clone(), effect.to_owned());
    }
    effects
}

/// An interruption or an opening stands for its object's change, but may also concern an object that stays as it is.
fn announced(result: &Value, observed: &Effects) -> Effects {
    let mut effects = Effects::new();
    for consequence in result["consequences"].as_array().expect("consequences") {
        let object = &consequence["object"];
        let kind = object["kind"].as_str().unwrap_or_default().replace([' ', '-'], "_");
        let effect = consequence["effect"].as_str().expect("an effect");
        let is_changed =
            object["id"].as_str().and_then(|id| observed.get(id)).is_some_and(|fate| fate == "changes");
        let effect = match effect {
            "alters" => "changes",
            "interrupts" | "leaves_open" if is_changed => "changes",
            other => other,
        };
        if is_followed(&kind, object) && ["deletes", "trashes", "creates", "changes"].contains(&effect) {
            let known = effects.entry(id_of(object)).or_insert_with(|| effect.to_owned());
            assert_eq!(known.as_str(), effect, "an object has two fates: {result}");
        }
    }
    effects
}

/// Sends the request itself, and returns its refusal without the request's id.
async fn execute(city: &FakeCity, user: &str, request: &Value) -> Value {
    let method = request["method"].as_str().and_then(|word| word.parse().ok()).expect("a method");
    let mut ask = city.by(user, method, request["path"].as_str().expect("a path"));
    if !request["body"].is_null() {
        ask = ask.json(request["body"].clone());
    }

    let reply = ask.send().await;
    if reply.status.is_success() {
        return Value::Null;
    }
    let mut problem = reply.json();
    problem["request_id"] = "".into();
    problem
}

#[tokio::test]
async fn what_a_dry_run_announces_is_what_the_change_then_does() {
    let mut seen = BTreeSet::new();
    for seed in 0..SEEDS {
        let city = FakeCity::new().await;
        city.image("debian").await;
        let node = city.cluster.node;
        let reports = vec![Report::Engines([(Engine::Mysql, "10".into())].into())];
        let answer = city.cluster.apply_as(Actor::Node(node), Command::Report(ReportBatch { node, reports }));
        answer.result.expect("the report is accepted");

        let mut dice = Dice(seed);
        let mut before = places(&city).await;
        for step in 0..STEPS {
            let user = dice.pick(&["admin", "admin", "admin", "manager", "member", "reader", "stranger"]);
            let mut request = random_request(&mut dice);
            if request["path"] == "/v1/apps" {
                request["body"]["settings"]["package"] = package(&city, "member").await.into();
            }
            let context = format!("seed {seed}, step {step}, {user}: {request}");

            let result = dry_run(&city, user, json!([request])).await.ok();
            let refusal = execute(&city, user, &request).await;
            assert_eq!(result["refusal"], refusal, "{context}");

            let after = places(&city).await;
            let effects = observed(&before, &after);
            assert_eq!(announced(&result, &effects), effects, "{context}: {result}");
            if !effects.is_empty() {
                seen.extend(request["path"].as_str().map(str::to_owned));
            }
            seen.extend(effects.into_values());
            seen.extend(refusal["code"].as_str().map(str::to_owned));
            before = after;
        }
    }

    for outcome in ["creates", "changes", "trashes", "deletes", "forbidden", "not_found", "name_taken"] {
        assert!(seen.contains(outcome), "no change had the outcome {outcome}");
    }
    for collection in ["/v1/apps", "/v1/ports"] {
        assert!(seen.contains(collection), "nothing was created in {collection}");
    }
}
