//! Staff-only sites, with a stand-in for `scpd`, behind a trusted proxy that ends TLS.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use http_body_util::BodyExt;
use hyper::{Uri, http::request::Builder};
use scp_model::{
    ResourceId, Timestamp,
    site::{
        routing::{HttpRoute, RestrictedSite, Routing},
        staff::{self, AccessRule, Login, Methods, Person, Redirect, Refusal, Request},
    },
};
use scp_router::Limits;

use crate::{client::*, origin::*, rig::*};

const LOGIN: &str = "scp-login.example.org";
const WIKI: &str = "wiki.example.org";
const PAYROLL: &str = "payroll.example.org";
const PASSWORD: &str = "user=jo%C3%A3o&password=a+b%26c";

/// Starts a stand-in for `scpd`. Setting the returned flag disables its only account.
fn start_scpd(rig: &Rig) -> Arc<AtomicBool> {
    let listener = scp_router::staff::listen(&rig.near.config.run).unwrap();
    let has_left = Arc::<AtomicBool>::default();
    let flag = has_left.clone();

    let groups = ["clerks".to_owned(), "choir".to_owned()].into();
    let person = Person { subject: "town  account".into(), user: "joao".into(), groups, ..Person::default() };
    let login = Login { person, expires_at: Timestamp(u64::MAX), has_code: false };
    tokio::spawn(async move {
        let mut audiences = BTreeMap::<String, String>::new();
        loop {
            let mut stream = listener.accept().await.unwrap().0;
            let Ok(request) = scp_router::staff::receive(&mut stream).await else { continue };

            let admit = |is_right: bool| match is_right && !has_left.load(SeqCst) {
                true => staff::Reply::Login(login.clone()),
                false => staff::Reply::Refused(Refusal::Denied),
            };

            let reply = match request {
                Request::Methods => staff::Reply::Methods(Methods {
                    has_password: true,
                    providers: vec!["entra".into()],
                    offered_secret: None,
                }),
                Request::Password { user, password, .. } => admit(user == "joão" && password == "a b&c"),
                Request::StartOidc { redirect_uri, .. } => staff::Reply::Redirect(Redirect {
                    url: format!("{redirect_uri}?code=1"),
                    pending: "a; b".into(),
                }),
                Request::FinishOidc { query, pending, .. } => admit(query == "code=1" && pending == "a; b"),
                Request::Verify { pass, audience } => admit(audiences.get(&pass) == Some(&audience)),
                Request::Sign { audience, .. } => {
                    // As long as a pass with a large refresh token.
                    let pass = format!("{:x>width$}", audiences.len(), width = staff::PASS_BYTES_MAX);
                    audiences.insert(pass.clone(), audience);
                    staff::Reply::Pass(pass)
                }
            };
            let _ = scp_router::staff::reply(&mut stream, &reply).await;
        }
    });

    flag
}

fn sites(rig: &Rig) -> Routing {
    let mut routing =
        Routing { routes: Vec::new(), login_host: Some(LOGIN.into()), ..routing([rig.near.backend("a")]) };
    routing.trusted_proxies.push("127.0.0.1".parse().unwrap());

    for (id, host, path, group) in
        [(1, HOST, "", "clerks"), (2, WIKI, "/w", "clerks"), (3, PAYROLL, "", "payroll")]
    {
        let owner = ResourceId::from_u128(id);
        let access = AccessRule { groups: [group.to_owned()].into(), ..AccessRule::default() };
        routing.routes.push(HttpRoute { owner, ..route(host, path, "") });
        routing.restricted.push(RestrictedSite { owner, pool: POOL.into(), access });
    }
    routing
}

#[derive(Default)]
struct Browser {
    /// Cookie values, keyed by host and name.
    cookies: BTreeMap<(String, String), String>,
    history: Vec<Uri>,
}

impl Browser {
    fn request(&self, method: &str, host: &str, target: &str) -> Builder {
        let mut request = request(method, target).header("host", host).header("x-forwarded-proto", "https");
        for ((_, name), value) in self.cookies.iter().filter(|(key, _)| key.0 == host) {
            request = request.header("cookie", format!("{name}={value}"));
        }

        request
            .header("x-forwarded-user", "forged")
            .header("remote_user", "forged")
            .header("x-forwarded-user_id", "forged")
    }

    /// Posts the form unless it is empty, and follows redirects.
    async fn go(&mut self, mut url: Uri, mut form: &'static str) -> Reply {
        for _ in 0..8 {
            let (host, method) = (url.host().unwrap(), if form.is_empty() { "GET" } else { "POST" });
            let request = self.request(method, host, url.path_and_query().unwrap().as_str());
            let reply = Client::plain().await.send(request, full(form)).await;
            for line in reply.headers.get_all("set-cookie") {
                let (name, value) =
                    line.to_str().unwrap().split(';').next().unwrap().split_once('=').unwrap();
                assert!(name.len() + value.len() <= 4096, "a browser drops {name}");
                self.cookies.insert((host.into(), name.into()), value.into());
            }

            self.history.push(url);
            if reply.status != 303 {
                return reply;
            }

            (url, form) = (reply.header("location").parse().unwrap(), "");
        }
        panic!("a redirect loop: {:?}", self.history)
    }

    async fn open(&mut self, host: &str, target: &str) -> Reply {
        self.go(format!("https://{host}{target}").parse().unwrap(), "").await
    }

    async fn submit(&mut self, form: &'static str) -> Reply {
        let url = self.history.last().unwrap().clone();
        assert_eq!(url.host(), Some(LOGIN));
        self.go(url, form).await
    }
}

