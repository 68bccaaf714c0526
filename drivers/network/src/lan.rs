//! Bridges a project's segment to an uplink, so that its guests are hosts of that LAN with their own MACs.
//!
//! ```text
//! LAN ── eth0 ── nft: for a guest's MAC and address, or for all ─▶ scpl17 ═══ lan ── br17 ── p-… ── guest
//!         ▲ └──◀ nft: to the wire ◀──────────────────────────────────┤
//!         └────◀ tc: for the server's own MAC, and ARP ◀─────────────┘
//! ```
//! The uplink joins no bridge, and keeps its addresses and routes. It only becomes promiscuous and gets two nftables hooks,
//! which take a packet away only if both its MAC and its IP address are a guest's, and otherwise copy. The egress hook lets the
//! server and other projects' guests on it reach these guests; a macvlan device could not.
//!
//! The guests' rules are in their router's namespace (`rules::lan`).
//!
//! # Two copies of a VM
//! A server that is cut off from the city may still reach the LAN, and cannot tell a failover from a lost quorum. Each node
//! therefore broadcasts a *claim* for each of its bridged VMs at every reconciliation: the VM's id (16 bytes) and epoch (8 bytes).
//! A node that receives a later epoch than its own disconnects that VM from the uplink. nftables does this, so it works
//! while `scpd` is down. Guests cannot send claims, because only their IPv4 and ARP frames pass.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    fs,
    net::IpAddr,
    path::PathBuf,
};

use scp_model::{
    Epoch, VmId,
    network::node::{LocalPort, Mac, NodeNetwork, Router},
};

use crate::{
    Config, NetworkError, arp, names,
    seen::{self, LinkRow},
    tools,
    uplinks::Found,
};

const REMOVE_RULES: &str = "table netdev scp {}\ndelete table netdev scp\n";
/// The EtherType of claim frames, by which a node announces the bridged VMs that it runs. IEEE 802 reserves
/// it for local experimental use.
const CLAIM_TYPE: u16 = 0x88b5;
/// The nftables set of the MACs of VMs that another node claims to run with a later epoch. Entries expire,
/// because any host of the LAN can forge a claim.
const SUPERSEDED: &str =
    "set superseded { type ether_addr; size 65535; flags dynamic, timeout; timeout 60s; }";
/// Matches broadcast and multicast frames.
pub(crate) const TO_ALL: &str = "ether daddr & 01:00:00:00:00:00 == 01:00:00:00:00:00";

/// The node's side of all bridged networks.
#[derive(Debug)]
pub(crate) struct Lans {
    /// A file that lists the interfaces which this driver made promiscuous. It exists while any network is bridged.
    record: PathBuf,
    loaded: Option<LoadedRules>,
    /// The bridged VMs of this node, each with the index of its uplink.
    claims: BTreeSet<(u32, VmId, Epoch)>,
}

/// The rules that were loaded last.
#[derive(Debug)]
struct LoadedRules {
    script: String,
    /// How `nft` listed the rules afterwards.
    listing: String,
}

/// One bridged network on this node.
struct Attachment<'a> {
    link: &'a LinkRow,
    uplink: &'a LinkRow,
    router: &'a Router,
}

impl Lans {
    pub(crate) fn new(config: &Config) -> Self {
        Self { record: config.run_dir.join("promiscuous"), loaded: None, claims: BTreeSet::new() }
    }

    /// Connects the links of bridged routers to their uplinks, and returns what another program had changed.
    pub(crate) fn connect(&mut self, order: &NodeNetwork, own: IpAddr) -> Result<Vec<String>, NetworkError> {
        self.claims.clear();
        if !is_bridging(order) && !self.record.exists() {
            return Ok(vec![]);
        }

        let rows = seen::links()?;
        let found = Found::of(order, &rows, own);
        let row = |name: &str| rows.iter().find(|row| row.name() == name);

        let mut attachments = Vec::new();
        let mut missing = None;
        for (number, router) in &order.routers {
            let Some(lan) = &router.lan else { continue };
            match (row(&names::lan_link(*number)), found.device(lan.uplink).and_then(row)) {
                (Some(link), Some(uplink)) => attachments.push(Attachment { link, uplink, router }),
                // The link is missing because the network's router could not be set up. The router reports that error.
                (None, Some(_)) => {}
                // The uplink is missing because the kernel refused its VLAN. `NodeSide` reports that error.
                (_, None) if found.device(lan.uplink).is_some() => {}
                (_, None) => missing = order.uplinks.get(lan.uplink),
            }
        }

        let mut repairs = Vec::new();
        if attachments.is_empty() {
            self.loaded = None;
            tools::run("nft", &["-f", "-"], REMOVE_RULES)?;
        }
        self.set_promiscuous(&attachments, &rows)?;

        if !attachments.is_empty() && self.load(rules(&attachments))? {
            repairs.push("rules of the bridged networks were changed".into());
        }

        for attachment in &attachments {
            let link = attachment.link;
            let uplink = attachment.uplink.index();
            self.claims.extend(placed(attachment.router).map(|(_, vm, epoch)| (uplink, vm, epoch)));
            // Do not report the first setup of a link as a repair. A new link is recognised by its MAC, which is still random.
            if attachment.redirect()? && link.mac() == attachment.uplink.mac() {
                repairs.push(format!("link {} was changed", link.name()));
            }
        }

        match missing {
            None => Ok(repairs),
            Some(uplink) => {
                Err(NetworkError::NoLan { range: uplink.range, interface: uplink.interface.clone() })
            }
        }
    }

