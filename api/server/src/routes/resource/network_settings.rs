//! Converts the settings of networks, subnets, routers and ports between requests, responses and specs.

use std::fmt::Display;

use scp_api_core::invalid::Invalid;
use scp_model::{
    Kind, Text,
    network::{
        node::Mac,
        options::{AddressPair, AddressPool, RouterOptions, StaticRoute, SubnetOptions},
        spec::{Network, Port},
    },
};
use scp_operations::admission::{
    network::{address, mac},
    resource::Look,
};
use scp_state::State;

use super::reference;
use crate::v1;

pub fn mac_text(mac: Mac) -> String {
    mac.map(|byte| format!("{byte:02x}")).join(":")
}

fn pool(text: &str) -> Result<AddressPool, Text> {
    let (first, last) =
        text.split_once('-').ok_or_else(|| format!("{text:?} is not a pool, as 10.1.0.100-10.1.0.199 is"))?;
    Ok(AddressPool { first: address(first)?, last: address(last)? })
}

fn route(text: &str) -> Result<StaticRoute, Text> {
    let (to, via) =
        text.split_once('=').ok_or_else(|| format!("{text:?} is not a route, as 10.9.0.0/16=10.1.0.5 is"))?;
    Ok(StaticRoute { to: to.parse().map_err(|error| Text::of(&error))?, via: address(via)? })
}

fn pair(text: &str) -> Result<AddressPair, Text> {
    let (range, given) = text.split_once('=').map_or((text, None), |(range, mac)| (range, Some(mac)));
    Ok(AddressPair {
        range: range.parse().map_err(|error| Text::of(&error))?,
        mac: given.map(mac).transpose()?,
    })
}

/// Replaces a list if the request has one.
fn replace<T, L: FromIterator<T>>(
    list: &mut L,
    field: &str,
    texts: Option<&[String]>,
    parse: fn(&str) -> Result<T, Text>,
    invalid: &mut Invalid,
) {
    if let Some(texts) = texts {
        *list = texts.iter().filter_map(|text| invalid.take(field, parse(text))).collect();
    }
}

/// Sets a flag that is stored as the opposite of its setting.
fn set_opposite(is_off: &mut bool, is_on: Option<bool>) {
    *is_off = is_on.map_or(*is_off, |is_on| !is_on);
}

fn texts(items: impl IntoIterator<Item: Display>) -> Option<Vec<String>> {
    Some(items.into_iter().map(|item| item.to_string()).collect())
}

pub(super) fn network(mut network: Network, settings: &v1::NetworkSettings) -> Network {
    set_opposite(&mut network.is_disabled, settings.enabled);
    set_opposite(&mut network.has_no_port_security, settings.port_security);
    network
}

pub(super) fn of_network(network: &Network) -> v1::NetworkSettings {
    v1::NetworkSettings {
        enabled: Some(!network.is_disabled),
        port_security: Some(!network.has_no_port_security),
    }
}

pub(super) fn subnet(
    mut options: SubnetOptions,
    settings: &v1::SubnetSettings,
    invalid: &mut Invalid,
) -> SubnetOptions {
    set_opposite(&mut options.has_no_gateway, settings.default_route);
    set_opposite(&mut options.has_no_dhcp, settings.dhcp);
    replace(&mut options.dns_servers, "dns_servers", settings.dns_servers.as_deref(), address, invalid);
    replace(&mut options.pools, "pools", settings.pools.as_deref(), pool, invalid);
    replace(&mut options.routes, "routes", settings.routes.as_deref(), route, invalid);
    options
}

pub(super) fn of_subnet(options: &SubnetOptions) -> v1::SubnetSettings {
    v1::SubnetSettings {
        default_route: Some(!options.has_no_gateway),
        dhcp: Some(!options.has_no_dhcp),
        dns_servers: texts(&options.dns_servers),
        pools: texts(&options.pools),
        routes: texts(&options.routes),
    }
}

pub(super) fn router_options(
    mut options: RouterOptions,
    look: &Look<'_>,
    settings: &v1::RouterSettings,
    invalid: &mut Invalid,
) -> RouterOptions {
    set_opposite(&mut options.is_disabled, settings.enabled);
    replace(&mut options.routes, "routes", settings.routes.as_deref(), route, invalid);
    options.external = match settings.external_network.as_deref() {
        None => options.external,
        Some("") => None,
        Some(text) => invalid.take("external_network", look.find(Kind::ExternalNetwork, text)),
    };
    options
}

pub(super) fn of_router(state: &State, options: &RouterOptions) -> v1::RouterSettings {
    let external = options.external.map(|id| reference(state, Kind::ExternalNetwork, id).name);
    v1::RouterSettings {
        enabled: Some(!options.is_disabled),
        external_network: Some(external.unwrap_or_default()),
        routes: texts(&options.routes),
    }
}

pub(super) fn port(
    mut port: Port,
    look: &Look<'_>,
    settings: &v1::PortSettings,
    invalid: &mut Invalid,
) -> Port {
    let options = &mut port.options;
    set_opposite(&mut options.is_disabled, settings.enabled);
    set_opposite(&mut options.has_no_port_security, settings.port_security);
    replace(&mut options.address_pairs, "address_pairs", settings.address_pairs.as_deref(), pair, invalid);

    if let Some(texts) = &settings.fixed_ips {
        options.has_exact_addresses = true;
        port.addresses.clear();

        for text in texts {
            match address(text) {
                Ok(at) => {
                    invalid.check(port.addresses.insert(at), "fixed_ips", format!("{at} is named twice"))
                }
                Err(_) => {
                    options.allocate_from.extend(invalid.take("fixed_ips", look.find(Kind::Subnet, text)))
                }
            }
        }
    }

    port
}

pub(super) fn of_port(port: &Port) -> v1::PortSettings {
    let pair = |pair: &AddressPair| match pair.mac {
        Some(mac) => format!("{}={}", pair.range, mac_text(mac)),
        None => pair.range.to_string(),
    };

    v1::PortSettings {
        enabled: Some(!port.options.is_disabled),
        port_security: Some(!port.options.has_no_port_security),
        fixed_ips: texts(&port.addresses),
        address_pairs: texts(port.options.address_pairs.iter().map(pair)),
    }
}
