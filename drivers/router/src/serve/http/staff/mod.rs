//! Staff-only sites: admits a request by its source network and its session, or sends the browser to the login host.
//!
//! ```text
//!  site ── state ──▶ login host (password, OpenID Connect, or its own cookie) ── ticket ──▶ site/.scp/login ── session cookie
//! ```
//! Each pass (a token, such as a ticket or a session) is signed for one audience. A ticket is valid for one
//! site and for the browser that has the state's cookie, and a session for one site. The pass that gives
//! single sign-on never leaves the login host, and neither does the password.

mod form;
pub(super) mod login;
pub(in crate::serve) mod sessions;

use std::{net::IpAddr, sync::Arc};

use data_encoding::{BASE64URL_NOPAD, HEXLOWER};
use hyper::{
    HeaderMap, Method, Response,
    header::{self, HeaderValue},
    http::request::Parts,
};
use scp_model::{
    ResourceId,
    site::{
        routing::USER_HEADERS,
        staff::{AccessRule, Login, PASS_BYTES_MAX, Person, Refusal, Request},
    },
};
use sha2::{Digest, Sha256};
use tokio::time::sleep;

use self::sessions::Pass;
use super::{
    Client, Scheme,
    headers::{self, Host},
    pages::{self, Failure},
    response::Content,
    visitor::Visitor,
};
use crate::serve::table::Route;

/// Path of the login page, below a route's path.
const LOGIN_PATH: &str = "/.scp/login";
const LOGOUT_PATH: &str = "/.scp/logout";
const STATE_COOKIE: &str = "__Host-scp-state";
/// Maximum cookie size. Browsers drop a cookie of more than 4 KiB.
const COOKIE_BYTES_MAX: usize = 4_000;
/// Size of a user's permanent id, which is the start of the SHA-256 of the account's subject. Applications store it.
const USER_ID_BYTES: usize = 16;

impl From<Refusal> for Failure {
    fn from(_: Refusal) -> Self {
        Self::LoginUnavailable
    }
}

/// A request to a site or to the login host.
#[derive(Clone, Copy)]
pub(super) struct Visit<'a> {
    pub client: &'a Arc<Client>,
    pub visitor: &'a Visitor,
    pub host: &'a Host<'a>,
    pub head: &'a Parts,
}

pub(super) enum Verdict {
    /// Forward the request to the backend, with the logged-in user if the site requires a login.
    Forward(Option<Person>),
    Respond(Response<Content>),
}

/// The credentials that a request has presented to a site. They are rechecked while a WebSocket or a response
/// lasts.
pub(super) struct Credentials {
    client: Arc<Client>,
    site: ResourceId,
    address: Option<IpAddr>,
    pass: Option<Pass>,
}

impl Credentials {
    async fn check(&self, access: &AccessRule) -> Result<Option<Person>, Failure> {
        // The application is calling itself, as WordPress's cron does.
        if self.client.app == Some(self.site) {
            return Ok(None);
        }
        if !access.admits_address(self.address) {
            return Err(Failure::ForeignNetwork);
        }
        if access.groups.is_empty() {
            return Ok(None);
        }

        let pass = self.pass.as_ref().ok_or(Failure::LoginRequired)?;
        let login = match self.client.server.sessions.check(pass).await {
            Err(Refusal::Denied) => return Err(Failure::LoginRequired),
            checked => checked?,
        };

        // A cached session is rechecked only at intervals, but the configuration follows the state immediately.
        if self.client.server.table().disabled_accounts.contains(login.person.account()) {
            return Err(Failure::LoginRequired);
        }

        let admitted = for_site(&login, access).ok_or(Failure::LoginRequired)?;
        Ok(Some(admitted.person))
    }

    /// Returns when the site no longer admits the request.
    pub async fn until_revoked(self) {
        loop {
            sleep(self.client.server.settings.limits.recheck_interval).await;
            let access = self.client.server.table().restricted.get(&self.site).cloned();
            if let Some(access) = access
                && self.check(&access).await.is_err()
            {
                return;
            }
        }
    }
}

/// Returns the login with only the groups that the site names, or `None` if the person is in none of them.
fn for_site(login: &Login, access: &AccessRule) -> Option<Login> {
    let directory = login.person.directory();
    let mut login = login.clone();
    login.person.groups.retain(|group| access.admits_group(directory, group));
    (!login.person.groups.is_empty()).then_some(login)
}

