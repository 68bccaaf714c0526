//! Leads connections from the project's network through the front server.
//!
//! A process trusts `X-Forwarded-For` and similar headers from any peer, because its peer is [the visitor](crate::visitors).
//! The front server replaces those headers, so no neighbour may reach the process without it.
//!
//! ```text
//!  neighbour ─▶ card, the process's port ═ rewritten ═▶ NEIGHBOUR_PORT ─▶ front server ─▶ process
//!  router ────▶ loopback, FRONT_PORT ─────────────────────────────────────▶ front server ─▶ process
//! ```
//! An image's further ports are diverted too, each to a listener that recognises HTTP (see `supervisor::side_ports`).
//!
//! The rewriting has no state. NAT would turn connection tracking on for the router's packets too.

use std::{collections::BTreeMap, io, ops::Range};

use scp_model::app::{HealthKind, InstanceKey, Program, Runtime, persistence::FRONT_PORT};

use crate::network::{self, CARD};

/// The port of the front server's listener for neighbours.
pub(crate) const NEIGHBOUR_PORT: u16 = FRONT_PORT + 1;
/// The ports of its listeners for an image's further ports.
pub(crate) const SIDE_LISTENERS: Range<u16> = NEIGHBOUR_PORT + 1..NEIGHBOUR_PORT + 257;
/// Well-known ports that do not serve plain HTTP: FTP, SSH, mail, TLS, databases and caches.
pub(crate) const OTHER_SERVICES: [u16; 11] = [21, 22, 25, 443, 587, 2222, 3306, 5432, 6379, 8443, 11211];

/// Whether the process at `port` serves HTTP. A worker does not, nor does the image of another service, such as Redis.
pub(crate) fn serves_http(program: &Program, port: u16) -> bool {
    match program.health.kind {
        HealthKind::Automatic | HealthKind::Http { .. } => true,
        HealthKind::Port => program.runtime != Runtime::Oci || !OTHER_SERVICES.contains(&port),
        HealthKind::Process => false,
    }
}

/// Diverts what arrives at the instance's card. `listeners` has the front server's port for each port of the process.
pub(crate) async fn divert(key: InstanceKey, listeners: &BTreeMap<u16, u16>) -> io::Result<()> {
    let requests = listeners.iter().map(|(port, listener)| {
        format!(r#"iifname "{CARD}" tcp dport {port} tcp dport set {listener} accept;"#)
    });
    let replies = listeners.iter().map(|(port, listener)| {
        format!(r#"oifname "{CARD}" tcp sport {listener} tcp sport set {port} accept;"#)
    });

    // The priorities lie outside those of connection tracking, which an instance with workers has.
    let chains = [
        format!("requests {{ type filter hook prerouting priority -310; {} }}", requests.collect::<String>()),
        format!("replies {{ type filter hook postrouting priority 310; {} }}", replies.collect::<String>()),
    ];
    network::replace_table(&key.namespace(), "inet neighbours", &chains).await
}
