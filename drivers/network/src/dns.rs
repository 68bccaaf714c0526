//! Generates dnsmasq's configuration: addresses, names and the default route for a router's guests, and the node's resolver.
//!
//! Names include their domain wherever dnsmasq guesses a field's type. Otherwise a guest called `infinite`, `1h` or `10.0.0.1`
//! would be parsed as a lease time or an address.

use std::{
    fmt::Write,
    net::{IpAddr, Ipv4Addr},
    path::Path,
};

use scp_model::network::node::{LocalPort, NetNumber, Router, Segment, Subnet};

use crate::{
    names::{self, End, OUTSIDE, TRANSIT_PREFIX},
    rules::node::RESOLVER_PORT,
};

/// The user that dnsmasq runs as. Debian's package creates it, and it must be able to read the files.
pub(crate) const USER: &str = "dnsmasq";

/// The DHCP lease time. Guests renew after half of it. Their addresses never change.
const LEASE: &str = "1h";
/// Interval and lifetime of router advertisements, in seconds.
const ANNOUNCED: &str = "60,1800";
/// A lifetime of zero announces the prefixes but no default route.
const ANNOUNCED_WITHOUT_ROUTE: &str = "60,0";

/// The DHCPv6 server identifier. All routers share it, so that a guest that moves finds its server again.
/// 32473 is the enterprise number reserved for examples (RFC 5612).
const DUID: &str = "32473,53:43:50";

/// Fallback domain for a router whose own domain is invalid. Such a configuration is normally refused
/// earlier.
const NO_DOMAIN: &str = "internal";

/// Files of one dnsmasq.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Files {
    /// The configuration, which dnsmasq reads only at startup.
    pub(crate) configuration: String,
    /// Address assignments; reloaded on demand.
    pub(crate) leases: String,
    /// Host names and their addresses; reloaded on demand.
    pub(crate) names: String,
}

const WRITES: &str = "a string takes all";

/// Where a router's dnsmasq runs.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DnsmasqContext<'a> {
    pub(crate) router: NetNumber,
    pub(crate) mtu: u32,
    /// The directory of dnsmasq's files.
    pub(crate) dir: &'a Path,
}

pub(crate) fn of_router(place: &DnsmasqContext<'_>, router: &Router) -> Files {
    let domain = &names::domain(&router.domain).unwrap_or_else(|| NO_DOMAIN.into());
    let mtu = place.mtu;
    let dir = place.dir.display();
    let mut text = format!(
        "user={USER}\nno-resolv\nno-hosts\nno-ping\nbind-dynamic\nexcept-interface=lo\nexcept-interface={OUTSIDE}\n\
         domain={domain}\nlocal=/{domain}/\nbogus-priv\n\
         dhcp-authoritative\ndhcp-ignore=tag:!known\nleasefile-ro\nquiet-dhcp\nquiet-dhcp6\nquiet-ra\n\
         dhcp-duid={DUID}\nenable-ra\ndhcp-option=option:mtu,{mtu}\ndhcp-option=option6:domain-search,{domain}\n\
         dhcp-hostsfile={dir}/leases\naddn-hosts={dir}/names\n"
    );

    for former in former_domains(router) {
        writeln!(text, "local=/{former}/").expect(WRITES);
    }

    if router.has_way_out || router.lan.is_some() {
        let resolver = names::transit_address(place.router, End::Node);
        writeln!(text, "server={resolver}#{RESOLVER_PORT}").expect(WRITES);
    }

    for number in router.segments.keys() {
        add_segment(&mut text, router, *number, mtu);
    }

    let leases = router
        .segments
        .values()
        .flat_map(|segment| segment.here.iter().map(move |port| lease(segment, port, domain)));
    let leases = leases.collect();
    Files { configuration: text, leases, names: name_table(router, domain) }
}

fn add_segment(text: &mut String, router: &Router, number: NetNumber, mtu: u32) {
    let bridge = names::bridge(number);
    let segment = &router.segments[&number];
    let ipv6_subnets = || segment.subnets.iter().filter(|subnet| !subnet.range.is_ipv4());
    let has_ipv6 = ipv6_subnets().next().is_some();
    let is_no_router = has_ipv6 && ipv6_subnets().all(|subnet| subnet.options.has_no_gateway);
    let announced = if is_no_router { ANNOUNCED_WITHOUT_ROUTE } else { ANNOUNCED };
    writeln!(text, "interface={bridge}\nra-param={bridge},mtu:{mtu},{announced}").expect(WRITES);

    for (index, subnet) in segment.subnets.iter().enumerate() {
        if subnet.options.has_no_dhcp {
            continue;
        }

        let tag = format!("s{}x{index}", number.0);
        let first = subnet.range.first();
        let prefix = subnet.range.prefix();
        let range = if subnet.range.is_ipv4() {
            format!("{first},static,{},{LEASE}", mask(prefix))
        } else {
            format!("{first},static,{prefix},{LEASE}")
        };
        writeln!(text, "dhcp-range=set:{tag},{range}").expect(WRITES);

        if router.lan.is_some() {
            // Name the subnet explicitly, because the bridge has no address in it.
            writeln!(text, "shared-network={bridge},{}", subnet.gateway).expect(WRITES);
        }

        for option in dhcp_options(subnet, router) {
            writeln!(text, "dhcp-option=tag:{tag},{option}").expect(WRITES);
        }
    }
}

