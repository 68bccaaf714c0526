//! Reads the observed network state with `ip -j` and `bridge -j`, in the calling thread's namespace.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
    path::Path,
};

use scp_model::network::{IpRange, egress::InterfaceAddress, node::NetNumber};
use serde::{Deserialize, de::DeserializeOwned};

use crate::{
    NetworkError,
    entries::Entries,
    floating::{self, Ways},
    links::{BridgePort, ENTRANCE_PRIORITY, ENTRANCE_TABLE, Kind, Link, Links, STATIC_METRIC},
    names::{self, End},
    tools,
    tunnel::{Tunnel, TunnelLayer, Tunnels},
};

pub(crate) fn read<T: DeserializeOwned>(program: &str, args: &[&str]) -> Result<Vec<T>, NetworkError> {
    let text = tools::run(program, &[&["-j"], args].concat(), "")?;
    // Some commands print nothing at all for an empty list.
    if text.trim().is_empty() {
        return Ok(Vec::new());
    }

    let failed = |error: serde_json::Error| NetworkError::Tool {
        program: program.into(),
        why: format!("`{program} -j {}` answers what is not understood: {error}", args.join(" ")),
    };
    serde_json::from_str(&text).map_err(failed)
}

#[derive(Debug, Deserialize)]
pub(crate) struct LinkRow {
    #[serde(default)]
    ifindex: u32,
    #[serde(default)]
    ifname: String,
    #[serde(default)]
    flags: BTreeSet<String>,
    #[serde(default)]
    mtu: u32,
    master: Option<String>,
    ifalias: Option<String>,
    address: Option<String>,
    /// The parent interface.
    link: Option<String>,
    #[serde(default)]
    linkinfo: InfoRow,
    #[serde(default)]
    addr_info: Vec<AddressRow>,
}

#[derive(Debug, Default, Deserialize)]
struct InfoRow {
    info_kind: Option<String>,
    #[serde(default)]
    info_data: DataRow,
    #[serde(default)]
    info_slave_data: SlaveRow,
}

/// Details of tunnels, VLANs and bridges.
#[derive(Debug, Default, Deserialize)]
pub(crate) struct DataRow {
    pub(crate) id: Option<u32>,
    pub(crate) port: Option<u16>,
    pub(crate) local: Option<IpAddr>,
    pub(crate) local6: Option<IpAddr>,
    nf_call_iptables: Option<u8>,
    nf_call_ip6tables: Option<u8>,
}

#[derive(Debug, Default, Deserialize)]
struct SlaveRow {
    #[serde(default)]
    learning: bool,
    #[serde(default)]
    flood: bool,
    #[serde(default)]
    neigh_suppress: bool,
}

#[derive(Debug, Deserialize)]
struct AddressRow {
    local: Option<IpAddr>,
    prefixlen: Option<u8>,
}

#[derive(Debug, Deserialize)]
struct NeighbourRow {
    dst: IpAddr,
    dev: String,
    lladdr: Option<String>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct ForwardingRow {
    pub(crate) mac: String,
    pub(crate) ifname: String,
    /// The destination node in a tunnel's own table, or `None` in a bridge's.
    pub(crate) dst: Option<IpAddr>,
    state: Option<String>,
}

impl ForwardingRow {
    /// Whether the entry is static. The other entries are the kernel's own.
    pub(crate) fn is_static(&self) -> bool {
        self.state.as_deref() == Some("static")
    }
}

#[derive(Debug, Deserialize)]
struct RouteRow {
    dst: String,
    gateway: Option<String>,
    dev: Option<String>,
    table: Option<String>,
    scope: Option<String>,
    metric: Option<u32>,
    #[serde(default)]
    flags: Vec<String>,
}

impl RouteRow {
    fn is_static(&self) -> bool {
        self.table.is_none() && self.metric == Some(STATIC_METRIC)
    }

