//! Keeps apart the cities that share a backup target. A *line* is the backups of a city, and those of its ancestors up to each rebuild.
//!
//! ```text
//! A ──●──●──●──●──●      A's line, if A lives on
//!           └─ B ─●──●   B's line: B was rebuilt from A
//! ```
//! Silence does not prove that a city is dead: it may be switched off. So a person declares it, with `TargetChange::TakeOver`.
//!
//! # Guarantees
//! - A rebuilt city only reads the targets of its original until that declaration.
//! - A city that has seen another one write to a target deletes nothing there until the next declaration.
//! - No restore uses what an ancestor wrote after the rebuild.

use std::{collections::BTreeMap, sync::Arc};

use scp_model::{
    CityId, Level, Name, Timestamp,
    backup::target::{BackupDescription, DAY_MS, OtherLine, RepositoryTask, TargetLocation},
    message::{self, Message},
};

use crate::State;

/// The longest lag of a new server's clock that is plausible. A wrong time zone stays below it.
const CLOCK_ERROR_MS_MAX: u64 = DAY_MS;
/// restic's times have only whole seconds.
const SNAPSHOT_PRECISION_MS: u64 = 1000;

impl State {
    /// Whether a target still belongs to the city from which this one was rebuilt.
    pub fn awaits_takeover(&self, target: &Name) -> bool {
        let borrowed = &self.backups.lineage.borrowed_targets;
        self.backups.targets.get(target).is_some_and(|known| borrowed.contains(&known.access.identity))
    }

    /// Whether the city was rebuilt, and its original may still use some of its targets.
    pub fn awaits_any_takeover(&self) -> bool {
        self.backups.targets.keys().any(|target| self.awaits_takeover(target))
    }

    /// Whether the city is a rehearsal, or was rebuilt and has not declared its original lost. Removing a target declares nothing.
    pub fn original_may_run(&self) -> bool {
        self.backups.lineage.is_rehearsal || !self.backups.lineage.borrowed_targets.is_empty()
    }

    /// Whether a location may be in use by the city from which this one was rebuilt.
    pub fn borrows_location(&self, location: &TargetLocation) -> bool {
        let mut targets = self.backups.targets.iter();
        self.backups.lineage.is_rehearsal
            || targets.any(|(name, target)| target.access.location == *location && self.awaits_takeover(name))
    }

    /// Whether the city may change any file of a target.
    pub fn may_write_to(&self, target: &Name) -> bool {
        let is_paused = self.backups.targets.get(target).is_none_or(|known| known.settings.is_paused);
        !is_paused && !self.awaits_takeover(target)
    }

    /// The time at which this city's line parted from that of `city`; `None` unless that is an ancestor.
    pub(super) fn parting_from(&self, city: CityId) -> Option<Timestamp> {
        if self.city.as_ref().is_some_and(|own| own.id == city) {
            return None;
        }
        self.backups.lineage.ancestor(city).map(|ancestor| ancestor.rebuilt_at)
    }

    /// Whether what `city` had at the time `at` is part of this city's history.
    pub fn is_on_own_line(&self, city: CityId, at: Timestamp) -> bool {
        self.city.as_ref().is_some_and(|own| own.id == city)
            || self.parting_from(city).is_some_and(|parted_at| at <= parted_at)
    }

    /// The other city to whose line a backup belongs, if it is restored as close to `at` as it allows.
    pub fn other_line_of(&self, backup: &BackupDescription, at: Timestamp) -> Option<CityId> {
        let restored_at = at.clamp(backup.earliest(), backup.at);
        if self.is_on_own_line(backup.city, restored_at) { None } else { Some(backup.city) }
    }

    /// Whether nodes report the backups of other cities. A rehearsal expects those of its original.
    pub fn notes_other_lines(&self) -> bool {
        self.level >= Level::FIFTH && !self.backups.lineage.is_rehearsal
    }

    /// The other cities that have written to a target.
    pub fn other_lines(&self, target: &Name) -> impl Iterator<Item = (CityId, OtherLine)> {
        let lines = self.backups.lineage.other_lines.get(target).into_iter().flatten();
        lines.map(|(city, line)| (*city, *line))
    }

    /// Holds deletions while another city may need a target's backups.
    pub(super) fn sharing_hold(&self, target: &Name) -> Option<Message> {
        let (city, _) = self.other_lines(target).find(|(_, line)| !line.is_dead)?;
        Some(message::target_shared(city, target))
    }

    /// Leaves all targets of a rebuilt city to its original.
    pub(crate) fn borrow_targets(&mut self) {
        let identities = self.backups.targets.values().map(|target| target.access.identity.clone());
        Arc::make_mut(&mut self.backups.lineage).borrowed_targets.extend(identities);
    }

    /// Records the time of the newest backup that each of these cities has in a target.
    pub(crate) fn note_other_lines(&mut self, target: &Name, found: &BTreeMap<CityId, Timestamp>) {
        let now = self.time;
        let lineage = Arc::make_mut(&mut self.backups.lineage);
        for (&city, &last_at) in found {
            // A backup from the future shows that the new server's clock is slow, so it may well precede the rebuild.
            if lineage.recovery.is_some()
                && (1..=CLOCK_ERROR_MS_MAX).contains(&last_at.since_ms(now))
                && let Some(original) = lineage.ancestors.last_mut().filter(|ancestor| ancestor.city == city)
            {
                original.rebuilt_at = original.rebuilt_at.max(last_at.plus_ms(SNAPSHOT_PRECISION_MS));
                continue;
            }

            let known = lineage.other_lines.entry(target.clone()).or_default();
            if known.get(&city).is_none_or(|line| line.last_at < last_at) {
                known.insert(city, OtherLine { last_at, is_dead: last_at <= lineage.taken_over_at });
            }
        }
    }

    /// Declares all other cities dead that have used this city's targets.
    pub(crate) fn take_over_targets(&mut self) {
        let now = self.time;
        let names = self.backups.targets.keys();
        let borrowed: Vec<Name> = names.filter(|name| self.awaits_takeover(name)).cloned().collect();

        // The first listing that may write undeletes the original's files, and removes its locks.
        for name in &borrowed {
            for key in self.repositories_of(name) {
                let Some(repository) = self.backups.repositories.get_mut(&key) else { continue };
                repository.status.done_at.remove(&RepositoryTask::Index);
                repository.status.failures.remove(&RepositoryTask::Index);
            }
            if let Some(target) = self.backups.targets.get_mut(name) {
                target.requested_at = now.max(target.timetable().turn(now).plus_ms(1));
            }
        }

        let lineage = Arc::make_mut(&mut self.backups.lineage);
        lineage.borrowed_targets.clear();
        lineage.taken_over_at = now;
        for line in lineage.other_lines.values_mut().flat_map(BTreeMap::values_mut) {
            line.is_dead = true;
        }
    }
}
