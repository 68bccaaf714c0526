//! Keeps TCP connections to the server's own floating IP open while the address moves to another server.
//!
//! ```text
//! client ─▶ successor ─┬─ a connection that began here ──▶ its listener
//!                      └─ any other ── same network ──▶ former holder ──▶ replies directly to the client
//! ```
//! The former holder keeps its local route. It answers ARP until it hears the successor's announcement, and afterwards only
//! probes, which have no sender address and change no neighbour's cache. The successor finds it by ARP before it claims the
//! address, and forwards for as long as it answers in that way.
//!
//! A holder whose desired state is outdated has an outdated router too. It keeps its connections for seconds only, and one
//! whose `scpd` does not react gets no packets after the first check. The successor then resets those connections.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    time::Duration,
};

use scp_model::network::node::{Mac, OwnFloating};
use tokio::time::Instant;

use crate::{
    NetworkError,
    arp::{self, Speaker},
    names, tools,
};

/// How long open connections are kept after the address has moved. It equals the application router's time
/// for draining a replaced process.
const KEEP_TIME: Duration = Duration::from_secs(600);
/// Maximum time between the moments at which two healthy servers learn that the address has moved.
const SKEW: Duration = Duration::from_secs(5);
/// Timeout for an ARP reply. A kernel replies immediately, and this delay is part of every failover.
const ANSWER_TIME: Duration = Duration::from_millis(50);
/// Maximum number of connections that the address's new holder records as its own. Packets of further
/// connections are forwarded to the former holder.
const CONNECTIONS_MAX: usize = 1 << 20;
const FORMER_TABLE: &str = "netdev scp_former";
const SUCCESSOR_TABLE: &str = "netdev scp_successor";

#[derive(Debug, Default)]
pub(crate) struct Handover {
    former: Option<Former>,
    forwarding: Option<Forwarding>,
}

/// An address that this server has given up.
#[derive(Debug)]
struct Former {
    own: OwnFloating,
    since: Instant,
    /// Whether the desired state confirms that the address has left this server.
    is_confirmed: bool,
}

/// The former holder of an address, to which this server forwards the packets of connections that began before the move.
#[derive(Debug)]
struct Forwarding {
    speaker: Speaker,
    address: Ipv4Addr,
    to: Mac,
    since: Instant,
    checked: Option<Instant>,
}

impl Former {
    fn has_expired(&self) -> bool {
        self.since.elapsed() >= if self.is_confirmed { KEEP_TIME } else { SKEW }
    }
}

impl Handover {
    /// The address that is still delivered here for its open connections.
    pub(crate) fn kept(&self) -> Option<&OwnFloating> {
        self.former.as_ref().map(|former| &former.own)
    }

    pub(crate) fn has_expired(&self) -> bool {
        self.former.as_ref().is_some_and(Former::has_expired)
    }

    /// Gives up the address, but keeps its open connections. If the kernel refuses the ARP filter for that,
    /// they end with the move.
    pub(crate) fn give_up(&mut self, own: OwnFloating, device: &str, is_confirmed: bool) {
        match load(FORMER_TABLE, &former_rules(own.address, device, is_confirmed)) {
            Ok(()) => self.former = Some(Former { own, since: Instant::now(), is_confirmed }),
            Err(error) => tracing::warn!(%error, "connections to the router's address end with its move"),
        }
    }

    /// Updates the handover from the desired state. Returns whether the caller must remove the route of an
    /// address that is no longer [`Self::kept`], and then call [`Self::answer_again`].
    pub(crate) fn follow(&mut self, own: Option<Ipv4Addr>, has_moved: impl Fn(Ipv4Addr) -> bool) -> bool {
        let Some(former) = &mut self.former else { return false };
        let address = former.own.address;
        former.is_confirmed |= has_moved(address);
        let is_over = former.has_expired() || !(own == Some(address) || has_moved(address));
        self.former.take_if(|_| is_over).is_some()
    }

    /// Removes the ARP filter, including one that an earlier process left.
    pub(crate) fn answer_again(&mut self) {
        self.former = None;
        remove(FORMER_TABLE);
    }

    /// Prepares to take over an address. Call it before the address is delivered here and announced.
    pub(crate) fn take_over(&mut self, address: Ipv4Addr, device: &str, speaker: Speaker) {
        self.stop_forwarding();
        let start = || {
            let holder = arp::holder(speaker, address, ANSWER_TIME, |_| true);
            let Some(to) = holder.map_err(|error| NetworkError::arp(&error))? else { return Ok(None) };
            let forwarding = Forwarding { speaker, address, to, since: Instant::now(), checked: None };
            load(SUCCESSOR_TABLE, &successor_rules(&forwarding, device, &clients(address)?))?;
            Ok::<_, NetworkError>(Some(forwarding))
        };
        self.forwarding = start().unwrap_or_else(|error| {
            tracing::warn!(%error, "connections to the router's address end with its move");
            None
        });
    }

