//! Bounds on headers, time and connections.

use std::time::Duration;

use http_body_util::BodyExt;
use scp_router::Limits;
use tokio::{io::AsyncWriteExt, net::UnixStream, time::sleep};

use crate::{client::*, origin::*, rig::*};

#[tokio::test]
async fn large_headers_are_refused() {
    let rig = Rig::new();
    let _origin = Origin::start("a");
    let routing = routing([rig.near.backend("a")]);
    rig.apply(&routing).await;

    for mut client in [Client::plain().await, Client::http2(&routing.certificates[0].chain).await] {
        for (bytes, status) in [(60_000, 200), (70_000, 431)] {
            let large = request("GET", "/").header("cookie", "a".repeat(bytes));
            assert_eq!(client.send(large, full("")).await.status, status);
        }
    }
}

#[tokio::test]
async fn slow_clients_and_silent_backends_are_cut_off_but_slow_progress_is_not() {
    let time = Duration::from_millis(1500);
    let limits = Limits {
        header_time: time,
        idle_time: time,
        response_time: time,
        stream_idle_time: time,
        ..Limits::default()
    };

    let rig = Rig::with_limits(limits);
    let _origin = Origin::start("a");
    let routing = routing([rig.near.backend("a")]);
    rig.apply(&routing).await;

    let head = format!("HTTP/1.1\r\nHost: {HOST}\r\n");
    let silent = async |address| assert_eq!(rest(tcp(address).await).await, "");
    let trickle = async |first: &str| {
        let mut stream = tcp(HTTP).await;
        stream.write_all(format!("{first}GET / {head}X: ").as_bytes()).await.unwrap();
        until("it is closed", async || stream.write_all(b"x").await.is_err()).await;
    };

    let answered = async |text: String, status: &str| {
        let response = raw(&text).await;
        assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{response}");
    };

    let slow_upload = async {
        let (sender, body) = piped();
        tokio::spawn(async move {
            for _ in 0..20 {
                sender.send(Ok("x".into())).await.unwrap();
                sleep(time / 10).await;
            }
        });
        assert_eq!(Client::plain().await.send(request("POST", "/collect"), body).await.text.len(), 20);
    };

    let stalled_response = async {
        let mut client = Client::plain().await;
        let response = client.start(request("GET", "/endless").body(full("")).unwrap()).await.unwrap();
        assert!(soon(response.collect()).await.is_err());
    };

    let idle_http2 = async {
        let Client::Http2(sender) = Client::http2(&routing.certificates[0].chain).await else {
            unreachable!()
        };
        until("it is closed", async || sender.is_closed()).await;
    };

    let complete = format!("GET / {head}\r\n");
    tokio::join!(
        silent(HTTP),
        silent(HTTPS),
        trickle(""),
        trickle(&complete),
        answered(complete.clone(), "200"),
        answered(format!("GET /hold {head}\r\n"), "504"),
        answered(format!("POST /collect {head}Content-Length: 9\r\n\r\nhalf"), "408"),
        async { assert_eq!(rest(websocket(tcp(HTTP).await).await).await, "") },
        slow_upload,
        stalled_response,
        idle_http2,
    );

    until("nothing is left", async || rig.near.router.stats().await.unwrap().connections == 0).await;
    assert_eq!(rig.near.stats().await.backends["a"].active, 0);
}

#[tokio::test]
async fn connections_are_limited_for_each_client_and_in_all() {
    let rig = Rig::with_limits(Limits { connections: 5, connections_per_client: 2, ..Limits::default() });
    rig.apply(&routing([])).await;

    let connect = async |address: &str| {
        let mut stream = UnixStream::connect(scp_router::socket(&rig.near.config.run)).await.unwrap();
        stream.write_all(format!("http {address}\n").as_bytes()).await.unwrap();
        let mut client = Client::over(stream).await;
        client.start(request("GET", "/").body(full("")).unwrap()).await.is_ok().then_some(client)
    };

    let mut held = Vec::new();
    let attempts =
        ["10.0.0.1", "10.0.0.1", "10.0.0.1", "fd00::1", "fd00::2", "fd00::3", "10.0.0.2", "10.0.0.3"];
    for address in attempts {
        held.push(connect(address).await);
    }

    let admitted: Vec<_> = held.iter().map(Option::is_some).collect();
    assert_eq!(admitted, [true, true, false, true, true, false, true, false]);
    assert_eq!(rig.near.router.stats().await.unwrap().refused_connections, 3);

    held.remove(0);
    until("there is room again", async || connect("10.0.0.1").await.is_some()).await;
}

