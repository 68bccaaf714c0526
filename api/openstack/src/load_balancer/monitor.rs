//! The health monitor: how the routers check a pool's members.

use axum::{Router, http::StatusCode, routing::get};
use scp_model::{
    resource::annotation::AnnotationChange,
    site::{LoadBalancer, Monitor},
};
use serde::Deserialize;
use serde_json::{Value, json};

use super::parts::{self, Balancer, Part, edit, open};
use crate::{Cloud, Envelope, Fault, Id, Os, Query, Reply, Result, created, empty, input, ok};

const PART: Part = Part::Monitor;

pub(super) fn routes() -> Router<Cloud> {
    Router::new()
        .route("/lbaas/healthmonitors", get(list).post(create))
        .route("/lbaas/healthmonitors/{id}", get(show).put(update).delete(delete))
}

fn fixed_fields() -> Value {
    json!({ "admin_state_up": true, "http_method": "GET", "domain_name": null, "tags": [] })
}

fn view(balancer: Balancer<'_>) -> Value {
    let monitor = balancer.spec.monitor.clone().unwrap_or_default();
    let path = balancer.spec.health_path.as_ref();
    let own = json!({
        "type": if path.is_some() { "HTTP" } else { "TCP" },
        "delay": monitor.interval_s,
        "timeout": monitor.timeout_s,
        "max_retries": monitor.rise,
        "max_retries_down": monitor.fall,
        "url_path": path,
        "expected_codes": path.map(|_| &monitor.statuses),
        "pools": balancer.references(Part::Pool),
    });
    balancer.view(PART, own, fixed_fields())
}

async fn list(os: Os, mut query: Query) -> Reply {
    let mut views: Vec<_> = parts::all(&os).filter(|balancer| balancer.has(PART)).map(view).collect();
    if let Some(pool) = query.take("pool_id") {
        views.retain(|view| view["pools"][0]["id"] == pool);
    }
    parts::reply_with_list(&os, "healthmonitors", query, views, &["type"])
}

async fn show(os: Os, Id(id): Id) -> Reply {
    ok(&json!({ "healthmonitor": view(parts::find(&os, PART, &id)?) }))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct MonitorBody {
    pool_id: Option<String>,
    #[serde(rename = "type")]
    protocol: Option<String>,
    name: Option<String>,
    #[serde(default, deserialize_with = "input::number")]
    delay: Option<u16>,
    #[serde(default, deserialize_with = "input::number")]
    timeout: Option<u16>,
    #[serde(default, deserialize_with = "input::number")]
    max_retries: Option<u8>,
    #[serde(default, deserialize_with = "input::number")]
    max_retries_down: Option<u8>,
    url_path: Option<String>,
    expected_codes: Option<String>,
}

impl MonitorBody {
    fn apply(&self, spec: &mut LoadBalancer) -> Result<AnnotationChange> {
        let has_http_fields = self.url_path.is_some() || self.expected_codes.is_some();
        if spec.health_path.is_none() && has_http_fields {
            return Err(Fault::bad_request(
                "Only a health monitor of the type HTTP has url_path and expected_codes.",
            ));
        }

        if let Some(path) = &self.url_path {
            spec.health_path = Some(path.clone());
        }
        let before = spec.monitor.take().unwrap_or_default();
        spec.monitor = Some(Monitor {
            interval_s: self.delay.unwrap_or(before.interval_s),
            timeout_s: self.timeout.unwrap_or(before.timeout_s),
            rise: self.max_retries.unwrap_or(before.rise),
            fall: self.max_retries_down.unwrap_or(before.fall),
            statuses: self.expected_codes.clone().unwrap_or(before.statuses),
        });

        PART.texts(&[("name", &self.name)])
    }
}

async fn create(mut os: Os, body: Envelope) -> Reply {
    let body: MonitorBody = open(body, "healthmonitor", &fixed_fields())?;
    let id = parts::find(&os, Part::Pool, body.pool_id.as_deref().unwrap_or_default())?.resource.id;
    let path = match body.protocol.as_deref() {
        Some("HTTP") => Some("/".to_owned()),
        Some("TCP") => None,
        _ => return Err(Fault::unsupported("A health monitor of another type than HTTP or TCP")),
    };

    edit(&mut os, id, |before, spec| {
        before.must_lack(PART)?;
        // Octavia's defaults.
        spec.monitor = Some(Monitor { fall: 3, statuses: "200".into(), ..Monitor::default() });
        spec.health_path.clone_from(&path);
        body.apply(spec)
    })
    .await?;
    created(&json!({ "healthmonitor": view(super::find(&os, &id.to_string())?) }))
}

async fn update(mut os: Os, Id(id): Id, body: Envelope) -> Reply {
    let balancer = parts::find(&os, PART, &id)?.resource.id;
    let body: MonitorBody = open(body, "healthmonitor", &fixed_fields())?;
    if body.pool_id.is_some() || body.protocol.is_some() {
        return Err(Fault::bad_request("The pool and the type of a health monitor cannot change."));
    }
    edit(&mut os, balancer, |_, spec| body.apply(spec)).await?;
    show(os, Id(id)).await
}

async fn delete(mut os: Os, Id(id): Id) -> Reply {
    let balancer = parts::find(&os, PART, &id)?.resource.id;
    edit(&mut os, balancer, |_, spec| {
        spec.monitor = None;
        spec.health_path = None;
        Ok(AnnotationChange::default())
    })
    .await?;

    empty(StatusCode::NO_CONTENT)
}
