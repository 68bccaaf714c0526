//! Views of encryption at rest.

use std::collections::BTreeMap;

use scp_model::{
    Kind, NodeId, ResourceId,
    database::Database,
    resource::Of,
    volume::{ReplicaFormat, Volume},
};
use scp_state::State;

use super::{node_reference, warnings::Warnings};
use crate::{
    cluster::ServiceHealth,
    input::recovery_code::key_text,
    v1::{self, EncryptionState},
};

pub(crate) fn of_volume(state: &State, id: ResourceId, volume: &Volume) -> EncryptionState {
    let mut replicas = state.storage.volumes.get(&id).into_iter().flat_map(|status| status.replicas.values());
    match volume.is_encrypted {
        false => EncryptionState::Unencrypted,
        true if replicas.all(|it| it.storage.format == Some(ReplicaFormat::Encrypted)) => {
            EncryptionState::Encrypted
        }
        true => EncryptionState::Converting,
    }
}

pub(crate) fn of_database(state: &State, id: ResourceId, database: &Database) -> EncryptionState {
    let mut members = state.storage.databases.get(&id).into_iter().flat_map(|status| status.members.values());
    match database.encryption.is_on() {
        false => EncryptionState::Unencrypted,
        true if members.all(|member| member.is_encrypted) => EncryptionState::Encrypted,
        true => EncryptionState::Converting,
    }
}

fn counts<T: Of>(state: &State, of: fn(&State, ResourceId, &T) -> EncryptionState) -> v1::EncryptionCounts {
    let mut counts = v1::EncryptionCounts::default();
    for resource in state.resources_and_trash_of(T::KIND) {
        match T::of(&resource.spec).map(|spec| of(state, resource.id, spec)) {
            Some(EncryptionState::Encrypted) => counts.encrypted += 1,
            Some(EncryptionState::Converting) => counts.converting += 1,
            Some(EncryptionState::Unencrypted) | None => counts.unencrypted += 1,
        }
    }
    counts
}

/// `unlocked` has the nodes that answered.
pub(crate) fn of_city(state: &State, unlocked: &BTreeMap<NodeId, bool>) -> v1::Encryption {
    let dealing = state.keys.dealing.as_ref();
    let in_force = dealing.map(|dealing| dealing.recovery_key);
    let holders = dealing.into_iter().flat_map(|dealing| dealing.holders.keys());
    let servers = state.nodes.keys().map(|node| v1::EncryptionServer {
        node: node_reference(state, *node),
        holds_share: dealing.is_some_and(|dealing| dealing.holders.contains_key(node)),
        unlocked: unlocked.get(node).copied(),
    });
    v1::Encryption {
        enabled: state.keys.is_enabled(),
        recovery_key: in_force.map(key_text),
        pending_recovery_key: state.keys.recovery_key.filter(|key| Some(*key) != in_force).map(key_text),
        generation: dealing.map_or(0, |dealing| dealing.generation),
        threshold: dealing.map_or(0, |dealing| dealing.threshold),
        shares_outside: holders.filter(|node| !state.nodes.contains_key(*node)).count() as u64,
        servers: servers.collect(),
        volumes: counts(state, of_volume),
        databases: counts(state, of_database),
    }
}

/// What `status` says about a city with data whose disks are not safe to lose.
pub(super) fn note(state: &State) -> Option<&'static str> {
    [Kind::Volume, Kind::Database].into_iter().find_map(|kind| state.resources_of(kind).next())?;
    let Some(dealing) = &state.keys.dealing else {
        return Some(
            "data is not encrypted at rest until the city has a recovery code: scpctl encryption enable",
        );
    };
    let is_plain = state.each::<Volume>().any(|(_, volume)| !volume.is_encrypted)
        || state.each::<Database>().any(|(_, database)| !database.encryption.is_on());
    let holders_up = state.nodes_up().filter(|node| dealing.holders.contains_key(&node.id)).count();
    if holders_up < usize::from(dealing.threshold) {
        Some(
            "after a restart the city would need its recovery code, because too few servers with a share are up. Start or remove the others: scpctl encryption show",
        )
    } else if dealing.threshold == 1 {
        Some(
            "with fewer than three servers, encryption does not protect a stolen system disk: scpctl encryption show",
        )
    } else if dealing.holders.keys().any(|node| !state.nodes.contains_key(node)) {
        Some("a removed server still has a valid share of the city's secret: scpctl encryption show")
    } else {
        is_plain.then_some("some volumes or databases are not encrypted: scpctl encryption show")
    }
}

pub(super) fn locked(node: &str, service: &ServiceHealth, out: &mut Warnings) {
    let why = service.error.as_deref().unwrap_or_default();
    let message = format!("{node} is locked, so encrypted volumes and databases do not start there: {why}");
    let remedy =
        format!("Start the other servers. If they are lost, on {node}, as root: scpctl encryption unlock");
    out.add("locked", message, remedy).about(node).failure(format!("{node} is locked"));
}
