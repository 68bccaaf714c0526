//! Tests of the city's status and metrics.

use std::{collections::BTreeSet, sync::atomic::Ordering};

use axum::http::Method;
use scp_api_core::shared::Options;
use scp_backend::{Consensus, Contact, ServiceHealth, Standing};
use scp_model::{
    Command, NodeId, PROTOCOL, Timestamp,
    command::{DrainNode, MarkNodeDown, SetNodeSchedulable, UpdateNode},
    node::{Compute, Evidence, NodeProfile},
    op::{Failing, OpSubject},
};
use serde_json::json;

use crate::city::{CHEAP, FakeCity, profile};

#[tokio::test]
async fn a_city_of_one_server_says_what_it_lacks_in_a_sentence() {
    let city = FakeCity::new().await;
    let status = city.get("admin", "/v1/status").await.ok();
    assert_eq!(status["sentence"], "Running, NOT highly available (1 of 3). Add two servers.");
    assert_eq!(
        (&status["health"], &status["city"], &status["warnings"]),
        (&json!("not_highly_available"), &json!("porto"), &json!([]))
    );
    assert_eq!(status["nodes"][0]["role"], "leader");

    let tenant = city.get("reader", "/v1/status").await.ok();
    assert_eq!((&tenant["sentence"], &tenant["nodes"]), (&status["sentence"], &json!([])));
    assert_eq!((&status["overcommit"]["vcpus_percent"], &tenant["overcommit"]), (&json!(400), &json!(null)));
}

#[tokio::test]
async fn a_node_that_is_down_is_a_warning_with_a_remedy() {
    let city = FakeCity::new().await;
    let node = city.add_node("second");
    let evidence = Evidence { leader_silence_ms: 2500, observers: Vec::new() };
    city.cluster.must(Command::MarkNodeDown(MarkNodeDown { node, evidence }));

    let status = city.get("operator", "/v1/status").await.ok();
    assert_eq!((&status["health"], &status["nodes_up"]), (&json!("degraded"), &json!(1)));
    assert_eq!(status["warnings"][0]["code"], "node_down");

    let remedy = status["warnings"][0]["remedy"].as_str().expect("a remedy");
    assert!(remedy.starts_with("Check the power") && !remedy.contains("--force"), "{remedy}");

    let shown = city.get("operator", "/v1/nodes/second").await.ok();
    assert_eq!((&shown["phase"], &shown["down"]["leader_silence_ms"]), (&json!("down"), &json!(2500)));
}

#[tokio::test]
async fn a_disk_that_fills_up_is_a_warning_in_time() {
    let city = FakeCity::new().await;
    let capacity = city.cluster.snapshot().nodes.values().next().expect("a node").profile.capacity.disk_mib;
    let warned = async |free: u64| {
        *city.cluster.disk_mib_free.lock().expect("no panic") = Some(free);
        city.get("operator", "/v1/status").await.ok()["warnings"].clone()
    };
    assert_eq!(warned(capacity / 4).await, json!([]));

    let warnings = warned(capacity / 8).await;
    assert_eq!(warnings[0]["code"], "disk_fills_up");
    assert!(warnings[0]["message"].as_str().expect("a message").contains("% full"), "{warnings}");
}

/// A city of three voters, all reachable and healthy.
pub async fn three() -> (FakeCity, [NodeId; 3]) {
    let city = FakeCity::new().await;
    let me = Consensus::node(&*city.cluster);
    let nodes = [me, city.add_node("second"), city.add_node("third")];
    city.cluster.set_voters(nodes.to_vec());

    for node in nodes {
        answers(&city, node, |_| ());
    }
    (city, nodes)
}

pub fn answers(city: &FakeCity, node: NodeId, change: impl FnOnce(&mut Standing)) {
    let clock = Consensus::now(&*city.cluster);
    let mut standing = Standing { clock, current_ms_ago: Some(300), ..Standing::default() };
    change(&mut standing);
    city.cluster.contacts.lock().expect("no panic").insert(node, Contact::Answers(Some(standing)));
}

