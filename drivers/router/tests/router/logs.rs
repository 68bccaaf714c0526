//! Access logs and counters.

use std::{fs, path::Path};

use scp_model::{app::order::LogLine, verdict::redirects::Trail};

use crate::{client::*, origin::*, rig::*};

fn lines(path: &Path) -> Vec<LogLine> {
    let text = fs::read_to_string(path).unwrap_or_default();
    let complete = text.split_inclusive('\n').filter(|line| line.ends_with('\n'));
    complete.map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[tokio::test]
async fn requests_are_counted_and_logged_without_their_secrets() {
    let rig = Rig::new();
    let origin = Origin::start("a");
    let mut routing = routing([rig.near.backend("a")]);
    rig.apply(&routing).await;
    post("/collect?password=secret", "12345").await.backend();
    assert_eq!(get("/crash").await.status, 502);

    let abandoned = tokio::spawn(get("/hold"));
    origin.wait_for("GET /hold").await;
    assert_eq!(rig.near.stats().await.backends["a"].active, 1);
    abandoned.abort();

    let log = rig.near.config.logs.join(OWNER.to_string()).join("router.log");
    until("three lines are written", async || lines(&log).len() == 3).await;

    let logged = lines(&log);
    for (line, start) in logged.iter().zip([
        "POST shop.example.org /collect?password=* 200 bytes=5 duration=",
        "GET shop.example.org /crash 502 ",
        "GET shop.example.org /hold 499 bytes=0 ",
    ]) {
        assert!(
            line.text.starts_with(start) && line.text.ends_with("ms backend=a client=127.0.0.1"),
            "{line:?}"
        );
        assert_eq!(line.source, "router");
    }

    routing.challenges.insert("a".into(), "change".into());
    rig.apply(&routing).await;

    let stats = rig.near.stats().await;
    assert_eq!((stats.requests, stats.fine_latency.iter().sum::<u64>()), ([0, 1, 0, 1, 1], 3));
}

#[tokio::test]
async fn the_log_is_rotated_and_a_full_or_hung_disk_costs_only_lines() {
    let rig = Rig::new();
    let dir = rig.near.config.logs.join(OWNER.to_string());
    let [log, old, filler] = ["router.log", "router.log.1", "filler"].map(|name| dir.join(name));
    sh(&format!("mkdir -p {0}; mount -t tmpfs -o size=6m none {0}", dir.display()));
    rig.apply(&routing([])).await;
    let (mut client, long) = (Client::plain().await, format!("/{}", "x".repeat(1000)));
    let mut send = async |count| {
        for _ in 0..count {
            assert_eq!(client.get(&long).await.status, 503);
        }
    };
    send(4000).await;
    until("all lines are written", async || lines(&old).len() + lines(&log).len() == 4000).await;
    assert!([&old, &log].iter().all(|file| file.metadata().unwrap().len() <= 4 << 20));

    assert!(fs::write(&filler, vec![0; 6 << 20]).is_err());
    send(300).await;
    fs::remove_file(filler).unwrap();
    let is_logged = async || {
        get("/after").await;
        lines(&log).iter().any(|line| line.text.contains("/after"))
    };
    until("logging resumes with whole lines", is_logged).await;

    // Simulate a hung disk by replacing the log with a pipe: opening it without a reader blocks for ever.
    sh(&format!("cd {}; mkfifo pipe; mv pipe router.log", dir.display()));
    send(1100).await;
    sh(&format!("umount --lazy {}", dir.display()));
}

#[tokio::test]
async fn visitors_requests_are_recorded_for_the_verdict_and_probes_are_not() {
    let rig = Rig::new();
    let _origin = Origin::start("a");
    rig.apply(&routing([rig.near.backend("a")])).await;
    let stream = scp_router::open_pool(&rig.near.config.run, POOL).await.unwrap();
    let page = scp_router::probe::get(Box::new(stream), &Trail::new(HOST, "/", Vec::new())).await.unwrap();
    assert_eq!(page.status, 200);
    assert!(rig.near.router.traffic().await.unwrap().is_empty());

    assert_eq!(get("/crash?password=secret").await.status, 502);
    let record = format!("{:?}", rig.near.router.traffic().await.unwrap()[POOL]);
    assert!(record.contains(r#"path: "/crash?password=*", fault: Status(502), count: 1"#), "{record}");
}

#[tokio::test]
async fn a_forms_answer_reaches_its_visitor_and_fails_if_it_is_an_errors_text() {
    let rig = Rig::new();
    let _origin = Origin::start("a");
    rig.apply(&routing([rig.near.backend("a")])).await;
    for text in ["Wrong password", "Database error: the password is secret"] {
        assert_eq!(post("/form", text).await.text, text);
    }

    let record = async || format!("{:?}", rig.near.router.traffic().await.unwrap()[POOL]);
    let failure = r#"method: "POST", path: "/form", fault: ErrorText, count: 1"#;
    until("the failure is recorded", async || record().await.contains(failure)).await;
    let record = record().await;
    assert!(record.contains("served: 1") && !record.contains("secret"), "{record}");
}