/// Returns the name of a site's session cookie. It is specific to the site, because several sites can share a
/// host name.
fn session_cookie(route: &Route) -> String {
    format!("__Host-scp-staff-{}", route.owner.0.simple())
}

fn session_audience(route: &Route) -> String {
    format!("session {} {}", route.host, route.owner)
}

fn ticket_audience(route: &Route, state: &str) -> String {
    format!("ticket {} {} {state}", route.host, route.owner)
}

/// Returns the digest of the state cookie, which ties a login to one browser. URLs contain only the digest,
/// because they appear in logs.
fn state_of(cookie: &str) -> String {
    BASE64URL_NOPAD.encode(&Sha256::digest(cookie.as_bytes()))
}

fn random_text() -> Result<String, Failure> {
    let mut bytes = [0; 24];
    let random = scp_host::crypto_provider().secure_random;
    random.fill(&mut bytes).map_err(|_| Failure::LoginUnavailable)?;
    Ok(BASE64URL_NOPAD.encode(&bytes))
}

/// A field of a query or a form; empty if it is missing.
fn field(encoded: &str, name: &str) -> String {
    let found = form_urlencoded::parse(encoded.as_bytes()).find(|(key, _)| key == name);
    found.map(|(_, value)| value.into_owned()).unwrap_or_default()
}

fn encode(fields: &[(&str, &str)]) -> String {
    form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish()
}

/// Sets a cookie on the response. An empty value ends the cookie's session.
fn with_cookie(mut response: Response<Content>, name: &str, value: &str) -> Response<Content> {
    headers::set_cookie(response.headers_mut(), name, value, Scheme::Https);
    response
}

/// The name of the cookie with the part of a pass that does not fit in the cookie `name`.
fn overflow_cookie(name: &str) -> String {
    format!("{name}-2")
}

/// Stores a pass in the cookie `name` and its overflow cookie. An empty pass ends the session.
fn with_pass(response: Response<Content>, name: &str, pass: &str) -> Response<Content> {
    let (start, rest) = pass.split_at_checked(COOKIE_BYTES_MAX).unwrap_or((pass, ""));
    let response = with_cookie(response, name, start);
    with_cookie(response, &overflow_cookie(name), rest)
}

