//! Warnings about databases that are lost, need help, lag or run out of memory.

use scp_api_core::texts as core_texts;
use scp_model::{
    database::{Aside, Database, DatabaseStatus},
    resource::Resource,
    texts as terms,
};
use scp_state::State;

use super::{
    namesakes::Naming,
    warnings::{Noun, WARNINGS_EACH, Warnings, plural},
};
use crate::texts;

/// Replication lag above which a warning is raised. A large transaction delays a replica for a few seconds.
const LAG_S_MAX: u64 = 30;
const OOM_KILL_SHOWN_FOR_MS: u64 = 60 * 60 * 1000;
const DIVERGED_SHOWN_FOR_MS: u64 = 7 * 24 * 60 * 60 * 1000;

pub(super) fn warn(state: &State, names: Naming<'_>, out: &mut Warnings) {
    for (resource, _) in state.each::<Database>() {
        let Some(status) = state.storage.databases.get(&resource.id) else { continue };
        if status.is_lost() {
            let name = names.of(&resource.name, resource.id);
            let argument = names.argument(&resource.name, resource.id);
            let message = texts::database_lost_with_servers_had(&name);
            let remedy =
                texts::restore_from_partner_city_vault().colon(&format!("scpctl db delete {argument}"));
            let remedy = super::backup_targets::remedy_for_loss(state).unwrap_or(remedy);
            out.add("database_lost", message, remedy)
                .about(resource.id)
                .of_project(resource.project)
                .critical();
            continue;
        }

        let primary = status.primary.and_then(|node| status.members.get(&node));
        if let Some(message) = primary.and_then(|member| member.message.as_ref()) {
            let name = names.of(&resource.name, resource.id);
            let argument = names.argument(&resource.name, resource.id);
            let remedy = core_texts::see_members().colon(&format!("scpctl db show {argument}"));
            let report = names.with_arguments(resource.project, names.words(message));
            let message = terms::named_database(&name).colon(&report);
            out.add("database_needs_help", message, remedy).about(resource.id).of_project(resource.project);
        }

        warn_of_members(state, resource, status, names, out);
    }
}

/// Returns status notes that name the databases with recent diverged transactions. They are not warnings,
/// because an ordinary failover leaves unacknowledged transactions behind.
pub(super) fn diverged_notes(state: &State, names: Naming<'_>) -> Vec<String> {
    let is_recent = |aside: &Aside| state.time.since_ms(aside.at) < DIVERGED_SHOWN_FOR_MS;
    let diverged = state.each::<Database>().filter(|(resource, _)| {
        state
            .storage
            .databases
            .get(&resource.id)
            .is_some_and(|database| database.backup.aside.iter().any(is_recent))
    });

    let notes = diverged.take(WARNINGS_EACH).map(|(resource, _)| {
        let name = names.of(&resource.name, resource.id);
        let argument = names.argument(&resource.name, resource.id);
        String::from(texts::database_lacks_transactions(&name).colon(&format!("scpctl db show {argument}")))
    });
    notes.collect()
}

/// Warns of replication lag and out-of-memory kills.
fn warn_of_members(
    state: &State,
    resource: &Resource,
    status: &DatabaseStatus,
    names: Naming<'_>,
    out: &mut Warnings,
) {
    let name = names.of(&resource.name, resource.id);
    let argument = names.argument(&resource.name, resource.id);
    let memory_mib =
        state.spec_of::<Database>(resource.id).map_or(0, |database| database.resources.memory_mib);
    for (id, member) in &status.members {
        let Some(node) = state.nodes.get(id).filter(|node| node.is_up()) else { continue };
        let server = &node.profile.name;
        let health = &member.health;
        let remedy = core_texts::see_log().colon(&format!("scpctl db logs {argument} --server {server}"));
        let about = format!("{}:{id}", resource.id);
        if health.lag_s > LAG_S_MAX {
            let message = texts::database_replica_on_s_behind(&name, &server, &health.lag_s);
            out.add("database_replica_lagging", message, &remedy).about(&about);
        }

        if member.oom_killed_at.is_some_and(|at| state.time.since_ms(at) < OOM_KILL_SHOWN_FOR_MS) {
            let kills = plural(health.oom_kills, Noun::Kill);
            let message = texts::database_ran_out_memory_on(&name, &server, &kills);
            let remedy = texts::for_more_memory(&remedy)
                .colon(&format!("scpctl db resize {argument} --memory {}MiB", memory_mib * 2));
            out.add("database_out_of_memory", message, &remedy).about(&about).of_project(resource.project);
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
