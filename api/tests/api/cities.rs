//! Tests of queries between two cities: when access ends, and what is audited.

use std::time::Duration;

use axum::http::Method;
use scp_backend::Consensus;
use scp_client::v1;
use scp_model::{
    CityId, Command, Digest, Kind, ResourceId, ResourceKey,
    command::{ChangeResource, CreateResource},
    compliance::residency::DataClass,
    resource::Spec,
    treaty::{Question, Treaty},
};
use serde_json::json;
use uuid::Uuid;

use crate::{
    ask::Reply,
    city::{FakeCity, Fault, name},
};

pub const TREATY: ResourceId = ResourceId::from_u128(0x7e);
/// The name by which each city knows the other.
pub const OTHER_CITY: &str = "braga";
const TREATY_LASTS_MS: u64 = 3_600_000;

/// Creates two cities with a treaty that lets the first send every kind of query to the second. The second
/// has the public image `atlas`.
pub async fn partners() -> (FakeCity, FakeCity) {
    let (asking, asked) = (FakeCity::new().await, FakeCity::new().await);
    for city in [&asking, &asked] {
        let spec = Spec::Treaty(Treaty {
            city: CityId::from_u128(2),
            country: "GB".parse().expect("a country"),
            controller: "Town hall".into(),
            authority: "PEM".into(),
            key: Digest::default(),
            addresses: Vec::new(),
            questions: Question::ALL.into(),
            data: DataClass::Special,
            questions_a_minute: 600,
            until: city.cluster.now().plus_ms(TREATY_LASTS_MS),
            is_suspended: false,
            document: "signed".into(),
            has_new_authority: false,
        });

        let create = CreateResource { id: TREATY, name: name(OTHER_CITY), project: None, spec };
        city.cluster.must(Command::CreateResource(Box::new(create)));
    }

    asking.cluster.partner.set(asked.api.router_for_cities()).expect("it has none yet");
    let atlas = format!("/v1/images/{}?name=atlas&project=default&visibility=public", Uuid::new_v4());
    let upload = asked.by("admin", Method::PUT, &atlas).header("content-length", "9");
    upload.body("application/octet-stream", "some disk").send().await.ok();
    (asking, asked)
}

pub fn change_treaty(city: &FakeCity, change: impl FnOnce(&mut Treaty)) {
    let state = city.cluster.snapshot();
    let basis = state.resources[&ResourceKey { kind: Kind::Treaty, id: TREATY }].generation;
    let mut treaty = state.spec_of::<Treaty>(TREATY).expect("there is one").clone();
    change(&mut treaty);
    let change = ChangeResource { id: TREATY, basis, spec: Spec::Treaty(treaty) };
    city.cluster.must(Command::ChangeResource(Box::new(change)));
}

async fn ask(city: &FakeCity, target: &str) -> Reply {
    city.by("operator", Method::GET, target).header(v1::CITY, OTHER_CITY).send().await
}

async fn pull(city: &FakeCity) -> Reply {
    let target = format!("/v1/images/{}?name=copy&from={OTHER_CITY}:atlas", Uuid::new_v4());
    city.by("member", Method::PUT, &target).send().await
}

async fn last_entries(city: &FakeCity, limit: usize) -> Vec<String> {
    let list: v1::AuditList =
        serde_json::from_value(city.get("auditor", &format!("/v1/audit?limit={limit}")).await.ok())
            .expect("a list");
    list.items.iter().map(|entry| format!("{}: {}", entry.who, entry.what)).collect()
}

