//! Lets a process see each visitor's address as its peer, so that no visitor passes a rule for localhost or a private network.
//!
//! The front server connects to the process from the visitor's address, with `IP_TRANSPARENT`. A routing rule in the
//! instance's namespace returns the replies to the front server, instead of sending them to that address.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddrV4},
};

use hyper::HeaderMap;
use scp_model::app::{InstanceKey, order::EnsureInstance, service::variables};

use crate::network::ip;

/// The routing table that delivers everything locally.
const TABLE: u8 = 100;
/// The same for the replies of a Compose file's services, which any of their ports may send.
const MARKED_TABLE: u8 = 101;
pub(crate) const REPLY_MARK: u32 = 1;
/// Stands for a visitor whose address cannot be used, as with IPv6, on which many processes do not listen. It once was
/// the address of 6to4 relays, so it is neither assigned nor private.
const STAND_IN: Ipv4Addr = Ipv4Addr::new(192, 88, 99, 1);

/// Sets the rules for the replies of the process that listens at these addresses.
pub(crate) async fn route_replies(key: InstanceKey, listeners: &[SocketAddrV4]) -> io::Result<()> {
    let name = key.namespace();
    ip(&format!("-n {name} route replace local default dev lo table {TABLE}")).await?;
    ip(&format!("-n {name} rule flush table {TABLE}")).await?;

    for listener in listeners {
        let replies = format!("from {} ipproto tcp sport {}", listener.ip(), listener.port());
        ip(&format!("-n {name} rule add {replies} table {TABLE}")).await?;
    }
    Ok(())
}

/// Returns the packets with [`REPLY_MARK`] to the supervisors.
pub(crate) async fn route_marked_replies(key: InstanceKey) -> io::Result<()> {
    let name = key.namespace();
    ip(&format!("-n {name} route replace local default dev lo table {MARKED_TABLE}")).await?;
    ip(&format!("-n {name} rule flush table {MARKED_TABLE}")).await?;
    ip(&format!("-n {name} rule add fwmark {REPLY_MARK} table {MARKED_TABLE}")).await.map(drop)
}

/// The address from which a neighbour's connection is passed on.
pub(crate) fn source_of_neighbour(peer: IpAddr) -> Ipv4Addr {
    match peer {
        IpAddr::V4(address) => address,
        IpAddr::V6(_) => STAND_IN,
    }
}

/// Whether a Compose service is set up to be behind a proxy, as by `TRUSTED_PROXIES`. It then reads `X-Forwarded-For`
/// and `X-Forwarded-Proto`, but only from a peer in Docker's network.
pub(crate) fn names_trusted_proxies(order: &EnsureInstance) -> bool {
    variables(&order.env, order.service.as_ref()).into_iter().any(|(name, value)| {
        let name = name.to_ascii_uppercase();
        !value.is_empty()
            && (name.contains("TRUST") && name.contains("PROX") || name == "FORWARDED_ALLOW_IPS")
    })
}

/// The address from which a request is sent to the process at `target`. It is `None` for the platform's checks and the
/// application's requests to itself, which come from the instance.
pub(crate) fn source(headers: &HeaderMap, target: Ipv4Addr) -> Option<Ipv4Addr> {
    let stated = headers.get("x-forwarded-for")?.to_str().ok().and_then(|text| text.parse::<IpAddr>().ok());
    match stated {
        Some(address) if address.to_canonical().is_loopback() => None,
        Some(address) => Some(source_of_client(address, target)),
        None => Some(STAND_IN),
    }
}

/// The address from which the router's client reaches the process at `target`.
pub(crate) fn source_of_client(client: IpAddr, target: Ipv4Addr) -> Ipv4Addr {
    let IpAddr::V4(address) = client.to_canonical() else { return STAND_IN };
    let is_special =
        address.is_loopback() || address.is_unspecified() || address.is_multicast() || address.is_broadcast();
    // A service would look for a neighbour with this address on the bridge.
    let is_on_bridge = address.octets()[..3] == target.octets()[..3];
    if is_special || is_on_bridge { STAND_IN } else { address }
}
