//! What anybody on the internet sends to the router, and to the front server of an instance.

use std::{net::IpAddr, sync::LazyLock};

use scp_model::{
    ResourceId, Timestamp,
    site::{
        routing::{HttpRoute, RestrictedSite, Routing},
        staff::{AccessRule, Login, Methods, Person, Redirect, Refusal, Reply, Request},
    },
};
use scp_router::{fuzz::DetachedRouter, staff};
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::UnixListener,
    runtime::{Builder, Runtime},
    task::yield_now,
};

use super::as_text;
use crate::{Parser, Seeds, Target, seeds};

pub const TARGET: Target = Target {
    name: "visitor",
    sources: &["drivers/router/src/serve/http", "control/model/src/site/routing.rs"],
    parsers: &[
        Parser::new("HTTP", http, http_seeds).accepting(REQUESTS.len()),
        Parser::new(
            "path",
            |bytes| as_text(bytes, scp_app::fuzz::url_path),
            || seeds::stated(&["css/%C3%A9.css", "a/./b;jsessionid=1//", "a/%2e%2e/b"]),
        ),
        Parser::new(
            "range",
            |bytes| as_text(bytes, scp_app::fuzz::range),
            || seeds::stated(&["bytes=2-5", "bytes=-3", "bytes=7-"]),
        ),
    ],
};

/// The address of every client, which is a trusted proxy's. It can therefore claim HTTPS.
const PROXY: [u8; 4] = [192, 0, 2, 1];
/// How often the router's tasks may run before the client leaves. A login needs about half of this.
const TURNS_MAX: usize = 60;
const RESPONSE_BYTES_MAX: usize = 64 << 10;
const STAFF_SITE: ResourceId = ResourceId::from_u128(2);

/// Requests as `METHOD HOST TARGET`, further headers, and a body.
const REQUESTS: [(&str, &str, &str); 10] = [
    (
        "GET Shop.test:8443 /a?b",
        "Cookie: a=1; __Host-scp-x=2\r\nCookie: b=3\r\nConnection: keep-alive, x\r\n",
        "",
    ),
    ("GET shop.test /socket", "Connection: Upgrade\r\nUpgrade: websocket\r\n", ""),
    ("POST shop.test http://shop.test/form", "Expect: 100-continue\r\n", "a=1"),
    ("GET shop.test /.well-known/acme-challenge/token", "", ""),
    ("GET staff.test /desk/a?b", "Sec-Fetch-Mode: navigate\r\n", ""),
    ("PUT staff.test /desk/", "Cookie: __Host-scp-staff-00000000000000000000000000000002=pass\r\n", "a"),
    ("GET staff.test /desk/.scp/login?ticket=pass&to=/desk", "Cookie: __Host-scp-state=s\r\n", ""),
    ("GET login.test /?host=staff.test&to=/desk&state=s", "Cookie: __Host-scp-login=pass\r\n", ""),
    (
        "POST login.test /?host=staff.test&to=/desk",
        "Origin: https://login.test\r\n",
        "user=ana&password=pass",
    ),
    (
        "GET login.test /callback?code=c",
        "Cookie: __Host-scp-oidc=host=staff.test&to=/desk&pending=pass\r\n",
        "",
    ),
];

fn http_seeds() -> Seeds {
    let request = |(line, headers, body): (&str, &str, &str)| {
        let words: Vec<&str> = line.split(' ').collect();
        let start = format!("{} {} HTTP/1.1\r\nHost: {}\r\n", words[0], words[2], words[1]);
        let forwarded = "X-Forwarded-Proto: https\r\nX-Forwarded-For: [::1]:80, 10.0.0.7\r\n";
        format!("{start}{forwarded}{headers}Content-Length: {}\r\n\r\n{body}", body.len()).into_bytes()
    };
    REQUESTS.map(request).into()
}

/// A router with a public and a staff-only site, neither of which has a backend.
struct Sites {
    router: DetachedRouter,
    runtime: Runtime,
    _run: TempDir,
}

static SITES: LazyLock<Sites> = LazyLock::new(|| {
    let run = tempfile::tempdir().expect("a temporary directory is created");
    let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime starts");
    let router = runtime.block_on(async {
        tokio::spawn(answer_logins(staff::listen(run.path()).expect("the directory is ours")));
        DetachedRouter::new(run.path(), &routing()).expect("the routes are valid")
    });
    Sites { router, runtime, _run: run }
});

fn routing() -> Routing {
    let route = |host: &str, path: &str, owner| HttpRoute {
        host: host.into(),
        path: path.into(),
        pool: String::new(),
        allows_http: false,
        owner,
    };

    let range = |text: &str| text.parse().expect("it is a range");
    let access = AccessRule {
        groups: ["clerks".into()].into(),
        networks: [range("10.0.0.0/8")].into(),
        ..Default::default()
    };

    Routing {
        routes: vec![
            route("shop.test", "", ResourceId::from_u128(1)),
            route("staff.test", "/desk", STAFF_SITE),
        ],
        restricted: vec![RestrictedSite { owner: STAFF_SITE, pool: String::new(), access }],
        challenges: [("token".into(), "answer".into())].into(),
        login_host: Some("login.test".into()),
        trusted_proxies: vec![range("192.0.2.0/24")],
        ..Routing::default()
    }
}

/// Stands in for `scpd`, and accepts the secret `pass` for every kind of login.
async fn answer_logins(socket: UnixListener) {
    let person = Person { user: "ana".into(), groups: ["clerks".into()].into(), ..Person::default() };
    let login = Login { person, expires_at: Timestamp(u64::MAX), has_code: false };
    while let Ok((mut stream, _)) = socket.accept().await {
        let Ok(request) = staff::receive(&mut stream).await else { continue };
        let reply = match request {
            Request::Methods => Reply::Methods(Methods {
                has_password: true,
                providers: vec!["town".into()],
                offered_secret: None,
            }),
            Request::StartOidc { redirect_uri, .. } => {
                Reply::Redirect(Redirect { url: redirect_uri, pending: "pass".into() })
            }
            Request::Sign { .. } => Reply::Pass("pass".into()),
            Request::Password { password: secret, .. }
            | Request::FinishOidc { pending: secret, .. }
            | Request::Verify { pass: secret, .. } => match secret == "pass" {
                true => Reply::Login(login.clone()),
                false => Reply::Refused(Refusal::Denied),
            },
        };
        drop(staff::reply(&mut stream, &reply).await);
    }
}

/// Returns whether the router has found a route for the first request.
fn http(bytes: &[u8]) -> bool {
    SITES.runtime.block_on(async {
        let (mut client, server) = tokio::io::duplex(bytes.len().max(RESPONSE_BYTES_MAX));
        SITES.router.serve(server, IpAddr::from(PROXY));
        client.write_all(bytes).await.expect("the pipe has room");

        let mut status = [0; "HTTP/1.1 200".len()];
        let patience = async {
            for _ in 0..TURNS_MAX {
                yield_now().await;
            }
        };
        tokio::select! {
            _ = client.read_exact(&mut status) => {}
            () = patience => {}
        }
        status.starts_with(b"HTTP/") && !status.ends_with(b"400") && !status.ends_with(b"404")
    })
}