    /// The route's key in a router's [`Links::routes`], or `None` if this driver does not manage the route.
    fn key_in_router(&self) -> Option<String> {
        if let Some(table) = &self.table {
            let is_entrance = *table == ENTRANCE_TABLE.to_string();
            return is_entrance.then(|| format!("{} table {table}", self.dst));
        }

        if self.is_static() {
            // `ip` prints a single address without its prefix length.
            let range: IpRange = self.dst.parse().ok()?;
            return Some(format!("{range} metric {STATIC_METRIC}"));
        }
        (self.dst == "default").then(|| self.dst.clone())
    }

    /// Formats the route without its destination.
    fn way(&self) -> String {
        let gateway = self.gateway.as_ref().map(|gateway| format!("via {gateway} ")).unwrap_or_default();
        let scope = self.scope.as_ref().map(|scope| format!(" scope {scope}")).unwrap_or_default();
        let is_direct = self.flags.iter().any(|flag| flag == "onlink");
        let direct = if is_direct { " onlink" } else { "" };
        format!("{gateway}dev {}{scope}{direct}", self.dev.as_deref().unwrap_or_default())
    }
}

#[derive(Debug, Deserialize)]
struct RuleRow {
    priority: u32,
    src: String,
    fwmark: Option<String>,
    table: Option<String>,
}

impl RuleRow {
    fn words(&self) -> String {
        let from = if self.src == "all" { String::new() } else { format!(" from {}", self.src) };
        let mark = self.fwmark.as_ref().map(|mark| format!(" fwmark {mark}")).unwrap_or_default();
        format!("pref {}{from}{mark} lookup {}", self.priority, self.table.as_deref().unwrap_or_default())
    }
}

/// A proxy ARP entry, which `ip` lists as a neighbour without a hardware address.
#[derive(Debug, Deserialize)]
struct ProxyRow {
    dst: IpAddr,
    dev: Option<String>,
}

/// Lists all interfaces.
pub(crate) fn links() -> Result<Vec<LinkRow>, NetworkError> {
    read("ip", &["-d", "address", "show"])
}

/// The server's own IPv4 addresses: all but those of loopback, of transit links and of WireGuard's device.
pub(crate) fn interfaces(rows: &[LinkRow]) -> BTreeSet<InterfaceAddress> {
    let own = rows.iter().filter(|row| !row.is_internal());
    let addresses = own.flat_map(LinkRow::addresses).filter(|(address, _)| address.is_ipv4());
    let interface = |(address, prefix)| {
        Some(InterfaceAddress { address, subnet: IpRange::around(address, prefix).ok()? })
    };
    addresses.filter_map(interface).collect()
}

/// The server's IPv4 address, if it has only one.
pub fn only_address() -> Option<IpAddr> {
    only_address_in(&links().ok()?)
}

/// Returns `None` if a second interface is up: it may be about to get an address and a default route by DHCP.
fn only_address_in(rows: &[LinkRow]) -> Option<IpAddr> {
    let is_for_guests = |row: &LinkRow| {
        ["scp", "virbr", names::PORT_PREFIX].iter().any(|prefix| row.name().starts_with(prefix))
    };
    let own = rows.iter().filter(|row| row.has_flag("UP") && !row.is_internal() && !is_for_guests(row));
    let up: Vec<&LinkRow> = own.filter(|row| row.master.is_none()).collect();
    let [link] = up[..] else { return None };

    let mut addresses = link
        .addr_info
        .iter()
        .filter_map(|info| info.local)
        .filter(|address| matches!(address, IpAddr::V4(v4) if !v4.is_link_local()));
    let first = addresses.next()?;
    if addresses.next().is_some() { None } else { Some(first) }
}

/// Every interface, with the bytes that it received and sent.
pub(crate) fn devices() -> Result<BTreeMap<String, (u64, u64)>, NetworkError> {
    let path = Path::new("/proc/thread-self/net/dev");
    let text = std::fs::read_to_string(path).map_err(|error| NetworkError::file(path, &error))?;
    Ok(text.lines().filter_map(parse_device).collect())
}

/// Parses a line of `net/dev`: the name, eight counters of received traffic, and eight of sent traffic. Each
/// group starts with its bytes.
fn parse_device(line: &str) -> Option<(String, (u64, u64))> {
    let (name, counters) = line.split_once(':')?;
    let mut counters = counters.split_whitespace();
    let received_bytes = counters.next()?.parse().ok()?;
    let sent_bytes = counters.nth(7)?.parse().ok()?;
    Some((name.trim().to_string(), (received_bytes, sent_bytes)))
}

/// The given links that no longer exist.
pub(crate) fn vanished(links: &BTreeSet<String>) -> Result<BTreeSet<String>, NetworkError> {
    let devices = devices()?;
    Ok(links.iter().filter(|link| !devices.contains_key(*link)).cloned().collect())
}

/// Reads the links and entries in a router's namespace.
pub(crate) fn router_links(number: NetNumber, layer: &dyn TunnelLayer) -> Result<Links, NetworkError> {
    let (tunnels, destinations) = layer.observe(number)?;
    let mut seen = Links { destinations, ..ours(&links()?, Some(number), &tunnels)? };

    let ipv4_routes = read::<RouteRow>("ip", &["-4", "route", "show", "table", "all"])?;
    let ipv6_routes = read::<RouteRow>("ip", &["-6", "route", "show", "table", "all"])?;
    let static_ipv6_routes = ipv6_routes.into_iter().filter(RouteRow::is_static);
    for row in ipv4_routes.into_iter().chain(static_ipv6_routes) {
        if let Some(key) = row.key_in_router() {
            seen.routes.insert(key, row.way());
        }
    }

    for row in read::<RuleRow>("ip", &["-4", "rule", "show"])? {
        if row.priority == ENTRANCE_PRIORITY {
            seen.rules.insert(row.words(), String::new());
        }
    }

    seen.forwarding = forwarding(&read("bridge", &["fdb", "show"])?);

    // Forget the veths that have vanished with their sandboxes while the tables above were being read.
    for port in vanished(&seen.ports())? {
        seen.forget(&port);
    }

    Ok(seen)
}

/// Our links in a namespace, with their addresses and neighbours. `None` selects the node's namespace.
pub(crate) fn ours(
    rows: &[LinkRow],
    router: Option<NetNumber>,
    tunnels: &Tunnels,
) -> Result<Links, NetworkError> {
    let mut seen = Links::default();
    for row in rows {
        let kind = match tunnels.get(row.name()) {
            Some(tunnel) => Kind::Tunnel(*tunnel),
            None => row.kind(router),
        };
        let link = row.as_link(kind);
        match link.kind {
            Kind::Foreign => continue,
            // Ignore a VLAN's addresses, which only another program can have assigned.
            Kind::Vlan { .. } => {}
            Kind::Bridge | Kind::Tunnel(_) | Kind::Transit { .. } | Kind::Lan(_) | Kind::Port => {
                seen.addresses.extend(row.addresses().map(|(address, prefix)| {
                    let detection = if address.is_ipv6() { "nodad" } else { "" };
                    (format!("{address}/{prefix} dev {}", row.ifname), detection.into())
                }));
            }
        }

        if link.kind == Kind::Port && row.is_abandoned() {
            seen.abandoned.insert(row.ifname.clone());
        }
        seen.links.insert(row.ifname.clone(), link);
    }

    for row in read::<NeighbourRow>("ip", &["neigh", "show", "nud", "permanent"])? {
        if !seen.links.contains_key(&row.dev) {
            continue;
        }
        let Some(mac) = row.lladdr else { continue };
        seen.neighbours.insert(format!("{} dev {}", row.dst, row.dev), format!("lladdr {mac} nud permanent"));
    }
    Ok(seen)
}

impl LinkRow {
    fn kind(&self, router: Option<NetNumber>) -> Kind {
        match (self.linkinfo.info_kind.as_deref(), router) {
            (Some("tun" | "veth"), Some(_)) if self.ifname.starts_with(names::PORT_PREFIX) => Kind::Port,
            (Some("veth"), Some(router)) if self.ifname == names::OUTSIDE => {
                Kind::Transit { router, end: End::Router }
            }
            (Some("veth"), Some(router)) if self.ifname == names::LAN => Kind::Lan(router),
            (Some("veth"), None) => match names::transit_of(&self.ifname) {
                Some(router) => Kind::Transit { router, end: End::Node },
                None => Kind::Foreign,
            },
            (Some("bridge"), Some(_)) => Kind::Bridge,
            // The tunnel is damaged, or belongs to the other back end. It equals no desired tunnel, so it is
            // replaced.
            (_, Some(router)) if names::is_tunnel(&self.ifname) => {
                Kind::Tunnel(Tunnel { router, id: 0, local: Ipv4Addr::UNSPECIFIED.into() })
            }
            (Some("vlan"), None) if self.ifname.starts_with(names::VLAN_PREFIX) => match self.vlan() {
                Some((id, on)) => Kind::Vlan { id, on: on.into() },
                None => Kind::Foreign,
            },
            (_, _) => Kind::Foreign,
        }
    }

