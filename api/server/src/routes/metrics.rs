//! `/metrics`: metrics of the city and of this node's API, in the Prometheus text format.

mod apps;
mod databases;
mod load;
mod workloads;

use std::{collections::BTreeMap, sync::atomic::AtomicU64};

use axum::{
    extract::{FromRequestParts, State},
    http::{HeaderValue, header, request::Parts},
    response::IntoResponse,
};
use prometheus_client::{
    encoding::text::{encode_eof, encode_registry},
    metrics::{counter::Counter, family::Family, gauge::Gauge},
    registry::{Registry, Unit},
};
use scp_api_core::{
    authorize::{Action, Scope},
    call::{Answer, Call},
    probes::{Prober, plan},
    shared::Server,
    view::node_reference,
};
use scp_backend::{
    Agreement, Consistency, LiveNode, ServiceHealth, Snapshot, internal,
    probe::Recency,
    requests::{GetReadings, QUICK},
};
use scp_model::NodeId;
use scp_state::State as City;

use crate::{
    v1::{self, CONSISTENCY},
    view,
};

const TEXT: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

type Labels = Vec<(&'static str, String)>;
type Number = Gauge<u64, AtomicU64>;

/// Serves metrics from this node's own state, so that scraping works without a quorum.
pub(crate) async fn show(State(server): State<Server>, mut parts: Parts) -> Answer {
    if !server.shared.options.open_metrics {
        parts.headers.insert(CONSISTENCY, HeaderValue::from_static("stale"));
        let call = Call::from_request_parts(&mut parts, &server).await?;
        call.may(Action::MetricsRead, Scope::City)?;
    }

    let cluster = &server.shared.cluster;
    let Snapshot { state, age_ms } = cluster.read(Consistency::Stale).await?;
    let mut registry = Registry::with_prefix("scp");
    register_agreement(&mut registry, &cluster.agreement(), &state, age_ms);
    register_objects(&mut registry, &state);
    register_capacity(&mut registry, &state);
    databases::register(&mut registry, &state);
    apps::register(&mut registry, &state, &cluster.traffic().await);

    let readings = cluster.call(cluster.node(), GetReadings {}, QUICK).await.unwrap_or_default();
    load::register(&mut registry, &node_reference(&state, cluster.node()).name, &readings);
    register_live(&mut registry, &state, &cluster.live_nodes());
    register_services(&mut registry, &cluster.services());

    let prober = Prober::new(&**cluster, &state, Recency::Minute);
    workloads::register(&mut registry, &prober.check(plan::all(&state, cluster.now())).await);

    let mut text = String::new();
    let meter = server.shared.meter.registry();
    let written = encode_registry(&mut text, &registry)
        .and_then(|()| encode_registry(&mut text, meter))
        .and_then(|()| encode_eof(&mut text));
    written.map_err(|error| internal(&error.to_string()))?;
    Ok(([(header::CONTENT_TYPE, HeaderValue::from_static(TEXT))], text).into_response())
}

fn register_number(registry: &mut Registry, name: &str, help: &str, value: u64) {
    let gauge = Number::default();
    gauge.set(value);
    registry.register(name, help, gauge);
}

fn register_agreement(registry: &mut Registry, agreement: &Agreement, state: &City, age_ms: u64) {
    register_number(registry, "raft_term", "Raft term", agreement.term);
    register_number(registry, "raft_applied_index", "Index of the last command applied here", state.index);
    register_number(
        registry,
        "raft_has_leader",
        "Whether this node knows a leader",
        u64::from(agreement.leader.is_some()),
    );
    register_number(registry, "raft_voters", "Voters", agreement.voters.len() as u64);
    register_number(registry, "raft_learners", "Learners", agreement.learners.len() as u64);

    let age = Gauge::<f64, AtomicU64>::default();
    age.set(age_ms as f64 / 1000.0);
    registry.register_with_unit("state_age", "How old this node's state may be", Unit::Seconds, age);
}

fn register_objects(registry: &mut Registry, state: &City) {
    let family = Family::<Labels, Number>::default();
    let set = |kind: &str, phase: &str, count: u64| {
        let labels = vec![("kind", kind.to_owned()), ("phase", phase.to_owned())];
        family.get_or_create(&labels).set(count);
    };

    let v1::VmCounts { pending, bound, starting, running, stopping, stopped, crashed, deleting, unknown } =
        view::counts(state);
    for (phase, count) in [
        ("pending", pending),
        ("bound", bound),
        ("starting", starting),
        ("running", running),
        ("stopping", stopping),
        ("stopped", stopped),
        ("crashed", crashed),
        ("deleting", deleting),
        ("unknown", unknown),
    ] {
        set("vm", phase, count);
    }

    let nodes = |wanted| state.nodes.values().filter(|node| view::node_phase(node) == wanted).count() as u64;
    set("node", "up", nodes(v1::NodePhase::Up));
    set("node", "cordoned", nodes(v1::NodePhase::Cordoned));
    set("node", "draining", nodes(v1::NodePhase::Draining));
    set("node", "down", nodes(v1::NodePhase::Down));

    let images = |wanted| {
        state
            .compute
            .images
            .values()
            .filter(|image| !image.is_deleted && view::image_phase(state, image) == wanted)
            .count() as u64
    };

    set("image", "ready", images(v1::ImagePhase::Ready));
    set("image", "replicating", images(v1::ImagePhase::Replicating));
    set("image", "unavailable", images(v1::ImagePhase::Unavailable));
    set("department", "", state.tenancy.departments.len() as u64);
    set("project", "", state.tenancy.projects.len() as u64);
    set("user", "", state.tenancy.users.len() as u64);
    set("keypair", "", state.tenancy.keypairs.len() as u64);
    set("flavor", "", state.compute.flavors.len() as u64);
    set("eviction", "", state.evictions.len() as u64);
    registry.register("objects", "What the city has, by kind and phase", family);
    register_number(registry, "events_next", "Sequence number of the next event", state.next_event);
}

fn register_services(registry: &mut Registry, services: &[ServiceHealth]) {
    let rounds = Family::<Labels, Counter>::default();
    let failures = Family::<Labels, Counter>::default();
    let failing = Family::<Labels, Number>::default();
    for service in services {
        let labels = vec![("service", service.name.clone())];
        rounds.get_or_create(&labels).inc_by(service.rounds);
        failures.get_or_create(&labels).inc_by(service.failures);
        failing.get_or_create(&labels).set(service.keeps_failing().into());
    }

    registry.register("service_rounds", "Rounds of each service of this node", rounds);
    registry.register("service_failures", "Rounds that failed", failures);
    registry.register("service_failing", "Whether a service keeps failing", failing);
}

/// Registers the live metrics that each node reports about itself.
fn register_live(registry: &mut Registry, state: &City, live: &BTreeMap<NodeId, LiveNode>) {
    let family = Family::<Labels, Number>::default();
    let versions = Family::<Labels, Number>::default();
    for node in state.nodes.values() {
        let Some(report) = live.get(&node.id) else { continue };
        if let Some(software) = &report.software {
            // Label values are not escaped on output, so replace the special characters here.
            let labels = vec![
                ("node", node.profile.name.to_string()),
                ("version", software.replace(['"', '\\', '\n'], "_")),
            ];
            versions.get_or_create(&labels).set(1);
        }

        for (what, value) in [
            ("heard_ms_ago", Some(report.heard_ms_ago)),
            ("uptime_s", report.uptime_s),
            ("load_percent", report.load_percent),
            ("memory_mib_free", report.memory_mib_free),
            ("disk_mib_free", report.disk_mib_free),
        ] {
            let labels = vec![("node", node.profile.name.to_string()), ("what", what.to_owned())];
            if let Some(value) = value {
                family.get_or_create(&labels).set(value);
            }
        }
    }

    registry.register("node_live", "Live figures that nodes report", family);
    registry.register("node_software", "Which version of scpd each node runs", versions);
}

fn register_capacity(registry: &mut Registry, state: &City) {
    let family = Family::<Labels, Number>::default();
    for node in state.nodes.values() {
        let allocated = state.derived.allocated.get(&node.id).copied().unwrap_or_default();
        for (what, amount) in [("offered", state.offered(node)), ("allocated", allocated)] {
            let set = |resource: &str, value| {
                let labels = vec![
                    ("node", node.profile.name.to_string()),
                    ("resource", resource.to_owned()),
                    ("what", what.to_owned()),
                ];
                family.get_or_create(&labels).set(value);
            };

            set("vcpus", amount.vcpus);
            set("memory_mib", amount.memory_mib);
            set("disk_mib", amount.disk_mib);
        }
    }
    registry.register("node_resources", "What nodes offer and what of it is allocated", family);
}
