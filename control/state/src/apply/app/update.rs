//! Decides what follows the failure of an [update](scp_model::app::update).
//!
//! # Guarantees
//! - Data returns by itself only if the restore point has all of it, and only the failed release could write since. A database
//!   that is unchanged needs neither.
//! - No instance is placed while it returns, and the live release does not serve data that was kept.
//! - A release that ends before it is admitted has not had the data, and never gets it. The live release simply starts again.

use std::{collections::BTreeSet, net::IpAddr};

use scp_model::{
    ImageId, Kind, Level, NodeId, OperationId, ResourceId, ResourceKey, Subject, Timestamp, VmId,
    app::{
        Binding, InstanceKey, Template,
        status::{Job, ReleasePhase},
        update::{AppUpdate, AppUpdatePhase},
    },
    database::Database,
    network::spec::Port,
    operation::{Operation, OperationKind, OperationPhase},
    resource::Of,
    volume::{NFS_PORT, Volume, snapshot::SnapshotOwner},
};

use crate::{
    State,
    apply::{
        Change,
        vm::{change::is_off, connect::derived_id},
    },
    apps::AppRecord,
};

/// How long an update waits for a database's first full backup, and how much longer for each MiB of its disk.
const BACKUP_WAIT_MS: u64 = 3 * 60_000;
const BACKUP_WAIT_MS_PER_MIB: u64 = 100;

impl State {
    /// The database whose first full backup the next release waits for, because its restore point would be incomplete.
    pub fn awaited_backup(&self, app: AppRecord<'_>, now: Timestamp) -> Option<ResourceId> {
        let mut waits = self.backup_waits(app).into_iter();
        waits.find(|(id, until)| now < *until && self.full_backup_at(*id).is_none()).map(|(id, _)| id)
    }

    /// For each database of an update's restore point, the latest end of the wait for its backup.
    pub fn backup_waits(&self, app: AppRecord<'_>) -> Vec<(ResourceId, Timestamp)> {
        let live = app.status.live.and_then(|live| app.status.releases.get(&live));
        let Some((live, next)) = live.zip(app.status.newest()) else { return Vec::new() };
        if !self.is_restore_point_due(app, &live.template) {
            return Vec::new();
        }

        let wait = |id: ResourceId| {
            let (database, status) = self.database_with_status(id)?;
            let limit_ms = BACKUP_WAIT_MS + database.resources.disk_mib * BACKUP_WAIT_MS_PER_MIB;
            let deadline = next.waiting_since.plus_ms(limit_ms);
            match self.full_backup_at(id) {
                Some(at) => Some((id, at.min(deadline))),
                None => Self::can_back_up(status).then_some((id, deadline)),
            }
        };
        live.template.databases.values().filter_map(|binding| wait(binding.database)).collect()
    }

    /// Whether the rollout's next step stops the live release, and records a point to which it could return.
    fn is_restore_point_due(&self, app: AppRecord<'_>, live: &Template) -> bool {
        let status = app.status;
        let Some((number, next)) = status.next.zip(status.newest()) else { return false };
        let new = &next.template;
        let is_merge = live.persistence.is_some()
            && new.persistence.is_some()
            && (live.package, &live.program) != (new.package, &new.program);
        let pauses = next.phase == ReleasePhase::Preparing
            || (next.phase == ReleasePhase::Starting && is_merge && !status.needs_migration(next));

        let has_begun = status.update_in(AppUpdatePhase::Running).is_some()
            || status.instances.values().any(|instance| instance.release == number && instance.job.merges());
        self.level >= Level::FIFTH
            && pauses
            && !has_begun
            && !status.needs_staging(number)
            && !status.has_kept_data()
            && self.rehearsal_of(Subject::Resource(app.resource.key())).is_none()
    }

    /// Whether the live release stops for the release command of the next one, also if the application is disposable.
    pub fn pauses_for_migration(&self, app: AppRecord<'_>) -> bool {
        let status = app.status;
        let next = status.next.and_then(|next| status.releases.get(&next));
        self.level >= Level::FIFTH
            && status.live.is_some()
            && next.is_some_and(|next| next.code.is_some() && status.needs_migration(next))
    }

    fn running_update(&self, app: ResourceId) -> Option<AppUpdate> {
        self.app(app)?.status.update_in(AppUpdatePhase::Running)
    }

