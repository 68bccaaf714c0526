//! Restores an entry of the trash under its old id. Atomic: a refused restore leaves the entry as it was.

use scp_model::{
    EventKind, Kind, Name, ProjectId, Rejection, ResourceId, ResourceKey, Resources, Subject, Unit, VmId,
    command::RestoreFromTrash,
    compliance::holding::Holding,
    network::spec::{FloatingIp, Port},
    resource::{
        Resource, Spec,
        trash::{DeletedVm, TrashEvent},
    },
    texts,
    vm::VmSpec,
    volume::Volume,
};

use crate::{
    NameScope,
    apply::{Change, Effect, Verdict, vm::create},
    resources::{self, Draft, restored},
};

impl Effect for RestoreFromTrash {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let subject = self.subject;
        let mut entry = change.state.trashed(subject).ok_or(Rejection::NotFound { subject })?.clone();
        let name = self.name.clone().unwrap_or_else(|| entry.trash_name().clone());

        let volumes: Vec<Resource> = change.state.trashed_with(&entry).into_iter().cloned().collect();
        let vm = entry.trashed.take().and_then(|trashed| trashed.vm);
        change.whole(|change| match vm {
            Some(vm) => {
                change.restore_vm(entry, &vm, &name)?;
                change.restore_disks(&vm, volumes)
            }
            None => change.restore_resource(Resource { name, ..entry }),
        })?;
        change.trash_event(subject, TrashEvent::Restored);
        Ok(())
    }
}