    fn as_link(&self, kind: Kind) -> Link {
        let data = &self.linkinfo.info_data;
        let has_fixed_address = matches!(kind, Kind::Bridge | Kind::Transit { .. });
        let port = &self.linkinfo.info_slave_data;
        let place = self.master.as_ref().map(|bridge| BridgePort {
            bridge: bridge.clone(),
            learning: port.learning,
            flood: port.flood,
            neigh_suppress: port.neigh_suppress,
        });

        Link {
            address: if has_fixed_address { self.mac() } else { None },
            mtu: (!matches!(kind, Kind::Vlan { .. })).then_some(self.mtu),
            is_up: self.flags.contains("UP"),
            is_filtered: (data.nf_call_iptables, data.nf_call_ip6tables) == (Some(1), Some(1)),
            place,
            kind,
        }
    }

    pub(crate) fn name(&self) -> &str {
        &self.ifname
    }

    /// Whether the link leads to none of the server's networks.
    pub(crate) fn is_internal(&self) -> bool {
        matches!(self.name(), "lo" | names::WIREGUARD) || names::transit_of(self.name()).is_some()
    }

    pub(crate) fn alias(&self) -> Option<&str> {
        self.ifalias.as_deref()
    }

    pub(crate) fn master(&self) -> Option<&str> {
        self.master.as_deref()
    }

