//! Decides which backups expire.
//!
//! # Guarantees
//! - An item's backups are displaced only by its own later ones, so those of a lost object stay until they are forgotten.
//! - The backups of a deleted object stay until the city's own backups from before the deletion have expired. That takes the whole
//!   retention, and neither a pause nor a wrong clock shortens it.
//! - A retained backup keeps the database chains, shares and project settings that its restore needs.
//! - The last backup that has an image stays as long as the image, which may be lost or unreadable.
//! - The backups of another line neither expire nor displace this city's.
//! - In a damaged repository, only snapshots that have lacked data for a week expire, and never the last backup of a lost object.

use std::collections::BTreeSet;

use scp_model::{
    Digest, Subject, Timestamp,
    backup::target::{CatalogEntry, RepositoryKey, RepositoryTask, TargetSettings, WEEK_MS},
};

use super::BackupHistory;
use crate::State;

/// The backups of an item that the retention policy keeps, oldest first. Of a database's chain (a full backup
/// with its subsequent log), only the newest snapshot counts.
fn retained<'a>(
    history: &BackupHistory<'a>,
    item: Subject,
    settings: &TargetSettings,
    now: Timestamp,
) -> Vec<&'a CatalogEntry> {
    let mut seen_chains = BTreeSet::new();
    let mut own = Vec::new();
    let newest_first = history.entries(item).iter().rev().copied();
    let on_own_line =
        newest_first.filter(|entry| history.state.is_on_own_line(entry.backup.city, entry.backup.at));
    for entry in on_own_line.filter(|entry| entry.backup.item.subject == item) {
        let is_newest_of_chain = match &entry.backup.chain {
            Some(chain) => seen_chains.insert((entry.backup.city, chain.started_at, chain.from)),
            None => true,
        };
        if is_newest_of_chain {
            own.push(entry);
        }
    }
    own.reverse();

    let ranges: Vec<_> = own.iter().map(|entry| (entry.backup.earliest(), entry.backup.at)).collect();
    let indices = settings.retention.retained(&ranges, settings.every_ms(), now);
    indices.into_iter().map(|index| own[index]).collect()
}

/// The broken snapshots that are now given up. They are kept for a while first, so that an administrator can
/// bring lost files back or extract the remaining data.
fn abandoned(history: &BackupHistory<'_>, now: Timestamp) -> Vec<Digest> {
    let repository = history.repository;
    let is_replaced = |entry: &CatalogEntry| {
        let item = entry.backup.item.subject;
        repository.objects.get(&item).is_some_and(|object| object.deleted_at.is_some())
            || history.intact(item).last().is_some_and(|newest| newest.backup.at >= entry.backup.at)
    };

    let old = repository
        .status
        .broken
        .iter()
        .filter(|(_, since)| now.since_ms(**since) >= WEEK_MS)
        .map(|(id, _)| *id);
    old.filter(|id| {
        !repository.expired.contains(id) && repository.catalog.get(id).is_none_or(|entry| is_replaced(entry))
    })
    .collect()
}

impl State {
    /// Whether a repository is intact, its catalog is complete, and nothing holds deletions back.
    pub fn may_expire(&self, key: &RepositoryKey) -> bool {
        let status = self.backups.repositories.get(key).map(|repository| &repository.status);
        status.is_some_and(|status| {
            status.damage.is_none()
                && !status.awaits_revival
                && status.done_at.contains_key(&RepositoryTask::Index)
        }) && self.deletion_hold(&key.target).is_none()
    }

    /// The snapshots that the worker has to report as expired.
    pub fn expiring_backups(&self, key: &RepositoryKey, now: Timestamp) -> Vec<Digest> {
        let Some(target) = self.backups.targets.get(&key.target) else { return Vec::new() };
        if self.deletion_hold(&key.target).is_some() {
            return Vec::new();
        }

        let Some(history) = self.backup_history(key) else { return Vec::new() };
        if !self.may_expire(key) {
            return abandoned(&history, now);
        }

        // The horizon is the time of the city's oldest retained backup.
        let settings = &target.settings;
        let city = self.backup_history(&RepositoryKey { target: key.target.clone(), project: None });
        let horizon =
            city.and_then(|city| Some(retained(&city, Subject::City, settings, now).first()?.backup.at));
        let is_past = |at: Timestamp| Some(at) < horizon && now.since_ms(at) > settings.retention.span_ms();
        let has_ended = |subject: Subject| {
            let deleted_at = history.repository.objects.get(&subject).and_then(|object| object.deleted_at);
            deleted_at.is_some_and(is_past) && self.saved_object(subject).is_none()
        };

        // Keep what the retained backups and the last backup of each object need for a restore.
        let mut kept: Vec<&CatalogEntry> = Vec::new();
        let subjects = history.objects().into_iter().map(|object| object.subject);
        for subject in subjects.filter(|subject| !has_ended(*subject)) {
            let mut own = retained(&history, subject, settings, now);
            let last = history.entries(subject).last().copied();

            // A volume that was attached to a VM is saved in that VM's backups. No newer backups of its own
            // displace the old ones, so expire those by age.
            if last.is_some_and(|entry| entry.backup.item.subject != subject) {
                own.retain(|entry| !is_past(entry.backup.at));
            }

            for entry in own.into_iter().chain(last) {
                let points = entry
                    .backup
                    .objects()
                    .filter_map(|object| history.point_in(entry, object.subject, entry.backup.at));
                kept.extend(points.flat_map(|point| point.entries()));
            }
            kept.extend(history.point(subject, None).into_iter().flat_map(|entry| entry.entries()));
        }

        // Keep the last backup that has each image.
        let with_images = history.intact(key.owner());
        for image in self.images_to_back_up(key.project) {
            let digest = &image.content.digest;
            if let Some(last) =
                with_images.iter().copied().rfind(|entry| entry.backup.images.contains(digest))
            {
                kept.push(last);
            }
        }

        let kept: BTreeSet<Digest> = kept.into_iter().map(|entry| entry.snapshot).collect();

        // Never expire backups that the original city wrote after this city was rebuilt from it. That city is
        // evidently still running, and expires them itself.
        let entries = history.repository.catalog.values();
        let own = entries.filter(|entry| self.is_on_own_line(entry.backup.city, entry.backup.at));
        own.map(|entry| entry.snapshot).filter(|snapshot| !kept.contains(snapshot)).collect()
    }

    /// The expired snapshots that the worker has to remove from the repository now.
    pub fn snapshots_to_forget(&self, key: &RepositoryKey) -> Vec<Digest> {
        let Some(repository) = self.backups.repositories.get(key) else { return Vec::new() };
        if self.deletion_hold(&key.target).is_some() {
            return Vec::new();
        }
        repository.expired.iter().copied().collect()
    }
}
