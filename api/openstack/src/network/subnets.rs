//! Subnets. The range of an external network appears as a read-only subnet.

use std::net::IpAddr;

use scp_client::problem::Code;
use scp_model::{
    Kind, ProjectId, ResourceId,
    network::{
        IpRange,
        options::{AddressPool, StaticRoute, SubnetOptions},
        spec::{ExternalNetwork, Subnet},
    },
    resource::Resource,
};
use scp_state::apply::derived_id;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{
    collection::{
        Collection, Common, given, is_set, items, merged, part_view, path, read_only, refuse, view,
    },
    networks::own_network,
};
use crate::{Fault, Os, Query, Result, V1, input};

/// The IPv6 mode, in which router advertisements announce the prefix and DHCPv6 assigns the address.
const IPV6_MODE: &str = "dhcpv6-stateful";

pub(crate) struct Subnets;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Pool {
    start: IpAddr,
    end: IpAddr,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Route {
    destination: String,
    nexthop: IpAddr,
}

impl Route {
    pub(super) fn parsed(&self) -> Result<StaticRoute> {
        let to = self
            .destination
            .parse()
            .map_err(|error| Fault::bad_request(format!("Invalid route: {error}.")))?;
        Ok(StaticRoute { to, via: self.nexthop })
    }
}

pub(super) fn route_texts(routes: Option<&[Route]>) -> Result<Option<Vec<String>>> {
    routes.map(|routes| routes.iter().map(|route| Ok(route.parsed()?.to_string())).collect()).transpose()
}

pub(super) fn route_views(routes: &[StaticRoute]) -> Vec<Value> {
    routes.iter().map(|route| json!({ "destination": route.to.to_string(), "nexthop": route.via })).collect()
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Body {
    network_id: Option<String>,
    cidr: Option<String>,
    #[serde(deserialize_with = "input::number")]
    ip_version: Option<u8>,
    #[serde(deserialize_with = "input::present")]
    gateway_ip: Option<Option<IpAddr>>,
    #[serde(deserialize_with = "input::boolean")]
    enable_dhcp: Option<bool>,
    #[serde(deserialize_with = "items")]
    dns_nameservers: Option<Vec<IpAddr>>,
    #[serde(deserialize_with = "items")]
    allocation_pools: Option<Vec<Pool>>,
    #[serde(deserialize_with = "items")]
    host_routes: Option<Vec<Route>>,
    ipv6_address_mode: Option<String>,
    ipv6_ra_mode: Option<String>,
    subnetpool_id: Value,
    use_default_subnetpool: Value,
    service_types: Value,
}

impl Body {
    fn for_v1(&self, range: IpRange) -> Result<Value> {
        let is_other = |mode: &Option<String>| {
            given(mode.as_deref()).is_some_and(|mode| range.is_ipv4() || mode != IPV6_MODE)
        };
        refuse(&[
            ("ipv6_address_mode", is_other(&self.ipv6_address_mode)),
            ("ipv6_ra_mode", is_other(&self.ipv6_ra_mode)),
            ("subnetpool_id", is_set(&self.subnetpool_id)),
            ("use_default_subnetpool", is_set(&self.use_default_subnetpool)),
            ("service_types", is_set(&self.service_types)),
        ])?;

        let pool = |pool: &Pool| AddressPool { first: pool.start, last: pool.end }.to_string();
        let settings = json!({
            "default_route": self.gateway_ip.map(|gateway| gateway.is_some()),
            "dhcp": self.enable_dhcp,
            "dns_servers": self.dns_nameservers,
            "pools": self.allocation_pools.as_ref().map(|pools| pools.iter().map(pool).collect::<Vec<_>>()),
            "routes": route_texts(self.host_routes.as_deref())?,
        });
        Ok(json!({ "gateway": self.gateway_ip.flatten(), "settings": settings }))
    }
}

pub(super) fn external_subnet_id(network: ResourceId) -> ResourceId {
    derived_id(network.0, "subnet")
}

/// The addresses for hosts that are in none of the `excluded` ranges.
fn pools_without(range: IpRange, mut excluded: Vec<IpRange>) -> Vec<AddressPool> {
    let hosts = AddressPool::hosts_of(range).filter(|hosts| hosts.first <= hosts.last);
    let hosts = hosts.unwrap_or(AddressPool { first: range.first(), last: range.last() });
    excluded.retain(|exclusion| exclusion.overlaps(range));
    excluded.sort();

    // Collect the gaps between the exclusions, as half-open spans of offsets into the range.
    let offset = |address| range.place_of(address).unwrap_or_default();
    let mut next = offset(hosts.first);
    let end = offset(hosts.last) + 1;
    let mut gaps = Vec::new();
    for exclusion in excluded {
        let exclusion = if exclusion.covers(range) { range } else { exclusion };
        gaps.push(next..offset(exclusion.first()).min(end));
        next = next.max(offset(exclusion.last()) + 1);
    }
    gaps.push(next..end);

    let pool = |span: std::ops::Range<u128>| {
        Some(AddressPool { first: range.nth(span.start)?, last: range.nth(span.end - 1)? })
    };
    gaps.into_iter().filter(|gap| !gap.is_empty()).filter_map(pool).collect()
}

fn attributes(subnet: &Subnet, excluded: Vec<IpRange>) -> Value {
    let Subnet { network, range, gateway, options } = subnet;
    let pools =
        if options.pools.is_empty() { pools_without(*range, excluded) } else { options.pools.clone() };
    let mode = (!range.is_ipv4() && !options.has_no_dhcp).then_some(IPV6_MODE);
    let pools: Vec<_> = pools.iter().map(|pool| json!({ "start": pool.first, "end": pool.last })).collect();
    let gateway = if options.has_no_gateway { None } else { *gateway };

    json!({
        "network_id": network.to_string(),
        "cidr": range.to_string(),
        "ip_version": if range.is_ipv4() { 4 } else { 6 },
        "gateway_ip": gateway,
        "enable_dhcp": !options.has_no_dhcp,
        "dns_nameservers": options.dns_servers,
        "allocation_pools": pools,
        "host_routes": route_views(&options.routes),
        "ipv6_address_mode": mode,
        "ipv6_ra_mode": mode,
        "subnetpool_id": null,
        "service_types": [],
        "shared": false,
        "router:external": false,
    })
}

fn own_view(os: &Os, resource: &Resource, subnet: &Subnet) -> Value {
    view(os, resource, attributes(subnet, subnet.gateway.map(IpRange::from).into_iter().collect()))
}

fn external_views(os: &Os) -> impl Iterator<Item = Value> {
    os.resources::<ExternalNetwork>().map(|(resource, network)| {
        let gateway = network.gateway.map(IpAddr::V4);
        let options = SubnetOptions { has_no_dhcp: true, ..SubnetOptions::default() };
        let subnet = Subnet { network: resource.id, range: network.range, gateway, options };
        let excluded = network.excluded.iter().copied().chain(gateway.map(IpRange::from)).collect();
        let own = json!({ "name": resource.name, "router:external": true });
        part_view(os, resource, external_subnet_id(resource.id), merged(attributes(&subnet, excluded), own))
    })
}

/// Finds a project's subnet. An external network's subnet cannot be used or changed.
pub(super) fn own_subnet<'a>(os: &'a Os, id: &str) -> Result<(&'a Resource, &'a Subnet)> {
    os.resource::<Subnet>("Subnet", id).map_err(|missing| {
        let is_external = external_views(os).any(|view| view["id"] == id);
        if is_external {
            Fault::forbidden(
                "The subnet is the range of an external network. See: scpctl external-network list",
            )
        } else {
            missing
        }
    })
}

impl Collection for Subnets {
    const PATH: &str = "subnets";
    const KEY: &str = "subnet";
    const FIELDS: &[&str] = &[
        "network_id",
        "cidr",
        "ip_version",
        "gateway_ip",
        "enable_dhcp",
        "ipv6_address_mode",
        "ipv6_ra_mode",
        "subnetpool_id",
        "shared",
        "router:external",
    ];

