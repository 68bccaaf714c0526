//! Backup targets, the backups that are deleted, and those that outlast their object.

use std::collections::{BTreeMap, BTreeSet};

use scp_api_core::{
    authorize::{Action, Scope},
    view::project_reference,
};
use scp_model::{
    Digest, Name, Subject, Timestamp,
    backup::target::{BackupTarget, RepositoryKey},
};
use scp_state::State;

use super::{Effect, Object, Report, lifecycle::Existence, tables::rows};
use crate::{texts, view::backup_targets};

pub(super) fn report(out: &mut Report<'_>, differing: &BTreeSet<Subject>) {
    let before = out.before;
    let after = out.after;
    let changed = rows(&before.backups.repositories, &after.backups.repositories);
    let mut repositories: BTreeSet<RepositoryKey> = changed.map(|row| row.key.clone()).collect();

    for row in rows(&before.backups.targets, &after.backups.targets) {
        let title = texts::titled_backup_target(row.key);
        let target = out.city_object("backup_target", row.key.to_string(), title, Action::BackupManage);
        out.add_row(&target, row.old, row.new);

        if row.old.is_some_and(|old| !old.settings.is_paused)
            && row.new.is_none_or(|new| new.settings.is_paused)
        {
            out.add(Effect::Interrupts, &target, texts::would_end_backups(&target));
        }
        if let (Some(old), None) = (row.old, row.new) {
            report_removal(out, &target, row.key, old);
        }
        // A shorter retention deletes backups, although no repository has changed yet.
        repositories.extend(before.repositories_of(row.key));
    }

    for name in after.backups.targets.keys() {
        if is_shared(before, name) && !is_shared(after, name) {
            let title = texts::titled_backup_target(name);
            let target = out.city_object("backup_target", name.to_string(), title, Action::BackupManage);
            out.add(Effect::Replaces, &target, texts::would_take_over(&target));
            repositories.extend(before.repositories_of(name));
        }
    }

    // The removal of a target leaves its files where they are.
    for key in repositories.iter().filter(|key| after.backups.targets.contains_key(&key.target)) {
        report_deleted(out, key);
    }

    for &subject in differing {
        if Existence::of(after, subject) != Existence::Live
            && Existence::of(before, subject) != Existence::of(after, subject)
        {
            report_kept(out, subject);
        }
    }
}

/// Whether the city has to assume that another one uses a target.
fn is_shared(state: &State, target: &Name) -> bool {
    state.awaits_takeover(target) || state.other_lines(target).any(|(_, line)| !line.is_dead)
}

fn report_removal(out: &mut Report<'_>, target: &Object, name: &Name, old: &BackupTarget) {
    out.add(Effect::Keeps, target, texts::would_leave_backups(target));

    let shown = backup_targets::target(out.before, name, old, out.call.names(), out.after.time);
    for loss in &shown.removal_losses {
        out.add(Effect::Replaces, target, texts::after_removal(loss));
    }
    if shown.deleting > 0 {
        out.add(Effect::Keeps, target, texts::backups_still_being_deleted_stay());
    }
}

/// The backups in a repository that are not about to be deleted.
fn retained(state: &State, key: &RepositoryKey, now: Timestamp) -> BTreeSet<Digest> {
    let Some(repository) = state.backups.repositories.get(key) else { return BTreeSet::new() };
    let expiring: BTreeSet<Digest> = state.expiring_backups(key, now).into_iter().collect();
    let is_forgotten =
        |item: Subject| repository.objects.get(&item).is_some_and(|status| status.is_forgotten);

    let entries = repository.catalog.values().filter(|entry| !is_forgotten(entry.backup.item.subject));
    entries.map(|entry| entry.snapshot).filter(|snapshot| !expiring.contains(snapshot)).collect()
}

fn report_deleted(out: &mut Report<'_>, key: &RepositoryKey) {
    let before = out.before;
    let after = out.after;
    let Some(repository) = before.backups.repositories.get(key) else { return };
    let old = retained(before, key, after.time);
    let new = retained(after, key, after.time);

    let mut counts = BTreeMap::new();
    for entry in old.difference(&new).filter_map(|snapshot| repository.catalog.get(snapshot)) {
        let item = &entry.backup.item;
        counts.entry(item.subject).or_insert((item, 0_usize)).1 += 1;
    }

    let is_readable = match key.project {
        Some(project) => out.call.allowed(Action::ResourceRead, Scope::Project(project)),
        None => out.call.allowed(Action::BackupManage, Scope::City),
    };
    for (item, count) in counts.into_values() {
        let backups = Object {
            kind: "backup",
            id: item.subject.id(),
            name: item.name.to_string(),
            project: key.project.map(|project| project_reference(before, project)),
            title: scp_state::titled(item.kind.word(), &item.name),
            is_readable,
        };
        out.add(Effect::Deletes, &backups, texts::would_delete_backups(&backups, &key.target, &count));
    }
}

fn report_kept(out: &mut Report<'_>, subject: Subject) {
    let after = out.after;
    let Some(project) = out.before.project_of(subject) else { return };
    for (key, repository) in after.backups.of_project(project) {
        let status = repository.objects.get(&subject);
        if status.is_some_and(|status| status.saved_at.is_some() && !status.is_forgotten) {
            let object = out.object(subject);
            out.add(Effect::Keeps, &object, texts::would_keep_backups(&object, &key.target));
        }
    }
}