pub fn is_silent(city: &FakeCity, node: NodeId) {
    let since = Timestamp(Consensus::now(&*city.cluster).0 - 12_000);
    city.cluster.contacts.lock().expect("no panic").insert(node, Contact::Silent(Some(since)));
}

/// Reads the status as an operator, without a quorum check. Returns its summary and its warning codes.
pub async fn stale(city: &FakeCity) -> (String, Vec<String>) {
    stale_for(city, "operator").await
}

/// The same for an administrator, who may read the names of services.
pub async fn stale_with_names(city: &FakeCity) -> (String, Vec<String>) {
    stale_for(city, "admin").await
}

async fn stale_for(city: &FakeCity, user: &str) -> (String, Vec<String>) {
    let status = city.get(user, "/v1/status?consistency=stale").await.ok();
    let warnings = status["warnings"].as_array().expect("warnings");
    let codes = warnings.iter().map(|warning| warning["code"].as_str().expect("a code").to_owned());
    (status["sentence"].as_str().expect("a sentence").to_owned(), codes.collect())
}

#[tokio::test]
async fn a_node_is_never_told_healthy_by_one_that_nobody_answers() {
    let (city, [_, second, third]) = three().await;
    assert_eq!(stale(&city).await.0, "Healthy. Survives any 1 node. 3 nodes, 3 voters.");
    is_silent(&city, second);

    let (sentence, codes) = stale(&city).await;
    assert!(sentence.starts_with("Degraded: second does not answer."), "{sentence}");
    assert_eq!(codes, ["node_silent"]);

    is_silent(&city, third);
    let (sentence, codes) = stale(&city).await;
    assert!(sentence.starts_with("Unavailable: 1 of 3 voters up, 2 needed"), "{sentence}");
    assert_eq!(codes, ["no_quorum", "node_silent", "node_silent"]);

    let status = city.get("operator", "/v1/status?consistency=stale").await.ok();
    let silent = status["nodes"].as_array().expect("nodes").iter().find(|node| node["name"] == "third");
    let silent = silent.expect("it is a node");
    let since = scp_client::v1::Time(Timestamp(Consensus::now(&*city.cluster).0 - 12_000)).to_string();
    assert_eq!((&silent["answers"], &silent["silent_since"]), (&json!(false), &json!(since)));
}

#[tokio::test]
async fn a_leader_that_does_not_answer_leads_nobody() {
    let (city, [_, second, third]) = three().await;
    city.cluster.set_leader(second);
    answers(&city, third, |_| ());
    assert!(stale(&city).await.0.starts_with("Healthy"));

    is_silent(&city, second);
    let (sentence, codes) = stale(&city).await;
    assert!(sentence.starts_with("Unavailable: this node reaches no leader"), "{sentence}");
    assert_eq!(codes[0], "no_quorum");
}

#[tokio::test]
async fn a_full_disk_degrades_the_city() {
    let (city, _) = three().await;
    *city.cluster.disk_mib_free.lock().expect("no panic") = Some(0);
    let (sentence, codes) = stale(&city).await;
    assert!(sentence.starts_with("Degraded: the disk of n1 is full."), "{sentence}");
    assert_eq!(codes, ["disk_full"]);
}

#[tokio::test]
async fn a_servers_own_problems_are_warnings_and_a_hung_disk_degrades_the_city() {
    use scp_backend::server_health::ServerProblem;

    let (city, _) = three().await;
    *city.cluster.problems.lock().expect("no panic") = vec![
        ServerProblem::Emulation,
        ServerProblem::FrequentElections { count: 12 },
        ServerProblem::RaidDegraded { array: "md0".into() },
        ServerProblem::ForwardingBlocked { chain: "ip filter FORWARD".into() },
        ServerProblem::HungDisk { disk: None },
    ];

    let (sentence, codes) = stale(&city).await;
    assert!(sentence.starts_with("Degraded: the system disk of n1 does not respond."), "{sentence}");
    assert_eq!(codes, ["disk_hung", "firewall_blocks", "raid_degraded", "frequent_elections", "emulation"]);
}