    fn views(os: &Os, _: &mut Query, _: &[ProjectId]) -> Result<Vec<Value>> {
        Ok(external_views(os)
            .chain(os.resources::<Subnet>().map(|(resource, spec)| own_view(os, resource, spec)))
            .collect())
    }

    fn view(os: &Os, id: &str) -> Result<Value> {
        let own = os.resource::<Subnet>("Subnet", id).map(|(resource, spec)| own_view(os, resource, spec));
        own.or_else(|missing| external_views(os).find(|view| view["id"] == id).ok_or(missing))
    }

    async fn create(os: &mut Os, body: Value) -> Result<String> {
        let (common, body) = Common::split::<Body>(Self::KEY, body)?;
        let (Some(network), Some(cidr)) = (&body.network_id, &body.cidr) else {
            return Err(Fault::bad_request(
                "A subnet needs 'network_id' and 'cidr'. This cloud has no subnet pools.",
            ));
        };

        let (network, _) = own_network(os, network)?;
        let project = common.owner(os, Some(network))?;

        let range: IpRange =
            cidr.parse().map_err(|error| Fault::bad_request(format!("Invalid cidr: {error}.")))?;
        if body.ip_version != Some(if range.is_ipv4() { 4 } else { 6 }) {
            return Err(Fault::bad_request(format!(
                "'ip_version' is missing, or does not match the cidr {range}."
            )));
        }

        let place = json!({ "network": network.id.to_string(), "range": range.to_string() });
        common.create(os, Kind::Subnet, project, merged(body.for_v1(range)?, place)).await
    }

