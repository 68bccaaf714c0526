//! Attaches existing ports and volumes to VMs, and adds and removes the ports of a VM that exists.

use scp_model::{
    Kind, Level, ProjectId, Rejection, ResourceId, ResourceKey, Subject, VmId,
    network::{
        node::Mac,
        spec::{NewPort, Port, SecurityGroup},
    },
    resource::{Of, Resource, Spec},
    texts,
    vm::{Vm, control::OwnGroup},
    volume::{AttachedVolume, Volume},
};

use super::connect::derived_id;
use crate::{
    State,
    apply::{Change, Verdict, check::invalid},
    resources::{self, Draft, rules::rule_id},
};

/// The settings of a port that its VM determines.
pub(in crate::apply) struct PortDefaults {
    pub(in crate::apply) id: ResourceId,
    pub(in crate::apply) mac: Option<Mac>,
    /// The VM's own security group.
    pub(in crate::apply) group: Option<ResourceId>,
}

impl State {
    /// The VM that a security group was created for, unless another VM or an application uses the group too.
    pub fn owner_of_group(&self, group: &Resource) -> Option<VmId> {
        let is_foreign = |user: &Resource| match &user.spec {
            Spec::Port(port) => port.vm.is_some() && port.vm != group.made_for,
            other => other.kind() == Kind::App,
        };
        let is_shared = self.users_of(group.key()).any(is_foreign);
        if is_shared { None } else { group.made_for }
    }

    /// The ports that get a rule for the VM alone: those with security groups, or else all that can have one.
    pub fn ports_for_own_group(&self, vm: VmId) -> Vec<(&Resource, &Port)> {
        let secured = self.ports_of(vm).filter(|(_, port)| !port.options.has_no_port_security);
        let (bare, grouped): (Vec<_>, Vec<_>) = secured.partition(|(_, port)| port.groups.is_empty());
        if grouped.is_empty() { bare } else { grouped }
    }

    /// The security group whose rules apply to this VM and to nothing else.
    pub fn own_group_of(&self, vm: VmId) -> Option<&Resource> {
        let ports = self.ports_for_own_group(vm);
        let &(_, first) = ports.first()?;
        let common = first.groups.iter().filter(|id| ports.iter().all(|(_, port)| port.groups.contains(*id)));
        let mut groups =
            common.filter_map(|id| self.resources.get(&ResourceKey { kind: Kind::SecurityGroup, id: *id }));
        let own = groups.find(|group| self.owner_of_group(group) == Some(vm))?;
        Some(&**own)
    }

    fn resource_of_project(&self, key: ResourceKey, project: ProjectId) -> Result<Resource, Rejection> {
        let resource = self.known_resource(key)?;
        if resource.project != Some(project) {
            return Err(Rejection::NotFound { subject: Subject::Resource(key) });
        }
        Ok((*resource).clone())
    }

    fn is_unattached(&self, key: ResourceKey, vm: Option<VmId>) -> Verdict {
        let Some(vm) = vm.and_then(|vm| self.compute.vms.get(&vm)) else { return Ok(()) };
        Err(Rejection::InUse { subject: Subject::Resource(key), by: texts::named_vm(&vm.spec.name).into() })
    }

    fn completed(&self, resource: &Resource, spec: Spec) -> Result<Spec, Rejection> {
        let Resource { id, name, project, spec: before, .. } = resource;
        resources::complete(self, &Draft { id: *id, name, project: *project, before: Some(before) }, spec)
    }
}

