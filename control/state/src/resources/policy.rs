//! What may come in at a port, and whether a packet would.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use scp_model::{
    Kind, NodeId, ResourceId, ResourceKey, VmId,
    network::{
        node::{Policy, Protocol, Rule, Source},
        spec::{ExternalNetwork, Port, SecurityGroup},
        verdict::{Packet, Payload, allowed_by},
    },
    resource::{Of, Resource},
};

use crate::State;

/// Where something is sent from or to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    Vm(VmId),
    /// Outside the city's networks.
    Outside(IpAddr),
}

/// What becomes of a packet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Trace {
    /// It leaves the city's networks.
    LeavesBy { router: ResourceId },
    /// A rule of that security group lets it in, on that node.
    Allowed { group: ResourceId, rule: Rule, node: Option<NodeId> },
    /// No rule lets it in at that port.
    NoRule { port: ResourceId, node: Option<NodeId> },
    /// There is no way.
    NoWay(NoWay),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NoWay {
    /// The VM has no port yet.
    Unconnected(VmId),
    /// Their networks are joined by no router.
    Apart,
    /// It is a server of the city, which VMs do not reach.
    Server,
    /// No floating address leads to the receiver, or none to that port of it.
    NotPublic(VmId),
    /// The sender's network has no router with a way out.
    Enclosed(VmId),
}

impl State {
    /// What the security groups of a port let in together.
    pub fn policy_of(&self, port: &Port) -> Policy {
        let groups = port.groups.iter().flat_map(|id| self.rules_of(*id));
        Policy { rules: groups.collect() }
    }

    /// The rules of a security group; that members let each other in is one.
    fn rules_of(&self, id: ResourceId) -> impl Iterator<Item = Rule> {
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

    /// What becomes of a packet that begins a connection.
    pub fn trace(&self, from: End, to: End, payload: Payload) -> Trace {
        match (from, to) {
            (End::Vm(from), End::Vm(to)) => self.trace_inside(from, to, payload),
            (End::Vm(_), End::Outside(to)) if self.is_closed_server(to) => Trace::NoWay(NoWay::Server),
            (End::Vm(from), End::Outside(_)) => {
                let ports = self.ports_of(from).map(|(_, port)| port.network);
                let mut ways = ports.filter_map(|network| self.router_of(network));
                let way = ways.find(|(_, router)| router.has_way_out);
                way.map_or(Trace::NoWay(NoWay::Enclosed(from)), |(router, _)| Trace::LeavesBy {
                    router: router.id,
                })
            }
            (End::Outside(from), End::Vm(to)) => self.trace_to_floating((from, to), payload),
            (End::Outside(_), End::Outside(_)) => Trace::NoWay(NoWay::Apart),
        }
    }

    fn is_closed_server(&self, address: IpAddr) -> bool {
        let is_server = self.nodes.values().any(|node| node.profile.mesh_address.ip() == address);
        is_server && !self.each::<ExternalNetwork>().any(|(_, external)| external.reaches_servers)
    }

    fn trace_inside(&self, from: VmId, to: VmId, payload: Payload) -> Trace {
        for vm in [from, to] {
            if self.ports_of(vm).next().is_none() {
                return Trace::NoWay(NoWay::Unconnected(vm));
            }
        }
        let joined = |a: ResourceId, b: ResourceId| {
            let router = |network| self.router_of(network).map(|(router, _)| router.id);
            a == b || (router(a).is_some() && router(a) == router(b))
        };
        for (port, spec) in self.ports_of(to) {
            let senders = self.ports_of(from).filter(|(_, sender)| joined(sender.network, spec.network));
            // Of the family that the receiver has too.
            let address = senders
                .flat_map(|(_, sender)| &sender.addresses)
                .find(|address| spec.addresses.iter().any(|own| own.is_ipv4() == address.is_ipv4()));
            if let Some(address) = address {
                return self.judge((port, spec), Packet { from: *address, payload });
            }
        }
        Trace::NoWay(NoWay::Apart)
    }

    fn trace_to_floating(&self, (from, to): (IpAddr, VmId), payload: Payload) -> Trace {
        let is_public = |port: &Resource| {
            let mut forwards = self.forwarded_by(port.id).map(|(_, it)| (it.protocol, it.to_number));
            self.derived.resources.floating_of.contains_key(&port.id)
                || forwards.any(|to| payload.forwardable() == Some(to))
        };
        match self.ports_of(to).find(|(port, _)| is_public(port)) {
            Some(port) => self.judge(port, Packet { from, payload }),
            None => Trace::NoWay(NoWay::NotPublic(to)),
        }
    }

    fn judge(&self, (port, spec): (&Resource, &Port), packet: Packet) -> Trace {
        let node = spec.vm.and_then(|vm| self.compute.vms.get(&vm)?.node());
        let of_group = |group: &ResourceId| {
            let policy = Policy { rules: self.rules_of(*group).collect() };
            let referred = policy.rules.iter().filter_map(|rule| match rule.from {
                Source::Group(group) => Some((group, self.members_of(group))),
                Source::Range(_) => None,
            });
            let groups: BTreeMap<ResourceId, BTreeSet<IpAddr>> = referred.collect();
            Some((*group, *allowed_by(&policy, &groups, packet)?))
        };
        match spec.groups.iter().find_map(of_group) {
            Some((group, rule)) => Trace::Allowed { group, rule, node },
            None => Trace::NoRule { port: port.id, node },
        }
    }
}
