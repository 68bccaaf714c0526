//! Tests of the data copies outside the city that `scpctl where` lists, and of policies for data in transit.

use axum::http::Method;
use scp_backend::{Consensus, SavedVolume};
use scp_client::v1;
use scp_model::{
    Actor, Command, Digest, Kind, Subject,
    command::{Access, RecordAccess, RemoveNode, UpdateNode},
    node::{Evidence, Liveness, NodeProfile},
};
use serde_json::{Value, json};
use uuid::Uuid;

use crate::{
    ask::Reply,
    cities::{OTHER_CITY, change_treaty, partners},
    city::{FakeCity, Fault, OTHER, name, profile},
};

const RULES: &str = "/v1/projects/default/data-rules";

fn rules(clause: &str) -> Value {
    json!({ "classes": ["public", "personal"], "policy": [clause] })
}

async fn pull(city: &FakeCity) -> Reply {
    let target = format!(
        "/v1/images/{}?name=copy&visibility=public&project=default&from={OTHER_CITY}:atlas",
        Uuid::new_v4()
    );
    city.by("admin", Method::PUT, &target).send().await
}

async fn outside(city: &FakeCity, user: &str, query: &str) -> Vec<v1::Holding> {
    let said: v1::Where =
        serde_json::from_value(city.get(user, &format!("/v1/where{query}")).await.ok()).expect("a list");
    said.holdings.into_iter().filter(|it| it.outside.is_some()).collect()
}

/// Two cities. The second's image `atlas` holds personal data, and is allowed in GB, the first city's country.
async fn with_a_personal_image() -> (FakeCity, FakeCity) {
    let (asking, asked) = partners().await;
    asked.put("admin", RULES, rules("personal:eea,adequacy")).await.ok();
    let class = json!({ "kind": "image", "name": "atlas", "class": "personal" });
    asked.put("admin", "/v1/projects/default/data-class", class).await.ok();
    (asking, asked)
}

/// Moves the responding server to another country.
fn move_to(city: &FakeCity, country: &str) {
    let (node, country) = (city.cluster.node(), country.parse().expect("a country"));
    let update = UpdateNode { node, profile: NodeProfile { country, ..profile("n1") } };
    city.cluster
        .apply_as(Actor::Node(node), Command::UpdateNode(Box::new(update)))
        .result
        .expect("it is a fact");
}

#[tokio::test]
async fn a_copy_in_another_city_is_listed_keeps_its_class_and_blocks_a_stricter_policy() {
    let (asking, asked) = with_a_personal_image().await;
    assert!(
        pull(&asking).await.invalid().iter().any(|field| field == "from"),
        "no personal data is declared"
    );
    assert!(outside(&asked, "admin", "").await.is_empty(), "nothing was given away");
    asking.put("admin", RULES, rules("personal:eea")).await.ok();
    assert_eq!(pull(&asking).await.ok()["data_class"], "personal");
    let public = json!({ "kind": "image", "name": "copy", "class": "public" });
    asking.put("admin", "/v1/projects/default/data-class", public).await.invalid();

    let listed = outside(&asked, "reader", "").await;
    let [v1::Holding { country, name, outside: Some(copy), .. }] = &listed[..] else { panic!("{listed:?}") };
    assert_eq!(
        (country.as_str(), name.as_str(), copy.data_class.as_deref()),
        ("GB", "atlas", Some("personal"))
    );
    assert!(outside(&asked, "stranger", "").await.is_empty());
    let refused = asked.put("admin", RULES, rules("personal:eea")).await.problem("data_forbidden");
    assert!(refused["detail"].to_string().contains("transferred to the city braga"), "{refused}");
    assert!(refused["remedy"].to_string().contains("Have that city erase it"), "{refused}");

    asked.cluster.advance_ms(1000);
    asked.post("admin", "/v1/where/erasures", json!({ "copies": [copy.number] })).await.ok();
    asked.put("admin", RULES, rules("personal:eea")).await.ok();
    assert!(outside(&asked, "admin", "").await.is_empty());
    let past = outside(&asked, "admin", "?since=2020-01-01T00:00:00Z").await.remove(0);
    assert_eq!(past.outside.and_then(|it| it.erasure_confirmed_by).as_deref(), Some("admin"));
}