#[tokio::test]
async fn the_http2_connection_that_is_idle_longest_is_closed_and_a_busy_one_is_not() {
    let rig = Rig::with_limits(Limits { idle_http2_connections: 2, ..Limits::default() });
    let origin = Origin::start("a");
    let routing = routing([rig.near.backend("a")]);
    rig.apply(&routing).await;

    let connect = async || {
        let mut client = Client::http2(&routing.certificates[0].chain).await;
        assert_eq!(client.get("/").await.backend(), "a");
        client
    };

    let is_closed = |client: &Client| matches!(client, Client::Http2(sender) if sender.is_closed());
    let mut busy = connect().await;
    let others = async {
        origin.wait_for("GET /hold").await;
        let (mut used, unused) = (connect().await, connect().await);
        used.get("/").await;
        let newest = connect().await;
        until("it is closed", async || is_closed(&unused)).await;
        assert!(!is_closed(&used) && !is_closed(&newest));
        origin.state.release.add_permits(1);
    };

    assert_eq!(tokio::join!(busy.get("/hold"), others).0.text, "released");
    assert_eq!(busy.get("/").await.backend(), "a");
}

#[tokio::test]
async fn concurrent_http2_requests_count_as_connections() {
    let rig = Rig::with_limits(Limits { connections: 2, ..Limits::default() });
    let origin = Origin::start("a");
    let routing = routing([rig.near.backend("a")]);
    rig.apply(&routing).await;

    let Client::Http2(sender) = Client::http2(&routing.certificates[0].chain).await else { unreachable!() };
    let status = async |path: &str| Client::Http2(sender.clone()).get(path).await.status;
    let further = async {
        until("two requests wait", async || origin.seen("GET /hold") == 2).await;
        assert_eq!(status("/").await, 429);
        origin.state.release.add_permits(2);
    };
    assert_eq!(tokio::join!(status("/hold"), status("/hold"), further), (200, 200, ()));
    assert_eq!(status("/").await, 200);
}

#[tokio::test]
async fn a_slow_client_occupies_no_backend() {
    let rig = Rig::new();
    let origin = Origin::start("a");
    rig.apply(&routing([rig.near.backend("a")])).await;

    // The body is far larger than the buffers of a Unix socket.
    let body: String = (0..450_000).map(|number| format!("{number} ")).collect();
    let mut stream = UnixStream::connect(scp_router::socket(&rig.near.config.run)).await.unwrap();
    let head =
        format!("POST /collect HTTP/1.0\r\nHost: {HOST}\r\nContent-Length: {}\r\n\r\n", body.len() + 1);
    soon(stream.write_all(format!("http 10.0.0.1\n{head}{body}").as_bytes())).await.unwrap();
    assert_eq!(rig.near.stats().await.backends["a"].active, 0);

    stream.write_all(b".").await.unwrap();
    origin.wait_for("complete").await;
    until("the backend is free", async || rig.near.stats().await.backends["a"].active == 0).await;
    assert!(rest(stream).await.ends_with(&format!("\r\n\r\n{body}.")));
}

#[tokio::test]
async fn further_threads_start_with_the_load() {
    let rig = Rig::new();
    let _origin = Origin::start("a");
    rig.apply(&routing([rig.near.backend("a")])).await;

    let names = format!("cat /proc/{}/task/*/comm || true", rig.near.pid().unwrap().as_raw_nonzero());
    let has_worker = || sh(&names).lines().any(|name| name == "worker");
    assert!(!has_worker());

    let mut clients = Vec::new();
    for _ in 0..80 {
        clients.push(Client::plain().await);
    }

    for client in &mut clients {
        assert_eq!(client.get("/").await.backend(), "a");
    }
    assert_eq!(has_worker(), std::thread::available_parallelism().unwrap().get() > 1);
}
