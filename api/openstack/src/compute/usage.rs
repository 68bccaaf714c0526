//! Usage reports, which Horizon's overview shows. The state has no history, so they count the existing servers at their present size.

use scp_api_core::authorize::{Action, Scope};
use scp_model::{ProjectId, Subject, Timestamp, vm::Vm};
use serde_json::{Value, json};

use super::{MIB_PER_GIB, status::Status};
use crate::{Fault, Id, Os, Query, Reply, Result, hex, ok, time};

const MS_PER_HOUR: f64 = 3_600_000.0;

#[derive(Clone, Copy)]
struct Period {
    start: Timestamp,
    end: Timestamp,
    now: Timestamp,
}

fn period(os: &Os, mut query: Query) -> Result<Period> {
    let now = os.cluster().now();
    let mut take = |key: &str| query.take(key).map_or(Ok(now), |text| time::parse(key, &text));
    let start = take("start")?;
    let end = take("end")?;
    query.finish()?;
    if start > end {
        return Err(Fault::bad_request("Invalid input for start: it is after the end."));
    }

    Ok(Period { start, end: end.min(now), now })
}

fn server(os: &Os, vm: &Vm, period: Period) -> Value {
    let size = vm.spec.resources;
    json!({
        "instance_id": vm.id.to_string(),
        "tenant_id": hex(vm.spec.project.0),
        "name": os.state.display_name(Subject::Vm(vm.id)),
        "flavor": vm.spec.flavor.as_str(),
        "state": Status::of(&os.state, vm).vm_state,
        "vcpus": size.vcpus,
        "memory_mb": size.memory_mib,
        "local_gb": size.disk_mib.div_ceil(MIB_PER_GIB),
        "started_at": time::micros(vm.created_at),
        "ended_at": null,
        "uptime": period.now.since_ms(vm.created_at) / 1000,
        "hours": period.end.since_ms(period.start.max(vm.created_at)) as f64 / MS_PER_HOUR,
    })
}

/// Returns `None` if the project had no server in the period.
fn report(os: &Os, project: ProjectId, period: Period) -> Option<Value> {
    let vms = os.state.vms_of(project).filter(|vm| vm.created_at <= period.end);
    let servers: Vec<Value> = vms.map(|vm| server(os, vm, period)).collect();
    if servers.is_empty() {
        return None;
    }

    let number = |server: &Value, key: &str| server[key].as_f64().unwrap_or_default();
    let total =
        |key: &str| servers.iter().map(|server| number(server, "hours") * number(server, key)).sum::<f64>();
    Some(json!({
        "tenant_id": hex(project.0),
        "start": time::micros(period.start),
        "stop": time::micros(period.end),
        "total_hours": servers.iter().map(|server| number(server, "hours")).sum::<f64>(),
        "total_vcpus_usage": total("vcpus"),
        "total_memory_mb_usage": total("memory_mb"),
        "total_local_gb_usage": total("local_gb"),
        "server_usages": servers,
    }))
}

pub(super) async fn show(os: Os, Id(id): Id, query: Query) -> Reply {
    let project = os.project_or_own(Some(&id))?;
    os.may(Action::VmRead, Scope::Project(project))?;
    let usage = report(&os, project, period(&os, query)?).unwrap_or_else(|| json!({}));
    ok(&json!({ "tenant_usage": usage }))
}

pub(super) async fn list(os: Os, mut query: Query) -> Reply {
    os.may(Action::VmRead, Scope::City)?;
    let is_detailed = query.flag("detailed")?.unwrap_or_default();
    let period = period(&os, query)?;
    let mut reports: Vec<Value> =
        os.state.tenancy.projects.keys().filter_map(|id| report(&os, *id, period)).collect();
    if !is_detailed {
        for fields in reports.iter_mut().filter_map(Value::as_object_mut) {
            fields.remove("server_usages");
        }
    }

    ok(&json!({ "tenant_usages": reports }))
}
