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
    /// The rules that were loaded last, and how `nft` listed them.
    loaded: Option<(String, String)>,
    /// The bridged VMs of this node, each with the index of its uplink.
    claims: BTreeSet<(u32, VmId, Epoch)>,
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
        let set = |row: &LinkRow, word: &str| format!("link set dev {} promisc {word}", row.name());
        let old = rows.iter().filter(|row| before.contains(row.name()) && !used.contains(row.name()));
        tools::batch("ip", &old.map(|row| set(row, "off")).collect::<Vec<_>>())?;

        let new: Vec<_> =
            rows.iter().filter(|row| used.contains(row.name()) && !row.has_flag("PROMISC")).collect();
        let ours: BTreeSet<&str> =
            before.intersection(&used).copied().chain(new.iter().map(|row| row.name())).collect();
        let text =
            (!used.is_empty()).then(|| ours.iter().map(|name| format!("{name}\n")).collect::<String>());
        let stored = match &text {
            _ if text == recorded => Ok(()),
            Some(text) => scp_host::file::write_private(&self.record, text),
            None => fs::remove_file(&self.record),
        };

        stored.map_err(|error| NetworkError::file(&self.record, &error))?;
        tools::batch("ip", &new.into_iter().map(|row| set(row, "on")).collect::<Vec<_>>())
    }

    /// Replaces the rules atomically, if they differ. Returns whether another program had changed them.
    fn load(&mut self, wanted: String) -> Result<bool, NetworkError> {
        // `-t` omits the entries of `superseded`, which the kernel adds.
        let list =
            || tools::run("nft", &["-s", "-t", "list", "table", "netdev", "scp"], "").unwrap_or_default();
        let same = self.loaded.take().filter(|(text, _)| *text == wanted);
        if same.as_ref().is_some_and(|(_, listing)| *listing == list()) {
            self.loaded = same;
            return Ok(false);
        }

        tools::run("nft", &["-f", "-"], &wanted)?;
        self.loaded = Some((wanted, list()));
        Ok(same.is_some())
    }
}

impl Attachment<'_> {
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
        lines.extend((1..).zip(filters).map(|(priority, filter)| {
            format!("filter add dev {link} ingress pref {priority} {filter} dev {uplink}")
        }));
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
    ports.filter_map(move |port| Some((port.mac, port.vm?, *router.lan.as_ref()?.epochs.get(&port.vm?)?)))
}

/// Builds the chain that marks a local VM on one uplink as superseded when another node's claim frame has a later epoch for it.
fn claims_chain(index: u32, attachments: &[&Attachment<'_>]) -> String {
    let rules =
        attachments.iter().flat_map(|attachment| placed(attachment.router)).map(|(mac, vm, epoch)| {
            let is_later = format!("@nh,0,128 {:#x} @nh,128,64 > {}", vm.0.as_u128(), epoch.0);
            // Write the VM's MAC into the frame and add it to the set from there, because nft 1.0.6 cannot list a
            // rule that adds a constant key.
            format!("{is_later} ether saddr set {} update @superseded {{ ether saddr }}", names::mac(mac))
        });
    format!("chain claims_{index} {{\n{}\n}}", rules.collect::<Vec<_>>().join("\n"))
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

    let macs = |attachment: &Attachment<'_>| {
        enabled_ports(attachment.router).map(|port| names::mac(port.mac)).collect::<Vec<_>>()
    };
    let mut lines = vec![format!("{REMOVE_RULES}table netdev scp {{\n{SUPERSEDED}")];
    for ((index, uplink), attachments) in by_uplink {
        lines.push(claims_chain(index, &attachments));
        // Handle only untagged IPv4 and ARP frames. Tagged frames belong to the uplink's VLANs.
        lines.push(format!("chain to_guests_{index} {{\nether type != {{ ip, arp }} accept"));
        lines.push("ether daddr @superseded accept".into());

        for attachment in &attachments {
            let to = format!("to \"{}\"", attachment.link.name());
            // Put the link's index in the text, so that the rules are reloaded when the link is recreated.
            // Loaded rules refer to a link by its index.
            lines.push(format!("# link {}", attachment.link.index()));

            let ends = enabled_ports(attachment.router)
                .flat_map(|port| addresses(port).map(|at| format!("{} . {at}", names::mac(port.mac))));
            lines.extend(with_set(&format!("ether type ip ether daddr . ip daddr {{}} fwd {to}"), ends));
            lines.extend(with_set(
                &format!("ether type arp ether daddr {{}} dup {to}"),
                macs(attachment).into_iter(),
            ));
            lines.push(format!("{TO_ALL} dup {to}"));
        }

        let hook = |name: &str| {
            format!(
                "}}\nchain {name}_{index} {{\ntype filter hook {name} device \"{uplink}\" priority 0; policy accept;"
            )
        };

        let jump = format!("jump to_guests_{index}");
        lines.extend([hook("egress"), jump.clone(), hook("ingress")]);
        lines.push(format!("ether type {CLAIM_TYPE:#x} jump claims_{index}"));

        // Skip frames from this node's guests, because the egress hook has already distributed them.
        lines.extend(with_set(
            "ether saddr {} accept",
            attachments.iter().flat_map(|attachment| macs(attachment)),
        ));
        lines.extend([jump, "}".into()]);
        lines.extend(attachments.iter().map(|attachment| attachment.link.name()).map(|link| {
            let hook = format!("type filter hook ingress device \"{link}\" priority 0; policy drop;");
            format!("chain from_{link} {{\n{hook}\nether saddr != @superseded fwd to \"{uplink}\"\n}}")
        }));
    }

    lines.join("\n") + "\n}\n"
}

