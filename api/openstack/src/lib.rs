//! OpenStack's API, as a translation onto the routes of `/v1`. Its only state of its own is Keystone's directory.
//!
//! ```text
//! /identity /compute /image /networking /volume /database /load-balancer                      service.rs
//!   X-Auth-Token ─▶ Os: the caller, limited to the token's project                            request.rs
//!     reads   ─▶ the state, directly ─▶ filters, sorting, pages                               list.rs
//!     changes ─▶ a /v1 route, in this process: validation, roles, quotas, residency, audit    v1_request.rs
//!     copies, and servers with new volumes ─▶ an operation                                    operation.rs
//!   any error ─▶ the service's error body                                                     fault.rs
//! ```
//!
//! # Guarantees
//! - A field, filter or route that is not implemented is refused.
//! - Text without an effect on the platform is stored as [annotations](scp_model::resource::annotation), by the same command as the change.
//! - Deletions use the trash, as in `/v1`. Its entries hold no name, quota or address, so clients see them as gone.
//!
//! # Caveats
//! - A request that needs several commands is not atomic. Unless it is an operation, it can end halfway.

#![allow(clippy::result_large_err, reason = "a fault is the rare path, and becomes a response at once")]

mod compute;
mod database;
mod discovery;
mod fault;
mod identity;
mod image;
mod input;
mod list;
mod load_balancer;
mod metadata;
mod names;
mod network;
mod operation;
mod request;
mod service;
mod time;
mod v1_request;
mod volume;
mod zone;

use async_trait::async_trait;
use axum::{
    Router,
    extract::DefaultBodyLimit,
    http::{HeaderValue, Method, StatusCode, header},
    response::{IntoResponse, Response},
};
use scp_api_core::{
    response::{foreign, json_text},
    run::Run,
    shared::Server,
    translation::Translation,
};
use scp_backend::internal;
use scp_client::v1::{BODY_BYTES_MAX, Problem, REQUEST_ID};
use scp_model::operation::Workflow;
use scp_operations::workflow;
use serde::Serialize;
use serde_json::Value;
use uuid::Uuid;

use self::{
    fault::{Fault, Reply, Result},
    input::Envelope,
    list::Query,
    operation::Steps,
    request::{Id, Ids, Origin, Os},
    service::Service,
    v1_request::V1,
};

/// The state that all handlers share.
#[derive(Clone)]
struct Cloud {
    server: Server,
    /// The routes of `/v1`, without the middleware around them.
    v1: Router,
}

/// OpenStack's services, for a node's HTTPS listener.
#[derive(Clone, Copy, Default)]
pub struct OpenStack;

#[async_trait]
impl Translation for OpenStack {
    fn routes(&self, server: Server, v1: Router) -> Router {
        discovery::routes()
            .nest("/identity/v3", identity::routes())
            .nest("/compute/v2.1", compute::routes())
            .nest("/compute/v2", compute::routes())
            .nest("/image/v2", image::routes())
            .nest("/networking/v2.0", network::routes())
            .nest("/volume/v3", volume::routes())
            .nest("/volume/v3/{token_project}", volume::routes())
            .nest("/database/v1.0/{token_project}", database::routes())
            .nest("/load-balancer/v2", load_balancer::routes())
            .nest("/load-balancer/v2.0", load_balancer::routes())
            .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
            .with_state(Cloud { server, v1 })
    }

    fn serves(&self, path: &str) -> bool {
        Service::of(path).is_some()
    }

    fn is_transfer(&self, method: &Method, route: &str) -> bool {
        let ends_with = |ends: &[&str]| ends.iter().any(|end| route.ends_with(end));
        match (Service::of(route), method) {
            (Some(Service::Image), &Method::PUT) => ends_with(&["/file", "/stage"]),
            (Some(Service::Compute), &Method::POST) => ends_with(&["/action", "/os-snapshots"]),
            (Some(Service::Volume), &Method::POST) => ends_with(&["/action", "/volumes", "/snapshots"]),
            _ => false,
        }
    }

    fn error_message<'a>(&self, response: &'a Response) -> Option<&'a str> {
        response.extensions().get::<Fault>().map(|fault| fault.message.as_str())
    }

    async fn finish(&self, path: &str, mut response: Response, id: &str) -> Response {
        let service = Service::of(path).expect("the path is one of a service");
        if let Some(fault) = take_fault(&mut response).await {
            let allowed = response.headers_mut().remove(header::ALLOW);
            response = fault.rendered(service);
            if let Some(methods) = allowed {
                response.headers_mut().insert(header::ALLOW, methods);
            }
        }

        let value =
            |text: String| HeaderValue::try_from(text).expect("a request id has harmless characters only");
        let headers = response.headers_mut();
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        headers.insert(REQUEST_ID, value(id.to_owned()));
        service.add_headers(headers, value(format!("req-{id}")));
        response
    }

    async fn execute(&self, run: &Run, work: &Workflow, v1: Router) -> Result<(), Problem> {
        let steps: Steps = workflow::open(run.call.cluster(), work.project, &work.parameters)?;
        Ok(steps.execute(run, v1, work.project.unwrap_or_default()).await?)
    }
}

/// Takes the error out of a response, whether a handler, a route of `/v1` or a library produced it.
async fn take_fault(response: &mut Response) -> Option<Fault> {
    if let Some(fault) = response.extensions_mut().remove::<Fault>() {
        return Some(fault);
    }
    if let Some(problem) = response.extensions_mut().remove::<Problem>() {
        return Some(problem.into());
    }
    if response.status().as_u16() < 400 {
        return None;
    }
    Some(foreign(response).await.into())
}

fn reply(status: StatusCode, body: &impl Serialize) -> Reply {
    let text = serde_json::to_string(body).map_err(|error| internal(&error.to_string()))?;
    Ok((status, json_text(text)).into_response())
}

fn ok(body: &impl Serialize) -> Reply {
    reply(StatusCode::OK, body)
}

fn created(body: &impl Serialize) -> Reply {
    reply(StatusCode::CREATED, body)
}

fn accepted(body: &impl Serialize) -> Reply {
    reply(StatusCode::ACCEPTED, body)
}

/// A response without a body.
fn empty(status: StatusCode) -> Reply {
    Ok(status.into_response())
}

/// Merges two JSON objects. The fields of `more` take precedence.
fn merged(mut base: Value, more: Value) -> Value {
    if let (Some(base), Value::Object(more)) = (base.as_object_mut(), more) {
        base.extend(more);
    }
    base
}

/// The id of a project or user as all services show it: 32 hex digits.
fn hex(id: Uuid) -> String {
    id.simple().to_string()
}
