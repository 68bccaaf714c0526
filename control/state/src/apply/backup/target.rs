//! Administrators' commands for [backup targets](scp_model::backup::target), and what deletions, rebuilds and a corrected clock
//! change in their tables.

use std::sync::Arc;

use scp_model::{
    CityId, EventKind, Level, Name, ProjectId, Rejection, Subject, Timestamp,
    backup::{
        saved::SavedSpec,
        target::{
            AncestorCity, BackupTarget, ChangeTarget, DAY_MS, MINUTE_MS, RETENTION_DAYS_MAX, RepositoryKey,
            RepositoryTask, SavedStatus, TargetAccess, TargetChange, TargetLocation, TargetProtection,
            TargetReach, TargetSettings, TargetSetup, WEEK_MS,
        },
        vault::VaultSettings,
    },
    message::{self, Message},
};

use crate::{
    State,
    apply::{Change, Effect, Verdict, check::coded_bytes_within, city::time::each},
    backup_targets::BackupTables,
};

/// Maximum number of backup targets, limited because all changed data is read once for each target.
const TARGETS_MAX: usize = 16;
/// Maximum size of a target's access data: enough for a private key and a CA's chain.
const ACCESS_BYTES_MAX: usize = 64 << 10;

pub(in crate::apply) fn refuse(obstacle: Option<Message>) -> Verdict {
    obstacle.map_or(Ok(()), |obstacle| Err(obstacle.invalid("target")))
}

impl Effect for ChangeTarget {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let name = &self.target;
        let state = &mut *change.state;
        if !matches!(self.change, TargetChange::Add(_)) {
            state.target_mut(name)?;
        }

        match &self.change {
            TargetChange::Add(setup) => {
                state.set_up_target(name, setup)?;
                state.request_backups(name)?;
            }
            TargetChange::Change(setup) => state.set_up_target(name, setup)?,
            TargetChange::Run | TargetChange::Undelete => {
                let city = RepositoryKey { target: name.clone(), project: None };
                refuse(state.backup_hold(name).or_else(|| state.bars_from_target(&city, state.time)))?;
                if self.change == TargetChange::Undelete {
                    state.request_revival(name)?;
                } else {
                    refuse(state.old_key_hold(name))?;
                }
                return state.request_backups(name);
            }
            TargetChange::Remove => {
                refuse(state.restore_hold(name))?;
                for key in state.repositories_of(name) {
                    state.drop_repository(&key);
                }
                let removed = state.backups.targets.remove(name);
                if let Some(TargetLocation::Partner { city }) = removed.map(|target| target.access.location) {
                    state.residency.vaults.remove(&city);
                }
                Arc::make_mut(&mut state.backups.lineage).other_lines.remove(name);
                state.backups.end_recovery(name);
            }
            TargetChange::Forget { project, objects } => {
                let key = RepositoryKey { target: name.clone(), project: Some(*project) };
                return state.forget_backups(&key, objects);
            }
            TargetChange::RevealPassword => return Ok(()),
            TargetChange::EndRecovery => state.backups.end_recovery(name),
            TargetChange::TakeOver => {
                refuse(state.backups.lineage.is_rehearsal.then(message::city_is_rehearsal))?;
                state.take_over_targets();
            }
            TargetChange::ServerReady(node) => {
                state.known_node(*node)?;
                Arc::make_mut(&mut state.backups.lineage).servers_ready.insert(*node);
                return Ok(());
            }
        }

        change.event(Subject::City, None, EventKind::SettingsChanged);
        Ok(())
    }
}

fn settings_are_acceptable(settings: &TargetSettings) -> Verdict {
    let ranges = [
        ("every_s", settings.every_s, 60, 31 * DAY_MS / 1000),
        ("at_minute", u64::from(settings.at_minute), 0, WEEK_MS / MINUTE_MS - 1),
        ("read_percent", u64::from(settings.read_percent.unwrap_or(100)), 0, 100),
    ];

    for (field, value, min, max) in ranges {
        if !(min..=max).contains(&value) {
            return Err(message::out_of_range(value, min, max).invalid(field));
        }
    }
    if !(settings.every_ms()..=RETENTION_DAYS_MAX * DAY_MS).contains(&settings.retention.span_ms()) {
        return Err(message::retention_out_of_range().invalid("keep"));
    }

    if settings.classes.is_empty() { Err(message::required().invalid("classes")) } else { Ok(()) }
}

