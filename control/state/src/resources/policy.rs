//! The connections that the security groups of a port allow.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use scp_model::{
    Kind, ResourceId, ResourceKey,
    network::{
        node::{Policy, Protocol, Rule, Source},
        rule::{IpFamily, RuleDirection},
        spec::{Port, SecurityGroup},
        verdict::{Packet, Payload, allowed_by},
    },
    resource::Of,
};

use super::trace::Trace;
use crate::State;

fn everything() -> BTreeSet<Rule> {
    let rule = |family: IpFamily| Rule { protocol: Protocol::Any, from: Source::Range(family.everything()) };
    IpFamily::BOTH.map(rule).into()
}

fn rules_by_id(group: &SecurityGroup, direction: RuleDirection) -> impl Iterator<Item = Rule> {
    group.rules_by_id.values().filter(move |rule| rule.direction == direction).map(|rule| rule.effect())
}

impl State {
    /// The combined policy of the security groups of the port with this id.
    pub fn policy_of(&self, id: ResourceId, port: &Port) -> Policy {
        if port.options.has_no_port_security {
            return Policy { rules: everything() };
        }
        let ignored = self.ignored_group(id);
        let groups = port.groups.iter().filter(|group| Some(**group) != ignored);
        Policy { rules: groups.flat_map(|group| self.rules_of(*group)).collect() }
    }

    /// The project's default group, for the port of a staff-only application's instance. Its rules are written
    /// for the whole project, and would let others go around the router's check. The port stays a member, so
    /// the instance still reaches the project's VMs.
    fn ignored_group(&self, port: ResourceId) -> Option<ResourceId> {
        let app = self.app(self.derived.instance_ports.get(&port)?.app)?;
        let default = self.find_resource(Kind::SecurityGroup, app.resource.project, "default")?;
        if app.spec.site.access.is_public() { None } else { Some(default.id) }
    }

    /// The connections that a port's guest may open. `None` allows all. A quiet guest gets those rules of its security
    /// groups that lead to its own services.
    pub fn egress_of(&self, id: ResourceId, port: &Port) -> Option<Policy> {
        let of_groups = self.egress_of_groups(port);
        let Some(reachable) = self.reachable_while_quiet(id, port) else { return of_groups };

        let mut rules = BTreeSet::new();
        for rule in of_groups.map_or_else(everything, |policy| policy.rules) {
            let members = rule.from.group().map(|group| self.members_of(group)).unwrap_or_default();
            let is_allowed = |address: &IpAddr| match rule.from {
                Source::Range(range) => range.contains(*address),
                Source::Group(_) => members.contains(address),
                Source::GroupIn(_, family) => {
                    members.contains(address) && family.everything().contains(*address)
                }
            };
            let allowed = reachable.iter().copied().filter(is_allowed);
            rules.extend(allowed.map(|address| Rule { from: Source::Range(address.into()), ..rule }));
        }

        Some(Policy { rules })
    }

    /// Why [`Self::egress_of`] blocks a traced packet. A missing rule is reported first, because an activation would not fix it.
    pub(super) fn stopped_by_egress(
        &self,
        id: ResourceId,
        port: &Port,
        to: IpAddr,
        payload: Payload,
    ) -> Option<Trace> {
        let blocks = |egress: Policy| {
            allowed_by(&egress, &self.members_for(&egress.rules), Packet { from: to, payload }).is_none()
        };
        if self.egress_of_groups(port).is_some_and(blocks) {
            let node = port.vm.and_then(|vm| self.node_of(vm));
            return Some(Trace::NoEgressRule { port: id, node, to });
        }

        if self.egress_of(id, port).is_some_and(blocks) { port.vm.map(Trace::Quiet) } else { None }
    }

    /// The connections that a port's security groups let its guest open. `None` allows all, as without any
    /// group.
    fn egress_of_groups(&self, port: &Port) -> Option<Policy> {
        let mut rules = BTreeSet::new();
        for group in port.groups.iter().filter_map(|id| self.spec_of::<SecurityGroup>(*id)) {
            if !group.restricts_egress {
                return None;
            }
            rules.extend(rules_by_id(group, RuleDirection::Egress));
        }

        let is_unrestricted = port.groups.is_empty() || rules.is_superset(&everything());
        if is_unrestricted { None } else { Some(Policy { rules }) }
    }

    /// The member addresses of each security group that these rules refer to.
    pub fn members_for<'a>(
        &self,
        rules: impl IntoIterator<Item = &'a Rule>,
    ) -> BTreeMap<ResourceId, BTreeSet<IpAddr>> {
        let groups: BTreeSet<ResourceId> = rules.into_iter().filter_map(|rule| rule.from.group()).collect();
        groups.into_iter().map(|group| (group, self.members_of(group))).collect()
    }

    /// The ingress rules of a security group, including the one that lets members reach each other.
    pub(super) fn rules_of(&self, id: ResourceId) -> impl Iterator<Item = Rule> {
        let group = self.spec_of::<SecurityGroup>(id);
        let members = Rule { protocol: Protocol::Any, from: Source::Group(id) };
        let members = group.filter(|group| group.admits_members).map(|_| members);
        let further = group.into_iter().flat_map(|group| rules_by_id(group, RuleDirection::Ingress));
        group.into_iter().flat_map(|group| group.rules.iter().copied()).chain(members).chain(further)
    }

    /// The addresses of all ports in this security group. A port's allowed address pairs count too, if they
    /// name a single address rather than a range.
    pub fn members_of(&self, group: ResourceId) -> BTreeSet<IpAddr> {
        let users = self.users_of(ResourceKey { kind: Kind::SecurityGroup, id: group });
        let ports = users.filter_map(|user| Port::of(&user.spec));
        let addresses = ports.flat_map(|port| {
            let paired = port.options.address_pairs.iter().filter_map(|pair| pair.range.single());
            port.addresses.iter().copied().chain(paired)
        });
        addresses.collect()
    }
}