#[tokio::test]
async fn clocks_that_are_apart_are_told_although_nobody_knows_which_is_wrong() {
    let (city, [_, second, _]) = three().await;
    answers(&city, second, |standing| standing.clock = standing.clock.plus_ms(2 * 24 * 3_600_000));
    let (sentence, codes) = stale(&city).await;
    assert!(sentence.starts_with("Works, with 1 warning."), "{sentence}");
    assert_eq!(codes, ["clock_off"]);
    let status = city.get("operator", "/v1/status").await.ok();
    assert_eq!(status["warnings"][0]["message"], "the clocks of n1 and second are 2 d apart");
}

#[tokio::test]
async fn a_node_that_answers_and_does_not_follow_is_told() {
    let (city, [_, second, third]) = three().await;
    answers(&city, second, |standing| standing.current_ms_ago = Some(40_000));
    answers(&city, third, |standing| standing.read_only = Some("no space left on device".into()));
    let (sentence, codes) = stale(&city).await;
    let failures = [" second does not replicate the Raft log", " third is read-only"];
    assert!(failures.iter().all(|failure| sentence.contains(failure)), "{sentence}");
    assert_eq!(BTreeSet::from_iter(codes), ["agreement_stands_still".into(), "read_only".into()].into());
}

#[tokio::test]
async fn a_node_that_has_never_followed_since_its_start_is_told() {
    let (city, [me, ..]) = three().await;
    answers(&city, me, |standing| standing.current_ms_ago = None);
    assert!(stale(&city).await.1.is_empty(), "it has just started");
    city.cluster.advance_ms(20_000);
    assert!(stale(&city).await.1.contains(&"agreement_stands_still".into()));
}

#[tokio::test]
async fn a_warning_becomes_due_in_a_city_where_nothing_is_written() {
    let city = FakeCity::new().await;
    city.vm("web").await;
    assert!(stale(&city).await.1.is_empty());
    city.cluster.advance_ms(31_000);
    assert_eq!(stale(&city).await.1, ["vm_pending"]);
}

#[tokio::test]
async fn a_city_whose_time_is_ahead_of_its_clocks_says_so() {
    let city = FakeCity::new().await;
    city.cluster.now.fetch_sub(60 * 3_600_000, Ordering::Relaxed);
    let status =
        scp_server::seen_here(&*city.cluster, scp_backend::probe::Recency::Minute).await.expect("it answers");
    assert!(status.warnings[0].message.starts_with("the city's time is 2 d ahead"), "{status:?}");
}

#[tokio::test]
async fn what_keeps_failing_is_told_with_its_last_reason() {
    let (city, [_, second, _]) = three().await;
    city.image("debian").await;

    let image = city.cluster.snapshot().compute.images.keys().next().copied().expect("the test's image");
    let why = "the disk does not answer".to_owned();
    let failing = Failing { subject: OpSubject::Image(image), tries: 7, why };
    answers(&city, second, |standing| standing.failing = vec![failing]);

    let status = city.get("operator", "/v1/status").await.ok();
    let failing =
        status["warnings"].as_array().expect("warnings").iter().find(|it| it["code"] == "keeps_failing");
    let message = failing.expect("it is told")["message"].as_str().expect("a message");
    assert!(message.starts_with("second failed 7 times in a row with image "), "{message}");
    assert!(message.ends_with("; last error: the disk does not answer"), "{message}");
}

#[tokio::test]
async fn a_service_that_keeps_failing_is_named_with_its_node_and_its_error() {
    let (city, [_, second, _]) = three().await;
    let (name, error) = ("city-backups".into(), Some("the disk is full".into()));
    let failing = ServiceHealth { name, error, failures_in_a_row: 4, ..ServiceHealth::default() };
    answers(&city, second, |standing| standing.failing_services = vec![failing]);

    let status = city.get("operator", "/v1/status").await.ok();
    let warnings = status["warnings"].as_array().expect("warnings");
    let warning = warnings.iter().find(|it| it["code"] == "service_failing").expect("a warning");
    assert_eq!(
        warning["message"],
        "the service city-backups on second failed 4 times in a row: the disk is full"
    );
}

