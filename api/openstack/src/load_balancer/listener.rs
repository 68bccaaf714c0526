//! Listeners: a load balancer's TCP ports.

use axum::{Router, http::StatusCode, routing::get};
use scp_client::problem::shown;
use scp_model::{
    ResourceId,
    resource::annotation::AnnotationChange,
    site::{Front, PrivateFront},
};
use serde::Deserialize;
use serde_json::{Value, json};

use super::parts::{self, Balancer, PROTOCOL, Part, edit, open};
use crate::{Cloud, Envelope, Fault, Id, Os, Query, Reply, Result, V1, created, empty, ok};

const PART: Part = Part::Listener;

pub(super) fn routes() -> Router<Cloud> {
    Router::new()
        .route("/lbaas/listeners", get(list).post(create))
        .route("/lbaas/listeners/{id}", get(show).put(update).delete(delete))
}

fn fixed_fields() -> Value {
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

/// Refuses a protocol that a TCP relay cannot serve.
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
        "loadbalancers": [{ "id": balancer.group_id().to_string() }],
    });
    balancer.view(PART, own, fixed_fields())
}

async fn list(os: Os, query: Query) -> Reply {
    let views = parts::all(&os).filter(|balancer| balancer.has(PART)).map(view).collect();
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

/// Adds a listener to an Octavia load balancer, and returns the id of the platform load balancer that holds the listener.
async fn add(os: &mut Os, first: ResourceId, port: u16, texts: AnnotationChange) -> Result<ResourceId> {
    let edited = edit(os, first, |before, spec| {
        if before.group().iter().any(|balancer| balancer.port() == Some(port)) {
            return Err(Fault::conflict(format!("Another listener of the load balancer has port {port}.")));
        }
        before.must_lack(PART)?;
        spec.front = with_port(&spec.front, Some(port));
        Ok(texts.clone())
    })
    .await;

    let balancer = super::find(os, &first.to_string())?;
    let is_added = balancer.group().iter().any(|balancer| balancer.port() == Some(port));
    if edited.is_ok() || is_added || !balancer.has(PART) || balancer.spec.vip_port().is_none() {
        return edited.map(|()| first);
    }

    // The first load balancer has a listener already, so the new one needs a load balancer of its own.
    balancer.may_change()?;
    let texts = texts.display_name(Some(format!("{}-{port}", balancer.resource.name)));
    let project = balancer.resource.project;
    let front = with_port(&balancer.spec.front, Some(port));
    super::commit(os, project, front, texts).await
}

async fn create(mut os: Os, body: Envelope) -> Reply {
    let body: NewListener = open(body, "listener", &fixed_fields())?;
    let first = super::find_first(&os, &body.loadbalancer_id)?.resource.id;
    check_protocol(&body.protocol)?;

    let protocol = Some(body.protocol.clone());
    let texts =
        PART.texts(&[("name", &body.name), ("description", &body.description), (PROTOCOL, &protocol)])?;
    let id = add(&mut os, first, body.protocol_port, texts).await?;
    created(&json!({ "listener": view(super::find(&os, &id.to_string())?) }))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Update {
    name: Option<String>,
    description: Option<String>,
}

async fn update(mut os: Os, Id(id): Id, body: Envelope) -> Reply {
    let balancer = parts::find(&os, PART, &id)?.resource.id;
    let body: Update = open(body, "listener", &fixed_fields())?;
    edit(&mut os, balancer, |_, _| PART.texts(&[("name", &body.name), ("description", &body.description)]))
        .await?;
    show(os, Id(id)).await
}

fn must_have_no_pool(balancer: Balancer<'_>) -> Result<()> {
    if !balancer.has(Part::Pool) {
        return Ok(());
    }
    let pool = balancer.id_of(Part::Pool);
    let why = format!("The listener has a pool. Delete it first: openstack loadbalancer pool delete {pool}");
    Err(Fault::conflict(why))
}

async fn delete(mut os: Os, Id(id): Id) -> Reply {
    let balancer = parts::find(&os, PART, &id)?;
    let id = balancer.resource.id;
    if balancer.is_first() {
        edit(&mut os, id, |before, spec| {
            must_have_no_pool(before)?;
            spec.front = with_port(&spec.front, None);
            Ok(AnnotationChange::default())
        })
        .await?;
    } else {
        balancer.may_change()?;
        must_have_no_pool(balancer)?;
        os.run(V1::delete(format!("/v1/load-balancers/{id}"))).await?;
    }

    empty(StatusCode::NO_CONTENT)
}
