//! Counts of the services that work, and warnings about the others and about shares that fill up.

use scp_cluster::probe::ShareUsage;
use scp_model::resource::Resource;

use super::{
    Names,
    warnings::{WARNINGS_EACH, Warnings, named, plural},
};
use crate::{
    health::ServiceFacts,
    probes::{Checked, Service, noun},
    v1::{self, ServiceKind, ServiceState},
};

/// Maximum number of problems listed, which bounds the size of the status when a large city fails.
const PROBLEMS_MAX: usize = 100;
/// Usage from which a share is reported as nearly full, which leaves time to enlarge it.
const NEARLY_FULL_PERCENT: u64 = 80;

pub(crate) fn facts(services: &[Checked]) -> [ServiceFacts; 4] {
    [ServiceKind::Application, ServiceKind::Database, ServiceKind::Share, ServiceKind::Vm].map(|kind| {
        let results = || services.iter().filter(|it| it.service.kind == kind).map(|it| &it.result);
        let count = |state| results().filter(|result| result.state == state).count();
        ServiceFacts {
            noun: noun(kind),
            working: count(ServiceState::Working),
            down: count(ServiceState::Down),
            unchecked: count(ServiceState::Unchecked),
            needing_upgrade: results().filter(|result| result.needs_upgrade).count(),
            starting: count(ServiceState::Starting),
        }
    })
}

pub fn summary(services: &[Checked], names: Names) -> v1::Services {
    let [applications, databases, shares, vms] = facts(services).map(|kind| v1::ServiceCounts {
        total: kind.total() as u64,
        working: kind.working as u64,
        down: kind.down as u64,
        unchecked: kind.unchecked as u64,
        starting: kind.starting as u64,
    });
    let mut problems: Vec<_> =
        services.iter().filter(|it| it.result.state != ServiceState::Working).collect();
    problems.sort_by_key(|it| it.result.state);
    let problems =
        problems.into_iter().take(PROBLEMS_MAX).map(|Checked { service, result, .. }| v1::ServiceProblem {
            kind: service.kind,
            id: service.id.clone(),
            name: names.of(&service.name, &service.id),
            state: result.state,
            reason: names.words(&result.reason).to_owned(),
        });
    v1::Services { applications, databases, shares, vms, problems: problems.collect() }
}

/// Adds warnings for the problems that probes found and the state does not show.
pub(super) fn warn(services: &[Checked], names: Names, out: &mut Warnings) {
    // Warn of full shares first, because the remedy for a full share also fixes the services that are down because of it.
    let shares = services.iter().filter_map(|it| Some((&it.service, it.usage?)));
    let filling = shares.filter(|(_, usage)| fullest(usage).0 >= NEARLY_FULL_PERCENT);
    filling.take(WARNINGS_EACH).for_each(|(share, usage)| warn_of_usage(share, &usage, names, out));
    // The other warnings about VMs are summaries. An alert is sent once per warning, so one VM would hide the next.
    let needs_warning = |it: &Checked| it.service.probes.is_ok() || it.service.kind == ServiceKind::Vm;
    let failed = services.iter().filter(|it| it.result.state == ServiceState::Down && needs_warning(it));
    failed.take(WARNINGS_EACH).for_each(|it| warn_of_failure(it, names, out));
    let unchecked: Vec<_> = services.iter().filter(|it| it.result.state == ServiceState::Unchecked).collect();
    let describe = |Checked { service, result, .. }: &&Checked| {
        format!(
            "{} {} ({})",
            noun(service.kind),
            names.of(&service.name, &service.id),
            names.words(&result.reason)
        )
    };
    if !unchecked.is_empty() {
        let list: Vec<String> = unchecked.iter().map(describe).collect();
        let message =
            format!("{} could not be checked: {}", plural(list.len() as u64, "service"), named(&list));
        let remedy = match unchecked.iter().all(|it| it.result.needs_upgrade) {
            true => "Finish the upgrade. See each server's release: scpctl node list",
            false => "Fix any warning about their servers, then check again: scpctl status",
        };
        out.add("services_unchecked", message, remedy);
    }
}

pub(super) fn warn_of_balancers(failing: &[Resource], names: Names, out: &mut Warnings) {
    for Resource { id, name, .. } in failing.iter().take(WARNINGS_EACH) {
        let message = format!("load balancer {} has no healthy member", names.of(name, id));
        let remedy = format!("See its members: scpctl lb show {id}");
        out.add("load_balancer_unavailable", message.clone(), remedy).about(id).failure(message);
    }
}

fn warn_of_failure(Checked { service, result, .. }: &Checked, names: Names, out: &mut Warnings) {
    let (name, id) = (names.of(&service.name, &service.id), &service.id);
    // Use the id in the suggested commands, because unlike a name it works from any project.
    let (code, remedy) = match service.kind {
        ServiceKind::Application => ("app_unavailable", format!("See its log: scpctl app logs {id}")),
        ServiceKind::Database => ("database_unavailable", format!("See its members: scpctl db show {id}")),
        ServiceKind::Share => ("share_unavailable", format!("See its replicas: scpctl volume explain {id}")),
        ServiceKind::Vm => (
            "vm_unavailable",
            format!(
                "Fix any warning about disks and servers; a waiting guest then continues. See the VM: scpctl vm show {id}"
            ),
        ),
    };
    if !out.list.iter().any(|warning| warning.id == format!("{code}:{id}")) {
        let message = format!("{} {name} is down: {}", noun(service.kind), names.words(&result.reason));
        out.add(code, message, remedy).about(id).critical();
    }
}

/// Returns a share's usage in percent, for bytes or inodes, whichever is fuller, and that resource's name.
fn fullest(usage: &ShareUsage) -> (u64, &'static str) {
    let percent = |used: u64, total: u64| used.saturating_mul(100) / total.max(1);
    let inodes = (percent(usage.used_inodes, usage.total_inodes), "inodes (one for each file)");
    inodes.max((percent(usage.used_bytes, usage.total_bytes), "space"))
}

fn warn_of_usage(share: &Service, usage: &ShareUsage, names: Names, out: &mut Warnings) {
    let ((percent, what), id) = (fullest(usage), &share.id);
    let message = format!("share {} uses {percent} % of its {what}", names.of(&share.name, id));
    let remedy = format!("Enlarge it: scpctl share resize {id} {}MiB", 2 * (usage.volume_bytes >> 20));
    out.add("share_fills_up", message, remedy).about(id);
}
