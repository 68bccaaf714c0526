//! The host name at which users log in to staff-only sites, which the router serves itself.

use std::sync::Arc;

use http_body_util::BodyExt;
use hyper::{Method, Response, body::Incoming};
use scp_model::site::staff::{AccessRule, Login, LoginCode, PASS_BYTES_MAX, Refusal, Reply, Request};
use tokio::time::timeout;

use super::{
    COOKIE_BYTES_MAX, LOGIN_PATH, Visit, encode, field, for_site,
    form::{self, Notice},
    ticket_audience, with_cookie, with_pass,
};
use crate::serve::{
    http::{
        pages::{self, Failure},
        response::Content,
    },
    table::Route,
};

pub(super) const LOGOUT_PATH: &str = "/logout";
const CALLBACK_PATH: &str = "/callback";
const LOGIN_COOKIE: &str = "__Host-scp-login";
const OIDC_COOKIE: &str = "__Host-scp-oidc";
const AUDIENCE: &str = "single sign-on";
const TICKET_LIFETIME_S: u32 = 60;
const FORM_BYTES_MAX: usize = 8 << 10;

type Answer = Result<Response<Content>, Failure>;

/// A login for one site.
struct Attempt<'a> {
    visit: Visit<'a>,
    route: Arc<Route>,
    access: Arc<AccessRule>,
    /// The path and query that the browser has requested from the site.
    target: String,
    state: String,
}

pub(in crate::serve::http) async fn answer(visit: Visit<'_>, body: Incoming) -> Answer {
    match visit.head.uri.path() {
        "/" if visit.head.method == Method::POST => Attempt::new(visit, visit.query())?.submit(body).await,
        "/" => Attempt::new(visit, visit.query())?.resume().await,
        CALLBACK_PATH => finish_oidc(visit).await,
        LOGOUT_PATH => Ok(with_pass(form::logged_out(), LOGIN_COOKIE, "")),
        _ => Err(Failure::NoRoute),
    }
}

/// Completes a login when the provider has sent the browser back.
async fn finish_oidc(visit: Visit<'_>) -> Answer {
    let stored = visit.cookie(OIDC_COOKIE).unwrap_or_default();
    let attempt = Attempt::new(visit, &stored)?;
    let request = Request::FinishOidc {
        redirect_uri: visit.login_url(CALLBACK_PATH)?,
        query: visit.query().to_owned(),
        pending: field(&stored, "pending"),
        client: visit.visitor.address.unwrap_or(visit.client.ip),
    };

    let response = attempt.log_in(request).await?;
    Ok(with_cookie(response, OIDC_COOKIE, ""))
}

async fn read_form(mut body: Incoming) -> Option<String> {
    let mut bytes = Vec::new();
    while let Some(frame) = body.frame().await {
        bytes.extend_from_slice(frame.ok()?.data_ref()?);
        if bytes.len() > FORM_BYTES_MAX {
            return None;
        }
    }

    String::from_utf8(bytes).ok()
}

impl<'a> Attempt<'a> {
    /// Reads the login's destination site from the query. Fails unless that site requires a login and admits
    /// the client's network.
    fn new(visit: Visit<'a>, query: &str) -> Result<Self, Failure> {
        let table = visit.client.server.table();
        let target = field(query, "to");
        let path = target.split('?').next().unwrap_or_default();
        let route = table.route(&field(query, "host"), path).cloned().ok_or(Failure::NoDestination)?;
        let access =
            route.access.clone().filter(|access| !access.groups.is_empty()).ok_or(Failure::NoDestination)?;
        if !access.admits_address(visit.visitor.address) {
            return Err(Failure::ForeignNetwork);
        }

        Ok(Self { visit, route, access, target, state: field(query, "state") })
    }

    fn query(&self, target: &str) -> String {
        encode(&[("host", self.route.host.as_str()), ("to", target), ("state", self.state.as_str())])
    }

    async fn resume(&self) -> Answer {
        let Some(pass) = self.visit.pass(LOGIN_COOKIE) else { return self.form(None).await };
        let request = Request::Verify { pass, audience: AUDIENCE.to_owned() };
        match self.visit.client.server.sessions.log_in(request).await {
            Err(Refusal::Denied) => self.form(None).await,
            verified => self.issue_ticket(&verified?).await,
        }
    }