#[tokio::test]
async fn stopped_temporary_disks_are_named_with_their_project_and_node() {
    let (city, [_, second, _]) = three().await;
    let state = city.cluster.snapshot();
    let project = state.tenancy.projects.values().find(|project| project.name.as_str() == "default");
    let error = project.map(|project| project.id.to_string());
    let failing = ServiceHealth { name: "temporary-disks".into(), error, ..ServiceHealth::default() };
    answers(&city, second, |standing| standing.failing_services = vec![failing]);

    let status = city.get("admin", "/v1/status").await.ok();
    let warnings = status["warnings"].as_array().expect("warnings");
    let warning = warnings.iter().find(|warning| warning["code"] == "temporary_files_stopped");
    let message = warning.expect("a warning")["message"].as_str().expect("a message");
    assert!(message.contains("project default cannot write temporary files on second"), "{message}");
}

#[tokio::test]
async fn a_drain_says_before_and_while_it_lasts_what_cannot_move() {
    let (city, [first, second, third]) = three().await;
    let vm = city.vm("web").await;
    city.place(&vm);
    for node in [second, third] {
        city.cluster.must(Command::SetNodeSchedulable(SetNodeSchedulable { node, schedulable: false }));
    }
    let preview = city.get("admin", "/v1/nodes/n1/drain").await.ok();
    assert_eq!(preview["staying"][0]["vm"]["name"], "web");
    let id = preview["staying"][0]["vm"]["id"].as_str().expect("an id");
    assert_eq!(preview["projects"][id], "default");
    let stopped = preview["affected"].as_array().expect("services").iter().find(|it| it["kind"] == "VM");
    let stopped = stopped.unwrap_or_else(|| panic!("the VM is not in {preview}"));
    assert_eq!((&stopped["effect"], &stopped["cause"]), (&json!("stops"), &json!("no_place")));
    assert!(stopped["remedy"].as_str().expect("a remedy").starts_with("scpctl node uncordon "), "{stopped}");
    assert!(!stale(&city).await.1.contains(&"drain_stuck".into()), "nobody drains it yet");

    city.cluster.must(Command::DrainNode(DrainNode { node: first, keeps_data: false }));
    let stuck = crate::redundancy::warning(&city, "drain_stuck:n1").await;
    let message = stuck["message"].as_str().expect("a message");
    assert!(
        message.starts_with(
            "the drain of n1 cannot end: VM web in project default stays: no other node takes it: "
        ),
        "{message}"
    );
    assert!(message.contains("third is cordoned"), "{message}");

    // The refusal does not advise the drain that is in progress.
    let refused = city.delete("admin", "/v1/nodes/n1").await.problem("in_use");
    assert!(refused["detail"].as_str().expect("a detail").starts_with("n1 is drained, but"), "{refused}");
    let remedy = refused["remedy"].as_str().expect("a remedy");
    assert!(remedy.contains("scpctl node uncordon ") && !remedy.contains("drain"), "{refused}");
}

#[tokio::test]
async fn compute_that_is_wanted_off_is_no_warning_and_compute_that_failed_is_one() {
    let city = FakeCity::new().await;
    let node = city.add_node("second");
    let becomes = |compute: Compute| {
        let profile = NodeProfile { compute, ..profile("second") };
        let update = UpdateNode { node, profile };
        city.cluster.must(Command::UpdateNode(Box::new(update)));
    };
    let memory = json!(15 << 10);
    becomes(Compute::Off);
    let status = city.get("operator", "/v1/status").await.ok();
    assert_eq!((&status["health"], &status["warnings"]), (&json!("not_highly_available"), &json!([])));
    assert_eq!(status["offered"]["memory_mib"], memory, "only the first runs VMs");
    let shown = city.get("operator", "/v1/nodes/second").await.ok();
    assert_eq!(shown["compute"], "off");
    assert_eq!(shown["compute_reason"], "switched off by this server's configuration");

    becomes(Compute::None { reason: "libvirtd does not answer".into() });
    let status = city.get("operator", "/v1/status").await.ok();
    assert_eq!(status["warnings"][0]["code"], "no_compute");
}

