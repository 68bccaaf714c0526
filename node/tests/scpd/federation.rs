//! Tests of two cities with a treaty.

use std::process::Command;

use axum::{
    body::{Body, to_bytes},
    http::{HeaderMap, Method, Request},
};
use scp_client::v1;
use scp_node::listeners::local;
use serde_json::{Value, json};
use tokio::time::{Duration, Instant};
use tower::ServiceExt;

use crate::site::{Server, Site, eventually, join, voting};

/// A server's response to a request of its root user.
struct Said {
    status: u16,
    headers: HeaderMap,
    body: Value,
}

impl Said {
    fn ok(self) -> Value {
        assert!((200..300).contains(&self.status), "{}: {}", self.status, self.body);
        self.body
    }

    fn code(&self) -> &str {
        self.body["code"].as_str().unwrap_or_default()
    }
}

async fn ask(server: &Server, city: Option<&str>, method: Method, path: &str, body: Body) -> Said {
    let mut request = Request::builder().method(method).uri(path).header("content-type", "application/json");
    if let Some(city) = city {
        request = request.header(v1::CITY, city);
    }

    let request = request.body(body).expect("a request");
    let response = local::router(server.daemon.clone()).oneshot(request).await.expect("it answers");
    let (status, headers) = (response.status().as_u16(), response.headers().clone());
    let bytes = to_bytes(response.into_body(), 64 << 20).await.expect("the body comes whole");
    Said { status, headers, body: serde_json::from_slice(&bytes).unwrap_or_default() }
}

async fn get(server: &Server, city: &str, path: &str) -> Said {
    ask(server, Some(city), Method::GET, path, Body::empty()).await
}

async fn post(server: &Server, path: &str, body: Value) -> Said {
    ask(server, None, Method::POST, path, Body::from(body.to_string())).await
}

/// Two cities of two servers each.
async fn cities() -> [Vec<Server>; 2] {
    let mut cities = Vec::new();
    for name in ["agueda", "valladolid"] {
        let site = Site::new();
        let first = site.found_as(name, site.server(1).await).await;
        let second = site.server(2).await;
        join(&second, &first).await;
        voting(&first, 1).await;
        cities.push(vec![first, second]);
    }

    cities.try_into().unwrap_or_else(|_| unreachable!("two were made"))
}

/// Has both cities sign a treaty, and returns its text.
async fn agree(agueda: &Server, valladolid: &Server, questions: &[&str]) -> String {
    let offer =
        json!({"with": "valladolid", "controller": "Câmara", "questions": questions, "until": "2099-12-31"});
    let offered = post(agueda, "/v1/treaties/offer", offer).await.ok();
    let accept = json!({"document": offered["document"], "controller": "Ayuntamiento"});
    let signed = post(valladolid, "/v1/treaties", accept).await.ok();
    let kept = post(agueda, "/v1/treaties", json!({"document": signed["document"]})).await.ok();
    assert_eq!(kept["document"], signed["document"]);
    assert_eq!((&kept["name"], &signed["name"]), (&json!("valladolid"), &json!("agueda")));

    kept["document"].as_str().expect("a text").to_owned()
}

async fn suspend(server: &Server, treaty: &str, suspended: bool) {
    let path = format!("/v1/treaties/{treaty}");
    let body = Body::from(json!({"suspended": suspended}).to_string());
    ask(server, None, Method::PATCH, &path, body).await.ok();
}

