//! Parses the script options of networks, subnets, routers, ports and security groups.

use scp_model::{
    Kind,
    network::{
        node::Rule,
        options::{AddressPair, AddressPool, PortOptions, RouterOptions, StaticRoute, SubnetOptions},
        rule::{GroupRule, RuleDirection},
        spec::{Network, SecurityGroup, protocol},
    },
};
use scp_state::resources::rules::rule_id;

use super::{
    Line, World,
    resources::{id, list, rules, source},
};

fn parsed<T: std::str::FromStr>(text: &str) -> T {
    text.parse().unwrap_or_else(|_| panic!("{text} is not understood"))
}

fn is_off(line: &Line<'_>, key: &str) -> bool {
    line.setting(key) == Some("no")
}

/// Parses `routes=10.9.0.0/16@10.1.0.5`.
fn routes(line: &Line<'_>) -> Vec<StaticRoute> {
    let route = |text: &str| {
        let (to, via) = text.split_once('@').expect("RANGE@ADDRESS");
        StaticRoute { to: parsed(to), via: parsed(via) }
    };
    list(line, "routes").into_iter().map(route).collect()
}

pub fn network(world: &mut World, line: &Line<'_>) -> Network {
    let (is_disabled, has_no_port_security) = (is_off(line, "enabled"), is_off(line, "port-security"));
    let external = line.setting("external").map(|name| id(world, Kind::ExternalNetwork, name));
    Network { number: None, is_disabled, has_no_port_security, external }
}

/// Parses `has-gateway=no dhcp=no dns=9.9.9.9 pools=10.1.0.10-10.1.0.11`.
pub fn subnet(line: &Line<'_>) -> SubnetOptions {
    let pool = |text: &str| {
        let (first, last) = text.split_once('-').expect("FIRST-LAST");
        AddressPool { first: parsed(first), last: parsed(last) }
    };

    SubnetOptions {
        has_no_gateway: is_off(line, "has-gateway"),
        has_no_dhcp: is_off(line, "dhcp"),
        dns_servers: list(line, "dns").into_iter().map(parsed).collect(),
        pools: list(line, "pools").into_iter().map(pool).collect(),
        routes: routes(line),
    }
}

/// Parses `subnets=lan4,dmz4@PORT`.
pub fn router(world: &mut World, line: &Line<'_>) -> RouterOptions {
    let external = line.setting("external").map(|name| id(world, Kind::ExternalNetwork, name));
    let interface = |text: &str| {
        let (subnet, port) = text.split_once('@').map_or((text, None), |(subnet, port)| (subnet, Some(port)));
        (id(world, Kind::Subnet, subnet), port.map(|port| id(world, Kind::Port, port)))
    };
    let interfaces = list(line, "subnets").into_iter().map(interface).collect();
    RouterOptions { is_disabled: is_off(line, "enabled"), external, interfaces, routes: routes(line) }
}

/// Parses `exact=yes allocate=lan4,lan4 pairs=10.9.0.0/16`.
pub fn port(world: &mut World, line: &Line<'_>) -> PortOptions {
    let pair = |text| AddressPair { range: parsed(text), mac: None };
    PortOptions {
        is_disabled: is_off(line, "enabled"),
        has_no_port_security: is_off(line, "port-security"),
        has_exact_addresses: line.setting("exact") == Some("yes"),
        allocate_from: list(line, "allocate").into_iter().map(|it| id(world, Kind::Subnet, it)).collect(),
        address_pairs: list(line, "pairs").into_iter().map(pair).collect(),
    }
}

/// Parses a security group: its ingress rules, and `egress=tcp:443 to=RANGE|GROUP`.
pub fn security_group(world: &mut World, line: &Line<'_>) -> SecurityGroup {
    let (group, from) = (id(world, Kind::SecurityGroup, line.subject(1)), source(world, line.setting("to")));
    let egress = list(line, "egress").into_iter().flat_map(|text| {
        GroupRule::per_family(RuleDirection::Egress, Rule { protocol: protocol(text).expect("a rule"), from })
    });

    SecurityGroup {
        rules: rules(world, line),
        admits_members: line.setting("members") == Some("yes"),
        restricts_egress: line.setting("egress").is_some(),
        rules_by_id: egress.map(|rule| (rule_id(group, &rule), rule)).collect(),
    }
}

/// Parses `report NODE uplink dead=EXTERNAL_NETWORK`.
pub(super) fn dead_uplink(world: &mut World, line: &Line<'_>) -> scp_model::Report {
    let external = id(world, Kind::ExternalNetwork, line.setting("dead").expect("an external network"));
    scp_model::Report::Uplinks([(external, scp_model::network::uplink::UplinkState::NoCarrier)].into())
}
