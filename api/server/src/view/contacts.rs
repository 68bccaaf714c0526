//! Warnings about nodes that count as up but do not respond, do not follow the leader, or fail at their work.

use scp_backend::{Contact, ServiceHealth, Standing, UNLOCK_SERVICE};
use scp_model::{
    Kind, ProjectId, ResourceKey, Timestamp, Unit,
    node::Node,
    op::{Failing, OpSubject},
    texts as terms,
    volume::Volume,
};
use scp_state::State;

use super::{
    namesakes::Naming,
    status::{Quorum, Seen},
    warnings::{Noun, WARNINGS_EACH, Warnings, may_be_off, plural},
};
use crate::{health, texts};

/// Maximum time since a node last confirmed that its state is current. A healthy node does so every second;
/// the margin allows for a busy node.
const CURRENT_MS_MAX: u64 = 15_000;
/// The services that are expected to fail on a node that lacks the encryption keys, because it cannot open volumes.
const NEED_KEYS: [&str; 2] = ["iscsi", "shares"];

pub(super) fn warn(state: &State, quorum: Quorum, seen: &Seen, out: &mut Warnings) {
    let up = state.nodes_up().filter_map(|node| Some((node, seen.contacts.get(&node.id)?)));
    for (node, contact) in up.take(WARNINGS_EACH) {
        let name = node.profile.name.as_str();
        match contact {
            Contact::Silent(since) => warn_of_silence(state, node, *since, seen.at, out),
            Contact::Answers(None) => {}
            Contact::Answers(Some(standing)) => {
                if quorum == Quorum::Reached {
                    warn_of_replication(node, standing, seen, out);
                }
                if standing.starts_guests {
                    warn_of_libvirt_guests(name, out);
                }
                super::encryption::warn(state, seen, name, standing, out);
                warn_of_failures(state, name, standing, seen.naming(), out);
            }
        }
    }
}

/// Warns of what keeps failing on a node, except for failures caused by its lack of the encryption keys.
fn warn_of_failures(state: &State, node: &str, standing: &Standing, names: Naming<'_>, out: &mut Warnings) {
    let is_locked = standing.keys.is_locked;
    for service in &standing.failing_services {
        let needs_key = NEED_KEYS.contains(&service.name.as_str());
        if service.name == scp_backend::audit::CHECK_SERVICE {
            super::audit::warn_of_files(node, service, out);
        } else if service.name == scp_backend::audit::RETENTION_SERVICE {
            let why = service.error.as_deref().unwrap_or_default();
            let message = texts::audit_log_on_will_lose(&node, &why);
            let remedy = texts::copy_var_lib_scp_audit(&node).colon(&"scpctl audit list --nodes");
            out.add("audit_log_full", message, remedy).about(node.to_owned());
        } else if service.name == scp_backend::audit::WRITE_SERVICE {
            let why = service.error.as_deref().unwrap_or_default();
            let message = texts::audit_log_not_written(&node, &why);
            let remedy = texts::free_disk_for_audit_log(&node).colon(&"scpctl audit verify --all-nodes");
            out.add("audit_log_unwritten", message, remedy).about(node.to_owned());
        } else if service.name == scp_backend::MAIL_SERVICE {
            let message =
                scp_model::message::mail_queue_stuck(node, service.error.as_deref().unwrap_or_default());
            out.add_coded(
                "mail_queue_stuck",
                &message,
                texts::delivery_retried_list_mail().colon(&"scpctl mail queue"),
            )
            .about(node);
        } else if service.name == scp_backend::STOPPED_DISKS_SERVICE {
            warn_of_temporary_files(state, node, service, names, out);
        } else if !(service.name == UNLOCK_SERVICE || (is_locked && needs_key)) {
            warn_of_failing_service(node, service, out);
        }
    }

    for failing in &standing.failing {
        let needs_key = matches!(failing.subject, OpSubject::Unit(Unit::Replica(id) | Unit::Head(id))
            if state.spec_of::<Volume>(id).is_some_and(|volume| volume.is_encrypted));
        if !(is_locked && needs_key) {
            warn_of_failing_op(state, node, failing, names, out);
        }
    }
}

fn warn_of_silence(state: &State, node: &Node, since: Option<Timestamp>, now: Timestamp, out: &mut Warnings) {
    let name = &node.profile.name;
    let message = terms::does_not_answer(&name);
    let remedy = texts::see_whether_runs_connected().then(&texts::on(&name).colon(&"systemctl status scpd"));

    // Give this warning the id of the `node_down` warning, so that both count as one issue when the node is
    // marked down a moment later.
    let added = out.add("node_silent", message, remedy).known_as(format!("node_down:{name}")).since(since);
    if !may_be_off(state, node, now) {
        added.critical();
    }
}

