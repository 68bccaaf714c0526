//! Browser sessions: the cookie, the checks against other origins, and logout.

use std::time::Duration;

use axum::http::{Method, StatusCode};
use futures::{FutureExt, StreamExt};
use scp_api::Api;
use scp_api_core::shared::Options;
use scp_backend::Consensus;
use scp_model::{Command, SessionId, UserId, command::EndSession};
use serde_json::json;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    task::JoinHandle,
    time::{sleep, timeout},
};
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{self, Message, client::IntoClientRequest},
};

use crate::{
    ask::Ask,
    city::{FakeCity, Fault, PASSWORD},
    wire::Served,
};

const HOST: &str = "10.0.0.1:8443";
const LIMIT: Duration = Duration::from_secs(5);

struct Browser {
    cookie: String,
    csrf_token: String,
}

impl Browser {
    async fn log_in(city: &FakeCity) -> Self {
        let login = json!({ "user": "member", "password": PASSWORD });
        let reply = city.ask(Method::POST, "/v1/session").json(login).send().await;
        let line = reply.headers["set-cookie"].to_str().expect("it is text").to_owned();
        let (cookie, attributes) = line.split_once("; ").expect("it has attributes");
        assert!(cookie.starts_with("__Host-"), "{cookie}");
        assert_eq!(attributes, "Path=/; Secure; HttpOnly; SameSite=Strict");

        let csrf_token = reply.ok()["csrf_token"].as_str().expect("a token").to_owned();
        Self { cookie: cookie.to_owned(), csrf_token }
    }

    fn ask<'a>(&self, city: &'a FakeCity, method: Method, target: &str) -> Ask<'a> {
        city.ask(method, target).header("host", HOST).header("cookie", &format!("a=1; {}", self.cookie))
    }

    fn log_out<'a>(&self, city: &'a FakeCity) -> Ask<'a> {
        self.ask(city, Method::DELETE, "/v1/session").header("x-csrf-token", &self.csrf_token)
    }

    async fn is_logged_in(&self, city: &FakeCity) -> bool {
        self.ask(city, Method::GET, "/v1/whoami?consistency=stale").send().await.status.is_success()
    }

    /// Opens an event stream and a download, and returns tasks that end with them.
    async fn streams(&self, city: &FakeCity) -> Vec<JoinHandle<()>> {
        let mut open = Vec::new();
        for target in ["/v1/events/watch?project=default", "/v1/volumes/endless/content"] {
            let response = self.ask(city, Method::GET, target).raw().await;
            assert_eq!(response.status(), StatusCode::OK, "{target}");
            open.push(tokio::spawn(response.into_body().into_data_stream().count().map(drop)));
        }
        open
    }

    async fn console(
        &self,
        served: &Served,
        origin: Option<&str>,
    ) -> Result<WebSocketStream<impl AsyncRead + AsyncWrite + Unpin + use<>>, tungstenite::Error> {
        let mut request = format!("wss://{HOST}/v1/vms/web/console").into_client_request()?;
        request.headers_mut().insert("cookie", self.cookie.parse().expect("a value"));
        if let Some(origin) = origin {
            request.headers_mut().insert("origin", origin.parse().expect("a value"));
        }
        Ok(tokio_tungstenite::client_async(request, served.connect().await).await?.0)
    }
}

async fn furnished() -> FakeCity {
    let city = FakeCity::new().await;
    city.post("member", "/v1/volumes", json!({ "name": "endless", "size_mib": 10 })).await.ok();
    city
}

/// Another node's API over the same state.
pub fn another_node(city: &FakeCity) -> FakeCity {
    city.with_api(Api::new(city.cluster.clone(), Options::default()))
}

#[tokio::test]
async fn a_masked_cookie_is_useless_without_its_browser_key() {
    let city = FakeCity::new().await;
    let login = city.ask(Method::POST, "/v1/session").json(json!({ "user": "member", "password": PASSWORD }));
    let resumed = Browser::log_in(&city).await.ask(&city, Method::GET, "/v1/session");
    for request in [login, resumed] {
        let reply = request.header("x-scp-browser-key", "right").send().await;
        let cookie = reply.headers["set-cookie"].to_str().expect("it is text").to_owned();
        let csrf_token = reply.ok()["csrf_token"].as_str().expect("a token").to_owned();
        let relabelled = Browser { cookie: cookie.replace('~', "."), csrf_token: String::new() };
        let browser = Browser { cookie, csrf_token };
        for (query, status) in [
            ("?browser_key=right", 200),
            ("?limit=1&browser_key=right", 200),
            ("?browser_key=wrong", 401),
            ("", 401),
        ] {
            let reply = browser.ask(&city, Method::GET, &format!("/v1/vms{query}")).send().await;
            assert_eq!(reply.status, status, "{query}");
        }

        assert!(!relabelled.is_logged_in(&city).await);
        assert_eq!(browser.log_out(&city).header("x-scp-browser-key", "right").send().await.status, 204);
    }
}

