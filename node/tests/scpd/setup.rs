//! Tests the requests of the browser setup. The test table `setup` of `scpctl` drives the page itself.

use reqwest::tls::TlsInfo;
use scp_client::{input::recovery_code::RecoveryCode, local::LocalSetup};
use scp_model::{Command, RequestId, command::SetRecoveryKey};
use scp_node::listeners::{local, serve};
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use crate::site::{PASSWORD, Server, Site, ask_locally, cluster, eventually, propose, token};

async fn screen_of(server: &Server) -> LocalSetup {
    ask_locally(server, "/local/setup", "{}").await.1
}

async fn is_listening(server: &Server) -> bool {
    TcpStream::connect((server.config.api_address.ip(), 8444)).await.is_ok()
}

/// Sends a request with the setup code shown on the server's screen, and checks the TLS certificate against
/// the fingerprint shown there.
async fn post(screen: &LocalSetup, route: &str, ticket: Uuid, body: &Value) -> (u16, Value) {
    scp_host::install_crypto_provider();
    let client = reqwest::Client::builder().no_proxy().tls_danger_accept_invalid_certs(true).tls_info(true);
    let request = client.build().expect("a client").post(format!("{}setup/{route}", screen.url)).json(body);
    let request = request.header("x-scp-setup-code", screen.code.clone().unwrap_or_default().to_lowercase());
    let response = request.header("x-scp-setup-ticket", ticket.to_string()).send().await.expect("a response");
    let certificate =
        response.extensions().get::<TlsInfo>().and_then(TlsInfo::peer_certificate).expect("TLS");
    assert_eq!(scp_mesh::certificate::fingerprint(certificate).to_string(), screen.fingerprint);

    (response.status().as_u16(), response.json::<Value>().await.unwrap_or_default())
}

async fn status_of(screen: &LocalSetup, route: &str) -> u16 {
    post(screen, route, Uuid::new_v4(), &Value::Null).await.0
}

/// Starts an action twice, as after a lost response, and returns its outcome.
async fn attempt(screen: &LocalSetup, action: Value) -> Value {
    let (ticket, request) = (Uuid::new_v4(), json!({ "action": action }));
    for _ in 0..2 {
        assert_eq!(post(screen, "start", ticket, &request).await.0, 202);
    }

    eventually("the attempt ends", async || {
        post(screen, "progress", ticket, &Value::Null).await.1["step"].is_null()
    })
    .await;
    post(screen, "progress", ticket, &Value::Null).await.1
}

#[tokio::test(flavor = "multi_thread")]
async fn the_code_on_the_screen_creates_or_joins_a_city_once() {
    let site = Site::new();
    let (first, second) = (site.server(1).await, site.server(2).await);
    let (socket, router) = (first.config.socket.clone(), local::router(first.daemon.clone()));
    tokio::spawn(async move { serve::local(&socket, router, CancellationToken::new()).await });
    let (screen, other) = (screen_of(&first).await, screen_of(&second).await);
    assert_eq!(screen_of(&first).await.code, screen.code);
    assert_ne!(screen.fingerprint, other.fingerprint);
    for code in [None, other.code.clone()] {
        let wrong = LocalSetup { code, ..screen.clone() };
        assert_eq!([status_of(&wrong, "offer").await, status_of(&wrong, "start").await], [403, 403]);
    }

    let offer = post(&screen, "offer", Uuid::new_v4(), &Value::Null).await.1;
    let code = offer["recovery_code"].as_str().expect("a recovery code");
    let create = |password: &str, code: &str| {
        let city = json!({ "city": "agueda", "country": "PT", "admin_password": password });
        json!({ "create": { "city": city, "recovery_code": code } })
    };
    for mistake in [create("short", code), create(PASSWORD, &code[1..])] {
        assert_eq!(attempt(&screen, mistake).await["problem"]["code"], "invalid");
        assert!(first.daemon.member().is_none());
    }
    let created = attempt(&screen, create(PASSWORD, code)).await;
    assert_eq!(created["done"]["warnings"], json!([]), "{created}");
    let state = first.daemon.member().expect("a member").proposer.published.state();
    assert_eq!(state.keys.recovery_key, Some(code.parse::<RecoveryCode>().expect("valid").public_key()));
    assert!(first.config.data_dir.join("identity/encryption-required").exists());
    for (route, status) in [("offer", 410), ("start", 410), ("progress", 404)] {
        assert_eq!(status_of(&screen, route).await, status, "{route}");
    }
    let console = screen_of(&first).await;
    assert_eq!((console.city.as_deref(), console.code.as_deref()), (Some("agueda"), None));
    assert_eq!(created["done"]["console"]["fingerprint"], console.fingerprint);
    assert_eq!(status_of(&console, "offer").await / 100, 4, "the console's port serves no setup");

    let of_failed_init = second.config.data_dir.join("identity/encryption-required");
    std::fs::write(&of_failed_init, "").expect("the directory exists");
    let next = &created["done"]["join"];
    let joined = attempt(&other, json!({ "join": { "address": next[0], "token": next[1] } })).await;
    assert_eq!(joined["done"]["console"]["city"], "agueda", "{joined}");
    assert!(!of_failed_init.exists());
    assert_eq!(status_of(&other, "start").await, 410);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_init_accepts_no_data_until_encryption_is_enabled() {
    let site = Site::new();
    let server = site.server(1).await;
    let city = r#"{"city":"agueda","country":"PT"}"#;
    assert_eq!(ask_locally::<Value>(&server, "/local/init?encryption=required", city).await.0, 200);
    let volume = r#"{"name":"deeds","project":"default","size_mib":16}"#;
    let (status, problem) = ask_locally::<Value>(&server, "/v1/volumes", volume).await;
    assert!(status == 409 && problem.to_string().contains("setup was interrupted"), "{problem}");

    let member = server.daemon.member().expect("a member");
    assert_eq!(
        member.proposer.published.state().level,
        scp_model::Level::KNOWN,
        "a new city has the newest level"
    );
    let set = SetRecoveryKey { key: RecoveryCode::generate().public_key(), replaces: None };
    let answer = propose(&*cluster(&server), RequestId(Uuid::new_v4()), Command::SetRecoveryKey(set)).await;
    answer.result.expect("it is the first code");
    eventually("encryption is enabled", async || member.proposer.published.state().keys.is_enabled()).await;
    token(&server).await;
    let (status, created) = ask_locally::<Value>(&server, "/v1/volumes", volume).await;
    assert_eq!(status / 100, 2, "{created}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_setup_listens_only_between_its_command_and_init() {
    let site = Site::new();
    let server = site.server(1).await;
    assert!(!is_listening(&server).await);
    screen_of(&server).await;
    assert!(is_listening(&server).await);
    let server = site.found(server).await;
    eventually("the port closes", async || !is_listening(&server).await).await;
}
