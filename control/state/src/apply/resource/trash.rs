//! Moves VMs and resources to the [trash](scp_model::resource::trash), purges them, and protects them. [`super::restore`] is the way back.
//!
//! # Guarantees
//! - An entry's replicas, marks and holdings are untouched, so every rule for data applies to it as before.
//! - An entry has no name, quota or address, and keeps nothing from being deleted.
//! - Each entry that leaves without a restore has a `Purged` event with the reason.

use std::sync::Arc;

use scp_model::{
    EventKind, Kind, Level, NodeId, ProjectId, Rejection, ResourceId, ResourceKey, Subject, Unit, VmId,
    command::{MoveToTrash, PurgeFromTrash, RetireImage, SetDormant, SetProtection, SetTrashRetention},
    database::{Database, MemberHealth, MemberPhase},
    resource::{
        Resource, Spec,
        trash::{DeletedVm, FormerDisk, PurgeReason, RETENTION_S_MAX, TrashEvent, Trashed, VmPart},
    },
};

use crate::{
    State,
    apply::{
        Change, Effect, Verdict,
        check::{invalid, stale},
        database,
        vm::power::wrong_state,
    },
    feasibility::{self, Room},
    limits::TRASH_OF_PROJECT_MAX,
};

fn holds_no_data() -> Rejection {
    invalid("subject", "only VMs, volumes, databases and applications have a trash and can be protected")
}

impl Effect for MoveToTrash {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let state = &*change.state;
        let has_trash =
            state.project_of(self.subject).is_some_and(|project| state.trash_retention_s(project) > 0);
        match self.subject {
            Subject::Vm(id) => {
                if state.known_vm(id)?.is_deleting() {
                    return Ok(());
                }
                state.is_unprotected(self.subject)?;
                state.is_unlocked(id)?;
                let vm = change.state.compute.vms.get_mut(&id).expect("the VM was found above");
                vm.goes_to_trash = has_trash;
                vm.control.is_stop_forced |= self.is_forced;
                change.begin_deletion(id);
            }
            Subject::Resource(key) if key.kind.has_trash() => {
                state.may_delete(key)?;
                if has_trash { change.trash_resource(key, None) } else { change.delete_for_good(key) }
            }
            _ => return Err(holds_no_data()),
        }

        Ok(())
    }
}

impl Effect for PurgeFromTrash {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let subject = self.subject;
        let entry = change.state.trashed(subject).ok_or(Rejection::NotFound { subject })?;
        if self.basis.is_some_and(|basis| basis != entry.generation) {
            return Err(stale("it was restored and deleted again"));
        }

        let mut keys = vec![entry.key()];
        if self.reason == PurgeReason::Requested {
            keys.extend(change.state.trashed_with(entry).into_iter().map(Resource::key));
        }
        keys.into_iter().for_each(|key| change.purge(key, self.reason));
        Ok(())
    }
}

impl Effect for SetTrashRetention {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let Self { project, retention_s } = *self;
        change.state.known_project(project)?;
        if retention_s > RETENTION_S_MAX {
            return Err(invalid("retention_s", format!("is at most {RETENTION_S_MAX} seconds (365 days)")));
        }

        if change.state.trash_retention_s(project) != retention_s {
            let known = change.state.tenancy.projects.get_mut(&project).expect("the project was found above");
            known.trash_retention_s = Some(retention_s);
            change.trash_event(Subject::Project(project), TrashEvent::RetentionSet { retention_s });
        }

        Ok(())
    }
}

impl Effect for SetProtection {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let Self { subject, is_protected } = *self;
        let flag = match subject {
            Subject::Vm(id) => {
                let vm = change.state.known_vm(id)?;
                if vm.is_deleting() {
                    return Err(wrong_state(vm, "being deleted"));
                }
                &mut change.state.compute.vms.get_mut(&id).expect("the VM was found above").is_protected
            }
            Subject::Resource(key) if key.kind.has_trash() => {
                let owner = change.state.known_resource(key)?.made_for;
                let owner = owner.and_then(|vm| change.state.compute.vms.get(&vm));
                if let Some(vm) = owner.filter(|vm| vm.is_deleting()) {
                    return Err(wrong_state(vm, "being deleted"));
                }
                let resource = change.state.resources.get_mut(&key).expect("the resource was found above");
                &mut Arc::make_mut(resource).is_protected
            }
            _ => return Err(holds_no_data()),
        };

