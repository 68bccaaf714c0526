//! Keeps TCP connections open while their address moves to another server. That concerns the addresses whose connections end
//! on a server: its own floating IP, and those of services such as a public database.
//!
//! ```text
//! client ─▶ successor ─┬─ a connection that began here ──▶ its listener
//!                      └─ any other ── same network ──▶ former holder ──▶ replies directly to the client
//! ```
//! The former holder keeps its route. It answers ARP until it hears the successor's announcement, and afterwards only
//! probes, which change no client's cache. The successor finds it by ARP before it claims the address, and forwards for as
//! long as it answers in that way.
//!
//! The former holder can still send when the forwarding has ended. A client that only waits thus acknowledges a keepalive
//! probe, and the successor resets its connection.
//!
//! A holder whose desired state is outdated has an outdated router too. It keeps its connections for seconds only, and one
//! whose `scpd` does not react gets no packets after the first check. The successor then resets those connections.

use std::{
    collections::BTreeMap,
    fs,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::PathBuf,
    time::Duration,
};

use scp_model::network::node::{Mac, NetNumber, OwnFloating};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::{
    NetworkError,
    arp::{self, Speaker},
    names, tools,
};

/// How long open connections are forwarded after the address has moved. It equals the application router's time
/// for draining a replaced process.
const FORWARD_TIME: Duration = Duration::from_secs(600);
/// How long the former holder keeps the address. The difference covers the router's keepalive probes, which begin after 60 s.
const KEEP_TIME: Duration = Duration::from_secs(FORWARD_TIME.as_secs() + 120);
/// Maximum time between the moments at which two healthy servers learn that the address has moved.
const SKEW: Duration = Duration::from_secs(5);
/// Timeout for an ARP reply. A kernel replies immediately, and this delay is part of every failover.
const ANSWER_TIME: Duration = Duration::from_millis(50);
/// Maximum number of connections that the address's new holder records as its own. Packets of further
/// connections are forwarded to the former holder.
const CONNECTIONS_MAX: usize = 1 << 20;
const FORMER_TABLE: &str = "netdev scp_former";
const SUCCESSOR_TABLE: &str = "netdev scp_successor";

/// Where the connections to an address end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Listener {
    /// In the server's own namespace.
    Server,
    /// At an inner address of a tenant's router.
    Service(NetNumber, Ipv4Addr),
}

/// An address with connections to hand over, as this node answers for it.
#[derive(Debug, Clone)]
pub(crate) struct Movable {
    pub(crate) address: Ipv4Addr,
    pub(crate) device: String,
    pub(crate) listener: Listener,
}

/// Where the desired state has an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Place {
    Here,
    Moved,
    /// It was released, or leads to something else, or this node no longer has its router.
    Gone,
}

/// The moves in progress. They are stored for the next process, which counts their times from its start.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Handover {
    #[serde(skip)]
    file: PathBuf,
    formers: BTreeMap<Ipv4Addr, Former>,
    forwardings: BTreeMap<Ipv4Addr, Forwarding>,
}

/// An address that this server has given up.
#[derive(Debug, Serialize, Deserialize)]
struct Former {
    listener: Listener,
    /// Set for the server's own floating IP, whose firewall rules must stay.
    own: Option<OwnFloating>,
    #[serde(skip, default = "Instant::now")]
    since: Instant,
    /// Whether the desired state confirms that the address has left this server.
    is_confirmed: bool,
}

/// The former holder of an address, to which this server forwards the packets of connections that began before the move.
#[derive(Debug, Serialize, Deserialize)]
struct Forwarding {
    listener: Listener,
    speaker: Speaker,
    to: Mac,
    #[serde(skip, default = "Instant::now")]
    since: Instant,
    #[serde(skip)]
    checked: Option<Instant>,
}

impl Listener {
    /// The name of an address's table. A server has only one address of its own.
    fn table(self, prefix: &str, address: Ipv4Addr) -> String {
        match self {
            Self::Server => prefix.to_owned(),
            Self::Service(..) => format!("{prefix}_{}", address.to_string().replace('.', "_")),
        }
    }
}

impl Former {
    fn has_expired(&self) -> bool {
        let limit = if self.is_confirmed { KEEP_TIME } else { SKEW };
        self.since.elapsed() >= limit
    }
}

