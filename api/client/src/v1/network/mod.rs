//! Networks, subnets and routers, the settings of ports, and the detailed rules of security groups.
//!
//! In a request, an absent setting keeps its value and a list replaces the whole list. A response has every setting.

pub(super) mod egress;
pub(super) mod router;
pub(super) mod trace;
pub(super) mod tunnels;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Reference;

/// Used to omit settings with default values from requests, because servers of earlier releases reject fields
/// that they do not know.
pub(super) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Network {
    /// Address ranges of the network's subnets.
    pub ranges: Vec<String>,
    /// The router that connects the network to other networks and to the outside.
    pub router: Option<Reference>,
    pub ports: u64,
    /// The external network to which this network is bridged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub external_network: Option<Reference>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub settings: NetworkSettings,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NetworkCreate {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    pub name: String,
    /// Id, name or department/name; the user's only project when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// Id or name of an external network to bridge it to. Only administrators create such a network and its subnets, whose pools
    /// are the addresses that the project may use there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub external_network: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub settings: NetworkSettings,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Subnet {
    pub network: Reference,
    pub range: String,
    pub gateway: String,
    #[serde(default, skip_serializing_if = "is_default")]
    pub settings: SubnetSettings,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SubnetCreate {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    pub name: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// Id or name of the network.
    pub network: String,
    /// `10.1.0.0/24`, or a /64 of IPv6.
    pub range: String,
    /// The gateway; the subnet's first address when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gateway: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub settings: SubnetSettings,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Router {
    pub networks: Vec<Reference>,
    /// Whether guests can reach the outside through the router.
    pub way_out: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub settings: RouterSettings,
    /// The subnets in which the router has an interface.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub subnets: Vec<Reference>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RouterCreate {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    pub name: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// Ids or names of the networks to connect.
    #[serde(default)]
    pub networks: Vec<String>,
    /// If true, guests cannot reach the outside.
    #[serde(default)]
    pub no_way_out: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub settings: RouterSettings,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RouterChange {
    /// Ids or names of networks.
    #[serde(default)]
    pub connect: Vec<String>,
    #[serde(default)]
    pub disconnect: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub way_out: Option<bool>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub connect_subnets: Vec<RouterInterface>,
    /// Ids or names of the subnets to disconnect.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub disconnect_subnets: Vec<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub settings: RouterSettings,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NetworkSettings {
    /// If false, none of the network's ports passes traffic.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub enabled: Option<bool>,
    /// The default for new ports that name no security groups.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port_security: Option<bool>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NetworkChange {
    #[serde(default, skip_serializing_if = "is_default")]
    pub settings: NetworkSettings,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SubnetSettings {
    /// If false, guests get no default route, and the address in `gateway` serves only DHCP, DNS and
    /// metadata.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default_route: Option<bool>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dhcp: Option<bool>,
    /// DNS servers. If empty, the router's own resolver is used, which knows the names of VMs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dns_servers: Option<Vec<String>>,
    /// The addresses that are allocated automatically, such as `10.1.0.100-10.1.0.199`. Empty: the whole range.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pools: Option<Vec<String>>,
    /// Host routes for DHCP, such as `10.9.0.0/16=10.1.0.5`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub routes: Option<Vec<String>>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SubnetChange {
    /// The new gateway. It can be changed only while nothing has an address in the subnet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gateway: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub settings: SubnetSettings,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RouterSettings {
    /// If false, the router forwards nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub enabled: Option<bool>,
    /// Id or name of the external network that OpenStack's API shows as its gateway. Empty: none is chosen.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub external_network: Option<String>,
    /// Static routes, such as `10.9.0.0/16=10.1.0.5`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub routes: Option<Vec<String>>,
}

/// Connects one subnet to a router.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RouterInterface {
    /// Id or name of the subnet.
    pub subnet: String,
    /// Id or name of an unused port, whose address the router gets besides the gateway's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PortSettings {
    /// If false, the port passes no traffic.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub enabled: Option<bool>,
    /// If false, no security group applies, and the guest may use every address of the project that is not
    /// the platform's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port_security: Option<bool>,
    /// All of the port's addresses. The id or name of a subnet stands for any address of that subnet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fixed_ips: Option<Vec<String>>,
    /// Further addresses that the guest may use, such as `10.9.0.0/16` or `10.1.0.50=02:00:00:00:00:50`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address_pairs: Option<Vec<String>>,
}

/// A rule of either direction. Two rules are equal if they allow the same traffic.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct GroupRule {
    /// The rule's id, in responses only. It is derived from the group and from what the rule allows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// Whether the rule applies to connections that the guest opens.
    #[serde(default)]
    pub egress: bool,
    /// `tcp:22`, `udp:5000-5010`, `icmp`, `icmp:TYPE[/CODE]`, `ip:NUMBER`, a protocol such as `gre`, or `any`.
    pub allow: String,
    /// The source, or for egress the destination: a range, or the id or name of a security group. Absent: every address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peer: Option<String>,
    /// The address family. If absent, both families, or that of the range.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ipv6: Option<bool>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub description: String,
    /// How OpenStack's API shows the protocol, such as `6` for TCP.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub protocol_name: Option<String>,
}