    pub(crate) fn has_flag(&self, flag: &str) -> bool {
        self.flags.contains(flag)
    }

    pub(crate) fn index(&self) -> u32 {
        self.ifindex
    }

    pub(crate) fn vxlan(&self) -> Option<&DataRow> {
        (self.linkinfo.info_kind.as_deref() == Some("vxlan")).then_some(&self.linkinfo.info_data)
    }

    /// If the link is a VLAN, returns its ID and parent interface.
    pub(crate) fn vlan(&self) -> Option<(u16, &str)> {
        let info = &self.linkinfo;
        if info.info_kind.as_deref() != Some("vlan") {
            return None;
        }
        let id = info.info_data.id?;
        Some((id.try_into().ok()?, self.link.as_deref()?))
    }

    pub(crate) fn mac(&self) -> Option<[u8; 6]> {
        let mut bytes = self.address.as_ref()?.split(':').map(|byte| u8::from_str_radix(byte, 16).ok());
        let mut next = || bytes.next()?;
        Some([next()?, next()?, next()?, next()?, next()?, next()?])
    }

    pub(crate) fn addresses(&self) -> impl Iterator<Item = (IpAddr, u8)> {
        self.addr_info.iter().filter_map(|row| Some((row.local?, row.prefixlen?)))
    }

