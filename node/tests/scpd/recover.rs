//! Tests recovery after a permanent loss of quorum.

use scp_client::local::{LocalRecovered, LocalRecovery};
use scp_model::RequestId;
use scp_node::listeners::local;
use tower::ServiceExt;
use uuid::Uuid;

use crate::site;
use crate::site::{Site, ask_locally, cluster, department, eventually, id, join, locally, propose, voting};

async fn left(server: &site::Server) -> LocalRecovery {
    let request =
        axum::http::Request::get("/local/recovery").body(axum::body::Body::empty()).expect("a request");
    let response = local::router(server.daemon.clone()).oneshot(request).await.expect("it answers");
    let bytes = axum::body::to_bytes(response.into_body(), 1 << 20).await.expect("a short body");
    serde_json::from_slice(&bytes).expect("what is left")
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_of_three_servers_goes_on_alone_with_everything_and_takes_new_ones() {
    let site = Site::new();
    let city = site.city(3).await;
    propose(&*cluster(&city[0]), RequestId(Uuid::new_v4()), department(1))
        .await
        .result
        .expect("it is written");
    let (status, problem) = locally(&city[2], "/local/recover", "{}").await;
    assert_eq!((status, &*problem.code), (409, "not_recovered"), "{problem:?}");
    assert!(problem.detail.contains("has a quorum"), "{problem:?}");

    let last = &city[2];
    eventually("the third has all", async || {
        let (first, third) = (left(&city[0]).await, left(last).await);
        let here =
            |left: &LocalRecovery| left.nodes.iter().find(|it| it.is_here).and_then(|it| it.last_entry);
        let holds_key = last.daemon.member().is_some_and(|member| member.issuer.has_key());
        holds_key && here(&first).is_some() && here(&first) == here(&third)
    })
    .await;
    city[0].stop().await;
    city[1].stop().await;
    let found = left(last).await;
    assert!(!found.can_agree);
    assert_eq!(found.nodes.iter().filter(|node| node.last_entry.is_some()).count(), 1, "{found:?}");

    let (status, said): (u16, serde_json::Value) = ask_locally(last, "/local/recover", "{}").await;
    assert_eq!(status, 200, "{said}");
    let recovered: LocalRecovered = serde_json::from_value(said).expect("where the log from before is");
    assert!(std::path::Path::new(&recovered.kept).join("identity").exists(), "the log from before is kept");
    let alone = cluster(last);
    propose(&*alone, RequestId(Uuid::new_v4()), department(2)).await.result.expect("it is written");
    let state = alone.read(scp_backend::Consistency::Linearizable).await.expect("it reads").state;
    let written = state.tenancy.departments.values().filter(|it| it.name.as_str().starts_with("department-"));
    assert_eq!(written.count(), 2, "nothing that was acknowledged is lost");

    // Replace the lost servers with new ones.
    for lost in &city[..2] {
        let remove =
            scp_model::Command::RemoveNode(scp_model::command::RemoveNode { node: id(lost), force: true });
        eventually("a lost server is removed", async || {
            propose(&*alone, RequestId(Uuid::new_v4()), remove.clone()).await.result.is_ok()
        })
        .await;
    }
    for number in 4..=5 {
        join(&site.server(number).await, last).await;
    }
    voting(last, 3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recovery_goes_on_when_its_command_is_interrupted() {
    let site = Site::new();
    let city = site.city(3).await;
    city[1].stop().await;
    city[2].stop().await;

    let has_stopped = async {
        while city[0].daemon.member().is_some() {
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
        }
    };

    // Cancel the request at the worst moment: recovery has stopped the daemon's old `RunningNode`, and has not yet
    // started the new one.
    tokio::select! {
        said = ask_locally::<serde_json::Value>(&city[0], "/local/recover", "{}") => panic!("it was not interrupted: {said:?}"),
        () = has_stopped => {}
    }

    eventually("the server is in its city again", async || city[0].daemon.member().is_some()).await;
    voting(&city[0], 1).await;
    propose(&*cluster(&city[0]), RequestId(Uuid::new_v4()), department(1))
        .await
        .result
        .expect("it is written");
}
