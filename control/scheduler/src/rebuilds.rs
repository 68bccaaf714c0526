//! Limits concurrent rebuilds of replicas and database members. A server's rebuilds share one bandwidth budget, so starting
//! all of them together would leave every volume without redundancy until the last one is complete.

use std::collections::BTreeMap;

use scp_model::{Command, NodeId, Subject, Timestamp, Unit, volume::Contents};

use crate::{
    Round,
    replicated::{Data, Replicated},
};

/// Maximum number of concurrent rebuilds with one server as the source or destination.
const REBUILDS_MAX: usize = 3;
/// For this long, a new volume or database gets its replicas without waiting for the rebuilds of others.
const NEW_MS: u64 = 60_000;
/// A rebuild that exceeds its expected duration by this much no longer counts, so a stuck one cannot block the others.
const OVERDUE_MS: u64 = 600_000;

/// Splits a plan into the commands to propose now, and the rebuilds that have to wait.
pub(crate) fn admit(round: &Round<'_>, commands: Vec<Command>) -> (Vec<Command>, Vec<Command>) {
    let mut counts: BTreeMap<NodeId, usize> = BTreeMap::new();
    commands.into_iter().partition(|command| {
        let Some(nodes) = source_and_destination(round, command) else { return true };
        let mut count = |node| *counts.entry(node).or_insert_with(|| rebuilds_on(round, node));
        let is_admitted = nodes.into_iter().all(|node| count(node) < REBUILDS_MAX);
        if is_admitted {
            nodes.into_iter().for_each(|node| *counts.entry(node).or_default() += 1);
        }
        is_admitted
    })
}

fn replicated<'a>(round: &Round<'a>, unit: Unit) -> Option<Replicated<'a>> {
    match (unit, unit.subject()) {
        (Unit::Replica(_) | Unit::Member(_), Subject::Resource(key)) => Replicated::find(round.state, key),
        _ => None,
    }
}

/// The two nodes of the rebuild that a command starts; `None` if it starts none.
fn source_and_destination(round: &Round<'_>, command: &Command) -> Option<[NodeId; 2]> {
    let (unit, destination) = match command {
        Command::AssignReplica(assign) if assign.wanted => (Unit::Replica(assign.volume), assign.node),
        Command::AssignMember(assign) if assign.wanted => (Unit::Member(assign.database), assign.node),
        _ => return None,
    };

    let data = replicated(round, unit)
        .filter(|replicated| round.view.now.since_ms(replicated.resource.created_at) >= NEW_MS)?
        .data;
    Some([source(round, data)?, destination])
}

fn source(round: &Round<'_>, data: Data<'_>) -> Option<NodeId> {
    match data {
        Data::Volume(_, status) if status.contents == Contents::Untouched => None,
        Data::Volume(_, status) => {
            let is_remote = |node: &NodeId| status.head.is_none_or(|head| head.node != *node);
            round.state.openable(status).min_by_key(is_remote)
        }
        Data::Database(_, status) => status.primary,
    }
}

fn rebuilds_on(round: &Round<'_>, node: NodeId) -> usize {
    let all = round.state.units_on(node).filter_map(|unit| replicated(round, unit));
    all.filter(|replicated| takes_part(round, replicated.data, node)).count()
}

/// Whether a node sends or receives this data in a rebuild or a resync.
fn takes_part(round: &Round<'_>, data: Data<'_>, node: NodeId) -> bool {
    let state = round.state;
    let Some(from) = source(round, data) else { return false };
    let is_active = |to: NodeId, since: Timestamp, size_mib: u64| {
        let expected_s =
            size_mib.saturating_mul(REBUILDS_MAX as u64) / u64::from(state.settings.background_mib_s.max(1));
        [from, to].contains(&node)
            && state.nodes.get(&to).is_some_and(|node| node.is_up())
            && round.view.now.since_ms(since.plus_ms(OVERDUE_MS)) / 1000 <= expected_s
    };

    match data {
        Data::Volume(volume, status) => status.replicas.iter().any(|(to, replica)| {
            !replica.is_in_sync
                && state.is_there(*to, replica)
                && is_active(*to, replica.since, volume.size_mib)
        }),
        Data::Database(database, status) => status.members.iter().any(|(to, member)| {
            *to != from && !member.is_confirmed && is_active(*to, member.since, database.resources.disk_mib)
        }),
    }
}
