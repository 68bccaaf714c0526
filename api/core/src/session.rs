//! Browser sessions: a signed token in a cookie, and the checks that keep other sites from using it.
//!
//! ```text
//! Authorization header? ── yes ─▶ bearer token
//!        └─ no ─▶ cookie ─▶ same origin? ─▶ GET or HEAD, or X-CSRF-Token? ─▶ verified like an access token
//! ```
//! Browsers send a cookie to every port of its host, and count all those ports as one site. `SameSite` therefore does not
//! exclude tenants' applications on a server's address. The origin checks do, and the router removes the cookie.
//!
//! A TCP load balancer passes TLS through, so its members can receive the cookie. The console therefore has the token's
//! signature masked with a *browser key* from its local storage, which other ports cannot read. The cookie alone is then useless.
//!
//! A logout is a command. Until that is committed, [`Logouts`] refuses the session on the node that received the logout.
//! If the first attempt fails, the node stores the logout in a file, and resumes it after a restart.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{self, Write},
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use axum::{
    extract::Request,
    http::{HeaderMap, HeaderValue, Uri, header, request::Parts},
};
use data_encoding::BASE64URL_NOPAD;
use scp_backend::Consistency;
use scp_client::{
    problem::Code,
    v1::{self, Problem},
};
use scp_model::{
    Actor, Command, Proposal, RequestId, SessionId, Text, command::EndSession, site::routing::SESSION_COOKIE,
};
use sha2::{Digest, Sha256, Sha512};
use tokio::{
    task::spawn_blocking,
    time::{sleep, timeout},
};
use uuid::Uuid;

use super::{
    credential::Credential,
    token::{self, Purpose, TokenError},
};
use crate::{shared::Server, slots::overloaded, texts};

const BROWSER_KEY: &str = "x-scp-browser-key";
/// Replaces the dot before the signature in a masked token.
const MASKED: char = '~';
const COOKIE_ATTRIBUTES: &str = "Path=/; Secure; HttpOnly; SameSite=Strict";
/// Maximum number of logouts that wait for a quorum on one node. Each has a task.
const PENDING_MAX: usize = 10_000;
/// Timeout for the commit: longer than an election, and short enough for a user to wait.
const COMMIT_WITHIN: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Builds the session cookie. It has no `Max-Age`, so the browser drops it on exit.
pub fn set_cookie(token: &str) -> HeaderValue {
    format!("{SESSION_COOKIE}={token}; {COOKIE_ATTRIBUTES}").try_into().expect("a token is base64url")
}

pub fn clear_cookie() -> HeaderValue {
    format!("{SESSION_COOKIE}=; {COOKIE_ATTRIBUTES}; Max-Age=0").try_into().expect("it is plain text")
}

/// Masks or unmasks a token by XORing its signature with a hash of the request's browser key. The separator
/// before the signature changes from `from` to `to`.
fn toggle_mask(headers: &HeaderMap, token: &str, from: char, to: char) -> Option<String> {
    let (payload, signature) = token.split_once(from)?;
    let mask = Sha512::new().chain_update(payload).chain_update(headers.get(BROWSER_KEY)?).finalize();
    let mut signature = BASE64URL_NOPAD.decode(signature.as_bytes()).ok()?;
    for (byte, mask_byte) in signature.iter_mut().zip(mask) {
        *byte ^= mask_byte;
    }
    Some(format!("{payload}{to}{}", BASE64URL_NOPAD.encode(&signature)))
}

/// Masks a token's signature with the browser key. Returns `None` if the token is already masked, or the request
/// has no browser key.
pub fn masked(headers: &HeaderMap, token: &str) -> Option<String> {
    toggle_mask(headers, token, '.', MASKED)
}

/// Moves a browser key from the end of the query into its header. Event streams, WebSockets and links cannot set headers.
pub fn take_browser_key(request: &mut Request) -> Option<()> {
    let (target, key) = request.uri().path_and_query()?.as_str().rsplit_once("browser_key=")?;
    let key = HeaderValue::from_str(key).ok()?;

    let mut uri_parts = request.uri().clone().into_parts();
    uri_parts.path_and_query = Some(target.strip_suffix(['?', '&'])?.parse().ok()?);
    let uri = Uri::from_parts(uri_parts).ok()?;
    // A changed path means that the text was part of the path, and not of the query.
    if uri.path() != request.uri().path() {
        return None;
    }

    *request.uri_mut() = uri;
    request.headers_mut().insert(BROWSER_KEY, key);
    Some(())
}