fn is_form(reply: &Reply) -> bool {
    reply.text.contains("name=\"password\"")
}

#[tokio::test]
async fn one_login_opens_the_sites_of_a_persons_groups_until_the_person_leaves() {
    let rig = Rig::with_limits(Limits { recheck_interval: Duration::from_millis(50), ..Limits::default() });
    let (origin, has_left) = (Origin::start("a"), start_scpd(&rig));
    rig.apply(&sites(&rig)).await;
    let mut browser = Browser::default();
    for path in
        ["/.scp/login/../../a", "//a", "/.well-known/acme-challenge/../../a", "/.scp/login", "/a?b=%26"]
    {
        assert!(is_form(&browser.open(HOST, path).await), "{path}");
    }
    assert_eq!((browser.submit("user=joao&password=wrong").await.status, origin.seen("GET /a")), (403, 0));
    let page = browser.submit(PASSWORD).await;
    let id = "x-forwarded-user-id: 9af211329b2fc82e5efe906062c73008";
    for line in ["GET /a?b=%26", "x-forwarded-user: joao", id, "x-forwarded-groups: clerks"] {
        assert!(page.text.lines().any(|it| it == line), "{page:?}");
    }
    assert!(!page.text.contains("cookie") && !page.text.contains("forged"), "{page:?}");
    assert_eq!(page.header("cache-control"), "private");
    assert_eq!(browser.open(WIKI, "/w/").await.backend(), "a");
    assert_eq!(browser.open(PAYROLL, "/").await.status, 403);
    for (from, status) in [(HOST, 200), (WIKI, 403)] {
        let request = browser.request("POST", HOST, "/").header("origin", format!("https://{from}"));
        assert_eq!(Client::plain().await.send(request, full("")).await.status, status);
    }

    let mut client = Client::plain().await;
    let endless =
        client.start(browser.request("GET", HOST, "/endless").body(full("")).unwrap()).await.unwrap();
    has_left.store(true, SeqCst);
    assert!(soon(endless.collect()).await.is_err());
    until("the session has ended", async || is_form(&browser.open(HOST, "/").await)).await;
}

#[tokio::test]
async fn a_ticket_is_valid_for_one_browser_and_a_session_for_one_site() {
    let rig = Rig::new();
    let _servers = (Origin::start("a"), start_scpd(&rig));
    rig.apply(&sites(&rig)).await;

    let (mut clerk, mut other) = (Browser::default(), Browser::default());
    clerk.open(HOST, "/").await;
    assert_eq!(clerk.submit("provider=entra").await.backend(), "a");

    other.open(HOST, "/").await;
    let ticket = clerk.history.iter().find(|url| url.path() == "/.scp/login").unwrap();
    assert!(is_form(&other.go(ticket.clone(), "").await));

    for ((host, name), start) in &clerk.cookies {
        let rest = clerk.cookies.get(&(host.clone(), format!("{name}-2"))).map_or("", String::as_str);
        other.cookies.insert((WIKI.into(), format!("__Host-scp-staff-{:032x}", 2)), format!("{start}{rest}"));
        assert!(is_form(&other.open(WIKI, "/w").await));
    }

    assert_eq!(clerk.open(LOGIN, "/?host=elsewhere.example&to=/").await.status, 400);
    clerk.open(HOST, "/.scp/logout").await;
    assert!(is_form(&clerk.open(HOST, "/").await));
}

#[tokio::test]
async fn only_a_trusted_proxy_states_the_address_that_a_network_rule_checks() {
    let rig = Rig::new();
    let _origin = Origin::start("a");
    let mut routing = sites(&rig);
    (routing.http, routing.routes[0].allows_http) = (Some("0.0.0.0:8080".parse().unwrap()), false);
    let networks = ["10.0.0.0/8", "127.0.0.0/8"].iter().map(|it| it.parse().unwrap()).collect();
    routing.restricted[0].access = AccessRule { networks, ..AccessRule::default() };
    rig.apply(&routing).await;
    let send = async |router: &str, chain: &str| {
        let request =
            Browser::default().request("GET", HOST, "/").header("x-forwarded-for", chain.as_bytes());
        Client::over(tcp(router).await).await.send(request, full("")).await
    };
    for chain in ["10.1.2.3", "192.0.2.1, 10.1.2.3:500, 127.0.0.1", "é, ::ffff:10.1.2.3"] {
        let text = send(HTTP, chain).await.text;
        assert!(text.contains("-for: 10.1.2.3\n") && text.contains("-proto: https\n"), "{chain}: {text}");
    }
    for chain in ["10.1.2.3, 192.0.2.1", "10.1.2.3, unknown", ""] {
        assert_eq!(send(HTTP, chain).await.status, 403, "{chain}");
    }
    assert_eq!(send("[::1]:8080", "10.1.2.3").await.status, 301, "it is no trusted proxy");
    assert_eq!(
        get_with("/", "x-forwarded-proto", "http").await.header("location"),
        format!("https://{HOST}/")
    );
    assert!(get("/").await.text.contains("sends no X-Forwarded-Proto"));
    let log = rig.near.config.logs.join(routing.routes[0].owner.to_string()).join("router.log");
    until("it is logged", async || {
        std::fs::read_to_string(&log).is_ok_and(|it| it.contains("client=10.1.2.3"))
    })
    .await;

    // Drop the access rules, as a router of release 0.3 does when it reads the configuration.
    routing.restricted.clear();
    rig.apply(&routing).await;
    assert_eq!(send(HTTP, "10.1.2.3").await.status, 503);
}
