//! Decides which backups and which maintenance are due.
//!
//! A run has no record: an item is due until it has been attempted in the current turn. An item also *follows* others, and is
//! saved again after each of their backups: an application's databases and further shares follow its files, a project follows its
//! items, and the city follows everything. A [release](super::releases) makes its application's items due.

use std::collections::BTreeMap;

use scp_model::{
    Name, NodeId, ResourceId, Subject, Timestamp,
    backup::target::{
        AttemptFailure, BackupDescription, BackupTarget, BackupTicket, DAY_MS, HOUR_MS, MINUTE_MS,
        RepositoryKey, RepositoryTask, SavedKind, SavedStatus, TargetProtection, WEEK_MS,
    },
};

use super::Repository;
use crate::State;

/// A new object gets this long to receive its data before its first backup.
const SETTLE_MS: u64 = 3 * MINUTE_MS;
/// How long a backup to a target waits for a new database to complete its first full backup on the city's servers.
const FIRST_FULL_MS: u64 = 30 * MINUTE_MS;
/// How long after a push a share's backup waits for the rollout. One that lacks a server for some of its instances never ends.
const ROLLOUT_MS: u64 = HOUR_MS;
/// Maximum time by which slow backups of other items may delay the backup of the city's state.
const CITY_DELAY_MS: u64 = 2 * HOUR_MS;
/// Interval at which all data is reread, because the digests that detect changes are not cryptographic.
const REREAD_MS: u64 = 30 * DAY_MS;
/// Maximum number of snapshots in one database backup chain. They accumulate while nothing expires, and log
/// shipping stops at this limit.
const SHIPMENTS_MAX: usize = 1000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DueItem {
    pub item: Subject,
    pub ticket: BackupTicket,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ItemStanding {
    pub item: Subject,
    pub status: SavedStatus,
    /// The item needs a backup.
    pub is_pending: bool,
    /// The last requested run has yet to attempt the item.
    pub is_requested: bool,
    pub is_overdue: bool,
    /// Some node can save the item.
    pub has_worker: bool,
    /// Set if the backup can start now.
    ticket: Option<BackupTicket>,
}

/// The backup plan for one repository at one point in time.
struct Plan<'a> {
    state: &'a State,
    target: &'a BackupTarget,
    repository: Option<&'a Repository>,
    has_worker: bool,
    now: Timestamp,
}