impl Forwarding {
    /// Whether the former holder has given up the address and still keeps its connections. It is asked when a check is due.
    fn is_still_useful(&mut self, address: Ipv4Addr) -> bool {
        if self.checked.unwrap_or(self.since).elapsed() < SKEW {
            return true;
        }
        let is_first_check = self.checked.is_none();
        self.checked = Some(Instant::now());

        // The kernel answers a probe without a sender address only for a local route, and not for a proxy entry.
        let prober = match self.listener {
            Listener::Server => Speaker { address: Ipv4Addr::UNSPECIFIED, ..self.speaker },
            Listener::Service(..) => self.speaker,
        };
        let answers =
            |speaker, target| arp::answers(speaker, address, target, self.to, ANSWER_TIME).unwrap_or(false);
        let answers_probes = || (0..3).any(|_| answers(prober, arp::PROBE_TARGET));
        // An interface without an address can send only requests that look like probes.
        let still_claims = || !self.speaker.address.is_unspecified() && answers(self.speaker, arp::UNKNOWN);

        self.since.elapsed() < FORWARD_TIME && answers_probes() && !(is_first_check && still_claims())
    }
}

impl Handover {
    /// Adopts the moves that an earlier process has stored in `file`, which must not survive a reboot.
    pub(crate) fn open(file: PathBuf) -> Self {
        let stored = fs::read(&file).ok().and_then(|bytes| serde_json::from_slice::<Self>(&bytes).ok());
        Self { file, ..stored.unwrap_or_default() }
    }

    fn store(&self) {
        let text = serde_json::to_vec(self).expect("addresses and numbers have a form in JSON");
        if let Err(error) = scp_host::file::replace(&self.file, &text) {
            tracing::warn!(%error, "connections to moved addresses end with this process");
        }
    }

    /// The addresses that have left, but are still delivered here for their open connections.
    pub(crate) fn kept(&self) -> impl Iterator<Item = Ipv4Addr> {
        self.formers.keys().copied()
    }

    pub(crate) fn keeps(&self, address: Ipv4Addr) -> bool {
        self.formers.contains_key(&address)
    }

    /// The server's own floating IP, if it is kept.
    pub(crate) fn kept_own(&self) -> Option<&OwnFloating> {
        self.formers.values().find_map(|former| former.own.as_ref())
    }

    pub(crate) fn has_expired(&self) -> bool {
        self.formers.values().any(Former::has_expired)
    }

    /// Gives up an address, but keeps its open connections. `place` is `Here` if only another machine's announcement tells
    /// of the move. If the kernel refuses the ARP filter, the connections end with the move.
    pub(crate) fn give_up(&mut self, movable: &Movable, own: Option<OwnFloating>, place: Place) {
        let Movable { address, listener, .. } = *movable;
        if let Err(error) = load(&listener.table(FORMER_TABLE, address), &former_rules(movable, place)) {
            tracing::warn!(%error, %address, "connections to the address end with its move");
            return;
        }

        let former = Former { listener, own, since: Instant::now(), is_confirmed: place == Place::Moved };
        self.formers.insert(address, former);
        self.store();
    }

    /// Updates the moves from the desired state. Returns the kept addresses whose time is over. The caller must stop
    /// delivering them, and then call [`Self::answer_again`].
    pub(crate) fn follow(
        &mut self,
        place_of: impl Fn(Ipv4Addr, Listener) -> Place,
    ) -> Vec<(Ipv4Addr, Listener)> {
        self.retain_forwardings(|address, forwarding| place_of(address, forwarding.listener) != Place::Gone);

        let mut ended = Vec::new();
        for (address, former) in &mut self.formers {
            let place = place_of(*address, former.listener);
            former.is_confirmed |= place == Place::Moved;
            if place == Place::Gone || former.has_expired() {
                ended.push((*address, former.listener));
            }
        }
        ended
    }

    /// Removes an address's ARP filter, including one that an earlier process left.
    pub(crate) fn answer_again(&mut self, address: Ipv4Addr, listener: Listener) {
        remove(&listener.table(FORMER_TABLE, address));
        if self.formers.remove(&address).is_some() {
            self.store();
        }
    }