impl Change<'_> {
    /// Restores a resource from the trash. `resource` is the entry with its trash mark removed, and with the
    /// name that it is to have.
    pub(super) fn restore_resource(&mut self, mut resource: Resource) -> Verdict {
        let key = resource.key();
        let name = resource.name.clone();
        let project = resource.project.expect("kinds with a trash belong to projects");
        self.state.may_add(key.kind, Some(project), &name)?;
        if key.kind == Kind::Database
            && let Some(why) = self.state.obstacle_to_waking(key.id)
        {
            return Err(Rejection::NoRoom { what: texts::named_database(&name).into(), why });
        }

        restored::forget_lost_networks(self.state, project, &mut resource.spec);
        self.reunite_with_data(&mut resource, project)?;
        self.fill_in_home(project, &mut resource.spec)?;
        let spec = restored::entry(self.state, key, project, resource.spec.clone())?;

        self.replace_resource(Resource { spec, generation: resource.generation + 1, ..resource });
        let subject = Subject::Resource(key);
        let scope = NameScope::Resources(key.kind, Some(project));
        self.state.derived.names.insert((scope, name.clone()), subject);
        for holding in holdings_of(key) {
            self.state.rename_holding(holding, &name);
        }
        self.event(subject, Some(project), EventKind::ResourceCreated { name });
        self.settle_processes(key);
        Ok(())
    }

    /// Restores a VM from the trash. It is pending afterwards, as after an evacuation.
    fn restore_vm(&mut self, mut root: Resource, vm: &DeletedVm, name: &Name) -> Verdict {
        let id = vm.id;
        let project = vm.spec.project;
        let spec = VmSpec { name: name.clone(), reboots: 0, ..vm.spec.clone() };
        // Exclude the disk from the VM's quota usage, because its root volume is counted separately.
        let resources = Resources { disk_mib: 0, ..spec.resources };
        create::may_exist(self.state, &VmSpec { resources, ..spec.clone() })?;
        create::insert(self, id, &spec);
        let usage = self.state.derived.usage.get_mut(&project).expect("a project has its usage");
        usage.resources.disk_mib -= spec.resources.disk_mib;

        let restored = self.state.compute.vms.get_mut(&id).expect("the VM was inserted above");
        restored.created_at = vm.created_at;
        restored.control.stores = vm.stores.clone();
        restored.control.activity = vm.activity;
        if vm.has_nesting {
            self.state.compute.nesting.insert(Subject::Vm(id));
        }
        self.event(Subject::Vm(id), Some(project), EventKind::VmCreated { name: name.clone() });

        // Resources that were named after the VM take its new name.
        let renamed = |old: &Name| if *old == vm.spec.name { name.clone() } else { old.clone() };
        if let Spec::Volume(volume) = &mut root.spec {
            volume.vm = Some(id);
        }
        let root_name = self.free_name(Kind::Volume, project, &renamed(&root.name), root.id);
        self.restore_resource(Resource { name: root_name, made_for: Some(id), ..root })?;
        for part in &vm.parts {
            let is_free =
                !self.state.resources.contains_key(&ResourceKey { kind: part.spec.kind(), id: part.id });
            if is_free && let Some(spec) = restored::part(self.state, project, part.spec.clone()) {
                self.make(part.id, project, &renamed(&part.name), spec, Some(id))?;
            }
        }

        for key in &vm.attached {
            self.reattach(project, *key, |spec| attached_to(id, spec));
        }
        for (floating, port) in &vm.floating_ips {
            if self.state.spec_of::<Port>(*port).is_some_and(|port| port.vm == Some(id)) {
                let key = ResourceKey { kind: Kind::FloatingIp, id: *floating };
                self.reattach(project, key, |spec| pointed_at(*port, spec));
            }
        }
        self.connect_if_alone(id);
        Ok(())
    }

    /// Gives a restored VM its additional disks in their former order. `volumes` are the disks that are in
    /// the trash.
    fn restore_disks(&mut self, vm: &DeletedVm, volumes: Vec<Resource>) -> Verdict {
        // Entries of release 0.3 record no disks, and must be restored as that release does it.
        if vm.disks.is_empty() {
            return Ok(());
        }

        let id = vm.id;
        let project = vm.spec.project;
        for mut entry in volumes {
            if let Spec::Volume(volume) = &mut entry.spec {
                volume.vm = Some(id);
            }
            let subject = entry.trash_subject();
            let name = self.free_name(Kind::Volume, project, &entry.name, entry.id);
            self.restore_resource(Resource { name, made_for: Some(id), trashed: None, ..entry })?;
            self.trash_event(subject, TrashEvent::Restored);
        }

        // Also reattach the volumes that were deleted with the VM, but have been restored from the trash separately.
        for disk in vm.disks.iter().filter(|disk| disk.is_deleted_with_vm) {
            let key = ResourceKey { kind: Kind::Volume, id: disk.id };
            self.reattach(project, key, |spec| attached_to(id, spec));
        }

        let restored = self.state.compute.vms.get_mut(&id).expect("the VM was restored");
        restored.control.disk_slots = vm.disks.iter().map(|disk| Some(disk.id)).collect();
        self.close_disk_slots(id);
        Ok(())
    }

    /// Applies a change to a resource that outlived a VM. Does nothing if the resource is gone or used
    /// elsewhere, or if the change is no longer allowed.
    pub(in crate::apply) fn reattach(
        &mut self,
        project: ProjectId,
        key: ResourceKey,
        change: impl FnOnce(Spec) -> Option<Spec>,
    ) {
        let Ok(before) = self.state.known_resource(key) else { return };
        if before.project != Some(project) {
            return;
        }
        let Some(spec) = change(before.spec.clone()) else { return };

        let draft =
            Draft { id: key.id, name: &before.name, project: before.project, before: Some(&before.spec) };
        if let Ok(spec) = resources::complete(self.state, &draft, spec) {
            self.respec(key, spec);
        }
    }
}

/// The holdings that bear a resource's name.
fn holdings_of(key: ResourceKey) -> Vec<Holding> {
    match key.kind {
        Kind::Database => vec![Holding::Unit(Unit::Member(key.id)), Holding::Backup(key.id)],
        Kind::Volume => vec![Holding::Unit(Unit::Replica(key.id)), Holding::VolumeBackup(key.id)],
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
        | Kind::IscsiExport => Vec::new(),
    }
}

/// Points a floating IP that leads nowhere at this port.
fn pointed_at(port: ResourceId, spec: Spec) -> Option<Spec> {
    let Spec::FloatingIp(floating) = spec else { return None };
    let is_unattached = floating.port.is_none() && floating.forwards.is_empty();
    is_unattached.then_some(Spec::FloatingIp(FloatingIp { port: Some(port), ..floating }))
}

/// Attaches an unattached port or volume to this VM.
pub(in crate::apply) fn attached_to(vm: VmId, spec: Spec) -> Option<Spec> {
    match spec {
        Spec::Port(port) if port.vm.is_none() => Some(Spec::Port(Port { vm: Some(vm), ..port })),
        Spec::Volume(volume) if volume.vm.is_none() => Some(Spec::Volume(Volume { vm: Some(vm), ..volume })),
        _ => None,
    }
}
