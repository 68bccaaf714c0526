//! Tests alert delivery from real cities: to a webhook on loopback, and to a mailbox that a test program fills.

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, SocketAddr},
    os::unix::fs::PermissionsExt,
    path::PathBuf,
    sync::{Arc, Mutex},
};

use axum::{Json, Router, http::StatusCode, routing::post};
use scp_backend::{Consistency, probe::Recency};
use scp_client::v1::{Health, Notice, NoticeEvent};
use scp_model::{
    Command, RequestId, ResourceId, command::CreateResource, health::alert::Alert, resource::Spec,
};
use scp_server::seen_here;
use tokio::net::TcpListener;
use uuid::Uuid;

use crate::site::{Server, Site, cluster, eventually, id, name, start_again};

/// A mock webhook: the notices that it received, and how many requests it refuses first.
#[derive(Clone, Default)]
struct Hook {
    taken: Arc<Mutex<Vec<Notice>>>,
    refusals: Arc<Mutex<u32>>,
}

impl Hook {
    async fn listen(&self) -> SocketAddr {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a free port");
        let address = listener.local_addr().expect("it is bound");
        let hook = self.clone();
        let take = async move |Json(notice): Json<Notice>| {
            let mut refusals = hook.refusals.lock().expect("no panic");
            if *refusals > 0 {
                *refusals -= 1;
                return StatusCode::SERVICE_UNAVAILABLE;
            }
            hook.taken.lock().expect("no panic").push(notice);
            StatusCode::NO_CONTENT
        };

        let router = Router::new().route("/town", post(take));
        tokio::spawn(async move { axum::serve(listener, router).await });
        address
    }

    /// Counts how often each notice was delivered.
    fn counts(&self) -> BTreeMap<(String, bool), usize> {
        let mut counts = BTreeMap::new();
        for notice in &*self.taken.lock().expect("no panic") {
            *counts.entry((notice.id.clone(), notice.event == NoticeEvent::Begun)).or_default() += 1;
        }
        counts
    }

    fn got(&self, id: &str, event: NoticeEvent) -> bool {
        let taken = self.taken.lock().expect("no panic");
        taken
            .iter()
            .any(|notice| notice.event == event && notice.warnings.iter().any(|warning| warning.id == id))
    }
}

async fn add_alert(server: &Server, called: &str, address: String) {
    let spec = Spec::Alert(Alert::new(address));
    let create = CreateResource { id: ResourceId(Uuid::new_v4()), name: name(called), project: None, spec };
    // Retry until the city's format level supports alerts.
    eventually("the alert is added", async || {
        let command = Command::CreateResource(Box::new(create.clone()));
        let cluster = cluster(server);
        let proposal = scp_model::Proposal {
            request: RequestId(Uuid::new_v4()),
            actor: scp_model::Actor::Local(cluster.node()),
            time: cluster.now(),
            command,
        };
        cluster.propose(proposal).await.is_ok_and(|answer| answer.result.is_ok())
    })
    .await;
}

/// Installs a fake `sendmail` that appends mail to a file shared by all servers.
fn mailbox(servers: &[Server]) -> PathBuf {
    let path = servers[0].config.sendmail.with_file_name("mailbox");
    for server in servers {
        let program = &server.config.sendmail;
        let text = format!("#!/bin/sh\necho \"to $3\" >> {0}\ncat >> {0}\n", path.display());
        std::fs::write(program, text).expect("it is written");
        std::fs::set_permissions(program, std::fs::Permissions::from_mode(0o755)).expect("it can be run");
    }
    path
}