impl State {
    pub(super) fn target_mut(&mut self, name: &Name) -> Result<&mut BackupTarget, Rejection> {
        self.backups.targets.get_mut(name).ok_or_else(|| message::unknown_target(name).invalid("target"))
    }

    /// Runs the checks of a target's setup that need no connection to its location.
    pub fn accepts_target(&self, name: &Name, setup: &TargetSetup) -> Result<(), Rejection> {
        refuse(self.backups.lineage.is_rehearsal.then(message::city_is_rehearsal))?;
        settings_are_acceptable(&setup.settings)?;

        let size = scp_codec::to_payload(&setup.access).map_or(usize::MAX, |payload| payload.len());
        coded_bytes_within("address", size, ACCESS_BYTES_MAX)?;
        if !self.backups.targets.contains_key(name) && self.backups.targets.len() >= TARGETS_MAX {
            return Err(message::too_many_targets(TARGETS_MAX).limit_reached());
        }

        refuse((!self.keys.is_enabled()).then(message::target_needs_recovery_code))
    }

    fn set_up_target(&mut self, name: &Name, setup: &TargetSetup) -> Verdict {
        let TargetSetup { access, settings, tested_by } = setup;
        let now = self.time;
        self.accepts_target(name, setup)?;

        for (other, known) in &self.backups.targets {
            let is_same_name = other == name;
            let is_same_identity = known.access.identity == access.identity;
            if is_same_name && !is_same_identity {
                return Err(message::other_target_there(name).invalid("url"));
            }
            if !is_same_name && is_same_identity {
                return Err(message::target_added_already(other).invalid("url"));
            }
        }

        let target = self.backups.targets.entry(name.clone()).or_insert_with(|| BackupTarget {
            access: access.clone(),
            settings: settings.clone(),
            added_at: now,
            requested_at: Timestamp(0),
            audit_withheld_through: 0,
            state_due_from: 0,
            locks: Default::default(),
            reach: Default::default(),
        });

        let keeps_less = !settings.retention.includes(target.settings.retention);
        target.settings = settings.clone();

        if let Some(node) = tested_by {
            if target.access.location != access.location {
                target.reach.clear();
                target.locks = Default::default();
            }
            target.access = access.clone();
            target.reach.insert(*node, TargetReach { since: now, fault: None });
        }

        if let TargetLocation::Partner { city } = &access.location
            && let Some(vault) = self.residency.vaults.get_mut(city)
            && vault.settings.applied_to(settings) != *settings
        {
            vault.settings = VaultSettings::of_target(settings);
        }

        for key in self.repositories_of(name) {
            if let Some(copy) =
                self.copy_in_target(&key).and_then(|number| self.residency.outside.get_mut(&number))
            {
                copy.country = settings.country;
            }
            if keeps_less && let Some(repository) = self.backups.repositories.get_mut(&key) {
                repository.status.done_at.remove(&RepositoryTask::Prune);
            }
        }

        Ok(())
    }

    /// Requests a backup run. Such a run also compares the catalog with the repositories, and retries failed
    /// maintenance.
    fn request_backups(&mut self, name: &Name) -> Verdict {
        let now = self.time;
        let target = self.target_mut(name)?;
        target.requested_at = now.max(target.timetable().turn(now).plus_ms(1));

        for key in self.repositories_of(name) {
            let Some(repository) = self.backups.repositories.get_mut(&key) else { continue };
            repository.recheck_broken();
            repository.status.failures.values_mut().for_each(|failure| failure.at = Timestamp(0));
            if let Some(at) = repository.status.done_at.get_mut(&RepositoryTask::Index) {
                *at = Timestamp(0);
            }
        }

        Ok(())
    }

