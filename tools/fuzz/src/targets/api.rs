//! What a tenant, or somebody without a login, sends to `/v1` and OpenStack's API.
//!
//! The requests go through the whole server and into `apply`, in the city of the API's tests. An input is a line
//! `METHOD TARGET`, a line for each header, an empty line and the body. `$NAME` stands for an id or a token.
//!
//! No request is an administrator's, who could make the server connect to a directory.

use std::{collections::BTreeMap, sync::LazyLock, time::Duration};

use axum::{
    body::{Body, to_bytes},
    extract::FromRequest,
    http::{Request, StatusCode, header},
    response::Response,
};
use scp_client::{local, v1};
use scp_model::{Actor, Command, FlavorId, Report, Timestamp, UserId, database::Engine, fact::ReportBatch};
use scp_state::State;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, json};
use tokio::time::timeout;
use tower::ServiceExt;

use super::{as_text, block_on};
use crate::{
    Parser, Seeds, Target,
    city::{DEFAULT, FakeCity, PASSWORD},
    openstack::hex,
    seeds,
};

pub const V1: Target = Target {
    name: "api",
    sources: &["api/client/src/v1", "api/core/src/session.rs"],
    parsers: &[
        Parser::new("request", |bytes| V1_TENANT.request(bytes), v1_seeds).accepting(100),
        Parser::new("administrator's body", bodies, body_seeds).accepting(10),
        Parser::new(
            "access token",
            |bytes| as_text(bytes, scp_server::fuzz::access_token),
            || {
                ["$TOKEN", "$SESSION", "$KEYSTONE"]
                    .map(|name| V1_TENANT.values[name].clone().into_bytes())
                    .into()
            },
        ),
    ],
};

pub const OPENSTACK: Target = Target {
    name: "openstack",
    sources: &["api/openstack/src"],
    parsers: &[
        Parser::new("request", |bytes| OPENSTACK_TENANT.request(bytes), openstack_seeds).accepting(100)
    ],
};

/// Ends a request that waits for a change.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// A project's manager in a city that has an object of each kind.
struct Tenant {
    city: FakeCity,
    /// The state that every input starts from.
    state: State,
    /// What each `$NAME` stands for.
    values: BTreeMap<String, String>,
}

static V1_TENANT: LazyLock<Tenant> = LazyLock::new(|| {
    block_on(async {
        let mut tenant = Tenant::new().await;
        tenant.city.place(&tenant.city.vm("web").await);
        let creations = v1_rows().into_iter().filter(|row| row.starts_with("+P"));
        for row in creations {
            drop(tenant.send(&input(&row[1..])).await);
        }
        tenant.state = tenant.city.cluster.snapshot();
        tenant
    })
});

static OPENSTACK_TENANT: LazyLock<Tenant> = LazyLock::new(|| {
    block_on(async {
        let mut tenant = Tenant::new().await;
        for row in openstack_rows() {
            let Some((name, request)) = row.split_once("= ") else { continue };
            let response = tenant.send(&input(request)).await.expect("the row is a request");
            let body = to_bytes(response.into_body(), usize::MAX).await.expect("the response is complete");

            let made: Value = serde_json::from_slice(&body).unwrap_or_default();
            let id = made.get("id").or_else(|| made.as_object()?.values().next()?.get("id"));
            tenant.values.extend(id.and_then(Value::as_str).map(|id| (name.to_owned(), id.to_owned())));
            tenant.complete_backups();
        }

        tenant.state = tenant.city.cluster.snapshot();
        tenant
    })
});