impl Plan<'_> {
    /// The backup status of one item. `follows` is the Raft index of the newest backup among the items that
    /// must be saved before this one; the item is due again if its own backup is older.
    fn standing(&self, backup: &BackupDescription, follows: u64) -> ItemStanding {
        let Self { state, target, repository, has_worker, now } = *self;
        let item = backup.item.subject;
        let timetable = target.timetable();
        let turn = timetable.turn(now);
        let status =
            repository.and_then(|repository| repository.objects.get(&item)).cloned().unwrap_or_default();
        let created_at = state.creation_time(item);

        let mut creation_times = backup.objects().map(|object| state.creation_time(object.subject));
        let has_new_object = creation_times
            .any(|at| status.saved_at < Some(at) && now.since_ms(at) >= SETTLE_MS)
            && !state.is_untouched(item);
        let is_outdated = || {
            has_new_object || status.due_from > 0 || status.saved_index < follows || self.lacks_image(backup)
        };
        let is_pending =
            timetable.is_due(&status, created_at, now) || (status.failure.is_none() && is_outdated());

        let damaged_at =
            repository.and_then(|repository| repository.status.damage.as_ref()).map(|(since, _)| *since);
        let rereads = status.saved_at.is_some()
            && (now.since_ms(status.reread_at) >= REREAD_MS || Some(status.reread_at) < damaged_at);
        let mut needed = backup.parts.iter().flat_map(|part| &part.uses).chain([&item]);
        let is_ready = !needed.any(|needed| self.awaits_first_full(*needed)) && !self.awaits_rollout(backup);

        ItemStanding {
            item,
            is_pending,
            is_requested: status.has_missed(target.requested_at, created_at),
            is_overdue: timetable.is_overdue(&status, created_at.max(target.added_at), now),
            has_worker,
            ticket: (is_pending && is_ready).then_some(BackupTicket { turn, index: state.index, rereads }),
            status,
        }
    }

    /// Whether a project has an image that is in none of its backups. The city's next backup would then refer
    /// to a release whose package is not saved.
    fn lacks_image(&self, backup: &BackupDescription) -> bool {
        if backup.item.kind != SavedKind::Project {
            return false;
        }
        let entries = self.repository.into_iter().flat_map(|repository| repository.catalog.values());
        let saved: Vec<_> =
            entries.map(|entry| &entry.backup.images).filter(|digests| !digests.is_empty()).collect();
        backup.images.iter().any(|digest| !saved.iter().any(|digests| digests.contains(digest)))
    }

    /// Whether a share would be saved between two releases, with data that belongs to neither.
    fn awaits_rollout(&self, backup: &BackupDescription) -> bool {
        let apps = backup.releases.keys().filter_map(|app| self.state.app(*app));
        let mut releases = apps.filter(|app| app.status.is_migrating()).filter_map(|app| app.status.newest());
        backup.item.kind == SavedKind::Share
            && releases.any(|release| self.now.since_ms(release.created_at) < ROLLOUT_MS)
    }

    fn awaits_first_full(&self, subject: Subject) -> bool {
        let Subject::Resource(key) = subject else { return false };
        let status = self.state.storage.databases.get(&key.id);
        status.is_some_and(|status| {
            status.backup.full_at.0 == 0 && self.now.since_ms(status.since) < FIRST_FULL_MS
        })
    }

    /// The backup status of a project's items. An item waits only for items before it in the list, so there
    /// is no cycle.
    fn of_project(&self, items: &[BackupDescription], project: Subject) -> Vec<ItemStanding> {
        let mut follows = BTreeMap::<Subject, u64>::new();
        let mut all = Vec::new();
        for backup in items {
            let standing = self.standing(backup, follows.get(&backup.item.subject).copied().unwrap_or(0));
            // If this item is about to be saved, the items that must be saved after it become due too. A
            // retry may fail again, so in that case they become due only once it succeeds.
            let is_imminent = standing.ticket.is_some() && standing.status.failure.is_none();
            let index = if is_imminent { u64::MAX } else { standing.status.saved_index };
            for follower in backup.parts.iter().flat_map(|part| &part.uses).chain([&project]) {
                let known = follows.entry(*follower).or_default();
                *known = index.max(*known);
            }
            all.push(standing);
        }

        all
    }

    /// The backup status of the city's state. Its backup counts for a scheduled run only after all other
    /// items have completed that run.
    fn of_city(&self, name: &Name, others: &[ItemStanding]) -> Option<ItemStanding> {
        // A new recovery code opens nothing in the target until the state is in its directory, so that backup waits for no other.
        let directory = self.state.sending_directory(name);
        let has_new_key = directory.is_some()
            && self.repository.is_none_or(|repository| !repository.has_backups_in(directory));
        let due_from = if has_new_key { u64::MAX } else { self.target.state_due_from };

        let follows = others.iter().map(|other| other.status.saved_index).fold(due_from, u64::max);
        let mut city = self.standing(&self.state.describe_backup(Subject::City, self.now)?, follows);
        let turn = self.target.timetable().turn(self.now);
        let pending =
            others.iter().filter(|other| other.is_pending && other.has_worker).map(|other| &other.status);
        let awaited = pending.filter(|status| status.turn < turn || status.failure.is_none());
        let turns = awaited.map(|status| if status.turn < turn { status.turn } else { Timestamp(0) });
        let Some(completed_turn) = turns.min() else { return Some(city) };

        let SavedStatus { turn: own_turn, saved_at, failure, .. } = &city.status;
        let due_at = saved_at.map_or(self.target.added_at, |at| at.plus_ms(self.target.settings.every_ms()));
        let is_late = self.now.since_ms(due_at) > CITY_DELAY_MS
            && failure.as_ref().is_none_or(|failure| failure.may_retry(self.now));

        city.ticket = if *own_turn < completed_turn || is_late || has_new_key {
            city.ticket.map(|ticket| BackupTicket { turn: completed_turn, ..ticket })
        } else {
            None
        };
        Some(city)
    }
}

impl Repository {
    /// Whether damage was reported since the last check. Such a report resets the time of the last check to
    /// zero.
    pub(crate) fn has_new_damage(&self) -> bool {
        self.status.damage.is_some() && self.status.done_at.get(&RepositoryTask::Check) == Some(&Timestamp(0))
    }
}