    /// The update whose return is due, and has no operation yet.
    pub fn awaited_return(&self, app: AppRecord<'_>) -> Option<AppUpdate> {
        let update = app.status.update_in(AppUpdatePhase::Returning)?;
        self.operations.get(Self::return_operation(update)).is_none().then_some(update)
    }

    /// The id of the operation that restores an update's point. Every server derives the same, so it starts only once.
    pub fn return_operation(update: AppUpdate) -> OperationId {
        OperationId(derived_id(update.snapshot.0, "return").0)
    }

    /// Whether an operation is the return that an application is waiting for.
    pub(crate) fn is_return(&self, id: OperationId) -> bool {
        let mut updates = self.apps().filter_map(|app| app.status.update_in(AppUpdatePhase::Returning));
        updates.any(|update| Self::return_operation(update) == id)
    }

    /// Whether an update's databases had backups, and its snapshot was taken and still exists.
    pub fn has_restore_point(&self, update: AppUpdate) -> bool {
        update.has_backups && self.has_files_of(update)
    }

    fn has_files_of(&self, update: AppUpdate) -> bool {
        update.share.is_none_or(|share| {
            let snapshot = self.storage.volumes.get(&share).and_then(|share| share.snapshot(update.snapshot));
            snapshot.is_some_and(|snapshot| snapshot.is_taken && !snapshot.holders.is_empty())
        })
    }

    /// Whether every database of a release could be restored to this moment.
    fn has_database_backups(&self, template: &Template) -> bool {
        template.databases.values().all(|binding| self.full_backup_at(binding.database).is_some())
    }

    /// Whether anything but the application's rollout can write to the data of its live release.
    fn has_other_writers(&self, app: AppRecord<'_>, live: &Template) -> bool {
        runs_live_release(app) || live.data().into_iter().any(|store| self.is_open_to_others(app, store))
    }

    /// The same for its shares alone.
    fn has_other_file_writers(&self, app: AppRecord<'_>, live: &Template) -> bool {
        runs_live_release(app)
            || live.shares().any(|id| self.is_open_to_others(app, ResourceKey { kind: Kind::Volume, id }))
    }

    pub(in crate::apply) fn is_open_to_others(&self, app: AppRecord<'_>, store: ResourceKey) -> bool {
        let has_other_user = self
            .users_of(store)
            .any(|user| user.id != app.resource.id && user.key().kind != Kind::BackupSchedule);
        let is_imported = self.operations.running.values().any(|operation| {
            operation.work.is(OperationKind::DumpImport)
                && operation.work.subject() == Subject::Resource(store)
        });

        has_other_user || is_imported || self.is_reachable(store) || self.is_named_by_other_app(app, store)
    }

    /// Whether another application of the project has a database's host name or address in its variables, and so may
    /// use it without a binding.
    fn is_named_by_other_app(&self, app: AppRecord<'_>, store: ResourceKey) -> bool {
        let Some(resource) = self.resources.get(&store) else { return false };
        let Some(database) = Database::of(&resource.spec) else { return false };
        let mut hosts = self.database_hosts(resource);
        hosts.extend(database.addresses.iter().map(ToString::to_string));

        let names_database = |template: &Template| hosts.iter().any(|host| names_host(template, host));
        let mut others = self.apps().filter(|other| {
            other.resource.id != app.resource.id && other.resource.project == app.resource.project
        });
        others.any(|other| {
            let live = other.status.live.and_then(|live| other.status.releases.get(&live));
            names_database(&other.spec.template) || live.is_some_and(|live| names_database(&live.template))
        })
    }

    /// Whether a VM or a client outside the city can connect to a database or a share now.
    fn is_reachable(&self, store: ResourceKey) -> bool {
        if store.kind == Kind::Database {
            let Some(database) = self.spec_of::<Database>(store.id) else { return true };
            return database.outside.is_some()
                || self.is_reached_by_vm(database.network, &database.addresses, database.engine.port());
        }

        let Some(share) = self.spec_of::<Volume>(store.id).and_then(|volume| volume.share) else {
            return true;
        };
        let addresses: BTreeSet<IpAddr> = share.open_address().map(IpAddr::V4).into_iter().collect();
        self.is_reached_by_vm(share.network, &addresses, NFS_PORT)
    }

