//! How many usable replicas volumes and databases have. A missing replica is reported immediately, because
//! until it is back the data tolerates fewer failures than configured.

use scp_model::{
    NodeId,
    database::{Database, DatabaseStatus, MemberPhase},
    node::Node,
    volume::{Contents, Volume, VolumeStatus},
};
use scp_state::State;

use super::{
    node_reference,
    status::Seen,
    warnings::{Warnings, named, plural},
};

/// Grace period for placing a new volume's replicas. No warning is needed meanwhile, because the volume holds no data yet.
const PLACED_WITHIN_MS: u64 = 60_000;

fn current_replicas<'a>(state: &'a State, status: &'a VolumeStatus) -> impl Iterator<Item = NodeId> + 'a {
    state.openable(status).filter(|node| status.is_current(*node))
}

/// The members that are up and receive every commit.
fn current_members(state: &State, status: &DatabaseStatus) -> usize {
    let is_current = |node: &NodeId| status.primary.or(status.former) == Some(*node);
    let members = status.members.iter().filter(|(node, member)| member.is_confirmed || is_current(node));
    let members = members.filter(|(_, member)| member.phase != MemberPhase::Failing);
    members.filter(|(node, _)| state.nodes.get(*node).is_some_and(Node::is_up)).count()
}

/// The lowest replica count among the volumes and databases that hold data and should have several replicas.
pub(super) fn fewest_replicas(state: &State) -> Option<usize> {
    let volumes = state.each::<Volume>().filter(|(_, volume)| volume.replicas > 1);
    let volumes = volumes.filter_map(|(resource, _)| {
        let status = state.storage.volumes.get(&resource.id)?;
        let is_intact = |node: &NodeId| status.replicas[node].storage.damaged_blocks == 0;
        let has_data = status.contents != Contents::Untouched && !status.is_lost() && status.fill.is_none();
        has_data.then(|| current_replicas(state, status).filter(is_intact).count())
    });
    let databases = state.each::<Database>().filter(|(_, database)| database.members > 1);
    let databases = databases.filter_map(|(resource, _)| {
        let status = state.storage.databases.get(&resource.id)?;
        let has_data = status.generation > 0 || status.primary.or(status.former).is_some();
        (has_data && !status.is_lost()).then(|| current_members(state, status))
    });
    volumes.chain(databases).min()
}

/// Returns the `status` notice about data whose owner has chosen not to replicate it.
pub(super) fn note(state: &State, seen: &Seen) -> Option<String> {
    let volumes = state.each::<Volume>().filter(|(_, it)| it.replicas == 1).map(|(resource, _)| resource);
    let databases = state.each::<Database>().filter(|(_, it)| it.members == 1).map(|(resource, _)| resource);
    let single: Vec<String> = databases
        .chain(volumes)
        .map(|it| format!("{} {}", it.key().kind.word(), seen.names.of(&it.name, it.id)))
        .collect();
    let which = if seen.nodes_shown() { format!(": {}", named(&single)) } else { String::new() };
    (!single.is_empty() && state.nodes.len() > 1).then(|| {
        format!("some volumes or databases are set to one replica, and do not survive the loss of its server{which}")
    })
}

pub(super) fn warn(state: &State, seen: &Seen, out: &mut Warnings) {
    warn_of_volumes(state, seen, out);
    warn_of_databases(state, seen, out);
}

fn warn_of_volumes(state: &State, seen: &Seen, out: &mut Warnings) {
    let few = state.each::<Volume>().filter_map(|(resource, volume)| {
        let status = state.storage.volumes.get(&resource.id).filter(|status| status.fill.is_none())?;
        let is_new = status.contents == Contents::Untouched
            && state.time.since_ms(resource.created_at) < PLACED_WITHIN_MS;
        let wanted = usize::from(volume.replicas).min(state.nodes.len());
        // Exclude volumes with no up-to-date replica at all, because they get a separate warning.
        let is_short = (1..wanted).contains(&current_replicas(state, status).count());
        (is_short && !is_new).then(|| (seen.names.of(&resource.name, resource.id), cause(state, status)))
    });
    let few: Vec<(String, String)> = few.collect();
    let Some((first, _)) = few.first() else { return };
    let volumes: Vec<String> = few.iter().map(|(name, cause)| format!("{name} ({cause})")).collect();
    let count = plural(few.len() as u64, "volume");
    let message = format!("{count} on fewer servers than wanted: {}", named(&volumes));
    let remedy = format!(
        "Keep the other servers running, and fix any warning above. If this persists, see why: scpctl volume explain {first}"
    );
    out.add("volume_under_replicated", message, remedy);
}

/// Why a volume lacks a replica.
fn cause(state: &State, status: &VolumeStatus) -> String {
    let mut causes = status.replicas.iter().filter_map(|(node, replica)| {
        let why = match replica.defect {
            Some(defect) => defect.to_string(),
            None if !state.is_there(*node, replica) => "is unreachable".to_owned(),
            None if !status.is_current(*node) => "is not in sync yet".to_owned(),
            None => return None,
        };
        Some(format!("the replica on {} {why}", node_reference(state, *node).name))
    });
    causes.next().unwrap_or_else(|| "a replica has no server yet".to_owned())
}

fn warn_of_databases(state: &State, seen: &Seen, out: &mut Warnings) {
    let few = state.each::<Database>().filter(|(resource, database)| {
        let wanted = usize::from(database.members).min(state.nodes.len());
        let status = state.storage.databases.get(&resource.id);
        // Exclude databases that accept no writes, because they get a separate warning.
        state.takes_writes(resource.id) && status.is_some_and(|it| current_members(state, it) < wanted)
    });
    let names: Vec<String> = few.map(|(resource, _)| seen.names.of(&resource.name, resource.id)).collect();
    let Some(first) = names.first() else { return };
    let count = plural(names.len() as u64, "database");
    let message = format!("{count} on fewer servers than wanted: {}", named(&names));
    let remedy = format!(
        "Keep the other servers running, and fix any warning above. If this persists, see why: scpctl db explain {first}"
    );
    out.add("database_under_replicated", message, remedy);
}
