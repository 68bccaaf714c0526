//! The choice of a backend, retries, health, rollouts, and dead servers.

use std::{cell::Cell, collections::BTreeSet, sync::atomic::Ordering::SeqCst, time::Duration};

use http_body_util::BodyExt;
use scp_model::site::{
    Monitor,
    routing::{Check, Pool},
};
use scp_router::Health;
use tokio::time::Instant;

use crate::{client::*, origin::*, rig::*};

async fn backends_of_some_requests() -> BTreeSet<String> {
    let mut seen = BTreeSet::new();
    for _ in 0..6 {
        seen.insert(get("/").await.backend());
    }
    seen
}

async fn wait_for_health(rig: &Rig, backend: &str, health: Health) {
    let holds = async || rig.near.stats().await.backends[backend].health == health;
    until(&format!("{backend} is {health:?}"), holds).await;
}

#[tokio::test]
async fn the_least_busy_backend_is_chosen_unless_a_cookie_names_one() {
    let rig = Rig::new();
    let origins = ["a", "b"].map(Origin::start);
    let mut routing = routing(["a", "b"].map(|it| rig.near.backend(it)));
    pool(&mut routing).is_sticky = true;
    rig.apply(&routing).await;
    assert_eq!(backends_of_some_requests().await.len(), 2);

    let first = Client::https(&routing.certificates[0].chain).await.get("/").await;
    let (cookie, attributes) = first.header("set-cookie").split_once("; ").unwrap();
    assert_eq!(attributes, "Path=/; Secure; HttpOnly; SameSite=Lax");
    let (own, other) = if first.backend() == "a" { (0, "b") } else { (1, "a") };
    let cookies = format!("x=1; {cookie}; y=2");
    let meanwhile = async {
        origins[own].wait_for("GET /hold").await;
        assert_eq!(backends_of_some_requests().await, [other.to_owned()].into());
        let again = get_with("/", "cookie", &cookies).await;
        assert_eq!((again.backend(), again.header("set-cookie")), (first.backend(), ""));

        pool(&mut routing).backends[own].is_draining = true;
        rig.apply(&routing).await;
        let moved = get_with("/", "cookie", &cookies).await;
        assert!(moved.backend() == other && !moved.header("set-cookie").is_empty());
        origins[own].state.release.add_permits(1);
    };
    assert_eq!(tokio::join!(get_with("/hold", "cookie", &cookies), meanwhile).0.text, "released");
}

#[tokio::test]
async fn a_held_request_waits_for_the_next_backend_and_is_sent_once() {
    let rig = Rig::new();
    let (a, b) = (Origin::start("a"), Origin::start("b"));
    let mut routing = routing([rig.near.backend("a")]);
    (pool(&mut routing).holds_requests, pool(&mut routing).backends[0].is_draining) = (true, true);
    rig.apply(&routing).await;

    let restart = async {
        until("the request to arrive", async || rig.near.router.stats().await.unwrap().connections > 0).await;
        pool(&mut routing).backends = vec![rig.near.backend("absent")];
        rig.apply(&routing).await;
        wait_for_health(&rig, "absent", Health::Unhealthy).await;
        pool(&mut routing).backends = vec![rig.near.backend("b")];
        rig.apply(&routing).await;
    };

    assert_eq!(tokio::join!(post("/", "order"), restart).0.status, 200);
    assert_eq!((post("/crash", "order").await.status, b.seen("POST /crash")), (502, 1));
    assert_eq!((a.seen("POST /"), b.seen("POST /")), (0, 1));
}

#[tokio::test]
async fn a_connection_on_which_a_client_has_logged_in_serves_that_client_alone() {
    let rig = Rig::new();
    let _origins = ["a", "b"].map(Origin::start);
    let routing = routing(["a", "b"].map(|it| rig.near.backend(it)));
    rig.apply(&routing).await;

    for (number, login) in
        ["Negotiate YW5h", "ntlm YW5h", "Kerberos YW5h", "Unheard-Of"].into_iter().enumerate()
    {
        let mut ana = if number % 2 == 0 {
            Client::plain().await
        } else {
            Client::http2(&routing.certificates[0].chain).await
        };
        ana.send(request("GET", "/").header("authorization", login), full("")).await;

        for method in ["GET", "POST", "GET", "POST"] {
            assert!(!get("/").await.text.contains("connection-login"), "{login}");
            let own = ana.send(request(method, "/"), full("")).await;
            assert!(
                own.text.contains(&format!("connection-login: {login}")),
                "{login} {method}: {}",
                own.text
            );
        }
    }
}

