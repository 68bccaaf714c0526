//! Which services the loss of a node would stop, and how many usable replicas volumes and databases have. A missing
//! replica is reported immediately, because until it is back the data tolerates fewer failures than configured.

use std::collections::{BTreeMap, BTreeSet};

use scp_api_core::view::node_reference;
use scp_model::{
    NodeId, ProjectId, Subject, Text,
    database::{Database, DatabaseStatus, MemberPhase},
    health::{
        WeakestNode,
        impact::{Cause, Impact, Stop},
    },
    message,
    node::Node,
    resource::Resource,
    texts as terms,
    volume::{Contents, Volume, VolumeStatus},
};
use scp_state::State;

use super::{
    impact::{command_line, title, why_it_stops},
    status::Seen,
    warnings::{Noun, Warnings, named, plural},
};
use crate::texts;

/// Grace period for placing a new volume's replicas. No warning is needed meanwhile, because the volume holds no data yet.
const PLACED_WITHIN_MS: u64 = 60_000;
/// Maximum number of services that get a note of their own.
const NOTES_MAX: usize = 5;

/// A service that the loss of a node would stop.
#[derive(Debug, Clone)]
pub(crate) struct Exposed {
    node: NodeId,
    service: Subject,
    stop: Stop,
}

impl Exposed {
    fn is_consequence(&self) -> bool {
        matches!(self.stop.cause, Cause::Needs(_))
    }
}

/// Collects the stops in the visible projects from the impact of each node's loss, causes before their consequences.
/// A loss that takes the quorum is left out, because the headline already warns of that.
pub(crate) fn exposed(
    state: &State,
    losses: impl Iterator<Item = (NodeId, Impact)>,
    is_visible: impl Fn(Option<ProjectId>) -> bool,
) -> Vec<Exposed> {
    let project_of = |service: Subject| match service {
        Subject::Vm(id) => Some(state.compute.vms.get(&id)?.spec.project),
        Subject::Resource(key) => state.resources.get(&key)?.project,
        _ => None,
    };

    let mut stops = Vec::new();
    for (node, impact) in losses.filter(|(_, impact)| !impact.loses_quorum) {
        let visible = impact.stops().filter(|(service, _)| is_visible(project_of(*service)));
        stops.extend(visible.map(|(service, stop)| Exposed { node, service, stop: stop.clone() }));
    }
    stops.sort_by_key(Exposed::is_consequence);
    stops
}

pub(super) fn weakest(state: &State, seen: &Seen) -> Option<WeakestNode> {
    let mut counts: BTreeMap<NodeId, usize> = BTreeMap::new();
    for exposed in &seen.exposed {
        *counts.entry(exposed.node).or_default() += 1;
    }
    let (node, _) = counts.into_iter().max_by_key(|(_, count)| *count)?;

    let stops = seen.exposed.iter().filter(|exposed| exposed.node == node);
    let stops = stops.map(|exposed| title(state, exposed.service, seen.service_names())).collect();
    Some(WeakestNode { name: node_reference(state, node).name, stops })
}

/// Says why a loss would stop a service, and what prevents that. These are notes, because the owner may have chosen
/// the cause; a missing replica and a lack of capacity also have warnings.
pub(super) fn notes(state: &State, seen: &Seen) -> Vec<Text> {
    let mut noted = BTreeSet::new();
    let mut causes: Vec<&Exposed> = Vec::new();
    for exposed in seen.exposed.iter().filter(|exposed| !exposed.is_consequence()) {
        let is_first_of_service = noted.insert(exposed.service);
        if is_first_of_service {
            causes.push(exposed);
        }
    }

    let note = |Exposed { node, service, stop }: &Exposed| {
        let service = title(state, *service, seen.service_names());
        if !seen.nodes_shown() {
            return message::loss_would_stop_own(service).text();
        }

        let (_, why) = why_it_stops(state, stop, seen.names);
        let loss = message::loss_would_stop(node_reference(state, *node).name, service, why).text();
        match command_line(state, &stop.remedies, seen.names) {
            Some(command) => loss.then(&message::to_prevent_that().text().colon(&command)),
            None => loss,
        }
    };
    let more = causes.len().saturating_sub(NOTES_MAX);
    let more = if more > 0 { Some(message::loss_would_stop_more(more).text()) } else { None };
    causes.into_iter().take(NOTES_MAX).map(note).chain(more).collect()
}