    /// Whether a VM can connect to a service that a network's router offers at `first_port` and the port after it.
    fn is_reached_by_vm(
        &self,
        network: Option<ResourceId>,
        addresses: &BTreeSet<IpAddr>,
        first_port: u16,
    ) -> bool {
        let Some(network) = network else { return true };
        let connects = |id: ResourceId, port: &Port| {
            let may_connect =
                |to: &IpAddr| (first_port..=first_port + 1).any(|at| self.may_connect(id, port, *to, at));
            port.vm.is_some_and(|vm| self.may_guest_run(vm)) && addresses.iter().any(may_connect)
        };

        let networks = self.joined_networks(network).into_iter();
        let mut users = networks.flat_map(|id| self.users_of(ResourceKey { kind: Kind::Network, id }));
        users.any(|user| Port::of(&user.spec).is_some_and(|port| connects(user.id, port)))
    }

    /// False only if the VM's server has reported it as off, and no former server may still run it.
    fn may_guest_run(&self, id: VmId) -> bool {
        self.compute.vms.get(&id).is_none_or(|vm| !is_off(vm)) || self.evictions_of(id).next().is_some()
    }
}

/// Whether a variable names a host, alone or in a URL. A restored copy does not reach the hosts of its original.
fn names_host(template: &Template, host: &str) -> bool {
    let is_former = |binding: &Binding| binding.former_hosts.iter().any(|former| former == host);
    if template.databases.values().any(is_former) {
        return false;
    }

    // A colon precedes a port, unless the host is an IPv6 address.
    let is_ipv6 = host.contains(':');
    let is_separator = |character: char| {
        !(character.is_ascii_alphanumeric()
            || matches!(character, '.' | '-' | '_')
            || (is_ipv6 && character == ':'))
    };
    let mut words = template.env.values().flat_map(|value| value.split(is_separator));
    words.any(|word| word.eq_ignore_ascii_case(host))
}

/// Whether a task or an instance of the live release is running.
fn runs_live_release(app: AppRecord<'_>) -> bool {
    let mut instances = app.status.instances.values();
    instances
        .any(|instance| matches!(instance.job, Job::Task(_)) || Some(instance.release) == app.status.live)
}

