//! Metrics from the probes of applications, databases, shares and VMs.

use prometheus_client::{metrics::family::Family, registry::Registry};

use super::{Labels, Number};
use crate::{probes::Checked, view};

pub(super) fn register(registry: &mut Registry, services: &[Checked]) {
    let [counts, used_bytes, size_bytes, used_inodes, inodes] =
        std::array::from_fn(|_| Family::<Labels, Number>::default());
    for kind in view::services::facts(services) {
        for (state, count) in [
            ("working", kind.working),
            ("down", kind.down),
            ("unchecked", kind.unchecked),
            ("starting", kind.starting),
        ] {
            counts
                .get_or_create(&vec![("kind", kind.noun.to_lowercase()), ("state", state.into())])
                .set(count as u64);
        }
    }
    for (id, usage) in services.iter().filter_map(|it| Some((&it.service.id, it.usage?))) {
        let labels = vec![("share", id.clone())];
        used_bytes.get_or_create(&labels).set(usage.used_bytes);
        size_bytes.get_or_create(&labels).set(usage.total_bytes);
        used_inodes.get_or_create(&labels).set(usage.used_inodes);
        inodes.get_or_create(&labels).set(usage.total_inodes);
    }
    registry.register(
        "workloads",
        "Applications, databases, shares and VMs, by the result of their probes",
        counts,
    );
    registry.register("share_used_bytes", "Space in use on a share", used_bytes);
    registry.register("share_size_bytes", "Size of a share's file system", size_bytes);
    registry.register("share_used_inodes", "Files and directories on a share", used_inodes);
    registry.register("share_inodes", "Files and directories that a share can hold", inodes);
}
