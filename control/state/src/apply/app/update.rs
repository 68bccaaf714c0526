//! Decides what follows the failure of an [update](scp_model::app::update).
//!
//! # Guarantees
//! - Data returns by itself only if the restore point has all of it, and only the failed release could write since.
//! - No instance is placed while it returns.

use scp_model::{
    ImageId, Kind, Level, OperationId, ResourceId, ResourceKey, Subject, Timestamp,
    app::{
        Template,
        status::Job,
        update::{AppUpdate, AppUpdatePhase},
    },
    database::Database,
    network::spec::Port,
    operation::{Operation, OperationKind, OperationPhase},
    volume::{Volume, snapshot::SnapshotOwner},
};

use crate::{
    State,
    apply::{Change, vm::connect::derived_id},
    apps::AppRecord,
};

impl State {
    /// The id of the operation that restores an update's point. Every server derives the same, so it starts only once.
    pub fn return_operation(update: AppUpdate) -> OperationId {
        OperationId(derived_id(update.snapshot.0, "return").0)
    }

    /// Whether an operation is the return that an application is waiting for.
    pub(crate) fn is_return(&self, id: OperationId) -> bool {
        let mut updates = self.apps().filter_map(|app| app.status.update_in(AppUpdatePhase::Returning));
        updates.any(|update| Self::return_operation(update) == id)
    }

    /// Whether the snapshot of an update's restore point was taken, and still exists.
    pub fn has_restore_point(&self, update: AppUpdate) -> bool {
        let snapshot =
            self.storage.volumes.get(&update.share).and_then(|share| share.snapshot(update.snapshot));
        snapshot.is_some_and(|snapshot| snapshot.is_taken && !snapshot.holders.is_empty())
    }

    /// Whether a restore point of this moment would have all data of a release.
    fn can_save_all(&self, template: &Template, share: ResourceId) -> bool {
        let has_backup = |id: ResourceId| {
            self.database_with_status(id).is_some_and(|(database, status)| {
                status.backup.full_at != Timestamp(0) && database.period().contains(status.backup.full_at)
            })
        };

        template.shares().all(|other| other == share)
            && template.databases.values().all(|binding| has_backup(binding.database))
    }

    /// Whether anything but the application's rollout can write to the data of its live release.
    fn has_other_writers(&self, app: AppRecord<'_>, live: &Template) -> bool {
        let has_task = app.status.instances.values().any(|instance| matches!(instance.job, Job::Task(_)));
        has_task || live.data().into_iter().any(|store| self.is_open_to_others(app, store))
    }

    fn is_open_to_others(&self, app: AppRecord<'_>, store: ResourceKey) -> bool {
        let has_other_user = self
            .users_of(store)
            .any(|user| user.id != app.resource.id && user.key().kind != Kind::BackupSchedule);
        let is_imported = self.operations.running.values().any(|operation| {
            operation.work.is(OperationKind::DumpImport)
                && operation.work.subject() == Subject::Resource(store)
        });

        // A router can connect any of the project's networks with that of the data.
        let has_guests = |network: Option<ResourceId>| {
            self.each::<Port>().any(|(resource, port)| {
                let is_near = resource.project == app.resource.project || Some(port.network) == network;
                is_near && !self.derived.instance_ports.contains_key(&resource.id)
            })
        };
        let is_reachable = if store.kind == Kind::Database {
            let database = self.spec_of::<Database>(store.id);
            database.is_none_or(|database| database.outside.is_some() || has_guests(database.network))
        } else {
            let share = self.spec_of::<Volume>(store.id).and_then(|volume| volume.share);
            share.is_none_or(|share| !share.is_private && has_guests(share.network))
        };

        has_other_user || is_imported || is_reachable
    }
}

impl Change<'_> {
    /// Records the restore point of a rollout. Its node begins the snapshot after the live release has stopped, and before
    /// the next one starts.
    pub(in crate::apply) fn begin_update(
        &mut self,
        share: ResourceId,
        snapshot: ImageId,
        owner: SnapshotOwner,
    ) {
        let SnapshotOwner::Release { app: id, live, next } = owner else { return };
        let state = &*self.state;
        let Some(app) = state.app(id) else { return };
        let Some(release) = app.status.releases.get(&live) else { return };
        let is_rolling_out = app.status.live == Some(live) && app.status.next == Some(next);
        if state.level < Level::FIFTH || !is_rolling_out {
            return;
        }

        let template = &release.template;
        let may_return = state.can_save_all(template, share) && !state.has_other_writers(app, template);
        let at = self.now();
        let phase = AppUpdatePhase::Running;
        self.app_status(id).update =
            Some(AppUpdate { release: next, share, snapshot, at, may_return, phase });
    }

    /// Notes a connection through the API, whose client may write to a database. Its update then keeps the data.
    pub(in crate::apply) fn note_other_writer(&mut self, store: ResourceKey) {
        let mut updates = Vec::new();
        for app in self.state.apps() {
            let live = app.status.live.and_then(|live| app.status.releases.get(&live));
            if let Some(update) = app.status.update
                && matches!(update.phase, AppUpdatePhase::Running | AppUpdatePhase::Returning)
                && live.is_some_and(|live| live.template.uses(store))
            {
                updates.push((app.resource.id, update));
            }
        }

        for (id, update) in updates {
            self.app_status(id).update = Some(AppUpdate { may_return: false, ..update });
        }
    }

    /// Ends the running update, if there is one, because its release will not go live.
    pub(super) fn abandon_update(&mut self, id: ResourceId) {
        let state = &*self.state;
        let Some(app) = state.app(id) else { return };
        let Some(update) = app.status.update_in(AppUpdatePhase::Running) else { return };

        let live = app.status.live.and_then(|live| app.status.releases.get(&live));
        let returns = update.may_return
            && state.has_restore_point(update)
            && !app.resource.is_trashed()
            && live.is_some_and(|live| !state.has_other_writers(app, &live.template));
        let phase = if returns { AppUpdatePhase::Returning } else { AppUpdatePhase::Kept };
        self.app_status(id).update = Some(AppUpdate { phase, ..update });
    }

    /// Lets an application start again when the operation of its return has ended, with whatever result.
    pub(in crate::apply) fn end_return(&mut self, operation: &Operation) {
        let Subject::Resource(key) = operation.work.subject() else { return };
        let update = self.state.app(key.id).and_then(|app| app.status.update_in(AppUpdatePhase::Returning));
        let Some(update) = update.filter(|update| State::return_operation(*update) == operation.id) else {
            return;
        };

        let has_returned = operation.phase == OperationPhase::Succeeded;
        let phase = if has_returned { AppUpdatePhase::Returned } else { AppUpdatePhase::Kept };
        let now = self.now();
        let status = self.app_status(key.id);
        status.update = Some(AppUpdate { phase, ..update });
        for trial in status.trials.values_mut().filter(|trial| trial.release == update.release) {
            trial.is_undone = has_returned;
        }
        super::restart_waiting(status, now);
    }
}