#[tokio::test(flavor = "multi_thread")]
async fn cities_ask_each_other_what_their_treaty_says_and_nothing_else() {
    let [agueda, valladolid] = cities().await;
    assert_eq!(get(&agueda[1], "valladolid", "/v1/status").await.code(), "no_treaty");
    agree(&agueda[0], &valladolid[0], &["status", "images"]).await;

    // Queries work from any node of either city.
    for (asker, city) in [(&agueda[0], "valladolid"), (&agueda[1], "valladolid"), (&valladolid[1], "agueda")]
    {
        eventually("the treaty is known everywhere", async || {
            get(asker, city, "/v1/status").await.status == 200
        })
        .await;
        let said = get(asker, city, "/v1/status").await;
        assert_eq!(said.headers[v1::CITY], city);
        assert_eq!(said.ok()["city"], city);
    }
    for path in ["/v1/projects", "/v1/nodes", "/v1/users", "/v1/treaties", "/v1/events", "/metrics"] {
        assert_eq!(get(&agueda[0], "valladolid", path).await.code(), "no_treaty", "{path}");
    }
    let refused = ask(
        &agueda[0],
        Some("valladolid"),
        Method::POST,
        "/v1/departments",
        Body::from(r#"{"name": "ours"}"#),
    )
    .await;
    assert_eq!(refused.code(), "no_treaty");
    assert_eq!(get(&agueda[0], "thessaloniki", "/v1/status").await.code(), "no_treaty");

    // Either city can suspend the treaty alone, and both then report that.
    suspend(&valladolid[1], "agueda", true).await;
    let since = Instant::now();
    eventually("it is suspended", async || get(&agueda[0], "valladolid", "/v1/status").await.status != 200)
        .await;
    assert!(since.elapsed() < Duration::from_secs(5), "{:?}", since.elapsed());
    assert_eq!(get(&valladolid[0], "agueda", "/v1/status").await.code(), "no_treaty");
    suspend(&valladolid[1], "agueda", false).await;
    eventually("it is in force", async || get(&agueda[0], "valladolid", "/v1/status").await.status == 200)
        .await;

    // Queries still work after either city loses a server.
    valladolid[1].stop().await;
    agueda[1].stop().await;
    eventually("the others answer", async || get(&agueda[0], "valladolid", "/v1/status").await.status == 200)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_public_image_is_copied_from_city_to_city() {
    let [agueda, valladolid] = cities().await;
    // Even if the treaty also allows project queries, private images are not shared.
    agree(&agueda[0], &valladolid[0], &["images", "projects"]).await;

    let dir = tempfile::tempdir().expect("a directory");
    let (raw, disk) = (dir.path().join("raw"), dir.path().join("disk.qcow2"));

    // Generate enough non-repeating data for more than two chunks.
    let contents: Vec<u8> =
        (0..9u32 << 18).flat_map(|number| number.wrapping_mul(2_654_435_761).to_le_bytes()).collect();
    std::fs::write(&raw, contents).expect("it is written");

    let made =
        Command::new("qemu-img").args(["convert", "-f", "raw", "-O", "qcow2"]).args([&raw, &disk]).status();
    assert!(made.expect("qemu-img runs").success());

    let bytes = std::fs::read(&disk).expect("it was just made");
    for (name, visibility) in [("open", "public"), ("closed", "private")] {
        let path = format!("/v1/images/{}?name={name}&visibility={visibility}", uuid::Uuid::new_v4());
        let request = Request::put(path).header("content-length", bytes.len());
        let request = request.body(Body::from(bytes.clone())).expect("a request");
        let router = local::router(valladolid[0].daemon.clone());
        assert_eq!(router.oneshot(request).await.expect("it answers").status(), 201);
    }

    let pull = async |server: &Server, image: &str| {
        let path = format!("/v1/images/{}?name=copy&from=valladolid:{image}", uuid::Uuid::new_v4());
        ask(server, None, Method::PUT, &path, Body::empty()).await
    };

    eventually("the treaty is known", async || {
        get(&agueda[1], "valladolid", "/v1/images").await.status == 200
    })
    .await;

    let listed = get(&agueda[1], "valladolid", "/v1/images").await.ok();
    assert_eq!(listed["items"].as_array().map(Vec::len), Some(1), "{listed}");
    assert_eq!(pull(&agueda[1], "closed").await.code(), "not_found");

    let copy = pull(&agueda[1], "open").await.ok();
    assert_eq!(copy["digest"], listed["items"][0]["digest"]);
    assert_eq!(copy["size_bytes"], bytes.len());
}