    /// Broadcasts a claim frame with the id and epoch of each bridged VM on this node, so that other nodes
    /// disconnect older copies of it.
    pub(crate) fn claim(&self) -> Result<(), NetworkError> {
        if self.claims.is_empty() {
            return Ok(());
        }

        let socket = arp::listen().map_err(|error| NetworkError::arp(&error))?;
        for (uplink, vm, epoch) in &self.claims {
            let claim = [&vm.0.as_bytes()[..], &epoch.0.to_be_bytes()[..]].concat();
            // An uplink that is down must not hold up the other uplinks. The next reconciliation repeats the broadcast.
            if let Err(error) = arp::broadcast(&socket, *uplink, CLAIM_TYPE, &claim) {
                tracing::debug!(%vm, %error, "cannot claim a bridged VM");
            }
        }

        Ok(())
    }

    /// Makes the uplinks promiscuous as needed. An interface that was promiscuous before stays so.
    fn set_promiscuous(&self, attachments: &[Attachment<'_>], rows: &[LinkRow]) -> Result<(), NetworkError> {
        let recorded = fs::read_to_string(&self.record).ok();
        let before: BTreeSet<&str> = recorded.iter().flat_map(|text| text.lines()).collect();
        let used: BTreeSet<&str> = attachments.iter().map(|attachment| attachment.uplink.name()).collect();

        let unused = rows.iter().filter(|row| before.contains(row.name()) && !used.contains(row.name()));
        let turn_off: Vec<String> =
            unused.map(|row| format!("link set dev {} promisc off", row.name())).collect();
        tools::batch("ip", &turn_off)?;

        let lacking = rows.iter().filter(|row| used.contains(row.name()) && !row.has_flag("PROMISC"));
        let added: Vec<&str> = lacking.map(LinkRow::name).collect();
        let mut ours: BTreeSet<&str> = before.intersection(&used).copied().collect();
        ours.extend(added.iter().copied());

        let text: Option<String> =
            if used.is_empty() { None } else { Some(ours.iter().map(|name| format!("{name}\n")).collect()) };
        if text != recorded {
            let stored = match &text {
                Some(text) => scp_host::file::write_private(&self.record, text),
                None => fs::remove_file(&self.record),
            };
            stored.map_err(|error| NetworkError::file(&self.record, &error))?;
        }

        let turn_on: Vec<String> =
            added.iter().map(|name| format!("link set dev {name} promisc on")).collect();
        tools::batch("ip", &turn_on)
    }

    /// Replaces the rules atomically, if they differ. Returns whether another program had changed them.
    fn load(&mut self, wanted: String) -> Result<bool, NetworkError> {
        let mut was_changed = false;
        if let Some(loaded) = self.loaded.take()
            && loaded.script == wanted
        {
            if loaded.listing == list_rules() {
                self.loaded = Some(loaded);
                return Ok(false);
            }
            was_changed = true;
        }

        tools::run("nft", &["-f", "-"], &wanted)?;
        self.loaded = Some(LoadedRules { script: wanted, listing: list_rules() });
        Ok(was_changed)
    }
}

fn list_rules() -> String {
    // `-t` omits the entries of `superseded`, which the kernel adds.
    tools::run("nft", &["-s", "-t", "list", "table", "netdev", "scp"], "").unwrap_or_default()
}

impl Attachment<'_> {
    fn guest_macs(&self) -> impl Iterator<Item = String> {
        enabled_ports(self.router).map(|port| names::mac(port.mac))
    }