#[tokio::test(flavor = "multi_thread")]
async fn a_warning_and_its_end_arrive_once_each_although_the_leader_is_what_was_lost() {
    let servers = Site::new().city(3).await;
    let hook = Hook::default();
    *hook.refusals.lock().expect("no panic") = 1;
    let (address, mailbox) = (hook.listen().await, mailbox(&servers));
    add_alert(&servers[0], "hook", format!("http://{address}/town")).await;
    add_alert(&servers[0], "ops", "mailto:ops@town.example".into()).await;

    let leader = cluster(&servers[0]).agreement().leader.expect("a leader");
    let lost = servers.iter().find(|server| id(server) == leader).expect("it is one of them");
    let lost_name = lost.config.names.name.as_ref().expect("it has a name");
    let warning = format!("node_down:{lost_name}");
    lost.stop().await;
    eventually("its loss is told", async || hook.got(&warning, NoticeEvent::Begun)).await;
    let daemon = start_again(lost).await;
    eventually("its return is told", async || hook.got(&warning, NoticeEvent::Ended)).await;

    assert_eq!(hook.counts().into_iter().filter(|(_, count)| *count > 1).collect::<Vec<_>>(), []);
    // The mail reports whichever was detected first: that the node does not answer, or that it is down.
    let subjects = |kind: &str| {
        let text = std::fs::read_to_string(&mailbox).unwrap_or_default();
        let beginning = format!("Subject: [agueda] {kind}: ");
        let is_of_it = |line: &&str| line.starts_with(&beginning) && line.contains(lost_name.as_str());
        text.lines().filter(is_of_it).count()
    };
    eventually("its return is in the mailbox", async || subjects("Over") > 0).await;
    assert_eq!((subjects("CRITICAL"), subjects("Over")), (1, 1));
    let text = std::fs::read_to_string(&mailbox).expect("there are mails");
    assert!(text.starts_with("to ops@town.example\n"), "{text}");

    let survivor = servers.iter().find(|server| id(server) != leader).expect("there are three");
    let state = cluster(survivor).read(Consistency::Stale).await.expect("it has a state").state;
    let links: Vec<String> = state
        .nodes
        .values()
        .filter(|node| node.id != leader)
        .map(|node| format!("https://{}/", node.profile.api_address))
        .collect();
    let first = hook.taken.lock().expect("no panic")[0].clone();
    assert!(links.contains(&first.link), "{first:?}");
    daemon.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_is_left_alone_never_says_healthy_and_tells_it_once() {
    let servers = Site::new().city(3).await;
    let hook = Hook::default();
    let address = hook.listen().await;
    add_alert(&servers[0], "hook", format!("http://{address}/town")).await;
    let seen = async || {
        seen_here(&*cluster(&servers[0]), Recency::Minute).await.expect("it answers without the others")
    };
    eventually("all is well", async || seen().await.health == Health::Healthy).await;

    servers[1].stop().await;
    servers[2].stop().await;
    eventually("it says that it is alone", async || seen().await.sentence.contains("1 of 3 voters up")).await;
    assert_eq!(seen().await.health, Health::Unavailable);
    eventually("it is told", async || hook.got("no_quorum", NoticeEvent::Begun)).await;

    let back = [start_again(&servers[1]).await, start_again(&servers[2]).await];
    eventually("its end is told", async || hook.got("no_quorum", NoticeEvent::Ended)).await;
    assert_eq!(hook.counts().into_iter().filter(|(_, count)| *count > 1).collect::<Vec<_>>(), []);
    for daemon in back {
        daemon.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_address_that_hangs_or_refuses_is_named_and_holds_up_nobody() {
    let servers = Site::new().city(1).await;
    // This listener accepts connections and never answers.
    let hanging = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
    let hook = Hook::default();
    let address = hook.listen().await;
    let silent = hanging.local_addr().expect("it is bound");
    add_alert(&servers[0], "hangs", format!("http://{silent}/")).await;
    add_alert(&servers[0], "mail", "mailto:ops@town.example".into()).await;
    add_alert(&servers[0], "hook", format!("http://{address}/town")).await;

    let cluster = cluster(&servers[0]);
    let failure =
        async |address: String| cluster.test_alert(&Alert::new(address), None).await.expect_err("it fails");
    let told = failure("mailto:ops@town.example".into()).await;
    assert!(
        told.contains("no program that sends mail") && told.contains("scpctl alert add --help"),
        "{told}"
    );
    assert!(failure(format!("http://{address}/nowhere")).await.contains("404 Not Found"));
    assert!(failure(format!("http://{silent}/")).await.contains("timed out"));
    cluster.test_alert(&Alert::new(format!("http://{address}/town")), None).await.expect("it is taken");
    assert!(hook.got("test", NoticeEvent::Test));
    drop(hanging);
}