impl Tenant {
    async fn new() -> Self {
        let city = FakeCity::new().await;
        let node = city.cluster.node;
        let engines = [(Engine::Postgres, "15.8".into()), (Engine::Mysql, "10".into())];
        let report = ReportBatch { node, reports: vec![Report::Engines(engines.into())] };
        city.cluster
            .apply_as(Actor::Node(node), Command::Report(report))
            .result
            .expect("the report is valid");

        let outside = json!({ "name": "outside", "range": "192.0.2.8/29" });
        let outside = city.post("admin", "/v1/external-networks", outside).await.ok();
        let login = json!({ "user": "manager", "password": PASSWORD });
        let session = city.ask(axum::http::Method::POST, "/v1/session").json(login).send().await;
        let cookie = session.headers[header::SET_COOKIE].to_str().expect("a cookie is text");
        let cookie = cookie.split(';').next().unwrap_or_default();
        let keystone = city.openstack("manager").await.token;

        let values = [
            ("$TOKEN", city.token("manager").to_owned()),
            ("$KEYSTONE", keystone),
            ("$COOKIE", cookie.to_owned()),
            ("$SESSION", cookie.rsplit('=').next().unwrap_or_default().to_owned()),
            ("$PROJECT", hex(DEFAULT)),
            ("$USER", UserId::from_u128(4).to_string()),
            ("$ROLE", format!("{:032x}", 2)),
            ("$FLAVOR", FlavorId::from_u128(1).to_string()),
            ("$OUTSIDE", outside["id"].as_str().expect("a network has an id").to_owned()),
        ];
        let values = values.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
        Self { state: city.cluster.snapshot(), city, values }
    }

    /// Completes the first automatic backups, before which a manual one is refused.
    fn complete_backups(&self) {
        let mut state = self.city.cluster.snapshot();
        for id in state.storage.databases.keys().copied().collect::<Vec<_>>() {
            state.storage.databases.get_mut(&id).expect("it was just listed").backup.full_at = Timestamp(1);
        }
        self.city.cluster.reset(state);
    }

    /// Returns whether the request succeeds.
    fn request(&self, bytes: &[u8]) -> bool {
        self.city.cluster.reset(self.state.clone());
        let status = block_on(self.send(bytes)).map(|response| response.status());
        assert_ne!(status, Some(StatusCode::INTERNAL_SERVER_ERROR), "{}", bytes.escape_ascii());
        status.is_some_and(|status| status.is_success())
    }

    async fn send(&self, bytes: &[u8]) -> Option<Response> {
        // In reverse order, so that $SERVER_GROUP is replaced before $SERVER.
        let text = String::from_utf8_lossy(bytes).into_owned();
        let text = self.values.iter().rev().fold(text, |text, (name, value)| text.replace(name, value));
        let (head, body) = text.split_once("\n\n")?;
        let mut lines = head.lines();
        let (method, target) = lines.next()?.split_once(' ')?;

        let mut request = Request::builder().method(method).uri(target);
        for (name, value) in lines.filter_map(|line| line.split_once(": ")) {
            request = request.header(name, value);
        }
        let request = request.header(header::HOST, "cloud.test").header(header::CONTENT_LENGTH, body.len());
        let request = request.body(Body::from(body.to_owned())).ok()?;
        timeout(WAIT_MAX, self.city.router.clone().oneshot(request)).await.ok()?.ok()
    }
}

/// Converts a row of a permission table, `METHOD TARGET [BODY]`, to an input.
fn input(row: &str) -> Vec<u8> {
    let mut words = row.splitn(3, ' ');
    let [method, target, body] = [(); 3].map(|()| words.next().unwrap_or_default());
    let login = match target.starts_with("/v1/") {
        true => "authorization: Bearer $TOKEN",
        false => "x-auth-token: $KEYSTONE",
    };

    let media = match method {
        "PATCH" if target.starts_with("/image") => "openstack-images-v2.1-json-patch",
        _ if body.starts_with("some ") => "octet-stream",
        _ => "json",
    };
    format!("{method} {target}\n{login}\ncontent-type: application/{media}\n\n{body}").into_bytes()
}

/// The requests of the permission table that a project's manager may send.
fn v1_rows() -> Vec<String> {
    let table = seeds::text("api/tests/api/permissions.txt");
    let rows = table.lines().filter_map(|line| line.split_once(" | "));
    let permitted =
        rows.filter(|(who, _)| who.split_whitespace().nth(1).is_some_and(|it| it.starts_with('x')));
    permitted.filter_map(|(_, request)| request.split(" => ").next()).map(str::to_owned).collect()
}

