//! One request: finds its route, and answers it or has it forwarded.

use std::{io, sync::Arc};

use http_body_util::Full;
use hyper::{
    Method, Request, Response, StatusCode, Version,
    body::Incoming,
    header::HeaderValue,
    http::request::Parts,
    upgrade::{self, OnUpgrade},
};
use hyper_util::rt::TokioIo;

use super::{
    Busy, Client, Scheme, admin_only,
    forward::{Forward, Forwarded},
    headers::{self, Host},
    pages::{self, Failure},
    response::{Content, Record, Relayed, ResponseBody},
    staff::{self, Credentials, Verdict, Visit},
    upstream::RequestBody,
    visitor::{Hop, Visitor},
    watch::{self, Watch},
};
use crate::serve::{backend::Lease, clients::Permit, table::Route, tcp::Opened};

const CHALLENGE_PATH: &str = "/.well-known/acme-challenge/";

/// Answers a request. `others` is the number of other requests and bodies that were in progress on the
/// connection when it arrived.
pub(super) async fn answer(busy: Busy, request: Request<Incoming>, others: usize) -> Response<ResponseBody> {
    let client = &busy.0;
    let is_http1 = request.version() < Version::HTTP_2;
    let is_head = request.method() == Method::HEAD;
    let mut record = None;

    let is_concurrent = !is_http1 && others > 0;
    let permit = if is_concurrent { client.permit.another() } else { None };
    let mut response = if is_concurrent && permit.is_none() {
        pages::error(Failure::TooManyRequests, "")
    } else {
        route(client, permit.as_ref().unwrap_or(&client.permit), request, &mut record).await
    };

    if let Some(record) = &mut record {
        record.set_status(response.status());
    }

    // Drop the body for HEAD, or HTTP/2 would send it.
    if is_head && let Content::Own(page) = response.body_mut() {
        *page = Full::default();
    }

    // Close the connection, so that the client's next request goes to the new router process.
    if is_http1 && client.server.retired.is_cancelled() && !response.status().is_informational() {
        headers::set_close(response.headers_mut());
    }

    response.map(|content| ResponseBody { content, record, busy, _permit: permit })
}

async fn route(
    client: &Arc<Client>,
    permit: &Permit,
    request: Request<Incoming>,
    record: &mut Option<Record>,
) -> Response<Content> {
    let (head, body) = request.into_parts();
    if head.method == Method::CONNECT {
        return pages::error(Failure::Connect, "");
    }
    let Some(authority) = headers::authority(&head) else { return pages::error(Failure::BadHost, "") };
    let Some(host) = Host::parse(&authority) else { return pages::error(Failure::BadHost, "") };

    let table = client.server.table();
    if let Some(token) = head.uri.path().strip_prefix(CHALLENGE_PATH)
        && let Some(answer) = table.challenges.get(token)
    {
        return pages::challenge(answer);
    }

    let visitor = Visitor::of(client, &head.headers, &table.trusted_proxies);
    let is_allowed = client.app.is_none_or(|app| table.has_route_of(&host.name, app));
    let is_login = is_allowed && table.login_host.as_deref() == Some(&*host.name);
    let route =
        if is_allowed && !is_login { table.route(&host.name, head.uri.path()).cloned() } else { None };
    let https_port = table.https_port;
    if route.is_none()
        && !is_login
        && let Some(successor) = table.redirects.get(&*host.name)
    {
        let port = if matches!(visitor.hop, Hop::Direct) { https_port } else { None };
        return pages::moved(&head, successor, port);
    }
    drop(table);

    let project = route.as_ref().and_then(|route| route.pool.as_ref()?.project);
    let needs_https = route.as_ref().map_or(is_login, |route| !route.allows_http);
    *record = route.map(|route| Record::new(client.clone(), visitor.text.clone(), route, &head));
    if let Some(record) = record.as_ref()
        && !permit.charge(project)
    {
        return turn_away(record.route.clone(), &visitor, &host.name, &head);
    }

    if needs_https && visitor.scheme == Scheme::Http {
        return match visitor.hop {
            Hop::Direct => pages::redirect(&head, &host.name, https_port),
            Hop::Proxy => pages::redirect(&head, &host.name, None),
            Hop::ProxyWithoutScheme => pages::error(Failure::UnknownScheme, &host.name),
        };
    }

    let answered = match record {
        Some(record) => serve_site(client, &visitor, &authority, &host, head, body, record).await,
        None if is_login => {
            let visit = Visit { client, visitor: &visitor, host: &host, head: &head };
            Box::pin(staff::login::answer(visit, body)).await
        }
        None => Err(Failure::NoRoute),
    };
    answered.unwrap_or_else(|failure| pages::error(failure, &host.name))
}