    async fn submit(&self, body: Incoming) -> Answer {
        let Visit { client, visitor, .. } = self.visit;

        // Reject cross-origin posts, or another site could log the browser in to an attacker's account (login CSRF).
        if self.visit.is_cross_origin() {
            return Err(Failure::CrossOrigin);
        }

        let form = timeout(client.server.settings.limits.header_time, read_form(body)).await;
        let form = form.map_err(|_| Failure::SlowBody)?.ok_or(Failure::BadBody)?;
        let provider = field(&form, "provider");
        if !provider.is_empty() {
            return self.start_oidc(provider).await;
        }

        let user = field(&form, "user").trim().to_owned();
        let password = field(&form, "password");
        let code = LoginCode { code: field(&form, "code"), new_secret: field(&form, "secret") };
        let address = visitor.address.unwrap_or(client.ip);
        self.log_in(Request::Password { user, password, code, client: address }).await
    }

    async fn start_oidc(&self, provider: String) -> Answer {
        let request = Request::StartOidc { provider, redirect_uri: self.visit.login_url(CALLBACK_PATH)? };
        let Reply::Redirect(redirect) = self.visit.client.server.sessions.request(request).await? else {
            return Err(Failure::LoginUnavailable);
        };

        let pending = encode(&[("pending", redirect.pending.as_str())]);
        let mut stored = format!("{}&{pending}", self.query(&self.target));
        if stored.len() > COOKIE_BYTES_MAX {
            // The target does not fit in a cookie, so the login will end at the site's start page.
            stored = format!("{}&{pending}", self.query(&self.route.path));
        }

        Ok(with_cookie(pages::see_other(redirect.url), OIDC_COOKIE, &stored))
    }

    async fn log_in(&self, request: Request) -> Answer {
        let sessions = &self.visit.client.server.sessions;
        // After a mistyped first code, offer the same secret again, because it is in the person's app by now.
        let shown_secret = match &request {
            Request::Password { code, .. } if !code.new_secret.is_empty() => Some(code.new_secret.clone()),
            _ => None,
        };

        let login = match sessions.log_in(request).await {
            Ok(login) => login,
            Err(refusal) => return self.form_with_secret(Some(Notice::Refused(refusal)), shown_secret).await,
        };

        let pass = sessions.sign(&login, AUDIENCE.to_owned(), None).await?;
        // Set an empty cookie if the real one is too large, so that a previous user's cookie is replaced in
        // either case.
        let cookie = if pass.text.len() > PASS_BYTES_MAX { "" } else { pass.text.as_str() };
        Ok(with_pass(self.issue_ticket(&login).await?, LOGIN_COOKIE, cookie))
    }

    async fn issue_ticket(&self, login: &Login) -> Answer {
        let Some(login) = for_site(login, &self.access) else {
            return self.form(Some(Notice::NoMember(login.person.user.clone()))).await;
        };

        let audience = ticket_audience(&self.route, &self.state);
        let ticket =
            self.visit.client.server.sessions.sign(&login, audience, Some(TICKET_LIFETIME_S)).await?;
        let query = encode(&[("ticket", ticket.text.as_str()), ("to", self.target.as_str())]);
        let target = format!("{}{LOGIN_PATH}?{query}", self.route.path);
        Ok(pages::see_other(self.visit.url(&self.route.host, &target)))
    }

    async fn form(&self, notice: Option<Notice>) -> Answer {
        self.form_with_secret(notice, None).await
    }

    async fn form_with_secret(&self, notice: Option<Notice>, shown_secret: Option<String>) -> Answer {
        let Reply::Methods(mut methods) = self.visit.client.server.sessions.request(Request::Methods).await?
        else {
            return Err(Failure::LoginUnavailable);
        };
        if !methods.has_password && methods.providers.is_empty() {
            return Err(Failure::NoDirectory);
        }

        methods.offered_secret = methods.offered_secret.map(|new| shown_secret.unwrap_or(new));
        Ok(form::login(&self.route.host, &self.query(&self.target), &methods, notice))
    }
}