        if std::mem::replace(flag, is_protected) != is_protected {
            change.trash_event(subject, TrashEvent::ProtectionSet { is_protected });
        }

        Ok(())
    }
}

impl Effect for SetDormant {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let (_, status) = database::known(change.state, self.database)?;
        database::is_current(status, self.basis)?;
        if !change.state.is_trashed(Unit::Member(self.database).subject()) {
            return Err(stale("it is not in the trash"));
        }

        if !self.is_dormant
            && let Some(why) = change.state.obstacle_to_waking(self.database)
        {
            return Err(stale(why));
        }

        change.set_dormant(self.database, self.is_dormant);
        Ok(())
    }
}

impl State {
    /// Checks that deleting the subject deletes nothing protected. A VM takes its own volumes with it.
    pub(in crate::apply) fn is_unprotected(&self, subject: Subject) -> Verdict {
        let is_protected = match subject {
            Subject::Vm(id) => {
                for (volume, _) in self.volumes_of(id).filter(|(volume, _)| volume.made_for == Some(id)) {
                    self.is_unprotected(Subject::Resource(volume.key()))?;
                }
                self.compute.vms.get(&id).is_some_and(|vm| vm.is_protected)
            }
            Subject::Resource(key) => self.resources.get(&key).is_some_and(|resource| resource.is_protected),
            _ => false,
        };
        if is_protected { Err(Rejection::Protected { subject }) } else { Ok(()) }
    }

    /// The root volume that becomes the VM's entry in the trash. Below level 5, only a volume that was created with the VM does.
    fn root_deleted_with(&self, vm: VmId) -> Option<ResourceId> {
        let Some(id) = self.boot_volume_of(vm) else { return self.root_of(vm) };
        let volume = self.resources.get(&ResourceKey { kind: Kind::Volume, id })?;
        if self.level >= Level::FIFTH && volume.made_for == Some(vm) { Some(id) } else { None }
    }

    fn former_disks(&self, vm: VmId) -> Vec<FormerDisk> {
        let ids = self.disk_slots(vm).into_iter().flatten();
        ids.filter_map(|id| self.resources.get(&ResourceKey { kind: Kind::Volume, id }))
            .map(|resource| FormerDisk {
                id: resource.id,
                name: resource.name.clone(),
                is_deleted_with_vm: resource.made_for == Some(vm),
            })
            .collect()
    }

    /// Why a dormant database cannot start its engines: the node and the resources that it lacks. `None` if
    /// they can start.
    pub fn obstacle_to_waking(&self, id: ResourceId) -> Option<String> {
        let awake = self.without_shared_vcpus(self.spec_of::<Database>(id)?.resources, 1);
        let needs = awake.minus(self.takes_of_member(id));
        self.storage.databases.get(&id)?.members.keys().find_map(|node| {
            let node = self.nodes.get(node)?;
            let obstacle = feasibility::shortage(needs, Room::of(self, node))?;
            Some(format!("{} {obstacle}", node.profile.name))
        })
    }
}