    /// Installs tc filters that deliver to the server the guests' frames for it, and their ARP broadcasts. This needs
    /// tc, because nftables cannot inject a frame into an interface's ingress. All other frames are left to nftables,
    /// because a frame that tc redirects skips the egress hook. Returns whether anything had to change.
    fn redirect(&self) -> Result<bool, NetworkError> {
        let link = self.link.name();
        let uplink = self.uplink.name();
        let mac = names::mac(self.uplink.mac().unwrap_or_default());
        let filters = [
            "protocol arp u32 match u8 1 1 at -14 action mirred ingress mirror".to_owned(),
            format!("protocol all u32 match ether dst {mac} action mirred ingress redirect"),
        ];

        let listed = tools::run("tc", &["filter", "show", "dev", link, "ingress"], "")?;
        let is_complete = listed.matches(&format!("to device {uplink})")).count() == filters.len();
        if is_complete && self.link.has_flag("UP") && self.link.mac() == self.uplink.mac() {
            return Ok(false);
        }

        tools::batch("ip", &[format!("link set dev {link} down addrgenmode none")])?;
        let mut lines =
            ["replace", "del", "add"].map(|verb| format!("qdisc {verb} dev {link} ingress")).to_vec();
        for (priority, filter) in (1..).zip(filters) {
            lines.push(format!("filter add dev {link} ingress pref {priority} {filter} dev {uplink}"));
        }
        tools::batch("tc", &lines)?;

        // Give the link the uplink's MAC, so that the kernel treats guests' frames for the server as addressed to this host.
        tools::batch("ip", &[format!("link set dev {link} address {mac} up")])?;
        Ok(true)
    }
}

fn is_bridging(order: &NodeNetwork) -> bool {
    order.routers.values().any(|router| router.lan.is_some())
}

pub(crate) fn enabled_ports(router: &Router) -> impl Iterator<Item = &LocalPort> {
    router.segments.values().flat_map(|segment| &segment.here).filter(|port| !port.filter.is_disabled)
}

/// The MAC of each port on this node, with its VM and that VM's epoch.
fn placed(router: &Router) -> impl Iterator<Item = (Mac, VmId, Epoch)> {
    let ports = router.segments.values().flat_map(|segment| &segment.here);
    ports.filter_map(move |port| {
        let vm = port.vm?;
        let epoch = router.lan.as_ref()?.epochs.get(&vm)?;
        Some((port.mac, vm, *epoch))
    })
}