#[tokio::test]
async fn a_change_needs_the_sessions_own_csrf_token() {
    let city = FakeCity::new().await;
    let (browser, other) = (Browser::log_in(&city).await, Browser::log_in(&city).await);
    let session = browser.ask(&city, Method::GET, "/v1/session").send().await.ok();
    assert_eq!(session["csrf_token"], browser.csrf_token);

    for (target, body) in [
        ("/v1/networks", json!({ "name": "a" })),
        (
            "/v1/batch",
            json!({ "changes": [{ "method": "POST", "path": "/v1/networks", "body": { "name": "b" } }] }),
        ),
    ] {
        let change = || browser.ask(&city, Method::POST, target).json(body.clone());
        change().send().await.problem("cross_origin");
        change().header("x-csrf-token", &other.csrf_token).send().await.problem("cross_origin");
        change().header("x-csrf-token", &browser.csrf_token).send().await.ok();
    }
}

#[tokio::test]
async fn no_other_origin_uses_a_session_or_logs_in() {
    let city = FakeCity::new().await;
    let browser = Browser::log_in(&city).await;
    for (header, value, status) in [
        ("origin", "https://10.0.0.1:8443", 200),
        ("sec-fetch-site", "same-origin", 200),
        ("sec-fetch-site", "none", 200),
        // The origin of a tenant's application at the console's IP address.
        ("origin", "https://10.0.0.1", 403),
        ("sec-fetch-site", "same-site", 403),
        ("sec-fetch-site", "cross-site", 403),
        ("origin", "http://10.0.0.1:8443", 403),
        ("origin", "null", 403),
    ] {
        let read = browser.ask(&city, Method::GET, "/v1/session").header(header, value).send().await;
        assert_eq!(read.status, status, "{header}: {value}");
        let login = city.ask(Method::POST, "/v1/session").header("host", HOST).header(header, value);
        let login = login.json(json!({ "user": "member", "password": PASSWORD })).send().await;
        assert_eq!(login.headers.contains_key("set-cookie"), status == 200, "{header}: {value}");
    }
}

#[tokio::test]
async fn a_cookie_is_no_bearer_token_and_a_bearer_token_is_no_cookie() {
    let city = FakeCity::new().await;
    let browser = Browser::log_in(&city).await;
    let (name, value) = browser.cookie.split_once('=').expect("a cookie");
    let whoami = |header, value: String| city.ask(Method::GET, "/v1/whoami").header(header, &value).send();
    whoami("authorization", format!("Bearer {value}")).await.problem("token_refused");
    whoami("cookie", format!("{name}={}", city.token("member"))).await.problem("token_refused");
}

#[tokio::test(start_paused = true)]
async fn a_logout_ends_that_session_and_its_streams_on_every_node() {
    let city = furnished().await;
    let (browser, other, there) =
        (Browser::log_in(&city).await, Browser::log_in(&city).await, another_node(&city));
    let (ending, staying) = (browser.streams(&there).await, other.streams(&there).await);
    sleep(LIMIT).await;
    assert!(!ending.iter().any(JoinHandle::is_finished));

    let reply = browser.log_out(&city).send().await;
    assert_eq!(reply.status, StatusCode::NO_CONTENT);
    assert!(reply.headers["set-cookie"].to_str().expect("it is text").ends_with("Max-Age=0"));
    assert!(!browser.is_logged_in(&city).await && !browser.is_logged_in(&there).await);
    sleep(LIMIT).await;
    assert!(ending.iter().all(JoinHandle::is_finished));
    assert!(other.is_logged_in(&there).await && !staying.iter().any(JoinHandle::is_finished));

    city.by("admin", Method::PATCH, "/v1/users/member")
        .json(json!({ "revoke_tokens": true }))
        .send()
        .await
        .ok();
    sleep(LIMIT).await;
    assert!(!other.is_logged_in(&there).await && staying.iter().all(JoinHandle::is_finished));
}