impl Change<'_> {
    /// Called before one of the VM's volumes is attached or detached, so that the others keep their
    /// positions.
    pub(in crate::apply) fn record_disk_slots(&mut self, vm: VmId) {
        let slots = self.state.disk_slots(vm);
        let level = self.state.level;
        if level >= Level::THIRD
            && let Some(vm) = self.state.compute.vms.get_mut(&vm)
        {
            vm.control.disk_slots = slots;
        }
    }

    /// Renumbers the VM's disks without gaps, as the guest does when it boots. Called before a boot.
    pub(in crate::apply) fn close_disk_slots(&mut self, vm: VmId) {
        self.record_disk_slots(vm);
        if let Some(vm) = self.state.compute.vms.get_mut(&vm) {
            vm.control.disk_slots.retain(Option::is_some);
        }
    }

    pub(super) fn add_port(&mut self, vm: VmId, new: &NewPort) -> Verdict {
        let id = derived_id(vm.0, &format!("port added at {}", self.index));
        self.plug_port(vm, new, PortDefaults { id, mac: None, group: None })
    }

    pub(super) fn add_own_group(&mut self, vm: &Vm, own: &OwnGroup) -> Verdict {
        let id = derived_id(vm.id.0, &format!("group added at {}", self.index));
        // The rules may be a copy of another group's, and no two groups share the id of a rule.
        let rules_by_id =
            own.group.rules_by_id.values().map(|rule| (rule_id(id, rule), rule.clone())).collect();
        let group = SecurityGroup { rules_by_id, ..own.group.clone() };
        self.make(id, vm.spec.project, &vm.spec.name, Spec::SecurityGroup(group), Some(vm.id))?;

        for port in &own.ports {
            let key = ResourceKey { kind: Kind::Port, id: *port };
            let found = self.state.ports_of(vm.id).find(|(resource, _)| resource.key() == key);
            let (resource, port) = found.ok_or(Rejection::NotFound { subject: Subject::Resource(key) })?;
            let mut port = port.clone();
            port.groups.retain(|group| Some(*group) != own.replaces);
            port.groups.insert(id);
            let spec = self.state.completed(resource, Spec::Port(port))?;
            self.respec(key, spec);
        }
        Ok(())
    }

    pub(super) fn attach_port(&mut self, vm: VmId, id: ResourceId, group: Option<ResourceId>) -> Verdict {
        let key = ResourceKey { kind: Kind::Port, id };
        let project = self.state.known_vm(vm)?.spec.project;
        let resource = self.state.resource_of_project(key, project)?;
        let mut port = Port::of(&resource.spec).cloned().expect("it was looked up among the ports");
        self.state.is_unattached(key, port.vm)?;
        port.vm = Some(vm);
        port.groups.extend(group);

        let spec = self.state.completed(&resource, Spec::Port(port))?;
        self.respec(key, spec);
        Ok(())
    }

    pub(super) fn remove_port(&mut self, vm: VmId, id: ResourceId) -> Verdict {
        let key = ResourceKey { kind: Kind::Port, id };
        let found = self.state.ports_of(vm).find(|(port, _)| port.id == id);
        let (resource, port) = found.ok_or(Rejection::NotFound { subject: Subject::Resource(key) })?;
        let is_own = resource.made_for == Some(vm);
        let port = port.clone();
        if is_own {
            self.release(key);
            self.drop_resource(key);
        } else {
            self.end_forwards(id);
            self.respec(key, Spec::Port(Port { vm: None, ..port }));
        }

        Ok(())
    }

    /// Attaches the volume that the new VM boots from. The volume counts against the quota separately.
    pub(super) fn attach_root(&mut self, vm: VmId, root: AttachedVolume) -> Verdict {
        let spec = self.state.known_vm(vm)?.spec.clone();
        let volume = self.attach_volume(vm, root)?;
        // The VM must name its boot volume's image, or no image. In the second case it holds no reference to
        // the image, which can then be deleted once the volume has copied its data.
        let image = volume.image.filter(|id| self.state.compute.images.contains_key(id));
        if !spec.has_blank_disk && image != spec.base_image() {
            return Err(invalid("boot_volume", "did not begin as the VM's image"));
        }

        let usage = self.state.derived.usage.get_mut(&spec.project).expect("a project has its usage");
        usage.resources.disk_mib -= spec.resources.disk_mib;

        let key = ResourceKey { kind: Kind::Volume, id: root.id };
        let resource = self.state.resource_of_project(key, spec.project)?;
        self.replace_resource(Resource {
            spec: Spec::Volume(Volume { is_root: true, ..volume }),
            ..resource
        });
        self.inherit_firmware(vm);
        Ok(())
    }

    pub(super) fn attach_volume(&mut self, vm: VmId, attached: AttachedVolume) -> Result<Volume, Rejection> {
        let key = ResourceKey { kind: Kind::Volume, id: attached.id };
        let project = self.state.known_vm(vm)?.spec.project;
        let resource = self.state.resource_of_project(key, project)?;
        let before = *Volume::of(&resource.spec).expect("it was looked up among the volumes");
        self.state.is_unattached(key, before.vm)?;

        let volume = Volume { vm: Some(vm), ..before };
        let spec = self.state.completed(&resource, Spec::Volume(volume))?;
        self.respec(key, spec);

        if attached.is_deleted_with_vm {
            let resource = self.state.resource_of_project(key, project)?;
            self.replace_resource(Resource { made_for: Some(vm), ..resource });
        }

        Ok(volume)
    }
}