    async fn update(os: &mut Os, id: &str, body: Value) -> Result<()> {
        let (common, body) = Common::split::<Body>(Self::KEY, body)?;
        if body.network_id.is_some() || body.cidr.is_some() || body.ip_version.is_some() {
            return Err(read_only("network_id, cidr or ip_version"));
        }

        let (resource, subnet) = own_subnet(os, id)?;
        let is_gateway = |router: &scp_model::network::spec::Router| {
            router.options.interfaces.get(&resource.id) == Some(&None)
        };
        if body.gateway_ip == Some(None)
            && os.state.router_of(subnet.network).is_some_and(|(_, router)| is_gateway(router))
        {
            return Err(
                Fault::conflict("A router has the subnet's gateway address.").of_type("GatewayIpInUse")
            );
        }

        let id = resource.id;
        let body = body.for_v1(subnet.range)?;
        common.update(os, Kind::Subnet, id, body).await
    }

    async fn delete(os: &mut Os, id: &str) -> Result<()> {
        let (subnet, _) = own_subnet(os, id)?;
        let id = subnet.id;
        let deleted = os.run(V1::delete(path(Kind::Subnet, id))).await;
        deleted.map_err(|fault| if fault.is(Code::InUse) { fault.of_type("SubnetInUse") } else { fault })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_pools_are_the_hosts_without_the_excluded_addresses() {
        for (range, excluded, expected) in [
            ("10.0.0.0/28", "10.0.0.1", "10.0.0.2-10.0.0.14"),
            ("10.0.0.0/28", "10.0.0.14", "10.0.0.1-10.0.0.13"),
            ("10.0.0.0/28", "10.0.0.5 10.0.0.4/30", "10.0.0.1-10.0.0.3 10.0.0.8-10.0.0.14"),
            ("10.0.0.0/28", "10.0.0.0/8", ""),
            ("10.0.0.7/32", "", "10.0.0.7-10.0.0.7"),
            ("fd00::/64", "fd00::1", "fd00::2-fd00::ffff:ffff:ffff:ffff"),
        ] {
            let excluded = excluded.split_whitespace().map(|text| text.parse().unwrap()).collect();
            let pools = pools_without(range.parse().unwrap(), excluded);
            assert_eq!(pools.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "), expected);
        }
    }
}