/// Refuses a request beyond its project's share, and frees its connection.
fn turn_away(route: Arc<Route>, visitor: &Visitor, host: &str, head: &Parts) -> Response<Content> {
    Watch::new(route, watch::visitor_of(visitor, head), head).finish(&Err(Failure::Overloaded));

    let mut response = pages::error(Failure::Overloaded, host);
    if head.version < Version::HTTP_2 {
        headers::set_close(response.headers_mut());
    }
    response
}

/// Serves a request to a site. The futures that few requests need are boxed.
async fn serve_site(
    client: &Arc<Client>,
    visitor: &Visitor,
    authority: &HeaderValue,
    host: &Host<'_>,
    mut head: Parts,
    body: Incoming,
    record: &mut Record,
) -> Result<Response<Content>, Failure> {
    // This comes before a staff login, whose redirects would pass the link's token on.
    if let Some(pool) = &record.route.pool {
        if let Some(response) = admin_only::follow_link(pool, &head, visitor.scheme) {
            return Ok(response);
        }
        if !admin_only::admits(pool, &record.route, client, &head.headers) {
            return Err(Failure::Maintenance);
        }
    }

    let visit = Visit { client, visitor, host, head: &head };
    let mut person = None;
    if let Some(access) = &record.route.access {
        match Box::pin(visit.admit(&record.route, access)).await? {
            Verdict::Forward(admitted) => person = admitted,
            Verdict::Respond(response) => return Ok(response),
        }
        record.revoked = Some(Box::pin(visit.credentials(&record.route).until_revoked()));
    }

    let credentials = headers::wants_websocket(&head).then(|| visit.credentials(&record.route));
    let upgrade = credentials
        .and_then(|credentials| Some(Upgrade { of_client: head.extensions.remove()?, credentials }));

    let sender = watch::visitor_of(visitor, &head);
    headers::prepare_request(&mut head, visitor, authority, host);
    if let Some(person) = person {
        staff::identify(&mut head.headers, &person)?;
        record.user = Some(person.user);
    }

    let mut body = RequestBody::new(body, client);
    body.buffer(client.server.settings.limits.idle_time).await?;

    let mut watch = Watch::new(record.route.clone(), sender, &head);
    watch.is_uploading = !body.is_buffered();
    let forwarded = tokio::select! {
        biased;
        forwarded = Forward::new(client, &host.name, head, body, upgrade.is_some()).run(record) => forwarded,
        never = watch.while_awaited() => match never {},
    };
    watch.finish(&forwarded);
    let forwarded = forwarded?;
    record.watch = watch.follow(&forwarded.response);

    let mut response = relay(client, visitor.scheme, forwarded, upgrade)?;
    let is_admin_only = record.route.pool.as_ref().is_some_and(|pool| pool.admin_links.is_some());
    if record.route.access.is_some() || is_admin_only {
        staff::forbid_shared_caching(response.headers_mut());
    }
    Ok(response)
}

/// A request for a WebSocket.
struct Upgrade {
    of_client: OnUpgrade,
    credentials: Credentials,
}

fn relay(
    client: &Arc<Client>,
    scheme: Scheme,
    forwarded: Forwarded,
    upgrade: Option<Upgrade>,
) -> Result<Response<Content>, Failure> {
    let Forwarded { mut response, lease, reusable, new_cookie } = forwarded;
    *response.version_mut() = Version::HTTP_11;
    headers::prepare_response(response.headers_mut());
    if let Some(name) = new_cookie {
        headers::set_cookie(response.headers_mut(), &name, &lease.cookie, scheme);
    }

    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        return Ok(response.map(|body| Content::Relayed(Relayed { body, lease, reusable, has_ended: false })));
    }

    let requested = upgrade.ok_or(Failure::BadResponse)?;
    headers::set_websocket(response.headers_mut());
    tokio::spawn(relay_websocket(client.clone(), requested, upgrade::on(&mut response), lease));
    Ok(response.map(|_| Content::Own(Full::default())))
}

async fn relay_websocket(
    client: Arc<Client>,
    requested: Upgrade,
    of_backend: OnUpgrade,
    lease: Lease,
) -> io::Result<()> {
    let Upgrade { of_client, credentials } = requested;
    let (client_stream, backend_stream) =
        tokio::try_join!(of_client, of_backend).map_err(io::Error::other)?;
    let idle_time = client.server.settings.limits.stream_idle_time;
    let opened = Opened { lease, stream: Box::new(TokioIo::new(backend_stream)) };
    tokio::select! {
        result = opened.relay(TokioIo::new(client_stream), Some(idle_time)) => result,
        () = credentials.until_revoked() => Ok(()),
    }
}