    /// Stops forwarding unless the former holder has given up the address and still keeps its connections.
    pub(crate) fn check_former_holder(&mut self) {
        let is_due = |it: &&mut Forwarding| it.checked.unwrap_or(it.since).elapsed() >= SKEW;
        let Some(forwarding) = self.forwarding.as_mut().filter(is_due) else { return };
        let Forwarding { speaker, address, to, since, checked } = *forwarding;
        forwarding.checked = Some(Instant::now());
        let answers = |speaker| {
            arp::holder(speaker, address, ANSWER_TIME, |mac| mac == to).is_ok_and(|holder| holder.is_some())
        };
        let answers_probes =
            || (0..3).any(|_| answers(Speaker { address: Ipv4Addr::UNSPECIFIED, ..speaker }));
        // Check whether the former holder still answers ordinary ARP requests. Skip that if our interface has
        // no address, because it can then send only ARP probes, which have no sender address.
        let still_claims = || checked.is_none() && !speaker.address.is_unspecified() && answers(speaker);
        if since.elapsed() >= KEEP_TIME || !answers_probes() || still_claims() {
            self.stop_forwarding();
        }
    }

    pub(crate) fn stop_forwarding(&mut self) {
        self.forwarding = None;
        remove(SUCCESSOR_TABLE);
    }
}

fn load(table: &str, body: &str) -> Result<(), NetworkError> {
    let text = format!("table {table} {{}}\ndelete table {table}\ntable {table} {{\n{body}}}\n");
    tools::run("nft", &["-f", "-"], &text).map(drop)
}

/// Removes an nftables table. Errors are ignored: a kernel without this family of tables has nothing to
/// remove.
fn remove(table: &str) {
    if let Err(error) =
        tools::run("nft", &["-f", "-"], &format!("table {table} {{}}\ndelete table {table}\n"))
    {
        tracing::debug!(%error, table, "cannot remove a table");
    }
}

/// Builds the former holder's rules. `is_offered` means that no successor has announced the address yet.
fn former_rules(address: Ipv4Addr, device: &str, is_offered: bool) -> String {
    let offer = format!("elements = {{ {address} timeout {}s }};", SKEW.as_secs());
    let offer = if is_offered { offer.as_str() } else { "" };
    format!(
        "set offered {{ type ipv4_addr; size 1; flags dynamic, timeout; {offer} }}
        chain arp_requests {{
            type filter hook ingress device \"{device}\" priority filter; policy accept;
            arp saddr ip {address} delete @offered {{ arp saddr ip }}
            arp daddr ip {address} arp saddr ip != 0.0.0.0 arp daddr ip != @offered drop
        }}
        "
    )
}

/// Builds the rules by which the address's new holder forwards older connections to the former holder. That
/// server may forward them in turn, so each hop lowers the TTL to break loops. A timeout in the rules ends
/// the forwarding even if this process does not.
fn successor_rules(forwarding: &Forwarding, device: &str, clients: &[(SocketAddr, u16)]) -> String {
    let Forwarding { speaker, address, to, .. } = forwarding;
    let (from, to, seconds) = (names::mac(speaker.mac), names::mac(*to), KEEP_TIME.as_secs());
    let clients: Vec<String> =
        clients.iter().map(|(it, port)| format!("{} . {} . {port}", it.ip(), it.port())).collect();
    let clients =
        if clients.is_empty() { String::new() } else { format!("elements = {{ {} }};", clients.join(", ")) };
    format!(
        "set address {{ type ipv4_addr; flags timeout; elements = {{ {address} timeout {seconds}s }}; }}
        set clients {{ type ipv4_addr . inet_service . inet_service; size {CONNECTIONS_MAX}; flags dynamic; {clients} }}
        chain connections {{
            tcp flags & (syn | ack) == syn add @clients {{ ip saddr . tcp sport . tcp dport }} accept
            ip saddr . tcp sport . tcp dport @clients accept
            ip ttl 1 accept
            ip ttl 2 ip ttl set 1
            ip ttl 3 ip ttl set 2
            ip ttl > 3 ip ttl set 3
            ether saddr set {from} ether daddr set {to} fwd to \"{device}\"
        }}
        chain arrival {{
            type filter hook ingress device \"{device}\" priority filter; policy accept;
            meta pkttype host ip daddr @address ip protocol tcp jump connections
        }}
        "
    )
}

/// The clients that are still connected to the address on this server, which held it a moment ago, each with
/// the local port.
fn clients(address: Ipv4Addr) -> Result<Vec<(SocketAddr, u16)>, NetworkError> {
    let listing = tools::run("ss", &["--no-header", "--tcp", "--numeric", "src", &address.to_string()], "")?;
    let connection = |line: &str| {
        let column = |number| line.split_whitespace().nth(number)?.parse::<SocketAddr>().ok();
        let (local, peer) = (column(3)?, column(4)?);
        Some((SocketAddr::new(peer.ip().to_canonical(), peer.port()), local.port()))
    };
    Ok(listing.lines().filter_map(connection).filter(|it| matches!(it.0.ip(), IpAddr::V4(_))).collect())
}
