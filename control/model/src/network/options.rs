//! Optional settings of subnets, routers and ports. Each default is the behaviour of a resource without the setting.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::IpAddr,
};

use serde::{Deserialize, Serialize};

use super::{IpRange, node::Mac};
use crate::ResourceId;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubnetOptions {
    /// Guests get no default route. The platform still needs the address in `gateway` for DHCP, DNS and metadata.
    pub has_no_gateway: bool,
    pub has_no_dhcp: bool,
    /// DNS servers in order of preference. If empty, the router's own resolver is used.
    pub dns_servers: Vec<IpAddr>,
    /// The addresses that are allocated automatically; if empty, the entire range.
    pub pools: Vec<AddressPool>,
    /// Host routes, which guests get by DHCP.
    pub routes: Vec<StaticRoute>,
}

/// Consecutive addresses, both ends included.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct AddressPool {
    pub first: IpAddr,
    pub last: IpAddr,
}

impl AddressPool {
    /// All addresses of a range that hosts can have.
    pub fn hosts_of(range: IpRange) -> Option<Self> {
        let last = range.size().checked_sub(1 + u128::from(range.is_ipv4()))?;
        Some(Self { first: range.nth(1)?, last: range.nth(last)? })
    }

    pub fn contains(self, address: IpAddr) -> bool {
        (self.first..=self.last).contains(&address)
    }
}

impl fmt::Display for AddressPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.first, self.last)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct StaticRoute {
    pub to: IpRange,
    /// The next hop.
    pub via: IpAddr,
}

impl fmt::Display for StaticRoute {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.to, self.via)
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouterOptions {
    /// The router forwards nothing. DHCP, DNS and metadata continue.
    pub is_disabled: bool,
    /// The external network that is the router's gateway. Floating IPs do not depend on it.
    pub external: Option<ResourceId>,
    /// The subnets that are connected to the router individually. Each maps to an optional port, which gives
    /// the router a second address besides the gateway address. If no subnet of a network is listed, all of
    /// that network's subnets that have a gateway are connected.
    pub interfaces: BTreeMap<ResourceId, Option<ResourceId>>,
    pub routes: Vec<StaticRoute>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortOptions {
    /// The port passes no traffic.
    pub is_disabled: bool,
    /// No security group applies, and the guest may use any address in its router's internal networks, except
    /// the platform's own addresses.
    pub has_no_port_security: bool,
    /// The port has exactly the addresses in its spec, however many. Otherwise it gets one address of each IP family.
    pub has_exact_addresses: bool,
    /// A request for one more address from each of these subnets. `apply` allocates them and empties the list.
    pub allocate_from: Vec<ResourceId>,
    pub address_pairs: BTreeSet<AddressPair>,
}

/// Addresses that a guest may use besides those of its port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct AddressPair {
    pub range: IpRange,
    /// `None` means the port's own MAC address.
    pub mac: Option<Mac>,
}
