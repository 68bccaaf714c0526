//! The listener: a load balancer's port.

use axum::{Router, http::StatusCode, routing::get};
use scp_client::problem::shown;
use scp_model::{
    annotation::AnnotationChange,
    site::{Front, PrivateFront},
};
use serde::Deserialize;
use serde_json::{Value, json};

use super::parts::{self, Balancer, PROTOCOL, Part, edit, open};
use crate::{Cloud, Envelope, Fault, Id, Os, Query, Reply, Result, created, empty, ok};

const PART: Part = Part::Listener;

pub(super) fn routes() -> Router<Cloud> {
    Router::new()
        .route("/lbaas/listeners", get(list).post(create))
        .route("/lbaas/listeners/{id}", get(show).put(update).delete(delete))
}

fn fixed() -> Value {
    json!({
        "admin_state_up": true,
        "connection_limit": -1,
        "allowed_cidrs": null,
        "insert_headers": {},
        "l7policies": [],
        "default_tls_container_ref": null,
        "sni_container_refs": [],
        "tags": [],
    })
}

/// The protocols that a TCP relay serves.
pub(super) fn check_protocol(protocol: &str) -> Result<()> {
    match protocol {
        "TCP" | "HTTP" | "HTTPS" => Ok(()),
        _ => Err(Fault::unsupported(&format!("The protocol {}", shown(protocol)))),
    }
}

fn view(balancer: Balancer<'_>) -> Value {
    let ends_tls = matches!(balancer.spec.front, Front::Http(_));
    let own = json!({
        "description": balancer.attribute(PART, "description").unwrap_or_default(),
        "protocol": balancer.attribute(PART, PROTOCOL).unwrap_or(if ends_tls { "TERMINATED_HTTPS" } else { "TCP" }),
        "protocol_port": balancer.port(),
        "default_pool_id": balancer.has(Part::Pool).then(|| balancer.id_of(Part::Pool)),
        "loadbalancers": [{ "id": balancer.resource.id.to_string() }],
    });
    balancer.view(PART, own, fixed())
}

async fn list(os: Os, query: Query) -> Reply {
    let views = parts::all(&os).filter(|it| it.has(PART)).map(view).collect();
    parts::reply_with_list(&os, "listeners", query, views, &["protocol", "protocol_port", "default_pool_id"])
}

async fn show(os: Os, Id(id): Id) -> Reply {
    ok(&json!({ "listener": view(parts::find(&os, PART, &id)?) }))
}

fn with_port(front: &Front, port: Option<u16>) -> Front {
    match front {
        Front::Private(front) => Front::Private(PrivateFront { port, ..*front }),
        Front::Http(_) | Front::Tcp(_) | Front::Closed => {
            port.map_or(Front::Closed, |port| Front::Tcp(Some(port)))
        }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewListener {
    loadbalancer_id: String,
    protocol: String,
    protocol_port: u16,
    name: Option<String>,
    description: Option<String>,
}

async fn create(mut os: Os, body: Envelope) -> Reply {
    let body: NewListener = open(body, "listener", &fixed())?;
    let id = super::find(&os, &body.loadbalancer_id)?.resource.id;
    check_protocol(&body.protocol)?;
    let protocol = Some(body.protocol.clone());
    edit(&mut os, id, |before, spec| {
        before.must_lack(PART)?;
        spec.front = with_port(&spec.front, Some(body.protocol_port));
        PART.texts(&[("name", &body.name), ("description", &body.description), (PROTOCOL, &protocol)])
    })
    .await?;
    created(&json!({ "listener": view(super::find(&os, &body.loadbalancer_id)?) }))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Update {
    name: Option<String>,
    description: Option<String>,
}

async fn update(mut os: Os, Id(id): Id, body: Envelope) -> Reply {
    let balancer = parts::find(&os, PART, &id)?.resource.id;
    let body: Update = open(body, "listener", &fixed())?;
    edit(&mut os, balancer, |_, _| PART.texts(&[("name", &body.name), ("description", &body.description)]))
        .await?;
    show(os, Id(id)).await
}

async fn delete(mut os: Os, Id(id): Id) -> Reply {
    let balancer = parts::find(&os, PART, &id)?.resource.id;
    edit(&mut os, balancer, |before, spec| {
        if before.has(Part::Pool) {
            let pool = before.id_of(Part::Pool);
            return Err(Fault::conflict(format!(
                "The listener has a pool. Delete it first: openstack loadbalancer pool delete {pool}"
            )));
        }
        spec.front = with_port(&spec.front, None);
        Ok(AnnotationChange::default())
    })
    .await?;
    empty(StatusCode::NO_CONTENT)
}
