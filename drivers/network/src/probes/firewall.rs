//! Detects firewalls that block tenants, by sending packets along the tenants' paths. No packet leaves the city's servers.
//!
//! ```text
//! forwarding   router ─▶ transit link ─▶ the server's forward hook ─▶ transit link ─▶ router
//! resolver     router ─▶ transit link ─▶ the server's input hook ─▶ the node's dnsmasq
//! tunnel       previous node ─▶ UDP 4789, through WireGuard if it is on ─▶ input hook ─▶ last chain: to PROBE_PORT
//! ```
//! The nodes of each router form a ring. Each node sends to its successor, and reports the silence of its predecessor.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    net::{IpAddr, Ipv4Addr, UdpSocket},
    time::Duration,
};

use rustix::net::{AddressFamily, SocketFlags, SocketType, netdevice::name_to_index, socket_with};
use scp_model::network::{egress::TUNNEL_PORT, node::NetNumber};
use serde_json::Value;

use super::{Blocked, ProbeRound};
use crate::{
    arp, dnsmasq,
    driver::Shared,
    names::{self, End},
    rules::node::RESOLVER_PORT,
    tools,
};

/// The UDP port at which probes are received. No firewall has to admit it.
pub(crate) const PROBE_PORT: u16 = 5302;
/// The VXLAN header of a tunnel probe. Its network identifier is above [`NetNumber::MAX`].
pub(crate) const TUNNEL_PROBE: u64 = 0x0800_0000_ffff_ff00;
/// Firewall probes are sent once in this many probe rounds, which are `PROBE_INTERVAL` apart.
const SEND_EVERY: u32 = 4;
/// Number of consecutive failed local probes after which a path counts as blocked.
const FAILURES_MIN: u32 = 2;
/// Number of probe rounds without a packet from a peer after which the path counts as blocked. It is
/// generous, because the peer may probe more slowly than this node.
const SILENT_ROUNDS_MIN: u32 = 4 * SEND_EVERY;
/// Timeout of a local probe, which does not leave the server.
const LOCAL_PROBE_TIMEOUT: Duration = Duration::from_millis(300);

#[derive(Debug, Default)]
pub(super) struct Firewall {
    rounds: u32,
    forwarding_failures: u32,
    resolver_failures: u32,
    receiver: Option<UdpSocket>,
    silences: BTreeMap<IpAddr, Silence>,
    blocked: Vec<Blocked>,
}

/// For each packet size, the number of probe rounds since a probe last arrived from a peer.
#[derive(Debug, Default)]
struct Silence {
    small: u32,
    full_size: u32,
}

impl Firewall {
    /// Runs one probe round on the node with the address `own`. Returns the paths that were last found blocked.
    pub(super) fn probe(&mut self, round: &ProbeRound, own: IpAddr, shared: &Shared) -> Vec<Blocked> {
        let (predecessors, successors) = neighbours(round, own);
        let expected = if round.is_current { predecessors } else { BTreeSet::new() };
        self.receive(own, &expected);

        if self.rounds.is_multiple_of(SEND_EVERY) {
            for peer in successors {
                // Ignore send errors, because the peer reports the missing probes.
                let _ = send_through_tunnel(round, own, peer);
            }
            self.probe_locally(round, shared);
            self.blocked = self.verdicts();
        }

        self.rounds = self.rounds.wrapping_add(1);
        self.blocked.clone()
    }

    /// Counts one more silent round for each expected peer, then resets the counts of the probes that arrived.
    fn receive(&mut self, own: IpAddr, expected: &BTreeSet<IpAddr>) {
        self.silences.retain(|peer, _| expected.contains(peer));
        if self.receiver.is_none() && !expected.is_empty() {
            self.receiver =
                UdpSocket::bind((own, PROBE_PORT)).ok().filter(|socket| socket.set_nonblocking(true).is_ok());
        }

        let Some(receiver) = &self.receiver else { return };
        for peer in expected {
            let Silence { small, full_size } = self.silences.entry(*peer).or_default();
            *small = small.saturating_add(1);
            *full_size = full_size.saturating_add(1);
        }

        while let Ok((length, from)) = receiver.recv_from(&mut [0; 64]) {
            match self.silences.get_mut(&from.ip()) {
                Some(silence) if length > size_of_val(&TUNNEL_PROBE) => silence.full_size = 0,
                Some(silence) => silence.small = 0,
                None => {}
            }
        }
    }

