//! This node's last sample for the history. Tenants' objects are labelled by id, like databases.

use std::{collections::BTreeMap, sync::atomic::AtomicU64};

use prometheus_client::{
    metrics::{counter::Counter, family::Family, gauge::Gauge},
    registry::Registry,
};
use scp_backend::history::{Nature, Object, Reading, measures};

use super::Labels;

pub(super) fn register(registry: &mut Registry, node: &str, readings: &[(Object, Reading)]) {
    let mut gauges = BTreeMap::<_, Family<Labels, Gauge<f64, AtomicU64>>>::new();
    let mut counters = BTreeMap::<_, Family<Labels, Counter<f64, AtomicU64>>>::new();
    for (object, reading) in readings {
        let (kind, id) = object.label();
        let mut labels = vec![(kind, id), ("node", node.to_owned())];
        if matches!(object, Object::Node(_)) {
            labels.remove(0);
        }

        for (measure, value) in measures(object.kind()).iter().zip(reading) {
            let Some((help, value)) = measure.help.zip(*value) else { continue };
            let metric = (format!("{kind}_{}", measure.name), help);
            match measure.nature {
                Nature::Gauge => gauges.entry(metric).or_default().get_or_create(&labels).set(value),
                Nature::Counter => counters.entry(metric).or_default().get_or_create(&labels).inc_by(value),
            };
        }
    }

    for ((name, help), family) in gauges {
        registry.register(name, help, family);
    }

    for ((name, help), family) in counters {
        registry.register(name, help, family);
    }
}