#[tokio::test]
async fn only_safe_requests_are_repeated() {
    let rig = Rig::new();
    let [a, b, c] = ["a", "b", "c"].map(Origin::start);
    let mut routing = routing(["a", "b", "c"].map(|it| rig.near.backend(it)));
    rig.apply(&routing).await;
    let seen = |request| a.seen(request) + b.seen(request) + c.seen(request);
    assert_eq!((post("/crash", "order").await.status, seen("POST /crash")), (502, 1));
    assert_eq!((get("/crash").await.status, seen("GET /crash")), (502, 2));

    // The backend closes each connection at its second request.
    pool(&mut routing).backends.truncate(1);
    rig.apply(&routing).await;
    for _ in 0..3 {
        assert_eq!((get("/stale").await.status, post("/stale", "order").await.status), (200, 200));
    }
    assert!(a.seen("GET /stale") > 3 && a.seen("POST /stale") == 3);

    pool(&mut routing).backends.push(rig.near.backend("b"));
    rig.apply(&routing).await;
    wait_for_health(&rig, "b", Health::Healthy).await;
    b.stop().await;
    for _ in 0..3 {
        assert_eq!(post("/collect", "the whole body").await.text, "the whole body");
    }
    assert_eq!(rig.near.stats().await.backends["b"].health, Health::Unhealthy);
}

#[tokio::test]
async fn health_checks_remove_and_restore_a_backend_but_never_the_last() {
    let rig = Rig::new();
    let [a, b] = ["a", "b"].map(Origin::start);
    let mut routing = routing(["a", "b"].map(|it| rig.near.backend(it)));
    pool(&mut routing).check = Check::Succeeds { host: HOST.into(), path: "/health".into() };
    b.state.is_sick.store(true, SeqCst);
    rig.apply(&routing).await;
    wait_for_health(&rig, "b", Health::Unhealthy).await;
    assert_eq!(backends_of_some_requests().await, ["a".to_owned()].into());

    a.state.is_sick.store(true, SeqCst);
    wait_for_health(&rig, "a", Health::Unhealthy).await;
    assert_eq!(backends_of_some_requests().await.len(), 2);

    pool(&mut routing).check = Check::Responds { host: HOST.into(), path: "/health".into() };
    rig.apply(&routing).await;
    wait_for_health(&rig, "b", Health::Healthy).await;
}

#[tokio::test]
async fn a_backend_that_accepts_requests_and_answers_none_is_removed_until_it_answers() {
    let rig = Rig::new();
    let [a, b] = ["a", "b"].map(Origin::start);
    let mut routing = routing([rig.near.backend("a")]);
    pool(&mut routing).check = Check::Responds { host: HOST.into(), path: "/hold".into() };
    rig.apply(&routing).await;

    let meanwhile = async {
        a.wait_for("GET /hold").await;
        pool(&mut routing).backends.push(rig.near.backend("b"));
        rig.apply(&routing).await;
        wait_for_health(&rig, "a", Health::Unhealthy).await;
        assert_eq!(backends_of_some_requests().await, ["b".to_owned()].into());
        a.state.release.add_permits(100);
    };

    tokio::join!(get("/hold"), meanwhile);
    wait_for_health(&rig, "a", Health::Healthy).await;
    assert_eq!(b.seen("GET /hold"), 0, "a backend that answers its clients is not sent checks");
}

#[tokio::test]
async fn a_monitor_counts_checks_by_its_own_statuses_and_round_robin_ignores_the_load() {
    let rig = Rig::new();
    let [a, b] = ["a", "b"].map(Origin::start);
    let mut routing = routing([rig.near.backend("a")]);
    pool(&mut routing).is_round_robin = true;
    rig.apply(&routing).await;
    let meanwhile = async {
        a.wait_for("GET /hold").await;
        pool(&mut routing).backends.push(rig.near.backend("b"));
        rig.apply(&routing).await;
        assert_eq!(backends_of_some_requests().await.len(), 2);
        a.state.release.add_permits(1);
    };
    tokio::join!(get("/hold"), meanwhile);

    wait_for_health(&rig, "b", Health::Healthy).await;
    pool(&mut routing).check = Check::Succeeds { host: HOST.into(), path: "/health".into() };
    let monitor = Monitor { interval_s: 1, fall: 2, statuses: "500".into(), ..Monitor::default() };
    pool(&mut routing).monitor = Some(monitor);
    a.state.is_sick.store(true, SeqCst);
    rig.apply(&routing).await;
    wait_for_health(&rig, "b", Health::Unhealthy).await;
    assert!(b.seen("GET /health") >= 2);
    assert_eq!(rig.near.stats().await.backends["a"].health, Health::Healthy);
}

#[tokio::test]
async fn a_thousand_unused_pools_cause_few_checks() {
    let rig = Rig::new();
    let [unused, used] = ["unused", "used"].map(Origin::start);
    let mut routing = routing([rig.near.backend("used")]);
    pool(&mut routing).check = Check::Succeeds { host: HOST.into(), path: "/health".into() };

    for number in 0..1000 {
        let pool = Pool { backends: vec![rig.near.backend("unused")], ..Pool::default() };
        routing.pools.insert(format!("pool-{number}"), pool);
    }

    let started = Instant::now();
    rig.apply(&routing).await;
    get("/").await.backend();
    until("the used pool has been checked twice", async || used.seen("GET /health") >= 2).await;
    until("an unused pool has been checked", async || unused.state.connections.load(SeqCst) > 0).await;

    let checks = unused.state.connections.load(SeqCst) as f64;
    assert!(checks <= 8.0 * started.elapsed().as_secs_f64(), "{checks}");
}

