//! API views of backups in partner cities, and the warnings about them.

mod status;

use std::collections::BTreeSet;

use scp_api_core::view::{Names, node_reference, project_reference};
use scp_backend::vault::{Listing, Record, STATE, StoredBackup};
use scp_model::{
    Kind, Name, ResourceId, ResourceKey, Subject, Timestamp,
    backup::vault::{HostedVault, Vault, VaultFailure, VaultRun},
    compliance::outside::{CopyContent, CopyPlace},
    resource::Spec,
    texts as terms,
};
use scp_state::State;

use self::status::Status;
use super::warnings::{Noun, Warnings, named, plural};
use crate::{texts, v1};

pub(crate) fn vault(state: &State, partner: &Name, vault: &Vault, now: Timestamp) -> v1::Vault {
    let left_out = state.left_out_of_vault(partner, now).into_iter();
    let status = Status::of(state, partner, vault, now);
    v1::Vault {
        partner: partner.to_string(),
        every_s: state
            .target_in(partner)
            .map_or(vault.settings.every_s, |(_, target)| target.settings.every_s),
        keep_s: vault.settings.keep_s,
        classes: vault.settings.classes.iter().map(ToString::to_string).collect(),
        backup_due: status.is_running,
        backup_requested: status.is_requested,
        restore_due: vault.restore_request.is_some(),
        complete_at: status.complete_at.map(Into::into),
        left_out: left_out
            .map(|(project, why)| v1::LeftOutProject { project: project_reference(state, project), why })
            .collect(),
        last_backup: status.last_run,
        last_restore: vault.last_restore.as_ref().map(|restore| run(state, restore)),
    }
}

fn run(state: &State, run: &VaultRun) -> v1::VaultRun {
    v1::VaultRun {
        started_at: run.started_at.into(),
        ended_at: run.ended_at.into(),
        objects: run.objects,
        bytes: run.bytes,
        failed: run.failed,
        failures: run.failures.iter().map(|failed| failure(state, failed)).collect(),
    }
}

fn failure(state: &State, VaultFailure { subject, why }: &VaultFailure) -> String {
    match subject {
        None => why.clone(),
        Some(Subject::City) => texts::city_state().colon(&why).into(),
        Some(subject) => {
            let project = state.project_of(*subject).map(|project| project_reference(state, project).name);
            let title = state.title(*subject);
            let object = match project {
                Some(project) => format!("{title} of {project}"),
                None => title,
            };
            terms::explanation(&object, why).into()
        }
    }
}

pub(crate) fn hosted(state: &State, city: &Name, vault: &HostedVault, now: Timestamp) -> v1::HostedVault {
    v1::HostedVault {
        city: city.to_string(),
        node: node_reference(state, vault.node),
        quota_bytes: vault.quota_bytes,
        max_keep_s: vault.keep_s_max,
        in_force: state.vault_treaty(city, now).is_ok_and(|(_, treaty)| treaty.city == vault.city),
    }
}

/// Describes a backup in a backup target in the format of a vault's listing.
pub(crate) fn stored(object: ResourceId, at: Timestamp, keep_ms: u64, count: usize) -> StoredBackup {
    StoredBackup {
        record: Record { until: at.plus_ms(keep_ms), object, at, pieces: 0 },
        stored_at: at,
        count: count as u64,
    }
}

/// The newest backup of the state and of each volume and database in a partner's target.
pub(crate) fn in_target(state: &State, partner: &Name, to: Option<Timestamp>) -> Vec<StoredBackup> {
    let Some((name, target)) = state.target_in(partner) else { return Vec::new() };
    let keep_ms = target.settings.retention.span_ms();
    let mut backups = Vec::new();
    for key in state.repositories_of(name) {
        let Some(history) = state.backup_history(&key) else { continue };
        for object in history.objects() {
            let id = match object.subject {
                Subject::City => STATE,
                Subject::Resource(ResourceKey { kind: Kind::Volume | Kind::Database, id }) => id,
                _ => continue,
            };
            let mut entries = history.intact(object.subject);
            entries.retain(|entry| to.is_none_or(|to| entry.backup.at <= to));
            if let Some(newest) = entries.last() {
                backups.push(stored(id, newest.backup.at, keep_ms, entries.len()));
            }
        }
    }

    backups
}

/// Merges the backups from a backup target into a vault's listing. They are newer than the vault's own
/// backups, so they become each object's newest entry.
pub(crate) fn merge(listing: &mut Listing, newer: Vec<StoredBackup>) {
    for backup in newer {
        match listing.newest.iter_mut().find(|stored| stored.record.object == backup.record.object) {
            Some(known) => *known = StoredBackup { count: known.count + backup.count, ..backup },
            None => listing.newest.push(backup),
        }
    }
}

