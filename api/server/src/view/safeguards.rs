//! Permanent `status` notices about data without a backup outside the servers, and about a city without an alert address.

use std::collections::BTreeSet;

use scp_api_core::probes::{Outcomes, plan};
use scp_backend::probe::{FolderPlace, Outcome};
use scp_model::{
    Kind, ProjectId, ResourceId, Subject, Text, Timestamp,
    backup::{schedule::BackupSchedule, target::TargetProtection},
    resource::Resource,
};
use scp_state::State;

use super::{
    status::Seen,
    warnings::{Noun, named, plural},
};
use crate::texts;

/// The volumes, shares and databases that would be lost with the city's servers.
pub(crate) fn without_outside_backup(
    state: &State,
    folders: &Outcomes,
    now: Timestamp,
    is_visible: impl Fn(Option<ProjectId>) -> bool,
) -> Vec<scp_model::ResourceKey> {
    let mut saved: BTreeSet<ResourceId> = BTreeSet::new();
    for (_, schedule) in
        state.each::<BackupSchedule>().filter(|(_, schedule)| is_outside(state, schedule, folders))
    {
        saved.extend(schedule.volumes.iter().filter(|(_, backups)| backups.last.is_some()).map(|(id, _)| id));
    }

    saved.extend(in_targets(state, now));
    let volumes = state
        .resources_of(Kind::Volume)
        .filter(|resource| state.is_written(resource.id) && !saved.contains(&resource.id));
    let data =
        volumes.chain(state.resources_of(Kind::Database).filter(|resource| !saved.contains(&resource.id)));
    data.filter(|resource| is_visible(resource.project) && !is_in_vault(state, resource, now))
        .map(Resource::key)
        .collect()
}

/// Whether a schedule's backup folder is on storage outside the servers. It is not if any server has the
/// repository on its own disk, as happens when a NAS that other servers have mounted is not mounted there.
fn is_outside(state: &State, schedule: &BackupSchedule, folders: &Outcomes) -> bool {
    let probes = plan::folder(state, schedule);
    let is_found = |place| probes.iter().any(|probe| folders.get(probe) == Some(&Outcome::Folder(place)));
    is_found(FolderPlace::Outside) && !is_found(FolderPlace::OwnDisk)
}

/// The resources that have a backup in a target outside the servers, and are still backed up there.
fn in_targets(state: &State, now: Timestamp) -> impl Iterator<Item = ResourceId> {
    let outside = state.backups.repositories.iter().filter(move |(key, _)| {
        let protection = state.backups.targets.get(&key.target).map(|target| &target.access.protection);
        !matches!(protection, Some(TargetProtection::OwnDisk { .. }))
            && state.bars_from_target(key, now).is_none()
            && state.old_key_hold(&key.target).is_none()
    });

    let objects = outside
        .flat_map(|(_, repository)| repository.catalog.values())
        .flat_map(|entry| entry.backup.objects());
    objects.filter_map(|object| if let Subject::Resource(key) = object.subject { Some(key.id) } else { None })
}

/// Whether a vault that has no target yet has a backup of release 0.3.
fn is_in_vault(state: &State, resource: &Resource, now: Timestamp) -> bool {
    state.residency.vaults.iter().any(|(partner, vault)| {
        state.target_in(partner).is_none()
            && vault.complete_at.is_some_and(|at| at >= resource.created_at)
            && state.bars_from_vault(partner, Subject::Resource(resource.key()), now).is_none()
    })
}

pub(super) fn has_alert_address(state: &State) -> bool {
    state.resources_of(Kind::Alert).any(|alert| alert.project.is_none())
}

pub(super) fn notes(state: &State, seen: &Seen) -> Vec<Text> {
    let remedy = if state.backups.targets.is_empty() {
        texts::back_up_everything_to_nas().colon(&"scpctl backup target add --help")
    } else {
        texts::see_targets().colon(&"scpctl backup target list")
    };

    let backup_note = |kind: Kind, noun: Noun| {
        let keys = seen.without_outside_backup.iter().filter(|key| key.kind == kind);
        let names: Vec<String> = keys.filter_map(|key| seen.name_of(state.resources.get(key)?)).collect();
        let count = plural(names.len() as u64, noun);
        if names.is_empty() {
            None
        } else {
            Some(texts::no_backup_outside_servers_known(&count, &named(&names), &remedy))
        }
    };

    let alerts = texts::no_alert_address_set_so().colon(&"scpctl alert add --help");
    let notes = [
        backup_note(Kind::Volume, Noun::Volume),
        backup_note(Kind::Database, Noun::Database),
        (seen.nodes_shown() && !has_alert_address(state)).then_some(alerts),
    ];
    notes.into_iter().flatten().collect()
}
