//! The batch route: many changes in one request, each handled as if sent separately.

use std::{convert::Infallible, net::SocketAddr, panic::AssertUnwindSafe, task::Poll};

use axum::{
    Router,
    body::{Body as HttpBody, Bytes, to_bytes},
    extract::{ConnectInfo, FromRequest, FromRequestParts, Request as HttpRequest, State},
    http::{HeaderValue, Method, header},
    response::{IntoResponse, Response},
};
use futures::{
    FutureExt, StreamExt,
    stream::{self, FuturesUnordered},
};
use scp_api_core::{
    batch_context::{BatchContext, Proposals},
    call::{Answer, Call},
    response::finish,
    shared::Server,
    slots::overloaded,
};
use scp_backend::internal;
use scp_model::Text;
use tokio::time::sleep;
use tower::ServiceExt;
use uuid::Uuid;

use crate::{
    body::Body,
    problem::shown,
    v1::{self, BATCH_CHANGES_MAX, BODY_BYTES_MAX, Batch, Change, Problem},
};

/// Executes a batch's changes through the other routes, without the [middleware](crate::frame) that the batch
/// itself has passed.
#[derive(Clone)]
pub(crate) struct Many {
    pub(crate) server: Server,
    pub(crate) routes: Router,
}

/// The response has one JSON line per change, sent as soon as it is known, so that a slow change holds up no
/// other.
const LINES: &str = "application/x-ndjson";

/// Number of batched changes that count as one request against the concurrency limit. A change is cheaper
/// than a request: it needs only a few KiB, and shares the batch's body.
const CHANGES_A_PLACE: usize = 8;

pub(crate) async fn carry_out(State(Many { server, routes }): State<Many>, request: HttpRequest) -> Answer {
    let (mut parts, body) = request.into_parts();
    let call = Call::from_request_parts(&mut parts, &server).await?;
    let peer = parts.extensions.get::<ConnectInfo<SocketAddr>>().copied();
    let Body(Batch { changes }) = Body::from_request(HttpRequest::from_parts(parts, body), &()).await?;
    if changes.is_empty() || changes.len() > BATCH_CHANGES_MAX {
        return Err(Problem::invalid_field("changes", format!("has 1 to {BATCH_CHANGES_MAX} of them")));
    }

    let (proposals, carried) = Proposals::carried(server.shared.cluster.clone());
    let company = BatchContext { call: call.clone(), proposals };
    let requests = each(changes, company, peer)?;
    let places = requests.len().div_ceil(CHANGES_A_PLACE) as u32;
    let places = server.shared.requests.clone().try_acquire_many_owned(places).map_err(|_| overloaded())?;

    let id = Uuid::new_v4().to_string();
    let under_way: FuturesUnordered<_> = requests
        .into_iter()
        .enumerate()
        .map(|(at, request)| {
            let method = request.method().clone();
            let uri = request.uri().clone();
            let work =
                routes.clone().oneshot(request).map(|answer| answer.unwrap_or_else(|never| match never {}));
            line(at, scp_api_core::attempts::observed(server.clone(), method, uri, work), id.clone())
        })
        .collect();

    let mut under_way = under_way.ready_chunks(BATCH_CHANGES_MAX);
    let mut carried = Box::pin(carried.fuse());
    let mut limit = Box::pin(sleep(server.shared.options.request_timeout));
    let lines = stream::poll_fn(move |context| {
        let _places = &places;
        if let Poll::Ready(lines) = under_way.poll_next_unpin(context) {
            return Poll::Ready(lines.map(|lines| Ok::<_, Infallible>(lines.concat())));
        }
        // Send the proposals that the changes have just queued. Their results follow soon.
        let _ = carried.as_mut().poll(context);
        limit.as_mut().poll(context).map(|()| None)
    });

    let mut response = call.stamp(HttpBody::from_stream(lines).into_response());
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(LINES));

    if let Some(address) = leader(&call) {
        response.headers_mut().insert(v1::LEADER, address);
    }
    Ok(response)
}

/// The leader's API address, if another node leads. Changes that are sent there save a hop.
fn leader(call: &Call) -> Option<HeaderValue> {
    let leader = call.cluster().leader().filter(|leader| *leader != call.cluster().node())?;
    HeaderValue::from_str(&call.state.nodes.get(&leader)?.profile.api_address.to_string()).ok()
}

/// Turns the changes of a batch into individual requests.
fn each(
    changes: Vec<Change>,
    company: BatchContext,
    peer: Option<ConnectInfo<SocketAddr>>,
) -> Result<Vec<HttpRequest>, Problem> {
    let mut requests = Vec::with_capacity(changes.len());
    for (at, change) in changes.into_iter().enumerate() {
        let invalid = |(field, why)| Problem::invalid_field(&format!("changes[{at}].{field}"), why);
        let mut request = alone(change).map_err(invalid)?;
        request.extensions_mut().insert(company.clone());
        if let Some(peer) = peer {
            request.extensions_mut().insert(peer);
        }
        requests.push(request);
    }
    Ok(requests)
}

pub(super) fn changing_method(word: &str) -> Result<Method, Text> {
    match word {
        "POST" => Ok(Method::POST),
        "PUT" => Ok(Method::PUT),
        "PATCH" => Ok(Method::PATCH),
        "DELETE" => Ok(Method::DELETE),
        other => Err(format!("{} is none of POST, PUT, PATCH, DELETE", shown(other)).into()),
    }
}

/// Builds the individual request for a change, or returns the invalid field and the reason.
fn alone(change: Change) -> Result<HttpRequest, (&'static str, Text)> {
    let method = changing_method(&change.method).map_err(|why| ("method", why))?;
    let mut request = HttpRequest::builder().method(method).uri(change.path);
    if let Some(key) = change.idempotency_key {
        request = request.header(v1::IDEMPOTENCY_KEY, key);
    }

    let body = match change.body {
        Some(body) => {
            request = request.header(header::CONTENT_TYPE, "application/json");
            HttpBody::from(String::from(Box::<str>::from(body)))
        }
        None => HttpBody::empty(),
    };
    request.body(body).map_err(|error| ("path", format!("makes no request: {error}").into()))
}

/// Executes a change, and returns its outcome as one line.
async fn line(at: usize, answer: impl Future<Output = Response>, id: String) -> Bytes {
    let answer = match AssertUnwindSafe(answer).catch_unwind().await {
        Ok(answer) => answer,
        Err(_) => internal("a change panicked").into_response(),
    };

    let answer = finish(answer, &id).await;
    let status = answer.status().as_u16();
    let is_json = is_json(&answer);
    let mut line = format!("{{\"at\":{at},\"status\":{status}").into_bytes();

    // The response to a change is a single object, of about the size of its request.
    let body = to_bytes(answer.into_body(), 4 * BODY_BYTES_MAX).await.unwrap_or_default();
    if is_json && !body.is_empty() {
        line.extend_from_slice(b",\"body\":");
        line.extend_from_slice(&body);
    }
    line.extend_from_slice(b"}\n");
    line.into()
}

fn is_json(answer: &Response) -> bool {
    let media = answer.headers().get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    media.is_some_and(|media| media == "application/json" || media == v1::PROBLEM_JSON)
}
