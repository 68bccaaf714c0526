//! The health of load balancers' members, as the router of each member's node sees it.

use std::time::Duration;

use futures::future::join_all;
use scp_cluster::{Cluster, requests::GetBackendHealth};
use scp_model::{
    resource::Resource,
    routing::{member_id, pool_name},
    sandbox::Power,
    site::LoadBalancer,
    vm::{Vm, VmPhase},
};
use scp_state::State;
use tokio::time::timeout;

/// Time for a guest to boot and start its programs, during which a failed health check is expected.
const SERVES_WITHIN_MS: u64 = 120_000;
/// Time for which a status waits for a node's answer.
const ANSWERS_WITHIN: Duration = Duration::from_secs(2);

/// Whether a member passes its health check. `None` if it does not run, or if the result is unknown.
pub(crate) async fn is_healthy(
    cluster: &dyn Cluster,
    balancer: &Resource,
    vm: &Vm,
    limit: Duration,
) -> Option<bool> {
    let at = vm.placement.filter(|_| vm.status.phase == VmPhase::Running)?;
    let request =
        GetBackendHealth { pool: pool_name(balancer.key()), backend: member_id(balancer.id, at.epoch) };
    timeout(limit, cluster.call(at.node, request, limit)).await.ok()?.ok()?
}

/// The load balancers whose running members all fail their health checks. Members that are stopped on purpose
/// raise no warning, and those that are down have their own.
pub(crate) async fn failing(cluster: &dyn Cluster, state: &State) -> Vec<Resource> {
    let checks = state.each::<LoadBalancer>().map(|(resource, balancer)| async move {
        let mut members = state.balanced_vms(resource, balancer);
        members.retain(|vm| vm.spec.power == Power::Running && vm.status.phase == VmPhase::Running);
        let has_booted = |vm: &&Vm| cluster.now().since_ms(vm.status.since) >= SERVES_WITHIN_MS;
        if !members.iter().any(has_booted) {
            return None;
        }
        let results: Vec<_> =
            members.iter().map(|vm| is_healthy(cluster, resource, vm, ANSWERS_WITHIN)).collect();
        join_all(results).await.iter().all(|it| *it == Some(false)).then(|| resource.clone())
    });
    join_all(checks.collect::<Vec<_>>()).await.into_iter().flatten().collect()
}