#[tokio::test]
async fn questions_and_copies_are_in_the_audit_logs_of_both_cities() {
    let (asking, asked) = partners().await;
    let answer = ask(&asking, "/v1/nodes").await;
    assert_eq!(answer.headers[v1::CITY], OTHER_CITY);
    assert_eq!(answer.headers[v1::AGE_MS], "0");
    assert!(pull(&asking).await.ok()["origin"].to_string().contains(OTHER_CITY));
    assert_eq!(
        last_entries(&asking, 4).await[..3],
        [
            "operator: ask braga /v1/nodes",
            "member: start operation on project default",
            "member: ask braga /v1/images/atlas"
        ]
    );

    assert_eq!(
        last_entries(&asked, 3).await,
        [
            "operator of braga: ask /v1/nodes",
            "member of braga: ask /v1/images/atlas",
            "member of braga: read content of image atlas"
        ]
    );
}

#[tokio::test]
async fn what_either_city_cannot_write_down_is_not_answered() {
    let (asking, asked) = partners().await;
    for city in [&asking, &asked] {
        city.cluster.fail_next(Fault::NoQuorum);
        ask(&asking, "/v1/nodes").await.problem("no_quorum");
    }
}

#[tokio::test]
async fn a_server_that_would_not_know_of_a_suspension_neither_asks_nor_answers() {
    let (asking, asked) = partners().await;
    for city in [&asking, &asked] {
        city.cluster.set_quorum(false);
        ask(&asking, "/v1/nodes?consistency=stale").await.problem("no_quorum");
        ask(&asking, "/v1/status").await.problem("no_quorum");
        city.cluster.set_quorum(true);
        ask(&asking, "/v1/nodes?consistency=stale").await.ok();
    }
}

#[tokio::test]
async fn a_treaty_ends_by_the_clock_of_either_city() {
    for late in 0..2 {
        let (asking, asked) = partners().await;
        let clock = &[&asking, &asked][late].cluster;
        clock.advance_ms(TREATY_LASTS_MS - 1);
        ask(&asking, "/v1/nodes").await.ok();
        clock.advance_ms(1);
        ask(&asking, "/v1/nodes").await.problem("no_treaty");
    }
}

#[tokio::test]
async fn a_copy_that_a_policy_forbids_is_refused_with_its_clause() {
    let (asking, asked) = partners().await;
    let rules = |clause| json!({ "classes": ["public"], "policy": [clause] });
    asked.put("admin", "/v1/projects/default/data-rules", rules("public:eea")).await.ok();
    let refused = pull(&asking).await.problem("no_treaty");
    assert!(refused["detail"].to_string().contains("clause 1"), "{refused}");
    asked.put("admin", "/v1/projects/default/data-rules", rules("public:eea,adequacy")).await.ok();
    pull(&asking).await.ok();
}

#[tokio::test(start_paused = true)]
async fn an_image_with_more_pieces_than_questions_a_minute_is_copied() {
    let (asking, asked) = partners().await;
    change_treaty(&asked, |treaty| treaty.questions_a_minute = 1);
    pull(&asking).await.ok();
    ask(&asking, "/v1/nodes").await.problem("too_many_questions");
}

#[tokio::test(start_paused = true)]
async fn a_copy_that_is_under_way_ends_when_its_own_city_suspends_the_treaty() {
    let (asking, asked) = partners().await;
    change_treaty(&asked, |treaty| treaty.questions_a_minute = 1);

    let suspend = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        change_treaty(&asking, |treaty| treaty.is_suspended = true);
    };
    let (copy, ()) = tokio::join!(pull(&asking), suspend);
    copy.problem("no_treaty");
}

#[tokio::test]
async fn the_answering_city_records_what_its_treaty_refuses() {
    let (asking, asked) = partners().await;
    change_treaty(&asked, |it| (it.questions, it.questions_a_minute) = ([Question::Status].into(), 1));
    for (path, code) in
        [("/v1/users", "no_treaty"), ("/v1/nodes", "no_treaty"), ("/v1/flavors", "too_many_questions")]
    {
        ask(&asking, path).await.problem(code);
        let entry = last_entries(&asked, 1).await.remove(0);
        assert!(entry.starts_with("operator of braga: ") && entry.contains(path), "{entry}");
    }
}