    /// Runs the local probes from the first router that has a namespace here, and counts consecutive failures.
    fn probe_locally(&mut self, round: &ProbeRound, shared: &Shared) {
        let mut routed = round.order.routers.iter().filter(|(_, router)| router.lan.is_none());
        let lost = routed.find_map(|(router, _)| probe_from_router(*router, shared)).unwrap_or_default();

        self.forwarding_failures =
            if lost.forwarding { self.forwarding_failures.saturating_add(1) } else { 0 };
        self.resolver_failures = if lost.resolver { self.resolver_failures.saturating_add(1) } else { 0 };
    }

    /// The paths whose probes have failed for long enough. A local path also needs a chain that may be the cause.
    fn verdicts(&self) -> Vec<Blocked> {
        let mut blocked = Vec::new();
        if self.forwarding_failures >= FAILURES_MIN
            && let Some(chain) = foreign_chain("forward")
        {
            blocked.push(Blocked::Forwarding { chain });
        }
        if self.resolver_failures >= FAILURES_MIN
            && let Some(chain) = foreign_chain("input")
        {
            blocked.push(Blocked::Resolver { chain });
        }

        if let Some((from, silence)) =
            self.silences.iter().find(|(_, silence)| silence.full_size >= SILENT_ROUNDS_MIN)
        {
            let is_size_limited = silence.small < SILENT_ROUNDS_MIN;
            blocked.push(Blocked::Tunnel { from: *from, is_size_limited, chain: foreign_chain("input") });
        }

        blocked
    }
}

/// Which of the local probes were sent and did not arrive.
#[derive(Default)]
struct LostProbes {
    forwarding: bool,
    resolver: bool,
}

/// Runs the local probes in a router's namespace. Returns `None` if the namespace cannot be entered.
///
/// A probe that cannot be sent proves nothing about a firewall, and neither does a resolver that answers no
/// queries at all.
fn probe_from_router(router: NetNumber, shared: &Shared) -> Option<LostProbes> {
    let resolver = (names::transit_address(router, End::Node), RESOLVER_PORT).into();
    let resolves = || dnsmasq::answers(Ipv4Addr::UNSPECIFIED.into(), resolver, LOCAL_PROBE_TIMEOUT).ok();
    let probes = || (is_forwarded(router).ok(), resolves());
    let (forwarded, resolved_in_router) = shared.namespace(router)?.run(probes).ok()?;

    Some(LostProbes {
        forwarding: forwarded == Some(false),
        // The second query runs outside the router's namespace, to check that the resolver answers at all.
        resolver: resolved_in_router == Some(false) && resolves() == Some(true),
    })
}

/// This node's predecessors and successors in the probe rings. The nodes that have ports behind the same router form one ring.
fn neighbours(round: &ProbeRound, own: IpAddr) -> (BTreeSet<IpAddr>, BTreeSet<IpAddr>) {
    let mut predecessors = BTreeSet::new();
    let mut successors = BTreeSet::new();
    for router in round.order.routers.values().filter(|router| router.lan.is_none()) {
        let has_local_ports = router.segments.values().any(|segment| !segment.here.is_empty());
        if !has_local_ports {
            continue;
        }

        let others = router.segments.values().flat_map(|segment| &segment.elsewhere).map(|port| port.node);
        let ring: BTreeSet<IpAddr> =
            others.filter(|node| *node != own && round.peers.contains(node)).collect();
        // The ring is ordered by address, and wraps around at both ends.
        predecessors.extend(ring.range(..own).next_back().or(ring.last()));
        successors.extend(ring.range(own..).next().or(ring.first()));
    }

    (predecessors, successors)
}

/// Sends a small probe and one as large as a guest's largest frame, so that the peer can tell a blocked path from
/// one that drops only large packets.
fn send_through_tunnel(round: &ProbeRound, own: IpAddr, peer: IpAddr) -> io::Result<()> {
    const ETHERNET_HEADER: usize = 14;
    let socket = UdpSocket::bind((own, 0))?;
    let mut packet = TUNNEL_PROBE.to_be_bytes().to_vec();
    socket.send_to(&packet, (peer, TUNNEL_PORT))?;
    packet.resize(packet.len() + ETHERNET_HEADER + round.order.encryption.guest_mtu(own) as usize, 0);
    socket.send_to(&packet, (peer, TUNNEL_PORT)).map(drop)
}

