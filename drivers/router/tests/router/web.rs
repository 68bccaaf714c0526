//! HTTP as clients and backends see it.

use std::sync::atomic::Ordering::SeqCst;

use http_body_util::BodyExt;
use scp_model::{
    ResourceId,
    site::routing::{HttpRoute, Pool},
};
use tokio::{io::AsyncWriteExt, net::UnixStream};

use crate::{client::*, origin::*, rig::*};

#[tokio::test]
async fn the_longest_route_of_the_host_wins_and_others_get_error_pages() {
    let rig = Rig::new();
    let _origins = ["a", "b"].map(Origin::start);
    let mut routing = routing([rig.near.backend("a")]);
    for (name, backends) in [("b", vec!["b"]), ("empty", vec![]), ("gone", vec!["gone"])] {
        let backends = backends.into_iter().map(|it| rig.near.backend(it)).collect();
        routing.pools.insert(name.into(), Pool { backends, ..Pool::default() });
        routing.routes.push(route(HOST, &format!("/{name}"), name));
    }

    rig.apply(&routing).await;
    for (path, backend) in [("/", "a"), ("/b", "b"), ("/b/c?d=%20", "b"), ("/bc", "a")] {
        let reply = get_with(path, "host", "Shop.Example.org.:8080").await;
        assert_eq!(reply.backend(), backend);
        assert!(reply.text.starts_with(&format!("GET {path}\n")), "{}", reply.text);
    }

    assert_eq!((get("/empty").await.status, get("/gone").await.status), (503, 502));
    let unknown = get_with("/", "host", "<script>").await;
    assert!(unknown.status == 404 && unknown.text.contains("&#60;script&#62;"), "{unknown:?}");
    assert_eq!(get_with("/", "host", &format!("{HOST}:1@other")).await.status, 400);

    for hosts in ["", "Host: a\r\nHost: b\r\n"] {
        let response = raw(&format!("GET / HTTP/1.1\r\n{hosts}Connection: close\r\n\r\n")).await;
        assert!(response.starts_with("HTTP/1.1 400"), "{response}");
    }

    let old = raw(&format!("GET http://{HOST}/b HTTP/1.0\r\nHost: other\r\n\r\n")).await;
    assert!(old.starts_with("HTTP/1.0 200") && old.contains(&format!("GET /b\nhost: {HOST}\n")), "{old}");

    let mut http2 = Client::http2(&routing.certificates[0].chain).await;
    assert_eq!(http2.send(request("HEAD", "/empty"), full("")).await.status, 503);
}

#[tokio::test]
async fn http_is_redirected_except_for_challenges() {
    let rig = Rig::new();
    let mut routing = routing([]);
    routing.routes[0].allows_http = false;
    routing.challenges.insert("token".into(), "token.proof".into());
    rig.apply(&routing).await;

    let reply = get_with("/a?b", "host", &format!("{HOST}:8080")).await;
    assert_eq!((reply.status, reply.header("location")), (301, &*format!("https://{HOST}:8443/a?b")));
    assert_eq!(post("/", "form").await.status, 308);
    assert_eq!(
        get_with("/.well-known/acme-challenge/token", "host", "new.example").await.text,
        "token.proof"
    );

    routing.https = Some("127.0.0.1:443".parse().unwrap());
    rig.apply(&routing).await;
    assert_eq!(get("/").await.header("location"), format!("https://{HOST}/"));

    let reply = get("/águeda").await;
    assert_eq!(reply.status, 301);
    assert_eq!(reply.headers["location"].as_bytes(), format!("https://{HOST}/águeda").as_bytes());
}

#[tokio::test]
async fn a_former_host_name_redirects_unless_it_has_a_route() {
    let rig = Rig::new();
    let mut routing = routing([]);
    routing.redirects.insert("old.example".into(), HOST.into());
    routing.redirects.insert(HOST.into(), "other.example".into());
    rig.apply(&routing).await;

    let reply = get_with("/a?b", "host", "old.example").await;
    assert_eq!((reply.status, reply.header("location")), (307, &*format!("https://{HOST}:8443/a?b")));
    assert_eq!(get("/").await.status, 503);
}