    /// Prepares to take over addresses of one interface. Call it before they are delivered here and announced.
    pub(crate) fn take_over(&mut self, arriving: &[&Movable], speaker: Speaker) {
        let addresses = arriving.iter().map(|movable| movable.address).collect();
        let holders = arp::holders(speaker, &addresses, ANSWER_TIME).unwrap_or_else(|error| {
            tracing::warn!(%error, "connections to moved addresses end, because their former holders are not found");
            BTreeMap::new()
        });

        for movable in arriving {
            let Movable { address, listener, .. } = **movable;
            let table = listener.table(SUCCESSOR_TABLE, address);
            self.forwardings.remove(&address);

            let Some(&to) = holders.get(&address) else {
                remove(&table);
                continue;
            };

            let forwarding = Forwarding { listener, speaker, to, since: Instant::now(), checked: None };
            let loaded = clients(movable)
                .and_then(|clients| load(&table, &successor_rules(movable, &forwarding, &clients)));
            match loaded {
                Ok(()) => {
                    self.forwardings.insert(address, forwarding);
                }
                Err(error) => {
                    tracing::warn!(%error, %address, "connections to the address end with its move");
                    remove(&table);
                }
            }
        }
        self.store();
    }

    /// Stops forwarding to the former holders that no longer keep their connections.
    pub(crate) fn check_former_holders(&mut self) {
        self.retain_forwardings(|address, forwarding| forwarding.is_still_useful(address));
    }

    /// Stops all forwarding, including one for the server's own floating IP that an earlier process left.
    pub(crate) fn stop_forwarding(&mut self) {
        self.retain_forwardings(|_, _| false);
        remove(SUCCESSOR_TABLE);
    }

    fn retain_forwardings(&mut self, mut stays: impl FnMut(Ipv4Addr, &mut Forwarding) -> bool) {
        let before = self.forwardings.len();
        self.forwardings.retain(|address, forwarding| {
            let stays = stays(*address, forwarding);
            if !stays {
                remove(&forwarding.listener.table(SUCCESSOR_TABLE, *address));
            }
            stays
        });

        if self.forwardings.len() < before {
            self.store();
        }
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

/// Builds the former holder's rules. It goes on answering for a moved address until a successor announces it.
fn former_rules(movable: &Movable, place: Place) -> String {
    let Movable { address, device, .. } = movable;
    let offer = format!("elements = {{ {address} timeout {}s }};", SKEW.as_secs());
    let offer = if place == Place::Moved { offer.as_str() } else { "" };

    // The probe has its own rule, because `nft` 1.0 merges two `!=` of adjacent fields into one comparison.
    let probe = names::mac(arp::PROBE_TARGET);
    format!(
        "set offered {{ type ipv4_addr; size 1; flags dynamic, timeout; {offer} }}
        chain arp_requests {{
            type filter hook ingress device \"{device}\" priority filter; policy accept;
            arp saddr ip {address} delete @offered {{ arp saddr ip }}
            arp daddr ether {probe} accept
            arp daddr ip {address} arp saddr ip != 0.0.0.0 arp daddr ip != @offered drop
        }}
        "
    )
}

/// Builds the rules by which the address's new holder forwards older connections to the former holder. That
/// server may forward them in turn, so each hop lowers the TTL to break loops. A timeout in the rules ends
/// the forwarding even if this process does not.
fn successor_rules(movable: &Movable, forwarding: &Forwarding, clients: &[(SocketAddr, u16)]) -> String {
    let Movable { address, device, .. } = movable;
    let from = names::mac(forwarding.speaker.mac);
    let to = names::mac(forwarding.to);
    let seconds = FORWARD_TIME.as_secs();

    let clients: Vec<String> = clients
        .iter()
        .map(|(client, port)| format!("{} . {} . {port}", client.ip(), client.port()))
        .collect();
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
fn clients(movable: &Movable) -> Result<Vec<(SocketAddr, u16)>, NetworkError> {
    let sockets = match movable.listener {
        Listener::Server => format!("src {}", movable.address),
        Listener::Service(router, inner) => format!("--net {} src {inner}", names::namespace(router)),
    };
    let mut arguments = vec!["--no-header", "--tcp", "--numeric"];
    arguments.extend(sockets.split(' '));
    let listing = tools::run("ss", &arguments, "")?;

    let connections = listing.lines().filter_map(parse_connection);
    Ok(connections.filter(|(peer, _)| matches!(peer.ip(), IpAddr::V4(_))).collect())
}

/// Returns the peer and the local port of a line of `ss`, whose columns are the state, two queues, and both addresses.
fn parse_connection(line: &str) -> Option<(SocketAddr, u16)> {
    let mut addresses = line.split_whitespace().skip(3);
    let local: SocketAddr = addresses.next()?.parse().ok()?;
    let peer: SocketAddr = addresses.next()?.parse().ok()?;
    Some((SocketAddr::new(peer.ip().to_canonical(), peer.port()), local.port()))
}