impl Change<'_> {
    pub(super) fn trash_event(&mut self, subject: Subject, event: TrashEvent) {
        self.event(subject, self.state.project_of(subject), EventKind::Trash(event));
    }

    /// Replaces the record that has the same key, and updates the index.
    pub(in crate::apply) fn replace_resource(&mut self, resource: Resource) {
        let resource = Arc::new(resource);
        let before = self.state.resources.insert(resource.key(), resource.clone());
        self.state.derived.resources.remove(&before.expect("a resource that is replaced is known"));
        self.state.derived.resources.add(&resource).expect("its addresses were checked");
    }

    /// Moves the root volume of a VM that is being deleted to the trash, with everything that a restore
    /// needs. Other volumes that are deleted with the VM become separate entries: see
    /// [`State::trashed_with`].
    pub(in crate::apply) fn trash_vm(&mut self, id: VmId) {
        let disks = if self.state.level >= Level::FOURTH { self.state.former_disks(id) } else { Vec::new() };
        let root = self.state.root_deleted_with(id);
        let mut others = self.made_for(id);
        others.retain(|key| key.kind == Kind::Volume && Some(key.id) != root);
        others.into_iter().for_each(|key| self.trash_resource(key, None));

        let state = &*self.state;
        let Some(vm) = state.compute.vms.get(&id) else { return };
        let Some(root) = root else { return };

        let mut own = self.made_for(id);
        own.retain(|key| key.kind != Kind::Volume && !self.outlives(*key, id));

        let parts = own.iter().filter_map(|key| state.resources.get(key));
        let parts =
            parts.map(|part| VmPart { id: part.id, name: part.name.clone(), spec: part.spec.clone() });

        let devices = state
            .ports_of(id)
            .map(|(resource, _)| resource)
            .chain(state.volumes_of(id).map(|(resource, _)| resource));

        let floating_ips = state.ports_of(id).filter_map(|(port, _)| {
            let floating = *state.derived.resources.floating_of.get(&port.id)?;
            let is_own = own.contains(&ResourceKey { kind: Kind::FloatingIp, id: floating });
            if is_own { None } else { Some((floating, port.id)) }
        });

        // Eject the CD, so that a VM in the trash does not block the deletion of the CD's image.
        let mut spec = (*vm.spec).clone();
        spec.hardware.cd_drive = spec.hardware.cd_drive.ejected();

        let deleted = DeletedVm {
            id,
            spec,
            stores: vm.control.stores.clone(),
            created_at: vm.created_at,
            has_nesting: state.compute.nesting.contains(&Subject::Vm(id)),
            parts: parts.collect(),
            attached: devices.filter(|device| device.made_for != Some(id)).map(Resource::key).collect(),
            floating_ips: floating_ips.collect(),
            disks,
            activity: vm.control.activity,
        };
        self.trash_resource(ResourceKey { kind: Kind::Volume, id: root }, Some(deleted));
    }

    pub(super) fn trash_resource(&mut self, key: ResourceKey, vm: Option<DeletedVm>) {
        self.state.note_deletion(Subject::Resource(key));
        self.state.record_last_app(key);

        let mut entry =
            (**self.state.resources.get(&key).expect("a resource that is deleted is known")).clone();
        let project = entry.project.expect("kinds with a trash belong to projects");
        let oldest = self.state.trash_of(project).next().map(Resource::key);
        if self.state.level < Level::FIFTH
            && self.state.trash_of(project).count() >= TRASH_OF_PROJECT_MAX
            && let Some(oldest) = oldest
        {
            self.purge(oldest, PurgeReason::TooMany);
        }

        self.release_name(&entry);
        let deleted_at = self.now();
        let expires_at = deleted_at.plus_ms(self.state.trash_retention_s(project).saturating_mul(1000));
        entry.made_for = None;
        entry.generation += 1;

        if let Spec::Volume(volume) = &mut entry.spec {
            volume.vm = None;
            volume.is_root = vm.is_some();
        }
        entry.trashed =
            Some(Box::new(Trashed { deleted_at, expires_at, vm, is_purged: false, set_aside: None }));

        let subject = entry.trash_subject();
        self.replace_resource(entry);
        self.settle_processes(key);
        self.trash_event(subject, TrashEvent::Entered { expires_at });
    }

    /// Stops or starts the processes of a resource that has entered or left the trash. A new kind adds its arm here.
    pub(super) fn settle_processes(&mut self, key: ResourceKey) {
        match key.kind {
            Kind::Volume => {
                self.abandon_fill(key.id);
                self.settle_head(key.id);
            }
            Kind::App => self.settle_app_in_trash(key.id),
            Kind::Database => self.set_dormant(key.id, self.state.is_trashed(Subject::Resource(key))),
            _ => {}
        }
    }

    fn set_dormant(&mut self, id: ResourceId, is_dormant: bool) {
        let before = self.state.takes_of_member(id);
        let now = self.now();
        let status = self.state.storage.databases.get_mut(&id).expect("a database that changes is known");

        // Start a new revision even if `is_dormant` does not change, so that a scheduler plan made while the
        // database was in the trash is stale after its restore.
        status.revision = self.index;
        if std::mem::replace(&mut status.is_dormant, is_dormant) == is_dormant {
            return;
        }

        status.since = now;
        for member in status.members.values_mut() {
            member.phase = MemberPhase::Starting;
            member.since = now;
            member.message = None;
            member.health = MemberHealth { oom_kills: member.health.oom_kills, ..MemberHealth::default() };
        }

        let nodes: Vec<NodeId> = status.members.keys().copied().collect();
        let after = self.state.takes_of_member(id);
        for node in nodes {
            let allocated = self.state.derived.allocated.get_mut(&node).expect("a node has its sum");
            *allocated = allocated.minus(before).plus(after);
        }
    }

    /// Deletes a resource that is not in the trash.
    pub(in crate::apply) fn delete_for_good(&mut self, key: ResourceKey) {
        self.drop_former_contents(key);
        if !self.state.is_needed_by_snapshot(key) {
            return self.drop_resource(key);
        }
        self.keep_class(key);
        self.trash_resource(key, None);
        self.purge(key, PurgeReason::Requested);
    }

    /// Deletes what reverts have replaced on a volume, which would otherwise keep the purged volume's replicas.
    fn drop_former_contents(&mut self, key: ResourceKey) {
        if key.kind != Kind::Volume {
            return;
        }
        let images = self.state.former_contents(key.id);
        for id in images.map(|image| image.id).collect::<Vec<_>>() {
            RetireImage { id }.apply(self).expect("an image that expires is neither protected nor deleted");
        }
    }

    /// A volume that outlives its VM keeps the VM's data class.
    fn keep_class(&mut self, key: ResourceKey) {
        if let Some(class) = self.state.class_of_copy(key.id) {
            self.state.residency.data_classes.insert(Subject::Resource(key), class);
        }
    }

    /// Takes a purged volume out of the trash, but keeps its replicas because they hold its snapshots.
    fn keep_for_snapshots(&mut self, before: &Resource) {
        self.keep_class(before.key());
        let mut entry = before.clone();
        if let (Some(trashed), Spec::Volume(volume)) = (&mut entry.trashed, &mut entry.spec) {
            trashed.vm = None;
            trashed.is_purged = true;
            volume.is_root = false;
        }

        self.replace_resource(entry);
        before.images().for_each(|image| self.release_image(image));
    }

    /// Permanently deletes a trash entry.
    pub(in crate::apply) fn purge(&mut self, key: ResourceKey, reason: PurgeReason) {
        self.drop_former_contents(key);

        // The entry may be gone already: a purged volume is removed with the last user of its snapshot.
        let Some(entry) = self.state.resources.get(&key).cloned() else { return };
        let subject = entry.trash_subject();
        let name = entry.trash_name().clone();
        self.trash_event(subject, TrashEvent::Purged { name, reason });

        let is_forced = matches!(reason, PurgeReason::ProjectDeleted | PurgeReason::StorageRemoved);
        if !is_forced && self.state.is_needed_by_snapshot(key) {
            self.keep_for_snapshots(&entry)
        } else {
            self.drop_resource(key)
        }

        if subject != Subject::Resource(key) {
            self.state.residency.data_classes.remove(&subject);
        }

        for subject in [subject, Subject::Resource(key)] {
            self.state.tenancy.forget(subject);
        }
    }

    /// Purges a project's trash. No entry may outlive its project, because it would have no owner and no data
    /// policy.
    pub(in crate::apply) fn purge_trash_of(&mut self, project: ProjectId) {
        let purged = self
            .state
            .resources_and_trash_of(Kind::Volume)
            .filter(|resource| resource.is_purged() && resource.project == Some(project));
        let keys: Vec<ResourceKey> = self.state.trash_of(project).chain(purged).map(Resource::key).collect();
        keys.into_iter().for_each(|key| self.purge(key, PurgeReason::ProjectDeleted));
    }

    /// Purges the entries that are lost with a node.
    pub(in crate::apply) fn purge_only_copies_on(&mut self, node: NodeId) {
        let is_lost = |key: &ResourceKey| match key.kind {
            Kind::Database => self.state.is_only_member(key.id, node),
            Kind::Volume => self.state.is_only_copy(key.id, node),
            Kind::ExternalNetwork
            | Kind::Network
            | Kind::Subnet
            | Kind::Router
            | Kind::SecurityGroup
            | Kind::Port
            | Kind::FloatingIp
            | Kind::Treaty
            | Kind::Alert
            | Kind::BackupSchedule
            | Kind::App
            | Kind::LoadBalancer
            | Kind::Certificate
            | Kind::AppSettings
            | Kind::ServerGroup
            | Kind::IscsiExport => false,
        };
        let lost: Vec<ResourceKey> =
            self.state.deleted_on(node).map(|deleted| deleted.entry.key()).filter(is_lost).collect();
        lost.into_iter().for_each(|key| self.purge(key, PurgeReason::StorageRemoved));
    }
}