#[tokio::test(start_paused = true)]
async fn without_a_quorum_a_logout_holds_here_and_reaches_the_other_nodes_later() {
    let city = furnished().await;
    let (browser, there) = (Browser::log_in(&city).await, another_node(&city));
    let streams = browser.streams(&city).await;
    city.cluster.set_quorum(false);
    Browser::log_in(&city).await.ask(&city, Method::GET, "/v1/session").send().await.ok();
    city.cluster.fail_next(Fault::Hang);
    let logout = browser.log_out(&city).send().await;
    assert_eq!(logout.status, StatusCode::ACCEPTED);
    assert!(streams.iter().all(JoinHandle::is_finished));
    assert!(!browser.is_logged_in(&city).await && browser.is_logged_in(&there).await);

    city.cluster.set_quorum(true);
    sleep(LIMIT).await;
    assert!(!browser.is_logged_in(&city).await && !browser.is_logged_in(&there).await);
}

#[tokio::test(start_paused = true)]
async fn a_logout_without_a_quorum_survives_a_restart_of_its_node() {
    let (city, dir) = (FakeCity::new().await, tempfile::tempdir().unwrap());
    let (before, after) = (dir.path().join("before"), dir.path().join("after"));
    let start = |dir: &std::path::Path| {
        let options = Options { logouts_dir: Some(dir.to_owned()), ..Options::default() };
        city.with_api(Api::new(city.cluster.clone(), options))
    };
    let (browser, other) = (Browser::log_in(&city).await, Browser::log_in(&city).await);
    city.cluster.set_quorum(false);
    assert_eq!(browser.log_out(&start(&before)).send().await.status, StatusCode::ACCEPTED);

    // Rename the directory of pending logouts. The first API's retry task is still running, and must not
    // remove the file in place of the restarted API.
    std::fs::rename(&before, &after).unwrap();
    let restarted = start(&after);
    assert!(!browser.is_logged_in(&restarted).await && other.is_logged_in(&restarted).await);
    sleep(4 * LIMIT).await;
    assert_eq!(after.read_dir().unwrap().count(), 1);

    city.cluster.set_quorum(true);
    sleep(2 * LIMIT).await;
    assert!(!browser.is_logged_in(&city).await);
    assert_eq!(after.read_dir().unwrap().count(), 0);
}

#[tokio::test]
async fn the_record_of_logouts_is_bounded_and_revives_no_session() {
    let city = FakeCity::new().await;
    let browser = Browser::log_in(&city).await;
    browser.log_out(&city).send().await.ok();

    let user = UserId::from_u128(5);
    let recorded = || city.cluster.snapshot().tenancy.users[&user].ended_sessions.len();
    let end = |number: usize| {
        let (session, expires_at) = (SessionId::from_u128(number as u128), city.cluster.now().plus_ms(1000));
        city.cluster.must(Command::EndSession(EndSession { user, session, expires_at }));
    };

    city.cluster.advance_ms(1000);
    (0..=scp_state::limits::ENDED_SESSIONS_MAX).for_each(end);
    assert_eq!((recorded(), browser.is_logged_in(&city).await), (1, false));

    city.cluster.advance_ms(2 * 3_600_000);
    end(0);
    assert_eq!(recorded(), 1, "the expired one is dropped");
}

#[tokio::test]
async fn a_serial_console_opens_for_the_consoles_origin_only_and_ends_with_the_logout() {
    let city = FakeCity::new().await;
    city.place(&city.vm("web").await);

    let served = Served::of(city).await;
    let browser = Browser::log_in(&served.city).await;
    for origin in [None, Some("https://10.0.0.1")] {
        let refusal = browser.console(&served, origin).await.err();
        assert!(matches!(&refusal, Some(tungstenite::Error::Http(it)) if it.status() == 403), "{refusal:?}");
    }

    let mut socket = browser.console(&served, Some("https://10.0.0.1:8443")).await.expect("it may");
    browser.log_out(&served.city).send().await.ok();

    let closed = async {
        loop {
            if let Message::Close(frame) = socket.next().await.expect("a frame").expect("a message") {
                return frame.expect("it has a reason").reason;
            }
        }
    };
    assert!(timeout(LIMIT, closed).await.expect("it ends").contains("revoked"));
}
