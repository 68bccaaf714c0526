//! The addresses and TCP ports of private load balancers, and the floating IPs of their VIP ports.

use std::{collections::BTreeSet, net::Ipv4Addr};

use scp_model::{
    ResourceId,
    network::{
        IpRange,
        node::{Floating, Service},
        spec::Port,
    },
    resource::{Of, Resource},
    site::LoadBalancer,
};

use super::{Builder, ipv4, services::same_ports};

fn service(address: Ipv4Addr, port: u16, outside: BTreeSet<IpRange>) -> Service {
    Service { address: address.into(), first_port: port, last_port: port, outside }
}

/// Returns the network service of a private load balancer that has its own address instead of a virtual IP (VIP) port.
pub(super) fn at_own_address(resource: &Resource) -> Option<Service> {
    let balancer = LoadBalancer::of(&resource.spec).filter(|balancer| balancer.vip_port().is_none())?;
    Some(service(balancer.private_address()?.1, balancer.private_port()?, BTreeSet::new()))
}

impl Builder<'_> {
    /// Returns the network services of the load balancers whose virtual IP is on this port. If this node
    /// has a duty for the port's floating IP, also forwards exactly the balancers' TCP ports from that address.
    pub(super) fn listeners(&mut self, id: ResourceId, port: &Port) -> Vec<Service> {
        let state = self.state;
        let numbers: Vec<u16> =
            state.balancers_at(id).filter_map(|(_, balancer)| balancer.private_port()).collect();
        let Some(to) = ipv4(&port.addresses) else { return Vec::new() };
        if numbers.is_empty() || state.is_port_disabled(port) {
            return Vec::new();
        }

        let is_routed = state
            .subnets_of(port.network)
            .any(|subnet| subnet.range.contains(to.into()) && state.is_routed(subnet));

        let mut outside = BTreeSet::new();
        if is_routed
            && let Some(floating) = self.floating(id, port)
            && let Some(duty) = state.duty(id, self.me)
        {
            self.add_duty(duty, Floating { leads_to: same_ports(to, &numbers), ..floating });
            outside.insert("0.0.0.0/0".parse::<IpRange>().expect("the constant is a range"));
        }

        numbers.into_iter().map(|number| service(to, number, outside.clone())).collect()
    }
}
