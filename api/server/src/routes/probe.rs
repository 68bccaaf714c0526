//! Routes that send a real request to one service.

use axum::extract::Path;
use scp_api_core::{
    authorize::Action,
    call::{Answer, Call},
    probes::{Prober, Service, plan},
    view::verdict::bare_result,
};
use scp_backend::{full_disks::nearly_full, probe::Recency};
use scp_model::{Kind, verdict::ServiceKind, vm::Vm};

use crate::{
    body::Params,
    v1::{self, ServiceState},
};

pub(crate) async fn probe_app(
    call: Call,
    Path(name): Path<String>,
    Params(query): Params<v1::OneQuery>,
) -> Answer {
    probe_resource(&call, Kind::App, &name, &query).await
}

pub(crate) async fn probe_database(
    call: Call,
    Path(name): Path<String>,
    Params(query): Params<v1::OneQuery>,
) -> Answer {
    probe_resource(&call, Kind::Database, &name, &query).await
}

pub(crate) async fn probe_volume(
    call: Call,
    Path(name): Path<String>,
    Params(query): Params<v1::OneQuery>,
) -> Answer {
    probe_resource(&call, Kind::Volume, &name, &query).await
}

pub(crate) async fn probe_vm(
    call: Call,
    Path(vm): Path<String>,
    Params(query): Params<v1::OneQuery>,
) -> Answer {
    let vm: &Vm = call.find(Action::VmRead, &vm, query.project.as_deref())?;
    probe(&call, plan::vm(&call.state, vm, call.cluster().now())).await
}

async fn probe_resource(call: &Call, kind: Kind, name: &str, query: &v1::OneQuery) -> Answer {
    let key = call.find_resource(kind, name, query.project.as_deref())?.key();
    let mut service = plan::resource(&call.state, key, call.cluster().now());
    if let Some(Service { kind: ServiceKind::Application, probes: Ok(probes), .. }) = &mut service {
        probes.extend(plan::routers(&call.state, key.id).unwrap_or_default());
    }
    probe(call, service).await
}

async fn probe(call: &Call, service: Option<Service>) -> Answer {
    let prober = Prober::new(call.cluster(), &call.state, Recency::Now);
    let checked = prober.check(Vec::from_iter(service)).await.pop();
    let stopped = || v1::ProbeResult {
        reason: "it is not meant to be running".into(),
        ..bare_result(ServiceState::Stopped)
    };
    call.ok(&checked.map_or_else(stopped, |checked| checked.result))
}

/// Marks the running VMs that are blocked on a disk. VM lists are requested often, so nodes are probed only
/// if there is a full disk or a damaged block.
pub(super) async fn mark_blocked(call: &Call, vms: &mut [v1::Vm]) {
    let state = &call.state;
    let cluster = call.cluster();
    let is_running = |vm: &v1::Vm| vm.phase == v1::VmPhase::Running && !vm.node_down;
    if !vms.iter().any(is_running) {
        return;
    }

    let has_full_disk = !nearly_full(state, &cluster.live_nodes()).is_empty();
    let has_damage = |vm: &Vm| {
        let volumes = state.volumes_of(vm.id).filter_map(|(volume, _)| state.storage.volumes.get(&volume.id));
        volumes.flat_map(|status| status.replicas.values()).any(|replica| replica.storage.damaged_blocks > 0)
    };

    let suspects: Vec<Service> = vms
        .iter()
        .filter(|vm| is_running(vm))
        .filter_map(|vm| state.compute.vms.get(&vm.id.parse::<scp_model::VmId>().ok()?))
        .filter(|vm| has_full_disk || has_damage(vm))
        .filter_map(|vm| plan::vm(state, vm, cluster.now()))
        .collect();
    for checked in Prober::new(cluster, state, Recency::Seconds).check(suspects).await {
        if checked.result.state == ServiceState::Down
            && let Some(vm) = vms.iter_mut().find(|vm| vm.id == checked.service.id)
        {
            vm.blocked = Some(checked.result.reason);
        }
    }
}