fn warn_of_temporary_files(
    state: &State,
    node: &str,
    service: &ServiceHealth,
    names: Naming<'_>,
    out: &mut Warnings,
) {
    let id = service.error.as_deref().and_then(|id| id.parse::<ProjectId>().ok());
    let Some(project) = id.and_then(|id| state.tenancy.projects.get(&id)) else { return };

    let project = names.of(&project.name, project.id);
    let message = scp_model::message::temporary_files_stopped(&project, node);
    let remedy =
        texts::end_tasks_or_restart_application().colon(&format!("scpctl app list --project {project}"));
    out.add_coded("temporary_files_stopped", &message, &remedy).about(node);
}

fn warn_of_failing_service(node: &str, service: &ServiceHealth, out: &mut Warnings) {
    let name = &service.name;
    let why = service.error.as_deref().unwrap_or_default();
    let times = plural(service.failures_in_a_row, Noun::Time);
    let message = texts::service_on_failed_in_row(&name, &node, &times, &why);
    let remedy = texts::retried_on_read_log(&node).colon(&format!("journalctl -u scpd --grep {name}"));
    out.add("service_failing", message, remedy).about(format!("{node}:{name}"));
}

fn warn_of_libvirt_guests(name: &str, out: &mut Warnings) {
    let message = texts::libvirt_guests_on_would_start(&name);
    let remedy = texts::on(&name).colon(&"echo ON_BOOT=ignore >> /etc/default/libvirt-guests");
    out.add("libvirt_starts_guests", message, remedy).about(name);
}

fn warn_of_replication(node: &Node, standing: &Standing, seen: &Seen, out: &mut Warnings) {
    let name = &node.profile.name;
    let uptime_ms = || Some(seen.live.get(&node.id)?.uptime_s? * 1000);
    if let Some(why) = &standing.read_only {
        let remedy = texts::free_space_on_disk_or().then(&texts::on(&name)).colon(&"df -h /var/lib/scp");
        let message = terms::read_only(&name).colon(&why);
        out.add("read_only", message, remedy).about(name).failure(terms::read_only(&name));
    } else if let Some(ms) = standing.current_ms_ago.or_else(uptime_ms).filter(|ms| *ms > CURRENT_MS_MAX) {
        let lasting = health::duration_ms(ms);
        let message = texts::answers_but_has_not_replicated(&name, &lasting);
        let remedy = texts::on_read_log_start_again(&name).colon(&"systemctl restart scpd");
        let since = Timestamp(seen.at.0.saturating_sub(ms));
        let added = out.add("agreement_stands_still", message, remedy).about(name).since(Some(since));
        added.failure(format!("{name} does not replicate the Raft log"));
    }
}

/// Warns of an op that keeps failing on a node. VMs and databases are skipped, because they report their own
/// failures.
fn warn_of_failing_op(state: &State, node: &str, failing: &Failing, names: Naming<'_>, out: &mut Warnings) {
    let Failing { subject, tries, why } = failing;
    let volume = |id| state.resources.get(&ResourceKey { kind: Kind::Volume, id });
    let (id, what, remedy) = match subject {
        OpSubject::Image(id) => {
            let Some(image) = state.compute.images.get(id) else { return };
            let name = names.of(&image.name, image.id);
            let argument = names.argument(&image.name, image.id);
            (id.to_string(), terms::named_image(&name), format!("scpctl image show {argument}"))
        }
        OpSubject::Unit(Unit::Replica(id) | Unit::Head(id)) => {
            let Some(volume) = volume(*id) else { return };
            let name = names.of(&volume.name, volume.id);
            let argument = names.argument(&volume.name, volume.id);
            (id.to_string(), terms::named_volume(&name), format!("scpctl volume show {argument}"))
        }
        OpSubject::Unit(Unit::Vm(_) | Unit::Member(_) | Unit::Instance(_)) => return,
        OpSubject::Disk(id) => {
            let disk = state.storage.disks.iter().find(|((_, known), _)| known == id);
            let Some((_, disk)) = disk else { return };
            (id.to_string(), terms::named_disk(&disk.seen.name), "scpctl storage list".to_owned())
        }
    };

    let message = texts::failed_in_row_with_last(&node, &plural((*tries).into(), Noun::Time), &what, &why);
    out.add("keeps_failing", message, texts::see().colon(&remedy)).about(format!("{node}:{id}"));
}
