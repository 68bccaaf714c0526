//! Long-lived connections end within five seconds of a revocation, and not before.

use std::{convert::Infallible, time::Duration};

use axum::{
    body::{Body, Bytes},
    http::Method,
};
use futures::{FutureExt, StreamExt, future::join_all, stream};
use scp_model::{Actor, Command, Report, database::Engine, fact::ReportBatch};
use serde_json::json;
use tokio::{
    task::JoinHandle,
    time::{sleep, timeout},
};

use crate::{
    city::{FakeCity, Fault},
    wire::Served,
};

const LIMIT: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Revocation {
    Token,
    User,
    Role,
    /// The user is demoted from member to reader.
    Demotion,
}

impl Revocation {
    async fn execute(self, city: &FakeCity) {
        let grant = "/v1/users/member/grants/default";
        match self {
            Self::Token => city.delete("member", "/v1/api-tokens/ci").await.ok(),
            Self::User => city.delete("admin", "/v1/users/member").await.ok(),
            Self::Role => city.delete("admin", grant).await.ok(),
            Self::Demotion => city.put("admin", grant, json!({ "role": "reader" })).await.ok(),
        };
    }

    /// The kinds of connection that must survive this revocation, because the user is still allowed to open them.
    fn spares(self) -> &'static [&'static str] {
        match self {
            Self::Token | Self::User | Self::Role => &[],
            Self::Demotion => &["watch"],
        }
    }
}

async fn furnished() -> Served {
    let city = FakeCity::new().await;
    city.place(&city.vm("web").await);

    let (node, reports) = (city.cluster.node, vec![Report::Engines([(Engine::Mysql, "10".into())].into())]);
    city.cluster
        .apply_as(Actor::Node(node), Command::Report(ReportBatch { node, reports }))
        .result
        .expect("reported");
    city.post(
        "member",
        "/v1/databases",
        json!({ "name": "shop", "engine": "mysql", "password": crate::city::PASSWORD }),
    )
    .await
    .ok();
    city.post("member", "/v1/volumes", json!({ "name": "endless", "size_mib": 10 })).await.ok();
    Served::of(city).await
}

/// Tasks that end when their connections do.
type Open = Vec<(&'static str, JoinHandle<()>)>;

async fn tunnels(served: &Served, token: &str) -> Open {
    let client = served.client("member").with_token(token);
    let opened = [
        ("console", client.console("web", None).await),
        ("screen", client.screen("web", None).await),
        ("ssh", client.connect("web", 22, None).await),
        ("database", client.connect_database("shop", None).await),
    ];

    let read = |(name, console): (_, Result<scp_client::client::Console, _>)| {
        let mut console = console.expect("a member may");
        (name, tokio::spawn(async move { while let Ok(Some(_)) = console.output.receive().await {} }))
    };
    opened.map(read).into()
}

async fn streams(city: &FakeCity, token: &str) -> Open {
    let bearer = format!("Bearer {token}");
    let mut open = Open::new();
    for (name, target) in
        [("watch", "/v1/events/watch?project=default"), ("download", "/v1/volumes/endless/content")]
    {
        let response = city.ask(Method::GET, target).header("authorization", &bearer).raw().await;
        assert!(response.status().is_success(), "{name}: {}", response.status());
        open.push((name, tokio::spawn(response.into_body().into_data_stream().count().map(drop))));
    }

    let target = format!("/v1/images/{}?name=large&project=default", uuid::Uuid::now_v7());
    let slow = stream::repeat(()).then(|()| sleep(Duration::from_millis(50)));
    let body = Body::from_stream(slow.map(|()| Ok::<_, Infallible>(Bytes::from_static(b"disk"))));
    let request =
        axum::http::Request::put(target).header("authorization", bearer).header("content-length", "1000000");
    let upload = tower::ServiceExt::oneshot(city.router.clone(), request.body(body).expect("a request"));
    open.push(("upload", tokio::spawn(upload.map(drop))));
    open
}

fn still_open(open: &Open) -> Vec<&'static str> {
    open.iter().filter(|(_, task)| !task.is_finished()).map(|(name, _)| *name).collect()
}

async fn ends_its_connections(revocation: Revocation) {
    let served = furnished().await;
    let city = &served.city;
    let made = city.post("member", "/v1/api-tokens", json!({ "name": "ci" })).await.ok();
    let token = made["token"].as_str().expect("a token");
    let mut open = tunnels(&served, token).await;
    open.extend(streams(city, token).await);
    sleep(Duration::from_millis(1500)).await;
    assert_eq!(still_open(&open).len(), 7, "{:?}", still_open(&open));

    revocation.execute(city).await;
    let ending = open.iter_mut().filter(|(name, _)| !revocation.spares().contains(name));
    let _ = timeout(LIMIT, join_all(ending.map(|(_, task)| task))).await;
    assert_eq!(still_open(&open), revocation.spares(), "after {revocation:?}");
}

#[tokio::test]
async fn every_long_lived_connection_ends_within_five_seconds_of_a_revocation() {
    let all = [Revocation::Token, Revocation::User, Revocation::Role, Revocation::Demotion];
    join_all(all.map(ends_its_connections)).await;
}

#[tokio::test(start_paused = true)]
async fn transfers_outlast_the_login_that_started_them_and_watches_do_not() {
    let served = furnished().await;
    let open = streams(&served.city, served.city.token("member")).await;
    sleep(LIMIT).await;
    served.city.cluster.advance_ms(365 * 24 * 3_600_000);
    sleep(LIMIT).await;
    assert_eq!(still_open(&open), ["download", "upload"]);
}

#[tokio::test(start_paused = true)]
async fn a_server_that_stays_cut_off_serves_data_only_to_root() {
    let served = furnished().await;
    let (city, log) = (&served.city, "/v1/vms/web/console-log?project=default&consistency=stale");
    let open = streams(city, city.token("member")).await;
    sleep(LIMIT).await;
    city.cluster.set_quorum(false);

    for (outage_ms, is_trusted) in [(30_000, true), (30_001, false)] {
        city.cluster.outage_ms.store(outage_ms, std::sync::atomic::Ordering::Relaxed);
        sleep(LIMIT).await;
        assert_eq!(still_open(&open).contains(&"download"), is_trusted);
        city.cluster.fail_next(Fault::NoQuorum);
        assert_eq!(city.get("member", log).await.status, if is_trusted { 200 } else { 503 });
    }

    assert_eq!(still_open(&open), ["watch", "upload"]);
    city.cluster.fail_next(Fault::NoQuorum);
    assert_eq!(city.ask(Method::GET, log).local().send().await.status, 200);
}