impl Visit<'_> {
    pub fn credentials(&self, route: &Route) -> Credentials {
        let text = self.pass(&session_cookie(route));
        let pass = text.map(|text| Pass { text, audience: session_audience(route) });
        Credentials { client: self.client.clone(), site: route.owner, address: self.visitor.address, pass }
    }

    pub async fn admit(&self, route: &Route, access: &AccessRule) -> Result<Verdict, Failure> {
        if !access.groups.is_empty() && access.admits_address(self.visitor.address) {
            match self.head.uri.path().strip_prefix(route.path.as_str()) {
                Some(LOGIN_PATH) => return self.redeem_ticket(route, access).await.map(Verdict::Respond),
                Some(LOGOUT_PATH) => {
                    let response = pages::see_other(self.login_url(login::LOGOUT_PATH)?);
                    return Ok(Verdict::Respond(with_pass(response, &session_cookie(route), "")));
                }
                _ => {}
            }
        }

        let is_read =
            matches!(self.head.method, Method::GET | Method::HEAD) && !headers::wants_websocket(self.head);
        let is_page = is_read && self.header("sec-fetch-mode").is_none_or(|mode| mode == "navigate");
        match self.credentials(route).check(access).await {
            // Check the origin, because `SameSite` does not separate applications below the same domain.
            Ok(Some(_)) if !is_read && self.is_cross_origin() => Err(Failure::CrossOrigin),
            Err(Failure::LoginRequired) if is_page => self.start_login().map(Verdict::Respond),
            checked => checked.map(Verdict::Forward),
        }
    }

    fn start_login(&self) -> Result<Response<Content>, Failure> {
        // Reuse an existing state cookie, because logins in progress in other tabs are bound to it.
        let cookie = match self.cookie(STATE_COOKIE) {
            Some(cookie) => cookie,
            None => random_text()?,
        };
        let target = self.head.uri.path_and_query().map_or("/", |path| path.as_str());
        let state = state_of(&cookie);
        let query = encode(&[("host", &*self.host.name), ("to", target), ("state", state.as_str())]);

        let response = pages::see_other(self.login_url(&format!("/?{query}"))?);
        Ok(with_cookie(response, STATE_COOKIE, &cookie))
    }

    async fn redeem_ticket(&self, route: &Route, access: &AccessRule) -> Result<Response<Content>, Failure> {
        let sessions = &self.client.server.sessions;
        let target = Some(field(self.query(), "to")).filter(|target| target.starts_with('/'));
        let response = pages::see_other(self.url(&route.host, target.as_deref().unwrap_or("/")));
        // Without the state cookie, just redirect. The target then starts a new login, so that a bookmarked
        // login page works.
        let Some(cookie) = self.cookie(STATE_COOKIE) else { return Ok(response) };

        let pass = field(self.query(), "ticket");
        let audience = ticket_audience(route, &state_of(&cookie));
        let login = match sessions.log_in(Request::Verify { pass, audience }).await {
            Err(Refusal::Denied) => None,
            verified => for_site(&verified?, access),
        };

        let Some(login) = login else { return Ok(response) };
        let pass = sessions.sign(&login, session_audience(route), None).await?;
        if pass.text.len() > PASS_BYTES_MAX {
            tracing::warn!(
                host = route.host,
                "a staff session does not fit its cookies; use shorter names of groups"
            );
            return Err(Failure::LoginUnavailable);
        }

        let response = with_pass(response, &session_cookie(route), &pass.text);
        sessions.remember(pass, Arc::new(login));
        Ok(response)
    }

    /// Builds a URL with the port at which the browser reached the router or its proxy.
    fn url(&self, host: &str, target: &str) -> String {
        let port = self.host.port.filter(|port| *port != "443").map(|port| format!(":{port}"));
        format!("https://{host}{}{target}", port.unwrap_or_default())
    }

    fn login_url(&self, target: &str) -> Result<String, Failure> {
        let table = self.client.server.table();
        Ok(self.url(table.login_host.as_deref().ok_or(Failure::LoginUnavailable)?, target))
    }

    /// Whether the request comes from another origin. Browsers send at least one of the headers checked here
    /// with a request that changes something.
    fn is_cross_origin(&self) -> bool {
        match self.header("sec-fetch-site") {
            Some(site) => !matches!(site, "same-origin" | "none"),
            None => self.header("origin").is_some_and(|origin| origin != self.url(&self.host.name, "")),
        }
    }

    fn header(&self, name: &str) -> Option<&str> {
        self.head.headers.get(name).map(|value| value.to_str().unwrap_or_default())
    }

    fn cookie(&self, name: &str) -> Option<String> {
        headers::cookie(&self.head.headers, name).filter(|cookie| !cookie.is_empty()).map(str::to_owned)
    }

    /// Reads what [`with_pass`] has stored.
    fn pass(&self, name: &str) -> Option<String> {
        Some(self.cookie(name)? + &self.cookie(&overflow_cookie(name)).unwrap_or_default())
    }

    fn query(&self) -> &str {
        self.head.uri.query().unwrap_or_default()
    }
}

/// Adds headers that identify the user to the backend, in UTF-8. The client's own `X-Forwarded-*` headers are
/// already removed.
pub(super) fn identify(headers: &mut HeaderMap, person: &Person) -> Result<(), Failure> {
    // Remove the client's remote-user headers, because applications fall back to `HTTP_REMOTE_USER` and
    // `HTTP_X_REMOTE_USER`.
    headers::remove(headers, |name| name.contains("remote") && name.ends_with("user"));

    let groups = person.groups.iter().map(String::as_str).collect::<Vec<_>>().join("|");
    let full_name = person.full_name.replace(char::is_control, " ");
    let id = HEXLOWER.encode(&Sha256::digest(person.account())[..USER_ID_BYTES]);

    // The values are in the order of `USER_HEADERS`.
    let values = [&person.user, &id, &full_name, &person.email, &groups];
    for (name, text) in USER_HEADERS.into_iter().zip(values) {
        let value = HeaderValue::from_bytes(text.as_bytes()).map_err(|_| Failure::LoginUnavailable)?;
        headers.insert(name, value);
    }

    Ok(())
}

/// Forbids shared caching, so that a proxy in front of the router does not serve a restricted page to other users.
pub(super) fn forbid_shared_caching(headers: &mut HeaderMap) {
    let is_replaced = |directive: &str| {
        let directive = directive.to_ascii_lowercase();
        matches!(directive.as_str(), "public" | "private") || directive.starts_with("s-maxage")
    };

    let mut directives = vec!["private"];
    directives.extend(headers::tokens(headers, &header::CACHE_CONTROL).filter(|token| !is_replaced(token)));
    let value = HeaderValue::try_from(directives.join(", ")).expect("it consists of parts of header values");
    headers.insert(header::CACHE_CONTROL, value);
}
