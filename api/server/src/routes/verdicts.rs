//! Adds their verdicts to the views of services, if the request [asks for them](v1::VERDICTS).
//!
//! The probes are those of `status`, and come from the same caches. A page of any length costs one request to each node.

use std::collections::BTreeMap;

use axum::http::HeaderMap;
use scp_api_core::{
    call::Call,
    probes::{Prober, Service, plan},
    view::{app::standing, verdict::bare_result},
};
use scp_backend::probe::Recency;
use scp_model::{Kind, ResourceId, ResourceKey, VmId, unit::sandbox::Power, vm::Vm};
use scp_state::State;

use crate::{
    city_status::reachable,
    texts,
    v1::{self, PendingChange, ProbeResult, ServiceState, ServiceVerdict},
};

fn are_wanted(headers: &HeaderMap) -> bool {
    headers.get(v1::VERDICTS).is_some_and(|value| value == "true")
}

pub(super) async fn add_to_resources<T>(
    call: &Call,
    headers: &HeaderMap,
    kind: Kind,
    views: &mut [v1::Resource<T>],
) {
    if !are_wanted(headers) {
        return;
    }

    let state: &State = &call.state;
    let now = call.cluster().now();
    let key_of = |id: &str| id.parse::<ResourceId>().ok().map(|id| ResourceKey { kind, id });
    let services: Vec<Service> =
        views.iter().filter_map(|view| plan::resource(state, key_of(&view.id)?, now)).collect();
    let mut results = check(call, services).await;

    for view in views {
        let Some(key) = key_of(&view.id) else { continue };
        let result = results.remove(&view.id).or_else(|| idle_resource(state, key));
        let pending = Vec::from_iter(pending_of_resource(state, key));
        view.verdict = result.map(|result| Box::new(ServiceVerdict { result, pending }));
    }
}

pub(super) async fn add_to_vms(call: &Call, headers: &HeaderMap, views: &mut [v1::Vm]) {
    if !are_wanted(headers) {
        return;
    }

    let state: &State = &call.state;
    let now = call.cluster().now();
    let services: Vec<Service> =
        views.iter().filter_map(|view| plan::vm(state, stored_vm(state, &view.id)?, now)).collect();
    let mut results = check(call, services).await;

    for view in views {
        let Some(vm) = stored_vm(state, &view.id) else { continue };
        let result = results.remove(&view.id).unwrap_or_else(|| idle_vm(vm));
        let resize = view.resources_until_start.is_some().then_some(PendingChange::SizeAtStart);
        let restore = state.fill_of_vm(vm.id).is_some().then_some(PendingChange::Restore);
        let pending = resize.into_iter().chain(restore).collect();
        view.verdict = Some(Box::new(ServiceVerdict { result, pending }));
    }
}

fn stored_vm<'a>(state: &'a State, id: &str) -> Option<&'a Vm> {
    state.compute.vms.get(&id.parse::<VmId>().ok()?)
}

/// The results of the services, by their ids.
async fn check(call: &Call, services: Vec<Service>) -> BTreeMap<String, ProbeResult> {
    if services.is_empty() {
        return BTreeMap::new();
    }

    let (contacts, servers_there) = reachable(call.cluster(), &call.state).await;
    let prober =
        Prober::new(call.cluster(), &call.state, Recency::Seconds).knowing(&contacts, &servers_there);
    let checked = Box::pin(prober.check(services)).await;
    checked.into_iter().map(|checked| (checked.service.id, checked.result)).collect()
}

/// The result of a resource that `status` does not count; `None` if it is no service.
fn idle_resource(state: &State, key: ResourceKey) -> Option<ProbeResult> {
    let stopped = bare_result(ServiceState::Stopped);
    match key.kind {
        Kind::App => match standing(state, state.app(key.id)?) {
            (v1::AppPhase::Failed, why) => {
                Some(ProbeResult { cause: "never_live".into(), reason: why.unwrap_or_default(), ..stopped })
            }
            _ => Some(stopped),
        },
        Kind::LoadBalancer => {
            let reason = texts::balancer_is_idle().into();
            Some(ProbeResult { cause: "idle".into(), reason, ..stopped })
        }
        _ => None,
    }
}

/// The result of a VM that `status` does not count.
fn idle_vm(vm: &Vm) -> ProbeResult {
    if vm.control.is_paused && vm.spec.power == Power::Running && !vm.is_deleting() {
        let reason = texts::paused_by_user().into();
        ProbeResult { cause: "paused_by_user".into(), reason, ..bare_result(ServiceState::Paused) }
    } else {
        bare_result(ServiceState::Stopped)
    }
}

fn pending_of_resource(state: &State, key: ResourceKey) -> Option<PendingChange> {
    match key.kind {
        Kind::App => {
            let app = state.app(key.id)?;
            let change = match app.spec.power {
                Power::Running => PendingChange::Release,
                Power::Stopped => PendingChange::ReleaseAtStart,
            };
            app.status.next.is_some().then_some(change)
        }
        Kind::Database => {
            let status = state.storage.databases.get(&key.id)?;
            status.upgrade_in_progress().is_some().then_some(PendingChange::Upgrade)
        }
        Kind::Volume => state.fill_of(key.id).is_some().then_some(PendingChange::Restore),
        _ => None,
    }
}
