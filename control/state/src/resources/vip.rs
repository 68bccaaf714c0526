//! VIP ports. Such a port holds the address of private load balancers, each of which listens at one TCP port of it.
//! A floating IP of the port leads to all of them, through the port's [entrance](State::entrance).

use std::net::IpAddr;

use scp_model::{
    Kind, Rejection, ResourceId, ResourceKey, Subject, Unit,
    compliance::holding::Holding,
    message,
    network::spec::{FloatingIp, Port},
    node::Node,
    resource::{Of, Resource},
    site::{LoadBalancer, PrivateFront},
};

use super::Draft;
use crate::{State, feasibility};

/// Whether a port only reserves addresses, as a VIP port must. It may have no security group, because load
/// balancers would not enforce it.
fn is_plain(port: &Port) -> bool {
    port.vm.is_none() && port.groups.is_empty() && port.options.address_pairs.is_empty()
}

/// Gives a new load balancer the address of its VIP port.
pub(super) fn front(state: &State, id: ResourceId, front: PrivateFront) -> Result<PrivateFront, Rejection> {
    let key = ResourceKey { kind: Kind::Port, id };
    let resource =
        state.resources.get(&key).ok_or(Rejection::NotFound { subject: Subject::Resource(key) })?;
    let is_unused = resource.made_for.is_none()
        && !state.derived.instance_ports.contains_key(&id)
        && state.router_at(id).is_none()
        && state.forwarded_by(id).next().is_none();

    let port =
        Port::of(&resource.spec).filter(|port| is_unused && is_plain(port) && port.network == front.network);
    match port.and_then(|port| port.addresses.first()) {
        Some(IpAddr::V4(address)) => Ok(PrivateFront { address: Some(*address), ..front }),
        Some(IpAddr::V6(_)) | None => Err(message::vip_port_unfit(&resource.name).invalid("vip_port")),
    }
}

/// Refuses a TCP port that another load balancer has at the same VIP port.
pub(super) fn check_listener(state: &State, id: ResourceId, new: &LoadBalancer) -> Result<(), Rejection> {
    let Some(vip) = new.vip_port() else { return Ok(()) };
    let Some(port) = new.private_port() else { return Ok(()) };

    match state
        .balancers_at(vip)
        .find(|(resource, other)| resource.id != id && other.private_port() == Some(port))
    {
        Some((other, _)) => Err(message::listener_port_taken(port, &other.name).invalid("port")),
        None => Ok(()),
    }
}

pub(super) fn check_port(state: &State, draft: &Draft<'_>, port: &Port) -> Result<(), Rejection> {
    let Some((balancer, _)) = state.balancers_at(draft.id).next() else { return Ok(()) };
    let is_moved =
        draft.own::<Port>().is_some_and(|before| before.addresses.first() != port.addresses.first());
    if is_plain(port) && !is_moved {
        Ok(())
    } else {
        Err(message::vip_port_in_use(&balancer.name).invalid("port"))
    }
}

impl State {
    /// The load balancers that have this VIP port.
    pub fn balancers_at(&self, port: ResourceId) -> impl Iterator<Item = (&Resource, &LoadBalancer)> {
        let users = self.users_of(ResourceKey { kind: Kind::Port, id: port });
        users.filter_map(|user| Some((user, LoadBalancer::of(&user.spec)?)))
    }

    pub fn is_vip_port(&self, port: ResourceId) -> bool {
        self.balancers_at(port).next().is_some()
    }

    /// The floating IP of a port.
    pub fn floating_ip_at(&self, port: ResourceId) -> Option<&FloatingIp> {
        self.spec_of(*self.derived.resources.floating_of.get(&port)?)
    }

    /// The VIP ports that have a floating IP, once for each of their load balancers.
    pub fn public_vip_ports(&self) -> impl Iterator<Item = ResourceId> {
        let ports = self.each::<LoadBalancer>().filter_map(|(_, balancer)| balancer.vip_port());
        ports.filter(move |port| self.floating_ip_at(*port).is_some())
    }

    /// Whether a data policy keeps a node's router from serving a load balancer of this port.
    pub(super) fn is_vip_banned(&self, port: ResourceId, node: &Node) -> bool {
        let mut members =
            self.balancers_at(port).flat_map(|(resource, balancer)| self.balanced_vms(resource, balancer));
        members.any(|vm| feasibility::ban(self, Holding::Unit(Unit::Vm(vm.id)), node).is_some())
    }
}
