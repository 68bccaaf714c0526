//! Metrics from the verdicts of services.

use prometheus_client::{metrics::family::Family, registry::Registry};
use scp_api_core::probes::Checked;
use scp_model::verdict::{ServiceKind, ServiceState};

use super::{Labels, Number};
use crate::view;

pub(super) fn register(registry: &mut Registry, services: &[Checked]) {
    let [counts, failing, used_bytes, size_bytes, used_inodes, inodes] =
        std::array::from_fn(|_| Family::<Labels, Number>::default());
    for kind in ServiceKind::ALL {
        let found = view::services::counts(services, kind);
        let label = kind.noun().to_lowercase().replace(' ', "_");
        for (state, count) in [
            ("working", found.working),
            ("down", found.down),
            ("degraded", found.degraded),
            ("maintenance", found.maintenance),
            ("unchecked", found.unchecked),
            ("paused", found.paused),
            ("starting", found.starting),
        ] {
            counts.get_or_create(&vec![("kind", label.clone()), ("state", state.into())]).set(count);
        }
    }

    for checked in services.iter().filter(|checked| checked.verdict.state < ServiceState::Unchecked) {
        let labels = vec![("service", checked.service.id.clone()), ("cause", checked.result.cause.clone())];
        failing.get_or_create(&labels).set(1);
    }

    for (id, usage) in services.iter().filter_map(|checked| Some((&checked.service.id, checked.usage?))) {
        let labels = vec![("share", id.clone())];
        used_bytes.get_or_create(&labels).set(usage.used_bytes);
        size_bytes.get_or_create(&labels).set(usage.total_bytes);
        used_inodes.get_or_create(&labels).set(usage.used_inodes);
        inodes.get_or_create(&labels).set(usage.total_inodes);
    }

    registry.register(
        "workloads",
        "Applications, databases, shares, VMs and load balancers, by their verdicts",
        counts,
    );
    registry.register("workload_failing", "1 for each service whose clients are not served", failing);
    registry.register("share_used_bytes", "Space in use on a share", used_bytes);
    registry.register("share_size_bytes", "Size of a share's file system", size_bytes);
    registry.register("share_used_inodes", "Files and directories on a share", used_inodes);
    registry.register("share_inodes", "Files and directories that a share can hold", inodes);
}
