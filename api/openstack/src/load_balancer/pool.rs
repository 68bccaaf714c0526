//! The pool: how a load balancer chooses among its members.

use axum::{Router, http::StatusCode, routing::get};
use scp_model::{
    resource::annotation::AnnotationChange,
    site::{Front, LoadBalancer},
};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{
    listener::check_protocol,
    parts::{self, Balancer, PROTOCOL, Part, edit, open},
};
use crate::{Cloud, Envelope, Fault, Id, Os, Query, Reply, created, empty, ok};

const PART: Part = Part::Pool;

pub(super) fn routes() -> Router<Cloud> {
    Router::new()
        .route("/lbaas/pools", get(list).post(create))
        .route("/lbaas/pools/{id}", get(show).put(update).delete(delete))
}

fn fixed_fields() -> Value {
    json!({ "admin_state_up": true, "session_persistence": null, "tls_enabled": false, "tags": [] })
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
enum Algorithm {
    RoundRobin,
    LeastConnections,
}

fn view(balancer: Balancer<'_>) -> Value {
    let spec = balancer.spec;
    let members =
        balancer.members().into_iter().map(|vm| json!({ "id": balancer.id_of(Part::Member(vm.id)) }));
    let protocol = if matches!(spec.front, Front::Http(_)) { "HTTP" } else { "TCP" };
    let own = json!({
        "description": balancer.attribute(PART, "description").unwrap_or_default(),
        "protocol": balancer.attribute(PART, PROTOCOL).unwrap_or(protocol),
        "lb_algorithm": if spec.is_round_robin { "ROUND_ROBIN" } else { "LEAST_CONNECTIONS" },
        "loadbalancers": [{ "id": balancer.group_id().to_string() }],
        "listeners": balancer.references(Part::Listener),
        "members": members.collect::<Vec<_>>(),
        "healthmonitor_id": balancer.has(Part::Monitor).then(|| balancer.id_of(Part::Monitor)),
    });

    let mut view = balancer.view(PART, own, fixed_fields());
    if spec.is_sticky {
        view["session_persistence"] = json!({ "type": "HTTP_COOKIE" });
    }
    view
}

async fn list(os: Os, query: Query) -> Reply {
    let views = parts::all(&os).filter(|balancer| balancer.has(PART)).map(view).collect();
    parts::reply_with_list(&os, "pools", query, views, &["protocol", "lb_algorithm"])
}

async fn show(os: Os, Id(id): Id) -> Reply {
    ok(&json!({ "pool": view(parts::find(&os, PART, &id)?) }))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewPool {
    listener_id: Option<String>,
    loadbalancer_id: Option<String>,
    protocol: String,
    lb_algorithm: Algorithm,
    name: Option<String>,
    description: Option<String>,
}

async fn create(mut os: Os, body: Envelope) -> Reply {
    let body: NewPool = open(body, "pool", &fixed_fields())?;
    let listener =
        body.listener_id.as_deref().ok_or_else(|| Fault::unsupported("A pool without listener_id"))?;
    let (id, group) = parts::find(&os, Part::Listener, listener)
        .map(|listener| (listener.resource.id, listener.group_id()))?;
    if body.loadbalancer_id.as_ref().is_some_and(|named| *named != group.to_string()) {
        return Err(Fault::bad_request("The listener belongs to another load balancer."));
    }

    check_protocol(&body.protocol)?;
    let protocol = Some(body.protocol.clone());
    edit(&mut os, id, |before, spec| {
        before.must_lack(PART)?;
        spec.is_round_robin = body.lb_algorithm == Algorithm::RoundRobin;
        PART.texts(&[("name", &body.name), ("description", &body.description), (PROTOCOL, &protocol)])
    })
    .await?;

    created(&json!({ "pool": view(super::find(&os, &id.to_string())?) }))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Update {
    lb_algorithm: Option<Algorithm>,
    name: Option<String>,
    description: Option<String>,
}

async fn update(mut os: Os, Id(id): Id, body: Envelope) -> Reply {
    let balancer = parts::find(&os, PART, &id)?.resource.id;
    let body: Update = open(body, "pool", &fixed_fields())?;
    edit(&mut os, balancer, |_, spec| {
        if let Some(algorithm) = body.lb_algorithm {
            spec.is_round_robin = algorithm == Algorithm::RoundRobin;
        }
        PART.texts(&[("name", &body.name), ("description", &body.description)])
    })
    .await?;

    show(os, Id(id)).await
}

/// Deletes the pool together with its members and its health monitor.
async fn delete(mut os: Os, Id(id): Id) -> Reply {
    let balancer = parts::find(&os, PART, &id)?.resource.id;
    edit(&mut os, balancer, |_, spec| {
        *spec = LoadBalancer::new(spec.front.clone());
        Ok(AnnotationChange { attributes: parts::removal(PART).into(), ..AnnotationChange::default() })
    })
    .await?;
    empty(StatusCode::NO_CONTENT)
}
