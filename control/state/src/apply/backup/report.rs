//! Nodes' reports about [backup targets](scp_model::backup::target). None causes an event.
//!
//! # Guarantees
//! - A claim lists the repository as an outside copy, and succeeds only if the residency rules allow it at that place in the log.
//! - No snapshot expires between the start and the end of a restore from its target.

use std::{collections::BTreeSet, sync::Arc};

use scp_model::{
    Digest, NodeId, Subject, Timestamp, UserId,
    backup::target::{
        AttemptFailure, BackupTicket, CatalogEntry, MINUTE_MS, ReportTarget, RepositoryKey, RepositoryReport,
        RepositoryTask, RestoreProof, TargetFault, TargetFaultKind, TargetReach, TargetReport,
    },
    compliance::{
        approval::AGREEMENTS,
        outside::{CopyContent, CopyPlace},
    },
    message,
};

use super::target::refuse;
use crate::{
    State,
    apply::{
        Change, Effect, Verdict,
        check::{clipped, coded_bytes_within},
    },
    backup_targets::Repository,
    limits::{CODES_BYTES_MAX, MESSAGE_BYTES_MAX},
};

/// Size limit of a catalog entry, which must fit in one row of a snapshot of the state.
const ENTRY_BYTES_MAX: usize = 512 << 10;
/// Maximum number of broken snapshots, limited because a repository's status must fit in one row of a
/// snapshot of the state.
const BROKEN_MAX: usize = 10_000;

impl Effect for ReportTarget {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let now = change.now();
        let nodes = change.state.nodes.clone();
        let target = change.state.target_mut(&self.target)?;
        if target.access.identity != self.identity {
            return Err(message::other_target_there(&self.target).stale());
        }

        match &self.report {
            TargetReport::Reach(fault) => {
                let fault = fault.as_ref().map(|fault| TargetFault {
                    kind: fault.kind,
                    why: clipped(&fault.why, MESSAGE_BYTES_MAX),
                    codes: fault.codes.within(CODES_BYTES_MAX),
                });
                let before =
                    target.reach.get(&self.node).filter(|reach| reach.fault.is_some() == fault.is_some());
                let since = before.map_or(now, |reach| reach.since);
                target.reach.retain(|node, _| nodes.contains_key(node));
                target.reach.insert(self.node, TargetReach { since, fault });
            }
            TargetReport::Protection(protection) => target.access.protection = protection.clone(),
            TargetReport::Locks(locks) => target.locks = *locks,
            TargetReport::OtherLines(found) => change.state.note_other_lines(&self.target, found),
            TargetReport::Repository(project, report) => {
                let key = RepositoryKey { target: self.target.clone(), project: *project };
                change.state.accepts_report(&key, self.node, report)?;
                change.record_report(&key, self.node, report);
            }
        }

        Ok(())
    }
}

fn next_failure(before: Option<&AttemptFailure>, why: &str, at: Timestamp) -> AttemptFailure {
    AttemptFailure {
        at,
        why: clipped(why, MESSAGE_BYTES_MAX),
        count: before.map_or(1, |failure| failure.count.saturating_add(1)),
    }
}

fn check_entry_size(entry: &CatalogEntry) -> Verdict {
    let size = scp_codec::to_payload(entry).map_or(usize::MAX, |payload| payload.len());
    coded_bytes_within("entry", size, ENTRY_BYTES_MAX)
}

impl State {
    /// Whether a snapshot belongs in a repository's catalog: it is of the repository's project, and was made
    /// by this city or by one from which this city was rebuilt.
    pub fn may_adopt(&self, key: &RepositoryKey, entry: &CatalogEntry) -> bool {
        let city = entry.backup.city;
        (self.city.as_ref().is_some_and(|own| own.id == city)
            || self.backups.lineage.ancestor(city).is_some())
            && entry.backup.project.as_ref().map(|(id, _)| *id) == key.project
    }

