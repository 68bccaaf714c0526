//! Queries on the VMs of a project and of a server group.

use scp_model::{
    Name, ProjectId, Subject,
    resource::{Of, Resource},
    vm::Vm,
    vm_control::ServerGroup,
};

use crate::{NameScope, State};

impl State {
    /// In the order of their names.
    pub fn vms_of(&self, project: ProjectId) -> impl Iterator<Item = &Vm> {
        let scope = NameScope::Vms(project);
        // A name begins with a letter or a digit, and of those `0` is the least.
        let names = self.derived.names.range((scope, Name::new("0").expect("`0` is a name"))..);
        names.take_while(move |((of, _), _)| *of == scope).filter_map(|(_, subject)| match subject {
            Subject::Vm(id) => self.compute.vms.get(id),
            _ => None,
        })
    }

    /// The VMs of a server group, placed or not.
    pub fn vms_in_group<'a>(&'a self, group: &'a Resource) -> impl Iterator<Item = &'a Vm> {
        let policy = ServerGroup::of(&group.spec).map(|group| group.policy);
        let vms = group.project.into_iter().flat_map(|project| self.vms_of(project));
        vms.filter(move |vm| policy.and_then(|policy| vm.spec.group(policy)) == Some(&group.name))
    }
}