/// Disables the bridged ports that would take the address of a server or a gateway. Returns the resulting
/// desired state, and an error for each such port. The node must check this, because the replicated state
/// does not know those machines' MACs, and a server may get an address after it was granted to a project.
pub(crate) fn screen(order: &NodeNetwork) -> Result<(Cow<'_, NodeNetwork>, Vec<NetworkError>), NetworkError> {
    if !is_bridging(order) {
        return Ok((Cow::Borrowed(order), vec![]));
    }

    let bridged = || order.routers.values().filter_map(|router| Some((router, router.lan.as_ref()?)));
    let subnets =
        bridged().flat_map(|(router, _)| router.segments.values()).flat_map(|segment| &segment.subnets);
    let gateways = subnets.filter(|subnet| !subnet.options.has_no_gateway).map(|subnet| subnet.gateway);
    let mut vital: BTreeSet<IpAddr> = bridged().flat_map(|(_, lan)| lan.servers.iter().copied()).collect();
    vital.extend(gateways.chain(order.uplinks.iter().filter_map(|uplink| uplink.gateway.map(IpAddr::V4))));

    let mut macs: BTreeSet<String> = seen::links()?.iter().filter_map(LinkRow::mac).map(names::mac).collect();
    macs.extend(seen::neighbour_macs(&vital)?);

    let mut order = order.clone();
    let mut errors = Vec::new();

    let segments = order
        .routers
        .values_mut()
        .filter(|router| router.lan.is_some())
        .flat_map(|router| router.segments.values_mut());
    for port in segments.flat_map(|segment| &mut segment.here).filter(|port| !port.filter.is_disabled) {
        let address = addresses(port).find(|at| vital.contains(at)).map(|at| at.to_string());
        if let Some(address) = address.or_else(|| macs.get(&names::mac(port.mac)).cloned()) {
            port.filter.is_disabled = true;
            errors.push(NetworkError::Impostor { port: port.id, address });
        }
    }

    Ok((Cow::Owned(order), errors))
}

/// Each port's own IPv4 addresses, if its guest is plugged in.
pub(crate) fn hosts(router: &Router, taps: &BTreeSet<String>) -> BTreeSet<(Mac, std::net::Ipv4Addr)> {
    let ports = enabled_ports(router).filter(|port| taps.contains(&names::tap(port.id)));
    let hosts = ports.flat_map(|port| {
        port.addresses.iter().filter_map(|at| match at {
            IpAddr::V4(at) => Some((port.mac, *at)),
            IpAddr::V6(_) => None,
        })
    });
    hosts.collect()
}