#[tokio::test]
async fn forwarding_headers_are_the_routers_and_hop_by_hop_headers_end_here() {
    let rig = Rig::new();
    let _origin = Origin::start("a");
    let routing = routing([rig.near.backend("a")]);
    rig.apply(&routing).await;
    let root = &routing.certificates[0].chain;
    let mut forged =
        request("GET", "/socket").header("connection", "x-secret, x-forwarded-for, host, upgrade");
    for name in ["x-forwarded-for", "x_forwarded_for", "x-forwarded-proto", "forwarded", "x-real-ip"] {
        forged = forged.header(name, "forged");
    }
    for name in ["client-ip", "x.forwarded.for", "x-cluster-client-ip", "x-original-url", "script_name"] {
        forged = forged.header(name, "forged");
    }
    for name in ["x-secret", "keep-alive", "te", "proxy", "proxy-authorization", "upgrade"] {
        forged = forged.header(name, "forged");
    }
    let text = Client::plain().await.send(forged, full("")).await.text;
    let mut lines: Vec<_> = text.lines().skip(1).collect();
    lines.sort_unstable();
    let expected = "host: shop.example.org|x-forwarded-for: 127.0.0.1|x-forwarded-host: shop.example.org|\
                    x-forwarded-port: 80|x-forwarded-proto: http";
    assert_eq!(lines.join("|"), expected);

    let cookies = request("GET", "/?q").header("cookie", "a=1").header("cookie", "b=2");
    let text = Client::http2(root).await.send(cookies, full("")).await.text;
    for line in ["GET /?q", "cookie: a=1; b=2", "host: shop.example.org:8443", "x-forwarded-port: 8443"] {
        assert!(text.lines().any(|it| it == line), "{line} is not in {text}");
    }

    let mut client = Client::https(root).await;
    let head = client.send(request("HEAD", "/large"), full("")).await;
    assert_eq!((head.header("content-length"), head.text.as_str()), ("16777216", ""));
    let reply = client.get("/close").await;
    assert_eq!((reply.header("x-hop"), reply.header("connection")), ("", ""));
    assert!(client.get("/").await.text.contains("x-forwarded-proto: https\n"));

    let mut local = UnixStream::connect(scp_router::socket(&rig.near.config.run)).await.unwrap();
    local.write_all(b"https 10.1.2.3\n").await.unwrap();
    let text = Client::over(secure(local, HOST, root, "http/1.1").await.unwrap()).await.get("/").await.text;
    assert!(text.contains("x-forwarded-for: 10.1.2.3\n"), "{text}");
}

#[tokio::test]
async fn an_application_neither_receives_nor_sets_the_consoles_cookie() {
    let rig = Rig::new();
    let _origin = Origin::start("a");
    let routing = routing([rig.near.backend("a")]);
    rig.apply(&routing).await;

    let mut client = Client::http2(&routing.certificates[0].chain).await;
    for (sent, received) in [
        (&["a=1; __Host-scp-session=secret; b=2"][..], Some("a=1; b=2")),
        (&["__Host-scp-session=secret", "b=2"], Some("b=2")),
        (&["__Host-scp-session=secret"], None),
    ] {
        let request = sent.iter().fold(request("GET", "/"), |request, line| request.header("cookie", *line));
        let text = client.send(request, full("")).await.text;
        assert_eq!(text.lines().find_map(|line| line.strip_prefix("cookie: ")), received);
    }
    assert_eq!(client.get("/cookies").await.header("set-cookie"), "a=1");
}

#[tokio::test]
async fn an_application_that_calls_as_loopback_reaches_only_its_own_hosts() {
    let rig = Rig::new();
    let _origin = Origin::start("a");
    let (mut routing, caller) = (routing([rig.near.backend("a")]), ResourceId::from_u128(77));
    routing.routes.push(route("own.example.org", "", POOL));
    routing.routes.push(HttpRoute { owner: caller, ..route("own.example.org", "/archive", POOL) });
    rig.apply(&routing).await;

    for (host, status) in [("own.example.org", 200), (HOST, 404)] {
        let mut local = UnixStream::connect(scp_router::socket(&rig.near.config.run)).await.unwrap();
        local.write_all(format!("http 127.0.0.1 {caller}\n").as_bytes()).await.unwrap();
        let reply = Client::over(local).await.send(request("GET", "/").header("host", host), full("")).await;
        assert_eq!(reply.status, status, "{host}");
    }
}

#[tokio::test]
async fn the_certificate_is_chosen_by_name_then_by_wildcard() {
    let rig = Rig::new();
    let mut routing = routing([]);
    routing.certificates = ["*.example.org", HOST, HOST, "127.0.0.1"].map(certificate).into();
    rig.apply(&routing).await;
    let is_served = async |host, index: usize| {
        secure(tcp(HTTPS).await, host, &routing.certificates[index].chain, "h2").await.is_ok()
    };
    assert!(is_served(HOST, 1).await && !is_served(HOST, 0).await && !is_served(HOST, 2).await);
    assert!(is_served("other.example.org", 0).await && is_served("127.0.0.1", 3).await);
    let page =
        sh("curl -sk --noproxy '*' --connect-to ::127.0.0.1:8443 https://unknown.test/ -w '%{http_code}'");
    assert!(page.ends_with("404"), "{page}");

    routing.certificates[0] = certificate("*.example.org");
    routing.certificates[1].key = certificate(HOST).key;
    let error = rig.near.router.apply(&routing).await.unwrap_err().to_string();
    assert!(error.contains(HOST) && error.contains("does not belong"), "{error}");
    for (host, index) in [("other.example.org", 0), (HOST, 2)] {
        secure(tcp(HTTPS).await, host, &routing.certificates[index].chain, "h2").await.unwrap();
    }
}

