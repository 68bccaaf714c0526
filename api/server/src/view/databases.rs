//! Warnings about databases that accept no writes, lag or run out of memory.

use scp_model::{
    database::{Aside, Database, DatabaseStatus, MemberPhase},
    resource::Resource,
};
use scp_state::State;

use super::Names;
use super::warnings::{WARNINGS_EACH, Warnings, plural};

/// Replication lag above which a warning is raised. A large transaction delays a replica for a few seconds.
const LAG_S_MAX: u64 = 30;
const OOM_KILL_SHOWN_FOR_MS: u64 = 60 * 60 * 1000;
const DIVERGED_SHOWN_FOR_MS: u64 = 7 * 24 * 60 * 60 * 1000;

pub(super) fn warn(state: &State, names: Names, out: &mut Warnings) {
    let mut silent = Vec::new();
    for (resource, _) in state.each::<Database>() {
        let Some(status) = state.storage.databases.get(&resource.id) else { continue };
        if status.is_lost() {
            let name = names.of(&resource.name, resource.id);
            let message = format!("database {name} was lost with the servers that had it");
            let remedy = format!(
                "Restore it from a partner city's vault (scpctl backup vault list), or import a dump into a new database. Deleting it also discards its users, settings and backups: scpctl db delete {name}"
            );
            let remedy = super::backup_targets::remedy_for_loss(state).unwrap_or(remedy.as_str());
            out.add("database_lost", message, remedy).critical();
            continue;
        }
        let primary = status.primary.and_then(|primary| Some((primary, status.members.get(&primary)?)));
        if !state.takes_writes(resource.id) {
            silent.push((resource, status));
        }
        if let Some(message) = primary.and_then(|(_, member)| member.message.as_ref()) {
            let name = names.of(&resource.name, resource.id);
            let remedy = format!("See its members: scpctl db show {name}");
            let message = format!("database {name}: {}", names.words(message));
            out.add("database_needs_help", message, remedy).about(resource.id);
        }
        warn_of_members(state, resource, status, names, out);
    }
    for (Resource { id, name, .. }, status) in silent.into_iter().take(WARNINGS_EACH) {
        let name = names.of(name, id);
        let mut message = format!("database {name} takes no writes at the moment");
        let causes = causes(state, status);
        if !causes.is_empty() {
            message = format!("{message}: {}", names.words(&causes.join("; ")));
        }
        let remedy = format!("See what its members wait for: scpctl db show {name}");
        out.add("database_unavailable", message, remedy).about(id).critical();
    }
}

/// Why a database takes no writes, as far as its members have reported it.
fn causes(state: &State, status: &DatabaseStatus) -> Vec<String> {
    let mut causes = Vec::new();
    causes.extend(
        status.upgrade_in_progress().map(|it| format!("its upgrade to {} is {}", it.to, it.phase.word())),
    );
    for (id, member) in &status.members {
        let Some(node) = state.nodes.get(id) else { continue };
        let name = &node.profile.name;
        if !node.is_up() {
            causes.push(format!("{name} is down"));
        } else if member.phase == MemberPhase::Failing {
            causes.extend(member.message.iter().map(|message| format!("on {name}, {message}")));
        } else if status.primary == Some(*id) {
            causes.extend(member.health.write_error.clone());
            let waiting = member.health.waiting_commits;
            causes.extend((waiting > 0).then(|| plural(waiting, "waiting commit")));
        }
    }
    causes
}

/// Returns status notes that name the databases with recent diverged transactions. They are not warnings,
/// because an ordinary failover leaves unacknowledged transactions behind.
pub(super) fn diverged_notes(state: &State, names: Names) -> Vec<String> {
    let is_recent = |it: &Aside| state.time.since_ms(it.at) < DIVERGED_SHOWN_FOR_MS;
    let diverged = state.each::<Database>().filter(|(resource, _)| {
        state.storage.databases.get(&resource.id).is_some_and(|it| it.backup.aside.iter().any(is_recent))
    });
    let notes = diverged.take(WARNINGS_EACH).map(|(resource, _)| {
        let name = names.of(&resource.name, resource.id);
        format!("database {name} lacks transactions of the last week that a returned server had: scpctl db show {name}")
    });
    notes.collect()
}

/// Warns of replication lag and out-of-memory kills.
fn warn_of_members(
    state: &State,
    resource: &Resource,
    status: &DatabaseStatus,
    names: Names,
    out: &mut Warnings,
) {
    let name = names.of(&resource.name, resource.id);
    let memory_mib = state.spec_of::<Database>(resource.id).map_or(0, |it| it.resources.memory_mib);
    for (id, member) in &status.members {
        let Some(node) = state.nodes.get(id).filter(|node| node.is_up()) else { continue };
        let (server, health) = (&node.profile.name, &member.health);
        let (remedy, about) = (
            format!("See its log: scpctl db logs {name} --server {server}"),
            format!("{}:{id}", resource.id),
        );
        if health.lag_s > LAG_S_MAX {
            let message = format!("database {name}: the replica on {server} is {} s behind", health.lag_s);
            out.add("database_replica_lagging", message, &remedy).about(&about);
        }
        if member.oom_killed_at.is_some_and(|at| state.time.since_ms(at) < OOM_KILL_SHOWN_FOR_MS) {
            let kills = plural(health.oom_kills, "kill");
            let message = format!(
                "database {name} ran out of memory on {server} within the last hour ({kills} in total)"
            );
            let remedy =
                format!("{remedy}; for more memory: scpctl db resize {name} --memory {}MiB", memory_mib * 2);
            out.add("database_out_of_memory", message, &remedy).about(&about);
        }
    }
}

pub(super) fn step_verb(step: &scp_model::command::DatabaseStep) -> &'static str {
    use scp_model::command::DatabaseStep;
    match step {
        DatabaseStep::Update => "apply security updates to",
        DatabaseStep::Upgrade { .. } => "upgrade",
        DatabaseStep::Revert => "revert upgrade of",
        DatabaseStep::Cancel => "cancel upgrade of",
        DatabaseStep::Restore { .. } => "restore",
        DatabaseStep::AbandonRestore => "abandon restore of",
        DatabaseStep::Advance => "continue upgrade of",
    }
}
