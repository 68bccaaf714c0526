//! What may come in at a port.

use std::{collections::BTreeSet, net::IpAddr};

use scp_model::{
    Kind, ResourceId, ResourceKey,
    network::{
        node::{Policy, Protocol, Rule, Source},
        spec::{Port, SecurityGroup},
    },
    resource::Of,
};

use crate::State;

impl State {
    /// What the security groups of a port let in together.
    pub fn policy_of(&self, port: &Port) -> Policy {
        let groups = port.groups.iter().flat_map(|id| self.rules_of(*id));
        Policy { rules: groups.collect() }
    }

    /// The rules of a security group; that members let each other in is one.
    pub(super) fn rules_of(&self, id: ResourceId) -> impl Iterator<Item = Rule> {
        let group = self.spec_of::<SecurityGroup>(id);
        let members = Rule { protocol: Protocol::Any, from: Source::Group(id) };
        let members = group.filter(|group| group.admits_members).map(|_| members);
        group.into_iter().flat_map(|group| group.rules.iter().copied()).chain(members)
    }

    /// Addresses of all ports that have a security group.
    pub fn members_of(&self, group: ResourceId) -> BTreeSet<IpAddr> {
        let users = self.users_of(ResourceKey { kind: Kind::SecurityGroup, id: group });
        let ports = users.filter_map(|user| Port::of(&user.spec));
        ports.flat_map(|port| port.addresses.iter().copied()).collect()
    }
}
