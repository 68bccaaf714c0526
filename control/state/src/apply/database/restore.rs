//! Starts databases from [fetched files](scp_model::database::fetched).
//!
//! # Guarantees
//! - Only a lost database is restored in place, and its backups start a new period.
//! - A restore is abandoned only before clients are admitted, so no acknowledged write is lost.

use std::sync::Arc;

use scp_model::{
    Kind, Name, NodeId, ProjectId, ResourceId, ResourceKey, Subject, Timestamp,
    compliance::{
        holding::Holding,
        outside::{CopyContent, CopyPlace},
    },
    database::{Database, DatabaseStatus, fetched::FetchedFiles},
    message,
    operation::Operation,
};

use super::known;
use crate::{
    State,
    apply::{Change, Verdict},
};

/// How long an operation's runner may still write files after the operation has ended.
const RUNNER_STOPS_WITHIN_MS: u64 = 10_000;

impl State {
    /// Whether files that an operation has fetched are still needed; `None` if no known operation has fetched
    /// them.
    pub fn needs_fetched(&self, files: ResourceId, now: Timestamp) -> Option<bool> {
        let operation = self.operations.all().find(|operation| operation.fetched.contains(&files))?;
        if let Some((_, status)) = self.started_from(files)
            && !status.is_lost()
        {
            return Some(status.is_restoring);
        }

        let may_still_write = operation.ended_at.is_none_or(|at| now.since_ms(at) < RUNNER_STOPS_WITHIN_MS);
        Some(may_still_write)
    }

    pub(super) fn is_fetching(&self, files: ResourceId) -> bool {
        self.operations.running.values().any(|operation| operation.fetched.contains(&files))
    }

    fn started_from(&self, files: ResourceId) -> Option<(ResourceId, &DatabaseStatus)> {
        self.storage.databases.iter().find_map(|(id, status)| {
            let origin = self.spec_of::<Database>(*id)?.from.as_ref()?;
            if origin.of == files { Some((*id, status)) } else { None }
        })
    }
}

impl Change<'_> {
    /// Lists as an outside copy the backup files that an operation's runner is about to store. Their database may not exist yet.
    pub(in crate::apply) fn list_fetched(
        &mut self,
        files: ResourceId,
        project: ProjectId,
        name: &Name,
        runner: NodeId,
    ) -> Verdict {
        self.state.known_project(project)?;
        let holding = Holding::Backup(files);
        let is_listed = self.state.outside_copies().any(|(_, copy)| {
            copy.content == CopyContent::Holding(holding)
                && matches!(copy.place, CopyPlace::Server { node, .. } if node == runner)
        });
        if !is_listed {
            self.state.list_files(Subject::Project(project), name, holding, runner);
        }

        Ok(())
    }

    pub(super) fn restore_from_fetched(
        &mut self,
        id: ResourceId,
        files: FetchedFiles,
        version: &str,
    ) -> Verdict {
        let key = ResourceKey { kind: Kind::Database, id };
        let resource = self.state.known_resource(key)?;
        let (database, status) = known(self.state, id)?;
        if !status.is_lost() {
            let is_repeated =
                database.from.as_ref().is_some_and(|from| (from.of, from.to) == (files.id, files.to));
            if is_repeated {
                return Ok(());
            }
            return Err(message::database_not_lost(&resource.name).invalid("database"));
        }

        if !self.state.knows_version(database.engine, version) {
            return Err(message::unknown_version(database.engine.product(), version).invalid("version"));
        }
        if !self.state.is_fetching(files.id) {
            return Err(message::files_not_fetched().stale());
        }

        let holders = status.backup.holders.clone();
        let main_schema = self.state.main_schema(id).cloned();
        let restored_at = self.now().max(database.period().since.plus_ms(1));
        self.restore_lost_database(id, files, |database| {
            database.restored_at = restored_at;
            database.main_schema = main_schema;
            if database.recipe().version != version {
                database.version = Some(version.into());
            }
        })?;
        self.database(id, |status| {
            status.is_restoring = true;
            status.backup.holders = holders;
        });

        // Keep the generation, because no setting has changed. A change based on the former spec is still
        // refused, because its `restored_at` differs.
        let restored = self.state.resources.get_mut(&key).expect("the database was found above");
        Arc::make_mut(restored).generation = resource.generation;
        Ok(())
    }

    pub(super) fn abandon_restore(&mut self, id: ResourceId) -> Verdict {
        let (_, status) = known(self.state, id)?;
        if status.is_lost() {
            return Ok(());
        }
        if !status.is_restoring {
            return Err(message::no_restore_to_abandon().invalid("database"));
        }

        for node in status.members.keys().copied().collect::<Vec<_>>() {
            self.take_member_off(id, node);
        }

        let since = self.now();
        self.database(id, |status| {
            let DatabaseStatus { term, revision, backup, is_dormant, .. } = std::mem::take(status);
            let lost = DatabaseStatus { generation: 1, ..DatabaseStatus::default() };
            *status = DatabaseStatus { term, since, revision, backup, is_dormant, ..lost };
        });
        Ok(())
    }

    /// Abandons the restores of an operation that has failed. Databases that have started keep running.
    pub(in crate::apply) fn abandon_restores_of(&mut self, operation: &Operation) {
        for files in &operation.fetched {
            if let Some((id, status)) = self.state.started_from(*files)
                && status.is_restoring
            {
                self.abandon_restore(id).expect("the database is being restored");
            }
        }
    }
}