/// Builds the chain that marks a local VM on one uplink as superseded when another node's claim frame has a later epoch for it.
fn claims_chain(index: u32, attachments: &[&Attachment<'_>]) -> String {
    let mut rules = Vec::new();
    for (mac, vm, epoch) in attachments.iter().flat_map(|attachment| placed(attachment.router)) {
        let is_later = format!("@nh,0,128 {:#x} @nh,128,64 > {}", vm.0.as_u128(), epoch.0);
        // Write the VM's MAC into the frame and add it to the set from there, because nft 1.0.6 cannot list a
        // rule that adds a constant key.
        rules.push(format!(
            "{is_later} ether saddr set {} update @superseded {{ ether saddr }}",
            names::mac(mac)
        ));
    }

    format!("chain claims_{index} {{\n{}\n}}", rules.join("\n"))
}

fn addresses(port: &LocalPort) -> impl Iterator<Item = IpAddr> {
    let pairs = port.filter.pairs.iter().filter_map(|(range, _)| range.single());
    port.addresses.iter().copied().chain(pairs).filter(IpAddr::is_ipv4)
}

/// Returns the rule with a set of these items in place of `{}`, or `None` if there are no items.
fn with_set(rule: &str, items: impl Iterator<Item = String>) -> Option<String> {
    let items: Vec<_> = items.collect::<BTreeSet<_>>().into_iter().collect();
    (!items.is_empty()).then(|| rule.replace("{}", &format!("{{ {} }}", items.join(", "))))
}

fn rules(attachments: &[Attachment<'_>]) -> String {
    let mut by_uplink: BTreeMap<(u32, &str), Vec<&Attachment<'_>>> = BTreeMap::new();
    for attachment in attachments {
        by_uplink.entry((attachment.uplink.index(), attachment.uplink.name())).or_default().push(attachment);
    }

    let mut lines = vec![format!("{REMOVE_RULES}table netdev scp {{\n{SUPERSEDED}")];
    for ((index, uplink), attachments) in by_uplink {
        lines.push(claims_chain(index, &attachments));
        lines.extend(to_guests_chain(index, &attachments));
        lines.extend(uplink_chains(index, uplink, &attachments));
        for attachment in &attachments {
            lines.push(from_link_chain(attachment.link.name(), uplink));
        }
    }

    lines.join("\n") + "\n}\n"
}

/// The lines of the chain that passes an uplink's frames to the guests for which they are meant.
fn to_guests_chain(index: u32, attachments: &[&Attachment<'_>]) -> Vec<String> {
    let mut lines = vec![
        format!("chain to_guests_{index} {{"),
        // Handle only untagged IPv4 and ARP frames. Tagged frames belong to the uplink's VLANs.
        "ether type != { ip, arp } accept".to_owned(),
        "ether daddr @superseded accept".to_owned(),
    ];

    for attachment in attachments {
        let to_link = format!("to \"{}\"", attachment.link.name());
        // Put the link's index in the text, so that the rules are reloaded when the link is recreated.
        // Loaded rules refer to a link by its index.
        lines.push(format!("# link {}", attachment.link.index()));

        let destinations = enabled_ports(attachment.router)
            .flat_map(|port| addresses(port).map(|address| format!("{} . {address}", names::mac(port.mac))));
        lines.extend(with_set(
            &format!("ether type ip ether daddr . ip daddr {{}} fwd {to_link}"),
            destinations,
        ));
        lines.extend(with_set(
            &format!("ether type arp ether daddr {{}} dup {to_link}"),
            attachment.guest_macs(),
        ));
        lines.push(format!("{TO_ALL} dup {to_link}"));
    }

    lines.push("}".into());
    lines
}

/// The lines of the two chains that are hooked to an uplink: egress and ingress.
fn uplink_chains(index: u32, uplink: &str, attachments: &[&Attachment<'_>]) -> Vec<String> {
    let chain_start = |hook: &str| {
        format!(
            "chain {hook}_{index} {{\ntype filter hook {hook} device \"{uplink}\" priority 0; policy accept;"
        )
    };
    let to_guests = format!("jump to_guests_{index}");
    let mut lines = vec![chain_start("egress"), to_guests.clone(), "}".into()];

    lines.push(chain_start("ingress"));
    lines.push(format!("ether type {CLAIM_TYPE:#x} jump claims_{index}"));
    // Skip frames from this node's guests, because the egress hook has already distributed them.
    let guest_macs = attachments.iter().flat_map(|attachment| attachment.guest_macs());
    lines.extend(with_set("ether saddr {} accept", guest_macs));
    lines.extend([to_guests, "}".into()]);
    lines
}

/// The chain that sends the frames of a router's link to the uplink, except those of superseded VMs.
fn from_link_chain(link: &str, uplink: &str) -> String {
    let hook = format!("type filter hook ingress device \"{link}\" priority 0; policy drop;");
    format!("chain from_{link} {{\n{hook}\nether saddr != @superseded fwd to \"{uplink}\"\n}}")
}

/// The addresses of the servers and gateways, which no bridged guest may take.
fn reserved_addresses(order: &NodeNetwork) -> BTreeSet<IpAddr> {
    let mut reserved = BTreeSet::new();
    for router in order.routers.values() {
        let Some(lan) = &router.lan else { continue };
        reserved.extend(lan.servers.iter().copied());

        let subnets = router.segments.values().flat_map(|segment| &segment.subnets);
        let with_gateway = subnets.filter(|subnet| !subnet.options.has_no_gateway);
        reserved.extend(with_gateway.map(|subnet| subnet.gateway));
    }

    reserved.extend(order.uplinks.iter().filter_map(|uplink| uplink.gateway.map(IpAddr::V4)));
    reserved
}

/// Disables the bridged ports that would take the address of a server or a gateway. Returns the resulting
/// desired state, and an error for each such port. The node must check this, because the replicated state
/// does not know those machines' MACs, and a server may get an address after it was granted to a project.
pub(crate) fn screen(order: &NodeNetwork) -> Result<(Cow<'_, NodeNetwork>, Vec<NetworkError>), NetworkError> {
    if !is_bridging(order) {
        return Ok((Cow::Borrowed(order), vec![]));
    }

    let reserved = reserved_addresses(order);
    let mut macs: BTreeSet<String> = seen::links()?.iter().filter_map(LinkRow::mac).map(names::mac).collect();
    macs.extend(seen::neighbour_macs(&reserved)?);

    let mut order = order.clone();
    let mut errors = Vec::new();

    let bridged = order.routers.values_mut().filter(|router| router.lan.is_some());
    let segments = bridged.flat_map(|router| router.segments.values_mut());
    for port in segments.flat_map(|segment| &mut segment.here).filter(|port| !port.filter.is_disabled) {
        let conflict = match addresses(port).find(|address| reserved.contains(address)) {
            Some(address) => Some(address.to_string()),
            None => macs.get(&names::mac(port.mac)).cloned(),
        };
        if let Some(address) = conflict {
            port.filter.is_disabled = true;
            errors.push(NetworkError::Impostor { port: port.id, address });
        }
    }

    Ok((Cow::Owned(order), errors))
}

/// Each port's own IPv4 addresses, if its guest is plugged in.
pub(crate) fn hosts(router: &Router, taps: &BTreeSet<String>) -> BTreeSet<(Mac, std::net::Ipv4Addr)> {
    let mut hosts = BTreeSet::new();
    for port in enabled_ports(router).filter(|port| taps.contains(&names::tap(port.id))) {
        for address in &port.addresses {
            if let IpAddr::V4(address) = address {
                hosts.insert((port.mac, *address));
            }
        }
    }
    hosts
}