    /// Requests that the target's deleted files are undeleted. Repositories that the city itself has erased
    /// or removed stay deleted.
    fn request_revival(&mut self, name: &Name) -> Verdict {
        let is_locked = matches!(self.target_mut(name)?.access.protection, TargetProtection::Locked { .. });
        if !is_locked {
            return Err(message::target_retains_nothing(name).invalid("target"));
        }
        refuse(self.restore_hold(name))?;

        for key in self.repositories_of(name) {
            let is_erased = key.project.is_some_and(|project| self.residency.erasures.contains_key(&project));
            let Some(repository) = self.backups.repositories.get_mut(&key) else { continue };
            repository.status.awaits_revival = !is_erased && repository.status.locked_until.is_none();
            repository.status.failures.remove(&RepositoryTask::Index);
        }

        Ok(())
    }

    fn forget_backups(&mut self, key: &RepositoryKey, objects: &[Subject]) -> Verdict {
        refuse(self.deletion_hold(&key.target))?;
        let existing = objects.iter().find_map(|subject| self.saved_object(*subject));
        if let Some(object) = existing
            && self.bars_from_target(key, self.time).is_none()
        {
            return Err(message::still_backed_up(object.name).invalid("name"));
        }

        let Some(repository) = self.backups.repositories.get_mut(key) else { return Ok(()) };
        let is_meant = |subject: &Subject| objects.contains(subject) || objects.contains(&key.owner());
        let entries = repository.catalog.values().filter(|entry| is_meant(&entry.backup.item.subject));
        let snapshots: Vec<_> = entries.map(|entry| entry.snapshot).collect();

        let known: Vec<Subject> = repository.objects.keys().copied().filter(is_meant).collect();
        for subject in known.iter().chain(objects) {
            repository.objects.insert(*subject, SavedStatus { is_forgotten: true, ..SavedStatus::default() });
        }
        repository.expire(&snapshots);
        repository.status.done_at.remove(&RepositoryTask::Prune);
        Ok(())
    }

    /// Starts the retention period of an object's backups, unless its data is lost. Called before the object
    /// is deleted.
    pub(in crate::apply) fn note_deletion(&mut self, subject: Subject) {
        let Some(project) = self.project_of(subject) else { return };
        if subject == Subject::Project(project) {
            let mut targets = self.backups.targets.clone();
            each(&mut targets, |target| {
                if self.rule_against(target, Some(project), self.time).is_some() {
                    target.audit_withheld_through = self.index;
                }
            });
            self.backups.targets = targets;
        }

        let known = self
            .backups
            .of_project(project)
            .filter(|(key, repository)| subject == key.owner() || repository.objects.contains_key(&subject));
        let keys: Vec<RepositoryKey> = known.map(|(key, _)| key.clone()).collect();

        // Skip an object that is deleted because its restore is being undone, so that its retention still
        // counts from the original deletion.
        if keys.is_empty() || self.saved_object(subject).is_none() || self.is_held_by_restore(subject) {
            return;
        }

        let deleted_at = if self.has_lost_data(subject) { None } else { Some(self.time) };
        let may_return = subject == Subject::Project(project) && !self.is_being_erased(project);
        let last = if may_return { self.saved_project(project).map(|project| project.spec) } else { None };
        for key in keys {
            let repository = self.backups.repositories.entry(key).or_default();
            repository.objects.entry(subject).or_default().deleted_at = deleted_at;
            if let Some(SavedSpec::Project(saved)) = &last {
                repository.status.deleted_project = Some(Box::new(saved.clone()));
            }
        }
    }

    pub(super) fn drop_repository(&mut self, key: &RepositoryKey) {
        self.backups.repositories.remove(key);
        if let Some(project) = key.project {
            self.release_project_key(project);
            if !self.tenancy.projects.contains_key(&project) && !self.is_only_in_backups(project) {
                self.forget_rule(project);
            }
        }
    }

    /// Removes the key of a deleted project, unless a repository needs it to be read or removed.
    pub(in crate::apply) fn release_project_key(&mut self, project: ProjectId) {
        let is_needed = self.tenancy.projects.contains_key(&project)
            || self
                .backups
                .of_project(project)
                .any(|(_, repository)| repository.status.locked_until.is_none());

        if is_needed || !self.keys.projects.contains_key(&project) {
            return;
        }

        Arc::make_mut(&mut self.keys).projects.remove(&project);
        if let Some(at) =
            self.residency.erasures.get_mut(&project).and_then(|erasure| erasure.removed_at.as_mut())
        {
            *at = self.time;
        }
    }