#[tokio::test]
async fn a_server_that_is_behind_is_named_with_what_it_holds_back_and_what_mends_it() {
    let city = FakeCity::new().await;
    let node = city.add_node("second");
    let runs = |software: &str, protocol: u32| {
        let profile = NodeProfile { software: software.into(), protocol, ..profile("second") };
        city.cluster.must(Command::UpdateNode(Box::new(UpdateNode { node, profile })));
    };
    city.cluster.state.lock().expect("no panic").level = scp_model::Level(PROTOCOL - 1);
    runs("0.0.9", PROTOCOL - 1);
    let status = city.get("operator", "/v1/status").await.ok();
    assert_eq!(
        (&status["level"], &status["warnings"][0]["code"]),
        (&json!(PROTOCOL - 1), &json!("mixed_releases"))
    );
    let first = city.cluster.snapshot().nodes.values().find(|it| it.id != node).map(|it| it.profile.clone());
    let first = first.expect("the first node");
    let told = format!(
        "node second (release 0.0.9, level {0}) is behind node {1} (release {2}, level {PROTOCOL}); the city stays at level {0} \
         until it is upgraded",
        PROTOCOL - 1,
        first.name,
        first.software
    );
    assert_eq!(status["warnings"][0]["message"], told);
    let mends =
        format!("Install the scpd that {} runs on second, then there: systemctl restart scpd", first.name);
    assert_eq!(status["warnings"][0]["remedy"], mends);

    runs(&first.software, PROTOCOL);
    assert_eq!(city.get("operator", "/v1/status").await.ok()["warnings"], json!([]));
}

#[tokio::test]
async fn without_a_quorum_the_status_is_still_told_and_says_so() {
    let city = FakeCity::new().await;
    city.cluster.set_quorum(false);
    let reply = city.get("admin", "/v1/status").await;
    assert_eq!(reply.headers["x-scp-age-ms"], "7000");

    let status = reply.ok();
    assert_eq!((&status["health"], &status["leader"]), (&json!("unavailable"), &json!(null)));
    assert!(status["sentence"].as_str().expect("text").starts_with("Unavailable"), "{}", status["sentence"]);
    assert_eq!(status["warnings"][0]["code"], "no_quorum");
}

#[tokio::test]
async fn the_word_for_programs_and_the_sentence_for_people_say_the_same() {
    let city = FakeCity::new().await;
    let second = city.add_node("second");
    let third = city.add_node("third");
    city.cluster.set_voters(vec![Consensus::node(&*city.cluster), second, third]);

    let seen = async || {
        let status = city.get("operator", "/v1/status").await.ok();
        let sentence = status["sentence"].as_str().expect("text").to_owned();
        (status["health"].as_str().expect("text").to_owned(), sentence)
    };

    let begins = |(health, sentence): (String, String), word: &str, beginning: &str| {
        assert!(health == word && sentence.starts_with(beginning), "{health}: {sentence}");
    };
    begins(seen().await, "healthy", "Healthy. Survives any 1 node.");

    let compute = Compute::None { reason: "libvirtd does not answer".into() };
    let profile = NodeProfile { compute, ..profile("second") };
    city.cluster.must(Command::UpdateNode(Box::new(UpdateNode { node: second, profile })));
    begins(seen().await, "warned", "Works, with 1 warning.");

    let evidence = Evidence { leader_silence_ms: 2500, observers: [(second, Some(2400))].into() };
    city.cluster.must(Command::MarkNodeDown(MarkNodeDown { node: third, evidence }));
    begins(seen().await, "degraded", "Degraded: third is down");
    city.cluster.set_quorum(false);
    begins(seen().await, "unavailable", "Unavailable: ");
    city.cluster.set_quorum(true);
    city.cluster.set_voters(vec![Consensus::node(&*city.cluster)]);
    city.cluster.must(Command::MarkNodeUp(scp_model::command::MarkNodeUp { node: third }));
    begins(seen().await, "not_highly_available", "Running, not highly available yet");
}

