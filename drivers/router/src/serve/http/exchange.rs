//! One request: finds its route, and answers it or has it forwarded.

use std::{io, sync::Arc};

use http_body_util::Full;
use hyper::{
    Method, Request, Response, StatusCode, Version,
    body::Incoming,
    upgrade::{self, OnUpgrade},
};
use hyper_util::rt::TokioIo;

use super::{
    Busy, Client, Scheme,
    forward::{Forward, Forwarded},
    headers::{self, Host},
    pages::{self, Failure},
    response::{Content, Record, Relayed, ResponseBody},
    upstream::RequestBody,
};
use crate::serve::{backend::Lease, tcp::Opened};

const CHALLENGE_PATH: &str = "/.well-known/acme-challenge/";

/// `others` is the number of the connection's requests and bodies that were in progress when this request arrived.
pub(super) async fn answer(busy: Busy, request: Request<Incoming>, others: usize) -> Response<ResponseBody> {
    let (client, is_http1) = (&busy.0, request.version() < Version::HTTP_2);
    let is_head = request.method() == Method::HEAD;
    let mut record = None;
    let is_concurrent = !is_http1 && others > 0;
    let permit = is_concurrent.then(|| client.permit.another()).flatten();
    let mut response = match is_concurrent && permit.is_none() {
        true => pages::error(Failure::TooManyRequests, ""),
        false => route(client, request, &mut record).await,
    };
    if let Some(record) = &mut record {
        record.set_status(response.status());
    }
    // HTTP/2 would send it.
    if is_head && let Content::Own(page) = response.body_mut() {
        *page = Full::default();
    }
    // The client's next request goes to the new process.
    if is_http1 && client.server.retired.is_cancelled() && !response.status().is_informational() {
        headers::set_close(response.headers_mut());
    }
    response.map(|content| ResponseBody { content, record, busy, _permit: permit })
}

async fn route(
    client: &Arc<Client>,
    request: Request<Incoming>,
    record: &mut Option<Record>,
) -> Response<Content> {
    let (mut head, body) = request.into_parts();
    if head.method == Method::CONNECT {
        return pages::error(Failure::Connect, "");
    }
    let Some(authority) = headers::authority(&head) else { return pages::error(Failure::BadHost, "") };
    let Some(host) = Host::parse(&authority) else { return pages::error(Failure::BadHost, "") };
    let record = {
        let (table, path) = (client.server.table(), head.uri.path());
        if let Some(answer) = path.strip_prefix(CHALLENGE_PATH).and_then(|it| table.challenges.get(it)) {
            return pages::challenge(answer);
        }
        let is_allowed = client.app.is_none_or(|app| table.has_route_of(&host.name, app));
        let Some(route) = table.route(&host.name, path).filter(|_| is_allowed) else {
            return pages::error(Failure::NoRoute, &host.name);
        };
        let record =
            record.insert(Record::new(client.clone(), route.clone(), head.method.clone(), head.uri.clone()));
        if client.scheme == Scheme::Http && !route.allows_http {
            return pages::redirect(&head, &host.name, table.https_port);
        }
        record
    };
    let upgrade = if headers::wants_websocket(&head) { head.extensions.remove::<OnUpgrade>() } else { None };
    headers::prepare_request(&mut head, client, &authority, &host);
    let forward = Forward::new(client, &host.name, head, RequestBody::new(body, client), upgrade.is_some());
    match forward.run(record).await {
        Ok(forwarded) => relay(client, forwarded, upgrade).unwrap_or_else(|it| pages::error(it, &host.name)),
        Err(failure) => pages::error(failure, &host.name),
    }
}

fn relay(
    client: &Arc<Client>,
    forwarded: Forwarded,
    upgrade: Option<OnUpgrade>,
) -> Result<Response<Content>, Failure> {
    let Forwarded { mut response, lease, reusable, new_cookie } = forwarded;
    *response.version_mut() = Version::HTTP_11;
    headers::prepare_response(response.headers_mut());
    if let Some(name) = new_cookie {
        headers::set_cookie(response.headers_mut(), &name, &lease.cookie, client.scheme);
    }
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        return Ok(response.map(|body| Content::Relayed(Relayed { body, lease, reusable, has_ended: false })));
    }
    let of_client = upgrade.ok_or(Failure::BadResponse)?;
    headers::set_websocket(response.headers_mut());
    tokio::spawn(websocket(client.clone(), of_client, upgrade::on(&mut response), lease));
    Ok(response.map(|_| Content::Own(Full::default())))
}

async fn websocket(
    client: Arc<Client>,
    of_client: OnUpgrade,
    of_backend: OnUpgrade,
    lease: Lease,
) -> io::Result<()> {
    let (near, far) = tokio::try_join!(of_client, of_backend).map_err(io::Error::other)?;
    let idle_time = client.server.settings.limits.stream_idle_time;
    Opened { lease, stream: Box::new(TokioIo::new(far)) }.relay(TokioIo::new(near), Some(idle_time)).await
}