impl State {
    /// Whether damage was reported in the repository, and no repair has read all of its data since.
    pub fn has_new_damage(&self, key: &RepositoryKey) -> bool {
        self.backups.repositories.get(key).is_some_and(|repository| repository.has_new_damage())
    }

    /// Whether a repository's deleted files have to be undeleted.
    pub fn awaits_revival(&self, key: &RepositoryKey) -> bool {
        self.backups.repositories.get(key).is_some_and(|repository| repository.status.awaits_revival)
            && self.backup_hold(&key.target).is_none()
    }

    /// Whether a backup run's result still depends on maintenance that is due: listing the repository's
    /// snapshots, or repairing its damage.
    pub fn awaits_maintenance(&self, key: &RepositoryKey, now: Timestamp) -> bool {
        let Some(repository) = self.backup_plan(key, now).and_then(|plan| plan.repository) else {
            return false;
        };
        let due = self.backup_tasks_due(key, now);
        due.contains(&RepositoryTask::Index)
            || (repository.status.damage.is_some() && due.contains(&RepositoryTask::Check))
    }

    fn backup_plan(&self, key: &RepositoryKey, now: Timestamp) -> Option<Plan<'_>> {
        if self.sending_hold(key, now).is_some() {
            return None;
        }

        let target = self.backups.targets.get(&key.target)?;
        let repository = self.backups.repositories.get(key);
        let has_worker = self.backup_writer(key, now).is_some();
        Some(Plan { state: self, target, repository, has_worker, now })
    }

    fn project_standings(&self, key: &RepositoryKey, now: Timestamp) -> Vec<ItemStanding> {
        let Some(project) = key.project else { return Vec::new() };
        let Some(plan) = self.backup_plan(key, now) else { return Vec::new() };
        plan.of_project(&self.backup_items(project), key.owner())
    }

    /// The backup status of every item that goes to a target, with the city's state last. Empty while the
    /// target's backups are on [hold](Self::backup_hold).
    pub fn backup_standings(&self, target: &Name, now: Timestamp) -> Vec<ItemStanding> {
        let keys = self.repositories_of(target);
        let mut all: Vec<_> = keys.iter().flat_map(|key| self.project_standings(key, now)).collect();
        let city = keys.last().and_then(|key| self.backup_plan(key, now)?.of_city(target, &all));
        all.extend(city);
        all
    }

    /// The backups that a repository's worker has to make, in this order.
    pub fn backups_due_in(&self, key: &RepositoryKey, now: Timestamp) -> Vec<DueItem> {
        let standings = match key.project {
            Some(_) => self.project_standings(key, now),
            None => {
                let last = self.backup_standings(&key.target, now).pop();
                last.into_iter().filter(|standing| standing.item == Subject::City).collect()
            }
        };

        standings
            .iter()
            .filter_map(|standing| Some(DueItem { item: standing.item, ticket: standing.ticket? }))
            .collect()
    }

    /// Whether a node has claimed a repository, and may still send to it.
    pub fn may_send_backups(&self, key: &RepositoryKey, node: NodeId, now: Timestamp) -> bool {
        let repository = self.backup_plan(key, now).and_then(|plan| plan.repository);
        repository.is_some_and(|repository| repository.status.worker == Some(node))
            && self.backup_worker(key, now) == Some(node)
    }

    /// The databases whose new WAL or binlog is shipped between their backups, each with the end time of its
    /// newest snapshot.
    pub fn log_shipments(&self, key: &RepositoryKey, now: Timestamp) -> Vec<(ResourceId, Timestamp)> {
        let Some(history) = self.backup_history(key) else { return Vec::new() };
        let saved = self.project_standings(key, now).into_iter();
        let saved =
            saved.filter(|standing| standing.status.saved_at.is_some() && standing.status.failure.is_none());

        let shipment = |item: Subject| {
            let Subject::Resource(database) = item else { return None };
            let entries = history.entries(item);
            let last = &entries.iter().rfind(|entry| entry.backup.at <= now)?.backup;
            let count = entries.iter().filter(|entry| entry.backup.earliest() == last.earliest()).count();
            let is_due = last.item.kind == SavedKind::Database && count < SHIPMENTS_MAX;
            is_due.then_some((database.id, last.at))
        };
        saved.filter_map(|standing| shipment(standing.item)).collect()
    }

    /// The maintenance that a repository's worker has to do, in this order.
    pub fn backup_tasks_due(&self, key: &RepositoryKey, now: Timestamp) -> Vec<RepositoryTask> {
        let Some(target) = self.backups.targets.get(&key.target) else { return Vec::new() };
        let is_writable = self.may_write_to(&key.target);

        let Some(repository) = self.backups.repositories.get(key) else {
            // A repository normally gets its record when a node claims it for the first backup. While backups
            // are on hold, schedule a listing of its snapshots (`Index`), which claims it instead.
            let may_exist = self.creation_time(key.owner()) <= target.added_at
                && self.bars_from_target(key, now).is_none();
            let is_on_hold = self.backup_hold(&key.target).is_some()
                || (may_exist && self.old_key_hold(&key.target).is_some());
            return if is_on_hold { vec![RepositoryTask::Index] } else { Vec::new() };
        };

        let status = &repository.status;
        let is_due = |task: RepositoryTask, every_ms: u64| {
            let may_retry = |failure: &AttemptFailure| failure.may_retry(now);
            status.done_at.get(&task).is_none_or(|at| now.since_ms(*at) >= every_ms)
                && status.failures.get(&task).is_none_or(may_retry)
        };

        if self.is_obsolete(key, repository, now) {
            let is_unlocked = is_writable && status.locked_until.is_none_or(|until| until <= now);
            let may_remove = is_unlocked && is_due(RepositoryTask::Remove, HOUR_MS);
            return if may_remove { vec![RepositoryTask::Remove] } else { Vec::new() };
        }

        let has_backups = is_writable && !repository.catalog.is_empty();
        let is_locked = matches!(target.access.protection, TargetProtection::Locked { .. });
        // Each scheduled run starts with a listing, which notices a target that was rolled back.
        let predates_run = self.backup_hold(&key.target).is_none()
            && status
                .done_at
                .get(&RepositoryTask::Index)
                .is_some_and(|at| *at < target.timetable().scheduled_turn(now));
        let index_every_ms = if self.awaits_revival(key) || predates_run { 0 } else { DAY_MS };
        let extends_locks = has_backups && is_locked && key.project.is_none();
        let may_check = has_backups && self.deletion_hold(&key.target).is_none();
        let may_prune = has_backups && repository.expired.is_empty() && self.may_expire(key);

        let mut tasks = Vec::new();
        if is_due(RepositoryTask::Index, index_every_ms) {
            tasks.push(RepositoryTask::Index);
        }
        if extends_locks && is_due(RepositoryTask::ExtendLocks, DAY_MS) {
            tasks.push(RepositoryTask::ExtendLocks);
        }
        if may_check && is_due(RepositoryTask::Check, DAY_MS) {
            tasks.push(RepositoryTask::Check);
        }
        if may_prune && is_due(RepositoryTask::Prune, WEEK_MS) {
            tasks.push(RepositoryTask::Prune);
        }
        tasks
    }

    /// Whether a repository still has data that was forgotten, erased or has expired.
    pub fn has_pending_deletions(&self, key: &RepositoryKey, now: Timestamp) -> bool {
        let Some(repository) = self.backups.repositories.get(key) else { return false };
        let awaits_prune = !repository.catalog.is_empty()
            && self.may_expire(key)
            && !repository.status.done_at.contains_key(&RepositoryTask::Prune);
        awaits_prune || !repository.expired.is_empty() || self.is_obsolete(key, repository, now)
    }

    /// Whether the repository is no longer needed: its project is erased, or gets no more backups and has none left.
    fn is_obsolete(&self, key: &RepositoryKey, repository: &Repository, now: Timestamp) -> bool {
        let Some(project) = key.project else { return false };
        let has_ended = repository
            .objects
            .get(&key.owner())
            .is_some_and(|status| status.deleted_at.is_some() || status.is_forgotten);

        let is_empty = repository.catalog.is_empty() && repository.expired.is_empty();
        self.residency.erasures.contains_key(&project)
            || repository.status.locked_until.is_some()
            || (has_ended && is_empty && self.may_expire(key) && self.bars_from_target(key, now).is_some())
    }
}