    /// Whether no process has the tap open, which means that the guest is gone.
    fn is_abandoned(&self) -> bool {
        self.flags.contains("UP") && self.flags.contains("NO-CARRIER")
    }
}

/// Reads the routes, rules and proxy ARP entries for floating IPs in the node's namespace. Proxy entries are
/// read only for the addresses in `ours`, since other programs may have their own.
pub(crate) fn ways(ours: &BTreeSet<Ipv4Addr>) -> Result<Ways, NetworkError> {
    let mut ways = Ways { proxies: proxies(ours)?, locals: locals()?, ..Ways::default() };
    for row in read::<RuleRow>("ip", &["-4", "rule", "show"])? {
        if floating::is_our_rule(row.priority) {
            ways.rules.insert(row.words(), String::new());
        }
    }

    for row in read::<RouteRow>("ip", &["-4", "route", "show", "table", "all"])? {
        if let Some(table) = &row.table
            && table.parse().is_ok_and(floating::is_ours)
        {
            ways.routes.insert(format!("{} table {table}", row.dst), row.way());
        }
    }
    Ok(ways)
}

/// The routes that deliver floating IPs to the server itself.
pub(crate) fn locals() -> Result<Entries, NetworkError> {
    let rows = read::<RouteRow>("ip", &["-4", "route", "show", "table", "local"])?;
    let ours = rows.iter().filter(|row| row.metric == Some(floating::LOCAL_METRIC));
    Ok(ours.map(|row| (floating::local_route(&row.dst), row.way())).collect())
}

/// Returns those of the addresses for which the kernel does proxy ARP.
pub(crate) fn proxies(ours: &BTreeSet<Ipv4Addr>) -> Result<Entries, NetworkError> {
    let is_ours = |address: IpAddr| matches!(address, IpAddr::V4(address) if ours.contains(&address));
    let rows = read::<ProxyRow>("ip", &["-4", "neigh", "show", "proxy"])?;
    let rows = rows.into_iter().filter(|row| is_ours(row.dst));
    Ok(rows.filter_map(|row| Some((format!("proxy {} dev {}", row.dst, row.dev?), String::new()))).collect())
}

/// The hardware addresses that the kernel has learned for these hosts.
pub(crate) fn neighbour_macs(hosts: &BTreeSet<IpAddr>) -> Result<Vec<String>, NetworkError> {
    let rows = read::<NeighbourRow>("ip", &["-4", "neigh", "show"])?;
    Ok(rows.into_iter().filter(|row| hosts.contains(&row.dst)).filter_map(|row| row.lladdr).collect())
}

/// The static entries of bridges.
fn forwarding(rows: &[ForwardingRow]) -> Entries {
    let ours = rows.iter().filter(|row| row.is_static() && row.dst.is_none());
    ours.map(|row| (format!("{} dev {} master", row.mac, row.ifname), "static".into())).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_server_without_a_gateway_takes_its_address_only_if_there_is_no_choice() {
        let link = |name: &str, flag: &str, addresses: &[&str]| -> LinkRow {
            let addresses: Vec<_> = addresses.iter().map(|it| json!({ "local": it })).collect();
            serde_json::from_value(json!({ "ifname": name, "flags": [flag], "addr_info": addresses }))
                .unwrap()
        };

        let beside = |other| only_address_in(&[link("eth0", "UP", &["10.1.0.2", "fe80::1"]), other]);
        assert_eq!(beside(link("virbr0", "UP", &["192.168.122.1"])), Some(IpAddr::from([10, 1, 0, 2])));
        assert!(beside(link("eth1", "BROADCAST", &[])).is_some());
        assert_eq!(beside(link("eth1", "UP", &[])), None);
        assert_eq!(only_address_in(&[link("eth0", "UP", &["10.1.0.2", "10.1.0.3"])]), None);
        assert_eq!(only_address_in(&[link("eth0", "UP", &["169.254.7.7"])]), None);
    }
}
