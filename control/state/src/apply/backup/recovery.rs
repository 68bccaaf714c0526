//! Records the information needed to recover a rebuilt city's lost objects, and applies the recovery's steps.

use std::sync::Arc;

use scp_model::{
    EventKind, Kind, ResourceKey, Subject, Timestamp,
    backup::target::{RecoveryChoice, RepositoryTask},
    database::Database,
    volume::Contents,
};

use crate::{
    State,
    apply::{Change, Verdict, city::time::each},
    derived,
};

/// Maximum number of servers that a recovery waits for: enough for a quorum and for the default number of
/// replicas.
const SERVERS_NEEDED_MAX: usize = 3;

impl State {
    /// Marks a state that was read from a backup target as a disaster recovery rehearsal, and pauses its
    /// backups. This cannot be reversed.
    pub fn expect_rehearsal(&mut self) {
        Arc::make_mut(&mut self.backups.lineage).is_rehearsal = true;
        each(&mut self.backups.targets, |target| target.settings.is_paused = true);
    }

    /// Records the rebuild's choice for the recovery, which may start by itself.
    pub fn expect_choice(&mut self, choice: &RecoveryChoice) {
        Arc::make_mut(&mut self.backups.lineage).prefers_latest_databases =
            choice.latest_databases == Some(true);
    }

    /// Call after [`Self::expect_recovery`]. Snapshots that reached a target after `until` are never added to
    /// the catalog.
    pub fn distrust_backups_after(&mut self, until: Timestamp) {
        if let Some(city) = Arc::make_mut(&mut self.backups.lineage).ancestors.last_mut() {
            city.trusted_until = Some(until);
        }
    }

    /// Records which volumes and databases were never written, before a rebuild erases that information. A
    /// state from [`Self::without_projects`] has recorded it already.
    pub(super) fn note_loss(&mut self, former: &Self) {
        if former.backups.targets.is_empty() {
            return;
        }

        let volumes = former.storage.volumes.iter().filter(|(_, status)| {
            status.contents == Contents::Untouched
                && status.fill.is_none()
                && status.reverting.is_none()
                && status.began_as.is_none()
        });

        let databases = former.storage.databases.iter().filter(|(id, status)| {
            status.generation == 0
                && former.spec_of::<Database>(**id).is_some_and(|database| database.from.is_none())
        });

        let lineage = Arc::make_mut(&mut self.backups.lineage);
        lineage.unwritten.retain(|store| former.is_store_lost(*store));
        lineage.unwritten.extend(volumes.map(|(id, _)| ResourceKey { kind: Kind::Volume, id: *id }));
        lineage.unwritten.extend(databases.map(|(id, _)| ResourceKey { kind: Kind::Database, id: *id }));
        lineage.servers_needed = lineage.servers_needed.max(former.nodes.len().min(SERVERS_NEEDED_MAX) as u8);
        lineage.servers_ready.clear();
    }

    /// Clears the failures of the tasks that list each repository's snapshots, so that a repeated recovery
    /// does not wait for their backoff.
    pub(in crate::apply) fn retry_listings(&mut self) {
        each(&mut self.backups.repositories, |repository| {
            drop(repository.status.failures.remove(&RepositoryTask::Index))
        });
    }
}

impl Change<'_> {
    /// Restarts a volume or database with empty contents. Does nothing unless it is lost.
    pub(in crate::apply) fn restart_empty(&mut self, key: ResourceKey) -> Verdict {
        let project = self.state.known_resource(key)?.project;
        let since = self.now();

        if !self.state.is_store_lost(key) {
            return Ok(());
        }

        if key.kind == Kind::Volume {
            self.begin_anew(key.id);
            derived::settle_replicas(self.state, key.id);
        } else {
            self.database(key.id, |status| (status.generation, status.since) = (0, since));
        }

        Arc::make_mut(&mut self.state.backups.lineage).unwritten.remove(&key);
        self.event(Subject::Resource(key), project, EventKind::ResourceChanged);
        Ok(())
    }
}
