//! The process: started, stopped, replaced and upgraded.

use std::{cell::Cell, fs, net::TcpListener};

use rustix::process::{Signal, kill_process};
use scp_model::site::routing::Routing;
use scp_router::Router;
use tokio::net::TcpStream;

use crate::{
    client::*,
    origin::*,
    rig::*,
    tcp::{BALANCER, listener},
};

#[tokio::test]
async fn the_process_runs_only_with_a_configuration_and_outlives_its_supervisor() {
    let rig = Rig::new();
    let _origin = Origin::start("a");
    rig.apply(&Routing::default()).await;
    assert!(rig.near.pid().is_none() && rig.near.router.stats().await.unwrap().pools.is_empty());
    let routing = routing([rig.near.backend("a")]);
    rig.apply(&routing).await;
    let (pid, mut socket) = (rig.near.pid().unwrap(), websocket(tcp(HTTP).await).await);
    let restarted = Router::new(rig.near.config.clone());
    until("it answers", async || restarted.apply(&routing).await.is_ok()).await;
    assert_eq!(rig.near.pid(), Some(pid));
    assert_echoes(&mut socket).await;

    let (secret, run) = (routing.certificates[0].key.lines().nth(1).unwrap(), rig.near.config.run.display());
    assert_eq!(
        sh(&format!("grep -rlF -- '{secret}' {run} /proc/{}/cmdline || true", pid.as_raw_nonzero())),
        ""
    );
    rig.apply(&Routing::default()).await;
    assert!(rig.near.pid().is_none() && TcpStream::connect(HTTP).await.is_err());
}

#[tokio::test]
async fn a_dead_or_hung_process_is_replaced() {
    let rig = Rig::new();
    let _origin = Origin::start("a");
    let routing = routing([rig.near.backend("a")]);
    rig.apply(&routing).await;

    for signal in [Signal::KILL, Signal::STOP] {
        let old = rig.near.pid().unwrap();
        kill_process(old, signal).unwrap();
        let is_replaced =
            async || rig.near.router.apply(&routing).await.is_ok() && rig.near.pid() != Some(old);
        until("it is replaced", is_replaced).await;
        get("/").await.backend();
    }
}

#[tokio::test]
async fn a_taken_port_is_reported_and_bound_when_it_is_free() {
    let rig = Rig::new();
    let _origin = Origin::start("a");
    let mut routing = routing([rig.near.backend("a")]);
    let other = TcpListener::bind(HTTPS).unwrap();
    let error = rig.near.try_apply(&routing).await.unwrap_err().to_string();
    assert!(error.contains("port 8443 of 127.0.0.1"), "{error}");
    assert!(sh(error.split('`').nth(1).unwrap()).contains(HTTPS));
    assert!(rig.near.try_apply(&routing).await.is_err(), "it is reported until it is solved");
    let mut client = Client::plain().await;
    client.get("/").await.backend();
    drop(other);
    until("it listens", async || rig.near.router.apply(&routing).await.is_ok()).await;

    // Listen at the same port on all addresses, and at a floating IP that is not local yet.
    (routing.http, routing.https) = ("0.0.0.0:8080".parse().ok(), "192.0.2.1:443".parse().ok());
    rig.apply(&routing).await;
    client.get("/").await.backend();
    sh("ip address add 192.0.2.1/32 dev lo");
    Client::over(tcp("192.0.2.1:8080").await).await.get("/").await.backend();
    secure(tcp("192.0.2.1:443").await, HOST, &routing.certificates[0].chain, "h2").await.unwrap();
}

#[tokio::test]
async fn clients_are_told_to_reconnect_once() {
    let rig = Rig::new();
    let _origin = Origin::start("near");
    let routing = routing([rig.near.backend("near")]);
    rig.apply_to_both(&routing).await;

    let mut kept = Client::plain().await;
    kept.get("/").await.backend();
    rig.near.router.finish_connections().await;
    rig.apply_to_both(&routing).await;

    let pid = rig.near.pid();
    assert_eq!(kept.get("/").await.header("connection"), "close");
    rig.apply_to_both(&routing).await;
    assert_eq!(rig.near.pid(), pid);
}

#[tokio::test]
async fn an_upgrade_under_load_fails_no_request_and_keeps_connections() {
    let rig = Rig::new();
    rig.far.start_gateway().await;
    let _origins = ["near", "far"].map(Origin::start);
    let mut routing = routing([rig.near.backend("near"), rig.far.backend("far")]);
    routing.listeners.push(listener(None));
    rig.apply_to_both(&routing).await;
    until("both are used", async || get("/").await.backend() == "far").await;
    let mut sockets = [websocket(tcp(HTTP).await).await, websocket(tcp(HTTP).await).await];
    let (old, mut kept) = ([rig.near.pid(), rig.far.pid()], Client::plain().await);
    kept.get("/").await.backend();
    rig.install(env!("CARGO_BIN_EXE_scp-router"));
    let (is_over, answered) = (Cell::new(false), Cell::new(0));
    let load = async |address| {
        while !is_over.get() {
            let mut client = Client::over(tcp(address).await).await;
            assert_eq!(client.send(request("POST", "/collect"), full("order")).await.text, "order");
            answered.set(answered.get() + 1);
        }
    };
    let upgrade = async {
        rig.apply_to_both(&routing).await;
        let before = answered.get();
        until("requests are answered", async || answered.get() > before + 50).await;
        until("the far one is used", async || get("/").await.backend() == "far").await;
        is_over.set(true);
    };
    tokio::join!(load(HTTP), load(HTTP), load(BALANCER), upgrade);
    assert!(rig.near.pid() != old[0] && rig.far.pid() != old[1]);
    assert_eq!(kept.get("/").await.header("connection"), "close");
    for socket in &mut sockets {
        assert_echoes(socket).await;
    }

    // The replaced processes still receive configuration changes, and exit when their last connection ends.
    pool(&mut routing).backends.clear();
    rig.apply_to_both(&routing).await;
    for socket in sockets {
        assert_eq!(rest(socket).await, "");
    }
    let have_ended = async || {
        rig.apply_to_both(&routing).await;
        rig.near.pid_files().len() + rig.far.pid_files().len() == 2
    };
    until("the old processes have ended", have_ended).await;
    assert!(
        old.iter().all(|pid| fs::read_link(format!("/proc/{}/exe", pid.unwrap().as_raw_nonzero())).is_err())
    );
}

#[tokio::test]
async fn the_old_process_continues_if_the_new_program_does_not_start() {
    let rig = Rig::new();
    let _origins = ["a", "b"].map(Origin::start);
    rig.apply(&routing([rig.near.backend("a")])).await;

    let old = rig.near.pid();
    rig.install("/bin/false");

    let error = rig.near.try_apply(&routing([rig.near.backend("b")])).await.unwrap_err().to_string();
    assert!(error.contains("still runs the previous program"), "{error}");
    assert_eq!((rig.near.pid(), get("/").await.backend().as_str()), (old, "b"));
}