impl Change<'_> {
    /// Records the restore point of a rollout. Its node begins the snapshot after the live release has stopped, and before
    /// the next one starts. Another attempt replaces the point, unless the release is admitted.
    pub(in crate::apply) fn begin_update(
        &mut self,
        share: Option<ResourceId>,
        snapshot: ImageId,
        owner: SnapshotOwner,
    ) {
        let SnapshotOwner::Release { app: id, live, next } = owner else { return };
        let state = &*self.state;
        let Some(app) = state.app(id) else { return };
        let Some(release) = app.status.releases.get(&live) else { return };
        let is_rolling_out = app.status.live == Some(live) && app.status.next == Some(next);
        let is_admitted =
            app.status.update_in(AppUpdatePhase::Running).is_some_and(|update| update.is_admitted);
        if state.level < Level::FIFTH || !is_rolling_out || is_admitted || app.status.has_kept_data() {
            return;
        }

        let template = &release.template;
        let has_backups = state.has_database_backups(template);
        let may_return_files = template.shares().all(|other| Some(other) == share)
            && !state.has_other_file_writers(app, template);
        let may_return = may_return_files && has_backups && !state.has_other_writers(app, template);
        let at = self.now();
        self.app_status(id).update = Some(AppUpdate {
            release: next,
            share,
            snapshot,
            at,
            has_backups,
            may_return,
            may_return_files,
            phase: AppUpdatePhase::Running,
            ended_at: Timestamp(0),
            is_admitted: false,
        });
    }

    /// Admits the release whose restore point is this snapshot, which has just been taken.
    pub(in crate::apply) fn point_taken(&mut self, snapshot: ImageId, owner: SnapshotOwner) {
        let SnapshotOwner::Release { app, .. } = owner else { return };
        if let Some(update) = self.state.running_update(app).filter(|update| update.snapshot == snapshot) {
            self.app_status(app).update = Some(AppUpdate { is_admitted: true, ..update });
        }
    }

    /// Admits a release without a snapshot: the application has no share, or the snapshot has failed.
    pub(in crate::apply) fn update_begun(&mut self, node: NodeId, key: InstanceKey) {
        let Some((app, instance)) = self.state.app(key.app).zip(self.state.instance(key)) else { return };
        let Some(live) = app.status.live else { return };
        let Some(release) = app.status.releases.get(&live) else { return };
        if instance.node != node {
            return;
        }

        let next = instance.release;
        let share = release.template.shares().next();
        if self.state.running_update(key.app).is_none() {
            let point = ImageId(derived_id(key.app.0, &key.epoch.0.to_string()).0);
            self.begin_update(share, point, SnapshotOwner::Release { app: key.app, live, next });
        }

        if let Some(update) = self.state.running_update(key.app).filter(|update| update.release == next) {
            self.app_status(key.app).update = Some(AppUpdate { is_admitted: true, ..update });
        }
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

    /// Notes the updates whose data a command has made reachable, as by starting a VM or joining two networks. That VM may
    /// be gone again when the update fails.
    pub(in crate::apply) fn note_reachable_data(&mut self) {
        // Routine reports have no events, and open no way.
        if self.events.is_empty() {
            return;
        }

        let state = &*self.state;
        let mut changed = Vec::new();
        for (id, status) in &state.apps.statuses {
            let running = status.update_in(AppUpdatePhase::Running);
            let Some(before) = running.or(status.update_in(AppUpdatePhase::Returning)) else { continue };
            let Some(live) = status.live.and_then(|live| status.releases.get(&live)) else { continue };

            let mut update = before;
            for store in live.template.data().into_iter().filter(|store| state.is_reachable(*store)) {
                update.may_return = false;
                update.may_return_files &= store.kind == Kind::Database;
            }
            if update != before {
                changed.push((*id, update));
            }
        }

        for (id, update) in changed {
            self.app_status(id).update = Some(update);
        }
    }

    /// Ends the running update, if there is one, because its release will not go live.
    pub(super) fn abandon_update(&mut self, id: ResourceId) {
        let state = &*self.state;
        let Some(app) = state.app(id) else { return };
        let Some(update) = app.status.update_in(AppUpdatePhase::Running) else { return };
        if !update.is_admitted {
            return self.withdraw_update(id, update);
        }

        let live = app.status.live.and_then(|live| app.status.releases.get(&live));
        let may_return = update.may_return
            && state.has_restore_point(update)
            && live.is_some_and(|live| !state.has_other_writers(app, &live.template));

        // Databases can prove that nothing was written to them, which a share cannot. The return asks them first.
        let are_files_safe =
            update.share.is_none() || (update.may_return_files && state.has_files_of(update));
        let may_be_unchanged =
            are_files_safe && live.is_some_and(|live| !state.has_other_file_writers(app, &live.template));
        // A return would put a rehearsal's databases into the trash, where they would outlast it.
        let is_rehearsal = state.rehearsal_of(Subject::Resource(app.resource.key())).is_some();
        let returns = (may_return || may_be_unchanged) && !app.resource.is_trashed() && !is_rehearsal;
        let phase = if returns { AppUpdatePhase::Returning } else { AppUpdatePhase::Kept };
        let ended_at = self.now();
        self.app_status(id).update = Some(AppUpdate { may_return, phase, ended_at, ..update });
    }

    /// Removes an update that has changed nothing, with its unfinished snapshot. The instances that wait for that snapshot
    /// go too, because the release command of a cancelled release would otherwise start without a restore point.
    fn withdraw_update(&mut self, id: ResourceId, update: AppUpdate) {
        let status = self.app_status(id);
        status.update = None;

        let waiting: Vec<InstanceKey> = status
            .instances
            .iter()
            .filter(|(_, instance)| instance.release == update.release && instance.job.merges())
            .map(|(epoch, _)| InstanceKey { app: id, epoch: *epoch })
            .collect();
        for key in waiting {
            self.remove_instance(key);
        }

        if let Some(share) = update.share
            && let Some(volume) = self.state.storage.volumes.get_mut(&share)
        {
            volume.snapshots.retain(|snapshot| snapshot.id != update.snapshot);
        }
    }

    /// Gives up the return of a failed update, if one is due.
    pub(super) fn keep_data(&mut self, id: ResourceId) {
        let now = self.now();
        let status = self.app_status(id);
        if let Some(update) = status.update_in(AppUpdatePhase::Returning) {
            status.update = Some(AppUpdate { phase: AppUpdatePhase::Kept, ..update });
            super::restart_waiting(status, now);
        }
    }

    /// Records the result of a return's operation. The live release starts again only if that has succeeded.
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