#[tokio::test]
async fn the_end_of_a_transfers_treaty_or_adequacy_decision_is_warned_of() {
    let (asking, asked) = with_a_personal_image().await;
    asking.put("admin", RULES, rules("personal:eea")).await.ok();
    pull(&asking).await.ok();

    let warns_of = async |text: &str| {
        let status = asked.get("admin", "/v1/status").await.ok()["warnings"].to_string();
        let listed = asked.get("reader", "/v1/where").await.ok()["warnings"].to_string();
        assert_eq!(status.contains(text), listed.contains(text), "{status} {listed}");
        status.contains(text)
    };
    assert!(warns_of("the treaty with braga ends on 2026-01-01").await);

    change_treaty(&asked, |treaty| treaty.until = treaty.until.plus_ms(365 * 24 * 3_600_000));
    assert!(!warns_of("braga").await);

    // The test clock's date is 1 January 2026.
    for (ends, warns) in [("2026-04-02", false), ("2026-04-01", true)] {
        asked.put("admin", "/v1/legal-bases/GB", json!({ "basis": format!("adequacy:{ends}") })).await.ok();
        assert_eq!(warns_of(ends).await, warns);
    }
    asked.put("admin", "/v1/legal-bases/GB", json!({ "basis": "none" })).await.ok();
    assert!(outside(&asked, "admin", "").await[0].forbidden.is_some());
    assert!(asked.get("admin", "/v1/status").await.ok().to_string().contains("outside_copy_forbidden"));
}

#[tokio::test]
async fn an_export_is_listed_and_passes_no_forbidden_server() {
    let city = FakeCity::new().await;
    city.put("admin", RULES, rules("personal:home")).await.ok();
    city.post("member", "/v1/volumes", json!({ "name": "register", "size_mib": 8 })).await.ok();
    move_to(&city, "US");
    city.get("member", "/v1/volumes/register/content").await.problem("data_forbidden");
    assert!(outside(&city, "admin", "").await.is_empty());

    move_to(&city, "PT");
    city.cluster.fail_next(Fault::NoQuorum);
    city.get("member", "/v1/volumes/register/content").await.problem("no_quorum");

    for _ in 0..2 {
        assert_eq!(city.get("member", "/v1/volumes/register/content").await.status, 200);
    }

    let listed = outside(&city, "reader", "").await;
    let [v1::Holding { country, outside: Some(copy), .. }] = &listed[..] else { panic!("{listed:?}") };
    assert_eq!((country.as_str(), copy.place.as_str()), ("ZZ", "exported by member"));
    assert_eq!(copy.data_class.as_deref(), Some("personal"));
}

#[tokio::test]
async fn a_partner_sees_no_names_of_a_project_whose_policy_forbids_its_country() {
    let (asking, asked) = partners().await;
    asked.image("debian").await;
    asked.vm("register").await;

    let sees = async |target: &str, name: &str| {
        let answer = asking.by("admin", Method::GET, target).header(v1::CITY, OTHER_CITY).send().await;
        answer.ok().to_string().contains(name)
    };
    assert!(sees("/v1/vms", "register").await && sees("/v1/images", "atlas").await);

    asked.put("admin", RULES, rules("personal:home")).await.ok();
    assert!(!sees("/v1/vms", "register").await && sees("/v1/images", "atlas").await);

    asked.put("admin", RULES, rules("public:home")).await.ok();
    assert!(!sees("/v1/images", "atlas").await);
}

#[tokio::test]
async fn codes_that_are_no_countries_are_refused_and_stored_ones_are_warned_of() {
    let city = FakeCity::new().await;
    for (code, meant) in [("UK", "GB"), ("EL", "GR"), ("EU", "eea")] {
        let refused =
            city.put("admin", RULES, rules(&format!("personal:PT,{code}"))).await.problem("invalid");
        assert!(refused.to_string().contains(meant), "{refused}");
        city.put("admin", &format!("/v1/legal-bases/{code}"), json!({ "basis": "eea" })).await.invalid();
    }

    let warnings = async || city.get("admin", "/v1/status").await.ok()["warnings"].to_string();
    move_to(&city, "UK");
    assert!(warnings().await.contains("the code of the United Kingdom is GB"));

    city.put("admin", "/v1/legal-bases/UK", json!({ "basis": "adequacy" })).await.ok();
    city.put("admin", RULES, rules("personal:PT,UK")).await.ok();
    assert!(!warnings().await.contains("country_unknown"));

    move_to(&city, "GB");
    assert!(warnings().await.contains("the policy of project default names UK"));
}

#[tokio::test]
async fn a_load_balancers_logs_follow_its_members_policy_and_are_listed_on_former_servers() {
    let city = FakeCity::new().await;
    city.put("admin", RULES, rules("personal:home")).await.ok();
    city.vm("web").await;

    let balancer = json!({ "name": "front", "protocol": "http", "settings": { "add_members": ["web"] } });
    city.post("member", "/v1/load-balancers", balancer).await.ok();
    city.cluster.must(Command::RemoveNode(RemoveNode { node: city.add_node("n2"), force: false }));

    let servers = async || {
        let said: v1::Where =
            serde_json::from_value(city.get("reader", "/v1/where").await.ok()).expect("a list");
        assert!(said.not_listed.concat().contains("iSCSI"));
        said.holdings.into_iter().filter(|it| it.name == "front").map(|it| it.node.name).collect::<Vec<_>>()
    };
    assert_eq!(servers().await, ["n1", "n2"]);

    let copy = outside(&city, "reader", "").await.pop().and_then(|it| it.outside).expect("a copy");
    city.post("admin", "/v1/where/erasures", json!({ "copies": [copy.number] })).await.ok();
    move_to(&city, "US");
    assert!(servers().await.is_empty());
    city.get("member", "/v1/load-balancers/front/log").await.problem("data_forbidden");
}