/// Builds the view of a vault's contents. `owner` is this city's state if the backups are its own, and `None`
/// if they are a partner's.
pub(crate) fn contents(owner: Option<&State>, listing: &Listing) -> v1::VaultContents {
    let backup = |&StoredBackup { record, stored_at, count }: &StoredBackup| {
        let find = |kind| owner?.resources.get(&ResourceKey { kind, id: record.object });
        let resource = find(Kind::Volume).or_else(|| find(Kind::Database));
        let kind = match resource.map(|resource| &resource.spec) {
            None if record.object == STATE => v1::VaultBackupKind::State,
            None => v1::VaultBackupKind::Data,
            Some(Spec::Volume(volume)) if volume.share.is_some() => v1::VaultBackupKind::Share,
            Some(spec) => spec.kind().word().into(),
        };

        v1::VaultBackup {
            kind,
            id: record.object.to_string(),
            name: resource.map(|resource| resource.name.to_string()),
            project: owner
                .zip(resource.and_then(|resource| resource.project))
                .map(|(state, id)| project_reference(state, id)),
            at: record.at.into(),
            stored_at: stored_at.into(),
            until: record.until.into(),
            count,
        }
    };

    let backups = listing.newest.iter().map(backup).collect();
    v1::VaultContents { used_bytes: listing.used_bytes, quota_bytes: listing.quota_bytes, backups }
}

pub(super) fn warn(state: &State, now: Timestamp, names: Names, out: &mut Warnings) {
    for (partner, vault) in &state.residency.vaults {
        let status = Status::of(state, partner, vault, now);
        let since = status
            .complete_at
            .map_or_else(texts::there_no_complete_one_yet, |at| texts::last_complete_one_from(&v1::Time(at)));

        let remedy = texts::fix_then().colon(&format!("scpctl backup vault run {partner} --wait"));
        // A rebuilt city makes no backup until its data is recovered, and has its own warning of that.
        let lineage = &state.backups.lineage;
        let awaits_recovery = lineage.recovery.is_some() || lineage.is_rehearsal;
        if !awaits_recovery
            && let Some(last) = &status.last_run
            && let Some(first) = last.failures.first()
        {
            let why = match names {
                Names::Told => first.clone(),
                Names::Withheld => plural(last.failed, Noun::Failure).into(),
            };
            let message = texts::backup_in_failed(&partner, &since, &why);
            let warning =
                out.add("partner_backup_failed", message, remedy).about(partner).since(Some(last.ended_at.0));

            // The failure is critical if the partner city has no backup target for us yet, because the
            // vault's backups from release 0.3 expire and nothing replaces them.
            if vault.complete_at.is_some() && state.target_in(partner).is_none() {
                warning.critical();
            }
        } else if status.is_overdue {
            let message = texts::backup_in_overdue(&partner, &since);
            out.add(
                "partner_backup_overdue",
                message,
                texts::see_progress().colon(&"scpctl backup vault list"),
            )
            .about(partner);
        }

        warn_of_dropped(state, partner, now, names, out);
    }

    for (city, vault) in &state.residency.hosted_vaults {
        if !state.nodes.contains_key(&vault.node) && state.vault_treaty(city, now).is_ok() {
            let message = texts::backups_were_on_server_removed(&city);
            let remedy = texts::inform_city_start_new_vault()
                .colon(&format!("scpctl backup vault host {city} --quota SIZE"));
            out.add("hosted_vault_lost", message, remedy).about(city);
        }
    }
}

/// Warns of projects that have been backed up in the partner city but whose data is not allowed there any
/// more, for example because a legal basis has ended.
fn warn_of_dropped(state: &State, partner: &Name, now: Timestamp, names: Names, out: &mut Warnings) {
    if state.vault_treaty(partner, now).is_err() {
        return;
    }

    let sent = state.outside_copies().filter_map(|(_, copy)| match (copy.content, &copy.place) {
        (CopyContent::Object(Subject::Project(id)), CopyPlace::Vault { name, .. }) if name == partner => {
            Some(id)
        }
        _ => None,
    });

    let target = state.target_in(partner).map(|(name, _)| name);
    let saved = state.backups.repositories.iter().filter_map(|(key, repository)| {
        if Some(&key.target) == target && !repository.catalog.is_empty() { key.project } else { None }
    });
    let dropped: BTreeSet<_> = sent
        .chain(saved)
        .filter(|id| {
            !state.is_being_erased(*id)
                && state.bars_from_vault(partner, Subject::Project(*id), now).is_some()
        })
        .filter_map(|id| state.tenancy.projects.get(&id))
        .map(|project| names.of(&project.name, project.id))
        .collect();

    if !dropped.is_empty() {
        let projects = named(&Vec::from_iter(dropped));
        let message = texts::these_projects_no_longer_backed(&partner, &projects);
        out.add("partner_backup_stopped", message, terms::see_why().colon(&"scpctl backup vault list"))
            .about(partner);
    }
}