fn v1_seeds() -> Seeds {
    let mut all = seeds::stated(&[
        "GET /v1/session?browser_key=k\ncookie: a=1; $COOKIE\norigin: https://cloud.test\n\n",
        "DELETE /v1/vms/web\ncookie: $COOKIE\nx-csrf-token: t\nsec-fetch-site: same-origin\n\n",
        "GET /v1/vms/none\nauthorization: Bearer $TOKEN\nx-scp-messages: coded\nidempotency-key: k\n\n",
    ]);

    for row in v1_rows() {
        let row = row.trim_start_matches('+');
        all.push(input(row));
        // The city has the object that a row creates, so another one needs another name.
        all.push(input(&row.replacen(r#""name":""#, r#""name":"new-"#, 1)));
    }

    all.dedup();
    all
}

fn openstack_rows() -> Vec<String> {
    let table = seeds::text("api/tests/api/openstack_permissions.txt");
    let rows = table.lines().filter(|row| !row.is_empty() && !row.starts_with('#'));
    rows.map(|row| row.replace("OWN", "$PROJECT")).collect()
}

/// The permission table's requests, a `GET` of their targets, and the same requests with the other tests' bodies.
fn openstack_seeds() -> Seeds {
    let login = r#"POST /identity/v3/auth/tokens {"auth":{"identity":{"methods":["token"],"token":{"id":"$KEYSTONE"}}}}"#;
    let bodies = seeds::json_objects("api/tests/api");
    let first_key = |body: &Value| body.as_object()?.keys().next().cloned();

    let mut rows = std::collections::BTreeSet::new();
    for row in openstack_rows().iter().map(String::as_str).chain([login]) {
        let row = row.split_once("= ").map_or(row, |(_, request)| request);
        let mut words = row.splitn(3, ' ');
        let [method, target, body] = [(); 3].map(|()| words.next().unwrap_or_default());
        rows.extend([row.replace("secret", "new"), format!("GET {target}?limit=5")]);

        let Some(key) = first_key(&serde_json::from_str(body).unwrap_or_default()) else { continue };
        let alike =
            bodies.iter().filter(|other| other[&key].is_object() && first_key(other).as_ref() == Some(&key));
        rows.extend(alike.map(|other| format!("{method} {target} {other}")));
    }
    rows.iter().map(|row| input(row)).collect()
}

/// Reads a body as the server does, and checks that its value survives a round trip.
async fn body<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> bool {
    let request = Request::builder().header(header::CONTENT_TYPE, "application/json");
    let request = request.body(Body::from(bytes.to_vec())).expect("the header is valid");
    let Ok(read) = scp_server::body::Body::<T>::from_request(request, &()).await else { return false };

    let written = serde_json::to_vec(&read.0).expect("what was read can be written");
    let again = serde_json::from_slice::<T>(&written).expect("what was written can be read");
    assert_eq!(written, serde_json::to_vec(&again).expect("it was written before"));
    true
}

fn bodies(bytes: &[u8]) -> bool {
    block_on(async {
        body::<v1::Batch>(bytes).await
            | body::<v1::VmCreate>(bytes).await
            | body::<v1::FlavorCreate>(bytes).await
            | body::<v1::KeypairCreate>(bytes).await
            | body::<v1::JoinTokenCreate>(bytes).await
            | body::<v1::DepartmentCreate>(bytes).await
            | body::<v1::QuotaSet>(bytes).await
            | body::<v1::TokenRequest>(bytes).await
            | body::<local::LocalInit>(bytes).await
            | body::<local::LocalJoin>(bytes).await
    })
}

fn body_seeds() -> Seeds {
    let tests = ["api/tests/api/bad_input.rs", "api/tests/api/batch.rs", "api/tests/api/tenancy.rs"];
    tests.into_iter().flat_map(seeds::json_objects).map(|body| body.to_string().into_bytes()).collect()
}