/// Derives the CSRF token from the session cookie. Only a holder of the cookie can compute it, and it does
/// not reveal the cookie.
pub fn csrf_token(token: &str) -> String {
    BASE64URL_NOPAD.encode(&Sha256::new().chain_update("scp csrf token 1\0").chain_update(token).finalize())
}

/// The session cookie's value, unless the request has a bearer token. Other cookies of the host may hold any bytes.
pub fn cookie(headers: &HeaderMap) -> Option<&str> {
    if headers.contains_key(header::AUTHORIZATION) {
        return None;
    }
    named_cookie(headers, SESSION_COOKIE)
}

pub fn named_cookie<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    let lines = headers.get_all(header::COOKIE).into_iter();
    let mut pairs = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    let value = pairs.find_map(|pair| pair.trim_ascii().strip_prefix(name.as_bytes())?.strip_prefix(b"="));
    str::from_utf8(value?).ok()
}

/// The host and port that the client has connected to.
pub fn authority(parts: &Parts) -> Option<&str> {
    parts
        .uri
        .authority()
        .map(|authority| authority.as_str())
        .or_else(|| parts.headers.get(header::HOST)?.to_str().ok())
}

/// Refuses a request that a page of another origin has caused.
pub fn check_origin(parts: &Parts) -> Result<(), Problem> {
    let is_own = |origin: &HeaderValue| {
        let origin = origin.to_str().ok().and_then(|text| text.strip_prefix("https://"));
        origin.zip(authority(parts)).is_some_and(|(origin, own)| origin.eq_ignore_ascii_case(own))
    };

    // Browsers send no `Origin` with a GET of the same origin, but always with a WebSocket's handshake.
    let has_own_origin = match parts.headers.get(header::ORIGIN) {
        Some(origin) => is_own(origin),
        None => !parts.headers.contains_key(header::UPGRADE),
    };

    let site = parts.headers.get("sec-fetch-site");
    let has_own_site = site.is_none_or(|site| site == "same-origin" || site == "none");
    if !has_own_origin || !has_own_site {
        return Err(cross_origin("the request does not come from a page of this node's console"));
    }
    Ok(())
}

/// The credential in a request's cookie, if the request may use it.
pub fn credential(parts: &Parts, cookie: &str) -> Result<Credential, Problem> {
    check_origin(parts)?;

    // Compare digests, so that the comparison's timing reveals nothing.
    let is_right = |sent: &HeaderValue| Sha256::digest(sent) == Sha256::digest(csrf_token(cookie));
    if !parts.method.is_safe() && !parts.headers.get(v1::CSRF_TOKEN).is_some_and(is_right) {
        return Err(cross_origin("the request lacks the session's X-CSRF-Token"));
    }

    let unmasked = toggle_mask(&parts.headers, cookie, MASKED, '.');
    Ok(Credential::Access(token::parse(unmasked.as_deref().unwrap_or(cookie), Purpose::Session)?))
}

fn cross_origin(detail: &str) -> Problem {
    Problem::new(Code::CrossOrigin, detail)
        .remedy("Reload the console. Programs send Authorization: Bearer TOKEN instead of a cookie.")
}

/// The sessions whose logout this node has received, and the city has not committed yet.
#[derive(Default)]
pub struct Logouts {
    pending: Mutex<BTreeSet<SessionId>>,
    /// Serialises logouts requested with API tokens, so that concurrent ones cannot exceed the limit on a
    /// user's recorded logouts.
    pub of_programs: tokio::sync::Mutex<()>,
}

impl Logouts {
    fn pending(&self) -> MutexGuard<'_, BTreeSet<SessionId>> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn check(&self, credential: &Credential) -> Result<(), TokenError> {
        let is_ended = credential.session().is_some_and(|end| self.pending().contains(&end.session));
        if is_ended { Err(TokenError::LoggedOut) } else { Ok(()) }
    }
}

