//! Views of encryption at rest.

use std::collections::BTreeMap;

use scp_api_core::view::node_reference;
use scp_backend::{Contact, KeyStanding, Standing, UNLOCK_SERVICE};
use scp_model::{
    Kind, NodeId, ResourceId, Text,
    database::{Database, Encryption},
    image::Visibility,
    resource::Of,
    volume::{Contents, Flattening, Mark, Replica, ReplicaFormat, Volume, VolumeStatus},
};
use scp_state::State;

use super::{
    status::Seen,
    warnings::{Warnings, named},
};
use crate::{
    input::recovery_code::key_text,
    texts,
    v1::{self, EncryptionState},
};

pub(crate) fn of_volume(state: &State, id: ResourceId, volume: &Volume) -> EncryptionState {
    match volume.is_encrypted {
        false => EncryptionState::Unencrypted,
        true if volume.flattening == Flattening::InProgress => EncryptionState::Converting,
        true if state.storage.volumes.get(&id).is_none_or(has_only_encrypted_replicas) => {
            EncryptionState::Encrypted
        }
        true => EncryptionState::Converting,
    }
}

/// Whether all of a volume's replicas are encrypted. A replica that has not reported its format is either new, and so
/// encrypted, or left from release 0.2. It counts as new if the volume has no data yet. It also does if an older
/// replica is encrypted, because a conversion to encryption starts only while all replicas are up.
fn has_only_encrypted_replicas(status: &VolumeStatus) -> bool {
    let is_encrypted = |replica: &Replica| replica.storage.format == Some(ReplicaFormat::Encrypted);
    let is_empty = status.contents == Contents::Untouched
        || (status.opened_as == Some(Contents::Untouched) && status.mark == Mark::EMPTY);
    status.replicas.values().all(|replica| match replica.storage.format {
        Some(_) => is_encrypted(replica),
        None => {
            is_empty
                || status.replicas.values().any(|other| other.epoch < replica.epoch && is_encrypted(other))
        }
    })
}

pub(crate) fn of_database(state: &State, id: ResourceId, database: &Database) -> EncryptionState {
    let mut members = state.storage.databases.get(&id).into_iter().flat_map(|status| status.members.values());
    match database.encryption.is_on() {
        false => EncryptionState::Unencrypted,
        // The conversion is incomplete until the database's secret has been encrypted with the project's key.
        true if database.encryption == Encryption::Converted => EncryptionState::Converting,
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

/// Counts the encrypted volumes that still read unmodified blocks from a private image that is not encrypted.
fn on_private_images(state: &State) -> usize {
    if state.level >= scp_model::Level::FIFTH {
        return 0;
    }

    let volumes = state
        .resources_and_trash_of(Kind::Volume)
        .filter(|resource| Volume::of(&resource.spec).is_some_and(|volume| volume.is_encrypted));
    let images = volumes.filter_map(|volume| state.compute.images.get(&state.base_image_of(volume.id)?));
    images.filter(|image| image.visibility == Visibility::Private).count()
}

pub(crate) fn of_city(state: &State, answers: &BTreeMap<NodeId, KeyStanding>) -> v1::Encryption {
    let dealing = state.keys.dealing.as_ref();
    let in_force = dealing.map(|dealing| dealing.recovery_key);
    let holders = dealing.into_iter().flat_map(|dealing| dealing.holders.keys());
    let servers = state.nodes.keys().map(|node| v1::EncryptionServer {
        node: node_reference(state, *node),
        holds_share: dealing.is_some_and(|dealing| dealing.holders.contains_key(node)),
        share_fault: answers.get(node).and_then(|answer| answer.share_fault.clone()),
        unlocked: answers.get(node).map(|answer| dealing.is_some() && !answer.is_locked),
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
        volumes_on_private_images: on_private_images(state) as u64,
        databases: counts(state, of_database),
    }
}

/// Returns the `status` notice for a city with unencrypted data, which a lost or stolen disk would reveal.
pub(super) fn note(state: &State) -> Option<Text> {
    let has_data =
        [Kind::Volume, Kind::Database].into_iter().any(|kind| state.resources_of(kind).next().is_some());
    if !has_data {
        return None;
    }
    let Some(dealing) = &state.keys.dealing else {
        return Some(texts::data_not_encrypted_at_rest().colon(&"scpctl encryption enable"));
    };

    let is_plain = state.each::<Volume>().any(|(_, volume)| !volume.is_encrypted)
        || state.each::<Database>().any(|(_, database)| !database.encryption.is_on());
    let holders_up = state.nodes_up().filter(|node| dealing.holders.contains_key(&node.id)).count();
    let note = if holders_up < usize::from(dealing.threshold) {
        texts::after_restart_city_would_need()
    } else if dealing.threshold == 1 {
        texts::with_fewer_than_three_servers()
    } else if dealing.holders.keys().any(|node| !state.nodes.contains_key(node)) {
        texts::removed_server_still_has_valid()
    } else if is_plain {
        texts::some_volumes_or_databases_not()
    } else if on_private_images(state) > 0 {
        texts::some_volumes_began_as_private()
    } else {
        return None;
    };
    Some(note.colon(&"scpctl encryption show"))
}

/// Warns of a node that lacks the city's secret, or cannot use its share of the secret.
pub(super) fn warn(state: &State, seen: &Seen, node: &str, standing: &Standing, out: &mut Warnings) {
    let service = standing.failing_services.iter().find(|service| service.name == UNLOCK_SERVICE);
    // Warn that a node is still unlocking the city's secret only if some project has a key. Until then,
    // nothing needs that secret.
    if service.is_some() || (standing.keys.is_locked && !state.keys.projects.is_empty()) {
        let why = service
            .and_then(|service| service.error.as_deref())
            .map_or_else(texts::asking_others_for_their_shares, Text::from);
        let message = texts::locked_so_encrypted_volumes_shares(&node, &why);
        let added = out.add("locked", message, how_to_unlock(state, seen, node)).about(node);
        if service.is_some() {
            added.failure(format!("{node} is locked"));
        }
    }

    if let Some(fault) = &standing.keys.share_fault {
        let message = texts::share_city_secret_on_does(&node, &fault);
        let remedy = texts::check_system_disk_gets_new(&node).colon(&"scpctl encryption show");
        out.add("key_share_unusable", message, remedy).about(node);
    }
}

fn how_to_unlock(state: &State, seen: &Seen, node: &str) -> Text {
    let with_code = texts::enter_recovery_code_on_as(&node).colon(&"scpctl encryption unlock");
    let Some(dealing) = &state.keys.dealing else { return texts::if_persists(&with_code) };
    let holders = dealing.holders.keys().filter_map(|holder| state.nodes.get(holder));

    let mut absent = Vec::new();
    let mut intact = 0;
    for holder in holders {
        match seen.contacts.get(&holder.id) {
            Some(Contact::Answers(Some(standing))) if standing.keys.share_fault.is_some() => {}
            Some(Contact::Answers(_)) => intact += 1,
            Some(Contact::Silent(_)) | None => absent.push(holder.profile.name.to_string()),
        }
    }

    let is_unlocked =
        |contact: &Contact| matches!(contact, Contact::Answers(Some(contact)) if !contact.keys.is_locked);
    let needed = usize::from(dealing.threshold);
    absent.sort();

    if intact >= needed || seen.contacts.values().any(is_unlocked) {
        texts::wait_unlocks_as_soon_as(&with_code)
    } else if intact + absent.len() >= needed {
        texts::start_if_not_possible(&named(&absent), &with_code)
    } else {
        texts::too_few_intact_shares_left(&with_code)
    }
}