    fn accepts_report(&self, key: &RepositoryKey, node: NodeId, report: &RepositoryReport) -> Verdict {
        let is_current = match report {
            RepositoryReport::Claim => {
                refuse(self.sending_hold(key, self.time))?;
                self.backup_worker(key, self.time) == Some(node)
            }
            RepositoryReport::Saved { entry, .. } => {
                check_entry_size(entry)?;
                self.backups.repositories.contains_key(key) && self.may_adopt(key, entry)
            }
            RepositoryReport::Adopted(entries) => return entries.iter().try_for_each(check_entry_size),
            RepositoryReport::Wanted(_) => self.backups.repositories.contains_key(key),
            RepositoryReport::Discovered { .. } => self.may_discover(key),
            RepositoryReport::Expired(snapshots) => {
                let repository = self.backups.repositories.get(key);
                let are_broken =
                    repository.is_some_and(|repository| snapshots.iter().all(|id| repository.is_broken(id)));
                self.may_expire(key) || (are_broken && self.deletion_hold(&key.target).is_none())
            }
            RepositoryReport::Failed { .. }
            | RepositoryReport::Gone(_)
            | RepositoryReport::Maintained { .. }
            | RepositoryReport::Damage(_)
            | RepositoryReport::Broken(_)
            | RepositoryReport::Revived
            | RepositoryReport::Skipped { .. }
            | RepositoryReport::Removed { .. }
            | RepositoryReport::Proved { .. } => {
                self.backups.repositories.contains_key(key) || self.name_of(key.owner()).is_some()
            }
        };
        if is_current { Ok(()) } else { Err(message::repository_changed().stale()) }
    }

    /// The number of the outside copy that stands for a repository.
    pub fn copy_in_target(&self, key: &RepositoryKey) -> Option<u64> {
        let own = &self.backups.targets.get(&key.target)?.access.identity;
        let mut copies =
            self.outside_copies().filter(|(_, copy)| copy.content == CopyContent::Object(key.owner()));
        copies
            .find(|(_, copy)| matches!(&copy.place, CopyPlace::Target { identity, .. } if identity == own))
            .map(|(number, _)| number)
    }

    /// The repository that an outside copy stands for, if the city still maintains it.
    pub fn repository_of_copy(&self, number: u64) -> Option<&RepositoryKey> {
        let copy = self
            .residency
            .outside
            .get(&number)
            .filter(|copy| matches!(copy.place, CopyPlace::Target { .. }))?;

        let mut keys = self.backups.repositories.keys();
        keys.find(|key| {
            copy.content == CopyContent::Object(key.owner()) && self.copy_in_target(key) == Some(number)
        })
    }

    /// Restores the two-person rule of a project that was discovered in a backup target. Unknown approvers are dropped,
    /// because an administrator could create users with their ids. If too few enabled approvers remain, the rule is
    /// restored only later, with the project: it would otherwise block that restore and all new targets for a week.
    fn adopt_rule(&mut self, key: &RepositoryKey, approvers: Option<&BTreeSet<UserId>>) {
        let Some(mut approvers) = approvers.cloned() else { return };
        approvers.retain(|approver| self.tenancy.users.contains_key(approver));
        let enabled =
            approvers.iter().filter_map(|id| self.tenancy.users.get(id)).filter(|user| user.enabled);
        if enabled.count() >= AGREEMENTS {
            self.tenancy.approvers.entry(key.project).or_insert(approvers);
        }
    }

    fn list_repository(&mut self, key: &RepositoryKey, locked_until: Option<Timestamp>) {
        let Some(target) = self.backups.targets.get(&key.target) else { return };
        let identity = target.access.identity.clone();
        let country = target.settings.country;
        let place = CopyPlace::Target { name: key.target.clone(), identity, locked_until };
        match self.copy_in_target(key).and_then(|number| self.residency.outside.get_mut(&number)) {
            Some(copy) => copy.place = place,
            None => self.record_departure(key.owner(), place, country),
        }
    }

    fn record_backup(&self, repository: &mut Repository, ticket: Option<BackupTicket>, entry: &CatalogEntry) {
        let item = entry.backup.item.subject;
        let now = self.time;
        for object in entry.backup.objects() {
            let is_first = !repository.objects.contains_key(&object.subject);
            let status = repository.objects.entry(object.subject).or_default();
            if self.saved_object(object.subject).is_some() {
                status.deleted_at = None;
                status.is_forgotten = false;
            } else if is_first {
                // The object was deleted during its first backup.
                status.deleted_at = Some(now);
            }
        }

        repository.add(entry);
        let Some(ticket) = ticket else { return };

        // After the repository has lost data, an item's next backup uploads that data again if the item still
        // has it. That may repair broken snapshots, so check them again.
        if repository.objects.get(&item).is_some_and(|object| object.saved_at.is_none()) {
            repository.recheck_broken();
        }

        let status = repository.objects.entry(item).or_default();
        if ticket.rereads || status.reread_at == Timestamp(0) {
            status.reread_at = now;
        }

        if ticket.index >= status.due_from {
            status.due_from = 0;
        }
        status.saved_at = Some(now);
        status.failure = None;
        // For the backup of the city's state, record the Raft index at which it was scheduled (`ticket.index`). Other
        // nodes may have reported backups since, and the saved state does not include those.
        status.saved_index = if item == Subject::City { ticket.index } else { self.index };
        repository.attempted(item, ticket, now);
    }