#[tokio::test]
async fn bodies_and_websockets_stream_to_local_and_remote_backends() {
    let rig = Rig::new();
    rig.far.start_gateway().await;

    let _origins = [Origin::start("plain"), Origin::start_with_tls("tls")];
    for (node, name) in [(&rig.near, "plain"), (&rig.far, "plain"), (&rig.far, "tls")] {
        let mut routing = routing([node.backend(name)]);
        pool(&mut routing).has_inner_tls = name == "tls";
        rig.apply_to_both(&routing).await;

        let root = &routing.certificates[0].chain;
        for mut client in [Client::https(root).await, Client::http2(root).await] {
            // Each piece of the body is echoed before the next is sent.
            let (sender, body) = piped();
            let mut echo = client.start(request("POST", "/echo").body(body).unwrap()).await.unwrap();
            for piece in ["one", "two"] {
                sender.send(Ok(piece.into())).await.unwrap();
                assert_eq!(soon(echo.frame()).await.unwrap().unwrap().into_data().unwrap(), piece);
            }
            drop(sender);
            assert!(soon(echo.collect()).await.unwrap().to_bytes().is_empty());

            let large: String = (0..300_000).map(|number| format!("{number} ")).collect();
            assert!(client.send(request("PUT", "/collect"), full(large.clone())).await.text == large);
        }
        websocket(secure(tcp(HTTPS).await, HOST, root, "http/1.1").await.unwrap()).await;
    }
}

#[tokio::test]
async fn an_abandoned_upload_does_not_look_complete() {
    let rig = Rig::new();
    let origin = Origin::start("a");
    let routing = routing([rig.near.backend("a")]);
    rig.apply(&routing).await;

    for (round, mut client) in
        (1..).zip([Client::plain().await, Client::http2(&routing.certificates[0].chain).await])
    {
        let (sender, body) = piped();
        sender.send(Ok("half".into())).await.unwrap();

        let abandon = async {
            until("the upload has started", async || origin.seen("POST /collect") == round).await;
            sender.send(Err(std::io::Error::other("abandoned"))).await.unwrap();
        };
        assert!(
            tokio::join!(client.start(request("POST", "/collect").body(body).unwrap()), abandon).0.is_err()
        );
        until("the backend sees the failure", async || origin.seen("truncated") == round).await;
    }

    assert_eq!(origin.seen("complete"), 0);
}

#[tokio::test]
async fn a_connection_survives_pauses_at_any_point() {
    let rig = Rig::new();
    let origin = Origin::start("a");
    rig.apply(&routing([rig.near.backend("a")])).await;
    // The pause is long enough for the router to park the idle connection, that is, to free its HTTP state.
    let pause = || tokio::time::sleep(std::time::Duration::from_millis(350));
    let mut stream = tcp(HTTP).await;
    let head = format!("HTTP/1.1\r\nHost: {HOST}\r\n");
    let first = format!("/collect {head}Expect: 100-continue\r\nContent-Length: 4\r\n\r\n");
    let pipelined = format!("dyGET /large {head}\r\nGET /la");
    for piece in ["POST ", &first, "bo", &pipelined] {
        stream.write_all(piece.as_bytes()).await.unwrap();
        pause().await;
    }
    stream.write_all(format!("st {head}Connection: close\r\n\r\n").as_bytes()).await.unwrap();
    let all = rest(stream).await;
    assert!(all.starts_with("HTTP/1.1 100") && all.contains("\r\n\r\nbodyHTTP/1.1 200"));
    assert_eq!(
        all.rsplit_once("xxxHTTP/1.1 200").unwrap().0.rsplit('\n').next().unwrap().len(),
        (16 << 20) - 3
    );
    assert_eq!(origin.seen("GET /last"), 1);

    let (mut client, before) = (Client::plain().await, origin.state.connections.load(SeqCst));
    for _ in 0..3 {
        client.get("/").await.backend();
        pause().await;
    }
    assert!(origin.state.connections.load(SeqCst) < before + 3, "connections to the backend are reused");
}

#[tokio::test]
async fn a_slow_reader_gets_the_end_of_a_response_that_the_backend_has_finished() {
    let rig = Rig::new();
    let _origin = Origin::start("a");
    rig.apply(&routing([rig.near.backend("a")])).await;

    // The lengths are near the socket buffer's size, so that some responses end in the router's own buffer.
    let fetch = async |length: usize| {
        let mut stream = UnixStream::connect(scp_router::socket(&rig.near.config.run)).await.unwrap();
        let head = format!("POST /collect HTTP/1.1\r\nHost: {HOST}\r\nContent-Length: {length}\r\n\r\n");
        stream.write_all(format!("http 10.0.0.1\n{head}{}", "#".repeat(length)).as_bytes()).await.unwrap();
        tokio::time::sleep(std::time::Duration::from_millis(1500)).await;
        stream.write_all(b"GET / HTTP/1.0\r\n\r\n").await.unwrap();
        assert_eq!(rest(stream).await.matches('#').count(), length);
    };
    futures::future::join_all((3..16).map(|step| fetch(step * 32_000))).await;
}
