//! TCP listeners, and byte streams through the router's socket.

use std::os::unix::fs::PermissionsExt;

use scp_host::{gateway, namespace::Namespace};
use scp_model::site::routing::{Pool, TcpRoute};
use scp_router::{open_backend, open_for_peer, open_pool};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpSocket, TcpStream},
};

use crate::{client::*, origin::*, rig::*};

pub const BALANCER: &str = "127.0.0.1:5000";

pub fn listener(namespace: Option<&str>) -> TcpRoute {
    TcpRoute {
        namespace: namespace.map(Into::into),
        address: BALANCER.parse().unwrap(),
        pool: POOL.into(),
        sources: None,
    }
}

#[tokio::test]
async fn a_listener_passes_bytes_and_half_closes_to_local_and_remote_backends() {
    let rig = Rig::new();
    rig.far.start_gateway().await;

    let _echo = echo("a");
    for node in [&rig.near, &rig.far] {
        let mut routing = routing([node.backend("a")]);
        routing.listeners.push(listener(None));
        rig.apply_to_both(&routing).await;

        // A client that does not read must not stall the tunnel for the next one.
        let mut stalled = tcp(BALANCER).await;
        let stalled =
            tokio::spawn(async move { tokio::io::copy(&mut tokio::io::repeat(0), &mut stalled).await });

        let sent: Vec<u8> = (0..1_000_000_u32).flat_map(u32::to_le_bytes).collect();
        let (mut from, mut to) = tcp(BALANCER).await.into_split();
        let mut received = Vec::new();
        let send = async { to.write_all(&sent).await.and(to.shutdown().await) };
        soon(async { tokio::try_join!(send, from.read_to_end(&mut received)) }).await.unwrap();
        assert!(received[0] == b'a' && received[1..] == sent);
        stalled.abort();
    }

    assert_eq!(rig.near.stats().await.tcp_connections, 4);
}

#[tokio::test]
async fn a_listener_admits_only_its_sources_and_closes_the_connections_of_a_removed_one() {
    let rig = Rig::new();
    let _echo = echo("a");
    let admitting = |range: &str| {
        let mut routing = routing([rig.near.backend("a")]);
        routing.listeners.push(TcpRoute { sources: Some([range.parse().unwrap()].into()), ..listener(None) });
        routing
    };

    rig.apply(&admitting("127.0.0.0/8")).await;
    let mut open = tcp(BALANCER).await;
    read_through(&mut open, "a").await;

    rig.apply(&admitting("192.0.2.0/24")).await;
    for mut connection in [open, tcp(BALANCER).await] {
        assert_eq!(soon(connection.read(&mut [0])).await.unwrap(), 0);
    }
}

#[tokio::test]
async fn a_migrating_backend_gets_new_connections_only_if_no_other_accepts() {
    let rig = Rig::new();
    let _echoes = ["a", "b"].map(echo);
    let migrating = |other: &str| {
        let mut routing = routing([rig.near.backend("a"), rig.near.backend(other)]);
        routing.listeners.push(listener(None));
        pool(&mut routing).migrating.insert("a".into());
        routing
    };

    for (other, expected) in [("b", b'b'), ("unused", b'a')] {
        rig.apply(&migrating(other)).await;
        for _ in 0..4 {
            assert_eq!(soon(tcp(BALANCER).await.read_u8()).await.unwrap(), expected);
        }
    }
}

#[tokio::test]
async fn a_listener_follows_its_namespace() {
    let rig = Rig::new();
    let _echo = echo("a");
    let mut routing = routing([rig.near.backend("a")]);
    routing.listeners.push(listener(Some("tenant")));
    rig.apply(&routing).await;

    for _ in 0..2 {
        add_namespace("tenant");
        let connect = async || {
            let socket = Namespace::open("tenant")?.run(TcpSocket::new_v4)??;
            socket.connect(BALANCER.parse().unwrap()).await
        };
        until("it listens", async || connect().await.is_ok()).await;
        read_through(&mut connect().await.unwrap(), "a").await;
        sh("ip netns delete tenant");
    }

    assert!(TcpStream::connect(BALANCER).await.is_err());
}

#[tokio::test]
async fn a_client_of_a_pool_waits_for_a_backend_and_is_closed_when_it_leaves() {
    let rig = Rig::new();
    rig.far.start_gateway().await;
    let _echoes = ["a", "b"].map(echo);
    let run = &rig.near.config.run;
    rig.apply(&routing([])).await;
    assert_eq!(scp_router::socket(run).metadata().unwrap().permissions().mode() & 0o777, 0o600);
    let mut routing = routing([rig.far.backend("a")]);
    let (stream, ()) = tokio::join!(open_pool(run, POOL), rig.apply_to_both(&routing));
    let mut stream = stream.unwrap();
    read_through(&mut stream, "a").await;

    pool(&mut routing).backends[0].is_draining = true;
    pool(&mut routing).backends.push(rig.near.backend("b"));
    routing.pools.insert("other".into(), Pool::default());
    routing.https = None;
    rig.apply_to_both(&routing).await;
    assert_echoes(&mut stream).await;
    read_through(&mut open_pool(run, POOL).await.unwrap(), "b").await;

    pool(&mut routing).backends.remove(0);
    rig.apply(&routing).await;
    assert_eq!(rest(stream).await, "");
    let error = open_pool(run, "other").await.unwrap_err().to_string();
    assert_eq!(error, "no backend of the pool other is available: it has none");
}

#[tokio::test]
async fn other_nodes_reach_only_the_backends_of_this_node() {
    let rig = Rig::new();
    rig.far.start_gateway().await;

    let _echoes = ["a", "b"].map(echo);
    rig.apply_to_both(&routing([rig.near.backend("a"), rig.far.backend("b")])).await;

    let (far, address) = (rig.far.place, (rig.far.place.address, GATE_PORT).into());
    let mut stream = gateway::reach(&rig.near.config.identity, far.node, address).await.unwrap();
    stream.write_all(b"backend b\n").await.unwrap();
    gateway::answer(&mut stream).await.unwrap();
    read_through(&mut stream, "b").await;

    let run = &rig.far.config.run;
    assert_eq!(open_backend(run, "a").await.unwrap_err().to_string(), "there is no backend a on this server");

    for line in ["router takeover", "watch", "pool shop", "backend b\nwatch"] {
        assert!(open_for_peer(run, line).await.is_err(), "{line}");
    }
}