fn dhcp_options(subnet: &Subnet, router: &Router) -> Vec<String> {
    let Subnet { range, gateway, options, .. } = subnet;
    let servers = options.dns_servers.iter();
    let mut lines = Vec::new();
    if !range.is_ipv4() {
        let servers: String = servers.map(|server| format!(",[{server}]")).collect();
        if !servers.is_empty() {
            lines.push(format!("option6:dns-server{servers}"));
        }
        return lines;
    }

    let is_bridged = router.lan.is_some();
    let servers: String = servers.map(|server| format!(",{server}")).collect();
    if !servers.is_empty() {
        lines.push(format!("option:dns-server{servers}"));
    } else if is_bridged {
        lines.push(format!("option:dns-server,{}", names::METADATA));
    }

    // Without a gateway, give the router option no value, which makes dnsmasq omit it.
    lines.push(if options.has_no_gateway {
        "option:router".into()
    } else {
        format!("option:router,{gateway}")
    });

    if is_bridged || options.has_no_gateway || !options.routes.is_empty() {
        let mut routes: String =
            options.routes.iter().map(|route| format!(",{},{}", route.to, route.via)).collect();

        // An unspecified next hop means "on the link".
        let hop = if is_bridged { Ipv4Addr::UNSPECIFIED.into() } else { *gateway };
        write!(routes, ",{}/32,{hop}", names::METADATA).expect(WRITES);

        // Add the default route too, because a client that gets these routes ignores the router option (RFC
        // 3442).
        if !options.has_no_gateway && options.routes.iter().all(|route| route.to.prefix() > 0) {
            write!(routes, ",0.0.0.0/0,{gateway}").expect(WRITES);
        }
        lines.push(format!("option:classless-static-route{routes}"));
    }

    lines
}

fn mask(prefix: u8) -> Ipv4Addr {
    let host_bits = 32 - u32::from(prefix.min(32));
    u32::MAX.checked_shl(host_bits).unwrap_or(0).into()
}

/// The lines that assign a port its first IPv4 and its first IPv6 address with DHCP.
fn lease(segment: &Segment, port: &LocalPort, domain: &str) -> String {
    let mac = names::mac(port.mac);
    // A DNS label has no dots. This only affects the guest's host name, not the name under which it is
    // resolved.
    let name = port.hostname.as_str().replace('.', "-");

    let has_dhcp = |at: IpAddr| {
        segment.subnets.iter().any(|subnet| subnet.range.contains(at) && !subnet.options.has_no_dhcp)
    };
    let leased = || port.addresses.iter().filter(|address| has_dhcp(**address));

    let mut lines = String::new();
    if let Some(address) = leased().find(|address| address.is_ipv4()) {
        writeln!(lines, "{mac},{address},{name}.{domain}").expect(WRITES);
    }
    if let Some(address) = leased().find(|address| address.is_ipv6()) {
        writeln!(lines, "{mac},[{address}],{name}.{domain}").expect(WRITES);
    }
    lines
}

fn former_domains(router: &Router) -> impl Iterator<Item = String> {
    router.former_domains.iter().filter_map(|former| names::domain(former))
}

fn name_table(router: &Router, domain: &str) -> String {
    let mut text = String::new();
    for named in &router.names {
        let former: String =
            former_domains(router).map(|former| format!(" {}.{former}", named.name)).collect();
        for address in &named.addresses {
            writeln!(text, "{address} {0}.{1} {0}{former}", named.name, domain).expect(WRITES);
        }
    }
    text
}

/// The files of the node's resolver, which serves only routers and uses the node's upstream servers.
pub(crate) fn of_node() -> Files {
    let configuration = format!(
        "user={USER}\nport={RESOLVER_PORT}\nno-hosts\nbind-dynamic\nexcept-interface=lo\n\
         interface={TRANSIT_PREFIX}*\ncache-size=1000\n"
    );
    Files { configuration, ..Files::default() }
}