    /// Prepares a state that was read from a backup target for the city's rebuild ([`Self::begin_again`]): the lost
    /// objects are to be restored from that target, as of `to`. `access` is how the new server reached the target.
    pub fn expect_recovery(
        &mut self,
        name: &Name,
        access: TargetAccess,
        to: Option<Timestamp>,
    ) -> Result<(), Rejection> {
        let city = self.city.as_ref().ok_or(Rejection::NotInitialised)?.id;
        self.target_mut(name)?.access = access;
        let ancestor = self.backups.ancestor_mut(city, self.time);
        ancestor.target = Some(name.clone());
        ancestor.restored_to = to;
        Arc::make_mut(&mut self.backups.lineage).recovery = Some(name.clone());
        Ok(())
    }

    /// Resets the backup status after a rebuild: no node is known to reach a target, every catalog may be
    /// outdated, and every item needs a new backup.
    pub(super) fn inherit_backups(&mut self, former: &Self) {
        let own = self.city.as_ref().map(|city| city.id);
        let now = self.time;
        if let Some(city) =
            former.city.as_ref().filter(|city| Some(city.id) != own && former.level >= Level::FOURTH)
        {
            self.backups.ancestor_mut(city.id, former.time).rebuilt_at = now;
        }

        self.note_loss(former);
        each(&mut self.backups.targets, |target| {
            target.reach.clear();
            target.locks = Default::default();
            target.added_at = now;
            target.requested_at = now;
            target.state_due_from = 0;
        });

        each(&mut self.backups.repositories, |repository| {
            repository.status.worker = None;
            repository.status.failures.clear();
            repository.status.done_at.remove(&RepositoryTask::Index);
            each(&mut repository.objects, |status| {
                status.turn = Timestamp(0);
                status.saved_at = None;
                status.failure = None;
            });
        });
    }
}

impl BackupTables {
    fn end_recovery(&mut self, target: &Name) {
        let lineage = Arc::make_mut(&mut self.lineage);
        if lineage.recovery.take_if(|from| *from == *target).is_some() {
            lineage.servers_needed = 0;
        }
    }

    fn ancestor_mut(&mut self, city: CityId, state_at: Timestamp) -> &mut AncestorCity {
        let ancestors = &mut Arc::make_mut(&mut self.lineage).ancestors;
        if ancestors.last().is_none_or(|ancestor| ancestor.city != city) {
            ancestors.push(AncestorCity {
                city,
                state_at,
                target: None,
                restored_to: None,
                trusted_until: None,
                rebuilt_at: state_at,
            });
        }

        ancestors.last_mut().expect("the list has this city")
    }

    /// Resets future timestamps after a clock correction. Catalog entries keep their times, because the
    /// snapshots in the repository do too.
    pub(in crate::apply) fn correct_time(&mut self, to: Timestamp) {
        let rewind = |at: &mut Timestamp| *at = (*at).min(to);
        rewind(&mut Arc::make_mut(&mut self.lineage).taken_over_at);
        each(&mut self.targets, |target| {
            [&mut target.added_at, &mut target.requested_at].into_iter().for_each(rewind);
            target.locks = Default::default();
            target.reach.values_mut().for_each(|reach| rewind(&mut reach.since));
        });
        each(&mut self.repositories, |repository| {
            let status = &mut repository.status;
            status.done_at.values_mut().chain(status.broken.values_mut()).for_each(rewind);
            status.failures.values_mut().for_each(|failure| rewind(&mut failure.at));

            status.damage.iter_mut().for_each(|(since, _)| rewind(since));
            status.vanished.iter_mut().for_each(|(at, _)| rewind(at));
            each(&mut repository.objects, |status| {
                if status.turn > to {
                    status.turn = Timestamp(0);
                }

                status.saved_at.iter_mut().for_each(rewind);
                status.deleted_at.iter_mut().for_each(rewind);
                rewind(&mut status.reread_at);
                status.failure.iter_mut().for_each(|failure| rewind(&mut failure.at));
                status.proof_failure.iter_mut().for_each(|failure| rewind(&mut failure.at));
                status.proof.iter_mut().for_each(|proof| rewind(&mut proof.at));
            });
        });
    }
}
