//! The health of applications, and what this node's router has served. They are labelled by id, like databases.

use prometheus_client::{
    metrics::{counter::Counter, family::Family},
    registry::Registry,
};
use scp_backend::PoolTraffic;
use scp_model::{Kind, resource::Of, site::Certificate, unit::sandbox::Power};
use scp_state::State;

use super::{Labels, Number};

pub(super) fn register(registry: &mut Registry, state: &State, traffic: &[PoolTraffic]) {
    let [wanted, healthy, expiry] = [(); 3].map(|()| Family::<Labels, Number>::default());
    for app in state.apps() {
        let labels = vec![("app", app.resource.id.to_string())];
        let instances = app.status.live.into_iter().flat_map(|live| app.status.web_of(live));
        let serving = instances.filter(|(_, instance)| {
            instance.is_healthy() && state.nodes.get(&instance.node).is_some_and(|node| node.is_up())
        });
        wanted.get_or_create(&labels).set(if app.spec.power == Power::Stopped {
            0
        } else {
            app.status.wanted.into()
        });
        healthy.get_or_create(&labels).set(serving.count() as u64);
    }

    for resource in state.resources_of(Kind::Certificate) {
        if let Some(issued) =
            Certificate::of(&resource.spec).and_then(|certificate| certificate.issued.as_ref())
        {
            expiry
                .get_or_create(&vec![("certificate", resource.id.to_string())])
                .set(issued.not_after.0 / 1000);
        }
    }

    let [requests, waited] = [(); 2].map(|()| Family::<Labels, Counter>::default());
    for pool in traffic {
        for (class, count) in (1..).zip(pool.requests) {
            requests
                .get_or_create(&vec![("pool", pool.name.clone()), ("status", format!("{class}xx"))])
                .inc_by(count);
        }
        waited.get_or_create(&vec![("pool", pool.name.clone())]).inc_by(pool.latency_sum_us);
    }

    registry.register("app_instances_wanted", "Web instances that an application should have", wanted);
    registry.register("app_instances_healthy", "Healthy web instances of the live release", healthy);
    registry.register(
        "certificate_expiry_timestamp_seconds",
        "When a host name's certificate expires",
        expiry,
    );

    registry.register("router_requests", "HTTP requests that this node's router has answered", requests);
    registry.register(
        "router_latency_microseconds",
        "The sum of their times until the response started",
        waited,
    );
}