#[tokio::test]
async fn a_rollout_under_load_fails_no_request() {
    let rig = Rig::new();
    rig.far.start_gateway().await;

    let mut origin = Origin::start("v0");
    let mut routing = routing([rig.near.backend("v0")]);
    rig.apply_to_both(&routing).await;

    let (is_over, answered) = (Cell::new(false), Cell::new(0));
    let load = async |mut client: Client| {
        while !is_over.get() {
            client.get("/").await.backend();
            assert_eq!(client.send(request("POST", "/collect"), full("order")).await.text, "order");
            answered.set(answered.get() + 1);
        }
    };

    let root = routing.certificates[0].chain.clone();
    let rollout = async {
        for (name, node) in [("v1", &rig.far), ("v2", &rig.far), ("v3", &rig.near), ("v4", &rig.near)] {
            let next = Origin::start(name);
            let backends = &mut pool(&mut routing).backends;
            backends[0].is_draining = true;
            backends.push(node.backend(name));

            let old = backends[0].id.clone();
            rig.apply_to_both(&routing).await;
            until("the old one is idle", async || rig.near.stats().await.backends[&old].active == 0).await;
            pool(&mut routing).backends.remove(0);
            rig.apply_to_both(&routing).await;
            std::mem::replace(&mut origin, next).stop().await;

            let before = answered.get();
            until("requests are answered", async || answered.get() > before + 20).await;
        }
        is_over.set(true);
    };

    let clients = (Client::plain().await, Client::https(&root).await, Client::http2(&root).await);
    tokio::join!(load(clients.0), load(clients.1), load(clients.2), rollout);
}

#[tokio::test]
async fn what_is_in_flight_ends_when_its_backend_leaves_the_pool() {
    let rig = Rig::new();
    let [a, b] = ["a", "b"].map(Origin::start);
    rig.apply(&routing([rig.near.backend("a")])).await;
    let (read, write) = (tokio::spawn(get("/hold")), tokio::spawn(post("/hold", "order")));
    a.wait_for("GET /hold").await;
    a.wait_for("POST /hold").await;
    let socket = websocket(tcp(HTTP).await).await;
    let mut client = Client::plain().await;
    let mut endless = client.start(request("GET", "/endless").body(full("")).unwrap()).await.unwrap();
    soon(endless.frame()).await.unwrap().unwrap();

    b.state.release.add_permits(1);
    rig.apply(&routing([rig.near.backend("b")])).await;
    assert_eq!((read.await.unwrap().backend().as_str(), write.await.unwrap().status), ("b", 502));
    assert!(soon(endless.collect()).await.is_err(), "a truncated response looks complete");
    assert_eq!(rest(socket).await, "");
}

#[tokio::test]
async fn a_dead_server_delays_requests_briefly_and_is_used_again_when_it_returns() {
    let rig = Rig::new();
    rig.far.start_gateway().await;

    let _origins = ["near", "far"].map(Origin::start);
    rig.apply_to_both(&routing([rig.near.backend("near"), rig.far.backend("far")])).await;
    until("both are used", async || backends_of_some_requests().await.len() == 2).await;
    silence_far_node();

    // Some requests get an idle connection to the dead server, and some try to open one.
    let started = Instant::now();
    let mut requests = tokio::task::JoinSet::new();
    for _ in 0..4 {
        requests.spawn(get("/"));
        requests.spawn(post("/collect", "order"));
    }
    assert!(requests.join_all().await.iter().all(|reply| reply.backend() == "near"));

    eprintln!("the slowest request took {:?}", started.elapsed());
    assert!(started.elapsed() < Duration::from_secs(6));
    assert_eq!(rig.near.stats().await.backends["far"].health, Health::Unhealthy);

    sh("nft delete table inet t");
    until("both are used again", async || backends_of_some_requests().await.len() == 2).await;
}

#[tokio::test]
async fn a_backend_can_refuse_an_upload_before_it_has_arrived() {
    let rig = Rig::new();
    rig.far.start_gateway().await;

    let _origin = Origin::start("a");
    for node in [&rig.near, &rig.far] {
        rig.apply_to_both(&routing([node.backend("a")])).await;
        let response =
            raw(&format!("POST /refuse HTTP/1.1\r\nHost: {HOST}\r\nContent-Length: 9999999\r\n\r\nstart"))
                .await;
        assert!(response.starts_with("HTTP/1.1 413") && response.ends_with("too large"), "{response}");
    }
}