    fn record_gone(&self, key: &RepositoryKey, repository: &mut Repository, snapshots: &[Digest]) {
        let Some(target) = self.backups.targets.get(&key.target) else { return };

        // A missing snapshot is not always a loss: the city that this one was rebuilt from may have expired
        // snapshots that the restored catalog still lists.
        let is_sole_writer =
            self.may_write_to(&key.target) && repository.status.done_at.contains_key(&RepositoryTask::Index);
        let mut vanished = 0;
        for snapshot in snapshots {
            repository.expired.remove(snapshot);
            if repository.is_broken(snapshot) {
                repository.recheck_broken();
                repository.status.broken.remove(snapshot);
            }

            let Some(entry) = repository.catalog.remove(snapshot) else { continue };
            let is_loss = is_sole_writer || self.backups.lineage.ancestor(entry.backup.city).is_none();
            if is_loss {
                vanished += 1;
            }

            let status = repository.objects.entry(entry.backup.item.subject).or_default();
            status.vanished_at = status.vanished_at.max(Some(entry.backup.at));
            repository.make_due(entry.backup.item.subject);
        }

        if vanished > 0 {
            repository.status.vanished = Some((self.time, vanished));
        }

        let mut faults = target.reach.values().filter_map(|reach| reach.fault.as_ref());
        if faults.any(|fault| fault.kind == TargetFaultKind::Full) {
            repository.status.done_at.remove(&RepositoryTask::Prune);
        }

        self.drop_unused_statuses(key, repository);
    }

    /// Drops the statuses of objects that exist neither in the city nor in a snapshot.
    fn drop_unused_statuses(&self, key: &RepositoryKey, repository: &mut Repository) {
        let saved: BTreeSet<Subject> = repository
            .catalog
            .values()
            .flat_map(|entry| entry.backup.objects())
            .map(|object| object.subject)
            .collect();
        let unused =
            repository.objects.keys().filter(|subject| !saved.contains(*subject) && **subject != key.owner());
        let unused: Vec<Subject> =
            unused.copied().filter(|subject| self.name_of(*subject).is_none()).collect();
        for subject in unused {
            repository.objects.remove(&subject);
        }
    }
}

impl Change<'_> {
    fn record_report(&mut self, key: &RepositoryKey, node: NodeId, report: &RepositoryReport) {
        let now = self.now();
        let index = self.index;
        let reporter = self.actor_name();

        let state = &mut *self.state;
        let mut repository = state.backups.repositories.get(key).cloned().unwrap_or_default();
        match report {
            RepositoryReport::Claim => {
                if repository.objects.is_empty() {
                    // A new repository has nothing to prune.
                    repository.maintained(RepositoryTask::Prune, None, now);
                }
                repository.status.worker = Some(node);
                repository.status.locked_until = None;
                state.list_repository(key, None);
            }
            RepositoryReport::Saved { ticket, entry } => state.record_backup(&mut repository, *ticket, entry),
            RepositoryReport::Failed { ticket, item, why } => {
                let status = repository.objects.entry(*item).or_default();
                status.failure = Some(next_failure(status.failure.as_ref(), why, now));
                if let Some(ticket) = ticket {
                    repository.attempted(*item, *ticket, now);
                }
            }
            RepositoryReport::Adopted(entries) => {
                for entry in entries {
                    if state.may_adopt(key, entry) {
                        repository.add(entry);
                    }
                }
                if repository.catalog.is_empty() {
                    return;
                }
                state.list_repository(key, None);
            }
            RepositoryReport::Discovered { sealed_password, approvers } => {
                repository.status.sealed_password = Some(sealed_password.clone());
                state.adopt_rule(key, approvers.as_ref());
            }
            RepositoryReport::Wanted(item) => repository.objects.entry(*item).or_default().due_from = index,
            RepositoryReport::Expired(snapshots) => repository.expire(snapshots),
            RepositoryReport::Gone(snapshots) => state.record_gone(key, &mut repository, snapshots),
            RepositoryReport::Maintained { task, failure } => {
                repository.maintained(*task, failure.as_deref(), now)
            }
            RepositoryReport::Damage(why) => repository.set_damage(why.as_deref(), now),
            RepositoryReport::Skipped { item, at } => {
                let status = repository.objects.entry(*item).or_default();
                status.vanished_at = status.vanished_at.max(Some(*at));
            }
            RepositoryReport::Broken(snapshots) => repository.set_broken(snapshots, now),
            RepositoryReport::Revived => repository.end_revival(),
            RepositoryReport::Removed { locked_until: None } => {
                if let Some(number) = state.copy_in_target(key) {
                    state.end_outside(number, Some(reporter));
                }
                return state.drop_repository(key);
            }
            RepositoryReport::Removed { locked_until } => {
                repository = Repository::default();
                repository.status.locked_until = *locked_until;
                repository.maintained(RepositoryTask::Remove, None, now);
                state.list_repository(key, *locked_until);
            }
            RepositoryReport::Proved { objects, duration_ms, failure } => {
                repository.record_proof(objects, *duration_ms, failure.as_deref(), now)
            }
        }

        state.backups.repositories.insert(key.clone(), repository);
        if let Some(project) = key.project {
            state.release_project_key(project);
        }
    }
}