#[tokio::test]
async fn what_the_city_promises_beyond_what_it_has_is_set_and_shown_with_the_capacity() {
    let city = FakeCity::new().await;
    let before = city.get("operator", "/v1/overcommit").await.ok();
    assert_eq!(before, json!({ "vcpus_percent": 400, "memory_percent": 100, "disk_percent": 100 }));

    let ratios = json!({ "vcpus_percent": 200, "memory_percent": 150, "disk_percent": 100 });
    assert_eq!(city.put("admin", "/v1/overcommit", ratios.clone()).await.ok(), ratios);

    let node = city.get("operator", "/v1/nodes/n1").await.ok();
    assert_eq!((&node["overcommit"], &node["offered"]["vcpus"]), (&ratios, &json!(14)));
    assert_eq!(city.get("operator", "/v1/status").await.ok()["overcommit"], ratios);

    let events = city.get("auditor", "/v1/events?subject_kind=city&newest=true&limit=1").await.ok();
    assert_eq!(events["items"][0]["kind"], "settings_changed");

    let absurd = json!({ "vcpus_percent": 99, "memory_percent": 4_294_967_295_u32, "disk_percent": 3201 });
    let all = ["vcpus_percent", "memory_percent", "disk_percent"];
    assert_eq!(city.put("admin", "/v1/overcommit", absurd).await.invalid(), all);

    assert_eq!(city.get("operator", "/v1/overcommit").await.ok(), ratios, "nothing was changed");
}

#[tokio::test]
async fn metrics_count_the_city_and_the_requests() {
    let city = FakeCity::new().await;
    city.vm("web").await;
    city.get("admin", "/v1/vms/none").await.problem("not_found");

    let text = String::from_utf8(city.get("operator", "/metrics").await.bytes.to_vec()).expect("it is text");
    for line in [
        "scp_raft_term 3",
        "scp_raft_has_leader 1",
        r#"scp_objects{kind="vm",phase="pending"} 1"#,
        r#"scp_objects{kind="image",phase="ready"} 1"#,
        r#"scp_objects{kind="user",phase=""} 9"#,
        r#"scp_node_resources{node="n1",resource="vcpus",what="offered"} 28"#,
        r#"scp_http_requests_total{route="/v1/vms",method="POST",status="201"} 1"#,
        r#"scp_http_requests_total{route="/v1/vms/{vm}",method="GET",status="404"} 1"#,
        "# EOF",
    ] {
        assert!(text.lines().any(|found| found == line), "{line} is not in\n{text}");
    }

    assert!(text.contains("scp_http_request_duration_seconds_bucket"));
    city.cluster.set_quorum(false);
    assert!(
        String::from_utf8_lossy(&city.get("operator", "/metrics").await.bytes)
            .contains("scp_raft_has_leader 0")
    );
}

#[tokio::test]
async fn metrics_are_open_only_where_that_is_wanted() {
    let city =
        FakeCity::with(Options { password_cost: CHEAP, open_metrics: true, ..Options::default() }).await;
    assert_eq!(city.ask(Method::GET, "/metrics").send().await.status, 200);
    let unlabelled = city.ask(Method::GET, "/nowhere/at/all").send().await;
    unlabelled.problem("route_unknown");
    let text = city.ask(Method::GET, "/metrics").send().await.bytes;
    assert!(!String::from_utf8_lossy(&text).contains("nowhere"), "a stranger makes no labels");
}

#[tokio::test]
async fn an_operator_is_warned_without_the_names_of_what_tenants_have() {
    let (city, _) = three().await;
    let vm = city.vm("mayors-letters").await;
    city.cluster.advance_ms(60_000);
    city.vm("later").await;

    let warning = async |user: &str| {
        let status = city.get(user, "/v1/status").await.ok();
        let warnings = status["warnings"].as_array().expect("warnings").clone();
        let pending = warnings.into_iter().find(|warning| warning["code"] == "vm_pending");
        pending.expect("it waits")["message"].as_str().expect("a message").to_owned()
    };
    assert_eq!(warning("admin").await, "1 VM without a node: mayors-letters");
    assert_eq!(warning("operator").await, format!("1 VM without a node: {vm}"));

    city.get("operator", "/v1/alerts").await.ok();
    city.post("operator", "/v1/alerts", json!({ "name": "me", "address": "mailto:me@town.example" }))
        .await
        .problem("forbidden");
}
