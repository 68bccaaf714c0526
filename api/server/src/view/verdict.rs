//! API view of a service's verdict: its cause and its next step in words.

use scp_model::{
    ProjectId, message,
    verdict::{DatabaseRefusal, ServiceKind, Step, Verdict},
};

use super::Names;
use crate::{probes::Service, v1};

pub(crate) fn result(service: &Service, verdict: &Verdict, names: Names) -> v1::ProbeResult {
    let mut result = v1::ProbeResult { answers: verdict.answers, ..bare_result(verdict.state.into()) };
    let Some(cause) = &verdict.cause else { return result };

    let names = if cause.is_of_city() { Names::Told } else { names };
    result.needs_upgrade = cause.is_old_release();
    result.cause = cause.code().to_owned();
    result.reason = names.words(&cause.english()).to_owned();
    result.remedy = remedy(&cause.step(), service.kind, &service.id, service.project, names);
    result
}

/// A result without a cause.
pub(crate) fn bare_result(state: v1::ServiceState) -> v1::ProbeResult {
    v1::ProbeResult {
        state,
        reason: String::new(),
        needs_upgrade: false,
        cause: String::new(),
        remedy: String::new(),
        answers: false,
    }
}

/// Words a step. Its command has the service's id, because unlike a name that works from any project.
pub(super) fn remedy(
    step: &Step,
    kind: ServiceKind,
    id: &str,
    project: Option<ProjectId>,
    names: Names,
) -> String {
    match step {
        Step::Wait => "Wait: it continues by itself. See its progress: scpctl status".into(),
        Step::Inspect => inspection(kind, id),
        Step::FindPages => format!("{}. {}", message::look_for_lost_pages().english(), inspection(kind, id)),
        Step::ExplainInstances => format!("See why: scpctl app explain {id}"),
        Step::StartServer(server) => format!("Start {server}, or wait for the failover: scpctl status"),
        Step::FinishUpgrade => "Finish the upgrade. See each server's release: scpctl node list".into(),
        Step::Enlarge { to_mib } => format!("Enlarge it: scpctl share resize {id} {to_mib}MiB"),
        Step::AdmitClients(refusal) => admission(refusal, id),
        Step::OpenPort(port) => format!(
            "Let the firewalls admit visitors and the other servers to TCP port {port}. See a server's rules on it: nft list ruleset"
        ),
        Step::CheckNetwork(server) => format!(
            "Check the links and firewalls between the servers, also for TCP. See the server: scpctl node show {server}"
        ),
        Step::ReplaceCertificate { host } => certificate_replacement(host, project, names),
        Step::TestDirectory(name) => format!("See why: scpctl directory test {name}"),
        Step::AddDirectory => "An administrator connects one: scpctl directory add --help".into(),
        Step::EndMaintenance => {
            format!("End the maintenance in the application itself. See its log: scpctl app logs {id}")
        }
        Step::Of { kind, id, step } => remedy(step, *kind, id, project, names),
    }
}

pub(super) fn certificate_replacement(host: &str, project: Option<ProjectId>, names: Names) -> String {
    let host = if names == Names::Told { host } else { "HOST" };
    let within = project.map(|project| format!(" --project {project}")).unwrap_or_default();
    format!("Replace it: scpctl certificate set {host}{within} --certificate FILE --key FILE")
}

fn admission(refusal: &DatabaseRefusal, id: &str) -> String {
    use DatabaseRefusal as Refusal;

    let restart = format!("scpctl db restart {id}");
    match refusal {
        Refusal::DiskFull { disk_mib, .. } | Refusal::DiskWasFull { disk_mib } => {
            format!("Enlarge it: scpctl db resize {id} --storage {}MiB", 2 * disk_mib)
        }
        Refusal::NoConnections { max, allowed } if allowed > max => {
            format!("To allow more: scpctl db set {id} max_connections={}", (2 * max).min(*allowed))
        }
        Refusal::NoConnections { .. } => format!("To end them: {restart}"),
        Refusal::OtherPassword { .. } | Refusal::RestrictedPassword { .. } => {
            format!("To set it back: {restart}")
        }
        Refusal::Disabled { .. } => format!("To enable it: {restart}"),
        Refusal::UserLimit { .. } | Refusal::SchemaLimit { .. } => format!("To remove the limit: {restart}"),
        Refusal::Closed { .. } => format!("To open it again: {restart}"),
        Refusal::Dropped { .. } => format!("See how far its backups reach: scpctl db show {id}"),
        Refusal::ReadOnlySchema { .. } | Refusal::ReadOnlyUser { .. } => {
            format!("To allow writes again: {restart}")
        }
    }
}

fn inspection(kind: ServiceKind, id: &str) -> String {
    match kind {
        ServiceKind::Application => format!("See its log: scpctl app logs {id}"),
        ServiceKind::Database => format!("See its members: scpctl db show {id}"),
        ServiceKind::Share => format!("See its replicas: scpctl volume explain {id}"),
        ServiceKind::Vm => format!(
            "Fix any warning about disks and servers; a waiting guest then continues. See the VM: scpctl vm show {id}"
        ),
        ServiceKind::LoadBalancer => format!("See its members: scpctl lb show {id}"),
    }
}