/// Ends a session on this node immediately, and on all nodes once the logout is committed. If the commit is
/// delayed, returns the reason.
pub async fn log_out(server: &Server, actor: Actor, end: EndSession) -> Result<Option<Text>, Problem> {
    {
        let mut pending = server.shared.logouts.pending();
        if pending.len() >= PENDING_MAX {
            return Err(overloaded());
        }
        pending.insert(end.session);
    }

    let (report, first_attempt) = tokio::sync::oneshot::channel();
    let server = server.clone();

    // Use a separate task, so that closing the browser does not cancel the logout.
    tokio::spawn(async move {
        let request = RequestId(Uuid::now_v7());
        let Err(mut reason) = commit(&server, request, actor, &end).await else {
            server.shared.logouts.pending().remove(&end.session);
            let _ = report.send(None);
            return;
        };

        if let Err(error) = store(&server, actor, end.clone()).await {
            reason = reason.semicolon(&format!("a restart of this node would undo the logout: {error}"));
        }

        let _ = report.send(Some(reason));
        retry(server, request, actor, end).await;
    });
    Ok(first_attempt.await.unwrap_or_else(|_| Some("the node is stopping".into())))
}

/// Refuses the sessions whose logouts were pending when this node stopped, and commits those logouts.
pub fn resume_logouts(server: &Server) {
    let Some(dir) = &server.shared.options.logouts_dir else { return };
    let Ok(entries) = fs::read_dir(dir) else { return };

    for entry in entries.flatten() {
        let path = entry.path();
        match read_logout(&path) {
            Ok((actor, end)) => {
                server.shared.logouts.pending().insert(end.session);
                tokio::spawn(retry(server.clone(), RequestId(Uuid::now_v7()), actor, end));
            }
            Err(error) => tracing::warn!(path = %path.display(), %error, "a pending logout cannot be read"),
        }
    }
}

fn read_logout(path: &Path) -> io::Result<(Actor, EndSession)> {
    Ok(serde_json::from_slice(&fs::read(path)?)?)
}

fn logout_file(server: &Server, end: &EndSession) -> Option<PathBuf> {
    Some(server.shared.options.logouts_dir.as_ref()?.join(end.session.to_string()))
}

/// Writes a pending logout durably.
async fn store(server: &Server, actor: Actor, end: EndSession) -> io::Result<()> {
    let Some(dir) = server.shared.options.logouts_dir.clone() else { return Ok(()) };
    let Some(path) = logout_file(server, &end) else { return Ok(()) };

    spawn_blocking(move || {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
        let mut file = tempfile::NamedTempFile::new_in(&dir)?;
        file.write_all(&serde_json::to_vec(&(actor, end))?)?;
        file.as_file().sync_all()?;
        file.persist(path)?;
        // Also sync the parent, because the directory itself may be new.
        dir.ancestors().take(2).try_for_each(|dir| File::open(dir)?.sync_all())
    })
    .await?
}

/// Repeats a pending logout until it is committed or its session has expired.
async fn retry(server: Server, request: RequestId, actor: Actor, end: EndSession) {
    while server.shared.cluster.now() < end.expires_at {
        sleep(RETRY_PAUSE).await;
        if commit(&server, request, actor, &end).await.is_ok() {
            break;
        }
    }

    server.shared.logouts.pending().remove(&end.session);
    if let Some(path) = logout_file(&server, &end) {
        // Ignore a failure: a leftover file only repeats the logout after the next restart.
        let _ = tokio::fs::remove_file(path).await;
    }
}

/// Succeeds when this node has applied the logout. The only rejection is that the user is gone, which ends the session too.
async fn commit(server: &Server, request: RequestId, actor: Actor, end: &EndSession) -> Result<(), Text> {
    let cluster = &server.shared.cluster;
    let proposal =
        Proposal { request, actor, time: cluster.now(), command: Command::EndSession(end.clone()) };
    let applied = async {
        cluster.propose(proposal).await?;
        cluster.read(Consistency::Linearizable).await
    };

    match timeout(COMMIT_WITHIN, applied).await {
        Ok(applied) => applied.map(drop).map_err(|error| Text::of(&error)),
        Err(_) => Err(texts::city_did_not_answer_in_time()),
    }
}