impl Repository {
    fn add(&mut self, entry: &CatalogEntry) {
        if !self.expired.contains(&entry.snapshot) {
            for object in entry.backup.objects() {
                self.objects.entry(object.subject).or_default();
            }
            self.catalog.insert(entry.snapshot, Arc::new(entry.clone()));
        }
    }

    /// Records that the item's backup was attempted in the run scheduled for `ticket.turn`. A time in the
    /// future, which stems from before a clock correction, is ignored.
    fn attempted(&mut self, item: Subject, ticket: BackupTicket, now: Timestamp) {
        let status = self.objects.entry(item).or_default();
        if ticket.turn <= now.plus_ms(MINUTE_MS) {
            status.turn = status.turn.max(ticket.turn);
        }
    }

    fn maintained(&mut self, task: RepositoryTask, failure: Option<&str>, now: Timestamp) {
        let before = self.status.failures.remove(&task);
        if let Some(why) = failure {
            self.status.failures.insert(task, next_failure(before.as_ref(), why, now));
        } else {
            self.status.done_at.insert(task, now);
        }
    }

    fn record_proof(&mut self, objects: &[Subject], duration_ms: u64, failure: Option<&str>, now: Timestamp) {
        for object in objects {
            let Some(status) = self.objects.get_mut(object) else { continue };
            status.proof_failure = failure.map(|why| next_failure(status.proof_failure.as_ref(), why, now));
            if failure.is_none() {
                status.proof = Some(RestoreProof { at: now, duration_ms });
            }
        }
    }

    fn end_revival(&mut self) {
        self.status.awaits_revival = false;
        self.status.done_at.entry(RepositoryTask::Index).and_modify(|at| *at = Timestamp(0));
        self.recheck_broken();
    }

    fn make_due(&mut self, item: Subject) {
        let status = self.objects.entry(item).or_default();
        status.turn = Timestamp(0);
        status.saved_at = None;
    }

    fn set_damage(&mut self, why: Option<&str>, now: Timestamp) {
        let since = self.status.damage.as_ref().map_or(now, |(since, _)| *since);
        self.status.damage = why.map(|why| (since, clipped(why, MESSAGE_BYTES_MAX)));

        if why.is_some() {
            self.status.done_at.insert(RepositoryTask::Check, Timestamp(0));
            return;
        }

        let repaired = std::mem::take(&mut self.status.broken);
        if repaired.keys().any(|snapshot| !self.knows(snapshot)) {
            // Schedule a listing of the repository's snapshots (the `Index` task), so that the repaired
            // snapshots are added to the catalog.
            self.status.done_at.entry(RepositoryTask::Index).and_modify(|at| *at = Timestamp(0));
        }
    }

    fn set_broken(&mut self, snapshots: &[Digest], now: Timestamp) {
        if self.has_new_damage() {
            self.status.done_at.remove(&RepositoryTask::Check);
        }

        let before = std::mem::take(&mut self.status.broken);
        for snapshot in snapshots.iter().take(BROKEN_MAX) {
            let since = before.get(snapshot).copied();
            self.status.broken.insert(*snapshot, since.unwrap_or(now));
            let item = self.catalog.get(snapshot).map(|entry| entry.backup.item.subject);
            if since.is_none()
                && let Some(item) = item
            {
                self.make_due(item);
            }
        }
    }

    /// Schedules the repository's integrity check if any snapshot is broken.
    pub(super) fn recheck_broken(&mut self) {
        if !self.status.broken.is_empty() && !self.has_new_damage() {
            self.status.done_at.remove(&RepositoryTask::Check);
        }
    }

    pub(super) fn expire(&mut self, snapshots: &[Digest]) {
        for snapshot in snapshots {
            if self.catalog.remove(snapshot).is_some() || self.is_broken(snapshot) {
                self.expired.insert(*snapshot);
            }
        }
    }
}