/// Probes whether the server forwards packets. Runs in the router's namespace. The packet is built by hand,
/// because the kernel would otherwise deliver it without passing through the server.
fn is_forwarded(router: NetNumber) -> io::Result<bool> {
    const ETHERTYPE_IPV4: [u8; 2] = [8, 0];
    let to = names::transit_address(router, End::Router);
    let receiver = UdpSocket::bind((to, PROBE_PORT))?;
    receiver.set_read_timeout(Some(LOCAL_PROBE_TIMEOUT))?;
    let [node_mac, router_mac] = [End::Node, End::Router].map(|end| names::transit_mac(router, end));

    // As the source, use the transit link's next address, which is unused.
    let packet = empty_datagram(Ipv4Addr::from(u32::from(to) + 1), to);
    let frame: [&[u8]; 4] = [&node_mac, &router_mac, &ETHERTYPE_IPV4, &packet];
    let sender = socket_with(AddressFamily::PACKET, SocketType::RAW, SocketFlags::CLOEXEC, None)?;
    arp::send(&sender, name_to_index(&receiver, names::OUTSIDE)?, &frame.concat())?;
    Ok(receiver.recv(&mut [0]).is_ok())
}

/// An IPv4 header and a UDP header, from and to [`PROBE_PORT`].
fn empty_datagram(from: Ipv4Addr, to: Ipv4Addr) -> Vec<u8> {
    // The groups are: version and lengths; fragmentation (unused); TTL, protocol (UDP) and checksum; the two addresses.
    let mut header = [[0x45, 0, 0, 28], [0; 4], [64, 17, 0, 0], from.octets(), to.octets()].concat();
    let sum: u32 = header.chunks(2).map(|word| u32::from(u16::from_be_bytes([word[0], word[1]]))).sum();
    let folded = (sum & 0xffff) + (sum >> 16);
    let checksum = !((folded + (folded >> 16)) as u16);
    header[10..12].copy_from_slice(&checksum.to_be_bytes());

    // The UDP header has both ports, its own length, and no checksum.
    let udp_header = [PROBE_PORT, PROBE_PORT, 8, 0].map(u16::to_be_bytes).concat();
    [header, udp_header].concat()
}

/// Returns another program's filter chain at a netfilter hook, preferably one whose policy is to drop.
fn foreign_chain(hook: &str) -> Option<String> {
    let listing = tools::run("nft", &["-j", "list", "chains"], "").unwrap_or_default();
    let listing: Value = serde_json::from_str(&listing).unwrap_or_default();
    let chains = listing["nftables"].as_array().into_iter().flatten().map(|entry| &entry["chain"]);
    let filters = chains.filter(|chain| {
        chain["hook"] == hook
            && chain["type"] == "filter"
            && chain["table"] != "scp"
            && chain["family"] != "bridge"
    });

    let drops = |chain: &Value| chain["policy"] == "drop";
    let name_of =
        |chain: &Value| ["family", "table", "name"].map(|key| chain[key].as_str().unwrap_or("?")).join(" ");

    // `false` sorts first: prefer a chain that drops, then one for IPv4, then one whose priority is not negative.
    let likeliest = filters.min_by_key(|chain| {
        let is_ipv6 = chain["family"] == "ip6";
        let has_negative_priority = chain["prio"].as_i64().is_some_and(|prio| prio < 0);
        (!drops(chain), is_ipv6, has_negative_priority)
    });

    match likeliest {
        Some(chain) if drops(chain) => Some(name_of(chain)),
        _ => legacy_chain(hook).or(likeliest.map(name_of)),
    }
}

/// Returns the chain of iptables-legacy at a hook, unless it is empty and accepts everything.
fn legacy_chain(hook: &str) -> Option<String> {
    // Check that the table is loaded first, because listing it would load it.
    fs::read_to_string("/proc/thread-self/net/ip_tables_names")
        .ok()
        .filter(|text| text.contains("filter"))?;
    let chain = hook.to_uppercase();
    let rules = tools::run("iptables-legacy", &["-S", &chain], "").ok()?;
    (rules.trim() != format!("-P {chain} ACCEPT")).then(|| format!("iptables-legacy {chain}"))
}