#[tokio::test]
async fn a_snapshot_with_another_projects_data_needs_as_strict_a_policy() {
    let (_, city) = with_a_personal_image().await;
    city.post("stranger", "/v1/vms", json!({ "name": "web", "flavor": "small", "image": "atlas" }))
        .await
        .ok();
    city.post("stranger", "/v1/vms/web/snapshots", json!({ "name": "copy" })).await.problem("data_forbidden");
    let snapshot = async |clause: &str| {
        city.put("admin", "/v1/projects/other/data-rules", rules(clause)).await.ok();
        let target = format!("/v1/images/{}?name=copy&volume=web", Uuid::new_v4());
        city.by("stranger", Method::PUT, &target).send().await
    };
    snapshot("personal:eea,US").await.problem("data_forbidden");
    snapshot("personal:eea").await.ok();

    let state = city.cluster.snapshot();
    let subject = Subject::Image(state.find_image(OTHER, "copy").expect("the snapshot exists").id);
    city.cluster.must(Command::RecordAccess(Box::new(RecordAccess {
        access: Access::Export,
        subject,
        abroad: None,
    })));
    let listed = outside(&city, "admin", "?project=default").await;
    let number = |place: &str| {
        let mut copies = listed.iter().filter(|it| it.name == "atlas").filter_map(|it| it.outside.as_ref());
        copies.find(|it| it.place.starts_with(place)).expect(place).number
    };
    let copies = ["used by the project other", "copied into the project other", "exported by"].map(number);
    let changes = [("/v1/projects/other/data-rules", "personal:eea,US"), (RULES, "personal:home")];
    for (project, clause) in changes {
        city.put("admin", project, rules(clause)).await.problem("data_forbidden");
    }
    city.post("admin", "/v1/where/erasures", json!({ "copies": copies })).await.ok();
    for (project, clause) in changes {
        city.put("admin", project, rules(clause)).await.ok();
    }
}

#[tokio::test]
async fn a_restored_backup_with_another_projects_data_needs_as_strict_a_policy() {
    let (_, city) = with_a_personal_image().await;
    city.post("stranger", "/v1/volumes", json!({ "name": "maps", "image": "atlas", "size_mib": 8 }))
        .await
        .ok();

    let schedule = json!({
        "name": "nightly", "project": "other", "volume": "maps", "folder": "/mnt/backup",
        "passphrase": "correct horse battery staple",
    });
    city.post("admin", "/v1/backup-schedules", schedule).await.ok();

    let (state, id) = (city.cluster.snapshot(), Digest([1; 32]));
    let volume = state.find_resource(Kind::Volume, Some(OTHER), "maps").expect("the volume exists").id;
    let (project, name, at) = (OTHER, name("maps"), state.time);
    let saved =
        SavedVolume { set: None, last_app: None, id, volume, project, name, at, size_bytes: 4, boots: false };
    city.cluster.backups.lock().expect("no panic").push(saved);

    let restore = async || {
        let target = format!("/v1/images/{}?name=old&project=other&backup=nightly:{id}", Uuid::new_v4());
        city.by("stranger", Method::PUT, &target).send().await
    };
    restore().await.problem("data_forbidden");

    // The restore is refused even if the backup's volume is gone, because the register of copies still names
    // the project that owns the data.
    city.cluster.backups.lock().expect("no panic")[0].volume = scp_model::ResourceId::from_u128(7);
    restore().await.problem("data_forbidden");
    city.put("admin", "/v1/projects/other/data-rules", rules("personal:eea")).await.ok();
    restore().await.ok();
}

#[tokio::test]
async fn an_erasure_leaves_a_load_balancers_logs_on_a_server_that_is_down() {
    let city = FakeCity::new().await;
    city.post("stranger", "/v1/load-balancers", json!({ "name": "front", "protocol": "http" })).await.ok();

    let (node, mut state) = (city.add_node("n2"), city.cluster.snapshot());
    let evidence = Evidence { leader_silence_ms: 2500, observers: Vec::new() };
    state.nodes[&node].liveness = Liveness::Down { since: state.time, evidence };
    city.cluster.reset(state);
    city.by("admin", Method::POST, "/v1/projects/other/erase").send().await.ok();
    assert!(city.get("admin", "/v1/erasures/other").await.ok()["left"].to_string().contains("app_logs"));

    city.cluster.must(Command::RemoveNode(RemoveNode { node: city.add_node("n33"), force: false }));
    let said: v1::Where = serde_json::from_value(city.get("reader", "/v1/where").await.ok()).expect("a list");
    let logs = said.holdings.into_iter().filter(|it| it.kind == "app_logs" && it.name == "(leftovers)");
    assert_eq!(Vec::from_iter(logs.map(|it| it.node.name)), ["n2", "n33"]);
}