/// Warns if the city would keep its quorum without a node, but lacks the capacity for that node's workloads.
pub(super) fn warn_of_capacity(state: &State, seen: &Seen, out: &mut Warnings) {
    let lacks_capacity = |exposed: &&Exposed| matches!(&exposed.stop.cause, Cause::NoPlace(obstacles) if obstacles.has_shortage());
    let Some(Exposed { node, service, .. }) = seen.exposed.iter().find(lacks_capacity) else { return };
    let message =
        message::loss_lacks_capacity(node_reference(state, *node).name, title(state, *service, seen.names));
    out.add_coded("no_spare_room", &message, texts::shrink_vms_or_add_server().colon(&"scpctl token create"));
}

fn current_replicas<'a>(state: &'a State, status: &'a VolumeStatus) -> impl Iterator<Item = NodeId> + 'a {
    state.openable(status).filter(|node| status.is_current(*node))
}

/// The members that are up and receive every commit.
pub(super) fn current_members(state: &State, status: &DatabaseStatus) -> usize {
    let is_primary = |node: &NodeId| status.primary.or(status.former) == Some(*node);
    let members = status.members.iter().filter(|(node, member)| member.is_confirmed || is_primary(node));
    let members = members.filter(|(_, member)| member.phase != MemberPhase::Failing);
    members.filter(|(node, _)| state.nodes.get(*node).is_some_and(Node::is_up)).count()
}

pub(super) fn warn(state: &State, seen: &Seen, out: &mut Warnings) {
    warn_of_volumes(state, seen, out);
    warn_of_databases(state, seen, out);
}

fn warn_of_volumes(state: &State, seen: &Seen, out: &mut Warnings) {
    let degraded = state.each::<Volume>().filter_map(|(resource, volume)| {
        let status = state.storage.volumes.get(&resource.id).filter(|status| status.fill.is_none())?;
        let is_new = status.contents == Contents::Untouched
            && state.time.since_ms(resource.created_at) < PLACED_WITHIN_MS;
        let wanted = usize::from(volume.replicas).min(state.nodes.len());
        // Exclude volumes with no up-to-date replica at all, because they get a separate warning.
        let is_short = (1..wanted).contains(&current_replicas(state, status).count());
        if is_short && !is_new { Some((resource, cause(state, status))) } else { None }
    });

    let degraded: Vec<(&Resource, Text)> = degraded.collect();
    let Some((first, _)) = degraded.first() else { return };

    let naming = seen.naming();
    let first = naming.argument(&first.name, first.id);
    let volumes: Vec<Text> = degraded
        .iter()
        .map(|(volume, cause)| terms::remark(&naming.of(&volume.name, volume.id), cause))
        .collect();
    let count = plural(degraded.len() as u64, Noun::Volume);
    let message = texts::on_fewer_servers_than_wanted(&count, &named(&volumes));
    let remedy = texts::keep_other_servers_running_fix().colon(&format!("scpctl volume explain {first}"));
    out.add("volume_under_replicated", message, remedy);
}

/// Why a volume lacks a replica.
fn cause(state: &State, status: &VolumeStatus) -> Text {
    let mut causes = status.replicas.iter().filter_map(|(node, replica)| {
        let why = match replica.defect {
            Some(defect) => Text::of(&defect),
            None if !state.is_there(*node, replica) => terms::unreachable(),
            None if !status.is_current(*node) => texts::not_in_sync_yet(),
            None => return None,
        };
        Some(terms::replica_on(&node_reference(state, *node).name, &why))
    });
    causes.next().unwrap_or_else(texts::replica_has_no_server_yet)
}

fn warn_of_databases(state: &State, seen: &Seen, out: &mut Warnings) {
    let degraded = state.each::<Database>().filter(|(resource, database)| {
        let wanted = usize::from(database.members).min(state.nodes.len());
        let status = state.storage.databases.get(&resource.id);
        // Exclude databases that accept no writes, because they get a separate warning.
        state.takes_writes(resource.id)
            && status.is_some_and(|status| current_members(state, status) < wanted)
    });

    let degraded: Vec<&Resource> = degraded.map(|(resource, _)| resource).collect();
    let Some(first) = degraded.first() else { return };

    let naming = seen.naming();
    let first = naming.argument(&first.name, first.id);
    let names: Vec<String> = degraded.iter().map(|database| naming.of(&database.name, database.id)).collect();
    let count = plural(names.len() as u64, Noun::Database);
    let message = texts::on_fewer_servers_than_wanted(&count, &named(&names));
    let remedy = texts::keep_other_servers_running_fix().colon(&format!("scpctl db explain {first}"));
    out.add("database_under_replicated", message, remedy);
}
